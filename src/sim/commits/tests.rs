//! Stories about replicas, renames and rollbacks, and that a commit does what its plan says.

use super::*;
use crate::world::agents::Mode;
use hafen_plan::{PredictedKind, predict};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{ClaimKey, State};

/// Kinds of clusters with three nodes: without and with the automatic rollback.
const PLAIN: u64 = 2;
const ON_TRIAL: u64 = 5;

fn at_rest(kind: u64) -> Sim {
    let (spec, levels) = (cluster(kind), BTreeMap::new());
    let mut sim = Sim::new(&Schedule { seed: 1, cluster: kind, early: false, spec, levels, faults: Vec::new() });
    until(&mut sim, |sim| sim.unsettled().is_none() && is_in_sync(sim, "n2"));
    wait(&mut sim, 1_000);
    assert_eq!(primary(&sim), Some(0));
    sim
}

#[track_caller]
fn until(sim: &mut Sim, mut done: impl FnMut(&mut Sim) -> bool) {
    let end = sim.now + 60_000;
    while !done(sim) {
        assert!(sim.now < end, "{:?}", sim.unsettled());
        wait(sim, 100);
    }
}

#[track_caller]
fn wait(sim: &mut Sim, ms: u64) {
    sim.run_until(sim.now + ms).unwrap();
}

fn is_in_sync(sim: &Sim, node: &str) -> bool {
    sim.newest().primaries.values().any(|primary| primary.in_sync.contains(node))
}

fn primary(sim: &Sim) -> Option<usize> {
    sim.hosts.iter().position(|host| host.services.get(DATABASE).is_some_and(|service| service.promoted))
}

fn lose(sim: &mut Sim, host: usize) {
    sim.hosts[host].stays_off = true;
    sim.power_off(host);
}

fn set(sim: &mut Sim, name: &str, kind: OverrideKind) {
    let (scope, by) = (Scope::Resource(name.into()), "ann".into());
    assert!(sim.operator(vec![Command::SetOverride { scope, kind, by, reason: String::new(), expires_ms: None }]));
    wait(sim, 500);
}

#[test]
fn a_replica_that_lags_or_hangs_is_promoted_only_when_an_operator_accepts_the_loss() {
    for hangs in [false, true] {
        let mut sim = at_rest(PLAIN);
        sim.now_happens(Fault::Lags { ms: 12_000, hangs });
        wait(&mut sim, 11_000);
        lose(&mut sim, 0);
        wait(&mut sim, 20_000);
        assert_eq!(primary(&sim), None);

        sim.now_happens(Fault::AcceptLoss);
        until(&mut sim, |sim| primary(sim) == Some(1));
        sim.hosts[0].stays_off = false;
        sim.power_on(0);
        wait(&mut sim, 20_000);
        assert!(!sim.hosts[0].services.contains_key(DATABASE), "the previous primary keeps its data");
        sim.allow_rejoins();
        until(&mut sim, |sim| is_in_sync(sim, "n1"));
    }
}

#[test]
fn a_no_that_comes_from_the_death_of_the_primary_does_not_block_the_failover() {
    for delay in (0..3_000).step_by(500) {
        let mut sim = at_rest(PLAIN);
        wait(&mut sim, delay);
        // Only the service dies, nobody watches its process, and it cannot start again.
        sim.hosts[0].always.insert((DATABASE.into(), ActionKind::Start), Mode::Fails);
        sim.hosts[0].services.remove(DATABASE);
        until(&mut sim, |sim| primary(sim) == Some(1));
    }
}

#[test]
fn after_recover_only_a_primary_that_never_left_is_promoted() {
    for (host, promoted) in [(0, Some(0)), (1, None)] {
        let mut sim = at_rest(PLAIN);
        sim.now_happens(Fault::Recover { host, back: 100_000 });
        wait(&mut sim, 30_000);
        assert_eq!(sim.newest().generation, 1);
        assert_eq!(sim.newest().serving(&"pg".into()).map(|(key, _)| sim.host_of(&key.node)), promoted);
    }
}

#[test]
fn a_renamed_service_stays_in_maintenance_and_is_probed_everywhere_afterwards() {
    let mut sim = at_rest(PLAIN);
    set(&mut sim, "shop", OverrideKind::Maintenance);
    let from = sim.hosts.iter().position(|host| host.services.contains_key(MEMBERS[0])).unwrap();
    let (to, starts) = ((from + 1) % 3, sim.stats.starts);
    for thing in MEMBERS {
        let service = sim.hosts[from].services.remove(thing).unwrap();
        sim.hosts[to].services.insert(thing.into(), service);
    }
    sim.commit_changes(&[Change::RenameGroup, Change::RenameMember, Change::Regroup]);
    wait(&mut sim, 10_000);
    let scopes: Vec<String> = sim.newest().overrides.values().map(|o| o.scope.to_string()).collect();
    assert_eq!((scopes, sim.stats.starts), (vec!["resource market".to_owned(), "resource vip".to_owned()], starts));

    assert!(sim.clear_overrides(|_, _| true));
    wait(&mut sim, 10_000);
    until(&mut sim, |sim| sim.unsettled().is_none());
    for thing in MEMBERS {
        assert_eq!(sim.hosts.iter().filter(|host| host.services.contains_key(thing)).count(), 1);
    }
}

#[test]
fn a_trial_waits_for_a_maintenance_and_then_has_its_whole_time() {
    let mut sim = at_rest(ON_TRIAL);
    set(&mut sim, "shop", OverrideKind::Maintenance);
    sim.commit_changes(&[Change::Parameters]);
    wait(&mut sim, 10_000);
    let entries = sim.states.len();
    wait(&mut sim, 10_000);
    assert!(matches!(sim.newest().rollout.trial, Trial::On { returned: false, .. }));
    assert!(sim.states.len() <= entries + 1, "a trial that waits writes nothing to the log");

    assert!(sim.clear_overrides(|_, _| true));
    until(&mut sim, |sim| matches!(sim.newest().rollout.trial, Trial::Passed { .. }));
    assert!(sim.newest().rollout.held.is_empty());
}

#[test]
fn a_commit_that_never_ran_does_not_become_the_last_good_one() {
    let mut sim = at_rest(PLAIN);
    let first = sim.newest().target.clone();
    sim.now_happens(Fault::BrokenAgent { resource: "app".into(), stops: false, ms: 60_000 });
    for change in [Change::Parameters, Change::RemoveLoner] {
        sim.commit_changes(&[change]);
        wait(&mut sim, 5_000);
    }
    assert_eq!(sim.newest().last_good, first);
}

#[test]
fn an_automatic_rollback_that_a_push_could_not_do_raises_an_alarm_instead() {
    let mut sim = at_rest(ON_TRIAL);
    sim.now_happens(Fault::BrokenAgent { resource: "app".into(), stops: false, ms: 60_000 });
    sim.commit_changes(&[Change::Parameters, Change::AddServices]);
    until(&mut sim, |sim| matches!(sim.newest().rollout.trial, Trial::Failed { .. }));
    let alarm = &sim.newest().alarms.last().unwrap().text;
    assert!(
        alarm.ends_with("the automatic rollback is refused: it stops 3 resources (extra1, extra2, extra3)"),
        "{alarm}"
    );
    assert!(sim.hosts.iter().any(|host| host.services.contains_key("/run/extra1")));
}

#[test]
fn an_agent_that_is_broken_everywhere_fences_one_node() {
    let mut sim = at_rest(PLAIN);
    sim.now_happens(Fault::BrokenAgent { resource: "cron".into(), stops: true, ms: 60_000 });
    wait(&mut sim, 50_000);
    assert_eq!(sim.newest().attempts.len(), 1);
    let name = "cron".into();
    assert!(sim.newest().claims_of(&name).any(|(_, claim)| claim.failure.as_ref().is_some_and(|it| it.blocked)));
}

/// What happened to claims between two states, as the steps of a plan.
fn steps_between(before: &State, after: &State) -> Vec<String> {
    let is_promoted = |state: &State, key: &ClaimKey| state.claims.get(key).is_some_and(|it| it.role == Role::Promoted);
    let mut steps = Vec::new();
    for key in before.claims.keys().chain(after.claims.keys().filter(|key| !before.claims.contains_key(*key))) {
        match (before.claims.contains_key(key), after.claims.contains_key(key)) {
            (false, _) => steps.push(format!("Start {key}")),
            (_, false) => steps.push(format!("Stop {key}")),
            (true, true) => {}
        }
        match (is_promoted(before, key), is_promoted(after, key)) {
            (false, true) => steps.push(format!("Promote {key}")),
            (true, false) => steps.push(format!("Demote {key}")),
            _ => {}
        }
    }
    steps
}

/// The steps of the plan that a push of this spec prints.
fn printed_steps(spec: &Spec, state: &State) -> Vec<String> {
    let mut state = state.clone();
    state.foresee_new_beginning(spec);
    let mut steps = Vec::new();
    for action in predict(spec, &state) {
        let (instance, node) = (action.instance.unwrap(), &action.node);
        if matches!(action.kind, PredictedKind::Restart | PredictedKind::Move) {
            steps.push(format!("Stop {instance}@{}", action.from.as_ref().unwrap_or(node)));
            steps.push(format!("Start {instance}@{node}"));
        } else {
            steps.push(format!("{:?} {instance}@{node}", action.kind));
        }
    }
    steps
}

#[test]
fn without_further_faults_a_commit_does_exactly_what_its_plan_says() {
    let begun = at_rest(PLAIN);
    for seed in 0..60 {
        let (mut sim, mut rng) = (begun.clone(), Rng::new(seed));
        if rng.one_in(2) {
            let kind = rng.pick(&[OverrideKind::Maintenance, OverrideKind::Stop]).clone();
            set(&mut sim, rng.pick::<&str>(&["shop", "cron", "pgs"]), kind);
            wait(&mut sim, 2_000);
        }
        for _ in 0..3 {
            let (before, first, fault) = (Arc::clone(sim.newest()), sim.states.len() - 1, commit(&mut rng));
            sim.now_happens(fault.clone());
            wait(&mut sim, 8_000);
            let mut printed = printed_steps(&sim.spec, &before);
            let mut done: Vec<String> =
                sim.states[first..].windows(2).flat_map(|pair| steps_between(&pair[0], &pair[1])).collect();
            printed.sort();
            done.sort();
            assert_eq!(done, printed, "seed {seed}: {fault}");
        }
    }
}

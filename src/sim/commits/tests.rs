//! Tests replicas, renames and rollbacks on simulated clusters, and that a commit does what its plan says.

use super::*;
use crate::schedule::Schedule;
use crate::testing::{run_for, run_until_condition};
use crate::world::agents::SimulatedBehavior;
use expect_test::expect;
use hafen_plan::{PredictedKind, predict};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{ClaimKey, Command, OverrideKind, OverrideScope, State};

/// The number of a cluster variant with three nodes and no automatic rollback.
pub(super) const WITHOUT_ROLLBACK: u64 = 2;
/// The number of a cluster variant with three nodes and the automatic rollback.
const WITH_ROLLBACK: u64 = 5;

pub(super) fn converged_sim(cluster_variant: u64) -> Sim {
    let mut sim = Sim::new(&Schedule::without_faults(cluster_variant, cluster_spec(cluster_variant, 3)));
    run_until_condition(&mut sim, |sim| sim.convergence_problem().is_none() && is_in_sync(sim, "n2"));
    run_for(&mut sim, 1_000);
    assert_eq!(primary_host(&sim), Some(0));
    sim
}

pub(super) fn is_in_sync(sim: &Sim, node: &str) -> bool {
    sim.newest_state().primaries.values().any(|primary| primary.in_sync.contains(node))
}

pub(super) fn primary_host(sim: &Sim) -> Option<usize> {
    sim.hosts.iter().position(|host| host.services.get(DATABASE_SERVICE_ID).is_some_and(|service| service.is_promoted))
}

fn power_off_for_good(sim: &mut Sim, host: usize) {
    sim.hosts[host].stays_off = true;
    sim.power_off(host);
}

fn set_override(sim: &mut Sim, name: &str, kind: OverrideKind) {
    let command = Command::SetOverride {
        scope: OverrideScope::Resource(name.into()),
        kind,
        by: "ann".into(),
        reason: String::new(),
        expires_ms: None,
    };
    assert!(sim.submit_as_operator(vec![command]));
    run_for(sim, 500);
}

#[test]
fn a_replica_that_lags_or_hangs_is_promoted_only_when_an_operator_accepts_the_loss() {
    for does_sync_check_hang in [false, true] {
        let mut sim = converged_sim(WITHOUT_ROLLBACK);
        sim.inject_fault(Fault::ReplicasLag { duration_ms: 12_000, does_sync_check_hang });
        run_for(&mut sim, 11_000);
        power_off_for_good(&mut sim, 0);
        run_for(&mut sim, 20_000);
        assert_eq!(primary_host(&sim), None);

        sim.inject_fault(Fault::AcceptLoss);
        run_until_condition(&mut sim, |sim| primary_host(sim) == Some(1));
        sim.hosts[0].stays_off = false;
        sim.power_on(0);
        run_for(&mut sim, 20_000);
        assert!(!sim.hosts[0].services.contains_key(DATABASE_SERVICE_ID), "the previous primary keeps its data");
        sim.operator_allows_replica_rejoins();
        run_until_condition(&mut sim, |sim| is_in_sync(sim, "n1"));
    }
}

#[test]
fn failed_sync_check_caused_by_the_primary_dying_does_not_block_failover() {
    for delay_ms in (0..3_000).step_by(500) {
        let mut sim = converged_sim(WITHOUT_ROLLBACK);
        run_for(&mut sim, delay_ms);
        // Only the service dies, not its host. The daemon is not notified, and every new start on that host fails.
        sim.hosts[0]
            .permanent_action_faults
            .insert((DATABASE_SERVICE_ID.into(), ActionKind::Start), SimulatedBehavior::Fails);
        sim.hosts[0].services.remove(DATABASE_SERVICE_ID);
        run_until_condition(&mut sim, |sim| primary_host(sim) == Some(1));
    }
}

#[test]
fn after_recover_only_a_primary_that_never_left_is_promoted() {
    for (host, expected_primary_host) in [(0, Some(0)), (1, None)] {
        let mut sim = converged_sim(WITHOUT_ROLLBACK);
        sim.inject_fault(Fault::Recover { host, duration_ms: 100_000 });
        run_for(&mut sim, 30_000);
        assert_eq!(sim.newest_state().generation, 1);
        assert_eq!(
            sim.newest_state().healthy_primary(&"pg".into()).map(|(key, _)| sim.host_index(&key.node)),
            expected_primary_host
        );
    }
}

#[test]
fn a_renamed_service_stays_in_maintenance_and_is_probed_everywhere_afterwards() {
    let mut sim = converged_sim(WITHOUT_ROLLBACK);
    set_override(&mut sim, "shop", OverrideKind::Maintenance);
    let source_host =
        sim.hosts.iter().position(|host| host.services.contains_key(GROUP_MEMBER_SERVICE_IDS[0])).unwrap();
    let destination_host = (source_host + 1) % 3;
    let start_count_before = sim.stats.start_count;
    for service_id in GROUP_MEMBER_SERVICE_IDS {
        let service = sim.hosts[source_host].services.remove(service_id).unwrap();
        sim.hosts[destination_host].services.insert(service_id.into(), service);
    }
    sim.commit_changes(&[
        ManifestChange::RenameGroup,
        ManifestChange::RenameGroupMember,
        ManifestChange::ChangeGroupMembers,
    ]);
    run_for(&mut sim, 10_000);
    let override_scopes: Vec<_> = sim.newest_state().overrides.values().map(|entry| entry.scope.clone()).collect();
    assert_eq!(override_scopes, [OverrideScope::Resource("market".into()), OverrideScope::Resource("vip".into())]);
    assert_eq!(sim.stats.start_count, start_count_before);

    assert!(sim.clear_overrides(|_, _| true));
    run_for(&mut sim, 10_000);
    run_until_condition(&mut sim, |sim| sim.convergence_problem().is_none());
    for service_id in GROUP_MEMBER_SERVICE_IDS {
        assert_eq!(sim.hosts.iter().filter(|host| host.services.contains_key(service_id)).count(), 1);
    }
}

#[test]
fn a_trial_waits_for_a_maintenance_and_then_has_its_whole_time() {
    let mut sim = converged_sim(WITH_ROLLBACK);
    set_override(&mut sim, "shop", OverrideKind::Maintenance);
    sim.commit_changes(&[ManifestChange::ChangeParameter]);
    run_for(&mut sim, 10_000);
    let state_count_before = sim.states.len();
    run_for(&mut sim, 10_000);
    assert!(matches!(sim.newest_state().rollout.trial, Trial::On { is_rollback: false, .. }));
    assert!(sim.states.len() <= state_count_before + 1, "a trial that waits writes nothing to the log");

    assert!(sim.clear_overrides(|_, _| true));
    run_until_condition(&mut sim, |sim| matches!(sim.newest_state().rollout.trial, Trial::Passed { .. }));
    assert!(sim.newest_state().rollout.rolled_back.is_empty());
}

#[test]
fn a_commit_that_never_ran_does_not_become_the_last_good_one() {
    let mut sim = converged_sim(WITHOUT_ROLLBACK);
    let first_target = sim.newest_state().target.clone();
    sim.inject_fault(Fault::BrokenAgent { resource: "app".into(), fails_all_actions: false, duration_ms: 60_000 });
    for change in [ManifestChange::ChangeParameter, ManifestChange::RemoveStandaloneService] {
        sim.commit_changes(&[change]);
        run_for(&mut sim, 5_000);
    }
    assert_eq!(sim.newest_state().last_good, first_target);
}

#[test]
fn an_automatic_rollback_that_a_push_could_not_do_raises_an_alarm_instead() {
    let mut sim = converged_sim(WITH_ROLLBACK);
    sim.inject_fault(Fault::BrokenAgent { resource: "app".into(), fails_all_actions: false, duration_ms: 60_000 });
    sim.commit_changes(&[ManifestChange::ChangeParameter, ManifestChange::AddServices]);
    run_until_condition(&mut sim, |sim| matches!(sim.newest_state().rollout.trial, Trial::Failed { .. }));
    let alarm_text = &sim.newest_state().alarms.last().unwrap().text;
    expect!["revision 00000001c2 was not confirmed: not healthy in time (app: its start failed and is being retried; vip: no eligible node: it must run with app, which is not running); last failure: start of app@n3 failed; the commit has changed the parameter `size` of app; the automatic rollback was refused: the commit stops 3 resources (extra1, extra2, extra3)"].assert_eq(alarm_text);
    assert!(sim.hosts.iter().any(|host| host.services.contains_key("/run/extra1")));
}

#[test]
fn an_agent_that_is_broken_everywhere_fences_one_node() {
    let mut sim = converged_sim(WITHOUT_ROLLBACK);
    sim.inject_fault(Fault::BrokenAgent { resource: "cron".into(), fails_all_actions: true, duration_ms: 60_000 });
    run_for(&mut sim, 50_000);
    assert_eq!(sim.newest_state().attempts.len(), 1);
    let name = "cron".into();
    assert!(
        sim.newest_state()
            .claims_of(&name)
            .any(|(_, claim)| claim.failure.as_ref().is_some_and(|failure| failure.blocked))
    );
}

fn is_promoted(state: &State, key: &ClaimKey) -> bool {
    state.claims.get(key).is_some_and(|claim| claim.role == Role::Promoted)
}

/// The starts, stops, promotions and demotions between two states, in the notation of [`printed_steps`].
fn steps_between(state_before: &State, state_after: &State) -> Vec<String> {
    let mut steps = Vec::new();
    for key in state_before
        .claims
        .keys()
        .chain(state_after.claims.keys().filter(|key| !state_before.claims.contains_key(*key)))
    {
        match (state_before.claims.contains_key(key), state_after.claims.contains_key(key)) {
            (false, _) => steps.push(format!("Start {key}")),
            (_, false) => steps.push(format!("Stop {key}")),
            (true, true) => {}
        }
        match (is_promoted(state_before, key), is_promoted(state_after, key)) {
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
    state.preview_target_change(spec);
    let mut steps = Vec::new();
    for action in predict(spec, &state) {
        let instance = action.instance.unwrap();
        let node = &action.node;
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
    let initial_sim = converged_sim(WITHOUT_ROLLBACK);
    for seed in 0..60 {
        let mut sim = initial_sim.clone();
        let mut rng = Rng::new(seed);
        if rng.one_in(2) {
            let kind = rng.pick(&[OverrideKind::Maintenance, OverrideKind::Stop]).clone();
            set_override(&mut sim, rng.pick::<&str>(&["shop", "cron", "pgs"]), kind);
            run_for(&mut sim, 2_000);
        }
        for _ in 0..3 {
            let state_before = Arc::clone(sim.newest_state());
            let first_index = sim.states.len() - 1;
            let fault = random_commit(&mut rng);
            sim.inject_fault(fault.clone());
            run_for(&mut sim, 8_000);
            let mut planned_steps = printed_steps(&sim.spec, &state_before);
            let mut performed_steps: Vec<String> =
                sim.states[first_index..].windows(2).flat_map(|pair| steps_between(&pair[0], &pair[1])).collect();
            planned_steps.sort();
            performed_steps.sort();
            assert_eq!(performed_steps, planned_steps, "seed {seed}: {fault}");
        }
    }
}

#[test]
fn an_old_success_of_promote_if_is_not_reported_again() {
    let mut sim = converged_sim(WITHOUT_ROLLBACK);
    sim.commit_changes(&[ManifestChange::DropPromoteIf]);
    run_for(&mut sim, 1_000);
    sim.inject_fault(Fault::ReplicasLag { duration_ms: 60_000, does_sync_check_hang: true });
    run_for(&mut sim, 20_000);
    assert!(sim.missing_write_count(&DATABASE_SERVICE_ID.into(), 1) > 40);
    sim.commit_changes(&[ManifestChange::DropPromoteIf]);
    for _ in 0..100 {
        run_for(&mut sim, 50);
        assert!(!is_in_sync(&sim, "n2"));
    }
    assert!(sim.newest_state().spec().unwrap().files.tracks_replicas(&"pg".into()));
}

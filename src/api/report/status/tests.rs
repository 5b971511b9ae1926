//! Tests statuses of constructed states.

use super::*;
use crate::report::words;
use hafen_model::{
    ActionKind, BootId, Definition, Digest, Epoch, ExecStatus, FencingAction, Incarnation, LogIndex, Reason, Revision,
    Role, Strength,
};
use hafen_plan::Verdict::{Act, Blocked, Keep, Wait};
use hafen_state::testing::World;
use hafen_state::{Alarm, Failure, FailureKind, NodeState, Override, SwitchOn};

const NOW_MS: u64 = 100 * 3600 * 1000;

fn member(membership: Membership) -> NodeState {
    NodeState {
        membership,
        joined_at: LogIndex(1),
        port: 7443,
        version: "0.1.0".into(),
        feature_level: 1,
        listed: true,
        ..NodeState::new(&Incarnation { boot: BootId::new("boot-1"), counter: 1 })
    }
}

fn claim(phase: Phase) -> Claim {
    Claim {
        incarnation: Incarnation::default(),
        epoch: Epoch(1),
        definition: Digest::default(),
        phase,
        role: Role::Started,
        granted_at: LogIndex(1),
        changed_at: LogIndex(1),
        since_ms: 0,
        after: Vec::new(),
        found: false,
        failure: None,
    }
}

fn key(instance: &str, node: &str) -> ClaimKey {
    ClaimKey { instance: instance.parse().unwrap(), node: node.into() }
}

/// n1 and n2 are online, and db runs on n1.
fn state() -> State {
    let target = Target {
        revision: Revision::new("a".repeat(40)),
        spec: Digest::default(),
        accepted_at: LogIndex(1),
        accepted_ms: 0,
        by: "anna".into(),
    };
    let online = |name: &str| (NodeId::new(name), member(Membership::Online));
    State {
        target: Some(target),
        now_ms: NOW_MS,
        nodes: BTreeMap::from([online("n1"), online("n2")]),
        claims: BTreeMap::from([(key("db", "n1"), claim(Phase::Running))]),
        ..State::default()
    }
}

struct Around {
    leader: Option<&'static str>,
    verdicts: Vec<(&'static str, plan::Verdict)>,
    links: Vec<LinkView>,
    boots: BTreeMap<NodeId, BootId>,
    conditions: Vec<String>,
    checked: BTreeMap<DeviceId, Checked>,
    alone: Alone,
}

const QUIET: Around = Around {
    leader: Some("n1"),
    verdicts: vec![],
    links: vec![],
    conditions: vec![],
    boots: BTreeMap::new(),
    checked: BTreeMap::new(),
    alone: Alone { since_ms: None, own: BTreeMap::new() },
};

fn view(state: &State, around: Around) -> StatusView {
    let verdict = |(instance, verdict): (&str, plan::Verdict)| {
        let instance: InstanceId = instance.parse().unwrap();
        (instance.clone(), words::word(&instance, &verdict))
    };
    let verdicts = around.verdicts.iter().cloned().map(verdict).collect();
    view_with(state, &verdicts, around)
}

/// The status with the verdicts that the planner gives for this state.
fn planned(w: &World, around: Around) -> StatusView {
    let mut state = State { target: state().target, ..w.state.clone() };
    state.specs.insert(Digest::default(), Arc::new(w.spec.clone()));
    let verdicts = words::verdicts(&w.spec, &state, &plan::order(&w.spec, &state));
    view_with(&state, &verdicts, around)
}

fn view_with(state: &State, verdicts: &BTreeMap<InstanceId, VerdictView>, around: Around) -> StatusView {
    status(&Input {
        state,
        leadership: &Leadership { leader: around.leader.map(Into::into), ..Leadership::default() },
        node: &"n1".into(),
        links: &around.links,
        boots: &around.boots,
        verdicts,
        conditions: &around.conditions,
        checked: &around.checked,
        alone: &around.alone,
        wall_ms: 0,
        signature: None,
    })
}

#[test]
fn all_in_place_is_healthy() {
    let found = view(&state(), QUIET);
    assert_eq!((found.health, found.problems.len()), (Health::Healthy, 0), "{:?}", found.problems);
    assert_eq!(found.summary, "healthy: 2 nodes online, 1 resource running");
}

#[test]
fn what_ran_in_a_former_boot_is_not_in_place() {
    let with = |boot: &str| view(&state(), Around { boots: [("n1".into(), boot.into())].into(), ..QUIET });
    assert_eq!(with("boot-1").health, Health::Healthy);
    let found = with("boot-2");
    assert_eq!(found.summary, "degraded: n1 has booted anew, and has not joined yet");
    assert_eq!(found.resources[0].verdict.verdict, Verdict::Act);
    assert!(found.resources[0].last_known_ms.is_some());
}

#[test]
fn without_a_leader_nothing_else_counts() {
    let mut lost = state();
    lost.nodes.insert("n2".into(), member(Membership::Suspect));
    let found = view(&lost, Around { leader: None, ..QUIET });
    assert_eq!(found.health, Health::NoQuorum);
    assert!(found.summary.starts_with("no quorum"), "{}", found.summary);
}

#[test]
fn without_a_leader_a_node_tells_of_itself_what_it_knows_and_of_others_since_when_not() {
    let mut lost = state();
    for (instance, node) in [("web", "n1"), ("log", "n1"), ("mail", "n2")] {
        lost.claims.insert(key(instance, node), claim(Phase::Running));
    }
    let own = [(key("db", "n1"), Uncommitted::Stopped), (key("web", "n1"), Uncommitted::Stopping)].into();
    let alone = || Alone { since_ms: Some(NOW_MS - 12_000), own: BTreeMap::clone(&own) };
    let heard = LinkView { node: "n2".into(), link: 0, address: "192.0.2.2".into(), up: true, last_heard_ms: Some(9) };
    let found = view(&lost, Around { leader: None, links: vec![heard], alone: alone(), ..QUIET });
    let row = |name: &str| found.resources.iter().find(|row| row.instance == name).unwrap();
    let phases = ["db", "web", "log", "mail"].map(|name| (row(name).phase.as_deref(), row(name).last_known_ms));
    let old = Some(NOW_MS - 12_000);
    assert_eq!(phases, [(None, None), (Some("Stopping"), None), (Some("Running"), None), (Some("Running"), old)]);
    assert_eq!(row("db").verdict.reason, "stopped here, because there is no quorum");
    assert_eq!(found.problems, Vec::<String>::new(), "the first line says it");
}

#[test]
fn a_spare_node_that_lacks_the_agent_is_told_with_the_next_command() {
    let mut w = hafen_state::testing::World::new(&["n1", "n2", "n3"]);
    w.resources(&["db", "web"]).runs(&["db@n1", "web@n1"]).probe_all();
    for (resource, node) in [("db", "n2"), ("web", "n3")] {
        w.probe(resource, node, hafen_model::Reading::NotInstalled);
    }
    let mut said =
        ["agent `pgsql` is not on this node", "unit web is enabled at boot: run `systemctl disable web` on this node"]
            .into_iter();
    for probe in w.state.probes.values_mut().filter(|probe| probe.reading == hafen_model::Reading::NotInstalled) {
        probe.text = said.next().unwrap().into();
    }
    let mut state = State { target: super::tests::state().target, ..w.state.clone() };
    state.specs.insert(Digest::default(), Arc::new(w.spec.clone()));
    let problems = view(&state, QUIET).problems;
    let told = |line: &str| assert!(problems.iter().any(|problem| problem == line), "{problems:#?}");
    told("n2 could not take over db: agent `pgsql` is not on n2. Next: `hafen cleanup db` after mending it");
    told("n3 could not take over web: unit web is enabled at boot. Next: `systemctl disable web` on n3");
}

#[test]
fn copies_that_run_and_are_promoted_nowhere_are_a_problem_after_a_minute() {
    let mut w = hafen_state::testing::World::new(&["n1", "n2"]);
    w.resources(&["db"]).cloned("dbs", "db").promotable = Some(hafen_model::Promotable { max: 1, per_node: 1 });
    w.runs(&["db:0@n1", "db:1@n2"]);
    let mut state = State { target: super::tests::state().target, now_ms: 59_000, ..w.state.clone() };
    state.specs.insert(Digest::default(), Arc::new(w.spec.clone()));
    let told = |state: &State| view(state, QUIET).problems.iter().any(|line| line.contains("promoted nowhere"));
    assert!(!told(&state), "its agent may still be looking");
    state.now_ms = 60_000;
    assert!(told(&state));
}

#[test]
fn before_the_first_push_it_says_what_to_do() {
    let found = view(&State { target: None, claims: BTreeMap::new(), ..state() }, QUIET);
    assert_eq!(found.health, Health::Unconfigured);
    assert!(found.summary.contains("push"), "{}", found.summary);
}

#[test]
fn failures_come_first_then_what_waits_then_what_is_done() {
    let mut busy = state();
    for name in ["b-acts", "a-keeps", "c-blocked"] {
        busy.claims.insert(key(name, "n1"), claim(Phase::Running));
    }
    let verdicts = vec![
        ("db", Keep),
        ("a-keeps", Keep),
        ("b-acts", Act),
        ("c-blocked", Blocked(Reason::Unmanaged)),
        ("d-nowhere", Wait(Reason::NoTicket { ticket: "site".into() })),
    ];
    let found = view(&busy, Around { verdicts, ..QUIET });
    let order: Vec<&str> = found.resources.iter().map(|row| row.instance.as_str()).collect();
    assert_eq!(order, ["c-blocked", "d-nowhere", "b-acts", "a-keeps", "db"]);
    let blocked = "c-blocked is blocked: unmanaged or in maintenance. Next: `hafen why c-blocked`";
    let waits = "d-nowhere does not run: this site does not hold the ticket site. Next: `hafen why d-nowhere`";
    assert_eq!(found.problems, [blocked, waits]);
    assert_eq!(found.summary, format!("degraded: {blocked} (and 1 more)"));
}

#[test]
fn what_waits_for_a_failed_service_is_told_in_its_line_with_the_words_of_the_agent() {
    let mut w = World::new(&["n1", "n2"]);
    w.resources(&["fs", "ip", "db"]).colocate("ip", "fs", Strength::Required, 0);
    w.order("ip", "db");
    for node in ["n1", "n2"] {
        let record = w.record(&format!("fs@{node}"), 3);
        record.last_failure = format!("start of fs@{node} failed: Couldn't mount device [/dev/sdb1] as /srv");
    }
    let found = planned(&w, QUIET);
    let line = "start of fs on n1 and n2 failed: Couldn't mount device [/dev/sdb1] as /srv; db and ip wait for it. \
                Next: `hafen output fs`";
    assert_eq!(found.problems[0], line);
    assert!(found.summary.starts_with(&format!("degraded: {line}")), "{}", found.summary);
}

/// `State::apply` writes the texts of failures, and `causes` splits them.
#[test]
fn the_stored_text_of_a_failure_is_understood() {
    let mut w = World::new(&["n1"]);
    w.resources(&["db"]).claim("db@n1", Phase::Starting, Role::Started);
    let claim = &w.state.claims[&key("db", "n1")];
    let report = hafen_state::OpReport {
        key: key("db", "n1"),
        epoch: claim.epoch,
        incarnation: claim.incarnation.clone(),
        action: ActionKind::Start,
        status: ExecStatus::Exited(1),
        reading: None,
        began: w.state.index,
        duration_ms: 5,
        text: "no such device".into(),
    };
    let entry = hafen_state::Entry { at_ms: 0, commands: vec![hafen_state::Command::Report(report)] };
    let (answers, _) = w.state.apply(LogIndex(w.state.index.0 + 1), &entry);
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    let text = &w.state.history[&key("db", "n1")].last_failure;
    assert_eq!(causes::split_failure(text, &key("db", "n1")), Some(("start", "failed: no such device")), "{text}");
}

#[test]
fn what_only_a_drained_node_may_run_is_told_with_the_end_of_the_drain() {
    let mut w = World::new(&["n1", "n2"]);
    w.resources(&["ip", "db"]).group("g", &["ip", "db"]).locate("g", "n1", Strength::Required, 0);
    w.drain("n1");
    let problem = |w: &World| planned(w, QUIET).problems[0].clone();
    let told = problem(&w);
    assert!(told.starts_with("ip is blocked: no node may run it: n1 is drained by root"), "{told}");
    assert!(told.ends_with("; db waits for it. Next: `hafen undrain n1`"), "{told}");
    w.locate("g", "n1", Strength::Forbidden, 0);
    let told = problem(&w);
    assert!(told.ends_with("Next: `hafen why ip`"), "an undrain would not help: {told}");
}

#[test]
fn a_dead_node_is_one_line_whatever_it_ran() {
    let mut lost = state();
    lost.nodes.insert("n2".into(), member(Membership::Suspect));
    lost.claims.insert(key("web", "n2"), claim(Phase::Running));
    let link = |link| LinkView { node: "n2".into(), link, address: "a".into(), up: false, last_heard_ms: Some(9000) };
    let problems = |leader, verdict| {
        let after = Reason::After { instance: "web".parse().unwrap(), role: None };
        let verdicts = vec![("db", Keep), ("web", verdict), ("app", Wait(after))];
        let found = view(&lost, Around { leader, verdicts, links: vec![link(0), link(1)], ..QUIET });
        (found.problems, found.summary)
    };
    let (fenced, _) = problems(Some("n1"), Wait(Reason::Fencing { node: "n2".into() }));
    assert_eq!(fenced, ["n2 is not heard; app and web wait for it. Next: `hafen events`"]);
    let unproven = Reason::NotProvenOff { node: "n2".into(), why: "it has no fencing device".into() };
    let (stuck, _) = problems(Some("n1"), Blocked(unproven));
    let confirm = "Next: `hafen fence confirm n2 --reason 'unplugged it'`, if it is off";
    let why = "n2 is not heard and is not proven off: it has no fencing device";
    assert_eq!(stuck, [format!("{why}; app and web wait for it. {confirm}")]);
    let (_, alone) = problems(None, Keep);
    assert!(alone.starts_with("no quorum: n2 is not heard, nothing can be decided. Next: "), "{alone}");
}

/// The log counts the node as online for some time, but nobody listens for it any more.
#[test]
fn a_node_that_a_recovery_left_behind_is_not_shown_as_heard() {
    let mut alone = state();
    for node in ["n1", "n2"] {
        alone.admitted.insert(node.into(), hafen_state::Admitted { addresses: Vec::new(), port: 7443 });
    }
    alone.generation = 1;
    assert_eq!(view(&alone, QUIET).health, Health::Healthy, "n2 has joined since");
    alone.admitted.remove(&NodeId::new("n2"));
    let found = view(&alone, QUIET);
    assert_eq!(found.summary, "degraded: n2 was not heard since the recovery. Next: `hafen status -w`");
    let notes = |place: usize| (found.nodes[place].left_behind, found.nodes[place].notes.join(", "));
    assert_eq!(notes(0), (false, String::new()));
    assert_eq!(notes(1), (true, "left behind by `hafen recover`, not heard since".into()));
    assert!(found.nodes[1].last_known_ms.is_some());
}

#[test]
fn a_blocked_claim_is_blocked_before_any_planner_says_so() {
    let mut failed = state();
    let failure = Failure {
        action: ActionKind::Stop,
        kind: FailureKind::TimedOut,
        at_ms: 0,
        text: "timed out after 20s".into(),
        blocked: true,
        fence: false,
    };
    failed.claims.get_mut(&key("db", "n1")).unwrap().failure = Some(failure);
    let found = view(&failed, Around { verdicts: vec![("db", Keep)], ..QUIET });
    assert_eq!(found.resources[0].verdict.verdict, Verdict::Blocked);
    assert_eq!(found.resources[0].blocked_by.as_deref(), Some("stop failed: timed out after 20s"));
    assert!(found.resources[0].verdict.reason.contains("hafen cleanup db"), "{:?}", found.resources[0]);
    assert_eq!(found.health, Health::Degraded);
}

#[test]
fn on_the_way_is_no_failure() {
    let mut moving = state();
    moving.claims.insert(key("db", "n1"), claim(Phase::Stopping));
    let found = view(&moving, Around { verdicts: vec![("db", Act)], ..QUIET });
    assert_eq!((found.health, found.summary.as_str()), (Health::Converging, "converging: 1 resource on the way"));
}

#[test]
fn lost_nodes_links_and_conditions_degrade() {
    let mut lost = state();
    lost.nodes.insert("n3".into(), member(Membership::Fenced));
    let link = |link, up| LinkView { node: "n2".into(), link, address: "192.0.2.2".into(), up, last_heard_ms: Some(9) };
    let conditions = vec!["fencing level 1 of n1 was never tested".to_owned()];
    let found = view(&lost, Around { links: vec![link(0, true), link(1, false)], conditions, ..QUIET });
    assert_eq!(
        found.problems,
        [
            "n3 was fenced and is not back. Next: `hafen events`",
            "link 1 to n2 is down",
            "fencing level 1 of n1 was never tested"
        ]
    );
}

#[test]
fn what_runs_on_a_node_that_is_not_heard_is_not_known_now() {
    let mut lost = state();
    lost.claims.insert(key("web", "n2"), claim(Phase::Running));
    let link = |up, last_heard_ms| LinkView { node: "n2".into(), link: 0, address: "a".into(), up, last_heard_ms };
    let known = |link| {
        let found = view(&lost, Around { links: vec![link], ..QUIET });
        let row = |name: &str| found.resources.iter().find(|row| row.instance == name).unwrap().last_known_ms;
        assert_eq!((found.nodes[0].last_known_ms, row("db")), (None, None), "n1 hears itself");
        assert_eq!(found.nodes[1].last_known_ms, row("web"));
        row("web")
    };
    assert_eq!(known(link(true, Some(40))), None);
    assert_eq!(known(link(false, Some(12_000))), Some(NOW_MS - 12_000));
    assert_eq!(known(link(true, None)), Some(0), "n1 has just begun to listen: the log's last word counts");
}

#[test]
fn a_left_node_is_no_problem() {
    let mut left = state();
    left.nodes.insert("n2".into(), member(Membership::Left));
    assert_eq!(view(&left, QUIET).health, Health::Healthy);
}

#[test]
fn an_alarm_degrades_for_a_day() {
    let mut alarmed = state();
    let alarm = |at_ms| Alarm::new(LogIndex(1), at_ms, "a burnt boot is heard".into());
    alarmed.alarms = vec![alarm(NOW_MS - ALARM_DEGRADES_MS)];
    assert_eq!(view(&alarmed, QUIET).health, Health::Healthy);
    alarmed.alarms.push(alarm(NOW_MS - ALARM_DEGRADES_MS + 1));
    let found = view(&alarmed, QUIET);
    assert_eq!((found.health, found.alarms.len()), (Health::Degraded, 2));
    alarmed.alarms[1].acknowledged = Some("ann".into());
    let found = view(&alarmed, QUIET);
    assert_eq!((found.health, found.alarms.len()), (Health::Healthy, 2));
    assert_eq!(found.alarms[0].over.as_deref(), Some("acknowledged by ann"));
}

#[test]
fn a_failed_attempt_degrades_until_one_succeeds() {
    let mut fenced = state();
    let attempt = |outcome| Attempt {
        node: "n3".into(),
        boot: BootId::new("b"),
        level: 0,
        devices: vec!["ipmi".into()],
        executor: Incarnation::default(),
        executor_node: "n1".into(),
        action: FencingAction::Off,
        started_ms: 1,
        deadline_ms: 2,
        reason: "not heard".into(),
        outcome,
        ended_ms: 2,
        on: SwitchOn::NotWanted,
    };
    fenced.attempts.insert(AttemptId(1), attempt(Some(FenceOutcome::Failed("timeout".into()))));
    let found = view(&fenced, QUIET);
    assert_eq!((found.health, found.fencing[0].level), (Health::Degraded, 1));
    fenced.attempts.insert(AttemptId(2), attempt(None));
    let found = view(&fenced, QUIET);
    assert_eq!((found.health, found.fencing[0].ended_ms), (Health::Converging, None), "an open attempt is work");
    fenced.attempts.insert(AttemptId(2), attempt(Some(FenceOutcome::Off)));
    assert_eq!(view(&fenced, QUIET).health, Health::Healthy);
}

#[test]
fn overrides_are_shown_as_drift_at_the_node_and_in_the_verdict() {
    let mut drained = state();
    let drain = Override {
        scope: Scope::Node("n2".into()),
        kind: OverrideKind::Drain,
        by: "anna".into(),
        reason: "disk".into(),
        since_ms: 5,
        expires_ms: Some(9),
    };
    drained.overrides.insert(hafen_model::OverrideId(3), drain);
    let found = view(&drained, QUIET);
    assert_eq!(found.nodes[1].notes, ["drained"]);
    assert_eq!((found.health, found.overrides[0].expires_ms), (Health::Healthy, Some(9)));
    assert!(found.summary.ends_with("[1 override]"), "{}", found.summary);
}

#[test]
fn the_end_of_an_override_is_told_by_the_clock_of_who_looks() {
    let mut state = state();
    state.now_ms = 1_000_000;
    let drain = Override {
        scope: Scope::Node("n2".into()),
        kind: OverrideKind::Drain,
        by: "anna".into(),
        reason: String::new(),
        since_ms: 5,
        expires_ms: Some(1_600_000),
    };
    state.overrides.insert(hafen_model::OverrideId(3), drain);
    let left = |wall_ms| {
        let (leadership, node) = (Leadership { leader: Some("n1".into()), ..Leadership::default() }, "n1".into());
        let (verdicts, checked) = (BTreeMap::new(), BTreeMap::new());
        let found = status(&Input {
            boots: &BTreeMap::new(),
            state: &state,
            leadership: &leadership,
            node: &node,
            links: &[],
            verdicts: &verdicts,
            conditions: &[],
            checked: &checked,
            alone: &Alone::default(),
            wall_ms,
            signature: None,
        });
        found.overrides[0].expires_ms.unwrap() - found.now_ms
    };
    assert_eq!(left(1_020_000), 580_000, "the last tick was 20 s ago");
    assert_eq!(left(30 * 24 * 3_600_000), 600_000, "the clocks were mended since");
    assert_eq!(left(7), 600_000, "this node's clock is behind");
}

#[test]
fn a_suspect_that_is_heard_is_not_called_silent() {
    let mut lost = state();
    let mut suspect = member(Membership::Suspect);
    let (boot, reason) = (BootId::new("b"), "its port is closed".to_owned());
    suspect.suspicion = Some(hafen_state::Suspicion { number: 1, boot, since_ms: 0, reason });
    lost.nodes.insert("n2".into(), suspect);
    let link = |up| LinkView { node: "n2".into(), link: 0, address: "192.0.2.2".into(), up, last_heard_ms: Some(9) };
    let first = |up| view(&lost, Around { links: vec![link(up)], ..QUIET }).problems[0].clone();
    assert_eq!(first(true), "n2 is suspect: its port is closed. Next: `hafen events`");
    assert_eq!(first(false), "n2 is not heard. Next: `hafen events`");
}

#[test]
fn the_agent_of_a_claim_is_the_one_it_pins() {
    let mut pinned = state();
    let spec = hafen_manifest::load(
        &[hafen_manifest::SourceFile {
            path: "a.yaml".into(),
            bytes: b"apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: c }\nspec: {}\n---\n\
                apiVersion: hafen/v1alpha1\nkind: Node\nmetadata: { name: n1 }\nspec: { addresses: [192.0.2.1] }\n---\n\
                apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: db }\nspec: { agent: ocf:heartbeat:Dummy }\n"
                .to_vec(),
        }],
        &hafen_model::AgentCatalogue::default(),
    );
    let spec = spec.spec.unwrap_or_else(|| panic!("{:?}", spec.diagnostics));
    let resource = spec.resources.values().next().unwrap().clone();
    pinned.definitions.insert(Digest::default(), Arc::new(Definition { resource, clone: None }));
    pinned.specs.insert(Digest::default(), Arc::new(spec));
    let found = view(&pinned, QUIET);
    assert_eq!(found.resources[0].agent.as_deref(), Some("ocf:heartbeat:Dummy"));
    assert_eq!(found.cluster.as_deref(), Some("c"));
    assert!(found.nodes[1].notes[0].starts_with("unlisted"), "{:?}", found.nodes[1].notes);
}

#[test]
fn a_device_that_a_node_cannot_use_degrades_and_its_age_is_told() {
    let mut w = hafen_state::testing::World::new(&["n1", "n2"]);
    let bad = hafen_state::BadDevice { since_ms: NOW_MS - 5_000, why: "no answer".into() };
    w.state.nodes.get_mut("n2").unwrap().bad_devices.insert("pdu-n1".into(), bad);
    w.state.specs.insert(Digest::default(), Arc::new(w.spec.clone()));
    let state = State { target: state().target, now_ms: NOW_MS, ..w.state };
    let checked = BTreeMap::from([(DeviceId::new("pdu-n2"), Checked { at_ms: NOW_MS - 60_000, error: None })]);
    let found = view(&state, Around { checked, ..QUIET });
    assert_eq!(found.health, Health::Degraded);
    assert_eq!(found.problems, ["fencing device pdu-n1 cannot be used by n2: no answer"]);
    let [n1, n2] = found.devices.as_slice() else { panic!("{:?}", found.devices) };
    assert_eq!((n1.failing[0].node.as_str(), n1.checked_ms), ("n2", None));
    assert_eq!((n2.failing.len(), n2.checked_ms), (0, Some(NOW_MS - 60_000)));
}

#[test]
fn each_level_tells_who_trusts_it_and_a_node_that_stays_off_says_why() {
    let mut w = hafen_state::testing::World::new(&["n1", "n2"]);
    w.document("n2");
    let mut state = w.state.clone();
    let spec = Digest::default();
    state.specs.insert(spec, Arc::new(w.spec.clone()));
    let (revision, by) = (Revision::new("a".repeat(40)), "anna".to_owned());
    state.target = Some(Target { revision, spec, accepted_at: LogIndex(1), accepted_ms: 0, by });
    let level = |state: &State| view(state, QUIET).nodes[1].fencing.clone();
    let untested = LevelView { level: 1, devices: vec!["pdu-n2".into()], trust: None };
    assert_eq!(level(&state), [untested]);
    let digest = State::level_digest(&state.nodes["n2"], 0).unwrap();
    let trust = hafen_state::Trust { by: "ann".into(), reason: "unplugged it".into(), at_ms: 7 };
    state.trust.insert(TrustKey { node: "n2".into(), level: 0, digest }, trust);
    let told = TrustView { by: "ann".into(), reason: "unplugged it".into(), at_ms: 7 };
    assert_eq!(level(&state)[0].trust, Some(told));

    let most = w.spec.cluster.fencing.max_fences as usize;
    let fenced = state.nodes.get_mut("n2").unwrap();
    fenced.membership = Membership::Fenced;
    fenced.fenced_ms = vec![w.state.now_ms; most];
    let notes = |state: &State| view(state, QUIET).nodes[1].notes.join("; ");
    assert!(!notes(&state).contains("quarantined"), "{}", notes(&state));
    state.nodes.get_mut("n2").unwrap().fenced_ms.push(w.state.now_ms);
    assert!(notes(&state).contains("quarantined: fenced"), "{}", notes(&state));
}

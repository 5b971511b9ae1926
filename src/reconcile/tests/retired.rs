//! Tests nodes that are no longer a part of the cluster but still run services, and how the leader treats them.

use crate::tests::support::{node_config, op_finished_event, push_commands};
use crate::*;
use hafen_model::{ActionKind, ExecStatus, LogIndex, Role};

use hafen_state::testing::{TestCluster, incarnation};
use hafen_state::{Entry, FEATURE_LEVEL, Membership, Phase};
use std::collections::BTreeSet;

const START: Duration = Duration::from_secs(1000);

/// Commits the spec of a test cluster as the target of its state.
fn commit_spec_as_target(cluster: &mut TestCluster) {
    let entry = Entry { at_ms: 0, commands: push_commands(&cluster.spec, "1".into(), None) };
    let (answers, _) = cluster.state.apply(LogIndex(cluster.state.index.0 + 1), &entry);
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    cluster.state.feature_level = FEATURE_LEVEL;
}

/// In the state of n2, n2 runs `db`, which `ip` needs. `web` runs on n3.
fn three_node_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db", "ip", "web"]).add_order("db", "ip");
    commit_spec_as_target(&mut cluster);
    cluster.probe_all().add_running(&["db@n2", "web@n3"]);
    cluster
}

fn start_node(name: &str, state: &State) -> Node {
    let mut node = Node::new(node_config(name, incarnation(name)), START);
    node.step(START, 0, NodeEvent::Committed(Arc::new(state.clone())));
    node
}

/// The event that tells n1 that it is the leader.
fn leadership_event() -> NodeEvent {
    let voters = ["n1", "n2", "n3"].map(NodeId::new).into();
    NodeEvent::Leadership(Leadership {
        is_self: true,
        term: 1,
        leader: Some("n1".into()),
        voters,
        ..Leadership::default()
    })
}

/// Retires a node and runs it for a minute. `running_services` are the services on its machine, and the first
/// `failing_stop_count` stops fail. Returns the services in the order of their successful stops, and all effects other
/// than agent actions.
fn run_retired_node(
    node: &mut Node,
    reason: RetirementReason,
    running_services: &mut BTreeSet<String>,
    failing_stop_count: &mut u32,
) -> (Vec<String>, Vec<Effect>) {
    let mut stopped_services = Vec::new();
    let mut other_effects = Vec::new();
    let mut events = vec![NodeEvent::Retired(reason)];
    for tick in 0..240 {
        let effects = node.step_all(START + Duration::from_millis(tick * 250), 0, std::mem::take(&mut events));
        events.push(NodeEvent::Tick);
        for effect in effects {
            let Effect::RunAgent { op, request } = effect else {
                other_effects.push(effect);
                continue;
            };
            let name = request.instance.to_string();
            let exit_code = match request.kind {
                ActionKind::Probe | ActionKind::Monitor => {
                    if running_services.contains(&name) {
                        0
                    } else {
                        7
                    }
                }
                ActionKind::Stop if *failing_stop_count > 0 => {
                    *failing_stop_count -= 1;
                    1
                }
                ActionKind::Stop => {
                    running_services.remove(&name);
                    stopped_services.push(name);
                    0
                }
                other => panic!("{other:?} of {name}"),
            };
            events.push(op_finished_event(op, ExecStatus::Exited(exit_code)));
        }
    }
    (stopped_services, other_effects)
}

fn exit_clean_flags(effects: &[Effect]) -> Vec<bool> {
    let exit_is_clean = |effect: &Effect| if let Effect::Exit { clean } = effect { Some(*clean) } else { None };
    effects.iter().filter_map(exit_is_clean).collect()
}

#[test]
fn node_with_an_old_disk_stops_restored_services_and_exits() {
    let mut node = start_node("n2", &three_node_cluster().state);
    // `ip` was started after the copy of the disk was made, so the state does not know that it runs.
    let mut running_services = BTreeSet::from(["db".to_owned(), "ip".to_owned()]);
    let (stopped_services, other_effects) =
        run_retired_node(&mut node, RetirementReason::DiskRestored, &mut running_services, &mut 2);
    assert_eq!(stopped_services, ["ip", "db"], "in order, and again after a stop that failed");
    assert_eq!(exit_clean_flags(&other_effects), [false], "a resource that the old state lacks may still run");
    let is_action = |effect: &&Effect| {
        !matches!(effect, Effect::Exit { .. } | Effect::Log { .. } | Effect::UnwatchProcesses { .. })
    };
    assert_eq!(
        other_effects.iter().find(is_action).map(|effect| format!("{effect:?}")),
        None,
        "it proposes and pets nothing"
    );
}

#[test]
fn node_with_an_old_disk_does_not_exit_while_a_service_runs() {
    let mut running_services = BTreeSet::from(["db".to_owned()]);
    let mut node = start_node("n2", &three_node_cluster().state);
    let (_, other_effects) =
        run_retired_node(&mut node, RetirementReason::DiskRestored, &mut running_services, &mut u32::MAX.clone());
    assert_eq!((running_services.len(), exit_clean_flags(&other_effects)), (1, Vec::new()));
}

#[test]
fn leader_left_behind_stops_its_services_and_neither_leads_nor_fences() {
    let mut cluster = three_node_cluster();
    cluster.add_running(&["ip@n1"]).suspect("n2").add_fence_attempt("n2", 0, "n1");
    let mut node = start_node("n1", &cluster.state);
    node.step(START, 0, leadership_event());
    let mut running_services = BTreeSet::from(["ip".to_owned()]);
    let (stopped_services, other_effects) =
        run_retired_node(&mut node, RetirementReason::LeftBehind, &mut running_services, &mut 0);
    assert_eq!(stopped_services, ["ip"]);
    assert_eq!(exit_clean_flags(&other_effects), [true]);
    let is_action =
        |effect: &&Effect| matches!(effect, Effect::Propose { .. } | Effect::Fence { .. } | Effect::SwitchOn { .. });
    assert_eq!(other_effects.iter().find(is_action).map(|effect| format!("{effect:?}")), None);
}

#[test]
fn node_left_behind_stops_a_service_whose_maintenance_has_just_ended() {
    let mut cluster = three_node_cluster();
    cluster.add_running(&["ip@n1"]);
    cluster.state.awaited_monitors.insert("ip".into(), [("n2".into(), cluster.state.index)].into());
    let mut node = start_node("n1", &cluster.state);
    let mut running_services = BTreeSet::from(["ip".to_owned()]);
    let (stopped_services, _) =
        run_retired_node(&mut node, RetirementReason::LeftBehind, &mut running_services, &mut 0);
    assert_eq!(stopped_services, ["ip"]);
}

#[test]
fn node_left_behind_stops_a_service_in_every_phase_of_a_migration() {
    for (phase, phase_on_n3) in [
        (Phase::MigratingTo, Phase::MigratingFrom),
        (Phase::Migrated, Phase::MigratingFrom),
        (Phase::MigratingFrom, Phase::MigratingTo),
        (Phase::MigratingFrom, Phase::Migrated),
    ] {
        let mut cluster = three_node_cluster();
        cluster.add_claim("ip@n1", phase, Role::Started);
        cluster.add_claim("ip@n3", phase_on_n3, Role::Started);
        let mut node = start_node("n1", &cluster.state);
        let mut running_services = BTreeSet::from(["ip".to_owned()]);
        let (stopped_services, _) =
            run_retired_node(&mut node, RetirementReason::LeftBehind, &mut running_services, &mut 0);
        assert_eq!(stopped_services, ["ip"], "{phase:?} beside {phase_on_n3:?}");
    }
}

#[test]
fn node_that_reports_an_old_disk_is_fenced_even_without_claims() {
    let mut state = three_node_cluster().state;
    let mut answered_commands = Vec::new();
    state.claims.retain(|key, _| key.node.as_str() != "n2");
    let mut node = start_node("n1", &state);
    let boot = incarnation("n2").boot;
    node.step(START, 0, NodeEvent::DiskReverted { node: "n2".into(), boot: "another".into(), reason: "late".into() });
    let mut events =
        vec![leadership_event(), NodeEvent::DiskReverted { node: "n2".into(), boot, reason: "its disk is old".into() }];
    for tick in 0..40 {
        for effect in node.step_all(START + Duration::from_millis(tick * 50), 1, std::mem::take(&mut events)) {
            let Effect::Propose { id, commands: proposed_commands, .. } = effect else { continue };
            let index = LogIndex(state.index.0 + 1);
            let (answers, _) = state.apply(index, &Entry { at_ms: 0, commands: proposed_commands.clone() });
            answered_commands.extend(proposed_commands.into_iter().zip(answers.clone()));
            events.push(NodeEvent::Committed(Arc::new(state.clone())));
            events.push(NodeEvent::ProposalAnswered { id, result: Ok(Applied { index, answers }) });
        }
        events.push(NodeEvent::Tick);
    }
    let condemn_commands =
        answered_commands.iter().filter(|(command, _)| matches!(command, Command::MarkDiskRolledBack { .. }));
    assert_eq!(
        condemn_commands.map(|(_, answer)| answer.clone()).collect::<Vec<_>>(),
        [Ok(())],
        "only the current boot is marked, and only once"
    );
    assert_eq!(state.nodes["n2"].membership, Membership::Suspect);
    assert!(!state.is_probed(&"db".into(), &"n2".into()), "the probe results of n2 are discarded");
    let is_fence_of_n2 =
        |command: &Command| matches!(command, Command::FenceStart { node, .. } if node.as_str() == "n2");
    assert!(
        answered_commands.iter().any(|(command, answer)| is_fence_of_n2(command) && answer.is_ok()),
        "{answered_commands:#?}"
    );
}

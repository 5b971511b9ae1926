//! Tests how a node checks the fencing devices of the other nodes.

use super::*;
use crate::tests::support::{fresh_contact, node_config, proposed_commands, state_with_target};
use crate::{ContactSnapshot, Effect, Node, NodeEvent};
use expect_test::expect;
use hafen_state::testing::{TestCluster, incarnation};
use hafen_state::{Membership, State, UnusableDevice};
use std::sync::Arc;

const START: Duration = Duration::from_secs(1_000);

/// Two nodes and their fencing devices, which are checked every minute.
fn two_node_state(change: impl FnOnce(&mut TestCluster)) -> State {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.spec.devices.values_mut().for_each(|device| device.check_interval = Duration::from_secs(60));
    change(&mut cluster);
    state_with_target(&cluster)
}

fn start_node(state: State) -> Node {
    let mut node = Node::new(node_config("n1", incarnation("n1")), START);
    node.step(START, 0, NodeEvent::Committed(Arc::new(state)));
    node
}

fn started_checks(effects: &[Effect]) -> Vec<(DeviceId, NodeId)> {
    let checks = effects.iter().filter_map(|effect| match effect {
        Effect::CheckDevice { name, target, .. } => Some((name.clone(), target.clone())),
        _ => None,
    });
    checks.collect()
}

/// The errors in the proposed verdicts. `None` means that the device works.
fn reported_errors(effects: &[Effect]) -> Vec<Option<String>> {
    let mut errors = Vec::new();
    for command in proposed_commands(effects) {
        if let Command::ReportDeviceVerdict { verdict, .. } = command {
            errors.push(match verdict {
                FenceDeviceCheckVerdict::Usable => None,
                FenceDeviceCheckVerdict::Unusable(error) | FenceDeviceCheckVerdict::Distrusted(error) => Some(error),
            });
        }
    }
    errors
}

fn check_finished_event(reading: PowerReading) -> NodeEvent {
    NodeEvent::DeviceChecked { device: "pdu-n2".into(), reading }
}

/// A little more than the interval at which the devices of these tests are checked.
const OVER_A_MINUTE: Duration = Duration::from_secs(61);

#[test]
fn node_checks_devices_of_other_nodes_on_schedule() {
    let mut node = start_node(two_node_state(|_| {}));
    assert!(node.next_wake().is_some_and(|now| now > START && now <= START + OVER_A_MINUTE), "{:?}", node.next_wake());
    let first_checks = started_checks(&node.step(START + OVER_A_MINUTE, 0, NodeEvent::Tick));
    assert_eq!(first_checks, [("pdu-n2".into(), "n2".into())], "a node does not check its own device");
    assert!(
        started_checks(&node.step(START + OVER_A_MINUTE * 3, 0, NodeEvent::Tick)).is_empty(),
        "the first check is still running"
    );
    assert!(
        reported_errors(&node.step(START + OVER_A_MINUTE * 3, 7, check_finished_event(PowerReading::On))).is_empty(),
        "an unchanged verdict is not proposed"
    );
    assert_eq!(node.device_check_results()["pdu-n2"], DeviceCheckResult { at_ms: 7, error: None });
    assert!(
        started_checks(&node.step(START + OVER_A_MINUTE * 3 + Duration::from_secs(59), 0, NodeEvent::Tick)).is_empty()
    );
    assert_eq!(started_checks(&node.step(START + OVER_A_MINUTE * 4, 0, NodeEvent::Tick)).len(), 1);
}

#[test]
fn operator_request_checks_every_target_of_a_device_at_once() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.spec.nodes.values_mut().for_each(|node| node.fencing = vec![vec!["pdu-n2".into()]]);
    let mut node = start_node(state_with_target(&cluster));
    let effects_of_n3_request = node.step(START, 5, NodeEvent::CheckDevicesNow { node: Some("n3".into()) });
    assert_eq!(
        started_checks(&effects_of_n3_request),
        [("pdu-n2".into(), "n3".into())],
        "a requested check does not wait until it is due"
    );
    assert!(
        started_checks(&node.step(START, 6, NodeEvent::CheckDevicesNow { node: None })).is_empty(),
        "only one check of a device runs at a time"
    );
    assert_eq!(
        started_checks(&node.step(START, 7, check_finished_event(PowerReading::Failed("wrong password".into())))),
        [("pdu-n2".into(), "n2".into())]
    );
    assert_eq!(
        started_checks(&node.step(START, 8, check_finished_event(PowerReading::On))),
        [("pdu-n2".into(), "n3".into())],
        "the first check of n3 began before the second request"
    );
    node.step(START, 9, check_finished_event(PowerReading::On));
    let answers: Vec<(u64, FenceDeviceCheckVerdict)> =
        node.device_answers().into_values().map(|answer| (answer.began_ms, answer.verdict)).collect();
    assert_eq!(answers, [(7, FenceDeviceCheckVerdict::Usable), (8, FenceDeviceCheckVerdict::Usable)]);
    assert!(started_checks(&node.step(START, 10, NodeEvent::Tick)).is_empty(), "all requested checks are done");
}

#[test]
fn only_changed_verdicts_are_proposed() {
    let unusable_device = UnusableDevice { since_ms: 1, reason: "no answer".into() };
    let state_with_unusable_device = two_node_state(|cluster| {
        cluster.state.nodes.get_mut("n1").unwrap().bad_devices.insert("pdu-n2".into(), unusable_device);
    });
    let mut healthy_node = start_node(two_node_state(|_| {}));
    healthy_node.step(START + OVER_A_MINUTE, 0, NodeEvent::Tick);
    assert_eq!(
        reported_errors(&healthy_node.step(
            START + OVER_A_MINUTE,
            0,
            check_finished_event(PowerReading::Failed("no answer".into()))
        )),
        [Some("no answer".to_owned())]
    );
    let mut failing_node = start_node(state_with_unusable_device);
    assert!(
        reported_errors(&failing_node.step(START, 0, NodeEvent::Tick)).is_empty(),
        "the committed verdict stays until the next check"
    );
    failing_node.step(START + OVER_A_MINUTE, 0, NodeEvent::Tick);
    assert!(
        reported_errors(&failing_node.step(
            START + OVER_A_MINUTE,
            0,
            check_finished_event(PowerReading::Failed("other words".into()))
        ))
        .is_empty()
    );
    failing_node.step(START + OVER_A_MINUTE * 3, 0, NodeEvent::Tick);
    assert_eq!(
        reported_errors(&failing_node.step(START + OVER_A_MINUTE * 3, 0, check_finished_event(PowerReading::On))),
        [None]
    );
}

#[test]
fn bad_verdict_is_withdrawn_when_checks_are_disabled() {
    let unusable_device = UnusableDevice { since_ms: 1, reason: "no answer".into() };
    let state_without_checks = two_node_state(|cluster| {
        cluster.state.nodes.get_mut("n1").unwrap().bad_devices.insert("pdu-n2".into(), unusable_device);
        cluster.spec.devices.get_mut("pdu-n2").unwrap().check_interval = Duration::ZERO;
    });
    let mut node = start_node(State::default());
    assert_eq!(reported_errors(&node.step(START, 0, NodeEvent::Committed(Arc::new(state_without_checks)))), [None]);
}

#[test]
fn device_is_not_checked_during_a_fencing_attempt() {
    let mut state_with_fence_attempt = two_node_state(|cluster| {
        let attempt = cluster.add_fence_attempt("n2", 0, "n1");
        attempt.devices = vec!["pdu-n2".into()];
    });
    state_with_fence_attempt.attempts.values_mut().for_each(|attempt| attempt.executor.counter = 9);
    let mut node = start_node(state_with_fence_attempt.clone());
    assert!(started_checks(&node.step(START + OVER_A_MINUTE, 0, NodeEvent::Tick)).is_empty());
    state_with_fence_attempt.attempts.clear();
    state_with_fence_attempt.index.0 += 1;
    assert_eq!(
        started_checks(&node.step(START + OVER_A_MINUTE, 0, NodeEvent::Committed(Arc::new(state_with_fence_attempt))))
            .len(),
        1
    );
}

fn contacts_event(last_sent_seq: u64, echoed_seq: u64) -> NodeEvent {
    let contact = fresh_contact(incarnation("n2").boot, Some(echoed_seq));
    NodeEvent::Contacts(ContactSnapshot { last_sent_seq, peers: BTreeMap::from([("n2".into(), contact)]) })
}

fn proposed_verdicts(effects: &[Effect]) -> Vec<FenceDeviceCheckVerdict> {
    let mut verdicts = Vec::new();
    for command in proposed_commands(effects) {
        if let Command::ReportDeviceVerdict { verdict, .. } = command {
            verdicts.push(verdict);
        }
    }
    verdicts
}

#[test]
fn device_that_reads_off_for_a_live_node_is_distrusted() {
    let mut node =
        start_node(two_node_state(|cluster| cluster.state.feature_level = Feature::DistrustedDevices.level()));
    node.step(START, 0, contacts_event(100, 100));
    assert_eq!(
        started_checks(&node.step(START + MAX_FIRST_CHECK_DELAY, 0, NodeEvent::Tick)).len(),
        1,
        "the first check runs soon after the start"
    );
    let now = START + MAX_FIRST_CHECK_DELAY;

    assert!(
        proposed_verdicts(&node.step(now, 0, check_finished_event(PowerReading::Off))).is_empty(),
        "the node may have lost its power a moment ago"
    );
    assert!(
        proposed_verdicts(&node.step(now, 0, contacts_event(105, 105))).is_empty(),
        "the echoed heartbeat may have been sent before the reading"
    );
    let verdicts = proposed_verdicts(&node.step(now + Duration::from_secs(1), 0, contacts_event(112, 111)));
    let [FenceDeviceCheckVerdict::Distrusted(reason)] = &verdicts[..] else { panic!("{verdicts:?}") };
    expect!["it reports that n2 is off, but the node is running"].assert_eq(reason);
}

/// The verdict of a node about the device `pdu-n2`, whether or not it is committed.
fn current_verdict(node: &Node) -> Option<FenceDeviceCheckVerdict> {
    node.device_checks().devices["pdu-n2"].verdict(&node.context().state)
}

#[test]
fn distrusted_device_stays_distrusted_until_it_reads_on() {
    let mut cluster_state = two_node_state(|cluster| cluster.state.feature_level = Feature::DistrustedDevices.level());
    let mut node = start_node(cluster_state.clone());
    let mut now = START + MAX_FIRST_CHECK_DELAY;
    node.step(START, 0, contacts_event(100, 100));
    node.step(now, 0, NodeEvent::Tick);
    node.step(now, 0, check_finished_event(PowerReading::Off));
    now += Duration::from_secs(1);
    let verdicts = proposed_verdicts(&node.step(now, 0, contacts_event(200, 200)));
    let [FenceDeviceCheckVerdict::Distrusted(reason)] = &verdicts[..] else { panic!("{verdicts:?}") };
    cluster_state.distrusted_devices.entry("n1".into()).or_default().insert("pdu-n2".into(), reason.clone());
    cluster_state.nodes.get_mut("n2").unwrap().membership = Membership::Suspect;
    cluster_state.index.0 += 1;
    node.step(now, 0, NodeEvent::Committed(Arc::new(cluster_state)));
    let effects = node.step(now + OVER_A_MINUTE, 0, NodeEvent::Tick);
    assert_eq!(started_checks(&effects).len(), 1);
    node.step(now + OVER_A_MINUTE, 0, check_finished_event(PowerReading::Off));
    assert_eq!(current_verdict(&node), Some(FenceDeviceCheckVerdict::Distrusted(reason.clone())));
    node.step(now + OVER_A_MINUTE * 3, 0, NodeEvent::Tick);
    node.step(now + OVER_A_MINUTE * 3, 0, check_finished_event(PowerReading::On));
    assert_eq!(current_verdict(&node), Some(FenceDeviceCheckVerdict::Usable), "it reads on");
}

#[test]
fn off_reading_is_accepted_if_the_node_is_lost_meanwhile() {
    let healthy_state = two_node_state(|cluster| cluster.state.feature_level = Feature::DistrustedDevices.level());
    let mut node = start_node(healthy_state.clone());
    node.step(START, 0, contacts_event(100, 100));
    node.step(START + MAX_FIRST_CHECK_DELAY, 0, NodeEvent::Tick);
    node.step(START + MAX_FIRST_CHECK_DELAY, 0, check_finished_event(PowerReading::Off));
    let mut suspect_state = healthy_state;
    suspect_state.nodes.get_mut("n2").unwrap().membership = Membership::Suspect;
    suspect_state.index.0 += 1;
    let effects = node.step(START + MAX_FIRST_CHECK_DELAY, 0, NodeEvent::Committed(Arc::new(suspect_state)));
    assert!(proposed_verdicts(&effects).is_empty());
    assert!(proposed_verdicts(&node.step(START + MAX_FIRST_CHECK_DELAY, 0, contacts_event(300, 300))).is_empty());
}

#[test]
fn off_reading_is_verified_if_the_node_was_suspect_only_for_a_moment() {
    let mut state = two_node_state(|cluster| cluster.state.feature_level = Feature::DistrustedDevices.level());
    let mut node = start_node(state.clone());
    let now = START + MAX_FIRST_CHECK_DELAY;
    node.step(START, 0, contacts_event(100, 100));
    node.step(now, 0, NodeEvent::Tick);
    node.step(now, 0, check_finished_event(PowerReading::Off));
    for membership in [Membership::Suspect, Membership::Online] {
        state.nodes.get_mut("n2").unwrap().membership = membership;
        state.index.0 += 1;
        node.step(now, 0, NodeEvent::Committed(Arc::new(state.clone())));
    }
    let verdicts = proposed_verdicts(&node.step(now, 0, contacts_event(300, 300)));
    assert!(matches!(verdicts[..], [FenceDeviceCheckVerdict::Distrusted(_)]), "{verdicts:?}");
}

#[test]
fn every_target_of_a_device_is_checked() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.spec.nodes.values_mut().for_each(|node| node.fencing = vec![vec!["pdu-n2".into()]]);
    let mut node = start_node(state_with_target(&cluster));
    let mut now = START;
    let mut targets = Vec::new();
    for _ in 0..2 {
        now += MAX_FIRST_CHECK_DELAY;
        targets.extend(started_checks(&node.step(now, 0, NodeEvent::Tick)).into_iter().map(|(_, target)| target));
        node.step(now, 0, check_finished_event(PowerReading::On));
    }
    assert_eq!(targets, ["n2".into(), "n3".into()]);
}

#[test]
fn device_with_unsafe_stored_parameters_is_distrusted() {
    let state_with_unsafe_device = two_node_state(|cluster| {
        cluster.state.feature_level = Feature::DistrustedDevices.level();
        let device = cluster.spec.devices.get_mut("pdu-n2").unwrap();
        device.params.insert("missing_as_off".into(), "1".into());
    });
    let mut node = start_node(State::default());
    let verdicts = proposed_verdicts(&node.step(START, 0, NodeEvent::Committed(Arc::new(state_with_unsafe_device))));
    assert!(
        matches!(&verdicts[..], [FenceDeviceCheckVerdict::Distrusted(reason)] if reason.contains("missing_as_off")),
        "{verdicts:?}"
    );
}

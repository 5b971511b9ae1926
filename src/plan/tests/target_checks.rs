//! Tests the checks of a new target. They run the planner to find what would stop, so they catch a stop whichever field
//! causes it.

use super::*;
use crate::{TargetProposal, TargetRefusal, WaivedChecks, check_target};
use hafen_state::FEATURE_LEVEL;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A cluster with three services on n1. One commit may stop at most two of them.
fn running_cluster() -> TestCluster {
    let mut cluster = three_nodes();
    cluster.spec.cluster.max_removals = 2;
    cluster.add_resources(&NAMES).add_running(&["a@n1", "b@n1", "c@n1"]);
    for name in NAMES {
        cluster.resource_mut(name).stickiness = 1;
    }
    let digest = Digest::of(b"the present target");
    cluster.state.specs.insert(digest, cluster.spec.clone().into());
    let revision = Revision::from("1");
    let accepted_at = LogIndex(1);
    cluster.state.target =
        Some(hafen_state::Target { revision, spec: digest, by: "ann".into(), accepted_at, accepted_ms: 0 });
    cluster
}

fn check_as_target(cluster: &TestCluster, waived: WaivedChecks) -> Result<(), TargetRefusal> {
    check_target(TargetProposal { spec: &cluster.spec, waived, proposer: None, now_ms: 0 }, &cluster.state)
}

#[test]
fn any_change_that_stops_too_much_is_refused() {
    let changes: [fn(&mut TestCluster); 3] = [
        |cluster| cluster.spec.resources.clear(),
        |cluster| cluster.spec.cluster.symmetric = false,
        |cluster| {
            cluster.spec.resources.values_mut().for_each(|resource| _ = resource.utilization.insert("memory".into(), 1))
        },
    ];
    for change in changes {
        let mut cluster = running_cluster();
        change(&mut cluster);
        assert_eq!(
            check_as_target(&cluster, WaivedChecks::default()),
            Err(TargetRefusal::StopsTooManyResources(NAMES.map(Into::into).into()))
        );
        assert_eq!(check_as_target(&cluster, WaivedChecks::ALL), Ok(()));
    }
}

#[test]
fn a_maintenance_only_delays_the_stops() {
    let mut cluster = running_cluster();
    cluster.add_override(OverrideScope::Cluster, OverrideKind::Maintenance);
    cluster.spec.cluster.symmetric = false;
    assert!(matches!(check_as_target(&cluster, WaivedChecks::default()), Err(TargetRefusal::StopsTooManyResources(_))));
}

#[test]
fn moves_and_explicit_stops_pass() {
    let mut cluster = running_cluster();
    for name in NAMES {
        cluster.add_location(name, "n2", Strength::Required, 0);
    }
    assert_eq!(check_as_target(&cluster, WaivedChecks::default()), Ok(()));
    cluster.spec.resources.values_mut().for_each(|resource| resource.target_role = TargetRole::Stopped);
    assert_eq!(check_as_target(&cluster, WaivedChecks::default()), Ok(()));
}

#[test]
fn a_rollback_does_not_stop_a_service_that_was_taken_over() {
    let mut cluster = running_cluster();
    cluster.state.rollout.found_running.insert("a".into());
    cluster.spec.resources.remove("a");
    assert_eq!(
        check_as_target(&cluster, WaivedChecks::default()),
        Err(TargetRefusal::StopsPreexistingServices(vec!["a".into()]))
    );
}

#[test]
fn nodes_that_a_recovery_has_excluded_do_not_count_as_voters() {
    let mut cluster = running_cluster();
    cluster.suspect("n2").suspect("n3");
    assert!(matches!(check_as_target(&cluster, WaivedChecks::default()), Err(TargetRefusal::NoQuorum { .. })));
    cluster.state.generation = 1;
    cluster.state.admitted = [("n1".into(), hafen_state::AdmittedNode { addresses: Vec::new(), port: 7443 })].into();
    assert_eq!(check_as_target(&cluster, WaivedChecks::default()), Ok(()));
}

fn set_address(cluster: &mut TestCluster, name: &str, address: &str) {
    let resource = cluster.spec.add_resource(name);
    resource.agent = "ocf:heartbeat:IPaddr2".parse().unwrap();
    resource.params.insert("ip".into(), address.into());
}

/// The running resource for whose sake a commit must wait, while the idle n2 is lost, and what cannot start.
fn resource_awaiting_lost_node(feature_level: u32, change: impl FnOnce(&mut TestCluster)) -> Option<String> {
    let mut cluster = running_cluster();
    cluster.state.feature_level = feature_level;
    set_address(&mut cluster, "ip", "192.0.2.80");
    cluster.store_definitions().probe_all().add_running(&["ip@n1"]).suspect("n2");
    cluster.state.specs.insert(cluster.state.target.as_ref().unwrap().spec, cluster.spec.clone().into());
    change(&mut cluster);
    assert_eq!(check_as_target(&cluster, WaivedChecks { outage: true, ..WaivedChecks::default() }), Ok(()));
    match check_as_target(&cluster, WaivedChecks::default()) {
        Ok(()) => None,
        Err(TargetRefusal::AwaitsLostNode { resource, waiting, .. }) => Some(format!("{resource} for {waiting}")),
        Err(refusal) => panic!("{refusal}"),
    }
}

fn add_new_service(cluster: &mut TestCluster) {
    cluster.spec.add_resource("d").agent = "ocf:heartbeat:nginx".parse().unwrap();
}

#[test]
fn no_running_service_comes_to_wait_for_a_lost_node() {
    let change_address = |cluster: &mut TestCluster| set_address(cluster, "ip", "192.0.2.81");
    assert_eq!(resource_awaiting_lost_node(FEATURE_LEVEL, change_address).as_deref(), Some("ip for ip"));
    let hand_address_over = |cluster: &mut TestCluster| {
        change_address(cluster);
        set_address(cluster, "previous-ip", "192.0.2.80");
        cluster.resource_mut("previous-ip").params.insert("nic".into(), "eth1".into());
    };
    assert_eq!(resource_awaiting_lost_node(FEATURE_LEVEL, hand_address_over).as_deref(), Some("ip for ip"));
    let replace_service = |cluster: &mut TestCluster| {
        cluster.spec.resources.remove("a");
        add_new_service(cluster);
    };
    assert_eq!(resource_awaiting_lost_node(FEATURE_LEVEL, replace_service).as_deref(), Some("a for d"));
    let add_address_to_service = |cluster: &mut TestCluster| {
        set_address(cluster, "second-ip", "192.0.2.81");
        cluster.add_order("second-ip", "b");
    };
    assert_eq!(resource_awaiting_lost_node(FEATURE_LEVEL, add_address_to_service).as_deref(), Some("b for second-ip"));
}

#[test]
fn a_commit_is_accepted_beside_a_lost_node_if_only_new_services_wait() {
    assert_eq!(resource_awaiting_lost_node(FEATURE_LEVEL, add_new_service), None);
    assert_eq!(resource_awaiting_lost_node(FEATURE_LEVEL, |it| set_address(it, "second-ip", "192.0.2.81")), None);
    assert_eq!(resource_awaiting_lost_node(FEATURE_LEVEL, |it| _ = it.spec.resources.remove("ip")), None);
}

#[test]
fn a_changed_parameter_waits_for_a_lost_node_only_until_the_upgrade_is_finished() {
    let change_port =
        |cluster: &mut TestCluster| _ = cluster.resource_mut("a").params.insert("port".into(), "81".into());
    assert_eq!(resource_awaiting_lost_node(FEATURE_LEVEL, change_port), None);
    assert_eq!(resource_awaiting_lost_node(5, change_port).as_deref(), Some("a for a"));
}

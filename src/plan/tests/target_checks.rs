//! Tests the checks of a new target. They run the planner to find what would stop, so they catch a stop whichever field
//! causes it.

use super::*;
use crate::{TargetProposal, TargetRefusal, WaivedChecks, check_target};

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

#[test]
fn no_service_is_stopped_for_a_change_that_a_node_lost_in_maintenance_must_probe() {
    let mut cluster = running_cluster();
    cluster.suspect("n2").resource_mut("a").params.insert("port".into(), "81".into());
    assert_eq!(check_as_target(&cluster, WaivedChecks::default()), Ok(()));
    cluster.add_override(OverrideScope::Node("n2".into()), OverrideKind::Maintenance);
    let refusal = TargetRefusal::NeedsProbeOfLostNode { resource: "a".into(), node: "n2".into() };
    assert_eq!(check_as_target(&cluster, WaivedChecks::default()), Err(refusal));
}

fn set_address(cluster: &mut TestCluster, name: &str, address: &str) {
    let resource = cluster.spec.add_resource(name);
    resource.agent = "ocf:heartbeat:IPaddr2".parse().unwrap();
    resource.params.insert("ip".into(), address.into());
}

#[test]
fn nothing_is_replaced_by_what_waits_for_a_lost_node_without_fencing() {
    let add_service = |cluster: &mut TestCluster| {
        cluster.spec.add_resource("d").agent = "ocf:heartbeat:nginx".parse().unwrap();
    };
    let refused_resource = |change: &dyn Fn(&mut TestCluster), fencing_levels: usize| {
        let mut cluster = running_cluster();
        set_address(&mut cluster, "ip", "192.0.2.80");
        cluster.probe_all().add_running(&["ip@n1"]).set_fencing_levels("n2", fencing_levels).suspect("n2");
        cluster.state.specs.insert(cluster.state.target.as_ref().unwrap().spec, cluster.spec.clone().into());
        change(&mut cluster);
        assert_eq!(check_as_target(&cluster, WaivedChecks::ALL), Ok(()));
        match check_as_target(&cluster, WaivedChecks::default()) {
            Ok(()) => None,
            Err(TargetRefusal::SuccessorCannotStart { resource, .. }) => Some(resource.to_string()),
            Err(refusal) => panic!("{refusal}"),
        }
    };
    let change_address = |cluster: &mut TestCluster| set_address(cluster, "ip", "192.0.2.81");
    assert_eq!(refused_resource(&change_address, 0).as_deref(), Some("ip"));
    assert_eq!(refused_resource(&change_address, 1), None);
    let hand_address_over = |cluster: &mut TestCluster| {
        change_address(cluster);
        set_address(cluster, "previous-ip", "192.0.2.80");
        cluster.resource_mut("previous-ip").params.insert("nic".into(), "eth1".into());
    };
    assert_eq!(refused_resource(&hand_address_over, 0).as_deref(), Some("ip"));
    let replace_service = |cluster: &mut TestCluster| {
        cluster.spec.resources.remove("a");
        add_service(cluster);
    };
    assert_eq!(refused_resource(&replace_service, 0).as_deref(), Some("a"));
    assert_eq!(refused_resource(&add_service, 0), None);
    assert_eq!(refused_resource(&|cluster| set_address(cluster, "second-ip", "192.0.2.81"), 0), None);
    assert_eq!(refused_resource(&|cluster| _ = cluster.spec.resources.remove("ip"), 0), None);
}

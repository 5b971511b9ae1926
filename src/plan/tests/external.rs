//! Services that hafen neither starts nor stops.

use super::*;
use hafen_model::spec::health::EXTERNAL_AGENT;
use hafen_state::ExternalCheckStatus::{self, Failing, NotRun, Passed};

fn failed() -> ExternalCheckStatus {
    ExternalCheckStatus::Failed("no answer".to_owned())
}

/// `app` is on n1, and n1 and n2 have reported these results.
fn cluster_with(passes_on_one_node: bool, statuses: [Option<ExternalCheckStatus>; 2]) -> TestCluster {
    let mut cluster = two_nodes();
    cluster.add_resources(&["app"]).resource_mut("app").agent = EXTERNAL_AGENT.parse().unwrap();
    cluster.add_health_check("app").passes_on_one_node = passes_on_one_node;
    cluster.probe_all().add_running(&["app@n1"]);
    for (node, status) in ["n1", "n2"].into_iter().zip(statuses) {
        let report = cluster.state.check_reports.entry(node.into()).or_default();
        report.external.extend(status.map(|status| ("app".into(), status)));
    }
    cluster
}

fn add_address(cluster: &mut TestCluster) {
    cluster.add_resources(&["ip"]).resource_mut("ip").agent = "ocf:heartbeat:IPaddr2".parse().unwrap();
    cluster.spec.add_colocation("ip", "app", Strength::Required, 1);
    cluster.probe_all().add_running(&["ip@n1"]);
}

#[test]
fn it_leaves_a_failed_check_only_for_one_that_passes() {
    for (statuses, expected) in [
        ([Some(Passed), Some(Passed)], "app@n1"),
        ([Some(Failing), Some(Passed)], "app@n1"),
        ([Some(NotRun("no memory".to_owned())), Some(Passed)], "app@n2"),
        ([Some(NotRun("no memory".to_owned())), Some(failed())], "app@n1"),
        ([None, Some(Passed)], "app@n1"),
        ([Some(failed()), Some(Passed)], "app@n2"),
        ([Some(failed()), Some(Failing)], "app@n1"),
        ([Some(failed()), Some(failed())], "app@n1"),
        ([Some(failed()), None], "app@n1"),
    ] {
        assert_eq!(cluster_with(false, statuses.clone()).placement_text(), expected, "{statuses:?}");
    }
}

#[test]
fn a_primary_is_followed_at_once_and_no_replica_takes_its_place() {
    for (statuses, expected) in [
        ([Some(Passed), Some(Passed)], "app@n1"),
        ([Some(Failing), Some(failed())], "app@n1"),
        ([Some(Failing), Some(Passed)], "app@n2"),
        ([Some(failed()), Some(failed())], ""),
    ] {
        assert_eq!(cluster_with(true, statuses.clone()).placement_text(), expected, "{statuses:?}");
    }
}

#[test]
fn a_check_that_passes_on_a_drained_node_is_no_reason_to_leave() {
    let mut cluster = cluster_with(false, [Some(failed()), Some(Passed)]);
    cluster.drain("n2");
    assert_eq!(cluster.placement_text(), "app@n1");
}

#[test]
fn an_address_that_was_found_stays_until_a_check_passes_elsewhere() {
    for (statuses, expected) in [
        ([None, None], "app@n1 ip@n1"),
        ([None, Some(Passed)], "app@n1 ip@n1"),
        ([Some(failed()), Some(failed())], "app@n1 ip@n1"),
        ([Some(failed()), Some(Passed)], "app@n2 ip@n2"),
    ] {
        let mut cluster = cluster_with(false, statuses.clone());
        cluster.state.claims.clear();
        cluster.state.assignment.clear();
        add_address(&mut cluster);
        assert_eq!(cluster.placement_text(), expected, "{statuses:?}");
    }
}

#[test]
fn a_check_that_passes_on_a_node_without_a_link_is_no_reason_to_leave() {
    let mut cluster = cluster_with(false, [Some(failed()), Some(Passed)]);
    add_address(&mut cluster);
    links::lose_link(&mut cluster, "n2", &["ip"]);
    assert_eq!(cluster.placement_text(), "app@n1 ip@n1");
}

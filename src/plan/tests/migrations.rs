//! When an instance that could migrate live waits instead of being stopped.

use super::*;

/// The instance runs on the drained node n1, and is assigned to n2.
fn cluster_with_pending_migration() -> TestCluster {
    let mut cluster = three_nodes();
    cluster.state.feature_level = hafen_state::FEATURE_LEVEL;
    cluster.add_resources(&["vm"]);
    cluster.resource_mut("vm").migratable = true;
    cluster.resource_mut("vm").multiple_active = MultipleActive::StopUnexpected;
    cluster.add_running(&["vm@n1"]).drain("n1").commit();
    assert!(cluster.steps_text().starts_with("!MigrateTo vm@n1"), "{}", cluster.steps_text());
    cluster
}

fn stops_on(cluster: &mut TestCluster, node: &str) -> bool {
    cluster.steps_text().contains(&format!("Stop vm@{node}"))
}

#[test]
fn an_instance_whose_destination_is_lost_waits_for_another_one() {
    for membership in [Membership::Suspect, Membership::Fenced, Membership::Joining, Membership::Left] {
        let mut cluster = cluster_with_pending_migration();
        cluster.suspect("n2").state.nodes.get_mut("n2").unwrap().membership = membership;
        assert!(!stops_on(&mut cluster, "n1"), "{membership:?}: {}", cluster.steps_text());
        assert_eq!(cluster.placement_text(), "vm@n3", "{membership:?}");
        cluster.commit();
        assert!(cluster.steps_text().contains("MigrateTo vm@n1"), "{membership:?}: {}", cluster.steps_text());
    }
}

#[test]
fn an_instance_whose_last_destination_is_lost_stops() {
    let mut cluster = cluster_with_pending_migration();
    cluster.drain("n3").suspect("n2").commit();
    assert!(stops_on(&mut cluster, "n1"), "{}", cluster.steps_text());
}

#[test]
fn only_a_shutdown_stops_an_instance_whose_failed_destination_cannot_be_fenced() {
    for (kind, has_fencing_failed, stops) in [
        (OverrideKind::Shutdown, true, true),
        (OverrideKind::Shutdown, false, false),
        (OverrideKind::Drain, true, false),
    ] {
        let mut cluster = cluster_with_pending_migration();
        cluster.add_override(OverrideScope::Node("n1".into()), kind.clone());
        cluster.add_claim("vm@n2", Phase::MigratingFrom, Role::Started);
        cluster.add_failure("vm@n2", FailureKind::Failed);
        cluster.suspect("n2").commit();
        if has_fencing_failed {
            cluster.add_fence_attempt("n2", 0, "n3").outcome = Some(FenceOutcome::Failed("no answer".into()));
        }
        assert_eq!(stops_on(&mut cluster, "n1"), stops, "{kind:?}, {has_fencing_failed}: {}", cluster.steps_text());
    }
}

#[test]
fn an_instance_waits_while_an_unexpected_copy_is_stopped() {
    let mut cluster = cluster_with_pending_migration();
    cluster.add_claim("vm@n3", Phase::Running, Role::Started).found_by_probe = true;
    assert_eq!((stops_on(&mut cluster, "n1"), stops_on(&mut cluster, "n3")), (false, true), "{}", cluster.steps_text());
}

#[test]
fn two_unexpected_copies_do_not_wait_for_each_other() {
    let mut cluster = cluster_with_pending_migration();
    for key in ["vm@n1", "vm@n3"] {
        cluster.add_claim(key, Phase::Running, Role::Started).found_by_probe = true;
    }
    assert!(stops_on(&mut cluster, "n1") || stops_on(&mut cluster, "n3"), "{}", cluster.steps_text());
}

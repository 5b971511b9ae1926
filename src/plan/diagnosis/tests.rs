//! Tests of causes and remedies.

use super::*;
use crate::testing::{TestCluster, TestClusterPlanning};
use expect_test::expect;
use hafen_model::{
    MonitorResult, MultipleActive, OverrideId, Promotable, Reason, Requires, Role, Strength, TargetRole,
};
use hafen_state::testing::instance_id;
use hafen_state::{FailureKind, OverrideKind, OverrideScope};

fn diagnosis_of(cluster: &mut TestCluster) -> Diagnosis {
    cluster.commit();
    diagnose(&cluster.spec, &cluster.state, &cluster.graph())
}

fn remedy_for(cluster: &mut TestCluster, instance: &str) -> Option<Remedy> {
    diagnosis_of(cluster).remedies.remove(&instance_id(instance))
}

/// The reason why an instance waits or is blocked.
fn reason_for(cluster: &mut TestCluster, instance: &str) -> Reason {
    match diagnosis_of(cluster).verdicts.remove(&instance_id(instance)) {
        Some(InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason)) => reason,
        verdict => panic!("{instance} has the verdict {verdict:?}"),
    }
}

fn latest_override(cluster: &TestCluster) -> OverrideId {
    *cluster.state.overrides.keys().next_back().unwrap()
}

#[test]
fn a_clone_that_no_node_can_run_has_a_cause() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["ntp"]).add_clone("ntp-all", "ntp");
    cluster.set_probe("ntp", "n1", MonitorResult::NotInstalled).set_probe("ntp", "n2", MonitorResult::NotInstalled);
    assert!(matches!(reason_for(&mut cluster, "ntp"), Reason::NoNode { .. }));
    cluster.add_location("ntp-all", "n1", Strength::Forbidden, 1);
    let Some(Remedy::RepairNodes { nodes, .. }) = remedy_for(&mut cluster, "ntp") else { panic!("no repair") };
    assert_eq!(Vec::from_iter(nodes.iter().map(|missing| missing.node.as_str())), ["n2"]);
}

#[test]
fn a_clone_that_is_stopped_on_purpose_is_as_desired() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["ntp"]).add_clone("ntp-all", "ntp");
    cluster.resource_mut("ntp").target_role = TargetRole::Stopped;
    assert_eq!(diagnosis_of(&mut cluster).verdicts, [(instance_id("ntp"), InstanceVerdict::Keep)].into());
}

#[test]
fn the_members_of_a_cloned_group_name_the_member_that_cannot_run() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["dlm", "lvm", "fs"]).add_group("storage", &["dlm", "lvm", "fs"]);
    cluster.add_clone("storage-all", "storage");
    cluster.probe_all().set_probe("lvm", "n1", MonitorResult::NotInstalled);
    assert!(matches!(reason_for(&mut cluster, "lvm"), Reason::NoNode { .. }));
    assert_eq!(reason_for(&mut cluster, "fs:0").prerequisite().map(|instance| instance.resource), Some("lvm".into()));
    cluster.state.assignment.clear();
    cluster.state.origin = hafen_state::StateOrigin::Cib;
    assert_eq!(reason_for(&mut cluster, "dlm").prerequisite(), Some(instance_id("lvm")));
}

#[test]
fn a_failure_on_a_forbidden_node_and_an_unrelated_drain_are_not_blamed() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db"]).probe_all();
    cluster.add_location("db", "n3", Strength::Required, 1);
    cluster.add_history("db@n1", 1);
    cluster.drain("n2").drain("n3");
    assert_eq!(remedy_for(&mut cluster, "db"), Some(Remedy::EndOverride(latest_override(&cluster))));
}

#[test]
fn only_a_lost_node_that_could_run_the_service_is_blamed() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["db"]).probe_all();
    cluster.add_location("db", "n3", Strength::Required, 1);
    cluster.suspect("n2").suspect("n3");
    assert_eq!(remedy_for(&mut cluster, "db"), Some(Remedy::ReturnNode("n3".into())));
    cluster.add_location("db", "n3", Strength::Forbidden, 1);
    assert!(matches!(remedy_for(&mut cluster, "db"), Some(Remedy::ChangeManifests(_))));
}

#[test]
fn two_causes_are_named_one_after_the_other() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db"]).probe_all().drain("n1");
    cluster.add_history("db@n1", 1).moved = true;
    assert_eq!(remedy_for(&mut cluster, "db"), Some(Remedy::EndOverride(latest_override(&cluster))));
    cluster.state.overrides.clear();
    assert_eq!(remedy_for(&mut cluster, "db"), Some(Remedy::Cleanup("db".into())));
}

#[test]
fn a_service_that_is_down_during_a_maintenance_needs_its_end() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db"]).probe_all();
    cluster.add_override(OverrideScope::Cluster, OverrideKind::Maintenance);
    assert_eq!(remedy_for(&mut cluster, "db"), Some(Remedy::EndOverride(latest_override(&cluster))));
}

#[test]
fn a_failed_start_stays_the_cause_while_it_is_retried() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db"]).probe_all();
    let retry_ms = cluster.state.now_ms + 1_000;
    let history = cluster.add_history("db@n1", 1);
    history.start_failed = true;
    history.retry_ms = retry_ms;
    let diagnosis_during_pause = diagnosis_of(&mut cluster);
    cluster.state.now_ms = retry_ms;
    assert_eq!(diagnosis_of(&mut cluster), diagnosis_during_pause);
    assert_eq!(cluster.placement_text(), "db@n1");
}

#[test]
fn a_start_that_the_log_would_refuse_is_blocked() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db"]).store_definitions().probe_all();
    assert_eq!(diagnosis_of(&mut cluster).verdicts[&instance_id("db")], InstanceVerdict::Act);
    // Only the log sees this setting, so it stands for a rule that the planner lacks.
    let planned_spec = cluster.spec.clone();
    cluster.resource_mut("db").requires = Requires::Unfencing;
    cluster.store_definitions().spec = planned_spec;
    assert!(matches!(reason_for(&mut cluster, "db"), Reason::ClaimRefused { .. }));
}

#[test]
fn a_lack_of_capacity_and_a_colocation_are_told_apart() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db", "lab"]).add_running(&["db@n1", "lab@n2"]);
    cluster.colocate("lab", "db", Strength::Forbidden, 1);
    for (node, cores) in [("n1", 16), ("n2", 4)] {
        cluster.spec.nodes.get_mut(node).unwrap().capacity.insert("cores".into(), cores);
    }
    cluster.resource_mut("db").utilization.insert("cores".into(), 8);
    cluster.resource_mut("lab").utilization.insert("cores".into(), 8);
    let reason = reason_for(&mut cluster, "lab");
    expect!["no eligible node: it must not run with db, which is on n1; n2 has too little capacity (cores: 8 needed, 4 free)"].assert_eq(&reason.to_string());
    let stop_reasons: Vec<Reason> = cluster.graph().steps().map(|step| step.reason.clone()).collect();
    assert_eq!(stop_reasons, [reason]);
}

#[test]
fn a_replica_that_failed_is_missed_only_if_no_other_node_takes_it() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["ntp"]).add_clone("ntp-all", "ntp");
    cluster.add_running(&["ntp:0@n1", "ntp:1@n2"]).add_history("ntp:2@n3", 1).moved = true;
    assert_eq!(failed_replicas(&cluster.spec, &cluster.state), [("ntp".into(), "n3".into())]);
    cluster.spec.clones.get_mut("ntp-all").unwrap().max = Some(2);
    assert_eq!(failed_replicas(&cluster.spec, &cluster.state), []);
}

#[test]
fn a_failed_service_needs_the_end_of_its_own_maintenance() {
    for scope in [OverrideScope::Cluster, OverrideScope::Node("n1".into()), OverrideScope::Resource("db".into())] {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["db", "web"]).probe_all().add_running(&["db@n1", "web@n2"]);
        cluster.add_override(OverrideScope::Resource("web".into()), OverrideKind::Maintenance);
        cluster.add_override(scope, OverrideKind::Maintenance);
        assert_eq!(remedy_for(&mut cluster, "db"), None, "it runs");
        cluster.add_failure("db@n1", FailureKind::Died);
        assert_eq!(remedy_for(&mut cluster, "db"), Some(Remedy::EndOverride(latest_override(&cluster))));
    }
}

#[test]
fn a_service_that_needs_a_stopped_one_is_blocked_until_the_manifests_start_that() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db", "web", "cache"]).probe_all().add_order("db", "web");
    cluster.colocate("cache", "db", Strength::Required, 1);
    cluster.resource_mut("db").target_role = TargetRole::Stopped;
    let diagnosis = diagnosis_of(&mut cluster);
    for instance in ["web", "cache"].map(instance_id) {
        assert!(matches!(diagnosis.verdicts[&instance], InstanceVerdict::Blocked(_)));
        let remedy = Remedy::ChangeSetting { resource: "db".into(), setting: Setting::Started };
        assert_eq!(diagnosis.remedies[&instance], remedy);
    }
}

#[test]
fn a_start_is_not_said_to_be_retried_on_a_banned_node() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db"]).probe_all();
    let threshold = cluster.resource_mut("db").failure.threshold;
    for (key, fail_count, pause_ms) in [("db@n1", threshold, 1_000), ("db@n2", 1, 2_000)] {
        let retry_ms = cluster.state.now_ms + pause_ms;
        let history = cluster.add_history(key, fail_count);
        history.start_failed = true;
        history.retry_ms = retry_ms;
    }
    assert!(matches!(reason_for(&mut cluster, "db"), Reason::Backoff { node, .. } if node.as_str() == "n2"));
    cluster.drain("n2");
    let verdict = diagnosis_of(&mut cluster).verdicts.remove(&instance_id("db"));
    assert!(matches!(verdict, Some(InstanceVerdict::Blocked(Reason::NoNode { .. }))), "{verdict:?}");
}

#[test]
fn a_service_that_needs_the_primary_waits_for_a_promotion() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["db", "vip"]).add_clone("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    cluster.probe_all().add_running(&["db:0@n1"]);
    cluster.colocate("vip", "dbs", Strength::Required, 1).with.role = Some(Role::Promoted);
    let reason = Reason::After { instance: instance_id("db"), role: Some(Role::Promoted) };
    assert_eq!(reason_for(&mut cluster, "vip"), reason);
}

#[test]
fn instances_that_hafen_may_not_touch_are_stopped_by_hand() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db"]).add_running(&["db@n1", "db@n2"]);
    cluster.resource_mut("db").multiple_active = MultipleActive::Block;
    assert_eq!(remedy_for(&mut cluster, "db"), Some(Remedy::StopByHand { resource: "db".into(), node: None }));
}

/// `db` is to stop, but only after `web`, whose stop has failed.
fn cluster_with_failed_stop() -> TestCluster {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db", "web"]).add_order("db", "web");
    cluster.add_running(&["db@n1"]).add_claim("web@n1", hafen_state::Phase::Stopping, Role::Started);
    let failure = cluster.add_failure("web@n1", FailureKind::Failed);
    failure.action = hafen_model::ActionKind::Stop;
    failure.blocked = true;
    cluster.add_override(OverrideScope::Resource("db".into()), OverrideKind::Stop);
    cluster
}

#[test]
fn the_advice_names_the_resource_that_has_failed() {
    assert_eq!(remedy_for(&mut cluster_with_failed_stop(), "db"), Some(Remedy::Cleanup("web".into())));
}

#[test]
fn no_cleanup_is_advised_during_the_fencing_for_a_failure() {
    let mut cluster = cluster_with_failed_stop();
    cluster
        .state
        .claims
        .values_mut()
        .filter_map(|claim| claim.failure.as_mut())
        .for_each(|failure| failure.fence = true);
    assert_eq!(remedy_for(&mut cluster, "web"), Some(Remedy::Cleanup("web".into())));
    cluster.add_fence_attempt("n1", 0, "n2");
    assert_eq!(remedy_for(&mut cluster, "web"), None);
}

//! Which replica may be promoted, also after commits that rename or regroup services.

mod first_primary;
pub(super) mod replication_loss;
mod switchovers;

use super::*;
use crate::deploy::renames::{RenameCriticalState, RenameError};
use std::sync::Arc;

fn give_promote_if(spec: &mut Spec, resource: &str) {
    let eligible_nodes = ["n1", "n2"].map(|node| (node.into(), Vec::new())).into();
    let file_set =
        FileSet { promotable: true, promote_if: Some(vec!["true".into()]), eligible_nodes, ..FileSet::default() };
    Arc::make_mut(&mut spec.files).sets = [(FileSetId::Resource(resource.into()), file_set)].into();
}

/// `drbd` has a `promoteIf`. It is promoted on n1, and in sync on n2.
pub(super) fn replicated_cluster() -> StateFixture {
    replicated_cluster_at_level(FEATURE_LEVEL)
}

pub(super) fn replicated_cluster_at_level(feature_level: u32) -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = feature_level;
    fixture.run("drbd:0@n1");
    fixture.run("drbd:1@n2");
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    fixture.advance("drbd:0@n1", Phase::Promoting).unwrap();
    fixture.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    give_promote_if(&mut fixture.manifests.spec, "drbd");
    fixture.push("2");
    fixture.monitor_primary();
    fixture.report_in_sync(true);
    assert!(fixture.may_promote("drbd", "n2"));
    fixture
}

impl StateFixture {
    pub(super) fn report_in_sync(&mut self, is_in_sync: bool) {
        self.apply_ok(Command::InSync {
            resource: "drbd".into(),
            node: "n2".into(),
            began: self.state.index,
            in_sync: is_in_sync,
        });
    }

    pub(super) fn monitor_primary(&mut self) {
        self.apply_ok(self.report_command("drbd:0@n1", ActionKind::Monitor, 8, Some(MonitorResult::RunningPromoted)));
    }

    fn may_promote(&self, resource: &str, node: &str) -> bool {
        self.state.replica_behind_reason(self.state.spec().unwrap(), &resource.into(), &node.into()).is_none()
    }

    pub(super) fn fence_off(&mut self, node: &str) {
        self.suspect(node);
        let attempt = self.fence(node, "n3");
        self.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    }

    fn rename(&mut self, old_name: &str, new_name: &str) {
        let spec = &mut self.manifests.spec;
        let resource = spec.resources.remove(old_name).unwrap();
        spec.resources.insert(new_name.into(), resource);
        for clone in spec.clones.values_mut().filter(|clone| clone.resource.as_str() == old_name) {
            clone.resource = new_name.into();
        }
    }

    fn begin_maintenance(&mut self, name: &str) {
        let scope = OverrideScope::Resource(name.into());
        let kind = OverrideKind::Maintenance;
        self.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    }
}

pub(super) fn accept_loss_command() -> Command {
    Command::AcceptLoss { resource: "drbd".into(), node: "n2".into(), by: "ann".into(), reason: "a fire".into() }
}

#[test]
fn a_failed_promote_if_counts_only_if_the_primary_outlives_it() {
    for primary_survives in [false, true] {
        let mut fixture = replicated_cluster();
        fixture.report_in_sync(false);
        assert!(!fixture.may_promote("drbd", "n2"), "not while the primary may serve");
        if primary_survives {
            fixture.monitor_primary();
        }
        fixture.fence_off("n1");
        assert_eq!(fixture.may_promote("drbd", "n2"), !primary_survives);
    }
}

#[test]
fn a_replica_that_falls_behind_before_the_demotion_is_not_promoted() {
    let mut fixture = replicated_cluster();
    fixture.add_assignment("drbd:0@n1", Role::Unpromoted);
    fixture.advance("drbd:0@n1", Phase::Demoting).unwrap();
    fixture.report_in_sync(false);
    fixture.report("drbd:0@n1", ActionKind::Demote, 0).unwrap();
    assert!(!fixture.may_promote("drbd", "n2"));
}

#[test]
fn after_a_recovery_a_primary_with_a_lease_may_have_been_replaced() {
    for has_lease in [false, true] {
        let mut fixture = replicated_cluster();
        if has_lease {
            fixture.manifests.spec.stateless.insert("drbd".into());
            fixture.push("3");
        }
        fixture.state.admitted.insert("n1".into(), AdmittedNode { addresses: Vec::new(), port: 7443 });
        let (nodes_off, by, reason) = (vec!["n2".into(), "n3".into()], "ann".to_owned(), String::new());
        fixture.apply_ok(Command::Recover { node: "n1".into(), generation: 1, nodes_off, by, reason });
        assert_eq!(fixture.state.primaries["drbd"].node.is_none(), has_lease);
    }
}

#[test]
fn a_replica_is_not_in_sync_after_a_time_without_promote_if() {
    let mut fixture = replicated_cluster();
    let file_sets = std::mem::take(&mut fixture.manifests.spec.files);
    fixture.push("3");
    fixture.manifests.spec.files = file_sets;
    fixture.push("4");
    assert!(!fixture.may_promote("drbd", "n2"));
}

hafen_model::found_by!(
    planted_old_record_returns,
    InSyncWithoutPromoteIf,
    a_replica_is_not_in_sync_after_a_time_without_promote_if
);

hafen_model::found_by!(
    planted_suspect_stays_in_sync,
    SuspectStaysInSync,
    a_suspect_replica_is_behind_until_it_is_asked_again
);

#[test]
fn a_promote_if_that_is_added_while_the_primary_is_lost_protects_its_writes() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("drbd:0@n1");
    fixture.run("drbd:1@n2");
    fixture.promote("drbd:0@n1");
    fixture.suspect("n1");
    give_promote_if(&mut fixture.manifests.spec, "drbd");
    fixture.push("2");
    assert!(fixture.may_promote("drbd", "n1") && !fixture.may_promote("drbd", "n2"));
}

#[test]
fn a_suspect_replica_is_behind_until_it_is_asked_again() {
    let mut fixture = replicated_cluster();
    let check_began_at = fixture.state.index;
    fixture.suspect("n2");
    assert!(!fixture.may_promote("drbd", "n2"));
    let stale_in_sync =
        Command::InSync { resource: "drbd".into(), node: "n2".into(), began: check_began_at, in_sync: true };
    assert_eq!(fixture.try_apply(stale_in_sync), Err(Refusal::StaleObservation));
}

#[test]
fn data_loss_is_accepted_only_once_the_primary_is_off_which_then_counts_as_diverged() {
    let mut fixture = replicated_cluster();
    fixture.report_in_sync(false);
    fixture.monitor_primary();
    assert!(matches!(fixture.try_apply(accept_loss_command()), Err(Refusal::NotAllowed { .. })));
    fixture.fence_off("n1");
    fixture.apply_ok(accept_loss_command());
    assert_eq!(fixture.try_apply(accept_loss_command()), Err(Refusal::NothingToDo));
    let has_replica_diverged = |fixture: &StateFixture| {
        fixture.state.has_replica_diverged(&fixture.manifests.spec, &"drbd".into(), &"n1".into())
    };
    assert!(fixture.may_promote("drbd", "n2") && has_replica_diverged(&fixture));
    fixture.apply_ok(Command::AllowRejoin { resource: "drbd".into(), node: "n1".into(), by: "ann".into() });
    assert!(!has_replica_diverged(&fixture) && !fixture.may_promote("drbd", "n1"));
}

#[test]
fn an_accepted_loss_keeps_the_data_of_an_earlier_primary_that_has_not_rejoined() {
    for has_rejoined in [false, true] {
        let mut fixture = replicated_cluster();
        let spec = fixture.manifests.spec.clone();
        fixture.fence_off("n1");
        fixture.state.record_promotion(&spec, &"drbd".into(), &"n2".into());
        let has_diverged = |fixture: &StateFixture, node: &str| {
            fixture.state.has_replica_diverged(&spec, &"drbd".into(), &node.into())
        };
        assert!(!has_diverged(&fixture, "n1"), "n2 was in sync");
        if has_rejoined {
            fixture.state.primaries.get_mut("drbd").unwrap().joined.insert("n1".into());
        }
        fixture.state.record_promotion(&spec, &"drbd".into(), &"n3".into());
        assert!(has_diverged(&fixture, "n2"));
        assert_eq!(has_diverged(&fixture, "n1"), !has_rejoined);
    }
}

#[test]
fn an_accepted_loss_keeps_the_data_of_the_primary_even_if_a_diverged_replica_passed_promote_if() {
    let mut fixture = replicated_cluster();
    fixture.state.primaries.get_mut("drbd").unwrap().diverged.insert("n2".into());
    fixture.fence_off("n1");
    let (resource, node) = (ResourceId::new("drbd"), NodeId::new("n2"));
    fixture.apply_ok(Command::AcceptLoss { resource: resource.clone(), node, by: "ann".into(), reason: String::new() });
    assert!(fixture.state.has_replica_diverged(fixture.state.spec().unwrap(), &resource, &"n1".into()));
}

#[test]
fn after_an_accepted_loss_a_replica_rejoins_unless_its_position_shows_that_it_can_follow() {
    for (feature_level, position_of_n2, position_of_n3, can_follow) in [
        (FEATURE_LEVEL, None, None, false),
        (FEATURE_LEVEL, Some(7), None, false),
        (FEATURE_LEVEL, None, Some(7), false),
        (FEATURE_LEVEL, Some(8), Some(7), false),
        (FEATURE_LEVEL, Some(7), Some(7), true),
        (5, Some(7), None, true),
    ] {
        let mut fixture = replicated_cluster_at_level(feature_level);
        give_promote_if_on_all_nodes(&mut fixture.manifests.spec, "drbd");
        fixture.push("3");
        fixture.report_in_sync(false);
        fixture.monitor_primary();
        fixture.fence_off("n1");
        let mut round = PositionRound::default();
        for (node, position) in [("n2", position_of_n2), ("n3", position_of_n3)] {
            if position.is_some() {
                round.answers.insert(node.into(), position);
            }
        }
        fixture.state.primaries.get_mut("drbd").unwrap().positions = Some(round);
        let (resource, node) = (ResourceId::new("drbd"), NodeId::new("n3"));
        fixture.apply_ok(Command::AcceptLoss { resource, node, by: "ann".into(), reason: String::new() });
        let is_joined = fixture.state.primaries["drbd"].joined.contains("n2");
        assert_eq!(is_joined, can_follow, "level {feature_level}: {position_of_n2:?} and {position_of_n3:?}");
    }
}

/// Like [`give_promote_if`], but the resource may also run on n3.
fn give_promote_if_on_all_nodes(spec: &mut Spec, resource: &str) {
    give_promote_if(spec, resource);
    for file_set in Arc::make_mut(&mut spec.files).sets.values_mut() {
        file_set.eligible_nodes.insert("n3".into(), Vec::new());
    }
}

/// A cluster that follows commit `3`, in which n2 took over `drbd` from the fenced n1. n1 has not rejoined.
fn cluster_with_earlier_primary() -> StateFixture {
    let mut fixture = replicated_cluster();
    give_promote_if_on_all_nodes(&mut fixture.manifests.spec, "drbd");
    fixture.push("3");
    fixture.fence_off("n1");
    fixture.promote("drbd:1@n2");
    assert_eq!(fixture.earlier_primaries("drbd"), ["n1"]);
    fixture
}

impl StateFixture {
    fn promote(&mut self, key_text: &str) {
        self.add_assignment(key_text, Role::Promoted);
        self.advance(key_text, Phase::Promoting).unwrap();
        self.report(key_text, ActionKind::Promote, 0).unwrap();
    }

    fn earlier_primaries(&self, resource: &str) -> Vec<&str> {
        self.state.primaries[resource].earlier_primaries.iter().map(NodeId::as_str).collect()
    }

    /// Pushes commit `4`, which renames the clone `ms` to `ms2` and its resource `drbd` to `drbd2`.
    fn push_renamed_clone_and_resource(&mut self) {
        self.rename("drbd", "drbd2");
        give_promote_if_on_all_nodes(&mut self.manifests.spec, "drbd2");
        self.push_renamed_clone();
    }

    /// Pushes commit `4`, which renames the clone `ms` to `ms2`.
    fn push_renamed_clone(&mut self) {
        let clone = self.manifests.spec.clones.remove("ms").unwrap();
        self.manifests.spec.clones.insert("ms2".into(), clone);
        self.push("4");
    }

    /// Stops the primary on n2 under its old name, and starts and promotes it there under the new one.
    fn restart_primary_as(&mut self, old_name: &str, new_name: &str) {
        self.stop(&format!("{old_name}:1@n2"));
        for node in ["n2", "n3"] {
            self.apply_ok(self.probe_command(new_name, node, MonitorResult::Stopped));
        }
        self.run(&format!("{new_name}:1@n2"));
        self.promote(&format!("{new_name}:1@n2"));
    }

    fn roll_back_from(&mut self, revision: &str) {
        self.apply_ok(Command::Rollback { from: revision.into(), by: "ann".into(), reason: String::new() });
    }

    /// Fences the primary n2 and accepts the loss on n3. Checks that n1 and n2 then keep their data.
    #[track_caller]
    fn assert_accepted_loss_protects_both_primaries(&mut self, resource: &str) {
        self.fence_off("n2");
        self.apply_ok(Command::AcceptLoss {
            resource: resource.into(),
            node: "n3".into(),
            by: "ann".into(),
            reason: "a fire".into(),
        });
        for node in ["n1", "n2"] {
            assert!(
                self.state.has_replica_diverged(self.state.spec().unwrap(), &resource.into(), &node.into()),
                "{node}"
            );
        }
    }
}

#[test]
fn earlier_primaries_survive_a_rename_of_the_clone() {
    let mut fixture = cluster_with_earlier_primary();
    fixture.push_renamed_clone();
    assert_eq!(fixture.earlier_primaries("drbd"), ["n1"]);
    fixture.assert_accepted_loss_protects_both_primaries("drbd");
}

#[test]
fn earlier_primaries_follow_a_rename_of_the_cloned_resource() {
    for is_promoted_under_new_name in [false, true] {
        let mut fixture = cluster_with_earlier_primary();
        fixture.push_renamed_clone_and_resource();
        if is_promoted_under_new_name {
            fixture.restart_primary_as("drbd", "drbd2");
        }
        assert!(!fixture.state.primaries.contains_key("drbd"));
        assert_eq!(fixture.earlier_primaries("drbd2"), ["n1"]);
        fixture.assert_accepted_loss_protects_both_primaries("drbd2");
    }
}

#[test]
fn earlier_primaries_follow_the_rollback_of_a_rename() {
    for is_promoted_under_new_name in [false, true] {
        let mut fixture = cluster_with_earlier_primary();
        fixture.apply_ok(Command::TargetTookEffect { leader: fixture.leader(), revision: "3".into() });
        fixture.push_renamed_clone_and_resource();
        if is_promoted_under_new_name {
            fixture.restart_primary_as("drbd", "drbd2");
        }
        fixture.roll_back_from("4");
        assert!(!fixture.state.primaries.contains_key("drbd2"));
        assert_eq!(fixture.earlier_primaries("drbd"), ["n1"]);
        fixture.assert_accepted_loss_protects_both_primaries("drbd");
    }
}

#[test]
fn earlier_primaries_survive_a_rollback_to_a_commit_without_promote_if() {
    let mut fixture = cluster_with_earlier_primary();
    fixture.roll_back_from("3");
    assert!(!fixture.state.spec().unwrap().files.tracks_replicas(&"drbd".into()));
    assert_eq!(fixture.earlier_primaries("drbd"), ["n1"]);
    fixture.apply_ok(Command::AllowRolledBackCommit { revision: "3".into(), by: "ann".into() });
    fixture.push("4");
    fixture.assert_accepted_loss_protects_both_primaries("drbd");
}

#[test]
fn the_primary_record_follows_a_rename_unless_the_parameters_change_too() {
    let mut fixture = replicated_cluster();
    fixture.rename("drbd", "disk");
    give_promote_if(&mut fixture.manifests.spec, "disk");
    let mut spec_with_other_params = fixture.manifests.spec.clone();
    spec_with_other_params.resources.get_mut("disk").unwrap().params = [("other".into(), "1".into())].into();
    assert!(matches!(
        fixture.state.detect_renames(&spec_with_other_params),
        Err(RenameError::Uncertain { critical_state: RenameCriticalState::Replication, .. })
    ));
    fixture.push("3");
    assert!(fixture.may_promote("disk", "n1") && !fixture.may_promote("disk", "n2"));
}

#[test]
fn a_replicated_service_is_not_renamed_in_maintenance() {
    let mut fixture = replicated_cluster();
    fixture.begin_maintenance("ms");
    fixture.rename("drbd", "disk");
    assert!(matches!(fixture.state.detect_renames(&fixture.manifests.spec), Err(RenameError::InMaintenance { .. })));
}

#[test]
fn a_maintenance_follows_its_group_and_a_member_that_leaves_it() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.manifests.add_group("shop", &["db", "web"]);
    fixture.push("2");
    fixture.begin_maintenance("shop");
    fixture.manifests.spec.groups.clear();
    fixture.rename("web", "front");
    fixture.manifests.add_group("store", &["db"]);
    fixture.push("3");
    let scopes: Vec<&OverrideScope> = fixture.state.overrides.values().map(|override_| &override_.scope).collect();
    assert_eq!(scopes, [&OverrideScope::Resource("store".into()), &OverrideScope::Resource("front".into())]);
}

#[test]
fn a_failed_primary_in_maintenance_puts_its_replicas_out_of_sync() {
    let mut fixture = replicated_cluster();
    fixture.begin_maintenance("ms");
    fixture.monitor("drbd:0@n1", MonitorResult::Stopped).unwrap();
    fixture.fence_off("n1");
    assert!(!fixture.may_promote("drbd", "n2"));
}

#[test]
fn a_primary_that_is_found_after_a_time_outside_git_counts() {
    let mut fixture = replicated_cluster();
    let spec = fixture.manifests.spec.clone();
    fixture.manifests.spec.resources.remove("drbd");
    fixture.manifests.spec.clones.clear();
    fixture.manifests.spec.files = Arc::default();
    fixture.push("3");
    fixture.state.claims.clear();
    fixture.manifests.spec = spec;
    fixture.push("4");
    fixture.apply_ok(fixture.probe_command("drbd", "n2", MonitorResult::RunningPromoted));
    assert!(
        fixture.may_promote("drbd", "n2")
            && fixture.state.has_replica_diverged(&fixture.manifests.spec, &"drbd".into(), &"n1".into())
    );
}

/// A switchover from n1 to n2, in which the log has just allowed the promotion.
fn cluster_during_promotion_of_n2() -> StateFixture {
    let mut fixture = replicated_cluster();
    fixture.add_assignment("drbd:0@n1", Role::Unpromoted);
    fixture.advance("drbd:0@n1", Phase::Demoting).unwrap();
    fixture.report("drbd:0@n1", ActionKind::Demote, 0).unwrap();
    fixture.add_assignment("drbd:1@n2", Role::Promoted);
    fixture.advance("drbd:1@n2", Phase::Promoting).unwrap();
    fixture
}

#[test]
fn the_previous_primary_does_not_return_after_a_promotion_with_an_unknown_outcome() {
    let mut lost_fixture = cluster_during_promotion_of_n2();
    lost_fixture.fence_off("n2");
    assert!(!lost_fixture.may_promote("drbd", "n1"));

    let mut stopped_fixture = cluster_during_promotion_of_n2();
    stopped_fixture.advance("drbd:1@n2", Phase::Stopping).unwrap();
    assert!(!stopped_fixture.may_promote("drbd", "n1"));
    assert!(stopped_fixture.may_promote("drbd", "n2"));
}

#[test]
fn the_previous_primary_returns_after_a_promotion_that_failed() {
    let mut fixture = cluster_during_promotion_of_n2();
    fixture.report("drbd:1@n2", ActionKind::Promote, 1).unwrap();
    fixture.advance("drbd:1@n2", Phase::Stopping).unwrap();
    assert!(fixture.may_promote("drbd", "n1"));
}

#[test]
fn a_replica_without_lag_is_newer_than_an_earlier_primary_and_has_no_lost_writes() {
    let mut fixture = replicated_cluster();
    let [n2, n3] = ["n2", "n3"].map(NodeId::from);
    let now_ms = 100_000;
    fixture.state.now_ms = now_ms;
    let record = fixture.state.primaries.get_mut("drbd").unwrap();
    (record.in_sync, record.sync) = (Default::default(), Some(Default::default()));
    record.current_until_ms = [(n3.clone(), now_ms - 5_000)].into();
    assert_eq!(record.most_current_of(&[&n2, &n3]), Some(&n3));

    fixture.apply_ok(Command::ReportSync(crate::SyncReport {
        resource: "drbd".into(),
        node: "n1".into(),
        incarnation: incarnation("n1", 1, 1),
        began: fixture.state.index,
        caught_up: Default::default(),
        lags: [(n2.clone(), 0)].into(),
    }));
    fixture.state.refresh_replica_sync_times();
    let record = fixture.state.primaries.get_mut("drbd").unwrap();
    assert_eq!(record.most_current_of(&[&n2, &n3]), Some(&n2));
    assert!(record.current_until_ms["n1"] > record.current_until_ms[&n2], "its own primary is newer");
    assert!(record.has_no_lost_writes_on(&n2) && record.in_sync.is_empty());

    let answers = [(n2.clone(), Some(7)), (n3.clone(), Some(8))].into();
    record.positions = Some(crate::PositionRound { answers, ..Default::default() });
    assert_eq!(record.most_current_of(&[&n2, &n3]), Some(&n3));
    record.current_until_ms.clear();
    assert_eq!(record.most_current_of(&[&n3, &n2]), Some(&n3));
}

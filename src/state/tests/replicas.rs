//! Which replica may be promoted, also after commits that rename or regroup services.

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
    let mut case = StateFixture::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.run("drbd:0@n1");
    case.run("drbd:1@n2");
    case.add_assignment("drbd:0@n1", Role::Promoted);
    case.advance("drbd:0@n1", Phase::Promoting).unwrap();
    case.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    give_promote_if(&mut case.world.spec, "drbd");
    case.push("2");
    case.monitor_primary();
    case.report_in_sync(true);
    assert!(case.may_promote("drbd", "n2"));
    case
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

    fn rename(&mut self, old: &str, new: &str) {
        let spec = &mut self.world.spec;
        let resource = spec.resources.remove(old).unwrap();
        spec.resources.insert(new.into(), resource);
        for clone in spec.clones.values_mut().filter(|clone| clone.resource.as_str() == old) {
            clone.resource = new.into();
        }
    }

    fn begin_maintenance(&mut self, name: &str) {
        let (scope, kind) = (OverrideScope::Resource(name.into()), OverrideKind::Maintenance);
        self.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    }
}

pub(super) fn accept_loss_command() -> Command {
    Command::AcceptLoss { resource: "drbd".into(), node: "n2".into(), by: "ann".into(), reason: "a fire".into() }
}

#[test]
fn a_failed_promote_if_counts_only_if_the_primary_outlives_it() {
    for primary_survives in [false, true] {
        let mut case = replicated_cluster();
        case.report_in_sync(false);
        assert!(!case.may_promote("drbd", "n2"), "not while the primary may serve");
        if primary_survives {
            case.monitor_primary();
        }
        case.fence_off("n1");
        assert_eq!(case.may_promote("drbd", "n2"), !primary_survives);
    }
}

#[test]
fn a_replica_is_not_in_sync_after_a_time_without_promote_if() {
    let mut case = replicated_cluster();
    let files = std::mem::take(&mut case.world.spec.files);
    case.push("3");
    case.world.spec.files = files;
    case.push("4");
    assert!(!case.may_promote("drbd", "n2"));
}

hafen_model::found_by!(
    planted_old_record_returns,
    OldRecordReturns,
    a_replica_is_not_in_sync_after_a_time_without_promote_if
);

#[test]
fn a_suspect_replica_is_behind_until_it_is_asked_again() {
    let mut case = replicated_cluster();
    let began = case.state.index;
    case.suspect("n2");
    assert!(!case.may_promote("drbd", "n2"));
    let stale_in_sync = Command::InSync { resource: "drbd".into(), node: "n2".into(), began, in_sync: true };
    assert_eq!(case.try_apply(stale_in_sync), Err(Refusal::StaleObservation));
}

#[test]
fn data_loss_is_accepted_only_once_the_primary_is_off_which_then_counts_as_diverged() {
    let mut case = replicated_cluster();
    case.report_in_sync(false);
    case.monitor_primary();
    assert!(matches!(case.try_apply(accept_loss_command()), Err(Refusal::NotAllowed { .. })));
    case.fence_off("n1");
    case.apply_ok(accept_loss_command());
    assert_eq!(case.try_apply(accept_loss_command()), Err(Refusal::NothingToDo));
    let has_replica_diverged =
        |case: &StateFixture| case.state.has_replica_diverged(&case.world.spec, &"drbd".into(), &"n1".into());
    assert!(case.may_promote("drbd", "n2") && has_replica_diverged(&case));
    case.apply_ok(Command::AllowRejoin { resource: "drbd".into(), node: "n1".into(), by: "ann".into() });
    assert!(!has_replica_diverged(&case) && !case.may_promote("drbd", "n1"));
}

#[test]
fn an_accepted_loss_keeps_the_data_of_an_earlier_primary_that_has_not_rejoined() {
    for has_rejoined in [false, true] {
        let mut case = replicated_cluster();
        let spec = case.world.spec.clone();
        case.fence_off("n1");
        case.state.record_promotion(&spec, &"drbd".into(), &"n2".into());
        let has_diverged =
            |case: &StateFixture, node: &str| case.state.has_replica_diverged(&spec, &"drbd".into(), &node.into());
        assert!(!has_diverged(&case, "n1"), "n2 was in sync");
        if has_rejoined {
            case.state.primaries.get_mut("drbd").unwrap().joined.insert("n1".into());
        }
        case.state.record_promotion(&spec, &"drbd".into(), &"n3".into());
        assert!(has_diverged(&case, "n2"));
        assert_eq!(has_diverged(&case, "n1"), !has_rejoined);
    }
}

#[test]
fn the_record_follows_a_rename_unless_the_parameters_change_too() {
    let mut case = replicated_cluster();
    case.rename("drbd", "disk");
    give_promote_if(&mut case.world.spec, "disk");
    let mut other = case.world.spec.clone();
    other.resources.get_mut("disk").unwrap().params = [("other".into(), "1".into())].into();
    assert!(matches!(
        case.state.detect_renames(&other),
        Err(RenameError::Uncertain { record: RenameCriticalState::Replication, .. })
    ));
    case.push("3");
    assert!(case.may_promote("disk", "n1") && !case.may_promote("disk", "n2"));
}

#[test]
fn a_replicated_service_is_not_renamed_in_maintenance() {
    let mut case = replicated_cluster();
    case.begin_maintenance("ms");
    case.rename("drbd", "disk");
    assert!(matches!(case.state.detect_renames(&case.world.spec), Err(RenameError::InMaintenance { .. })));
}

#[test]
fn a_maintenance_follows_its_group_and_a_member_that_leaves_it() {
    let mut case = StateFixture::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.world.add_group("shop", &["db", "web"]);
    case.push("2");
    case.begin_maintenance("shop");
    case.world.spec.groups.clear();
    case.rename("web", "front");
    case.world.add_group("store", &["db"]);
    case.push("3");
    let scopes: Vec<&OverrideScope> = case.state.overrides.values().map(|override_| &override_.scope).collect();
    assert_eq!(scopes, [&OverrideScope::Resource("store".into()), &OverrideScope::Resource("front".into())]);
}

#[test]
fn a_failed_primary_in_maintenance_puts_its_replicas_out_of_sync() {
    let mut case = replicated_cluster();
    case.begin_maintenance("ms");
    case.monitor("drbd:0@n1", MonitorResult::Stopped).unwrap();
    case.fence_off("n1");
    assert!(!case.may_promote("drbd", "n2"));
}

#[test]
fn a_primary_that_is_found_after_a_time_outside_git_counts() {
    let mut case = replicated_cluster();
    let spec = case.world.spec.clone();
    case.world.spec.resources.remove("drbd");
    (case.world.spec.clones, case.world.spec.files) = Default::default();
    case.push("3");
    case.state.claims.clear();
    case.world.spec = spec;
    case.push("4");
    case.apply_ok(case.probe_command("drbd", "n2", MonitorResult::RunningPromoted));
    assert!(
        case.may_promote("drbd", "n2")
            && case.state.has_replica_diverged(&case.world.spec, &"drbd".into(), &"n1".into())
    );
}

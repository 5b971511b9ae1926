//! Which replica may be promoted, also after commits that rename or regroup services.

use super::*;
use crate::deploy::renames::{Record, RenameError};
use std::sync::Arc;

fn give_promote_if(spec: &mut Spec, resource: &str) {
    let homes = ["n1", "n2"].map(|node| (node.into(), Vec::new())).into();
    let set = FileSet { promotable: true, promote_if: Some(vec!["true".into()]), homes, ..FileSet::default() };
    Arc::make_mut(&mut spec.files).sets = [(SetId::Resource(resource.into()), set)].into();
}

/// `drbd` has a `promoteIf`. It is promoted on n1, and in sync on n2.
pub(super) fn replicated() -> Case {
    let mut case = Case::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.run("drbd:0@n1");
    case.run("drbd:1@n2");
    case.assign("drbd:0@n1", Role::Promoted);
    case.advance("drbd:0@n1", Phase::Promoting).unwrap();
    case.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    give_promote_if(&mut case.world.spec, "drbd");
    case.push("2");
    case.monitor_primary();
    case.answer(true);
    assert!(case.may_promote("drbd", "n2"));
    case
}

impl Case {
    pub(super) fn answer(&mut self, is: bool) {
        self.ok(Command::InSync { resource: "drbd".into(), node: "n2".into(), began: self.state.index, is });
    }

    pub(super) fn monitor_primary(&mut self) {
        self.ok(self.report_command("drbd:0@n1", ActionKind::Monitor, 8, Some(Reading::RunningPromoted)));
    }

    fn may_promote(&self, resource: &str, node: &str) -> bool {
        self.state.behind(self.state.spec().unwrap(), &resource.into(), &node.into()).is_none()
    }

    pub(super) fn lose(&mut self, node: &str) {
        self.suspect(node);
        let attempt = self.fence(node, "n3");
        self.result(attempt, FenceOutcome::Off).unwrap();
    }

    fn rename(&mut self, old: &str, new: &str) {
        let spec = &mut self.world.spec;
        let resource = spec.resources.remove(old).unwrap();
        spec.resources.insert(new.into(), resource);
        for clone in spec.clones.values_mut().filter(|clone| clone.resource.as_str() == old) {
            clone.resource = new.into();
        }
    }

    fn maintain(&mut self, name: &str) {
        let (scope, kind) = (Scope::Resource(name.into()), OverrideKind::Maintenance);
        self.ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    }
}

pub(super) fn accept_loss() -> Command {
    Command::AcceptLoss { resource: "drbd".into(), node: "n2".into(), by: "ann".into(), reason: "a fire".into() }
}

#[test]
fn a_no_counts_only_if_the_primary_outlives_it() {
    for outlives in [false, true] {
        let mut case = replicated();
        case.answer(false);
        assert!(!case.may_promote("drbd", "n2"), "not while the primary may serve");
        if outlives {
            case.monitor_primary();
        }
        case.lose("n1");
        assert_eq!(case.may_promote("drbd", "n2"), !outlives);
    }
}

#[test]
fn a_suspect_replica_is_behind_until_it_is_asked_again() {
    let mut case = replicated();
    let began = case.state.index;
    case.suspect("n2");
    assert!(!case.may_promote("drbd", "n2"));
    let old_yes = Command::InSync { resource: "drbd".into(), node: "n2".into(), began, is: true };
    assert_eq!(case.ask(old_yes), Err(Refusal::StaleObservation));
}

#[test]
fn a_loss_is_accepted_only_once_the_primary_is_off_and_its_data_then_waits() {
    let mut case = replicated();
    case.answer(false);
    case.monitor_primary();
    assert!(matches!(case.ask(accept_loss()), Err(Refusal::NotAllowed { .. })));
    case.lose("n1");
    case.ok(accept_loss());
    assert_eq!(case.ask(accept_loss()), Err(Refusal::NothingToDo));
    let has_diverged = |case: &Case| case.state.has_diverged(&case.world.spec, &"drbd".into(), &"n1".into());
    assert!(case.may_promote("drbd", "n2") && has_diverged(&case));
    case.ok(Command::AllowRejoin { resource: "drbd".into(), node: "n1".into(), by: "ann".into() });
    assert!(!has_diverged(&case) && !case.may_promote("drbd", "n1"));
}

#[test]
fn the_record_follows_a_rename_unless_the_parameters_change_too() {
    let mut case = replicated();
    case.rename("drbd", "disk");
    give_promote_if(&mut case.world.spec, "disk");
    let mut other = case.world.spec.clone();
    other.resources.get_mut("disk").unwrap().params = [("other".into(), "1".into())].into();
    assert!(matches!(case.state.renames(&other), Err(RenameError::Uncertain { record: Record::Replication, .. })));
    case.push("3");
    assert!(case.may_promote("disk", "n1") && !case.may_promote("disk", "n2"));
}

#[test]
fn a_replicated_service_is_not_renamed_in_maintenance() {
    let mut case = replicated();
    case.maintain("ms");
    case.rename("drbd", "disk");
    assert!(matches!(case.state.renames(&case.world.spec), Err(RenameError::InMaintenance { .. })));
}

#[test]
fn a_maintenance_follows_its_group_and_a_member_that_leaves_it() {
    let mut case = Case::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.world.group("shop", &["db", "web"]);
    case.push("2");
    case.maintain("shop");
    case.world.spec.groups.clear();
    case.rename("web", "front");
    case.world.group("store", &["db"]);
    case.push("3");
    let scopes: Vec<&Scope> = case.state.overrides.values().map(|o| &o.scope).collect();
    assert_eq!(scopes, [&Scope::Resource("store".into()), &Scope::Resource("front".into())]);
}

#[test]
fn a_failed_primary_that_is_left_alone_may_take_writes_unseen() {
    let mut case = replicated();
    case.maintain("ms");
    case.monitor("drbd:0@n1", Reading::Stopped).unwrap();
    case.lose("n1");
    assert!(!case.may_promote("drbd", "n2"));
}

#[test]
fn a_primary_that_is_found_after_a_time_outside_git_counts() {
    let mut case = replicated();
    let spec = case.world.spec.clone();
    case.world.spec.resources.remove("drbd");
    (case.world.spec.clones, case.world.spec.files) = Default::default();
    case.push("3");
    case.state.claims.clear();
    case.world.spec = spec;
    case.push("4");
    case.ok(case.probe_command("drbd", "n2", Reading::RunningPromoted));
    assert!(case.may_promote("drbd", "n2") && case.state.has_diverged(&case.world.spec, &"drbd".into(), &"n1".into()));
}

//! When the planned demotion of a primary is approved.

use super::*;
use crate::{CheckReport, DatabaseReport, SwitchoverPlan, SwitchoverStep};
use hafen_model::{Database, DatabaseEngine};

impl StateFixture {
    pub(in crate::tests) fn switchover_command(&self, step: SwitchoverStep) -> Command {
        Command::Switchover { leader: self.leader(), seen_index: self.state.index, resource: "drbd".into(), step }
    }

    fn drain_primary(&mut self) {
        let (scope, kind) = (OverrideScope::Node("n1".into()), OverrideKind::Drain);
        self.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    }

    fn next_step(&self) -> Option<SwitchoverStep> {
        self.state.next_switchover_step(&"drbd".into(), Some(SwitchoverPlan::AfterApproval))
    }
}

#[test]
fn a_check_that_began_before_the_request_does_not_count() {
    let mut fixture = replicated_cluster();
    let began = fixture.state.index;
    fixture.drain_primary();
    fixture.apply_ok(Command::InSync { resource: "drbd".into(), node: "n2".into(), began, in_sync: true });
    assert_eq!(fixture.try_apply(fixture.switchover_command(SwitchoverStep::Approve)), Err(Refusal::StaleObservation));
    fixture.report_in_sync(true);
    assert_eq!(fixture.next_step(), Some(SwitchoverStep::Approve));
}

#[test]
fn a_failed_check_withdraws_the_approval_and_cancels_the_drain() {
    let mut fixture = replicated_cluster();
    fixture.drain_primary();
    fixture.report_in_sync(true);
    fixture.apply_ok(fixture.switchover_command(SwitchoverStep::Approve));
    fixture.report_in_sync(false);
    assert!(!fixture.state.switchovers["drbd"].is_approved);
    fixture.monitor_primary();
    fixture.apply_ok(fixture.switchover_command(SwitchoverStep::CancelRequests));
    assert!(fixture.state.overrides.is_empty());
}

#[test]
fn a_database_is_switched_over_only_when_its_successor_has_applied_its_backlog() {
    let mut fixture = replicated_cluster();
    for file_set in Arc::make_mut(&mut fixture.manifests.spec.files).sets.values_mut() {
        let (engine, data_dir, settings_file) =
            (DatabaseEngine::MariaDB, "/srv/db".into(), "/etc/db/settings.conf".into());
        file_set.database = Some(Database { engine, data_dir, port: 3306, settings_file });
    }
    fixture.push("3");
    let earlier_index = fixture.state.index;
    fixture.drain_primary();
    fixture.add_assignment("drbd:1@n2", Role::Promoted);
    fixture.report_in_sync(true);
    let index = fixture.state.index;
    for (measured_after, lag_bytes, is_approved) in
        [(earlier_index, Some(0), false), (index, Some(1), false), (index, None, true), (index, Some(0), true)]
    {
        let database = DatabaseReport { lag_bytes, measured_after, ..DatabaseReport::default() };
        let report = CheckReport { databases: [("drbd".into(), database)].into(), ..CheckReport::default() };
        let incarnation = fixture.state.nodes["n2"].incarnation.clone();
        fixture.apply_ok(Command::ReportChecks { node: "n2".into(), incarnation, report });
        assert_eq!(fixture.next_step(), is_approved.then_some(SwitchoverStep::Approve), "{lag_bytes:?}");
    }
}

#[test]
fn feature_level_4_has_no_switchovers() {
    let mut fixture = replicated_cluster();
    fixture.state.feature_level = 4;
    fixture.drain_primary();
    assert!(fixture.state.switchovers.is_empty());
}

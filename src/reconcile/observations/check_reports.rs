//! Counts the failed checks of external services, and reports them and the conflicts of addresses to the log.

use super::databases::DatabaseReporter;
use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::ResourceId;
use hafen_model::spec::address::AddressConflicts;
use hafen_model::text::excerpt;
use hafen_state::{CheckReport, Command, ExternalCheckStatus, Feature};
use std::collections::BTreeMap;

const MAX_REASON_CHARS: usize = 400;

/// The result of one health check of an external service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExternalCheckResult {
    Passed,
    Failed(String),
    NotRun(String),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct CheckReporter {
    external: BTreeMap<ResourceId, ExternalCheck>,
    address_conflicts: AddressConflicts,
    failures: BTreeMap<ResourceId, String>,
    pub databases: DatabaseReporter,
}

#[derive(Debug, Clone)]
struct ExternalCheck {
    status: ExternalCheckStatus,
    /// The number of checks that have failed or could not be run since the check last passed.
    failures: u32,
}

impl CheckReporter {
    pub fn on_external_check_finished(&mut self, cx: &Context, resource: ResourceId, result: ExternalCheckResult) {
        let Some(settings) = cx.state.spec().and_then(|spec| spec.external_check(&resource)) else { return };
        // A new daemon goes on from the report of the previous one.
        let previous = self.external.remove(&resource).unwrap_or_else(|| {
            let status = cx.state.external_check_status(&resource, cx.node());
            ExternalCheck { status: status.cloned().unwrap_or(ExternalCheckStatus::Failing), failures: 0 }
        });
        self.external.insert(resource, previous.after(result, settings.failures));
    }

    pub fn set_address_conflicts(&mut self, conflicts: AddressConflicts) {
        self.address_conflicts = conflicts;
    }

    pub fn set_failures(&mut self, failures: BTreeMap<ResourceId, String>) {
        self.failures.clear();
        for (resource, failure) in failures {
            self.failures.insert(resource, excerpt::summarize(&failure, MAX_REASON_CHARS));
        }
    }

    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        if !cx.state.has(Feature::CheckReports) {
            return;
        }
        let Some(spec) = cx.state.spec() else { return };
        let committed = cx.state.check_reports.get(cx.node()).cloned().unwrap_or_default();
        let mut report = CheckReport {
            external: committed.external.clone(),
            address_conflicts: self.address_conflicts.clone(),
            failures: self.failures.clone(),
            databases: self.databases.next_reports(cx, &committed.databases),
        };
        self.external.retain(|resource, _| spec.external_check_on(resource, cx.node()).is_some());
        report.external.retain(|resource, _| spec.external_check_on(resource, cx.node()).is_some());
        for (resource, check) in &self.external {
            report.external.insert(resource.clone(), check.status.clone());
        }
        if report != committed {
            let (node, incarnation) = (cx.node().clone(), cx.incarnation().clone());
            out.propose_unless_pending(ProposalTag::CheckReport, Command::ReportChecks { node, incarnation, report });
        }
    }
}

impl ExternalCheck {
    /// The first reason is kept, so that an output with a time in it does not write to the log at each check.
    fn after(self, result: ExternalCheckResult, max_failures: u32) -> Self {
        let failures = match result {
            ExternalCheckResult::Passed => 0,
            ExternalCheckResult::Failed(_) | ExternalCheckResult::NotRun(_) => self.failures.saturating_add(1),
        };
        let status = match (result, self.status) {
            (ExternalCheckResult::Passed, _) => ExternalCheckStatus::Passed,
            (ExternalCheckResult::Failed(_), status @ ExternalCheckStatus::Failed(_)) => status,
            (_, ExternalCheckStatus::Passed | ExternalCheckStatus::Failing) if failures < max_failures => {
                ExternalCheckStatus::Failing
            }
            (ExternalCheckResult::Failed(reason), _) => {
                ExternalCheckStatus::Failed(excerpt::summarize(&reason, MAX_REASON_CHARS))
            }
            (ExternalCheckResult::NotRun(reason), _) => ExternalCheckStatus::NotRun(reason),
        };
        Self { status, failures }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_has_failed_after_several_failures_in_a_row_and_keeps_its_first_reason() {
        let failed = |reason: &str| ExternalCheckResult::Failed(reason.to_owned());
        let mut check = ExternalCheck { status: ExternalCheckStatus::Passed, failures: 0 };
        for (result, expected) in [
            (ExternalCheckResult::NotRun("a".into()), ExternalCheckStatus::Failing),
            (ExternalCheckResult::Passed, ExternalCheckStatus::Passed),
            (failed("b"), ExternalCheckStatus::Failing),
            (ExternalCheckResult::NotRun("c".into()), ExternalCheckStatus::NotRun("c".into())),
            (failed("d"), ExternalCheckStatus::Failed("d".into())),
            (failed("e"), ExternalCheckStatus::Failed("d".into())),
            (ExternalCheckResult::Passed, ExternalCheckStatus::Passed),
        ] {
            check = check.after(result, 2);
            assert_eq!(check.status, expected);
        }
    }
}

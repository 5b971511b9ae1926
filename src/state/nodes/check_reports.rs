//! The checks that a node runs outside of any operation: the health checks of external services, and the question
//! whether another machine answers for one of its addresses. Also why other checks fail, for which the stored format of
//! `observations` has no field.

use crate::apply::ApplyContext;
use crate::data::database_reports;
use crate::{DatabaseReport, EventKind, Feature, Refusal, State};
use hafen_model::spec::address::AddressConflicts;
use hafen_model::{Incarnation, InstanceId, NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckReport {
    /// A service is missing until its first check has ended.
    pub external: BTreeMap<ResourceId, ExternalCheckStatus>,
    pub address_conflicts: AddressConflicts,
    /// Why the health checks of other running services fail. The texts may quote those services.
    pub failures: BTreeMap<ResourceId, String>,
    #[serde(default)]
    pub databases: BTreeMap<ResourceId, DatabaseReport>,
}

/// Each reason may quote the output of a program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExternalCheckStatus {
    Passed,
    /// It has not passed, but not yet `failures` times in a row.
    Failing,
    Failed(String),
    NotRun(String),
}

impl ExternalCheckStatus {
    pub fn reason_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Passed | Self::Failing => None,
            Self::Failed(reason) | Self::NotRun(reason) => Some(reason),
        }
    }

    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Passed | Self::Failing => None,
            Self::Failed(reason) | Self::NotRun(reason) => Some(reason),
        }
    }

    pub fn has_failed(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

impl State {
    pub(crate) fn apply_check_report(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node: &NodeId,
        incarnation: &Incarnation,
        report: &CheckReport,
    ) -> Result<(), Refusal> {
        if !self.has(Feature::CheckReports) {
            return Err(Refusal::NothingToDo);
        }
        self.check_current_daemon_run(node, incarnation)?;
        let previous = self.check_reports.remove(node).unwrap_or_default();
        for (resource, status) in &report.external {
            let had_failed = previous.external.get(resource).is_some_and(ExternalCheckStatus::has_failed);
            if status.has_failed() && !had_failed && self.claim_on(resource, node).is_some() {
                let text = format!("the health check of {resource} fails on {node}");
                ctx.emit_event(EventKind::Failed, Some(node), Some(&InstanceId::plain(resource.clone())), text);
            }
        }
        for (address, other_machine) in &report.address_conflicts {
            if !previous.address_conflicts.contains_key(address) {
                let text = format!("the machine {other_machine} answers for {address}, which is on {node}");
                ctx.emit_event(EventKind::Failed, Some(node), None, text);
            }
        }
        database_reports::emit_new_events(ctx, node, &previous, report);
        if *report != CheckReport::default() {
            self.check_reports.insert(node.clone(), report.clone());
        }
        Ok(())
    }

    pub fn external_check_status(&self, resource: &ResourceId, node: &NodeId) -> Option<&ExternalCheckStatus> {
        self.check_reports.get(node)?.external.get(resource)
    }

    /// Why the health check of a running resource fails on one of its nodes.
    pub fn check_failure(&self, resource: &ResourceId) -> Option<&str> {
        for (key, _) in self.claims_of(resource).filter(|(key, _)| self.is_online(&key.node)) {
            if let Some(failure) = self.check_reports.get(&key.node).and_then(|report| report.failures.get(resource)) {
                return Some(failure);
            }
        }
        None
    }

    /// The online nodes on which the check of an external service passes.
    pub fn nodes_passing_external_check(&self, resource: &ResourceId) -> Vec<&NodeId> {
        let mut nodes = Vec::from_iter(self.check_reports.keys());
        nodes.retain(|node| {
            self.is_online(node) && self.external_check_status(resource, node) == Some(&ExternalCheckStatus::Passed)
        });
        nodes
    }
}

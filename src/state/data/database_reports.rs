//! What each node finds out about its servers of built-in databases. It is part of the node's [`crate::CheckReport`].
//!
//! No promise about data rests on these reports. They decide when a switchover begins, and where readers are sent.

use crate::apply::ApplyContext;
use crate::{CheckReport, EventKind, State};
use hafen_model::{LogIndex, NodeId, RepairFault, ResourceId, Role};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseReport {
    /// See [`hafen_model::DatabaseInspection`], also for the next two fields.
    pub lag_bytes: Option<u64>,
    pub local_slots: BTreeSet<String>,
    pub write_fault: Option<String>,
    /// The last entry that the node had applied when it began to measure the lag.
    pub measured_after: LogIndex,
    /// Whether the replica has kept up with its primary for some time. A short lag does not change that.
    pub keeps_up: bool,
    pub repair_fault: Option<RepairFault>,
    /// The node removes these when it sees that the log has them.
    pub events: Vec<String>,
}

impl State {
    /// The report about a server that runs on an online node.
    pub fn database_report(&self, resource: &ResourceId, node: &NodeId) -> Option<&DatabaseReport> {
        let report = self.check_reports.get(node)?.databases.get(resource)?;
        (self.is_online(node) && self.claim_on(resource, node)?.is_running()).then_some(report)
    }

    pub fn is_replica_keeping_up(&self, resource: &ResourceId, node: &NodeId) -> bool {
        self.database_report(resource, node).is_some_and(|report| report.keeps_up)
            && self.claim_on(resource, node).is_some_and(|claim| claim.role != Role::Promoted)
    }

    /// Why the primary of a database cannot write, while it keeps running for lack of a successor.
    pub fn write_fault(&self, resource: &ResourceId) -> Option<&str> {
        let (key, _) = self.healthy_primary(resource)?;
        self.database_report(resource, &key.node)?.write_fault.as_deref()
    }
}

pub(crate) fn emit_new_events(ctx: &mut ApplyContext<'_>, node: &NodeId, previous: &CheckReport, next: &CheckReport) {
    for (resource, report) in &next.databases {
        for event in &report.events {
            if previous.databases.get(resource).is_none_or(|previous| !previous.events.contains(event)) {
                ctx.emit_event(EventKind::InSync, Some(node), None, format!("replica {resource} on {node} {event}"));
            }
        }
    }
}

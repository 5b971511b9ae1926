//! Notifications for clones with `notify: true`: what an agent learns about operations on the other copies.
//!
//! Pacemaker Explained, "Clone notifications": before and after each start, stop, promote or demote of a copy, the
//! agent of every active copy is called with the action `notify`. Both calls get the lists from before the operation.
//! Agents work out the state after it themselves.

use crate::{ActionKind, InstanceId, NodeId};
use serde::{Deserialize, Serialize};

/// Before or after the operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotifyPhase {
    Before,
    After,
}

/// A copy, and the node where it runs or will run.
pub type InstanceOnNode = (InstanceId, NodeId);

/// The copies of one clone at the time when the operation was announced, and the operations on them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NotifyInstances {
    pub start: Vec<InstanceOnNode>,
    pub stop: Vec<InstanceOnNode>,
    pub promote: Vec<InstanceOnNode>,
    pub demote: Vec<InstanceOnNode>,
    /// Copies that run, in any role.
    pub active: Vec<InstanceOnNode>,
    pub promoted: Vec<InstanceOnNode>,
    pub unpromoted: Vec<InstanceOnNode>,
    /// Copies that run nowhere.
    pub inactive: Vec<InstanceId>,
    /// Nodes that can run resources at that time.
    pub available: Vec<NodeId>,
}

/// The notification data for one run of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotifyData {
    /// Only for the action `notify`: the announced operation, and whether this is the call before or after it. None for
    /// the operation itself, whose agent gets the lists too.
    pub announced_action: Option<(NotifyPhase, ActionKind)>,
    pub instances: NotifyInstances,
}

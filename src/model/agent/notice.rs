//! Notifications for clones with `notify: true`: what an agent learns about operations on the other replicas.
//!
//! Pacemaker Explained, "Clone notifications": before and after each start, stop, promote or demote of a replica, the
//! agent of every active replica is called with the action `notify`. Both calls get the lists from before the
//! operation. Agents derive the state after the operation themselves.

use crate::{ActionKind, InstanceId, NodeId};
use serde::{Deserialize, Serialize};

/// Whether a `notify` call comes before or after the operation that it reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotifyPhase {
    Before,
    After,
}

/// A replica, and the node where it runs or will run.
pub type InstanceOnNode = (InstanceId, NodeId);

/// The replicas of one clone when an operation was announced, listed by their pending operation and by their role.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NotifyReplicaLists {
    pub start: Vec<InstanceOnNode>,
    pub stop: Vec<InstanceOnNode>,
    pub promote: Vec<InstanceOnNode>,
    pub demote: Vec<InstanceOnNode>,
    /// The replicas that run, in any role.
    pub active: Vec<InstanceOnNode>,
    pub promoted: Vec<InstanceOnNode>,
    pub unpromoted: Vec<InstanceOnNode>,
    /// The replicas that run nowhere.
    pub inactive: Vec<InstanceId>,
    /// The nodes that could run resources when the operation was announced.
    pub available: Vec<NodeId>,
}

/// The notification data for one run of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotifyData {
    /// The operation that a `notify` call reports, and whether the call comes before or after it. None if the agent
    /// runs the operation itself, for which it gets the lists of replicas too.
    pub announced_action: Option<(NotifyPhase, ActionKind)>,
    pub instances: NotifyReplicaLists,
}

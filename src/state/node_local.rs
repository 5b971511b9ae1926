//! Types for what only one node knows, because it is not in the log. The crate `reconcile` produces these values, and
//! `api` shows them.

use crate::FenceDeviceCheckVerdict;
use hafen_model::{DeviceId, NodeId};
use std::collections::BTreeMap;

/// What a fencing device answered when it was asked for the power state of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PowerReading {
    On,
    /// The device reports "off". This alone proves nothing, because the device may be wrong or may belong to another
    /// machine.
    Off,
    /// The device could not be used, for this reason.
    Failed(String),
}

/// The result of the last check of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceCheckResult {
    /// The wall clock of this node, in ms since 1970.
    pub at_ms: u64,
    /// Why the check failed. None if the device worked.
    pub error: Option<String>,
}

/// The result of the last query of a fencing device about the power state of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PowerQueryResult {
    /// When the check began, by the wall clock of this node, in ms since 1970.
    pub began_ms: u64,
    pub verdict: FenceDeviceCheckVerdict,
}

/// The last answer of each device about each node that it can switch.
pub type PowerQueryResults = BTreeMap<(DeviceId, NodeId), PowerQueryResult>;

/// The state of a local instance that this node could not commit to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UncommittedInstancePhase {
    Stopping,
    /// A probe has found the instance stopped.
    Stopped,
    StopFailed,
    /// The instance is being restarted on this node.
    Starting,
    /// A monitor has found that the instance has failed.
    Failed,
}

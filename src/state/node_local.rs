//! What one node knows and the log does not. `reconcile` produces these values, and `api` shows them.

use crate::DeviceVerdict;
use hafen_model::{DeviceId, NodeId};
use std::collections::BTreeMap;

/// What a fencing device answered when it was asked for the power state of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PowerReading {
    On,
    /// This proves nothing by itself, because the device may be wrong or may belong to another machine.
    Off,
    /// The device could not be used, for this reason.
    Failed(String),
}

/// The result of the last check of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceCheckResult {
    /// The wall clock of this node, in ms since 1970.
    pub at_ms: u64,
    /// None: the device could be used.
    pub error: Option<String>,
}

/// What a device answered when it was last asked about one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceAnswer {
    /// When the check began, by the wall clock of this node, in ms since 1970.
    pub began_ms: u64,
    pub verdict: DeviceVerdict,
}

/// The last answer of each device about each node that it can switch.
pub type DeviceAnswers = BTreeMap<(DeviceId, NodeId), DeviceAnswer>;

/// What this node knows about one of its instances and could not commit to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UncommittedPhase {
    Stopping,
    /// A probe has seen it stopped.
    Stopped,
    StopFailed,
    /// Started again in place.
    Starting,
    /// A monitor has found it failed.
    Failed,
}

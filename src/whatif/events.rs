//! The events that a simulation reports.

use hafen_model::scenario::{FailedOperation, ScenarioFault};
use hafen_model::{DeviceId, NodeId, OpName, Reason, ResourceId};
use hafen_plan::StepKind;
use hafen_state::ClaimKey;
use std::fmt;

/// Something that happens during a simulation, and the round in which it happens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationEvent {
    /// The round in the current step. Round 0 contains the faults themselves. Events in the same round happen at the
    /// same time.
    pub round: u32,
    pub kind: SimulationEventKind,
}

/// What happens in a [`SimulationEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SimulationEventKind {
    /// A fault or repair that the scenario injects.
    Fault(ScenarioFault),
    /// A fault that had no effect, and the reason.
    FaultIgnored(ScenarioFault, FaultIgnoredReason),
    CutOff {
        node: NodeId,
    },
    Reconnected {
        node: NodeId,
    },
    QuorumLost {
        votes: usize,
        voters: usize,
    },
    QuorumRestored,
    /// The devices of one fencing level switched the node off.
    Fenced {
        node: NodeId,
        devices: Vec<DeviceId>,
        executor: NodeId,
        reason: String,
    },
    /// The node's watchdog has reset it, and its lease has ended.
    WatchdogExpired {
        node: NodeId,
    },
    /// The node has lost its stateless services.
    LeaseExpired {
        node: NodeId,
    },
    StepDone {
        kind: StepKind,
        key: ClaimKey,
        reason: Reason,
    },
    StepFailed {
        operation: OpName,
        key: ClaimKey,
    },
    /// The cluster does not become stable, because the same events repeat.
    NeverSettles,
}

/// Why a fault had no effect. `Display` gives the text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultIgnoredReason {
    /// The operation that was to fail was never planned.
    OperationNeverPlanned(FailedOperation),
    NotRunning(ResourceId),
    NodeLost(NodeId),
}

impl fmt::Display for FaultIgnoredReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OperationNeverPlanned(failure) => {
                write!(f, "no {} of {} was planned on that node", failure.operation, failure.resource)
            }
            Self::NotRunning(resource) => write!(f, "{resource} is not running on that node"),
            Self::NodeLost(node) => write!(f, "{node} is lost"),
        }
    }
}

//! Faults that a simulation injects, and scenarios with their expected results, as manifests describe them.
//!
//! This module only defines the data. The crate `whatif` simulates the scenarios.

use super::{DeviceId, NodeId, OpName, Origin, ResourceId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A fault or a repair that a simulation applies to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScenarioFault {
    /// The node crashes and stays down. Its BMC keeps working.
    NodeDown(NodeId),
    /// The node boots again.
    NodeUp(NodeId),
    /// The fencing device stops answering. A fencing level that needs it proves nothing.
    DeviceDown(DeviceId),
    DeviceUp(DeviceId),
    /// The network with this number fails. The number is the position in the nodes' lists of addresses, from 0.
    LinkDown(usize),
    LinkUp(usize),
    /// An agent on the node sets this attribute from now on.
    Attribute {
        node: NodeId,
        name: String,
        value: String,
    },
    /// An operation of a resource fails on a node.
    Fail(FailedOperation),
    /// The node and its BMC lose their power.
    PowerCut(NodeId),
    /// The node loses the networks of all floating addresses and guests.
    CablePulled(NodeId),
}

/// An operation that fails. A monitor fails at once if the resource runs on the node; any other operation fails each
/// time it is tried.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailedOperation {
    pub resource: ResourceId,
    /// The operation that fails: `Monitor`, `Start`, `Stop`, `Promote` or `Demote`.
    pub operation: OpName,
    pub node: NodeId,
}

impl fmt::Display for FailedOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}@{}", self.resource, self.operation, self.node)
    }
}

impl fmt::Display for ScenarioFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeDown(node) => write!(f, "{node} crashes"),
            Self::PowerCut(node) => write!(f, "{node} loses power"),
            Self::CablePulled(node) => write!(f, "{node} loses the clients' network"),
            Self::NodeUp(node) => write!(f, "{node} boots"),
            Self::DeviceDown(device) => write!(f, "{device} stops responding"),
            Self::DeviceUp(device) => write!(f, "{device} responds again"),
            Self::LinkDown(link) => write!(f, "link {link} is down"),
            Self::LinkUp(link) => write!(f, "link {link} is up again"),
            Self::Attribute { node, name, value } => write!(f, "attribute {name} is set to {value} on {node}"),
            Self::Fail(failed_operation) => {
                write!(
                    f,
                    "{} of {} fails on {}",
                    failed_operation.operation, failed_operation.resource, failed_operation.node
                )
            }
        }
    }
}

/// A sequence of faults and the expected result, as a Scenario document describes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scenario {
    pub name: String,
    pub origin: Origin,
    /// The steps in order. Faults in one step happen at the same time. The next step begins when the cluster is stable
    /// again.
    pub steps: Vec<Vec<ScenarioFault>>,
    pub expect: ScenarioExpectation,
}

/// The expected result of a scenario. Fields that are not set are not checked.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScenarioExpectation {
    /// For each listed resource, group or clone: exactly the nodes on which it must run.
    pub placed: BTreeMap<ResourceId, BTreeSet<NodeId>>,
    /// For each listed promotable clone: exactly the nodes on which it must be promoted. The key may also be the cloned
    /// resource.
    pub promoted: BTreeMap<ResourceId, BTreeSet<NodeId>>,
    /// The exact set of resources that should run and can run nowhere.
    pub unplaced: Option<BTreeSet<ResourceId>>,
    /// The exact set of nodes that were fenced, or that their own watchdog proved off.
    pub fenced: Option<BTreeSet<NodeId>>,
    pub quorum: Option<bool>,
}

//! The effects of simulated faults on a cluster: `hafen simulate`.

use super::{ApiVersion, OutagesKind, SimulationKind, SuiteKind, SurvivalKind};
use hafen_model::Role;
use hafen_model::open_enum::allow_other_values;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A simulation: the events in their order, and the final state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SimulationView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: SimulationKind,
    /// The simulated events, in the order in which they happen.
    pub story: Vec<StoryLine>,
    pub quorum: QuorumView,
    /// Nodes that are confirmed off.
    pub fenced: Vec<String>,
    /// The resources that run at the end of the simulation, each with its node and role.
    pub homes: Vec<HomeView>,
    /// Resources that ran at the beginning and have no eligible node at the end.
    pub homeless: Vec<HomelessView>,
    /// Resources that had no eligible node at the beginning and have none at the end.
    #[serde(default)]
    pub homeless_before: Vec<HomelessView>,
    /// Notes about inputs that the simulation lacks, such as node attributes. Each names the option that supplies the
    /// input.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The addresses and guests that run on a node that has lost their network.
    #[serde(default)]
    pub unreachable: Vec<String>,
    /// Outages after similar faults, which do not count for the result.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// One event of a simulation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoryLine {
    /// The step of the scenario, counted from 1. The cluster settles before the next step begins.
    pub step: u32,
    /// The round within the step, counted from 0. Events of the same round happen at the same time.
    pub round: u32,
    pub what: StoryWord,
    /// What the event concerns: an instance, a node, a fault, or the whole cluster.
    pub object: String,
    pub node: Option<String>,
    pub reason: String,
    /// `file:line:column` of the resource.
    pub at: Option<String>,
}

/// The kind of a simulated event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum StoryWord {
    /// A simulated fault.
    Fault,
    /// A fault that has no effect.
    Nothing,
    CutOff,
    Heard,
    QuorumLost,
    QuorumBack,
    Fence,
    /// The watchdog resets the node.
    RunOut,
    Start,
    Stop,
    Promote,
    Demote,
    Reload,
    /// A live migration moves the instance away from this node.
    Leave,
    /// A live migration has moved the instance to this node.
    Arrive,
    /// An operation fails.
    Fail,
    /// The cluster never settles: the same events repeat without end.
    NoEnd,
    /// The node loses its stateless services.
    LeaseExpired,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QuorumView {
    /// Whether the cluster still has a quorum.
    pub kept: bool,
    /// Number of voters that are connected to each other.
    pub votes: u32,
    /// The total number of voters.
    pub of: u32,
}

/// The node and the role of a resource at the end of a simulation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HomeView {
    pub resource: String,
    pub node: String,
    pub role: Role,
    /// Whether the resource also ran on this node at the beginning.
    pub stayed: bool,
}

/// A resource that cannot run, has too few instances, or cannot be promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HomelessView {
    pub resource: String,
    pub lack: LackView,
    /// The position of the resource's manifest, as `file:line:column`.
    pub at: Option<String>,
    /// The cause that `hafen status` would show for the resource at the end of a simulation. Absent without a quorum,
    /// and in the results of `--survive`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// What keeps the resource from running. Empty if the reason is the lost quorum.
    pub bars: Vec<BarView>,
}

/// What a resource lacks after a simulated fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum LackView {
    /// The resource is not running on any node.
    Nowhere,
    /// Fewer instances run than the clone's `enough` field requires.
    TooFewCopies,
    /// The resource is running, but has no primary.
    NotPromoted,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// One obstacle that keeps a resource from running.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BarView {
    pub node: Option<String>,
    pub why: String,
    /// The line of the manifest behind this obstacle.
    pub at: Option<String>,
    pub hint: Option<String>,
}

/// The combinations of lost nodes, racks, links and fencing devices that a cluster would not survive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SurvivalView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: SurvivalKind,
    /// The largest number of simultaneous losses that is tried.
    pub survive: u32,
    /// Whether every resource still has an eligible node after any combination of up to `survive` losses.
    pub survives: bool,
    /// The number of possible combinations of losses.
    pub losses: u64,
    /// The number of combinations that were simulated. Equivalent combinations are simulated only once.
    pub tried: u64,
    /// Resources that have no eligible node even without a loss.
    pub homeless_before: Vec<HomelessView>,
    /// Losses that leave no majority. A larger loss that contains one of these is not listed.
    pub without_quorum: Vec<LossView>,
    /// The combinations of losses that leave a resource without an eligible node. A combination is left out if a part
    /// of it already has that effect.
    pub found: Vec<LossView>,
    /// Outages after similar faults, which do not count for the result.
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LossView {
    /// The lost parts, such as `node n1`, `rack a`, `link 0` or `device pdu`.
    pub lost: Vec<String>,
    /// Other combinations of lost components that have the same effect.
    pub same: Vec<Vec<String>>,
    pub homeless: Vec<HomelessView>,
}

/// The results of running test scenarios with `hafen simulate`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SuiteView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: SuiteKind,
    pub passed: u32,
    pub failed: u32,
    pub scenarios: Vec<ScenarioView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScenarioView {
    pub name: String,
    pub at: String,
    pub passed: bool,
    /// Expectations that were not met.
    pub differences: Vec<String>,
    pub simulation: SimulationView,
}

/// The longest outages that services can have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OutagesView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: OutagesKind,
    pub outages: Vec<WorstOutageView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorstOutageView {
    pub resource: String,
    pub at: Option<String>,
    /// The longest outage of the resource if its node is lost.
    pub node_lost: WorstView,
    /// The longest outage of the resource if it fails itself.
    pub fails: WorstView,
    /// `maxOutage` of the resource, if it is set.
    pub most_ms: Option<u64>,
    /// Whether both outages are within `maxOutage`. False if no node can run the resource.
    pub allowed: bool,
}

/// The longest possible outage of a service after one kind of failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorstView {
    /// The length of the outage in milliseconds. Null if the service stays down until an operator acts.
    pub total_ms: Option<u64>,
    /// The calculation of the outage as text, with the duration of each phase. If the outage has no end, the reason.
    pub sum: String,
}

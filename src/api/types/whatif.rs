//! The effects of simulated faults on a cluster: `hafen simulate`.

use super::{ApiVersion, OutagesKind, SimulationKind, SuiteKind, SurvivalKind};
use hafen_model::Role;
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
    /// The events in their order.
    pub story: Vec<StoryLine>,
    pub quorum: QuorumView,
    /// Nodes that were proven off.
    pub fenced: Vec<String>,
    /// All resources that run at the end.
    pub homes: Vec<HomeView>,
    /// Resources that ran at the beginning and have no node at the end.
    pub homeless: Vec<HomelessView>,
    /// Resources that had no node at the beginning and have none at the end.
    #[serde(default)]
    pub homeless_before: Vec<HomelessView>,
    /// What the simulation does not know, and the option that tells it.
    #[serde(default)]
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoryLine {
    /// From 1. Between two steps the cluster comes to rest.
    pub step: u32,
    /// From 0 within a step. Events with the same number happen at the same time.
    pub round: u32,
    pub what: StoryWord,
    /// An instance, a node, or a description of the object.
    pub object: String,
    pub node: Option<String>,
    pub reason: String,
    /// `file:line:column` of the resource.
    pub at: Option<String>,
}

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
    /// The same events repeat without end.
    NoEnd,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QuorumView {
    pub kept: bool,
    /// Number of voters that hear each other.
    pub votes: u32,
    pub of: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HomeView {
    pub resource: String,
    pub node: String,
    pub role: Role,
    /// Whether the resource also ran on this node at the beginning.
    pub stayed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HomelessView {
    pub resource: String,
    pub lack: LackView,
    /// Where the resource is written.
    pub at: Option<String>,
    /// What keeps the resource from running. Empty if the reason is the lost quorum.
    pub bars: Vec<BarView>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum LackView {
    /// The resource runs nowhere.
    Nowhere,
    /// Fewer copies run than `enough` demands.
    TooFewCopies,
    /// The resource runs, but it is promoted nowhere.
    NotPromoted,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BarView {
    pub node: Option<String>,
    pub why: String,
    /// The line of the manifest behind this obstacle.
    pub at: Option<String>,
    pub hint: Option<String>,
}

/// The losses that a cluster does not survive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SurvivalView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: SurvivalKind,
    /// The largest number of simultaneous losses that is tried.
    pub survive: u32,
    /// True if no such loss leaves a resource without a node.
    pub survives: bool,
    /// Number of possible losses. Equivalent losses are tried only once, and `tried` counts those.
    pub losses: u64,
    pub tried: u64,
    /// Resources that have no node even without a loss.
    pub homeless_before: Vec<HomelessView>,
    /// Losses that leave no majority. A larger loss that contains one of these is not listed.
    pub without_quorum: Vec<LossView>,
    /// Losses that leave a resource without a node, if no smaller loss within them already does so.
    pub found: Vec<LossView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LossView {
    /// The lost parts, such as `node n1`, `rack a`, `link 0` or `device pdu`.
    pub lost: Vec<String>,
    /// Other losses with the same effect.
    pub same: Vec<Vec<String>>,
    pub homeless: Vec<HomelessView>,
}

/// The results of scenarios.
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
    pub node_lost: WorstView,
    pub fails: WorstView,
    /// `maxOutage` of the resource, if it is set.
    pub most_ms: Option<u64>,
    /// Whether both outages are within `maxOutage`. False if no node can run the resource.
    pub allowed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorstView {
    /// None if the service stays down until an operator acts.
    pub total_ms: Option<u64>,
    /// The sum with its parts, or why the outage has no end.
    pub sum: String,
}

//! What is wrong, what helps, and what runs where: `hafen overview`, and the first page of the console.

use super::{ApiVersion, EstimateView, HomelessView, LossesKind, Operation, OverviewKind};
use hafen_model::open_enum::{allow_other_values, none_if_unknown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An overview of the cluster, now or at an earlier entry of its log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OverviewView {
    pub api_version: ApiVersion,
    pub kind: OverviewKind,
    pub index: u64,
    pub at_ms: u64,
    /// The headline: the state of the cluster in one sentence.
    pub verdict: String,
    /// The headline without the estimated time until the recovery. It is not serialized, so only the daemon that builds
    /// the overview has it.
    #[serde(skip)]
    pub verdict_without_estimate: String,
    /// If the headline already names the first problem: the rest of its description, which may be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict_detail: Option<String>,
    /// The problems of the cluster, the worst first.
    pub problems: Vec<ProblemView>,
    /// The problems of the lowest severity, which are not in `problems`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<ProblemView>,
    /// The services that clients cannot use because of a problem. A planned start or move is no outage.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<String>,
    /// What an operator can do about the first problem, the best step first.
    pub steps: Vec<StepView>,
    /// The actions that are pending or in progress, and need no operator.
    pub under_way: Vec<TimedAction>,
    /// One sentence for each override that an operator must end, with the command that ends it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overrides: Vec<String>,
    pub map: MapView,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum ProblemSeverity {
    /// A risk. The cluster stays healthy.
    Warning,
    /// The cluster is not healthy, but this problem keeps no client from using a service.
    #[default]
    Degraded,
    /// Clients cannot use a service, or there is no quorum.
    Critical,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// Something that needs a person.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProblemView {
    /// The description of the problem.
    pub what: String,
    /// Older daemons omit it.
    #[serde(default)]
    pub severity: ProblemSeverity,
    /// Identifies the problem while its description changes. Compare it, but do not parse it. Older daemons omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The lost node that causes the problem, if a node is the cause.
    pub node: Option<String>,
    /// The instance that causes the problem, if an instance is the cause.
    pub instance: Option<String>,
    /// The node on which `instance` failed last.
    pub failed_on: Option<String>,
    pub since_ms: Option<u64>,
    /// The instances that cannot run until the problem is solved.
    pub affects: Vec<String>,
    /// What to do, with the command in backticks.
    pub next: Option<String>,
}

impl ProblemView {
    /// The description, followed by the next step if there is one.
    pub fn with_next_step(&self) -> String {
        match &self.next {
            Some(next_step) => format!("{}. Next: {next_step}", self.what),
            None => self.what.clone(),
        }
    }
}

/// A suggested step that an operator can take to solve a problem.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StepView {
    pub label: String,
    /// The predicted effect of the step, as text.
    pub result: String,
    pub command: String,
    /// The operation to send to `POST /v1/operate`. Null if the step has an `action`, or is to edit the manifest at
    /// `at`.
    #[serde(default, deserialize_with = "none_if_unknown")]
    pub operation: Option<Operation>,
    /// What the step does, if it is neither an operation nor an edit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<StepAction>,
    /// For a step that edits a manifest: its position, as `file:line:column`.
    pub at: Option<String>,
}

/// A step that is not a request to `POST /v1/operate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", tag = "action")]
#[schemars(transform = allow_other_values)]
pub enum StepAction {
    /// Reverts the commits that were rolled back, with `POST /v1/revert`.
    Revert,
    /// Tests a fencing level (from 1) of a drained node, with `POST /v1/fence`.
    TestFencing { node: String, level: u32 },
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// An action of a plan. Its times count from the beginning of that plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TimedAction {
    /// The name of the instance or the node that the action affects.
    pub object: String,
    /// What happens to the instance or node, such as `starts on n2`.
    pub does: String,
    pub begins_ms: u64,
    pub ends: EstimateView,
    /// The positions of the earlier actions that must end before this one begins.
    #[serde(default)]
    pub after: Vec<u32>,
}

/// A table of what runs where, with a row for each resource and a column for each node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MapView {
    /// The nodes that may run resources, sorted by name.
    pub nodes: Vec<MapNode>,
    /// The resources in start order. Only commits change this order.
    pub rows: Vec<MapRow>,
}

impl MapView {
    /// Replaces the status of each resource on each node with `marks`. A resource in `marks` that has no row gets a new
    /// row at the end.
    pub fn with(mut self, mut marks: BTreeMap<String, Marks>) -> Self {
        for row in &mut self.rows {
            row.marks = marks.remove(&row.name).unwrap_or_default();
            row.note = None;
            row.wrong = false;
            row.unusable = false;
            row.stopped = false;
            row.unmanaged = None;
            row.failed_ms.clear();
        }
        for (name, marks) in marks {
            self.rows.push(MapRow {
                moves_with: name.clone(),
                name,
                marks,
                what: "not in git".into(),
                homes: Some(Vec::new()),
                ..MapRow::default()
            });
        }
        self
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MapNode {
    pub name: String,
    pub lost: bool,
    /// The value of the node's label `rack`.
    pub rack: Option<String>,
    /// Of the node's capacities (such as CPU or memory), the one with the highest utilization.
    pub capacity: Option<CapacityView>,
    /// All capacities of the node, sorted by name.
    #[serde(default)]
    pub capacities: Vec<CapacityView>,
    /// Whether the node is drained, or is being drained.
    #[serde(default)]
    pub drained: bool,
    /// Whether everything on the node is in maintenance.
    #[serde(default)]
    pub maintenance: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CapacityView {
    pub name: String,
    pub used: i64,
    /// The total capacity of the node.
    pub of: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MapRow {
    pub name: String,
    /// The clone or group that contains the resource, and with which it moves. For a standalone resource this is its
    /// own name.
    pub moves_with: String,
    /// A short description of the resource, such as its IP address or the name of its agent.
    pub what: String,
    /// The resources that must start directly before this resource.
    pub after: Vec<String>,
    /// The eligible nodes, according to the resource's Locations. Null if all nodes are eligible.
    pub homes: Option<Vec<String>>,
    /// The status of the resource on each node, keyed by node name.
    pub marks: Marks,
    /// A short note such as `has failed`, if the resource is not running or is not as desired.
    pub note: Option<String>,
    /// Whether this resource causes one of the cluster's problems.
    pub wrong: bool,
    /// The manifest file that defines `movesWith`.
    #[serde(default)]
    pub file: Option<String>,
    /// Whether the resource belongs to a promotable clone.
    #[serde(default)]
    pub promotable: bool,
    /// Whether the resource is stopped and should be stopped.
    #[serde(default)]
    pub stopped: bool,
    /// Why hafen does not manage the resource. The maintenance of a node is a field of that node.
    #[serde(default)]
    pub unmanaged: Option<UnmanagedReason>,
    /// When the resource failed last, for each node on which a failure is still recorded.
    #[serde(default)]
    pub failed_ms: BTreeMap<String, u64>,
    /// Whether the resource runs, but clients cannot use it. `note` says why.
    #[serde(default)]
    pub unusable: bool,
    /// The Balancer whose address, proxy or backend this is.
    #[serde(default)]
    pub balancer: Option<String>,
}

impl MapRow {
    /// Whether the resource provides its service. A promotable resource needs a promoted instance for that.
    pub fn is_up(&self) -> bool {
        !self.unusable
            && self.marks.values().any(|mark| if self.promotable { *mark == Mark::Promoted } else { mark.serves() })
    }

    /// Whether hafen should keep the resource up, but it is not known to be.
    pub fn is_down(&self) -> bool {
        !self.is_up() && !self.stopped && self.unmanaged.is_none()
    }
}

/// Why hafen does not start, stop or recover a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum UnmanagedReason {
    Maintenance,
    /// The manifest says `managed: false`.
    Manifest,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// The status of one resource on each node, keyed by node name.
pub type Marks = BTreeMap<String, Mark>;

/// The status of a resource on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum Mark {
    Runs,
    Promoted,
    /// The resource is starting, stopping or changing its role.
    Changes,
    Waits,
    /// The resource ran on this node when the node was lost.
    Gone,
    Failed,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

impl Mark {
    /// Whether the resource provides its service on the node.
    pub fn serves(self) -> bool {
        matches!(self, Self::Runs | Self::Promoted)
    }

    /// The status as a label, such as "promoted".
    pub fn word(self) -> &'static str {
        match self {
            Self::Runs => "running",
            Self::Promoted => "promoted",
            Self::Changes => "starting or stopping",
            Self::Waits => "waiting",
            Self::Gone => "last seen running",
            Self::Failed => "failed",
            Self::Other => "unknown",
        }
    }
}

/// What would happen if any one node, rack, link or fencing device were lost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LossesView {
    pub api_version: ApiVersion,
    pub kind: LossesKind,
    pub losses: Vec<LossAnswer>,
    /// The components whose loss has not been simulated yet, for lack of time. The next request continues with them.
    pub untried: Vec<String>,
}

/// The simulated effect of losing one node, rack, link or fencing device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LossAnswer {
    /// The component that is lost, such as `node n1`, `rack a`, `link 0` or `device pdu`.
    pub part: String,
    /// The nodes that go down or are cut off when the component is lost.
    pub nodes: Vec<String>,
    /// The worst effect of the loss in a few words, such as `no service stops`.
    pub answer: String,
    pub keeps_quorum: bool,
    /// The resources that could not run, or not be promoted, after the loss.
    pub homeless: Vec<HomelessView>,
    /// The resources that would run, but that clients could not reach.
    #[serde(default)]
    pub unreachable: Vec<String>,
    /// The resources that would be down temporarily, each with the estimated duration. The duration is null if it is
    /// unknown.
    pub outages: BTreeMap<String, Option<EstimateView>>,
    /// For each resource that the loss affects: its status on each node afterwards.
    pub marks: BTreeMap<String, Marks>,
}

impl LossAnswer {
    /// The longest outage. None if there is no outage, or if the length of any is unknown.
    pub fn longest(&self) -> Option<EstimateView> {
        self.outages.values().copied().collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Whether the cluster keeps its quorum and every resource still has a node that its clients reach.
    pub fn is_survived(&self) -> bool {
        self.keeps_quorum && self.homeless.is_empty() && self.unreachable.is_empty()
    }
}

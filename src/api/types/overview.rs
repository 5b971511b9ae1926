//! What is wrong, what helps, and what runs where: `hafen overview`, and the first page of the console.

use super::{ApiVersion, EstimateView, HomelessView, LossesKind, Operation, OverviewKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The cluster at one entry of its log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OverviewView {
    pub api_version: ApiVersion,
    pub kind: OverviewKind,
    pub index: u64,
    pub at_ms: u64,
    /// One sentence.
    pub verdict: String,
    /// The worst first.
    pub problems: Vec<ProblemView>,
    /// What helps with the first problem, the best first.
    pub steps: Vec<StepView>,
    /// What the cluster has yet to do by itself.
    pub under_way: Vec<TimedAction>,
    pub map: MapView,
}

/// One reason why the cluster is not healthy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProblemView {
    pub what: String,
    /// The lost node that is the cause.
    pub node: Option<String>,
    /// The instance that is the cause.
    pub instance: Option<String>,
    /// The node on which that instance failed last.
    pub failed_on: Option<String>,
    pub since_ms: Option<u64>,
    /// The instances that wait for it.
    pub affects: Vec<String>,
    /// What to do, with the command in backticks.
    pub next: Option<String>,
}

/// Something that an operator can do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StepView {
    pub label: String,
    /// What would come of it, as the planner predicts.
    pub result: String,
    pub command: String,
    /// For `POST /v1/operate`. None: the step is to edit `at`.
    pub operation: Option<Operation>,
    /// `file:line:column`
    pub at: Option<String>,
}

/// An action of a plan. Its times count from the beginning of that plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TimedAction {
    /// An instance or a node.
    pub object: String,
    /// Such as `starts on n2`.
    pub does: String,
    pub begins_ms: u64,
    pub ends: EstimateView,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MapView {
    /// The nodes that may run resources, by name.
    pub nodes: Vec<MapNode>,
    /// The resources in their order of start. Only commits change this order.
    pub rows: Vec<MapRow>,
}

impl MapView {
    /// The same rows with other marks. A resource that is not in the manifests gets a row at the end.
    pub fn with(mut self, mut marks: BTreeMap<String, Marks>) -> Self {
        for row in &mut self.rows {
            row.marks = marks.remove(&row.name).unwrap_or_default();
            row.note = None;
            row.wrong = false;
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
    /// Its label `rack`.
    pub rack: Option<String>,
    /// The capacity of which the least is left.
    pub capacity: Option<CapacityView>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CapacityView {
    pub name: String,
    pub used: i64,
    pub of: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MapRow {
    pub name: String,
    /// The clone or group with which it moves, or else its own name.
    pub moves_with: String,
    /// What it is, in a few words.
    pub what: String,
    /// The resources that start right before it.
    pub after: Vec<String>,
    /// The nodes that its Locations allow. None: all.
    pub homes: Option<Vec<String>>,
    pub marks: Marks,
    /// A few words, if it is not as desired or does not run.
    pub note: Option<String>,
    /// Whether it is the cause of a problem.
    pub wrong: bool,
}

/// The marks of one resource, by the name of the node.
pub type Marks = BTreeMap<String, Mark>;

/// How a resource stands on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Mark {
    Runs,
    Promoted,
    /// It starts, stops or changes its role.
    Changes,
    Waits,
    /// It ran there when the node was lost.
    Gone,
    Failed,
}

impl Mark {
    /// Whether the resource provides its service on the node.
    pub fn serves(self) -> bool {
        matches!(self, Self::Runs | Self::Promoted)
    }

    /// The mark as a verb phrase that follows the name of the resource.
    pub fn word(self) -> &'static str {
        match self {
            Self::Runs => "runs",
            Self::Promoted => "is promoted",
            Self::Changes => "starts or stops",
            Self::Waits => "waits",
            Self::Gone => "ran",
            Self::Failed => "failed",
        }
    }
}

/// Every single loss with its answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LossesView {
    pub api_version: ApiVersion,
    pub kind: LossesKind,
    pub losses: Vec<LossAnswer>,
    /// The parts for which there was no time yet. The next request goes on with them.
    pub untried: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LossAnswer {
    /// Such as `node n1`, `rack a`, `link 0` or `device pdu`.
    pub part: String,
    /// The nodes that are lost with it.
    pub nodes: Vec<String>,
    /// The result in a few words.
    pub answer: String,
    pub keeps_quorum: bool,
    pub homeless: Vec<HomelessView>,
    /// The resources that are away for a time, by the durations measured on this cluster. None: it is unknown how long.
    pub outages: BTreeMap<String, Option<EstimateView>>,
    /// Where the resources that it disturbs run afterwards.
    pub marks: BTreeMap<String, Marks>,
}

impl LossAnswer {
    /// The longest outage. None if there is no outage, or if the length of any is unknown.
    pub fn longest(&self) -> Option<EstimateView> {
        self.outages.values().copied().collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Whether the cluster keeps its quorum and every resource still has a node.
    pub fn is_survived(&self) -> bool {
        self.keeps_quorum && self.homeless.is_empty()
    }
}

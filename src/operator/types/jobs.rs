//! Jobs: resources whose agent is a systemd timer.

use hafen_model::open_enum::allow_other_values;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobView {
    pub resource: String,
    /// The last run that has ended, on any node.
    pub last_run: Option<JobRunView>,
    pub current_run: Option<JobRunView>,
    /// Null while the timer is not active, or has no further time.
    pub next_run_ms: Option<u64>,
    /// Whether an operator has asked for a run that has not begun yet.
    pub is_run_requested: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct JobRunView {
    pub node: String,
    pub started_ms: u64,
    /// Null while it runs, and if its result is unknown.
    pub duration_ms: Option<u64>,
    pub result: JobResultView,
    /// Such as "failed on n1 after 2 s: it exited with status 1".
    pub summary: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum JobResultView {
    Running,
    Succeeded,
    Failed,
    /// Nobody saw the run end, as when its node was lost.
    Unknown,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

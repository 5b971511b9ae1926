//! The document of `hafen upgrade`.

use crate::types::{ApiVersion, UpgradeKind};
use hafen_model::open_enum::allow_other_values;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Which program each node runs, and which one it has on its disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeView {
    pub api_version: ApiVersion,
    pub kind: UpgradeKind,
    pub feature_level: u32,
    /// The highest feature level that all nodes support. `hafen upgrade --finish` raises the level to it.
    pub supported_feature_level: u32,
    pub nodes: Vec<NodeProgramView>,
    /// The protections that are off until the upgrade is finished. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeProgramView {
    pub name: String,
    /// The version with which the node has last joined.
    pub version: String,
    pub installed: InstalledProgram,
}

/// The program on the disk of a node, compared with the one that its daemon runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", tag = "state")]
#[schemars(transform = allow_other_values)]
pub enum InstalledProgram {
    /// The daemon runs the installed program.
    Running,
    /// Another program is installed, and `version` is the output of its `--version`. `canRestart` is false if systemd
    /// does not run the daemon, so that nothing would start it again.
    Replaced { version: String, can_restart: bool },
    /// Another program is installed, but it does not run, or is too old for the feature level.
    Broken { error: String },
    /// The daemon is too old to say what is installed, or to be restarted on request.
    NotSupported,
    /// The node did not answer.
    Unknown { error: String },
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

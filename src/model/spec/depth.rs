//! The depth of monitors: how thoroughly an agent checks its service (`OCF_CHECK_LEVEL`).

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The environment variable that passes the depth of a monitor to an OCF agent.
pub const CHECK_LEVEL_VARIABLE: &str = "OCF_CHECK_LEVEL";

/// The monitor depths that OCF defines. Some agents fail with any other value.
pub const OCF_CHECK_LEVELS: [u32; 4] = [0, 10, 20, 30];

/// The depths (`OCF_CHECK_LEVEL`) of one resource's monitors. Where a depth is `None`, the agent uses its default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MonitorDepths {
    pub monitor: Option<u32>,
    pub monitor_promoted: Option<u32>,
    #[serde(rename = "deep")]
    pub deep_monitor: Option<DeepMonitor>,
}

/// A second monitor that checks more thoroughly and runs less often. Its failure is handled like a failure of the
/// regular monitor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeepMonitor {
    /// How often the deep monitor runs. Never zero.
    pub interval: Duration,
    pub timeout: Duration,
    pub depth: u32,
}

impl DeepMonitor {
    pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(300);
    pub const DEFAULT_DEPTH: u32 = 10;
}

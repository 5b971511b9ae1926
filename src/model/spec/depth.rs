//! How deeply monitors look (`OCF_CHECK_LEVEL`).

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The variable in which an OCF agent gets the depth.
pub const CHECK_LEVEL_VARIABLE: &str = "OCF_CHECK_LEVEL";

/// The depths that OCF defines. Some agents fail at any other.
pub const KNOWN_DEPTHS: [u32; 4] = [0, 10, 20, 30];

/// How deeply the monitors of one resource look. None: the agent decides.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MonitorDepths {
    pub monitor: Option<u32>,
    pub monitor_promoted: Option<u32>,
    pub deep: Option<DeepMonitor>,
}

/// A second monitor that looks deeper and runs less often. Its failure counts as a failure of the monitor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeepMonitor {
    /// Never zero.
    pub interval: Duration,
    pub timeout: Duration,
    pub depth: u32,
}

impl DeepMonitor {
    pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(300);
    pub const DEFAULT_DEPTH: u32 = 10;
}

//! A pair: a cluster of two voters, in which one node may continue alone after it has fenced the other or has won their
//! shared disk.

use crate::{NodeId, Spec};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;

/// The shortest time without a leader after which a primary stops. It outlasts a restart of the peer's daemon.
const MIN_PRIMARY_STOP_DELAY: Duration = Duration::from_secs(20);

/// The limits of the time for starting and retrying a fencing attempt with fast devices.
const MIN_START_WINDOW: Duration = Duration::from_secs(2);
const MAX_START_WINDOW: Duration = Duration::from_secs(5);

/// `Cluster.spec.pair`. It is stored as JSON, so a new field needs only a default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// The time that a power-off may take. The nodes take turns, so that they do not fence each other at once.
    pub delay: Duration,
    /// A node that reaches one of these addresses goes before a node that reaches none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ping: Vec<IpAddr>,
    /// The path of a disk that both nodes share. With it, the disk breaks a tie instead of fencing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<String>,
}

/// The timing of one turn of a pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TurnTiming {
    pub length: Duration,
    /// A fencing attempt may begin only in this first part of a turn, so that it is over before the next turn.
    pub start_window: Duration,
}

impl Pair {
    /// What the import writes into `disk`.
    pub const DISK_PLACEHOLDER: &str = "/dev/disk/by-id/FILL-IN";
    /// A turn must outlast a power-off, which takes a BMC several seconds.
    pub const DEFAULT_DELAY: Duration = Duration::from_secs(10);
    /// With a shared disk, a turn must outlast only two writes.
    pub const DEFAULT_DELAY_WITH_DISK: Duration = Duration::from_secs(1);

    /// The turns if one call of a fencing device takes `latency`. The start window has room for a reading of the power
    /// and a refused "off". The last attempt then has time for two calls and the power-off.
    pub fn turn_timing(&self, latency: Duration) -> TurnTiming {
        if self.disk.is_some() {
            return self.fixed_turn_timing();
        }
        let two_calls = latency.saturating_mul(2);
        let start_window = self.fixed_turn_timing().start_window.saturating_add(two_calls);
        TurnTiming { start_window, length: start_window.saturating_add(two_calls).saturating_add(self.delay) }
    }

    /// Turns of exactly `delay`, as with a shared disk or below feature level 5.
    pub fn fixed_turn_timing(&self) -> TurnTiming {
        TurnTiming { length: self.delay, start_window: (self.delay / 2).clamp(MIN_START_WINDOW, MAX_START_WINDOW) }
    }

    /// How long a primary may accept writes while its node has no leader. After that its `quorumLoss` applies, because
    /// nobody can record that its replica falls behind.
    pub fn primary_stop_delay(&self) -> Duration {
        MIN_PRIMARY_STOP_DELAY.max(self.delay.saturating_mul(2))
    }
}

impl Default for Pair {
    fn default() -> Self {
        Self { delay: Self::DEFAULT_DELAY, ping: Vec::new(), disk: None }
    }
}

impl Spec {
    /// The other node of the pair. None if the cluster is not a pair, or if `node` is not one of its two nodes.
    pub fn pair_peer(&self, node: &NodeId) -> Option<&NodeId> {
        if self.cluster.pair.is_none() || self.nodes.len() != 2 || !self.nodes.contains_key(node) {
            return None;
        }
        self.nodes.keys().find(|name| *name != node)
    }
}

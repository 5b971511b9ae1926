//! The wall clocks of the nodes, which their heartbeats carry.
//!
//! The cluster's agreed time is the latest time that the clocks of a majority of the voters have reached.

use super::{LogProgressTracker, format_rough_duration, highest_reached_by_majority};
use crate::context::Context;
use hafen_model::NodeId;
use hafen_model::planted::{Planted, planted};
use hafen_state::Feature;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// A wall clock that differs from the median of all nodes by more than this is reported. Change windows are set in
/// minutes, and synchronized clocks differ by milliseconds.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
const TIMEDATECTL_HINT: &str = "check the time synchronization with `timedatectl`";

/// A node's wall clock differs too much from those of the other nodes.
#[derive(Debug, Clone)]
pub(crate) enum ClockSkew {
    /// Only two clocks are known, so nothing says which of them is wrong.
    BetweenTwoNodes { nodes: [NodeId; 2], distance_ms: u64 },
    /// The clock of `node` is ahead of the median of all clocks by `skew_ms`. A negative value means that it is behind.
    FromMedian { node: NodeId, skew_ms: i64 },
}

impl fmt::Display for ClockSkew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BetweenTwoNodes { nodes: [first, second], distance_ms } => {
                write!(f, "the clocks of {first} and {second} are {} apart", format_rough_duration(*distance_ms))?;
            }
            Self::FromMedian { node, skew_ms } => {
                let distance_text = format_rough_duration(skew_ms.unsigned_abs());
                let direction_text = if *skew_ms < 0 { "behind" } else { "ahead of" };
                write!(f, "the clock of {node} is {distance_text} {direction_text} the other nodes")?;
            }
        }
        write!(f, "; {TIMEDATECTL_HINT}")
    }
}

impl LogProgressTracker {
    /// The latest wall-clock time that a majority of the voters has reached. One wrong clock cannot change it. Returns
    /// `None` if too few clocks are known.
    pub fn majority_wall_ms(&self, cx: &Context) -> Option<u64> {
        // Below this feature level, heartbeats do not carry the wall clock, so only this node's clock is known.
        if !cx.state.has(Feature::MajorityClock) || planted(Planted::TimeFollowsLeaderClock) {
            return Some(cx.wall_ms);
        }
        let clocks = self.wall_clocks(cx);
        highest_reached_by_majority(cx.leadership.voters.iter().map(|voter| clocks.get(voter).copied()))
    }

    /// The time on which the clocks of a majority of the voters agree, if it is far from `agreed_ms`.
    pub fn contradicting_wall_ms(&self, cx: &Context, agreed_ms: u64) -> Option<u64> {
        let wall_ms = self.majority_wall_ms(cx)?;
        let is_near = |time_ms: u64| u128::from(time_ms.abs_diff(wall_ms)) <= MAX_CLOCK_SKEW.as_millis();
        if is_near(agreed_ms) {
            return None;
        }
        let mut clocks = self.wall_clocks(cx);
        clocks.retain(|node, clock_ms| cx.leadership.voters.contains(node) && cx.hears(node) && is_near(*clock_ms));
        cx.is_majority(clocks.len()).then_some(wall_ms)
    }

    /// The clocks that are far from the median of all clocks.
    pub fn clock_skews(&self, cx: &Context) -> Vec<ClockSkew> {
        let mut nodes = Vec::new();
        let mut offsets_ms = Vec::new();
        for (node, clock_ms) in self.wall_clocks(cx) {
            nodes.push(node);
            offsets_ms.push(i64::try_from(i128::from(clock_ms) - i128::from(cx.wall_ms)).unwrap_or(i64::MAX));
        }
        let median_ms = lower_median(&offsets_ms);
        let mut skews = Vec::new();
        for (&node, offset_ms) in nodes.iter().zip(offsets_ms) {
            let distance_ms = offset_ms.abs_diff(median_ms);
            if u128::from(distance_ms) <= MAX_CLOCK_SKEW.as_millis() {
                continue;
            }
            if let [first, second] = nodes[..] {
                skews.push(ClockSkew::BetweenTwoNodes { nodes: [first.clone(), second.clone()], distance_ms });
            } else {
                skews.push(ClockSkew::FromMedian { node: node.clone(), skew_ms: offset_ms - median_ms });
            }
        }
        skews
    }

    /// What the clock of each node shows now, including this node.
    fn wall_clocks<'a>(&'a self, cx: &'a Context) -> BTreeMap<&'a NodeId, u64> {
        let elapsed_ms = cx.elapsed(self.snapshot_read_at).as_millis() as u64;
        let mut clocks = BTreeMap::new();
        for (name, peer) in &self.snapshot.peers {
            if let Some(progress) = peer.progress {
                clocks.insert(name, progress.wall_ms.saturating_add(elapsed_ms));
            }
        }
        clocks.insert(cx.node(), cx.wall_ms);
        clocks
    }
}

/// The median of a non-empty slice. If the length is even, this is the lower of the two middle values.
fn lower_median(values: &[i64]) -> i64 {
    let mut sorted_values = values.to_vec();
    sorted_values.sort_unstable();
    sorted_values[(sorted_values.len() - 1) / 2]
}

//! Detects and describes the problems of a pair: a node that is alone, and a node that cannot break a tie.

use super::ProblemDetector;
use super::connections::CauseAndStep;
use crate::report::remedies::{confirm_off_hint, join_hint, start_node_hint};
use crate::types::{NoLeaderCause, ProblemKind};
use hafen_model::NodeId;
use hafen_state::pair::TieObstacle;
use hafen_state::{OverrideKind, State};

impl ProblemDetector<'_> {
    /// Why this node has no leader, if the reason is that it has lost the other voter of its pair.
    pub(super) fn lost_peer_cause(&self) -> Option<NoLeaderCause> {
        let peer = self.input.state.pair_peer(self.input.node)?;
        let obstacle = self.input.unreplicated_state.tie_obstacle.clone();
        let is_heard =
            self.nodes.iter().any(|node| node.name == peer.as_str() && node.is_heard(self.input.node.as_str()));
        if !self.input.leadership.voters.contains(peer) || (is_heard && obstacle.is_none()) {
            return None;
        }
        Some(NoLeaderCause::PeerLost { peer: peer.clone(), obstacle })
    }

    /// The pair has one voter, and no other problem says why.
    pub(super) fn sole_voter(&self) -> Option<ProblemKind> {
        let [node] = self.input.leadership.voters.as_slice() else { return None };
        let peer = self.input.state.pair_peer(node)?;
        if self.is_lost(peer.as_str()) || self.is_lost(node.as_str()) {
            return None;
        }
        // Without the only voter, no command can give the peer its vote.
        let awaited_node = if self.input.state.is_online(node) { peer } else { node };
        let next_step = step_that_returns_vote(self.input.state, awaited_node);
        Some(ProblemKind::PairAlone { node: node.clone(), peer: peer.clone(), next_step })
    }
}

fn step_that_returns_vote(state: &State, node: &NodeId) -> Option<String> {
    if !state.nodes.contains_key(node) {
        return Some(join_hint(node.as_str()));
    }
    if !state.is_online(node) {
        return Some(start_node_hint(node.as_str()));
    }
    if !state.has_node_maintenance_override(node) {
        return None;
    }
    let command = format!("run `hafen maintenance off --node {node}`");
    if state.drain_override(node).is_some_and(|drain| drain.kind == OverrideKind::Shutdown) {
        return Some(format!("{command}; the shutdown of {node} waits for that"));
    }
    Some(format!("when the work is done, {command}"))
}

/// Says why a node does not continue without its peer. Without an obstacle, it is about to.
pub(crate) fn describe_lost_peer(node: &str, peer: &NodeId, obstacle: Option<&TieObstacle>) -> CauseAndStep {
    let Some(obstacle) = obstacle else {
        return CauseAndStep {
            cause: format!("{node} has lost {peer}"),
            step: format!("wait a few seconds; {node} continues alone, unless {peer} returns"),
        };
    };
    let reason = match obstacle {
        TieObstacle::NoVote
        | TieObstacle::NewBoot
        | TieObstacle::PairChanging
        | TieObstacle::PeerWon
        | TieObstacle::PeerBidding => {
            return CauseAndStep {
                cause: format!("{node} waits for {peer}, which may have continued alone"),
                step: format!(
                    "{}, and check the network; if {peer} is lost for good, see `hafen recover --help`",
                    start_node_hint(peer.as_str())
                ),
            };
        }
        TieObstacle::DiskUnusable => {
            return CauseAndStep {
                cause: format!("{node} has lost {peer} and cannot use the shared disk"),
                step: format!(
                    "check the storage and the network; if {peer} is lost for good, see `hafen recover --help`"
                ),
            };
        }
        TieObstacle::ShuttingDown => {
            return CauseAndStep {
                cause: format!("{node} has lost {peer}, and does not continue alone because it is shutting down"),
                step: start_node_hint(peer.as_str()),
            };
        }
        TieObstacle::JoinGrace => "it may still be booting, and `joinGrace` is not over".to_owned(),
        TieObstacle::Maintenance => "it is in maintenance".to_owned(),
        TieObstacle::NoUsableLevel => "its fencing levels are all unreliable or untested".to_owned(),
        TieObstacle::NoDeviceAnswers => "its fencing devices do not respond (`hafen fence check` shows why)".to_owned(),
        TieObstacle::FencingFailed(error) => error.clone(),
    };
    CauseAndStep {
        cause: format!("{node} has lost {peer} and cannot fence it: {reason}"),
        step: confirm_off_hint(peer.as_str()),
    }
}

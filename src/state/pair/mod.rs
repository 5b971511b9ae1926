//! The rules of a pair that follow from the log. A pair has two voters, so every committed entry is on both disks.
//! Either node may therefore continue the log alone, once it is certain that the other has not done so and will not.
//!
//! - `tail` decides whether a node may break a tie.
//! - `turns` decides which node goes first.
//! - `alone` applies the entry with which a node continues alone.
//! - `votes` decides which nodes vote, so that a planned absence needs no tie-breaker.
//!
//! Deliberately absent: the timing (`reconcile::pair`), and stopping and starting Raft (`log::pause`).

mod alone;
mod tail;
#[cfg(test)]
mod tests;
mod turns;
mod votes;

pub use alone::{Alone, AloneProof};
pub use tail::{LogTail, TieObstacle};
pub use turns::{LAST_TURN, TURNS_BEHIND};

use crate::State;
use hafen_model::{NodeId, Pair};

impl State {
    /// The `pair` of the target.
    pub fn pair(&self) -> Option<&Pair> {
        self.spec()?.cluster.pair.as_ref()
    }

    /// The path of the pair's shared disk.
    pub fn pair_disk(&self) -> Option<&str> {
        self.pair()?.disk.as_deref()
    }

    /// The other node of the pair. None if the target is not a pair with this node.
    pub fn pair_peer(&self, node: &NodeId) -> Option<&NodeId> {
        self.spec()?.pair_peer(node)
    }
}

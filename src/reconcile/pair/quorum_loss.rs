//! Decides to which services `quorumLoss` applies. In a pair, a lost peer is no reason to stop a service: the peer takes
//! it over only after it has fenced this node. But a primary must stop after a while, because nobody can record that its
//! replica falls behind, and the replica's node may still win the tie.
//! `State::primary_outlasting_ties` has the exceptions.

use crate::context::Context;
use hafen_model::InstanceId;
use hafen_model::planted::{Planted, planted};
use hafen_state::pair::TieObstacle;
use hafen_state::{Claim, ClaimKey, State};
use std::collections::BTreeSet;
use std::time::Duration;

/// The services to which `quorumLoss` applies while this node has no quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum QuorumLossScope {
    #[default]
    All,
    /// The promoted replicas that must stop during a tie, and the services that are ordered after them.
    Primaries,
    /// Also those that outlast ties. The peer may have applied a commit under which they would not.
    AllPrimaries,
    Nothing,
}

impl QuorumLossScope {
    /// `may_peer_take_over` is true if this node's lease runs low, or if its peer has won the shared disk.
    pub fn current(
        cx: &Context,
        is_pair_without_leader: bool,
        may_peer_take_over: bool,
        obstacle: Option<&TieObstacle>,
    ) -> Self {
        if !is_pair(cx) || may_peer_take_over {
            Self::All
        } else if is_pair_without_leader && obstacle == Some(&TieObstacle::PairChanging) {
            Self::AllPrimaries
        } else if is_pair_without_leader {
            Self::Primaries
        } else {
            Self::Nothing
        }
    }

    pub fn includes(self, state: &State, key: &ClaimKey, claim: &Claim) -> bool {
        match self {
            Self::All => true,
            Self::Primaries => is_or_needs_primary(state, key, claim, |key| outlasts_ties(state, key)),
            Self::AllPrimaries => is_or_needs_primary(state, key, claim, |_| false),
            Self::Nothing => false,
        }
    }
}

/// Whether this node of a pair has had no leader for so long that its primaries must stop.
pub(crate) fn is_pair_without_leader(cx: &Context, leaderless_since: Option<Duration>) -> bool {
    let (Some(stop_delay), Some(since)) = (cx.state.primary_stop_delay(), leaderless_since) else { return false };
    is_pair(cx) && cx.elapsed(since) >= stop_delay && !planted(Planted::PairPrimaryRunsWithoutLeader)
}

/// A former witness may still have its vote, and then the others can have a quorum without this node.
fn is_pair(cx: &Context) -> bool {
    cx.state.pair_peer(cx.node()).is_some() && cx.leadership.voters.len() <= 2
}

fn outlasts_ties(state: &State, key: &ClaimKey) -> bool {
    state.primary_outlasting_ties(&key.instance.resource) == Some(&key.node)
        && !planted(Planted::PairPrimaryStopsForStandby)
}

fn is_or_needs_primary(state: &State, key: &ClaimKey, claim: &Claim, is_exempt: impl Fn(&ClaimKey) -> bool) -> bool {
    let mut seen_instances: BTreeSet<&InstanceId> = BTreeSet::new();
    let mut unchecked_claims = vec![(key, claim)];
    while let Some((key, claim)) = unchecked_claims.pop() {
        if claim.may_be_promoted() && !is_exempt(key) {
            return true;
        }
        for instance in &claim.after {
            if seen_instances.insert(instance) {
                let claims = state.claims_of(&instance.resource).filter(|(key, _)| key.instance == *instance);
                unchecked_claims.extend(claims);
            }
        }
    }
    false
}

//! Decides to which services `quorumLoss` applies. In a pair, a lost peer is no reason to stop a service: the peer takes
//! it over only after it has fenced this node. But a primary must stop after a while, because nobody can record that its
//! replica falls behind, and the replica's node may still win the tie.

use crate::context::Context;
use hafen_model::InstanceId;
use hafen_model::planted::{Planted, planted};
use hafen_state::{Claim, State};
use std::collections::BTreeSet;
use std::time::Duration;

/// The services to which `quorumLoss` applies while this node has no quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum QuorumLossScope {
    #[default]
    All,
    /// The promoted replicas, and the services that are ordered after them.
    Primaries,
    Nothing,
}

impl QuorumLossScope {
    pub fn current(cx: &Context, leaderless_since: Option<Duration>) -> Self {
        let Some(pair) = cx.state.pair() else { return Self::All };
        // A former witness may still have its vote, and then the others can have a quorum without this node.
        if cx.state.pair_peer(cx.node()).is_none() || cx.leadership.voters.len() > 2 {
            return Self::All;
        }
        let has_lasted_too_long = leaderless_since.is_some_and(|since| cx.elapsed(since) >= pair.primary_stop_delay());
        if has_lasted_too_long && !planted(Planted::PairPrimaryRunsWithoutLeader) {
            Self::Primaries
        } else {
            Self::Nothing
        }
    }

    pub fn includes(self, state: &State, claim: &Claim) -> bool {
        match self {
            Self::All => true,
            Self::Primaries => is_or_needs_primary(state, claim),
            Self::Nothing => false,
        }
    }
}

fn is_or_needs_primary(state: &State, claim: &Claim) -> bool {
    let mut seen_instances: BTreeSet<&InstanceId> = BTreeSet::new();
    let mut unchecked_claims = vec![claim];
    while let Some(claim) = unchecked_claims.pop() {
        if claim.may_be_promoted() {
            return true;
        }
        for instance in &claim.after {
            if seen_instances.insert(instance) {
                let claims = state.claims_of(&instance.resource).filter(|(key, _)| key.instance == *instance);
                unchecked_claims.extend(claims.map(|(_, claim)| claim));
            }
        }
    }
    false
}

//! Adapts the log's membership to the manifests and the admitted nodes. New nodes become learners first, and voters
//! change one at a time.
//!
//! This runs on every node, but only the leader acts. A failed change is tried again. Each call computes the wanted
//! members anew.

use super::addresses::Moved;
use crate::run::transport::PeerTransport;
use hafen_log::{RaftLog, RaftNode};
use hafen_model::NodeId;
use hafen_net::{Heartbeats, PeerAddr, Peers};
use hafen_reconcile::desired_voters;
use hafen_state::{Membership, State, Token};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Pause after a failed change, and between two changes.
const PAUSE: Duration = Duration::from_millis(500);
/// How many further lists of addresses a peer may have. Heartbeats go to all of them.
const MOST_LISTS: usize = 6;

/// The addresses of all other members: what `hafen renumber` was told, then those in the Node document, then those with
/// which the node joined. While these differ, the node may listen on any of them.
pub(crate) fn peers_of(state: &State, me: &NodeId, moved: &Moved) -> BTreeMap<NodeId, PeerAddr> {
    let others = state.admitted.iter().filter(|(name, _)| *name != me);
    others
        .map(|(name, admitted)| {
            let document = state.spec().and_then(|spec| spec.nodes.get(name)).map(|node| &node.addresses);
            let known = moved.get(name).into_iter().chain(document).chain([&admitted.addresses]);
            let mut also: Vec<Vec<IpAddr>> = Vec::new();
            for addresses in known.filter(|addresses| !addresses.is_empty()) {
                if !also.contains(addresses) {
                    also.push(addresses.clone());
                }
            }
            let addresses = if also.is_empty() { Vec::new() } else { also.remove(0) };
            (name.clone(), PeerAddr { addresses, port: admitted.port, also })
        })
        .collect()
}

/// Adds the addresses at which the peers were expected so far. Git may name addresses that a machine does not have, and
/// until it has them, its node stays where it was. That need not be where it joined.
fn with_earlier(
    mut peers: BTreeMap<NodeId, PeerAddr>,
    earlier: &BTreeMap<NodeId, PeerAddr>,
) -> BTreeMap<NodeId, PeerAddr> {
    for (name, peer) in &mut peers {
        let lists =
            earlier.get(name).into_iter().flat_map(|before| [&before.addresses].into_iter().chain(&before.also));
        for list in lists.filter(|list| !list.is_empty()) {
            if peer.also.len() < MOST_LISTS && peer.addresses != *list && !peer.also.contains(list) {
                peer.also.push(list.clone());
            }
        }
    }
    peers
}

/// Whether a node may use its token again. This is allowed if the answer to its join request may have been lost. Once
/// the node is in the cluster, it has its certificate, so a new request in its name comes from another machine.
pub(crate) fn may_ask_again(state: &State, token: &Token, node: &NodeId) -> bool {
    let is_there = state.nodes.get(node).is_some_and(|known| match known.membership {
        Membership::Joining | Membership::Online => true,
        // This may be an earlier installation of the machine: a node that `hafen recover` left behind joins again under
        // its old name.
        Membership::Suspect | Membership::Fenced | Membership::Left => false,
    });
    token.used_by.as_ref() == Some(node) && !is_there
}

pub(crate) async fn follow(
    log: RaftLog<PeerTransport>,
    (me, moved): (NodeId, Moved),
    peers: Peers,
    heartbeats: Arc<Heartbeats>,
    end: CancellationToken,
) {
    let mut states = log.states();
    let mut standing = log.standing();
    // None, so that even an empty set of peers is applied. After `hafen recover` this node may be alone. It must then
    // stop its heartbeats to the old members, so that they notice that they were left behind.
    let mut known = None;
    loop {
        let state = states.borrow_and_update().clone();
        let now = standing.borrow_and_update().clone();
        let wanted = with_earlier(peers_of(&state, &me, &moved), &peers.known());
        if !state.admitted.is_empty() && known.as_ref() != Some(&wanted) {
            match peers.set(wanted.clone()) {
                Ok(()) => {
                    heartbeats.set_peers(wanted.clone());
                    known = Some(wanted);
                }
                Err(error) => tracing::warn!(%error, "failed to take over the peers' addresses"),
            }
        }
        let mut again = false;
        if now.leadership.is_self {
            again = match change_one(&log, &state, &now.members, &now.leadership.voters).await {
                Ok(changed) => changed,
                Err(error) => {
                    tracing::info!(%error, "the log's members could not be changed yet");
                    true
                }
            };
        }
        tokio::select! {
            () = end.cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
            changed = standing.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(PAUSE), if again => {}
        }
    }
}

/// Makes at most one change. Returns true if it made one or if more are wanted.
async fn change_one(
    log: &RaftLog<PeerTransport>,
    state: &State,
    members: &BTreeMap<NodeId, RaftNode>,
    voters: &[NodeId],
) -> Result<bool, hafen_log::MembershipError> {
    for (name, admitted) in &state.admitted {
        let document = state.spec().and_then(|spec| spec.nodes.get(name));
        let addresses = document.map_or(&admitted.addresses, |node| &node.addresses).clone();
        let wanted = RaftNode { name: name.clone(), addresses, port: admitted.port };
        if members.get(name) != Some(&wanted) {
            tracing::info!(node = %name, "adding to the log's members");
            log.add_learner(wanted).await?;
            return Ok(true);
        }
    }
    let current: BTreeSet<NodeId> = voters.iter().cloned().collect();
    let desired = desired_voters(state);
    if !desired.is_empty() {
        let online = |name: &&NodeId| state.nodes.get(*name).is_some_and(|node| node.membership == Membership::Online);
        let joins = desired.difference(&current).find(online).cloned();
        let next = match joins {
            Some(name) => Some(current.iter().cloned().chain([name]).collect::<BTreeSet<_>>()),
            // Remove a voter only when all new voters are there.
            None if desired.is_subset(&current) => {
                current.difference(&desired).next().map(|gone| current.iter().filter(|n| *n != gone).cloned().collect())
            }
            None => None,
        };
        if let Some(next) = next {
            tracing::info!(voters = ?next, "changing the voters");
            log.set_voters(next).await?;
            return Ok(true);
        }
    }
    for name in members.keys().filter(|name| !state.admitted.contains_key(*name)) {
        if !state.admitted.is_empty() {
            tracing::info!(node = %name, "removing from the log's members");
            log.remove(name).await?;
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::{Digest, Incarnation};
    use hafen_state::{NodeState, TokenFor};

    #[test]
    fn a_node_is_tried_where_git_sees_it_and_where_it_joined_each_address_once() {
        let ip = |last| IpAddr::from([192, 0, 2, last]);
        let mut state = State::default();
        let admitted = hafen_state::Admitted { addresses: vec![ip(1), ip(2)], port: 7443 };
        state.admitted.insert("n2".into(), admitted);
        let moved: Moved = [("n2".into(), vec![ip(1), ip(3)])].into();
        let peer = &peers_of(&state, &"n1".into(), &moved)["n2"];
        assert_eq!(peer.all(), [(0, ip(1)), (1, ip(3)), (1, ip(2))]);
        assert_eq!(peers_of(&state, &"n2".into(), &moved).len(), 0, "not itself");
    }

    #[test]
    fn a_node_is_still_tried_where_it_was_when_git_names_addresses_that_it_does_not_have() {
        let at = |last: u8, also: &[u8]| {
            let list = |last: u8| vec![IpAddr::from([192, 0, 2, last])];
            let also = also.iter().map(|last| list(*last)).collect();
            BTreeMap::from([(NodeId::new("n3"), PeerAddr { addresses: list(last), port: 7443, also })])
        };
        // It joined at 3 and moved to 13. Then git names 9.
        let now = with_earlier(at(9, &[3]), &at(13, &[3]));
        assert_eq!(now, at(9, &[3, 13]));
        assert_eq!(with_earlier(at(9, &[3]), &now), now, "nothing changes without a reason");
        assert_eq!(with_earlier(at(13, &[3]), &now), at(13, &[3, 9]));
    }

    #[test]
    fn a_used_token_is_good_for_a_lost_answer_and_no_more_once_its_node_is_there() {
        let (secret_hash, used_by) = (Digest::of(b"s"), Some("n2".into()));
        let token = Token { secret_hash, role: TokenFor::Node, expires_ms: u64::MAX, by: "ann".into(), used_by };
        let mut state = State::default();
        assert!(may_ask_again(&state, &token, &"n2".into()));
        assert!(!may_ask_again(&state, &token, &"n3".into()));
        assert!(!may_ask_again(&state, &Token { used_by: None, ..token.clone() }, &"n2".into()), "it was not used");
        let node = NodeState::new(&Incarnation { boot: "b".into(), counter: 1 });
        for (membership, may) in [(Membership::Joining, false), (Membership::Online, false), (Membership::Fenced, true)]
        {
            state.nodes.insert("n2".into(), NodeState { membership, ..node.clone() });
            assert_eq!(may_ask_again(&state, &token, &"n2".into()), may, "{membership:?}");
        }
    }
}

//! Adapts the log's membership to the manifests and the admitted nodes. New nodes become learners first, and voters
//! change one at a time.
//!
//! This runs on every node, but only the leader acts. A failed change is tried again. Each change is computed from the
//! current state alone.

use super::addresses::{RenumberedAddresses, addresses_in_git};
use crate::shared::{Daemon, DaemonParts};
use hafen_log::{MembershipError, RaftNode};
use hafen_model::NodeId;
use hafen_net::PeerAddr;
use hafen_state::port::{Leadership, Log};
use hafen_state::{Command, Feature, Membership, State, StoredToken};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use std::time::Duration;

/// The pause between two attempts to change the members of the Raft log.
const MEMBERSHIP_CHANGE_PAUSE: Duration = Duration::from_millis(500);
const SELF_REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of alternative address lists per peer. The limit exists because heartbeats are sent to all of
/// them.
const MAX_ALTERNATE_ADDRESS_LISTS: usize = 6;

/// The addresses of all other members. For each member, the order is: addresses from `hafen renumber`, from its Node
/// document, and from the time it joined. All are included, because during an address change the member may listen on
/// any of them.
pub(crate) fn peer_addresses(
    state: &State,
    this_node: &NodeId,
    renumbered: &RenumberedAddresses,
) -> BTreeMap<NodeId, PeerAddr> {
    let mut peers = BTreeMap::new();
    for (name, admitted_node) in state.admitted.iter().filter(|(name, _)| *name != this_node) {
        let known_address_lists = [renumbered.get(name), addresses_in_git(state, name), Some(&admitted_node.addresses)];
        let mut address_lists: Vec<Vec<IpAddr>> = Vec::new();
        for addresses in known_address_lists.into_iter().flatten() {
            if !addresses.is_empty() && !address_lists.contains(addresses) {
                address_lists.push(addresses.clone());
            }
        }
        let addresses = if address_lists.is_empty() { Vec::new() } else { address_lists.remove(0) };
        peers
            .insert(name.clone(), PeerAddr { addresses, port: admitted_node.port, alternate_addresses: address_lists });
    }
    peers
}

/// Adds each peer's previous addresses to its alternative addresses. Git may assign addresses that the peer's machine
/// does not have yet. Until it has them, the peer keeps listening on its previous addresses.
fn with_previous_addresses(
    mut peers: BTreeMap<NodeId, PeerAddr>,
    previous: &BTreeMap<NodeId, PeerAddr>,
) -> BTreeMap<NodeId, PeerAddr> {
    for (name, peer) in &mut peers {
        let Some(previous_peer) = previous.get(name) else { continue };
        let previous_address_lists =
            std::iter::once(&previous_peer.addresses).chain(&previous_peer.alternate_addresses);
        for list in previous_address_lists.filter(|list| !list.is_empty()) {
            if peer.alternate_addresses.len() < MAX_ALTERNATE_ADDRESS_LISTS
                && peer.addresses != *list
                && !peer.alternate_addresses.contains(list)
            {
                peer.alternate_addresses.push(list.clone());
            }
        }
    }
    peers
}

/// Whether a node may use its one-time join token a second time. This is allowed until the node has joined, because the
/// response to its first request may have been lost. After that, a request in its name must come from another machine.
pub(crate) fn may_reuse_token(state: &State, token: &StoredToken, node: &NodeId) -> bool {
    let has_joined = state.nodes.get(node).is_some_and(|member| match member.membership {
        Membership::Joining | Membership::Online => true,
        // This membership may belong to an earlier installation of the same machine. For example, a node that
        // `hafen recover` has excluded joins again under its old name.
        Membership::Suspect | Membership::Fenced | Membership::Left => false,
    });
    token.used_by.as_ref() == Some(node) && !has_joined
}

/// Removes this node after `hafen leave` if git has never listed it. The leader removes only nodes that git no longer
/// lists, because it cannot tell this one from a new node that was shut down before its first push.
pub(crate) async fn remove_self_if_never_listed(daemon: &Daemon) {
    let node = daemon.node_config().name.clone();
    let was_never_listed = daemon.log().state().nodes.get(&node).is_some_and(|member| member.document.is_none());
    if !was_never_listed || daemon.log().leadership().voters.contains(&node) {
        return;
    }
    // The answer may never come, because the removal also revokes this node's key.
    let removal = tokio::time::timeout(SELF_REMOVAL_TIMEOUT, daemon.commit(vec![Command::RemoveNode { node }]));
    if let Ok(Err(error)) = removal.await {
        tracing::warn!(%error, "this node may still be a member");
    }
}

/// Keeps the peers of this node and the members of the log up to date, until the daemon ends.
pub(crate) async fn reconcile_members(daemon: &Daemon) {
    let DaemonParts { log, node_config, peers, heartbeats, .. } = &daemon.parts;
    let mut states = log.watch_state();
    let mut raft_status = log.watch_view();
    // Start with `None` instead of an empty map, so that an empty list of peers is applied too. After `hafen recover`
    // this node may have no peers. It must then stop sending heartbeats to the old members, so that they notice their
    // exclusion.
    let mut applied_peers = None;
    loop {
        let state = states.borrow_and_update().clone();
        let log_view = raft_status.borrow_and_update().clone();
        let desired_peers = with_previous_addresses(
            peer_addresses(&state, &node_config.name, &node_config.renumbered),
            &peers.addresses(),
        );
        if !state.admitted.is_empty() && applied_peers.as_ref() != Some(&desired_peers) {
            match peers.set_peers(desired_peers.clone()) {
                Ok(()) => {
                    heartbeats.set_peers(desired_peers.clone());
                    applied_peers = Some(desired_peers);
                }
                Err(error) => tracing::warn!(%error, "failed to update the peers' addresses"),
            }
        }
        let mut should_repeat = false;
        if log_view.leadership.is_self {
            should_repeat =
                match apply_next_membership_change(daemon, &state, &log_view.members, &log_view.leadership).await {
                    Ok(changed) => changed,
                    Err(error) => {
                        tracing::info!(%error, "cannot change the Raft membership yet");
                        true
                    }
                };
        }
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            changed = raft_status.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(MEMBERSHIP_CHANGE_PAUSE), if should_repeat => {}
        }
    }
}

/// Fails until a quorum has applied the previous change of the voters. Leases rely on that.
fn check_voters_may_change(daemon: &Daemon, state: &State, leadership: &Leadership) -> Result<(), MembershipError> {
    if !state.has(Feature::ProgressInHeartbeats) {
        return Ok(());
    }
    let voters = daemon.log().applied_voters();
    let has_applied_earlier_terms = state.leader.as_ref().is_some_and(|leader| leader.term == leadership.term);
    let is_newest = voters.sets == [BTreeSet::from_iter(leadership.voters.iter().cloned())];
    if has_applied_earlier_terms && is_newest && voters.is_change_complete(&daemon.parts.heartbeats.applied_indexes()) {
        return Ok(());
    }
    Err(MembershipError::InProgress)
}

/// Makes the next necessary change to the members of the Raft log: adds a learner, changes the voters, or removes a
/// member. Returns whether it made a change.
async fn apply_next_membership_change(
    daemon: &Daemon,
    state: &State,
    members: &BTreeMap<NodeId, RaftNode>,
    leadership: &Leadership,
) -> Result<bool, MembershipError> {
    let log = daemon.log();
    for (name, admitted_node) in &state.admitted {
        let node_document = state.spec().and_then(|spec| spec.nodes.get(name));
        let addresses = node_document.map_or(&admitted_node.addresses, |node| &node.addresses).clone();
        let desired_member = RaftNode { name: name.clone(), addresses, port: admitted_node.port };
        if members.get(name) != Some(&desired_member) {
            tracing::info!(node = %name, "adding a Raft member");
            log.add_learner(desired_member).await?;
            return Ok(true);
        }
    }
    if let Some(next_voters) = hafen_plan::next_voters(state, &leadership.voters) {
        check_voters_may_change(daemon, state, leadership)?;
        tracing::info!(voters = ?next_voters, "changing the voters");
        log.set_voters(next_voters).await?;
        return Ok(true);
    }
    // If the state lists no admitted node, this node has not received the cluster's state yet. Remove no member in that
    // case.
    if !state.admitted.is_empty()
        && let Some(name) = members.keys().find(|name| !state.admitted.contains_key(*name))
    {
        if leadership.voters.contains(name) {
            check_voters_may_change(daemon, state, leadership)?;
        }
        tracing::info!(node = %name, "removing a Raft member");
        log.remove(name).await?;
        return Ok(true);
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::{Digest, Incarnation};
    use hafen_state::{NodeState, StoredTokenRole};

    #[test]
    fn a_peer_is_tried_once_at_each_configured_and_admitted_address() {
        let ip = |last_octet| IpAddr::from([192, 0, 2, last_octet]);
        let mut state = State::default();
        let admitted_node = hafen_state::AdmittedNode { addresses: vec![ip(1), ip(2)], port: 7443 };
        state.admitted.insert("n2".into(), admitted_node);
        let renumbered: RenumberedAddresses = [("n2".into(), vec![ip(1), ip(3)])].into();
        let peer = &peer_addresses(&state, &"n1".into(), &renumbered)["n2"];
        assert_eq!(peer.link_addresses(), [(0, ip(1)), (1, ip(3)), (1, ip(2))]);
        assert_eq!(peer_addresses(&state, &"n2".into(), &renumbered).len(), 0, "not itself");
    }

    #[test]
    fn a_peer_keeps_its_previous_addresses_when_git_names_new_ones() {
        let peer_at = |last_octet: u8, alternates: &[u8]| {
            let list = |last_octet: u8| vec![IpAddr::from([192, 0, 2, last_octet])];
            let alternates = alternates.iter().map(|last_octet| list(*last_octet)).collect();
            BTreeMap::from([(
                NodeId::new("n3"),
                PeerAddr { addresses: list(last_octet), port: 7443, alternate_addresses: alternates },
            )])
        };
        // The peer joined with 192.0.2.3, and later moved to 192.0.2.13. Now git gives it 192.0.2.9.
        let merged_peers = with_previous_addresses(peer_at(9, &[3]), &peer_at(13, &[3]));
        assert_eq!(merged_peers, peer_at(9, &[3, 13]));
        assert_eq!(
            with_previous_addresses(peer_at(9, &[3]), &merged_peers),
            merged_peers,
            "nothing changes without a reason"
        );
        assert_eq!(with_previous_addresses(peer_at(13, &[3]), &merged_peers), peer_at(13, &[3, 9]));
    }

    #[test]
    fn a_used_token_can_be_reused_only_until_its_node_has_joined() {
        let secret_hash = Digest::of(b"s");
        let used_by = Some("n2".into());
        let token =
            StoredToken { secret_hash, role: StoredTokenRole::Node, expires_ms: u64::MAX, by: "ann".into(), used_by };
        let mut state = State::default();
        assert!(may_reuse_token(&state, &token, &"n2".into()));
        assert!(!may_reuse_token(&state, &token, &"n3".into()));
        assert!(
            !may_reuse_token(&state, &StoredToken { used_by: None, ..token.clone() }, &"n2".into()),
            "it was not used"
        );
        let node = NodeState::new(&Incarnation { boot: "b".into(), counter: 1 });
        for (membership, expected) in
            [(Membership::Joining, false), (Membership::Online, false), (Membership::Fenced, true)]
        {
            state.nodes.insert("n2".into(), NodeState { membership, ..node.clone() });
            assert_eq!(may_reuse_token(&state, &token, &"n2".into()), expected, "{membership:?}");
        }
    }
}

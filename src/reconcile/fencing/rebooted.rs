//! Detects that a boot has ended because its node has rebooted.
//!
//! When a node sends heartbeats from a new boot and its old boot is silent, the leader proposes `Rebooted`. That
//! command ends the claims of the old boot, so that the new one may join. If two machines have the same identity, both
//! boots stay alive, and `hafen status` shows a problem instead.
//!
//! Invariants:
//! - a boot is not over if it was heard within `suspectAfter`, by this node or by a voter that reports it;
//! - a daemon decides nothing before it has listened for [`MIN_HEARTBEAT_LISTEN_TIME`];
//! - a new boot counts only after it has answered a heartbeat that was sent after the old boot had joined;
//! - a boot of a machine that was replaced never counts.
//!
//! Deliberately absent: an old boot that is alive but cut off from all voters. It must be fenced.

use crate::context::Context;
use crate::problems::LocalProblem;
use hafen_model::{BootId, NodeId};
use hafen_state::{Membership, NodeState};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a daemon listens before it decides that a boot is not heard. This is five heartbeat intervals by default,
/// so a live machine with a working network is heard within this time. A longer time would delay the start of a cluster
/// whose nodes have all rebooted.
const MIN_HEARTBEAT_LISTEN_TIME: Duration = Duration::from_millis(500);

/// For each node that has rebooted: its previous boot, if that boot sends no heartbeats any more.
pub(crate) fn boots_ended_by_reboot(cx: &Context) -> BTreeMap<NodeId, BootId> {
    let mut boots_ended_by_reboot = BTreeMap::new();
    if cx.has_recently_stalled() || cx.elapsed(cx.started_at) < MIN_HEARTBEAT_LISTEN_TIME {
        return boots_ended_by_reboot;
    }
    for (name, node) in &cx.state.nodes {
        let needs_reboot_evidence = match node.membership {
            Membership::Online | Membership::Joining | Membership::Suspect => true,
            Membership::Left => cx.state.claims_on(name).next().is_some(),
            Membership::Fenced => false,
        };
        if needs_reboot_evidence && has_newer_boot(cx, name, node) && !is_boot_heard(cx, name, &node.incarnation.boot) {
            boots_ended_by_reboot.insert(name.clone(), node.incarnation.boot.clone());
        }
    }
    boots_ended_by_reboot
}

/// One problem for each peer from which two different boots send heartbeats at the same time.
pub(crate) fn duplicate_identities(cx: &Context) -> Vec<LocalProblem> {
    let max_silence = (cx.suspect_after() / 2).max(MIN_HEARTBEAT_LISTEN_TIME);
    let mut problems = Vec::new();
    for (name, contact) in &cx.contacts.peers {
        if contact.age <= max_silence
            && let Some((other_boot, _)) = contact.other_boots.iter().find(|(_, age)| **age <= max_silence)
        {
            problems.push(LocalProblem::DuplicateIdentity {
                node: name.clone(),
                boot: contact.boot.clone(),
                other_boot: other_boot.clone(),
            });
        }
    }
    problems
}

/// Whether a node has a newer boot than the one in the state. The newer boot must have answered a heartbeat that was
/// sent after the old one had joined. Heartbeats without such an echo prove nothing: they may be replayed or delayed.
/// They may also come from a boot that existed for a moment before the old one and never joined.
fn has_newer_boot(cx: &Context, name: &NodeId, node: &NodeState) -> bool {
    if name == cx.node() {
        return is_new_boot(node, &cx.incarnation().boot);
    }
    let Some(contact) = cx.contacts.peers.get(name) else { return false };
    let Some(heartbeat_nonce) = cx.joins.heartbeat_nonce(name) else { return false };
    is_new_boot(node, &contact.boot)
        && contact.age < cx.suspect_after()
        && cx.contacts.has_echoed_heartbeat(name, &contact.boot, heartbeat_nonce)
}

/// Whether a boot is neither the current boot of a node nor one that has ended.
fn is_new_boot(node: &NodeState, boot: &BootId) -> bool {
    *boot != node.incarnation.boot && !node.has_boot_ended(boot)
}

/// Whether this boot was heard recently, by this node or by a voter that reports it.
fn is_boot_heard(cx: &Context, name: &NodeId, boot: &BootId) -> bool {
    let max_silence = cx.suspect_after();
    cx.contacts.hears_boot(name, boot, max_silence)
        || cx
            .leadership
            .voters
            .iter()
            .any(|voter| cx.contacts.voter_reports_hearing_boot(voter, name, boot, max_silence) == Some(true))
}

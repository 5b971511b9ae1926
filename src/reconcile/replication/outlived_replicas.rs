//! Tells the log that a replica lacks writes, because its primary was still heard after the replica had fallen silent.
//!
//! The log learns only that both nodes were lost, and not in which order. It keeps the replica in sync, so that a site
//! recovers from a power loss without its primary (`state::absent_replicas`). Each node that has run on knows the order
//! from the heartbeats, and reports it as soon as it has a quorum. That is before the primary's node can be fenced, or
//! before the replica can start again.

use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::{BootId, NodeId, ResourceId, Role};
use hafen_state::{Command, Feature, Membership, PrimaryRecord};
use std::collections::BTreeMap;
use std::time::Duration;

/// The last heartbeats of two nodes that lose their power together can be this many intervals apart.
const SIMULTANEOUS_LOSS_INTERVALS: u32 = 3;

#[derive(Debug, Clone, Default)]
pub(crate) struct OutlivedReplicas {
    /// The boot that fell silent, for each replica that the log wrongly counts as in sync. The log forgets that boot
    /// when the next one joins.
    silent_boots: BTreeMap<(ResourceId, NodeId), BootId>,
}

impl OutlivedReplicas {
    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        if !cx.state.has(Feature::LateReplicasAreOutdated) {
            return;
        }
        self.silent_boots.retain(|(resource, replica), boot| is_unreported(cx, resource, replica, boot));
        for (resource, record) in &cx.state.primaries {
            for replica in &record.in_sync {
                if record.sync.is_none()
                    && let Some(boot) = lost_boot(cx, replica)
                    && let Some(primary_silence) = primary_silence(cx, resource, record)
                    && silence(cx, replica, boot).is_none_or(|replica_silence| {
                        replica_silence > primary_silence + cx.heartbeat_interval() * SIMULTANEOUS_LOSS_INTERVALS
                    })
                {
                    self.silent_boots.insert((resource.clone(), replica.clone()), boot.clone());
                }
            }
        }
        if cx.is_isolated() || !cx.has_joined() {
            return;
        }
        for (resource, replica) in self.silent_boots.keys() {
            let command = Command::OutdateReplica { resource: resource.clone(), node: replica.clone() };
            out.propose_unless_pending(ProposalTag::InSync(resource.clone()), command);
        }
    }
}

/// Whether the replica still counts as in sync, and no later boot of its node has passed `promoteIf`.
fn is_unreported(cx: &Context, resource: &ResourceId, replica: &NodeId, silent_boot: &BootId) -> bool {
    let Some(record) = cx.state.primaries.get(resource) else { return false };
    let has_same_boot = cx.state.nodes.get(replica).is_some_and(|node| node.incarnation.boot == *silent_boot);
    record.in_sync.contains(replica) && (has_same_boot || record.maybe_out_of_sync_since.contains_key(replica))
}

/// The boot that the log has for a node, if the node is not online or has rebooted since.
fn lost_boot<'a>(cx: &'a Context, name: &NodeId) -> Option<&'a BootId> {
    let node = cx.state.nodes.get(name)?;
    let mut heard_boots = Vec::new();
    if name == cx.node() {
        heard_boots.push(&cx.incarnation().boot);
    } else if let Some(contact) = cx.contacts.peers.get(name) {
        heard_boots.push(&contact.boot);
        // A new boot may have joined before it has echoed a heartbeat.
        heard_boots.extend(contact.other_boots.iter().filter(|(_, age)| **age < contact.age).map(|(boot, _)| boot));
    }
    let has_rebooted = heard_boots.into_iter().any(|boot| *boot != node.incarnation.boot && !node.has_boot_ended(boot));
    if has_rebooted || node.membership != Membership::Online { Some(&node.incarnation.boot) } else { None }
}

/// How long ago the primary's node was heard, if the primary may have accepted writes until then.
fn primary_silence(cx: &Context, resource: &ResourceId, record: &PrimaryRecord) -> Option<Duration> {
    let name = record.node.as_ref()?;
    let node = cx.state.nodes.get(name)?;
    let may_have_written = match cx.state.claim_on(resource, name) {
        Some(claim) => claim.role == Role::Promoted && claim.is_running(),
        None => node.membership == Membership::Fenced && !record.demoted,
    };
    if may_have_written { silence(cx, name, &node.incarnation.boot) } else { None }
}

/// How long ago this daemon heard a boot. None: never.
fn silence(cx: &Context, node: &NodeId, boot: &BootId) -> Option<Duration> {
    if node == cx.node() && *boot == cx.incarnation().boot {
        return Some(Duration::ZERO);
    }
    cx.contacts.age(node, boot)
}

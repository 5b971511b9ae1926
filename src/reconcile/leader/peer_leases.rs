//! The leader's side of leases. This module decides when a node with a watchdog must be off, and when any node must have
//! lost the addresses of its stateless services. The node's own side is in `fencing::lease` and `address_lifetimes`.
//!
//! The lease of a suspect node counts from when the voters last granted it (`last_grants`), but not from before the
//! leader applied its own `LeaderStart`. When it has expired, the leader proposes [`Command::WatchdogElapsed`] or
//! [`LeaseCommand::Expire`].
//!
//! Up to feature level 5 the leader renews the leases itself. It acknowledges a heartbeat only after a majority of the
//! voters has confirmed its leadership, in a confirmation round that began after the heartbeat had arrived. It never
//! acknowledges a suspect node. The lease counts from the start of the first round that acknowledged the last heartbeat.
//!
//! This is safe across elections. An older leader acknowledged a heartbeat only after a majority had confirmed that
//! leader. At least one voter of that majority later voted for the new leader. So the heartbeat was sent before the new
//! leader's `LeaderStart`.
//!
//! The shared disk of a pair renews a lease without the leader, for as long as the node has its vote. So that lease
//! counts only from when the leader is the only voter.

use super::last_grants::LastGrants;
use crate::Effect;
use crate::context::Context;
use crate::lease_grants::may_renew_lease;
use crate::output::Output;
use hafen_model::planted::{Planted, planted};
use hafen_model::{Incarnation, NodeId};
use hafen_state::{Command, LeaseCommand, Membership, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A voter that reaches all nodes has taken the lead after this many times the duration of a lease (`takeover`).
const OVERDUE_LEASE_COUNT: u32 = 2;

#[derive(Debug, Clone, Default)]
pub(super) struct PeerLeases {
    /// When this node's term as the leader began. None: it is not the leader, or its `LeaderStart` is not applied yet.
    term_start: Option<TermStart>,
    /// The newest acknowledged heartbeat of each node, with the time from which its lease counts.
    last_acknowledged_heartbeats: BTreeMap<NodeId, AcknowledgedHeartbeat>,
    last_grants: LastGrants,
    /// For each node that still sends heartbeats although its lease has expired: when this leader first noticed that.
    heard_after_expiry_since: BTreeMap<NodeId, Duration>,
    /// The silent nodes that must be proven off before the last plan can continue.
    nodes_awaiting_off_proof: BTreeSet<NodeId>,
    /// Whether the shared disk of a pair could renew the peer's lease in the previous step.
    could_disk_renew: bool,
    /// No access to the shared disk that began after this time has renewed a lease.
    disk_renewals_ended_at: Duration,
}

/// When this node applied its `LeaderStart`. No lease of another node is counted from an earlier time.
#[derive(Debug, Clone, Copy)]
struct TermStart {
    term: u64,
    applied_at: Duration,
}

#[derive(Debug, Clone)]
struct AcknowledgedHeartbeat {
    incarnation: Incarnation,
    seq: u64,
    /// When the leader began the round of leadership confirmation that first acknowledged this heartbeat. The heartbeat
    /// had arrived earlier.
    confirmation_round_started_at: Duration,
}

/// The period that the leader waits until the watchdog lease of a silent node has expired.
struct LeaseCountdown {
    started_at: Duration,
    expires_at: Duration,
}

impl PeerLeases {
    pub fn set_nodes_awaiting_off_proof(&mut self, nodes: BTreeSet<NodeId>) {
        self.nodes_awaiting_off_proof = nodes;
    }

    /// When the next lease expires that a service may wait for.
    pub fn next_expiry(&self, cx: &Context) -> Option<Duration> {
        let watchdogs = self.nodes_awaiting_off_proof.iter().filter_map(|name| self.lease_countdown(cx, name));
        let lease_countdowns =
            watchdogs.chain(cx.state.nodes.keys().filter_map(|name| self.stateless_countdown(cx, name)));
        lease_countdowns.map(|lease_countdown| lease_countdown.expires_at).filter(|at| *at > cx.now).min()
    }

    /// Acknowledges heartbeats, which renews the leases of their senders. The heartbeats had arrived before
    /// `confirmation_round_started_at`, and a majority has confirmed this leader since then.
    pub fn acknowledge_heartbeats(
        &mut self,
        cx: &Context,
        confirmation_round_started_at: Duration,
        mut heartbeats: BTreeMap<NodeId, (Incarnation, u64)>,
        out: &mut Output,
    ) {
        heartbeats.retain(|name, (incarnation, _)| {
            cx.state.nodes.get(name).is_some_and(|node| may_renew_lease(node, &incarnation.boot))
        });
        for (name, (incarnation, seq)) in &heartbeats {
            let last_ack = self.last_acknowledged_heartbeats.get(name);
            if last_ack.is_none_or(|last_ack| last_ack.incarnation != *incarnation || last_ack.seq < *seq) {
                let acknowledged_heartbeat = AcknowledgedHeartbeat {
                    incarnation: incarnation.clone(),
                    seq: *seq,
                    confirmation_round_started_at,
                };
                self.last_acknowledged_heartbeats.insert(name.clone(), acknowledged_heartbeat);
            }
        }
        out.emit(Effect::AcknowledgeHeartbeats { acks: heartbeats });
    }

    /// Records since when this node is the leader, and which nodes still send heartbeats although their lease has
    /// expired.
    pub fn update(&mut self, cx: &Context) {
        let term = cx.leadership.term;
        self.term_start.take_if(|start| !cx.leadership.is_self || start.term != term);
        if self.term_start.is_none() && cx.leadership.is_self && cx.has_started_leading() {
            self.term_start = Some(TermStart { term, applied_at: cx.now });
        }
        if self.term_start.is_none() {
            self.last_acknowledged_heartbeats.clear();
            self.nodes_awaiting_off_proof.clear();
        }
        self.last_grants.update(cx);
        let can_disk_renew = can_disk_renew_lease_of_peer(cx);
        if can_disk_renew || self.could_disk_renew {
            self.disk_renewals_ended_at = cx.now;
        }
        self.could_disk_renew = can_disk_renew;
        let previously_heard_since = std::mem::take(&mut self.heard_after_expiry_since);
        for (name, node) in &cx.state.nodes {
            if has_lease_expired(node) && cx.contacts.hears_boot(name, &node.incarnation.boot, cx.suspect_after()) {
                self.heard_after_expiry_since
                    .insert(name.clone(), previously_heard_since.get(name).copied().unwrap_or(cx.now));
            }
        }
    }

    /// Whether it is still normal that a node sends heartbeats although its lease has expired. A node that stopped all
    /// services in time stays up until it learns that it was proven off, and then resets itself. If that takes longer
    /// than a grace time, its watchdog does not work.
    pub fn is_watchdog_reset_still_expected(&self, cx: &Context, name: &NodeId, node: &NodeState) -> bool {
        let timing = cx.state.lease_timing();
        let reset_grace_period =
            timing.max_watchdog_pet_duration() + timing.timeout_in_whole_seconds() * 2 + timing.reset_latency;
        let heard_since = self.heard_after_expiry_since.get(name).copied().unwrap_or(cx.now);
        has_lease_expired(node) && cx.elapsed(heard_since) <= reset_grace_period
    }

    /// The commands for the suspect nodes whose lease and watchdog time have run out.
    pub fn watchdog_elapsed_commands(&self, cx: &Context) -> Vec<Command> {
        let mut commands = Vec::new();
        for name in &self.nodes_awaiting_off_proof {
            if name != cx.node()
                && let Some(lease_countdown) = self.lease_countdown(cx, name)
                && lease_countdown.expires_at <= cx.now
                && let Some(node) = cx.state.nodes.get(name)
                && let Some(suspicion) = &node.suspicion
            {
                commands.push(Command::WatchdogElapsed {
                    leader: cx.incarnation().clone(),
                    node: name.clone(),
                    boot: node.incarnation.boot.clone(),
                    suspicion: suspicion.number,
                    waited_ms: cx.elapsed(lease_countdown.started_at).as_millis() as u64,
                });
            }
        }
        commands
    }

    /// The period after which a suspect node's watchdog must have reset it. Returns `None` if the node is not suspect,
    /// or if no watchdog can prove it off.
    fn lease_countdown(&self, cx: &Context, name: &NodeId) -> Option<LeaseCountdown> {
        let node = cx.state.nodes.get(name)?;
        if node.membership != Membership::Suspect || node.fenced_boots.contains(&node.incarnation.boot) {
            return None;
        }
        self.countdown(cx, name, node, cx.state.watchdog_lease_expiry_wait(name).ok()?)
    }

    /// The commands for the suspect nodes whose stateless services may now start elsewhere.
    pub fn stateless_expiry_commands(&self, cx: &Context) -> Vec<Command> {
        let mut commands = Vec::new();
        for (name, node) in &cx.state.nodes {
            if let Some(countdown) = self.stateless_countdown(cx, name)
                && countdown.expires_at <= cx.now
                && let Some(suspicion) = &node.suspicion
            {
                commands.push(Command::Lease(LeaseCommand::Expire {
                    leader: cx.incarnation().clone(),
                    node: name.clone(),
                    boot: node.incarnation.boot.clone(),
                    suspicion: suspicion.number,
                    waited_ms: cx.elapsed(countdown.started_at).as_millis() as u64,
                }));
            }
        }
        commands
    }

    /// Whether this leader has missed a node for so long that no other voter will take the lead and reach it.
    pub fn is_takeover_overdue(&self, cx: &Context, name: &NodeId, node: &NodeState) -> bool {
        let Some(term_start) = self.term_start else { return false };
        let max_silence = cx.state.lease_ttl_of(name).saturating_mul(OVERDUE_LEASE_COUNT);
        cx.elapsed(term_start.applied_at.max(self.disk_renewals_ended_at)) >= max_silence
            && !cx.contacts.hears_boot(name, &node.incarnation.boot, max_silence)
    }

    /// A suspect leader does not wait for its own lease, because it clears the suspicion.
    fn stateless_countdown(&self, cx: &Context, name: &NodeId) -> Option<LeaseCountdown> {
        if name == cx.node() {
            return None;
        }
        self.countdown(cx, name, cx.state.nodes.get(name)?, cx.state.lease_expiry_wait(name)?)
    }

    fn countdown(&self, cx: &Context, name: &NodeId, node: &NodeState, ttl: Duration) -> Option<LeaseCountdown> {
        let mut started_at = self.term_start?.applied_at.max(self.disk_renewals_ended_at);
        if let Some(last_ack) = self.last_acknowledged_heartbeats.get(name)
            && last_ack.incarnation.boot == node.incarnation.boot
        {
            started_at = started_at.max(last_ack.confirmation_round_started_at);
        }
        if cx.lease_voters().is_some() {
            started_at = started_at.max(self.last_grants.renewed_until(name)?);
        }
        Some(LeaseCountdown { started_at, expires_at: started_at.saturating_add(ttl) })
    }
}

/// A peer that is online counts as a voter, because it may get its vote and lose it again between two steps.
fn can_disk_renew_lease_of_peer(cx: &Context) -> bool {
    let (Some(peer), Some(_)) = (cx.state.pair_peer(cx.node()), cx.state.pair_disk()) else { return false };
    (cx.leadership.voters.contains(peer) || cx.state.is_online(peer))
        && !planted(Planted::PairLeaseCountsBeforeSoleVoter)
}

/// Whether the current boot of a node was proven off by the end of its lease.
fn has_lease_expired(node: &NodeState) -> bool {
    node.lease_expired_boot.as_ref() == Some(&node.incarnation.boot)
}

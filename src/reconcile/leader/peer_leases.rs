//! The leases of other nodes: how the leader knows when a node that only its watchdog can fence has ended. The part of
//! that node is in `fencing::lease`.
//!
//! The leader acknowledges a heartbeat only after a round of the voters that began after the heartbeat had arrived. It
//! does not acknowledge suspect nodes. It counts from the later of two times: the first round that acknowledged the
//! last heartbeat of that boot, and the time when it applied its own `LeaderStart`. When the lease is over it proposes
//! [`Command::WatchdogElapsed`].
//!
//! This is safe: a majority confirmed every heartbeat that an older leader acknowledged, after the heartbeat had
//! arrived. Some voter of that majority voted for the new leader later. So the heartbeat was sent before the
//! `LeaderStart` of the new leader.

use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use hafen_model::{Incarnation, NodeId};
use hafen_state::{Command, Membership, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct PeerLeases {
    /// None: this node does not lead, or its `LeaderStart` is not applied yet.
    term_start: Option<TermStart>,
    /// The newest acknowledged heartbeat of each node, with the first round that acknowledged it.
    last_acks: BTreeMap<NodeId, AcknowledgedHeartbeat>,
    /// Boots that are still heard although their lease is over, and since when.
    lingering_since: BTreeMap<NodeId, Duration>,
    /// Silent nodes that something else waits for, by the last plan.
    awaited_nodes: BTreeSet<NodeId>,
}

/// When this node applied its `LeaderStart`. Leases are counted from then on.
#[derive(Debug, Clone, Copy)]
struct TermStart {
    term: u64,
    applied_at: Duration,
}

#[derive(Debug, Clone)]
struct AcknowledgedHeartbeat {
    incarnation: Incarnation,
    seq: u64,
    /// When that round began. The heartbeat had arrived before.
    round_started_at: Duration,
}

/// The time for which the leader waits until the lease of a silent node is over.
struct Countdown {
    started_at: Duration,
    expires_at: Duration,
}

impl PeerLeases {
    pub fn set_awaited_nodes(&mut self, nodes: BTreeSet<NodeId>) {
        self.awaited_nodes = nodes;
    }

    /// When the next lease that the plan waits for is over.
    pub fn next_expiry(&self, cx: &Context) -> Option<Duration> {
        let countdowns = self.awaited_nodes.iter().filter_map(|name| self.countdown(cx, name));
        countdowns.map(|countdown| countdown.expires_at).filter(|at| *at > cx.now).min()
    }

    /// Acknowledges the heartbeats that had arrived before a round in which a majority confirmed this leader.
    pub fn acknowledge(
        &mut self,
        cx: &Context,
        round_started_at: Duration,
        mut heartbeats: BTreeMap<NodeId, (Incarnation, u64)>,
        out: &mut Output,
    ) {
        heartbeats.retain(|name, (incarnation, _)| may_acknowledge(cx, name, incarnation));
        for (name, (incarnation, seq)) in &heartbeats {
            let last_ack = self.last_acks.get(name);
            if last_ack.is_none_or(|last_ack| last_ack.incarnation != *incarnation || last_ack.seq < *seq) {
                let ack = AcknowledgedHeartbeat { incarnation: incarnation.clone(), seq: *seq, round_started_at };
                self.last_acks.insert(name.clone(), ack);
            }
        }
        out.emit(Effect::AcknowledgeHeartbeats { acks: heartbeats });
    }

    /// Records since when this node leads, and which boots are heard although their lease is over.
    pub fn update(&mut self, cx: &Context) {
        let term = cx.leadership.term;
        self.term_start.take_if(|start| !cx.leadership.is_self || start.term != term);
        if self.term_start.is_none() && cx.leadership.is_self && cx.has_started_leading() {
            self.term_start = Some(TermStart { term, applied_at: cx.now });
        }
        if self.term_start.is_none() {
            self.last_acks.clear();
            self.awaited_nodes.clear();
        }
        let previous = std::mem::take(&mut self.lingering_since);
        for (name, node) in &cx.state.nodes {
            if has_lease_expired(node) && cx.contacts.hears_boot(name, &node.incarnation.boot, cx.suspect_after()) {
                self.lingering_since.insert(name.clone(), previous.get(name).copied().unwrap_or(cx.now));
            }
        }
    }

    /// Whether a boot may still be heard although its lease is over. It stopped everything in time, learns that it was
    /// proven off, and resets itself. If that takes longer than this grace time, its watchdog does not work.
    pub fn is_in_reset_grace(&self, cx: &Context, name: &NodeId, node: &NodeState) -> bool {
        let timing = cx.state.lease_timing();
        let grace = timing.max_pet_duration() + timing.timeout_in_whole_seconds() * 2 + timing.reset_latency;
        let since = self.lingering_since.get(name).copied().unwrap_or(cx.now);
        has_lease_expired(node) && cx.elapsed(since) <= grace
    }

    /// The commands for the suspect nodes whose lease and watchdog time have run out.
    pub fn watchdog_elapsed_commands(&self, cx: &Context) -> Vec<Command> {
        let mut commands = Vec::new();
        for name in &self.awaited_nodes {
            if name != cx.node()
                && let Some(countdown) = self.countdown(cx, name)
                && countdown.expires_at <= cx.now
                && let Some(node) = cx.state.nodes.get(name)
                && let Some(suspicion) = &node.suspicion
            {
                commands.push(Command::WatchdogElapsed {
                    leader: cx.incarnation().clone(),
                    node: name.clone(),
                    boot: node.incarnation.boot.clone(),
                    suspicion: suspicion.number,
                    waited_ms: cx.elapsed(countdown.started_at).as_millis() as u64,
                });
            }
        }
        commands
    }

    /// None: the node is not suspect, or time cannot prove it off.
    fn countdown(&self, cx: &Context, name: &NodeId) -> Option<Countdown> {
        let mut started_at = self.term_start?.applied_at;
        let node = cx.state.nodes.get(name)?;
        if node.membership != Membership::Suspect || node.fenced_boots.contains(&node.incarnation.boot) {
            return None;
        }
        if let Some(last_ack) = self.last_acks.get(name)
            && last_ack.incarnation.boot == node.incarnation.boot
        {
            started_at = started_at.max(last_ack.round_started_at);
        }
        Some(Countdown { started_at, expires_at: started_at + cx.state.lease_expiry_wait(name).ok()? })
    }
}

/// Whether the leader may acknowledge heartbeats of a node. It never does so for a suspect node, because that would
/// prolong the lease that it is counting down.
fn may_acknowledge(cx: &Context, name: &NodeId, incarnation: &Incarnation) -> bool {
    let Some(node) = cx.state.nodes.get(name) else { return false };
    let boot = &incarnation.boot;
    let is_member = matches!(node.membership, Membership::Online | Membership::Joining);
    is_member && node.incarnation.boot == *boot && !node.fenced_boots.contains(boot)
}

/// Whether the current boot of a node was proven off by the end of its lease.
fn has_lease_expired(node: &NodeState) -> bool {
    node.lease_expired_boot.as_ref() == Some(&node.incarnation.boot)
}

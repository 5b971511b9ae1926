//! Which nodes the leader suspects, which it clears, and which are heard after they were proven off.

use super::peer_leases::PeerLeases;
use crate::context::Context;
use crate::fencing::early_power_check::{SilentNodes, early_check_delay};
use crate::log_progress::LogProgressTracker;
use hafen_model::compat::SuspicionCause;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, NodeId};
use hafen_state::{Command, Membership, NodeState, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a daemon that announced its restart may be silent. That is longer than any start takes, and shorter than a
/// person would wait.
const RESTART_GRACE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default)]
pub(super) struct FailureDetector {
    proven_off: BTreeMap<NodeId, ProvenOffBoot>,
    /// Nodes that are heard but say that they hear too few voters, and since when.
    without_quorum_since: BTreeMap<NodeId, Duration>,
}

#[derive(Debug, Clone)]
struct ProvenOffBoot {
    boot: BootId,
    /// The number of a heartbeat sent after the proof. Only a boot that is still alive can echo it.
    nonce: u64,
}

/// What other parts of the node know about the peers.
pub(super) struct Observations<'a> {
    pub log_progress: &'a LogProgressTracker,
    pub silent_nodes: &'a SilentNodes,
    pub peer_leases: &'a PeerLeases,
    pub superseded_boots: &'a BTreeMap<NodeId, BootId>,
}

impl FailureDetector {
    /// Gives every boot that was just proven off the number of the next heartbeat as its nonce.
    pub fn assign_nonces(&mut self, state: &State, next_seq: u64) {
        let previous = std::mem::take(&mut self.proven_off);
        for (name, node) in &state.nodes {
            if node.membership != Membership::Fenced {
                continue;
            }
            let boot = node.incarnation.boot.clone();
            let nonce = match previous.get(name) {
                Some(known) if known.boot == boot => known.nonce,
                Some(_) | None => next_seq,
            };
            self.proven_off.insert(name.clone(), ProvenOffBoot { boot, nonce });
        }
    }

    /// Forgets which nodes say that they hear too few voters.
    pub fn forget_quorum_reports(&mut self) {
        self.without_quorum_since.clear();
    }

    /// The commands that change what the cluster believes about its nodes.
    pub fn commands(&mut self, cx: &Context, observations: &Observations<'_>) -> Vec<Command> {
        let mut commands = Vec::new();
        if cx.is_in_stall_grace() {
            self.forget_quorum_reports();
            return commands;
        }
        self.track_quorum_reports(cx);
        for (name, node) in &cx.state.nodes {
            // A boot that is over is not suspected.
            let is_own_earlier_boot = name == cx.node() && node.incarnation.boot != cx.incarnation().boot;
            if is_own_earlier_boot || observations.superseded_boots.contains_key(name) {
                continue;
            }
            let member = Member { cx, observations, name, node };
            commands.extend(match node.membership {
                Membership::Online | Membership::Joining => self.suspect_command(&member),
                Membership::Suspect => self.clear_command(&member),
                Membership::Fenced => self.contradiction_command(&member),
                Membership::Left => None,
            });
        }
        commands
    }

    fn suspect_command(&self, member: &Member<'_>) -> Option<Command> {
        let Member { cx, observations, name, .. } = *member;
        // Heartbeats alone are not enough: a node gets its orders over TCP, and sends its reports over TCP. But if the
        // leader itself does not follow the log, it cannot say that others do not.
        let reason = match observations.log_progress.fatal_lag(cx, name) {
            Some(lag) if observations.log_progress.follows_leader(cx, cx.node()) => lag.suspicion_reason(cx.now),
            Some(_) | None => self.suspicion_cause(member)?.to_string(),
        };
        Some(Command::Suspect {
            leader: cx.incarnation().clone(),
            node: name.clone(),
            boot: member.boot().clone(),
            reason,
        })
    }

    /// Why the heartbeats make a node suspect. None: they do not.
    fn suspicion_cause(&self, member: &Member<'_>) -> Option<SuspicionCause> {
        let allowed_silence = member.allowed_silence();
        let lacks_quorum = self.lacks_quorum(member);
        let is_off = member.reads_off() && member.is_missed_by_majority(early_check_delay(member.cx));
        let is_lost = member.is_silent() && member.is_missed_by_majority(allowed_silence);
        if !lacks_quorum && !is_off && !is_lost {
            return None;
        }
        Some(match member.silence() {
            None => SuspicionCause::NeverHeard,
            Some(_) if lacks_quorum => SuspicionCause::HearsTooFewVoters { duration: allowed_silence },
            Some(silence) if is_off => SuspicionCause::PowerReadsOff { silence },
            Some(silence) => SuspicionCause::NotHeard { silence },
        })
    }

    /// If a node says that it hears too few voters, that is enough to suspect it: it has lost the quorum, and stops
    /// services that others could run. But its first report after an interruption of the network is about the past. So
    /// it must say so for some time.
    fn lacks_quorum(&self, member: &Member<'_>) -> bool {
        let Some(since) = self.without_quorum_since.get(member.name) else { return false };
        let allowed_silence = member.allowed_silence();
        member.time_since_join() > allowed_silence && member.cx.elapsed(*since) >= allowed_silence / 2
    }

    /// Clears the suspicion of a node that is heard again, unless its fencing is requested or has begun.
    fn clear_command(&self, member: &Member<'_>) -> Option<Command> {
        let Member { cx, observations, name, node } = *member;
        let suspicion = node.suspicion.as_ref()?;
        let is_back = member.silence().is_some_and(|silence| silence <= member.allowed_silence())
            && !member.reads_off()
            && !self.without_quorum_since.contains_key(name)
            && observations.log_progress.fatal_lag(cx, name).is_none();
        if !is_back || node.fenced_boots.contains(member.boot()) {
            return None;
        }
        if cx.state.fence_request_reason(name).is_some() && cx.state.may_be_proven_off(name) {
            return None;
        }
        if cx.state.open_attempt(name).is_some() && !planted(Planted::ClearedInFence) {
            return None;
        }
        Some(Command::Clear {
            leader: cx.incarnation().clone(),
            node: name.clone(),
            boot: member.boot().clone(),
            number: suspicion.number,
        })
    }

    /// Reports a boot that is alive although it was proven off.
    fn contradiction_command(&self, member: &Member<'_>) -> Option<Command> {
        let Member { cx, observations, name, node } = *member;
        let ProvenOffBoot { boot, nonce } = self.proven_off.get(name)?;
        let is_alive = boot == member.boot() && cx.contacts.has_echoed(name, boot, *nonce);
        if !is_alive || observations.peer_leases.is_in_reset_grace(cx, name, node) {
            return None;
        }
        Some(Command::Contradiction { leader: cx.incarnation().clone(), node: name.clone(), boot: boot.clone() })
    }

    /// Records which nodes are heard but say that they hear too few voters.
    fn track_quorum_reports(&mut self, cx: &Context) {
        let within = cx.suspect_after();
        let voters = &cx.leadership.voters;
        // A voter that has just started does not count as missed, because the others know only its earlier boot.
        let established_voters: Vec<&NodeId> = voters.iter().filter(|voter| uptime(cx, voter) >= within).collect();
        let previous = std::mem::take(&mut self.without_quorum_since);
        for (name, node) in &cx.state.nodes {
            let missed_count =
                cx.contacts.count_missed_voters(name, &node.incarnation.boot, &established_voters, within);
            if !cx.contacts.hears(name, within) || missed_count * 2 < voters.len().max(1) {
                continue;
            }
            // The report of a node is ignored if no quorum would be left without that node.
            let other_heard_voters = voters.iter().filter(|voter| *voter != name && cx.hears(voter)).count();
            if cx.is_majority(other_heard_voters) {
                self.without_quorum_since.insert(name.clone(), previous.get(name).copied().unwrap_or(cx.now));
            }
        }
    }
}

/// How long ago the daemon of a node started, as far as this node knows.
fn uptime(cx: &Context, name: &NodeId) -> Duration {
    if name == cx.node() { cx.elapsed(cx.started_at) } else { cx.joins.time_since_join(name, cx.now) }
}

/// One node of the state, with all that is known about it.
struct Member<'a> {
    cx: &'a Context,
    observations: &'a Observations<'a>,
    name: &'a NodeId,
    node: &'a NodeState,
}

impl Member<'_> {
    fn boot(&self) -> &BootId {
        &self.node.incarnation.boot
    }

    /// How long this boot has not been heard. None: this daemon has never heard it.
    fn silence(&self) -> Option<Duration> {
        // A leader always hears itself. It may have been elected while it was suspect, and no other node could clear
        // it.
        if self.name == self.cx.node() {
            return Some(Duration::ZERO);
        }
        self.cx.contacts.age(self.name, self.boot())
    }

    fn allowed_silence(&self) -> Duration {
        let suspect_after = self.cx.suspect_after();
        if self.node.restarting { suspect_after.max(RESTART_GRACE) } else { suspect_after }
    }

    fn time_since_join(&self) -> Duration {
        self.cx.joins.time_since_join(self.name, self.cx.now)
    }

    fn reads_off(&self) -> bool {
        self.observations.silent_nodes.reads_off(self.name, self.node)
    }

    /// Whether the leader has had no sign of life from this boot for too long. A join is such a sign.
    fn is_silent(&self) -> bool {
        let allowed_silence = self.allowed_silence();
        if self.time_since_join() <= allowed_silence {
            return false;
        }
        match self.silence() {
            Some(silence) => silence > allowed_silence,
            // This daemon may not have listened for long enough to hear the boot.
            None => {
                self.cx.elapsed(self.cx.started_at) > self.cx.join_grace() || self.was_lost_by_others(allowed_silence)
            }
        }
    }

    /// Whether another node has heard this boot and has lost it since. Then the boot was alive while the cluster was
    /// running.
    fn was_lost_by_others(&self, within: Duration) -> bool {
        for contact in self.cx.contacts.peers.values() {
            if contact.age <= within
                && let Some((heard_boot, age)) = contact.reports.get(self.name)
                && heard_boot.as_ref() == Some(self.boot())
                && *age > within
            {
                return true;
            }
        }
        false
    }

    /// Whether more than half of the voters have not heard this boot within the given time. The leader counts as one
    /// of them.
    fn is_missed_by_majority(&self, within: Duration) -> bool {
        let Self { cx, name, .. } = *self;
        let mut miss_count = 0;
        for voter in cx.leadership.voters.iter().filter(|voter| *voter != name) {
            if voter == cx.node() || cx.contacts.reports_hearing(voter, name, self.boot(), within) == Some(false) {
                miss_count += 1;
            }
        }
        cx.is_majority(miss_count) || planted(Planted::SuspectedByOne)
    }
}

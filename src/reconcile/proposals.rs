//! The commands that this node proposes to the log: which are queued, which are under way, and which must wait.
//!
//! Every command has a [`ProposalTag`]. Only one command with the same tag is under way at a time, so a module may
//! request the same command again and again without creating duplicates.

use crate::context::Context;
use crate::{Effect, ProposalId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, AttemptId, DeviceId, Epoch, FileSetId, LogIndex, ResourceId};
use hafen_state::port::Applied;
use hafen_state::{ClaimKey, Command, Refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of commands in one log entry. This is enough for the probe reports of a hundred resources, and
/// well below the size limit of an entry.
const MAX_COMMANDS_PER_ENTRY: usize = 128;
/// The pause before a failed proposal is made again.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The pause before a refused command is proposed again, if it is still wanted. Other commands do not wait for it.
const MIN_REFUSAL_BACKOFF: Duration = Duration::from_millis(50);
/// The longest pause before a refused command is proposed again. The pause doubles with each refusal, because each try
/// costs a log entry.
const MAX_REFUSAL_BACKOFF: Duration = Duration::from_secs(5);
/// The maximum number of proposed log entries that wait for their commit. Further commands are batched into the next
/// entry, so that they share one fsync.
const MAX_ENTRIES_IN_FLIGHT: usize = 4;
/// Every node plans again after each entry, at a cost that grows with the number of services. So a node that runs many
/// steps at once collects their commands for a time that grows too, and the number of entries stays about the same.
const BATCH_TIME_PER_RESOURCE: Duration = Duration::from_millis(3);
const MAX_BATCH_TIME: Duration = Duration::from_secs(5);
/// With fewer ready steps, no command waits.
const MIN_READY_STEPS_FOR_BATCHES: usize = 32;

/// What a proposed command is about. Only one command with the same tag is pending at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProposalTag {
    Join,
    Leave,
    Restart,
    Shutdown,
    /// The result of the check of a fencing device.
    DeviceCheck(DeviceId),
    /// The report about this node's watchdog.
    Watchdog,
    /// The report about the lease of this node's stateless services.
    Lease,
    /// The number of this node's win of the shared disk.
    DiskWin,
    FencingLatency,
    Observations,
    CheckReport,
    /// An operation under a claim.
    Op(ClaimKey),
    Probe(ResourceId),
    FileReport(FileSetId),
    /// The result of a replica's `promoteIf` command, or of a primary's `sync`.
    InSync(ResourceId),
    Position(ResourceId),
    FenceAttempt(AttemptId),
    /// The announcement of an operation on a clone with `notify: true`.
    Announce(ResourceId, ActionKind),
    /// The withdrawal of such an announcement for one replica.
    Withdraw(Epoch, ClaimKey),
    /// Any command that only the leader may propose.
    Leader,
}

impl ProposalTag {
    /// The claim that the command is about.
    pub fn claim_key(&self) -> Option<&ClaimKey> {
        match self {
            Self::Op(key) | Self::Withdraw(_, key) => Some(key),
            Self::Join
            | Self::Leave
            | Self::Restart
            | Self::Shutdown
            | Self::Probe(_)
            | Self::FenceAttempt(_)
            | Self::DeviceCheck(_)
            | Self::Watchdog
            | Self::DiskWin
            | Self::FencingLatency
            | Self::Lease
            | Self::Observations
            | Self::CheckReport
            | Self::FileReport(_)
            | Self::InSync(_)
            | Self::Position(_)
            | Self::Announce(..)
            | Self::Leader => None,
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Proposals {
    /// The monotonic time of the current call of `Node::step`.
    now: Duration,
    queued_commands: Vec<(Command, ProposalTag)>,
    in_flight: BTreeMap<ProposalId, Vec<ProposalTag>>,
    /// The tags of the queued commands and of those in flight, except `Leader`, which several commands may have.
    pending_tags: BTreeSet<ProposalTag>,
    proposal_count: u64,
    /// Until when the commands about steps are collected for the next entry.
    batch_ends_at: Option<Duration>,
    /// The results of committed proposals whose log entries this node has not applied yet. Each result is handled once
    /// its entry is applied.
    unapplied_proposal_results: BTreeMap<ProposalId, Applied>,
    /// When commands may be proposed again after a proposal has failed.
    retry_at: Option<Duration>,
    /// Like `retry_at`, for commands that only the leader proposes.
    leader_retry_at: Option<Duration>,
    /// When each refused command may be proposed again.
    backoff_until: BTreeMap<ProposalTag, Duration>,
    /// The latest backoff for each tag whose command was refused. It is removed when a command with that tag is
    /// accepted.
    refusal_backoffs: BTreeMap<ProposalTag, Duration>,
    /// For each claim: why the log last refused a command about it. Removed when a command about the claim is accepted.
    last_refusals: BTreeMap<ClaimKey, Refusal>,
}

impl Proposals {
    pub fn advance_time(&mut self, now: Duration) {
        self.now = now;
    }

    /// Removes the retry delays and backoffs that have expired.
    pub fn expire_delays(&mut self) {
        self.retry_at.take_if(|at| *at <= self.now);
        self.batch_ends_at.take_if(|at| *at <= self.now);
        self.leader_retry_at.take_if(|at| *at <= self.now);
        self.backoff_until.retain(|_, until| *until > self.now);
    }

    /// When the next retry delay or backoff expires.
    pub fn next_due(&self) -> Option<Duration> {
        let first_backoff_end = self.backoff_until.values().min().copied();
        [self.retry_at, self.leader_retry_at, first_backoff_end, self.batch_ends_at].into_iter().flatten().min()
    }

    /// Queues a command, unless a command with the same tag is pending or the tag is in backoff. Returns whether it was
    /// queued.
    pub fn propose_unless_pending(&mut self, tag: ProposalTag, command: Command) -> bool {
        if self.is_backing_off(&tag) || self.is_pending(&tag) {
            return false;
        }
        self.pending_tags.insert(tag.clone());
        self.queued_commands.push((command, tag));
        true
    }

    /// Queues a command of the leader. Several of them may go into one entry, so the caller checks
    /// [`Self::may_propose_as_leader`] only once for all of them.
    pub fn propose_as_leader(&mut self, command: Command) {
        self.queued_commands.push((command, ProposalTag::Leader));
    }

    pub fn may_propose_as_leader(&self) -> bool {
        !self.is_pending(&ProposalTag::Leader) && !self.is_backing_off(&ProposalTag::Leader)
    }

    /// Whether a command about this claim is queued or under way.
    pub fn has_pending_claim_command(&self, key: &ClaimKey) -> bool {
        self.is_pending(&ProposalTag::Op(key.clone()))
    }

    /// Whether a command about this claim must wait because an earlier one failed or was refused.
    pub fn is_claim_command_in_backoff(&self, key: &ClaimKey) -> bool {
        self.is_backing_off(&ProposalTag::Op(key.clone()))
    }

    /// Whether an entry with probe reports of this node is under way.
    pub fn has_probe_reports_in_flight(&self) -> bool {
        self.in_flight.values().flatten().any(|tag| matches!(tag, ProposalTag::Probe(_)))
    }

    /// The claims about which the log keeps refusing commands, so that their backoff has reached its maximum.
    pub fn persistent_refusals(&self) -> impl Iterator<Item = (&ClaimKey, &Refusal)> {
        self.last_refusals
            .iter()
            .filter(|&(key, _)| self.refusal_backoffs.get(&ProposalTag::Op(key.clone())) == Some(&MAX_REFUSAL_BACKOFF))
    }

    /// Batches the queued commands into log entries. Commands that only the leader may propose get separate entries,
    /// which are valid only in the current Raft term.
    pub fn flush(&mut self, cx: &Context, are_steps_running: bool) -> Vec<Effect> {
        let (leader_commands, node_commands): (Vec<_>, Vec<_>) =
            self.queued_commands.drain(..).partition(|(_, tag)| *tag == ProposalTag::Leader);
        let node_entry_count = self.in_flight.values().filter(|tags| !tags.contains(&ProposalTag::Leader)).count();
        let mut effects = Vec::new();
        let is_collecting = self.batch_ends_at.is_some()
            && are_steps_running
            && node_commands
                .iter()
                .all(|(_, tag)| matches!(tag, ProposalTag::Op(_) | ProposalTag::Probe(_) | ProposalTag::FileReport(_)));
        if is_collecting || node_entry_count >= MAX_ENTRIES_IN_FLIGHT {
            self.queued_commands = node_commands;
        } else if !node_commands.is_empty() {
            if self.batch_ends_at.is_none() && cx.graph.ready(cx.node()).count() >= MIN_READY_STEPS_FOR_BATCHES {
                let resource_count = cx.state.current_definitions.len() as u32;
                self.batch_ends_at = Some(self.now + MAX_BATCH_TIME.min(BATCH_TIME_PER_RESOURCE * resource_count));
            }
            for entry in node_commands.chunks(MAX_COMMANDS_PER_ENTRY) {
                effects.push(self.start_proposal(entry, None));
            }
        }
        for entry in leader_commands.chunks(MAX_COMMANDS_PER_ENTRY) {
            effects.push(self.start_proposal(entry, Some(cx.leadership.term)));
        }
        effects
    }

    /// Stores the result of a committed proposal until this node has applied the proposal's log entry.
    pub fn defer_result_until_applied(&mut self, id: ProposalId, applied: Applied) {
        if self.in_flight.contains_key(&id) {
            self.unapplied_proposal_results.insert(id, applied);
        }
    }

    /// Removes and returns the stored results of proposals whose log entries are applied now.
    pub fn take_applied_results(&mut self, applied_index: LogIndex) -> BTreeMap<ProposalId, Applied> {
        let unapplied_results = std::mem::take(&mut self.unapplied_proposal_results);
        let (applied, still_unapplied_results) =
            unapplied_results.into_iter().partition(|(_, answer)| answer.index <= applied_index);
        self.unapplied_proposal_results = still_unapplied_results;
        applied
    }

    /// Removes a proposal from those in flight, and returns the tags of its commands. Returns `None` if it was not in
    /// flight.
    pub fn finish(&mut self, id: ProposalId) -> Option<Vec<ProposalTag>> {
        let tags = self.in_flight.remove(&id)?;
        for tag in &tags {
            self.pending_tags.remove(tag);
        }
        Some(tags)
    }

    pub fn record_accepted(&mut self, tag: &ProposalTag) {
        self.refusal_backoffs.remove(tag);
        if let Some(key) = tag.claim_key() {
            self.last_refusals.remove(key);
        }
    }

    /// Delays the next command with this tag.
    pub fn record_refused(&mut self, tag: &ProposalTag, refusal: Refusal) {
        let backoff = if planted(Planted::RefusedProposalRepeatsForever) {
            Duration::ZERO
        } else if let Some(previous) = self.refusal_backoffs.get(tag) {
            (*previous * 2).min(MAX_REFUSAL_BACKOFF)
        } else {
            MIN_REFUSAL_BACKOFF
        };
        self.refusal_backoffs.insert(tag.clone(), backoff);
        self.backoff_until.insert(tag.clone(), self.now + backoff);
        if let Some(key) = tag.claim_key() {
            self.last_refusals.insert(key.clone(), refusal);
        }
    }

    /// Starts the retry delay after a proposal with these tags has failed. The leader's commands and this node's other
    /// commands have separate delays.
    pub fn record_failed(&mut self, tags: &[ProposalTag]) {
        let retry_at = Some(self.now + RETRY_DELAY);
        if tags.contains(&ProposalTag::Leader) {
            self.leader_retry_at = retry_at;
        } else {
            self.retry_at = retry_at;
        }
    }

    fn is_pending(&self, tag: &ProposalTag) -> bool {
        if *tag != ProposalTag::Leader {
            return self.pending_tags.contains(tag);
        }
        self.in_flight.values().any(|tags| tags.contains(tag))
            || self.queued_commands.iter().any(|(_, queued)| queued == tag)
    }

    fn is_backing_off(&self, tag: &ProposalTag) -> bool {
        let retry_at = if *tag == ProposalTag::Leader { self.leader_retry_at } else { self.retry_at };
        retry_at.is_some_and(|at| at > self.now) || self.backoff_until.contains_key(tag)
    }

    fn start_proposal(&mut self, entry: &[(Command, ProposalTag)], term: Option<u64>) -> Effect {
        self.proposal_count += 1;
        let id = ProposalId(self.proposal_count);
        let (commands, tags) = entry.iter().cloned().unzip();
        self.in_flight.insert(id, tags);
        Effect::Propose { id, commands, term }
    }
}

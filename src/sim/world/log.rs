//! The replicated log of the simulated world.
//!
//! It has the guarantees of Raft, and the problems that users of Raft must handle. Entries have one order, and are
//! committed once a majority has them on disk. Each term has one leader. An entry that only a few nodes have stored may
//! get lost, or may be committed much later with the next leader. Answers may never arrive. This is not Raft: it
//! simulates the result of elections, but not their messages.
//!
//! Invariant, checked in `check::log::committed_entries`: committed entries are never lost, whoever leads next.

use super::{Sim, SimEvent, TraceLevel};
use hafen_model::LogIndex;
use hafen_model::compat;
use hafen_model::planted::{Planted, planted};
use hafen_reconcile::{NodeEvent, ProposalId};
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::voters::AppliedVoters;
use hafen_state::{Command, Entry, Event, EventKind, State};
use std::borrow::Cow;
use std::sync::Arc;

/// The daemon that waits for the outcome of an entry.
#[derive(Debug, Clone)]
pub struct Proposer {
    pub host: usize,
    pub daemon_id: u64,
    pub id: ProposalId,
}

#[derive(Debug, Clone)]
pub struct LogEntryRecord {
    pub entry: Arc<Entry>,
    /// The simulated time at which a leader appended the entry. A later leader may commit it much later.
    pub written_at_ms: u64,
    /// The daemon to notify when the entry is committed. `None` if no daemon waits for the outcome, or if the reply
    /// gets lost.
    pub proposer: Option<Proposer>,
}

/// An entry that changes the voters. Only pairs have such entries; in other clusters the voters change in one moment.
#[derive(Debug, Clone)]
pub struct VoterChange {
    /// The length of the log up to and including the entry.
    pub log_len: usize,
    /// The sets of voters, each with one bit per host. A joint membership has two.
    pub masks: Vec<u64>,
}

/// The log with all entries that a leader has written.
#[derive(Debug, Clone, Default)]
pub struct SimLog {
    pub entries: Vec<LogEntryRecord>,
    pub voter_changes: Vec<VoterChange>,
    /// The number of committed entries.
    pub committed_len: usize,
    /// The number of entries that each host has acknowledged.
    pub acked_len: Vec<usize>,
    /// The number of log entries that each host has synced to disk. It is at least the number that the host has
    /// acknowledged, unless its disk was replaced by an older copy.
    pub synced_len: Vec<usize>,
    /// For each host, whether its disk has lost entries that it had acknowledged. Such a host does not vote until it
    /// has caught up.
    pub has_rolled_back_disk: Vec<bool>,
    pub leader: Option<usize>,
    pub term: u64,
    pub next_election_at_ms: u64,
    pub known_leader_by_host: Vec<Option<KnownLeader>>,
}

/// Which host is the leader, as far as one host knows.
#[derive(Debug, Clone, Copy)]
pub struct KnownLeader {
    leader: usize,
    term: u64,
    last_contact_at_ms: u64,
}

/// Whether an event is important enough to appear in the output of a script.
fn is_shown_in_script_trace(event: &Event) -> bool {
    match event.kind {
        EventKind::Started
        | EventKind::Stopped
        | EventKind::Promoted
        | EventKind::Demoted
        | EventKind::Failed
        | EventKind::Found
        | EventKind::Joined
        | EventKind::Left
        | EventKind::Suspected
        | EventKind::Cleared
        | EventKind::FenceStarted
        | EventKind::FenceSucceeded
        | EventKind::FenceFailed
        | EventKind::Evidence
        | EventKind::Alarm
        | EventKind::Reloaded
        | EventKind::Override => true,
        // Omit the event about a newly pushed target, because the output already shows the push.
        EventKind::Target => compat::revision_of_new_target_event(&event.text).is_none(),
        EventKind::Assigned
        | EventKind::Claimed
        | EventKind::Cleanup
        | EventKind::Leader
        | EventKind::FenceCheck
        | EventKind::Announced
        | EventKind::Files
        | EventKind::InSync
        | EventKind::Disk
        | EventKind::Console
        | EventKind::Job
        | EventKind::Report
        | EventKind::Other => false,
    }
}

/// The time without contact after which a host considers its leader gone, in ms.
pub(super) const LEADER_TIMEOUT_MS: u64 = 1_000;
/// After this time, the others no longer wait for a host whose write does not end.
const HUNG_DISK_TIMEOUT_MS: u64 = 10_000;

pub(crate) fn lost_proposal_reply_error() -> ProposeError {
    ProposeError::Unknown("the answer was lost".into())
}

impl SimLog {
    pub fn new(host_count: usize) -> Self {
        Self {
            acked_len: vec![0; host_count],
            synced_len: vec![0; host_count],
            has_rolled_back_disk: vec![false; host_count],
            known_leader_by_host: vec![None; host_count],
            ..Self::default()
        }
    }

    pub fn has_all_committed_entries(&self, host: usize) -> bool {
        self.synced_len[host] >= self.committed_len && !self.has_rolled_back_disk[host]
    }
}

impl Sim {
    /// Whether a host can exchange messages with a majority of the voters.
    pub fn has_majority(&self, host: usize) -> bool {
        self.is_log_participant(host) && self.is_quorum_for(host, |voter| self.can_exchange_raft_messages(host, voter))
    }

    /// Whether a host exchanges heartbeats with a majority of the voters. A new boot counts once it has joined.
    pub fn is_heard_by_majority(&self, host: usize) -> bool {
        self.is_quorum_for(host, |voter| {
            self.is_daemon_responsive(voter)
                && self.has_boot_joined(voter)
                && self.heartbeats_reach(host, voter)
                && self.heartbeats_reach(voter, host)
        })
    }

    /// The sets of voters according to a log of this length.
    pub fn voter_masks(&self, log_len: usize) -> Cow<'_, [u64]> {
        match self.log.voter_changes.iter().rfind(|change| change.log_len <= log_len) {
            Some(change) => Cow::Borrowed(&change.masks),
            None => Cow::Owned(vec![self.host_mask(|host| self.hosts[host].is_voter)]),
        }
    }

    /// The voters of the state with this index.
    pub fn applied_voters(&self, state_index: usize) -> AppliedVoters {
        let sets =
            self.voter_masks(state_index).iter().map(|mask| self.names_in(*mask).into_iter().collect()).collect();
        let last_change = self.log.voter_changes.iter().rfind(|change| change.log_len <= state_index);
        AppliedVoters { sets, changed_at: LogIndex(last_change.map_or(0, |change| change.log_len as u64)) }
    }

    /// The event that tells a daemon the voters of its state. None if it knows them.
    pub fn voters_event(&mut self, host: usize) -> Option<NodeEvent> {
        let daemon = self.hosts[host].daemon.as_ref()?;
        let masks = self.voter_masks(daemon.state_index);
        if *masks == *daemon.voter_masks {
            return None;
        }
        let masks = masks.into_owned();
        let voters = self.applied_voters(daemon.state_index);
        self.hosts[host].daemon.as_mut()?.voter_masks = masks;
        Some(NodeEvent::Voters(voters))
    }

    /// The sets of voters according to the newest membership that a host has, committed or not.
    fn voter_masks_of(&self, host: usize) -> Cow<'_, [u64]> {
        self.voter_masks(self.log_len_of(host))
    }

    /// That host may count by a change of the voters that `host` does not have yet, and does not vote for `host`.
    pub fn host_with_longest_log_near(&self, host: usize) -> usize {
        let mut longest = host;
        for other in (0..self.hosts.len()).filter(|other| self.can_exchange_raft_messages(host, *other)) {
            if self.log_len_of(other) > self.log_len_of(longest) {
                longest = other;
            }
        }
        longest
    }

    fn log_len_of(&self, host: usize) -> usize {
        if self.log.leader == Some(host) { self.log.entries.len() } else { self.log.synced_len[host] }
    }

    pub fn all_voters_mask_of(&self, host: usize) -> u64 {
        self.voter_masks_of(host).iter().fold(0, |all, mask| all | mask)
    }

    /// Whether the selected hosts are a majority of each set of voters that `host` knows.
    pub fn is_quorum_for(&self, host: usize, is_selected: impl Fn(usize) -> bool) -> bool {
        let selected_mask = self.host_mask(is_selected);
        self.voter_masks_of(host).iter().all(|mask| (mask & selected_mask).count_ones() > mask.count_ones() / 2)
    }

    /// Whether `other` takes part in the log, and requests pass between it and `host` in both directions.
    pub fn can_exchange_raft_messages(&self, host: usize, other: usize) -> bool {
        self.is_log_participant(other) && self.can_reach(host, other) && self.can_reach(other, host)
    }

    /// Whether there is a leader whose requests reach this host.
    pub(super) fn is_reached_by_leader(&self, host: usize) -> bool {
        self.log.leader.is_some_and(|leader| self.can_reach(leader, host)) && !self.is_log_paused(host)
    }

    /// An open connection may deliver a request whose answer is lost. A new boot has none, and cannot open one without
    /// answers.
    fn can_send_request(&self, host: usize, other: usize) -> bool {
        self.can_reach(host, other) && (self.has_boot_joined(host) || self.can_reach(other, host))
    }

    pub fn has_boot_joined(&self, host: usize) -> bool {
        let node = self.newest_state().nodes.get(&self.hosts[host].name);
        node.is_some_and(|node| node.incarnation.boot == self.boot_id(host))
    }

    /// Sends a daemon's proposal to the leader. The proposal and its answer may be delayed or get lost.
    pub fn propose(&mut self, host: usize, daemon_id: u64, id: ProposalId, commands: Vec<Command>, term: Option<u64>) {
        let receiving_host = self.log.known_leader_by_host[host].map(|known_leader| known_leader.leader);
        let reachable_leader = receiving_host.filter(|receiving_host| {
            self.can_send_request(host, *receiving_host) && self.is_log_participant(*receiving_host)
        });
        let delay_ms = self.message_delay_ms(host, receiving_host.unwrap_or(host));
        let Some(receiving_host) = reachable_leader else {
            let result = Err(if self.rng.one_in(2) { ProposeError::NoLeader } else { lost_proposal_reply_error() });
            let delay_ms = if self.rng.one_in(3) { 1_000 } else { delay_ms };
            return self.enqueue(delay_ms, SimEvent::ProposalAnswered { host, daemon_id, id, result });
        };
        let is_answer_lost = self.drops_message(host, receiving_host) || self.proposal_replies_to_lose > 0;
        if !is_answer_lost {
            let proposer = Some(Proposer { host, daemon_id, id });
            return self.enqueue(delay_ms, SimEvent::ProposalArrives { receiving_host, commands, term, proposer });
        }
        // The proposer never learns the outcome. The proposal may still be appended to the log, possibly late or twice.
        if self.proposal_replies_to_lose > 0 {
            self.proposal_replies_to_lose -= 1;
            self.last_reply_lost_at_ms = self.now_ms;
        }
        self.enqueue(
            1_000,
            SimEvent::ProposalAnswered { host, daemon_id, id, result: Err(lost_proposal_reply_error()) },
        );
        for _ in 0..self.rng.range(0, if term.is_none() { 3 } else { 2 }) {
            let delay_ms = self.rng.range(1, 3_000);
            let commands = commands.clone();
            self.enqueue(delay_ms, SimEvent::ProposalArrives { receiving_host, commands, term, proposer: None });
        }
    }

    /// Handles the arrival of a proposal at `receiving_host`, which the sender believed to be the leader.
    pub fn receive_proposal(
        &mut self,
        receiving_host: usize,
        commands: Vec<Command>,
        term: Option<u64>,
        proposer: Option<Proposer>,
    ) {
        let is_leader = self.log.leader == Some(receiving_host) && self.is_log_participant(receiving_host);
        let is_right_term = term.is_none_or(|term| term == self.log.term || planted(Planted::OtherTermAccepted));
        if !is_leader || !is_right_term {
            if let Some(Proposer { host, daemon_id, id }) = proposer {
                let result = Err(if is_leader { ProposeError::NoLeader } else { lost_proposal_reply_error() });
                self.enqueue(500, SimEvent::ProposalAnswered { host, daemon_id, id, result });
            }
            return;
        }
        let entry = Arc::new(Entry { at_ms: self.wall_clock_ms(receiving_host), commands });
        self.log.entries.push(LogEntryRecord { entry, written_at_ms: self.now_ms, proposer });
        self.replicate(receiving_host);
    }

    /// The leader sends its entries to all hosts that it reaches, including itself.
    pub fn replicate(&mut self, leader: usize) {
        let entry_count = self.log.entries.len();
        let term = self.log.term;
        for host in 0..self.hosts.len() {
            if self.log.acked_len[host] < entry_count && self.can_reach(leader, host) && self.is_log_participant(host) {
                let stall_ms = self.hosts[host].disk_stalled_until_ms.saturating_sub(self.now_ms);
                let travel_ms = if host == leader { 0 } else { self.message_delay_ms(leader, host) };
                let write_ms = self.rng.range(1, 6) + stall_ms + self.extra_write_ms;
                if self.drops_message(leader, host) && self.rng.one_in(2) {
                    continue;
                }
                if planted(Planted::AcknowledgedBeforeSync) {
                    self.enqueue(travel_ms, SimEvent::EntriesStored { host, entry_count, term, is_synced: false });
                    self.enqueue(
                        travel_ms + write_ms + 200,
                        SimEvent::EntriesStored { host, entry_count, term, is_synced: true },
                    );
                } else {
                    self.enqueue(
                        travel_ms + write_ms,
                        SimEvent::EntriesStored { host, entry_count, term, is_synced: true },
                    );
                }
            }
        }
    }

    /// Records that a host has acknowledged the first `entry_count` log entries. `is_synced` says whether it has also
    /// synced them to disk.
    pub fn acknowledge_entries(&mut self, host: usize, entry_count: usize, term: u64, is_synced: bool) {
        if !self.hosts[host].is_up
            || self.is_log_paused(host)
            || term != self.log.term
            || entry_count > self.log.entries.len()
        {
            return;
        }
        let log = &mut self.log;
        log.acked_len[host] = log.acked_len[host].max(entry_count);
        if is_synced {
            log.synced_len[host] = log.synced_len[host].max(entry_count);
        }
        // A host with an outdated disk may vote again once it has caught up. An excluded host may not: it may have sent
        // this acknowledgement before it was restored from a snapshot.
        if log.has_rolled_back_disk[host]
            && log.acked_len[host] >= log.committed_len
            && self.hosts[host].exclusion.is_none()
        {
            log.has_rolled_back_disk[host] = false;
        }
        self.advance_commit_index();
    }

    /// Commits the entries that a majority has stored.
    fn advance_commit_index(&mut self) {
        let Some(leader) = self.log.leader.filter(|leader| self.is_log_participant(*leader)) else { return };
        let lengths = self.voter_masks_of(leader).iter().map(|mask| self.len_acked_by_majority(leader, *mask)).min();
        let entry_count = lengths.unwrap_or(0);
        while self.log.committed_len < entry_count {
            let entry_record = self.log.entries[self.log.committed_len].clone();
            self.log.committed_len += 1;
            self.checker.entry_written_at_ms = entry_record.written_at_ms;
            let applied_result = self.apply_entry(&entry_record.entry);
            if let Some(Proposer { host, daemon_id, id }) = entry_record.proposer {
                // The proposer may receive the outcome before or after the new state.
                let delay_ms = self.message_delay_ms(leader, host) + self.rng.range(0, 25);
                self.enqueue(delay_ms, SimEvent::ProposalAnswered { host, daemon_id, id, result: Ok(applied_result) });
            }
        }
    }

    /// How many entries a majority of one set of voters has acknowledged to the leader.
    fn len_acked_by_majority(&self, leader: usize, mask: u64) -> usize {
        let mut acked_lengths = Vec::new();
        for host in (0..self.hosts.len()).filter(|host| mask & (1 << host) != 0) {
            let is_counted = self.can_reach(host, leader) && !self.log.has_rolled_back_disk[host];
            acked_lengths.push(if is_counted { self.log.acked_len[host] } else { 0 });
        }
        acked_lengths.sort_unstable();
        acked_lengths[(acked_lengths.len() - 1) / 2]
    }

    /// Applies the next committed entry, and sends the new state to all hosts.
    fn apply_entry(&mut self, entry: &Entry) -> Applied {
        let mut state = State::clone(self.newest_state());
        let index = LogIndex(state.index.0 + 1);
        let (answers, events) = state.apply(index, entry);
        for event in events {
            let trace_level = if is_shown_in_script_trace(&event) { TraceLevel::Notable } else { TraceLevel::Step };
            self.trace_at(trace_level, || hafen_state::event::text_with_details(&event.text, event.details.as_deref()));
        }
        for (command, answer) in entry.commands.iter().zip(&answers) {
            if let Err(refusal) = answer {
                self.trace_detail(|| format!("  [{index}] refused: {refusal} {command:?}"));
            }
        }
        self.check_applied_entry(&state, entry, &answers);
        self.states.push(Arc::new(state));
        self.graphs.push(None);
        for host in 0..self.hosts.len() {
            let Some(daemon) = &self.hosts[host].daemon else { continue };
            let daemon_id = daemon.id;
            if !self.is_reached_by_leader(host) {
                continue;
            }
            let delivery_ms = if self.rng.one_in(20) { self.rng.range(1, 400) } else { self.rng.range(1, 20) };
            let delay_ms = delivery_ms + self.hosts[host].extra_delay_ms;
            self.enqueue(delay_ms, SimEvent::DeliverState { host, daemon_id });
        }
        Applied { index, answers }
    }

    /// Holds elections, and updates which leader each host believes in. Called once per heartbeat interval.
    pub fn run_elections(&mut self) {
        if let Some(leader) = self.log.leader.filter(|leader| !self.is_answered_by_majority(*leader)) {
            self.trace_step(|| format!("n{} leads no more", leader + 1));
            self.drop_leader();
        }
        // A leader stores a change of the voters before it can notice that the new voters do not answer.
        self.change_voters_of_pair();
        if self.log.leader.is_none() && self.now_ms >= self.log.next_election_at_ms {
            let candidates: Vec<usize> = (0..self.hosts.len()).filter(|host| self.would_win_election(*host)).collect();
            if !candidates.is_empty() {
                let leader = *self.rng.pick(&candidates);
                self.become_leader(leader);
            }
        }
        let now_ms = self.now_ms;
        for host in 0..self.hosts.len() {
            if let Some(leader) = self.log.leader
                && self.hosts[host].exclusion.is_none()
                && !self.is_log_paused(host)
                && self.can_reach(leader, host)
                && self.is_log_participant(leader)
            {
                self.log.known_leader_by_host[host] =
                    Some(KnownLeader { leader, term: self.log.term, last_contact_at_ms: now_ms });
            } else {
                self.log.known_leader_by_host[host]
                    .take_if(|known_leader| now_ms > known_leader.last_contact_at_ms + LEADER_TIMEOUT_MS);
            }
        }
        if let Some(leader) = self.log.leader {
            self.replicate(leader);
        }
    }

    fn is_answered_by_majority(&self, leader: usize) -> bool {
        let answers = |voter: usize| self.can_exchange_raft_messages(leader, voter) && !self.is_disk_hung(voter);
        self.is_log_participant(leader) && !self.is_disk_hung(leader) && self.is_quorum_for(leader, answers)
    }

    /// openraft sends and answers nothing while it waits for a write.
    fn is_disk_hung(&self, host: usize) -> bool {
        let first_unsynced_entry = self.log.entries.get(self.log.synced_len[host]);
        self.hosts[host].disk_stalled_until_ms > self.now_ms
            && first_unsynced_entry.is_some_and(|entry| self.now_ms > entry.written_at_ms + HUNG_DISK_TIMEOUT_MS)
    }

    /// Whether a host would win an election. It must reach a majority of voters whose logs are no longer than its own.
    fn would_win_election(&self, host: usize) -> bool {
        let is_voter = self.all_voters_mask_of(host) & (1 << host) != 0;
        if !is_voter || self.is_disk_hung(host) || !self.is_log_participant(host) || self.log.has_rolled_back_disk[host]
        {
            return false;
        }
        self.is_quorum_for(host, |voter| {
            // A node of a pair that has handed its vote over votes for its peer, even if its own log is longer.
            let has_handed_over = self.pair.is_some() && *self.voter_masks_of(voter) == [1 << host];
            let is_up_to_date = self.log.synced_len[voter] <= self.log.synced_len[host] || has_handed_over;
            let can_vote = !self.log.has_rolled_back_disk[voter] && !self.is_disk_hung(voter);
            is_up_to_date && can_vote && self.can_exchange_raft_messages(host, voter)
        })
    }

    /// A host stands for election although there is a leader, which ends that leader's term in any case.
    pub(super) fn replace_leader(&mut self, host: usize) {
        self.drop_leader();
        if self.would_win_election(host) {
            self.become_leader(host);
        }
    }

    fn become_leader(&mut self, leader: usize) {
        self.log.term += 1;
        self.log.leader = Some(leader);
        let term = self.log.term;
        let entry_count = self.log.synced_len[leader];
        self.trace_step(|| format!("n{} is elected (term {term})", leader + 1));
        self.check_new_leader_log(entry_count);
        self.truncate_log(entry_count);
        self.replicate(leader);
        self.advance_commit_index();
    }

    /// Overwrites the entries that a new leader does not have.
    pub fn truncate_log(&mut self, entry_count: usize) {
        self.log.voter_changes.retain(|change| change.log_len <= entry_count);
        for entry_record in self.log.entries.split_off(entry_count) {
            if let Some(Proposer { host, daemon_id, id }) = entry_record.proposer {
                self.enqueue(
                    500,
                    SimEvent::ProposalAnswered { host, daemon_id, id, result: Err(lost_proposal_reply_error()) },
                );
            }
        }
        for host in 0..self.hosts.len() {
            self.log.acked_len[host] = self.log.acked_len[host].min(entry_count);
            self.log.synced_len[host] = self.log.synced_len[host].min(entry_count);
        }
    }

    pub fn drop_leader(&mut self) {
        self.log.leader = None;
        self.log.next_election_at_ms = self.now_ms + self.rng.range(200, 1_500);
    }

    /// A machine has lost its power, so entries that were not on its disk are gone.
    pub fn drop_unsynced_log_entries(&mut self, host: usize) {
        self.log.acked_len[host] = self.log.acked_len[host].min(self.log.synced_len[host]);
        self.log.known_leader_by_host[host] = None;
    }

    /// Replaces a machine's disk by a copy that lacks the last `lost_entry_count` log entries. Does nothing unless the
    /// other voters with intact disks form a majority.
    pub fn restore_old_disk(&mut self, host: usize, lost_entry_count: usize) {
        // If a majority lost its entries, the cluster could not know what was committed, and an operator would have to
        // decide.
        let other_intact_voter_count =
            self.voters().filter(|other| *other != host && !self.log.has_rolled_back_disk[*other]).count();
        if !self.is_majority(other_intact_voter_count) {
            return;
        }
        let remaining_len = self.log.synced_len[host].saturating_sub(lost_entry_count);
        let acknowledged_len = self.log.acked_len[host].min(self.log.committed_len);
        self.log.synced_len[host] = remaining_len;
        self.log.acked_len[host] = remaining_len;
        self.hosts[host].applied_index = self.hosts[host].applied_index.min(remaining_len);
        if !planted(Planted::VotesWithRestoredDisk) {
            self.log.has_rolled_back_disk[host] |= remaining_len < acknowledged_len;
        }
    }

    /// The current leader, term and voters, as the Raft log on a host would report them to its daemon.
    pub fn leadership(&self, host: usize) -> Leadership {
        let known_leader = self.log.known_leader_by_host[host];
        Leadership {
            leader: known_leader.map(|known_leader| self.hosts[known_leader.leader].name.clone()),
            term: known_leader.map_or(0, |known_leader| known_leader.term),
            is_self: known_leader.is_some_and(|known_leader| known_leader.leader == host),
            voters: self.names_in(self.all_voters_mask_of(host)),
            ..Leadership::default()
        }
    }

    /// Sends an operator's commands to the leader. Returns whether a leader received them; they may still be refused or
    /// get lost.
    pub fn submit_as_operator(&mut self, commands: Vec<Command>) -> bool {
        let leader = self.log.leader.filter(|leader| self.has_majority(*leader));
        if let Some(leader) = leader {
            self.receive_proposal(leader, commands, None, None);
        }
        leader.is_some()
    }

    /// Makes a host a voter if `is_voter` is true, and otherwise a learner. Returns false and changes nothing if there
    /// is no leader, or if no majority of the new voters has all committed entries.
    pub(crate) fn set_voter_status(&mut self, host: usize, is_voter: bool) -> bool {
        let was_voter = std::mem::replace(&mut self.hosts[host].is_voter, is_voter);
        let up_to_date_voter_count = self.voters().filter(|voter| self.log.has_all_committed_entries(*voter)).count();
        let has_leader = self.log.leader.is_some_and(|leader| self.has_majority(leader));
        if !has_leader || !self.is_majority(up_to_date_voter_count) {
            self.hosts[host].is_voter = was_voter;
            return false;
        }
        self.voters_changed_at_ms = self.now_ms;
        if self.log.leader == Some(host) && !is_voter {
            self.drop_leader();
        }
        // The new majority may already have acknowledged entries.
        self.advance_commit_index();
        true
    }
}

//! Pairs in the simulated world: the effects of the tie-breaker, and the log's changes of the voters.
//!
//! `disk` has the shared disk, and `checks` has the invariants of a pair.

mod checks;
mod disk;
#[cfg(test)]
mod tests;

pub(crate) use checks::SETTLED_BY_MS;
pub(crate) use disk::{DiskBehavior, DiskStep};

use crate::world::log::{LogEntryRecord, VoterChange};
use crate::world::{Sim, SimEvent};
use disk::SimSharedDisk;
use hafen_model::{LogIndex, NodeDefinition, NodeId, NodeRole, Pair};
use hafen_reconcile::{NodeEvent, PairEffect, PairEvent};
use hafen_state::pair::{Alone, LogTail};
use hafen_state::{Command, Entry};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Some pairs have this third machine. It has joined, but git lists it only while it replaces `pair`.
pub const WITNESS_NAME: &str = "n3";
pub const WITNESS_HOST: usize = 2;

/// What the simulation knows about a cluster that began as a pair.
#[derive(Debug, Clone)]
pub struct SimPair {
    /// The `pair` of the first commit, which a later commit may remove for a while.
    pub settings: Pair,
    /// For each host, until when its pings get no answer.
    pub router_lost_until_ms: [u64; 2],
    /// For each host, when its daemon last knew a leader.
    pub last_leader_contact_ms: [u64; 2],
    /// For each host, when its status last did not promise that it is about to continue without its dead peer.
    pub last_explained_ms: [u64; 2],
    /// The host that had the first turn when the first fault began.
    pub first_host: Option<usize>,
    pub disk: SimSharedDisk,
}

impl SimPair {
    pub fn new(settings: Pair) -> Self {
        Self {
            settings,
            router_lost_until_ms: [0; 2],
            last_leader_contact_ms: [0; 2],
            last_explained_ms: [0; 2],
            first_host: None,
            disk: SimSharedDisk::default(),
        }
    }
}

impl Sim {
    /// Call this before the first push.
    pub fn keep_witness_of_pair_out_of_git(&mut self) {
        if self.pair.is_some() && self.spec.nodes.remove(WITNESS_NAME).is_some() {
            self.hosts[WITNESS_HOST].is_voter = false;
        }
    }

    /// A witness that was removed would have to be set up again, which no simulated operator does.
    pub fn push_witness(&mut self) {
        if !self.newest_state().nodes.contains_key(WITNESS_NAME) {
            return;
        }
        self.spec.cluster.pair = None;
        self.spec.nodes.insert(WITNESS_NAME.into(), NodeDefinition::new(NodeRole::Witness));
        self.push();
    }

    /// An automatic rollback can leave the witness in the target.
    pub fn is_witness_in_target(&self, host: usize) -> bool {
        host == WITNESS_HOST && self.newest_state().voters().contains(&&self.hosts[host].name)
    }

    pub fn perform_pair_effect(&mut self, host: usize, daemon_id: u64, effect: PairEffect) {
        match effect {
            PairEffect::PauseLog => self.pause_log(host, daemon_id),
            PairEffect::ResumeLog => self.set_log_paused(host, false),
            PairEffect::ContinueAlone(alone) => self.continue_alone(host, alone),
            PairEffect::ReadPower { name, peer, .. } => {
                let reading = self.read_power(&name, &peer);
                let delay_ms = self.power_reading_ms(&peer);
                self.answer_pair_effect(host, daemon_id, delay_ms, PairEvent::PowerRead { device: name, reading });
            }
            PairEffect::Fence { peer, devices, timeout } => {
                self.run_fence_attempt(host, daemon_id, None, &peer, &devices, timeout);
            }
            PairEffect::AccessDisk { write, .. } => {
                self.enqueue_disk_step(host, daemon_id, write.map_or(DiskStep::Read, DiskStep::Write));
            }
            PairEffect::CloseDisk => {}
            PairEffect::Ping { .. } => {
                let has_reached_any =
                    self.pair.as_ref().is_some_and(|pair| pair.router_lost_until_ms[host] <= self.now_ms);
                let delay_ms = if has_reached_any { 1 } else { 900 };
                self.answer_pair_effect(host, daemon_id, delay_ms, PairEvent::PingFinished { has_reached_any });
            }
        }
    }

    fn answer_pair_effect(&mut self, host: usize, daemon_id: u64, delay_ms: u64, event: PairEvent) {
        self.enqueue(delay_ms, SimEvent::DeliverEvent { host, daemon_id, event: Box::new(NodeEvent::Pair(event)) });
    }

    pub fn is_log_paused(&self, host: usize) -> bool {
        self.hosts[host].daemon.as_ref().is_some_and(|daemon| daemon.is_log_paused)
    }

    fn set_log_paused(&mut self, host: usize, is_paused: bool) {
        self.trace_step(|| format!("the log of n{} {}", host + 1, if is_paused { "pauses" } else { "resumes" }));
        if let Some(daemon) = &mut self.hosts[host].daemon {
            daemon.is_log_paused = is_paused;
        }
    }

    fn pause_log(&mut self, host: usize, daemon_id: u64) {
        self.set_log_paused(host, true);
        self.log.known_leader_by_host[host] = None;
        if self.log.leader == Some(host) {
            self.drop_leader();
        }
        let Some(tail) = self.log_tail(host) else { return };
        let sync_ms = self.rng.range(1, 20) + self.hosts[host].disk_stalled_until_ms.saturating_sub(self.now_ms);
        self.answer_pair_effect(host, daemon_id, sync_ms, PairEvent::LogPaused(tail));
    }

    fn log_tail(&self, host: usize) -> Option<LogTail> {
        let daemon = self.hosts[host].daemon.as_ref()?;
        let stored_len = if self.log.leader == Some(host) { self.log.entries.len() } else { self.log.synced_len[host] };
        let mut entries: Vec<(LogIndex, &Entry)> = Vec::new();
        for (position, stored) in self.log.entries.iter().enumerate().take(stored_len).skip(daemon.state_index) {
            entries.push((LogIndex(position as u64 + 1), &stored.entry));
        }
        let masks = self.voter_masks(stored_len);
        let voter_sets = masks.iter().map(|mask| self.names_in(*mask).into_iter().collect());
        Some(LogTail::new(Arc::clone(&self.states[daemon.state_index]), &entries, voter_sets.collect()))
    }

    fn continue_alone(&mut self, host: usize, alone: Alone) {
        self.trace_notable(|| format!("n{} writes that it is alone", host + 1));
        let stored_len = self.log.synced_len[host];
        self.check_may_continue_alone(host);
        if stored_len < self.log.committed_len {
            return;
        }
        self.log.term += 1;
        self.log.leader = None;
        self.log.next_election_at_ms = self.now_ms;
        self.truncate_log(stored_len);
        self.append_voter_change(host, vec![1 << host]);
        self.append_own_entry(host, vec![Command::Alone(alone)]);
        self.log.synced_len[host] = self.log.entries.len();
        self.log.acked_len[host] = self.log.entries.len();
        self.set_log_paused(host, false);
    }

    fn append_own_entry(&mut self, host: usize, commands: Vec<Command>) {
        let entry = Arc::new(Entry { at_ms: self.wall_clock_ms(host), commands });
        self.log.entries.push(LogEntryRecord { entry, written_at_ms: self.now_ms, proposer: None });
    }

    fn append_voter_change(&mut self, host: usize, masks: Vec<u64>) {
        self.append_own_entry(host, Vec::new());
        self.log.voter_changes.push(VoterChange { log_len: self.log.entries.len(), masks });
        self.voters_changed_at_ms = self.now_ms;
    }

    /// Lets the leader take the next step towards the voters that it wants, through a joint membership as in Raft.
    pub fn change_voters_of_pair(&mut self) {
        let Some(leader) = self.log.leader.filter(|leader| self.is_log_participant(*leader)) else { return };
        let is_change_open =
            self.log.voter_changes.last().is_some_and(|change| change.log_len > self.log.committed_len);
        if self.pair.is_none() || is_change_open {
            return;
        }
        let next_masks = match *self.voter_masks(self.log.entries.len()) {
            [_, new_mask] => vec![new_mask],
            [mask] if mask & (1 << leader) == 0 => return self.drop_leader(),
            [mask] => {
                let Some(next_mask) = self.next_voter_mask(leader, mask) else { return };
                vec![mask, next_mask]
            }
            _ => return,
        };
        self.trace_step(|| format!("n{} changes the voters to {next_masks:?}", leader + 1));
        self.append_voter_change(leader, next_masks);
    }

    fn next_voter_mask(&self, leader: usize, mask: u64) -> Option<u64> {
        let daemon = self.hosts[leader].daemon.as_ref()?;
        let state = &self.states[daemon.state_index];
        if !self.applied_voters(self.log.entries.len()).is_change_complete(&daemon.heartbeat_table.applied_indexes()) {
            return None;
        }
        let next_voters: BTreeSet<NodeId> = hafen_plan::next_voters(state, &self.names_in(mask))?;
        Some(
            self.host_mask(|host| next_voters.contains(&self.hosts[host].name) && self.hosts[host].exclusion.is_none()),
        )
        .filter(|next_mask| *next_mask != 0 && *next_mask != mask)
    }

    /// Pushes the first commit's `pair`, or a change of it: one with the other tie-breaker, or none at all.
    pub fn push_pair(&mut self, is_original: bool) {
        let Some(pair) = &self.pair else { return };
        let settings = pair.settings.clone();
        self.spec.nodes.remove(WITNESS_NAME);
        self.spec.cluster.pair = match settings.disk {
            _ if is_original => Some(settings),
            Some(_) if !self.has_watchdogs => Some(Pair { disk: None, ..settings }),
            Some(_) | None => None,
        };
        self.push();
    }
}

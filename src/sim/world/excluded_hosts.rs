//! Simulates hosts that are excluded from the cluster. There are two kinds: a machine that was restored from a snapshot
//! of its memory and disk, and the hosts that were left out when an operator ran `hafen recover` on another node.
//!
//! The log sends nothing to such a host and asks it nothing. Once the host reaches a member, its daemon gets
//! `NodeEvent::Retired`. For a machine that was restored from a snapshot, the leader gets `NodeEvent::DiskReverted`.
//! Until then, the checkers ignore what the host runs.

use super::machines::SimHost;
use super::{Sim, SimEvent};
use crate::faults::recovery::FaultRecoveryStep;
use hafen_model::NodeId;
use hafen_reconcile::{NodeEvent, RetirementReason};
use hafen_state::{Command, Feature};
use std::fmt;

/// The interval at which an excluded host tries to contact the members of the cluster, in ms.
const EXCLUDED_HOST_CONTACT_INTERVAL_MS: u64 = 2_000;
/// The time between the loss of the other nodes and the operator's statement that they are off, in ms.
const OPERATOR_CONFIRMATION_DELAY_MS: u64 = 1_500;

/// A snapshot of a machine with its memory and its disk.
#[derive(Clone)]
pub struct MachineSnapshot {
    host: Box<SimHost>,
    synced_log_entry_count: usize,
}

impl fmt::Debug for MachineSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} with {} entries", self.host.name, self.synced_log_entry_count)
    }
}

impl Sim {
    /// Whether a host takes part in the Raft log: its daemon runs, it is not excluded from the cluster, and its log is not paused.
    pub fn is_log_participant(&self, host: usize) -> bool {
        self.is_daemon_responsive(host) && self.hosts[host].exclusion.is_none() && !self.is_log_paused(host)
    }

    /// Takes a snapshot of a machine, and restores it after `delay_ms`.
    pub(crate) fn snapshot_machine(&mut self, host: usize, delay_ms: u64) {
        // Watchdogs of restored machines are not simulated, and older versions do not fence such machines.
        let can_snapshot = self.hosts[host].is_up
            && !self.has_watchdogs
            && !self.spec.devices.is_empty()
            && self.newest_state().has(Feature::DiskRollbackFencing);
        if can_snapshot && self.hosts[host].exclusion.is_none() {
            let snapshot = MachineSnapshot {
                host: Box::new(self.hosts[host].clone()),
                synced_log_entry_count: self.log.synced_len[host],
            };
            self.enqueue(delay_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::RestoreSnapshot(host, snapshot)));
        }
    }

    pub(crate) fn restore_machine(&mut self, host: usize, snapshot: MachineSnapshot) {
        let is_same_boot = self.hosts[host].is_up && self.hosts[host].boot_count == snapshot.host.boot_count;
        if !is_same_boot || self.hosts[host].exclusion.is_some() || !self.can_cluster_survive_loss_of(host) {
            return;
        }
        self.trace_fault(|| format!("n{} is set back to a snapshot of its memory", host + 1));
        self.crash(host);
        // Keep the host's current voter status. It is a property of the cluster, so the snapshot must not restore it.
        let was_voter = self.hosts[host].is_voter;
        let max_clock_offset_ms = self.hosts[host].max_clock_offset_ms;
        self.hosts[host] = *snapshot.host;
        let machine = &mut self.hosts[host];
        machine.max_clock_offset_ms = max_clock_offset_ms;
        machine.is_voter = was_voter;
        machine.exclusion = Some(RetirementReason::DiskRestored);
        machine.stays_off = true;
        machine.heartbeat_inbox.clear();
        machine.heartbeats_by_peer.clear();
        let boot_count = machine.boot_count;
        let action_ids: Vec<u64> = machine.running_actions.keys().copied().collect();
        let daemon_id = machine.daemon.as_mut().map(|daemon| {
            daemon.reset_wake_time();
            daemon.id
        });
        for action_id in action_ids {
            self.enqueue(50, SimEvent::AgentDone { host, boot_count, action_id });
        }
        if let Some(daemon_id) = daemon_id {
            self.enqueue(1, SimEvent::WakeDaemon { host, daemon_id });
        }
        self.log.synced_len[host] = snapshot.synced_log_entry_count;
        self.log.acked_len[host] = snapshot.synced_log_entry_count;
        self.log.has_rolled_back_disk[host] = true;
        self.log.known_leader_by_host[host] = None;
        if self.log.leader == Some(host) {
            self.drop_leader();
        }
        let delay_ms = self.rng.range(100, 1_500);
        self.enqueue(delay_ms, SimEvent::NotifyExcludedHost { host, boot_count });
    }

    /// Simulates `hafen recover` on `host`, which continues alone. The other hosts are switched off or suspended, and
    /// come back after `downtime_ms`.
    pub(crate) fn recover_on_one_node(&mut self, host: usize, downtime_ms: u64) {
        let state = self.newest_state();
        let runs_resources = self.spec.nodes.get(&self.hosts[host].name).is_some_and(|node| node.role.runs_resources());
        let has_all_entries = self.log.has_all_committed_entries(host);
        let can_recover =
            self.is_log_participant(host) && self.hosts[host].is_voter && runs_resources && has_all_entries;
        // Skip this for a cluster that is still starting, because it does not know yet what must run.
        if !can_recover
            || !state.has(Feature::FenceRequestsNameBoot)
            || self.hosts.iter().any(|other_host| other_host.exclusion.is_some())
        {
            return;
        }
        let generation = state.generation + 1;
        for other_host in (0..self.hosts.len()).filter(|other_host| *other_host != host) {
            if self.rng.one_in(3) && self.hosts[other_host].is_up {
                self.hosts[other_host].machine_paused_until_ms = self.now_ms + downtime_ms;
            } else {
                self.cut_power(other_host, downtime_ms);
            }
            self.hosts[other_host].exclusion = Some(RetirementReason::LeftBehind);
            self.hosts[other_host].is_voter = false;
            let boot_count = self.hosts[other_host].boot_count;
            self.enqueue(downtime_ms + 100, SimEvent::NotifyExcludedHost { host: other_host, boot_count });
        }
        self.log.voter_changes.clear();
        self.voters_changed_at_ms = self.now_ms;
        self.drop_leader();
        self.enqueue(
            OPERATOR_CONFIRMATION_DELAY_MS,
            SimEvent::ApplyRecovery(FaultRecoveryStep::ConfirmOthersOff(host, generation)),
        );
    }

    /// Proposes the operator's statement that all other nodes are off, and repeats that until it is committed.
    pub(crate) fn confirm_others_off(&mut self, host: usize, generation: u64) {
        if self.newest_state().generation >= generation {
            return;
        }
        let names = self.hosts.iter().map(|other_host| other_host.name.clone());
        let off_nodes: Vec<NodeId> = names.filter(|name| *name != self.hosts[host].name).collect();
        let node = self.hosts[host].name.clone();
        let by = "ann".into();
        let reason = "the others are gone".into();
        if !self.is_command_in_flight(|command| matches!(command, Command::Recover { .. })) {
            _ = self.submit_as_operator(vec![Command::Recover { node, generation, nodes_off: off_nodes, by, reason }]);
        }
        self.enqueue(1_000, SimEvent::ApplyRecovery(FaultRecoveryStep::ConfirmOthersOff(host, generation)));
    }

    /// Lets an excluded host learn of its exclusion once it reaches a member. A host that was restored from a snapshot
    /// also reports that to the leader.
    pub(crate) fn notify_excluded_host(&mut self, host: usize, boot_count: u64) {
        let Some(reason) = self.hosts[host].exclusion else { return };
        // A machine that was restored from a snapshot needs no more notifications once that boot has ended. A host that
        // `hafen recover` has left out stays excluded even after a reboot.
        if reason == RetirementReason::DiskRestored
            && (self.hosts[host].boot_count != boot_count || !self.hosts[host].is_up)
        {
            return;
        }
        self.enqueue(EXCLUDED_HOST_CONTACT_INTERVAL_MS, SimEvent::NotifyExcludedHost { host, boot_count });
        let reachable_members: Vec<usize> =
            (0..self.hosts.len()).filter(|other_host| self.can_exchange_raft_messages(host, *other_host)).collect();
        if !self.is_daemon_responsive(host) || reachable_members.is_empty() {
            return;
        }
        self.step_daemon(host, [NodeEvent::Retired(reason)]);
        if reason == RetirementReason::DiskRestored
            && let Some(leader) = self.log.leader
            && reachable_members.contains(&leader)
        {
            let node = self.hosts[host].name.clone();
            let boot = self.boot_id(host);
            let reason = "it was restored".to_owned();
            self.step_daemon(leader, [NodeEvent::DiskReverted { node, boot, reason }]);
        }
    }

    /// Describes an excluded host that is still active. `None` if there is no such host.
    pub(crate) fn describe_active_excluded_host(&self) -> Option<String> {
        let host = (0..self.hosts.len()).find(|host| self.is_active_although_excluded(*host))?;
        Some(format!("{} is no longer a member of the cluster, and goes on", self.hosts[host].name))
    }

    fn is_active_although_excluded(&self, host: usize) -> bool {
        let machine = &self.hosts[host];
        let node = self.newest_state().nodes.get(&machine.name);
        let has_joined = node.is_some_and(|node| node.incarnation.boot == self.boot_id(host));
        let runs_service = machine.services.values().any(|service| !service.is_outside_cluster_control());
        match machine.exclusion {
            // The log cannot fence a boot that has never joined, and has let it start nothing.
            Some(RetirementReason::DiskRestored) => machine.is_up && (has_joined || runs_service),
            Some(RetirementReason::LeftBehind) => machine.daemon.is_some() || runs_service,
            None => false,
        }
    }
}

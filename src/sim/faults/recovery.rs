//! Undoes faults after a while, and ends all faults before the final checks.

use crate::world::agents::{ServiceId, SimulatedBehavior};
use crate::world::excluded_hosts::MachineSnapshot;
use crate::world::{Sim, SimEvent};
use hafen_state::{Command, OverrideKind, OverrideScope};

/// In one of this many runs, a machine is lost permanently when the faults end. The other nodes must continue without
/// it.
const PERMANENT_HOST_LOSS_ONE_IN: u64 = 4;

/// A delayed step that undoes or completes an earlier fault.
#[derive(Debug, Clone)]
pub enum FaultRecoveryStep {
    RestoreLinks(Vec<(usize, usize)>),
    RestoreTcp(Vec<(usize, usize)>),
    EndPacketLoss,
    EndSlowLinks(usize),
    EndSlowDisks,
    PlugCable(usize),
    FixDevices(usize),
    RepairNode(usize),
    FixAgent(ServiceId),
    /// An operator removes an override.
    ClearOverride(OverrideScope, OverrideKind),
    /// An operator removes all overrides that the cluster does not end by itself.
    ClearAllOverrides,
    /// A commit turns the clone of `web` back into a single resource.
    RemoveClone,
    /// An operator clears failures, and resolves everything else that needs manual action.
    Cleanup,
    /// Restores a machine's memory and disk from a snapshot.
    RestoreSnapshot(usize, MachineSnapshot),
    /// Completes a `hafen recover`: the operator declares all other nodes off. The fields are the surviving host and
    /// the log's new generation.
    ConfirmOthersOff(usize, u64),
    /// Makes a learner a voter again.
    RestoreVote(usize),
    /// A commit adds `pair` again.
    RestorePair,
    /// An operator raises the feature level, if every node supports a higher one.
    FinishUpgrade,
}

impl Sim {
    pub fn apply_recovery(&mut self, step: FaultRecoveryStep) {
        match step {
            FaultRecoveryStep::RestoreLinks(links) => {
                for link in &links {
                    if let Some(fault_count) = self.cut_links.get_mut(link) {
                        *fault_count -= 1;
                    }
                }
                self.cut_links.retain(|_, fault_count| *fault_count > 0);
            }
            FaultRecoveryStep::RestoreTcp(links) => {
                for link in &links {
                    if let Some(index) = self.tcp_cut_links.iter().position(|other| other == link) {
                        self.tcp_cut_links.swap_remove(index);
                    }
                }
            }
            FaultRecoveryStep::EndPacketLoss => self.lossy_links.clear(),
            FaultRecoveryStep::EndSlowDisks => self.extra_write_ms = 0,
            FaultRecoveryStep::PlugCable(host) => self.set_cable_pulled(host, false),
            FaultRecoveryStep::EndSlowLinks(host) => self.hosts[host].extra_delay_ms = 0,
            FaultRecoveryStep::FixDevices(host) => self.hosts[host].device_behavior = SimulatedBehavior::Works,
            FaultRecoveryStep::RepairNode(host) => {
                self.hosts[host].stays_off = false;
                self.power_on(host);
            }
            FaultRecoveryStep::FixAgent(service_id) => {
                for host in &mut self.hosts {
                    host.permanent_action_faults.retain(|(broken_id, _), _| *broken_id != service_id);
                }
            }
            FaultRecoveryStep::ClearOverride(scope, kind) => {
                if !self.clear_overrides(|other_scope, other_kind| *other_scope == scope && *other_kind == kind) {
                    self.enqueue(1_000, SimEvent::ApplyRecovery(FaultRecoveryStep::ClearOverride(scope, kind)));
                }
            }
            FaultRecoveryStep::ClearAllOverrides => {
                // Keep the overrides that the cluster itself ends when it has carried them out: moves, fencing requests
                // and shutdowns.
                _ = self.clear_overrides(|_, kind| {
                    !matches!(kind, OverrideKind::Move { .. } | OverrideKind::Fence | OverrideKind::Shutdown)
                });
            }
            FaultRecoveryStep::RemoveClone => {
                if self.spec.clones.remove("webs").is_some() {
                    self.trace_fault(|| "git has one web again".to_owned());
                    self.push();
                }
            }
            FaultRecoveryStep::RestoreSnapshot(host, snapshot) => self.restore_machine(host, snapshot),
            FaultRecoveryStep::ConfirmOthersOff(host, generation) => self.confirm_others_off(host, generation),
            FaultRecoveryStep::RestoreVote(host) => {
                if self.hosts[host].exclusion.is_none() && !self.set_voter_status(host, true) {
                    self.enqueue(500, SimEvent::ApplyRecovery(FaultRecoveryStep::RestoreVote(host)));
                }
            }
            FaultRecoveryStep::FinishUpgrade => {
                let level = self.newest_state().supported_feature_level();
                if level > self.newest_state().feature_level {
                    _ = self.submit_as_operator(vec![hafen_state::Command::RaiseLevel { level }]);
                }
            }
            FaultRecoveryStep::RestorePair => self.push_pair(true),
            FaultRecoveryStep::Cleanup => {
                if self.are_faults_over() {
                    self.restart_hosts_left_fenced();
                }
                self.clear_failures();
                self.correct_mistyped_parameters();
                self.operator_allows_replica_rejoins();
                self.operator_accepts_write_loss();
            }
        }
    }

    /// Simulates an operator who switches on the hosts that fencing has left off, for example because the node that
    /// should switch them on is gone. The operator also reboots a running host that a device wrongly reported as off.
    fn restart_hosts_left_fenced(&mut self) {
        for host in 0..self.hosts.len() {
            let machine = &self.hosts[host];
            if machine.stays_off {
                continue;
            }
            let node = self.newest_state().nodes.get(&machine.name);
            let is_fenced = node.is_some_and(|node| node.fenced_boots.contains(&self.boot_id(host)));
            if !machine.is_powered {
                self.power_on(host);
            } else if is_fenced && machine.is_up {
                self.crash(host);
                self.power_on(host);
            }
        }
    }

    /// In some runs, switches a random machine off permanently. The cluster must prove it off, and run its services on
    /// other nodes.
    fn maybe_lose_host_permanently(&mut self) {
        if self.spec.nodes.len() < 3 || !self.rng.one_in(PERMANENT_HOST_LOSS_ONE_IN) {
            return;
        }
        let host = self.rng.index_below(self.hosts.len());
        if self.can_cluster_survive_loss_of(host) && !self.has_disk_replica(host) {
            self.trace_fault(|| format!("n{} is lost for good", host + 1));
            self.power_off_permanently(host);
        }
    }

    /// Whether the cluster can continue without this host. The other voters with an intact log must form a majority,
    /// another node must be able to run resources, and the host must be fenceable.
    pub(crate) fn can_cluster_survive_loss_of(&self, host: usize) -> bool {
        let name = &self.hosts[host].name;
        let other_voters = self.voters().filter(|voter| *voter != host);
        let remaining_voters =
            other_voters.filter(|voter| !self.log.has_rolled_back_disk[*voter] && !self.hosts[*voter].stays_off);
        // The voters of a pair that has got a witness change in steps.
        let is_needed_now = self
            .voter_masks(self.log.entries.len())
            .iter()
            .any(|mask| self.pair.is_some() && 2 * (mask & !(1 << host)).count_ones() <= mask.count_ones());
        self.is_majority(remaining_voters.count())
            && !is_needed_now
            && self.spec.nodes.iter().any(|(other, node)| other != name && node.role.runs_resources())
            && self.can_be_proven_off(host)
    }

    /// Whether the cluster can prove a host off without an operator. It does not use fencing devices that have reported
    /// a false state. Fencing by watchdog works only if the current boot has told the log that its watchdog is armed,
    /// and is not withdrawing that statement.
    fn can_be_proven_off(&self, host: usize) -> bool {
        let name = &self.hosts[host].name;
        let node = self.newest_state().nodes.get(name);
        if self.hosts[host].falsely_fenced_boot.is_some()
            || self.faults.iter().any(|planned_fault| planned_fault.fault.host_with_lying_devices() == Some(host))
            || node.is_some_and(|node| !node.contradicted_boots.is_empty())
        {
            return false;
        }
        if !self.has_watchdogs {
            return !self.spec.devices.is_empty();
        }
        node.is_some_and(|node| node.incarnation.boot == self.boot_id(host) && node.watchdog.is_some())
            && !self.is_command_in_flight(|command| matches!(command, Command::Watchdog { node, .. } if node == name))
    }

    /// Ends all faults.
    pub fn end_all_faults(&mut self) {
        self.trace_fault(|| "the faults end".into());
        self.have_faults_ended = true;
        self.faults_end_at_ms = self.now_ms;
        self.cut_links.clear();
        self.tcp_cut_links.clear();
        self.lossy_links.clear();
        self.proposal_replies_to_lose = 0;
        self.end_file_faults();
        self.maybe_lose_host_permanently();
        for host in 0..self.hosts.len() {
            let machine = &mut self.hosts[host];
            machine.next_action_faults.clear();
            machine.device_behavior = SimulatedBehavior::Works;
            machine.extra_delay_ms = 0;
            machine.agent_exec_fails_until_ms = 0;
            machine.machine_paused_until_ms = 0;
            machine.daemon_stalled_until_ms = 0;
            machine.disk_stalled_until_ms = 0;
            let boot_count = machine.boot_count;
            if !machine.is_up && !machine.stays_off {
                self.power_on(host);
            }
            self.enqueue(3_000, SimEvent::DaemonStart { host, boot_count });
        }
        for delay_ms in [6_000, 20_000, 45_000, 70_000, 95_000] {
            self.enqueue(delay_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::Cleanup));
            self.enqueue(delay_ms + 10, SimEvent::ApplyRecovery(FaultRecoveryStep::ClearAllOverrides));
            // An earlier push that was still in progress may have overwritten the newest spec as the target, so push
            // again.
            self.enqueue(delay_ms + 20, SimEvent::PushPendingSpec);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::Schedule;
    use hafen_model::Spec;

    #[test]
    fn a_node_that_withdraws_its_watchdog_report_is_not_lost_for_good() {
        let names = ["n1", "n2", "n3"];
        let mut spec = Spec::with_voters(&names);
        names.iter().for_each(|node| spec.use_watchdog(node));
        let mut sim = Sim::new(&Schedule::without_faults(1, spec));
        sim.run_until(10_000).unwrap();
        assert!(sim.can_cluster_survive_loss_of(1));
        let incarnation = sim.newest_state().nodes["n2"].incarnation.clone();
        let commands = vec![Command::Watchdog { node: "n2".into(), incarnation, report: None }];
        sim.enqueue(3_000, SimEvent::ProposalArrives { receiving_host: 0, commands, term: None, proposer: None });
        assert!(!sim.can_cluster_survive_loss_of(1));
    }
}

//! Carries out a fault in the simulated world, and schedules its end.

use super::Fault;
use super::recovery::FaultRecoveryStep;
use crate::operator::Request;
use crate::world::agents::{ServiceId, SimulatedBehavior, resource_service_id};
use crate::world::{Sim, SimEvent};
use hafen_model::{ActionKind, CloneSpec, ResourceId, Spec};
use hafen_operator::types::{FenceKind, Operation};
use hafen_reconcile::NodeEvent;
use hafen_state::{FEATURE_LEVEL, Feature, OverrideKind, OverrideScope};

/// The group of a resource, or the resource itself if it has none. Only whole groups can be moved.
fn enclosing_group_or_resource(spec: &Spec, resource: &ResourceId) -> ResourceId {
    let group = spec.groups.iter().find(|(_, group)| group.members.contains(resource));
    group.map_or_else(|| resource.clone(), |(name, _)| name.clone())
}

/// How long after the upgrade of a node the operator tries `hafen upgrade --finish`.
const UPGRADE_TRIAL_MS: u64 = 10_000;

impl Sim {
    /// Carries out a planned fault.
    pub fn apply_fault(&mut self, fault_index: usize) {
        let fault = self.faults[fault_index].fault.clone();
        self.trace_fault(|| fault.to_string());
        match fault {
            Fault::PowerCut { host, duration_ms } => self.cut_power(host, duration_ms),
            Fault::PrimaryPowerCut { duration_ms } => {
                for host in self.last_primary_hosts() {
                    self.cut_power(host, duration_ms);
                }
            }
            Fault::Commit(changes) => self.commit_changes(&changes),
            Fault::Revert => self.revert_last_commit(),
            Fault::Rollback => _ = self.run_command(Operation::Rollback),
            Fault::ReplicasLag { duration_ms, does_sync_check_hang } => {
                self.lag_replicas(duration_ms, does_sync_check_hang)
            }
            Fault::AcceptLoss => self.operator_accepts_write_loss(),
            Fault::BrokenAgent { resource, fails_all_actions, duration_ms } => {
                self.break_agent_everywhere(&resource, fails_all_actions, duration_ms)
            }
            Fault::PowerCutWithDevices { host, duration_ms } => {
                self.hosts[host].device_behavior = SimulatedBehavior::Fails;
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::FixDevices(host)));
                self.cut_power(host, duration_ms);
            }
            Fault::AllPowerCut { duration_ms } => {
                for host in 0..self.hosts.len() {
                    let extra_downtime_ms = self.rng.range(0, 2_000);
                    self.cut_power(host, duration_ms + extra_downtime_ms);
                }
            }
            Fault::DaemonKilled { host, duration_ms } => {
                if self.hosts[host].daemon.is_some() {
                    self.kill_daemon(host);
                    let boot_count = self.hosts[host].boot_count;
                    self.enqueue(duration_ms, SimEvent::DaemonStart { host, boot_count });
                }
            }
            Fault::DaemonRestart { host } => self.send_to_daemon(host, NodeEvent::Restart),
            Fault::MachinePaused { host, duration_ms } => {
                let machine = &mut self.hosts[host];
                machine.machine_paused_until_ms = machine.machine_paused_until_ms.max(self.now_ms + duration_ms);
            }
            Fault::DaemonStalled { host, duration_ms } => {
                let machine = &mut self.hosts[host];
                machine.daemon_stalled_until_ms = machine.daemon_stalled_until_ms.max(self.now_ms + duration_ms);
            }
            Fault::Isolated { host, duration_ms } => {
                self.cut_links_where(duration_ms, |from, to| from == host || to == host)
            }
            Fault::LinkCut { host, other_host, cuts_both_directions, duration_ms } => {
                self.cut_links_where(duration_ms, |from, to| {
                    (from, to) == (host, other_host) || (cuts_both_directions && (to, from) == (host, other_host))
                });
            }
            Fault::Partition { first_side_host_mask, duration_ms } => self.cut_links_where(duration_ms, |from, to| {
                (first_side_host_mask >> from) & 1 != (first_side_host_mask >> to) & 1
            }),
            Fault::InboundBlocked { host, duration_ms } => self.cut_links_where(duration_ms, |_, to| to == host),
            Fault::PacketLoss { percent, duration_ms } => {
                let links = self.host_pairs();
                self.lossy_links = links.map(|link| (link, percent)).collect();
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::EndPacketLoss));
            }
            Fault::SlowLinks { host, extra_delay_ms, duration_ms } => {
                self.hosts[host].extra_delay_ms = extra_delay_ms;
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::EndSlowLinks(host)));
            }
            Fault::LeaderStepsDown => self.drop_leader(),
            Fault::LostReplies { count } => self.proposal_replies_to_lose = count,
            Fault::DiskStalls { host, duration_ms } => {
                self.hosts[host].disk_stalled_until_ms = self.now_ms + duration_ms
            }
            Fault::OldDisk { host, lost_entry_count, duration_ms } => {
                self.cut_power(host, duration_ms);
                self.restore_old_disk(host, lost_entry_count);
            }
            Fault::ClockJumps { host, jump_ms } => {
                let machine = &mut self.hosts[host];
                machine.clock_offset_ms += jump_ms;
                machine.max_clock_offset_ms = machine.max_clock_offset_ms.max(machine.clock_offset_ms);
            }
            Fault::ServiceDies { resource } => {
                if let Some(service_id) = self.spec_service_id(&resource) {
                    let running_hosts = self.hosts_running(&service_id);
                    if !running_hosts.is_empty() {
                        let host = *self.rng.pick(&running_hosts);
                        self.kill_service(host, &service_id);
                    }
                }
            }
            Fault::AgentMisbehaves { host, resource, kind, behavior } => {
                if let Some(service_id) = self.spec_service_id(&resource) {
                    self.inject_next_action_fault(host, service_id, kind, behavior);
                }
            }
            Fault::TcpBlocked { host, duration_ms } => {
                let links: Vec<_> = self.host_pairs().filter(|(from, to)| *from == host || *to == host).collect();
                self.tcp_cut_links.extend(links.iter().copied());
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::RestoreTcp(links)));
            }
            Fault::AgentsUnavailable { host_mask, duration_ms } => {
                for (_, host) in
                    self.hosts.iter_mut().enumerate().filter(|(fault_index, _)| (host_mask >> fault_index) & 1 == 1)
                {
                    host.agent_exec_fails_until_ms = host.agent_exec_fails_until_ms.max(self.now_ms + duration_ms);
                }
            }
            Fault::DeviceMisbehaves { host, behavior, duration_ms } => {
                self.hosts[host].device_behavior = behavior;
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::FixDevices(host)));
            }
            Fault::StartedByHand { host, resource } => self.start_by_hand(host, &resource),
            Fault::MovedByHand { host, resource } => self.move_by_hand(&resource, host),
            Fault::SnapshotRestored { host, duration_ms } => self.snapshot_machine(host, duration_ms),
            Fault::Recover { host, duration_ms } => self.recover_on_one_node(host, duration_ms),
            Fault::BecomesLearner { host, duration_ms } => {
                // In a pair, the leader chooses the voters.
                if self.pair.is_none() && self.hosts[host].is_voter && self.set_voter_status(host, false) {
                    self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::RestoreVote(host)));
                }
            }
            Fault::ParameterChangePushed { resource } => {
                let unique_value = self.now_ms.to_string();
                if let Some(resource) = self.spec.resources.get_mut(&resource) {
                    resource.params.insert("size".into(), unique_value);
                }
                self.push();
            }
            Fault::StatelessChangePushed { resource } => {
                if !self.spec.stateless.remove(&resource) {
                    self.spec.stateless.insert(resource);
                }
                self.push();
            }
            // Skip this fault while the cluster lacks `Feature::SettingsApplyWithoutRestart`. Such older
            // versions keep the replica limit from the time of each claim, so the additional replica would never start.
            Fault::HigherCloneMaxPushed if !self.newest_state().has(Feature::SettingsApplyWithoutRestart) => {}
            Fault::HigherCloneMaxPushed => {
                for max in self.spec.clones.values_mut().filter_map(|clone| clone.max.as_mut()) {
                    *max += 1;
                }
                self.push();
            }
            Fault::CloneConversionPushed { duration_ms } => self.push_web_resource_as_clone(duration_ms),
            Fault::Override { scope, kind, duration_ms } => {
                let scope = match scope {
                    OverrideScope::Resource(name) => {
                        OverrideScope::Resource(enclosing_group_or_resource(&self.spec, &name))
                    }
                    OverrideScope::Cluster | OverrideScope::Node(_) => scope,
                };
                if self.set_override(scope.clone(), kind.clone()) {
                    self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::ClearOverride(scope, kind)));
                }
            }
            Fault::Guest(fault) => self.apply_guest_fault(fault),
            Fault::TemplateChange(text) => {
                crate::files::set_shared_template_text(&mut self.spec, &text);
                self.push();
            }
            Fault::DiskFull { host, duration_ms } => self.hosts[host].disk.full_until_ms = self.now_ms + duration_ms,
            Fault::CrashWhileWriting { host, file_operation_count, cuts_power } => {
                let disk = &mut self.hosts[host].disk;
                disk.memory.steps_until_crash = Some(file_operation_count);
                disk.cuts_power = cuts_power;
            }
            Fault::Move { resource, host } => {
                let name = enclosing_group_or_resource(&self.spec, &resource);
                let destination_node = self.hosts[host].name.clone();
                _ = self.set_override(OverrideScope::Resource(name), OverrideKind::Move { to: destination_node });
            }
            Fault::Request(request) => _ = self.request(&request),
            // `verification_events` looks for it.
            Fault::DependencyAway { .. } => {}
            Fault::NodeDies { host, duration_ms } => {
                self.power_off_permanently(host);
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::RepairNode(host)));
            }
            Fault::CablePulled { host, duration_ms } => {
                self.set_cable_pulled(host, true);
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::PlugCable(host)));
            }
            Fault::SlowDisks { write_ms, duration_ms } => {
                self.extra_write_ms = write_ms;
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::EndSlowDisks));
            }
            Fault::SlowDevices { latency_ms } => {
                for host in &mut self.hosts {
                    host.device_latency_ms = latency_ms;
                }
            }
            Fault::RouterLost { host, duration_ms } => {
                if let Some(pair) = &mut self.pair {
                    pair.router_lost_until_ms[host] = self.now_ms + duration_ms;
                }
            }
            Fault::SharedDiskMisbehaves { host, behavior, duration_ms } => {
                if let Some(pair) = &mut self.pair {
                    pair.disk.set_fault(host, behavior, self.now_ms + duration_ms);
                }
            }
            Fault::SharedDiskWiped => {
                if let Some(pair) = &mut self.pair {
                    pair.disk.wipe();
                }
            }
            Fault::OffConfirmed { host } => self.confirm_off_to_peer(host),
            Fault::PairChanged { duration_ms } => {
                self.push_pair(false);
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::RestorePair));
            }
            Fault::WitnessAdded { duration_ms } => {
                self.push_witness();
                self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::RestorePair));
            }
            Fault::Cleanup => self.clear_failures(),
            Fault::RollingRestart { resource } => {
                self.run_command(Operation::RollingRestart { resource: resource.to_string() });
            }
            Fault::FenceRequested { host } => _ = self.request(&Request::Fencing { host, kind: FenceKind::Fence }),
            Fault::LeaveRequested { host } => self.send_to_daemon(host, NodeEvent::Stop),
            Fault::Upgrade { host } => {
                self.hosts[host].feature_level = FEATURE_LEVEL;
                self.send_to_daemon(host, NodeEvent::Restart);
                self.enqueue(UPGRADE_TRIAL_MS, SimEvent::ApplyRecovery(FaultRecoveryStep::FinishUpgrade));
            }
        }
    }

    /// Pushes a commit that turns `web` into a clone, and reverts it after a while.
    fn push_web_resource_as_clone(&mut self, duration_ms: u64) {
        if !self.spec.resources.contains_key("web") || self.spec.clones.contains_key("webs") {
            return;
        }
        let clone_settings = self.spec.clones.get("ms").cloned().unwrap_or_else(|| CloneSpec::new("web"));
        let clone = CloneSpec { resource: "web".into(), promotable: None, notify: false, ..clone_settings };
        self.spec.clones.insert("webs".into(), clone);
        self.push();
        self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::RemoveClone));
    }

    fn break_agent_everywhere(&mut self, resource: &ResourceId, fails_all_actions: bool, duration_ms: u64) {
        let Some(service_id) = self.service_id_by_original_name(resource) else { return };
        let all_kinds = [ActionKind::Start, ActionKind::Stop, ActionKind::Monitor, ActionKind::Probe];
        for host in &mut self.hosts {
            for kind in if fails_all_actions { &all_kinds[..] } else { &all_kinds[..1] } {
                host.permanent_action_faults.insert((service_id.clone(), *kind), SimulatedBehavior::Fails);
            }
        }
        self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::FixAgent(service_id)));
    }

    pub fn send_to_daemon(&mut self, host: usize, event: NodeEvent) {
        if self.is_daemon_responsive(host) {
            self.step_daemon(host, [event]);
        }
    }

    fn host_pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let count = self.hosts.len();
        (0..count).flat_map(move |from| (0..count).filter(move |to| from != *to).map(move |to| (from, to)))
    }

    fn cut_links_where(&mut self, duration_ms: u64, is_cut: impl Fn(usize, usize) -> bool) {
        let links: Vec<_> = self.host_pairs().filter(|(from, to)| is_cut(*from, *to)).collect();
        for link in &links {
            *self.cut_links.entry(*link).or_default() += 1;
        }
        self.enqueue(duration_ms, SimEvent::ApplyRecovery(FaultRecoveryStep::RestoreLinks(links)));
    }

    pub fn cut_power(&mut self, host: usize, duration_ms: u64) {
        if self.hosts[host].is_up {
            self.crash(host);
            let boot_count = self.hosts[host].boot_count;
            self.enqueue(duration_ms, SimEvent::Boot { host, boot_count });
        }
    }

    /// The [`ServiceId`] of a resource in `self.spec`, which is the spec that the next push sends.
    pub fn spec_service_id(&self, name: &ResourceId) -> Option<ServiceId> {
        self.spec.resources.get(name).map(|resource| resource_service_id(name, resource))
    }
}

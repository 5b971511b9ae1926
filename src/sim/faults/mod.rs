//! The faults of the simulated world, and the actions of operators.

mod display;
pub(crate) mod recovery;

use super::commits::ManifestChange;
use super::guests::GuestFault;
use super::schedule::shorten_timeouts;
use super::world::{Sim, SimEvent};
use crate::world::agents::{RunningService, ServiceId, SimulatedBehavior, resource_service_id};
use hafen_model::*;
use hafen_reconcile::NodeEvent;
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::query::definition_of;
use hafen_state::{Command, FEATURE_LEVEL, Membership, OverrideKind, OverrideScope, STORAGE_FORMAT_3_FEATURE_LEVEL};
use recovery::FaultRecoveryStep;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Something that the simulation does to the cluster: a failure, or an action of an operator.
#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    Guest(GuestFault),
    /// A commit makes these changes to the manifests.
    Commit(Vec<ManifestChange>),
    /// A commit undoes the last one.
    Revert,
    /// An operator runs `hafen rollback`.
    Rollback,
    /// The database replicas stop receiving writes from their primary. If `does_sync_check_hang` is set, their
    /// `promoteIf` commands hang instead of failing.
    ReplicasLag {
        duration_ms: u64,
        does_sync_check_hang: bool,
    },
    /// An operator accepts the loss of writes and promotes an outdated replica, for each database that has no
    /// up-to-date replica online.
    AcceptLoss,
    /// The starts of a resource fail on all hosts. With `fails_all_actions`, all its actions do.
    BrokenAgent {
        resource: ResourceId,
        fails_all_actions: bool,
        duration_ms: u64,
    },
    /// A machine loses its power together with its fencing devices.
    PowerCutWithDevices {
        host: usize,
        duration_ms: u64,
    },
    /// A commit changes the templates.
    TemplateChange(String),
    /// The disk of a host is full, so no configuration file can be written.
    DiskFull {
        host: usize,
        duration_ms: u64,
    },
    /// The daemon dies after `file_operation_count` more file operations. If `cuts_power` is set, the whole machine
    /// loses its power instead.
    CrashWhileWriting {
        host: usize,
        file_operation_count: u32,
        cuts_power: bool,
    },
    PowerCut {
        host: usize,
        duration_ms: u64,
    },
    /// Cuts the power of each host that currently runs the primary of a resource with `promoteIf`.
    PrimaryPowerCut {
        duration_ms: u64,
    },
    /// All machines lose their power.
    AllPowerCut {
        duration_ms: u64,
    },
    DaemonKilled {
        host: usize,
        duration_ms: u64,
    },
    DaemonRestart {
        host: usize,
    },
    /// The whole machine is suspended, including its services.
    MachinePaused {
        host: usize,
        duration_ms: u64,
    },
    /// Only the daemon is suspended. The host's services and agents continue.
    DaemonStalled {
        host: usize,
        duration_ms: u64,
    },
    /// The host can neither send nor receive messages.
    Isolated {
        host: usize,
        duration_ms: u64,
    },
    /// No message from `host` reaches `other_host`. With `cuts_both_directions`, none comes back either.
    LinkCut {
        host: usize,
        other_host: usize,
        cuts_both_directions: bool,
        duration_ms: u64,
    },
    /// The hosts whose bit is set in `first_side_host_mask` and the other hosts cannot reach each other.
    Partition {
        first_side_host_mask: u64,
        duration_ms: u64,
    },
    /// The host sends messages but receives none.
    InboundBlocked {
        host: usize,
        duration_ms: u64,
    },
    PacketLoss {
        percent: u64,
        duration_ms: u64,
    },
    SlowLinks {
        host: usize,
        extra_delay_ms: u64,
        duration_ms: u64,
    },
    LeaderStepsDown,
    /// The nodes that make the next `count` proposals never learn their outcome.
    LostReplies {
        count: u32,
    },
    DiskStalls {
        host: usize,
        duration_ms: u64,
    },
    /// The machine loses its power, and boots from an older copy of its disk that lacks the last `lost_entry_count` log
    /// entries.
    OldDisk {
        host: usize,
        lost_entry_count: usize,
        duration_ms: u64,
    },
    ClockJumps {
        host: usize,
        jump_ms: i64,
    },
    ServiceDies {
        resource: ResourceId,
    },
    AgentMisbehaves {
        host: usize,
        resource: ResourceId,
        kind: ActionKind,
        behavior: SimulatedBehavior,
    },
    /// The host's TCP port is blocked in both directions. Raft requests fail, but heartbeats still pass.
    TcpBlocked {
        host: usize,
        duration_ms: u64,
    },
    /// No agent can be executed on the hosts whose bit is set in `host_mask`, for example because their directory is
    /// missing or the disk is full.
    AgentsUnavailable {
        host_mask: u64,
        duration_ms: u64,
    },
    DeviceMisbehaves {
        host: usize,
        behavior: SimulatedBehavior,
        duration_ms: u64,
    },
    StartedByHand {
        host: usize,
        resource: ResourceId,
    },
    /// An admin migrates a running service without telling the cluster.
    MovedByHand {
        host: usize,
        resource: ResourceId,
    },
    /// A snapshot of the machine's memory and disk is taken now, and restored after `duration_ms`.
    SnapshotRestored {
        host: usize,
        duration_ms: u64,
    },
    /// An operator runs `hafen recover` on `host`, which continues alone. The other nodes come back after
    /// `duration_ms`.
    Recover {
        host: usize,
        duration_ms: u64,
    },
    /// A voter becomes a Raft learner for a while: it receives the log, but does not vote.
    BecomesLearner {
        host: usize,
        duration_ms: u64,
    },
    /// A commit changes a parameter of the resource.
    ParameterChangePushed {
        resource: ResourceId,
    },
    /// A commit removes the resource `web`, and another one adds it again after `duration_ms`.
    ResourceRemovalPushed {
        duration_ms: u64,
    },
    /// A commit renames the resource `web`.
    ResourceRenamePushed,
    /// A commit allows one more replica of each clone.
    HigherCloneMaxPushed,
    /// A commit turns the resource `web` into a clone, and another one reverts that after `duration_ms`.
    CloneConversionPushed {
        duration_ms: u64,
    },
    /// An operator sets an override, and removes it after `duration_ms`.
    Override {
        scope: OverrideScope,
        kind: OverrideKind,
        duration_ms: u64,
    },
    /// An operator moves the resource to the host.
    Move {
        resource: ResourceId,
        host: usize,
    },
    /// An operator clears all recorded failures.
    Cleanup,
    FenceRequested {
        host: usize,
    },
    /// An operator asks the node to stop its services and leave.
    LeaveRequested {
        host: usize,
    },
    /// The daemon restarts with the newest version of hafen.
    Upgrade {
        host: usize,
    },
}

/// The duration in ms that is used for a fault that never ends. It is longer than any script runs.
pub const FOREVER_MS: u64 = 100_000_000;

impl Fault {
    /// If this fault makes the fencing devices of a host report a false power state, returns that host.
    pub fn host_with_lying_devices(&self) -> Option<usize> {
        let Self::DeviceMisbehaves { host, behavior: SimulatedBehavior::ReportsFalsely, .. } = self else {
            return None;
        };
        Some(*host)
    }

    /// How long the fault lasts, in ms. Zero for a fault that happens in one moment.
    pub fn duration_ms(&self) -> u64 {
        match self {
            Self::DiskFull { duration_ms, .. }
            | Self::Guest(
                GuestFault::LibvirtHangs { duration_ms, .. } | GuestFault::SharedDirUnmounted { duration_ms, .. },
            ) => *duration_ms,
            Self::ReplicasLag { duration_ms, .. }
            | Self::BrokenAgent { duration_ms, .. }
            | Self::PowerCutWithDevices { duration_ms, .. } => *duration_ms,
            Self::Commit(_) | Self::Revert | Self::Rollback | Self::AcceptLoss => 0,
            Self::Guest(_) | Self::TemplateChange(_) | Self::CrashWhileWriting { .. } => 0,
            Self::PowerCut { duration_ms, .. }
            | Self::PrimaryPowerCut { duration_ms }
            | Self::AllPowerCut { duration_ms }
            | Self::DaemonKilled { duration_ms, .. }
            | Self::OldDisk { duration_ms, .. }
            | Self::Recover { duration_ms, .. }
            | Self::ResourceRemovalPushed { duration_ms }
            | Self::CloneConversionPushed { duration_ms } => *duration_ms,
            Self::MachinePaused { duration_ms, .. }
            | Self::DaemonStalled { duration_ms, .. }
            | Self::Isolated { duration_ms, .. }
            | Self::LinkCut { duration_ms, .. }
            | Self::Partition { duration_ms, .. }
            | Self::InboundBlocked { duration_ms, .. }
            | Self::PacketLoss { duration_ms, .. }
            | Self::SlowLinks { duration_ms, .. }
            | Self::DiskStalls { duration_ms, .. }
            | Self::SnapshotRestored { duration_ms, .. }
            | Self::BecomesLearner { duration_ms, .. }
            | Self::TcpBlocked { duration_ms, .. }
            | Self::AgentsUnavailable { duration_ms, .. }
            | Self::DeviceMisbehaves { duration_ms, .. }
            | Self::Override { duration_ms, .. } => *duration_ms,
            Self::DaemonRestart { .. }
            | Self::LeaderStepsDown
            | Self::LostReplies { .. }
            | Self::ClockJumps { .. }
            | Self::ServiceDies { .. }
            | Self::AgentMisbehaves { .. }
            | Self::StartedByHand { .. }
            | Self::MovedByHand { .. }
            | Self::ParameterChangePushed { .. }
            | Self::ResourceRenamePushed
            | Self::HigherCloneMaxPushed
            | Self::Move { .. }
            | Self::Cleanup
            | Self::FenceRequested { .. }
            | Self::LeaveRequested { .. }
            | Self::Upgrade { .. } => 0,
        }
    }
}

/// The group of a resource, or the resource itself if it has none. Only whole groups can be moved.
fn enclosing_group_or_resource(spec: &Spec, resource: &ResourceId) -> ResourceId {
    let group = spec.groups.iter().find(|(_, group)| group.members.contains(resource));
    group.map_or_else(|| resource.clone(), |(name, _)| name.clone())
}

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
            Fault::Rollback => self.roll_back(),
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
                self.hosts[host].machine_paused_until_ms = self.now_ms + duration_ms
            }
            Fault::DaemonStalled { host, duration_ms } => {
                self.hosts[host].daemon_stalled_until_ms = self.now_ms + duration_ms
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
                if self.hosts[host].is_voter && self.set_voter_status(host, false) {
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
            Fault::ResourceRemovalPushed { duration_ms } => {
                if let Some(removed_resource) = self.remove_web_resource() {
                    self.enqueue(
                        duration_ms,
                        SimEvent::ApplyRecovery(FaultRecoveryStep::AddResource(
                            "web".into(),
                            Box::new(removed_resource),
                        )),
                    );
                    self.push();
                }
            }
            Fault::ResourceRenamePushed => {
                if let Some(removed_resource) = self.remove_web_resource() {
                    self.spec.resources.insert("site".into(), removed_resource);
                    self.push();
                }
            }
            // Skip this fault while the cluster's feature level is below `STORAGE_FORMAT_3_FEATURE_LEVEL`. Such older
            // versions keep the replica limit from the time of each claim, so the additional replica would never start.
            Fault::HigherCloneMaxPushed if self.newest_state().feature_level < STORAGE_FORMAT_3_FEATURE_LEVEL => {}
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
                super::files::set_shared_template_text(&mut self.spec, &text);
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
            Fault::Cleanup => self.clear_failures(),
            Fault::FenceRequested { host } => self.request_fencing(host),
            Fault::LeaveRequested { host } => self.send_to_daemon(host, NodeEvent::Stop),
            Fault::Upgrade { host } => {
                self.hosts[host].feature_level = FEATURE_LEVEL;
                self.send_to_daemon(host, NodeEvent::Restart);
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

    /// An operator runs `hafen fence`.
    fn request_fencing(&mut self, host: usize) {
        let node = self.hosts[host].name.clone();
        if self.newest_state().feature_level < STORAGE_FORMAT_3_FEATURE_LEVEL {
            _ = self.set_override(OverrideScope::Node(node), OverrideKind::Fence);
            return;
        }
        _ = self.submit_as_operator(vec![Command::FenceBoot {
            node,
            boot: self.boot_seen_by_operator(host),
            test_level: None,
            by: "ann".into(),
            reason: "a test".into(),
            expires_ms: None,
        }]);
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

    fn send_to_daemon(&mut self, host: usize, event: NodeEvent) {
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

    pub(super) fn cut_power(&mut self, host: usize, duration_ms: u64) {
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

    fn start_by_hand(&mut self, host: usize, resource: &ResourceId) {
        let Some(service_id) = self.spec_service_id(resource) else { return };
        let Some(definition) = definition_of(&self.spec, resource).map(Arc::new) else { return };
        // The cluster never probes a witness, so it could not find the service there.
        let is_probed = self.spec.nodes.get(&self.hosts[host].name).is_some_and(|node| node.role != NodeRole::Witness);
        if self.hosts[host].is_up && is_probed {
            let service = RunningService {
                is_promoted: false,
                definition,
                is_ignored_by_checkers: false,
                started_by_hand_at_ms: Some(self.now_ms),
                moved_by_hand_at_ms: None,
            };
            self.hosts[host].services.entry(service_id).or_insert(service);
        }
    }

    /// An admin migrates a running service without telling the cluster.
    fn move_by_hand(&mut self, resource: &ResourceId, destination_host: usize) {
        let Some(service_id) = self.spec_service_id(resource) else { return };
        let is_migratable = self.spec.resources.get(resource).is_some_and(|resource| resource.migratable);
        let state = self.newest_state();
        let [source_host] = self.hosts_running(&service_id)[..] else { return };
        let can_move = is_migratable
            && source_host != destination_host
            && self.allows_manual_move(source_host, &service_id)
            && self.allows_manual_move(destination_host, &service_id);
        let is_claimed_at_source = state.claims_of(resource).all(|(key, claim)| {
            key.node == self.hosts[source_host].name && claim.is_running() && key.instance.number.is_none()
        });
        if !can_move
            || !is_claimed_at_source
            || state.feature_level < STORAGE_FORMAT_3_FEATURE_LEVEL
            || !self.can_reach(source_host, destination_host)
        {
            return;
        }
        if let Some(service) = self.hosts[source_host].services.remove(&service_id) {
            let moved_at_ms = Some(self.now_ms.max(self.hosts[source_host].agent_exec_fails_until_ms));
            self.hosts[destination_host]
                .services
                .insert(service_id.clone(), RunningService { moved_by_hand_at_ms: moved_at_ms, ..service });
            self.checker.record_migration(source_host, destination_host, &service_id);
            self.checker.record_service_death(source_host, &service_id);
        }
    }

    /// Whether a host can be the source or destination of a manual migration. No agent may be acting on the service
    /// there, and the cluster must be able to probe the host. The cluster does not probe a node that has no running
    /// daemon or may not run resources.
    fn allows_manual_move(&self, host: usize, service_id: &ServiceId) -> bool {
        let machine = &self.hosts[host];
        let Some(node) = self.newest_state().nodes.get(&machine.name) else { return false };
        node.membership == Membership::Online
            && node.incarnation.boot == self.boot_id(host)
            && self.spec.nodes.get(&machine.name).is_some_and(|node| node.role.runs_resources())
            && self.is_log_participant(host)
            && !machine.running_actions.values().any(|action| action.service_id() == *service_id)
    }

    fn remove_web_resource(&mut self) -> Option<Resource> {
        let removed_resource = self.spec.resources.remove("web")?;
        self.spec.orders.remove("db-web");
        self.spec.colocations.remove("web-with-db");
        self.spec.clones.remove("webs");
        Some(removed_resource)
    }

    fn set_override(&mut self, scope: OverrideScope, kind: OverrideKind) -> bool {
        let by = "ann".into();
        let reason = "a test".into();
        self.submit_as_operator(vec![Command::SetOverride { scope, kind, by, reason, expires_ms: None }])
    }

    /// Removes the overrides for which `matches` returns true. Returns false if no leader received the commands.
    pub(super) fn clear_overrides(&mut self, matches: impl Fn(&OverrideScope, &OverrideKind) -> bool) -> bool {
        let matching_ids = self
            .newest_state()
            .overrides
            .iter()
            .filter(|(_, entry)| matches(&entry.scope, &entry.kind))
            .map(|(id, _)| *id);
        let commands: Vec<_> = matching_ids.map(|id| Command::ClearOverride { id, by: "ann".into() }).collect();
        commands.is_empty() || self.submit_as_operator(commands)
    }

    pub(super) fn clear_failures(&mut self) {
        self.last_operator_action_at_ms = self.now_ms + 500;
        let mut commands = vec![Command::ClearFailures { resource: None, node: None, by: "ann".into() }];
        commands.extend(self.promotion_score_commands());
        _ = self.submit_as_operator(commands);
    }

    /// Pushes `self.spec` as a new commit, and repeats the push until it has become the target.
    pub fn push(&mut self) {
        for resource in self.spec.resources.values_mut() {
            shorten_timeouts(resource);
        }
        super::files::refresh_file_sets(&mut self.spec);
        self.reset_spec_if_renames_refused();
        let (digest, chunks) = spec_to_chunks(&self.spec);
        self.pushed_digest = Some(digest);
        let chunk_count = chunks.len() as u32;
        let parent_revision = self.newest_state().target.as_ref().map(|target| target.revision.clone());
        let mut commands = Vec::new();
        for (number, bytes) in (0..).zip(chunks) {
            commands.push(Command::SpecChunk { digest, number, total: chunk_count, bytes });
        }
        let revision = Revision::new(format!("{:010x}{:030x}", self.last_unique_id, 0));
        commands.extend(self.promotion_score_commands());
        let is_already_target = self.newest_state().target.as_ref().is_some_and(|target| target.spec == digest);
        // Do not push if this spec is already the target, or if the cluster has rolled it back.
        if is_already_target || self.newest_state().rollout.matching_rolled_back_revision(&self.spec).is_some() {
            return;
        }
        commands.push(Command::SetTarget { revision, parent: parent_revision, spec: digest, by: "ann".into() });
        if self.spec.files.is_empty()
            || self.newest_state().feature_level >= hafen_state::STORAGE_FORMAT_3_FEATURE_LEVEL
        {
            _ = self.submit_as_operator(commands);
        }
        // The push is lost if the leader fails, or another push may replace it. So check again later, and push again if
        // necessary.
        self.enqueue(1_000, SimEvent::PushPendingSpec);
    }

    /// The promotion scores that the agents of promotable resources report for each node.
    pub fn promotion_score_commands(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        for (index, node) in self.newest_state().nodes.keys().enumerate() {
            commands.push(Command::SetAttribute {
                node: node.clone(),
                boot: None,
                name: "master-drbd".into(),
                value: Some((10 + index).to_string()),
            });
        }
        commands
    }

    /// The hosts whose membership differs from `membership`, with their actual membership. Excluded and permanently
    /// lost hosts are left out.
    pub fn hosts_with_other_membership(&self, membership: Membership) -> BTreeMap<&NodeId, Option<Membership>> {
        let mut hosts = BTreeMap::new();
        for host in &self.hosts {
            let actual_membership = self.newest_state().nodes.get(&host.name).map(|node| node.membership);
            if !host.stays_off && host.exclusion.is_none() && actual_membership != Some(membership) {
                hosts.insert(&host.name, actual_membership);
            }
        }
        hosts
    }
}

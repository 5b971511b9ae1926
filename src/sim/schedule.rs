//! Creates a schedule from a seed: a cluster, and the faults that will happen to it, with their times.
//!
//! All faults are chosen before the run begins. Some of them can therefore be left out without changing the others,
//! which `shrink` does to find the faults that matter.

use super::build::SimSpecBuilder;
use super::faults::Fault;
use super::rng::Rng;
use crate::world::agents::SimulatedBehavior;
use hafen_model::*;
use hafen_state::{OverrideKind, OverrideScope};
use std::collections::BTreeMap;
use std::time::Duration;

/// The usual earliest time of the first fault, in ms. By then all services have just started. In one of
/// [`STARTUP_FAULTS_ONE_IN`] seeds, the faults begin earlier.
pub const FIRST_FAULT_MS: u64 = 3_500;
const STARTUP_FAULTS_ONE_IN: u64 = 8;
/// The number of different clusters that seeds choose from. The startup of each is simulated only once, and all
/// schedules for that cluster continue from a copy of it.
pub const DISTINCT_CLUSTER_COUNT: u64 = 128;
/// In one of this many seeds, the cluster has services with rendered configuration files.
const CONFIG_FILE_SCHEDULE_ONE_IN: u64 = 8;
/// In one of this many seeds, the cluster runs a guest.
const GUEST_SCHEDULE_ONE_IN: u64 = 12;
/// In one of this many seeds, the cluster has a replicated database, and commits keep changing its manifests.
const MANIFEST_CHANGE_SCHEDULE_ONE_IN: u64 = 6;
/// The limits for the number of faults in a schedule. Several faults can overlap.
const MIN_FAULTS: u64 = 1;
const MAX_FAULTS: u64 = 9;
/// In one of this many seeds, the schedule begins with a predefined combination of faults that random choice would
/// rarely produce.
const PREDEFINED_SCENARIO_ONE_IN: u64 = 6;
/// In one seed of this many, the TCP port of a node is closed, and no other fault happens.
const CLOSED_PORT_ONE_IN: u64 = 100;
/// The longest time between two faults, in ms.
const MAX_FAULT_GAP_MS: u64 = 3_000;
/// The longest additional delay of a link, in ms.
pub(super) const MAX_LINK_DELAY_MS: u64 = 9_000;

/// A fault and its time.
#[derive(Debug, Clone)]
pub struct PlannedFault {
    /// The time of the fault, in ms since the start of the simulation.
    pub at_ms: u64,
    pub fault: Fault,
}

impl PlannedFault {
    pub fn new(at_ms: u64, fault: Fault) -> Self {
        Self { at_ms, fault }
    }
}

/// The input of one simulation run: the cluster, and the faults with their times.
#[derive(Debug, Clone)]
pub struct Schedule {
    pub seed: u64,
    /// Identifies the cluster. Schedules with the same id have the same spec and the same startup phase.
    pub cluster_id: u64,
    /// Whether faults already happen while the cluster is starting.
    pub has_faults_during_startup: bool,
    pub spec: Spec,
    /// The feature level of each node that runs an older version than this build.
    pub feature_levels: BTreeMap<NodeId, u32>,
    pub faults: Vec<PlannedFault>,
}

impl Schedule {
    /// A cluster without faults, for scripts and tests.
    pub fn without_faults(cluster_id: u64, spec: Spec) -> Self {
        Self {
            seed: 1,
            cluster_id,
            has_faults_during_startup: false,
            spec,
            feature_levels: BTreeMap::new(),
            faults: Vec::new(),
        }
    }

    pub fn from_seed(seed: u64) -> Self {
        if seed % GUEST_SCHEDULE_ONE_IN == 7 {
            return super::guests::guest_schedule(seed);
        }
        if seed % MANIFEST_CHANGE_SCHEDULE_ONE_IN == 3 {
            return super::commits::schedule_with_manifest_changes(seed);
        }
        let mut rng = Rng::new(seed);
        let cluster_id = rng.range(0, DISTINCT_CLUSTER_COUNT);
        let schedule = Self::generate(seed, cluster_id, rng);
        if seed.is_multiple_of(CONFIG_FILE_SCHEDULE_ONE_IN) && schedule.feature_levels.is_empty() {
            schedule.with_config_file_services()
        } else {
            schedule
        }
    }

    /// Adds services that have files, and faults that concern those files.
    fn with_config_file_services(mut self) -> Self {
        let last_fault_at_ms =
            self.faults.iter().map(|planned_fault| planned_fault.at_ms).max().unwrap_or(0).max(FIRST_FAULT_MS);
        self.faults.extend(super::files::random_file_faults(
            self.spec.nodes.len(),
            (FIRST_FAULT_MS, last_fault_at_ms + MAX_FAULT_GAP_MS),
            &mut Rng::new(!self.seed),
        ));
        Self {
            spec: super::files::add_services_with_config_files(self.spec),
            cluster_id: self.cluster_id + DISTINCT_CLUSTER_COUNT,
            ..self
        }
    }

    fn generate(seed: u64, cluster_id: u64, mut rng: Rng) -> Self {
        let mut cluster_rng = Rng::new(cluster_id);
        let node_names = ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"];
        let host_count = *cluster_rng.pick(&[2, 3, 3, 3, 3, 3, 3, 4, 5, 5, 7, 9]);
        let spec = random_cluster(&node_names[..host_count], &mut cluster_rng);
        let has_faults_during_startup = rng.one_in(STARTUP_FAULTS_ONE_IN);
        let mut feature_levels = BTreeMap::new();
        // Start all nodes with the same old version. A first member with a newer version would raise the cluster's
        // feature level, and the older nodes could then not join.
        if cluster_rng.one_in(10) && !has_faults_during_startup {
            let feature_level = if cluster_id.is_multiple_of(2) { 1 } else { 3 };
            feature_levels = node_names[..host_count].iter().map(|name| ((*name).into(), feature_level)).collect();
        }
        let mut at_ms = if has_faults_during_startup { rng.range(0, FIRST_FAULT_MS) } else { FIRST_FAULT_MS };
        let mut faults = Vec::new();
        if rng.one_in(PREDEFINED_SCENARIO_ONE_IN) {
            faults = random_scenario(&spec, host_count, at_ms, &mut rng);
            at_ms += MAX_FAULT_GAP_MS;
        }
        if feature_levels.is_empty() && rng.one_in(CLOSED_PORT_ONE_IN) {
            // Add no other fault, because the check that a node with a blocked port becomes suspect runs only if this
            // is the only fault.
            let fault = Fault::TcpBlocked { host: rng.index_below(host_count), duration_ms: rng.range(40_000, 60_000) };
            return Self {
                seed,
                cluster_id,
                has_faults_during_startup,
                spec,
                feature_levels,
                faults: vec![PlannedFault { at_ms, fault }],
            };
        }
        for _ in 0..rng.range(MIN_FAULTS, MAX_FAULTS + 1) {
            at_ms += rng.range(50, MAX_FAULT_GAP_MS);
            faults.push(PlannedFault::new(at_ms, random_fault(&spec, &feature_levels, host_count, &mut rng)));
        }
        Self { seed, cluster_id, has_faults_during_startup, spec, feature_levels, faults }
    }

    /// The same schedule with only these faults.
    pub fn with_only_faults(&self, fault_indexes: &[usize]) -> Self {
        let faults = fault_indexes.iter().filter_map(|index| self.faults.get(*index).cloned()).collect();
        Self { faults, ..self.clone() }
    }
}

/// Creates the spec of a random cluster. It has a group and services that depend on each other, and sometimes a
/// promotable clone on which the group depends.
fn random_cluster(nodes: &[&str], rng: &mut Rng) -> Spec {
    let mut builder = SimSpecBuilder::new(nodes);
    builder.add_resources(&["db", "fs", "ip", "web"]);
    builder.add_group("g", &["fs", "ip"]);
    builder.add_order("db", "web");
    if rng.one_in(3) {
        builder.add_colocation("web", "db", Strength::Required, 1);
    }
    if rng.one_in(2) {
        builder.add_resource("drbd");
        let notifies_replicas = rng.one_in(2);
        let is_interleaved = rng.one_in(2);
        let clone = builder.add_clone("ms", "drbd");
        clone.max = Some(2);
        clone.promotable = Some(Promotable { max: 1, per_node: 1 });
        clone.notify = notifies_replicas;
        clone.interleave = is_interleaved;
        if rng.one_in(2) {
            builder.add_order("ms.Promote", "g");
            builder.add_colocation("g", "ms", Strength::Required, 1).with.role = Some(Role::Promoted);
        }
    }
    if rng.one_in(4) {
        builder.add_resource("pool");
        let clone = builder.add_clone("pools", "pool");
        clone.globally_unique = true;
        clone.per_node = 2;
        clone.max = Some(3);
    }
    for node in nodes {
        match rng.range(0, 6) {
            0 => builder.set_fencing_levels(node, 2, false),
            1 => builder.set_fencing_levels(node, 2, true),
            _ => {}
        }
    }
    // Some clusters use only watchdogs for fencing. Their resources must stop when the quorum is lost.
    let has_watchdogs = nodes.len() >= 3 && rng.one_in(5);
    if has_watchdogs {
        for node in nodes {
            builder.use_watchdog(node);
        }
    }
    // A witness votes but runs no resources.
    if nodes.len() >= 3 && rng.one_in(5) {
        let last_node = nodes[nodes.len() - 1];
        builder.spec.nodes.get_mut(last_node).expect("the builder has added every node").role = NodeRole::Witness;
    }
    let mut spec = builder.spec;
    for device in spec.devices.values_mut() {
        device.check = Duration::from_secs(5);
    }
    let fencing_policy = &mut spec.cluster.fencing;
    fencing_policy.timeout = Duration::from_secs(5);
    fencing_policy.max_fences = 10;
    for resource in spec.resources.values_mut() {
        shorten_timeouts(resource);
        if rng.one_in(8) && !has_watchdogs {
            resource.quorum_loss = *rng.pick(&[QuorumLoss::Freeze, QuorumLoss::Demote]);
        }
        if rng.one_in(8) {
            resource.stickiness = 0;
        }
    }
    for name in ["db", "web"] {
        if rng.one_in(3) {
            make_migratable(spec.resources.get_mut(name).expect("the resource was added above"));
        }
    }
    if rng.one_in(4) {
        let confirmation_deadline = Duration::from_secs(rng.range(1, 10));
        spec.cluster.confirmation = Some(CommitConfirmation {
            deadline: confirmation_deadline,
            stable: Duration::from_secs(1),
            by: ConfirmedBy::Health,
        });
    }
    if rng.one_in(2) {
        let reload_support = Some(ReloadSupport { legacy: false, params: ["size".to_owned()].into() });
        let agent = spec.resources["db"].agent.clone();
        let unique_params = [("state".to_owned(), ["state".to_owned()].into())].into();
        spec.agents.insert(agent, AgentTraits { unique: unique_params, reload: reload_support });
    }
    spec
}

/// Allows live migration of a resource, and adds the two operations for it.
pub fn make_migratable(resource: &mut Resource) {
    resource.migratable = true;
    let operation_settings =
        OperationSettings { interval: Duration::ZERO, timeout: Duration::from_secs(3), on_fail: OnFail::Restart };
    for name in [OpName::MigrateTo, OpName::MigrateFrom] {
        resource.operations.entry(name).or_insert_with(|| operation_settings.clone());
    }
}

/// Sets short timeouts and frequent monitors, because a schedule lasts only half a minute.
pub fn shorten_timeouts(resource: &mut Resource) {
    let notify_operation =
        OperationSettings { interval: Duration::ZERO, timeout: Duration::ZERO, on_fail: OnFail::Ignore };
    resource.operations.insert(OpName::Notify, notify_operation);
    for (name, operation_settings) in &mut resource.operations {
        operation_settings.timeout = Duration::from_secs(3);
        if *name == OpName::Monitor {
            operation_settings.interval = Duration::from_secs(3);
        }
        // Fence after a failed stop, unless a script has chosen another policy than the default.
        if *name == OpName::Stop && operation_settings.on_fail == OnFail::Restart {
            operation_settings.on_fail = OnFail::Fence;
        }
    }
}

/// A service migrates, and meanwhile an agent, a node or a network link fails.
fn migration_failure_scenario(
    spec: &Spec,
    resource: &ResourceId,
    host_count: usize,
    at_ms: u64,
    rng: &mut Rng,
) -> Vec<PlannedFault> {
    // In this variant the migration fails, and the destination host can neither probe nor stop the service.
    let is_destination_stuck = rng.one_in(4);
    let mut kind = *rng.pick(&[ActionKind::MigrateTo, ActionKind::MigrateTo, ActionKind::MigrateFrom]);
    let mut behavior = *rng.pick(&[
        SimulatedBehavior::Hangs,
        SimulatedBehavior::Hangs,
        SimulatedBehavior::Fails,
        SimulatedBehavior::ReportsFalsely,
        SimulatedBehavior::Slow,
    ]);
    if is_destination_stuck {
        kind = ActionKind::MigrateTo;
        behavior = SimulatedBehavior::Fails;
    }
    let mut faults = Vec::new();
    for host in 0..host_count {
        faults.push(PlannedFault::new(at_ms + 50, agent_fault(host, resource, kind, behavior)));
    }
    let destination_host = rng.index_below(host_count);
    faults.push(PlannedFault::new(at_ms + 100, move_fault(resource, destination_host)));
    if is_destination_stuck {
        for kind in [ActionKind::Probe, ActionKind::Stop] {
            faults.push(PlannedFault::new(
                at_ms + 60,
                agent_fault(destination_host, resource, kind, SimulatedBehavior::Fails),
            ));
        }
        return faults;
    }
    let host = rng.index_below(host_count);
    let downtime_ms = rng.range(200, 6_000);
    let fault = match rng.range(0, 7) {
        0 | 1 => Fault::PowerCut { host, duration_ms: downtime_ms },
        2 => Fault::DaemonKilled { host, duration_ms: downtime_ms },
        3 => Fault::Isolated { host, duration_ms: rng.range(1_000, 9_000) },
        4 => drain_fault(spec, host, rng.range(1_000, 9_000)),
        5 => Fault::Move { resource: resource.clone(), host },
        _ => return faults,
    };
    faults.push(PlannedFault { at_ms: at_ms + rng.range(200, 3_000), fault });
    faults
}

/// Moves a service back and forth while the outcomes of proposals get lost. A node's report about an old claim may then
/// be committed late, when the node already has a new claim.
fn delayed_claim_report_scenario(
    resource: &ResourceId,
    host_count: usize,
    at_ms: u64,
    rng: &mut Rng,
) -> Vec<PlannedFault> {
    let first_host = rng.index_below(host_count);
    let second_host = rng.index_below(host_count);
    let return_at_ms = at_ms + rng.range(900, 2_500);
    let mut faults = vec![
        PlannedFault::new(at_ms + 100, move_fault(resource, first_host)),
        PlannedFault::new(at_ms + rng.range(110, 600), random_lost_replies(rng)),
        PlannedFault::new(return_at_ms, move_fault(resource, second_host)),
    ];
    if rng.one_in(2) {
        faults.push(PlannedFault::new(return_at_ms + rng.range(20, 600), random_lost_replies(rng)));
    }
    faults.push(PlannedFault::new(return_at_ms + rng.range(900, 2_500), move_fault(resource, first_host)));
    faults
}

fn random_lost_replies(rng: &mut Rng) -> Fault {
    Fault::LostReplies { count: rng.range(2, 9) as u32 }
}

/// A service dies just before its stop, and the stop takes long. Meanwhile a monitor reports that the service is gone.
fn crash_before_slow_stop_scenario(
    resource: &ResourceId,
    host_count: usize,
    at_ms: u64,
    rng: &mut Rng,
) -> Vec<PlannedFault> {
    let behavior = *rng.pick(&[SimulatedBehavior::Hangs, SimulatedBehavior::Slow, SimulatedBehavior::Slow]);
    let mut faults = Vec::new();
    for host in 0..host_count {
        faults.push(PlannedFault::new(at_ms + 50, agent_fault(host, resource, ActionKind::Stop, behavior)));
    }
    faults.push(PlannedFault::new(at_ms + 100, move_fault(resource, rng.index_below(host_count))));
    faults.push(PlannedFault::new(at_ms + rng.range(60, 700), Fault::ServiceDies { resource: resource.clone() }));
    faults
}

/// Isolates a running node while one device of its fencing level does not work. Fencing must fail, because a fencing
/// level needs all its devices.
fn partial_fencing_failure_scenario(spec: &Spec, at_ms: u64, rng: &mut Rng) -> Option<Vec<PlannedFault>> {
    let mut hosts = Vec::new();
    for (host, node) in spec.nodes.values().enumerate() {
        if node.fencing.iter().any(|level| level.len() > 1) {
            hosts.push(host);
        }
    }
    if hosts.is_empty() {
        return None;
    }
    let host = *rng.pick(&hosts);
    let duration_ms = rng.range(8_000, 20_000);
    let faults = [
        Fault::DeviceMisbehaves { host, behavior: SimulatedBehavior::PartlyWorks, duration_ms },
        Fault::Isolated { host, duration_ms },
    ];
    Some(faults.into_iter().map(|fault| PlannedFault { at_ms: at_ms + 50, fault }).collect())
}

/// An admin moves a service by hand, and a second fault happens before the cluster has noticed the move.
fn manual_move_scenario(resource: &ResourceId, host_count: usize, at_ms: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let host = rng.index_below(host_count);
    let other_host = rng.index_below(host_count);
    let resource = resource.clone();
    let manual_move = Fault::MovedByHand { host, resource: resource.clone() };
    let second_fault = match rng.range(0, 5) {
        0 => Fault::PowerCut { host: other_host, duration_ms: rng.range(1_000, 9_000) },
        1 => Fault::DaemonKilled { host: other_host, duration_ms: rng.range(100, 3_000) },
        2 => Fault::ParameterChangePushed { resource },
        3 => Fault::LeaderStepsDown,
        _ => Fault::Move { resource, host: other_host },
    };
    vec![
        PlannedFault { at_ms: at_ms + 50, fault: manual_move },
        PlannedFault { at_ms: at_ms + rng.range(60, 3_500), fault: second_fault },
    ]
}

/// Takes a snapshot of a machine, drains the node, and restores the snapshot. The machine then runs services that have
/// moved elsewhere.
fn snapshot_restore_scenario(spec: &Spec, host: usize, at_ms: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let duration_ms = rng.range(3_000, 9_000);
    let drain_override = drain_fault(spec, host, duration_ms + 6_000);
    vec![
        PlannedFault { at_ms: at_ms + 50, fault: Fault::SnapshotRestored { host, duration_ms } },
        PlannedFault { at_ms: at_ms + 100, fault: drain_override },
    ]
}

/// A device reports "off" for a running node, long enough for the cluster to notice. Then the node must be fenced.
fn false_power_off_report_scenario(host: usize, at_ms: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let false_off_fault =
        Fault::DeviceMisbehaves { host, behavior: SimulatedBehavior::ReportsFalsely, duration_ms: 30_000 };
    let isolation_fault = Fault::Isolated { host, duration_ms: rng.range(8_000, 16_000) };
    vec![
        PlannedFault { at_ms: at_ms + 50, fault: false_off_fault },
        PlannedFault { at_ms: at_ms + rng.range(6_000, 12_000), fault: isolation_fault },
    ]
}

/// Picks one of the predefined combinations of faults that random choice would rarely produce.
fn random_scenario(spec: &Spec, host_count: usize, at_ms: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let host = rng.index_below(host_count);
    let other_host = rng.index_below(host_count);
    let names: Vec<&ResourceId> = spec.resources.keys().collect();
    let resource = (*rng.pick(&names)).clone();
    let migratable_resources: Vec<&ResourceId> =
        spec.resources.iter().filter(|(_, candidate)| candidate.migratable).map(|(name, _)| name).collect();
    let has_watchdogs = spec.devices.values().any(FencingDevice::is_watchdog);
    // In clusters with watchdogs, choose the scenario with slow links more often, because delayed messages are the main
    // risk for watchdog leases.
    let scenario_index = if has_watchdogs && rng.one_in(2) { 0 } else { rng.range(0, 13) };
    if scenario_index == 8
        && let Some(faults) = partial_fencing_failure_scenario(spec, at_ms, rng)
    {
        return faults;
    }
    if has_watchdogs && rng.one_in(6) {
        let maintenance_fault = Fault::Override {
            scope: OverrideScope::Cluster,
            kind: OverrideKind::Maintenance,
            duration_ms: rng.range(3_000, 6_000),
        };
        let isolation_fault = Fault::Isolated { host, duration_ms: rng.range(16_000, 24_000) };
        return vec![
            PlannedFault::new(at_ms + 50, maintenance_fault),
            PlannedFault::new(at_ms + rng.range(800, 2_500), isolation_fault),
        ];
    }
    match scenario_index {
        12 => false_power_off_report_scenario(host, at_ms, rng),
        11 => vec![PlannedFault::new(
            at_ms + rng.range(50, 3_000),
            Fault::Recover { host, duration_ms: rng.range(4_000, 12_000) },
        )],
        10 => snapshot_restore_scenario(spec, host, at_ms, rng),
        9 if !migratable_resources.is_empty() => {
            let resource = *rng.pick(&migratable_resources);
            manual_move_scenario(resource, host_count, at_ms, rng)
        }
        7 => delayed_claim_report_scenario(&resource, host_count, at_ms, rng),
        6 => crash_before_slow_stop_scenario(&resource, host_count, at_ms, rng),
        5 if !migratable_resources.is_empty() => {
            let resource = *rng.pick(&migratable_resources);
            migration_failure_scenario(spec, resource, host_count, at_ms, rng)
        }
        0 => slow_links_then_isolation(host, at_ms, rng),
        1 => hanging_stop_while_cut_off(&resource, host, host_count, at_ms, rng),
        2 => daemon_killed_during_start(&resource, host, at_ms, rng),
        _ => manual_start_without_daemon(&resource, host, other_host, at_ms, rng),
    }
}

/// Slows the links of a node, and then isolates it. The last acknowledgement of its heartbeats, which renews its
/// watchdog lease, is then already old when it arrives.
fn slow_links_then_isolation(host: usize, at_ms: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let extra_delay_ms = rng.range(3_000, MAX_LINK_DELAY_MS);
    let cut_after_ms = rng.range(4_000, 12_000);
    vec![
        PlannedFault::new(at_ms + 50, Fault::SlowLinks { host, extra_delay_ms, duration_ms: cut_after_ms + 12_000 }),
        PlannedFault::new(at_ms + cut_after_ms, Fault::Isolated { host, duration_ms: rng.range(16_000, 24_000) }),
    ]
}

/// Blocks all outgoing messages of a node, while the stop of one of its services hangs.
fn hanging_stop_while_cut_off(
    resource: &ResourceId,
    host: usize,
    host_count: usize,
    at_ms: u64,
    rng: &mut Rng,
) -> Vec<PlannedFault> {
    let duration_ms = rng.range(18_000, 24_000);
    // Slow the links too, so that the leader's last heartbeat acknowledgements, which extend the node's watchdog lease,
    // arrive late.
    let slow_links = Fault::SlowLinks { host, extra_delay_ms: rng.range(2_500, 5_000), duration_ms: 9_000 };
    let mut faults = vec![
        PlannedFault::new(at_ms + 50, agent_fault(host, resource, ActionKind::Stop, SimulatedBehavior::Hangs)),
        PlannedFault::new(at_ms + 300, slow_links),
    ];
    for other_host in (0..host_count).filter(|other_host| *other_host != host) {
        faults.push(PlannedFault::new(
            at_ms + 300,
            Fault::LinkCut { host, other_host, cuts_both_directions: false, duration_ms },
        ));
    }
    faults
}

/// A daemon is killed while the start of a service hangs.
fn daemon_killed_during_start(resource: &ResourceId, host: usize, at_ms: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    vec![
        PlannedFault::new(at_ms + 50, agent_fault(host, resource, ActionKind::Start, SimulatedBehavior::Hangs)),
        PlannedFault::new(at_ms + 100, move_fault(resource, host)),
        PlannedFault::new(
            at_ms + rng.range(600, 2_000),
            Fault::DaemonKilled { host, duration_ms: rng.range(200, 1_200) },
        ),
    ]
}

/// An admin starts a service while the daemon is down. The probe that would find it hangs, and another node is lost.
fn manual_start_without_daemon(
    resource: &ResourceId,
    host: usize,
    other_host: usize,
    at_ms: u64,
    rng: &mut Rng,
) -> Vec<PlannedFault> {
    vec![
        PlannedFault::new(at_ms + 50, Fault::DaemonKilled { host, duration_ms: rng.range(1_200, 3_000) }),
        PlannedFault::new(at_ms + 100, Fault::StartedByHand { host, resource: resource.clone() }),
        PlannedFault::new(at_ms + 150, agent_fault(host, resource, ActionKind::Probe, SimulatedBehavior::Hangs)),
        PlannedFault::new(at_ms + rng.range(200, 1_500), Fault::PowerCut { host: other_host, duration_ms: 9_000 }),
    ]
}

fn agent_fault(host: usize, resource: &ResourceId, kind: ActionKind, behavior: SimulatedBehavior) -> Fault {
    Fault::AgentMisbehaves { host, resource: resource.clone(), kind, behavior }
}

fn move_fault(resource: &ResourceId, host: usize) -> Fault {
    Fault::Move { resource: resource.clone(), host }
}

fn node_name(spec: &Spec, host: usize) -> NodeId {
    spec.nodes.keys().nth(host).cloned().unwrap_or_default()
}

fn drain_fault(spec: &Spec, host: usize, duration_ms: u64) -> Fault {
    Fault::Override { scope: OverrideScope::Node(node_name(spec, host)), kind: OverrideKind::Drain, duration_ms }
}

/// Picks a random override that an operator sets for a short time.
fn random_override(spec: &Spec, host: usize, resource: ResourceId, rng: &mut Rng) -> Fault {
    let node = node_name(spec, host);
    let has_watchdogs = spec.devices.values().any(FencingDevice::is_watchdog);
    let (scope, kind) = match rng.range(0, 7) {
        0 | 1 => (OverrideScope::Cluster, OverrideKind::Maintenance),
        2 => (OverrideScope::Resource(resource), OverrideKind::Maintenance),
        3 => (OverrideScope::Resource(resource), OverrideKind::Ban { node }),
        4 => (OverrideScope::Resource(resource), OverrideKind::Stop),
        5 => (OverrideScope::Cluster, OverrideKind::Suspend),
        _ if has_watchdogs => (OverrideScope::Node(node), OverrideKind::Disarm),
        _ => (OverrideScope::Node(node), OverrideKind::Drain),
    };
    Fault::Override { scope, kind, duration_ms: rng.range(500, 6_000) }
}

/// Picks a random duration for a fault, in ms. One in six is longer than a watchdog lease.
fn random_duration_ms(rng: &mut Rng) -> u64 {
    if rng.one_in(6) { rng.range(15_000, 22_000) } else { rng.range(300, 8_000) }
}

pub(super) fn random_fault(
    spec: &Spec,
    feature_levels: &BTreeMap<NodeId, u32>,
    host_count: usize,
    rng: &mut Rng,
) -> Fault {
    let host = rng.index_below(host_count);
    let other_host = rng.index_below(host_count);
    let names: Vec<&ResourceId> = spec.resources.keys().collect();
    let resource = (*rng.pick(&names)).clone();
    match rng.range(0, 44) {
        0..=2 => Fault::PowerCut { host, duration_ms: rng.range(1_000, 9_000) },
        3 => Fault::AllPowerCut { duration_ms: rng.range(1_000, 4_000) },
        4 | 5 => Fault::DaemonKilled { host, duration_ms: rng.range(100, 3_000) },
        6 => Fault::DaemonRestart { host },
        7 | 8 => Fault::MachinePaused { host, duration_ms: rng.range(200, 7_000) },
        9 => Fault::DaemonStalled { host, duration_ms: rng.range(200, 5_000) },
        10 | 11 => Fault::Isolated { host, duration_ms: random_duration_ms(rng) },
        12 => Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms: random_duration_ms(rng) },
        13 => Fault::LinkCut { host, other_host, cuts_both_directions: false, duration_ms: random_duration_ms(rng) },
        14 => Fault::Partition { first_side_host_mask: rng.next_u64(), duration_ms: random_duration_ms(rng) },
        15 => Fault::InboundBlocked { host, duration_ms: random_duration_ms(rng) },
        16 => Fault::PacketLoss { percent: rng.range(5, 60), duration_ms: random_duration_ms(rng) },
        17 => Fault::SlowLinks { host, extra_delay_ms: rng.range(20, 600), duration_ms: random_duration_ms(rng) },
        18 => Fault::LeaderStepsDown,
        19 => Fault::LostReplies { count: rng.range(1, 6) as u32 },
        20 => Fault::DiskStalls { host, duration_ms: rng.range(100, 3_000) },
        21 => {
            Fault::OldDisk { host, lost_entry_count: rng.range(1, 60) as usize, duration_ms: rng.range(1_000, 4_000) }
        }
        22 => Fault::ClockJumps { host, jump_ms: rng.range(0, 14_400_000) as i64 - 7_200_000 },
        23 | 24 => Fault::ServiceDies { resource },
        25..=27 => {
            let common_kinds = [ActionKind::Start, ActionKind::Stop, ActionKind::Monitor, ActionKind::Probe];
            let rare_kinds = [
                ActionKind::Promote,
                ActionKind::Demote,
                ActionKind::Notify,
                ActionKind::Reload,
                ActionKind::MigrateTo,
                ActionKind::MigrateFrom,
            ];
            let kind = if rng.one_in(3) { *rng.pick(&rare_kinds) } else { *rng.pick(&common_kinds) };
            let behavior = match kind {
                ActionKind::Probe if rng.one_in(6) => SimulatedBehavior::NotInstalled,
                ActionKind::Start if rng.one_in(3) => SimulatedBehavior::TakesEffectLate,
                _ => *rng.pick(&[
                    SimulatedBehavior::Fails,
                    SimulatedBehavior::Hangs,
                    SimulatedBehavior::ReportsFalsely,
                    SimulatedBehavior::Slow,
                ]),
            };
            Fault::AgentMisbehaves { host, resource, kind, behavior }
        }
        28 | 29 => {
            let device_behaviors = [
                SimulatedBehavior::Fails,
                SimulatedBehavior::Hangs,
                SimulatedBehavior::TakesEffectLate,
                SimulatedBehavior::PartlyWorks,
                SimulatedBehavior::ReportsFalsely,
            ];
            let behavior = if rng.one_in(3) { *rng.pick(&device_behaviors) } else { *rng.pick(&device_behaviors[..4]) };
            Fault::DeviceMisbehaves { host, behavior, duration_ms: rng.range(2_000, 12_000) }
        }
        30 => Fault::StartedByHand { host, resource },
        31 => Fault::ParameterChangePushed { resource },
        32 => match rng.range(0, 4) {
            0 => Fault::ResourceRemovalPushed { duration_ms: rng.range(100, 6_000) },
            1 => Fault::ResourceRenamePushed,
            2 => Fault::HigherCloneMaxPushed,
            _ => Fault::CloneConversionPushed { duration_ms: rng.range(500, 6_000) },
        },
        33 => drain_fault(spec, host, rng.range(1_000, 9_000)),
        34 => Fault::Move { resource, host },
        35 | 36 => match rng.range(0, 4) {
            0 => Fault::Cleanup,
            1 | 2 => random_override(spec, host, resource, rng),
            _ => Fault::FenceRequested { host },
        },
        37 => Fault::LeaveRequested { host },
        42 => Fault::MovedByHand { host, resource },
        43 => Fault::BecomesLearner { host, duration_ms: random_duration_ms(rng) },
        41 => Fault::TcpBlocked { host, duration_ms: random_duration_ms(rng) },
        38 => Fault::AgentsUnavailable { host_mask: 1 << host, duration_ms: random_duration_ms(rng) },
        39 => Fault::AgentsUnavailable {
            host_mask: rng.next_u64() & ((1 << host_count) - 1),
            duration_ms: random_duration_ms(rng),
        },
        _ if !feature_levels.is_empty() => Fault::Upgrade { host },
        _ => Fault::PowerCut { host, duration_ms: rng.range(1_000, 9_000) },
    }
}

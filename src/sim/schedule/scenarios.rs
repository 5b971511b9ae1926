//! Predefined combinations of faults, which a random choice of single faults would rarely produce.

use super::random_faults::drain_fault;
use super::{MAX_LINK_DELAY_MS, PlannedFault};
use crate::faults::Fault;
use crate::rng::Rng;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, FencingDevice, ResourceId, Spec};
use hafen_state::{OverrideKind, OverrideScope};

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
pub(super) fn random_scenario(spec: &Spec, host_count: usize, at_ms: u64, rng: &mut Rng) -> Vec<PlannedFault> {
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

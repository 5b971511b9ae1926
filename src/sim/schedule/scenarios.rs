//! Rows with several faults, which a random choice of single faults would rarely combine.

use super::draw::Draw;
use crate::faults::Fault;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, ResourceId};
use hafen_state::{OverrideKind, OverrideScope};

/// The longest additional delay of a link, in ms.
pub const MAX_LINK_DELAY_MS: u64 = 9_000;

/// A service migrates, and meanwhile an agent, a node or a network link fails.
pub(super) fn failing_migration(d: &mut Draw<'_>) {
    use SimulatedBehavior::*;
    let resource = d.migratable_resource();
    d.add_after(50, move_fault(&resource, d.host));
    // In this variant the destination can neither probe nor stop the service.
    if d.rng.one_in(4) {
        add_agent_fault_everywhere(d, &resource, ActionKind::MigrateTo, Fails);
        d.add_agent_fault(d.host, &resource, ActionKind::Probe, Fails);
        d.add_agent_fault(d.host, &resource, ActionKind::Stop, Fails);
        return;
    }
    let kind = *d.rng.pick(&[ActionKind::MigrateTo, ActionKind::MigrateTo, ActionKind::MigrateFrom]);
    let behavior = *d.rng.pick(&[Hangs, Hangs, Fails, ReportsFalsely, Slow]);
    add_agent_fault_everywhere(d, &resource, kind, behavior);
    let host = d.any_host();
    let duration_ms = d.ms(200, 8_000);
    let fault = match d.rng.range(0, 7) {
        0 | 1 => Fault::PowerCut { host, duration_ms },
        2 => Fault::DaemonKilled { host, duration_ms },
        3 => Fault::Isolated { host, duration_ms },
        4 => Fault::Override { scope: OverrideScope::Node(d.node(host)), kind: OverrideKind::Drain, duration_ms },
        5 => Fault::Move { resource, host },
        _ => return,
    };
    d.add_between(150, 3_000, fault);
}

/// Moves a service back and forth while the outcomes of proposals get lost. A node's report about an old claim may then
/// be committed late, when the node already has a new claim.
pub(super) fn late_report_of_claim(d: &mut Draw<'_>) {
    let resource = d.resource();
    for host in [d.host, d.any_host()] {
        d.add(move_fault(&resource, host));
        let count = d.rng.range(2, 9) as u32;
        d.add_between(10, 600, Fault::LostReplies { count });
        d.at_ms += d.ms(900, 2_500);
    }
    d.add(move_fault(&resource, d.host));
}

/// A service dies just before its stop, and the stop takes long. Meanwhile a monitor reports that the service is gone.
pub(super) fn crash_before_slow_stop(d: &mut Draw<'_>) {
    let resource = d.agent_resource();
    let behavior = *d.rng.pick(&[SimulatedBehavior::Hangs, SimulatedBehavior::Slow, SimulatedBehavior::Slow]);
    add_agent_fault_everywhere(d, &resource, ActionKind::Stop, behavior);
    d.add_after(50, move_fault(&resource, d.host));
    d.add_between(10, 650, Fault::ServiceDies { resource });
}

/// Isolates a running node while one device of its fencing level does not work. Fencing must fail, because a fencing
/// level needs all its devices.
pub(super) fn half_of_a_fencing_level(d: &mut Draw<'_>) {
    let hosts = d.hosts_with_two_devices_in_a_level();
    let host = *d.rng.pick(&hosts);
    let duration_ms = d.ms(8_000, 20_000);
    d.add(Fault::DeviceMisbehaves { host, behavior: SimulatedBehavior::PartlyWorks, duration_ms });
    d.add(Fault::Isolated { host, duration_ms });
}

/// An admin moves a service by hand, and a second fault happens before the cluster has noticed the move.
pub(super) fn fault_after_move_by_hand(d: &mut Draw<'_>) {
    let resource = d.migratable_resource();
    d.add(Fault::MovedByHand { host: d.host, resource: resource.clone() });
    let host = d.any_host();
    let second_fault = match d.rng.range(0, 5) {
        0 => Fault::PowerCut { host, duration_ms: d.ms(1_000, 9_000) },
        1 => Fault::DaemonKilled { host, duration_ms: d.ms(100, 3_000) },
        2 => Fault::ParameterChangePushed { resource },
        3 => Fault::LeaderStepsDown,
        _ => Fault::Move { resource, host },
    };
    d.add_between(10, 3_500, second_fault);
}

/// Takes a snapshot of a machine, drains the node, and restores the snapshot. The machine then runs services that have
/// moved elsewhere.
pub(super) fn snapshot_restored_after_drain(d: &mut Draw<'_>) {
    let duration_ms = d.ms(3_000, 9_000);
    d.add(Fault::SnapshotRestored { host: d.host, duration_ms });
    d.add_override(OverrideScope::Node(d.node(d.host)), OverrideKind::Drain, duration_ms + 6_000);
}

/// A device reports "off" for a running node. Then the node must be fenced, before or after the cluster has noticed.
pub(super) fn device_reports_off_falsely(d: &mut Draw<'_>) {
    let host = d.host;
    d.add(Fault::DeviceMisbehaves { host, behavior: SimulatedBehavior::ReportsFalsely, duration_ms: 30_000 });
    let duration_ms = d.ms(8_000, 16_000);
    d.add_between(0, 12_000, Fault::Isolated { host, duration_ms });
}

pub(super) fn isolation_in_maintenance(d: &mut Draw<'_>) {
    let maintenance_ms = d.ms(3_000, 6_000);
    d.add_override(OverrideScope::Cluster, OverrideKind::Maintenance, maintenance_ms);
    let duration_ms = d.ms(16_000, 24_000);
    d.add_between(750, 2_500, Fault::Isolated { host: d.host, duration_ms });
}

/// Slows the links of a node, and then isolates it. The last acknowledgement of its heartbeats, which renews its
/// watchdog lease, is then already old when it arrives.
pub(super) fn slow_links_then_isolation(d: &mut Draw<'_>) {
    let host = d.host;
    let extra_delay_ms = d.ms(3_000, MAX_LINK_DELAY_MS);
    let cut_after_ms = d.ms(4_000, 12_000);
    let duration_ms = d.ms(16_000, 24_000);
    d.add(Fault::SlowLinks { host, extra_delay_ms, duration_ms: cut_after_ms + 12_000 });
    d.add_after(cut_after_ms, Fault::Isolated { host, duration_ms });
}

/// Blocks all outgoing messages of a node, while the stop of one of its services hangs.
pub(super) fn hanging_stop_while_cut_off(d: &mut Draw<'_>) {
    let host = d.host;
    let resource = d.agent_resource();
    d.add_agent_fault(host, &resource, ActionKind::Stop, SimulatedBehavior::Hangs);
    // Slow the links too, so that the leader's last heartbeat acknowledgements, which extend the node's watchdog lease,
    // arrive late.
    let extra_delay_ms = d.ms(2_500, 5_000);
    d.add_after(250, Fault::SlowLinks { host, extra_delay_ms, duration_ms: 9_000 });
    let duration_ms = d.ms(18_000, 24_000);
    for other_host in (0..d.traits.node_count).filter(|other_host| *other_host != host) {
        d.add_after(250, Fault::LinkCut { host, other_host, cuts_both_directions: false, duration_ms });
    }
}

/// A daemon is killed while the start of a service hangs.
pub(super) fn daemon_killed_during_start(d: &mut Draw<'_>) {
    let host = d.host;
    let resource = d.agent_resource();
    d.add_agent_fault(host, &resource, ActionKind::Start, SimulatedBehavior::Hangs);
    d.add_after(50, move_fault(&resource, host));
    let duration_ms = d.ms(200, 1_200);
    d.add_between(550, 2_000, Fault::DaemonKilled { host, duration_ms });
}

/// An admin starts a service while the daemon is down. The probe that would find it hangs, and another node is lost.
pub(super) fn start_by_hand_without_daemon(d: &mut Draw<'_>) {
    let resource = d.agent_resource();
    d.add_for(1_200, 3_000, |host, duration_ms| Fault::DaemonKilled { host, duration_ms });
    d.add_agent_fault(d.host, &resource, ActionKind::Probe, SimulatedBehavior::Hangs);
    d.add_after(50, Fault::StartedByHand { host: d.host, resource });
    let other_host = d.any_host();
    d.add_between(150, 1_500, Fault::PowerCut { host: other_host, duration_ms: 9_000 });
}

fn add_agent_fault_everywhere(d: &mut Draw<'_>, resource: &ResourceId, kind: ActionKind, behavior: SimulatedBehavior) {
    for host in 0..d.traits.node_count {
        d.add_agent_fault(host, resource, kind, behavior);
    }
}

fn move_fault(resource: &ResourceId, host: usize) -> Fault {
    Fault::Move { resource: resource.clone(), host }
}

//! Picks single faults at random.

use crate::faults::Fault;
use crate::rng::Rng;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, FencingDevice, NodeId, ResourceId, Spec};
use hafen_state::{OverrideKind, OverrideScope};
use std::collections::BTreeMap;

fn node_name(spec: &Spec, host: usize) -> NodeId {
    spec.nodes.keys().nth(host).cloned().unwrap_or_default()
}

pub(super) fn drain_fault(spec: &Spec, host: usize, duration_ms: u64) -> Fault {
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

pub fn random_fault(spec: &Spec, feature_levels: &BTreeMap<NodeId, u32>, host_count: usize, rng: &mut Rng) -> Fault {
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

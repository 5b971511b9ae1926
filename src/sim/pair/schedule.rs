//! Generates pairs: with plain services, with a replicated database, or with a guest. Each gets the faults of its kind
//! of cluster, and those that concern the tie-breaker.

use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{DISTINCT_CLUSTER_COUNT, FIRST_FAULT_MS, PlannedFault, Schedule};
use crate::world::agents::SimulatedBehavior;
use hafen_model::{Pair, Spec};
use hafen_state::{OverrideKind, OverrideScope};
use std::net::IpAddr;
use std::time::Duration;

/// The time by which both daemons have stopped listening after their start, in ms.
pub(super) const SETTLED_BY_MS: u64 = 13_000;
/// A turn. It outlasts a reading of the power and a power-off, which take up to 1.7 s here.
const DELAY: Duration = Duration::from_secs(3);
/// The ids of pairs begin above those of all other clusters.
const FIRST_CLUSTER_ID: u64 = 4 * DISTINCT_CLUSTER_COUNT;

pub fn pair_schedule(seed: u64) -> Schedule {
    let mut rng = Rng::new(seed ^ 0x9A12);
    let mut schedule = match rng.range(0, 6) {
        0 => crate::guests::guest_schedule(seed, 2),
        1 => crate::commits::schedule_with_manifest_changes(seed, &[2]),
        _ => Schedule::of_two_nodes(seed),
    };
    schedule.cluster_id += FIRST_CLUSTER_ID;
    let ping = if schedule.cluster_id.is_multiple_of(2) { vec![IpAddr::from([192, 0, 2, 254])] } else { Vec::new() };
    schedule.spec.cluster.pair = Some(Pair { delay: DELAY, ping });
    if !schedule.has_faults_during_startup && !rng.one_in(6) {
        for planned_fault in &mut schedule.faults {
            planned_fault.at_ms += SETTLED_BY_MS - FIRST_FAULT_MS;
        }
    }
    if rng.one_in(8) {
        schedule.has_faults_during_startup = false;
        schedule.faults = vec![PlannedFault::new(SETTLED_BY_MS + rng.range(0, 3_000), only_fault(&mut rng))];
        return schedule;
    }
    if rng.one_in(4) {
        schedule.faults.truncate(1);
    }
    let mut at_ms = SETTLED_BY_MS;
    for _ in 0..rng.range(0, 3) {
        at_ms += rng.range(0, 9_000);
        for (delay_ms, fault) in tie_faults(&schedule.spec, &mut rng) {
            schedule.faults.push(PlannedFault::new(at_ms + delay_ms, fault));
        }
    }
    schedule
}

/// A fault whose outcome is checked if no other fault happens.
fn only_fault(rng: &mut Rng) -> Fault {
    let host = rng.index_below(2);
    let duration_ms = rng.range(2_000, 30_000);
    match rng.range(0, 8) {
        0 | 1 => link_cut(duration_ms),
        2 => Fault::InboundBlocked { host, duration_ms },
        3 => Fault::TcpBlocked { host, duration_ms: rng.range(20_000, 80_000) },
        4 | 5 => Fault::PowerCut { host, duration_ms },
        6 => Fault::LeaveRequested { host },
        _ => Fault::DaemonRestart { host },
    }
}

fn link_cut(duration_ms: u64) -> Fault {
    Fault::LinkCut { host: 0, other_host: 1, cuts_both_directions: true, duration_ms }
}

/// Related faults around a tie, each with its delay in ms from the first.
fn tie_faults(spec: &Spec, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let host = rng.index_below(2);
    let duration_ms = rng.range(3_000, 45_000);
    let devices_fail = |host: usize| Fault::DeviceMisbehaves { host, behavior: SimulatedBehavior::Fails, duration_ms };
    let interruption = match rng.range(0, 5) {
        0 => Fault::PowerCut { host: rng.index_below(2), duration_ms: rng.range(1_000, 20_000) },
        1 => Fault::AllPowerCut { duration_ms: rng.range(1_000, 4_000) },
        2 => Fault::DaemonKilled { host: rng.index_below(2), duration_ms: rng.range(100, 3_000) },
        _ => link_cut(duration_ms),
    };
    match rng.range(0, 9) {
        0 => vec![(0, link_cut(duration_ms))],
        1 => vec![(0, devices_fail(0)), (0, devices_fail(1)), (50, link_cut(duration_ms + rng.range(0, 1_000)))],
        2 => vec![(0, link_cut(duration_ms)), (rng.range(1_500, 6_000), interruption)],
        3 | 4 => {
            let scope = OverrideScope::Node(spec.nodes.keys().nth(host).cloned().unwrap_or_default());
            let maintenance_ms = rng.range(1_000, 6_000);
            let maintenance = Fault::Override { scope, kind: OverrideKind::Maintenance, duration_ms: maintenance_ms };
            let offset_ms = if rng.one_in(2) { 0 } else { maintenance_ms };
            vec![(0, maintenance), (offset_ms + rng.range(0, 1_200), interruption)]
        }
        5 => vec![(0, Fault::RouterLost { host, duration_ms }), (0, link_cut(duration_ms))],
        6 => vec![
            (0, Fault::PowerCutWithDevices { host, duration_ms }),
            (rng.range(500, 9_000), Fault::OffConfirmed { host }),
        ],
        7 if spec.files.is_empty() => {
            vec![(0, Fault::PairRemoved { duration_ms: rng.range(100, 6_000) }), (rng.range(0, 60), interruption)]
        }
        _ => {
            let request = if rng.one_in(2) { Fault::LeaveRequested { host } } else { Fault::FenceRequested { host } };
            vec![(0, request), (rng.range(0, 2_000), interruption)]
        }
    }
}

//! Generates pairs: with plain services, with a replicated database, or with a guest. Each gets the faults of its kind
//! of cluster, and those that concern the tie-breaker.

use super::{DiskBehavior, WITNESS_HOST, WITNESS_NAME};
use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{DISTINCT_CLUSTER_COUNT, FIRST_FAULT_MS, PlannedFault, Schedule};
use crate::world::agents::SimulatedBehavior;
use hafen_model::{FencingDevice, NodeDefinition, NodeRole, Pair, QuorumLoss, Spec};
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
    let schedule = match rng.range(0, 6) {
        0 => crate::guests::guest_schedule(seed, 2),
        1 => crate::commits::schedule_with_manifest_changes(seed, &[2]),
        _ => Schedule::of_two_nodes(seed),
    };
    into_pair_schedule(schedule, rng)
}

/// Makes a pair of two nodes, and adds its faults.
pub fn into_pair_schedule(mut schedule: Schedule, mut rng: Rng) -> Schedule {
    make_pair(&mut schedule);
    let has_disk = schedule.spec.cluster.pair.as_ref().is_some_and(|pair| pair.disk.is_some());
    if !schedule.has_faults_during_startup && !rng.one_in(6) {
        for planned_fault in &mut schedule.faults {
            planned_fault.at_ms += SETTLED_BY_MS - FIRST_FAULT_MS;
        }
    }
    if rng.one_in(8) {
        schedule.has_faults_during_startup = false;
        schedule.faults = vec![PlannedFault::new(SETTLED_BY_MS + rng.range(0, 3_000), only_fault(&mut rng))];
        if has_disk && rng.one_in(3) {
            schedule.faults = link_cut_with_disk_outage(&mut rng);
        }
        return schedule;
    }
    if has_disk && rng.one_in(20) {
        schedule.has_faults_during_startup = false;
        schedule.faults = link_cut_with_copy_of_disk(&mut rng);
        return schedule;
    }
    if rng.one_in(4) {
        schedule.faults.truncate(1);
    }
    let mut at_ms = SETTLED_BY_MS;
    for _ in 0..rng.range(0, 3) {
        at_ms += rng.range(0, 9_000);
        let faults = if schedule.spec.nodes.contains_key(WITNESS_NAME) && rng.one_in(2) {
            witness_faults(&mut rng)
        } else if has_disk && rng.one_in(2) {
            disk_faults(&mut rng)
        } else {
            tie_faults(&schedule.spec, &mut rng)
        };
        for (delay_ms, fault) in faults {
            schedule.faults.push(PlannedFault::new(at_ms + delay_ms, fault));
        }
    }
    schedule
}

/// The id of the cluster decides whether it has `ping`, a shared disk, watchdogs, and a third machine.
fn make_pair(schedule: &mut Schedule) {
    schedule.cluster_id += FIRST_CLUSTER_ID;
    let mut rng = Rng::new(schedule.cluster_id);
    let ping = if rng.one_in(2) { vec![IpAddr::from([192, 0, 2, 254])] } else { Vec::new() };
    let disk = if rng.one_in(2) { Some("/dev/shared".to_owned()) } else { None };
    let all_stop = schedule.spec.resources.values().all(|resource| resource.quorum_loss == QuorumLoss::Stop);
    if disk.is_some() && all_stop && !rng.one_in(3) {
        let mut spec = schedule.spec.clone();
        spec.use_watchdog("n1");
        spec.use_watchdog("n2");
        schedule.spec = spec;
    }
    let delay = if disk.is_some() && schedule.spec.devices.values().any(FencingDevice::is_watchdog) {
        Pair::DEFAULT_DELAY_WITH_DISK
    } else {
        DELAY
    };
    schedule.spec.cluster.pair = Some(Pair { delay, ping, disk });
    if schedule.spec.files.is_empty() && schedule.spec.disks().next().is_none() && rng.one_in(5) {
        schedule.spec.nodes.insert(WITNESS_NAME.into(), NodeDefinition::new(NodeRole::Witness));
    }
}

/// A witness comes and goes, and a fault meets one of the two changes. Each fault has its delay in ms from the first.
fn witness_faults(rng: &mut Rng) -> Vec<(u64, Fault)> {
    let witness_ms = rng.range(100, 12_000);
    let duration_ms = rng.range(3_000, 30_000);
    let host = rng.index_below(WITNESS_HOST + 1);
    let fault = match rng.range(0, 3) {
        0 => link_cut(duration_ms),
        1 => Fault::Isolated { host, duration_ms },
        _ => Fault::PowerCut { host, duration_ms },
    };
    let change_at_ms = if rng.one_in(2) { 0 } else { witness_ms };
    vec![(0, Fault::WitnessAdded { duration_ms: witness_ms }), (change_at_ms + rng.range(0, 1_500), fault)]
}

/// No other fault is added, because a daemon that starts on a new copy without hearing its peer cannot notice it.
fn link_cut_with_copy_of_disk(rng: &mut Rng) -> Vec<PlannedFault> {
    let copy =
        Fault::SharedDiskMisbehaves { host: rng.index_below(2), behavior: DiskBehavior::Copy, duration_ms: 30_000 };
    vec![
        PlannedFault::new(SETTLED_BY_MS, copy),
        PlannedFault::new(SETTLED_BY_MS + rng.range(0, 8_000), link_cut(20_000)),
    ]
}

/// The link and the shared disk fail together, as if they used one switch, and the disk returns first.
fn link_cut_with_disk_outage(rng: &mut Rng) -> Vec<PlannedFault> {
    let at_ms = SETTLED_BY_MS + rng.range(0, 3_000);
    let behavior = *rng.pick(&[DiskBehavior::Fails, DiskBehavior::Hangs]);
    // Half of the outages end at about the time at which a daemon declares an access hung.
    let duration_ms = if rng.one_in(2) { rng.range(2_000, 4_000) } else { rng.range(100, 12_000) };
    vec![
        PlannedFault::new(at_ms, link_cut(duration_ms + 10_000)),
        PlannedFault::new(at_ms, Fault::SharedDiskMisbehaves { host: 0, behavior, duration_ms }),
        PlannedFault::new(at_ms, Fault::SharedDiskMisbehaves { host: 1, behavior, duration_ms }),
    ]
}

/// The only fault of a schedule. An outage of the shared disk that lasts equally long for both hosts does not count:
/// it must not change which host wins.
pub(super) fn decisive_fault(faults: &[PlannedFault]) -> Option<&PlannedFault> {
    match faults {
        [fault] => Some(fault),
        [fault, first, second] if is_link_cut_with_disk_outage(fault, first, second) => Some(fault),
        _ => None,
    }
}

fn is_link_cut_with_disk_outage(cut: &PlannedFault, first: &PlannedFault, second: &PlannedFault) -> bool {
    let (Fault::LinkCut { .. }, Fault::SharedDiskMisbehaves { host: 0, behavior, duration_ms }) =
        (&cut.fault, &first.fault)
    else {
        return false;
    };
    matches!(behavior, DiskBehavior::Fails | DiskBehavior::Hangs)
        && second.fault == Fault::SharedDiskMisbehaves { host: 1, behavior: *behavior, duration_ms: *duration_ms }
        && [first.at_ms, second.at_ms] == [cut.at_ms; 2]
}

/// Related faults of the shared disk and the link, each with its delay in ms from the first.
fn disk_faults(rng: &mut Rng) -> Vec<(u64, Fault)> {
    let host = rng.index_below(2);
    let duration_ms = rng.range(3_000, 30_000);
    let disk_fault = |host: usize, behavior: DiskBehavior| Fault::SharedDiskMisbehaves { host, behavior, duration_ms };
    let behavior = *rng.pick(&[DiskBehavior::Fails, DiskBehavior::Hangs, DiskBehavior::Slow]);
    let mut faults = vec![(0, link_cut(rng.range(3_000, 30_000)))];
    match rng.range(0, 6) {
        0 => faults.push((rng.range(0, 4_000), disk_fault(host, behavior))),
        1 => faults.extend([(0, disk_fault(0, behavior)), (0, disk_fault(1, behavior))]),
        2 => faults.extend([(0, disk_fault(0, DiskBehavior::Slow)), (0, disk_fault(1, DiskBehavior::Slow))]),
        3 => faults.push((rng.range(0, 6_000), Fault::SharedDiskWiped)),
        // A node dies during its bid.
        4 => {
            let power_cut = Fault::PowerCut { host, duration_ms: 45_000 };
            faults.extend([(0, disk_fault(host, DiskBehavior::Slow)), (rng.range(1_500, 5_000), power_cut)]);
        }
        _ => {
            let crash = Fault::DaemonKilled { host, duration_ms: rng.range(100, 3_000) };
            faults.extend([(1_500, disk_fault(host, DiskBehavior::Slow)), (rng.range(3_000, 7_000), crash)]);
        }
    }
    faults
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
            vec![(0, Fault::PairChanged { duration_ms: rng.range(100, 6_000) }), (rng.range(0, 60), interruption)]
        }
        _ => {
            let request = if rng.one_in(2) { Fault::LeaveRequested { host } } else { Fault::FenceRequested { host } };
            vec![(0, request), (rng.range(0, 2_000), interruption)]
        }
    }
}

//! The rows that concern the tie-breaker of a pair.

use super::draw::Draw;
use crate::faults::Fault;
use crate::pair::{DiskBehavior, WITNESS_HOST};
use crate::world::agents::SimulatedBehavior;
use hafen_state::{OverrideKind, OverrideScope};

/// A tie takes a while, so the next row waits up to this much longer.
const MAX_TIE_PAUSE_MS: u64 = 7_000;

pub(super) fn fault_while_witness_comes_or_goes(d: &mut Draw<'_>) {
    let witness_ms = d.ms(100, 12_000);
    d.add(Fault::WitnessAdded { duration_ms: witness_ms });
    if d.rng.one_in(2) {
        d.at_ms += witness_ms;
    }
    d.at_ms += d.ms(0, 1_500);
    let duration_ms = d.ms(3_000, 30_000);
    let host = d.rng.index_below(WITNESS_HOST + 1);
    d.add_one_of(&[
        link_cut(duration_ms),
        Fault::Isolated { host, duration_ms },
        Fault::PowerCut { host, duration_ms },
    ]);
}

/// It needs to be the only fault, because a daemon that starts on a new copy without hearing its peer cannot notice it.
pub(super) fn link_cut_with_copy_of_disk(d: &mut Draw<'_>) {
    d.add(Fault::SharedDiskMisbehaves { host: d.host, behavior: DiskBehavior::Copy, duration_ms: 30_000 });
    d.add_between(0, 8_000, link_cut(20_000));
}

/// The link and the shared disk fail together, as if they used one switch, and the disk returns first.
pub(super) fn link_cut_with_disk_outage(d: &mut Draw<'_>) {
    let behavior = *d.rng.pick(&[DiskBehavior::Fails, DiskBehavior::Hangs]);
    // Half of the outages end at about the time at which a daemon declares an access hung.
    let duration_ms = if d.rng.one_in(2) { d.ms(2_000, 4_000) } else { d.ms(100, 12_000) };
    d.add(link_cut(duration_ms + 10_000));
    for host in 0..2 {
        d.add(Fault::SharedDiskMisbehaves { host, behavior, duration_ms });
    }
}

pub(super) fn tie_with_disk_fault(d: &mut Draw<'_>) {
    let host = d.host;
    let duration_ms = d.ms(3_000, 30_000);
    let disk_fault = |host: usize, behavior: DiskBehavior| Fault::SharedDiskMisbehaves { host, behavior, duration_ms };
    let behavior = *d.rng.pick(&[DiskBehavior::Fails, DiskBehavior::Hangs, DiskBehavior::Slow, DiskBehavior::Slow]);
    d.add_for(3_000, 30_000, |_, duration_ms| link_cut(duration_ms));
    match d.rng.range(0, 6) {
        0 => d.add_between(0, 4_000, disk_fault(host, behavior)),
        1 | 2 => {
            d.add(disk_fault(0, behavior));
            d.add(disk_fault(1, behavior));
        }
        3 => d.add_between(0, 6_000, Fault::SharedDiskWiped),
        // A node dies during its bid.
        4 => {
            d.add(disk_fault(host, DiskBehavior::Slow));
            d.add_between(1_500, 5_000, Fault::PowerCut { host, duration_ms: 45_000 });
        }
        _ => {
            d.add_after(1_500, disk_fault(host, DiskBehavior::Slow));
            let crash = Fault::DaemonKilled { host, duration_ms: d.ms(100, 3_000) };
            d.add_between(3_000, 7_000, crash);
        }
    }
    d.at_ms += d.ms(0, MAX_TIE_PAUSE_MS);
}

/// `pair::checks` knows which node must win.
pub(super) fn fault_with_known_outcome(d: &mut Draw<'_>) {
    let host = d.host;
    let duration_ms = d.ms(2_000, 30_000);
    let fault = match d.rng.range(0, 8) {
        0 | 1 => link_cut(duration_ms),
        2 => Fault::InboundBlocked { host, duration_ms },
        3 => Fault::TcpBlocked { host, duration_ms: d.ms(20_000, 80_000) },
        4 | 5 => Fault::PowerCut { host, duration_ms },
        6 => Fault::LeaveRequested { host },
        _ => Fault::DaemonRestart { host },
    };
    d.add(fault);
}

pub(super) fn link_cut(duration_ms: u64) -> Fault {
    Fault::LinkCut { host: 0, other_host: 1, cuts_both_directions: true, duration_ms }
}

pub(super) fn tie(d: &mut Draw<'_>) {
    let host = d.host;
    let duration_ms = d.ms(3_000, 45_000);
    let interruption = match d.rng.range(0, 5) {
        0 => Fault::PowerCut { host: d.any_host(), duration_ms: d.ms(1_000, 20_000) },
        1 => Fault::AllPowerCut { duration_ms: d.ms(1_000, 4_000) },
        2 => Fault::DaemonKilled { host: d.any_host(), duration_ms: d.ms(100, 3_000) },
        _ => link_cut(duration_ms),
    };
    match d.rng.range(0, 9) {
        0 => d.add(link_cut(duration_ms)),
        1 => {
            for host in 0..2 {
                d.add(Fault::DeviceMisbehaves { host, behavior: SimulatedBehavior::Fails, duration_ms });
            }
            d.add_for(duration_ms, duration_ms + 1_000, |_, duration_ms| link_cut(duration_ms));
        }
        2 => {
            d.add(link_cut(duration_ms));
            d.add_between(1_500, 6_000, interruption);
        }
        3 | 4 => {
            let maintenance_ms = d.ms(1_000, 6_000);
            d.add_override(OverrideScope::Node(d.node(host)), OverrideKind::Maintenance, maintenance_ms);
            let offset_ms = if d.rng.one_in(2) { 0 } else { maintenance_ms };
            d.add_between(offset_ms, offset_ms + 1_200, interruption);
        }
        5 => {
            d.add(Fault::RouterLost { host, duration_ms });
            d.add(link_cut(duration_ms));
        }
        6 => {
            d.add(Fault::PowerCutWithDevices { host, duration_ms });
            d.add_between(500, 9_000, Fault::OffConfirmed { host });
        }
        7 => {
            d.add_for(100, 6_000, |_, duration_ms| Fault::PairChanged { duration_ms });
            d.add_between(0, 60, interruption);
        }
        _ => {
            d.add_one_of(&[Fault::LeaveRequested { host }, Fault::FenceRequested { host }]);
            d.add_between(0, 2_000, interruption);
        }
    }
    d.at_ms += d.ms(0, MAX_TIE_PAUSE_MS);
}

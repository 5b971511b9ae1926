//! Gives the database of a schedule with changing manifests `sync` and `position`, and adds faults of replication.

use crate::commits::{ManifestChange, schedule_with_manifest_changes, with_replication};
use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{FIRST_FAULT_MS, PlannedFault, Schedule};
use hafen_model::Replication;

/// The ids of these clusters are above those of all others.
const CLUSTER_ID_STEP: u64 = 1 << 20;

pub(super) fn synchronous(min_in_sync: usize) -> Replication {
    Replication { sync: Some(vec!["sync".into()]), position: Some(vec!["position".into()]), min_in_sync }
}

pub fn database_schedule(seed: u64) -> Schedule {
    let mut rng = Rng::new(seed ^ 0xDA7A);
    let is_pair = rng.one_in(3);
    let mut schedule = schedule_with_manifest_changes(seed, if is_pair { &[2] } else { &[5, 3, 3] });
    let min_in_sync = usize::from(rng.one_in(4));
    schedule.spec = with_replication(&schedule.spec, synchronous(min_in_sync));
    for _ in 0..rng.range(0, 5) {
        let at_ms = FIRST_FAULT_MS + rng.range(0, 20_000);
        schedule.faults.push(PlannedFault::new(at_ms, replication_fault(schedule.spec.nodes.len().min(3), &mut rng)));
    }
    if is_pair {
        schedule = crate::pair::into_pair_schedule(schedule, rng);
    }
    schedule.cluster_id += CLUSTER_ID_STEP << min_in_sync;
    schedule
}

fn replication_fault(replica_count: usize, rng: &mut Rng) -> Fault {
    let host = rng.index_below(replica_count);
    let duration_ms = rng.range(200, 5_000);
    match rng.range(0, 7) {
        0 => Fault::Commit(vec![ManifestChange::DropSync]),
        1 => Fault::LinkCut { host, other_host: (host + 1) % replica_count, cuts_both_directions: true, duration_ms },
        2 => Fault::PrimaryPowerCut { duration_ms },
        3 => Fault::Move { resource: "pgs".into(), host },
        4 => Fault::DiskStalls { host, duration_ms },
        _ => Fault::ReplicasLag { duration_ms, does_sync_check_hang: false },
    }
}

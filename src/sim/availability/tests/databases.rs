//! A replicated database after a time in which the log could record nothing.

use super::*;
use crate::commits::with_replication;
use crate::databases::synchronous;
use crate::faults::FOREVER_MS;
use crate::operator::Request;
use hafen_model::{QuorumLoss, found_by};
use hafen_operator::types::{FenceKind, Operation};

fn primary(sim: &Sim) -> Option<usize> {
    sim.answering_host(&sim.spec, &"dir".into())
}

fn break_devices(sim: &mut Sim, host: usize, duration_ms: u64) {
    sim.inject_fault(Fault::DeviceMisbehaves { host, behavior: SimulatedBehavior::Fails, duration_ms });
}

/// The checker `ReplicaData` reports a promotion without the writes of the tie.
#[test]
fn a_primary_outlasts_a_long_tie_and_its_replica_is_not_promoted_afterwards() {
    let settled = settled_sim(ClusterKind::Pair.spec_with_database(), |_| {});
    let host = primary(&settled).unwrap();
    let standby = 1 - host;
    for_each_seed(&settled, 24, |sim, rng| {
        break_devices(sim, standby, FOREVER_MS);
        break_devices(sim, host, *rng.pick(&[62_000, FOREVER_MS]));
        let duration_ms = *rng.pick(&[62_000, 120_000]);
        sim.inject_fault(Fault::LinkCut { host, other_host: standby, cuts_both_directions: true, duration_ms });
        let duration_ms = rng.range(40_000, 62_000);
        let faults_of_standby = [
            Fault::Cleanup,
            Fault::DaemonKilled { host: standby, duration_ms },
            Fault::MachinePaused { host: standby, duration_ms },
            Fault::PowerCut { host: standby, duration_ms },
        ];
        sim.inject_fault(rng.pick(&faults_of_standby).clone());
        run_for(sim, 60_000);
        let service_id = sim.spec_service_id(&"dir".into()).unwrap();
        assert!(sim.hosts[host].services[&service_id].is_promoted);
        sim.inject_fault(Fault::PowerCut { host, duration_ms: *rng.pick(&[1_000, 50_000]) });
        run_for(sim, 90_000);
        assert!(primary(sim).is_some(), "{:?}", sim.faults);
    });
}
found_by!(
    planted_late_replica,
    PairLateReplicaStaysInSync,
    a_primary_outlasts_a_long_tie_and_its_replica_is_not_promoted_afterwards
);

#[test]
fn after_a_cold_start_the_replica_replaces_a_missing_primary_that_cannot_have_continued() {
    for quorum_loss in [QuorumLoss::Stop, QuorumLoss::Freeze] {
        let mut spec = ClusterKind::Witness.spec_with_database();
        spec.resources.get_mut("dir").unwrap().quorum_loss = quorum_loss;
        for_each_seed(&settled_sim(spec, |_| {}), 4, |sim, _| {
            let host = primary(sim).unwrap();
            sim.power_off_permanently(host);
            sim.inject_fault(Fault::AllPowerCut { duration_ms: 1_000 });
            run_for(sim, 40_000);
            assert_eq!(primary(sim), (quorum_loss == QuorumLoss::Stop).then_some(1 - host));
        });
    }
}

/// The witness has heard the primary after the replica's last heartbeat, so the replica lacks writes.
#[test]
fn a_replica_that_lost_its_power_before_its_primary_is_not_promoted() {
    let settled = settled_sim(ClusterKind::Witness.spec_with_database(), |_| {});
    let host = primary(&settled).unwrap();
    for_each_seed(&settled, 12, |sim, rng| {
        // A device that reads "off" would make the node suspect at once.
        break_devices(sim, 1 - host, 20_000);
        sim.inject_fault(Fault::PowerCut { host: 1 - host, duration_ms: *rng.pick(&[1_500, 3_000, 20_000]) });
        run_for(sim, 1_200);
        sim.power_off_permanently(host);
        run_for(sim, 60_000);
        assert_eq!(primary(sim), None);
    });
}

#[test]
fn a_replica_that_lost_its_power_together_with_its_primary_is_promoted() {
    let settled = settled_sim(ClusterKind::Witness.spec_with_database(), |_| {});
    let host = primary(&settled).unwrap();
    for_each_seed(&settled, 12, |sim, rng| {
        sim.inject_fault(Fault::PowerCut { host: 1 - host, duration_ms: *rng.pick(&[1_500, 3_000, 20_000]) });
        sim.power_off_permanently(host);
        run_for(sim, 60_000);
        assert_eq!(primary(sim), Some(1 - host));
    });
}

#[test]
fn a_primary_whose_start_has_failed_is_retried_if_its_replica_cannot_take_over() {
    let original = settled_sim(ClusterKind::Witness.spec_with_database(), |_| {});
    let (host, duration_ms) = (primary(&original).unwrap(), FOREVER_MS);
    for fault in [
        Fault::AgentsUnavailable { host_mask: !(1 << host), duration_ms },
        Fault::ReplicasLag { duration_ms, does_sync_check_hang: false },
    ] {
        let mut sim = original.clone();
        sim.inject_fault(fault.clone());
        run_for(&mut sim, 30_000);
        let key = (sim.spec_service_id(&"dir".into()).unwrap(), ActionKind::Start);
        sim.hosts[host].next_action_faults.insert(key, SimulatedBehavior::Fails);
        sim.inject_fault(Fault::ServiceDies { resource: "dir".into() });
        run_for(&mut sim, 45_000);
        assert_eq!(primary(&sim), Some(host), "{fault}");
    }
}

#[test]
fn a_drain_leaves_the_primary_in_place_while_the_agent_of_its_replica_cannot_be_run() {
    let mut sim = settled_sim(ClusterKind::ThreeNodes.spec_with_database(), |_| {});
    let host = primary(&sim).unwrap();
    sim.operator.forces = false;
    let drain = Fault::Request(Request::Command(Operation::Drain { node: NODES[host].into() }));
    sim.inject_fault(Fault::AgentsUnavailable { host_mask: !(1 << host), duration_ms: 60_000 });
    run_for(&mut sim, 30_000);
    sim.inject_fault(drain.clone());
    run_for(&mut sim, 20_000);
    assert_eq!(primary(&sim), Some(host));

    run_for(&mut sim, 20_000);
    sim.inject_fault(drain);
    run_for(&mut sim, 20_000);
    assert!(primary(&sim).is_some_and(|primary| primary != host));
}

#[test]
fn a_synchronous_primary_of_a_pair_with_a_shared_disk_outlasts_a_hung_disk_of_its_standby() {
    let mut spec = with_replication(&ClusterKind::Pair.spec(), synchronous(0));
    spec.cluster.pair.as_mut().unwrap().disk = Some("/dev/shared".to_owned());
    let mut sim = settled_sim(spec, |_| {});
    let host = sim.answering_host(&sim.spec, &"pg".into()).unwrap();
    sim.inject_fault(Fault::DiskStalls { host: 1 - host, duration_ms: FOREVER_MS });
    for _ in 0..150 {
        run_for(&mut sim, 1_000);
        assert_eq!(sim.answering_host(&sim.spec, &"pg".into()), Some(host));
    }
}

#[test]
fn a_replica_that_is_being_fenced_does_not_keep_reporting_that_it_is_in_sync() {
    let mut sim = settled_sim(ClusterKind::Witness.spec_with_database(), |_| {});
    let replica = 1 - primary(&sim).unwrap();
    sim.hosts[replica].device_latency_ms = 25_000;
    sim.inject_fault(Fault::Request(Request::Fencing { host: replica, kind: FenceKind::Fence }));
    run_for(&mut sim, 3_000);
    assert!(sim.newest_state().is_suspect(&NODES[replica].into()) && sim.hosts[replica].is_up);
    let state_count = sim.states.len();
    run_for(&mut sim, 15_000);
    assert!(sim.states.len() - state_count < 5, "{} entries", sim.states.len() - state_count);
}

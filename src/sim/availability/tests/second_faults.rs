//! A second fault, or a shutdown, while the cluster deals with the first one.

use super::*;
use crate::faults::FOREVER_MS;
use crate::operator::Request;
use crate::testing::{run_in_small_steps, run_until_condition};
use hafen_operator::types::FenceKind;

fn cut_link(sim: &mut Sim, host: usize, other_host: usize) {
    sim.inject_fault(Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms: FOREVER_MS });
}

fn make_leader(sim: &mut Sim, host: usize) {
    for _ in 0..20 {
        if sim.log.leader == Some(host) {
            return;
        }
        sim.inject_fault(Fault::LeaderStepsDown);
        run_for(sim, 3_000);
    }
    panic!("n{} is never elected", host + 1);
}

#[test]
fn a_node_that_shuts_down_leads_if_only_it_reaches_the_successor_of_its_primary() {
    let mut sim = settled_sim(ClusterKind::Witness.spec_with_database(), |_| {});
    let witness = 2;
    make_leader(&mut sim, witness);
    let primary = sim.answering_host(&sim.spec, &"dir".into()).unwrap();
    sim.inject_fault(Fault::LeaveRequested { host: primary });
    cut_link(&mut sim, 1 - primary, witness);
    let began_at_ms = sim.now_ms;
    run_in_small_steps(&mut sim, |sim| sim.answering_host(&sim.spec, &"dir".into()) == Some(1 - primary));
    assert!(sim.now_ms < began_at_ms + 10_000, "{} ms", sim.now_ms - began_at_ms);
}

#[test]
fn a_voter_takes_the_lead_if_only_it_hears_a_node_that_has_no_quorum() {
    let mut sim = settled_cluster(ClusterKind::ThreeNodes.spec(), |_| {});
    make_leader(&mut sim, 0);
    sim.inject_fault(Fault::InboundBlocked { host: 1, duration_ms: FOREVER_MS });
    cut_link(&mut sim, 0, 1);
    run_for(&mut sim, 10_000);
    assert!(!sim.newest_state().is_online(&"n2".into()));
}

#[test]
fn a_voter_takes_the_lead_again_soon_after_it_has_lost_it() {
    let mut sim = settled_cluster(ClusterKind::ThreeNodes.spec(), |_| {});
    make_leader(&mut sim, 0);
    cut_link(&mut sim, 0, 1);
    run_until_condition(&mut sim, |sim| sim.log.leader == Some(2));
    make_leader(&mut sim, 0);
    run_for(&mut sim, 12_000);
    assert_eq!(sim.log.leader, Some(2));
}

#[test]
fn a_leader_is_fenced_on_request_although_it_has_just_lost_its_link_to_the_executor() {
    let settled = settled_cluster(ClusterKind::ThreeNodes.spec(), |_| {});
    for other_host in [0, 2] {
        let mut sim = settled.clone();
        make_leader(&mut sim, 1);
        cut_link(&mut sim, 1, other_host);
        sim.inject_fault(Fault::Request(Request::Fencing { host: 1, kind: FenceKind::Fence }));
        run_for(&mut sim, 20_000);
        assert_ne!(sim.hosts[1].boot_count, settled.hosts[1].boot_count);
    }
}

#[test]
fn a_rebooted_node_leads_if_the_executor_of_its_fencing_does_not_reach_the_leader() {
    let mut sim = settled_cluster(ClusterKind::ThreeNodes.spec(), |_| {});
    make_leader(&mut sim, 2);
    sim.inject_fault(Fault::PowerCutWithDevices { host: 1, duration_ms: 5_000 });
    run_until_condition(&mut sim, |sim| sim.newest_state().open_fence_attempt(&NODES[1].into()).is_some());
    assert_eq!(sim.newest_state().open_fence_attempt(&NODES[1].into()).unwrap().1.executor_node.as_str(), NODES[0]);
    cut_link(&mut sim, 0, 2);
    run_for(&mut sim, 25_000);
    assert!(sim.newest_state().is_online(&NODES[1].into()));
}

#[test]
fn a_start_that_was_never_run_leaves_no_probe_to_wait_for() {
    let mut sim = settled_cluster(ClusterKind::ThreeNodes.spec(), |_| {});
    let service = hafen_model::ResourceId::from(SERVICES[0]);
    sim.inject_fault(Fault::AgentsUnavailable { host_mask: 1 << 1, duration_ms: FOREVER_MS });
    sim.inject_fault(Fault::Move { resource: service.clone(), host: 1 });
    run_until_condition(&mut sim, |sim| sim.newest_state().claim_on(&service, &NODES[1].into()).is_some());
    sim.inject_fault(Fault::Cleanup);
    run_for(&mut sim, 20_000);
    assert!(sim.answering_host(&sim.spec, &service).is_some());
}

/// The checker `Quorum` reports a primary that keeps running.
#[test]
fn a_primary_does_not_outlast_a_tie_in_which_its_peer_may_have_left_the_pair() {
    let settled = settled_sim(ClusterKind::Pair.spec_with_database(), |_| {});
    for_each_seed(&settled, 8, |sim, rng| {
        sim.inject_fault(Fault::LeaderStepsDown);
        run_for(sim, 3_000);
        sim.inject_fault(Fault::PairChanged { duration_ms: FOREVER_MS });
        run_for(sim, rng.range(0, 30));
        cut_link(sim, 0, 1);
        run_for(sim, 45_000);
    });
}

#[test]
fn a_node_that_joins_and_then_receives_nothing_is_suspected_without_an_election() {
    let mut spec = ClusterKind::FiveNodes.spec();
    spec.stateless.insert(SERVICES[2].into());
    for_each_seed(&settled_cluster(spec, |_| {}), 4, |sim, _| {
        make_leader(sim, 0);
        sim.inject_fault(Fault::PowerCut { host: 1, duration_ms: 12_000 });
        let has_rebooted = |state: &hafen_state::State| state.nodes["n2"].incarnation.boot.as_str() == "n2-b2";
        crate::testing::run_until_committed(sim, has_rebooted);
        sim.inject_fault(Fault::InboundBlocked { host: 1, duration_ms: FOREVER_MS });
        let term = sim.log.term;
        run_for(sim, 20_000);
        assert_eq!(sim.log.term, term);
        assert!(sim.states.iter().any(|state| state.is_suspect(&"n2".into()) && has_rebooted(state)));
    });
}

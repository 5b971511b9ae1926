//! What clients see of stateless services in a cluster without fencing. The checkers watch all of it.

use super::{add_stateless_services, remove_fencing};
use crate::faults::{FOREVER_MS, Fault};
use crate::testing::{for_each_seed, run_for, run_until_condition, settled_sim};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, FailureDetection, NodeRole, Spec, Strength};
use hafen_state::{OverrideKind, OverrideScope};
use std::net::IpAddr;

const SEED_COUNT: u64 = 6;
/// The time of docs/safety.md.
const RECOVERY_MS: u64 = 10_000;

/// Two nodes and a witness. `db` has data, and runs beside the stateless `page`.
fn cluster() -> Sim {
    let mut spec = Spec::with_voters(&["n1", "n2"]);
    spec.add_node("n3", NodeRole::Witness);
    spec.cluster.detection = FailureDetection::DEFAULT;
    add_stateless_services(&mut spec);
    spec.add_resource("db");
    spec.add_colocation("db", "page", Strength::Preferred, 100);
    remove_fencing(&mut spec);
    settled_sim(spec, |_| {})
}

fn hosts(sim: &Sim, resource: &str) -> Vec<usize> {
    sim.hosts_running(&sim.spec_service_id(&resource.into()).unwrap())
}

/// Gives the scenario the host of `page`, which is the leader in some of the runs.
fn for_each_leader(scenario: impl Fn(&mut Sim, usize)) {
    for_each_seed(&cluster(), SEED_COUNT, |sim, _| {
        sim.inject_fault(Fault::LeaderStepsDown);
        run_for(sim, 8_000);
        let host = hosts(sim, "page")[0];
        assert_eq!([hosts(sim, "page-ip"), hosts(sim, "db")], [[host], [host]]);
        scenario(sim, host);
    });
}

#[track_caller]
fn assert_stays(sim: &mut Sim, resources: &[&str], host: usize, duration_ms: u64) {
    for _ in 0..duration_ms / 10 {
        run_for(sim, 10);
        for resource in resources {
            assert!(hosts(sim, resource).contains(&host), "{resource} has ended at {} ms", sim.now_ms);
        }
    }
}

#[test]
fn only_stateless_services_leave_a_lost_node_and_its_return_stops_nothing_elsewhere() {
    let faults: [fn(usize, u64) -> Fault; 4] = [
        |host, duration_ms| Fault::PowerCut { host, duration_ms },
        |host, duration_ms| Fault::Isolated { host, duration_ms },
        |host, duration_ms| Fault::DaemonStalled { host, duration_ms },
        |host, duration_ms| Fault::DaemonKilled { host, duration_ms },
    ];
    for fault in faults {
        for_each_leader(|sim, host| {
            let other_host = 1 - host;
            sim.inject_fault(fault(host, 2 * RECOVERY_MS));
            run_for(sim, RECOVERY_MS);
            assert_eq!([hosts(sim, "page-ip"), hosts(sim, "front")], [[other_host], [other_host]]);
            assert!(!hosts(sim, "db").contains(&other_host));
            assert_stays(sim, &["page", "page-ip", "front", "proxy"], other_host, 3 * RECOVERY_MS);
            assert_eq!(hosts(sim, "page"), [other_host]);
            assert_eq!(sim.convergence_problem(), None);
        });
    }
}

hafen_model::found_by!(
    planted_expired_services_keep_running,
    ExpiredServicesKeepRunning,
    only_stateless_services_leave_a_lost_node_and_its_return_stops_nothing_elsewhere
);

#[test]
fn a_hung_service_whose_stop_fails_moves_with_its_address() {
    for_each_leader(|sim, host| {
        let service_id = sim.spec_service_id(&"page".into()).unwrap();
        for action in [ActionKind::Monitor, ActionKind::Probe, ActionKind::Stop] {
            sim.hosts[host].permanent_action_faults.insert((service_id.clone(), action), SimulatedBehavior::Fails);
        }
        run_for(sim, 20_000);
        assert_eq!(hosts(sim, "page-ip"), [1 - host]);
        assert_eq!(sim.newest_state().alarms.len(), 1);
        // The next daemon finds the process again.
        sim.inject_fault(Fault::DaemonKilled { host, duration_ms: 500 });
        assert_stays(sim, &["page", "page-ip"], 1 - host, 20_000);
    });
}

#[test]
fn a_cut_between_the_two_nodes_moves_nothing() {
    for_each_leader(|sim, host| {
        sim.inject_fault(Fault::LinkCut {
            host: 0,
            other_host: 1,
            cuts_both_directions: true,
            duration_ms: FOREVER_MS,
        });
        assert_stays(sim, &["page"], host, RECOVERY_MS);
        assert_stays(sim, &["page", "page-ip"], host, 3 * RECOVERY_MS);
    });
}

#[test]
fn an_address_outlasts_repeated_cuts_to_the_leader_and_late_renewals_restart_nothing() {
    for_each_leader(|sim, host| {
        for round in 0..4 {
            let other_host = [1 - host, 2][round % 2];
            sim.inject_fault(Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms: 7_000 });
            assert_stays(sim, &["page"], host, 5_000);
            assert_stays(sim, &["page", "page-ip"], host, 5_000);
        }
        for _ in 0..8 {
            sim.inject_fault(Fault::DaemonStalled { host, duration_ms: 3_100 });
            assert_stays(sim, &["page"], host, 7_000);
        }
    });
}

/// Cuts a link of every voter of five, so that none reaches all others. Returns the host of `page`, which a majority
/// still hears, but no longer the leader. The leader also loses the node that is next in line.
fn cut_host_from_leader_and_break_other_links(sim: &mut Sim) -> usize {
    let host = hosts(sim, "page")[0];
    while sim.log.leader == Some(host) {
        sim.inject_fault(Fault::LeaderStepsDown);
        run_for(sim, 8_000);
    }
    let leader = sim.log.leader.unwrap();
    let others = Vec::from_iter((0..5).filter(|other| ![host, leader].contains(other)));
    for (host, other_host) in [(host, leader), (others[0], leader), (others[1], others[2])] {
        sim.inject_fault(Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms: FOREVER_MS });
    }
    host
}

fn five_voters() -> Spec {
    let mut spec = Spec::with_voters(&["n1", "n2", "n3", "n4", "n5"]);
    spec.cluster.detection = FailureDetection::DEFAULT;
    add_stateless_services(&mut spec);
    spec
}

#[test]
fn an_address_moves_if_no_voter_can_take_the_lead_and_renew_it() {
    let mut spec = five_voters();
    remove_fencing(&mut spec);
    for_each_seed(&settled_sim(spec, |_| {}), SEED_COUNT, |sim, _| {
        let host = cut_host_from_leader_and_break_other_links(sim);
        run_for(sim, RECOVERY_MS + 5_000);
        let [new_host] = hosts(sim, "page-ip")[..] else { panic!("the address is on {:?}", hosts(sim, "page-ip")) };
        assert_ne!(new_host, host);
        assert_stays(sim, &["page", "page-ip"], new_host, 2 * RECOVERY_MS);
    });
}

#[test]
fn a_lost_address_fences_no_service_with_data() {
    let mut spec = five_voters();
    spec.add_resource("db");
    spec.add_colocation("db", "page", Strength::Preferred, 100);
    for_each_seed(&settled_sim(spec, |_| {}), 2, |sim, _| {
        let host = cut_host_from_leader_and_break_other_links(sim);
        assert_stays(sim, &["db"], host, 3 * RECOVERY_MS);
    });
}

#[test]
fn an_address_outlasts_the_restart_of_its_daemon() {
    for_each_leader(|sim, host| {
        sim.inject_fault(Fault::DaemonRestart { host });
        assert_stays(sim, &["page", "page-ip"], host, RECOVERY_MS);
        assert!(!sim.newest_state().can_shorten_lease(&sim.hosts[host].name));
    });
}

#[test]
fn an_address_stays_without_its_daemon_in_a_maintenance() {
    for_each_leader(|sim, host| {
        let scope = OverrideScope::Node(sim.hosts[host].name.clone());
        sim.inject_fault(Fault::Override { scope, kind: OverrideKind::Maintenance, duration_ms: RECOVERY_MS });
        run_for(sim, 2_000);
        sim.inject_fault(Fault::DaemonStalled { host, duration_ms: 3 * RECOVERY_MS });
        // The node does not learn that the maintenance is over.
        assert_stays(sim, &["page", "page-ip"], host, 2 * RECOVERY_MS);
        assert_eq!(hosts(sim, "page-ip"), [host]);
        run_until_condition(sim, |sim| {
            sim.newest_state().leases.get(&sim.hosts[host].name).is_some_and(|lease| !lease.claims.is_empty())
        });
    });
}

hafen_model::found_by!(
    planted_lease_expires_in_maintenance,
    LeaseExpiresInMaintenance,
    an_address_stays_without_its_daemon_in_a_maintenance
);

#[test]
fn a_cold_start_does_not_wait_for_a_missing_node() {
    for_each_leader(|sim, host| {
        sim.power_off_permanently(host);
        sim.inject_fault(Fault::AllPowerCut { duration_ms: 1_000 });
        run_for(sim, 3 * RECOVERY_MS);
        assert_eq!([hosts(sim, "page-ip"), hosts(sim, "page")], [[1 - host], [1 - host]]);
    });
}

const NEW_ADDRESS: [u8; 4] = [192, 0, 2, 90];

/// Changes the address `page-ip`, or gives `page` another one. Simulated services are told apart by `state`.
fn push_new_address(sim: &mut Sim, name: &str) {
    let mut resource = sim.spec.resources["page-ip"].clone();
    resource.params.insert("ip".into(), IpAddr::from(NEW_ADDRESS).to_string());
    resource.params.insert("state".into(), "/run/new".into());
    if sim.spec.resources.insert(name.into(), resource).is_none() {
        sim.spec.stateless.insert(name.into());
        sim.spec.add_order(name, "page");
        sim.spec.add_colocation(name, "page", Strength::Required, 1);
    }
    sim.push();
}

fn is_new_address_claimed(sim: &Sim) -> bool {
    let state = sim.newest_state();
    state.claims.values().any(|claim| state.floating_address_of(claim) == Some(NEW_ADDRESS.into()))
}

#[test]
fn a_new_address_waits_for_a_lost_node_and_nothing_stops_meanwhile() {
    for name in ["page-ip", "second-vip"] {
        for_each_leader(|sim, host| {
            sim.inject_fault(Fault::Isolated { host: 1 - host, duration_ms: 3 * RECOVERY_MS });
            run_for(sim, RECOVERY_MS);
            let running_services = Vec::from_iter(sim.hosts[host].services.keys().cloned());
            push_new_address(sim, name);
            run_for(sim, RECOVERY_MS);
            assert!(!is_new_address_claimed(sim), "the lost node may have {name}");
            assert_eq!(Vec::from_iter(sim.hosts[host].services.keys().cloned()), running_services);
            run_until_condition(sim, |sim| is_new_address_claimed(sim));
        });
    }
}

//! One test for each kind of lasting fault.

use super::*;
use crate::commits::{ManifestChange, with_replication};
use crate::faults::FOREVER_MS;
use crate::schedule::{PlannedFault, Schedule};
use crate::world::SimEvent;
use ActionKind::{Monitor, Probe, Start, Stop};
use SimulatedBehavior::{Fails, Hangs};
use hafen_model::Replication;
use hafen_state::{Membership, OverrideKind, OverrideScope};
use std::time::Duration;

const ALL: [usize; 3] = [0, 1, 2];

fn crash_of(service: usize) -> Fault {
    Fault::ServiceDies { resource: SERVICES[service].into() }
}

fn next_host(host: usize) -> usize {
    (host + 1) % NODES.len()
}

#[test]
fn a_lost_node_costs_only_its_own_service_a_short_time() {
    let duration_ms = FOREVER_MS;
    for (spec, limit_s) in [(ClusterKind::ThreeNodes.spec(), 12), (ClusterKind::Watchdogs.spec(), 25)] {
        for_each_node(spec, |clients, host| {
            let original = clients.sim.clone();
            for fault in [
                Fault::PowerCut { host, duration_ms },
                Fault::DaemonStalled { host, duration_ms },
                Fault::Isolated { host, duration_ms },
            ] {
                clients.sim.clone_from(&original);
                clients.sim.inject_fault(fault);
                clients.expect_recovery(&[host], limit_s);
            }
        });
    }
}

/// The other node that reboots never hears the earlier boot, so it cannot report that one as silent.
#[test]
fn a_node_that_reboots_and_then_receives_nothing_loses_its_service() {
    for_each_node(ClusterKind::Watchdogs.spec(), |clients, host| {
        clients.sim.inject_fault(Fault::PowerCut { host: next_host(host), duration_ms: 1_000 });
        clients.sim.inject_fault(Fault::PowerCut { host, duration_ms: 1_800 });
        clients.sim.inject_fault(Fault::InboundBlocked { host, duration_ms: FOREVER_MS });
        clients.expect_recovery(&ALL, 50);
    });
}

#[test]
fn a_pause_a_network_gap_and_a_restarted_daemon_disturb_nothing() {
    for spec in [ClusterKind::ThreeNodes.spec(), ClusterKind::Watchdogs.spec()] {
        for_each_node(spec, |clients, host| {
            let gap = |host| Fault::Isolated { host, duration_ms: HICCUP_MS };
            for faults in [
                vec![Fault::DaemonStalled { host, duration_ms: HICCUP_MS }],
                vec![gap(host)],
                ALL.map(gap).to_vec(),
                vec![Fault::DaemonRestart { host }],
            ] {
                for fault in faults {
                    clients.sim.inject_fault(fault);
                }
                clients.expect_others_undisturbed(&[], 12_000);
            }
            assert_eq!(clients.sim.stats.fence_attempt_count, 0);
        });
    }
}

#[test]
fn a_service_leaves_a_pulled_cable_but_not_for_a_short_gap() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, host| {
        clients.set_pulled_cables(&[host]);
        clients.expect_others_undisturbed(&[], HICCUP_MS);
        clients.set_pulled_cables(&[]);
        clients.expect_others_undisturbed(&[], 35_000);
        clients.set_pulled_cables(&[host]);
        clients.expect_recovery(&[host], 5);
    });
}

#[test]
fn nothing_moves_while_the_switch_of_all_nodes_reboots() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, host| {
        for (hosts, duration_ms) in [(&[host][..], 1_000), (&ALL, 20_000), (&[host], 5_000), (&[], 35_000)] {
            clients.set_pulled_cables(hosts);
            clients.expect_others_undisturbed(&[], duration_ms);
        }
    });
}

#[test]
fn a_flapping_link_causes_one_move_even_without_stickiness() {
    let mut spec = ClusterKind::ThreeNodes.spec();
    for resource in spec.resources.values_mut() {
        resource.stickiness = 0;
    }
    for_each_node(spec, |clients, host| {
        let start_count = clients.sim.stats.start_count;
        for hosts in [&[host][..], &[]].repeat(10) {
            clients.set_pulled_cables(hosts);
            clients.expect_others_undisturbed(&[host], 2_000);
        }
        assert_eq!(clients.sim.stats.start_count, start_count + 1);
    });
}

#[test]
fn a_node_without_its_link_to_another_one_still_recovers_its_service() {
    for spec in [ClusterKind::ThreeNodes.spec(), ClusterKind::Watchdogs.spec()] {
        for_each_node(spec, |clients, host| {
            let other_host = next_host(host);
            let cut = Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms: FOREVER_MS };
            clients.sim.inject_fault(cut);
            clients.expect_others_undisturbed(&[], 10_000);
            clients.sim.inject_fault(crash_of(host));
            clients.expect_recovery(&[host], 3);
        });
    }
}

#[test]
fn a_distant_node_keeps_its_lease_without_its_link_to_the_leader() {
    // Up to feature level 5, the rest of the lease must suffice for a slow election and a slow renewal.
    for (feature_level, takeover_ms) in [(5, 3_000), (hafen_state::FEATURE_LEVEL, 7_000)] {
        let sim = settled_cluster(ClusterKind::Watchdogs.spec(), |sim| {
            for host in &mut sim.hosts {
                host.feature_level = feature_level;
            }
        });
        assert_eq!(sim.newest_state().feature_level, feature_level);
        for_each_seed(&sim, SEED_COUNT, |sim, _| {
            let leader = sim.log.leader.unwrap();
            let (host, duration_ms) = (next_host(leader), FOREVER_MS);
            let mut clients = Clients { sim };
            clients.sim.inject_fault(Fault::SlowLinks { host, extra_delay_ms: 150, duration_ms });
            clients.expect_others_undisturbed(&[], 3_000);
            clients.sim.inject_fault(Fault::LinkCut {
                host,
                other_host: leader,
                cuts_both_directions: true,
                duration_ms,
            });
            clients.expect_others_undisturbed(&[], takeover_ms);
            assert_ne!(clients.sim.log.leader, Some(leader));
            clients.expect_others_undisturbed(&[], 12_000);
        });
    }
}
hafen_model::found_by!(
    planted_late_takeover,
    LateTakeoverOfLead,
    a_distant_node_keeps_its_lease_without_its_link_to_the_leader
);

#[test]
fn a_service_is_back_30_s_after_its_dependency_and_stays_when_its_failures_expire() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, service| {
        for host in ALL {
            clients.break_actions(service, host, &[Start], Fails);
        }
        clients.sim.inject_fault(crash_of(service));
        clients.expect_others_undisturbed(&[service], 100_000);
        for host in &mut clients.sim.hosts {
            host.permanent_action_faults.clear();
        }
        clients.expect_recovery(&[service], 32);
        if service == 0 {
            clients.expect_others_undisturbed(&[], 600_000);
        }
    });
}

#[test]
fn all_replicas_are_back_after_their_dependency() {
    let mut spec = ClusterKind::ThreeNodes.spec();
    spec.add_clone("webs", SERVICES[0]);
    let mut sim = settled_cluster(spec, |_| {});
    let mut clients = Clients { sim: &mut sim };
    for host in ALL {
        clients.break_actions(0, host, &[Start, Monitor], Fails);
    }
    clients.expect_others_undisturbed(&[0], 100_000);
    for host in &mut clients.sim.hosts {
        host.permanent_action_faults.clear();
    }
    clients.expect_recovery(&[0], 32);
    assert_eq!(clients.hosts_running(0), ALL);
    clients.expect_others_undisturbed(&[], 600_000);
}

#[test]
fn a_second_hang_fences_again_after_the_failure_timeout() {
    let mut spec = ClusterKind::ThreeNodes.spec();
    for resource in spec.resources.values_mut() {
        resource.failure.timeout = Duration::from_secs(20);
    }
    for_each_node(spec, |clients, service| {
        for _ in 0..2 {
            let host = clients.hosts_running(service)[0];
            clients.break_actions(service, host, &[Monitor, Stop], Fails);
            clients.expect_recovery(&ALL, 25);
            clients.sim.hosts[host].permanent_action_faults.clear();
        }
    });
}

#[test]
fn an_adopted_service_that_hangs_fences_its_node() {
    let mut sim = settled_cluster(ClusterKind::ThreeNodes.spec(), |sim| {
        run_for(sim, 1_000);
        let definition = hafen_state::query::definition_of(&sim.spec, &SERVICES[0].into()).unwrap();
        let service_id = sim.spec_service_id(&SERVICES[0].into()).unwrap();
        sim.hosts[0].services.insert(service_id, crate::world::agents::RunningService::new(definition.into()));
    });
    assert!(sim.newest_state().claims.values().any(|claim| claim.found_by_probe));
    let mut clients = Clients { sim: &mut sim };
    clients.break_actions(0, 0, &[Monitor, Stop], Fails);
    clients.expect_recovery(&[0], 20);
}

#[test]
fn a_broken_standby_is_fenced_only_when_it_blocks_a_recovery() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, service| {
        let standby = next_host(service);
        clients.break_actions(service, standby, &[Probe, Monitor, Stop], Fails);
        clients.sim.inject_fault(Fault::DaemonRestart { host: standby });
        clients.expect_others_undisturbed(&[], 15_000);
        clients.sim.inject_fault(crash_of(service));
        clients.expect_recovery(&[service, standby], 20);
    });
}

#[test]
fn a_service_leaves_a_node_whose_daemon_never_finishes_its_start() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, host| {
        clients.break_actions(host, host, &[Start], Hangs);
        clients.sim.inject_fault(crash_of(host));
        for _ in 0..5 {
            clients.expect_others_undisturbed(&[host], 4_000);
            clients.sim.inject_fault(Fault::DaemonKilled { host, duration_ms: 500 });
        }
        clients.expect_recovery(&[host], 0);
        assert_ne!(clients.hosts_running(host), [host]);
    });
}

#[test]
fn a_daemon_that_stalls_all_the_time_still_starts_services() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, host| {
        for round in 0..40 {
            clients.sim.inject_fault(Fault::DaemonStalled { host, duration_ms: 900 });
            clients.expect_others_undisturbed(&[host], 1_200);
            if round == 1 {
                clients.sim.inject_fault(crash_of(host));
            }
        }
        clients.expect_recovery(&[host], 0);
    });
}

#[test]
fn a_cold_start_does_not_wait_for_a_node_that_reads_off() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, host| {
        clients.sim.power_off_permanently(host);
        clients.sim.inject_fault(Fault::AllPowerCut { duration_ms: 1_000 });
        clients.expect_recovery(&ALL, 35);
    });
}

#[test]
fn a_shutdown_does_not_wait_for_what_a_maintenance_keeps_on_the_node() {
    let mut spec = ClusterKind::ThreeNodes.spec();
    for resource in ["batch", "spool"] {
        spec.add_resource(resource);
        spec.add_location(resource, NODES[0], Strength::Preferred, 1_000);
    }
    spec.add_order("spool", "batch");
    let settled = settled_cluster(spec, |_| {});
    let host = settled.answering_host(&settled.spec, &"batch".into()).unwrap();
    for scope in [
        OverrideScope::Resource("spool".into()),
        OverrideScope::Resource("batch".into()),
        OverrideScope::Node(NODES[host].into()),
        OverrideScope::Cluster,
    ] {
        let mut sim = settled.clone();
        let kind = OverrideKind::Maintenance;
        sim.inject_fault(Fault::Override { scope: scope.clone(), kind, duration_ms: FOREVER_MS });
        run_for(&mut sim, 3_000);
        sim.inject_fault(Fault::LeaveRequested { host });
        let deadline_ms = sim.now_ms + 20_000;
        while sim.hosts[host].daemon.is_some() {
            assert!(sim.now_ms < deadline_ms, "the shutdown waits for {scope}");
            run_for(&mut sim, 100);
        }
        let has_kept_service = sim.newest_state().claim_on(&SERVICES[host].into(), &NODES[host].into()).is_some();
        assert_eq!(has_kept_service, !matches!(scope, OverrideScope::Resource(_)), "{scope}");
    }
}

#[test]
fn a_refused_switch_on_is_repeated() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, host| {
        clients.sim.hosts[host].refuses_on_until_ms = clients.sim.now_ms + 20_000;
        clients.sim.inject_fault(Fault::DaemonKilled { host, duration_ms: FOREVER_MS });
        clients.expect_recovery(&[host], 25);
        assert!(clients.sim.newest_state().is_online(&NODES[host].into()));
    });
}

#[test]
fn a_failed_stop_under_the_old_name_of_a_service_fences_its_node() {
    let spec = with_replication(&Spec::with_voters(&NODES), Replication::default());
    let mut schedule = Schedule::without_faults(0, spec);
    for fault in [
        Fault::BrokenAgent { resource: "cron".into(), fails_all_actions: true, duration_ms: 1_000 },
        Fault::Commit(vec![ManifestChange::RenameStandaloneService]),
        // The operator cleans up only when all faults have ended.
        Fault::ReplicasLag { duration_ms: 30_000, does_sync_check_hang: false },
    ] {
        schedule.faults.push(PlannedFault::new(10_000, fault));
    }
    let stats = crate::run_with_trace(&schedule).1.unwrap();
    assert_eq!(stats.fence_attempt_count, 1);
}

#[test]
fn storage_stops_only_after_the_lost_node_of_its_client_is_fenced() {
    let mut spec = ClusterKind::ThreeNodes.spec();
    spec.add_order(SERVICES[1], SERVICES[0]);
    spec.add_location(SERVICES[0], NODES[0], Strength::Required, 1);
    let mut sim = settled_cluster(spec, |_| {});
    sim.inject_fault(Fault::DaemonStalled { host: 0, duration_ms: FOREVER_MS });
    run_for(&mut sim, 3_000);
    let scope = OverrideScope::Resource(SERVICES[1].into());
    sim.inject_fault(Fault::Override { scope, kind: OverrideKind::Stop, duration_ms: FOREVER_MS });
    crate::testing::run_in_small_steps(&mut sim, |sim| sim.hosts[1].services.is_empty());
    assert!(sim.hosts[0].services.is_empty());
}

#[test]
fn a_stopped_daemon_leaves_services_in_maintenance_running_and_is_not_fenced_at_its_end() {
    for kind in [ClusterKind::ThreeNodes, ClusterKind::Watchdogs, ClusterKind::Pair] {
        let settled = settled_sim(kind.spec(), |_| {});
        let host = settled.answering_host(&settled.spec, &"web".into()).unwrap();
        let node = settled.hosts[host].name.clone();
        for scope in [OverrideScope::Cluster, OverrideScope::Node(node), OverrideScope::Resource("web".into())] {
            let mut sim = settled.clone();
            sim.inject_fault(Fault::Override { scope, kind: OverrideKind::Maintenance, duration_ms: 25_000 });
            run_for(&mut sim, 3_000);
            stop_daemon(&mut sim, host);
            sim.enqueue(40_000, SimEvent::DaemonStart { host, boot_count: sim.hosts[host].boot_count });
            let mut clients = Clients { sim: &mut sim };
            clients.expect_recovery(&[1, 2], 2);
            clients.expect_others_undisturbed(&[], 35_000);
            assert_eq!(clients.hosts_running(0), [host]);
            assert_eq!((sim.stats.fence_attempt_count, sim.newest_state().overrides.len()), (0, 0));
        }
    }
}

fn stop_daemon(sim: &mut Sim, host: usize) {
    sim.step_daemon(host, [NodeEvent::StopDaemon]);
    crate::testing::run_in_small_steps(sim, |sim| sim.hosts[host].daemon.is_none());
    sim.cancel_daemon_starts();
}

#[test]
fn a_daemon_that_is_stopped_right_after_its_return_from_a_maintenance_leaves() {
    for kind in [ClusterKind::ThreeNodes, ClusterKind::Watchdogs, ClusterKind::Pair] {
        let mut stopped = settled_sim(kind.spec(), |_| {});
        let host = stopped.answering_host(&stopped.spec, &"web".into()).unwrap();
        let node = stopped.hosts[host].name.clone();
        let scope = OverrideScope::Cluster;
        stopped.inject_fault(Fault::Override { scope, kind: OverrideKind::Maintenance, duration_ms: 25_000 });
        run_for(&mut stopped, 3_000);
        stop_daemon(&mut stopped, host);
        run_for(&mut stopped, 30_000);
        let first_joined_at = stopped.newest_state().nodes[&node].joined_at;
        for delay_ms in [0, 10, 20, 40, 80] {
            let mut sim = stopped.clone();
            sim.enable_trace();
            sim.enqueue(0, SimEvent::DaemonStart { host, boot_count: sim.hosts[host].boot_count });
            while sim.newest_state().nodes[&node].joined_at == first_joined_at {
                run_for(&mut sim, 1);
            }
            run_for(&mut sim, delay_ms);
            stop_daemon(&mut sim, host);
            run_for(&mut sim, 40_000);
            let outcome = (sim.newest_state().nodes[&node].membership, sim.stats.fence_attempt_count);
            assert_eq!(outcome, (Membership::Left, 0), "{}", Clients { sim: &mut sim }.trace());
            assert!(sim.answering_host(&sim.spec, &"web".into()).is_some_and(|other| other != host));
        }
    }
}

#[test]
fn the_last_daemon_that_was_stopped_in_a_maintenance_is_not_fenced_at_its_end() {
    for is_last_daemon_stopped in [true, false] {
        let mut sim = settled_cluster(ClusterKind::ThreeNodes.spec(), |_| {});
        sim.enable_trace();
        let maintenance =
            Fault::Override { scope: OverrideScope::Cluster, kind: OverrideKind::Maintenance, duration_ms: 80_000 };
        sim.inject_fault(maintenance);
        run_for(&mut sim, 3_000);
        for host in if is_last_daemon_stopped { 0..3 } else { 0..2 } {
            stop_daemon(&mut sim, host);
        }
        for host in 0..2 {
            sim.enqueue(5_000, SimEvent::DaemonStart { host, boot_count: sim.hosts[host].boot_count });
        }
        run_for(&mut sim, 240_000);
        let trace = Clients { sim: &mut sim }.trace();
        assert_eq!(sim.stats.fence_attempt_count, 0, "{trace}");
        assert_eq!(sim.newest_state().is_node_in_maintenance(&sim.hosts[2].name), is_last_daemon_stopped);
        assert_eq!(sim.newest_state().overrides.len(), usize::from(is_last_daemon_stopped));
    }
}

#[test]
fn daemons_that_stop_together_keep_the_quorum_for_the_slowest_service() {
    let mut spec = ClusterKind::Watchdogs.spec();
    for resource in spec.resources.values_mut() {
        resource.operations.get_mut(&hafen_model::OpName::Stop).unwrap().timeout = Duration::from_secs(20);
    }
    for_each_node(spec, |clients, slow_host| {
        clients.break_actions(slow_host, slow_host, &[Stop], SimulatedBehavior::Slow);
        for host in ALL {
            clients.sim.step_daemon(host, [NodeEvent::StopDaemon]);
        }
        crate::testing::run_in_small_steps(clients.sim, |sim| sim.hosts.iter().any(|host| host.daemon.is_none()));
        assert!(clients.sim.newest_state().claims.is_empty(), "{}", clients.trace());
    });
}

/// The first service is the address of the second.
fn spec_with_address(kind: ClusterKind) -> Spec {
    let mut spec = kind.spec();
    spec.add_order(SERVICES[0], SERVICES[1]);
    let address = spec.resources.get_mut(SERVICES[0]).unwrap();
    address.agent = "ocf:heartbeat:IPaddr2".parse().unwrap();
    address.params.insert("ip".into(), "192.0.2.80".into());
    spec
}

fn pair_that_cannot_fence_its_standby(mut spec: Spec) -> Sim {
    for service in SERVICES {
        spec.add_location(service, NODES[0], Strength::Required, 1);
    }
    let mut sim = settled_sim(spec, |_| {});
    sim.inject_fault(Fault::DeviceMisbehaves { host: 1, behavior: Fails, duration_ms: FOREVER_MS });
    sim.power_off_permanently(1);
    run_for(&mut sim, 40_000);
    sim
}

#[test]
fn a_crashed_service_restarts_with_its_dependants_while_the_standby_of_a_pair_cannot_be_fenced() {
    let mut spec = ClusterKind::Pair.spec();
    spec.add_order(SERVICES[0], SERVICES[1]);
    spec.add_order(SERVICES[1], SERVICES[2]);
    let mut sim = pair_that_cannot_fence_its_standby(spec);
    let start_count = sim.stats.start_count;
    sim.inject_fault(crash_of(0));
    Clients { sim: &mut sim }.expect_recovery(&ALL, 15);
    assert_eq!(sim.stats.start_count, start_count + 3);
}

#[test]
fn a_removed_address_returns_while_the_standby_of_a_pair_cannot_be_fenced() {
    let mut sim = pair_that_cannot_fence_its_standby(spec_with_address(ClusterKind::Pair));
    sim.inject_fault(crash_of(0));
    Clients { sim: &mut sim }.expect_recovery(&[0], 1);
}

#[test]
fn a_removed_address_returns_without_its_service_unless_that_keeps_happening() {
    let mut sim = settled_cluster(spec_with_address(ClusterKind::ThreeNodes), |_| {});
    let mut clients = Clients { sim: &mut sim };
    for _ in 0..3 {
        clients.sim.inject_fault(crash_of(0));
        clients.expect_recovery(&[0], 1);
    }
    let start_count = clients.sim.stats.start_count;
    clients.sim.inject_fault(crash_of(0));
    clients.expect_recovery(&[0, 1], 5);
    assert_eq!(sim.stats.start_count, start_count + 2);
}

#[test]
fn the_agreed_time_follows_most_clocks_and_overrides_keep_their_duration() {
    const HOUR_MS: i64 = 3_600_000;
    let settled = settled_cluster(ClusterKind::ThreeNodes.spec(), |_| {});
    for (hosts, jump_hours, expected_hours) in [(&ALL[..], -6, -6), (&[0, 1], 6, 6), (&[0], -6, 0), (&ALL, -200, 0)] {
        let mut sim = settled.clone();
        let start_ms = sim.newest_state().now_ms;
        let (scope, kind) = (OverrideScope::Node("n1".into()), OverrideKind::Maintenance);
        let expires_ms = Some(start_ms + 100_000);
        assert!(sim.submit_as_operator(vec![hafen_state::Command::SetOverride {
            scope,
            kind,
            by: "ann".into(),
            reason: "work".into(),
            expires_ms
        }]));
        for &host in hosts {
            sim.inject_fault(Fault::ClockJumps { host, jump_ms: jump_hours * HOUR_MS });
        }
        run_for(&mut sim, 25_000);
        let expected_ms = start_ms.saturating_add_signed(expected_hours * HOUR_MS);
        assert!(sim.newest_state().now_ms.abs_diff(expected_ms) < 60_000, "{hosts:?} {jump_hours}");
        // A new leader finds the clocks right again.
        for &host in hosts {
            sim.inject_fault(Fault::ClockJumps { host, jump_ms: -jump_hours * HOUR_MS });
        }
        run_for(&mut sim, 1_000);
        sim.inject_fault(Fault::LeaderStepsDown);
        run_for(&mut sim, 25_000);
        assert!(sim.newest_state().is_node_in_maintenance(&"n1".into()));
        run_for(&mut sim, 90_000);
        assert!(!sim.newest_state().is_node_in_maintenance(&"n1".into()));
    }
}

#[test]
fn a_node_of_a_pair_that_has_lost_all_cables_lets_its_peer_win() {
    let settled = settled_sim(ClusterKind::Pair.spec(), |_| {});
    for host in 0..2 {
        let mut sim = settled.clone();
        sim.set_cable_pulled(host, true);
        sim.inject_fault(Fault::Isolated { host, duration_ms: FOREVER_MS });
        run_for(&mut sim, 30_000);
        assert_eq!(sim.hosts[1 - host].services.len(), SERVICES.len());
    }
}

#[test]
fn after_a_cold_start_nothing_is_assigned_to_a_node_that_stays_off() {
    let mut spec = ClusterKind::ThreeNodes.spec();
    spec.add_location(SERVICES[1], NODES[0], Strength::Preferred, 60);
    let mut sim = settled_cluster(spec, |_| {});
    sim.inject_fault(Fault::PowerCutWithDevices { host: 0, duration_ms: FOREVER_MS });
    sim.inject_fault(Fault::AllPowerCut { duration_ms: 2_000 });
    run_for(&mut sim, 15_000);
    assert!(!sim.hosts[0].is_up);
    assert!(Clients { sim: &mut sim }.is_answering(1));
}

#[test]
fn a_fenced_node_that_only_the_leader_misses_joins_again() {
    for_each_node(ClusterKind::ThreeNodes.spec(), |clients, host| {
        clients.sim.inject_fault(Fault::Isolated { host, duration_ms: 6_000 });
        for _ in 0..300 {
            if clients.sim.newest_state().nodes[NODES[host]].membership != Membership::Fenced {
                run_for(clients.sim, 100);
            }
        }
        assert_eq!(clients.sim.newest_state().nodes[NODES[host]].membership, Membership::Fenced);
        let other_host = clients.sim.log.leader.unwrap();
        let duration_ms = FOREVER_MS;
        clients.sim.inject_fault(Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms });
        run_for(clients.sim, 20_000);
        assert!(clients.sim.newest_state().is_online(&NODES[host].into()), "{}", clients.trace());
    });
}

#[test]
fn a_suspect_node_that_only_the_leader_misses_gets_its_service_back() {
    let mut spec = ClusterKind::ThreeNodes.spec();
    for node in spec.nodes.values_mut() {
        node.fencing.clear();
    }
    for_each_node(spec, |clients, host| {
        clients.sim.inject_fault(Fault::Isolated { host, duration_ms: 15_000 });
        run_for(clients.sim, 14_000);
        let other_host = clients.sim.log.leader.unwrap();
        let duration_ms = FOREVER_MS;
        clients.sim.inject_fault(Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms });
        clients.expect_recovery(&[host], 15);
    });
}

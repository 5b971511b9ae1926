//! Properties of a tie with default settings and with the durations of real fencing devices.

use crate::faults::{FOREVER_MS, Fault};
use crate::testing::{for_each_seed, run_for, settled_sim};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{Pair, Promotable, Role, Spec, Strength, found_by};

const LINK_CUT: Fault = Fault::LinkCut { host: 0, other_host: 1, cuts_both_directions: true, duration_ms: FOREVER_MS };
const LATENCIES_MS: [[u64; 2]; 5] = [[0, 0], [2_000, 6_000], [0, 8_000], [8_000, 0], [8_000, 8_000]];

/// A pair whose first host has the primary.
fn settled_pair(latencies_ms: [u64; 2]) -> Sim {
    let mut spec = Spec::with_voters(&["n1", "n2"]);
    spec.cluster.pair = Some(Pair::default());
    spec.add_resource("drbd");
    spec.add_location("dbs", "n1", Strength::Preferred, 100);
    spec.locations.values_mut().for_each(|location| location.role = Some(Role::Promoted));
    spec.add_clone("dbs", "drbd").promotable = Some(Promotable { max: 1, per_node: 1 });
    let sim = settled_sim(spec, |sim| {
        for (host, latency_ms) in sim.hosts.iter_mut().zip(latencies_ms) {
            host.device_latency_ms = latency_ms;
        }
    });
    assert!(has_primary(&sim));
    sim
}

fn has_primary(sim: &Sim) -> bool {
    sim.hosts[0].services.values().any(|service| service.is_promoted)
}

/// Runs until a host is off and all power-offs have taken effect. Returns which hosts are on.
fn survivors(sim: &mut Sim) -> [bool; 2] {
    let deadline_ms = sim.now_ms + 300_000;
    while sim.hosts.iter().all(|host| host.is_up) && sim.now_ms < deadline_ms {
        run_for(sim, 500);
    }
    run_for(sim, 20_000);
    [sim.hosts[0].is_up, sim.hosts[1].is_up]
}

fn slow_down_power_offs(sim: &mut Sim, power_off_ms: u64) {
    for host in &mut sim.hosts {
        host.power_off_ms = power_off_ms;
        host.stays_off = true;
    }
}

fn cut_link(sim: &mut Sim, power_off_ms: u64) {
    slow_down_power_offs(sim, power_off_ms);
    sim.inject_fault(LINK_CUT);
}

#[test]
fn the_serving_node_wins_despite_slow_devices_a_brief_refusal_or_a_short_pause() {
    for latencies_ms in LATENCIES_MS {
        for_each_seed(&settled_pair(latencies_ms), 9, |sim, rng| {
            cut_link(sim, rng.range(0, 8_000));
            match rng.range(0, 3) {
                0 => sim.hosts[1].refuses_off_until_ms = sim.now_ms + latencies_ms[1] + rng.range(2_000, 4_000),
                1 => sim.inject_fault(Fault::DaemonStalled { host: 0, duration_ms: rng.range(500, 4_000) }),
                _ => {}
            }
            assert_eq!(survivors(sim), [true, false], "{latencies_ms:?}");
            assert!(has_primary(sim));
        });
    }
}
found_by!(
    planted_slow_devices,
    PairTurnsIgnoreSlowDevices,
    the_serving_node_wins_despite_slow_devices_a_brief_refusal_or_a_short_pause
);

#[test]
fn one_node_survives_whatever_delays_the_two() {
    for latencies_ms in LATENCIES_MS {
        for_each_seed(&settled_pair(latencies_ms), 30, |sim, rng| {
            cut_link(sim, rng.range(2_000, 8_000));
            for host in 0..2 {
                let duration_ms = rng.range(1_000, 30_000);
                match rng.range(0, 5) {
                    0 => sim.hosts[host].refuses_off_until_ms = sim.now_ms + duration_ms,
                    1 => sim.inject_fault(Fault::DeviceMisbehaves {
                        host,
                        behavior: SimulatedBehavior::Fails,
                        duration_ms,
                    }),
                    2 => sim.inject_fault(Fault::DaemonStalled { host, duration_ms }),
                    3 => {
                        run_for(sim, 1_200);
                        sim.inject_fault(Fault::DaemonKilled { host, duration_ms });
                    }
                    _ => {}
                }
            }
            let [is_first_on, is_second_on] = survivors(sim);
            assert_ne!(is_first_on, is_second_on, "{latencies_ms:?}, {:?}", sim.faults);
        });
    }
}
found_by!(planted_late_attempt, PairFencesInTurnOfPeer, one_node_survives_whatever_delays_the_two);

#[test]
fn one_node_survives_if_a_daemon_was_down_when_the_tie_began() {
    for_each_seed(&settled_pair([0, 0]), 20, |sim, rng| {
        sim.inject_fault(Fault::DaemonKilled { host: rng.range(0, 2) as usize, duration_ms: rng.range(1_000, 30_000) });
        cut_link(sim, 8_000);
        let refuses_off_until_ms = sim.now_ms + rng.range(45_000, 75_000);
        for host in &mut sim.hosts {
            host.refuses_off_until_ms = refuses_off_until_ms;
        }
        let [is_first_on, is_second_on] = survivors(sim);
        assert_ne!(is_first_on, is_second_on, "{:?}", sim.faults);
    });
}
found_by!(planted_restart_before_tie, PairRestartMovesTurns, one_node_survives_if_a_daemon_was_down_when_the_tie_began);

#[test]
fn one_node_survives_if_the_link_returns_in_one_direction() {
    for_each_seed(&settled_pair([0, 0]), 10, |sim, rng| {
        slow_down_power_offs(sim, 6_000);
        let duration_ms = rng.range(11_000, 15_000);
        sim.hosts[1].refuses_off_until_ms = sim.now_ms + duration_ms;
        for (host, duration_ms) in [(0, duration_ms), (1, FOREVER_MS)] {
            sim.inject_fault(Fault::LinkCut { host, other_host: 1 - host, cuts_both_directions: false, duration_ms });
            run_for(sim, 400);
        }
        let [is_first_on, is_second_on] = survivors(sim);
        assert_ne!(is_first_on, is_second_on, "{:?}", sim.faults);
    });
}

#[test]
fn a_pause_does_not_move_the_turns_of_a_tie_in_which_heartbeats_still_arrive() {
    for_each_seed(&settled_pair([0, 0]), 5, |sim, rng| {
        slow_down_power_offs(sim, 5_000);
        sim.inject_fault(Fault::TcpBlocked { host: 0, duration_ms: FOREVER_MS });
        run_for(sim, rng.range(10_000, 18_000));
        sim.inject_fault(Fault::DaemonStalled { host: 0, duration_ms: 1_000 });
        assert_eq!(survivors(sim), [true, false]);
    });
}

#[test]
fn restarts_and_pauses_of_its_daemon_do_not_keep_a_cut_off_primary_running() {
    for_each_seed(&settled_pair([0, 0]), 10, |sim, rng| {
        for host in 0..2 {
            sim.inject_fault(Fault::DeviceMisbehaves {
                host,
                behavior: SimulatedBehavior::Fails,
                duration_ms: FOREVER_MS,
            });
        }
        cut_link(sim, 0);
        for _ in 0..4 {
            run_for(sim, 4_500);
            assert!(has_primary(sim));
            let faults = [
                Fault::DaemonKilled { host: 0, duration_ms: 500 },
                Fault::DaemonStalled { host: 0, duration_ms: 1_500 },
            ];
            sim.inject_fault(rng.pick(&faults).clone());
        }
        run_for(sim, 8_000);
        assert!(!has_primary(sim), "{:?}", sim.faults);
    });
}
found_by!(
    planted_restart_in_pair,
    RestartedDaemonIgnoresServices,
    restarts_and_pauses_of_its_daemon_do_not_keep_a_cut_off_primary_running
);

//! Each fault once, and random ones that overlap.

use hafen_harness::databases::faults::repair;
use hafen_harness::databases::{Database, Fault, ReplicatedDatabase, Writer};
use hafen_harness::lab::Link;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

fn survive(database: &Database, writer: &Writer<'_>, fault: Fault) {
    // The primary may have continued alone, and a node of a pair that has just booted cannot know better.
    let may_wait_for_primary = match fault {
        Fault::CutThenPowerCut(delay_ms) => delay_ms > 2_000,
        Fault::BlackoutWithoutPrimary => database.lab().nodes().len() == 2,
        _ => false,
    };
    let outage = fault.run(database, writer, Duration::from_secs(if may_wait_for_primary { 10 } else { 60 }));
    println!("{fault:?}: {outage:.1?}");
    assert!(outage.is_some() || may_wait_for_primary, "no writes during {fault:?}");
    assert_eq!(writer.lost_rows(), 0, "{fault:?}");
    database.assert_no_unexpected_failed_start();
}

#[test]
fn postgresql_keeps_its_rows_if_replication_is_cut_before_the_power() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    let writer = database.deploy();
    survive(&database, &writer, Fault::CutThenPowerCut(1_000));
    survive(&database, &writer, Fault::Switchover);
    database.wait_for_status("synchronous; primary on n1; n2 in sync, lag 0 KiB");
    database.sh("hafen metrics | grep '^hafen_replica_lag_bytes.*n2'").ok();
}

fn survive_each_fault(recipe: &'static str, node_count: usize) {
    let database = Database::generate(recipe, node_count, "n1,n2");
    let writer = database.deploy();
    database.sh("hafen restart app-replicas").ok();
    for is_link_cut in [false, true] {
        let primary = database.settle();
        if is_link_cut {
            database.lab().cut_link("n1", "n2", Link::Eth0);
            std::thread::sleep(Duration::from_secs(1));
        }
        let drain = database.sh(&format!("hafen drain {primary} --reason test"));
        assert!(drain.success() || is_link_cut, "{drain:?}");
        writer.wait_for_writes();
        assert_eq!(writer.lost_rows(), 0);
        database.sh(&format!("hafen undrain {primary}"));
        database.lab().heal();
    }
    for fault in Fault::ALL {
        survive(&database, &writer, fault);
    }
    database.settle();
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql_with_three_nodes() {
    survive_each_fault("postgresql", 3);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql_as_a_pair() {
    survive_each_fault("postgresql", 2);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn mariadb_with_three_nodes() {
    survive_each_fault("mariadb-replicated", 3);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn mariadb_as_a_pair() {
    survive_each_fault("mariadb-replicated", 2);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn redis_loses_nothing_in_planned_moves() {
    let database = Database::generate("redis", 3, "n1,n2,n3");
    let writer = database.deploy();
    for fault in [
        Fault::Switchover,
        Fault::CutThenSwitchover,
        Fault::Switchover,
        Fault::ReplicaPowerCut,
        Fault::KilledServer,
        Fault::PulledCable,
    ] {
        survive(&database, &writer, fault);
    }
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn galera_survives_power_cuts() {
    let database = Database::generate("galera", 3, "n1,n2,n3");
    let writer = database.deploy();
    for fault in [Fault::PrimaryPowerCut, Fault::IsolatedPrimary, Fault::Blackout] {
        for node in ["n1", "n2", "n3"] {
            hafen_harness::checks::wait_for_command(
                &database.cluster,
                node,
                "mariadb shop -e 'SELECT count(*) FROM orders'",
            );
        }
        survive(&database, &writer, fault);
    }
}

fn number_from_environment(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect("a number"))
}

fn survive_random_faults(recipe: &'static str, node_count: usize) {
    let database = Database::generate(recipe, node_count, "n1,n2");
    strike_at_random(&database, &[database.deploy()]);
}

/// Unlike the tests above, this also strikes again before the cluster has recovered.
fn strike_at_random(database: &Database, writers: &[Writer<'_>]) {
    let seed = number_from_environment("SEED").unwrap_or(std::process::id().into());
    println!("SEED={seed}");
    let mut hasher = DefaultHasher::new();
    let mut below = |limit: u64| {
        seed.hash(&mut hasher);
        hasher.finish() % limit
    };
    let lab = database.lab();
    let ends_at = Instant::now() + Duration::from_secs(60 * number_from_environment("MINUTES").unwrap_or(30));
    let mut round_count = 0;
    while Instant::now() < ends_at {
        let primary = lab.node(&database.settle());
        let replica = lab.node(if primary.name() == "n1" { "n2" } else { "n1" });
        let fault = match Fault::ALL[below(Fault::ALL.len() as u64) as usize] {
            Fault::CutThenPowerCut(_) => Fault::CutThenPowerCut(below(5_000)),
            // A move is refused for a while after a pulled cable or a failure.
            Fault::Switchover => Fault::CutThenPowerCut(0),
            fault => fault,
        };
        lab.note(&format!("{fault:?}"));
        if below(3) == 0 {
            database.sh(&format!("hafen move app-replicas --to {} --no-wait", replica.name()));
            std::thread::sleep(Duration::from_millis(below(2_000)));
        }
        fault.inject(database, primary, replica);
        for _ in 0..below(3) {
            std::thread::sleep(Duration::from_millis(below(6_000)));
            let victim = lab.nodes()[below(lab.nodes().len() as u64) as usize];
            victim.set_power(!victim.is_on());
        }
        writers[0].writes_within(Duration::from_secs(below(12)));
        repair(lab);
        database.settle();
        for writer in writers {
            writer.wait_for_writes();
            assert_eq!(writer.lost_rows(), 0, "{fault:?}");
        }
        database.assert_no_unexpected_failed_start();
        database.sh("hafen cleanup");
        round_count += 1;
    }
    println!("{round_count} rounds, {} acknowledged rows, none lost", writers[0].count());
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn random_postgresql_with_three_nodes() {
    survive_random_faults("postgresql", 3);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn random_postgresql_as_a_pair() {
    survive_random_faults("postgresql", 2);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn random_mariadb_with_three_nodes() {
    survive_random_faults("mariadb-replicated", 3);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn random_mariadb_as_a_pair() {
    survive_random_faults("mariadb-replicated", 2);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn random_three_replicas_beside_another_database() {
    let database = Database::generate("postgresql", 3, "n1,n2,n3");
    strike_at_random(&database, &[database.deploy(), database.deploy_mariadb_beside()]);
}

//! PostgreSQL with synchronous replication under hafen and under Patroni: write outages, lost rows and pgbench.

use crate::patroni::{self, Patroni, Timeouts};
use hafen_harness::databases::routine::Routine;
use hafen_harness::databases::{ADDRESS, Database, Fault, ReplicatedDatabase, STEP_TIMEOUT, Writer};
use std::time::Duration;

/// These depend on the phase of a timer, so they run three times.
const REPEATED_FAULTS: [Fault; 3] = [Fault::PrimaryPowerCut, Fault::ReplicaPowerCut, Fault::Switchover];
const MAX_OUTAGE: Duration = Duration::from_secs(75);

fn measure_outages(name: &str, database: &dyn ReplicatedDatabase, writer: &Writer<'_>) {
    for fault in Fault::ALL {
        let mut outages = Vec::new();
        for _ in 0..if REPEATED_FAULTS.contains(&fault) { 3 } else { 1 } {
            let outage = fault.run(database, writer, MAX_OUTAGE);
            outages.push(outage.map_or("until the repair".to_owned(), |outage| format!("{outage:.1?}")));
        }
        println!("{name}: {fault:?}: {}; {} rows lost so far", outages.join(", "), writer.lost_rows());
    }
}

#[test]
fn outages_of_hafen() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    let writer = database.deploy();
    measure_outages("hafen", &database, &writer);
    assert_eq!(writer.lost_rows(), 0);
}

fn measure_patroni(timeouts: Timeouts) {
    let database = Patroni::start(timeouts);
    let writer = Writer::start(database.lab(), "postgresql", patroni::HOSTS);
    measure_outages(&format!("Patroni, {timeouts:?}"), &database, &writer);
}

#[test]
fn outages_of_patroni_with_defaults() {
    measure_patroni(Timeouts::Default);
}

#[test]
fn outages_of_patroni_with_shortest_timeouts() {
    measure_patroni(Timeouts::Shortest);
}

fn measure_routine(name: &str, database: &dyn ReplicatedDatabase, writer: &Writer<'_>) {
    for routine in Routine::ALL {
        let outage = routine.run(database, writer, MAX_OUTAGE);
        let outage = outage.map_or("not ended without an operator".to_owned(), |outage| format!("{outage:.1?}"));
        println!("{name}: {routine:?}: {outage}; {} rows lost so far", writer.lost_rows());
    }
}

#[test]
fn routine_of_hafen() {
    let database = Database::generate_for_routine();
    let writer = database.deploy();
    measure_routine("hafen", &database, &writer);
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
fn routine_of_patroni() {
    let database = Patroni::start(Timeouts::Default);
    measure_routine("Patroni", &database, &Writer::start(database.lab(), "postgresql", patroni::HOSTS));
}

fn run_pgbench(name: &str, database: &dyn ReplicatedDatabase, hosts: &str) {
    let url = format!("'postgresql://shop:hush@{hosts}/shop?target_session_attrs=read-write'");
    database.lab().client_sh_for(&format!("pgbench -i -s 5 {url}"), STEP_TIMEOUT).ok();
    database.settle();
    println!(
        "{name}: {}",
        database.lab().client_sh_for(&format!("pgbench -c 4 -T 20 {url} | grep ^tps"), STEP_TIMEOUT).ok()
    );
}

/// The two take turns, so that each has the machine to itself.
#[test]
fn throughput() {
    for _ in 0..3 {
        let database = Database::generate("postgresql", 3, "n1,n2");
        drop(database.deploy());
        run_pgbench("hafen", &database, ADDRESS);
        drop(database);
        run_pgbench("Patroni", &Patroni::start(Timeouts::Default), patroni::HOSTS);
    }
}

//! Patch day, bulk loads, and moves while something else is slow.

use hafen_harness::checks::assert_contains;
use hafen_harness::databases::routine::{Routine, block_replay, limit_replication};
use hafen_harness::databases::{Database, Fault, ReplicatedDatabase, STEP_TIMEOUT};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Far less than any of the waits that these cases could cause.
const MAX_OUTAGE: Duration = Duration::from_secs(15);

#[test]
#[ignore = "takes minutes: make db-test"]
fn planned_work_waits_for_no_library_archive_or_backlog() {
    let database = Database::generate_for_routine();
    let writer = database.deploy();
    for routine in [
        Routine::MinorUpgrade,
        Routine::MoveDuringBulkLoad,
        Routine::MoveWithHangingArchive,
        Routine::MoveWithLongReport,
    ] {
        let outage = routine.run(&database, &writer, MAX_OUTAGE);
        println!("{routine:?}: {outage:.1?}");
        assert!(outage.is_some_and(|outage| outage < MAX_OUTAGE), "{routine:?}");
    }

    let primary = database.settle();
    database.lab().node(&primary).sh("touch /run/archive-hangs").ok();
    assert!(database.switch_over(&primary, if primary == "n1" { "n2" } else { "n1" }));
    database.wait_for_event("was demoted before it had archived all WAL");
    database.settle();
    assert_eq!(database.event_count(" Failed "), 0);
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_slow_archive_delays_no_drain_and_gets_all_wal() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    database.add_settings("archive_mode = on\narchive_command = 'sleep 12'");
    let (n1, writer) = (database.lab().node("n1"), database.deploy());
    let started_at = Instant::now();
    database.sh("hafen drain n1 --reason test").ok();
    writer.wait_for_writes();
    assert!(writer.longest_outage_since(started_at) < Duration::from_secs(10));
    let statuses = n1.sh("ls /var/lib/postgresql/app/pg_wal/archive_status").ok();
    assert!(statuses.contains(".done") && !statuses.contains(".ready"), "{statuses}");
    database.sh("hafen undrain n1").ok();
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    assert_eq!(database.event_count(" Failed "), 0);
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn an_asynchronous_primary_with_a_slow_shutdown_is_compared_with_its_successor() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    database.sh("sed -i 's/port: 5432/synchronous: false/' app/app.yaml").ok();
    database.add_settings("archive_mode = on\narchive_command = 'sleep 1.2'");
    let writer = database.deploy();
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    let log = database.lab().node("n1").logs();
    assert!(log.contains("read the replication position") && !log.contains("`position` failed"), "{log}");
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql_fails_over_during_a_bulk_load_and_a_long_report() {
    let database = Database::generate_for_routine();
    let writer = database.deploy();
    Routine::PowerCutDuringBulkLoad.run(&database, &writer, Duration::from_secs(30)).unwrap();

    let (n1, n2) = (database.lab().node("n1"), database.lab().node("n2"));
    block_replay(n2, n1, 600);
    assert_contains(&database.sh("hafen move app-replicas --to n1 --timeout 6s").stdout, "KiB to apply");
    assert_contains(&database.sh("hafen status").stdout, "waiting for replica app on n1 to apply");
    assert!(writer.writes_within(Duration::from_secs(3)));
    n2.off();
    sleep(Duration::from_secs(1));
    assert!(writer.writes_within(Duration::from_secs(30)));
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn mariadb_waits_for_a_backlog_before_a_move_and_fails_over_during_a_bulk_load() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    let writer = database.deploy();
    let (n1, n2) = (database.lab().node("n1"), database.lab().node("n2"));
    let lock_orders = "mariadb shop -e 'LOCK TABLES orders READ; DO SLEEP(SECONDS)' </dev/null &>/dev/null &";
    n2.sh(&lock_orders.replace("SECONDS", "20")).ok();
    let started_at = Instant::now();
    assert!(database.switch_over("n1", "n2"));
    writer.wait_for_writes();
    assert!(writer.longest_outage_since(started_at) < MAX_OUTAGE);

    database.settle();
    n1.sh(&lock_orders.replace("SECONDS", "600")).ok();
    limit_replication(n2, n1);
    let load = "CREATE TABLE bulk AS SELECT seq, repeat(md5(seq), 30) AS text FROM seq_1_to_80000";
    n2.sh(&format!("mariadb shop -e '{load}' </dev/null &>/dev/null &")).ok();
    sleep(Duration::from_secs(10));
    n2.off();
    sleep(Duration::from_secs(1));
    assert!(writer.writes_within(Duration::from_secs(30)));
    assert_eq!(writer.lost_rows(), 0);
}

/// `take_connection` opens a connection of an administrator, and keeps it.
fn survive_without_free_connections(recipe: &'static str, settings: &str, take_connection: &str) {
    let database = Database::generate(recipe, 3, "n1,n2");
    database.add_settings(settings);
    let writer = database.deploy();
    for node in ["n1", "n2"] {
        let script = format!("while :; do {take_connection}; sleep 0.3; done");
        database
            .lab()
            .node(node)
            .sh(&format!("cd /; for _ in $(seq 22); do ({script}) </dev/null &>/dev/null & done"))
            .ok();
    }
    let drop_count = database.event_count("is not in sync");
    sleep(Duration::from_secs(40));
    assert!(!database.sql("n1", "SELECT 1").success());
    assert_eq!((database.event_count("is not in sync"), database.event_count(" Failed ")), (drop_count, 0));
    database.lab().node("n2").off();
    sleep(Duration::from_secs(1));
    assert!(writer.writes_within(MAX_OUTAGE));
    database.settle();
    Fault::PrimaryPowerCut.run(&database, &writer, STEP_TIMEOUT).unwrap();
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql_without_free_connections() {
    survive_without_free_connections(
        "postgresql",
        "max_connections = 20",
        "runuser -u postgres -- psql -c 'SELECT pg_sleep(600)'",
    );
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn mariadb_without_free_connections() {
    survive_without_free_connections("mariadb-replicated", "max-connections = 20", "mariadb -e 'DO SLEEP(600)'");
}

//! A primary that answers and cannot write yields to its synchronous replica. One that is only overloaded does not.

use hafen_harness::databases::routine::{Routine, hang_disk};
use hafen_harness::databases::{Database, ReplicatedDatabase, STEP_TIMEOUT, Writer};
use std::thread::sleep;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(80);

#[track_caller]
fn assert_fails_over_to(node: &str, database: &Database, writer: &Writer<'_>) {
    database.wait_for_status(&format!("primary on {node}"));
    writer.wait_for_writes();
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql_with_a_hung_disk_or_a_slow_recovery() {
    let database = Database::generate_for_routine();
    let writer = database.deploy();
    for (routine, successor) in [(Routine::HungDataDisk, "n2"), (Routine::SlowRecovery, "n1")] {
        let outage = routine.run(&database, &writer, TIMEOUT).unwrap();
        println!("{routine:?}: {outage:.1?}");
        assert_eq!(database.settle(), successor);
    }
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn mariadb_with_a_hung_disk_read_only_or_without_its_data() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    database.prepare_hanging_disks();
    let (n1, writer) = (database.lab().node("n1"), database.deploy());
    hang_disk(n1);
    assert_fails_over_to("n2", &database, &writer);
    n1.sh("rm /run/disk-hangs").ok();
    database.settle();
    database.sql("n2", "SET GLOBAL read_only = ON").ok();
    assert_fails_over_to("n1", &database, &writer);
    database.settle();
    n1.sh("rm -r /var/lib/mariadb/app").ok();
    assert_fails_over_to("n2", &database, &writer);
    database.wait_for_event("app on n1 copies the database, because it has no data");
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_primary_without_a_successor_is_only_reported() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    let writer = database.deploy();
    for command in
        ["maintenance on --reason test", "maintenance off && hafen wait --for synced && hafen drain n2 --reason test"]
    {
        database.sh(&format!("hafen {command}")).ok();
        writer.wait_for_writes();
        database.sql("n1", "SET GLOBAL read_only = ON").ok();
        database.wait_for_status("the primary of app on n1 cannot write: it is read-only");
        sleep(Duration::from_secs(30));
        database.sql("n1", "SET GLOBAL read_only = OFF").ok();
        writer.wait_for_writes();
        assert_eq!(database.event_count(" Failed "), 0);
    }
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn overload_causes_no_failover() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    let writer = database.deploy();
    let load = "cd /var/lib/postgresql
        for _ in $(seq 30); do timeout 60 runuser -u postgres -- psql -c 'SELECT count(*) FROM generate_series(1, 30000) a, generate_series(1, 300000) b' & done
        for n in $(seq 8); do timeout 60 sh -c \"while :; do dd if=/dev/zero of=load.$n bs=1M count=200 conv=fsync; done\" & done
        wait";
    database.lab().node("n1").sh_for(&format!("({load}) </dev/null &>/dev/null"), STEP_TIMEOUT);
    database.sql("n1", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'SELECT count%'").ok();
    assert_eq!(database.settle(), "n1");
    assert_eq!(database.event_count(" Failed "), 0);
    assert_eq!(writer.lost_rows(), 0);
}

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
    database.sh("hafen drain n2 --reason test").ok();
    writer.wait_for_writes();
    database.sql("n1", "SET GLOBAL read_only = ON").ok();
    database.wait_for_status("the primary of app on n1 cannot write: it is read-only");
    sleep(Duration::from_secs(35));
    database.sql("n1", "SET GLOBAL read_only = OFF").ok();
    writer.wait_for_writes();
    assert_eq!(database.event_count(" Failed "), 0);
}

/// The processes of a frozen file system cannot be killed, like those that wait for a lost SAN.
#[test]
#[ignore = "takes minutes: make db-test"]
fn a_server_that_cannot_be_killed_gets_its_node_fenced() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    let n1 = database.lab().node("n1");
    n1.sh("truncate -s 1G /srv/shared/disk && mkfs.ext4 -q /srv/shared/disk && mount /srv/shared/disk /var/lib/postgresql").ok();
    n1.sh("chown postgres: /var/lib/postgresql").ok();
    let writer = database.deploy();
    let frozen_disk = FrozenDisk::new(&format!("/proc/{}/root/var/lib/postgresql", n1.pid().unwrap()));
    database.lab().wait_until(STEP_TIMEOUT, "the stop fails", || {
        sleep(Duration::from_secs(1));
        database.lab().node("n3").sh("hafen events -n 100").stdout.contains("began to fence n1")
    });
    // A real power cut would end these processes.
    drop(frozen_disk);
    assert_fails_over_to("n2", &database, &writer);
}

/// It keeps the file system open, so that it can thaw it when the node is gone.
struct FrozenDisk(std::fs::File);

impl FrozenDisk {
    fn new(mount_point: &str) -> Self {
        let disk = Self(std::fs::File::open(mount_point).unwrap());
        assert!(disk.run_fsfreeze("--freeze"));
        disk
    }

    fn run_fsfreeze(&self, option: &str) -> bool {
        let is_own_disk = "test -d /dev/stdin/lost+found -a -d /dev/stdin/app";
        let script = format!("{is_own_disk} && fsfreeze {option} /dev/stdin");
        let status = std::process::Command::new("sh").args(["-c", &script]).stdin(self.0.try_clone().unwrap()).status();
        status.is_ok_and(|status| status.success())
    }
}

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        self.run_fsfreeze("--unfreeze");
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

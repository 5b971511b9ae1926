//! Routine work and slow faults of a PostgreSQL on n1 and n2, for hafen and for its peers.

use super::faults::repair;
use super::{ReplicatedDatabase, Writer};
use crate::lab::{Link, Node};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The settings that the cases need, as names and values.
pub const SETTINGS: [(&str, &str); 3] = [
    ("archive_mode", "on"),
    ("archive_command", "while test -e /run/archive-hangs; do sleep 1; done"),
    ("max_standby_streaming_delay", "15min"),
];
pub const PRELOAD_HANGING_SYNC: &str = "LD_PRELOAD=/srv/shared/hanging_sync.so";
const BULK_LOAD: &str =
    "DROP TABLE IF EXISTS bulk; CREATE TABLE bulk AS SELECT n, repeat(md5(n::text), 30) FROM generate_series";
const REPORT_SECONDS: u64 = 20;
const RECOVERY_SECONDS: u64 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Routine {
    /// The library of PL/pgSQL is replaced by one that the running servers cannot load, and each is restarted.
    MinorUpgrade,
    MoveDuringBulkLoad,
    MoveWithHangingArchive,
    /// A report on the replica keeps it from applying the WAL.
    MoveWithLongReport,
    /// The load is faster than the link to the replica.
    PowerCutDuringBulkLoad,
    HungDataDisk,
    /// A backend of the primary is killed, and each crash recovery there is slow.
    SlowRecovery,
}

/// Starts statements as the superuser, and does not wait for them.
pub fn start_sql(node: Node<'_>, statements: &str) {
    node.sh(&format!("cd /; runuser -u postgres -- psql shop -c \"{statements}\" </dev/null &>/dev/null &")).ok();
}

fn run_sql(node: Node<'_>, statements: &str) -> String {
    node.sh(&format!("cd /; runuser -u postgres -- psql -XqAt shop -c \"{statements}\"")).ok()
}

pub fn hang_disk(node: Node<'_>) {
    node.sh("touch /run/disk-hangs").ok();
}

/// The database reaches the replica with 40 Mbit/s, until the node restarts. Heartbeats and clients are not slowed.
pub fn limit_replication(primary: Node<'_>, replica: Node<'_>) {
    for (device, link) in [("eth0", Link::Eth0), ("eth1", Link::Eth1)] {
        let address = replica.address(link);
        primary
            .sh(&format!(
                "set -e; tc qdisc add dev {device} root handle 1: htb
                tc class add dev {device} parent 1: classid 1:2 htb rate 40mbit quantum 60000
                for port in 3306 5432; do
                    tc filter add dev {device} parent 1: protocol ip u32 match ip sport $port 0xffff \
                        match ip dst {address}/32 flowid 1:2
                done"
            ))
            .ok();
    }
}

/// Returns when the replica has a report that conflicts with the WAL.
pub fn block_replay(primary: Node<'_>, replica: Node<'_>, seconds: u64) {
    run_sql(primary, "CREATE TABLE IF NOT EXISTS visits AS SELECT 1 AS id");
    sleep(Duration::from_secs(1));
    start_sql(replica, &format!("SELECT pg_sleep({seconds}) FROM visits"));
    sleep(Duration::from_secs(1));
    run_sql(primary, "BEGIN; LOCK visits; INSERT INTO visits SELECT 2 WHERE false; COMMIT");
}

fn move_primary(database: &dyn ReplicatedDatabase, primary: Node<'_>, replica: Node<'_>) -> bool {
    database.switch_over(primary.name(), replica.name())
}

fn upgrade_both(database: &dyn ReplicatedDatabase, primary: Node<'_>, replica: Node<'_>) -> bool {
    let library = "library=$(echo /usr/lib/postgresql/*/lib/plpgsql.so)";
    for node in [primary, replica] {
        node.sh(&format!("{library}; mv $library $library.next && touch $library")).ok();
    }
    let restart = |node: Node<'_>| {
        node.sh(&format!("{library}; mv $library.next $library")).ok();
        database.restart_replica(node.name());
        database.settle();
    };
    restart(replica);
    let has_moved = move_primary(database, primary, replica);
    restart(primary);
    has_moved
}

/// A pause of the process that recovers stands for gigabytes of WAL.
fn crash_with_slow_recovery(primary: Node<'_>) {
    let script = format!(
        "touch /run/recovery-is-slow
        while [ -e /run/recovery-is-slow ]; do
            pid=$(pgrep -f '^postgres: ([^ ]+: )?startup') || continue
            kill -STOP $pid
            for _ in $(seq {RECOVERY_SECONDS}); do [ ! -e /run/recovery-is-slow -o ! -e /proc/$pid ] || sleep 1; done
            kill -CONT $pid
            while [ -e /proc/$pid -a -e /run/recovery-is-slow ]; do sleep 0.1; done
        done"
    );
    run_sql(primary, &format!("{BULK_LOAD}(1, 30000) n"));
    primary.sh(&format!("({script}) </dev/null &>/dev/null &")).ok();
    // The node has its own process namespace.
    let backend = run_sql(primary, "SELECT pid FROM pg_stat_activity WHERE usename = 'shop' LIMIT 1");
    primary.sh(&format!("kill -KILL {backend}")).ok();
}

impl Routine {
    pub const ALL: [Self; 7] = [
        Self::MinorUpgrade,
        Self::MoveDuringBulkLoad,
        Self::MoveWithHangingArchive,
        Self::MoveWithLongReport,
        Self::PowerCutDuringBulkLoad,
        Self::HungDataDisk,
        Self::SlowRecovery,
    ];

    /// Returns the longest outage. None: a move has failed, or writes have not resumed within `timeout`.
    pub fn run(self, database: &dyn ReplicatedDatabase, writer: &Writer<'_>, timeout: Duration) -> Option<Duration> {
        let lab = database.lab();
        let primary = lab.node(&database.settle());
        let replica = lab.node(if primary.name() == "n1" { "n2" } else { "n1" });
        writer.wait_for_writes();
        let started_at = Instant::now();
        lab.note(&format!("{self:?}"));
        let has_ended = self.play(database, primary, replica) && writer.writes_within(timeout);
        let outage = has_ended.then(|| writer.longest_outage_since(started_at));
        if primary.is_up() {
            primary.sh("rm -f /run/archive-hangs /run/disk-hangs /run/recovery-is-slow");
        }
        repair(lab);
        database.settle();
        writer.wait_for_writes();
        outage
    }

    fn play(self, database: &dyn ReplicatedDatabase, primary: Node<'_>, replica: Node<'_>) -> bool {
        match self {
            Self::MinorUpgrade => return upgrade_both(database, primary, replica),
            Self::MoveDuringBulkLoad => {
                start_sql(primary, &format!("{BULK_LOAD}(1, 600000) n"));
                sleep(Duration::from_secs(1));
                return move_primary(database, primary, replica);
            }
            Self::MoveWithHangingArchive => {
                primary.sh("touch /run/archive-hangs").ok();
                run_sql(primary, "SELECT pg_switch_wal()");
                return move_primary(database, primary, replica);
            }
            Self::MoveWithLongReport => {
                block_replay(primary, replica, REPORT_SECONDS);
                return move_primary(database, primary, replica);
            }
            Self::PowerCutDuringBulkLoad => {
                limit_replication(primary, replica);
                start_sql(primary, &format!("{BULK_LOAD}(1, 120000) n"));
                sleep(Duration::from_secs(8));
                primary.off();
            }
            Self::HungDataDisk => hang_disk(primary),
            Self::SlowRecovery => crash_with_slow_recovery(primary),
        }
        sleep(Duration::from_secs(1));
        true
    }
}

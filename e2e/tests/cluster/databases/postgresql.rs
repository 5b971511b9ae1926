//! What an administrator of PostgreSQL expects, beyond a failover.

use hafen_harness::checks::{assert_refused, wait_for_command};
use hafen_harness::databases::faults::{cut_replication, restore_replication};
use hafen_harness::databases::{ADDRESS, CREATE_SHOP, Database, Fault, ReplicatedDatabase, STEP_TIMEOUT};
use std::time::Duration;

const START_TIME: &str = "SELECT pg_postmaster_start_time()";

fn generate() -> Database {
    Database::generate("postgresql", 3, "n1,n2")
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn the_most_advanced_replica_is_promoted_and_the_others_follow() {
    let database = Database::generate("postgresql", 4, "n1,n2,n3,n4");
    database.sh("sed -i 's/port: 5432/synchronous: false/' app/app.yaml").ok();
    let (lab, writer) = (database.lab(), database.deploy());
    let start_time = database.sql("n2", START_TIME).ok();
    for node in ["n2", "n3"] {
        cut_replication(lab.node(node));
        writer.wait_for_writes();
    }
    lab.node("n1").off();
    for node in ["n2", "n3"] {
        restore_replication(lab.node(node));
    }
    database.wait_for_status("asynchronous; primary on n4; n1 not in sync; n2 in sync, lag 0 KiB; n3 in sync");
    assert_eq!(database.sql("n2", START_TIME).ok(), start_time);

    database.sh("sed -i 's/synchronous: false/port: 5432/' app/app.yaml").ok();
    database.push();
    let (writer, primary) = (database.start_writer(), database.settle());
    cut_replication(lab.node("n2"));
    std::thread::sleep(Duration::from_millis(800));
    lab.node(&primary).off();
    restore_replication(lab.node("n2"));
    writer.wait_for_writes();
    assert_ne!(database.settle(), "n2");
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_previous_primary_is_rewound_and_a_replica_without_wal_is_copied() {
    let database = generate();
    database.add_settings("wal_keep_size = 48MB\nmax_slot_wal_keep_size = 64MB");
    let (n1, writer) = (database.lab().node("n1"), database.deploy());
    let created_at = || n1.sh("stat -c %w /var/lib/postgresql/app").ok();
    let first_copy = created_at();
    Fault::CutThenPowerCut(500).run(&database, &writer, STEP_TIMEOUT).unwrap();
    assert_eq!(database.settle(), "n2");
    assert_eq!(created_at(), first_copy);

    n1.off();
    writer.wait_for_writes();
    database.sql("n2", &"SELECT txid_current(); SELECT pg_switch_wal(); CHECKPOINT;".repeat(10)).ok();
    database.settle();
    assert_ne!(created_at(), first_copy);
    assert_eq!(n1.sh("cd /var/lib/postgresql && echo app*/").ok(), "app/");
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_setting_restarts_the_servers_only_if_it_must_and_the_replica_first() {
    let database = generate();
    let writer = database.deploy();
    let start_times = || ["n1", "n2"].map(|node| database.sql(node, START_TIME).ok());
    for (name, value, needs_restart) in
        [("work_mem", "9MB", false), ("max_connections", "150", true), ("max_connections", "50", true)]
    {
        let previous = start_times();
        database.add_settings(&format!("{name} = {value}"));
        assert_eq!(database.sh("hafen plan --fail-on outage").status, Some(needs_restart.into()));
        database.push();
        assert_eq!(database.settle(), "n1");
        assert_eq!(database.sql("n1", &format!("SHOW {name}")).ok(), value);
        let [primary, replica] = start_times();
        assert_eq!([primary != previous[0], replica != previous[1]], [needs_restart; 2]);
        assert!(!needs_restart || replica < primary);
    }
    for (change, reason) in
        [("/^host replication/d", "replicas could not log in"), ("s/peer/md5/", "hafen could not log in")]
    {
        database.sh(&format!("sed -i '{change}' app/pg_hba.conf.j2")).ok();
        assert_refused(&database.try_push(), &[reason]);
    }
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_third_replica_a_rollback_and_a_rename_cause_no_failure() {
    let database = generate();
    let writer = database.deploy();
    let start_time = database.sql("n1", START_TIME).ok();
    database.sh("sed -i 's/n1, n2/n1, n2, n3/' app/app.yaml && hafen plan --fail-on restart").ok();
    database.push();
    database.settle();

    database.add_settings("work_mem = 9MB");
    database.push();
    database.sh("hafen rollback --reason test").ok();
    wait_for_command(&database.cluster, "n1", "runuser -u postgres -- psql -Atc 'SHOW work_mem' | grep 4MB");
    assert_eq!(database.sql("n1", START_TIME).ok(), start_time);

    database.sh("sed -i 's/name: app }/name: shop }/; s/resource: app$/resource: shop/' app/app.yaml").ok();
    database.push();
    database.wait_for_status("shop  synchronous; primary on n1; n2 in sync, lag 0 KiB; n3 in sync");
    database.sh("! hafen events -n 1000 | grep ' Failed '").ok();

    let moved_at = database.sh("date +%s.%6N").ok();
    assert!(database.switch_over("n1", "n3"));
    database
        .sh(&format!("journalctl -u postgresql-app --since @{moved_at} | grep 'checkpoint starting: immediate'"))
        .ok();
    writer.wait_for_writes();
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn only_the_pid_file_of_a_running_server_prevents_a_start() {
    let database = generate();
    database.push();
    database.settle();
    let (n2, pid_file) = (database.lab().node("n2"), "/var/lib/postgresql/app/postmaster.pid");
    n2.sh("systemd-run --unit other --uid postgres sleep 600").ok();
    for print_pid in ["systemctl show --property MainPID --value other", "true"] {
        database.sh("hafen drain n2 --reason test").ok();
        n2.sh(&format!("{print_pid} >{pid_file}")).ok();
        database.sh("hafen undrain n2").ok();
        database.settle();
    }
    assert_refused(&n2.sh("runuser -u postgres postgresql-app serve replica 2>&1"), &["already exists"]);
    n2.sh(&format!("test -s {pid_file}")).ok();
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn blocked_writes_and_a_full_disk_are_reported() {
    let database = generate();
    let n1 = database.lab().node("n1");
    n1.sh("mount -t tmpfs -o size=250m,uid=postgres,mode=755 small /var/lib/postgresql").ok();
    database.sh("sed -i 's/^  files:/  replication: { minInSync: 1 }\\n&/' app/app.yaml").ok();
    let writer = database.deploy();
    database.lab().node("n2").off();
    assert!(!writer.writes_within(Duration::from_secs(10)));
    database.wait_for_status("writes to app are blocked");
    database.settle();
    writer.wait_for_writes();

    n1.sh("! cat /dev/zero >/var/lib/postgresql/filler").ok();
    wait_for_command(&database.cluster, "n3", "{ hafen status; :; } | grep 'the disk of app on n1 is full'");
    // PostgreSQL ends when its WAL finds no room.
    database.sql("n1", &"SELECT txid_current(); SELECT pg_switch_wal();".repeat(8));
    database.wait_for_status("primary on n2");
    n1.sh("rm /var/lib/postgresql/filler; hafen cleanup app-replicas").ok();
    writer.wait_for_writes();
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn an_adoption_names_what_it_would_lose() {
    let database = generate();
    let on_n1 =
        |script: &str| database.lab().node("n1").sh(&format!("v=$(ls /usr/lib/postgresql | tail -1); {script}")).ok();
    on_n1("pg_dropcluster $v main; pg_createcluster $v old -p 5432 -o max_connections=200 --start");
    database.sql("n1", &format!("{CREATE_SHOP} CREATE UNLOGGED TABLE staging AS SELECT 7;")).ok();
    on_n1("pg_ctlcluster $v old stop && mv /var/lib/postgresql/$v/old /var/lib/postgresql/app");
    let refusal = database.try_push();
    assert_refused(&refusal, &["SET LOGGED", "ssl", "max_connections"]);

    on_n1("mv /var/lib/postgresql/app /var/lib/postgresql/$v/old && pg_ctlcluster $v old start");
    database.sql("n1", "\\c shop\nALTER TABLE staging SET LOGGED").ok();
    on_n1("pg_ctlcluster $v old stop && mv /var/lib/postgresql/$v/old /var/lib/postgresql/app");
    database.add_settings(&on_n1("cat /run/hafen-databases/postgresql-app.missing"));
    database.push();
    database.settle();
    assert!(database.switch_over("n1", "n2"));
    let query = "-Atc 'TABLE staging' -c 'SHOW max_connections'";
    assert_eq!(on_n1(&format!("psql 'postgresql://shop:hush@{ADDRESS}?sslmode=require' {query}")), "7\n200");
}

//! What replicas are used for, and how hafen repairs them.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::databases::routine::block_replay;
use hafen_harness::databases::{Database, ReplicatedDatabase, STEP_TIMEOUT};
use std::thread::sleep;
use std::time::Duration;

const READ_ADDRESS: &str = "10.77.0.91";

#[track_caller]
fn wait_for_readers_on(database: &Database, node: &str) {
    wait_for_command(&database.cluster, node, &format!("ip -o address | grep ' {READ_ADDRESS}/'"));
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn readers_leave_a_replica_that_lags_and_fall_back_to_the_primary() {
    let database = Database::generate_for_routine();
    database.sh(&format!("sed -i 's,port: 5432,readAddress: {READ_ADDRESS}/24,' app/app.yaml")).ok();
    let writer = database.deploy();
    let (n1, n2) = (database.lab().node("n1"), database.lab().node("n2"));
    wait_for_readers_on(&database, "n2");
    let query = format!("psql postgresql://shop:hush@{READ_ADDRESS} -Atc 'SELECT pg_is_in_recovery()'");
    assert_eq!(database.lab().client_sh_for(&query, STEP_TIMEOUT).ok(), "t");
    block_replay(n1, n2, 20);
    wait_for_readers_on(&database, "n1");
    wait_for_readers_on(&database, "n2");
    assert!(database.switch_over("n1", "n2"));
    wait_for_readers_on(&database, "n1");
    n1.off();
    wait_for_readers_on(&database, "n2");
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn an_async_node_delays_no_commit_and_is_promoted_only_by_an_operator() {
    let database = Database::generate("postgresql", 3, "n1,n2,n3");
    database.sh("sed -i 's/^  files:/  replication: { asyncNodes: [n3] }\\n&/' app/app.yaml").ok();
    database.push();
    database.wait_for_status("primary on n1; n2 in sync, lag 0 KiB; n3 not in sync, lag 0 KiB");
    assert_eq!(database.sql("n1", "SHOW synchronous_standby_names").ok(), r#"ANY 1 ("n2")"#);
    assert!(!database.sh("hafen status").stdout.contains("not ready for failover"));
    assert_contains(&database.sh("! hafen move app-replicas --to n3").ok(), "asyncNodes");

    database.sh("hafen drain n2 --reason test").ok();
    database.sql("n1", "CREATE TABLE reports AS SELECT 7").ok();
    wait_for_command(&database.cluster, "n3", "runuser -u postgres -- psql -c 'TABLE reports'");
    database.lab().node("n1").off();
    database.wait_for_status("n1 was fenced");
    database.wait_for_status("--accept-loss");
    database.sh("hafen promote app-replicas --on n3 --accept-loss --reason test").ok();
    database.wait_for_status("primary on n3");
    assert_eq!(database.sql("n3", "INSERT INTO reports VALUES (8); SELECT count(*) FROM reports").ok(), "2");
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn the_advice_prefers_an_async_replica_to_an_earlier_primary() {
    let database = Database::generate("postgresql", 3, "n1,n2,n3");
    database.sh("sed -i 's/^  files:/  replication: { asyncNodes: [n3] }\\n&/' app/app.yaml").ok();
    database.push();
    database.wait_for_status("primary on n1; n2 in sync, lag 0 KiB; n3 not in sync, lag 0 KiB");
    database.sql("n1", hafen_harness::databases::CREATE_SHOP).ok();
    let (lab, writer) = (database.lab(), database.start_writer());
    lab.node("n1").off();
    database.wait_for_status("primary on n2; n1 not in sync; n3 not in sync, lag");
    writer.wait_for_writes();
    lab.node("n2").freeze();
    lab.node("n1").on();
    lab.node("n2").off();
    database.wait_for_status("--accept-loss");
    database.wait_for_status("hafen promote app --on n3 --accept-loss");
    assert_eq!(database.event_count("on n3 keeps its previous data"), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_logical_slot_follows_the_primary_or_is_named_and_dropped() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    database.add_settings("wal_level = logical");
    let writer = database.deploy();
    let has_failover_slots =
        database.sql("n1", "SELECT current_setting('server_version_num')::int >= 170000").ok() == "t";
    database.sql("n1", "SELECT pg_create_logical_replication_slot('local', 'test_decoding')").ok();
    if has_failover_slots {
        database.sql("n1", "SELECT pg_create_logical_replication_slot('kept', 'test_decoding', failover => true)").ok();
        database.lab().wait_until(STEP_TIMEOUT, "the replica has the slot", || {
            sleep(Duration::from_secs(1));
            database.sql("n1", "SELECT count(*) FROM pg_logical_slot_get_changes('kept', NULL, NULL)").ok();
            database.sql("n2", "SELECT slot_name FROM pg_replication_slots WHERE NOT temporary").ok() == "kept"
        });
    }
    // This consumer confirms nothing, which would hold up a shutdown.
    let consume =
        "pg_recvlogical -d postgres -S local --start -f /dev/null --fsync-interval=0 --status-interval=1 --no-loop";
    database.lab().node("n1").sh(&format!("cd /; runuser -u postgres -- {consume} </dev/null &>/dev/null &")).ok();
    database.sql("n1", "CREATE TABLE changes AS SELECT 7").ok();
    sleep(Duration::from_secs(3));
    assert_contains(&database.sh("hafen move app-replicas --to n2 --timeout 30s").ok(), "must start again: local\n");
    database.wait_for_event("app on n1 has dropped the slot local");
    if has_failover_slots {
        let changes = database.sql("n2", "SELECT data FROM pg_logical_slot_get_changes('kept', NULL, NULL)").ok();
        assert_contains(&changes, "table public.changes: INSERT");
        wait_for_command(
            &database.cluster,
            "n1",
            "runuser -u postgres -- psql -Atc 'SELECT slot_name FROM pg_replication_slots WHERE synced' | grep kept",
        );
    }
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_replica_is_left_alone_in_a_maintenance_and_not_copied_without_end() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    let writer = database.deploy();
    database.sql("n1", "CREATE TABLE shop.customers AS SELECT 1 AS id").ok();
    wait_for_command(&database.cluster, "n2", "mariadb shop -e 'SELECT * FROM customers'");
    database.sh("hafen maintenance on --resource app-replicas --reason migration").ok();
    database.sql("n2", "STOP SLAVE SQL_THREAD").ok();
    database.sql("n1", "DROP TABLE shop.customers").ok();
    sleep(Duration::from_secs(8));
    database.sql("n2", "SELECT * FROM shop.customers").ok();
    database.lab().node("n2").sh("systemctl restart mariadb-app").ok();
    wait_for_command(&database.cluster, "n2", "mariadb-app in-sync");
    assert!(!database.sql("n2", "SELECT * FROM shop.customers").success());
    database.sh("hafen maintenance off --resource app-replicas").ok();
    database.settle();

    // No copy has the rows of such a table.
    database.sql("n1", "CREATE TABLE shop.counters ENGINE = MEMORY SELECT 1 AS n").ok();
    database.sh("hafen drain n2 --reason test && hafen undrain n2").ok();
    let count = "while sleep 0.5; do mariadb shop -e 'UPDATE counters SET n = n + 1'; done";
    database.lab().node("n1").sh(&format!("({count}) </dev/null &>/dev/null &")).ok();
    database.wait_for_status("replica app on n2 needs a new copy again: it cannot apply a transaction (error 1032");
    assert_eq!(database.event_count("copies the database, because it cannot apply"), 1);
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_push_restarts_no_server_for_a_setting_that_it_leaves_alone() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    database.add_settings("max_connections = 20");
    let _writer = database.deploy();
    assert_eq!(database.sql("n1", "SHOW max_connections").ok(), "20");
    let start_times = || ["n1", "n2"].map(|node| database.sql(node, "SELECT pg_postmaster_start_time()").ok());
    let previous_times = start_times();
    database.sql("n1", "ALTER SYSTEM SET shared_buffers = '64MB'").ok();
    database.add_settings("work_mem = 9MB");
    database.push();
    assert_eq!(database.sql("n1", "SHOW work_mem").ok(), "9MB");
    assert_eq!(start_times(), previous_times);
}

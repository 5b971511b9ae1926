//! The ways in which MariaDB's own replication loses acknowledged rows.

use hafen_harness::checks::assert_refused;
use hafen_harness::databases::{Database, Fault, ReplicatedDatabase, STEP_TIMEOUT};
use hafen_harness::lab::Link;
use std::time::Duration;

const HARD_TO_DUMP: &str = "USE shop; CREATE TABLE places (value FLOAT) WITH SYSTEM VERSIONING; \
    INSERT INTO places VALUES (1234567); UPDATE places SET value = 1; \
    CREATE EVENT tick ON SCHEDULE EVERY 1 DAY DO DO 1; \
    CREATE TABLE gone (id INT); CREATE VIEW stale AS SELECT * FROM gone; DROP TABLE gone";

#[test]
#[ignore = "takes minutes: make db-test"]
fn rows_that_are_only_in_the_relay_log_survive_a_restart() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    let writer = database.deploy();
    database
        .lab()
        .node("n2")
        .sh("mariadb shop -e 'LOCK TABLES orders READ; DO SLEEP(40)' </dev/null &>/dev/null &")
        .ok();
    Fault::BlackoutWithoutPrimary.run(&database, &writer, STEP_TIMEOUT).unwrap();
    assert_eq!(database.settle(), "n2");
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_replica_without_binary_logs_is_copied_and_settings_take_effect() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    let writer = database.deploy();
    database.sql("n1", HARD_TO_DUMP).ok();
    database.sh("hafen drain n2 --reason test").ok();
    writer.wait_for_writes();
    database.sql("n1", "FLUSH LOGS; DO SLEEP(3); PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY").ok();
    database.sh("hafen undrain n2").ok();
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    database.wait_for_event("app on n2 copies the database, because the primary no longer has the log");
    assert_eq!(database.sql("n2", "SELECT sum(value) FROM shop.places FOR SYSTEM_TIME ALL").ok(), "1234568");

    database
        .sh(r#"echo 'max-connections = 77' >>app/my.cnf.j2; printf %s "a\\b'c\"d#" | hafen secret set app-replication"#)
        .ok();
    database.push();
    assert_eq!(database.sql(&database.settle(), "SELECT @@max_connections").ok(), "77");
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_replica_changes_its_network_while_commits_wait_and_a_hanging_server_is_killed() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    database.sh("sed -i 's/^  files:/  replication: { minInSync: 1 }\\n&/' app/app.yaml").ok();
    let (lab, writer) = (database.lab(), database.deploy());
    for link in [Link::Eth0, Link::Eth1] {
        lab.cut_link("n1", "n2", link);
        assert!(writer.writes_within(Duration::from_secs(25)));
        lab.heal();
    }
    lab.node(&database.settle()).sh("kill -STOP $(cat /run/mysqld/mariadb-app.pid)").ok();
    writer.wait_for_writes();
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_node_without_its_data_volume_is_not_promoted_and_is_copied_while_commits_wait() {
    let database = Database::generate("mariadb-replicated", 3, "n1,n2");
    database.sh("sed -i 's/^  files:/  replication: { minInSync: 1 }\\n&/' app/app.yaml").ok();
    let writer = database.deploy();
    database.sh("sed -i s,mariadb/app,mariadb/new, app/app.yaml").ok();
    assert_refused(&database.try_push(), &["hafen stop app-replicas"]);

    database.sh("hafen stop app-replicas --reason test && hafen drain n2 --reason test --force").ok();
    database.lab().node("n1").sh("mv /var/lib/mariadb /var/lib/unmounted && hafen start app-replicas --no-wait").ok();
    database.wait_for_status("existed before");
    database.sh("hafen undrain n2");
    database.wait_for_status("primary on n2");
    database.sh("hafen cleanup app-replicas").ok();
    writer.wait_for_writes();
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    assert_eq!(writer.lost_rows(), 0);
}

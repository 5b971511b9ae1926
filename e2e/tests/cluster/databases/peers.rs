//! Only the current peers of a database can replicate it.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::databases::faults::cut_replication;
use hafen_harness::databases::{Database, ReplicatedDatabase, STEP_TIMEOUT};
use std::time::Duration;

const ACCOUNTS: &str = "SELECT group_concat(host ORDER BY host) FROM mysql.user WHERE user = 'replication'";

fn generate(recipe: &'static str, replica_nodes: &str) -> Database {
    let database = Database::generate(recipe, 3, replica_nodes);
    database.sh("printf secret | hafen secret set app-replication").ok();
    database
}

fn set_nodes(database: &Database, nodes: &str) {
    database.sh(&format!("sed -i '/^  nodes:/s/.*/  nodes: [{nodes}]/' app/app.yaml")).ok();
    database.sh("git commit -qam nodes && git push -o allow-removals cluster main").ok();
    database.sh("hafen wait --for synced --timeout 100s").ok();
}

fn wait_for_answer(database: &Database, node: &str, query: &str, answer: &str) {
    database.lab().wait_until(STEP_TIMEOUT, query, || database.sql(node, query).stdout.trim() == answer);
}

#[test]
fn postgresql_with_the_rules_of_hafen_0_4_admits_no_former_peer_and_no_client_as_a_replica() {
    let database = generate("postgresql", "n1,n2,n3");
    database.sh("sed -i /reject/d app/pg_hba.conf.j2").ok();
    database.push();
    assert_eq!(database.settle(), "n1");
    let n3 = database.lab().node("n3");
    let login = "'host=10.77.0.11 user=replication password=secret dbname=postgres'";
    n3.sh(&format!("mkdir /tmp/wal; /usr/lib/postgresql/*/bin/pg_receivewal -D /tmp/wal -d {login} &>/tmp/log &")).ok();
    let senders = "SELECT count(*) FROM pg_stat_replication WHERE client_addr = '10.77.0.13'";
    wait_for_answer(&database, "n1", senders, "2");

    set_nodes(&database, "n1, n2");
    assert_contains(&n3.sh(&format!("! psql {login} -c 'SELECT 1' 2>&1")).ok(), "pg_hba.conf rejects");
    wait_for_answer(&database, "n1", senders, "0");
    database.wait_for_status("primary on n1; n2 in sync");
}

#[test]
fn mariadb_locks_out_a_former_peer() {
    let database = generate("mariadb-replicated", "n1,n2");
    database.push();
    assert_eq!(database.settle(), "n1");
    let n2 = database.lab().node("n2");
    let login = "--no-defaults -h 10.77.0.11 -u replication -psecret";
    n2.sh(&format!("{{ mariadb {login} -e 'DO SLEEP(600)'; touch /tmp/ended; }} &>/dev/null &")).ok();
    wait_for_answer(
        &database,
        "n1",
        "SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'DO S%'",
        "1",
    );

    set_nodes(&database, "n1, n3");
    assert_eq!(database.sql("n1", ACCOUNTS).ok(), "10.77.0.13,10.78.0.13");
    wait_for_command(&database.cluster, "n2", "test -e /tmp/ended");
    assert!(!n2.sh(&format!("mariadb {login} -e 'DO 1'")).success());
    database.wait_for_status("primary on n1; n3 in sync");
    assert_eq!(database.sql("n3", ACCOUNTS).ok(), "10.77.0.11,10.78.0.11");
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn mariadb_replaces_its_primary_and_then_a_replica_that_is_cut_off() {
    let database = generate("mariadb-replicated", "n1,n2");
    let writer = database.deploy();
    set_nodes(&database, "n2, n3");
    database.wait_for_status("primary on n2; n3 in sync");
    assert_eq!(database.sql("n2", ACCOUNTS).ok(), "10.77.0.13,10.78.0.13");

    cut_replication(database.lab().node("n3"));
    database.wait_for_status("n3 not in sync");
    set_nodes(&database, "n1, n2");
    assert!(writer.writes_within(Duration::from_secs(10)));
    database.wait_for_status("primary on n2; n1 in sync");
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn postgresql_replaces_its_primary() {
    let database = generate("postgresql", "n1,n2");
    let writer = database.deploy();
    set_nodes(&database, "n2, n3");
    database.wait_for_status("primary on n2; n3 in sync");
    writer.wait_for_writes();
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_new_rule_for_logins_does_not_cause_a_pending_restart_of_postgresql() {
    let database = generate("postgresql", "n1,n2");
    database.push();
    database.settle();
    // The replica keeps the limit that the primary had when the replica restarted.
    database.sh("echo 'max_connections = 50' >>app/postgresql.conf.j2").ok();
    database.push();
    database.settle();
    database.sql("n1", "ALTER SYSTEM SET shared_buffers = '64MB'").ok();
    let start_times = || ["n1", "n2"].map(|node| database.sql(node, "SELECT pg_postmaster_start_time()").ok());
    let previous = start_times();

    database.sh("echo 'host all all 192.0.2.0/24 reject' >>app/pg_hba.conf.j2").ok();
    database.push();
    assert_eq!(start_times(), previous);
    for node in ["n1", "n2"] {
        assert_eq!(database.sql(node, "SELECT bool_or(pending_restart) FROM pg_settings").ok(), "t");
    }
}

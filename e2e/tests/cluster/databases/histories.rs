//! A replica whose history has diverged is not in sync, even if no record tells hafen that it must rejoin.

use hafen_harness::checks::wait_for_command;
use hafen_harness::databases::{Database, ReplicatedDatabase, STEP_TIMEOUT};
use hafen_harness::lab::Node;

/// Kills the daemons. n2 gets the first statements from `promoted_first`, and stops. n1 then returns to a snapshot from
/// before them, is promoted, and runs the other statements. n2 starts as a replica next time.
fn diverge(recipe: &'static str, engine: &str, promoted_first: &str, statements: [&str; 2]) -> Database {
    let database = Database::generate(recipe, 3, "n1,n2");
    drop(database.deploy());
    assert_eq!(database.settle(), "n1");
    let lab = database.lab();
    lab.nodes().iter().for_each(Node::kill_daemon);
    let run = |node: &str, script: &str| {
        lab.node(node).sh_for(&script.replace("APP", &format!("{engine}-app")), STEP_TIMEOUT).ok()
    };
    let set_role = |promoted: bool| format!("sed -i s/^promoted=.*/promoted={promoted}/ /usr/local/sbin/APP");
    let promote = format!("{} && systemctl start APP && APP apply --asynchronous", set_role(true));
    let data = format!("/var/lib/{engine}/app");

    run("n1", &format!("systemctl stop APP && cp -a {data} {data}.snapshot"));
    if promoted_first == "n1" {
        run("n1", &promote);
        database.sql("n1", statements[0]).ok();
        lab.wait_until(STEP_TIMEOUT, "n2 has the rows", || {
            lab.node("n2").sh(&format!("{engine}-app in-sync")).success()
        });
        run("n1", "systemctl stop APP");
    } else {
        run("n2", &promote);
        database.sql("n2", statements[0]).ok();
    }
    run("n2", &format!("systemctl stop APP && {}", set_role(false)));
    run("n1", &format!("rm -r {data} && mv {data}.snapshot {data} && {promote}"));
    database.sql("n1", statements[1]).ok();
    database
}

fn start_replica(database: &Database, engine: &str) {
    database.lab().node("n2").sh(&format!("systemctl start {engine}-app")).ok();
    database.run_repairs_without_daemons();
}

/// Waits until both kinds of replication count n2 as in sync. Neither may do so while n2 has its own rows.
fn assert_in_sync_only_with_a_new_copy(database: &Database, engine: &str, count_rows: &str) {
    let (n1, n2) = (database.lab().node("n1"), database.lab().node("n2"));
    database.lab().wait_until(STEP_TIMEOUT, "n2 is in sync", || {
        let verdicts = [
            n1.sh(&format!("{engine}-app sync n2")).stdout.trim() == "n2 0",
            n2.sh(&format!("{engine}-app in-sync")).success(),
        ];
        if verdicts.contains(&true) {
            assert_eq!(database.sql("n2", count_rows).ok(), "0", "{verdicts:?}");
        }
        verdicts == [true; 2]
    });
    n2.sh(&format!("test -d /var/lib/{engine}/app.before-*")).ok();
}

#[test]
fn postgresql_with_the_same_timeline_number() {
    let insert = "\\c shop\nINSERT INTO orders SELECT generate_series(1, 1000)";
    let database = diverge("postgresql", "postgresql", "n2", [insert, "SELECT 1"]);
    start_replica(&database, "postgresql");
    assert_in_sync_only_with_a_new_copy(&database, "postgresql", "\\c shop\nSELECT count(*) FROM orders WHERE id = 1");

    // The primary must still see the token when the clients of the replica have taken every connection.
    let (n1, n2) = (database.lab().node("n1"), database.lab().node("n2"));
    n2.sh("cd /; echo 'SELECT pg_sleep(600)' | setsid runuser -u postgres -- pgbench -n -c 97 -f - >/dev/null 2>&1 &")
        .ok();
    wait_for_command(&database.cluster, "n2", "test $(pgrep -cf 'postgres.*local. SELECT') -ge 97");
    n1.sh("rm /run/postgresql/postgresql-app.hafen_n2_*").ok();
    assert_eq!(n1.sh("postgresql-app sync n2").ok(), "n2 0");
}

/// With `minInSync`, commits wait for a replica that is not in sync.
#[test]
fn a_diverged_postgresql_replica_confirms_no_commit() {
    let insert = "\\c shop\nINSERT INTO orders SELECT generate_series(1, 1000)";
    let database = diverge("postgresql", "postgresql", "n2", [insert, "SELECT 1"]);
    let (lab, cluster) = (database.lab(), &database.cluster);
    let (n1, n2) = (lab.node("n1"), lab.node("n2"));
    n1.sh("postgresql-app sync n2").ok();
    let commit = "runuser -u postgres -- psql shop -c 'INSERT INTO orders VALUES (1)' && touch /tmp/acknowledged";
    n1.sh(&format!("cd /; {{ {commit}; }} &>/dev/null &")).ok();
    let count_waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    lab.wait_until(STEP_TIMEOUT, "the commit waits", || database.sql("n1", count_waiting).ok() == "1");
    let position = database.sql("n1", "SELECT pg_current_wal_flush_lsn()").ok();

    // The lock keeps n2 from changing to its new copy.
    let hold_lock = "flock /etc/postgresql-app sh -c 'until [ -e /tmp/release ]; do sleep 0.1; done' &>/dev/null &";
    n2.sh(hold_lock).ok();
    start_replica(&database, "postgresql");
    let has_confirmed =
        format!("SELECT bool_or(restart_lsn >= '{position}') FROM pg_replication_slots WHERE NOT temporary");
    lab.wait_until(STEP_TIMEOUT, "n2 has stored the WAL", || database.sql("n1", &has_confirmed).ok() == "t");
    assert_eq!(n1.sh("postgresql-app sync n2").ok(), "");
    assert_eq!(database.sql("n1", count_waiting).ok(), "1");

    n2.sh("touch /tmp/release").ok();
    wait_for_command(cluster, "n1", "postgresql-app sync n2 && test -e /tmp/acknowledged");
    n2.sh("test -d /var/lib/postgresql/app.before-*").ok();
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn mariadb_with_a_primary_that_has_returned_to_a_snapshot() {
    let statements = [
        "INSERT INTO shop.orders VALUES (1)",
        "INSERT INTO shop.orders VALUES (2); INSERT INTO shop.orders VALUES (3)",
    ];
    let database = diverge("mariadb-replicated", "mariadb", "n1", statements);
    start_replica(&database, "mariadb");
    assert_in_sync_only_with_a_new_copy(&database, "mariadb", "SELECT count(*) FROM shop.orders WHERE id = 1");
}

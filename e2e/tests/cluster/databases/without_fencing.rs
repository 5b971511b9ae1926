//! PostgreSQL with `waitForFencing: false`, on nodes whose fencing device never works.

use hafen_harness::checks::assert_contains;
use hafen_harness::databases::faults::{cut_replication, repair, restore_replication};
use hafen_harness::databases::{ADDRESS, Database, Fault, ReplicatedDatabase, STEP_TIMEOUT, Writer};
use hafen_harness::lab::{Link, PduMode};
use hafen_harness::manifests::document;
use std::time::{Duration, Instant};

/// At each of the floating address and the primary's own.
const CONNECTION_COUNT: usize = 20;

fn generate(replica_nodes: &str) -> Database {
    let database = Database::generate("postgresql", 3, replica_nodes);
    database.sh("sed -i 's/port: 5432/waitForFencing: false/' app/app.yaml").ok();
    for node in database.lab().nodes() {
        database.lab().set_outlet_mode(node.name(), Some(PduMode::Fails));
    }
    database
}

fn start_writer<'a>(database: &'a Database, address: &'a str) -> Writer<'a> {
    Writer::with_connections(database.lab(), "postgresql", address, CONNECTION_COUNT)
}

/// The daemon of n1 may be dead, so this asks n3.
#[track_caller]
fn wait_for_status(database: &Database, texts: &[&str]) -> String {
    let mut status = String::new();
    database.lab().wait_until(STEP_TIMEOUT, texts[0], || {
        std::thread::sleep(Duration::from_millis(200));
        status = database.cluster.hafen("n3", "status").stdout;
        texts.iter().any(|text| status.contains(text))
    });
    status
}

#[derive(Debug, Clone, Copy)]
enum Loss {
    KilledDaemon,
    PowerCut,
    Isolation,
    Pause,
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_replica_takes_over_and_no_client_loses_a_row() {
    let database = generate("n1,n2");
    drop(database.deploy());
    let (lab, writer) = (database.lab(), start_writer(&database, ADDRESS));
    for loss in [Loss::KilledDaemon, Loss::PowerCut, Loss::Isolation, Loss::Pause] {
        let primary = lab.node(&database.settle());
        let successor = if primary.name() == "n1" { "n2" } else { "n1" };
        let own_address = primary.address(Link::Eth0);
        let direct_writer = start_writer(&database, &own_address);
        let started_at = Instant::now();
        match loss {
            Loss::KilledDaemon => primary.kill_daemon(),
            Loss::PowerCut => primary.off(),
            Loss::Isolation => Fault::IsolatedPrimary.inject(&database, primary, lab.node(successor)),
            Loss::Pause => primary.freeze(),
        }
        wait_for_status(&database, &[&format!("primary on {successor}")]);
        writer.wait_for_writes();
        println!("{loss:?}: {:.1?} without a commit", writer.longest_outage_since(started_at));
        match loss {
            Loss::KilledDaemon => {
                assert!(!direct_writer.writes_within(Duration::from_secs(3)));
                primary.start_daemon();
            }
            Loss::PowerCut | Loss::Isolation => repair(lab),
            Loss::Pause => primary.thaw(),
        }
        database.settle();
        assert_eq!((writer.lost_rows(), direct_writer.rows_missing_at(ADDRESS)), (0, 0), "{loss:?}");
    }
    database.assert_no_unexpected_failed_start();
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn no_replica_returns_to_a_primary_that_still_runs() {
    let database = generate("n1,n2,n3");
    let job = [
        document("Resource", "job", "agent: \"ocf:heartbeat:Dummy\", params: { state: /run/job }"),
        document("Colocation", "job", "resource: job, with: { resource: app-replicas, role: Promoted }"),
        document("Order", "job", "first: { resource: app-replicas, action: Promote }, then: { resource: job }"),
    ];
    database.write_file("job.yaml", &job.concat());
    let (lab, writer) = (database.lab(), database.deploy());
    assert_eq!(database.settle(), "n1");
    let own_address = lab.node("n1").address(Link::Eth0);
    let direct_writer = start_writer(&database, &own_address);

    lab.node("n1").kill_daemon();
    let status = wait_for_status(&database, &["primary on n2", "primary on n3"]);
    let (second, third) = if status.contains("primary on n2") { ("n2", "n3") } else { ("n3", "n2") };
    let wait_until_in_sync = |primary: &str, replica: &str| {
        lab.wait_until(STEP_TIMEOUT, "the replica is in sync with the new primary", || {
            let status = wait_for_status(&database, &[&format!("primary on {primary}")]);
            status.contains(&format!("{replica} in sync"))
        });
        writer.wait_for_writes();
    };
    wait_until_in_sync(second, third);
    lab.node(second).sh("! test -e /run/job && kill -KILL $(pidof postgres)").ok();
    wait_until_in_sync(third, second);
    lab.node(third).off();
    lab.node(third).on();
    writer.wait_for_writes();
    assert!(!direct_writer.writes_within(Duration::from_secs(5)));
    assert_eq!(database.sql("n1", "SELECT pg_is_in_recovery(), count(*) FROM pg_stat_replication").ok(), "f|0");

    lab.node("n1").start_daemon();
    database.settle();
    assert_eq!((writer.lost_rows(), direct_writer.rows_missing_at(ADDRESS)), (0, 0));
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_primary_that_writes_alone_must_be_off_before_its_loss_is_accepted() {
    let database = generate("n1,n2");
    let (lab, writer) = (database.lab(), database.deploy());
    assert_eq!(database.settle(), "n1");
    cut_replication(lab.node("n2"));
    wait_for_status(&database, &["n2 not in sync"]);
    lab.node("n1").kill_daemon();
    lab.wait_until(STEP_TIMEOUT, "the lease has expired", || {
        database.cluster.events("n3").contains("its primary may still run there")
    });
    restore_replication(lab.node("n2"));
    let status = wait_for_status(&database, &["a previous primary of app may still run there"]);
    assert_contains(status.split("\nrevision").next().unwrap(), "hafen fence confirm n1");
    let promote = "promote app-replicas --on n2 --accept-loss --reason test";
    let refusal = database.cluster.hafen("n3", &format!("{promote} 2>&1"));
    assert!(!refusal.success());
    assert_contains(&refusal.stdout, "hafen fence confirm n1 --reason WHY");
    lab.node("n1").off();
    database.cluster.hafen("n3", "fence confirm n1 --reason test --yes").ok();
    database.cluster.hafen("n3", promote).ok();
    writer.wait_for_writes();
}

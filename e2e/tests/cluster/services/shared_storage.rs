//! Tests a database on shared storage. Its node loses power again and again while a client inserts rows through the
//! service's address.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::{Lab, PduMode, services};
use hafen_harness::manifests::mariadb;

const VIP: &str = "10.77.0.101";
const ROWS_BEFORE_A_CUT: usize = 1000;

/// In this round the first fencing level fails.
const ROUND_OF_THE_BROKEN_PDU: usize = 1;

/// When the steps of one failover happened, according to the events, in ms after the power cut.
fn failover_timeline(events: &[Value], cut_ms: u64) -> Vec<(String, u64)> {
    let delay_of = |kind: &str, instance: Option<&str>| {
        let is_match = |event: &&Value| event["kind"] == kind && instance.is_none_or(|name| event["instance"] == name);
        let time_ms = events.iter().rev().find(is_match)?["atMs"].as_u64()?;
        Some(time_ms.saturating_sub(cut_ms))
    };
    let moments = [
        ("suspected", delay_of("Suspected", None)),
        ("fence started", delay_of("FenceStarted", None)),
        ("off", delay_of("FenceSucceeded", None)),
        ("address granted", delay_of("Claimed", Some("db-ip"))),
        ("address up", delay_of("Started", Some("db-ip"))),
        ("database granted", delay_of("Claimed", Some("mariadb"))),
    ];
    moments.into_iter().filter_map(|(name, time_ms)| Some((name.to_owned(), time_ms?))).collect()
}

fn wall_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or_default()
}

/// Prints the end of MariaDB's own log on every node if the test fails. hafen's log only says that a start failed.
struct ServerLogs<'a>(&'a Lab);

impl Drop for ServerLogs<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in self.0.nodes().into_iter().filter(|node| node.is_up()) {
                eprintln!("--- MariaDB on {}\n{}", node.name(), node.sh("tail -n 100 /var/log/mysqld.log").stdout);
            }
        }
    }
}

#[test]
fn no_acknowledged_row_is_lost_when_the_node_of_the_database_loses_power() {
    survives_power_cuts(3);
}

#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn shared_storage_survives_ten_power_cuts() {
    survives_power_cuts(10);
}

fn survives_power_cuts(rounds: usize) {
    let cluster = Cluster::new(3);
    let lab = &cluster.lab;
    let _logs = ServerLogs(lab);
    services::prepare_mariadb(lab);
    let server_observer = lab.watch_directory("mariadbd", "mysql");
    let vip_observer = lab.watch_vip(VIP);
    cluster.push("n1", &mariadb(), "").ok();
    cluster.settle();
    let run_sql = |text: &str| {
        let node = cluster.node_running(&cluster.other_running_node(""), "mariadb").expect("the database runs");
        lab.node(&node).sh(&format!("mariadb -NB -e \"{text}\"")).ok()
    };
    run_sql(
        "CREATE DATABASE shop; CREATE TABLE shop.orders (id BIGINT PRIMARY KEY) ENGINE=InnoDB; \
         CREATE USER client@'%'; GRANT INSERT ON shop.* TO client@'%'",
    );
    let rows = lab.insert_rows(&format!("{VIP}:3306"), "client", "shop.orders");

    for round in 0..rounds {
        let row_count_before = rows.count();
        lab.wait_until(WAIT_TIMEOUT, "enough rows are acknowledged", || {
            rows.count() >= row_count_before + ROWS_BEFORE_A_CUT
        });
        let victim = cluster.node_running(&cluster.other_running_node(""), "mariadb").expect("the database runs");
        let other_node = cluster.other_running_node(&victim);
        let was_leader = cluster.leader(&other_node).as_deref() == Some(&victim);
        let index = cluster.status(&other_node).expect("asked")["index"].as_u64().expect("a number");
        if round == ROUND_OF_THE_BROKEN_PDU {
            lab.set_pdu("pdu-a", PduMode::Fails);
        }
        let (cut_at, cut_ms) = (Instant::now(), wall_ms());
        lab.node(&victim).off();
        let row_count_at_cut = rows.count();
        lab.wait_until(WAIT_TIMEOUT, "rows are acknowledged again", || {
            rows.count() > row_count_at_cut + 10 && rows.is_inserting()
        });
        let outage = rows.gap_since(cut_at);
        let events = cluster.events_after(&other_node, index);
        let timeline_texts: Vec<String> =
            failover_timeline(&events, cut_ms).iter().map(|(name, time_ms)| format!("{name} {time_ms}")).collect();
        eprintln!(
            "round {round}: {} rows, {victim} cut (leader: {was_leader}), outage {} ms; ms after the cut: {}",
            rows.count(),
            outage.as_millis(),
            timeline_texts.join(", ")
        );
        let fencing_texts: Vec<&str> =
            events.iter().filter(|e| e["kind"] == "FenceStarted").filter_map(|e| e["text"].as_str()).collect();
        if round == ROUND_OF_THE_BROKEN_PDU {
            assert!(
                fencing_texts.last().is_some_and(|text| text.contains("pdu-b")),
                "the second level was not used: {fencing_texts:?}"
            );
            lab.set_pdu("pdu-a", PduMode::Works);
        } else {
            assert!(
                fencing_texts.iter().all(|text| text.contains("pdu-a")),
                "more than the first level: {fencing_texts:?}"
            );
        }
        lab.wait_until(WAIT_TIMEOUT, "the victim is back", || {
            lab.node(&victim).is_up() && cluster.online_nodes(&other_node).len() == 3
        });
        cluster.settle();
    }

    let acknowledged = rows.finish();
    let stored_rows: BTreeSet<u64> =
        run_sql("SELECT id FROM shop.orders").lines().map(|line| line.parse().expect("a number")).collect();
    let lost_rows: Vec<_> = acknowledged.rows.difference(&stored_rows).collect();
    eprintln!("{} rows acknowledged, {} there", acknowledged.rows.len(), stored_rows.len());
    assert!(acknowledged.rows.len() >= rounds * ROWS_BEFORE_A_CUT);
    assert!(lost_rows.is_empty(), "{} acknowledged rows are lost: {lost_rows:?}", lost_rows.len());
    let server_history = server_observer.finish();
    let vip_history = vip_observer.finish();
    assert_eq!(server_history.overlap, Duration::ZERO, "two servers worked on the data: {:?}", server_history.holders);
    assert_eq!(vip_history.overlap, Duration::ZERO, "two nodes held {VIP}: {:?}", vip_history.holders);
    assert!(
        server_history.holders.iter().filter(|nodes| !nodes.is_empty()).count() > rounds,
        "the observer saw too little"
    );
}

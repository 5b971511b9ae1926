//! `make db-agent-test`: replicated databases under Debian's own agents. The primary loses its power repeatedly while a
//! client writes, and no write may be lost that a replica had confirmed.
//!
//! Each database has two files in this directory: its manifests in `NAME.yaml`, and its commands in `NAME.sh`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hafen_harness::cluster::{Cluster, DAEMON_COMMAND};
use hafen_harness::manifests::{quickstart, with_high_fence_limit};
use hafen_harness::paths::repository_path;

/// The number of power cuts, unless `ROUNDS` says another.
const ROUNDS: usize = 10;
const WRITES_BEFORE_A_CUT: usize = 20;
/// The time limit of one step. It is enough to copy the whole database.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

fn read_fixture(name: &str) -> String {
    std::fs::read_to_string(repository_path("e2e/tests/cluster/services/databases").join(name)).expect("it is there")
}

/// The nodes on which a copy of the database runs, and whether it is promoted there.
fn running_replicas(cluster: &Cluster, queried_node: &str) -> Vec<(String, bool)> {
    std::thread::sleep(Duration::from_millis(300));
    let status = cluster.status(queried_node).unwrap_or_default();
    let replicas = status["resources"].as_array().into_iter().flatten();
    replicas
        .filter(|replica| {
            replica["phase"] == "Running" && replica["instance"].as_str().is_some_and(|name| name.starts_with("db:"))
        })
        .filter_map(|replica| Some((replica["node"].as_str()?.to_owned(), replica["role"] == "Promoted")))
        .collect()
}

fn survives_power_cuts(name: &str, replica_count: usize, primary_count: usize) {
    let cluster = Cluster::new(3);
    let lab = &cluster.lab;
    std::fs::write(lab.shared().join("db.sh"), read_fixture("common.sh") + &read_fixture(&format!("{name}.sh")))
        .expect("writable");
    let run_db_command =
        |node: &str, command: &str| lab.node(node).sh_for(&format!(". /srv/shared/db.sh; {command}"), STEP_TIMEOUT);
    let parse_numbers = |text: &str| -> BTreeSet<u64> { text.lines().filter_map(|line| line.parse().ok()).collect() };
    let confirmed_writes =
        || parse_numbers(&std::fs::read_to_string(lab.shared().join("confirmed")).unwrap_or_default());
    for node in lab.nodes().into_iter().take(replica_count) {
        run_db_command(node.name(), "set -e; prepare").ok();
        node.set_daemon_command(&format!("bash -c '(. /srv/shared/db.sh; at_boot); exec {DAEMON_COMMAND}'"));
    }
    let mut manifests = with_high_fence_limit(quickstart());
    manifests.remove("web.yaml");
    manifests.insert("db.yaml".into(), read_fixture(&format!("{name}.yaml")));
    cluster.push("n1", &manifests, "").ok();

    let rounds = std::env::var("ROUNDS").map_or(ROUNDS, |rounds| rounds.parse().expect("ROUNDS is a number"));
    let mut queried_node = "n3".to_owned();
    for round in 0..=rounds {
        let mut primaries = Vec::new();
        lab.wait_until(STEP_TIMEOUT, "all copies replicate", || {
            let replicas = running_replicas(&cluster, &queried_node);
            primaries = replicas.iter().filter(|(_, is_promoted)| *is_promoted).map(|(node, _)| node.clone()).collect();
            (replicas.len(), primaries.len()) == (replica_count, primary_count)
                && run_db_command(&primaries[0], "replicates").success()
        });
        let confirmed_before = confirmed_writes();
        for node in lab.nodes().into_iter().take(replica_count) {
            let has_all_writes =
                || confirmed_before.is_subset(&parse_numbers(&run_db_command(node.name(), "written").stdout));
            lab.wait_until(STEP_TIMEOUT, &format!("{} has every confirmed write", node.name()), has_all_writes);
        }
        if round == rounds {
            return eprintln!("{name}: {rounds} power cuts, {} confirmed writes, none lost", confirmed_before.len());
        }
        let victim = &primaries[round % primary_count];
        queried_node = cluster.other_running_node(victim);
        run_db_command(victim, &format!("write_from {round}000000 </dev/null >/dev/null 2>&1 &")).ok();
        lab.wait_until(STEP_TIMEOUT, "writes are confirmed", || {
            confirmed_writes().len() >= confirmed_before.len() + WRITES_BEFORE_A_CUT
        });
        let cut_at = Instant::now();
        lab.node(victim).off();
        lab.wait_until(STEP_TIMEOUT, "another copy is the primary", || {
            let replicas = running_replicas(&cluster, &queried_node);
            replicas.iter().any(|(_, is_promoted)| *is_promoted) && !replicas.contains(&(victim.clone(), true))
        });
        eprintln!("{name}: {victim} lost its power, another primary after {} ms", cut_at.elapsed().as_millis());
    }
}

#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn replicated_redis() {
    survives_power_cuts("redis", 2, 1);
}

#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn replicated_postgresql() {
    survives_power_cuts("postgresql", 2, 1);
}

#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn replicated_mariadb() {
    survives_power_cuts("mariadb", 2, 1);
}

#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn replicated_galera() {
    survives_power_cuts("galera", 3, 3);
}

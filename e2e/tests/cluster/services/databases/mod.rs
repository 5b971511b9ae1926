//! `make db-agent-test`: replicated databases under Debian's own agents. The primary loses its power repeatedly while a
//! client writes, and no write may be lost that a replica had confirmed.
//!
//! Each database has two files in this directory: its manifests in `NAME.yaml`, and its commands in `NAME.sh`.

mod replicated_paf;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hafen_harness::cluster::{Cluster, DAEMON_COMMAND};
use hafen_harness::lab::Output;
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

fn parse_numbers(text: &str) -> BTreeSet<u64> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

struct Database {
    cluster: Cluster,
    name: &'static str,
    replica_count: usize,
    primary_count: usize,
    queried_node: String,
    writer_count: usize,
}

impl Database {
    fn deploy(cluster: Cluster, name: &'static str, replica_count: usize, primary_count: usize) -> Self {
        let database = Self { cluster, name, replica_count, primary_count, queried_node: "n3".into(), writer_count: 0 };
        let lab = &database.cluster.lab;
        std::fs::write(lab.shared().join("db.sh"), read_fixture("common.sh") + &read_fixture(&format!("{name}.sh")))
            .expect("writable");
        for node in lab.nodes().into_iter().take(replica_count) {
            database.run(node.name(), "set -e; prepare").ok();
            node.set_daemon_command(&format!("bash -c '(. /srv/shared/db.sh; at_boot); exec {DAEMON_COMMAND}'"));
        }
        let mut manifests = with_high_fence_limit(quickstart());
        manifests.remove("web.yaml");
        manifests.insert("db.yaml".into(), read_fixture(&format!("{name}.yaml")));
        database.cluster.push("n1", &manifests, "").ok();
        database
    }

    fn run(&self, node: &str, command: &str) -> Output {
        self.cluster.lab.node(node).sh_for(&format!(". /srv/shared/db.sh; {command}"), STEP_TIMEOUT)
    }

    fn confirmed_writes(&self) -> BTreeSet<u64> {
        parse_numbers(&std::fs::read_to_string(self.cluster.lab.shared().join("confirmed")).unwrap_or_default())
    }

    /// Waits until every replica follows a primary and has every confirmed write. Returns the nodes of the primaries.
    fn settle(&self) -> Vec<String> {
        let lab = &self.cluster.lab;
        let mut primaries = Vec::new();
        lab.wait_until(STEP_TIMEOUT, "all copies replicate", || {
            let replicas = running_replicas(&self.cluster, &self.queried_node);
            primaries = replicas.iter().filter(|(_, is_promoted)| *is_promoted).map(|(node, _)| node.clone()).collect();
            (replicas.len(), primaries.len()) == (self.replica_count, self.primary_count)
                && self.run(&primaries[0], "replicates").success()
        });
        let confirmed = self.confirmed_writes();
        for node in lab.nodes().into_iter().take(self.replica_count) {
            let has_all_writes = || confirmed.is_subset(&parse_numbers(&self.run(node.name(), "written").stdout));
            lab.wait_until(STEP_TIMEOUT, &format!("{} has every confirmed write", node.name()), has_all_writes);
        }
        primaries
    }

    /// Starts a client on a primary, and returns its process id once it has written for a while.
    fn start_writer(&mut self, node: &str) -> String {
        self.writer_count += 1;
        let wanted_count = self.confirmed_writes().len() + WRITES_BEFORE_A_CUT;
        let command = format!("write_from {}000000 </dev/null >/dev/null 2>&1 & echo $!", self.writer_count);
        let pid = self.run(node, &command).ok();
        self.cluster
            .lab
            .wait_until(STEP_TIMEOUT, "writes are confirmed", || self.confirmed_writes().len() >= wanted_count);
        pid
    }

    fn cut_power_of_primaries(&mut self) {
        let name = self.name;
        for round in 0..round_count() {
            let victim = &self.settle()[round % self.primary_count];
            self.queried_node = self.cluster.other_running_node(victim);
            self.start_writer(victim);
            let cut_at = Instant::now();
            self.cluster.lab.node(victim).off();
            self.cluster.lab.wait_until(STEP_TIMEOUT, "another copy is the primary", || {
                let replicas = running_replicas(&self.cluster, &self.queried_node);
                replicas.iter().any(|(_, is_promoted)| *is_promoted) && !replicas.contains(&(victim.clone(), true))
            });
            eprintln!("{name}: {victim} lost its power, another primary after {} ms", cut_at.elapsed().as_millis());
        }
        self.settle();
        eprintln!(
            "{name}: {} power cuts, {} confirmed writes, none lost",
            round_count(),
            self.confirmed_writes().len()
        );
    }
}

fn round_count() -> usize {
    std::env::var("ROUNDS").map_or(ROUNDS, |rounds| rounds.parse().expect("ROUNDS is a number"))
}

fn survives_power_cuts(name: &'static str, replica_count: usize, primary_count: usize) {
    Database::deploy(Cluster::new(3), name, replica_count, primary_count).cut_power_of_primaries();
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

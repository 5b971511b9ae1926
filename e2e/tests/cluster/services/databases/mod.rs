//! `make db-test`: replicated databases under Debian's own agents. The primary loses its power again and again while
//! a client writes, and no write may be lost that a replica had confirmed.
//!
//! Each database has its manifests in `e2e/tests/cluster/services/databases/NAME.yaml`, and its commands in `e2e/tests/cluster/services/databases/NAME.sh`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hafen_harness::cluster::{Cluster, STACK};
use hafen_harness::manifests::{quickstart, with_many_fences};
use hafen_harness::paths::repository_path;

/// The number of power cuts, unless `ROUNDS` says another.
const ROUNDS: usize = 10;
const WRITES_BEFORE_A_CUT: usize = 20;
/// Enough for a copy of the whole database.
const PATIENCE: Duration = Duration::from_secs(180);

fn file(name: &str) -> String {
    std::fs::read_to_string(repository_path("e2e/tests/cluster/services/databases").join(name)).expect("it is there")
}

/// The nodes on which a copy of the database runs, and whether it is promoted there.
fn running(cluster: &Cluster, asked: &str) -> Vec<(String, bool)> {
    std::thread::sleep(Duration::from_millis(300));
    let status = cluster.status(asked).unwrap_or_default();
    let all = status["resources"].as_array().into_iter().flatten();
    all.filter(|copy| {
        copy["phase"] == "Running" && copy["instance"].as_str().is_some_and(|name| name.starts_with("db:"))
    })
    .filter_map(|copy| Some((copy["node"].as_str()?.to_owned(), copy["role"] == "Promoted")))
    .collect()
}

fn survives_power_cuts(name: &str, copies: usize, promoted: usize) {
    let cluster = Cluster::new(3);
    let lab = &cluster.lab;
    std::fs::write(lab.shared().join("db.sh"), file("common.sh") + &file(&format!("{name}.sh"))).expect("writable");
    let db = |node: &str, command: &str| lab.node(node).sh_for(&format!(". /srv/shared/db.sh; {command}"), PATIENCE);
    let numbers = |text: &str| -> BTreeSet<u64> { text.lines().filter_map(|line| line.parse().ok()).collect() };
    let confirmed = || numbers(&std::fs::read_to_string(lab.shared().join("confirmed")).unwrap_or_default());
    for node in lab.nodes().into_iter().take(copies) {
        db(node.name(), "set -e; prepare").ok();
        node.set_stack(&format!("bash -c '(. /srv/shared/db.sh; at_boot); exec {STACK}'"));
    }
    let mut manifests = with_many_fences(quickstart());
    manifests.remove("web.yaml");
    manifests.insert("db.yaml".into(), file(&format!("{name}.yaml")));
    cluster.push("n1", &manifests, "").ok();

    let rounds = std::env::var("ROUNDS").map_or(ROUNDS, |rounds| rounds.parse().expect("ROUNDS is a number"));
    let mut asked = "n3".to_owned();
    for round in 0..=rounds {
        let mut primaries = Vec::new();
        lab.wait_until(PATIENCE, "all copies replicate", || {
            let all = running(&cluster, &asked);
            primaries = all.iter().filter(|(_, promoted)| *promoted).map(|(node, _)| node.clone()).collect();
            (all.len(), primaries.len()) == (copies, promoted) && db(&primaries[0], "replicates").success()
        });
        let had = confirmed();
        for node in lab.nodes().into_iter().take(copies) {
            let has_all = || had.is_subset(&numbers(&db(node.name(), "written").stdout));
            lab.wait_until(PATIENCE, &format!("{} has every confirmed write", node.name()), has_all);
        }
        if round == rounds {
            return eprintln!("{name}: {rounds} power cuts, {} confirmed writes, none lost", had.len());
        }
        let victim = &primaries[round % promoted];
        asked = cluster.other_than(victim);
        db(victim, &format!("write_from {round}000000 </dev/null >/dev/null 2>&1 &")).ok();
        lab.wait_until(PATIENCE, "writes are confirmed", || confirmed().len() >= had.len() + WRITES_BEFORE_A_CUT);
        let cut = Instant::now();
        lab.node(victim).off();
        lab.wait_until(PATIENCE, "another copy is the primary", || {
            let all = running(&cluster, &asked);
            all.iter().any(|(_, promoted)| *promoted) && !all.contains(&(victim.clone(), true))
        });
        eprintln!("{name}: {victim} lost its power, another primary after {} ms", cut.elapsed().as_millis());
    }
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn replicated_redis() {
    survives_power_cuts("redis", 2, 1);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn replicated_postgresql() {
    survives_power_cuts("postgresql", 2, 1);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn replicated_mariadb() {
    survives_power_cuts("mariadb", 2, 1);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn replicated_galera() {
    survives_power_cuts("galera", 3, 3);
}

//! `hafen upgrade` with hafen's own systemd units. A copy of the program stands for the new version.

use hafen_harness::checks::{assert_contains, join_count, was_fenced};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::quickstart;
use hafen_harness::paths::hafen_binary;
use hafen_harness::units::install_hafen_units;
use std::os::unix::fs::PermissionsExt;

/// Replaces the program of a node with a script. The command line of that node no longer works then.
fn install_script(cluster: &Cluster, node: &str, script: &str) {
    let path = cluster.lab.dir().join("script");
    std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    cluster.lab.node(node).install(&path);
    std::fs::remove_file(path).unwrap();
}

fn install_copy(cluster: &Cluster, name: &str) {
    let path = cluster.lab.dir().join(name);
    std::fs::copy(hafen_binary().expect("it was built"), &path).unwrap();
    cluster.lab.install(&path);
}

#[test]
fn daemons_restart_in_turn_with_the_leader_last_and_a_failure_halts_the_upgrade() {
    let cluster = Cluster::with_systemd(3, install_hafen_units);
    cluster.push_and_settle(&quickstart());
    cluster.lab.wait_until(WAIT_TIMEOUT, "the web server answers", || cluster.serving_node().is_some());
    cluster.settle();
    assert_contains(&cluster.hafen("n1", "upgrade 2>&1").ok(), "every daemon runs the program that is installed");

    install_copy(&cluster, "second");
    let leader = cluster.leader("n1").expect("a leader");
    let mut output = String::new();
    let report = cluster.probe_during(|_| output = cluster.hafen("n2", "upgrade --settle 1s 2>&1").ok());
    let restarted_nodes: Vec<&str> =
        output.lines().filter_map(|line| line.strip_suffix(": restarting hafen")).collect();
    assert_eq!((restarted_nodes.len(), restarted_nodes[2]), (3, leader.as_str()), "{output}");
    assert!(report.is_undisturbed() && !was_fenced(&cluster, "n1"), "{report}\n{}", cluster.events("n1"));

    install_copy(&cluster, "third");
    let leader = cluster.leader("n1").expect("a leader");
    let first_node = cluster.other_running_node(&leader);
    let joins = || ["n1", "n2", "n3"].map(|node| join_count(&cluster, &leader, node));
    let joins_before = joins();
    assert_eq!(cluster.hafen(&leader, "upgrade --finish").status, Some(107));
    install_script(&cluster, &first_node, "echo 'no such library' >&2; exit 127");
    let refusal = cluster.hafen(&leader, "upgrade 2>&1");
    assert_eq!(refusal.status, Some(107), "{refusal:?}");
    assert_contains(&refusal.stdout, "no such library");

    install_script(&cluster, &first_node, "[ $1 = --version ] && echo hafen 0.1");
    assert_contains(&cluster.hafen(&leader, "upgrade 2>&1").stdout, "hafen 0.1 is too old");

    install_script(&cluster, &first_node, "[ $1 != agent ] && echo 99");
    let halt = cluster.hafen(&leader, "upgrade --timeout 3s 2>&1");
    assert_eq!(halt.status, Some(124), "{halt:?}");
    assert_contains(&halt.stdout, &format!("halted at {first_node}"));
    assert_eq!(joins(), joins_before);
}

//! An address that follows the health check of a service that hafen neither starts nor stops.

use hafen_harness::checks::{assert_contains, assert_refused, holds_vip, join_count};
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, document, edit, stateless_web};

fn manifests_with(passes_on: &str) -> Manifests {
    let health = format!("command: [test, -e, /run/works], interval: 200ms, failures: 2, passesOn: {passes_on}");
    let spec = format!("agent: \"ocf:hafen:External\", address: {VIP}/24, stateless: true, health: {{ {health} }}");
    let mut manifests = stateless_web();
    manifests.insert("web.yaml".into(), document("Resource", "app", &spec));
    manifests
}

/// The check passes on n2 only.
fn cluster_with(passes_on: &str) -> Cluster {
    let cluster = Cluster::new(3);
    set_check(&cluster, "n2", true);
    let push_output = cluster.push("n1", &manifests_with(passes_on), "").ok();
    assert!(!push_output.contains("cannot run"), "{push_output}");
    wait_for_holders(&cluster, &["n2"]);
    cluster
}

fn set_check(cluster: &Cluster, node: &str, passes: bool) {
    cluster.lab.node(node).sh(if passes { "touch /run/works" } else { "rm /run/works" }).ok();
}

fn wait_for_holders(cluster: &Cluster, expected: &[&str]) {
    cluster.lab.wait_until(WAIT_TIMEOUT, &format!("the address is on {expected:?}"), || {
        ["n1", "n2"].iter().all(|node| holds_vip(cluster, node) == expected.contains(node))
    });
}

fn wait_for_problem(cluster: &Cluster, problem: &str) {
    cluster.lab.wait_until(WAIT_TIMEOUT, problem, || cluster.hafen("n3", "status").stdout.contains(problem));
}

#[test]
fn an_address_leaves_a_failed_check_only_for_one_that_passes() {
    let cluster = cluster_with("AllNodes");
    wait_for_problem(&cluster, "the health check of app fails on n1");
    set_check(&cluster, "n2", false);
    wait_for_problem(&cluster, "the health check of app fails on all nodes");
    assert!(holds_vip(&cluster, "n2"));
    for command in ["logs app", "logs app --node n1"] {
        assert_contains(&cluster.hafen("n3", command).ok(), "`test` fails: the command exited with status 1");
    }
    set_check(&cluster, "n1", true);
    wait_for_holders(&cluster, &["n1"]);
    assert_contains(&cluster.events("n3"), "it had failed on n2");

    set_check(&cluster, "n2", true);
    cluster.hafen("n3", "wait --for healthy").ok();
    let previous_join_count = join_count(&cluster, "n3", "n1");
    cluster.restart_daemon_after("n1", "true");
    cluster.lab.wait_until(WAIT_TIMEOUT, "n1 has joined", || join_count(&cluster, "n3", "n1") > previous_join_count);
    cluster.settle();
    assert!(holds_vip(&cluster, "n1"));
}

#[test]
fn the_address_of_an_external_primary_is_on_no_other_node() {
    let cluster = cluster_with("OneNode");
    cluster.hafen("n3", "wait --for healthy").ok();
    set_check(&cluster, "n1", true);
    wait_for_problem(&cluster, "the health check of app passes on n1 and n2");
    assert!(holds_vip(&cluster, "n2"));
    set_check(&cluster, "n2", false);
    wait_for_holders(&cluster, &["n1"]);
    set_check(&cluster, "n1", false);
    wait_for_holders(&cluster, &[]);
}

#[test]
fn a_wrong_check_takes_no_address_away() {
    let cluster = Cluster::new(3);
    cluster.lab.node("n2").sh(&format!("ip address add {VIP}/32 dev eth0")).ok();
    let mut manifests = manifests_with("AllNodes");
    cluster.push("n1", &manifests, "").ok();
    wait_for_problem(&cluster, "the health check of app fails on all nodes");
    assert!(holds_vip(&cluster, "n2"));

    set_check(&cluster, "n1", true);
    wait_for_holders(&cluster, &["n1"]);
    cluster.settle();
    edit(&mut manifests, "web.yaml", "[test,", "[no-such-program,");
    assert_refused(&cluster.push("n1", &manifests, ""), &["cannot be run on n1"]);
}

#[test]
fn a_node_that_is_no_longer_eligible_withdraws_its_result() {
    let cluster = cluster_with("OneNode");
    set_check(&cluster, "n1", true);
    wait_for_problem(&cluster, "passes on n1 and n2");
    let mut manifests = manifests_with("OneNode");
    edit(&mut manifests, "web.yaml", "stateless:", "nodes: [n2], stateless:");
    cluster.push("n1", &manifests, "").ok();
    cluster.hafen("n3", "wait --for healthy --timeout 20s").ok();
}

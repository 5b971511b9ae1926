//! Tests a cluster of two nodes with a witness, and a node that continues alone after `hafen recover`.

use std::time::{Duration, Instant};

use hafen_harness::checks::{holds_vip, membership};
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::manifests::quickstart;

/// The number N if `document` is the Node document of `nN`.
fn node_number(document: &str) -> Option<usize> {
    if !document.contains("kind: Node") {
        return None;
    }
    (1..10).find(|number| document.contains(&format!("metadata: {{ name: n{number} }}")))
}

/// A cluster that runs the quickstart, with one node for each of these roles.
fn cluster_with_roles(roles: &[&str]) -> Cluster {
    let mut files = quickstart();
    for text in files.values_mut() {
        let mut documents = Vec::new();
        for document in text.split("\n---\n") {
            let Some(number) = node_number(document) else {
                documents.push(document.to_owned());
                continue;
            };
            // A node without a role is left out.
            if let Some(role) = roles.get(number - 1) {
                documents.push(document.replace("\nspec:\n", &format!("\nspec:\n  role: {role}\n")));
            }
        }
        *text = documents.join("\n---\n");
    }
    let cluster = Cluster::with(roles.len(), &files);
    cluster.lab.wait_until(WAIT_TIMEOUT, "all nodes vote", || {
        cluster.status("n1").is_some_and(|s| s["voters"].as_array().is_some_and(|voters| voters.len() == roles.len()))
    });
    cluster.lab.wait_until(WAIT_TIMEOUT, "the web server answers", || cluster.serving_node().is_some());
    cluster.settle();
    cluster
}

#[test]
fn with_a_witness_either_of_two_nodes_may_be_lost_and_a_node_alone_stops() {
    let cluster = cluster_with_roles(&["Voter", "Voter", "Witness"]);
    let lab = &cluster.lab;
    let observer = lab.watch_vip(VIP);
    for round in 0..2 {
        let active_node = cluster.serving_node().expect("served");
        assert_ne!(active_node, "n3", "a witness runs nothing");
        let started_at = Instant::now();
        lab.node(&active_node).off();
        lab.wait_until(WAIT_TIMEOUT, "the other one takes over", || {
            cluster.serving_node().is_some_and(|node| node != active_node)
        });
        eprintln!("round {round}: {active_node} was lost, served again after {} ms", started_at.elapsed().as_millis());
        assert_ne!(cluster.serving_node().as_deref(), Some("n3"));
        lab.node(&active_node).on();
        cluster.settle();
    }
    // Without the witness and the idle node, the remaining node has no majority.
    let active_node = cluster.serving_node().expect("served");
    let idle_node = if active_node == "n1" { "n2" } else { "n1" };
    lab.node("n3").off();
    lab.node(idle_node).off();
    lab.wait_until(WAIT_TIMEOUT, "the service is stopped", || !holds_vip(&cluster, &active_node));
    lab.node("n3").on();
    lab.wait_until(WAIT_TIMEOUT, "with the witness it goes on", || cluster.serving_node().is_some());
    assert_eq!(observer.finish().overlap, Duration::ZERO);
}

#[test]
fn an_operator_lets_a_node_go_on_alone_and_the_other_one_comes_back_anew() {
    let cluster = cluster_with_roles(&["Voter", "Voter"]);
    let lab = &cluster.lab;
    let lost_name = cluster.serving_node().expect("served");
    let survivor_name = if lost_name == "n1" { "n2" } else { "n1" };
    let lost_node = lab.node(&lost_name);
    let survivor = lab.node(survivor_name);
    lost_node.off();
    std::thread::sleep(Duration::from_secs(3));
    assert!(!holds_vip(&cluster, survivor_name), "one of two has no majority");

    let output_while_running =
        survivor.sh(&format!("hafen recover --alone --off {lost_name} --reason test --yes 2>&1"));
    assert!(!output_while_running.success(), "the daemon runs: {}", output_while_running.stdout);
    survivor.stop_daemon();
    let output_for_own_name =
        survivor.sh(&format!("hafen recover --alone --off {survivor_name} --reason test --yes 2>&1"));
    assert!(
        !output_for_own_name.success() && output_for_own_name.stdout.contains("cannot be listed as off"),
        "{}",
        output_for_own_name.stdout
    );
    let unconfirmed_output =
        survivor.sh(&format!("hafen recover --alone --off {lost_name} --reason test </dev/null 2>&1"));
    assert!(
        !unconfirmed_output.success() && unconfirmed_output.stdout.contains("not confirmed"),
        "{}",
        unconfirmed_output.stdout
    );
    let recover_output =
        survivor.sh(&format!("hafen recover --alone --off {lost_name} --reason 'it burnt down' --yes 2>&1")).ok();
    assert!(recover_output.contains("generation 1"), "{recover_output}");
    let started_at = Instant::now();
    survivor.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "the service runs again", || cluster.serving_node().as_deref() == Some(survivor_name));
    eprintln!("recovered: served after {} ms", started_at.elapsed().as_millis());
    assert_eq!(membership(&cluster, survivor_name, &lost_name).as_deref(), Some("Fenced"));
    assert!(cluster.events(survivor_name).contains("it burnt down"));

    // The node that was declared lost returns.
    let observer = lab.watch_vip(VIP);
    lost_node.on();
    lab.wait_until(WAIT_TIMEOUT, "it says that it was left behind", || {
        cluster.hafen(&lost_name, "status 2>&1").stdout.contains("generation 1")
    });
    assert!(!holds_vip(&cluster, &lost_name));
    lost_node.stop_daemon();
    lost_node.sh("mv /var/lib/hafen /var/lib/hafen.old").ok();
    let token = survivor.sh("hafen token 2>/dev/null").ok();
    let address = lost_node.address(hafen_harness::lab::Link::Eth0);
    lost_node.sh(&format!("echo '{token}' | hafen join - --name {lost_name} --addresses {address}")).ok();
    lost_node.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "both vote again", || {
        cluster.status(survivor_name).is_some_and(|s| s["voters"].as_array().is_some_and(|voters| voters.len() == 2))
    });
    cluster.settle();
    assert_eq!(cluster.serving_node().as_deref(), Some(survivor_name));
    assert_eq!(observer.finish().overlap, Duration::ZERO);
}

#[test]
fn an_old_majority_that_returns_leaves_the_one_that_went_on_alone_in_peace() {
    let cluster = cluster_with_roles(&["Voter", "Voter", "Voter"]);
    let lab = &cluster.lab;
    let old_voters = ["n1", "n2"];
    let survivor = lab.node("n3");
    old_voters.iter().for_each(|name| lab.node(name).off());
    survivor.stop_daemon();
    survivor.sh("hafen recover --alone --off n1 --off n2 --reason 'no power' --yes 2>&1").ok();
    survivor.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "the service runs there", || cluster.serving_node().as_deref() == Some("n3"));
    let boot = survivor.boot_id();
    let observer = lab.watch_vip(VIP);
    old_voters.iter().for_each(|name| lab.node(name).on());
    for name in old_voters {
        lab.wait_until(WAIT_TIMEOUT, "it says that it was left behind", || {
            cluster.hafen(name, "status 2>&1").stdout.contains("generation 1")
        });
    }
    // Wait long enough for an election, a suspicion and a fencing attempt.
    std::thread::sleep(Duration::from_secs(10));
    assert_eq!(survivor.boot_id(), boot, "it was fenced");
    assert_eq!(cluster.serving_node().as_deref(), Some("n3"));
    assert_eq!(observer.finish().overlap, Duration::ZERO);
}

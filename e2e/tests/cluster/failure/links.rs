//! Faults of the network that leave the carrier alone.

use hafen_harness::checks::assert_contains;
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::lab::CLIENT_ADDRESS;
use hafen_harness::manifests::{document, edit, quickstart};

#[test]
fn an_address_returns_without_a_restart_and_follows_its_router() {
    let mut manifests = quickstart();
    edit(&mut manifests, "cluster.yaml", "spec: {}", &format!("spec: {{ ping: [{CLIENT_ADDRESS}] }}"));
    edit(&mut manifests, "web.yaml", "interval: 10s", "interval: 1h");
    let cluster = Cluster::with(3, &manifests);
    let lab = &cluster.lab;
    cluster.settle();
    let name = cluster.serving_node().expect("it is served");
    let node = lab.node(&name);

    let pids = node.sh("pidof nginx").ok();
    node.sh(&format!("ip address delete {VIP}/24 dev eth0")).ok();
    lab.wait_until(WAIT_TIMEOUT, "the address is back", || cluster.serving_node().is_some());
    cluster.settle();
    assert_eq!(node.sh("pidof nginx").ok(), pids);

    lab.cut(&name, "client");
    lab.wait_until(WAIT_TIMEOUT, "another node serves", || cluster.serving_node().is_some());
    let problem = format!("{name} gets no answer from the router {CLIENT_ADDRESS}");
    assert_contains(&cluster.hafen(&name, "status").stdout, &problem);
}

#[test]
fn a_monitor_waits_while_the_interface_has_no_addresses() {
    let mut manifests = quickstart();
    let spec = format!(
        "agent: \"ocf:heartbeat:IPaddr2\", params: {{ ip: {VIP} }}, operations: {{ monitor: {{ interval: 1s }} }}"
    );
    manifests.insert("web.yaml".into(), document("Resource", "address", &spec));
    let cluster = Cluster::with(3, &manifests);
    cluster.settle();
    let has_address = format!("ip address show dev eth0 | grep -qF {VIP}/");
    let node = cluster.lab.nodes().into_iter().find(|node| node.sh(&has_address).success()).expect("it runs");
    node.sh("own=$(ip -4 -br address show dev eth0 primary | awk '{ print $3 }'); \
         ip -4 address flush dev eth0; sleep 2; ip address add $own dev eth0")
        .ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the address is back", || node.sh(&has_address).success());
    let events = cluster.hafen(node.name(), "events").stdout;
    assert!(!events.contains("failed"), "{events}");
}

#[test]
fn a_push_does_not_take_a_node_for_lost_that_others_hear() {
    let cluster = Cluster::quickstart();
    cluster.lab.cut("n1", "n2");
    cluster.lab.wait_until(WAIT_TIMEOUT, "the node that reaches all leads", || {
        ["n1", "n2"].iter().all(|node| cluster.leader(node).as_deref() == Some("n3"))
    });
    let mut manifests = quickstart();
    edit(&mut manifests, "web.yaml", VIP, "10.77.0.101");
    cluster.push("n1", &manifests, "").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the new address answers", || cluster.lab.client_http("10.77.0.101").is_ok());
}

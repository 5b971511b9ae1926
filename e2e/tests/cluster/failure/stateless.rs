//! Stateless services in a cluster of two nodes and a witness that has no fencing.

use hafen_harness::checks::{assert_contains, join_count, wait_for_command};
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::lab::Node;
use hafen_harness::manifests::{edit, stateless_web};
use std::time::Duration;

const IPV6_ADDRESS: &str = "fd77::100";
/// Longer than the lifetime of an address.
const LEASE: Duration = Duration::from_millis(4_500);

fn active_and_standby(cluster: &Cluster) -> (Node<'_>, Node<'_>) {
    let active_name = cluster.serving_node().expect("it is served");
    (cluster.lab.node(&active_name), cluster.lab.node(if active_name == "n1" { "n2" } else { "n1" }))
}

fn wait_until_serving(cluster: &Cluster, node: Node<'_>) {
    cluster.lab.wait_until(WAIT_TIMEOUT, "it serves", || cluster.serving_node().as_deref() == Some(node.name()));
}

fn wait_for_permanent_address(cluster: &Cluster, node: Node<'_>, is_permanent: bool) {
    let kind = if is_permanent { "permanent" } else { "dynamic" };
    wait_for_command(cluster, node.name(), &format!("ip address show dev eth0 {kind} | grep -qF {VIP}/"));
}

#[test]
fn a_stateless_service_leaves_a_hung_daemon_and_a_dead_node_and_never_has_its_address_twice() {
    let mut manifests = stateless_web();
    edit(&mut manifests, "web.yaml", "[10.77.0.100/24]", &format!("[10.77.0.100/24, \"{IPV6_ADDRESS}/64\"]"));
    let cluster = Cluster::new(3);
    for (index, node) in cluster.lab.nodes().into_iter().enumerate() {
        node.sh(&format!("ip address add fd77::1{index}/64 dev eth0 nodad")).ok();
    }
    cluster.push_and_settle(&manifests);
    cluster.hafen("n3", "wait --for healthy").ok();

    let (first_node, second_node) = active_and_standby(&cluster);
    let report = cluster.probe_during(|_| {
        first_node.pause_daemon();
        wait_until_serving(&cluster, second_node);
    });
    assert_eq!(report.responders(), [first_node.name(), second_node.name()]);
    assert!(!first_node.sh("ip address").ok().contains(IPV6_ADDRESS));
    assert_contains(&first_node.sh("ip -6 route").ok(), "fd77::/64");

    let report = cluster.probe_during(|_| {
        first_node.resume_daemon();
        wait_for_command(&cluster, first_node.name(), "! pidof nginx");
        cluster.settle();
    });
    assert!(report.is_undisturbed(), "{report}");

    second_node.off();
    wait_until_serving(&cluster, first_node);
    assert_contains(&cluster.events("n3"), &format!("the lease of {} has expired", second_node.name()));
}

#[test]
fn a_stateless_address_outlasts_commits_restarts_a_maintenance_and_a_cut_between_the_nodes() {
    let mut manifests = stateless_web();
    edit(&mut manifests, "cluster.yaml", "spec: {}", "spec: { fencing: { enabled: false } }");
    edit(&mut manifests, "web.yaml", "stateless: true", "stateless: false");
    let cluster = Cluster::with(3, &manifests);
    cluster.settle();
    let (active_node, standby_node) = active_and_standby(&cluster);
    let report = cluster.probe_during(|_| {
        cluster.push_and_settle(&stateless_web());
        wait_for_permanent_address(&cluster, active_node, false);

        let previous_join_count = join_count(&cluster, "n3", active_node.name());
        active_node.stop_daemon();
        std::thread::sleep(LEASE);
        active_node.start_daemon();
        let has_joined = || join_count(&cluster, "n3", active_node.name()) > previous_join_count;
        cluster.lab.wait_until(WAIT_TIMEOUT, "the daemon has joined", has_joined);

        cluster.hafen("n3", "maintenance on --reason test").ok();
        wait_for_permanent_address(&cluster, active_node, true);
        cluster.hafen("n3", "maintenance off").ok();
        wait_for_permanent_address(&cluster, active_node, false);
    });
    assert!(report.is_undisturbed(), "{report}");

    cluster.probe_during(|_| {
        cluster.lab.cut(active_node.name(), standby_node.name());
        std::thread::sleep(2 * LEASE);
        cluster.lab.wait_until(WAIT_TIMEOUT, "a node serves", || cluster.serving_node().is_some());
    });
}

#[test]
fn a_stateless_address_needs_no_leader_and_outlasts_a_restart_of_the_only_other_voter() {
    let cluster = Cluster::with(3, &stateless_web());
    cluster.settle();
    let (_, standby_node) = active_and_standby(&cluster);
    let report = cluster.probe_during(|_| {
        for node in cluster.lab.nodes() {
            node.sh("nft 'table ip wall { chain input { type filter hook input priority 0; tcp dport 7443 drop; }; }'")
                .ok();
        }
        std::thread::sleep(2 * LEASE);
        for node in cluster.lab.nodes() {
            node.sh("nft delete table ip wall").ok();
        }
        cluster.hafen("n3", "wait --for healthy").ok();

        standby_node.off();
        let expiry = format!("the lease of {} has expired", standby_node.name());
        cluster.lab.wait_until(WAIT_TIMEOUT, "the standby is lost", || cluster.events("n3").contains(&expiry));
        cluster.restart_daemon_after("n3", "true");
    });
    assert!(report.is_undisturbed(), "{report}");
}

#[test]
fn an_address_of_keepalived_is_adopted_and_does_not_change_while_a_node_is_lost() {
    let cluster = Cluster::new(3);
    cluster.lab.node("n2").sh(&format!("ip address add {VIP}/32 dev eth0")).ok();
    let mut manifests = stateless_web();
    cluster.push_and_settle(&manifests);
    let (active_node, standby_node) = active_and_standby(&cluster);
    assert_eq!(active_node.name(), "n2");
    wait_for_permanent_address(&cluster, active_node, false);
    active_node.sh(&format!("ip address add {VIP}/24 dev eth0")).ok();
    cluster.probe_during(|_| {
        cluster.hafen("n3", "drain n2").ok();
        wait_until_serving(&cluster, standby_node);
    });

    active_node.off();
    edit(&mut manifests, "web.yaml", VIP, "10.77.0.101");
    let push = cluster.push("n3", &manifests, "");
    assert!(!push.success());
    assert_contains(&push.stdout, "cannot start while the lost node n2 may be running it");
    wait_until_serving(&cluster, standby_node);
}

//! Floating addresses, as their clients and their nodes see them. Each test has one of IPv4 and one of IPv6.

mod network_managers;

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::lab::{Cable, Link, Node};
use hafen_harness::manifests::{Manifests, document, edit, quickstart};
use std::io::{ErrorKind, Read};
use std::time::Duration;

const IPV6_VIP: &str = "fd77::100";
const ADDRESSES: [&str; 2] = [VIP, IPV6_VIP];
const CLIENT_IPV6_ADDRESS: &str = "fd77::1";
const AGENT: &str = "/usr/lib/ocf/resource.d/heartbeat/IPaddr2";
/// Longer than a link may be lost before its addresses leave it, and than a monitor waits for its network.
const SWITCH_REBOOT_TIME: Duration = Duration::from_secs(8);

fn own_ipv6_address(node: Node<'_>) -> String {
    format!("fd77::1{}", &node.name()[1..])
}

fn manifests_with(resources: &str) -> Manifests {
    let mut manifests = quickstart();
    manifests.insert("web.yaml".into(), resources.to_owned());
    manifests
}

fn service() -> String {
    let spec = format!("agent: \"ocf:heartbeat:Dummy\", nodes: [n1, n2], address: [{VIP}/24, \"{IPV6_VIP}/64\"]");
    document("Resource", "app", &spec)
}

fn cluster_with(resources: &str, prepare: impl Fn(Node<'_>)) -> Cluster {
    let cluster = Cluster::new(3);
    for node in cluster.lab.nodes() {
        node.sh(&format!("ip address add {}/64 dev eth0 nodad", own_ipv6_address(node))).ok();
        prepare(node);
    }
    prepare_client(&cluster);
    cluster.push_and_settle(&manifests_with(resources));
    wait_until_reachable(&cluster);
    cluster
}

/// The client keeps what it knows about its neighbors for ten minutes, as a router does.
fn prepare_client(cluster: &Cluster) {
    let script = format!(
        "set -e; dev=$(ip -o route get {VIP} | grep -o 'dev [^ ]*' | cut -c5-); ip address add {CLIENT_IPV6_ADDRESS}/64 dev $dev nodad; \
         for family in ipv4 ipv6; do echo 600000 >/proc/sys/net/$family/neigh/$dev/base_reachable_time_ms; done"
    );
    cluster.lab.client_sh(&script).ok();
}

fn wait_until_reachable(cluster: &Cluster) {
    for address in ADDRESSES {
        let ping = format!("ping -c 1 -W 0.3 {address}");
        cluster.lab.wait_until(WAIT_TIMEOUT, "the address answers", || cluster.lab.client_sh(&ping).success());
    }
}

fn active_and_standby(cluster: &Cluster) -> (Node<'_>, Node<'_>) {
    let name = cluster.node_running("n3", "app").expect("it runs");
    (cluster.lab.node(&name), cluster.lab.node(if name == "n1" { "n2" } else { "n1" }))
}

fn move_to(cluster: &Cluster, node: Node<'_>) {
    cluster.hafen("n3", &format!("move app --to {}", node.name())).ok();
}

fn reboot_switch(cluster: &Cluster) {
    for node in cluster.lab.nodes() {
        node.set_cable(Link::Eth0, Cable::Pulled);
    }
    std::thread::sleep(SWITCH_REBOOT_TIME);
    for node in cluster.lab.nodes() {
        node.set_cable(Link::Eth0, Cable::Plugged);
    }
}

fn count_stops(cluster: &Cluster) -> usize {
    cluster.events("n3").matches(" stopped").count()
}

fn assert_nothing_has_stopped(cluster: &Cluster) {
    assert_eq!(count_stops(cluster), 0, "{}", cluster.events("n3"));
}

#[test]
fn an_address_needs_no_agent_is_no_source_and_leaves_its_node_as_it_was() {
    let cluster = cluster_with(&service(), |node| {
        node.sh(&format!("rm {AGENT}; sysctl -qw net.ipv4.conf.{{all,eth0}}.promote_secondaries=0")).ok();
    });
    let (active, standby) = active_and_standby(&cluster);
    let own_ipv4_address = active.address(Link::Eth0);
    assert_contains(&active.sh(&format!("ip route get {CLIENT_IPV6_ADDRESS}")).ok(), &own_ipv6_address(active));

    // As a DHCP client does. The floating address must not stay ahead of the node's own.
    active
        .sh(&format!(
            "ip address del {own_ipv4_address}/24 dev eth0; sleep 1; ip address add {own_ipv4_address}/24 dev eth0"
        ))
        .ok();
    wait_for_command(&cluster, active.name(), &format!("ip -4 address show dev eth0 secondary | grep -qF {VIP}/"));
    move_to(&cluster, standby);
    wait_until_reachable(&cluster);
    let routes = active.sh("ip -4 route; ip -6 route").ok();
    assert_contains(&routes, &format!("10.77.0.0/24 dev eth0 proto kernel scope link src {own_ipv4_address}"));
    assert_contains(&routes, "fd77::/64 dev eth0");
}

#[test]
fn a_client_that_waits_for_an_answer_learns_of_a_move() {
    let cluster = cluster_with(&service(), |_| {});
    let (active, standby) = active_and_standby(&cluster);
    let listen = "import socket, time; s = socket.create_server((\"\", 7000), family=socket.AF_INET6, dualstack_ipv6=True); time.sleep(600)";
    active.sh(&format!("setsid python3 -c '{listen}' >/dev/null 2>&1 &")).ok();
    wait_for_command(&cluster, active.name(), "ss -Hltn sport = 7000 | grep -q .");
    let connections = [format!("{VIP}:7000"), format!("[{IPV6_VIP}]:7000")]
        .map(|target| cluster.lab.client_connect_to(&target).expect("the port is open"));
    move_to(&cluster, standby);
    for mut connection in connections {
        connection.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        assert_eq!(connection.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    }
}

#[test]
fn a_router_that_missed_the_move_finds_the_address_and_a_second_owner_is_named() {
    let cluster = cluster_with(&service(), |_| {});
    let (active, standby) = active_and_standby(&cluster);
    cluster.lab.cut(standby.name(), "client");
    move_to(&cluster, standby);
    std::thread::sleep(Duration::from_secs(3));
    cluster.lab.heal();
    wait_until_reachable(&cluster);

    active.sh(&format!("ip address add {VIP}/24 dev eth0; ip address add {IPV6_VIP}/64 dev eth0 nodad")).ok();
    let hardware_address = active.sh("ip -br link show eth0 | awk '{ print $3 }'").ok();
    for address in ADDRESSES {
        let problem = format!("the machine {} answers for {address}", hardware_address.trim());
        cluster.lab.wait_until(WAIT_TIMEOUT, &problem, || cluster.hafen("n3", "status").stdout.contains(&problem));
    }

    // A machine that answers for the node's own address too is a proxy.
    active.sh(&format!("ip address add {}/24 dev eth0", standby.address(Link::Eth0))).ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the problem has gone", || {
        let output = cluster.hafen("n3", "status").stdout;
        output.contains("app-address") && !output.contains(&format!("answers for {VIP}"))
    });
}

#[test]
fn a_reboot_of_the_switch_moves_nothing_even_if_a_network_manager_removes_the_addresses() {
    let cluster = cluster_with(&service(), |_| {});
    let mut manifests = manifests_with(&service());
    edit(
        &mut manifests,
        "cluster.yaml",
        "spec: {}",
        "spec: { defaults: { operations: { monitor: { interval: 1s } } } }",
    );
    cluster.push_and_settle(&manifests);
    let (active, _) = active_and_standby(&cluster);
    reboot_switch(&cluster);
    wait_until_reachable(&cluster);

    active.set_cable(Link::Eth0, Cable::Pulled);
    active.sh("ip address flush dev eth0 scope global").ok();
    reboot_switch(&cluster);
    let (ipv4, ipv6) = (active.address(Link::Eth0), own_ipv6_address(active));
    active.sh(&format!("ip address add {ipv4}/24 dev eth0; ip address add {ipv6}/64 dev eth0 nodad")).ok();
    wait_until_reachable(&cluster);
    assert_nothing_has_stopped(&cluster);
}

#[test]
fn a_stateless_address_leaves_a_node_that_has_lost_its_subnet() {
    let cluster = cluster_with(&service().replace("nodes:", "stateless: true, nodes:"), |_| {});
    let (active, standby) = active_and_standby(&cluster);
    active.sh("ip -6 address flush dev eth0 scope global").ok();
    wait_for_command(&cluster, standby.name(), &format!("ip address | grep -qF {IPV6_VIP}/"));
    wait_until_reachable(&cluster);
}

#[test]
fn an_agent_that_fails_without_a_carrier_is_told_not_to() {
    // Releases 4.17 and 4.18 of the agent do this by default.
    let newer_agent = format!(
        "mv {AGENT} {AGENT}.old; cat >{AGENT} <<'END'; chmod +x {AGENT}\n#!/bin/sh\n{AGENT}.old \"$@\" || exit\n\
         [ \"$1\" = monitor ] && [ \"${{OCF_RESKEY_check_link_status-true}}\" = true ] || exit 0\n\
         ip link show eth0 | grep -q LOWER_UP || exit 5\nEND\n"
    );
    let mut resources = String::new();
    for (name, address) in ["app", "app6"].into_iter().zip(ADDRESSES) {
        let params = format!("ip: \"{address}\", nic: eth0, arp_count: 2");
        let spec = format!(
            "agent: \"ocf:heartbeat:IPaddr2\", params: {{ {params} }}, operations: {{ monitor: {{ interval: 1s }} }}"
        );
        resources += &document("Resource", name, &spec);
    }
    let cluster = cluster_with(&resources, |node| _ = node.sh(&newer_agent).ok());
    reboot_switch(&cluster);
    wait_until_reachable(&cluster);
    assert_nothing_has_stopped(&cluster);
}

#[test]
fn the_address_of_a_clone_does_not_wait_for_the_restart_of_its_instance() {
    let health = "health: { command: [test, \"!\", -e, /run/is-broken], interval: 200ms, failures: 2 }";
    let operations = "operations: { start: { timeout: 10m } }";
    let service = service().replace("nodes:", &format!("{health}, {operations}, nodes:"));
    let cluster = cluster_with(&(service + &document("Clone", "apps", "resource: app")), |_| {});
    let name = cluster.node_running("n3", "app-address").expect("it runs");
    cluster.lab.node(&name).sh("touch /run/is-broken").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the address is on the other node", || {
        cluster.node_running("n3", "app-address").is_some_and(|other| other != name)
    });
    wait_until_reachable(&cluster);
}

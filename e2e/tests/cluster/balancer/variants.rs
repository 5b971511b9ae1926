//! Other forms of a Balancer: IPv6, `Tcp` mode, sticky sessions, a firewall, and one that comes and goes.

use super::wait_until_no_rule_is_left;
use hafen_harness::balancer::load::load_during;
use hafen_harness::balancer::{MANIFEST, Shop, URL, on_all_nodes, shop_manifests};
use hafen_harness::checks::{assert_contains, etc_checksum, wait_for_command};
use hafen_harness::cluster::deploy;
use hafen_harness::manifests::edit;

/// Drops everything that is not allowed, as the usual firewalls do.
const FIREWALL: &str = "table inet firewall {
    chain input {
        type filter hook input priority 0; policy drop;
        ct state invalid drop
        ct state established,related accept
        iif lo accept
        tcp dport { 443, 7443, 8080 } tcp flags syn accept
        udp dport 7443 accept
    }
    chain forward { type filter hook forward priority 0; policy drop; }
}";

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn cookies_beside_a_firewall() {
    let mut manifests = shop_manifests(3);
    edit(&mut manifests, MANIFEST, "  port: 443", "  port: 443\n  sticky: Cookie");
    let shop = Shop::prepare();
    let lab = &shop.cluster.lab;
    on_all_nodes(lab, &format!("echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter && nft '{FIREWALL}'"));
    let firewall = lab.node("n1").sh("nft list ruleset").ok();
    shop.deploy(&manifests);
    let answers = lab.client_sh(&format!("curl -sk --noproxy '*' -b hafen-shop=n2 {URL} {URL} {URL}")).ok();
    assert_eq!(answers.matches("n2").count(), 3, "{answers}");
    let report = shop.load_during(|| {
        shop.update(&mut manifests, "file-1", "file-2");
        shop.drain_and_return(&shop.address_node());
    });
    report.assert_only_idle_races("beside a firewall", 1);
    wait_until_no_rule_is_left(&shop);
    assert_eq!(lab.node("n1").sh("nft list ruleset").ok(), firewall);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn ipv6() {
    let mut manifests = shop_manifests(3);
    edit(&mut manifests, MANIFEST, "10.77.0.80/24", "\"fd77::80/64\"");
    let shop = Shop::prepare();
    let lab = &shop.cluster.lab;
    for number in 1..=3 {
        lab.node(&format!("n{number}")).sh(&format!("ip address add fd77::1{number}/64 dev eth0 nodad")).ok();
        edit(&mut manifests, "nodes.yaml", &format!("10.77.0.1{number}"), &format!("\"fd77::1{number}\""));
    }
    lab.client_sh("ip address add fd77::200/64 dev $(ip -o route get 10.77.0.11 | cut -d' ' -f3) nodad").ok();
    shop.deploy(&manifests);
    let report = load_during(lab, "https://[fd77::80]", || {
        shop.update(&mut manifests, "param-1", "param-2");
        shop.drain_and_return(&shop.address_node());
        shop.drain_and_return(&shop.address_node());
    });
    report.assert_only_idle_races("IPv6", 1);
    wait_until_no_rule_is_left(&shop);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn tcp_sessions_that_are_shorter_than_drain_survive() {
    let mut manifests = shop_manifests(2);
    edit(&mut manifests, MANIFEST, "  port: 443", "  port: 443\n  mode: Tcp\n  sticky: SourceAddress");
    let shop = Shop::new(&manifests);
    std::thread::scope(|scope| {
        let events = scope.spawn(|| {
            shop.update(&mut manifests, "param-1", "param-2");
            shop.drain_and_return(&shop.address_node());
        });
        while !events.is_finished() {
            shop.cluster.lab.client_sh(&format!("curl -sSkf --fail-early --noproxy '*' {URL}/slow {URL}")).ok();
        }
    });
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn adding_and_removing_a_balancer_restarts_no_backend() {
    let mut manifests = shop_manifests(3);
    edit(&mut manifests, MANIFEST, "  files: { /etc/api.conf: { text: \"file-1\" } }\n", "");
    let mut without_balancer = manifests.clone();
    without_balancer.insert(MANIFEST.into(), manifests[MANIFEST].rsplit_once("---").expect("three documents").0.into());
    let shop = Shop::prepare();
    on_all_nodes(&shop.cluster.lab, "touch /etc/api.conf");
    deploy(&shop.cluster, "n1", &without_balancer);
    // Without a Balancer nothing waits for the warm-up, during which the next push would be refused.
    wait_for_command(&shop.cluster, "n2", "curl -sf 127.0.0.1:8080");
    let node = shop.cluster.lab.node("n2");
    let snapshot = || (node.sh("systemctl show -p InvocationID api").ok(), etc_checksum(node));
    let before = snapshot();
    assert_contains(&shop.deploy(&manifests), "Balancer");
    deploy(&shop.cluster, "n1", &without_balancer);
    assert_eq!(snapshot(), before);
    wait_until_no_rule_is_left(&shop);
}

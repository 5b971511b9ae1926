//! What failures cost: power cuts, a killed daemon, a lost quorum, a hanging HAProxy, and a gate that does not work.

use super::wait_until_no_rule_is_left;
use hafen_harness::balancer::{ADDRESS, MANIFEST, Shop, URL, shop_manifests};
use hafen_harness::checks::{assert_contains, assert_refused, wait_for_command, was_fenced};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::console::browser::Browser;
use hafen_harness::console::{create_login_link, sign_in, submit_form_with_reason};
use hafen_harness::lab::{Cable, Link};
use hafen_harness::manifests::edit;
use std::time::SystemTime;

const IS_GATE_CLOSED: &str = "nft list ruleset | grep -q reject";

fn wait_until_served(shop: &Shop) {
    let lab = &shop.cluster.lab;
    let request = format!("curl -skf --noproxy '*' --connect-timeout 0.3 {URL}");
    lab.wait_until(WAIT_TIMEOUT, "the Balancer answers", || lab.client_sh(&request).success());
}

/// Opens a connection to the backend of a node, which delays its stop for all of `drain`.
fn keep_connection_open(shop: &Shop, node: &str) -> std::net::TcpStream {
    shop.cluster.lab.client_connect_to(&format!("10.77.0.1{}:8080", &node[1..])).expect("the backend listens")
}

#[track_caller]
fn assert_unsafe(shop: &Shop, arguments: &str, reason: &str) {
    let output = shop.cluster.hafen("n3", arguments);
    assert_contains(&output.stderr, reason);
    assert_eq!(output.status, Some(107));
}

#[test]
fn the_address_leaves_a_pulled_cable() {
    let shop = Shop::new(&shop_manifests(3));
    let node = shop.address_node();
    shop.cluster.lab.node(&node).set_cable(Link::Eth0, Cable::Pulled);
    wait_until_served(&shop);
    assert_contains(&shop.cluster.hafen(&node, "status").stdout, &format!("{node} has no link on eth0"));
    assert!(!was_fenced(&shop.cluster, &node));
}

#[test]
fn an_update_waits_for_the_cable_of_the_only_other_backend() {
    let mut manifests = shop_manifests(2);
    let shop = Shop::new(&manifests);
    let node = shop.backend_node();
    let working_node = if node == "n1" { "n2" } else { "n1" };
    shop.cluster.lab.node(node).set_cable(Link::Eth0, Cable::Pulled);
    shop.wait_for_status("the link is down", |status| status.to_string().contains("has no link on eth0"));
    edit(&mut manifests, MANIFEST, "param-1", "param-2");
    shop.cluster.push("n1", &manifests, "").ok();
    shop.wait_for_status("the update waits", |status| status.to_string().contains("too few other instances"));
    assert_contains(&shop.backend_answer(working_node), "param-1");
    shop.cluster.lab.node(node).set_cable(Link::Eth0, Cable::Plugged);
    shop.wait_until_ready();
    assert_contains(&shop.backend_answer(working_node), "param-2");
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn the_console_folds_a_balancer_restarts_its_backends_and_shows_its_outage() {
    let shop = Shop::new(&shop_manifests(2));
    let browser = Browser::new(&shop.cluster.lab);
    sign_in(&browser, &create_login_link(&shop.cluster, "n3", ""));
    browser.wait_for_text(".balancer", "2 of 2 backends");
    assert_eq!(browser.run("return document.querySelectorAll('#map tbody tr').length"), 1);
    browser.click(".balancer a[aria-expanded]");
    browser.wait_for_text("#map", "shop-address");
    browser.check_accessibility("unfolded-balancer");
    browser.click(".in-fold a[href='/s/shop']");
    browser.wait_for_text(".journal", "systemd");
    browser.check_accessibility("journal");

    browser.open("/s/api");
    let report = shop.load_during(|| {
        browser.click("a[href^='/act?restart=']");
        submit_form_with_reason(&browser, "Restart api");
        browser.wait_for_text(".said", "in turn");
        shop.wait_until_ready();
    });
    assert!(report.failures.is_empty(), "{report}");

    for node in shop.cluster.lab.nodes() {
        node.sh("nft 'table inet firewall { chain in { type filter hook input priority 0; tcp dport 8080 drop; }; }'")
            .ok();
    }
    browser.open("/");
    browser.wait_for_text(".outage h1", "shop");
    assert!(!browser.wait_for_text("main", "has no working backend").contains("survives"));
    browser.check_accessibility("outage");
}

fn check_power_cuts(backend_count: usize) {
    let shop = Shop::new(&shop_manifests(backend_count));
    let mut off_at = SystemTime::now();
    let report = shop.load_during(|| {
        let node = shop.backend_node();
        shop.cluster.lab.node(node).off();
        off_at = SystemTime::now();
        shop.wait_for_return(node);
    });
    println!("power cut of a backend: {report}");
    for failure in report.failures.iter().chain(&report.idle_races) {
        assert!(failure.sent_at <= off_at, "this request was not in flight: {failure:?}");
    }

    let mut back_at = SystemTime::now();
    let report = shop.load_during(|| {
        let node = shop.address_node();
        shop.cluster.lab.node(&node).off();
        wait_until_served(&shop);
        back_at = SystemTime::now();
        shop.wait_for_return(&node);
    });
    println!("power cut of the Balancer's node: {report}");
    // A connection that was idle during the outage has died with the node, which its client learns only later.
    for failure in report.failures.iter().chain(&report.idle_races) {
        assert!(failure.sent_at - failure.idle_time <= back_at, "this request came after the outage: {failure:?}");
    }
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn power_cuts_with_two_backends() {
    check_power_cuts(2);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn power_cuts_with_three_backends() {
    check_power_cuts(3);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn a_daemon_that_is_killed_behind_a_closed_gate_leaves_no_rule() {
    for backend_count in [2, 3] {
        let mut manifests = shop_manifests(backend_count);
        // Fencing would remove the rules with the whole machine.
        edit(&mut manifests, "cluster.yaml", "spec: { ", "spec: { detection: { suspectAfter: 20s }, ");
        let shop = Shop::new(&manifests);
        let node = shop.cluster.lab.node("n2");
        let _connection = keep_connection_open(&shop, "n2");
        edit(&mut manifests, MANIFEST, "param-1", "param-2");
        shop.cluster.push("n1", &manifests, "").ok();
        wait_for_command(&shop.cluster, "n2", IS_GATE_CLOSED);
        // In a maintenance, the next daemon runs no action that would remove the rules as a side effect.
        shop.hafen("maintenance on --reason test");
        node.kill_daemon();
        node.sh(IS_GATE_CLOSED).ok();
        node.start_daemon();
        wait_until_no_rule_is_left(&shop);
        assert_contains(&shop.backend_answer("n2"), "param-1");
        assert!(!was_fenced(&shop.cluster, "n1"));
    }
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn a_node_without_a_quorum_does_not_wait_for_connections() {
    let mut manifests = shop_manifests(3);
    edit(&mut manifests, MANIFEST, "  port: 443", "  port: 443\n  drain: 1h");
    let shop = Shop::new(&manifests);
    let _connections = ["n1", "n2"].map(|node| keep_connection_open(&shop, node));
    edit(&mut manifests, MANIFEST, "param-1", "param-2");
    shop.cluster.push("n1", &manifests, "").ok();
    wait_for_command(&shop.cluster, "n1", IS_GATE_CLOSED);

    // The stop on n1 has begun with a quorum, and the one on n2 begins without.
    shop.cluster.lab.isolate("n1");
    shop.cluster.lab.isolate("n2");
    for node in ["n1", "n2", "n3"] {
        wait_for_command(&shop.cluster, node, "! systemctl is-active api hafen-balancer-shop");
    }
    wait_until_no_rule_is_left(&shop);
    shop.cluster.lab.heal();
    wait_until_served(&shop);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn the_address_leaves_a_haproxy_that_hangs() {
    let shop = Shop::new(&shop_manifests(3));
    let node = shop.address_node();
    let report = shop.load_during(|| {
        shop.cluster.lab.node(&node).sh("systemctl kill --signal STOP hafen-balancer-shop").ok();
        wait_until_served(&shop);
    });
    println!("hanging HAProxy: {report}");
    wait_for_command(&shop.cluster, &node, "hafen events | grep -E 'shop:. stopped on'");
    assert_ne!(shop.address_node(), node);
    wait_for_command(&shop.cluster, &node, "systemctl is-active hafen-balancer-shop");
    assert!(!was_fenced(&shop.cluster, "n1"));
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn mistakes_are_named_and_fence_nobody() {
    let mut manifests = shop_manifests(2);
    edit(&mut manifests, "cluster.yaml", ", confirmation: { deadline: 5m, stable: 1s }", "");
    let shop = Shop::prepare();
    let (cluster, n2) = (&shop.cluster, shop.cluster.lab.node("n2"));
    n2.sh("cp /etc/shop.pem /etc/good.pem; (cat /srv/shared/certificate; openssl genrsa) >/etc/shop.pem").ok();
    assert_refused(&cluster.push("n1", &manifests, ""), &["shop.yaml:17:19", "on n2", "private key"]);
    n2.sh("cp /etc/good.pem /etc/shop.pem; mv /usr/sbin/nft /usr/sbin/nft.away").ok();
    assert_refused(&cluster.push("n1", &manifests, ""), &["nft is not installed"]);
    n2.sh("cp /usr/sbin/nft.away /usr/sbin/nft").ok();
    shop.deploy(&manifests);

    for (text, typo, reason) in [("/health", "/missing", "404"), ("port: 8080 }", "port: 8081 }", "refused")] {
        let mut wrong_manifests = manifests.clone();
        edit(&mut wrong_manifests, MANIFEST, text, typo);
        assert_refused(
            &cluster.push("n1", &wrong_manifests, ""),
            &["shop.yaml:17:19", "the new check of shop", reason],
        );
    }
    assert_contains(&cluster.hafen("n1", "move shop --to n2").stderr, "`hafen move shop-address --to n2`");
    assert_unsafe(&shop, "restart shop", "`hafen restart api`");
    let mut moved_manifests = manifests.clone();
    edit(&mut moved_manifests, MANIFEST, "port: 443", "port: 444");
    assert_refused(&cluster.push("n1", &moved_manifests, "-o dry-run"), &["refuses clients on port 443"]);
    let mut own_manifests = manifests.clone();
    edit(&mut own_manifests, MANIFEST, "  port: 443", "  port: 443\n  template: own.cfg.j2");
    own_manifests.insert("own.cfg.j2".into(), "global\n  maxconn 50000".into());
    assert_refused(&cluster.push("n1", &own_manifests, ""), &["HA0576", "already specified", "Remove that line"]);
    assert_contains(&cluster.hafen("n1", "stop apis --dry-run").stderr, "shop loses all its backends");

    let blocked_node = cluster.lab.node(shop.backend_node());
    blocked_node.sh("nft 'table inet firewall { chain in { type filter hook input priority 0; iif eth0 tcp dport 8080 drop; }; }'").ok();
    wait_for_command(cluster, "n3", "hafen status | grep 'gets no requests from shop.*Layer4 timeout'");
    check_console_shows_backend_down(&shop);
    let last_node = if shop.backend_node() == "n1" { "n2" } else { "n1" };
    for command in
        [&format!("drain {last_node} --reason test"), &format!("move apis --away-from {last_node}"), "restart apis"]
    {
        assert_unsafe(&shop, command, &format!("only the backend on {last_node} gets requests"));
    }
    blocked_node.sh("nft delete table inet firewall").ok();

    edit(&mut manifests, MANIFEST, "param-1", "bad");
    cluster.push("n1", &manifests, "").ok();
    wait_for_command(cluster, "n3", "hafen status | grep '0 of 2 updated; halted by a failure on n1; queued n2'");
    assert_contains(&cluster.hafen("n3", "status").stdout, "`hafen rollback`");
    let overview: serde_json::Value = serde_json::from_str(&cluster.hafen("n3", "overview -o json").stdout).unwrap();
    assert_contains(&overview["steps"][0]["command"].to_string(), "hafen rollback");
    assert!(!overview["steps"][0]["operation"].is_null(), "the console has no button: {overview}");
    assert_unsafe(&shop, "drain n2 --reason test", "`atLeast: 1`");
    shop.hafen("rollback --reason test");
    shop.wait_until_ready();

    n2.sh("rm /usr/sbin/nft").ok();
    shop.hafen("drain n2 --reason test");
    wait_for_command(cluster, "n3", "hafen events | grep 'gate of api:. on n2 failed.*`nft` is not installed'");
    edit(&mut manifests, MANIFEST, "bad", "param-1");
    edit(&mut manifests, MANIFEST, "file-1", "file-2");
    assert_refused(&cluster.push("n1", &manifests, "-o dry-run"), &["the update of apis will not finish: too few"]);
    assert!(!was_fenced(cluster, "n1"));
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn a_reload_that_fails_is_noticed_and_undone() {
    let mut manifests = shop_manifests(2);
    let shop = Shop::new(&manifests);
    edit(&mut manifests, MANIFEST, "  port: 443", "  port: 443\n  template: own.cfg.j2");
    manifests.insert("own.cfg.j2".into(), "frontend taken\n  bind :8080".into());
    shop.cluster.push("n1", &manifests, "").ok();
    wait_for_command(&shop.cluster, "n3", "hafen status | grep 'HAProxy has not started a new worker'");
    hafen_harness::balancer::on_all_nodes(&shop.cluster.lab, "! grep taken /etc/haproxy/hafen-shop/haproxy.cfg");
    wait_until_served(&shop);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn the_address_recovers_at_once_if_its_new_node_fails_during_a_move() {
    let mut manifests = shop_manifests(3);
    edit(&mut manifests, MANIFEST, "  port: 443", "  port: 443\n  drain: 1h");
    let shop = Shop::new(&manifests);
    let destination = shop.backend_node();
    let report = shop.load_during(|| {
        shop.hafen(&format!("move shop-address --to {destination} --no-wait"));
        wait_for_command(&shop.cluster, destination, &format!("ip address | grep {ADDRESS}"));
        shop.cluster.lab.node(destination).sh("nft flush ruleset; systemctl kill -s KILL hafen-balancer-shop").ok();
        wait_until_served(&shop);
    });
    println!("failure during a move: {report}");
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn a_check_that_comes_with_new_parameters_spares_the_queued_instances() {
    let mut manifests = shop_manifests(2);
    edit(&mut manifests, "cluster.yaml", ", confirmation: { deadline: 5m, stable: 1s }", "");
    edit(&mut manifests, MANIFEST, "operations: { ", "operations: { monitor: { interval: 1s }, ");
    let shop = Shop::new(&manifests);
    edit(&mut manifests, MANIFEST, "\"param-1\" }", "\"param-2\" }\n  health: { tcp: \"127.0.0.1:1\" }");
    let report = shop.load_during(|| {
        shop.cluster.push("n1", &manifests, "").ok();
        wait_for_command(&shop.cluster, "n3", "hafen status | grep 'halted by a failure on n1; queued n2'");
    });
    report.assert_no_failure("a wrong check with new parameters");
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn a_restart_that_halts_leads_to_the_cause() {
    let shop = Shop::new(&shop_manifests(2));
    shop.cluster.lab.node("n1").sh("sed -i 's/status = 200/status = 500/' /srv/shared/backend.py").ok();
    let output = shop.cluster.lab.node("n3").sh_for("hafen restart apis", WAIT_TIMEOUT);
    assert_contains(&output.stderr, "because the new version of api failed on n1; last failure: start of api");
    assert_contains(&output.stderr, "HTTP status 500");
    assert_contains(
        &shop.cluster.hafen("n3", "why apis").stdout,
        "did not pass in time (`operations.start.timeout` is 10s)",
    );
    wait_until_served(&shop);
}

fn check_console_shows_backend_down(shop: &Shop) {
    let browser = Browser::new(&shop.cluster.lab);
    sign_in(&browser, &create_login_link(&shop.cluster, "n3", ""));
    browser.wait_for_text("main", "1 of 2 backends");
    browser.click(".balancer a[href$='/shop']");
    browser.wait_for_text(".backends", "Layer4 timeout");
    browser.check_accessibility("balancer");
}

//! Planned events lose no request: drains, changes, renewed certificates and bad versions.

use super::wait_until_no_rule_is_left;
use hafen_harness::balancer::load::{LoadReport, load_from_node_during};
use hafen_harness::balancer::{ADDRESS, MANIFEST, Shop, URL, on_all_nodes, shop_manifests};
use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::manifests::edit;
use hafen_harness::paths::repository_path;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, SystemTime};

const MOVE_COUNT: usize = 20;
/// A move that holds its clients ends the open connections after this time.
const HOLD_TIME: Duration = Duration::from_secs(5);

#[test]
fn an_update_and_a_drain_lose_no_request() {
    let mut manifests = shop_manifests(2);
    let shop = Shop::new(&manifests);
    let report = shop.load_during(|| {
        shop.update(&mut manifests, "param-1", "param-2");
        shop.drain_and_return(&shop.address_node());
    });
    report.assert_only_idle_races("an update and a drain", 1);
    let summary = format!("balancer shop: {ADDRESS}:443 on {}, 2 of 2 backends", shop.address_node());
    assert_contains(&shop.cluster.hafen("n1", "status").stdout, &summary);
    assert_contains(&shop.hafen("why shop"), "last check: HTTP status 200");
}

fn restart_backends(shop: &Shop, backend_count: usize) {
    let start_count = || shop.cluster.events("n1").matches(" started on ").count();
    let previous_count = start_count();
    shop.hafen("restart apis");
    assert_eq!(start_count() - previous_count, backend_count);
}

/// Replaces the program as a package does, and follows the advice of the manual.
fn upgrade_haproxy(shop: &Shop) {
    let lab = &shop.cluster.lab;
    on_all_nodes(lab, "cd /usr/sbin && cp haproxy haproxy.new && echo >>haproxy.new && mv haproxy.new haproxy");
    on_all_nodes(lab, "systemctl reload hafen-balancer-shop");
    for node in lab.nodes() {
        wait_for_command(&shop.cluster, node.name(), "cmp /proc/$(pgrep --newest -x haproxy)/exe /usr/sbin/haproxy");
    }
}

fn check_changes(backend_count: usize) {
    let mut manifests = shop_manifests(backend_count);
    let shop = Shop::new(&manifests);
    shop.load_during(|| shop.drain_and_return(shop.backend_node())).assert_no_failure("drain of a backend's node");
    shop.load_during(|| _ = shop.update(&mut manifests, "file-1", "file-2")).assert_no_failure("changed file");
    shop.load_during(|| shop.push_bad_version(&manifests, "file-2")).assert_no_failure("bad file");
    shop.load_during(|| _ = shop.update(&mut manifests, "param-1", "param-2")).assert_no_failure("changed parameter");
    shop.load_during(|| shop.push_bad_version(&manifests, "param-2")).assert_no_failure("bad parameter");
    shop.load_during(|| restart_backends(&shop, backend_count)).assert_no_failure("restart");
    shop.load_during(|| upgrade_haproxy(&shop)).assert_no_failure("upgrade of HAProxy");
    shop.load_during(|| shop.renew_certificate(10)).assert_no_failure("renewed certificate");
    wait_for_command(&shop.cluster, "n2", "hafen status | grep 'certificate of shop on n1, n2 and n3 expires'");

    edit(&mut manifests, MANIFEST, "  port: 443", "  port: 443\n  balance: RoundRobin");
    shop.load_during(|| _ = shop.update(&mut manifests, "file-2", "file-3"))
        .assert_no_failure("reload during an update");
    wait_until_no_rule_is_left(&shop);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn changes_with_two_backends() {
    check_changes(2);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn changes_with_three_backends() {
    check_changes(3);
}

fn arp_reply_count(shop: &Shop) -> usize {
    let script = repository_path("e2e/tests/cluster/balancer/arp.py");
    let command = format!("/usr/bin/python3 {script:?} $(ip -o route get {ADDRESS} | cut -d' ' -f3) {ADDRESS}");
    shop.cluster.lab.client_sh(&command).ok().parse().expect("it prints a number")
}

/// Returns the times at which the drains began.
fn drain_address_node_repeatedly(shop: &Shop, count: usize) -> Vec<SystemTime> {
    let observer = shop.cluster.lab.watch_vip(ADDRESS);
    let mut move_times = Vec::new();
    std::thread::scope(|scope| {
        let drains = scope.spawn(|| {
            for _ in 0..count {
                let node = shop.address_node();
                move_times.push(SystemTime::now());
                shop.drain_and_return(&node);
            }
        });
        let mut most_replies = 0;
        while !drains.is_finished() {
            most_replies = most_replies.max(arp_reply_count(shop));
        }
        assert_eq!(most_replies, 1, "one node must answer ARP");
    });
    assert_eq!(observer.finish().overlap, Duration::ZERO);
    move_times
}

/// Checks the promise for held moves. Each hold leaves the client a large pool of connections, on which it may begin
/// slow requests until the very end of the next hold.
#[track_caller]
fn assert_only_late_requests_failed(mut report: LoadReport, event: &str, move_times: &[SystemTime]) {
    println!("{event}, with late requests: {report}");
    report.failures.retain(|failure| {
        let ended_at = failure.sent_at + failure.duration;
        let moved_at = move_times.iter().rfind(|moved_at| **moved_at <= ended_at);
        !moved_at.is_some_and(|moved_at| (*moved_at + HOLD_TIME..*moved_at + 2 * HOLD_TIME).contains(&ended_at))
    });
    report.assert_only_idle_races(event, 2);
}

fn check_forwarded_moves(backend_count: usize) {
    let shop = Shop::new(&shop_manifests(backend_count));
    let report = shop.load_during(|| _ = drain_address_node_repeatedly(&shop, MOVE_COUNT));
    report.assert_only_idle_races("forwarded moves", 2);
    assert_eq!(shop.cluster.events("n1").matches("shop-address moved live").count(), MOVE_COUNT);
    wait_until_no_rule_is_left(&shop);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn twenty_moves_with_two_backends() {
    check_forwarded_moves(2);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn twenty_moves_with_three_backends() {
    check_forwarded_moves(3);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn a_move_that_cannot_forward_holds_the_clients() {
    let mut manifests = shop_manifests(3);
    edit(&mut manifests, MANIFEST, "  port: 443", "  port: 443\n  migratable: false");
    let shop = Shop::new(&manifests);
    let mut move_times = Vec::new();
    let report = shop.load_during(|| move_times = drain_address_node_repeatedly(&shop, 5));
    assert_only_late_requests_failed(report, "held moves", &move_times);
    wait_until_no_rule_is_left(&shop);
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn a_client_on_a_node_is_held_when_the_address_comes_and_goes() {
    let shop = Shop::new(&shop_manifests(3));
    let (first_node, client_node) = (shop.address_node(), shop.backend_node());
    let mut move_times = Vec::new();
    let report = load_from_node_during(&shop.cluster.lab, client_node, URL, || {
        for node in [client_node, &first_node] {
            move_times.push(SystemTime::now());
            shop.hafen(&format!("move shop-address --to {node}"));
            shop.wait_until_ready();
        }
    });
    assert_only_late_requests_failed(report, "a client on a node", &move_times);
}

/// Sends a request on a connection that stays open, and returns the beginning of the response.
fn request_on(connection: &mut TcpStream) -> String {
    connection.write_all(b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n").expect("the connection is open");
    let mut response = [0; 1024];
    let length = connection.read(&mut response).expect("a response arrives");
    String::from_utf8_lossy(&response[..length]).into_owned()
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn a_connection_from_before_a_reload_reaches_a_backend_that_has_returned_since() {
    let mut manifests = shop_manifests(2);
    edit(&mut manifests, MANIFEST, "tls: { certificate: { file: /etc/shop.pem } }", "nodes: [n3]");
    let shop = Shop::new(&manifests);
    shop.hafen("drain n1 --reason test");
    wait_for_command(&shop.cluster, "n3", "journalctl -u hafen-balancer-shop | tail -1 | grep 'n1 is DOWN'");
    let mut connection = shop.cluster.lab.client_connect_to(&format!("{ADDRESS}:443")).expect("HAProxy listens");
    connection.set_read_timeout(Some(WAIT_TIMEOUT)).expect("the timeout is not zero");
    assert_contains(&request_on(&mut connection), "n2 param-1");
    shop.cluster.lab.node("n3").sh("systemctl reload hafen-balancer-shop").ok();
    shop.hafen("undrain n1");
    shop.wait_until_ready();
    shop.hafen("drain n2 --reason test");
    assert_contains(&request_on(&mut connection), "n1 param-1");
}

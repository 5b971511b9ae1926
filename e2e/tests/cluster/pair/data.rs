//! A replicated database in a pair.

use super::fixture::{Pair, SHORT_TURNS, pair_manifests, wait_for_listen_time};
use hafen_harness::checks::{holds_vip, wait_for_command};
use hafen_harness::lab::PduMode;
use hafen_harness::manifests::{Manifests, document};
use std::time::Duration;

const IS_PRIMARY_COMMAND: &str = "grep -qi '^master\\|^promoted' /run/db.state";

fn manifests_with_database(resource: &str) -> Manifests {
    let documents = [
        document("Resource", "db", resource),
        document("Clone", "dbs", "resource: db, promotable: {}"),
        document("Location", "first", "resource: dbs, nodes: [n1], role: Promoted, strength: Preferred, weight: 10"),
    ];
    let mut manifests = pair_manifests(SHORT_TURNS);
    manifests.insert("db.yaml".into(), documents.concat());
    manifests
}

/// A pair whose primary is on n1. The replica is in sync unless `/srv/shared/replication-is-broken` exists.
fn start_pair_with_database() -> Pair {
    let resource = "agent: \"ocf:heartbeat:Stateful\", params: { state: /run/db.state }, priority: 10, \
        promoteIf: [sh, -c, \"test ! -e /srv/shared/replication-is-broken\"], operations: { monitor: { interval: 1s } }";
    let pair = Pair::start(&manifests_with_database(resource));
    wait_for_command(&pair.cluster, "n1", "hafen events -n 1000 | grep -q 'is in sync'");
    wait_for_command(&pair.cluster, "n1", &format!("hafen promote dbs --on n1 && {IS_PRIMARY_COMMAND}"));
    wait_for_listen_time();
    pair
}

fn is_primary(pair: &Pair, node: &str) -> bool {
    pair.lab().node(node).sh(IS_PRIMARY_COMMAND).success()
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn without_link_and_devices_the_primary_continues_and_their_return_fences_nobody() {
    let pair = start_pair_with_database();
    let (serving, _) = pair.serving_and_standby();
    pair.set_pdus(PduMode::Fails);
    pair.lab().isolate("n1");
    pair.lab().node("n1").sh("touch /srv/shared/replication-is-broken").ok();
    std::thread::sleep(Duration::from_secs(35));
    assert!(is_primary(&pair, "n1"));
    assert!(holds_vip(&pair.cluster, serving) && !is_primary(&pair, "n2"));
    pair.set_pdus(PduMode::Works);
    std::thread::sleep(Duration::from_secs(1));
    pair.lab().heal();
    pair.wait_until_both_vote();
    wait_for_command(&pair.cluster, "n1", "hafen events -n 20 | grep -q 'is not in sync'");
    assert!(is_primary(&pair, "n1"));
    pair.lab().node("n1").sh("rm /srv/shared/replication-is-broken").ok();
    assert_eq!((pair.off_request_count("n1"), pair.off_request_count("n2")), (0, 0));
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn the_replica_replaces_a_primary_that_hangs() {
    let pair = start_pair_with_database();
    pair.lab().node("n1").freeze();
    // A replica cannot tell a primary that hangs from broken replication.
    pair.lab().node("n2").sh("touch /srv/shared/replication-is-broken").ok();
    wait_for_command(&pair.cluster, "n2", IS_PRIMARY_COMMAND);
    assert_eq!(pair.off_request_count("n1"), 1);
    pair.lab().node("n2").sh("rm /srv/shared/replication-is-broken").ok();
    pair.finish();
}

/// `drbd-agent.sh` runs the real DRBD. Here another agent has its name, and the test calls the handler as DRBD does.
#[test]
fn after_the_handler_of_drbd_a_replica_is_in_sync_only_once_the_primary_agrees() {
    let pair = Pair::start(&pair_manifests(SHORT_TURNS));
    for node in pair.lab().nodes() {
        node.sh("cd /usr/lib/ocf/resource.d; mkdir -p linbit; \
             sed 's/name=\"state\"/name=\"drbd_resource\"/' heartbeat/Stateful >linbit/drbd; chmod +x linbit/drbd")
            .ok();
    }
    let resource = "agent: \"ocf:linbit:drbd\", params: { drbd_resource: r0 }, \
        promoteIf: [sh, -c, \"test ! -e /run/disconnected\"], operations: { monitor: { interval: 500ms } }";
    pair.push("n1", &manifests_with_database(resource));
    wait_for_command(&pair.cluster, "n1", "hafen events -n 1000 | grep -q 'db on n2 is in sync'");
    let ask_handler = |node: &str, drbd_resource: &str| {
        let command = format!("DRBD_RESOURCE={drbd_resource} sh /run/hafen/shims/hafen-fence-peer; echo $?");
        pair.lab().node(node).sh(&command).ok()
    };
    assert_eq!([ask_handler("n2", "r0"), ask_handler("n1", "unknown")], ["20", "20"], "writes stay blocked");

    pair.lab().node("n1").sh("touch /run/disconnected").ok();
    assert_eq!(ask_handler("n1", "r0"), "4", "writes resume");
    // The replica has not noticed the cut, so its `promoteIf` passes several times meanwhile.
    std::thread::sleep(Duration::from_secs(2));
    pair.wait_for_status_text("n1", "not in sync");
    assert!(!pair.cluster.hafen("n1", "promote dbs --on n2").success());

    pair.lab().node("n1").sh("rm /run/disconnected").ok();
    wait_for_command(&pair.cluster, "n1", "hafen promote dbs --on n2");
    pair.finish();
}

//! Planned work on a pair. A node gives up its vote before it goes, so nobody is fenced.

use super::fixture::{Pair, SHORT_TURNS, pair_manifests, peer_of, wait_for_listen_time, without_power_on};
use hafen_harness::checks::{join_count, wait_for_command};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::lab::Lab;
use hafen_harness::manifests::{Manifests, document, edit};

fn reboot(pair: &Pair, node: &str) {
    pair.cluster.hafen(node, "agent --stop").ok();
    pair.lab().node(node).off();
    pair.wait_until_alone(peer_of(node));
    pair.lab().node(node).on();
    pair.wait_until_both_vote();
}

fn restart_daemons(pair: &Pair, nodes: &[&str]) {
    let earlier_join_count = join_count(&pair.cluster, nodes[0], nodes[0]);
    let report = pair.cluster.probe_during(|_| {
        nodes.iter().for_each(|node| pair.lab().node(node).stop_daemon());
        nodes.iter().for_each(|node| pair.lab().node(node).start_daemon());
        pair.lab().wait_until(WAIT_TIMEOUT, "it has joined again", || {
            join_count(&pair.cluster, nodes[0], nodes[0]) > earlier_join_count
        });
        pair.wait_until_both_vote();
    });
    assert!(report.is_undisturbed(), "{report}");
}

#[test]
fn restarts_reboots_and_maintenance_fence_nobody() {
    let pair = Pair::start(&pair_manifests(SHORT_TURNS));
    let lab = pair.lab();
    restart_daemons(&pair, &["n1"]);
    restart_daemons(&pair, &["n2"]);
    restart_daemons(&pair, &["n1", "n2"]);
    reboot(&pair, "n1");
    reboot(&pair, "n2");

    let (serving, standby) = pair.serving_and_standby();
    pair.cluster.hafen(serving, &format!("maintenance on --node {standby} --reason cables")).ok();
    pair.wait_until_alone(serving);
    lab.node(standby).pull_cables();
    pair.push_until_acknowledged(serving);
    lab.node(standby).plug_cables();
    pair.cluster.hafen(serving, &format!("maintenance off --node {standby}")).ok();
    pair.wait_until_both_vote();

    for node in ["n1", "n2"] {
        let output = pair.cluster.hafen(node, "agent --stop 2>&1").ok();
        assert_eq!(output.contains("is the only voter"), node == "n2", "{output}");
        lab.node(node).off();
    }
    lab.node("n1").on();
    lab.node("n2").on();
    pair.wait_until_both_vote();
    assert_eq!((pair.off_request_count("n1"), pair.off_request_count("n2")), (0, 0));
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn each_node_can_be_fenced_as_a_test() {
    let pair = Pair::start(&pair_manifests(SHORT_TURNS));
    for node in ["n1", "n2"] {
        for command in [format!("drain {node}"), format!("fence test {node} --yes"), format!("undrain {node}")] {
            pair.cluster.hafen(peer_of(node), &command).ok();
        }
        pair.wait_until_both_vote();
        assert_eq!(pair.off_request_count(node), 1);
    }
    pair.finish();
}

fn with_witness(pair_manifests: &Manifests) -> Manifests {
    let mut manifests = pair_manifests.clone();
    edit(&mut manifests, "cluster.yaml", &format!("pair: {{ {SHORT_TURNS} }}, "), "");
    let witness = document("Node", "n3", "addresses: [10.77.0.13, 10.78.0.13], role: Witness");
    manifests.insert("witness.yaml".into(), witness);
    manifests
}

fn add_witness(pair: &Pair, through: &str, manifests: &Manifests) {
    let witness = pair.lab().node("n3");
    witness.on();
    witness.stop_daemon();
    let token = pair.cluster.hafen(through, "token").ok();
    let addresses = witness.addresses();
    witness.sh(&format!("rm -rf /var/lib/hafen; echo '{token}' | hafen join - --name n3 --addresses {addresses}")).ok();
    witness.start_daemon();
    pair.push(through, &with_witness(manifests));
}

fn remove_witness(pair: &Pair, manifests: &Manifests) {
    pair.lab().wait_until(WAIT_TIMEOUT, "three nodes vote", || pair.voters("n1").len() == 3);
    pair.push("n1", manifests);
    pair.lab().wait_until(WAIT_TIMEOUT, "two nodes vote", || pair.voters("n1") == ["n1", "n2"]);
    pair.cluster.hafen("n3", "leave").ok();
    pair.lab().node("n3").off();
    pair.wait_until_both_vote();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn a_witness_can_be_added_and_removed_also_while_one_node_is_alone() {
    let manifests = without_power_on(pair_manifests(SHORT_TURNS));
    let lab = Lab::new(3);
    lab.node("n3").off();
    let pair = Pair::start_in(lab, &manifests);
    add_witness(&pair, "n1", &manifests);
    remove_witness(&pair, &manifests);

    wait_for_listen_time();
    pair.lab().node("n1").off();
    pair.wait_until_alone("n2");
    add_witness(&pair, "n2", &manifests);
    pair.lab().node("n1").on();
    remove_witness(&pair, &manifests);
    pair.finish();
}

#[test]
fn the_end_of_a_maintenance_asks_before_it_fences_a_node_whose_daemon_is_down() {
    let pair = Pair::start(&pair_manifests(SHORT_TURNS));
    let (serving, standby) = pair.serving_and_standby();
    pair.cluster.hafen(standby, &format!("maintenance on --node {serving}")).ok();
    wait_for_command(&pair.cluster, standby, &format!("hafen status | grep -q '{standby} is alone'"));
    pair.lab().node(serving).kill_daemon();
    let is_advised = format!("hafen status | grep -q 'start hafen. on {serving}; if that fails'");
    wait_for_command(&pair.cluster, standby, &is_advised);
    let output = pair
        .lab()
        .node(standby)
        .sh(&format!("echo no | script -qec 'hafen maintenance off --node {serving}' /dev/null"));
    assert!(!output.success() && output.stdout.contains(&format!("{serving} will be powered off")), "{output:?}");
    assert_eq!(pair.off_request_count(serving), 0);
}

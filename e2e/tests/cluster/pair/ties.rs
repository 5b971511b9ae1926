//! Ties that fencing breaks: power cuts, cut links, and faults of the fencing devices.

use super::fixture::{Pair, SHORT_TURNS, pair_manifests, peer_of, wait_for_listen_time, without_power_on};
use hafen_harness::checks::{assert_contains, holds_vip};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::lab::{CLIENT_ADDRESS, PacketLoss, PduMode};
use hafen_harness::manifests::{document, edit};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Cuts the power of the leader and of the follower in turn, while the other node receives pushes.
fn cut_power_during_pushes(pair: &Pair, round_count: usize) {
    for round in 0..round_count {
        let leader = pair.cluster.leader("n1").expect("the pair has a leader");
        let survivor = if round % 2 == 0 { peer_of(&leader) } else { peer_of(peer_of(&leader)) };
        let victim = peer_of(survivor);
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            pair.push_until_acknowledged(victim);
            scope.spawn(|| {
                while !is_over.load(Ordering::SeqCst) {
                    pair.try_push(survivor);
                }
            });
            std::thread::sleep(Duration::from_millis(round as u64 * 37));
            pair.lab().node(victim).off();
            is_over.store(true, Ordering::SeqCst);
        });
        pair.wait_until_alone(survivor);
        pair.push_until_acknowledged(survivor);
        pair.lab().node(victim).on();
        pair.wait_until_both_vote();
    }
}

#[test]
fn either_node_continues_after_a_power_cut_and_its_peer_votes_again() {
    let pair = Pair::start(&without_power_on(pair_manifests(SHORT_TURNS)));
    let (serving, _) = pair.serving_and_standby();
    assert_contains(&pair.cluster.hafen("n1", "status").stdout, &format!("pair: {serving} goes first"));
    cut_power_during_pushes(&pair, 2);
    pair.finish();
}

#[test]
#[ignore = "takes minutes; `make pair-test` runs it"]
fn twenty_power_cuts_lose_no_push() {
    let pair = Pair::start(&without_power_on(pair_manifests(SHORT_TURNS)));
    cut_power_during_pushes(&pair, 20);
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn the_peer_returns_from_a_snapshot() {
    let pair = Pair::start(&without_power_on(pair_manifests(SHORT_TURNS)));
    pair.lab().node("n2").off();
    pair.wait_until_alone("n1");
    // The log is compacted at 8 MiB, and each of these commits adds half a MiB.
    let document = document("Files", "large", "nodes: [n1], files: { /etc/large: { text: \"$text\" } }");
    let push_large_commit = format!(
        "set -e; cd /root/manifests; text=$(head -c 400000 /dev/urandom | base64 -w0); cat >large.yaml <<END\n{document}END\n\
         git add -A; git -c user.name=admin -c user.email=admin@example.net commit -qm large; \
         git push -q /var/lib/hafen/repo.git HEAD:main"
    );
    for _ in 0..24 {
        pair.lab().node("n1").sh(&push_large_commit).ok();
    }
    pair.push_until_acknowledged("n1");
    pair.lab().node("n2").on();
    pair.wait_until_both_vote();
    assert_contains(&pair.lab().node("n2").logs(), "installed a snapshot");
    pair.finish();
}

/// Injects these losses, and checks that the serving node fences its peer without disturbing the web server.
fn assert_serving_node_wins(pair: &Pair, losses: impl Fn(&str, &str) -> Vec<PacketLoss>) {
    wait_for_listen_time();
    let (serving, standby) = pair.serving_and_standby();
    let report = pair.cluster.probe_during(|_| {
        pair.lab().set_losses(&losses(serving, standby));
        pair.lab().wait_until(2 * WAIT_TIMEOUT, "the standby is fenced", || !pair.lab().node(standby).is_on());
        pair.wait_until_alone(serving);
    });
    assert!(report.is_undisturbed(), "{report}");
    pair.lab().heal();
    pair.lab().node(standby).on();
    pair.wait_until_both_vote();
}

fn loss(from: &str, to: &str) -> PacketLoss {
    PacketLoss { from: Some(from.into()), to: Some(to.into()), link: None, percent: 100, only_tcp: false }
}

#[test]
fn the_serving_node_wins_a_cut_link_and_the_loser_waits_behind_it() {
    let pair = Pair::start(&pair_manifests(SHORT_TURNS));
    assert_loser_waits(&pair, Duration::from_secs(1));
    pair.finish();
}

#[test]
#[ignore = "takes minutes; `make pair-test` runs it"]
fn the_loser_switches_nothing_and_starts_nothing_for_five_minutes() {
    let pair = Pair::start(&pair_manifests(SHORT_TURNS));
    assert_loser_waits(&pair, Duration::from_secs(300));
    pair.finish();
}

fn assert_loser_waits(pair: &Pair, duration: Duration) {
    let (serving, standby) = pair.serving_and_standby();
    let report = pair.cluster.probe_during(|_| {
        pair.lab().isolate(standby);
        pair.wait_until_alone(serving);
        pair.wait_for_status_text(serving, &format!("pair: {serving} is alone since"));
        pair.wait_for_status_text(standby, &format!("{standby} waits for {serving}, which may have continued alone"));
        std::thread::sleep(duration);
    });
    assert!(report.is_undisturbed(), "{report}");
    assert_eq!((pair.off_request_count(serving), pair.off_request_count(standby)), (0, 1));
    let refusal = pair.cluster.hafen(standby, &format!("fence confirm {serving} --reason guessed --yes"));
    assert_contains(&refusal.stderr, "may have continued alone");
    assert!(!holds_vip(&pair.cluster, standby));
    assert_contains(&pair.push(serving, &pair_manifests("delay: 4s")), "on its disk only");
    pair.lab().heal();
}

#[test]
#[ignore = "takes minutes; `make pair-test` runs it"]
fn the_serving_node_wins_any_cut_unless_it_loses_its_router() {
    let pair = Pair::start(&without_power_on(pair_manifests(&format!("{SHORT_TURNS}, ping: [{CLIENT_ADDRESS}]"))));
    assert_serving_node_wins(&pair, |serving, standby| vec![loss(serving, standby), loss(standby, serving)]);
    assert_serving_node_wins(&pair, |serving, standby| vec![loss(serving, standby)]);
    assert_serving_node_wins(&pair, |serving, standby| vec![loss(standby, serving)]);
    assert_serving_node_wins(&pair, |serving, standby| vec![PacketLoss { only_tcp: true, ..loss(serving, standby) }]);

    wait_for_listen_time();
    let (serving, standby) = pair.serving_and_standby();
    pair.lab().node(serving).pull_cables();
    pair.wait_until_alone(standby);
    assert_eq!(pair.off_request_count(serving), 1);
    pair.lab().node(serving).plug_cables();
    pair.lab().node(serving).on();
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn a_power_off_that_outlasts_a_turn_switches_both_off_and_loses_nothing() {
    let pair = Pair::start(&without_power_on(pair_manifests("delay: 1s")));
    wait_for_listen_time();
    pair.push_until_acknowledged("n2");
    pair.set_pdus(PduMode::DelaysOff);
    pair.lab().isolate("n1");
    pair.lab().wait_until(WAIT_TIMEOUT, "both fence", || {
        pair.off_request_count("n1") > 0 && pair.off_request_count("n2") > 0
    });
    pair.set_pdus(PduMode::Works);
    pair.lab().wait_until(WAIT_TIMEOUT, "both are off", || pair.lab().nodes().iter().all(|node| !node.is_on()));
    pair.lab().heal();
    pair.lab().node("n1").on();
    pair.lab().node("n2").on();
    pair.finish();
}

#[test]
fn without_a_fencing_device_an_operator_breaks_the_tie() {
    let pair = Pair::start(&pair_manifests(SHORT_TURNS));
    let (serving, standby) = pair.serving_and_standby();
    pair.set_pdus(PduMode::Fails);
    pair.lab().node(serving).off();
    pair.wait_for_status_text(standby, &format!("hafen fence confirm {serving}"));
    assert!(!holds_vip(&pair.cluster, standby));
    let check = pair.cluster.hafen(standby, "fence check");
    assert!(!check.success() && !check.stdout.contains("no answer yet"), "{}", check.stdout);
    pair.cluster.hafen(standby, &format!("fence confirm {serving} --reason 'it has no power' --yes")).ok();
    pair.wait_until_alone(standby);
    // A commit that removes `pair` can be reverted while the peer is away.
    let mut without_pair = pair_manifests(SHORT_TURNS);
    edit(&mut without_pair, "cluster.yaml", &format!("pair: {{ {SHORT_TURNS} }}, "), "");
    pair.push(standby, &without_pair);
    pair.push(standby, &pair_manifests(SHORT_TURNS));
    pair.set_pdus(PduMode::Works);
    pair.lab().node(serving).on();
    pair.finish();
}

/// A moment of a tie at which the survivor loses power.
#[derive(Debug, Clone, Copy)]
enum Step {
    Fencing,
    PeerIsOff,
    Alone,
    PeerIsBack,
}

fn run_tie_until(pair: &Pair, step: Step, survivor: &str) {
    let lab = pair.lab();
    let peer = peer_of(survivor);
    let earlier_request_count = pair.off_request_count(peer);
    lab.isolate(peer);
    lab.wait_until(WAIT_TIMEOUT, "fencing begins", || pair.off_request_count(peer) > earlier_request_count);
    if matches!(step, Step::Fencing) {
        return;
    }
    lab.wait_until(WAIT_TIMEOUT, "the peer is off", || !lab.node(peer).is_on());
    if matches!(step, Step::PeerIsOff) {
        return;
    }
    pair.wait_until_alone(survivor);
    pair.push_until_acknowledged(survivor);
    if matches!(step, Step::Alone) {
        return;
    }
    lab.heal();
    lab.node(peer).on();
    lab.wait_until(WAIT_TIMEOUT, "the peer is online", || pair.cluster.online_nodes(survivor).len() == 2);
}

#[test]
#[ignore = "takes minutes; `make pair-test` runs it"]
fn the_survivor_may_lose_power_at_each_step() {
    let pair = Pair::start(&without_power_on(pair_manifests(SHORT_TURNS)));
    let lab = pair.lab();
    for step in [Step::Fencing, Step::PeerIsOff, Step::Alone, Step::PeerIsBack] {
        lab.note(&format!("step {step:?}"));
        wait_for_listen_time();
        let (survivor, peer) = pair.serving_and_standby();
        pair.push_until_acknowledged(peer);
        run_tie_until(&pair, step, survivor);
        lab.node(survivor).off();
        lab.node(peer).off();
        lab.heal();

        let mut accepting_nodes = Vec::new();
        for node in [peer, survivor] {
            lab.node(node).on();
            std::thread::sleep(Duration::from_secs(20));
            if pair.try_push(node) {
                accepting_nodes.push(node);
            }
            lab.node(node).off();
        }
        assert!(!accepting_nodes.contains(&peer), "the fenced node has continued after {step:?}");
        assert!(accepting_nodes == [survivor] || !matches!(step, Step::Alone), "the only voter has not continued");
        lab.node(peer).on();
        lab.node(survivor).on();
        pair.wait_until_both_vote();
    }
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn a_node_whose_disk_hangs_switches_nothing() {
    let pair = Pair::start(&pair_manifests(SHORT_TURNS));
    wait_for_listen_time();
    let (serving, standby) = pair.serving_and_standby();
    pair.lab().node(serving).sh("touch /run/local-disk-hangs").ok();
    pair.lab().isolate(serving);
    pair.wait_until_alone(standby);
    assert_eq!(pair.off_request_count(standby), 0);
    pair.lab().heal();
    pair.finish();
}

#[test]
#[ignore = "takes minutes; `make pair-test` runs it"]
fn a_node_whose_disk_hangs_is_fenced_although_it_is_heard() {
    let pair = Pair::start(&without_power_on(pair_manifests(SHORT_TURNS)));
    let lab = pair.lab();
    for is_leader in [true, false] {
        wait_for_listen_time();
        let leader = pair.cluster.leader("n1").expect("the pair has a leader");
        let survivor = if is_leader { peer_of(&leader) } else { peer_of(peer_of(&leader)) };
        let victim = peer_of(survivor);
        lab.node(victim).sh("touch /run/local-disk-hangs").ok();
        lab.wait_until(2 * WAIT_TIMEOUT, "the node with the hung disk is fenced", || !lab.node(victim).is_on());
        pair.wait_until_alone(survivor);
        pair.push_until_acknowledged(survivor);
        lab.node(victim).on();
        pair.wait_until_both_vote();
    }
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn two_nodes_that_continue_on_false_readings_stop_when_they_meet() {
    let mut manifests = without_power_on(pair_manifests(SHORT_TURNS));
    edit(&mut manifests, "web.yaml", "  operations:", "  quorumLoss: Freeze\n  operations:");
    let pair = Pair::start(&manifests);
    let lab = pair.lab();
    pair.set_pdus(PduMode::Lies);
    lab.isolate("n1");
    for node in ["n1", "n2"] {
        lab.wait_until(WAIT_TIMEOUT, "it serves", || pair.voters(node) == [node] && holds_vip(&pair.cluster, node));
    }
    lab.heal();
    for node in ["n1", "n2"] {
        lab.wait_until(WAIT_TIMEOUT, "it stops its services", || !holds_vip(&pair.cluster, node));
        pair.wait_for_status_text(node, "hafen recover");
        assert!(!pair.try_push(node));
    }
    pair.set_pdus(PduMode::Works);
    lab.node("n2").off();
    lab.node("n1").stop_daemon();
    pair.cluster.hafen("n1", "recover --alone --off n2 --reason 'the PDU lied' --yes").ok();
    lab.node("n1").start_daemon();
    pair.wait_until_alone("n1");
}

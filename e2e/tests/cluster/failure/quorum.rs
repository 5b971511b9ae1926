//! Tests nodes without quorum, nodes that stall, and nodes that were wrongly declared off.

use std::time::{Duration, Instant};

use hafen_harness::checks::{event_count, holds_vip, membership, running_node_except, was_fenced};
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::lab::{PduMode, ProbeKind};
use hafen_harness::manifests::{Manifests, edit, quickstart};

/// The quickstart manifests, with one more line in its resources.
fn quickstart_with(line: &str) -> Manifests {
    let mut files = quickstart();
    let text = files.get_mut("web.yaml").expect("it has one");
    *text = text.replace("  operations:", &format!("  {line}\n  operations:"));
    files
}

/// A cluster that runs these manifests, and the name of the node that serves.
fn start_serving_cluster(manifests: &Manifests) -> (Cluster, String) {
    let cluster = Cluster::with(3, manifests);
    cluster.lab.wait_until(WAIT_TIMEOUT, "the web server answers", || cluster.serving_node().is_some());
    cluster.settle();
    let active_node = cluster.serving_node().expect("served");
    (cluster, active_node)
}

#[test]
fn without_a_quorum_a_service_stops_and_comes_back_with_it() {
    let (cluster, active_node) = start_serving_cluster(&quickstart());
    let lab = &cluster.lab;
    let observer = lab.watch_vip(VIP);
    let other_nodes: Vec<_> = lab.nodes().into_iter().filter(|node| node.name() != active_node).collect();
    let cut_at = Instant::now();
    other_nodes.iter().for_each(|node| node.off());
    lab.wait_until(WAIT_TIMEOUT, "the service is stopped", || !holds_vip(&cluster, &active_node));
    eprintln!("quorum lost: stopped after {} ms", cut_at.elapsed().as_millis());
    let powered_on_at = Instant::now();
    other_nodes.iter().for_each(|node| node.on());
    lab.wait_until(WAIT_TIMEOUT, "it serves again", || cluster.serving_node().is_some());
    eprintln!("quorum back: served after {} ms", powered_on_at.elapsed().as_millis());
    cluster.settle();
    assert_eq!(observer.finish().overlap, Duration::ZERO);
}

#[test]
fn without_a_quorum_a_frozen_service_goes_on_and_nobody_takes_it_over_unproven() {
    let (cluster, active_node) = start_serving_cluster(&quickstart_with("quorumLoss: Freeze"));
    let lab = &cluster.lab;
    let other_nodes: Vec<_> = lab.nodes().into_iter().filter(|node| node.name() != active_node).collect();
    let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    other_nodes.iter().for_each(|node| node.off());
    std::thread::sleep(Duration::from_secs(4));
    assert!(holds_vip(&cluster, &active_node));
    let report = probe.finish();
    eprintln!("quorum lost with Freeze: gap {} ms", report.longest_gap().as_millis());
    assert!(report.is_undisturbed(), "{report}");
    // A node without quorum restarts a failed service in place: this needs no permission from the log.
    lab.node(&active_node).sh("kill -9 $(pgrep -x nginx)").ok();
    lab.wait_until(WAIT_TIMEOUT, "it is restarted alone", || {
        cluster.serving_node().as_deref() == Some(active_node.as_str())
    });
    other_nodes.iter().for_each(|node| node.on());
    lab.wait_until(WAIT_TIMEOUT, "all are online", || cluster.online_nodes(&active_node).len() == 3);
    cluster.settle();
    assert_eq!(cluster.serving_node().as_deref(), Some(active_node.as_str()));

    // The minority side keeps the service. The majority cannot prove that node off, so it starts nothing.
    for pdu in ["pdu-a", "pdu-b"] {
        lab.set_pdu(pdu, PduMode::Fails);
    }
    let observer = lab.watch_vip(VIP);
    lab.isolate(&active_node);
    let other_node = running_node_except(&cluster, &[&active_node]);
    lab.wait_until(WAIT_TIMEOUT, "fencing fails", || has_failed_fencing_attempt(&cluster, &other_node));
    std::thread::sleep(Duration::from_secs(2));
    assert!(holds_vip(&cluster, &active_node));
    assert_eq!(cluster.node_running(&other_node, "web-ip").unwrap_or_else(|| active_node.clone()), active_node);
    let holder_history = observer.finish();
    assert_eq!(holder_history.overlap, Duration::ZERO, "{:?}", holder_history.holders);
    for pdu in ["pdu-a", "pdu-b"] {
        lab.set_pdu(pdu, PduMode::Works);
    }
    lab.heal();
    lab.wait_until(WAIT_TIMEOUT, "all are online", || cluster.online_nodes(&other_node).len() == 3);
    cluster.settle();
    assert!(cluster.serving_node().is_some());
    // A fencing that has begun again may succeed now. Without one, nothing has a reason to stop.
    let events = cluster.events(&other_node);
    assert!(was_fenced(&cluster, &other_node) || !events.contains("web-server stopped"), "{events}");
}

fn has_failed_fencing_attempt(cluster: &Cluster, seen_by: &str) -> bool {
    let attempts = cluster.status(seen_by).and_then(|status| status["fencing"].as_array().cloned());
    attempts.unwrap_or_default().iter().any(|attempt| attempt["outcome"] == "Failed")
}

#[test]
fn a_short_stall_is_forgiven_and_a_long_one_is_fenced() {
    let (cluster, active_node) = start_serving_cluster(&quickstart());
    let lab = &cluster.lab;
    let other_node = running_node_except(&cluster, &[&active_node]);

    let node = lab.node(&active_node);
    node.pause_daemon();
    std::thread::sleep(Duration::from_secs(1));
    node.resume_daemon();
    std::thread::sleep(Duration::from_millis(500));
    cluster.settle();
    assert!(!was_fenced(&cluster, &other_node), "a stall of 1 s was fenced: {}", cluster.events(&other_node));

    // Only the daemon stalls. The service keeps running until the node is fenced.
    let assert_taken_over_after = |description: &str, stall: &dyn Fn(), wake: &dyn Fn()| {
        let victim = cluster.serving_node().expect("served");
        let other_node = running_node_except(&cluster, &[&victim]);
        let was_leader = cluster.leader(&other_node).as_deref() == Some(&victim);
        let observer = lab.watch_vip(VIP);
        let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
        std::thread::sleep(Duration::from_millis(50));
        let boot = lab.node(&victim).boot_id();
        let started_at = Instant::now();
        stall();
        lab.wait_until(WAIT_TIMEOUT, "it serves elsewhere", || {
            probe.responder_after(started_at).is_some_and(|responder| responder.trim() != victim)
        });
        let gap = probe.finish().longest_gap();
        eprintln!(
            "{description} of {victim} (leader: {was_leader}): taken over after {} ms, outage {} ms",
            started_at.elapsed().as_millis(),
            gap.as_millis()
        );
        wake();
        lab.wait_until(WAIT_TIMEOUT, "the victim is back", || {
            lab.node(&victim).is_up() && membership(&cluster, &other_node, &victim).as_deref() == Some("Online")
        });
        cluster.settle();
        assert_ne!(lab.node(&victim).boot_id(), boot, "it was not rebooted");
        let holder_history = observer.finish();
        assert_eq!(holder_history.overlap, Duration::ZERO, "{:?}", holder_history.holders);
    };
    let victim = lab.node(&active_node);
    assert_taken_over_after("stall of the daemon", &|| victim.pause_daemon(), &|| {});
    let victim = cluster.serving_node().expect("served");
    let victim = lab.node(&victim);
    assert_taken_over_after("freeze of the node", &|| victim.freeze(), &|| {});

    // Freeze the current leader. It may or may not run the service at this moment.
    let leader = cluster.leader(&running_node_except(&cluster, &[])).expect("led");
    let other_node = running_node_except(&cluster, &[&leader]);
    let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    let was_serving = cluster.serving_node().as_deref() == Some(&leader);
    let started_at = Instant::now();
    lab.node(&leader).freeze();
    lab.wait_until(WAIT_TIMEOUT, "another leads", || {
        cluster.leader(&other_node).is_some_and(|current_leader| current_leader != leader)
    });
    eprintln!(
        "leader {leader} frozen (served: {was_serving}): another leads after {} ms",
        started_at.elapsed().as_millis()
    );
    std::thread::sleep(Duration::from_secs(4).saturating_sub(started_at.elapsed()));
    if lab.node(&leader).is_on() && !was_serving {
        lab.node(&leader).thaw();
    }
    lab.wait_until(WAIT_TIMEOUT, "all are online", || cluster.online_nodes(&other_node).len() == 3);
    cluster.settle();
    eprintln!("leader frozen for 4 s: gap {} ms", probe.finish().longest_gap().as_millis());
}

#[test]
fn a_boot_that_was_declared_off_and_lives_raises_an_alarm_and_runs_nothing() {
    let (cluster, active_node) = start_serving_cluster(&quickstart_with("quorumLoss: Freeze"));
    let lab = &cluster.lab;
    for pdu in ["pdu-a", "pdu-b"] {
        lab.set_pdu(pdu, PduMode::Lies);
    }
    let other_node = running_node_except(&cluster, &[&active_node]);
    lab.isolate(&active_node);
    lab.wait_until(WAIT_TIMEOUT, "another has it", || {
        cluster.node_running(&other_node, "web-ip").is_some_and(|node| node != active_node)
    });
    assert!(holds_vip(&cluster, &active_node), "the victim lives and serves: that is the harm of a lying device");
    let started_at = Instant::now();
    lab.heal();
    lab.wait_until(WAIT_TIMEOUT, "the victim stops what it runs", || !holds_vip(&cluster, &active_node));
    eprintln!("declared off, heard again: it stops everything after {} ms", started_at.elapsed().as_millis());
    let has_alarm = |text: &str| {
        let status = cluster.status(&other_node).unwrap_or_default();
        status["alarms"]
            .as_array()
            .is_some_and(|alarms| alarms.iter().any(|a| a["text"].as_str().unwrap_or_default().contains(text)))
    };
    lab.wait_until(WAIT_TIMEOUT, "the alarm is shown", || has_alarm("was confirmed off, but still sends heartbeats"));
    eprintln!("the alarm is shown after {} ms", started_at.elapsed().as_millis());
    assert_eq!(membership(&cluster, &other_node, &active_node).as_deref(), Some("Suspect"));
    // The cluster accepts the node again only after a reboot.
    for pdu in ["pdu-a", "pdu-b"] {
        lab.set_pdu(pdu, PduMode::Works);
    }
    lab.node(&active_node).off();
    lab.node(&active_node).on();
    lab.wait_until(WAIT_TIMEOUT, "it is let in", || {
        membership(&cluster, &other_node, &active_node).as_deref() == Some("Online")
    });
    cluster.settle();
}

#[test]
fn a_commit_that_shortens_the_detection_times_disturbs_nothing() {
    let cluster = Cluster::quickstart();
    let mut slow_manifests = quickstart();
    edit(&mut slow_manifests, "cluster.yaml", "spec: {}", "spec: { detection: { heartbeat: 2s, suspectAfter: 8s } }");
    cluster.push_and_settle(&slow_manifests);
    // The heartbeats slow down after one `suspectAfter`, and the next commit comes late in one of their intervals.
    std::thread::sleep(Duration::from_millis(11_300));
    cluster.push_and_settle(&quickstart());
    std::thread::sleep(Duration::from_secs(2));
    for kind in ["Suspected", "Stopped", "Failed"] {
        assert_eq!(event_count(&cluster, "n1", kind), 0, "{}", cluster.events("n1"));
    }
}

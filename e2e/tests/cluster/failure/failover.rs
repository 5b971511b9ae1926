//! Tests failures of nodes, links and services, and measures what clients notice.

use std::time::{Duration, Instant};

use hafen_harness::checks::event_count;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::{Cable, Link, PacketLoss, PduMode};
use hafen_harness::manifests::{Manifests, quickstart};

/// Cuts the power of a node, and returns the longest time for which clients got no answer.
fn power_cut(cluster: &Cluster, victim: &str) -> Duration {
    cluster.longest_outage_during(|probe| {
        let cut_at = Instant::now();
        cluster.lab.node(victim).off();
        cluster.lab.wait_until(WAIT_TIMEOUT, "another node answers", || {
            probe.responder_after(cut_at).is_some_and(|responder| responder.trim() != victim)
        });
    })
}

fn wait_until_all_nodes_are_back(cluster: &Cluster, victim: &str) {
    // Fencing uses the action `reboot`, so the node is switched on again and joins by itself.
    let other_node = cluster.other_running_node(victim);
    let node_count = cluster.lab.nodes().len();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the victim is back", || {
        cluster.lab.node(victim).is_up() && cluster.online_nodes(&other_node).len() == node_count
    });
    cluster.settle();
}

#[test]
fn a_power_cut_of_the_active_node_moves_the_service_and_the_node_comes_back() {
    let cluster = Cluster::quickstart();
    for round in 0..2 {
        let victim = cluster.serving_node().expect("served");
        let was_leader = cluster.leader(&cluster.other_running_node(&victim)).as_deref() == Some(&victim);
        let gap = power_cut(&cluster, &victim);
        eprintln!("round {round}: {victim} was cut (leader: {was_leader}), outage {} ms", gap.as_millis());
        wait_until_all_nodes_are_back(&cluster, &victim);
    }
    the_leader_is_cut(&cluster);
    a_node_cut_off_from_the_others_is_fenced(&cluster);
    a_node_that_is_heard_and_hears_nobody_is_fenced(&cluster);
}

/// Another node runs the service, so clients must not notice that the leader dies.
fn the_leader_is_cut(cluster: &Cluster) {
    let leader = cluster.leader("n1").expect("somebody leads");
    if cluster.serving_node().as_deref() == Some(&leader) {
        let destination = cluster.other_running_node(&leader);
        cluster.hafen(&destination, &format!("move web --to {destination}")).ok();
        cluster.settle();
    }
    let report = cluster.probe_during(|_| {
        cluster.lab.node(&leader).off();
        let other_node = cluster.other_running_node(&leader);
        cluster.lab.wait_until(WAIT_TIMEOUT, "another node leads", || {
            cluster.leader(&other_node).is_some_and(|current| current != leader)
        });
    });
    eprintln!(
        "the leader {leader} was cut while another node served: longest gap {} ms",
        report.longest_gap().as_millis()
    );
    assert!(report.is_undisturbed(), "{report}");
    // The node ran nothing, so the cluster does not fence it and does not switch it on again.
    cluster.lab.wait_until(WAIT_TIMEOUT, "it is suspected", || {
        cluster.status(&cluster.other_running_node(&leader)).is_some_and(|s| s["health"] == "Degraded")
    });
    cluster.lab.node(&leader).on();
    wait_until_all_nodes_are_back(cluster, &leader);
}

/// Clients still reach the node, and it still holds the address. Only fencing prevents a second owner of the address.
fn a_node_cut_off_from_the_others_is_fenced(cluster: &Cluster) {
    let victim = cluster.serving_node().expect("served");
    let boot = cluster.lab.node(&victim).boot_id();
    let gap = cluster.longest_outage_during(|probe| {
        let cut_at = Instant::now();
        cluster.lab.isolate(&victim);
        cluster.lab.wait_until(WAIT_TIMEOUT, "another node answers", || {
            probe.responder_after(cut_at).is_some_and(|responder| responder.trim() != victim)
        });
    });
    eprintln!("{victim} was cut off from the others: outage {} ms", gap.as_millis());
    cluster.lab.heal();
    wait_until_all_nodes_are_back(cluster, &victim);
    assert_ne!(cluster.lab.node(&victim).boot_id(), boot, "it was not fenced");
}

/// The node's heartbeats still arrive. They report that the node hears no majority, and this report is enough to fence
/// it.
fn a_node_that_is_heard_and_hears_nobody_is_fenced(cluster: &Cluster) {
    let leader = cluster.leader("n1").expect("somebody leads");
    if cluster.serving_node().as_ref() == Some(&leader) {
        let destination = cluster.other_running_node(&leader);
        cluster.hafen(&destination, &format!("move web --to {destination}")).ok();
        cluster.settle();
    }
    let victim = cluster.serving_node().expect("served");
    let others = cluster.lab.nodes().into_iter().map(|node| node.name().to_owned()).filter(|name| *name != victim);
    let losses = others.map(|other_node| PacketLoss {
        from: Some(other_node),
        to: Some(victim.clone()),
        link: None,
        percent: 100,
        only_tcp: false,
    });
    let losses = losses.collect::<Vec<_>>();
    let boot = cluster.lab.node(&victim).boot_id();
    let gap = cluster.longest_outage_during(|probe| {
        let cut_at = Instant::now();
        cluster.lab.set_losses(&losses);
        cluster.lab.wait_until(WAIT_TIMEOUT, "another node answers", || {
            probe.responder_after(cut_at).is_some_and(|responder| responder.trim() != victim)
        });
    });
    eprintln!("{victim} hears nobody: outage {} ms", gap.as_millis());
    let events = cluster.events(&cluster.other_running_node(&victim));
    assert!(events.contains("heartbeats from too few voters"), "{events}");
    cluster.lab.set_losses(&[]);
    wait_until_all_nodes_are_back(cluster, &victim);
    assert_ne!(cluster.lab.node(&victim).boot_id(), boot, "it was not fenced");
}

fn are_all_links_up(status: &serde_json::Value) -> bool {
    let nodes = status["nodes"].as_array().expect("a status lists the nodes");
    nodes
        .iter()
        .flat_map(|node| node["links"].as_array().expect("a node lists its links"))
        .all(|link| link["up"] == true)
}

#[test]
fn the_cut_of_one_link_is_noticed_by_the_status_and_by_nobody_else() {
    let cluster = Cluster::quickstart();
    let active_node = cluster.serving_node().expect("served");
    let other_node = cluster.other_running_node(&active_node);
    for link in Link::BOTH {
        let report = cluster.probe_during(|_| {
            for name in cluster.lab.nodes().iter().map(|node| node.name()).filter(|name| **name != active_node) {
                cluster.lab.cut_link(&active_node, name, link);
            }
            let cut_at = Instant::now();
            let is_down = || {
                let status = cluster.status(&other_node)?;
                let node = status["nodes"].as_array()?.iter().find(|node| node["name"] == *active_node)?.clone();
                Some(node["links"][link.number()]["up"] == false && node["links"][1 - link.number()]["up"] == true)
            };
            cluster.lab.wait_until(WAIT_TIMEOUT, "the status shows the link as down", || is_down() == Some(true));
            eprintln!("{link:?} of {active_node} was cut, shown after {} ms", cut_at.elapsed().as_millis());
            // Wait longer than the time after which a silent node is suspected.
            std::thread::sleep(Duration::from_millis(4500));
        });
        eprintln!("longest gap with {link:?} cut: {} ms", report.longest_gap().as_millis());
        assert!(report.is_undisturbed(), "{report}");
        for kind in ["Suspected", "FenceStarted"] {
            assert_eq!(event_count(&cluster, &other_node, kind), 0, "{}", cluster.events(&other_node));
        }
        assert!(cluster.hafen(&other_node, "status").stdout.contains(" down for "));
        cluster.lab.heal();
        cluster.lab.wait_until(WAIT_TIMEOUT, "the link is up again", || {
            cluster.status(&other_node).is_some_and(|status| are_all_links_up(&status))
        });
    }
    assert_eq!(cluster.serving_node(), Some(active_node));
}

#[test]
fn a_service_leaves_the_pulled_cable_of_its_clients() {
    let cluster = Cluster::quickstart();
    let active_node = cluster.serving_node().expect("served");
    let outage = cluster.longest_outage_during(|_| {
        cluster.lab.node(&active_node).set_cable(Link::Eth0, Cable::Pulled);
        cluster.lab.wait_until(WAIT_TIMEOUT, "another node serves", || {
            cluster.serving_node().is_some_and(|node| node != active_node)
        });
    });
    eprintln!("outage: {} ms", outage.as_millis());
    assert_eq!(event_count(&cluster, &active_node, "FenceStarted"), 0);
}

#[test]
fn a_check_that_fails_on_all_nodes_stops_no_instance() {
    check_fails_on_all_nodes(3, "1s");
}

#[test]
fn a_check_that_fails_on_all_nodes_stops_no_instance_even_if_one_failure_counts() {
    check_fails_on_all_nodes(1, "3s");
}

fn check_fails_on_all_nodes(failures: u32, monitor_interval: &str) {
    let mut manifests = hafen_harness::manifests::base_manifests();
    let service = "apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: api }
spec:
  agent: ocf:heartbeat:Dummy
  health: { command: [test, '!', -e, /srv/shared/down, -a, '!', -e, /run/down], failures: FAILURES }
  operations: { monitor: { interval: INTERVAL } }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: apis }
spec: { resource: api }";
    let service = service.replace("FAILURES", &failures.to_string()).replace("INTERVAL", monitor_interval);
    manifests.insert("api.yaml".into(), service);
    let cluster = Cluster::with(3, &manifests);
    let (lab, n1) = (&cluster.lab, cluster.lab.node("n1"));
    lab.wait_until(WAIT_TIMEOUT, "all instances run", || event_count(&cluster, "n1", "Started") == 3);
    n1.sh("touch /srv/shared/down").ok();
    lab.wait_until(WAIT_TIMEOUT, "the check has failed often", || n1.logs().matches("unhealthy, but").count() >= 5);
    assert!(cluster.hafen("n1", "status").stdout.contains("the health check of api fails on all nodes"));
    assert_eq!(event_count(&cluster, "n1", "Stopped"), 0);

    n1.sh("touch /run/down; rm /srv/shared/down").ok();
    lab.wait_until(WAIT_TIMEOUT, "the one that still fails is stopped", || event_count(&cluster, "n1", "Stopped") > 0);
}

#[test]
fn a_killed_service_is_recovered_in_place_and_moves_at_the_threshold() {
    let cluster = Cluster::quickstart_with_hourly_monitor();
    let active_node = cluster.serving_node().expect("served");
    for kill_command in ["kill -9 $(cat /run/nginx.pid)", "kill -9 $(pgrep -x nginx)"] {
        let gap = cluster.longest_outage_during(|_| {
            // After the last start, the daemon may have just reported ended processes. It reports them at most every
            // 200 ms, so wait longer; then it reports this kill at once.
            std::thread::sleep(Duration::from_millis(300));
            let master_pid = cluster.lab.node(&active_node).sh("cat /run/nginx.pid").ok();
            cluster.lab.node(&active_node).sh(kill_command).ok();
            cluster.lab.wait_until(WAIT_TIMEOUT, "the service has a new master", || {
                let current_pid = cluster.lab.node(&active_node).sh("cat /run/nginx.pid").stdout;
                !current_pid.trim().is_empty()
                    && current_pid.trim() != master_pid
                    && cluster.serving_node().as_ref() == Some(&active_node)
            });
        });
        eprintln!("`{kill_command}`: outage {} ms", gap.as_millis());
        cluster.settle();
    }
    let status = cluster.status(&active_node).expect("asked");
    let server =
        status["resources"].as_array().and_then(|resources| resources.iter().find(|r| r["instance"] == "web-server"));
    assert_eq!(server.expect("shown")["failCount"], 2, "{status:#}");
    let gap = cluster.longest_outage_during(|_| {
        cluster.lab.node(&active_node).sh("kill -9 $(pgrep -x nginx)").ok();
        cluster.lab.wait_until(WAIT_TIMEOUT, "another node answers", || {
            cluster.serving_node().is_some_and(|node| node != active_node) && cluster.status(&active_node).is_some()
        });
    });
    eprintln!("the third failure moves it: outage {} ms", gap.as_millis());
    cluster.settle();
    let why_output = cluster.hafen(&active_node, &format!("why web-server --not {active_node}"));
    eprintln!("{}", why_output.stdout);
    assert!(why_output.stdout.contains("failed 3 times"), "{why_output:#?}");
    cluster.hafen(&active_node, "cleanup web-server").ok();
    let status = cluster.status(&active_node).expect("asked");
    let resources = status["resources"].as_array().expect("a status lists the resources");
    assert!(resources.iter().all(|resource| resource["failCount"] == 0), "{status:#}");
}

#[test]
fn without_a_working_fencing_device_all_is_blocked_until_an_operator_confirms() {
    let cluster = Cluster::quickstart();
    cluster.lab.set_pdu("pdu-a", PduMode::Fails);
    let victim = cluster.serving_node().expect("served");
    let other_node = cluster.other_running_node(&victim);
    let refused_confirmation =
        cluster.hafen(&other_node, &format!("fence confirm {victim} --yes --reason 'wrong machine'"));
    assert_eq!(refused_confirmation.status, Some(107), "{refused_confirmation:#?}");
    cluster.lab.node(&victim).off();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the fencing has failed", || {
        cluster.events_after(&other_node, 0).iter().any(|event| event["kind"] == "FenceFailed")
    });
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(cluster.serving_node(), None, "it runs elsewhere without evidence");
    let status = cluster.hafen(&other_node, "status");
    eprintln!("{}", status.stdout);
    assert_eq!(status.status, Some(1));
    let why_output = cluster.hafen(&other_node, "why web-server");
    eprintln!("{}", why_output.stdout);
    assert_eq!(why_output.status, Some(1));
    assert!(why_output.stdout.contains(&victim), "{why_output:#?}");
    let confirmed_at = Instant::now();
    cluster.hafen(&other_node, &format!("fence confirm {victim} --yes --reason 'pulled its plug'")).ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "another node answers", || cluster.serving_node().is_some());
    eprintln!("served {} ms after the confirmation", confirmed_at.elapsed().as_millis());
    cluster.lab.set_pdu("pdu-a", PduMode::Works);
    cluster.lab.node(&victim).on();
    wait_until_all_nodes_are_back(&cluster, &victim);
}

#[test]
fn when_the_executor_of_a_fencing_is_lost_another_takes_over() {
    let cluster = Cluster::with(5, &with_five_nodes(&quickstart()));
    cluster.lab.wait_until(WAIT_TIMEOUT, "the web server answers", || cluster.serving_node().is_some());
    cluster.settle();
    cluster.lab.set_pdu("pdu-a", PduMode::Hangs);
    let victim = cluster.serving_node().expect("served");
    cluster.lab.node(&victim).off();
    let queried_node = cluster.other_running_node(&victim);
    let find_executor = || {
        let status = cluster.status(&queried_node)?;
        let open_attempt = status["fencing"].as_array()?.iter().find(|attempt| attempt["outcome"] == "Open")?.clone();
        open_attempt["executor"].as_str().map(str::to_owned)
    };
    cluster.lab.wait_until(WAIT_TIMEOUT, "a fencing is going on", || find_executor().is_some());
    let first_executor = find_executor().expect("just seen");
    let cut_at = Instant::now();
    cluster.lab.node(&first_executor).off();
    cluster.lab.set_pdu("pdu-a", PduMode::Works);
    cluster.lab.wait_until(WAIT_TIMEOUT, "another node answers", || cluster.serving_node().is_some());
    eprintln!(
        "the executor {first_executor} was cut as well: served after another {} ms",
        cut_at.elapsed().as_millis()
    );
}

/// Adds two voters to the manifests.
fn with_five_nodes(manifests: &Manifests) -> Manifests {
    let mut manifests = manifests.clone();
    let nodes = manifests.get_mut("nodes.yaml").expect("the example has nodes");
    let third_node_document = nodes.split("---\n").last().expect("one at least").to_owned();
    for number in ["4", "5"] {
        let node_document =
            third_node_document.replace("n3", &format!("n{number}")).replace(".13", &format!(".1{number}"));
        *nodes = format!("{nodes}\n---\n{node_document}");
    }
    manifests
}

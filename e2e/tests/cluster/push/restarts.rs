//! Tests which resources a push restarts, and which it must not touch.

use std::time::{Duration, Instant};

use hafen_harness::checks::first_event_position;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{base_manifests, dummy, quickstart};

/// An Order that starts `then` after `first`.
fn order(first: &str, then: &str) -> String {
    format!(
        "apiVersion: hafen/v1alpha1\nkind: Order\nmetadata: {{ name: {first}-{then} }}\nspec:\n  \
         first: {{ resource: {first} }}\n  then: {{ resource: {then} }}\n---\n"
    )
}

#[test]
fn a_push_restarts_what_it_changes_and_its_dependants_and_nothing_else() {
    let cluster = Cluster::quickstart();
    let tree = |dummies: String| {
        let mut tree = quickstart();
        tree.insert("dummies.yaml".into(), dummies);
        tree
    };
    let web_pid = || {
        let node = cluster.lab.node(&cluster.serving_node().expect("the web server answers")).name().to_owned();
        (node.clone(), cluster.lab.node(&node).sh("pgrep -o nginx").stdout)
    };
    let first_resources =
        dummy("a", "/run/a-old", "") + &dummy("b", "/run/b", "") + &dummy("c", "/run/c", "") + &order("a", "b");
    cluster.push_and_settle(&tree(first_resources));
    let b_file = cluster.find_file("/run/b");
    let c_file = cluster.find_file("/run/c");
    let web_process = web_pid();
    assert!(cluster.find_file("/run/a-old").is_some() && b_file.is_some() && c_file.is_some(), "the resources run");

    // Change a parameter of the resource.
    let changed_resources =
        dummy("a", "/run/a-new", "") + &dummy("b", "/run/b", "") + &dummy("c", "/run/c", "") + &order("a", "b");
    let started_at = Instant::now();
    let output = cluster.push("n2", &tree(changed_resources), "").ok();
    assert!(output.contains("a-old -> /run/a-new"), "the plan names the parameter: {output}");
    cluster.lab.wait_until(WAIT_TIMEOUT, "the new definition runs", || cluster.find_file("/run/a-new").is_some());
    cluster.settle();
    eprintln!("one parameter changed and everything settled after {} ms", started_at.elapsed().as_millis());
    assert_eq!(cluster.find_file("/run/a-old"), None, "stopped with the parameters it was started with");
    assert_ne!(cluster.find_file("/run/b"), b_file, "what depends on it was restarted");
    assert_eq!(cluster.find_file("/run/c"), c_file, "what does not was left alone");
    assert_eq!(web_pid(), web_process, "the web server was left alone");

    // Change settings that only hafen reads.
    let (a_file, b_file) = (cluster.find_file("/run/a-new"), cluster.find_file("/run/b"));
    let interval = "  operations: { monitor: { interval: 7s, timeout: 11s } }\n  failure: { threshold: 5 }\n";
    let resources_with_new_interval =
        dummy("a", "/run/a-new", interval) + &dummy("b", "/run/b", "") + &dummy("c", "/run/c", "") + &order("a", "b");
    cluster.push_and_settle(&tree(resources_with_new_interval));
    assert_eq!(
        (cluster.find_file("/run/a-new"), cluster.find_file("/run/b")),
        (a_file, b_file),
        "an interval restarts nothing"
    );

    // Remove the resource.
    cluster.push_and_settle(&tree(dummy("b", "/run/b", "") + &dummy("c", "/run/c", "")));
    cluster.lab.wait_until(WAIT_TIMEOUT, "what was removed stops", || cluster.find_file("/run/a-new").is_none());
    assert_eq!(cluster.find_file("/run/c"), c_file);

    // Rename a resource, so that a new resource uses the same file.
    cluster.push_and_settle(&tree(dummy("b", "/run/b", "") + &dummy("d", "/run/c", "")));
    cluster.lab.wait_until(WAIT_TIMEOUT, "it runs under its new name", || cluster.node_running("n1", "d").is_some());
    cluster.settle();
    let node = cluster.node_running("n1", "d").expect("runs");
    assert_eq!(
        cluster.find_file("/run/c").map(|(node, _)| node),
        Some(node),
        "the old one's stop did not end the new one"
    );
    assert_ne!(cluster.find_file("/run/c"), c_file, "started anew");
    let events = cluster.all_events("n1");
    let old_stop = first_event_position(&events, "c", &["Stopped"]).expect("c was stopped");
    let new_claim = first_event_position(&events, "d", &["Claimed", "Found"]).expect("d got a claim");
    assert!(old_stop < new_claim, "{}", cluster.events("n1"));

    // Change an address.
    let manifests_with_new_address =
        tree(dummy("b", "/run/b", "")).into_iter().map(|(k, v)| (k, v.replace("77.0.100", "77.0.101")));
    cluster.push_and_settle(&manifests_with_new_address.collect());
    cluster.lab.wait_until(WAIT_TIMEOUT, "the new address answers", || cluster.lab.client_http("10.77.0.101").is_ok());
    for node in cluster.lab.nodes() {
        let addresses = node.sh("ip -4 -o addr").stdout;
        assert!(!addresses.contains("10.77.0.100/"), "{} still has the old address", node.name());
    }
    assert_ne!(web_pid_at_new_address(&cluster), web_process.1, "the server behind the address was restarted");
}

fn web_pid_at_new_address(cluster: &Cluster) -> String {
    let node = cluster.lab.client_http("10.77.0.101").expect("answers").trim().to_owned();
    cluster.lab.node(&node).sh("pgrep -o nginx").stdout
}

#[test]
fn a_hundred_resources_of_one_push_start_at_once() {
    let cluster = Cluster::with(3, &base_manifests());
    cluster.settle();
    let mut manifests = base_manifests();
    let documents = (0..100).map(|number| dummy(&format!("d{number}"), &format!("/run/d{number}"), "")).collect();
    manifests.insert("many.yaml".into(), documents);
    let node = cluster.lab.node("n1");
    cluster.commit(node, &manifests);
    let push_started_ns = node.sh("date +%s%N").ok().parse::<u128>().expect("a number");
    let push_started_at = Instant::now();
    node.sh("cd /root/manifests && git push -q /var/lib/hafen/repo.git main 2>&1").ok();
    let push_time = push_started_at.elapsed();
    // Count the files directly: running `hafen status` every few milliseconds would change the measurement.
    let count_running = || {
        let counts = cluster.lab.nodes().into_iter().map(|node| node.sh("ls /run | grep -c ^d[0-9]").stdout);
        counts.filter_map(|count| count.trim().parse::<usize>().ok()).sum::<usize>()
    };
    cluster.lab.wait_until(WAIT_TIMEOUT, "all run", || {
        std::thread::sleep(Duration::from_millis(100));
        count_running() == 100
    });
    let time_until_all_run = push_started_at.elapsed();
    let mut start_times_ns: Vec<u128> = Vec::new();
    for node in cluster.lab.nodes() {
        let times = node.sh("stat -c %.9Y /run/d[0-9]* | tr -d .").ok();
        start_times_ns.extend(times.lines().map(|line| line.parse::<u128>().expect("a number")));
    }
    start_times_ns.sort_unstable();
    let target_event = cluster.all_events("n1").into_iter().rfind(|event| event["kind"] == "Target");
    eprintln!(
        "100 resources: git push answered after {} ms; first started after {} ms, last after {} ms, seen after {} ms ({target_event:?})",
        push_time.as_millis(),
        (start_times_ns[0] - push_started_ns) / 1_000_000,
        (start_times_ns[99] - push_started_ns) / 1_000_000,
        time_until_all_run.as_millis(),
    );
    if let Some(folder) = std::env::var_os("HAFEN_E2E_LOGS") {
        for node in cluster.lab.nodes() {
            std::fs::write(std::path::Path::new(&folder).join(node.name()), node.logs()).expect("writable");
        }
    }
    assert_eq!(start_times_ns.len(), 100);
}

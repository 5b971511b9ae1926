//! Tests the everyday life of a cluster: fencing devices that fail their checks, nodes that leave and return, copied
//! machines, and pushes whose receiving node dies or runs out of space.

use std::time::{Duration, Instant};

use serde_json::Value;

use hafen_harness::checks::{event_count, membership, running_node_except};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::PduMode;
use hafen_harness::manifests::{Manifests, base_manifests, dummy, quickstart, remove_node};

/// These manifests, with fencing devices that are checked every two seconds.
fn with_frequent_device_checks(mut manifests: Manifests) -> Manifests {
    for text in manifests.values_mut() {
        *text = text.replace("  agent: fence_lab\n", "  agent: fence_lab\n  check: 2s\n");
    }
    manifests
}

fn problems(cluster: &Cluster, node: &str) -> Vec<String> {
    let status = cluster.status(node).unwrap_or_default();
    let problems = status["problems"].as_array().cloned().unwrap_or_default();
    problems.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn voter_count(cluster: &Cluster, seen_by: &str) -> usize {
    cluster.status(seen_by).and_then(|status| status["voters"].as_array().map(Vec::len)).unwrap_or_default()
}

#[test]
fn a_device_that_fails_its_check_is_told_once_and_a_test_waits_until_the_node_is_back() {
    let cluster = Cluster::with(3, &with_frequent_device_checks(quickstart()));
    cluster.settle();
    let last_check_ms = || cluster.status("n1").and_then(|status| status["devices"][0]["checkedMs"].as_u64());
    cluster.lab.wait_until(WAIT_TIMEOUT, "the device was checked", || last_check_ms().is_some());
    let is_device_failing =
        || cluster.status("n1").is_some_and(|status| status["devices"][0]["failing"] != serde_json::json!([]));
    assert!(!is_device_failing());

    cluster.lab.set_pdu("pdu-a", PduMode::Fails);
    cluster.lab.wait_until(WAIT_TIMEOUT, "the failure is told by all", || {
        problems(&cluster, "n1").iter().any(|p| p.contains("cannot be used from n1, n2, n3"))
    });
    let output = cluster.hafen("n1", "status");
    eprintln!("a device that fails its check (exit {:?}):\n{}", output.status, output.stdout);
    assert_eq!(output.status, Some(1));
    let check_output = cluster.hafen("n1", "fence check");
    assert!(check_output.status == Some(1) && check_output.stdout.contains("not usable: "), "{check_output:#?}");
    let index = |cluster: &Cluster| cluster.status("n1").expect("asked")["index"].as_u64().expect("a number");
    let index_before = index(&cluster);
    std::thread::sleep(Duration::from_secs(6));
    let new_entry_count = index(&cluster) - index_before;
    assert!(new_entry_count <= 1, "{new_entry_count} entries while nothing changed");

    cluster.lab.set_pdu("pdu-a", PduMode::Works);
    let check_output = cluster.hafen("n1", "fence check n2 -o json");
    assert!(check_output.success() && check_output.stdout.contains("\"Usable\""), "{check_output:#?}");
    cluster.lab.wait_until(WAIT_TIMEOUT, "it is fine again", || !is_device_failing());
    let check_count = event_count(&cluster, "n1", "FenceCheck");
    assert_eq!(check_count, 6, "three began to fail and three ended it: {}", cluster.events("n1"));

    // `hafen fence test` of a drained node returns only when the node is back.
    let idle_node = cluster.other_running_node(&cluster.serving_node().expect("served"));
    let queried_node = running_node_except(&cluster, &[&idle_node]);
    cluster.hafen(&queried_node, &format!("drain {idle_node}")).ok();
    let boot = cluster.lab.node(&idle_node).boot_id();
    let started_at = Instant::now();
    let output = cluster.hafen(&queried_node, &format!("fence test {idle_node} --yes"));
    eprintln!("hafen fence test {idle_node} ({} ms): {output:?}", started_at.elapsed().as_millis());
    assert_eq!(output.status, Some(0), "{output:#?}");
    assert_eq!(membership(&cluster, &queried_node, &idle_node).as_deref(), Some("Online"));
    assert_ne!(cluster.lab.node(&idle_node).boot_id(), boot);
    cluster.hafen(&queried_node, &format!("undrain {idle_node}")).ok();
    cluster.settle();
}

#[test]
fn a_node_leaves_for_good_and_joins_again() {
    let cluster = Cluster::quickstart();
    let lab = &cluster.lab;
    let leaving_node = cluster.serving_node().expect("served");
    let queried_node = cluster.other_running_node(&leaving_node);
    let node = lab.node(&leaving_node);
    let output = cluster.hafen(&leaving_node, "leave");
    assert_eq!(output.status, Some(107), "it has a document: {output:#?}");
    assert!(output.stderr.contains("delete the Node document and push"), "{output:#?}");

    let gap = cluster.longest_outage_during(|_| {
        let mut manifests = quickstart();
        remove_node(&mut manifests, &leaving_node);
        cluster.push(&queried_node, &manifests, "").ok();
        lab.wait_until(WAIT_TIMEOUT, "its service runs elsewhere", || {
            cluster.serving_node().is_some_and(|node| node != leaving_node)
        });
        cluster.hafen(&leaving_node, "leave --timeout 20s").ok();
    });
    eprintln!("a node that served was taken out: outage {} ms", gap.as_millis());
    lab.wait_until(WAIT_TIMEOUT, "it is forgotten and has no vote", || {
        membership(&cluster, &queried_node, &leaving_node).is_none() && voter_count(&cluster, &queried_node) == 2
    });
    assert_eq!(node.daemon_pid(), None, "its daemon ended");
    assert_eq!(node.sh("ls -d /var/lib/hafen/* | grep -v /left-").stdout, "", "nothing of it is left in use");
    let output = cluster.hafen(&leaving_node, "agent");
    assert!(output.status != Some(0) && output.stderr.contains("hafen join"), "{output:#?}");

    let token = lab.node(&queried_node).sh("hafen token").ok();
    let number = leaving_node.trim_start_matches('n');
    let join_command = format!("hafen join - --name {leaving_node} --addresses 10.77.0.1{number},10.78.0.1{number}");
    node.sh(&format!("echo '{token}' | {join_command}")).ok();
    node.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "it is online", || {
        membership(&cluster, &queried_node, &leaving_node).as_deref() == Some("Online")
    });
    cluster.push(&queried_node, &quickstart(), "").ok();
    lab.wait_until(WAIT_TIMEOUT, "it votes again", || voter_count(&cluster, &queried_node) == 3);
    cluster.settle();
    cluster.hafen(&queried_node, &format!("move web --to {leaving_node}")).ok();
    assert_eq!(cluster.serving_node().as_deref(), Some(leaving_node.as_str()));
}

#[test]
fn a_copied_machine_is_not_let_in_while_the_original_lives() {
    let cluster = Cluster::with(4, &quickstart());
    let lab = &cluster.lab;
    lab.wait_until(WAIT_TIMEOUT, "the web server answers", || cluster.serving_node().is_some());
    cluster.settle();
    // n4 has no document, so it runs nothing. Give it a copy of n3's data directory, but with its own addresses.
    let copy = lab.node("n4");
    let original = lab.node("n3");
    copy.stop_daemon();
    original.sh("tar -C /var/lib -cf /srv/shared/n3.tar hafen 2>/dev/null; true").ok();
    let boot = boot_id_in_status(&cluster, "n1", "n3");
    copy.sh("rm -rf /var/lib/hafen && tar -C /var/lib -xf /srv/shared/n3.tar && rm -f /var/lib/hafen/hafen.sock && \
         sed -i 's/10\\.77\\.0\\.13/10.77.0.14/g; s/10\\.78\\.0\\.13/10.78.0.14/g' /var/lib/hafen/*.json")
        .ok();
    let gap = cluster.longest_outage_during(|_| {
        copy.start_daemon();
        lab.wait_until(WAIT_TIMEOUT, "somebody notices", || {
            problems(&cluster, "n1").iter().any(|problem| problem.contains("two machines have the identity of n3"))
        });
        std::thread::sleep(Duration::from_secs(4));
    });
    eprintln!("with a copy of n3 about: gap {} ms\n{}", gap.as_millis(), cluster.hafen("n1", "status").stdout);
    eprintln!("the copy says:\n{}", copy.sh("hafen status 2>&1").stdout);
    assert_eq!(boot_id_in_status(&cluster, "n1", "n3"), boot, "the copy took the place of n3");
    assert_eq!(membership(&cluster, "n1", "n3").as_deref(), Some("Online"), "{}", cluster.events("n1"));
    let has_boot_ended =
        cluster.all_events("n1").iter().any(|event| event["kind"] == "Evidence" && event["node"] == "n3");
    assert!(!has_boot_ended, "{}", cluster.events("n1"));
    // Its daemon has exited already if n3 stored an entry after the copy was made.
    copy.off();
    lab.wait_until(WAIT_TIMEOUT, "it is over", || {
        !problems(&cluster, "n1").iter().any(|problem| problem.contains("two machines"))
    });
}

fn boot_id_in_status(cluster: &Cluster, seen_by: &str, node: &str) -> Option<String> {
    let status = cluster.status(seen_by)?;
    let node_view = status["nodes"].as_array()?.iter().find(|n| n["name"] == node)?.clone();
    node_view["boot"].as_str().map(str::to_owned)
}

const REPO: &str = "/var/lib/hafen/repo.git";

fn manifests_variant(number: u64) -> Manifests {
    let mut manifests = base_manifests();
    let extra_fields = format!("  operations: {{ monitor: {{ interval: {}s, timeout: 20s }} }}\n", number + 10);
    manifests.insert("dummies.yaml".into(), dummy("d0", "/run/d0", &extra_fields));
    manifests
}

/// The receiving node dies after the proposal is committed and before it answers. To get there, the log file of its
/// branch `main` is a pipe without a reader: the node hangs when it moves `main`, which it does between the commit and
/// the answer.
#[test]
fn a_receiver_that_dies_after_the_proposal_leaves_the_new_target_and_never_said_no() {
    let cluster = Cluster::with(3, &manifests_variant(0));
    cluster.settle();
    for (round, receiver) in ["n2", "n3", "n1"].into_iter().enumerate() {
        cluster.wait_for_common_target();
        let node = cluster.lab.node(receiver);
        let other_node = cluster.other_running_node(receiver);
        cluster.commit(node, &manifests_variant(round as u64 + 1));
        let pushed_commit = node.sh("git -C /root/manifests rev-parse HEAD").ok();
        node.sh(&format!(
            "set -e; git -C {REPO} config core.logAllRefUpdates always; mkdir -p {REPO}/logs/refs/heads; \
             rm -f {REPO}/logs/refs/heads/main; mkfifo {REPO}/logs/refs/heads/main"
        ))
        .ok();
        let push_output = std::thread::scope(|scope| {
            let push = scope.spawn(|| node.sh(&format!("cd /root/manifests && git push {REPO} main 2>&1")));
            cluster
                .lab
                .wait_until(WAIT_TIMEOUT, "the others follow it", || cluster.target(&other_node) == pushed_commit);
            std::thread::sleep(Duration::from_millis(200));
            assert!(!push.is_finished(), "it was answered");
            node.kill_daemon();
            push.join().expect("no panic")
        });
        eprintln!("killed after the proposal, the pusher sees:\n{}", push_output.stdout);
        assert!(!push_output.success(), "{push_output:#?}");
        assert!(push_output.stdout.contains("UNKNOWN"), "it was told `no`, or nothing: {push_output:#?}");
        node.sh(&format!("rm {REPO}/logs/refs/heads/main; git -C {REPO} config --unset core.logAllRefUpdates")).ok();
        node.start_daemon();
        assert_eq!(cluster.wait_for_common_target(), pushed_commit);
        let repeated_push = node.sh(&format!("cd /root/manifests && git push {REPO} main 2>&1"));
        assert!(repeated_push.success(), "a push of what is the target already: {repeated_push:#?}");
        assert_eq!(cluster.wait_for_common_target(), pushed_commit);
        let output = cluster.hafen(&other_node, &format!("status --revision {pushed_commit}"));
        assert_eq!(output.status, Some(0), "{output:#?}");
    }
    cluster.settle();
}

#[test]
fn a_full_disk_of_another_node_stops_no_push_and_is_made_up_for() {
    let cluster = Cluster::with(3, &manifests_variant(0));
    cluster.settle();
    cluster.wait_for_common_target();
    let full_node = cluster.lab.node("n3");
    full_node
        .sh(&format!(
            "set -e; cp -a {REPO} /tmp/repo; mount -t tmpfs -o size=1m repo {REPO}; cp -a /tmp/repo/. {REPO}/; \
         dd if=/dev/zero of={REPO}/filler bs=1k count=10000 2>/dev/null || true"
        ))
        .ok();
    let mut large_manifests = manifests_variant(1);
    let noise = cluster.lab.node("n2").sh("head -c 60000 /dev/urandom | base64 -w 100 | sed 's/^/# /'").ok();
    large_manifests.insert("noise.yaml".into(), noise);
    let started_at = Instant::now();
    cluster.push("n2", &large_manifests, "").ok();
    eprintln!("pushed in {} ms while the disk of n3 is full", started_at.elapsed().as_millis());
    let pushed_commit = cluster.lab.node("n2").sh("git -C /root/manifests rev-parse HEAD").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "all follow it, n3 without its objects", || {
        ["n1", "n2", "n3"].iter().all(|name| cluster.target(name) == pushed_commit)
    });
    assert_ne!(cluster.main_commit("n3"), pushed_commit, "its disk was not full");
    cluster.settle();
    full_node.sh(&format!("rm {REPO}/filler")).ok();
    assert_eq!(cluster.wait_for_common_target(), pushed_commit, "n3 got them when there was room");
}

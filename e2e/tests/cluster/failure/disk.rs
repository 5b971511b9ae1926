//! Tests problems with the daemon's disk: it is full, it is read-only, or it was restored from an old copy.

use hafen_harness::checks::{join_count, membership, running_node_except, was_fenced};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::Node;

const DATA_DIR: &str = "/var/lib/hafen";

/// Waits until another node lists this node as a voter. Before that, the node has acknowledged nothing that it could
/// lose.
fn wait_until_voter(cluster: &Cluster, queried_node: &str, name: &str) {
    cluster.lab.wait_until(WAIT_TIMEOUT, "it votes", || {
        let voters = cluster.status(queried_node).map(|status| status["voters"].to_string());
        voters.is_some_and(|voters| voters.contains(&format!("\"{name}\"")))
    });
}

/// Repeats `action` until the node's daemon ends, and returns its log.
fn repeat_until_daemon_ends(cluster: &Cluster, node: &Node<'_>, mut action: impl FnMut()) -> String {
    cluster.lab.wait_until(WAIT_TIMEOUT, "its daemon ends", || {
        action();
        node.daemon_pid().is_none()
    });
    node.logs()
}

#[test]
fn disk_that_is_full_or_read_only_stops_its_node_with_words_and_loses_nothing() {
    let cluster = Cluster::quickstart();
    let lab = &cluster.lab;
    let active_node = cluster.serving_node().expect("served");
    let victim = running_node_except(&cluster, &[&active_node]);
    let queried_node = running_node_except(&cluster, &[&victim]);
    let node = lab.node(&victim);
    wait_until_voter(&cluster, &queried_node, &victim);
    cluster.move_data_to_small_disk(&victim, 40);
    lab.wait_until(WAIT_TIMEOUT, "it says that there is little room", || {
        cluster.status(&victim).is_some_and(|status| status["problems"].to_string().contains("nearly full"))
    });

    node.sh(&format!("! cat /dev/zero >{DATA_DIR}/filler")).ok();
    for _ in 0..20 {
        cluster.hafen(&victim, "token").ok();
    }
    cluster.fill_disk_and_reserve(&victim);
    // The log file still has some free space inside. Fill it with entries of 60 KB.
    let long_reason = "\"$(head -c 60000 /dev/zero | tr '\\0' x)\"";
    let daemon_log = repeat_until_daemon_ends(&cluster, &node, || {
        cluster.hafen(&queried_node, &format!("drain {victim} --no-wait --force --reason {long_reason}"));
        cluster.hafen(&queried_node, &format!("undrain {victim}"));
    });
    assert!(daemon_log.contains("is full, so this node cannot write the cluster log"), "{daemon_log}");
    assert!(cluster.serving_node().is_some(), "the service runs on");
    assert!(!was_fenced(&cluster, &queried_node), "nothing depended on it");
    let output = node.sh("timeout 10 hafen agent");
    eprintln!("started on a full disk: exit {:?}\n{}", output.status, output.stderr);
    assert_ne!(output.status, Some(0));
    // The daemon may have joined before it ended because of the full disk, so count its joins.
    let join_count_before = join_count(&cluster, &queried_node, &victim);
    node.sh(&format!("rm {DATA_DIR}/filler")).ok();
    node.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "with room it is back", || {
        membership(&cluster, &queried_node, &victim).as_deref() == Some("Online")
            && join_count(&cluster, &queried_node, &victim) > join_count_before
    });

    node.stop_daemon();
    node.sh(&format!("mount -o remount,ro {DATA_DIR}")).ok();
    let output = cluster.hafen(&victim, "agent");
    assert!(output.status != Some(0) && output.stderr.contains("is not writable (read-only"), "{output:#?}");
    let join_count_before = join_count(&cluster, &queried_node, &victim);
    node.sh(&format!("mount -o remount,rw {DATA_DIR}")).ok();
    node.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "once it can be written it is back", || {
        join_count(&cluster, &queried_node, &victim) > join_count_before
    });
}

#[test]
fn disk_that_was_restored_from_a_copy_is_refused_with_what_to_do() {
    let cluster = Cluster::quickstart();
    let lab = &cluster.lab;
    let active_node = cluster.serving_node().expect("served");
    let victim = running_node_except(&cluster, &[&active_node]);
    let queried_node = running_node_except(&cluster, &[&victim]);
    let node = lab.node(&victim);
    wait_until_voter(&cluster, &queried_node, &victim);
    node.stop_daemon();
    node.sh(&format!("cp -a {DATA_DIR} /var/copy")).ok();
    node.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "it is back", || join_count(&cluster, &queried_node, &victim) >= 2);
    cluster.hafen(&queried_node, &format!("drain {victim}")).ok();
    cluster.hafen(&queried_node, &format!("undrain {victim}")).ok();
    // An old copy is only noticed if it lacks entries that the node had acknowledged. So wait until the node has the
    // newest one.
    let log_index_of = |name: &str| cluster.status(name).and_then(|status| status["index"].as_u64());
    let newest_index = log_index_of(&queried_node);
    assert!(newest_index.is_some());
    lab.wait_until(WAIT_TIMEOUT, "it has followed", || log_index_of(&victim) >= newest_index);
    node.stop_daemon();
    node.sh(&format!("set -e; rm -rf {DATA_DIR}; cp -a /var/copy {DATA_DIR}")).ok();
    let boot = node.boot_id();
    node.start_daemon();
    // After this start the others cannot know what the node still runs, so they fence it.
    lab.wait_until(WAIT_TIMEOUT, "it is fenced and up again", || {
        let current_boot = node.sh("cat /run/hafen-boot-id").stdout.trim().to_owned();
        node.is_up() && !current_boot.is_empty() && current_boot != boot
    });
    lab.wait_until(WAIT_TIMEOUT, "its daemon ends", || node.daemon_pid().is_none());
    let daemon_log = node.logs();
    assert!(daemon_log.contains("has lost entries"), "{daemon_log}");
    assert!(daemon_log.contains("join this node under a new name"), "{daemon_log}");
    let output = cluster.hafen(&victim, "agent");
    eprintln!("started again: exit {:?}\n{}", output.status, output.stderr);
    assert!(output.status != Some(0) && output.stderr.contains("has lost entries"), "{output:#?}");
    assert!(cluster.serving_node().is_some(), "the others go on");
}

//! Tests restarts of a daemon under difficult conditions: other units are busy, the disk is full, or the start fails.

use hafen_harness::checks::{join_count, membership, wait_for_command, was_fenced};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT, with_systemd};
use hafen_harness::manifests::{document, quickstart};
use hafen_harness::units::{install_hafen_units, write_file};

const DATA_DIR: &str = "/var/lib/hafen";

/// `slow` is starting until the file `/run/may-start` exists, and counts its starts.
const INSTALL_UNITS: &str = r#"cd /etc/systemd/system
printf '[Service]\nExecStart=/bin/sleep infinity\n' | tee quick.service >slow.service
echo 'ExecStartPre=/bin/sh -c "echo >>/run/slow-starts; until [ -e /run/may-start ]; do sleep 0.1; done"' >>slow.service
echo 'TimeoutStartSec=infinity' >>slow.service
systemctl daemon-reload"#;

#[test]
fn a_unit_that_is_starting_holds_up_only_its_own_service_after_a_restart() {
    let cluster = with_systemd(3, INSTALL_UNITS);
    let mut manifests = quickstart();
    let quick = document("Resource", "quick", "agent: \"systemd:quick\", nodes: [n1]");
    let slow_spec = "agent: \"systemd:slow\", nodes: [n1], operations: { start: { timeout: 1h } }";
    manifests.insert("web.yaml".into(), quick);
    manifests.insert("slow.yaml".into(), document("Resource", "slow", slow_spec));
    cluster.push("n2", &manifests, "").ok();
    wait_for_command(&cluster, "n1", "test -e /run/slow-starts && systemctl is-active quick");
    let node = cluster.lab.node("n1");
    let journal_entry = node.sh(&format!("grep -rl slow {DATA_DIR}/journal")).ok();

    cluster.restart_daemon_after("n1", "systemctl stop quick");
    wait_for_command(&cluster, "n1", "systemctl is-active quick");
    assert!(node.sh(&format!("test -e {journal_entry}")).success(), "the new daemon no longer waits for the start");

    node.sh("touch /run/may-start").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the slow unit runs", || cluster.node_running("n2", "slow").is_some());
    assert_eq!(node.sh("wc -l </run/slow-starts").ok().trim(), "1");
    assert!(!was_fenced(&cluster, "n2"), "{}", cluster.events("n2"));
}

#[test]
fn a_restart_waits_neither_for_libvirtd_nor_for_a_login_session() {
    let cluster = Cluster::with_systemd(1, install_hafen_units);
    let node = cluster.lab.node("n1");
    let libvirtd = "[Service]\nExecStart=/bin/sleep infinity\nExecStop=/bin/sleep infinity\nTimeoutStopSec=infinity";
    write_file(node, "/etc/systemd/system/libvirtd.service", libvirtd);
    node.sh("systemctl daemon-reload && systemctl start libvirtd").ok();
    let session = "systemd-run --scope --unit=session-7 -p TimeoutStopSec=infinity";
    node.sh(&format!("{session} sh -c 'trap \"\" TERM; sleep infinity >/dev/null 2>&1 &'")).ok();

    for unit in ["session-7.scope", "libvirtd.service"] {
        node.sh(&format!("systemctl stop --no-block {unit} && timeout 30 systemctl restart hafen")).ok();
        assert_eq!(node.sh(&format!("systemctl show -p ActiveState --value {unit}")).ok(), "deactivating");
    }
}

#[test]
fn a_daemon_restarts_on_a_full_disk_and_keeps_its_reserve() {
    let cluster = Cluster::new(3);
    cluster.move_data_to_small_disk("n2", 40);
    let node = cluster.lab.node("n2");
    for joins_before in [2, 3] {
        // The history of n2 loses events on the full disk, so n1 counts the joins.
        cluster.lab.wait_until(WAIT_TIMEOUT, "n1 knows the join", || join_count(&cluster, "n1", "n2") == joins_before);
        node.stop_daemon();
        node.sh(&format!("! cat /dev/zero >>{DATA_DIR}/filler")).ok();
        node.start_daemon();
    }
    cluster.lab.wait_until(WAIT_TIMEOUT, "the last daemon has joined", || join_count(&cluster, "n1", "n2") == 4);
    let size_mib = node.sh(&format!("du -m {DATA_DIR}/log.redb | cut -f1")).ok();
    assert!(size_mib.trim().parse::<u32>().expect("a number") >= 15, "the log has only {size_mib} MiB");
    assert_eq!(membership(&cluster, "n1", "n2").as_deref(), Some("Online"));
}

#[test]
fn a_daemon_that_fails_at_every_start_gets_its_node_fenced() {
    let cluster = Cluster::quickstart();
    let active_node = cluster.serving_node().expect("served");
    let node = cluster.lab.node(&active_node);
    node.sh(&format!("echo '[broken' >>{DATA_DIR}/repo.git/config")).ok();
    node.kill_daemon();
    // The loop ends with the power of the node.
    node.sh("setsid sh -c 'while :; do hafen agent; sleep 0.2; done' >>/var/log/hafen.log 2>&1 </dev/null &").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "another node serves", || {
        cluster.serving_node().is_some_and(|serving_node| serving_node != active_node)
    });
    assert!(was_fenced(&cluster, &cluster.other_running_node(&active_node)));
}

//! Ties that a shared disk breaks. The lab has no watchdogs, so the winner then fences with a PDU; `make watchdog-test`
//! has the watchdogs.

use super::fixture::{Pair, pair_manifests, wait_for_listen_time, without_power_on};
use hafen_harness::checks::{holds_vip, wait_for_command};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::lab::{Lab, PduMode};
use hafen_harness::loop_device::{DISK_PATH, LoopDevice};
use hafen_harness::manifests::edit;
use std::process::Command;
use std::time::Duration;

fn start_pair_with_disk() -> (Pair, LoopDevice) {
    let lab = Lab::new(2);
    let disk = LoopDevice::new(&lab, "disk.img");
    disk.attach(&lab, "n1");
    disk.attach(&lab, "n2");
    let mut manifests = without_power_on(pair_manifests(&format!("disk: {DISK_PATH}")));
    edit(&mut manifests, "cluster.yaml", "spec: { pair", "spec: { joinGrace: 12s, pair");
    let pair = Pair::start_in(lab, &manifests);
    wait_until_disk_is_trusted(&pair);
    (pair, disk)
}

fn wait_until_disk_is_trusted(pair: &Pair) {
    pair.wait_until_both_vote();
    for node in ["n1", "n2"] {
        wait_for_command(&pair.cluster, node, "! hafen status | grep -q 'shared disk'");
    }
    // A daemon that has just started needs two reads to see the beat of its peer change.
    std::thread::sleep(Duration::from_secs(1));
}

fn boot(pair: &Pair, disk: &LoopDevice, node: &str) {
    pair.lab().node(node).on();
    disk.attach(pair.lab(), node);
}

#[test]
fn the_serving_node_wins_the_disk_and_the_loser_waits_even_after_a_reboot() {
    let (pair, disk) = start_pair_with_disk();
    let (serving, standby) = pair.serving_and_standby();
    let report = pair.cluster.probe_during(|_| {
        pair.lab().isolate(standby);
        pair.wait_until_alone(serving);
    });
    assert!(report.is_undisturbed(), "{report}");
    pair.push_until_acknowledged(serving);
    pair.lab().node(standby).off();
    boot(&pair, &disk, standby);
    pair.wait_for_status_text(standby, &format!("{standby} waits for {serving}, which may have continued alone"));
    pair.lab().heal();
    wait_until_disk_is_trusted(&pair);

    pair.lab().node(serving).off();
    pair.wait_until_alone(standby);
    boot(&pair, &disk, serving);
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn a_node_whose_disk_is_lost_or_hangs_loses_the_tie() {
    let (pair, disk) = start_pair_with_disk();
    for fault in ["rm /dev/shared", "touch /run/shared-disk-hangs"] {
        wait_for_listen_time();
        let (serving, standby) = pair.serving_and_standby();
        pair.lab().node(serving).sh(fault).ok();
        pair.wait_for_status_text(serving, "cannot rely on the shared disk");
        pair.push_until_acknowledged(serving);
        pair.lab().isolate(serving);
        pair.wait_until_alone(standby);
        pair.lab().heal();
        boot(&pair, &disk, serving);
        wait_until_disk_is_trusted(&pair);
    }
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn without_disk_and_link_nothing_moves_and_a_loser_stops_its_services() {
    let (pair, disk) = start_pair_with_disk();
    let (serving, standby) = pair.serving_and_standby();
    pair.set_pdus(PduMode::Fails);
    for node in pair.lab().nodes() {
        node.sh("rm /dev/shared").ok();
    }
    pair.lab().isolate(serving);
    pair.wait_for_status_text(standby, "cannot use the shared disk");
    assert_eq!(pair.cluster.serving_node().as_deref(), Some(serving));

    // A new device file counts as another disk, so the nodes must see each other on it again.
    disk.attach(pair.lab(), standby);
    disk.attach(pair.lab(), serving);
    pair.wait_until_alone(serving);
    pair.set_pdus(PduMode::Works);
    pair.lab().heal();
    wait_until_disk_is_trusted(&pair);

    pair.set_pdus(PduMode::Fails);
    pair.lab().node(serving).sh("touch /run/shared-disk-hangs").ok();
    std::thread::sleep(Duration::from_secs(1));
    pair.lab().isolate(serving);
    pair.lab().wait_until(WAIT_TIMEOUT, "the standby wins", || pair.voters(standby) == [standby]);
    pair.lab().node(serving).sh("rm /run/shared-disk-hangs").ok();
    pair.lab().wait_until(WAIT_TIMEOUT, "the loser stops", || !holds_vip(&pair.cluster, serving));
    assert!(!holds_vip(&pair.cluster, standby), "a win is no evidence");
    pair.lab().heal();
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn a_replaced_disk_is_trusted_only_if_it_is_blank_and_the_same_on_both_nodes() {
    let (pair, _old_disk) = start_pair_with_disk();
    let disk = LoopDevice::new(pair.lab(), "new.img");
    disk.attach(pair.lab(), "n1");
    pair.wait_for_status_text("n1", "n2 does not write it");
    pair.wait_for_status_text("n2", "n1 does not write it");

    let used_disk = LoopDevice::new(pair.lab(), "used.img");
    assert!(Command::new("mkfs.ext2").args(["-q", &used_disk.path]).status().is_ok_and(|status| status.success()));
    let content = std::fs::read(pair.lab().shared().join("used.img")).expect("it was created above");
    used_disk.attach(pair.lab(), "n2");
    pair.wait_for_status_text("n2", "has data that this cluster did not write");

    disk.attach(pair.lab(), "n2");
    wait_until_disk_is_trusted(&pair);
    assert!(std::fs::read(pair.lab().shared().join("used.img")).is_ok_and(|bytes| bytes == content));
    pair.lab().node("n1").off();
    pair.wait_until_alone("n2");
    boot(&pair, &disk, "n1");
    pair.finish();
}

#[test]
#[ignore = "takes a minute; `make pair-test` runs it"]
fn either_node_starts_alone_after_the_join_grace() {
    let (pair, disk) = start_pair_with_disk();
    for (node, peer) in [("n1", "n2"), ("n2", "n1")] {
        pair.push_until_acknowledged(peer);
        std::thread::scope(|scope| {
            scope.spawn(|| pair.lab().node(node).off());
            pair.lab().node(peer).off();
        });
        boot(&pair, &disk, node);
        pair.wait_for_status_text(node, "`joinGrace` is not over");
        pair.wait_until_alone(node);
        boot(&pair, &disk, peer);
        wait_until_disk_is_trusted(&pair);
    }
    pair.finish();
}

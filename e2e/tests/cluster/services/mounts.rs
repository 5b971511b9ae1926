//! A file system moves only when the kernel has let go of its block device.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::Cluster;
use hafen_harness::loop_device::{DISK_PATH, LoopDevice};
use hafen_harness::manifests::{Manifests, base_manifests, document};

const IS_MOUNTED: &str = "mountpoint /srv/app/data";

fn manifests_with_disk_on(node: &str) -> Manifests {
    let disk = format!(
        "agent: \"ocf:heartbeat:Filesystem\", nodes: [{node}], operations: {{ stop: {{ timeout: 4s, onFail: Block }} }}, \
         params: {{ device: {DISK_PATH}, directory: /srv/app/data, fstype: ext4 }}"
    );
    let mut manifests = base_manifests();
    manifests.insert("disk.yaml".into(), document("Resource", "disk", &disk));
    manifests
}

/// The nodes share one kernel, so each gets a device of its own that stands for the shared one.
fn cluster_with_disks() -> (Cluster, [LoopDevice; 2]) {
    let cluster = Cluster::new(3);
    let devices = ["n1", "n2"].map(|node| {
        let device = LoopDevice::new(&cluster.lab, &format!("disk-of-{node}"));
        device.attach(&cluster.lab, node);
        cluster.lab.node(node).sh(&format!("mkfs.ext4 -q {DISK_PATH}")).ok();
        device
    });
    cluster.push_and_settle(&manifests_with_disk_on("n1"));
    wait_for_command(&cluster, "n1", IS_MOUNTED);
    (cluster, devices)
}

#[test]
fn a_stop_fails_and_names_the_container_that_keeps_the_file_system_mounted() {
    let (cluster, _devices) = cluster_with_disks();
    let n1 = cluster.lab.node("n1");
    n1.sh("setsid unshare --mount sh -c 'echo $$ >/run/holder; exec sleep 200' >/dev/null 2>&1 &").ok();
    wait_for_command(&cluster, "n1", "test -s /run/holder");
    let holder = n1.sh("cat /run/holder").ok();
    cluster.push("n3", &manifests_with_disk_on("n2"), "").ok();
    wait_for_command(&cluster, "n3", "hafen events | grep -q 'still in use'");
    assert_contains(&cluster.events("n3"), &format!("process {holder} (sleep) has it mounted at /srv/app/data"));
    assert!(!cluster.lab.node("n2").sh(IS_MOUNTED).success());
    n1.sh(&format!("kill {holder} && hafen cleanup disk")).ok();
    wait_for_command(&cluster, "n2", IS_MOUNTED);
}

#[test]
fn a_tool_that_has_the_device_for_a_moment_does_not_fail_a_stop() {
    let (cluster, _devices) = cluster_with_disks();
    let n1 = cluster.lab.node("n1");
    // The agent's next run without the mount is the probe that verifies the stop. It waits until the tool has the device.
    n1.sh(&format!(
        r#"sed -i '1a {IS_MOUNTED} -q || until test -e /run/held; do touch /run/probing; sleep 0.1; done' \
            /usr/lib/ocf/resource.d/heartbeat/Filesystem
        hafen stop disk --no-wait"#
    ))
    .ok();
    wait_for_command(&cluster, "n1", "test -e /run/probing");
    n1.sh(&format!(
        r#"python3 -c 'import os, time; os.open("{DISK_PATH}", os.O_EXCL); open("/run/held", "w"); time.sleep(2)'"#
    ))
    .ok();
    n1.sh("hafen wait --for synced --timeout 20s").ok();
    let events = cluster.events("n3");
    assert!(events.contains("disk stopped") && !events.contains("failed"), "{events}");
}

#[test]
fn a_running_check_keeps_no_file_system_mounted() {
    let (cluster, _devices) = cluster_with_disks();
    for (node, propagation, dir) in
        [("n1", "rprivate", "/etc"), ("n2", "rshared", "/etc"), ("n2", "rshared", "/srv/app")]
    {
        cluster.lab.node(node).sh(&format!("rm -f /run/checking /run/done; mount --make-{propagation} /")).ok();
        let mut manifests = manifests_with_disk_on(node);
        cluster.push_and_settle(&manifests);
        wait_for_command(&cluster, node, IS_MOUNTED);
        let files = format!(
            "nodes: [{node}], files: {{ {dir}/other.conf: {{ text: a }} }}, \
             check: [sh, -c, 'touch /run/checking; until test -e /run/done; do sleep 0.1; done']"
        );
        manifests.insert("other.yaml".into(), document("Files", "other", &files));
        std::thread::scope(|scope| {
            scope.spawn(|| cluster.push("n3", &manifests, "").ok());
            wait_for_command(&cluster, node, "test -e /run/checking");
            cluster.lab.node(node).sh("hafen stop disk --timeout 8s && touch /run/done && hafen start disk").ok();
        });
    }
    assert!(!cluster.events("n3").contains("still in use"));
}

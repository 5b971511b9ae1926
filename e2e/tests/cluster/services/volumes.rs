//! A volume on a shared device. `make storage-test` has the kinds of storage that need a kernel of their own.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::Cluster;
use hafen_harness::loop_device::{DISK_PATH, LoopDevice};
use hafen_harness::manifests::{Manifests, base_manifests, document};

const IS_MOUNTED: &str = "mountpoint /srv/app";

fn manifests(volumes: &str) -> Manifests {
    let service = format!("agent: 'ocf:heartbeat:Dummy', nodes: [n1, n2], volumes: {{ {volumes} }}");
    let mut manifests = base_manifests();
    manifests.insert("app.yaml".into(), document("Resource", "app", &service));
    manifests
}

fn with_volume(more_fields: &str) -> Manifests {
    manifests(&format!(
        "data: {{ path: /srv/app, device: {DISK_PATH}, options: 'noatime,unbindable', \
         operations: {{ monitor: {{ interval: 1s }} }}, {more_fields} }}"
    ))
}

#[track_caller]
fn assert_refused(cluster: &Cluster, manifests: &Manifests, reason: &str) {
    let output = cluster.push("n3", manifests, "");
    assert!(!output.success(), "{output:?}");
    assert_contains(&output.stdout, reason);
}

#[test]
fn a_volume_takes_the_files_of_its_service_to_another_node() {
    let cluster = Cluster::new(3);
    let device = LoopDevice::new(&cluster.lab, "disk");
    let [n1, n2] = ["n1", "n2"].map(|node| cluster.lab.node(node));
    cluster.push_and_settle(&manifests(""));
    cluster.hafen("n3", "move app --to n2").ok();
    assert_refused(&cluster, &with_volume(""), "there is no block device");
    for node in ["n1", "n2"] {
        device.attach(&cluster.lab, node);
        cluster.lab.node(node).sh(&format!("mkdir /srv/app && echo {node} >/srv/app/origin")).ok();
    }
    assert_refused(&cluster, &with_volume(""), "write `initial: { copyFrom: n2 }`");
    assert_refused(&cluster, &with_volume("initial: { copyFrom: n1 }"), "its service runs on n2");
    n2.sh("hafen stop app && hafen cleanup app").ok();
    assert_refused(&cluster, &with_volume(""), "write `initial: { copyFrom: n2 }`");
    assert_refused(&cluster, &with_volume("initial: { copyFrom: n1 }"), "its service last ran on n2");
    n2.sh("hafen start app && hafen move app --to n2").ok();

    cluster.push("n3", &with_volume("initial: { copyFrom: n2 }"), "").ok();
    wait_for_command(&cluster, "n3", "hafen status | grep 'hafen disk format app-data'");
    n2.sh(&format!("mkswap {DISK_PATH} && ! hafen disk format app-data && wipefs --all {DISK_PATH} | grep swap")).ok();
    n2.sh("hafen disk format app-data && hafen wait --for synced && ! hafen disk format app-data").ok();

    a_link_of_another_user_is_not_followed(&cluster);
    n2.sh("cd /srv/app && setsid sh -c 'trap \"\" TERM; sleep 200' >/dev/null 2>&1 &").ok();
    cluster.hafen("n3", "move app --to n1").ok();
    let start_count = cluster.events("n3").matches("app started").count();
    cluster.push_and_settle(&with_volume("owner: nobody"));
    assert_eq!(cluster.events("n3").matches("app started").count(), start_count);
    assert_eq!(n1.sh("echo $(ls -A /srv/app; cat /srv/app/origin; stat -c %U /srv/app)").ok(), "origin n2 nobody");
    n1.sh("grep ' /srv/app .*noatime unbindable ' /proc/self/mountinfo").ok();
    assert_eq!(n2.sh(&format!("! {IS_MOUNTED} -q && cat /srv/app/origin")).ok(), "n2");
    assert_refused(&cluster, &manifests(""), "run `hafen stop app` first");

    a_full_disk_is_only_a_warning(&cluster);
    n1.sh("mount -o remount,abort /srv/app; true").ok();
    wait_for_command(&cluster, "n3", "hafen events | grep 'rejects writes'");
    wait_for_command(&cluster, "n1", &format!("{IS_MOUNTED} && hafen wait --for synced && touch /srv/app/new"));

    n1.sh(&format!("hafen stop app-data && mkfs.ext4 -qF {DISK_PATH} && hafen start app-data --no-wait")).ok();
    wait_for_command(&cluster, "n3", "hafen status | grep 'hafen disk adopt app-data'");
    n1.sh("hafen disk adopt app-data && hafen wait --for synced").ok();
    assert!(!cluster.events("n3").contains("still in use"));
}

/// The volume is on n2 before and after this.
fn a_link_of_another_user_is_not_followed(cluster: &Cluster) {
    let n1 = cluster.lab.node("n1");
    n1.sh("mkdir /run/only-root && chown nobody /srv && mv /srv/app /srv/kept && ln -s /run/only-root /srv/app").ok();
    cluster.hafen("n3", "move app --to n1 --no-wait").ok();
    wait_for_command(cluster, "n3", "hafen events | grep '`app` is a symbolic link in a directory that other users'");
    assert_eq!(n1.sh("grep only-root /proc/mounts; ls -A /run/only-root").ok(), "");
    n1.sh("rm /srv/app && mv /srv/kept /srv/app && chown root /srv").ok();
    cluster.lab.node("n2").sh("hafen move app --to n2 && hafen cleanup app-data && hafen wait --for synced").ok();
}

fn a_full_disk_is_only_a_warning(cluster: &Cluster) {
    let n1 = cluster.lab.node("n1");
    n1.sh("! cp /dev/zero /srv/app/large").ok();
    wait_for_command(cluster, "n3", "hafen status | grep 'app-data is 100 % full'");
    assert!(!cluster.events("n3").contains("rejects writes"));
    n1.sh("rm /srv/app/large").ok();
}

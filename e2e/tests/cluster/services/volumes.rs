//! A volume on a shared device. `make storage-test` has the kinds of storage that need a kernel of their own.

use hafen_harness::checks::{assert_contains, wait_for_command, was_fenced};
use hafen_harness::cluster::{Cluster, with_systemd};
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
    assert_refused(&cluster, &manifests(""), "hafen disk switch app /srv/app --from disk:app-data --to local");
    a_stop_ends_every_user(&cluster);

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

/// The volume is on n1 before and after this.
fn a_stop_ends_every_user(cluster: &Cluster) {
    let n1 = cluster.lab.node("n1");
    let socket =
        "import os, socket, time; s = socket.socket(socket.AF_UNIX); s.bind('s'); os.chdir('/'); time.sleep(200)";
    let users = [
        format!("python3 -c \"{socket}\""),
        format!("unshare --net python3 -c \"{}\"", socket.replace("'s'", "'t'")),
        "unshare --mount env --chdir=/ sleep 200".to_owned(),
        "unshare --mount sh -c 'mkdir /tmp/r; cp -a /lib /lib64 /tmp/r; mkdir /tmp/r/usr; mount --bind /usr /tmp/r/usr; exec chroot /tmp/r /usr/bin/sleep 200'".to_owned(),
    ];
    for user in users {
        n1.sh(&format!("cd /srv/app && setsid {user} >/dev/null 2>&1 &")).ok();
    }
    wait_for_command(cluster, "n1", "rm /srv/app/s && touch /tmp/s; rm /srv/app/t && touch /tmp/t; ls /tmp/s /tmp/t");
    n1.sh("hafen move app --to n2 && hafen move app --to n1").ok();
    assert!(!was_fenced(cluster, "n3"));
}

fn a_full_disk_is_only_a_warning(cluster: &Cluster) {
    let n1 = cluster.lab.node("n1");
    n1.sh("! cp /dev/zero /srv/app/large").ok();
    wait_for_command(cluster, "n3", "hafen status | grep 'app-data is 100 % full'");
    assert!(!cluster.events("n3").contains("rejects writes"));
    n1.sh("rm /srv/app/large").ok();
}

/// Like a database, the service opens its file once.
const INSTALL_UNIT: &str = r"printf '[Service]\nExecStart=sh -c \x27exec sleep 999 >>/srv/app/rows\x27\n' >/etc/systemd/system/app.service
    mkdir /srv/app && systemctl daemon-reload";
const WRITES_TO_VOLUME: &str =
    "mountpoint /srv/app && test /proc/$(systemctl show -P MainPID app)/fd/1 -ef /srv/app/rows";

fn unit_with(volumes: &str) -> Manifests {
    let service = format!(
        "agent: 'systemd:app', nodes: [n1, n2], operations: {{ monitor: {{ interval: 1s }} }}, volumes: {{ {volumes} }}"
    );
    let mut manifests = base_manifests();
    manifests.insert("app.yaml".into(), document("Resource", "app", &service));
    manifests
}

#[test]
fn a_service_runs_only_on_its_mounted_volume() {
    let cluster = with_systemd(3, INSTALL_UNIT);
    let device = LoopDevice::new(&cluster.lab, "disk");
    let [n1, n2] = ["n1", "n2"].map(|node| cluster.lab.node(node));
    for node in ["n1", "n2"] {
        device.attach(&cluster.lab, node);
    }
    n1.sh(&format!("mkfs.ext4 -q {DISK_PATH}")).ok();
    cluster.push_and_settle(&unit_with(&format!("data: {{ path: /srv/app, device: {DISK_PATH} }}")));
    n1.sh("hafen move app --to n1").ok();

    // systemd skips a start on the standby.
    n2.sh("systemctl start app && ! systemctl is-active app && test ! -e /srv/app/rows").ok();

    // Another program that writes there fails the move.
    let writer = n2.sh("setsid sleep 999 >/srv/app/other 2>/dev/null & echo $!").ok();
    assert_contains(&n1.sh("! hafen move app --to n2 2>&1").ok(), "(sleep) writes below /srv/app");
    n2.sh(&format!("kill {writer} && hafen cleanup app-data")).ok();

    // A unit that runs there all the same is stopped before the mount.
    n2.sh("mount --bind /srv/app /srv/app && systemctl start app").ok();
    wait_for_command(&cluster, "n2", "test -e /srv/app/rows");
    n2.sh(&format!("umount --lazy /srv/app && hafen move app --to n2 && {WRITES_TO_VOLUME}")).ok();

    // A start waits until a volume that somebody has unmounted is back, with or without a maintenance.
    for (before, after) in
        [("true", "true"), ("hafen maintenance on --resource app-data", "hafen maintenance off --resource app-data")]
    {
        n2.sh(&format!("hafen stop app && {before} && umount /srv/app && {after} && hafen start app --no-wait")).ok();
        wait_for_command(&cluster, "n2", &format!("hafen wait --for synced && {WRITES_TO_VOLUME}"));
    }

    // The monitor notices a volume that was mounted over the service.
    n2.sh("hafen maintenance on && systemctl stop app && umount /srv/app").ok();
    n2.sh("cd /etc/systemd/system && mv app.service.d aside && systemctl daemon-reload && systemctl start app").ok();
    wait_for_command(&cluster, "n2", "test /proc/$(systemctl show -P MainPID app)/fd/1 -ef /srv/app/rows");
    n2.sh(&format!(
        "cd /etc/systemd/system && mv aside app.service.d && systemctl daemon-reload && mount {DISK_PATH} /srv/app"
    ))
    .ok();
    n2.sh("hafen maintenance off").ok();
    wait_for_command(&cluster, "n2", &format!("hafen wait --for synced && {WRITES_TO_VOLUME}"));

    // The condition leaves with the volume, and the refusal's command works as printed.
    let refusal = cluster.push("n3", &unit_with(""), "").stdout;
    n2.sh(refusal.split('`').find(|part| part.starts_with("hafen stop")).expect(&refusal)).ok();
    cluster.push("n3", &unit_with(""), "").ok();
    n2.sh("hafen start app && ! grep ' /srv/app ' /proc/mounts").ok();
    wait_for_command(&cluster, "n1", "test ! -e /etc/systemd/system/app.service.d");
    assert!(!was_fenced(&cluster, "n3"));
}

#[test]
fn no_detour_hides_the_files_of_a_service() {
    let cluster = Cluster::new(3);
    let device = LoopDevice::new(&cluster.lab, "disk");
    let n2 = cluster.lab.node("n2");
    for node in ["n1", "n2"] {
        device.attach(&cluster.lab, node);
    }
    cluster.push_and_settle(&manifests(""));
    n2.sh("hafen move app --to n2 && mkdir /srv/app && touch /srv/app/row").ok();

    // The service returns to its files when a volume that has never started is undone.
    cluster.push("n3", &with_volume("initial: { copyFrom: n2 }"), "").ok();
    wait_for_command(&cluster, "n3", "hafen status | grep 'hafen disk format app-data'");
    cluster.push("n3", &manifests(""), "").ok();
    cluster.settle();
    assert_eq!(cluster.node_running("n3", "app").as_deref(), Some("n2"));

    // A service that is to stay stopped is not checked, so the commit that starts it is.
    let with_share = manifests("data: { path: /srv/app, source: 'nas:/app', type: tmpfs }");
    let mut stopped = with_share.clone();
    stopped.insert("app.yaml".into(), with_share["app.yaml"].replace("nodes:", "targetRole: Stopped, nodes:"));
    cluster.push("n3", &stopped, "-o allow-removals").ok();
    assert_refused(&cluster, &with_share, "has files that the volume would hide");
}

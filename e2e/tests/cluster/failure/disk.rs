//! Tests problems with the daemon's disk: it is full, it is read-only, or it was restored from an old copy.

use hafen_harness::checks::{joins, membership, neither, was_fenced};
use hafen_harness::cluster::{Cluster, SOON};
use hafen_harness::lab::Node;

const DATA: &str = "/var/lib/hafen";

/// Moves a node's data directory to a small file system of its own. It lasts until the next power cut.
fn own_disk(node: &Node<'_>) {
    node.stop_daemon();
    node.sh(&format!(
        "set -e; cp -a {DATA} /tmp/kept; mount -t tmpfs -o size=40m,mode=711 small {DATA}; cp -a /tmp/kept/. {DATA}/"
    ))
    .ok();
    node.start_daemon();
}

/// Waits until another node lists this node as a voter. Before that, the node has acknowledged nothing that it could
/// lose.
fn votes(cluster: &Cluster, asked: &str, name: &str) {
    cluster.lab.wait_until(SOON, "it votes", || {
        let voters = cluster.status(asked).map(|status| status["voters"].to_string());
        voters.is_some_and(|voters| voters.contains(&format!("\"{name}\"")))
    });
}

/// Repeats `act` until the node's daemon ends, and returns its log.
fn last_words(cluster: &Cluster, node: &Node<'_>, mut act: impl FnMut()) -> String {
    cluster.lab.wait_until(SOON, "its daemon ends", || {
        act();
        node.daemon_pid().is_none()
    });
    node.logs()
}

#[test]
fn disk_that_is_full_or_read_only_stops_its_node_with_words_and_loses_nothing() {
    let cluster = Cluster::quickstart();
    let lab = &cluster.lab;
    let active = cluster.served_by().expect("served");
    let name = neither(&cluster, &[&active]);
    let asked = neither(&cluster, &[&name]);
    let node = lab.node(&name);
    votes(&cluster, &asked, &name);
    own_disk(&node);
    lab.wait_until(SOON, "it is back", || joins(&cluster, &asked, &name) >= 2);
    lab.wait_until(SOON, "it says that there is little room", || {
        cluster.status(&name).is_some_and(|status| status["problems"].to_string().contains("nearly full"))
    });

    node.sh(&format!("dd if=/dev/zero of={DATA}/fill bs=64k; true"));
    // The log file still has some free space inside. Fill it with entries of 60 KB.
    let long = "\"$(head -c 60000 /dev/zero | tr '\\0' x)\"";
    let said = last_words(&cluster, &node, || {
        cluster.hafen(&asked, &format!("drain {name} --no-wait --force --reason {long}"));
        cluster.hafen(&asked, &format!("undrain {name}"));
    });
    assert!(said.contains("is full: this node acknowledges nothing any more"), "{said}");
    assert!(cluster.served_by().is_some(), "the service runs on");
    assert!(!was_fenced(&cluster, &asked), "nothing depended on it");
    let told = node.sh("timeout 10 hafen agent");
    eprintln!("started on a full disk: exit {:?}\n{}", told.status, told.stderr);
    assert_ne!(told.status, Some(0));
    // The daemon may have joined before it ended because of the full disk, so count its joins.
    let before = joins(&cluster, &asked, &name);
    node.sh(&format!("rm {DATA}/fill")).ok();
    node.start_daemon();
    lab.wait_until(SOON, "with room it is back", || {
        membership(&cluster, &asked, &name).as_deref() == Some("Online") && joins(&cluster, &asked, &name) > before
    });

    node.stop_daemon();
    node.sh(&format!("mount -o remount,ro {DATA}")).ok();
    let told = cluster.hafen(&name, "agent");
    assert!(told.status != Some(0) && told.stderr.contains("cannot be written (read-only"), "{told:#?}");
    let before = joins(&cluster, &asked, &name);
    node.sh(&format!("mount -o remount,rw {DATA}")).ok();
    node.start_daemon();
    lab.wait_until(SOON, "once it can be written it is back", || joins(&cluster, &asked, &name) > before);
}

#[test]
fn disk_that_was_restored_from_a_copy_is_refused_with_what_to_do() {
    let cluster = Cluster::quickstart();
    let lab = &cluster.lab;
    let active = cluster.served_by().expect("served");
    let name = neither(&cluster, &[&active]);
    let asked = neither(&cluster, &[&name]);
    let node = lab.node(&name);
    votes(&cluster, &asked, &name);
    node.stop_daemon();
    node.sh(&format!("cp -a {DATA} /var/copy")).ok();
    node.start_daemon();
    lab.wait_until(SOON, "it is back", || joins(&cluster, &asked, &name) >= 2);
    cluster.hafen(&asked, &format!("drain {name}")).ok();
    cluster.hafen(&asked, &format!("undrain {name}")).ok();
    // An old copy is only noticed if it lacks entries that the node had acknowledged. So wait until the node has the
    // newest one.
    let index = |of: &str| cluster.status(of).and_then(|status| status["index"].as_u64());
    let newest = index(&asked);
    assert!(newest.is_some());
    lab.wait_until(SOON, "it has followed", || index(&name) >= newest);
    node.stop_daemon();
    node.sh(&format!("set -e; rm -rf {DATA}; cp -a /var/copy {DATA}")).ok();
    let boot = node.boot_id();
    node.start_daemon();
    // After this start the others cannot know what the node still runs, so they fence it.
    lab.wait_until(SOON, "it is fenced and up again", || {
        let now = node.sh("cat /run/hafen-boot-id").stdout.trim().to_owned();
        node.is_up() && !now.is_empty() && now != boot
    });
    lab.wait_until(SOON, "its daemon ends", || node.daemon_pid().is_none());
    let said = node.logs();
    assert!(said.contains("has gone back in time"), "{said}");
    assert!(said.contains("join this node under a new name"), "{said}");
    let told = cluster.hafen(&name, "agent");
    eprintln!("started again: exit {:?}\n{}", told.status, told.stderr);
    assert!(told.status != Some(0) && told.stderr.contains("gone back in time"), "{told:#?}");
    assert!(cluster.served_by().is_some(), "the others go on");
}

//! The scripts of the rpm, run by Debian's `rpm`.

use hafen_harness::checks::{assert_contains, wait_for_membership, was_fenced};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::Lab;
use hafen_harness::manifests::quickstart;
use hafen_harness::paths::{hafen_binary, repository_path};
use hafen_harness::units::use_installed_hafen_units;
use std::process::Command;

/// Builds `/srv/shared/hafen-1.SUFFIX.rpm`. rpm sorts the releases by their suffix.
fn build_package(lab: &Lab, suffix: &str) {
    let options = format!(
        "--define 'dist .{suffix}' --define '_binary_payload w.ufdio' --define '_rpmfilename hafen-1.{suffix}.rpm'"
    );
    let output = Command::new("make")
        .current_dir(repository_path(""))
        .arg("rpm")
        .arg(format!("BIN={}", hafen_binary().expect("it was built").display()))
        .arg(format!("RPM_OPTIONS={options}"))
        .output()
        .expect("make runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let name = format!("hafen-1.{suffix}.rpm");
    std::fs::copy(repository_path("target/rpm").join(&name), lab.shared().join(&name)).unwrap();
}

fn install_package(lab: &Lab) {
    build_package(lab, "a");
    build_package(lab, "b");
    for node in lab.nodes() {
        node.sh("rpm --install --nodeps /srv/shared/hafen-1.a.rpm").ok();
        assert!(!node.sh("systemctl is-active hafen").success(), "the package has started the daemon");
        node.sh("getent group hafen").ok();
        use_installed_hafen_units(node);
    }
}

#[test]
#[ignore = "needs rpm: make distro-test"]
fn an_upgrade_restarts_nothing_and_a_removal_moves_the_services_away() {
    let cluster = Cluster::with_systemd(3, install_package);
    cluster.push_and_settle(&quickstart());
    let name = cluster.serving_node().expect("the web server answers");
    let (active, other) = (cluster.lab.node(&name), cluster.other_running_node(&name));

    let daemon_pid = active.sh("systemctl show -P MainPID hafen").ok();
    let output = active.sh("rpm --upgrade --nodeps /srv/shared/hafen-1.b.rpm").ok();
    assert_contains(&output, "run `hafen upgrade`");
    assert_eq!(active.sh("systemctl show -P MainPID hafen").ok(), daemon_pid);
    assert_eq!(cluster.serving_node(), Some(name.clone()));

    active.sh_for("rpm --erase hafen", WAIT_TIMEOUT).ok();
    wait_for_membership(&cluster, &other, &name, "Left");
    let is_served_elsewhere = || cluster.serving_node().is_some_and(|serving| serving != name);
    cluster.lab.wait_until(WAIT_TIMEOUT, "another node serves", is_served_elsewhere);
    assert!(!was_fenced(&cluster, &other), "{}", cluster.events(&other));
    active.sh("test ! -e /usr/bin/hafen && test -n \"$(ls /var/lib/hafen)\"").ok();
}

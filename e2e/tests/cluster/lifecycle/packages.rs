//! A package upgrade replaces a library under a running service, and Debian's needrestart runs after it.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::{Cluster, deploy};
use hafen_harness::manifests::document;
use hafen_harness::units::{install_hafen_units, write_file};

#[test]
fn needrestart_leaves_the_cluster_alone_and_the_status_names_the_service() {
    let cluster = Cluster::with_systemd(1, install_hafen_units);
    let n1 = cluster.lab.node("n1");
    write_file(n1, "/etc/needrestart/conf.d/hafen.conf", include_str!("../../../../dist/needrestart.conf"));
    // As with Debian's PostgreSQL, the process belongs to a part of the unit that the manifest names.
    for (unit, text) in [
        ("managed", "[Unit]\nWants=part.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true"),
        ("part", "[Unit]\nPartOf=managed.service\n[Service]\nExecStart=/usr/bin/nap infinity"),
        ("other", "[Service]\nExecStart=/usr/bin/nap infinity"),
    ] {
        write_file(n1, &format!("/etc/systemd/system/{unit}.service"), text);
    }
    n1.sh("cp /bin/sleep /usr/bin/nap && systemctl daemon-reload && systemctl start other").ok();
    let documents = [
        document("Cluster", "lab", "fencing: { enabled: false }"),
        document("Node", "n1", &format!("addresses: [{}]", n1.addresses())),
        document("Resource", "managed", "agent: 'systemd:managed.service'"),
    ];
    deploy(&cluster, "n1", &[("all.yaml".to_owned(), documents.concat())].into());

    let main_pids = || ["hafen", "part", "other"].map(|unit| n1.sh(&format!("systemctl show -P MainPID {unit}")).ok());
    let pids_before = main_pids();
    n1.sh("cp /bin/sleep /usr/bin/nap.new && mv /usr/bin/nap.new /usr/bin/nap").ok();
    let copy = cluster.lab.dir().join("new-hafen");
    std::fs::copy(hafen_harness::paths::hafen_binary().expect("it was built"), &copy).unwrap();
    n1.install(&copy);
    let output = n1.sh("needrestart -l -r a 2>&1").ok();
    let pids = main_pids();
    assert!(pids[..2] == pids_before[..2] && pids[2] != pids_before[2], "{output}");

    wait_for_command(&cluster, "n1", "hafen status | grep -q 'still runs the previous /usr/bin/nap'");
    assert_contains(&cluster.hafen("n1", "status").stdout, "run `hafen restart managed`");
    cluster.hafen("n1", "restart managed").ok();
    assert!(!cluster.hafen("n1", "status").stdout.contains("still runs"));
}

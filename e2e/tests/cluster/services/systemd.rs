//! Tests nodes with a real systemd: units as resources, and hafen itself as a unit.

use std::time::Instant;

use hafen_harness::checks::{join_count, membership, was_fenced};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::Lab;
use hafen_harness::manifests::{Manifests, quickstart};
use hafen_harness::units::{install_hafen_units, write_file};

const SLEEPING_UNIT: &str = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n";
const FAILING_UNIT: &str = "[Service]\nType=oneshot\nExecStart=/bin/false\n";

fn install_units(lab: &Lab) {
    install_hafen_units(lab);
    for node in lab.nodes() {
        write_file(node, "/etc/systemd/system/nap.service", SLEEPING_UNIT);
        write_file(node, "/etc/systemd/system/broken.service", FAILING_UNIT);
        node.sh("systemctl daemon-reload").ok();
    }
}

fn unit(name: &str) -> String {
    format!(
        "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: {name} }}\nspec:\n  agent: systemd:{name}.service\n"
    )
}

fn manifests() -> Manifests {
    let mut files = quickstart();
    files.remove("web.yaml");
    // With this interval, only systemd can reveal in time that the unit has died.
    files.insert("nap.yaml".into(), unit("nap") + "  operations: { monitor: { interval: 1h } }\n");
    files
}

fn main_pid(cluster: &Cluster, node: &str, unit: &str) -> u32 {
    let pid = cluster.lab.node(node).sh(&format!("systemctl show -p MainPID --value {unit}")).stdout;
    pid.trim().parse().unwrap_or_default()
}

#[test]
fn units_are_resources_and_hafen_is_a_unit() {
    let cluster = Cluster::with_systemd(3, install_units);
    let lab = &cluster.lab;
    // Enable the unit at boot on n1, which the cluster would choose first. The cluster must avoid n1 then, because
    // systemd would start the unit there by itself.
    lab.node("n1").sh("systemctl enable nap").ok();
    cluster.push("n2", &manifests(), "").ok();
    lab.wait_until(WAIT_TIMEOUT, "the unit runs", || cluster.node_running("n2", "nap").is_some());
    cluster.settle();
    let host_node = cluster.node_running("n2", "nap").expect("it runs");
    assert_ne!(host_node, "n1", "it is enabled at boot there");
    let why_output = lab.node("n2").sh("hafen why nap").stdout;
    assert!(why_output.contains("enabled at boot"), "it is not told why n1 is no place for it: {why_output}");
    for node in lab.nodes() {
        assert_eq!(main_pid(&cluster, node.name(), "nap") != 0, node.name() == host_node);
    }

    // systemd reports the end of the unit's process.
    let pid = main_pid(&cluster, &host_node, "nap");
    let started_at = Instant::now();
    lab.node(&host_node).sh(&format!("kill -9 {pid}")).ok();
    lab.wait_until(WAIT_TIMEOUT, "it runs again", || {
        let current = main_pid(&cluster, &host_node, "nap");
        current != 0 && current != pid
    });
    eprintln!("unit killed: runs again after {} ms", started_at.elapsed().as_millis());
    cluster.settle();

    // A restart of the daemon does not touch the unit.
    let pid = main_pid(&cluster, &host_node, "nap");
    let other_node = cluster.other_running_node(&host_node);
    let started_at = Instant::now();
    lab.node(&host_node).sh("systemctl restart hafen").ok();
    lab.wait_until(WAIT_TIMEOUT, "the new daemon has joined", || join_count(&cluster, &other_node, &host_node) >= 2);
    eprintln!("systemctl restart hafen: joined after {} ms", started_at.elapsed().as_millis());
    cluster.settle();
    assert_eq!(main_pid(&cluster, &host_node, "nap"), pid, "the unit was touched");
    assert!(!was_fenced(&cluster, &other_node), "{}", cluster.events(&other_node));

    // A unit that fails shows its error, and does not affect other resources.
    let mut manifests_with_failing_unit = manifests();
    manifests_with_failing_unit.insert("broken.yaml".into(), unit("broken"));
    cluster.push("n2", &manifests_with_failing_unit, "").ok();
    let last_failure = || {
        let status = cluster.status(&other_node)?;
        let resource = status["resources"].as_array()?.iter().find(|r| r["instance"] == "broken")?.clone();
        resource["lastFailure"].as_str().map(str::to_owned)
    };
    lab.wait_until(WAIT_TIMEOUT, "the failure is shown", || {
        last_failure().is_some_and(|why_output| why_output.contains("broken.service"))
    });
    cluster.push("n2", &manifests(), "").ok();
    assert_eq!(main_pid(&cluster, &host_node, "nap"), pid);
    cluster.settle();

    // In maintenance, a stop of the daemon leaves the unit running.
    cluster.hafen(&other_node, "maintenance on --reason test").ok();
    lab.node(&host_node).sh("systemctl stop hafen && systemctl start hafen").ok();
    cluster.hafen(&other_node, "maintenance off").ok();
    cluster.settle();
    assert_eq!(main_pid(&cluster, &host_node, "nap"), pid);

    // Otherwise it moves the unit away, and the node leaves.
    lab.node(&host_node).sh("systemctl stop hafen").ok();
    assert_eq!(main_pid(&cluster, &host_node, "nap"), 0);
    lab.wait_until(WAIT_TIMEOUT, "it has left", || {
        membership(&cluster, &other_node, &host_node).as_deref() == Some("Left")
    });
    lab.node(&host_node).sh("systemctl start hafen").ok();
    lab.wait_until(WAIT_TIMEOUT, "it is back", || cluster.online_nodes(&other_node).len() == 3);
    cluster.settle();
    cluster.hafen(&other_node, &format!("move nap --to {host_node} --reason test")).ok();

    // A shutdown of the host drains the node first. The node is then Left, and is not fenced.
    let node = lab.node(&host_node);
    let started_at = Instant::now();
    node.sh("systemctl poweroff --no-block");
    lab.wait_until(WAIT_TIMEOUT, "the host is down", || !node.is_on());
    eprintln!("systemctl poweroff: off after {} ms", started_at.elapsed().as_millis());
    assert_eq!(
        membership(&cluster, &other_node, &host_node).as_deref(),
        Some("Left"),
        "{}",
        cluster.events(&other_node)
    );
    lab.wait_until(WAIT_TIMEOUT, "the unit runs elsewhere", || {
        cluster
            .node_running(&other_node, "nap")
            .is_some_and(|current| current != host_node && main_pid(&cluster, &current, "nap") != 0)
    });
    assert!(!was_fenced(&cluster, &other_node), "{}", cluster.events(&other_node));
    node.off();
    node.on();
    lab.wait_until(WAIT_TIMEOUT, "it is back", || {
        membership(&cluster, &other_node, &host_node).as_deref() == Some("Online")
    });
    cluster.settle();
}

/// An agent that starts its service as `runuser -` does with logind: in a session, without its environment.
const LOGIN_SESSION_AGENT: &str = r#"#!/bin/sh
runs() { kill -0 "$(cat /run/login.pid)"; }
case $1 in
meta-data) echo '<resource-agent name="login"><parameters/><actions/></resource-agent>' ;;
start)
    rm -f /run/login.pid
    systemd-run --scope --slice=user-0.slice --unit=session-c$$ env -i /bin/sh -c 'sleep infinity & echo $! >/run/login.pid' ;;
stop)
    runs || exit 0
    hostname >>/srv/shared/stopped
    while kill "$(cat /run/login.pid)"; do sleep 0.1; done ;;
monitor) runs || exit 7 ;;
esac"#;

#[test]
fn a_slow_unit_and_a_service_in_a_login_session_are_watched_and_stopped_in_order() {
    let cluster = Cluster::with_systemd(3, install_units);
    let lab = &cluster.lab;
    for node in lab.nodes() {
        write_file(node, "/usr/lib/ocf/resource.d/test/login", LOGIN_SESSION_AGENT);
        write_file(
            node,
            "/etc/systemd/system/nap.service.d/override.conf",
            "[Service]\nRestart=always\nExecStop=/bin/sleep 22",
        );
        node.sh("chmod +x /usr/lib/ocf/resource.d/test/login && systemctl daemon-reload").ok();
    }
    let mut files = manifests();
    let login_manifests = "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: login }\n\
                 spec: { agent: \"ocf:test:login\", operations: { monitor: { interval: 1h } } }\n---\n\
                 apiVersion: hafen/v1alpha1\nkind: Group\nmetadata: { name: both }\nspec: { members: [nap, login] }\n";
    files.insert("login.yaml".into(), login_manifests.into());
    cluster.push("n2", &files, "").ok();
    lab.wait_until(WAIT_TIMEOUT, "both run", || cluster.node_running("n2", "login").is_some());
    cluster.settle();
    let host_node = cluster.node_running("n2", "login").expect("it runs");
    let node = lab.node(&host_node);
    let other_node = cluster.other_running_node(&host_node);
    assert_eq!(node.sh("systemctl show -p Restart --value nap").ok(), "no");

    let pid = node.sh("cat /run/login.pid").ok();
    assert!(node.sh(&format!("cat /proc/{pid}/cgroup")).ok().contains("/session-c"));
    assert_eq!(node.sh(&format!("cat /proc/{pid}/oom_score_adj")).ok(), "0");
    node.sh(&format!("kill -9 {pid}")).ok();
    lab.wait_until(WAIT_TIMEOUT, "it runs again before its monitor", || {
        node.sh(&format!("grep -vx {pid} /run/login.pid")).success()
    });
    cluster.settle();

    node.sh("systemctl poweroff --no-block");
    lab.wait_until(WAIT_TIMEOUT, "the host is down", || !node.is_on());
    assert_eq!(
        lab.node(&other_node).sh("cat /srv/shared/stopped").stdout.trim(),
        host_node,
        "it was killed before its stop"
    );
    assert_eq!(
        membership(&cluster, &other_node, &host_node).as_deref(),
        Some("Left"),
        "{}",
        cluster.events(&other_node)
    );
    assert!(!was_fenced(&cluster, &other_node), "{}", cluster.events(&other_node));
}

//! Tests nodes with a real systemd: units as resources, and hafen itself as a unit.

use std::time::{Duration, Instant};

use hafen_harness::checks::{joins, membership, was_fenced};
use hafen_harness::cluster::{Cluster, SOON};
use hafen_harness::lab::{Lab, Node};
use hafen_harness::manifests::{Manifests, quickstart};
use hafen_harness::paths::repository_path;

const NAP: &str = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n";
const BROKEN: &str = "[Service]\nType=oneshot\nExecStart=/bin/false\n";

fn put(node: Node<'_>, path: &str, text: &str) {
    node.sh(&format!("mkdir -p $(dirname {path}) && cat >{path} <<'FILE'\n{text}\nFILE")).ok();
}

/// Installs the repository's units, with the lab's paths, and makes hafen's unit the stack of the nodes.
fn install_units(lab: &Lab) {
    let dist = repository_path("dist");
    for node in lab.nodes() {
        for unit in ["hafen.service", "hafen-shutdown.service"] {
            let text = std::fs::read_to_string(dist.join(unit)).expect("it is in the repository");
            let text = text.replace("/usr/bin/hafen", "/opt/hafen/hafen");
            put(node, &format!("/etc/systemd/system/{unit}"), &text);
        }
        put(node, "/etc/systemd/system/session-.scope.d/hafen.conf", include_str!("../../../../dist/sessions.conf"));
        let path = "/opt/hafen:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
        let lines = format!(
            "[Service]\nEnvironment=HAFEN_BOOT_ID_FILE=/run/hafen-boot-id OCF_ROOT=/usr/lib/ocf PATH={path}\n\
             StandardOutput=append:/var/log/hafen.log\nStandardError=append:/var/log/hafen.log\n"
        );
        put(node, "/etc/systemd/system/hafen.service.d/lab.conf", &lines);
        put(node, "/etc/systemd/system/nap.service", NAP);
        put(node, "/etc/systemd/system/broken.service", BROKEN);
        node.sh("systemctl daemon-reload").ok();
    }
    lab.set_stack("systemctl start hafen hafen-shutdown");
}

fn unit(name: &str) -> String {
    format!(
        "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: {name} }}\nspec:\n  agent: systemd:{name}.service\n"
    )
}

fn manifests() -> Manifests {
    let mut files = quickstart();
    files.remove("web.yaml");
    files.insert("nap.yaml".into(), unit("nap"));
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
    lab.wait_until(SOON, "the unit runs", || cluster.runs_on("n2", "nap").is_some());
    cluster.settle();
    let runs = cluster.runs_on("n2", "nap").expect("it runs");
    assert_ne!(runs, "n1", "it is enabled at boot there");
    let why = lab.node("n2").sh("hafen why nap").stdout;
    assert!(why.contains("enabled at boot"), "it is not told why n1 is no place for it: {why}");
    for node in lab.nodes() {
        assert_eq!(main_pid(&cluster, node.name(), "nap") != 0, node.name() == runs);
    }

    // systemd reports the end of the unit's process.
    let pid = main_pid(&cluster, &runs, "nap");
    let began = Instant::now();
    lab.node(&runs).sh(&format!("kill -9 {pid}")).ok();
    lab.wait_until(SOON, "it runs again", || {
        let now = main_pid(&cluster, &runs, "nap");
        now != 0 && now != pid
    });
    eprintln!("unit killed: runs again after {} ms", began.elapsed().as_millis());
    assert!(began.elapsed() < Duration::from_secs(5), "the death was noticed late");
    cluster.settle();

    // A restart of the daemon does not touch the unit.
    let pid = main_pid(&cluster, &runs, "nap");
    let other = cluster.other_than(&runs);
    let began = Instant::now();
    lab.node(&runs).sh("systemctl restart hafen").ok();
    lab.wait_until(SOON, "the new daemon has joined", || joins(&cluster, &other, &runs) >= 2);
    eprintln!("systemctl restart hafen: joined after {} ms", began.elapsed().as_millis());
    cluster.settle();
    assert_eq!(main_pid(&cluster, &runs, "nap"), pid, "the unit was touched");
    assert!(!was_fenced(&cluster, &other), "{}", cluster.events(&other));

    // A unit that fails shows its error, and does not affect other resources.
    let mut more = manifests();
    more.insert("broken.yaml".into(), unit("broken"));
    cluster.push("n2", &more, "").ok();
    let failure = || {
        let status = cluster.status(&other)?;
        let found = status["resources"].as_array()?.iter().find(|r| r["instance"] == "broken")?.clone();
        found["lastFailure"].as_str().map(str::to_owned)
    };
    lab.wait_until(SOON, "the failure is shown", || failure().is_some_and(|why| why.contains("broken.service")));
    cluster.push("n2", &manifests(), "").ok();
    assert_eq!(main_pid(&cluster, &runs, "nap"), pid);
    cluster.settle();

    // A shutdown of the host drains the node first. The node is then Left, and is not fenced.
    let node = lab.node(&runs);
    let began = Instant::now();
    node.sh("systemctl poweroff --no-block");
    lab.wait_until(SOON, "the host is down", || !node.is_on());
    eprintln!("systemctl poweroff: off after {} ms", began.elapsed().as_millis());
    assert_eq!(membership(&cluster, &other, &runs).as_deref(), Some("Left"), "{}", cluster.events(&other));
    lab.wait_until(SOON, "the unit runs elsewhere", || {
        cluster.runs_on(&other, "nap").is_some_and(|now| now != runs && main_pid(&cluster, &now, "nap") != 0)
    });
    assert!(!was_fenced(&cluster, &other), "{}", cluster.events(&other));
    node.off();
    node.on();
    lab.wait_until(SOON, "it is back", || membership(&cluster, &other, &runs).as_deref() == Some("Online"));
    cluster.settle();
}

/// An agent that starts its service as `runuser -` does with logind: in a session, without its environment.
const IN_SESSION: &str = r#"#!/bin/sh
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
        put(node, "/usr/lib/ocf/resource.d/test/login", IN_SESSION);
        put(
            node,
            "/etc/systemd/system/nap.service.d/override.conf",
            "[Service]\nRestart=always\nExecStop=/bin/sleep 22",
        );
        node.sh("chmod +x /usr/lib/ocf/resource.d/test/login && systemctl daemon-reload").ok();
    }
    let mut files = manifests();
    let login = "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: login }\n\
                 spec: { agent: \"ocf:test:login\", operations: { monitor: { interval: 1h } } }\n---\n\
                 apiVersion: hafen/v1alpha1\nkind: Group\nmetadata: { name: both }\nspec: { members: [nap, login] }\n";
    files.insert("login.yaml".into(), login.into());
    cluster.push("n2", &files, "").ok();
    lab.wait_until(SOON, "both run", || cluster.runs_on("n2", "login").is_some());
    cluster.settle();
    let runs = cluster.runs_on("n2", "login").expect("it runs");
    let (node, other) = (lab.node(&runs), cluster.other_than(&runs));
    assert_eq!(node.sh("systemctl show -p Restart --value nap").ok(), "no");

    let pid = node.sh("cat /run/login.pid").ok();
    assert!(node.sh(&format!("cat /proc/{pid}/cgroup")).ok().contains("/session-c"));
    assert_eq!(node.sh(&format!("cat /proc/{pid}/oom_score_adj")).ok(), "0");
    node.sh(&format!("kill -9 {pid}")).ok();
    lab.wait_until(SOON, "it runs again before its monitor", || {
        node.sh(&format!("grep -vx {pid} /run/login.pid")).success()
    });
    cluster.settle();

    node.sh("systemctl poweroff --no-block");
    lab.wait_until(SOON, "the host is down", || !node.is_on());
    assert_eq!(lab.node(&other).sh("cat /srv/shared/stopped").stdout.trim(), runs, "it was killed before its stop");
    assert_eq!(membership(&cluster, &other, &runs).as_deref(), Some("Left"), "{}", cluster.events(&other));
    assert!(!was_fenced(&cluster, &other), "{}", cluster.events(&other));
}

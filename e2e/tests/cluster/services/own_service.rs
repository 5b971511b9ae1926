//! Tests a service in the short form that an admin writes: `nodes`, addresses, typed parameters, a health check, a
//! directory and a certificate that reloads it. Also tests a job that a timer starts.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT, with_systemd};
use hafen_harness::manifests::{Manifests, base_manifests, document, edit, remove_node};

/// `shop` copies its config file when it starts or reloads, and is healthy while the copy does not say `broken`. The
/// job of `report.timer` runs until `/run/finish` exists, and ignores SIGTERM.
const INSTALL_UNITS: &str = r#"set -e
cd /etc/systemd/system
cat >shop.service <<'FILE'
[Service]
ExecStartPre=/bin/cp /etc/shop.conf /run/shop.loaded
ExecStart=/bin/sleep infinity
ExecReload=/bin/sh -c 'cp /etc/shop.conf /run/shop.loaded; echo reload >>/run/shop.reloads'
[Install]
WantedBy=multi-user.target
FILE
cat >report.service <<'FILE'
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'trap "" TERM; touch /run/began; until test -e /run/finish; do sleep 0.1; done; touch /run/finished'
FILE
printf '[Timer]\nOnActiveSec=0\nAccuracySec=1ms\n' >report.timer
printf '[Socket]\nListenStream=127.0.0.1:7007\nAccept=yes\n' >talk.socket
printf '[Service]\nExecStart=/bin/sleep infinity\n' >talk@.service
systemctl daemon-reload"#;

const SHOP: &str = r#"agent: 'systemd:shop', nodes: [n1, n2], address: [10.77.0.80/24, 10.78.0.80/24],
  params: { state: fine, hosts: [a, b] }, onChange: Reload,
  files: {
    /etc/shop.conf: { text: "{{ state }} {{ hosts | join(',') }}\n", onDrift: Restore },
    /var/lib/shop: { directory: true, owner: nobody, mode: "0750" } },
  health: { command: [grep, -qv, broken, /run/shop.loaded], failures: 2 },
  operations: { monitor: { interval: 1s }, reload: { timeout: 3s } }"#;

fn manifests() -> Manifests {
    let mut files = base_manifests();
    remove_node(&mut files, "n3");
    let documents = [
        document("Resource", "shop", SHOP),
        document("Files", "certificate", "resource: shop, onChange: Reload, files: { /etc/shop.pem: { text: first } }"),
        document(
            "Resource",
            "report",
            "agent: 'systemd:report.timer', nodes: [n1], operations: { stop: { timeout: 15s } }",
        ),
        document(
            "Resource",
            "talk",
            "agent: 'systemd:talk.socket', nodes: [n1], operations: { stop: { timeout: 8s } }",
        ),
    ];
    files.insert("services.yaml".into(), documents.concat());
    files
}

#[test]
fn a_service_in_short_form_is_checked_restored_and_moved() {
    let cluster = with_systemd(2, INSTALL_UNITS);
    let mut files = manifests();
    cluster.lab.node("n2").sh("systemctl enable shop").ok();
    let push_output = cluster.push("n1", &files, "").ok();
    assert_contains(&push_output, "unit shop.service is enabled at boot on n2");
    assert_contains(&push_output, "`systemctl disable shop.service`");
    cluster.lab.node("n2").sh("systemctl disable shop").ok();
    cluster.hafen("n1", "cleanup shop").ok();
    wait_for_command(&cluster, "n1", "grep -qx 'fine a,b' /run/shop.loaded && test -e /run/began");
    cluster.hafen("n1", "wait --for synced").ok();
    let n1 = cluster.lab.node("n1");
    assert_eq!(n1.sh("ip -o addr | grep -c '0.80/24'; stat -c '%U %a' /var/lib/shop").ok().trim(), "2\nnobody 750");

    a_certificate_reloads_only_the_running_service(&cluster, &mut files);
    an_unhealthy_config_is_rolled_back(&cluster, &mut files);
    an_unhealthy_service_is_restarted(&cluster);
    a_job_never_runs_on_two_nodes(&cluster, &mut files);
    a_socket_stops_with_its_connections(&cluster);
}

fn a_socket_stops_with_its_connections(cluster: &Cluster) {
    let is_served = "systemctl list-units --state=running 'talk@*' | grep -q talk@";
    cluster.lab.node("n1").sh("bash -c 'exec 3<>/dev/tcp/127.0.0.1/7007'").ok();
    wait_for_command(cluster, "n1", is_served);
    cluster.lab.node("n1").sh("systemctl daemon-reload").ok();
    cluster.hafen("n1", "stop talk").ok();
    assert!(!cluster.lab.node("n1").sh(is_served).success());
}

fn a_certificate_reloads_only_the_running_service(cluster: &Cluster, files: &mut Manifests) {
    cluster.lab.node("n1").sh("rm -f /run/shop.reloads").ok();
    edit(files, "services.yaml", "first", "second");
    cluster.push("n1", files, "").ok();
    wait_for_command(cluster, "n1", "test -e /run/shop.reloads");
    wait_for_command(cluster, "n2", "grep -q second /etc/shop.pem");
    cluster.hafen("n1", "wait --for synced").ok();
}

fn an_unhealthy_config_is_rolled_back(cluster: &Cluster, files: &mut Manifests) {
    edit(files, "services.yaml", "state: fine", "state: broken");
    cluster.push("n1", files, "").ok();
    wait_for_command(cluster, "n1", "hafen status | grep -q 'files are back: the health check `grep` did not pass'");
    cluster.lab.node("n1").sh("grep -q fine /run/shop.loaded").ok();
    edit(files, "services.yaml", "state: broken", "state: fine");
    cluster.push("n1", files, "").ok();
    cluster.hafen("n1", "wait --for synced").ok();
}

fn an_unhealthy_service_is_restarted(cluster: &Cluster) {
    cluster.lab.node("n2").sh("echo edited >/etc/shop.conf").ok();
    cluster.lab.node("n1").sh("echo broken >/run/shop.loaded").ok();
    wait_for_command(cluster, "n1", "grep -q fine /run/shop.loaded");
    assert_contains(&cluster.events("n1"), "failed 2 times in a row");
    wait_for_command(cluster, "n2", "grep -q fine /etc/shop.conf");
}

fn a_job_never_runs_on_two_nodes(cluster: &Cluster, files: &mut Manifests) {
    edit(files, "services.yaml", "timer', nodes: [n1],", "timer', nodes: [n2],");
    cluster.push("n1", files, "").ok();
    wait_for_command(cluster, "n1", "! systemctl -q is-active report.timer");
    cluster.lab.node("n2").sh("test ! -e /run/began").ok();
    cluster.lab.node("n1").sh("touch /run/finish").ok();
    wait_for_command(cluster, "n2", "test -e /run/began");
    cluster.lab.node("n1").sh("test -e /run/finished").ok();

    // The job on n2 never finishes, so it is killed before the stop times out.
    cluster.hafen("n1", "stop report").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the timer is stopped", || cluster.node_running("n1", "report").is_none());
    cluster.lab.node("n2").sh("test ! -e /run/finished && test $(systemctl show -P MainPID report) = 0").ok();
    assert!(!hafen_harness::checks::was_fenced(cluster, "n1"));
}

//! The Quadlet of docs/containers.md, with Podman.

use hafen_harness::checks::wait_for_command;
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT, deploy, with_systemd};
use hafen_harness::manifests::{Manifests, document, quickstart};

/// Makes two images, whose web server answers with their tag. `overlay` does not work on the overlay of a node.
const PREPARE: &str = r#"set -e
printf '[storage]\ndriver = "vfs"\nrunroot = "/run/containers"\ngraphroot = "/var/lib/containers/storage"\n' >/etc/containers/storage.conf
mkdir -p /tmp/image/www
cp /usr/bin/busybox /tmp/image/
for tag in 1 2; do
    echo $tag >/tmp/image/www/index.html
    tar -cC /tmp/image . | podman import - localhost/wiki:$tag
done"#;

/// The cgroup of a node may have no controllers.
fn manifests(tag: u8, extra_line: &str) -> Manifests {
    let quadlet = format!(
        "[Container]\nImage=localhost/wiki:{tag}\nNetwork=host\nExec=/busybox httpd -f -p 8080 -h /www\n\
         StopSignal=SIGKILL\nCgroupsMode=disabled\n{extra_line}\n[Service]\nSuccessExitStatus=137\n"
    );
    let spec = format!(
        "agent: 'systemd:wiki', address: {VIP}/24, health: {{ http: 'http://127.0.0.1:8080/' }}, \
         files: {{ /etc/containers/systemd/wiki.container: {{ text: {quadlet:?} }} }}"
    );
    let mut manifests = quickstart();
    manifests.insert("web.yaml".into(), document("Resource", "wiki", &spec));
    manifests
}

#[track_caller]
fn wait_for_answer(cluster: &Cluster, tag: u8) {
    let request = format!("curl -sf --max-time 2 http://{VIP}:8080/ | grep -qx {tag}");
    cluster.lab.wait_until(WAIT_TIMEOUT, "the container answers", || cluster.lab.client_sh(&request).success());
}

#[test]
#[ignore = "needs Podman 4.4: make distro-test"]
fn a_container_is_updated_moves_and_outlasts_a_misspelt_key() {
    let cluster = with_systemd(3, PREPARE);
    deploy(&cluster, "n1", &manifests(1, ""));
    wait_for_answer(&cluster, 1);
    deploy(&cluster, "n1", &manifests(2, ""));
    wait_for_answer(&cluster, 2);

    let first = cluster.node_running("n1", "wiki").expect("it runs");
    cluster.hafen("n1", &format!("move wiki --to {}", cluster.other_running_node(&first))).ok();
    wait_for_answer(&cluster, 2);
    assert_eq!(cluster.lab.node(&first).sh("podman ps --quiet").ok(), "");

    // Podman's generator writes no unit for this file.
    cluster.push("n1", &manifests(1, "Volumes=/srv:/data"), "").ok();
    wait_for_command(&cluster, "n1", "hafen status | grep -q 'config update for wiki .* the previous files are back'");
    wait_for_answer(&cluster, 2);
}

//! Tokens, certificates and local groups, with curl and real users.

use super::manifests_with;
use hafen_harness::cluster::{Cluster, DAEMON_COMMAND, WAIT_TIMEOUT};
use hafen_harness::lab::Lab;

#[test]
fn a_token_works_on_every_node_until_it_is_revoked_and_curl_verifies_both_certificates() {
    let cluster = Cluster::with(3, &manifests_with("tls: { certificate: { file: /srv/shared/site.pem } }"));
    let (lab, n1) = (&cluster.lab, cluster.lab.node("n1"));
    lab.wait_until(WAIT_TIMEOUT, "the status names the file", || n1.sh("hafen status").stdout.contains("site.pem"));
    n1.sh("cd /srv/shared && hafen keys --ca >ca.pem &&
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=site \
            -addext subjectAltName=DNS:ha.example.org -keyout site.key -out site.crt && cat site.crt site.key >site.pem")
        .ok();

    let token = n1.sh("hafen token --role viewer --name wall --ttl never").ok();
    let status_code = |target: &str| {
        let curl = format!("curl -s -o /dev/null -w '%{{http_code}}' -H 'Authorization: Bearer {token}'");
        n1.sh(&format!("cd /srv/shared && {curl} {target}:7443/v1/status")).stdout
    };
    for target in [
        "--cacert ca.pem https://10.77.0.11",
        "--cacert ca.pem https://10.78.0.13",
        "--cacert ca.pem https://n2",
        "--cacert site.crt --resolve ha.example.org:7443:10.77.0.12 https://ha.example.org",
    ] {
        lab.wait_until(WAIT_TIMEOUT, target, || status_code(target) == "200");
    }

    assert_eq!(cluster.hafen("n2", "token --list | grep wall | xargs").ok(), "wall viewer root on n1 never");
    cluster.hafen("n2", "token --revoke wall").ok();
    assert_eq!(status_code("--cacert ca.pem https://n2"), "403");
    assert!(cluster.events("n2").contains("root revoked the token wall"));
}

#[test]
fn each_local_group_has_only_its_own_access() {
    let lab = Lab::new(1);
    lab.set_daemon_command(DAEMON_COMMAND);
    lab.node("n1")
        .sh(&format!("systemd-sysusers - <<'END'\n{}END", include_str!("../../../../dist/sysusers.conf")))
        .ok();
    let cluster = Cluster::in_lab(lab);
    for (group, expected_exit_codes) in
        [("nogroup", "69 69 69"), ("hafen-view", "0 1 1"), ("hafen-operate", "0 0 1"), ("hafen", "0 0 0")]
    {
        let hafen = format!("setpriv --reuid=65534 --regid=65534 --groups={group} /opt/hafen/hafen");
        let script = format!("for command in metrics sessions login; do {hafen} $command >&2; echo $?; done | xargs");
        assert_eq!(cluster.lab.node("n1").sh(&script).ok(), expected_exit_codes, "{group}");
    }
}

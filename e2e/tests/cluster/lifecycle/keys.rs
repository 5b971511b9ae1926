//! The revocation and renewal of keys, tried with copies of real data directories.

use hafen_harness::checks::{assert_contains, join_count, wait_for_command, wait_for_membership, was_fenced};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{base_manifests, dummy, remove_node};
use std::time::Duration;

fn copy_data_directory(cluster: &Cluster, node: &str, name: &str) {
    cluster.lab.node(node).sh(&format!("tar -C /var/lib -cf /srv/shared/{name}.tar hafen 2>/dev/null")).ok();
}

fn boot_from_copy(cluster: &Cluster, node: &str, name: &str) {
    let node = cluster.lab.node(node);
    node.sh(&format!("rm -rf /var/lib/hafen && tar -C /var/lib -xf /srv/shared/{name}.tar")).ok();
    node.start_daemon();
}

fn wait_for_heartbeat_keys(cluster: &Cluster, count: usize) {
    cluster.lab.wait_until(WAIT_TIMEOUT, "the heartbeat key is renewed", || {
        cluster.events("n1").matches("the heartbeat key was renewed").count() == count
    });
}

/// The HTTP status with which n1 answers the requests of a member that has this key and certificate.
fn answers_of_n1(cluster: &Cluster, key: &str, certificate: &str) -> String {
    let curl = format!("curl -sk -o /dev/null -w '%{{http_code}}\\n' --key {key} --cert {certificate}");
    let pack = format!("git/pack?revision={}", cluster.target("n1"));
    let script = format!("cd /srv/shared; for path in keyring '{pack}'; do {curl} https://n1:7443/node/$path; done");
    cluster.lab.node("n2").sh(&format!("({script}) | xargs")).ok()
}

fn is_heard_by_n1(cluster: &Cluster, node: &str) -> bool {
    let status = cluster.status("n1").expect("n1 answers");
    let view = status["nodes"].as_array().unwrap().iter().find(|view| view["name"] == node).unwrap();
    view["links"].as_array().unwrap().iter().any(|link| link["lastHeardMs"].as_u64().is_some_and(|ms| ms < 1_000))
}

#[test]
fn the_disk_of_a_replaced_or_removed_node_gets_nothing() {
    let mut manifests = base_manifests();
    let secret = "  secrets: { fake: { file: /etc/hostname } }\n";
    manifests.insert("db.yaml".into(), dummy("db", "/run/db", secret));
    let cluster = Cluster::with(3, &manifests);
    let (lab, n3) = (&cluster.lab, cluster.lab.node("n3"));
    cluster.settle();
    n3.sh("cp -r /var/lib/hafen/identity /srv/shared/stolen").ok();
    assert_eq!(answers_of_n1(&cluster, "stolen/node.key", "stolen/node.pem"), "200 200");

    cluster.hafen("n3", "agent --stop").ok();
    wait_for_membership(&cluster, "n1", "n3", "Left");
    copy_data_directory(&cluster, "n3", "old");
    let token = cluster.hafen("n1", "token").ok();
    n3.sh(&format!("rm -rf /var/lib/hafen; hafen join {token} --name n3 --addresses {}", n3.addresses())).ok();
    n3.start_daemon();
    wait_for_membership(&cluster, "n1", "n3", "Online");
    wait_for_heartbeat_keys(&cluster, 1);
    assert_contains(&cluster.events("n1"), "change the secrets that it could read: fake of db");

    // The thief signs a certificate in the name of another member, with the key of the CA.
    let name = hafen::net::server_name(&"n2".into());
    n3.sh(&format!(
        "cd /srv/shared/stolen && openssl req -x509 -key node.key -CA ca.pem -CAkey ca.key -subj /CN=thief \
         -addext subjectAltName=DNS:{name} -addext basicConstraints=CA:false -out forged.pem"
    ))
    .ok();
    for certificate in ["stolen/node.pem", "stolen/forged.pem"] {
        assert_eq!(answers_of_n1(&cluster, "stolen/node.key", certificate), "403 403", "{certificate}");
    }

    // The old disk boots at the address of its successor, where the leader sends the log.
    cluster.hafen("n3", "agent --stop").ok();
    wait_for_membership(&cluster, "n1", "n3", "Left");
    copy_data_directory(&cluster, "n3", "successor");
    lab.wait_until(WAIT_TIMEOUT, "n3 is silent", || !is_heard_by_n1(&cluster, "n3"));
    let old_target = cluster.target("n1");
    cluster.push("n1", &manifests, "").ok();
    boot_from_copy(&cluster, "n3", "old");
    wait_for_command(&cluster, "n3", "hafen status | grep -q 'no longer a member'");
    assert!(!is_heard_by_n1(&cluster, "n3"));
    assert_eq!((cluster.target("n3"), cluster.main_commit("n3")), (old_target.clone(), old_target.clone()));
    for node in ["n1", "n2"] {
        let status = cluster.hafen(node, "status").stdout;
        assert!(!status.contains("without this node"), "{status}");
    }

    n3.stop_daemon();
    remove_node(&mut manifests, "n3");
    cluster.push("n1", &manifests, "").ok();
    wait_for_heartbeat_keys(&cluster, 2);
    // The warnings about secret files name it until their next comparison.
    lab.wait_until(WAIT_TIMEOUT, "n3 has left the status", || !cluster.hafen("n1", "status").stdout.contains("n3"));
    boot_from_copy(&cluster, "n3", "successor");
    wait_for_command(&cluster, "n3", "hafen status | grep -q 'accept each other'");
    assert_eq!((cluster.target("n3"), cluster.main_commit("n3")), (old_target.clone(), old_target));
}

#[test]
fn a_renewal_disturbs_nothing_and_outlasts_a_cold_start() {
    let cluster = Cluster::quickstart();
    let lab = &cluster.lab;
    lab.node("n2").sh("cp -r /var/lib/hafen/identity /srv/shared/backup").ok();
    let keys_before = cluster.hafen("n1", "keys -o json").ok();
    let report = cluster.probe_during(|_| {
        for node in ["n3", "n1"] {
            cluster.hafen(node, "keys --renew").ok();
        }
        // A node whose heartbeats were refused would be suspect after this time.
        std::thread::sleep(Duration::from_secs(3));
    });
    assert!(report.is_undisturbed() && !was_fenced(&cluster, "n1"), "{report}\n{}", cluster.events("n1"));
    assert_eq!(join_count(&cluster, "n1", "n2"), 1);
    let keys: serde_json::Value = serde_json::from_str(&cluster.hafen("n1", "keys -o json").ok()).unwrap();
    for node in keys["nodes"].as_array().unwrap() {
        assert!(!keys_before.contains(node["key"].as_str().unwrap()), "{node}");
    }
    assert_eq!(answers_of_n1(&cluster, "backup/node.key", "backup/node.pem"), "403 403");

    lab.all_off();
    lab.nodes().iter().for_each(|node| node.on());
    lab.wait_until(WAIT_TIMEOUT, "the web server answers", || cluster.serving_node().is_some());
    cluster.settle();
    assert!(is_heard_by_n1(&cluster, "n2") && is_heard_by_n1(&cluster, "n3"));
}

#[test]
fn a_node_that_was_off_during_a_replacement_returns_by_itself() {
    let cluster = Cluster::with(5, &base_manifests());
    let (n4, n5) = (cluster.lab.node("n4"), cluster.lab.node("n5"));
    for node in ["n4", "n5"] {
        cluster.hafen(node, "agent --stop").ok();
        wait_for_membership(&cluster, "n1", node, "Left");
    }
    let token = cluster.hafen("n1", "token").ok();
    n5.sh(&format!("rm -rf /var/lib/hafen; hafen join {token} --name n5 --addresses {}", n5.addresses())).ok();
    n5.start_daemon();
    wait_for_heartbeat_keys(&cluster, 1);
    assert_contains(&cluster.hafen("n1", "keys --renew 2>&1").stdout, "n4 is not online");

    // n4 cannot get the log now, so only the keyring of a follower lets it hear the others.
    let leader = cluster.leader("n1").expect("a leader");
    let follower = if leader == "n1" { "n2" } else { "n1" };
    cluster.lab.cut("n4", &leader);
    n4.start_daemon();
    let keys = "tr -d '\\n' </var/lib/hafen/identity/keyring.json | sed 's/.*\"members\"//'";
    cluster
        .lab
        .wait_until(WAIT_TIMEOUT, "n4 has the keys", || n4.sh(keys).ok() == cluster.lab.node(follower).sh(keys).ok());
    cluster.lab.heal();
    wait_for_membership(&cluster, "n1", "n4", "Online");
    cluster.lab.wait_until(WAIT_TIMEOUT, "n4 is heard", || is_heard_by_n1(&cluster, "n4"));
}

#[test]
fn an_excluded_majority_that_no_longer_knows_the_key_of_the_survivor_starts_nothing() {
    let mut manifests = base_manifests();
    let cluster = Cluster::with(3, &manifests);
    let (lab, n1) = (&cluster.lab, cluster.lab.node("n1"));
    lab.wait_until(WAIT_TIMEOUT, "all nodes vote", || cluster.status("n3").is_some_and(|s| s["voters"][2].is_string()));
    for node in ["n2", "n3"] {
        lab.node(node).off();
        remove_node(&mut manifests, node);
    }
    n1.stop_daemon();
    n1.sh("hafen recover --alone --off n2 --off n3 --reason fire --yes").ok();
    n1.start_daemon();
    wait_for_heartbeat_keys(&cluster, 1);
    cluster.push("n1", &manifests, "").ok();
    wait_for_command(&cluster, "n1", "hafen keys --renew");

    ["n2", "n3"].iter().for_each(|node| lab.node(node).on());
    wait_for_command(&cluster, "n2", "hafen status | grep -q 'n1 answers with an unknown key'");
    // They would give up on a silent member after 10 s.
    std::thread::sleep(Duration::from_secs(13));
    assert_eq!((cluster.leader("n2"), cluster.leader("n3")), (None, None));
}

#[test]
fn a_node_that_git_never_listed_is_removed_when_it_leaves() {
    let cluster = Cluster::new(2);
    cluster.hafen("n2", "leave").ok();
    wait_for_heartbeat_keys(&cluster, 1);
    assert!(!cluster.hafen("n1", "status").stdout.contains("n2"));
    cluster.hafen("n1", "keys --renew").ok();
}

//! Tests that the cluster follows the repository of `source.url`. It notices new commits by watching a local path, by
//! webhooks and by polling.

use std::time::Instant;

use hafen_harness::checks::assert_contains;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, base_manifests, dummy};

const UPSTREAM: &str = "/srv/shared/upstream.git";

/// The base manifests and these resources, in a cluster that follows a URL.
fn manifests_following(url: &str, interval: &str, dummies: &str) -> Manifests {
    let mut manifests = base_manifests();
    for text in manifests.values_mut() {
        let source = format!("spec: {{ source: {{ url: \"{url}\", branch: main, interval: {interval} }} }}");
        *text = text.replace("spec: {}", &source);
    }
    manifests.insert("dummies.yaml".into(), dummies.into());
    manifests
}

/// Commits manifests to the upstream repository, and returns the commit.
fn commit_upstream(cluster: &Cluster, manifests: &Manifests) -> String {
    let node = cluster.lab.node("n1");
    cluster.commit(node, manifests);
    node.sh(&format!("cd /root/manifests && git push -q -f {UPSTREAM} main 2>&1 && git rev-parse HEAD")).ok()
}

fn problems_of(cluster: &Cluster, node: &str) -> String {
    let problems = cluster.status(node).map(|status| status["problems"].to_string());
    problems.unwrap_or_default()
}

#[test]
fn the_cluster_follows_a_repository_and_says_when_it_cannot() {
    let cluster = Cluster::new(3);
    let node = cluster.lab.node("n1");
    node.sh(&format!("git init -q --bare -b main {UPSTREAM} && git config --system --add safe.directory '*'")).ok();
    for other in ["n2", "n3"] {
        cluster.lab.node(other).sh("git config --system --add safe.directory '*'").ok();
    }
    // The interval is an hour, so a quick reaction proves that the cluster watches the local path.
    let first_manifests = manifests_following(UPSTREAM, "1h", &dummy("d0", "/run/d0", ""));
    let first_commit = commit_upstream(&cluster, &first_manifests);
    cluster.push("n1", &first_manifests, "").ok();
    cluster.settle();
    assert_eq!(cluster.wait_for_common_target(), cluster.target("n1"));

    let started_at = Instant::now();
    let commit = commit_upstream(&cluster, &manifests_following(UPSTREAM, "1h", &dummy("d1", "/run/d1", "")));
    assert_ne!(commit, first_commit);
    cluster.lab.wait_until(WAIT_TIMEOUT, "a commit upstream is followed", || cluster.target("n2") == commit);
    eprintln!("notify: followed after {} ms", started_at.elapsed().as_millis());
    cluster.lab.wait_until(WAIT_TIMEOUT, "and acted upon", || cluster.find_file("/run/d1").is_some());

    // An invalid commit changes nothing. Every node shows the error and its line.
    let broken_resource = dummy("d1", "/run/d1", "").replace("  params:", "  parms:");
    commit_upstream(&cluster, &manifests_following(UPSTREAM, "1h", &broken_resource));
    let wait = node.sh("cd /root/manifests && hafen wait");
    assert_contains(&wait.stderr, "was refused: dummies.yaml:6:3");
    assert_eq!(wait.status, Some(1));
    node.sh(&format!("cd /root/manifests && git commit --allow-empty -m Later && git push {UPSTREAM} main")).ok();
    let wait = node.sh("cd /root/manifests && ! hafen wait 2>&1 && git reset -q HEAD~ && hafen wait");
    assert_contains(&wait.stderr, "was refused: dummies.yaml:6:3");
    for name in ["n1", "n2", "n3"] {
        cluster.lab.wait_until(WAIT_TIMEOUT, "status names the line", || {
            problems_of(&cluster, name).contains("dummies.yaml:6:3")
        });
    }
    eprintln!("a wrong commit: {}", problems_of(&cluster, "n2"));
    assert_eq!(cluster.wait_for_common_target(), commit);

    // The upstream repository cannot be read. This changes nothing.
    node.sh(&format!("mv {UPSTREAM} {UPSTREAM}.away")).ok();
    for name in ["n1", "n2", "n3"] {
        // Without a secret, every node accepts a webhook from anybody as a hint to look for commits. Its answer reveals
        // nothing.
        cluster.lab.node(name).sh("curl -sk -X POST https://10.77.0.12:7443/v1/webhook").ok();
    }
    for name in ["n1", "n2", "n3"] {
        cluster.lab.wait_until(WAIT_TIMEOUT, "status says so", || {
            problems_of(&cluster, name).contains("has been failing since")
        });
    }
    eprintln!("unreadable: {}", problems_of(&cluster, "n3"));
    assert_eq!(cluster.wait_for_common_target(), commit);
    assert!(cluster.find_file("/run/d1").is_some());

    // The repository can be read again and has a new commit. A webhook at any node makes the cluster find it.
    node.sh(&format!("mv {UPSTREAM}.away {UPSTREAM}")).ok();
    let fixed_commit = commit_upstream(&cluster, &manifests_following(UPSTREAM, "1h", &dummy("d2", "/run/d2", "")));
    let started_at = Instant::now();
    let webhook_command = "curl -sk -o /dev/null -w '%{http_code}' -X POST https://10.77.0.13:7443/v1/webhook";
    let http_status = cluster.lab.node("n2").sh(webhook_command).ok();
    assert!(http_status.starts_with('2'), "the webhook answered {http_status}");
    cluster.lab.wait_until(WAIT_TIMEOUT, "the webhook makes it look", || cluster.target("n3") == fixed_commit);
    eprintln!("webhook: followed after {} ms", started_at.elapsed().as_millis());
    cluster.lab.wait_until(WAIT_TIMEOUT, "nothing is wrong any more", || {
        ["n1", "n2", "n3"].iter().all(|name| !problems_of(&cluster, name).contains("upstream"))
    });

    // For this form of URL the cluster does not watch the folder, so it finds the commit by polling.
    let url = "file://localhost/srv/shared/./upstream.git";
    let polling_manifests = manifests_following(url, "2s", &dummy("d2", "/run/d2", ""));
    cluster.push("n2", &polling_manifests, "").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "status says where the commit is missing", || {
        problems_of(&cluster, "n1").contains("push the result to the git server")
    });
    // n1 makes the next commit on top of its own repository, so wait until that has the last one.
    cluster.wait_for_common_target();
    let commit = commit_upstream(&cluster, &manifests_following(url, "2s", &dummy("d3", "/run/d3", "")));
    node.sh("cd /root/manifests && hafen wait --for synced").ok();
    assert_eq!(cluster.target("n1"), commit);
}

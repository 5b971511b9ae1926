//! Tests pushes that are refused, pushes at the same time, and pushes during failures.

use std::time::{Duration, Instant};

use hafen_harness::checks::assert_refused;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::{Node, Output};
use hafen_harness::manifests::{Manifests, base_manifests, dummy, remove_node};

const REPO: &str = "/var/lib/hafen/repo.git";

/// The base manifests and these resources.
fn manifests_with(dummies: &str) -> Manifests {
    let mut manifests = base_manifests();
    manifests.insert("dummies.yaml".into(), dummies.into());
    manifests
}

/// Seven resources: more than one push may remove.
fn seven_resources() -> String {
    (0..7).map(|number| dummy(&format!("d{number}"), &format!("/run/d{number}"), "")).collect()
}

/// Manifests that differ for each number, but only in a setting that restarts nothing.
fn manifests_variant(number: u64) -> Manifests {
    let extra_fields = format!("  operations: {{ monitor: {{ interval: {}s, timeout: 20s }} }}\n", number + 10);
    manifests_with(&dummy("d0", "/run/d0", &extra_fields))
}

/// The commit in the work tree of a node.
fn head_of(cluster: &Cluster, node: &str) -> String {
    git(cluster.lab.node(node), "rev-parse HEAD").ok()
}

fn git(node: Node<'_>, command: &str) -> Output {
    node.sh(&format!("cd /root/manifests && git {command} 2>&1"))
}

#[test]
fn a_push_that_must_not_happen_is_refused_with_the_reason_and_changes_nothing() {
    let cluster = Cluster::with(3, &manifests_with(&seven_resources()));
    cluster.settle();
    let target_before = cluster.wait_for_common_target();
    let node = cluster.lab.node("n1");
    let assert_unchanged = |description: &str| {
        assert_eq!(cluster.target("n2"), target_before, "{description}");
        assert_eq!(cluster.main_commit("n1"), target_before, "{description}");
    };

    let broken_manifests = manifests_with(&seven_resources().replacen("  params:", "  parms:", 1));
    let output = cluster.push("n1", &broken_manifests, "");
    eprintln!("--- broken push, as the pusher sees it\n{}---", output.stdout);
    assert_refused(&output, &["dummies.yaml:6:3", "parms: { state: /run/d0 }", "^", "params", "HA0"]);
    assert_unchanged("a broken push");

    // The following pushes start from a valid commit.
    let valid_manifests = manifests_with(&(seven_resources() + &dummy("d7", "/run/d7", "")));
    cluster.commit(node, &valid_manifests);
    assert_refused(
        &git(node, &format!("push -o allow-removal {REPO} main")),
        &["allow-removal", "did you mean", "allow-removals"],
    );
    assert_refused(&git(node, &format!("push -o dry-run {REPO} main")), &["d7", "dry run"]);
    let plan_output = node.sh(&format!("cd /root/manifests && hafen plan --remote {REPO} --fail-on any"));
    assert!(plan_output.status == Some(1) && plan_output.stdout.contains("d7"), "{plan_output:#?}");
    assert_refused(&git(node, &format!("push {REPO} main:test")), &["only the branch `main`", "test"]);
    assert_refused(&git(node, &format!("tag v1 && git push {REPO} v1")), &["only the branch `main`", "v1"]);
    assert_refused(&git(node, &format!("push {REPO} :main")), &["cannot be deleted"]);
    assert_refused(&git(node, &format!("push {REPO} main main:other")), &["other"]);
    assert_unchanged("refs and options");

    let reduced_manifests = manifests_with(&dummy("d0", "/run/d0", ""));
    assert_refused(&cluster.push("n1", &reduced_manifests, ""), &["stops 6 resources", "-o allow-removals"]);
    assert_refused(&cluster.push("n1", &base_manifests(), ""), &["stops 7 resources", "-o allow-removals"]);
    assert_refused(&cluster.push("n1", &Manifests::new(), "-o allow-removals"), &["Cluster"]);
    assert_unchanged("removals");

    // A commit with an unrelated history. Git refuses it by itself. With `--force`, hafen refuses it.
    cluster.commit(node, &valid_manifests);
    git(node, "checkout -q --orphan other && git commit -qm other").ok();
    let rejected_push = git(node, &format!("push {REPO} other:main"));
    assert!(rejected_push.status == Some(1) && rejected_push.stdout.contains("rejected"), "{rejected_push:#?}");
    assert_refused(&git(node, &format!("push --force {REPO} other:main")), &["-o allow-rewind"]);
    assert_unchanged("a rewind");

    let output = git(node, &format!("push {REPO} {target_before}:main"));
    assert!(output.success(), "the current revision: {output:#?}");
    assert_unchanged("the current revision");
    let unrelated_commit = git(node, "rev-parse other").ok();
    git(node, &format!("push --force -o allow-rewind {REPO} other:main")).ok();
    assert_eq!(cluster.wait_for_common_target(), unrelated_commit, "a rewind that is meant");
    git(node, &format!("push --force -o allow-rewind {REPO} {target_before}:main")).ok();
    assert_eq!(cluster.wait_for_common_target(), target_before, "and back");
    git(node, "checkout -q -f main").ok();
    cluster.push("n1", &manifests_with(&dummy("d0", "/run/d0", "")), "-o allow-removals").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the rest stopped", || cluster.find_file("/run/d6").is_none());
    assert!(cluster.find_file("/run/d0").is_some(), "what stayed runs");
    cluster.push("n1", &base_manifests(), "-o allow-removals").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "all stopped", || cluster.find_file("/run/d0").is_none());
}

#[test]
fn of_two_pushes_at_once_exactly_one_wins() {
    let cluster = Cluster::with(3, &manifests_variant(0));
    cluster.settle();
    let mut refusal_lines = Vec::new();
    for round in 1..=10 {
        cluster.wait_for_common_target();
        let pushers = ["n2", "n3"];
        for (index, name) in pushers.iter().enumerate() {
            cluster.commit(cluster.lab.node(name), &manifests_variant(round * 2 + index as u64));
        }
        let push_result = std::thread::scope(|scope| {
            let threads = pushers.map(|name| {
                let node = cluster.lab.node(name);
                scope.spawn(move || git(node, &format!("push {REPO} main")))
            });
            threads.map(|thread| thread.join().expect("no panic"))
        });
        let winners: Vec<&str> =
            pushers.iter().zip(&push_result).filter(|(_, p)| p.success()).map(|(name, _)| *name).collect();
        assert_eq!(winners.len(), 1, "round {round}: {push_result:#?}");
        assert_eq!(cluster.wait_for_common_target(), head_of(&cluster, winners[0]), "round {round}");
        let loser = push_result.iter().find(|push| !push.success()).expect("one won");
        assert!(loser.stdout.contains("pull"), "round {round}: the loser is told why: {}", loser.stdout);
        refusal_lines.extend(loser.stdout.lines().rev().find(|line| line.contains("rejected")).map(str::to_owned));
    }
    refusal_lines.sort();
    refusal_lines.dedup();
    eprintln!("what losers were told: {refusal_lines:#?}");
}

#[test]
fn a_node_that_was_off_or_is_not_running_gets_what_was_pushed_meanwhile() {
    let cluster = Cluster::with(3, &manifests_variant(0));
    cluster.settle();
    let host_node = cluster.node_running("n1", "d0").expect("runs");
    let absent_node = ["n3", "n2"].into_iter().find(|name| *name != host_node).expect("one of two");
    let present_node = ["n3", "n2"].into_iter().find(|name| *name != absent_node).expect("one of two");
    let node = cluster.lab.node(absent_node);

    // The daemon is not running, so the git hook itself refuses the push.
    node.stop_daemon();
    let target_before = wait_for_common_target_of(&cluster, &["n1", present_node]);
    let output = cluster.push(absent_node, &manifests_variant(1), "");
    assert_refused(&output, &["push refused: the daemon is not running", "start the daemon with"]);
    assert_eq!(wait_for_common_target_of(&cluster, &["n1", present_node]), target_before);

    // Push to another node while this node is off.
    node.off();
    cluster.push("n1", &manifests_variant(2), "").ok();
    let pushed_commit = head_of(&cluster, "n1");
    // Removing another voter must be refused: one voter is already off, and the remaining ones would have no quorum.
    let mut manifests_without_voter = manifests_variant(3);
    remove_node(&mut manifests_without_voter, present_node);
    cluster
        .lab
        .wait_until(WAIT_TIMEOUT, "it is missed", || !cluster.online_nodes("n1").contains(&absent_node.to_owned()));
    assert_refused(&cluster.push("n1", &manifests_without_voter, ""), &["reachable", "no quorum"]);
    let started_at = Instant::now();
    node.on();
    assert_eq!(cluster.wait_for_common_target(), pushed_commit);
    eprintln!("the node that was off follows the target {} ms after power-on", started_at.elapsed().as_millis());

    // Without a quorum every push is refused at once. The answer must not be that the outcome is unknown.
    let push_started_at = Instant::now();
    for name in [present_node, absent_node] {
        cluster.lab.node(name).kill_daemon();
    }
    let output = cluster.push("n1", &manifests_variant(4), "");
    eprintln!("without a quorum refused after {} ms: {}", push_started_at.elapsed().as_millis(), output.stdout);
    assert_refused(&output, &["remote rejected"]);
    assert!(!output.stdout.contains("UNKNOWN"), "{}", output.stdout);
    for name in [present_node, absent_node] {
        cluster.lab.node(name).start_daemon();
    }
    assert_eq!(cluster.wait_for_common_target(), pushed_commit);
    cluster.settle();
    cluster.push(absent_node, &manifests_variant(5), "").ok();
    cluster.wait_for_common_target();
}

fn wait_for_common_target_of(cluster: &Cluster, nodes: &[&str]) -> String {
    let mut targets = Vec::new();
    cluster.lab.wait_until(WAIT_TIMEOUT, "these nodes follow one target", || {
        targets = nodes.iter().map(|node| cluster.target(node)).collect();
        !targets[0].is_empty() && targets.iter().all(|revision| *revision == targets[0])
    });
    targets[0].clone()
}

#[test]
fn the_death_of_the_receiving_node_leaves_the_old_target_or_the_new_one() {
    let cluster = Cluster::with(3, &manifests_variant(0));
    cluster.settle();
    let mut outcomes = Vec::new();
    // A push takes about 200 ms, so these delays hit the time before, during and after the proposal. Every third round
    // cuts the power of the node.
    for (round, delay_ms) in [0, 40, 80, 100, 120, 140, 160, 180, 220, 300].into_iter().enumerate() {
        let target_before = cluster.wait_for_common_target();
        let receiver = ["n2", "n3"][round % 2];
        let node = cluster.lab.node(receiver);
        cluster.commit(node, &manifests_variant(round as u64 + 1));
        let pushed_commit = head_of(&cluster, receiver);
        let cuts_power = round % 3 == 2;
        let push_result = std::thread::scope(|scope| {
            let push = scope.spawn(move || git(node, &format!("push {REPO} main")));
            std::thread::sleep(Duration::from_millis(delay_ms));
            if cuts_power {
                node.off();
            } else {
                node.kill_daemon();
            }
            push.join().expect("no panic")
        });
        if cuts_power {
            node.on();
        } else {
            node.start_daemon();
        }
        let target_after = cluster.wait_for_common_target();
        let is_outcome_unknown = cuts_power || push_result.stdout.contains("UNKNOWN");
        if push_result.success() {
            assert_eq!(target_after, pushed_commit, "round {round}: accepted and lost: {push_result:#?}");
        } else if !is_outcome_unknown {
            assert_eq!(target_after, target_before, "round {round}: refused and done: {push_result:#?}");
        }
        assert!(target_after == target_before || target_after == pushed_commit, "round {round}: {target_after}");
        let result = if push_result.success() {
            "ok"
        } else if is_outcome_unknown {
            "unknown"
        } else {
            "refused"
        };
        let target_label = if target_after == pushed_commit { "new" } else { "old" };
        outcomes.push(format!("{delay_ms} ms{}: {result}, {target_label}", if cuts_power { " (power)" } else { "" }));
    }
    eprintln!("killed while receiving: {outcomes:#?}");
}

#[test]
fn a_full_disk_refuses_a_push_and_works_again_with_space() {
    let cluster = Cluster::with(3, &manifests_variant(0));
    cluster.settle();
    let target_before = cluster.wait_for_common_target();
    let node = cluster.lab.node("n2");
    let objects = format!("{REPO}/objects");
    node.sh(&format!(
        "set -e; cp -a {objects} /tmp/objects; mount -t tmpfs -o size=600k objects {objects}; \
         cp -a /tmp/objects/. {objects}/; dd if=/dev/zero of={objects}/filler bs=1k count=10000 2>/dev/null || true; \
         truncate -s -32k {objects}/filler"
    ))
    .ok();
    let mut large_manifests = manifests_variant(1);
    let noise = node.sh("head -c 60000 /dev/urandom | base64 -w 100 | sed 's/^/# /'").ok();
    large_manifests.insert("noise.yaml".into(), noise);
    let output = cluster.push("n2", &large_manifests, "");
    eprintln!("--- disk full, as the pusher sees it\n{}---", output.stdout);
    assert!(!output.success() && output.stdout.contains("space"), "{output:#?}");
    assert_eq!(cluster.wait_for_common_target(), target_before);
    // There may be enough space for git, but not for the files that hafen adds. Then the push is either accepted or
    // refused, never half done.
    for round in 2..6 {
        node.sh(&format!("dd if=/dev/zero of={objects}/filler{round} bs=4k count=4 2>/dev/null"));
        let output = cluster.push("n2", &manifests_variant(round), "");
        if output.success() {
            assert_eq!(cluster.wait_for_common_target(), head_of(&cluster, "n2"));
        } else {
            eprintln!("--- nearly full\n{}---", output.stdout);
            assert!(output.stdout.contains("space"), "{output:#?}");
        }
    }
    node.sh(&format!("rm {objects}/filler*")).ok();
    cluster.push("n2", &large_manifests, "").ok();
    assert_eq!(cluster.wait_for_common_target(), head_of(&cluster, "n2"));
}

#[test]
fn a_node_whose_branch_lags_accepts_a_push_that_builds_on_the_deployed_commit() {
    let cluster = Cluster::with(3, &base_manifests());
    cluster.push("n1", &base_manifests(), "").ok();
    cluster.wait_for_common_target();
    let node = cluster.lab.node("n2");
    cluster.commit(node, &base_manifests());
    let set_back = "git -C /var/lib/hafen/repo.git update-ref refs/heads/main main~";
    node.sh(&format!("{set_back} && git -C /root/manifests push /var/lib/hafen/repo.git main")).ok();
    assert_eq!(cluster.wait_for_common_target(), node.sh("git -C /root/manifests rev-parse HEAD").ok());
}

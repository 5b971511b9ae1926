//! Tests commits that fail their trial, and times in which the cluster accepts no commit.

use hafen_harness::checks::assert_refused;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::console::{create_login_link, signed_in_curl_command};
use hafen_harness::manifests::{Manifests, base_manifests, dummy};

/// A state file in a folder that does not exist, so that a start fails.
const UNWRITABLE_STATE_FILE: &str = "/nowhere/d0";

/// The base manifests with these settings of the Cluster document, and one resource.
fn manifests_with(cluster_settings: &str, state: &str) -> Manifests {
    let mut manifests = base_manifests();
    for text in manifests.values_mut() {
        *text = text.replace(
            "metadata: { name: quickstart }\nspec: {}",
            &format!("metadata: {{ name: quickstart }}\nspec: {{ {cluster_settings} }}"),
        );
    }
    assert!(
        manifests.values().any(|text| text.contains(cluster_settings)),
        "the quickstart's Cluster is written otherwise"
    );
    manifests.insert("dummies.yaml".into(), dummy("d0", state, ""));
    manifests
}

const TRIAL_SETTINGS: &str = "confirmation: { deadline: 12s, stable: 1s }";

fn trial_of(cluster: &Cluster, node: &str) -> Option<String> {
    Some(cluster.status(node)?["rollout"]["trial"].as_str()?.to_owned())
}

fn revision_at(cluster: &Cluster, node: &str, json_pointer: &str) -> Option<String> {
    Some(cluster.status(node)?.pointer(json_pointer)?.as_str()?.to_owned())
}

fn main_of(cluster: &Cluster, node: &str) -> String {
    cluster.lab.node(node).sh("git -C /var/lib/hafen/repo.git rev-parse main").ok().trim().to_owned()
}

#[test]
fn a_commit_that_is_not_healthy_in_time_is_returned_from_and_must_be_fixed() {
    let cluster = Cluster::with(3, &manifests_with(TRIAL_SETTINGS, "/run/d0"));
    let lab = &cluster.lab;
    lab.wait_until(WAIT_TIMEOUT, "the first commit is confirmed", || {
        trial_of(&cluster, "n1").as_deref() == Some("Passed")
    });
    let good_commit = revision_at(&cluster, "n1", "/target/revision").expect("a target");
    let console = signed_in_curl_command(&cluster, &create_login_link(&cluster, "n1", ""));

    // Restart the leader during the trial.
    cluster.push("n1", &manifests_with(TRIAL_SETTINGS, UNWRITABLE_STATE_FILE), "").ok();
    let bad_commit = main_of(&cluster, "n1");
    let output_text = cluster.hafen("n1", "status").stdout;
    assert!(output_text.contains("being verified"), "{output_text}");
    let start_page = lab.client_sh(&format!("{console}/")).ok();
    assert!(start_page.contains("being verified") && !start_page.contains("operation=confirm"), "{start_page}");
    let leader = cluster.leader("n1").expect("somebody leads");
    lab.node(&leader).stop_daemon();
    lab.node(&leader).start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "the cluster returned", || {
        revision_at(&cluster, "n1", "/target/revision").as_ref() == Some(&good_commit)
    });
    lab.wait_until(WAIT_TIMEOUT, "the service runs again", || cluster.find_file("/run/d0").is_some());
    for node in ["n1", "n2", "n3"] {
        lab.wait_until(WAIT_TIMEOUT, "the node knows", || {
            revision_at(&cluster, node, "/rollout/tip").as_ref() == Some(&bad_commit)
        });
        assert_eq!(main_of(&cluster, node), bad_commit, "nobody's history is rewritten");
    }
    let history = cluster.hafen("n2", "history").ok();
    assert!(history.trim_start().starts_with(&bad_commit[..10]) && history.contains("rolled back"), "{history}");
    let revision_status = cluster.hafen("n2", &format!("status --revision {bad_commit}"));
    assert!(
        revision_status.status == Some(1) && revision_status.stdout.contains("was rolled back"),
        "{revision_status:#?}"
    );
    let status = cluster.hafen("n2", "status");
    assert!(status.status == Some(1) && status.stdout.contains("was rolled back: not healthy in time"), "{status:#?}");

    // Push the same manifests as another commit, which is refused. Then push a fix on top of the bad commit.
    assert_refused(
        &cluster.push("n2", &manifests_with(TRIAL_SETTINGS, UNWRITABLE_STATE_FILE), ""),
        &["which has the same manifests", "-o allow-held"],
    );
    cluster.push("n2", &manifests_with(TRIAL_SETTINGS, "/run/d1"), "").ok();
    lab.wait_until(WAIT_TIMEOUT, "the fixed commit is confirmed", || {
        trial_of(&cluster, "n3").as_deref() == Some("Passed")
    });
    assert!(cluster.find_file("/run/d1").is_some());
    cluster.settle();

    // An operator returns to the last good target. This needs no git remote.
    let fixed_commit = revision_at(&cluster, "n1", "/target/revision").expect("a target");
    let output_text = cluster.hafen("n3", "rollback --dry-run").ok();
    assert!(output_text.contains("d0"), "{output_text}");
    assert_eq!(revision_at(&cluster, "n1", "/target/revision").as_ref(), Some(&fixed_commit), "a dry run does nothing");
    cluster.hafen("n3", "rollback --reason 'web answers 500'").ok();
    lab.wait_until(WAIT_TIMEOUT, "the cluster returned", || cluster.find_file("/run/d0").is_some());
    let wrong_confirmation = cluster.hafen("n1", "confirm ffff");
    assert_eq!(wrong_confirmation.status, Some(105), "{wrong_confirmation:#?}");
    cluster.hafen("n1", &format!("confirm {}", &good_commit[..8]));
    assert_eq!(trial_of(&cluster, "n1").as_deref(), Some("Passed"));
    assert!(cluster.events("n1").contains("web answers 500"));
}

#[test]
fn suspended_or_outside_of_its_windows_no_commit_disturbs_anything() {
    // A change window that opens three days from now, so it is closed during the test.
    let day = (jiff::ZonedDateTime::now() + jiff::ToSpan::days(3)).strftime("%a").to_string();
    let closed_window = &format!("changeWindows: [{{ days: [{day}], from: \"00:00\", to: \"00:01\" }}]");
    let cluster = Cluster::with(3, &manifests_with(closed_window, "/run/d0"));
    let lab = &cluster.lab;
    cluster.settle();
    let disturbing_manifests = manifests_with(closed_window, "/run/d1");
    assert_refused(
        &cluster.push("n1", &disturbing_manifests, ""),
        &["the commit interrupts d0", "the next one opens at 20", "-o outside-window"],
    );
    let mut harmless_manifests = manifests_with(closed_window, "/run/d0");
    harmless_manifests.insert("more.yaml".into(), dummy("d2", "/run/d2", ""));
    cluster.push("n1", &harmless_manifests, "").ok();
    lab.wait_until(WAIT_TIMEOUT, "what disturbs nobody is done", || cluster.find_file("/run/d2").is_some());

    // Recovery from a failure does not wait for a change window.
    let (host_node, _) = cluster.find_file("/run/d0").expect("it runs");
    lab.node(&host_node).off();
    lab.wait_until(WAIT_TIMEOUT, "it runs elsewhere", || {
        cluster.find_file("/run/d0").is_some_and(|(node, _)| node != host_node)
    });
    let other_node = cluster.other_running_node(&host_node);

    cluster.hafen(&other_node, "suspend --reason audit").ok();
    assert_refused(
        &cluster.push(&other_node, &disturbing_manifests, "-o outside-window"),
        &["has suspended deployments: audit"],
    );
    let output_without_reason = cluster.hafen(&other_node, "suspend");
    assert_eq!(output_without_reason.status, Some(64), "{output_without_reason:#?}");
    cluster.hafen(&other_node, "resume").ok();
    cluster.push(&other_node, &disturbing_manifests, "-o outside-window").ok();
    lab.wait_until(WAIT_TIMEOUT, "it is done all the same", || cluster.find_file("/run/d1").is_some());
}

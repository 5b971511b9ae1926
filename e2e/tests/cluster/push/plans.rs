//! Tests what happens before a push: `diff` and `plan` with and without the cluster, and a push that is only accepted
//! if it matches a plan.

use serde_json::Value;

use hafen_harness::checks::assert_refused;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, base_manifests, dummy};

/// The base manifests and one resource with these settings.
fn manifests_with_dummy(state: &str, interval_seconds: u32) -> Manifests {
    let extra_fields = format!("  operations: {{ monitor: {{ interval: {interval_seconds}s, timeout: 20s }} }}\n");
    let mut manifests = base_manifests();
    manifests.insert("dummies.yaml".into(), dummy("d0", state, &extra_fields));
    manifests
}

/// Plans the manifests in a node's work tree, and returns the id of the plan.
fn plan_id(cluster: &Cluster, node: &str) -> String {
    let id = cluster.hafen(node, "plan /root/manifests --out /root/plan.txt").ok();
    assert_eq!(id.trim().len(), 26, "{id}");
    id.trim().to_owned()
}

/// Pushes a node's work tree, on condition that its plan still has this id.
fn push_planned(cluster: &Cluster, node: &str, id: &str) -> hafen_harness::lab::Output {
    let command = format!("cd /root/manifests && git push -o plan={id} /var/lib/hafen/repo.git main 2>&1");
    cluster.lab.node(node).sh(&command)
}

#[test]
fn what_is_planned_is_what_is_pushed_and_nothing_else() {
    let cluster = Cluster::with(3, &manifests_with_dummy("/run/d0", 10));
    cluster.settle();
    let n1 = cluster.lab.node("n1");
    let empty_diff = cluster.hafen("n1", "diff /root/manifests");
    assert_eq!((empty_diff.status, empty_diff.stdout.contains("no differences")), (Some(0), true), "{empty_diff:#?}");

    // The plan must be the same with the running cluster and with its exported state.
    cluster.commit(n1, &manifests_with_dummy("/run/d1", 10));
    let diff_output = cluster.hafen("n1", "diff /root/manifests");
    assert_eq!(diff_output.status, Some(1), "{diff_output:#?}");
    for words in ["~ Resource/d0", "params.state: /run/d0 -> /run/d1", "/root/manifests/dummies.yaml:6:20"] {
        assert!(diff_output.stdout.contains(words), "no `{words}`: {diff_output:#?}");
    }
    cluster.hafen("n1", "status --export /srv/shared/state.json").ok();
    let parse_json =
        |text: String| serde_json::from_str::<Value>(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
    let live_plan = parse_json(cluster.hafen("n1", "plan /root/manifests -o json").ok());
    let offline_result =
        cluster.hafen("n1", "--data-dir /nowhere plan /root/manifests --state /srv/shared/state.json -o json");
    let mut offline_result = parse_json(offline_result.ok());
    assert!(offline_result.as_object_mut().unwrap().remove("skippedChecks").is_some());
    assert_eq!(live_plan, offline_result);
    assert_eq!(live_plan["actions"][0]["impact"], "Restart");
    assert_eq!(live_plan["actions"].as_array().map(Vec::len), Some(1));
    assert_eq!(live_plan["outages"][0]["lasts"]["basis"], "TimeOut", "it was never stopped yet: {live_plan:#}");
    let offline_result = cluster.hafen("n1", "--data-dir /nowhere diff /root/manifests --state /srv/shared/state.json");
    assert_eq!((offline_result.status, offline_result.stdout), (Some(1), diff_output.stdout));
    assert_eq!(cluster.hafen("n1", "plan /root/manifests --fail-on restart").status, Some(1));
    assert_eq!(cluster.hafen("n1", "plan /root/manifests --fail-on move,fence").status, Some(0));

    // Change the cluster after the plan, which makes the plan invalid, and then undo the change.
    let id = plan_id(&cluster, "n1");
    assert_eq!(live_plan["id"], id.as_str());
    cluster.hafen("n1", "maintenance on --resource d0 --reason test").ok();

    assert_refused(&push_planned(&cluster, "n1", &id), &["the cluster state changed"]);
    cluster.hafen("n1", "maintenance off --resource d0").ok();
    push_planned(&cluster, "n1", &id).ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the new definition runs", || cluster.find_file("/run/d1").is_some());
    cluster.settle();

    // The push is refused if the manifests differ from the planned ones, or if another push came after the plan.
    cluster.commit(n1, &manifests_with_dummy("/run/d2", 10));
    let id = plan_id(&cluster, "n1");
    let view = parse_json(cluster.hafen("n1", "plan /root/manifests -o json").ok());
    assert_eq!(view["outages"][0]["lasts"]["basis"], "Measured", "it was stopped and started: {view:#}");
    cluster.commit(n1, &manifests_with_dummy("/run/d3", 10));
    assert_refused(&push_planned(&cluster, "n1", &id), &["the pushed manifests differ from the planned ones"]);
    cluster.commit(n1, &manifests_with_dummy("/run/d2", 10));
    cluster.push("n2", &manifests_with_dummy("/run/d1", 11), "").ok();
    cluster.settle();
    cluster.commit(n1, &manifests_with_dummy("/run/d2", 10));
    assert_refused(&push_planned(&cluster, "n1", &id), &["another commit was pushed after the plan was made"]);
    assert_refused(&push_planned(&cluster, "n1", "1234"), &["`1234` is not a valid plan id"]);
    assert!(cluster.find_file("/run/d2").is_none(), "what was refused changed nothing");
}

#[test]
fn a_commit_that_would_not_survive_what_it_promises_is_refused() {
    let cluster = Cluster::with(3, &manifests_with_dummy("/run/d0", 10));
    cluster.settle();
    let manifests_with_survive = |extra_manifest: &str| {
        let mut manifests = manifests_with_dummy("/run/d0", 10);
        for text in manifests.values_mut() {
            *text = text.replace("{ name: quickstart }\nspec: {}", "{ name: quickstart }\nspec: { survive: 1 }");
        }
        assert!(
            manifests.values().any(|text| text.contains("survive: 1")),
            "the quickstart's Cluster is written otherwise"
        );
        manifests.insert("more.yaml".into(), extra_manifest.to_owned());
        manifests
    };
    let required_location = "apiVersion: hafen/v1alpha1\nkind: Location\nmetadata: { name: d0-on-n1 }\n\
                   spec: { resource: d0, nodes: [n1], strength: Required }\n";
    let push_output = cluster.push("n1", &manifests_with_survive(required_location), "");
    assert_eq!(push_output.status, Some(1), "{push_output:#?}");
    for words in ["HA0701", "n1", "d0-on-n1"] {
        assert!(push_output.stdout.contains(words), "no `{words}`: {push_output:#?}");
    }
    cluster.push("n1", &manifests_with_survive(""), "").ok();
    cluster.settle();
}

//! Tests that a commit is judged by what clients see, and that the first message names the cause.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::{Cluster, with_systemd};
use hafen_harness::lab::{Cable, Link};
use hafen_harness::manifests::{Manifests, base_manifests, document, dummy, edit};

fn manifests_with(cluster_spec: &str, documents: &[String]) -> Manifests {
    let mut manifests = base_manifests();
    edit(&mut manifests, "cluster.yaml", "spec: {}", &format!("spec: {{ {cluster_spec} }}"));
    manifests.insert("service.yaml".into(), documents.concat());
    manifests
}

fn wait_until_confirmed(cluster: &Cluster) {
    cluster.hafen("n3", "wait --for confirmed").ok();
}

#[track_caller]
fn wait_until_status_contains(cluster: &Cluster, words: &str) {
    wait_for_command(cluster, "n3", &format!("{{ hafen status; :; }} | grep -q '{words}'"));
}

/// Its replica is connected only if `password` is right.
fn database(password: &str) -> Manifests {
    let sync = format!("[sh, -c, 'test {password} != right || printf \"n1 0\\nn2 0\\n\" | grep -v $(hostname); true']");
    let resource = format!(
        "agent: \"ocf:heartbeat:Stateful\", params: {{ state: /run/db.state }}, replication: {{ sync: {sync}, minInSync: 1 }}"
    );
    let documents = [
        document("Resource", "db", &resource),
        document("Clone", "dbs", "resource: db, max: 2, nodes: [n1, n2], promotable: {}"),
        document("Location", "first", "resource: dbs, nodes: [n1], role: Promoted, strength: Preferred, weight: 10"),
    ];
    manifests_with("confirmation: { deadline: 25s }", &documents)
}

#[test]
fn a_commit_that_blocks_all_writes_is_rolled_back() {
    let cluster = Cluster::with(3, &database("right"));
    wait_until_confirmed(&cluster);
    // It has worked without this node, so that is no excuse.
    cluster.hafen("n3", "drain n3").ok();
    cluster.push("n3", &database("wrong"), "").ok();
    wait_until_status_contains(&cluster, "was rolled back: .*accepts no writes");
}

#[test]
fn an_update_outlasts_an_outage_of_what_both_versions_need() {
    let api = |version: &str| {
        let health = "command: [test, \"!\", -e, /srv/shared/database-is-away], failures: 1";
        let resource =
            format!("agent: \"ocf:heartbeat:Dummy\", params: {{ state: /run/{version} }}, health: {{ {health} }}");
        let clone = "resource: api, update: { atOnce: 1, atLeast: 1, minHealthy: 4s }";
        let documents = [document("Resource", "api", &resource), document("Clone", "apis", clone)];
        manifests_with("confirmation: { deadline: 1m, stable: 1s }", &documents)
    };
    let cluster = Cluster::with(3, &api("one"));
    wait_until_confirmed(&cluster);
    cluster.push("n3", &api("two"), "").ok();
    wait_for_command(&cluster, "n3", "test $(hafen events -n 100 | grep -c 'api.* started on') = 4");
    cluster.lab.node("n3").sh("touch /srv/shared/database-is-away; sleep 8; rm /srv/shared/database-is-away").ok();
    for node in ["n1", "n2", "n3"] {
        wait_for_command(&cluster, node, "test -e /run/two");
    }
    wait_until_confirmed(&cluster);
    assert!(!cluster.events("n3").contains("rolled back"), "{}", cluster.events("n3"));
}

#[test]
fn a_rollback_keeps_its_cause_and_ignores_a_suspension() {
    let service = |state: &str| manifests_with("confirmation: { deadline: 8s, stable: 1s }", &[dummy("d0", state, "")]);
    let cluster = Cluster::with(3, &service("/run/d0"));
    wait_until_confirmed(&cluster);
    cluster.push("n3", &service("/nowhere/d0"), "").ok();
    cluster.hafen("n3", "suspend --reason audit").ok();
    wait_until_status_contains(&cluster, "was rolled back: .*/nowhere/d0.*No such file.*changed the parameter .state.");

    cluster.hafen("n3", "resume").ok();
    let with_other_service = manifests_with("", &[dummy("d0", "/nowhere/d0", ""), dummy("d1", "/run/d1", "")]);
    let push = cluster.push("n3", &with_other_service, "");
    assert_contains(&push.stdout, "Resource/d0 gets the rolled-back changes again");
}

#[test]
fn a_new_version_that_has_crashed_is_not_called_healthy() {
    let service = |state: &str| manifests_with("confirmation: { deadline: 5m, stable: 1m }", &[dummy("d0", state, "")]);
    let cluster = Cluster::with(1, &service("/run/one"));
    cluster.settle();
    cluster.hafen("n1", "confirm").ok();
    cluster.push("n1", &service("/run/two"), "").ok();
    wait_for_command(&cluster, "n1", "hafen status | grep -q 'd0 .*Started' && rm /run/two");
    wait_for_command(&cluster, "n1", "test -e /run/two && hafen status | grep -q 'd0 .*Started'");
    wait_for_command(&cluster, "n1", "{ hafen status; :; } | grep -q 'monitor of d0 on n1'");

    let mut next_manifests = service("/run/two");
    next_manifests.insert("other.yaml".into(), dummy("d1", "/run/d1", ""));
    assert_contains(
        &cluster.push("n1", &next_manifests, "").stdout,
        "has let d0 fail; its rollback would undo this one",
    );
}

#[test]
fn without_confirmation_the_status_advises_the_rollback() {
    let service = |state: &str| manifests_with("", &[dummy("d0", state, "")]);
    let cluster = Cluster::with(3, &service("/run/d0"));
    cluster.settle();
    cluster.push("n3", &service("/nowhere/d0"), "").ok();
    wait_until_status_contains(&cluster, "No such file.*the commit has changed the parameter .state. of d0");
    wait_until_status_contains(&cluster, "Next: run .hafen rollback.");
    cluster.hafen("n3", "rollback").ok();
    wait_for_command(&cluster, "n3", "hafen status | grep -q 'd0 .*Started'");
}

#[test]
fn a_commit_that_breaks_an_unchanged_service_is_rolled_back() {
    let services = |state: &str| {
        let web = "agent: \"ocf:heartbeat:Dummy\", nodes: [n1], health: { command: [test, -e, /run/db-one] }, \
                   operations: { monitor: { interval: 1h } }";
        let db = format!("agent: \"ocf:heartbeat:Dummy\", nodes: [n1], params: {{ state: {state} }}");
        let documents = [document("Resource", "db", &db), document("Resource", "web", web)];
        manifests_with("confirmation: { deadline: 15s, stable: 5s }", &documents)
    };
    let cluster = Cluster::with(3, &services("/run/db-one"));
    wait_until_confirmed(&cluster);
    cluster.push("n3", &services("/run/db-two"), "").ok();
    wait_until_status_contains(
        &cluster,
        "was rolled back: .*web: it fails its health check.*the commit has changed db",
    );
}

#[test]
fn a_rollback_does_not_wait_for_the_start_of_a_dependant_that_its_commit_has_broken() {
    let services = |state: &str| {
        let web = "agent: \"ocf:heartbeat:Dummy\", nodes: [n1], health: { command: [test, -e, /run/db-one] }, \
                   operations: { start: { timeout: 1h } }";
        let db = format!("agent: \"ocf:heartbeat:Dummy\", nodes: [n1], params: {{ state: {state} }}");
        let documents = [
            document("Resource", "db", &db),
            document("Resource", "web", web),
            document("Order", "db-first", "first: { resource: db }, then: { resource: web }"),
        ];
        manifests_with("confirmation: { deadline: 10s, stable: 1s }", &documents)
    };
    let cluster = Cluster::with(3, &services("/run/db-one"));
    wait_until_confirmed(&cluster);
    cluster.push("n3", &services("/run/db-two"), "").ok();
    wait_until_status_contains(&cluster, "restored by hafen .*, confirmed");
    cluster.lab.node("n1").sh("test -e /run/db-one").ok();
    assert_contains(&cluster.hafen("n3", "status").stdout, "the commit has changed the parameter `state` of db");
}

#[test]
fn a_second_commit_does_not_hide_a_bad_move() {
    let services = |node: &str, other: &str| {
        let web = format!("agent: \"ocf:heartbeat:Dummy\", nodes: [{node}], params: {{ state: /run/web/state }}");
        let documents = [dummy("d0", other, ""), document("Resource", "web", &web)];
        manifests_with("confirmation: { deadline: 15s, stable: 1s }", &documents)
    };
    let cluster = Cluster::new(3);
    cluster.lab.node("n1").sh("mkdir /run/web").ok();
    cluster.push_and_settle(&services("n1", "/run/one"));
    wait_until_confirmed(&cluster);
    cluster.push("n3", &services("n2", "/run/one"), "").ok();
    wait_until_status_contains(&cluster, "hafen rolls the commit back");
    cluster.push("n3", &services("n2", "/run/two"), "").ok();
    wait_for_command(&cluster, "n1", "test -e /run/web/state");
}

#[test]
fn a_service_that_runs_and_does_not_work_is_quoted() {
    let service = |settings: &str, script: &str| {
        let unit = format!("[Service]\\n{settings}\\nExecStart=sh -c '{script}; exec sleep infinity'\\n");
        let spec = format!(
            "agent: systemd:app, files: {{ /etc/systemd/system/app.service: {{ text: \"{unit}\" }} }}, \
             health: {{ command: [test, -e, /run/app/ready] }}, operations: {{ start: {{ timeout: 5s }} }}"
        );
        manifests_with("", &[document("Resource", "app", &spec)])
    };
    let cluster = with_systemd(1, "true");
    let wait_for_status =
        |words: &str| wait_for_command(&cluster, "n1", &format!("{{ hafen status; :; }} | grep -q '{words}'"));
    cluster.push("n1", &service("RuntimeDirectory=app", "touch /run/app/ready"), "").ok();
    wait_for_status("app .*Started");
    cluster.push("n1", &service("", "echo waiting for a lock"), "").ok();
    wait_for_status("Output: waiting for a lock");
    cluster.push("n1", &service("Type=notify", "true"), "").ok();
    wait_for_status("has not told systemd that it is ready");
}

#[test]
fn a_version_that_hangs_after_half_of_stable_is_not_confirmed() {
    let hang = r#"test -z "$(find /run -maxdepth 1 -name two ! -newermt "5 seconds ago")" || sleep 60"#;
    let health = format!("  health: {{ command: [sh, -c, '{hang}'] }}\n");
    let service = |state: &str| manifests_with("confirmation: { deadline: 12s }", &[dummy("d0", state, &health)]);
    let cluster = Cluster::with(1, &service("/run/one"));
    cluster.settle();
    cluster.hafen("n1", "confirm").ok();
    cluster.push("n1", &service("/run/two"), "").ok();
    wait_for_command(&cluster, "n1", "hafen events -n 100 | grep -q 'rolled back'");
}

#[test]
fn a_service_that_has_failed_since_the_commit_must_pass_a_monitor() {
    let service = |state: &str| {
        let monitor = "  operations: { monitor: { interval: 12s } }\n";
        manifests_with("confirmation: { deadline: 5m, stable: 1s }", &[dummy("d0", state, monitor)])
    };
    let cluster = Cluster::with(1, &service("/run/one"));
    cluster.hafen("n1", "wait --for confirmed").ok();
    cluster.push("n1", &service("/run/later/two"), "").ok();
    wait_for_command(&cluster, "n1", "hafen events -n 100 | grep -q 'start of d0 on n1 failed' && mkdir /run/later");
    wait_for_command(&cluster, "n1", "hafen status | grep -q 'd0 .*Started'");
    assert!(!cluster.hafen("n1", "wait --for confirmed --timeout 6s").success());
    cluster.hafen("n1", "wait --for confirmed").ok();
}

#[test]
fn a_pulled_cable_rolls_no_good_commit_back() {
    let service = |state: &str| {
        let service = dummy("d0", state, "  nodes: [n2]\n  address: 10.77.0.80/24\n");
        manifests_with("confirmation: { deadline: 12s }", &[service])
    };
    let cluster = Cluster::with(3, &service("/run/one"));
    cluster.settle();
    cluster.hafen("n3", "confirm").ok();
    cluster.push("n3", &service("/run/two"), "").ok();
    wait_for_command(&cluster, "n2", "test -e /run/two");
    cluster.lab.node("n2").set_cable(Link::Eth0, Cable::Pulled);
    assert!(!cluster.hafen("n3", "wait --for confirmed --timeout 20s").success());
    cluster.lab.node("n2").set_cable(Link::Eth0, Cable::Plugged);
    wait_until_confirmed(&cluster);
    assert!(!cluster.events("n3").contains("rolled back"), "{}", cluster.events("n3"));
}

#[test]
fn no_commit_is_confirmed_between_two_failed_starts_of_a_clone() {
    let services = |state: &str| {
        let api = dummy("api", "/run/api/state", "  operations: { monitor: { interval: 1s } }\n");
        let documents = [api, dummy("d0", state, ""), document("Clone", "apis", "resource: api")];
        manifests_with("confirmation: { deadline: 5m, stable: 4s }", &documents)
    };
    let cluster = Cluster::with(1, &base_manifests());
    let n1 = cluster.lab.node("n1");
    n1.sh("mkdir /run/api").ok();
    cluster.push("n1", &services("/run/one"), "").ok();
    cluster.hafen("n1", "wait --for confirmed").ok();
    let count_confirmations = || cluster.events("n1").matches("is confirmed").count();
    let previous_count = count_confirmations();
    cluster.push("n1", &services("/run/two"), "").ok();
    n1.sh("rm -r /run/api; sleep 25").ok();
    assert_eq!(count_confirmations(), previous_count);
}

//! The results of jobs, and the commands with which an admin looks at one service.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::{Cluster, deploy, with_systemd};
use hafen_harness::console::{create_login_link, signed_in_curl_command};
use hafen_harness::manifests::{Manifests, base_manifests, document, edit};

/// The job runs `/srv/shared/NAME.sh`.
fn job(name: &str, timer_settings: &str) -> String {
    let spec = format!(
        r#"agent: "systemd:{name}.timer", nodes: [n1, n2], operations: {{ stop: {{ timeout: 5s }} }}, files: {{
            /etc/systemd/system/{name}.timer: {{ text: "[Timer]\nAccuracySec=1s\n{timer_settings}\n" }},
            /etc/systemd/system/{name}.service: {{ text: "[Service]\nType=oneshot\nExecStart=/bin/sh /srv/shared/{name}.sh\n" }} }}"#
    );
    document("Resource", name, &spec.replace('\n', " "))
}

fn set_script(cluster: &Cluster, name: &str, script: &str) {
    std::fs::write(cluster.lab.shared().join(format!("{name}.sh")), script).unwrap();
}

fn deploy_jobs(cluster: &Cluster, documents: String) {
    let mut manifests: Manifests = base_manifests();
    edit(&mut manifests, "cluster.yaml", "spec: {}", "spec: { notify: [{ command: [tee, -a, /srv/shared/mail] }] }");
    manifests.insert("jobs.yaml".into(), documents);
    deploy(cluster, "n3", &manifests);
    cluster.lab.node("n3").sh("for node in n1 n2 n3; do hafen fence trust $node --reason tested; done").ok();
}

fn other_node(cluster: &Cluster, name: &str) -> &'static str {
    if cluster.node_running("n3", name).unwrap() == "n1" { "n2" } else { "n1" }
}

#[test]
fn a_failed_run_reaches_every_channel_and_outlasts_a_move() {
    let cluster = with_systemd(3, ":");
    let n3 = cluster.lab.node("n3");
    set_script(&cluster, "backup", "echo no password; exit 2");
    deploy_jobs(&cluster, job("backup", "OnCalendar=2099-01-01"));
    wait_for_command(&cluster, "n3", "hafen status backup | grep 'no run yet; next in'");
    n3.sh("hafen logs backup -f >/run/followed 2>&1 </dev/null &").ok();

    let run = cluster.hafen("n3", "run backup");
    assert_eq!(run.status, Some(1), "{run:?}");
    assert_contains(&run.stdout, "no password");
    assert_contains(&run.stderr, "it exited with status 2");
    let (first_node, next_node) = (cluster.node_running("n3", "backup").unwrap(), other_node(&cluster, "backup"));
    let dry_run = cluster.hafen("n3", &format!("move backup --to {next_node} --dry-run -o json")).ok();
    assert!(serde_json::from_str::<serde_json::Value>(&dry_run).unwrap()["plan"].is_object());
    cluster.hafen("n3", &format!("move backup --to {next_node}")).ok();

    let warning = format!("the last run of backup failed on {first_node}");
    assert_contains(&cluster.hafen("n3", "wait 2>&1").ok(), "is deployed and healthy");
    for command in ["status", "status backup", "status -o nagios", "overview"] {
        assert_contains(&cluster.hafen("n3", command).ok(), &warning);
    }
    assert_eq!(cluster.hafen("n3", "status -o nagios --deny-warnings").status, Some(1));
    assert_contains(&cluster.hafen("n3", "metrics").ok(), r#"severity="warning",subject="job backup"} 1"#);
    assert_contains(&cluster.hafen("n3", "logs backup").ok(), "no password");
    assert_contains(&cluster.hafen("n3", "events backup --since 1h").ok(), "a run of backup failed");
    assert!(!cluster.hafen("n3", "events n3").ok().contains("a run of backup"));
    let console = signed_in_curl_command(&cluster, &create_login_link(&cluster, "n3", ""));
    assert_contains(&cluster.lab.client_sh(&format!("{console}/")).ok(), &warning);
    assert_contains(&cluster.lab.client_sh(&format!("{console}/s/backup")).ok(), "Next run");
    wait_for_command(&cluster, "n3", &format!("grep '{warning}' /srv/shared/mail"));

    set_script(&cluster, "backup", "echo saved");
    cluster.hafen("n3", "run backup").ok();
    cluster.hafen("n3", "status --deny-warnings").ok();
    wait_for_command(&cluster, "n3", "test $(grep -c ': saved$\\|: no password$' /run/followed) = 2");

    set_script(&cluster, "backup", "sleep 600");
    cluster.hafen("n3", "run backup --no-wait").ok();
    wait_for_command(&cluster, "n3", "hafen status backup | grep '; running on'");
    cluster.hafen("n3", &format!("move backup --to {first_node}")).ok();
    assert_contains(&cluster.hafen("n3", "status").ok(), "it was stopped, because");
    cluster.hafen("n3", "cleanup backup").ok();
    wait_for_command(&cluster, "n3", "hafen status --deny-warnings");

    cluster.hafen("n3", "run backup --no-wait").ok();
    wait_for_command(&cluster, "n3", "hafen status backup | grep '; running on'");
    cluster.lab.node(&first_node).off();
    wait_for_command(&cluster, "n3", &format!("hafen status | grep 'run of backup was interrupted on {first_node}'"));
}

#[test]
fn a_move_repeats_no_run_and_skips_none_silently() {
    let cluster = with_systemd(3, ":");
    let n3 = cluster.lab.node("n3");
    // Each run notes the period of ten seconds that it belongs to.
    set_script(&cluster, "persistent", "echo $(($(date +%s) / 10)) >>/srv/shared/runs");
    set_script(&cluster, "plain", ":");
    set_script(&cluster, "overlong", "sleep 4; exit 1");
    let jobs = [
        job("persistent", r"OnCalendar=*:*:0/10\nPersistent=true"),
        job("plain", "OnCalendar=*:*:0/10"),
        job("overlong", "OnCalendar=*:*:*"),
    ];
    deploy_jobs(&cluster, jobs.concat());
    let wait_for_run = || {
        wait_for_command(
            &cluster,
            "n3",
            "test $(($(date +%s) % 10)) -lt 3 -a $(tail -1 /srv/shared/runs) = $(($(date +%s) / 10))",
        );
    };
    for _ in 0..3 {
        wait_for_run();
        cluster.hafen("n3", &format!("move persistent --to {}", other_node(&cluster, "persistent"))).ok();
        wait_for_command(&cluster, "n3", "test $(($(date +%s) % 10)) -ge 3");
    }

    wait_for_run();
    n3.sh("hafen stop persistent && hafen stop plain && sleep $((13 - $(date +%s) % 10))").ok();
    n3.sh("hafen start plain && hafen start persistent").ok();
    wait_for_command(&cluster, "n3", "hafen events plain | grep 'a run of plain was missed'");
    wait_for_run();
    let runs = n3.sh("cat /srv/shared/runs").ok();
    let periods = Vec::from_iter(runs.lines().map(|line| line.parse::<u64>().unwrap()));
    assert!(periods.windows(2).all(|pair| pair[1] == pair[0] + 1), "{periods:?}");
    let events = cluster.hafen("n3", "events -n 1000").ok();
    assert_contains(&events, "a run of overlong failed");
    assert!(!events.contains("persistent was missed") && !events.contains("interrupted"), "{events}");
}

//! Measures how rendered files affect the time of a failover and of a plan.

use std::time::{Duration, Instant};

use crate::measure::{RUNS, print_row};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT, deploy};
use hafen_harness::manifests::{Manifests, document, edit, example, with_high_fence_limit};

/// Differences of a few ms need more runs than outages do.
const FAILOVER_RUNS: usize = 15;

/// Alternates between a promotable clone without files, and one with ten files that all depend on the role.
#[test]
fn bench_failover_with_files() {
    let cluster = Cluster::new(3);
    let files: String =
        (0..10).map(|n| format!("/etc/pair/{n}: {{ text: \"{{{{ promoted }}}} {{{{ nodes }}}}\" }}, ")).collect();
    let mut manifests = with_high_fence_limit(example("quickstart"));
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..2 * FAILOVER_RUNS {
        let files = if round % 2 == 1 { format!("files: {{ {files} }}") } else { String::new() };
        let resource_document = document("Resource", "db", &format!("agent: \"ocf:heartbeat:Stateful\", {files}"));
        manifests
            .insert("web.yaml".into(), resource_document + &document("Clone", "dbs", "resource: db, promotable: {}"));
        deploy(&cluster, "n1", &manifests);
        times[round % 2].push(time_failover(&cluster));
    }
    let [times_without_files, times_with_files] = times;
    print_row("from the proof that the primary is off to the next promotion", times_without_files);
    print_row("the same with ten files", times_with_files);
}

fn time_failover(cluster: &Cluster) -> Duration {
    let find_primary = || {
        let status = cluster.status("n1")?;
        let row = status["resources"]
            .as_array()?
            .iter()
            .find(|row| row["role"] == "Promoted" && row["phase"] == "Running")?;
        Some((row["node"].as_str()?.to_owned(), status["index"].as_u64()?))
    };
    cluster.lab.wait_until(WAIT_TIMEOUT, "a copy is promoted", || find_primary().is_some());
    let (victim, index) = find_primary().expect("it was there");
    let survivor = cluster.other_running_node(&victim);
    cluster.lab.node(&victim).off();
    // Sleep instead of polling the status, because polling would take processor time from the failover.
    std::thread::sleep(Duration::from_secs(3));
    let event_time_ms = |kind: &str| {
        cluster.events_after(&survivor, index).iter().find(|event| event["kind"] == kind)?["atMs"].as_u64()
    };
    cluster.lab.wait_until(WAIT_TIMEOUT, "all is back", || {
        event_time_ms("Promoted").is_some()
            && event_time_ms("Joined").is_some()
            && cluster.online_nodes("n1").len() == 3
    });
    cluster.settle();
    Duration::from_millis(
        event_time_ms("Promoted").expect("promoted") - event_time_ms("FenceSucceeded").expect("fenced"),
    )
}

#[test]
fn bench_plan_of_one_changed_template() {
    let cluster = Cluster::new(3);
    let node = cluster.lab.node("n1");
    let mut manifests: Manifests = example("quickstart");
    manifests.remove("web.yaml");
    for number in 0..1_000 {
        let files = format!("files: {{ /etc/many/{number}: {{ template: \"{number}.j2\" }} }}");
        let spec = format!("agent: \"ocf:heartbeat:Dummy\", operations: {{ monitor: {{ interval: 1h }} }}, {files}");
        *manifests.entry(format!("many{}.yaml", number / 100)).or_default() +=
            &document("Resource", &format!("r{number}"), &spec);
        manifests.insert(format!("{number}.j2"), format!("listen {{{{ node.address }}}}:{number}"));
    }
    cluster.push("n1", &manifests, "").ok();
    node.sh_for("hafen wait --for synced --timeout 15m", 16 * WAIT_TIMEOUT).ok();
    edit(&mut manifests, "7.j2", "listen", "bind");
    cluster.commit(node, &manifests);
    let time_dry_run_push = |_| {
        let started_at = Instant::now();
        let push_output = node.sh("git -C /root/manifests push -o dry-run /var/lib/hafen/repo.git main 2>&1").stdout;
        assert!(push_output.contains("+ bind"), "{push_output}");
        started_at.elapsed()
    };
    print_row("the plan of a push that changes one of 1,000 templates", (0..RUNS).map(time_dry_run_push).collect());
}

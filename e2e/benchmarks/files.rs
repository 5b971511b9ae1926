//! What rendered files cost.

use std::time::{Duration, Instant};

use crate::measure::{RUNS, row};
use hafen_harness::cluster::{Cluster, SOON, deploy};
use hafen_harness::manifests::{Manifests, document, edit, example, with_many_fences};

/// Differences of a few ms need more runs than outages do.
const FAILOVERS: usize = 15;

/// A pair with ten files that all differ by role, beside one without files.
#[test]
fn bench_failover_with_files() {
    let cluster = Cluster::new(3);
    let files: String =
        (0..10).map(|n| format!("/etc/pair/{n}: {{ text: \"{{{{ promoted }}}} {{{{ nodes }}}}\" }}, ")).collect();
    let mut manifests = with_many_fences(example("quickstart"));
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..2 * FAILOVERS {
        let files = if round % 2 == 1 { format!("files: {{ {files} }}") } else { String::new() };
        let pair = document("Resource", "db", &format!("agent: \"ocf:heartbeat:Stateful\", {files}"));
        manifests.insert("web.yaml".into(), pair + &document("Clone", "dbs", "resource: db, promotable: {}"));
        deploy(&cluster, "n1", &manifests);
        times[round % 2].push(failover(&cluster));
    }
    let [without, with] = times;
    row("from the proof that the primary is off to the next promotion", without);
    row("the same with ten files", with);
}

fn failover(cluster: &Cluster) -> Duration {
    let primary = || {
        let status = cluster.status("n1")?;
        let row = status["resources"]
            .as_array()?
            .iter()
            .find(|row| row["role"] == "Promoted" && row["phase"] == "Running")?;
        Some((row["node"].as_str()?.to_owned(), status["index"].as_u64()?))
    };
    cluster.lab.wait_until(SOON, "a copy is promoted", || primary().is_some());
    let (victim, index) = primary().expect("it was there");
    let witness = cluster.other_than(&victim);
    cluster.lab.node(&victim).off();
    // Asking meanwhile would take the processor from what is measured.
    std::thread::sleep(Duration::from_secs(3));
    let at =
        |kind: &str| cluster.events_after(&witness, index).iter().find(|event| event["kind"] == kind)?["atMs"].as_u64();
    cluster.lab.wait_until(SOON, "all is back", || {
        at("Promoted").is_some() && at("Joined").is_some() && cluster.online("n1").len() == 3
    });
    cluster.settle();
    Duration::from_millis(at("Promoted").expect("promoted") - at("FenceSucceeded").expect("fenced"))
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
    node.sh_for("hafen wait --for synced --timeout 15m", 16 * SOON).ok();
    edit(&mut manifests, "7.j2", "listen", "bind");
    cluster.commit(node, &manifests);
    let planned = |_| {
        let began = Instant::now();
        let answer = node.sh("git -C /root/manifests push -o dry-run /var/lib/hafen/repo.git main 2>&1").stdout;
        assert!(answer.contains("+ bind"), "{answer}");
        began.elapsed()
    };
    row("the plan of a push that changes one of 1,000 templates", (0..RUNS).map(planned).collect());
}

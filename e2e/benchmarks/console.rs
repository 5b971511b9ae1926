//! What the console costs.

use crate::measure::{RUNS, row};
use hafen_harness::cluster::{Cluster, SOON};
use hafen_harness::console::{curl, login};
use hafen_harness::manifests::{document, quickstart};
use std::time::Duration;

/// The log has one entry in this time, even at rest.
const REST: Duration = Duration::from_secs(30);

/// Three of the nodes run. The others are only in git.
#[test]
fn bench_console_of_64_nodes_and_2000_resources() {
    let cluster = Cluster::new(3);
    let (mut manifests, node) = (quickstart(), cluster.lab.node("n1"));
    let absent = |n| {
        document(
            "Node",
            &format!("m{n}"),
            &format!("role: Agent, addresses: [10.77.0.{n}, 10.78.0.{n}], fencing: [[pdu]]"),
        )
    };
    manifests.insert("web.yaml".into(), (20..81).map(absent).collect());
    for number in 0..2_000 {
        let spec = "agent: \"ocf:heartbeat:Dummy\", operations: { monitor: { interval: 1h } }";
        *manifests.entry(format!("many{:02}.yaml", number / 100)).or_default() +=
            &document("Resource", &format!("r{number}"), spec);
    }
    cluster.push("n1", &manifests, "").ok();
    node.sh_for("hafen wait --for synced --timeout 15m", 16 * SOON).ok();
    let (get, sh) =
        (curl(&cluster, &login(&cluster, "n1", "")), |command: String| cluster.lab.client_sh(&command).ok());
    let seconds = |text: String| Duration::from_secs_f64(text.parse().expect("seconds"));
    let first = |_| seconds(sh(format!("sleep 1.2; {get}/ -o /dev/null -w '%{{time_total}}'")));
    row("the first page, with TLS and with nothing cached", (0..RUNS).map(first).collect());
    println!(
        "with its style sheet and script it has {} bytes",
        sh(format!("({get}/; {get}/console.css; {get}/console.js) | wc -c"))
    );

    let stream = format!("{get}/live?page=/ -N");
    let ticks =
        || node.sh("awk '{ print $14 + $15 }' /proc/$(pgrep -xo hafen)/stat").ok().parse::<f64>().expect("ticks");
    for pages in [0, 50] {
        let open: Vec<_> = (0..pages).map(|_| cluster.lab.client_spawn(&stream)).collect();
        std::thread::sleep(Duration::from_secs(5));
        let before = ticks();
        std::thread::sleep(REST);
        println!("with {pages} open pages the daemon takes {:.1} % of a core", (ticks() - before) / REST.as_secs_f64());
        open.into_iter().for_each(|mut page| _ = page.kill().and_then(|()| page.wait()).expect("it is our child"));
    }

    let delay = |run| {
        std::thread::scope(|scope| {
            let seen =
                scope.spawn(|| seconds(sh(format!("{stream} -m 5 | {{ grep -q 'run {run}' && date +%s.%N; }}"))));
            let done = seconds(
                node.sh(&format!("sleep 1; hafen suspend --reason 'run {run}' >/dev/null 2>&1; date +%s.%N")).ok(),
            );
            let seen = seen.join().expect("the page changes");
            cluster.hafen("n1", "resume").ok();
            seen.saturating_sub(done)
        })
    };
    row("from an entry of the log to the changed page", (0..RUNS).map(delay).collect());
}

//! Measures how fast the web console answers, and how much processor time open pages cost the daemon.

use crate::measure::{RUNS, cpu_time, print_row};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::console::{create_login_link, signed_in_curl_command};
use hafen_harness::manifests::{document, quickstart};
use std::time::Duration;

/// How long the idle cost is measured. An idle cluster writes one log entry in this time.
const IDLE_MEASURING_TIME: Duration = Duration::from_secs(30);

/// Only three of the 64 nodes run. The others exist only as Node documents.
#[test]
fn bench_console_of_64_nodes_and_2000_resources() {
    let cluster = Cluster::new(3);
    let mut manifests = quickstart();
    let node = cluster.lab.node("n1");
    let absent_node_document = |n| {
        document(
            "Node",
            &format!("m{n}"),
            &format!("role: Agent, addresses: [10.77.0.{n}, 10.78.0.{n}], fencing: [[pdu]]"),
        )
    };
    manifests.insert("web.yaml".into(), (20..81).map(absent_node_document).collect());
    for number in 0..2_000 {
        let spec = "agent: \"ocf:heartbeat:Dummy\", operations: { monitor: { interval: 1h } }";
        *manifests.entry(format!("many{:02}.yaml", number / 100)).or_default() +=
            &document("Resource", &format!("r{number}"), spec);
    }
    cluster.push("n1", &manifests, "").ok();
    node.sh_for("hafen wait --for synced --timeout 15m", 16 * WAIT_TIMEOUT).ok();
    let curl_command = signed_in_curl_command(&cluster, &create_login_link(&cluster, "n1", ""));
    let run_on_client = |command: String| cluster.lab.client_sh(&command).ok();
    let parse_seconds = |text: String| Duration::from_secs_f64(text.parse().expect("seconds"));
    let time_first_page =
        |_| parse_seconds(run_on_client(format!("sleep 1.2; {curl_command}/ -o /dev/null -w '%{{time_total}}'")));
    print_row("the first page, with TLS and with nothing cached", (0..RUNS).map(time_first_page).collect());
    println!(
        "with its style sheet and script it has {} bytes",
        run_on_client(format!("({curl_command}/; {curl_command}/console.css; {curl_command}/console.js) | wc -c"))
    );

    let stream_command = format!("{curl_command}/live?page=/ -N");
    let pid = node.daemon_pid().expect("it runs");
    for page_count in [0, 50] {
        let stream_processes: Vec<_> = (0..page_count).map(|_| cluster.lab.client_spawn(&stream_command)).collect();
        std::thread::sleep(Duration::from_secs(5));
        let cpu_before = cpu_time(pid);
        std::thread::sleep(IDLE_MEASURING_TIME);
        println!(
            "with {page_count} open pages the daemon takes {:.1} % of a core",
            (cpu_time(pid) - cpu_before).div_duration_f64(IDLE_MEASURING_TIME) * 100.0
        );
        stream_processes
            .into_iter()
            .for_each(|mut page| _ = page.kill().and_then(|()| page.wait()).expect("it is our child"));
    }

    let time_page_update = |run| {
        std::thread::scope(|scope| {
            let seen_at = scope.spawn(|| {
                parse_seconds(run_on_client(format!(
                    "{stream_command} -m 5 | {{ grep -q 'run {run}' && date +%s.%N; }}"
                )))
            });
            let committed_at = parse_seconds(
                node.sh(&format!("sleep 1; hafen suspend --reason 'run {run}' >/dev/null 2>&1; date +%s.%N")).ok(),
            );
            let seen_at = seen_at.join().expect("the page changes");
            cluster.hafen("n1", "resume").ok();
            seen_at.saturating_sub(committed_at)
        })
    };
    print_row("from an entry of the log to the changed page", (0..RUNS).map(time_page_update).collect());
}

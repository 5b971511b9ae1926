//! Power cuts and cut links in a pair with the default settings.

use crate::measure::{RUNS, measure_outage, print_row};
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::lab::ProbeKind;
use hafen_harness::manifests::{as_pair, quickstart};
use std::time::Duration;

const LINK_CUT_COUNT: usize = 20;

/// Waits until both nodes vote, and have checked their devices. Returns the node that serves.
fn wait_until_ready(cluster: &Cluster) -> String {
    cluster.lab.wait_until(WAIT_TIMEOUT, "both nodes vote", || {
        let has_two_voters = cluster.status("n1").is_some_and(|status| status["voters"][1].is_string());
        has_two_voters && cluster.online_nodes("n2").len() == 2 && cluster.serving_node().is_some()
    });
    cluster.settle();
    // A daemon breaks no tie in its first ten seconds.
    std::thread::sleep(Duration::from_secs(11));
    for node in cluster.lab.nodes() {
        node.sh("hafen fence check").ok();
    }
    cluster.serving_node().expect("served")
}

#[test]
fn bench_pair() {
    let cluster = Cluster::with(2, &as_pair(quickstart(), ""));
    let lab = &cluster.lab;
    let mut gaps = Vec::new();
    for _ in 0..RUNS {
        let victim = wait_until_ready(&cluster);
        gaps.push(measure_outage(&cluster, || lab.node(&victim).off(), || cluster.serving_node().is_some()));
    }
    print_row("pair: power cut of the active node", gaps);

    let mut win_count = 0;
    let mut failed_request_count = 0;
    for _ in 0..LINK_CUT_COUNT {
        let serving = wait_until_ready(&cluster);
        let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
        lab.isolate(&serving);
        let is_alone = |node: &str| cluster.status(node).is_some_and(|status| status["pair"]["alone"] == node);
        lab.wait_until(WAIT_TIMEOUT, "a node is alone", || is_alone("n1") || is_alone("n2"));
        win_count += usize::from(is_alone(&serving));
        failed_request_count += probe.finish().failed();
        lab.heal();
    }
    println!(
        "pair: the active node has won {win_count} of {LINK_CUT_COUNT} cut links; {failed_request_count} requests failed"
    );
}

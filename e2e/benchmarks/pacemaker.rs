//! The quickstart under Pacemaker and Corosync, with their default settings, in the
//! same lab and with the same agents.

use std::path::Path;
use std::time::Duration;

use crate::measure::{RUNS, measure_outage, print_row};
use hafen_harness::cluster::Cluster;
use hafen_harness::lab::{Lab, services};

/// A new cluster waits 20 s before it elects its controller.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

#[test]
fn bench_pacemaker() {
    if !["pacemakerd", "corosync", "cibadmin"].iter().all(|program| Path::new("/usr/sbin").join(program).exists()) {
        return println!("Pacemaker is not measured: `apt-get install pacemaker pacemaker-cli-utils` installs it");
    }
    print_row("Pacemaker: power cut of the active node", measure_power_cuts(3));
    print_row("Pacemaker with two nodes: power cut of the active node", measure_power_cuts(2));
}

fn measure_power_cuts(node_count: usize) -> Vec<Duration> {
    let lab = Lab::new(node_count);
    services::prepare_web(&lab);
    lab.set_daemon_command("/opt/lab/pacemaker.sh run");
    lab.nodes().iter().for_each(|node| node.start_daemon());
    let cluster = Cluster { lab };
    let lab = &cluster.lab;
    let is_idle = |queried_node: &str| lab.node(queried_node).sh("/opt/lab/pacemaker.sh rests").success();
    lab.wait_until(STEP_TIMEOUT, "all nodes are online", || is_idle("n1"));
    lab.node("n1").sh(&format!("/opt/lab/pacemaker.sh configure {}", services::WEB_CONF)).ok();
    let mut gaps = Vec::new();
    let mut queried_node = "n1".to_owned();
    for _ in 0..RUNS {
        lab.wait_until(STEP_TIMEOUT, "the cluster rests", || {
            is_idle(&queried_node) && cluster.serving_node().is_some()
        });
        let victim = cluster.serving_node().expect("served");
        queried_node = cluster.other_running_node(&victim);
        let is_served_elsewhere = || cluster.serving_node().is_some_and(|node| node != victim);
        gaps.push(measure_outage(&cluster, || lab.node(&victim).off(), is_served_elsewhere));
    }
    gaps
}

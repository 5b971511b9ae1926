//! The quickstart under Pacemaker and Corosync, with their default settings, in the
//! same lab and with the same agents.

use std::path::Path;
use std::time::Duration;

use crate::measure::{Memory, RUNS, TIME_AT_REST, cpu_time, measure_outage, print_row};
use hafen_harness::cluster::Cluster;
use hafen_harness::lab::{Lab, Node, services};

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
    if node_count == 3 {
        lab.wait_until(STEP_TIMEOUT, "the cluster rests", || is_idle("n1") && cluster.serving_node().is_some());
        print_cost_at_rest(lab);
    }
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

/// Prints the processor time and memory of all daemons of each node, without their agents, as `bench_at_rest` does.
fn print_cost_at_rest(lab: &Lab) {
    let pids: Vec<Vec<i32>> = lab.nodes().into_iter().map(daemon_pids).collect();
    let total_cpu_time = |pids: &Vec<i32>| pids.iter().map(|pid| cpu_time(*pid)).sum::<Duration>();
    let times_before: Vec<Duration> = pids.iter().map(total_cpu_time).collect();
    std::thread::sleep(TIME_AT_REST);
    for (node_pids, time_before) in pids.iter().zip(times_before) {
        let percent = (total_cpu_time(node_pids) - time_before).as_secs_f64() / TIME_AT_REST.as_secs_f64() * 100.0;
        let (count, memory) = (node_pids.len(), Memory::of_processes(node_pids));
        println!("| Pacemaker and Corosync at rest, {count} daemons | {percent:.2} % of a core | {memory} |");
    }
}

/// The pids, as the host sees them, of Corosync and of Pacemaker's daemons on a node.
fn daemon_pids(node: Node<'_>) -> Vec<i32> {
    let pid_namespace = |pid: i32| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let namespace_of_node = pid_namespace(node.pid().expect("it is on"));
    let mut pids = Vec::new();
    for entry in std::fs::read_dir("/proc").expect("it is mounted").flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
        let name = std::fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        if (name.starts_with("pacemaker") || name.starts_with("corosync")) && pid_namespace(pid) == namespace_of_node {
            pids.push(pid);
        }
    }
    pids
}

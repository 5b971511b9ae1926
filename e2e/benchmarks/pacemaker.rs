//! The quickstart under Pacemaker and Corosync, with their default settings, in the same kind of lab, and with the same
//! links and agents.

use std::time::Duration;

use crate::cluster::push_resources;
use crate::measure::{Memory, RUNS, TIME_AT_REST, cpu_time, percent_of_core};
use hafen_harness::cluster::Cluster;
use hafen_harness::lab::{Lab, Node, services};

/// A new cluster waits 20 s before it elects its controller.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(180);

/// The speed of a shared machine varies by a third within minutes, so both clusters are measured at the same time.
#[test]
fn bench_at_rest_beside_pacemaker() {
    let hafen = Cluster::quickstart();
    push_resources(&hafen, 3);
    let pacemaker = start_cluster(hafen.lab.start_another());
    pacemaker.lab.node("n1").sh("/opt/lab/pacemaker.sh add-dummy").ok();
    wait_until_idle_and_serving(&pacemaker, "n1");
    let hafen_pids: Vec<i32> = hafen.lab.nodes().iter().map(|node| node.daemon_pid().expect("it runs")).collect();
    let pacemaker_pids: Vec<Vec<i32>> = pacemaker.lab.nodes().into_iter().map(daemon_pids).collect();
    let all_pacemaker_pids = pacemaker_pids.concat();

    println!("\n| three nodes at rest, without agents | hafen, % of a core | Pacemaker and Corosync | ratio |");
    println!("|---|---|---|---|");
    for run in 1..=RUNS {
        let hafen_before = total_cpu_time(&hafen_pids);
        let pacemaker_before = total_cpu_time(&all_pacemaker_pids);
        std::thread::sleep(TIME_AT_REST);
        let hafen_percent = percent_of_core(total_cpu_time(&hafen_pids) - hafen_before);
        let pacemaker_percent = percent_of_core(total_cpu_time(&all_pacemaker_pids) - pacemaker_before);
        let ratio = hafen_percent / pacemaker_percent;
        println!("| run {run} | {hafen_percent:.2} | {pacemaker_percent:.2} | {ratio:.2} |");
    }
    println!("\n| memory of a node | hafen | Pacemaker and Corosync |\n|---|---|---|");
    for (number, (hafen_pid, node_pids)) in (1..).zip(hafen_pids.iter().zip(&pacemaker_pids)) {
        println!("| n{number} | {} | {} |", Memory::of_processes(&[*hafen_pid]), Memory::of_processes(node_pids));
    }
}

/// Starts Pacemaker, and gives it the quickstart.
fn start_cluster(lab: Lab) -> Cluster {
    services::prepare_web(&lab);
    lab.set_daemon_command("/opt/lab/pacemaker.sh run");
    lab.nodes().iter().for_each(|node| node.start_daemon());
    lab.wait_until(STEP_TIMEOUT, "all nodes are online", || is_idle(lab.node("n1")));
    lab.node("n1").sh(&format!("/opt/lab/pacemaker.sh configure {}", services::WEB_CONF)).ok();
    Cluster { lab }
}

pub fn is_idle(queried_node: Node<'_>) -> bool {
    queried_node.sh("/opt/lab/pacemaker.sh rests").success()
}

fn wait_until_idle_and_serving(cluster: &Cluster, queried_node: &str) {
    cluster.lab.wait_until(STEP_TIMEOUT, "the cluster rests", || {
        is_idle(cluster.lab.node(queried_node)) && cluster.serving_node().is_some()
    });
}

fn total_cpu_time(pids: &[i32]) -> Duration {
    pids.iter().map(|pid| cpu_time(*pid)).sum()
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

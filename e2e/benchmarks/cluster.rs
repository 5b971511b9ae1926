//! Outages, cold starts, pushes, and the cost of a cluster at rest.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::{Duration, Instant};

use crate::measure::{Memory, RUNS, TIME_AT_REST, cpu_time, measure_outage, percent_of_core, print_row};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{edit, quickstart, with_high_fence_limit};

/// An outage depends on the phases of several timers, so a median of few power cuts varies by a fifth.
const POWER_CUTS: usize = 15;
/// An idle leader sends a Raft request this often, and no successor is elected soon after one. The power cuts are
/// spread evenly over this time, because otherwise all of them could hit its best or its worst part.
const IDLE_RAFT_REQUEST_INTERVAL: Duration = Duration::from_millis(1200);

fn wait_until_all_nodes_are_back(cluster: &Cluster) {
    cluster.lab.wait_until(WAIT_TIMEOUT, "every node is back", || {
        cluster.lab.nodes().iter().all(|node| node.is_up()) && cluster.online_nodes("n1").len() == 3
    });
    cluster.settle();
}

fn print_power_cuts(cluster: &Cluster, fencing: &str) {
    for cuts_leader in [false, true] {
        let mut gaps = Vec::new();
        while gaps.len() < POWER_CUTS {
            let victim = cluster.serving_node().expect("served");
            let leader = cluster.leader("n1").expect("a leader");
            if (leader == victim) != cuts_leader {
                let destination_node = if cuts_leader { leader } else { cluster.other_running_node(&victim) };
                cluster.lab.node("n1").sh(&format!("hafen move web --to {destination_node} --reason bench")).ok();
                wait_until_all_nodes_are_back(cluster);
                continue;
            }
            // hafen notices a power cut sooner if a fencing device has read "on" during this boot of the node. Run the
            // check now instead of waiting some seconds for the periodic one.
            for node in cluster.lab.nodes() {
                node.sh("hafen fence check").ok();
            }
            std::thread::sleep(IDLE_RAFT_REQUEST_INTERVAL.mul_f64(gaps.len() as f64 / POWER_CUTS as f64));
            gaps.push(measure_outage(cluster, || cluster.lab.node(&victim).off(), || cluster.serving_node().is_some()));
            wait_until_all_nodes_are_back(cluster);
        }
        let victim = if cuts_leader { "the active node, which leads" } else { "the active node" };
        print_row(&format!("power cut of {victim}, with {fencing}"), gaps);
    }
}

/// hafen does not know `fence_lab`, so it first starts a node that reads "off", as it must for a hypervisor. Here the
/// same script has the name of a power switch's agent.
#[test]
fn bench_outages_with_power_switch() {
    let cluster = Cluster::quickstart();
    for node in cluster.lab.nodes() {
        node.sh("ln -sfn fence_lab /usr/sbin/fence_apc").ok();
    }
    let mut manifests = with_high_fence_limit(quickstart());
    edit(&mut manifests, "cluster.yaml", "agent: fence_lab", "agent: fence_apc");
    cluster.push_and_settle(&manifests);
    println!("\n| what | runs | ms: median (least–most) |\n|---|---|---|");
    print_power_cuts(&cluster, "a power switch");
}

#[test]
fn bench_outages() {
    let cluster = Cluster::quickstart();
    cluster.push("n1", &with_high_fence_limit(quickstart()), "").ok();
    println!("\n| what | runs | ms: median (least–most) |\n|---|---|---|");
    print_power_cuts(&cluster, "an unknown fence agent");
    let mut gaps = Vec::new();
    for _ in 0..RUNS {
        let node = cluster.serving_node().expect("served");
        let kill_nginx = || {
            cluster.lab.node(&node).sh("kill -9 $(pidof nginx)").ok();
        };
        gaps.push(measure_outage(&cluster, kill_nginx, || cluster.serving_node().is_some()));
        cluster.settle();
        cluster.lab.node("n1").sh("hafen cleanup web").ok();
        cluster.settle();
    }
    print_row("all nginx processes killed", gaps);
    let mut gaps = Vec::new();
    for _ in 0..RUNS {
        let source_node = cluster.serving_node().expect("served");
        let destination_node = cluster.other_running_node(&source_node);
        let move_service = || {
            cluster.lab.node("n1").sh(&format!("hafen move web --to {destination_node} --reason bench")).ok();
        };
        gaps.push(measure_outage(&cluster, move_service, || {
            cluster.serving_node().as_deref() == Some(&destination_node)
        }));
        cluster.settle();
    }
    print_row("hafen move (ocf:heartbeat:nginx sleeps 1 s in its stop)", gaps);
}

#[test]
fn bench_cold_start() {
    let cluster = Cluster::quickstart();
    let mut times = Vec::new();
    for _ in 0..3 {
        cluster.lab.all_off();
        let started_at = Instant::now();
        std::thread::scope(|scope| {
            for node in cluster.lab.nodes() {
                scope.spawn(move || node.on());
            }
        });
        cluster.lab.wait_until(WAIT_TIMEOUT, "the service answers", || cluster.serving_node().is_some());
        times.push(started_at.elapsed());
        wait_until_all_nodes_are_back(&cluster);
    }
    print_row("cold start of three nodes to the first answer", times);
}

/// Resources that do nothing, to measure how their number matters.
fn dummy_resources(count: usize) -> String {
    let dummy = |n| {
        format!(
            "---\napiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: d{n} }}\n\
             spec: {{ agent: \"ocf:heartbeat:Dummy\" }}\n"
        )
    };
    (0..count).map(dummy).collect()
}

/// Pushes the quickstart with so many dummies that the cluster has `resource_count` resources, and waits for them.
pub fn push_resources(cluster: &Cluster, resource_count: usize) {
    const QUICKSTART_RESOURCES: usize = 2;
    let mut manifests = quickstart();
    manifests.insert("dummies.yaml".into(), dummy_resources(resource_count - QUICKSTART_RESOURCES));
    cluster.push_and_settle(&manifests);
}

/// The time at the beginning of a log line.
fn logged_at(line: &str) -> Option<jiff::Timestamp> {
    line.split_whitespace().next()?.parse().ok()
}

/// From the nodes' logs: how long after the newest target was applied the first and the last resource started.
fn first_and_last_start_delay(cluster: &Cluster) -> Option<(Duration, Duration)> {
    let logs: Vec<String> = cluster.lab.nodes().iter().map(|node| node.logs()).collect();
    let lines = || logs.iter().flat_map(|log| log.lines());
    // The newest target is the one that was logged last. Its time is that of the first node that logged it.
    let is_target_line = |line: &&str| line.contains("new revision deployed");
    let newest_revision =
        lines().filter(is_target_line).max_by_key(|line| logged_at(line))?.split("revision=").nth(1)?;
    let target_applied_at =
        lines().filter(is_target_line).filter(|line| line.contains(newest_revision)).filter_map(logged_at).min()?;
    let start_delays =
        lines().filter(|line| line.contains("agent finished") && line.contains("op=start")).filter_map(|line| {
            let duration_ms: i64 = line.split(" ms=").nth(1)?.split_whitespace().next()?.parse().ok()?;
            let delay_ms = logged_at(line)?.as_millisecond() - duration_ms - target_applied_at.as_millisecond();
            u64::try_from(delay_ms).ok().map(Duration::from_millis)
        });
    let start_delays: Vec<Duration> = start_delays.collect();
    Some((start_delays.iter().min().copied()?, start_delays.iter().max().copied()?))
}

#[test]
fn bench_pushes() {
    let cluster = Cluster::quickstart();
    println!("\n| what | runs | ms: median (least–most) |\n|---|---|---|");
    let mut manifests = quickstart();
    let mut push_dummy_resources = |count: usize| {
        manifests.insert("dummies.yaml".into(), dummy_resources(count));
        cluster.push("n1", &manifests, "").ok();
        cluster.lab.wait_until(WAIT_TIMEOUT, "all run", || {
            let status = cluster.status("n1").unwrap_or_default();
            let resources = status["resources"].as_array().cloned().unwrap_or_default();
            resources.iter().filter(|resource| resource["phase"] == "Running").count() == count + 2
        });
        cluster.settle();
        first_and_last_start_delay(&cluster).expect("the logs tell")
    };
    let single_start_delays = (1..=RUNS).map(|count| push_dummy_resources(count).0).collect();
    print_row("one resource added by a push: applied to its start", single_start_delays);
    let (first_start_delay, last_start_delay) = push_dummy_resources(100 + RUNS);
    print_row("100 resources added by one push: applied to the first start", vec![first_start_delay]);
    print_row("100 resources added by one push: applied to the last start", vec![last_start_delay]);
}

#[derive(Clone, Default)]
struct ThreadUsage {
    name: String,
    cpu_ns: u64,
    wakeups: u64,
}

/// What each thread of a daemon has used so far, by thread id. A file that cannot be read any more counts as zero.
fn usage_by_thread(pid: i32) -> BTreeMap<OsString, ThreadUsage> {
    let mut usage = BTreeMap::new();
    for task in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let read_task_file = |file: &str| std::fs::read_to_string(task.path().join(file)).unwrap_or_default();
        let first_number =
            |text: &str| text.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or(0u64);
        let status = read_task_file("status");
        let context_switches =
            status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")).unwrap_or_default();
        let thread = ThreadUsage {
            name: read_task_file("comm").trim().to_owned(),
            cpu_ns: first_number(&read_task_file("schedstat")),
            wakeups: first_number(context_switches),
        };
        usage.insert(task.file_name(), thread);
    }
    usage
}

/// Formats what the threads of each name have used since `usage_before`. Threads that have ended are left out.
fn format_usage_at_rest(pid: i32, usage_before: &BTreeMap<OsString, ThreadUsage>) -> String {
    let mut usage_by_name: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    for (id, thread) in usage_by_thread(pid) {
        let before = usage_before.get(&id).cloned().unwrap_or_default();
        let (cpu_ns, wakeups) = usage_by_name.entry(thread.name).or_default();
        *cpu_ns += thread.cpu_ns.saturating_sub(before.cpu_ns);
        *wakeups += thread.wakeups.saturating_sub(before.wakeups);
    }
    let mut texts = Vec::new();
    for (name, (cpu_ns, wakeups)) in usage_by_name {
        let cpu_percent = percent_of_core(Duration::from_nanos(cpu_ns));
        texts.push(format!("{name} {cpu_percent:.2} {:.0}", wakeups as f64 / TIME_AT_REST.as_secs_f64()));
    }
    texts.join(" · ")
}

#[test]
fn bench_at_rest() {
    let cluster = Cluster::quickstart();
    println!("\n| at rest | % of a core | memory | by thread: %, wake-ups a second |\n|---|---|---|---|");
    for resource_count in [3, 103] {
        push_resources(&cluster, resource_count);
        // Wait until the work after a push is done, such as reading metadata and writing git objects.
        std::thread::sleep(Duration::from_secs(5));
        let leader = cluster.leader("n1").unwrap_or_default();
        let pids = ["n1", "n2", "n3"].map(|name| (name, cluster.lab.node(name).daemon_pid().expect("it runs")));
        let usage_before = pids.map(|(_, pid)| (cpu_time(pid), usage_by_thread(pid)));
        std::thread::sleep(TIME_AT_REST);
        for ((name, pid), (cpu_before, usage_before)) in pids.into_iter().zip(usage_before) {
            let cpu_percent = percent_of_core(cpu_time(pid) - cpu_before);
            let memory = Memory::of_processes(&[pid]);
            let leader_note = if leader == name { ", leads" } else { "" };
            println!(
                "| {resource_count} resources, {name}{leader_note} | {cpu_percent:.2} | {memory} | {} |",
                format_usage_at_rest(pid, &usage_before)
            );
        }
    }
}

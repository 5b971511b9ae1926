//! Measurements, run by hand: `cargo test -p hafen-log tests::measure -- --ignored --nocapture`.

use super::{LogConfig, LogTestCluster, marker_command};
use hafen_state::port::Log as _;
use std::time::{Duration, Instant};

fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    sorted[(sorted.len() - 1) * percent / 100]
}

async fn measure_profile(label: &str, config: LogConfig) {
    let cluster = LogTestCluster::with_voters(&["n1", "n2", "n3"], config).await;
    let leader_name = cluster.leader().await;
    let leader = cluster.node(leader_name.as_str());
    let mut latencies = Vec::new();
    for round in 0..300 {
        let started_at = Instant::now();
        leader.propose(marker_command(&format!("r{}", round % 10))).await.expect("commits");
        latencies.push(started_at.elapsed());
    }
    latencies.sort();
    let commits_per_second = 300.0 / latencies.iter().sum::<Duration>().as_secs_f64();
    println!(
        "{label}: one client: {commits_per_second:.0}/s, p50 {:?}, p99 {:?}",
        percentile(&latencies, 50),
        percentile(&latencies, 99)
    );
    let started_at = Instant::now();
    let clients: Vec<_> = (0..32)
        .map(|_| {
            let leader = leader.clone();
            tokio::spawn(async move {
                for _ in 0..20 {
                    leader.propose(marker_command("many")).await.expect("commits");
                }
            })
        })
        .collect();
    for client in clients {
        client.await.expect("ends");
    }
    println!("{label}: 32 clients: {:.0}/s", 640.0 / started_at.elapsed().as_secs_f64());
    let follower = ["n1", "n2", "n3"].into_iter().find(|name| *name != leader_name.as_str()).expect("three");
    cluster.isolate(leader_name.as_str());
    let started_at = Instant::now();
    cluster.node(follower).propose(marker_command("next")).await.expect("commits");
    println!("{label}: leader cut to next commit {:?}", started_at.elapsed());
    cluster.reconnect_all();
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn measure_commit_rate_and_leader_failover() {
    for _ in 0..3 {
        measure_profile("default", LogConfig::DEFAULT).await;
        measure_profile("fast", LogConfig::FAST).await;
    }
}

/// Processor time of this process so far: fields 14 and 15 of `/proc/self/stat` (see proc(5)), in ticks of 10 ms.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("reads");
    let after_name = stat.rsplit_once(')').expect("has a name").1;
    let ticks: u64 =
        after_name.split_whitespace().skip(11).take(2).map(|field| field.parse::<u64>().expect("ticks")).sum();
    Duration::from_millis(ticks * 10)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn measure_idle_cpu_and_restart_time() {
    for (label, config) in [("default", LogConfig::DEFAULT), ("fast", LogConfig::FAST)] {
        let cluster = LogTestCluster::with_voters(&["n1", "n2", "n3"], config).await;
        let started_at = Instant::now();
        let cpu_time_before = cpu_time();
        tokio::time::sleep(Duration::from_secs(10)).await;
        let cpu_share = (cpu_time() - cpu_time_before).as_secs_f64() / started_at.elapsed().as_secs_f64() / 3.0;
        println!("{label}: {:.2} % of a core per node at rest", cpu_share * 100.0);
        let started_at = Instant::now();
        cluster.stop_all().await;
        println!("{label}: stopped three nodes in {:?}", started_at.elapsed());
        let started_at = Instant::now();
        for name in ["n1", "n2", "n3"] {
            cluster.start(name).await;
        }
        let leader = cluster.leader().await;
        cluster.node(leader.as_str()).propose(marker_command("x")).await.expect("commits");
        println!("{label}: cold start of three nodes to the first commit {:?}", started_at.elapsed());
        cluster.stop_all().await;
    }
}

//! How long guests take to move, and to run again after a power cut.

use std::time::{Duration, Instant};

use crate::measure::RUNS;
use hafen_harness::checks::wait_for_command;
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::guests::{Hosts, guest, virsh_migrate_command};

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

#[test]
fn bench_ten_guests_are_drained() {
    let mut hosts = Hosts::new(", detection: { heartbeat: 500ms, suspectAfter: 20s }");
    let names: Vec<String> = (0..10).map(|number| format!("g{number}")).collect();
    let guest_documents: String = names.iter().map(|name| guest(name, "")).collect();
    hosts.deploy("empty.yaml", "");
    hosts.sh("n1", "hafen drain n2 && hafen drain n3");
    hosts.deploy("guests.yaml", &guest_documents);
    let boot_ids = || Vec::from_iter(names.iter().map(|name| hosts.wait_for_boot_id(name)));
    let first_boot_ids = boot_ids();
    hosts.sh("n1", "hafen undrain n2");
    // The first migration of a guest takes about twice as long as later ones, with either tool.
    time_drain(&hosts, "n1");
    time_drain(&hosts, "n2");
    let (mut drain_times, mut virsh_times, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    // The guests keep both cores busy, so times vary by 20 %. Each round runs both tools in both directions.
    for _ in 0..RUNS {
        let drain_there = time_drain(&hosts, "n1");
        let virsh_time = (time_virsh(&hosts, &names, "n2", "n1") + time_virsh(&hosts, &names, "n1", "n2")) / 2;
        let drain_time = (drain_there + time_drain(&hosts, "n2")) / 2;
        ratios.push(drain_time.div_duration_f64(virsh_time));
        drain_times.push(drain_time);
        virsh_times.push(virsh_time);
    }
    assert_eq!(boot_ids(), first_boot_ids, "a guest has rebooted");
    ratios.sort_by(f64::total_cmp);
    eprintln!(
        "ten guests: hafen drain {:.1?}; virsh migrate two at a time {:.1?}; ratios within a round {ratios:.2?}",
        median(drain_times),
        median(virsh_times)
    );
}

fn time_command(hosts: &Hosts, node: &str, command: &str) -> Duration {
    let started_at = Instant::now();
    hosts.sh(node, command);
    started_at.elapsed()
}

fn time_drain(hosts: &Hosts, node: &str) -> Duration {
    let time = time_command(hosts, node, &format!("hafen drain {node}"));
    hosts.sh(node, &format!("hafen undrain {node}"));
    time
}

fn time_virsh(hosts: &Hosts, guests: &[String], from: &str, to: &str) -> Duration {
    hosts.sh(from, "hafen maintenance on");
    let command = format!("printf '%s\\n' {} | xargs -P2 -I@ {}", guests.join(" "), virsh_migrate_command("@", to));
    let time = time_command(hosts, from, &command);
    hosts.sh(from, "hafen maintenance off; hafen wait --for synced");
    time
}

#[test]
fn bench_a_guest_runs_again_after_a_power_cut() {
    for settings in ["", ", detection: { profile: Fast }"] {
        let mut hosts = Hosts::new(settings);
        hosts.deploy("shop.yaml", &guest("shop", ""));
        let time_power_cut = |_| {
            let host = hosts.wait_for_host("shop");
            let lab = &hosts.cluster.lab;
            let survivor = hosts.cluster.other_running_node(&host);
            let index =
                hosts.cluster.status(&survivor).and_then(|status| status["index"].as_u64()).expect("it answers");
            let started_at =
                std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("it is after 1970");
            lab.node(&host).off();
            hosts.wait_for_boot_id("shop");
            lab.wait_until(WAIT_TIMEOUT, "it is back", || hosts.cluster.online_nodes(&survivor).len() == 3);
            wait_for_command(&hosts.cluster, &host, "virsh capabilities");
            let start_event =
                hosts.cluster.events_after(&survivor, index).into_iter().find(|event| event["kind"] == "Started");
            Duration::from_millis(start_event.and_then(|event| event["atMs"].as_u64()).expect("it has started"))
                - started_at
        };
        let times: Vec<Duration> = (0..5).map(time_power_cut).collect();
        eprintln!("from a power cut until QEMU runs{settings}: median {:?} of {times:?}", median(times.clone()));
    }
}

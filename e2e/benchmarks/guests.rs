//! How long guests take to move, and to run again after a power cut.

use std::time::{Duration, Instant};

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
    names.iter().for_each(|name| _ = hosts.wait_for_boot_id(name));
    hosts.sh("n1", "hafen undrain n2");
    let time_command = |node: &str, command: &str| {
        let started_at = Instant::now();
        hosts.sh(node, command);
        started_at.elapsed()
    };
    let mut drain_times = Vec::new();
    let mut virsh_times = [Vec::new(), Vec::new()];
    for _ in 0..3 {
        drain_times.push(time_command("n1", "hafen drain n1"));
        hosts.sh("n1", "hafen undrain n1; hafen maintenance on");
        for (parallel_migrations, from, to) in [(2, "n2", "n1"), (1, "n1", "n2")] {
            let command = format!(
                "printf '%s\\n' {} | xargs -P{parallel_migrations} -I@ {}",
                names.join(" "),
                virsh_migrate_command("@", to)
            );
            virsh_times[parallel_migrations - 1].push(time_command(from, &command));
        }
        hosts.sh("n1", "hafen maintenance off; hafen wait --for synced; hafen drain n2; hafen undrain n2");
    }
    let [serial_median, parallel_median] = virsh_times.map(median);
    eprintln!(
        "ten guests: hafen drain {:?}; virsh migrate {serial_median:?} one by one, {parallel_median:?} two at a time",
        median(drain_times)
    );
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

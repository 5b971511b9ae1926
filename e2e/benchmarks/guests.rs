//! How long guests take to move, and to run again after a power cut.

use std::time::{Duration, Instant};

use hafen_harness::checks::until;
use hafen_harness::cluster::SOON;
use hafen_harness::guests::{Hosts, by_hand, guest};

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

#[test]
fn bench_ten_guests_are_drained() {
    let mut hosts = Hosts::new(", detection: { heartbeat: 500ms, suspectAfter: 20s }");
    let names: Vec<String> = (0..10).map(|number| format!("g{number}")).collect();
    let all: String = names.iter().map(|name| guest(name, "")).collect();
    hosts.deploy("empty.yaml", "");
    hosts.sh("n1", "hafen drain n2 && hafen drain n3");
    hosts.deploy("guests.yaml", &all);
    names.iter().for_each(|name| _ = hosts.boot_of(name));
    hosts.sh("n1", "hafen undrain n2");
    let timed = |node: &str, command: &str| {
        let began = Instant::now();
        hosts.sh(node, command);
        began.elapsed()
    };
    let (mut drains, mut plain) = (Vec::new(), [Vec::new(), Vec::new()]);
    for _ in 0..3 {
        drains.push(timed("n1", "hafen drain n1"));
        hosts.sh("n1", "hafen undrain n1; hafen maintenance on");
        for (at_once, from, to) in [(2, "n2", "n1"), (1, "n1", "n2")] {
            let command = format!("printf '%s\\n' {} | xargs -P{at_once} -I@ {}", names.join(" "), by_hand("@", to));
            plain[at_once - 1].push(timed(from, &command));
        }
        hosts.sh("n1", "hafen maintenance off; hafen wait --for synced; hafen drain n2; hafen undrain n2");
    }
    let [single, double] = plain.map(median);
    eprintln!(
        "ten guests: hafen drain {:?}; virsh migrate {single:?} one by one, {double:?} two at a time",
        median(drains)
    );
}

#[test]
fn bench_a_guest_runs_again_after_a_power_cut() {
    for settings in ["", ", detection: { profile: Fast }"] {
        let mut hosts = Hosts::new(settings);
        hosts.deploy("shop.yaml", &guest("shop", ""));
        let cut = |_| {
            let (host, lab) = (hosts.host_of("shop"), &hosts.cluster.lab);
            let other = hosts.cluster.other_than(&host);
            let index = hosts.cluster.status(&other).and_then(|status| status["index"].as_u64()).expect("it answers");
            let began = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("it is after 1970");
            lab.node(&host).off();
            hosts.boot_of("shop");
            lab.wait_until(SOON, "it is back", || hosts.cluster.online(&other).len() == 3);
            until(&hosts.cluster, &host, "virsh capabilities");
            let started =
                hosts.cluster.events_after(&other, index).into_iter().find(|event| event["kind"] == "Started");
            Duration::from_millis(started.and_then(|event| event["atMs"].as_u64()).expect("it has started")) - began
        };
        let times: Vec<Duration> = (0..5).map(cut).collect();
        eprintln!("from a power cut until QEMU runs{settings}: median {:?} of {times:?}", median(times.clone()));
    }
}

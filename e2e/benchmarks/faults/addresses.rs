//! An address that follows a check, on two nodes and a witness, beside keepalived's `track_script` on two nodes.

use super::stacks::INSTALL_AGENTS;
use super::{CLUSTER_AGE, Outage, measure_outage_after, round_count};
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::lab::{Cable, Lab, Link, Node};
use hafen_harness::manifests::{document, example};
use hafen_harness::units::write_file;
use std::thread::sleep;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Manager {
    Hafen,
    Keepalived,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    PowerCut,
    PowerCutOfLeader,
    PulledCable,
    FailedCheck,
    PlannedMove,
    SwitchReboot,
    MissedAnnouncements,
}

const ROWS: [(&str, Event); 7] = [
    ("power cut", Event::PowerCut),
    ("power cut of the leader", Event::PowerCutOfLeader),
    ("pulled cable", Event::PulledCable),
    ("failed check, 2 of 1 s", Event::FailedCheck),
    ("planned move", Event::PlannedMove),
    ("after a reboot of the clients' switch", Event::SwitchReboot),
    ("planned move, unheard for 3 s", Event::MissedAnnouncements),
];

#[test]
fn bench_addresses() {
    println!("\n| outage in s | hafen | keepalived |\n|---|---|---|");
    for (name, event) in ROWS {
        let (mut hafen_outages, mut keepalived_outages) = (Vec::new(), Vec::new());
        for round in 0..round_count() {
            // An outage depends on the time since the last advertisement or check, so the rounds cover that second.
            let age = CLUSTER_AGE + Duration::from_secs_f64(round as f64 / round_count() as f64);
            let [hafen, keepalived] = std::thread::scope(|scope| {
                let threads =
                    [Manager::Hafen, Manager::Keepalived].map(|it| scope.spawn(move || measure(it, event, age)));
                threads.map(|thread| thread.join().expect("the lab works"))
            });
            hafen_outages.push(hafen);
            keepalived_outages.push(keepalived);
        }
        println!("| {name} | {} | {} |", median_and_range(hafen_outages), median_and_range(keepalived_outages));
    }
}

fn median_and_range(mut outages: Vec<Outage>) -> String {
    outages.sort();
    format!("{} ({} to {})", outages[outages.len() / 2], outages[0], outages[outages.len() - 1])
}

fn measure(manager: Manager, event: Event, age: Duration) -> Outage {
    let lab = Lab::beside_others(if manager == Manager::Hafen { 3 } else { 2 });
    for name in ["n1", "n2"] {
        lab.node(name).sh(INSTALL_AGENTS).ok();
        lab.node(name).sh("/opt/lab/Web start").ok();
    }
    // A router keeps its entries, and so depends on the announcements.
    lab.client_sh("for file in /proc/sys/net/ipv4/neigh/*/base_reachable_time_ms; do echo 600000 >$file; done").ok();
    let cluster = match manager {
        Manager::Hafen => start_hafen(lab, event == Event::PowerCutOfLeader),
        Manager::Keepalived => start_keepalived(lab),
    };
    cluster.lab.wait_until(WAIT_TIMEOUT, "the server answers", || cluster.serving_node().is_some());
    sleep(age);
    measure_outage_after(&cluster, |active_node| cause(&cluster, manager, event, active_node))
}

fn start_hafen(lab: Lab, runs_on_leader: bool) -> Cluster {
    lab.set_daemon_command("hafen agent");
    let health = "command: [/usr/bin/test, \"!\", -e, /run/is-broken], interval: 1s, failures: 2";
    let spec = format!("agent: \"ocf:hafen:External\", address: {VIP}/24, stateless: true, health: {{ {health} }}");
    let mut manifests = example("stateless");
    manifests.insert("web.yaml".into(), document("Resource", "web", &spec));
    let cluster = Cluster::in_lab(lab);
    cluster.push_and_settle(&manifests);
    let leader = cluster.leader("n3").expect("there is a leader");
    let node = if (leader == "n1") == runs_on_leader { "n1" } else { "n2" };
    assert_eq!(node == leader, runs_on_leader, "the witness leads");
    if cluster.serving_node().as_deref() != Some(node) {
        cluster.hafen("n3", &format!("move web --to {node}")).ok();
    }
    cluster
}

fn start_keepalived(lab: Lab) -> Cluster {
    lab.set_daemon_command("keepalived --dont-fork");
    let config = format!(
        "vrrp_script works {{\nscript \"/usr/bin/test '!' -e /run/is-broken\"\ninterval 1\nfall 2\n}}\n\
         vrrp_instance web {{\ninterface eth0\nvirtual_router_id 80\nvirtual_ipaddress {{\n{VIP}/24\n}}\n\
         track_script {{\nworks\n}}\n}}"
    );
    for node in lab.nodes() {
        write_file(node, "/etc/keepalived/keepalived.conf", &config);
        node.start_daemon();
    }
    Cluster { lab }
}

/// Returns the time from which the outage counts.
fn cause(cluster: &Cluster, manager: Manager, event: Event, active_node: Node<'_>) -> Instant {
    let standby = if active_node.name() == "n1" { "n2" } else { "n1" };
    let move_address = || match manager {
        Manager::Hafen => _ = cluster.hafen("n3", &format!("move web --to {standby} --no-wait")).ok(),
        Manager::Keepalived => active_node.stop_daemon(),
    };
    let began_at = Instant::now();
    match event {
        Event::PowerCut | Event::PowerCutOfLeader => active_node.off(),
        Event::PulledCable => active_node.set_cable(Link::Eth0, Cable::Pulled),
        Event::FailedCheck => _ = active_node.sh("touch /run/is-broken; kill -STOP $(pidof nginx)").ok(),
        Event::PlannedMove => move_address(),
        Event::MissedAnnouncements => {
            cluster.lab.cut(standby, "client");
            move_address();
            sleep(Duration::from_secs(3));
            cluster.lab.heal();
        }
        Event::SwitchReboot => {
            cluster.lab.nodes().iter().for_each(|node| node.set_cable(Link::Eth0, Cable::Pulled));
            sleep(Duration::from_secs(20));
            cluster.lab.nodes().iter().for_each(|node| node.set_cable(Link::Eth0, Cable::Plugged));
            return Instant::now();
        }
    }
    began_at
}

//! A Balancer beside the same HAProxy configuration, started by hand under keepalived.
//!
//! The admin of the second lab restarts one backend after the other, and waits until HAProxy uses it again. That admin
//! does not drain backends through HAProxy's socket.

use hafen_harness::balancer::load::{LoadReport, load_during};
use hafen_harness::balancer::{
    ADDRESS, AGENT, MANIFEST, Shop, URL, install_certificate, on_all_nodes, prepare_nodes, shop_manifests,
};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::lab::{Lab, Node};
use hafen_harness::manifests::edit;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

const EVENTS: [&str; 8] = [
    "drain of a backend's node",
    "changed file",
    "changed parameter",
    "renewed certificate",
    "a version that answers 500",
    "drain of the balancer's node, 20 times",
    "power cut of a backend",
    "power cut of the balancer's node",
];
const MOVE_COUNT: usize = 20;
const THROUGHPUT_RUNS: usize = 12;
const THROUGHPUT_RUN_TIME: Duration = Duration::from_secs(10);
/// The speed of a virtual machine varies by a tenth from one second to the next, so the labs take much shorter turns.
const TIME_SLICE: Duration = Duration::from_millis(50);
const HAPROXY_FILES: &str = "/etc/haproxy/hafen-shop /etc/systemd/system/hafen-balancer-shop.service";
/// A backend that is fast enough to let HAProxy limit the throughput.
const PREPARE_NGINX: &str =
    "echo 'server { listen 8080; access_log off; return 200; }' >/etc/nginx/sites-enabled/default";

#[test]
fn bench_balancer_throughput() {
    let mut manifests = shop_manifests(3);
    edit(&mut manifests, MANIFEST, "ocf:lab:Api", "systemd:nginx");
    let shop = Shop::prepare();
    on_all_nodes(&shop.cluster.lab, PREPARE_NGINX);
    shop.deploy(&manifests);
    let start_nginx = format!("{PREPARE_NGINX} && systemctl start nginx");
    let peer = KeepalivedLab::new(shop.cluster.lab.start_another(), &haproxy_files(&shop), &start_nginx);
    let (mut rates, mut peer_rates, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    let lab = &shop.cluster.lab;
    let (started_at, cpu_time_before) = (Instant::now(), cpu_time_of_daemons(lab));
    for run in 1..=THROUGHPUT_RUNS {
        let (rate, peer_rate);
        if run % 2 == 0 {
            [rate, peer_rate] = requests_per_second([lab, &peer.lab]);
        } else {
            [peer_rate, rate] = requests_per_second([&peer.lab, lab]);
        }
        eprintln!("run {run} of {THROUGHPUT_RUNS}: hafen {rate:.0}, keepalived {peer_rate:.0} requests per second");
        rates.push(rate);
        peer_rates.push(peer_rate);
        ratios.push(100.0 * rate / peer_rate);
    }
    println!("| requests per second | hafen {} | keepalived {} |", describe(rates), describe(peer_rates));
    println!("| hafen's share of keepalived's rate, in % | {} |", describe(ratios));
    // The daemons also run during the turns of the other lab, so the ratio does not show what they cost.
    let cores = (cpu_time_of_daemons(lab) - cpu_time_before).div_duration_f64(started_at.elapsed());
    println!("| hafen's three daemons with their agents, in % of a core | {:.1} |", 100.0 * cores);
}

/// The median, and the quartiles in parentheses.
fn describe(mut values: Vec<f64>) -> String {
    values.sort_by(f64::total_cmp);
    let [lower, median, upper] = [1, 2, 3].map(|quarters| values[values.len() * quarters / 4]);
    format!("{median:.1} ({lower:.1}–{upper:.1})")
}

/// Loads the two labs in turns, by stopping and continuing their clients.
fn requests_per_second(labs: [&Lab; 2]) -> [f64; 2] {
    let clients = labs.map(start_wrk);
    let deadline = Instant::now() + THROUGHPUT_RUN_TIME;
    while Instant::now() < deadline {
        for client in &clients {
            let pid = Pid::from_raw(client.id().cast_signed());
            kill(pid, Signal::SIGSTOP).expect("it is our child");
            std::thread::sleep(TIME_SLICE);
            kill(pid, Signal::SIGCONT).expect("it is our child");
        }
    }
    // Each client has run for half of the time.
    clients.map(|client| 2.0 * rate_of_wrk(client))
}

fn start_wrk(lab: &Lab) -> Child {
    let wrk = format!("wrk --threads 1 --connections 32 --duration {}s {URL}", THROUGHPUT_RUN_TIME.as_secs());
    lab.client_process(&wrk).stdout(Stdio::piped()).spawn().expect("nsenter is installed")
}

fn rate_of_wrk(wrk: Child) -> f64 {
    let output = wrk.wait_with_output().expect("it is our child");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(!report.contains("Non-2xx"), "{report}");
    let rate = report.lines().find_map(|line| line.strip_prefix("Requests/sec:")).expect("wrk prints the rate");
    rate.trim().parse().expect("the rate is a number")
}

/// Unlike `measure::cpu_time`, this includes the agents that the daemons have run.
fn cpu_time_of_daemons(lab: &Lab) -> Duration {
    let mut total = Duration::ZERO;
    for node in lab.nodes() {
        let ticks = node.sh("awk '{ print $14 + $15 + $16 + $17 }' /proc/$(pgrep -xo hafen)/stat").ok();
        total += Duration::from_millis(10) * ticks.parse::<u32>().expect("awk prints a number");
    }
    total
}

#[test]
fn bench_balancer_events() {
    let shop = Shop::new(&shop_manifests(3));
    let files = haproxy_files(&shop);
    let reports = events_under_hafen(shop);
    let peer_reports = KeepalivedLab::new(Lab::with_systemd(3), &files, &start_backend_command("good")).run_events();
    for ((event, report), peer_report) in EVENTS.iter().zip(reports).zip(peer_reports) {
        println!("| {event} | hafen: {report} | keepalived: {peer_report} |");
    }
}

fn events_under_hafen(shop: Shop) -> [LoadReport; EVENTS.len()] {
    let mut manifests = shop_manifests(3);
    let cut_power = |node: &str| {
        shop.cluster.lab.node(node).off();
        shop.wait_for_return(node);
    };
    [
        shop.load_during(|| shop.drain_and_return(shop.backend_node())),
        shop.load_during(|| _ = shop.update(&mut manifests, "file-1", "file-2")),
        shop.load_during(|| _ = shop.update(&mut manifests, "param-1", "param-2")),
        shop.load_during(|| shop.renew_certificate(365)),
        shop.load_during(|| shop.push_bad_version(&manifests, "param-2")),
        shop.load_during(|| (0..MOVE_COUNT).for_each(|_| shop.drain_and_return(&shop.address_node()))),
        shop.load_during(|| cut_power(shop.backend_node())),
        shop.load_during(|| cut_power(&shop.address_node())),
    ]
}

/// An archive of the files that hafen has generated.
fn haproxy_files(shop: &Shop) -> Vec<u8> {
    shop.cluster.lab.node("n1").sh(&format!("tar -cPf /srv/shared/haproxy.tar {HAPROXY_FILES}")).ok();
    std::fs::read(shop.cluster.lab.shared().join("haproxy.tar")).expect("tar has written it")
}

fn start_backend_command(version: &str) -> String {
    format!("touch /etc/api.conf && OCF_RESKEY_version={version} {AGENT} start")
}

struct KeepalivedLab {
    lab: Lab,
}

impl KeepalivedLab {
    fn new(lab: Lab, haproxy_files: &[u8], start_backend: &str) -> Self {
        prepare_nodes(&lab);
        std::fs::write(lab.shared().join("haproxy.tar"), haproxy_files).expect("the storage is writable");
        for (index, node) in lab.nodes().into_iter().enumerate() {
            let config = format!(
                "vrrp_instance shop {{\nstate BACKUP\nnopreempt\ninterface eth0\nvirtual_router_id 80\npriority {}\n\
                 virtual_ipaddress {{\n{ADDRESS}/24\n}}\n}}",
                200 - 20 * index
            );
            node.sh(&format!("echo '{config}' >/etc/keepalived/keepalived.conf && tar -xPf /srv/shared/haproxy.tar"))
                .ok();
            node.sh(&format!("{start_backend} && systemctl start hafen-balancer-shop keepalived")).ok();
        }
        let peer = Self { lab };
        peer.wait_until_ready();
        peer
    }

    fn run_events(&self) -> [LoadReport; EVENTS.len()] {
        let lab = &self.lab;
        [
            load_during(lab, URL, || self.drain_and_return(self.node(false))),
            load_during(lab, URL, || self.restart_backends("echo changed >/etc/api.conf", "good")),
            load_during(lab, URL, || self.restart_backends("true", "better")),
            load_during(lab, URL, || self.renew_certificate()),
            load_during(lab, URL, || self.try_bad_version()),
            load_during(lab, URL, || (0..MOVE_COUNT).for_each(|_| self.drain_and_return(self.node(true)))),
            load_during(lab, URL, || self.cut_power(self.node(false))),
            load_during(lab, URL, || self.cut_power(self.node(true))),
        ]
    }

    fn find_node(&self, has_address: bool) -> Option<Node<'_>> {
        let command = format!("ip -o address | grep -q ' {ADDRESS}/'");
        self.lab.nodes().into_iter().find(|node| node.is_up() && node.sh(&command).success() == has_address)
    }

    fn node(&self, has_address: bool) -> Node<'_> {
        self.find_node(has_address).expect("one node has the address, and the others do not")
    }

    fn wait_until_ready(&self) {
        self.lab.wait_until(WAIT_TIMEOUT, "the address and all backends are up", || {
            self.find_node(true).is_some()
                && self.lab.nodes().iter().all(|node| node.sh("curl -sf 127.0.0.1:8080").success())
        });
        // HAProxy needs two checks.
        std::thread::sleep(Duration::from_secs(3));
    }

    fn start_services(&self, node: Node<'_>) {
        self.lab.wait_until(WAIT_TIMEOUT, "a node has the address", || self.find_node(true).is_some());
        node.sh(&format!("{} && systemctl start hafen-balancer-shop keepalived", start_backend_command("good"))).ok();
        self.wait_until_ready();
    }

    fn drain_and_return(&self, node: Node<'_>) {
        node.sh("systemctl stop keepalived && systemctl stop hafen-balancer-shop api").ok();
        self.start_services(node);
    }

    fn cut_power(&self, node: Node<'_>) {
        node.off();
        node.on();
        self.start_services(node);
    }

    fn restart_backends(&self, change: &str, version: &str) {
        for node in self.lab.nodes() {
            node.sh(&format!("{change} && {AGENT} stop && {}", start_backend_command(version))).ok();
            self.wait_until_ready();
        }
    }

    fn renew_certificate(&self) {
        install_certificate(&self.lab, "renewed", 365);
        on_all_nodes(
            &self.lab,
            "cp /etc/shop.pem /etc/haproxy/hafen-shop/certificate.pem && systemctl reload hafen-balancer-shop",
        );
        self.wait_until_ready();
    }

    /// The admin gives up after the same 10 s as hafen.
    fn try_bad_version(&self) {
        let [bad, good] = ["bad", "good"].map(start_backend_command);
        self.lab.node("n1").sh(&format!("{AGENT} stop && {bad} && sleep 10 && {AGENT} stop && {good}")).ok();
        self.wait_until_ready();
    }
}

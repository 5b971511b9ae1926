//! The environment of the demo: the lab, or processes without root. The demo uses both through the same trait.

use std::collections::BTreeMap;
use std::path::Path;

use hafen_harness::lab::{Lab, Output, Probe, ProbeKind, check_host, http_get};
use hafen_harness::rootless::Rootless;
use hafen_harness::{manifests, units};

const LAB_SERVICE: &str = "10.77.0.100:8080";

/// Three nodes, a client and a power switch.
pub trait DemoEnvironment {
    fn introduction(&self) -> String;
    fn about_power_cut(&self) -> String;
    fn nodes(&self) -> Vec<String>;
    /// The node's addresses, in the form that `--addresses` expects.
    fn addresses(&self, node: &str) -> String;
    /// More options for `init` and `join`.
    fn listen_option(&self) -> String;
    /// The path of a node's repository on that node.
    fn repository(&self, node: &str) -> String;
    fn manifests(&self) -> BTreeMap<String, String>;
    fn sh(&self, node: &str, command: &str) -> Output;
    fn start_daemon(&self, node: &str);
    fn off(&self, node: &str);
    fn url(&self) -> String;
    /// Runs a shell command on the client.
    fn client(&self, command: &str) -> Output;
    /// Sends a request from the client, and returns the page.
    fn request_page(&self) -> std::io::Result<String>;
    fn probe(&self) -> Probe;
}

/// Creates the lab if this machine allows it, and otherwise the environment without root.
pub fn open(rootless: bool, playground_dir: &Path) -> Box<dyn DemoEnvironment> {
    if !rootless && nix::unistd::geteuid().is_root() {
        match check_host().and_then(|()| check_cgroups()) {
            Ok(()) => {
                let lab = Lab::with_systemd(3);
                units::install_hafen_units(&lab);
                return Box::new(lab);
            }
            Err(reason) => println!("Machines cannot be made here ({reason}), so the demo does what works without.\n"),
        }
    }
    Box::new(Rootless::new(playground_dir))
}

fn check_cgroups() -> Result<(), String> {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    if mounts.contains(" cgroup2 rw") { Ok(()) } else { Err("systemd needs cgroup v2".to_owned()) }
}

impl DemoEnvironment for Lab {
    fn introduction(&self) -> String {
        "Three machines are up: n1, n2 and n3. They are made of Linux namespaces: each has its own processes, network cards, \
         disk and\npower. A fourth, the client, is on the same network. The programs are the real ones: hafen, git, systemd, nginx."
            .into()
    }

    fn about_power_cut(&self) -> String {
        "Every process of a machine and its network cards are gone at once. It happens to the active".into()
    }

    fn nodes(&self) -> Vec<String> {
        self.nodes().iter().map(|node| node.name().to_owned()).collect()
    }

    fn addresses(&self, node: &str) -> String {
        self.node(node).addresses()
    }

    fn listen_option(&self) -> String {
        String::new()
    }

    fn repository(&self, _node: &str) -> String {
        "/var/lib/hafen/repo.git".into()
    }

    fn manifests(&self) -> BTreeMap<String, String> {
        manifests::example("quickstart")
    }

    fn sh(&self, node: &str, command: &str) -> Output {
        self.node(node).sh(command)
    }

    fn start_daemon(&self, node: &str) {
        self.node(node).start_daemon();
    }

    fn off(&self, node: &str) {
        self.node(node).off();
    }

    fn url(&self) -> String {
        format!("http://{LAB_SERVICE}/")
    }

    fn client(&self, command: &str) -> Output {
        self.client_sh(command)
    }

    fn request_page(&self) -> std::io::Result<String> {
        self.client_http(LAB_SERVICE)
    }

    fn probe(&self) -> Probe {
        Lab::probe(self, LAB_SERVICE, ProbeKind::Http)
    }
}

impl DemoEnvironment for Rootless {
    fn introduction(&self) -> String {
        "This demo is not run by root. So its three \"machines\" n1, n2 and n3 are processes of yours, on 127.0.0.1 to 127.0.0.3,\n\
         with their files in a temporary folder; the service is a small web server, and no address moves. The rest is real:\n\
         hafen, git, and a fence agent that kills everything on a machine. As root, `make demo` makes real networks."
            .into()
    }

    fn about_power_cut(&self) -> String {
        "Every process of a machine is killed at once. It happens to the active".into()
    }

    fn nodes(&self) -> Vec<String> {
        self.nodes().map(str::to_owned).into()
    }

    fn addresses(&self, node: &str) -> String {
        self.address(node)
    }

    fn listen_option(&self) -> String {
        format!(" --listen {}", self.node_port())
    }

    fn repository(&self, _node: &str) -> String {
        "$HAFEN_DATA_DIR/repo.git".into()
    }

    fn manifests(&self) -> BTreeMap<String, String> {
        self.manifests()
    }

    fn sh(&self, node: &str, command: &str) -> Output {
        self.sh(node, command)
    }

    fn start_daemon(&self, node: &str) {
        self.on(node);
    }

    fn off(&self, node: &str) {
        self.off(node);
    }

    fn url(&self) -> String {
        format!("http://{}/", self.web())
    }

    fn client(&self, command: &str) -> Output {
        self.sh("n1", command)
    }

    fn request_page(&self) -> std::io::Result<String> {
        http_get(&self.web(), std::time::Duration::from_secs(1))
    }

    fn probe(&self) -> Probe {
        Probe::local(&self.web(), ProbeKind::Http)
    }
}

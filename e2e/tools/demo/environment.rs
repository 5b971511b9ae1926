//! The environment of the demo: the lab, or processes without root. The demo uses both through the same trait.

use std::collections::BTreeMap;

use hafen_harness::lab::{Lab, Output, Probe, ProbeKind, check_host, http_get, services};
use hafen_harness::rootless::Rootless;
use hafen_harness::{cluster, manifests};

/// Three nodes, a client and a power switch.
pub trait DemoEnvironment {
    fn introduction(&self) -> String;
    fn about_manifests(&self) -> String;
    fn about_power_cut(&self) -> String;
    fn nodes(&self) -> Vec<String>;
    /// The node's addresses, in the form that `--addresses` expects.
    fn addresses(&self, node: &str) -> String;
    /// More options for `init` and `join`.
    fn listen_option(&self) -> String;
    /// The path of a node's repository on that node.
    fn repository(&self, node: &str) -> String;
    fn manifests(&self) -> BTreeMap<String, String>;
    /// The resource that the demo is about.
    fn resource(&self) -> &'static str;
    fn sh(&self, node: &str, command: &str) -> Output;
    fn start_daemon(&self, node: &str);
    fn off(&self, node: &str);
    fn url(&self) -> String;
    /// Runs a shell command on the client.
    fn client(&self, command: &str) -> Output;
    /// Sends a request from the client, and returns the name of the node that answers.
    fn request_page(&self) -> std::io::Result<String>;
    fn probe(&self) -> Probe;
    fn logs(&self) -> String;
}

/// Creates the lab if this machine allows it, and otherwise the environment without root.
pub fn open(rootless: bool) -> Option<Box<dyn DemoEnvironment>> {
    if !rootless && nix::unistd::geteuid().is_root() {
        match check_host() {
            Ok(()) => {
                let lab = Lab::new(3);
                lab.set_daemon_command(cluster::DAEMON_COMMAND);
                services::prepare_web(&lab);
                return Some(Box::new(lab));
            }
            Err(reason) => println!("Machines cannot be made here ({reason}), so the demo does what works without.\n"),
        }
    }
    let machines = Rootless::new().inspect_err(|error| eprintln!("error: {error}")).ok()?;
    Some(Box::new(machines))
}

impl DemoEnvironment for Lab {
    fn introduction(&self) -> String {
        "Three machines are up: n1, n2 and n3. They are made of Linux namespaces: each has its own processes, network cards, \
         disk and\npower. A fourth, the client, is on the same network. The programs are the real ones: hafen, git, nginx."
            .into()
    }

    fn about_manifests(&self) -> String {
        format!(
            "The manifests say what shall run: nginx behind the virtual address 10.77.0.100.\n\
             Its config file, {}, lets nginx answer with the name of its node.\n",
            services::WEB_CONF
        )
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
        manifests::quickstart()
    }

    fn resource(&self) -> &'static str {
        "web-server"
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
        "http://10.77.0.100/".into()
    }

    fn client(&self, command: &str) -> Output {
        self.client_sh(command)
    }

    fn request_page(&self) -> std::io::Result<String> {
        self.client_http("10.77.0.100")
    }

    fn probe(&self) -> Probe {
        Lab::probe(self, "10.77.0.100:80", ProbeKind::Http)
    }

    fn logs(&self) -> String {
        // Nothing to return: the lab itself prints its logs after a panic.
        String::new()
    }
}

impl DemoEnvironment for Rootless {
    fn introduction(&self) -> String {
        "This demo is not run by root. So its three \"machines\" n1, n2 and n3 are processes of yours, on 127.0.0.1 to 127.0.0.3,\n\
         with their files in a temporary folder; the service is a small web server, and no address moves. The rest is real:\n\
         hafen, git, and a fence agent that kills everything on a machine. As root, `make demo` makes real networks."
            .into()
    }

    fn about_manifests(&self) -> String {
        format!(
            "The manifests (e2e/harness/rootless/manifests) say what shall run: one web server, on {}.\n",
            self.web()
        )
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
        if self.node_port() == 7443 { String::new() } else { format!(" --listen {}", self.node_port()) }
    }

    fn repository(&self, _node: &str) -> String {
        "$HAFEN_DATA_DIR/repo.git".into()
    }

    fn manifests(&self) -> BTreeMap<String, String> {
        self.manifests()
    }

    fn resource(&self) -> &'static str {
        "web"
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
        self.sh("admin", command)
    }

    fn request_page(&self) -> std::io::Result<String> {
        http_get(&self.web(), std::time::Duration::from_secs(1))
    }

    fn probe(&self) -> Probe {
        Probe::local(&self.web(), ProbeKind::Http)
    }

    fn logs(&self) -> String {
        // Nothing to return: after a panic, `Rootless` prints its logs itself.
        String::new()
    }
}

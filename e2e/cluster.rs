//! A hafen cluster in the lab: starts it, pushes manifests to it, and reads its status.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use crate::lab::{Lab, Node, Output, Probe, ProbeKind, services};

/// The virtual address of the quickstart.
pub const VIP: &str = "10.77.0.100";

/// A gap shorter than this proves that the web server was not restarted, because its agent sleeps for a second when it
/// stops the server. The benchmarks measure how short gaps really are; a machine that runs tests may be busy.
pub const UNDISTURBED: Duration = Duration::from_millis(900);

/// Long enough for everything except a start of MariaDB, on a busy machine with two cores.
pub const SOON: Duration = Duration::from_secs(60);

/// The command that starts the daemon on a node. The level `info` is enough: a failed test prints the end of the log.
pub const STACK: &str = "hafen agent";

/// A lab with a cluster on it.
pub struct Cluster {
    pub lab: Lab,
}

/// The files of a tree of manifests: path → text.
pub type Manifests = BTreeMap<String, String>;

/// The files of an example in `manifests/`.
pub fn example(name: &str) -> Manifests {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("manifests").join(name);
    let mut files = Manifests::new();
    for entry in std::fs::read_dir(&root).expect("the example exists") {
        let path: PathBuf = entry.expect("readable").path();
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        files.insert(name, std::fs::read_to_string(&path).expect("text"));
    }
    files
}

/// The quickstart, but with the lab's configuration of the web server, which answers with the name of its node.
pub fn quickstart() -> Manifests {
    let mut files = example("quickstart");
    for text in files.values_mut() {
        *text = text.replace("/etc/nginx/nginx.conf", services::WEB_CONF);
    }
    files
}

/// The quickstart for tests that cut the power more often than `maxFences` allows by default.
pub fn with_many_fences(mut quickstart: Manifests) -> Manifests {
    let cluster = quickstart.get_mut("cluster.yaml").expect("the quickstart has it");
    *cluster = cluster.replace("spec: {}", "spec: { fencing: { maxFences: 100 } }");
    quickstart
}

/// The example with a database on shared storage. The lab's two power switches are its fencing devices.
pub fn mariadb() -> Manifests {
    let mut files = example("mariadb");
    for text in files.values_mut() {
        let lines = text.lines().filter(|line| !line.starts_with("  secrets:") && !line.starts_with("  targets:"));
        let lines = lines.map(|line| match line.trim() {
            "agent: fence_apc_snmp" => "  agent: fence_lab",
            "params: { ip: 10.78.0.5, username: hafen }" => "  params: { pdu: pdu-a }",
            "params: { ip: 10.78.0.6, username: hafen }" => "  params: { pdu: pdu-b }",
            _ => line,
        });
        *text = lines.collect::<Vec<_>>().join("\n");
    }
    files
}

impl Cluster {
    /// Nodes that have joined, without manifests. `None` if this machine cannot make a lab.
    pub fn new(nodes: usize) -> Option<Self> {
        let lab = Lab::new(nodes)?;
        lab.set_stack(STACK);
        Some(Self::found_in(lab))
    }

    /// Creates a cluster in a lab whose start command is already set.
    pub fn found_in(lab: Lab) -> Self {
        let cluster = Self { lab };
        cluster.found();
        cluster
    }

    /// Like `new`, but systemd is PID 1 of the nodes. Before anything starts, `prepare` may write files and set another
    /// start command.
    pub fn with_systemd(nodes: usize, prepare: impl FnOnce(&Lab)) -> Option<Self> {
        let lab = Lab::with_systemd(nodes)?;
        prepare(&lab);
        let cluster = Self { lab };
        cluster.found();
        Some(cluster)
    }

    fn found(&self) {
        services::prepare_web(&self.lab);
        let first = self.lab.node("n1");
        first.sh(&format!("hafen init --name n1 --addresses {} --cluster lab", addresses(first))).ok();
        first.start_daemon();
        self.lab.wait_until(SOON, "the first node leads", || self.status("n1").is_some_and(|s| !s["leader"].is_null()));
        for node in self.lab.nodes().into_iter().skip(1) {
            let token = first.sh("hafen token").ok();
            let name = node.name();
            node.sh(&format!("echo '{token}' | hafen join - --name {name} --addresses {}", addresses(node))).ok();
            node.start_daemon();
        }
        let all = self.lab.nodes().len();
        self.lab.wait_until(SOON, "all nodes have joined", || self.online("n1").len() == all);
    }

    /// A cluster to which these manifests were pushed, on n1.
    pub fn with(nodes: usize, manifests: &Manifests) -> Option<Self> {
        let cluster = Self::new(nodes)?;
        cluster.push("n1", manifests, "").ok();
        Some(cluster)
    }

    /// A cluster that runs the quickstart. Its web server already answers.
    pub fn quickstart() -> Option<Self> {
        let cluster = Self::with(3, &quickstart())?;
        cluster.lab.wait_until(SOON, "all nodes vote", || {
            cluster.status("n1").is_some_and(|s| s["voters"].as_array().is_some_and(|voters| voters.len() == 3))
        });
        cluster.lab.wait_until(SOON, "the web server answers", || cluster.served_by().is_some());
        cluster.settle();
        Some(cluster)
    }

    /// Commits these manifests on a node, and pushes them to the same node.
    pub fn push(&self, node: &str, manifests: &Manifests, options: &str) -> Output {
        let node = self.lab.node(node);
        self.commit(node, manifests);
        node.sh(&format!("cd /root/manifests && git push {options} /var/lib/hafen/repo.git main 2>&1"))
    }

    /// Writes the manifests and commits them on top of the branch in the node's repository.
    pub fn commit(&self, node: Node<'_>, manifests: &Manifests) {
        node.sh(
            "export HOME=/root; git config --global user.email admin@example.net; git config --global user.name admin; \
             git config --global init.defaultBranch main; mkdir -p /root/manifests && cd /root/manifests && \
             { [ -d .git ] || git init -q; } && git fetch -q /var/lib/hafen/repo.git 2>/dev/null main && \
             git reset -q --soft FETCH_HEAD; git rm -rq --cached . 2>/dev/null; rm -rf /root/manifests/*",
        );
        for (name, text) in manifests {
            let folder = std::path::Path::new(name).parent().unwrap_or(std::path::Path::new("")).display();
            let write = format!("cat >/root/manifests/{name} <<'MANIFEST'\n{text}\nMANIFEST");
            node.sh(&format!("mkdir -p /root/manifests/{folder}\n{write}")).ok();
        }
        node.sh("cd /root/manifests && git add -A && git commit -q --allow-empty -m change").ok();
    }

    /// The output of `hafen status -o json` on a node; `None` if it does not answer.
    pub fn status(&self, node: &str) -> Option<Value> {
        let node = self.lab.node(node);
        if !node.is_up() {
            return None;
        }
        serde_json::from_str(&node.sh("hafen status -o json").stdout).ok()
    }

    /// The names of the online nodes, according to one node.
    pub fn online(&self, node: &str) -> Vec<String> {
        let nodes = self.status(node).and_then(|status| status["nodes"].as_array().cloned()).unwrap_or_default();
        let online = nodes.iter().filter(|node| node["membership"] == "Online");
        online.map(|node| node["name"].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// The node on which an instance runs, according to one node.
    pub fn runs_on(&self, seen_by: &str, instance: &str) -> Option<String> {
        let status = self.status(seen_by)?;
        let found = status["resources"].as_array()?.iter().find(|r| r["instance"] == instance)?.clone();
        (found["phase"] == "Running").then(|| found["node"].as_str().map(str::to_owned))?
    }

    /// The node that answers on the virtual address.
    pub fn served_by(&self) -> Option<String> {
        self.lab.client_http(VIP).ok().map(|body| body.trim().to_owned())
    }

    /// Runs a hafen command on a node, with the usual time limit of `sh`.
    pub fn hafen(&self, node: &str, arguments: &str) -> Output {
        self.lab.node(node).sh(&format!("hafen {arguments}"))
    }

    /// The longest time for which the quickstart does not answer while `act` runs. Fails if two nodes hold its address
    /// at the same time.
    pub fn gap_while(&self, act: impl FnOnce(&Probe)) -> Duration {
        let watch = self.lab.watch_vip(VIP);
        let probe = self.lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
        std::thread::sleep(Duration::from_millis(200));
        act(&probe);
        std::thread::sleep(Duration::from_millis(100));
        let (report, sightings) = (probe.finish(), watch.finish());
        assert_eq!(sightings.overlap, Duration::ZERO, "two nodes held {VIP} at once: {:?}", sightings.holders);
        assert!(report.answered() > 0, "nobody ever answered");
        report.gap()
    }

    /// The name of another node that is up.
    pub fn other_than(&self, name: &str) -> String {
        let other = self.lab.nodes().into_iter().find(|node| node.name() != name && node.is_up());
        other.expect("another node is up").name().to_owned()
    }

    pub fn leader(&self, seen_by: &str) -> Option<String> {
        self.status(seen_by)?["leader"].as_str().map(str::to_owned)
    }

    /// Waits until there is nothing left to do: every node is online, and every resource is as desired.
    pub fn settle(&self) {
        let all = self.lab.nodes().iter().filter(|node| node.is_on()).count();
        self.lab.wait_until(SOON, "the cluster settles", || {
            let Some(asked) = self.lab.nodes().into_iter().find(|node| node.is_up()) else { return false };
            let Some(status) = self.status(asked.name()) else { return false };
            let resources = status["resources"].as_array().cloned().unwrap_or_default();
            let kept = resources.iter().all(|r| r["verdict"]["verdict"] == "Keep");
            kept && self.online(asked.name()).len() == all && !status["leader"].is_null()
        });
    }

    /// The events after an index of the log, in the form of `hafen events -o json`.
    pub fn events_after(&self, node: &str, index: u64) -> Vec<Value> {
        let found = self.lab.node(node).sh(&format!("hafen events -n 1000 --after {index} -o json")).stdout;
        let found: Option<Value> = serde_json::from_str(&found).ok();
        found.and_then(|found| found["events"].as_array().cloned()).unwrap_or_default()
    }

    /// The events of the cluster, as text.
    pub fn events(&self, node: &str) -> String {
        // Ask for all events that a node keeps: tests count events, and some tests cause many.
        self.lab.node(node).sh("hafen events -n 10000").stdout
    }
}

fn addresses(node: Node<'_>) -> String {
    use crate::lab::Link;
    format!("{},{}", node.address(Link::Eth0), node.address(Link::Eth1))
}

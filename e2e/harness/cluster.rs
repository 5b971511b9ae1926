//! A hafen cluster in the lab: starts it, pushes manifests to it, and reads its status.

use std::time::Duration;

use serde_json::Value;

use crate::checks::join_count;
use crate::lab::{Lab, Node, Output, Probe, ProbeKind, ProbeReport, services};
use crate::manifests::{Manifests, quickstart};

/// The virtual address of the quickstart.
pub const VIP: &str = "10.77.0.100";

/// How long a test waits for a condition. It is enough for everything except a start of MariaDB, on a busy machine with
/// two cores.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The command that starts the daemon on a node. The level `info` is enough: a failed test prints the end of the log.
pub const DAEMON_COMMAND: &str = "hafen agent";

/// A lab with a cluster on it.
pub struct Cluster {
    pub lab: Lab,
}

impl Cluster {
    /// Nodes that have joined, without manifests.
    pub fn new(nodes: usize) -> Self {
        let lab = Lab::new(nodes);
        lab.set_daemon_command(DAEMON_COMMAND);
        Self::in_lab(lab)
    }

    /// Creates a cluster in a lab whose start command is already set.
    pub fn in_lab(lab: Lab) -> Self {
        let cluster = Self { lab };
        cluster.init_and_join_nodes();
        cluster
    }

    /// Like `new`, but systemd is PID 1 of the nodes. Before anything starts, `prepare` may write files and set another
    /// start command.
    pub fn with_systemd(nodes: usize, prepare: impl FnOnce(&Lab)) -> Self {
        let lab = Lab::with_systemd(nodes);
        prepare(&lab);
        let cluster = Self { lab };
        cluster.init_and_join_nodes();
        cluster
    }

    /// A node that is off stays outside the cluster.
    fn init_and_join_nodes(&self) {
        let nodes: Vec<Node<'_>> = self.lab.nodes().into_iter().filter(Node::is_on).collect();
        services::prepare_web(&self.lab);
        let first_node = self.lab.node("n1");
        first_node.sh(&format!("hafen init --name n1 --addresses {} --cluster lab", first_node.addresses())).ok();
        first_node.start_daemon();
        self.lab.wait_until(WAIT_TIMEOUT, "the first node leads", || {
            self.status("n1").is_some_and(|s| !s["leader"].is_null())
        });
        for node in &nodes[1..] {
            let token = first_node.sh("hafen token").ok();
            let name = node.name();
            node.sh(&format!("echo '{token}' | hafen join - --name {name} --addresses {}", node.addresses())).ok();
            node.start_daemon();
        }
        self.lab.wait_until(WAIT_TIMEOUT, "all nodes have joined", || self.online_nodes("n1").len() == nodes.len());
    }

    /// Cuts the power of all nodes, and creates a new cluster on them. Only what belongs to hafen itself is lost.
    pub fn install_again(&self) {
        for node in self.lab.nodes() {
            node.off();
        }
        for node in self.lab.nodes() {
            node.on_without_daemon();
            node.sh("rm -r /var/lib/hafen /etc/hafen").ok();
        }
        self.init_and_join_nodes();
    }

    /// A cluster to which these manifests were pushed, on n1.
    pub fn with(nodes: usize, manifests: &Manifests) -> Self {
        let cluster = Self::new(nodes);
        cluster.push("n1", manifests, "").ok();
        cluster
    }

    /// A cluster that runs the quickstart. Its web server already answers.
    pub fn quickstart() -> Self {
        Self::serving(&quickstart())
    }

    /// Like [`Self::quickstart`], but only the end of a process can reveal that the web server has died.
    pub fn quickstart_with_hourly_monitor() -> Self {
        let mut manifests = quickstart();
        crate::manifests::edit(&mut manifests, "web.yaml", "interval: 10s, timeout: 30s", "interval: 1h, timeout: 30s");
        Self::serving(&manifests)
    }

    fn serving(manifests: &Manifests) -> Self {
        let cluster = Self::with(3, manifests);
        cluster.lab.wait_until(WAIT_TIMEOUT, "all nodes vote", || {
            cluster.status("n1").is_some_and(|s| s["voters"].as_array().is_some_and(|voters| voters.len() == 3))
        });
        cluster.lab.wait_until(WAIT_TIMEOUT, "the web server answers", || cluster.serving_node().is_some());
        cluster.settle();
        cluster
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
            let write_command = format!("cat >/root/manifests/{name} <<'MANIFEST'\n{text}\nMANIFEST");
            node.sh(&format!("mkdir -p /root/manifests/{folder}\n{write_command}")).ok();
        }
        node.sh("cd /root/manifests && git add -A && git commit -q --allow-empty -m change").ok();
    }

    /// Stops a node's daemon, runs a script there, starts the daemon again, and waits until it has joined. A node counts
    /// as online while its daemon restarts, so its membership does not show that the new daemon runs.
    pub fn restart_daemon_after(&self, name: &str, script: &str) {
        let node = self.lab.node(name);
        self.lab.wait_until(WAIT_TIMEOUT, "the daemon knows of its join", || join_count(self, name, name) > 0);
        let previous_join_count = join_count(self, name, name);
        node.stop_daemon();
        node.sh(script).ok();
        node.start_daemon();
        self.lab.wait_until(WAIT_TIMEOUT, "the new daemon has joined", || {
            join_count(self, name, name) > previous_join_count
        });
    }

    /// Moves a node's data directory to a file system of its own, which lasts until the next power cut.
    pub fn move_data_to_small_disk(&self, name: &str, size_mib: u32) {
        let script = format!(
            "set -e; cp -a /var/lib/hafen /tmp/data; mount -t tmpfs -o size={size_mib}m,mode=711 small /var/lib/hafen; \
             cp -a /tmp/data/. /var/lib/hafen/"
        );
        self.restart_daemon_after(name, &script);
    }

    /// Fills the small disk of a node with the file `filler`. The log of the node loses its reserve to it.
    pub fn fill_disk_and_reserve(&self, name: &str) {
        let script = "cd /var/lib/hafen && fallocate --punch-hole -o $(stat -c %s log.redb) -l 1G log.redb && \
                      ! cat /dev/zero >>filler";
        self.lab.node(name).sh(script).ok();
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
    pub fn online_nodes(&self, node: &str) -> Vec<String> {
        let nodes = self.status(node).and_then(|status| status["nodes"].as_array().cloned()).unwrap_or_default();
        let online_nodes = nodes.iter().filter(|node| node["membership"] == "Online");
        online_nodes.map(|node| node["name"].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// The node on which an instance runs, according to one node.
    pub fn node_running(&self, seen_by: &str, instance: &str) -> Option<String> {
        let status = self.status(seen_by)?;
        let resource = status["resources"].as_array()?.iter().find(|r| r["instance"] == instance)?.clone();
        (resource["phase"] == "Running").then(|| resource["node"].as_str().map(str::to_owned))?
    }

    /// The node that answers on the virtual address.
    pub fn serving_node(&self) -> Option<String> {
        self.lab.client_http(VIP).ok().map(|body| body.trim().to_owned())
    }

    /// Runs a hafen command on a node, with the usual time limit of `sh`.
    pub fn hafen(&self, node: &str, arguments: &str) -> Output {
        self.lab.node(node).sh(&format!("hafen {arguments}"))
    }

    /// The longest time for which the web server of the quickstart does not answer while `action` runs. Fails if two
    /// nodes hold its address at the same time.
    pub fn longest_outage_during(&self, action: impl FnOnce(&Probe)) -> Duration {
        self.probe_during(action).longest_gap()
    }

    /// Like [`Self::longest_outage_during`], with all that the client has seen.
    pub fn probe_during(&self, action: impl FnOnce(&Probe)) -> ProbeReport {
        let vip_observer = self.lab.watch_vip(VIP);
        let probe = self.lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
        std::thread::sleep(Duration::from_millis(200));
        action(&probe);
        std::thread::sleep(Duration::from_millis(100));
        let report = probe.finish();
        let holder_history = vip_observer.finish();
        assert_eq!(
            holder_history.overlap,
            Duration::ZERO,
            "two nodes held {VIP} at once: {:?}",
            holder_history.holders
        );
        assert!(report.answered() > 0, "nobody ever answered");
        report
    }

    /// The name of another node that is up.
    pub fn other_running_node(&self, name: &str) -> String {
        let other_node = self.lab.nodes().into_iter().find(|node| node.name() != name && node.is_up());
        other_node.expect("another node is up").name().to_owned()
    }

    pub fn leader(&self, seen_by: &str) -> Option<String> {
        self.status(seen_by)?["leader"].as_str().map(str::to_owned)
    }

    /// Waits until there is nothing left to do: every node is online, and every resource is as desired.
    pub fn settle(&self) {
        let node_count = self.lab.nodes().iter().filter(|node| node.is_on()).count();
        self.lab.wait_until(WAIT_TIMEOUT, "the cluster settles", || {
            let Some(queried_node) = self.lab.nodes().into_iter().find(|node| node.is_up()) else { return false };
            let Some(status) = self.status(queried_node.name()) else { return false };
            let resources = status["resources"].as_array().cloned().unwrap_or_default();
            let are_resources_settled = resources.iter().all(|r| r["verdict"]["verdict"] == "Keep");
            are_resources_settled
                && self.online_nodes(queried_node.name()).len() == node_count
                && !status["leader"].is_null()
        });
    }

    /// The events after an index of the log, in the form of `hafen events -o json`.
    pub fn events_after(&self, node: &str, index: u64) -> Vec<Value> {
        let events_document = self.lab.node(node).sh(&format!("hafen events -n 1000 --after {index} -o json")).stdout;
        let events_document: Option<Value> = serde_json::from_str(&events_document).ok();
        events_document.and_then(|events_document| events_document["events"].as_array().cloned()).unwrap_or_default()
    }

    /// All events that a node keeps, oldest first, in the form of `hafen events -o json`. Panics if it does not answer.
    pub fn all_events(&self, node: &str) -> Vec<Value> {
        let json = self.hafen(node, "events -n 10000 -o json").ok();
        let document: Value = serde_json::from_str(&json).expect("`-o json` prints JSON");
        document["events"].as_array().expect("the document has a list of events").clone()
    }

    /// The events of the cluster, as text.
    pub fn events(&self, node: &str) -> String {
        // Ask for all events that a node keeps: tests count events, and some tests cause many.
        self.lab.node(node).sh("hafen events -n 10000").stdout
    }

    /// The node that has a file, and when the file was written. `None` if no running node has it.
    pub fn find_file(&self, path: &str) -> Option<(String, String)> {
        let modified_time =
            |node: &Node<'_>| node.sh(&format!("stat -c %.9Y {path} 2>/dev/null")).stdout.trim().to_owned();
        let mut node_and_time: Option<(String, String)> = None;
        for node in self.lab.nodes().into_iter().filter(|node| node.is_up()) {
            let time = modified_time(&node);
            if time.is_empty() {
                continue;
            }
            // The nodes are asked one after the other, so the resource may have moved in between. Then the first node
            // no longer has the file.
            if let Some((first_node, _)) = &node_and_time {
                assert_eq!(
                    modified_time(&self.lab.node(first_node)),
                    "",
                    "{path} is on {first_node} and {} at once",
                    node.name()
                );
            }
            node_and_time = Some((node.name().to_owned(), time));
        }
        node_and_time
    }

    /// Pushes these manifests, and waits until there is nothing left to do.
    pub fn push_and_settle(&self, manifests: &Manifests) {
        self.push("n1", manifests, "").ok();
        self.settle();
    }

    /// The commit that the cluster follows, according to a node.
    pub fn target(&self, seen_by: &str) -> String {
        let target = self.status(seen_by).map(|status| status["target"]["revision"].clone());
        target.and_then(|revision| revision.as_str().map(str::to_owned)).unwrap_or_default()
    }

    /// The latest commit of `main` in a node's repository.
    pub fn main_commit(&self, node: &str) -> String {
        self.lab.node(node).sh("git -C /var/lib/hafen/repo.git rev-parse main").stdout.trim().to_owned()
    }

    /// Waits until all powered nodes follow the same commit and their repositories have it as `main`. Returns the commit.
    pub fn wait_for_common_target(&self) -> String {
        let nodes: Vec<Node<'_>> = self.lab.nodes().into_iter().filter(Node::is_on).collect();
        let mut revisions = Vec::new();
        self.lab.wait_until(WAIT_TIMEOUT, "all nodes follow one target", || {
            revisions =
                nodes.iter().flat_map(|node| [self.target(node.name()), self.main_commit(node.name())]).collect();
            !revisions[0].is_empty() && revisions.iter().all(|revision| *revision == revisions[0])
        });
        revisions[0].clone()
    }
}

/// A cluster whose nodes have systemd, and have run the shell command `prepare`.
pub fn with_systemd(nodes: usize, prepare: &str) -> Cluster {
    Cluster::with_systemd(nodes, |lab| {
        lab.set_daemon_command(DAEMON_COMMAND);
        lab.nodes().iter().for_each(|node| _ = node.sh(prepare).ok());
    })
}

/// Pushes, waits until the cluster has followed, and returns the answer to the push.
#[track_caller]
pub fn deploy(cluster: &Cluster, node: &str, manifests: &Manifests) -> String {
    let push_output = cluster.push(node, manifests, "-o allow-removals").ok();
    cluster.lab.node(node).sh_for("hafen wait --for synced --timeout 100s", 2 * WAIT_TIMEOUT).ok();
    push_output
}

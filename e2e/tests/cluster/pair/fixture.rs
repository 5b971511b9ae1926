//! A pair that runs the quickstart, and the checks with which every test of a pair ends.

use hafen_harness::cluster::{Cluster, DAEMON_COMMAND, VIP, WAIT_TIMEOUT};
use hafen_harness::lab::{Lab, PduMode, VipObserver};
use hafen_harness::manifests::{Manifests, as_pair, edit, quickstart};
use std::sync::Mutex;
use std::time::Duration;

/// A turn outlasts a power-off in the lab, even on a busy machine.
pub const SHORT_TURNS: &str = "delay: 3s";
/// How long a daemon listens after its start before it breaks a tie, and a second more.
const LISTEN_TIME: Duration = Duration::from_secs(11);

pub struct Pair {
    pub cluster: Cluster,
    vip_observer: VipObserver,
    acknowledged_commits: Mutex<Vec<String>>,
}

pub fn pair_manifests(settings: &str) -> Manifests {
    as_pair(quickstart(), settings)
}

/// Lets a fenced node stay off, so that the test decides when it returns.
pub fn without_power_on(mut manifests: Manifests) -> Manifests {
    edit(&mut manifests, "cluster.yaml", "maxFences: 100", "maxFences: 100, action: \"Off\"");
    manifests
}

pub fn peer_of(node: &str) -> &'static str {
    if node == "n1" { "n2" } else { "n1" }
}

/// Waits until daemons that have just started may break a tie.
pub fn wait_for_listen_time() {
    std::thread::sleep(LISTEN_TIME);
}

impl Pair {
    pub fn start(manifests: &Manifests) -> Self {
        Self::start_in(Lab::new(2), manifests)
    }

    pub fn start_in(lab: Lab, manifests: &Manifests) -> Self {
        lab.set_daemon_command_with_library("stall", DAEMON_COMMAND);
        let cluster = Cluster::in_lab(lab);
        let vip_observer = cluster.lab.watch_vip(VIP);
        let pair = Self { cluster, vip_observer, acknowledged_commits: Mutex::default() };
        pair.push("n1", manifests);
        pair.wait_until_both_vote();
        pair
    }

    pub fn lab(&self) -> &Lab {
        &self.cluster.lab
    }

    /// The node that serves, and its peer.
    pub fn serving_and_standby(&self) -> (&'static str, &'static str) {
        let standby = peer_of(&self.cluster.serving_node().expect("the web server answers"));
        (peer_of(standby), standby)
    }

    pub fn set_pdus(&self, mode: PduMode) {
        self.lab().set_pdu("pdu-a", mode);
        self.lab().set_pdu("pdu-b", mode);
    }

    /// How often a fence agent has asked to switch this node off.
    pub fn off_request_count(&self, node: &str) -> usize {
        self.lab().events().iter().filter(|line| line.ends_with(&format!("asked: off {node}"))).count()
    }

    /// Pushes manifests that the cluster must accept, and returns its answer.
    #[track_caller]
    pub fn push(&self, node: &str, manifests: &Manifests) -> String {
        let answer = self.cluster.push(node, manifests, "").ok();
        self.record_commit(self.lab().node(node).sh("git -C /root/manifests rev-parse HEAD").ok());
        answer
    }

    /// Pushes a commit that changes no manifest. Returns whether the cluster has acknowledged it.
    pub fn try_push(&self, node: &str) -> bool {
        let output = self.lab().node(node).sh(
            "set -e; cd /root; rm -rf again; git clone -q -b main /var/lib/hafen/repo.git again; cd again; \
             git -c user.name=admin -c user.email=admin@example.net commit -q --allow-empty -m again; \
             git push -q origin main; git rev-parse HEAD",
        );
        if output.success() {
            self.record_commit(output.stdout.trim().to_owned());
        }
        output.success()
    }

    #[track_caller]
    pub fn push_until_acknowledged(&self, node: &str) {
        self.lab().wait_until(WAIT_TIMEOUT, "a push is acknowledged", || self.try_push(node));
    }

    fn record_commit(&self, commit: String) {
        self.acknowledged_commits.lock().expect("no holder panics").push(commit);
    }

    pub fn voters(&self, seen_by: &str) -> Vec<String> {
        let voters = self.cluster.status(seen_by).map(|status| status["voters"].clone());
        voters.and_then(|voters| serde_json::from_value(voters).ok()).unwrap_or_default()
    }

    /// Waits until both nodes are online and vote, and the web server answers.
    #[track_caller]
    pub fn wait_until_both_vote(&self) {
        self.lab().wait_until(WAIT_TIMEOUT, "both nodes are online and vote", || {
            let is_complete = |node: &str| {
                self.voters(node) == ["n1", "n2"]
                    && self.cluster.online_nodes(node).len() == 2
                    && self.cluster.leader(node).is_some()
            };
            is_complete("n1") && is_complete("n2") && self.cluster.serving_node().is_some()
        });
        self.cluster.settle();
    }

    /// Waits until this node is the only voter, and serves.
    #[track_caller]
    pub fn wait_until_alone(&self, node: &str) {
        self.lab().wait_until(WAIT_TIMEOUT, &format!("{node} serves alone"), || {
            self.voters(node) == [node] && self.cluster.serving_node().as_deref() == Some(node)
        });
    }

    #[track_caller]
    pub fn wait_for_status_text(&self, node: &str, text: &str) {
        self.lab().wait_until(WAIT_TIMEOUT, &format!("the status of {node} says `{text}`"), || {
            self.cluster.hafen(node, "status").stdout.contains(text)
        });
    }

    /// Checks that the pair recovers without a command, has every acknowledged commit, and never served twice.
    #[track_caller]
    pub fn finish(self) {
        self.wait_until_both_vote();
        let target = self.cluster.wait_for_common_target();
        let history = self.lab().node("n1").sh(&format!("git -C /var/lib/hafen/repo.git rev-list {target}")).ok();
        for commit in self.acknowledged_commits.lock().expect("no holder panics").iter() {
            assert!(history.contains(commit), "the acknowledged commit {commit} is lost");
        }
        let holder_history = self.vip_observer.finish();
        assert_eq!(holder_history.overlap, Duration::ZERO, "{:?}", holder_history.holders);
    }
}

//! A cluster of three nodes with a Balancer `shop` in front of a clone of `backend.py`, and the events that may cost
//! requests.

pub mod load;

use crate::checks::{assert_contains, wait_for_command};
use crate::cluster::{Cluster, DAEMON_COMMAND, WAIT_TIMEOUT, deploy};
use crate::lab::Lab;
use crate::manifests::{Manifests, base_manifests, edit};
use load::{LoadReport, load_during};
use serde_json::Value;

pub const ADDRESS: &str = "10.77.0.80";
pub const URL: &str = "https://10.77.0.80";
pub const AGENT: &str = "/usr/lib/ocf/resource.d/lab/Api";
pub const MANIFEST: &str = "shop.yaml";

/// The manifests with two or three backends. Commits are verified, and rolled back if they fail.
pub fn shop_manifests(backend_count: usize) -> Manifests {
    let mut manifests = base_manifests();
    let cluster_spec = "spec: { fencing: { maxFences: 100 }, confirmation: { deadline: 5m, stable: 1s } }";
    edit(&mut manifests, "cluster.yaml", "spec: {}", cluster_spec);
    manifests.insert(MANIFEST.into(), include_str!("shop.yaml").into());
    edit(&mut manifests, MANIFEST, "n1, n2, n3", &["n1", "n2", "n3"][..backend_count].join(", "));
    manifests
}

/// Installs the backend, its agent and a certificate on all nodes.
pub fn prepare_nodes(lab: &Lab) {
    std::fs::write(lab.shared().join("backend.py"), include_str!("backend.py")).expect("the storage is writable");
    std::fs::write(lab.shared().join("agent.sh"), include_str!("agent.sh")).expect("the storage is writable");
    on_all_nodes(lab, &format!("install -D /srv/shared/agent.sh {AGENT}"));
    install_certificate(lab, "first", 365);
}

/// Writes a new certificate with its key to `/etc/shop.pem` on all nodes.
pub fn install_certificate(lab: &Lab, subject: &str, days: u32) {
    // Only `openssl ca` can date a certificate back.
    let config = "[ca] default_ca=c [c] database=index new_certs_dir=/run rand_serial=yes policy=p [p] CN=supplied";
    lab.node("n1")
        .sh(&format!(
            "set -ef; cd /srv/shared; : >index; printf '%s\\n' {config} >ca.cnf
            openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out request -subj /CN={subject}
            openssl ca -batch -notext -config ca.cnf -md sha256 -selfsign -keyfile key -in request -out certificate \
                -startdate $(date -u -d '80 days ago' +%y%m%d%H%M%SZ) -days {days}"
        ))
        .ok();
    on_all_nodes(
        lab,
        "umask 077 && cat /srv/shared/certificate /srv/shared/key >/etc/shop.new && mv /etc/shop.new /etc/shop.pem",
    );
}

#[track_caller]
pub fn on_all_nodes(lab: &Lab, command: &str) {
    for node in lab.nodes() {
        node.sh(command).ok();
    }
}

pub struct Shop {
    pub cluster: Cluster,
}

impl Shop {
    /// Joined nodes without manifests.
    pub fn prepare() -> Self {
        let cluster = Cluster::with_systemd(3, |lab| {
            lab.set_daemon_command(DAEMON_COMMAND);
            prepare_nodes(lab);
        });
        Self { cluster }
    }

    pub fn new(manifests: &Manifests) -> Self {
        let shop = Self::prepare();
        shop.deploy(manifests);
        shop
    }

    /// Pushes, waits until the commit is the last good one, and returns the answer to the push.
    #[track_caller]
    pub fn deploy(&self, manifests: &Manifests) -> String {
        let answer = deploy(&self.cluster, "n1", manifests);
        self.wait_for_status("the commit is confirmed", |status| status["rollout"]["trial"] != "On");
        self.wait_until_ready();
        answer
    }

    /// Waits until all nodes are online, and all backends get requests.
    pub fn wait_until_ready(&self) {
        self.cluster.settle();
        self.wait_for_status("all backends are up", |status| {
            let balancer = &status["balancers"][0];
            let backends = balancer["backends"].as_array().into_iter().flatten();
            balancer["wantedBackends"] == backends.filter(|backend| backend["health"] == "Up").count()
        });
    }

    pub fn wait_for_status(&self, description: &str, condition: impl Fn(&Value) -> bool) {
        let is_met = || self.cluster.status("n1").is_some_and(|status| condition(&status));
        self.cluster.lab.wait_until(WAIT_TIMEOUT, description, is_met);
    }

    pub fn load_during(&self, event: impl FnOnce()) -> LoadReport {
        load_during(&self.cluster.lab, URL, event)
    }

    #[track_caller]
    pub fn hafen(&self, arguments: &str) -> String {
        self.cluster.lab.node("n1").sh_for(&format!("hafen {arguments}"), 2 * WAIT_TIMEOUT).ok()
    }

    pub fn address_node(&self) -> String {
        self.cluster.node_running("n1", "shop-address").expect("the address is up")
    }

    /// A node that runs a backend, and does not have the address.
    pub fn backend_node(&self) -> &'static str {
        if self.address_node() == "n2" { "n1" } else { "n2" }
    }

    /// The name of the node, and the versions of the parameter and the file with which its backend runs.
    pub fn backend_answer(&self, node: &str) -> String {
        self.cluster.lab.node(node).sh("curl -s 127.0.0.1:8080").stdout
    }

    pub fn drain_and_return(&self, node: &str) {
        self.hafen(&format!("drain {node} --reason test"));
        self.cluster.settle();
        assert_ne!(self.address_node(), node);
        assert_eq!(self.backend_answer(node), "");
        self.hafen(&format!("undrain {node}"));
        self.wait_until_ready();
    }

    /// Replaces the version of the parameter or the file, and returns the answer to the push.
    pub fn update(&self, manifests: &mut Manifests, version: &str, next_version: &str) -> String {
        edit(manifests, MANIFEST, version, next_version);
        let answer = self.deploy(manifests);
        assert_contains(&self.backend_answer("n2"), next_version);
        answer
    }

    /// Like [`Self::push_and_await_rollback`], and checks that it has reached only the first instance of `api`.
    pub fn push_bad_version(&self, manifests: &Manifests, version: &str) {
        let invocation_id = || self.cluster.lab.node("n2").sh("systemctl show -p InvocationID api").ok();
        let invocation_before = invocation_id();
        self.push_and_await_rollback(manifests, version);
        assert_contains(&self.backend_answer("n1"), version);
        assert_eq!(invocation_id(), invocation_before, "the update has not halted at the first instance");
    }

    /// Replaces a version by one that answers 500, and waits until the cluster has taken it back.
    pub fn push_and_await_rollback(&self, manifests: &Manifests, version: &str) {
        let good_revision = self.cluster.target("n1");
        let mut bad_manifests = manifests.clone();
        edit(&mut bad_manifests, MANIFEST, version, "bad");
        self.cluster.push("n1", &bad_manifests, "").ok();
        self.wait_for_status("the commit is rolled back", |status| {
            status["target"]["revision"] == good_revision.as_str() && status["rollout"]["trial"] == "Passed"
        });
        self.wait_until_ready();
    }

    pub fn renew_certificate(&self, days: u32) {
        install_certificate(&self.cluster.lab, "renewed", days);
        for node in ["n1", "n2", "n3"] {
            let show = "openssl x509 -subject -noout -in /etc/haproxy/hafen-shop/certificate.pem";
            wait_for_command(&self.cluster, node, &format!("{show} | grep -q renewed"));
        }
        self.hafen("wait --for synced");
        assert_contains(&self.cluster.lab.client_sh(&format!("curl -vks --noproxy '*' {URL} 2>&1")).ok(), "renewed");
    }

    /// Waits until fencing has switched a node on again, and it serves.
    pub fn wait_for_return(&self, node: &str) {
        self.cluster.lab.wait_until(WAIT_TIMEOUT, "the node is back", || self.cluster.lab.node(node).is_up());
        wait_for_command(&self.cluster, node, "systemctl is-active hafen-balancer-shop");
        self.wait_until_ready();
    }
}

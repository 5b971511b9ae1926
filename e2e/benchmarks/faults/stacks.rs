//! One web server with an address under each cluster manager. The power switch needs 2 s for each call.

use crate::pacemaker;
use hafen_harness::cluster::{Cluster, VIP};
use hafen_harness::lab::Lab;
use hafen_harness::manifests::{as_pair, base_manifests, document, edit, example};
use hafen_harness::units::write_file;

/// hafen would treat the unknown `fence_lab` as the agent of a hypervisor.
pub const INSTALL_AGENTS: &str =
    "ln -sfn fence_lab /usr/sbin/fence_apc && install -D /opt/lab/Web /usr/lib/ocf/resource.d/lab/Web";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stack {
    Hafen,
    HafenWithoutFencing,
    Pacemaker,
    Keepalived,
}

impl Stack {
    pub fn daemon_name(self) -> &'static str {
        match self {
            Self::Hafen | Self::HafenWithoutFencing => "hafen",
            Self::Pacemaker => "pacemakerd",
            Self::Keepalived => "keepalived",
        }
    }

    pub fn data_dirs(self) -> &'static str {
        match self {
            Self::Hafen | Self::HafenWithoutFencing => "/var/lib/hafen",
            Self::Pacemaker => "/var/lib/pacemaker /var/lib/corosync /var/log/pacemaker",
            Self::Keepalived => "",
        }
    }

    /// Returns when the web server answers.
    pub fn start(self, node_count: usize, has_small_disks: bool) -> Cluster {
        let lab = Lab::beside_others(node_count);
        for node in lab.nodes() {
            node.sh(INSTALL_AGENTS).ok();
            for dir in self.data_dirs().split_whitespace().filter(|_| has_small_disks) {
                let script = format!(
                    "mkdir -p {dir} && tar -cf /tmp/data.tar -C {dir} . && mount -t tmpfs -o size=64m small {dir} && \
                     tar -xf /tmp/data.tar -C {dir}"
                );
                node.sh(&script).ok();
            }
        }
        let cluster = match self {
            Self::Hafen => start_hafen(lab),
            Self::HafenWithoutFencing => start_hafen_without_fencing(lab),
            Self::Pacemaker => start_pacemaker(lab),
            Self::Keepalived => start_keepalived(lab),
        };
        cluster.lab.wait_until(pacemaker::STEP_TIMEOUT, "the server answers", || cluster.serving_node().is_some());
        cluster
    }
}

fn start_hafen(lab: Lab) -> Cluster {
    // This is what hafen.service does.
    lab.set_daemon_command_with_library("stall", "sh -c 'until hafen agent; do sleep 0.5; done'");
    let mut manifests = if lab.nodes().len() == 2 { as_pair(base_manifests(), "") } else { base_manifests() };
    edit(&mut manifests, "cluster.yaml", "agent: fence_lab", "agent: fence_apc\n  params: { latency: \"2\" }");
    let address = format!("agent: \"ocf:heartbeat:IPaddr2\", params: {{ ip: {VIP}, cidr_netmask: \"24\", nic: eth0 }}");
    let documents = [
        document("Group", "web", "members: [web-ip, web-server]"),
        document("Resource", "web-ip", &address),
        document("Resource", "web-server", "agent: \"ocf:lab:Web\""),
    ];
    manifests.insert("web.yaml".into(), documents.concat());
    let cluster = Cluster::in_lab(lab);
    cluster.push_and_settle(&manifests);
    cluster
}

/// As under keepalived, the web server runs on both nodes, and only the address moves.
fn start_hafen_without_fencing(lab: Lab) -> Cluster {
    lab.set_daemon_command("hafen agent");
    let mut manifests = example("stateless");
    let documents = [
        document("Resource", "web", &format!("agent: \"ocf:lab:Web\", address: {VIP}/24, stateless: true")),
        document("Clone", "webs", "resource: web"),
    ];
    manifests.insert("web.yaml".into(), documents.concat());
    let cluster = Cluster::in_lab(lab);
    cluster.push_and_settle(&manifests);
    cluster
}

fn start_pacemaker(lab: Lab) -> Cluster {
    lab.set_daemon_command_with_library("stall", "/opt/lab/pacemaker.sh run");
    lab.nodes().iter().for_each(|node| node.start_daemon());
    lab.wait_until(pacemaker::STEP_TIMEOUT, "all nodes are online", || pacemaker::is_idle(lab.node("n1")));
    lab.node("n1").sh("/opt/lab/pacemaker.sh configure-faults").ok();
    Cluster { lab }
}

fn start_keepalived(lab: Lab) -> Cluster {
    lab.set_daemon_command("sh -c '/opt/lab/Web start && keepalived --dont-fork'");
    let config =
        format!("vrrp_instance web {{\ninterface eth0\nvirtual_router_id 80\nvirtual_ipaddress {{\n{VIP}/24\n}}\n}}");
    for node in lab.nodes() {
        write_file(node, "/etc/keepalived/keepalived.conf", &config);
        node.start_daemon();
    }
    Cluster { lab }
}

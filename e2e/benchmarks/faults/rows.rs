//! The faults of the table.

use super::stacks::Stack;
use hafen_harness::cluster::Cluster;
use hafen_harness::lab::{Cable, Lab, Link, Node, PduMode};
use std::thread::sleep;
use std::time::{Duration, Instant};

const SWITCH_REBOOT_TIME: Duration = Duration::from_secs(20);
/// How long the disks are full or slow before the power cut.
const DISK_FAULT_LEAD: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    PowerCut,
    FrozenNode,
    PulledCable,
    IsolatedNode,
    CrashedService,
    HungService,
    KilledDaemon,
    Pause,
    SwitchReboot,
    FullDisks,
    SlowDisks,
    DeadStandby,
    DependencyAway,
    ColdStart,
}

impl Fault {
    pub const ALL: [(&str, Self); 14] = [
        ("power cut", Self::PowerCut),
        ("frozen node", Self::FrozenNode),
        ("pulled client cable", Self::PulledCable),
        ("isolated node", Self::IsolatedNode),
        ("crashed service", Self::CrashedService),
        ("hung service", Self::HungService),
        ("killed daemon", Self::KilledDaemon),
        ("pause of 2.5 s", Self::Pause),
        ("after a switch reboot", Self::SwitchReboot),
        ("full /var, then a power cut", Self::FullDisks),
        ("slow disks, then a power cut", Self::SlowDisks),
        ("dead standby and device", Self::DeadStandby),
        ("after 100 s without a dependency", Self::DependencyAway),
        ("cold start, one node missing", Self::ColdStart),
    ];

    /// keepalived manages no service, and stores nothing.
    pub fn concerns_keepalived(self) -> bool {
        !matches!(
            self,
            Self::CrashedService
                | Self::HungService
                | Self::KilledDaemon
                | Self::FullDisks
                | Self::SlowDisks
                | Self::DependencyAway
        )
    }

    /// Returns the time from which the outage counts. That leaves out any time in which no node could serve.
    pub fn cause(self, cluster: &Cluster, stack: Stack, active_node: Node<'_>) -> Instant {
        let lab = &cluster.lab;
        let began_at = Instant::now();
        match self {
            Self::PowerCut => active_node.off(),
            Self::FrozenNode => active_node.freeze(),
            Self::PulledCable => active_node.set_cable(Link::Eth0, Cable::Pulled),
            Self::IsolatedNode => active_node.pull_cables(),
            // Otherwise the master could replace a worker in between, and that one would serve on.
            Self::CrashedService => _ = active_node.sh("kill -STOP $(pidof nginx); kill -9 $(pidof nginx)").ok(),
            Self::HungService => _ = active_node.sh("kill -STOP $(pidof nginx)").ok(),
            Self::KilledDaemon => _ = active_node.sh(&format!("kill -9 $(pidof {})", stack.daemon_name())).ok(),
            Self::Pause => {
                active_node.freeze();
                sleep(Duration::from_millis(2_500));
                active_node.thaw();
            }
            Self::FullDisks => {
                let script = format!("for dir in {}; do ! cat /dev/zero >$dir/filler; done", stack.data_dirs());
                cut_power_after(lab, &script, active_node);
            }
            Self::SlowDisks => cut_power_after(lab, "touch /run/local-disk-is-slow", active_node),
            Self::DeadStandby => {
                lab.set_pdu("pdu-a", PduMode::Fails);
                lab.node(&cluster.other_running_node(active_node.name())).off();
            }
            Self::SwitchReboot => return reboot_switch(lab),
            Self::DependencyAway => return interrupt_dependency(active_node),
            Self::ColdStart => return start_without(lab, active_node),
        }
        began_at
    }
}

fn cut_power_after(lab: &Lab, script_for_all_nodes: &str, node: Node<'_>) {
    for node in lab.nodes() {
        node.sh(script_for_all_nodes).ok();
    }
    sleep(DISK_FAULT_LEAD);
    node.off();
}

/// The switch carries both networks and the fencing device.
fn reboot_switch(lab: &Lab) -> Instant {
    lab.set_pdu("pdu-a", PduMode::Fails);
    lab.nodes().iter().for_each(|node| node.pull_cables());
    sleep(SWITCH_REBOOT_TIME);
    lab.nodes().iter().for_each(|node| node.plug_cables());
    lab.set_pdu("pdu-a", PduMode::Works);
    Instant::now()
}

fn interrupt_dependency(node: Node<'_>) -> Instant {
    node.sh("touch /srv/shared/dependency-is-away").ok();
    sleep(Duration::from_secs(100));
    node.sh("rm /srv/shared/dependency-is-away").ok();
    Instant::now()
}

fn start_without(lab: &Lab, missing_node: Node<'_>) -> Instant {
    // Fencing may switch it on.
    missing_node.set_daemon_command("true");
    lab.all_off();
    for node in lab.nodes().into_iter().filter(|node| node.name() != missing_node.name()) {
        node.set_power(true);
    }
    Instant::now()
}

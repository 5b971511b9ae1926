//! The faults of a replicated database on n1 and n2, for hafen and for its peers.

use super::Writer;
use crate::lab::{Cable, Lab, Link, Node};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A database under some cluster manager.
pub trait ReplicatedDatabase {
    fn lab(&self) -> &Lab;
    /// Waits until all replicas could take over, and returns the node of the primary.
    fn settle(&self) -> String;
    /// Returns whether the command has succeeded.
    fn switch_over(&self, from: &str, to: &str) -> bool;
    fn restart_replica(&self, node: &str);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    PrimaryPowerCut,
    ReplicaPowerCut,
    Switchover,
    CutThenSwitchover,
    /// Replication is cut, and the primary loses power this many ms later.
    CutThenPowerCut(u64),
    /// The primary loses the other nodes, but not its clients.
    IsolatedPrimary,
    PulledCable,
    KilledServer,
    Blackout,
    BlackoutWithoutPrimary,
}

/// Drops the database's packets from all other nodes. Heartbeats and clients pass.
pub fn cut_replication(node: Node<'_>) {
    let rule = "ip saddr { 10.77.0.11-10.77.0.19, 10.78.0.0/24 } tcp sport { 3306, 5432, 6379 } drop";
    node.sh(&format!("nft 'table ip cut {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}'")).ok();
}

pub fn restore_replication(node: Node<'_>) {
    node.sh("nft 'add table ip cut; delete table ip cut'").ok();
}

impl Fault {
    pub const ALL: [Self; 11] = [
        Self::PrimaryPowerCut,
        Self::ReplicaPowerCut,
        Self::Switchover,
        Self::CutThenSwitchover,
        Self::CutThenPowerCut(1_500),
        Self::CutThenPowerCut(8_000),
        Self::IsolatedPrimary,
        Self::PulledCable,
        Self::KilledServer,
        Self::Blackout,
        Self::BlackoutWithoutPrimary,
    ];

    /// Leaves the fault in place until writes resume, and then repairs it. Returns the longest outage, or None if they
    /// have not resumed within `timeout`.
    pub fn run(self, database: &dyn ReplicatedDatabase, writer: &Writer<'_>, timeout: Duration) -> Option<Duration> {
        let lab = database.lab();
        let primary = lab.node(&database.settle());
        let replica = lab.node(if primary.name() == "n1" { "n2" } else { "n1" });
        writer.wait_for_writes();
        let started_at = Instant::now();
        lab.note(&format!("{self:?}"));
        self.inject(database, primary, replica);
        let outage = writer.writes_within(timeout).then(|| writer.longest_outage_since(started_at));
        repair(lab);
        database.settle();
        writer.wait_for_writes();
        outage
    }

    pub fn inject(self, database: &dyn ReplicatedDatabase, primary: Node<'_>, replica: Node<'_>) {
        let lab = database.lab();
        match self {
            Self::PrimaryPowerCut => primary.off(),
            Self::ReplicaPowerCut => replica.off(),
            Self::Switchover => assert!(database.switch_over(primary.name(), replica.name()), "the switchover failed"),
            Self::CutThenSwitchover => {
                cut_replication(replica);
                sleep(Duration::from_secs(1));
                database.switch_over(primary.name(), replica.name());
            }
            Self::CutThenPowerCut(delay_ms) => {
                cut_replication(replica);
                sleep(Duration::from_millis(delay_ms));
                primary.off();
                restore_replication(replica);
            }
            Self::IsolatedPrimary => {
                for other in lab.nodes().iter().filter(|other| other.name() != primary.name()) {
                    lab.cut(primary.name(), other.name());
                }
            }
            Self::PulledCable => primary.set_cable(Link::Eth0, Cable::Pulled),
            // The node has its own process namespace.
            Self::KilledServer => _ = primary.sh("kill -KILL $(pidof postgres mariadbd redis-server)"),
            Self::Blackout | Self::BlackoutWithoutPrimary => {
                primary.freeze();
                lab.nodes().iter().for_each(Node::off);
                for node in lab.nodes().iter().filter(|node| self == Self::Blackout || node.name() != primary.name()) {
                    node.set_power(true);
                }
            }
        }
    }
}

pub fn repair(lab: &Lab) {
    lab.heal();
    for node in lab.nodes() {
        node.plug_cables();
        // Fencing may switch the node off again at any moment, so this waits for no boot and ignores a failure.
        node.set_power(true);
        if node.is_up() {
            node.sh("nft delete table ip cut");
        }
    }
}

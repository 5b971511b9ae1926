//! The faults that the lab can cause, and which of them happen when in a storm: a pure function of a seed.

use super::event::Service;
use hafen_sim::rng::Rng;
use std::time::Duration;

const STORM_LENGTH: Duration = Duration::from_secs(45);
/// The time between the beginnings of two faults.
const FAULT_INTERVAL_MS: std::ops::Range<u64> = 800..4_500;
const FAULT_DURATION_MS: std::ops::Range<u64> = 300..12_000;

/// A fault. Nodes are numbers from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Kills the daemon with `kill -9`. systemd starts it again.
    KillDaemon {
        node: usize,
    },
    /// Ends the daemon with SIGTERM. systemd starts it again.
    TerminateDaemon {
        node: usize,
    },
    /// Stops the daemon's process with SIGSTOP, and continues it with SIGCONT at the end.
    PauseDaemon {
        node: usize,
    },
    /// Freezes every process of the node.
    Freeze {
        node: usize,
    },
    PowerCut {
        node: usize,
    },
    PowerCutAll,
    /// The node loses its power, and the PDUs cannot switch or read its outlets.
    DiesWithDevices {
        node: usize,
        behaviour: DeviceFault,
    },
    /// Cuts the node off from all other nodes, in both directions.
    Isolate {
        node: usize,
    },
    /// Drops the log's requests to and from the node. Heartbeats still arrive.
    ClosePort {
        node: usize,
    },
    CutPair {
        a: usize,
        b: usize,
    },
    OneWay {
        from: usize,
        to: usize,
    },
    /// Takes one of the two networks away from all nodes.
    LoseNetwork {
        link: usize,
    },
    PacketLoss {
        node: usize,
        percent: u32,
    },
    Rate {
        node: usize,
        kbit: u32,
    },
    Delay {
        node: usize,
        ms: u32,
        jitter_ms: u32,
    },
    /// Sets the daemon's wall clock wrong by this many seconds until the end.
    Clock {
        node: usize,
        seconds: i64,
    },
    Devices {
        devices: Devices,
        behaviour: DeviceFault,
    },
    /// Kills the process of a service with `kill -9`, on the node that runs it.
    KillService {
        service: Service,
    },
    Agent {
        service: Service,
        action: AgentAction,
        behaviour: AgentFault,
    },
    /// Removes the folder with all agents of a node.
    NoAgents {
        node: usize,
    },
    /// The node loses the carrier of the clients' network.
    PullCable {
        node: usize,
    },
    /// Another program removes the floating address of a service.
    RemoveAddress {
        service: Service,
    },
    /// Each sync of the daemon takes 0.4 s.
    SlowDisk {
        node: usize,
    },
    /// The daemon gets the signal of `systemctl stop`.
    DrainDaemon {
        node: usize,
    },
    /// The wall clocks of all nodes are wrong.
    AllClocks {
        seconds: i64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Devices {
    First,
    Second,
    Both,
}

/// How a fencing device misbehaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceFault {
    Fails,
    Hangs,
    Sticks,
    Late,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentAction {
    Start,
    Stop,
    Monitor,
    Promote,
}

/// How an agent misbehaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentFault {
    Fails,
    Hangs,
    Slow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedFault {
    pub starts_after: Duration,
    pub duration: Duration,
    pub fault: Fault,
}

/// The faults of a storm, in order of time. A handful may be active at once.
pub fn storm(rng: &mut Rng, nodes: usize, services: &[Service]) -> Vec<PlannedFault> {
    let mut planned = Vec::new();
    let mut starts_after = Duration::ZERO;
    while starts_after < STORM_LENGTH {
        let duration = Duration::from_millis(rng.range(FAULT_DURATION_MS.start, FAULT_DURATION_MS.end))
            .min(STORM_LENGTH - starts_after);
        planned.push(PlannedFault { starts_after, duration, fault: random_fault(rng, nodes, services) });
        starts_after += Duration::from_millis(rng.range(FAULT_INTERVAL_MS.start, FAULT_INTERVAL_MS.end));
    }
    planned
}

fn random_fault(rng: &mut Rng, nodes: usize, services: &[Service]) -> Fault {
    let node = rng.index_below(nodes);
    let other_node = (node + 1 + rng.index_below(nodes - 1)) % nodes;
    let service = *rng.pick(services);
    match rng.index_below(120) {
        0..=9 => Fault::KillDaemon { node },
        10..=12 => Fault::TerminateDaemon { node },
        13..=19 => Fault::PauseDaemon { node },
        20..=27 => Fault::Freeze { node },
        28..=36 => Fault::PowerCut { node },
        37 => Fault::PowerCutAll,
        38..=41 => Fault::Isolate { node },
        42..=44 => Fault::ClosePort { node },
        45..=49 => Fault::CutPair { a: node, b: other_node },
        50..=54 => Fault::OneWay { from: node, to: other_node },
        55..=57 => Fault::LoseNetwork { link: rng.index_below(2) },
        58..=62 => Fault::PacketLoss { node, percent: *rng.pick(&[5, 20, 50, 80]) },
        63..=66 => Fault::Rate { node, kbit: *rng.pick(&[64, 256, 2_000]) },
        67..=71 => Fault::Delay { node, ms: *rng.pick(&[20, 100, 400]), jitter_ms: *rng.pick(&[10, 100, 500]) },
        72..=76 => Fault::Clock { node, seconds: *rng.pick(&[-86_400, -3_600, -5, 5, 3_600, 86_400, 40_000_000]) },
        77..=84 => Fault::Devices {
            devices: *rng.pick(&[Devices::First, Devices::Second, Devices::Both]),
            behaviour: *rng.pick(&[DeviceFault::Fails, DeviceFault::Hangs, DeviceFault::Sticks, DeviceFault::Late]),
        },
        85..=88 => Fault::KillService { service },
        89..=91 => Fault::NoAgents { node },
        92..=97 => Fault::PullCable { node },
        98..=101 => Fault::RemoveAddress { service },
        102..=106 => Fault::SlowDisk { node },
        107..=109 => Fault::DrainDaemon { node },
        110..=111 => Fault::AllClocks { seconds: *rng.pick(&[-21_600, 21_600]) },
        _ => Fault::Agent {
            service,
            action: *rng.pick(&[AgentAction::Start, AgentAction::Stop, AgentAction::Monitor, AgentAction::Promote]),
            behaviour: *rng.pick(&[AgentFault::Fails, AgentFault::Hangs, AgentFault::Slow]),
        },
    }
}

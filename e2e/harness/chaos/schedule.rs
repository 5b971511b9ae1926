//! Decides which faults happen when: a pure function of a seed.
//!
//! The result is a list of [`PlannedFault`]s in order of time. Nodes are numbered from 0.
//!
//! The schedule consists of rounds. Each round begins with [`FAULT_PHASE`], in which a handful of faults may be active
//! at once. Then follows [`CALM_PHASE`] without faults, so that the cluster can recover and make progress.

use std::time::Duration;

/// How long faults happen in each round, and how long the calm after them lasts.
pub const FAULT_PHASE: Duration = Duration::from_secs(60);
pub const CALM_PHASE: Duration = Duration::from_secs(15);
/// The time between the beginnings of two faults.
const FAULT_INTERVAL_MS: std::ops::Range<u64> = 800..4_500;
const FAULT_DURATION_MS: std::ops::Range<u64> = 300..12_000;

/// A fault. Nodes and services are numbers from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Kills the daemon with `kill -9`, and starts it again at the end.
    KillDaemon {
        node: usize,
    },
    /// Ends the daemon with SIGTERM, and starts it again at the end.
    StopDaemon {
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
        service: usize,
    },
    Agent {
        service: usize,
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
    /// Another program removes the floating address from the node.
    RemoveAddress {
        node: usize,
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

impl Fault {
    /// The name under which the report counts this fault.
    pub fn kind(self) -> &'static str {
        match self {
            Self::KillDaemon { .. } => "daemon killed",
            Self::StopDaemon { .. } => "daemon stopped",
            Self::PauseDaemon { .. } => "daemon paused",
            Self::Freeze { .. } => "node frozen",
            Self::PowerCut { .. } => "power cut",
            Self::PowerCutAll => "power cut of all",
            Self::Isolate { .. } => "node isolated",
            Self::ClosePort { .. } => "TCP port closed",
            Self::CutPair { .. } => "link of two cut",
            Self::OneWay { .. } => "link cut one way",
            Self::LoseNetwork { .. } => "network lost",
            Self::PacketLoss { .. } => "packets lost",
            Self::Rate { .. } => "rate limited",
            Self::Delay { .. } => "packets delayed",
            Self::Clock { .. } => "clock stepped",
            Self::Devices { .. } => "fence device faulty",
            Self::KillService { .. } => "service killed",
            Self::Agent { .. } => "agent faulty",
            Self::NoAgents { .. } => "agents away",
            Self::PullCable { .. } => "cable pulled",
            Self::RemoveAddress { .. } => "address removed",
            Self::SlowDisk { .. } => "disk slow",
            Self::DrainDaemon { .. } => "daemon drained",
            Self::AllClocks { .. } => "all clocks stepped",
        }
    }
}

/// Random numbers from a seed (SplitMix64).
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end.max(1) as u64).unwrap_or(0)
    }

    pub fn within(&mut self, range: std::ops::Range<u64>) -> u64 {
        range.start + self.next() % (range.end - range.start).max(1)
    }

    pub fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }
}

/// The faults of a run.
pub fn schedule(seed: u64, nodes: usize, services: usize, run_length: Duration) -> Vec<PlannedFault> {
    let mut rng = Rng::new(seed);
    let mut planned = Vec::new();
    let mut starts_after = Duration::from_secs(1);
    while starts_after < run_length {
        let time_in_round =
            Duration::from_millis((starts_after.as_millis() % (FAULT_PHASE + CALM_PHASE).as_millis()) as u64);
        let Some(remaining_time) =
            FAULT_PHASE.checked_sub(time_in_round).filter(|remaining_time| *remaining_time > Duration::from_secs(1))
        else {
            starts_after += (FAULT_PHASE + CALM_PHASE) - time_in_round + Duration::from_millis(500);
            continue;
        };
        let duration =
            Duration::from_millis(rng.within(FAULT_DURATION_MS)).min(remaining_time).min(run_length - starts_after);
        planned.push(PlannedFault { starts_after, duration, fault: random_fault(&mut rng, nodes, services) });
        starts_after += Duration::from_millis(rng.within(FAULT_INTERVAL_MS));
    }
    planned
}

fn random_fault(rng: &mut Rng, nodes: usize, services: usize) -> Fault {
    let node = rng.below(nodes);
    let other_node = (node + 1 + rng.below(nodes - 1)) % nodes;
    let service = rng.below(services);
    match rng.below(120) {
        0..=9 => Fault::KillDaemon { node },
        10..=12 => Fault::StopDaemon { node },
        13..=19 => Fault::PauseDaemon { node },
        20..=27 => Fault::Freeze { node },
        28..=36 => Fault::PowerCut { node },
        37 => Fault::PowerCutAll,
        38..=41 => Fault::Isolate { node },
        42..=44 => Fault::ClosePort { node },
        45..=49 => Fault::CutPair { a: node, b: other_node },
        50..=54 => Fault::OneWay { from: node, to: other_node },
        55..=57 => Fault::LoseNetwork { link: rng.below(2) },
        58..=62 => Fault::PacketLoss { node, percent: rng.pick(&[5, 20, 50, 80]) },
        63..=66 => Fault::Rate { node, kbit: rng.pick(&[64, 256, 2_000]) },
        67..=71 => Fault::Delay { node, ms: rng.pick(&[20, 100, 400]), jitter_ms: rng.pick(&[10, 100, 500]) },
        72..=76 => Fault::Clock { node, seconds: rng.pick(&[-86_400, -3_600, -5, 5, 3_600, 86_400, 40_000_000]) },
        77..=84 => Fault::Devices {
            devices: rng.pick(&[Devices::First, Devices::Second, Devices::Both]),
            behaviour: rng.pick(&[DeviceFault::Fails, DeviceFault::Hangs, DeviceFault::Sticks, DeviceFault::Late]),
        },
        85..=88 => Fault::KillService { service },
        89..=91 => Fault::NoAgents { node },
        92..=97 => Fault::PullCable { node },
        98..=101 => Fault::RemoveAddress { node },
        102..=106 => Fault::SlowDisk { node },
        107..=109 => Fault::DrainDaemon { node },
        110..=111 => Fault::AllClocks { seconds: rng.pick(&[-21_600, 21_600]) },
        _ => Fault::Agent {
            service,
            action: rng.pick(&[AgentAction::Start, AgentAction::Stop, AgentAction::Monitor, AgentAction::Promote]),
            behaviour: rng.pick(&[AgentFault::Fails, AgentFault::Hangs, AgentFault::Slow]),
        },
    }
}

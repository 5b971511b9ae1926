//! Creates schedules in which clients watch a few hiccups, and then a fault that outlasts them.

use crate::clients::HICCUP_MS;
use crate::crossing::Shape;
use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{FIRST_FAULT_MS, PlannedFault, Schedule};
use hafen_model::{
    FailureDetection, LeaseTiming, NodeRole, OnFail, OpName, OperationSettings, Pair, Role, Spec, Strength,
};

/// The service that prefers each of the first nodes.
pub const SERVICES: [&str; 3] = ["web", "db", "mail"];
pub const DEVICE_LATENCY_MS: u64 = 2_000;
/// No other kind of schedule has cluster ids this high.
const FIRST_CLUSTER_ID: u64 = 1 << 50;
const SETTLED_BY_MS: u64 = 15_000;
const MAX_PAUSE_OF_OPERATOR_MS: u64 = 6_000;
const HICCUP_DISTANCE_MS: u64 = 12_000;
/// Longer than any recovery may take, and than a pair waits for a leader.
const LASTING_FAULT_MS: u64 = 90_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterKind {
    ThreeNodes,
    FiveNodes,
    Witness,
    Watchdogs,
    BmcsAndWatchdogs,
    Pair,
}

impl ClusterKind {
    pub const ALL: [Self; 6] =
        [Self::ThreeNodes, Self::FiveNodes, Self::Witness, Self::Watchdogs, Self::BmcsAndWatchdogs, Self::Pair];

    pub fn nodes(self) -> &'static [&'static str] {
        match self {
            Self::Pair => &["n1", "n2"],
            Self::FiveNodes => &["n1", "n2", "n3", "n4", "n5"],
            Self::ThreeNodes | Self::Witness | Self::Watchdogs | Self::BmcsAndWatchdogs => &["n1", "n2", "n3"],
        }
    }

    fn has_watchdogs(self) -> bool {
        matches!(self, Self::Watchdogs | Self::BmcsAndWatchdogs)
    }

    /// A cluster with the default timeouts and with [`SERVICES`].
    pub fn spec(self) -> Spec {
        let mut spec = Spec::with_voters(self.nodes());
        spec.cluster.detection = FailureDetection::DEFAULT;
        spec.cluster.watchdog = LeaseTiming::DEFAULT;
        spec.cluster.pair = (self == Self::Pair).then(Pair::default);
        let previous_nodes = spec.nodes.clone();
        for node in self.nodes().iter().filter(|_| self.has_watchdogs()) {
            spec.use_watchdog(node);
        }
        for (name, node) in &mut spec.nodes {
            if self == Self::BmcsAndWatchdogs {
                node.fencing.insert(0, previous_nodes[name].fencing[0].clone());
            } else if self == Self::Witness && name.as_str() == "n3" {
                node.role = NodeRole::Witness;
            }
        }
        for (service, node) in SERVICES.into_iter().zip(self.nodes().iter().cycle()) {
            add_service(&mut spec, service);
            spec.add_location(service, node, Strength::Preferred, 50);
        }
        spec
    }

    #[cfg(test)]
    pub fn spec_with_database(self) -> Spec {
        self.with_database(self.spec())
    }

    /// The faults of one host that last, each with the words that follow the name of its node.
    pub fn lasting_faults_of(self, host: usize, duration_ms: u64) -> Vec<(&'static str, Fault)> {
        let mut faults = vec![
            ("dies", Fault::NodeDies { host, duration_ms }),
            ("dies with its devices", Fault::PowerCutWithDevices { host, duration_ms }),
            ("has a frozen daemon", Fault::DaemonStalled { host, duration_ms }),
            ("has no daemon", Fault::DaemonKilled { host, duration_ms }),
            ("loses its clients' cable", Fault::CablePulled { host, duration_ms }),
            ("has a hung disk", Fault::DiskStalls { host, duration_ms }),
            ("cannot run agents", Fault::AgentsUnavailable { host_mask: 1 << host, duration_ms }),
        ];
        // A paused machine also pauses its watchdog.
        if !self.has_watchdogs() {
            faults.push(("is paused", Fault::MachinePaused { host, duration_ms }));
        }
        // A pair cannot tell on which side a cut is.
        if self != Self::Pair {
            let other_host = (host + 1) % self.nodes().len();
            faults.extend([
                ("is isolated", Fault::Isolated { host, duration_ms }),
                ("receives nothing", Fault::InboundBlocked { host, duration_ms }),
                ("has a closed port", Fault::TcpBlocked { host, duration_ms }),
                ("loses one link", Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms }),
            ]);
        }
        faults
    }

    /// Adds the replicated database `dir` with its address `vip`.
    pub fn with_database(self, mut spec: Spec) -> Spec {
        add_service(&mut spec, "vip");
        spec.add_colocation("vip", "dirs", Strength::Required, 1).with.role = Some(Role::Promoted);
        crate::files::add_services_with_config_files(spec)
    }
}

fn add_service(spec: &mut Spec, name: &str) {
    let resource = spec.add_resource(name);
    resource.stickiness = 100;
    for (name, operation) in &mut resource.operations {
        if *name == OpName::Monitor {
            operation.interval = OperationSettings::DEFAULT_INTERVAL;
        } else if *name == OpName::Stop {
            operation.on_fail = OnFail::Fence;
        }
    }
}

pub fn lasting_fault_schedule(seed: u64) -> Schedule {
    let mut rng = Rng::new(seed);
    let kind = *rng.pick(&ClusterKind::ALL);
    let mut faults = vec![PlannedFault::new(FIRST_FAULT_MS, Fault::SlowDevices { latency_ms: DEVICE_LATENCY_MS })];
    let mut at_ms = SETTLED_BY_MS + rng.range(500, 3_000);
    let is_slow = rng.one_in(4);
    for _ in 0..if is_slow { 0 } else { rng.range(0, 3) } {
        faults.extend(random_hiccup(kind, &mut rng).into_iter().map(|fault| PlannedFault::new(at_ms, fault)));
        at_ms += HICCUP_DISTANCE_MS;
    }
    faults.extend(random_lasting_fault(kind, &mut rng).into_iter().map(|fault| PlannedFault::new(at_ms, fault)));
    faults.extend(random_work(kind, at_ms, &mut rng));
    let duration_ms = at_ms + LASTING_FAULT_MS - SETTLED_BY_MS;
    if is_slow {
        let host = rng.index_below(kind.nodes().len());
        let choices = [
            Fault::SlowDisks { write_ms: 1_000, duration_ms },
            Fault::SlowLinks { host, extra_delay_ms: 150, duration_ms },
        ];
        faults.push(PlannedFault::new(SETTLED_BY_MS, rng.pick(&choices).clone()));
    }
    Schedule { seed, faults, ..Schedule::without_faults(FIRST_CLUSTER_ID + kind as u64, Shape::Services(kind).spec()) }
}

/// In half of the schedules an operator works while the fault lasts, and a service crashes afterwards.
fn random_work(kind: ClusterKind, fault_at_ms: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let mut faults = Vec::new();
    if rng.one_in(2) {
        return faults;
    }
    let actions = Shape::Services(kind).actions();
    let mut at_ms = fault_at_ms;
    for _ in 0..rng.range(1, 4) {
        for part in &rng.pick(&actions).parts {
            at_ms += rng.range(200, MAX_PAUSE_OF_OPERATOR_MS);
            faults.push(PlannedFault::new(at_ms, part.clone()));
        }
    }
    let crash = Fault::ServiceDies { resource: (*rng.pick(&SERVICES)).into() };
    faults.push(PlannedFault::new(at_ms + MAX_PAUSE_OF_OPERATOR_MS, crash));
    faults
}

fn random_hiccup(kind: ClusterKind, rng: &mut Rng) -> Vec<Fault> {
    let host = rng.index_below(kind.nodes().len());
    let duration_ms = HICCUP_MS;
    match rng.range(0, 7) {
        0 => vec![Fault::DaemonStalled { host, duration_ms }],
        1 => vec![Fault::Isolated { host, duration_ms }],
        2 => (0..kind.nodes().len()).map(|host| Fault::Isolated { host, duration_ms }).collect(),
        3 => vec![Fault::DaemonRestart { host }],
        4 => vec![Fault::DaemonKilled { host, duration_ms: 500 }],
        5 => vec![Fault::DiskStalls { host, duration_ms }],
        _ => vec![Fault::LeaderStepsDown],
    }
}

fn random_lasting_fault(kind: ClusterKind, rng: &mut Rng) -> Vec<Fault> {
    let host = rng.index_below(kind.nodes().len());
    let service = *rng.pick(&SERVICES);
    let crash = Fault::ServiceDies { resource: service.into() };
    let broken_agent = Fault::BrokenAgent { resource: service.into(), fails_all_actions: false, duration_ms: 30_000 };
    let mut choices = vec![vec![Fault::LeaveRequested { host }], vec![broken_agent, crash.clone()]];
    for (_, fault) in kind.lasting_faults_of(host, LASTING_FAULT_MS) {
        // A cut link shows only when a service must start.
        choices.push(if matches!(fault, Fault::LinkCut { .. }) { vec![fault, crash.clone()] } else { vec![fault] });
    }
    rng.pick(&choices).clone()
}

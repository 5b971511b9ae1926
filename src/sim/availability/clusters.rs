//! The clusters of the crossing, and the faults that can last in a cluster.

use crate::faults::Fault;
use crate::schedule::add_watchdog_level;
use hafen_model::{
    FailureDetection, FencingDevice, LeaseTiming, NodeRole, OnFail, OpName, OperationSettings, Pair, Role, Spec,
    Strength,
};

/// The service that prefers each of the first nodes.
pub const SERVICES: [&str; 3] = ["web", "db", "mail"];
pub const DEVICE_LATENCY_MS: u64 = 2_000;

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

    /// A cluster with the default timeouts and with [`SERVICES`].
    pub fn spec(self) -> Spec {
        let mut spec = Spec::with_voters(self.nodes());
        spec.cluster.detection = FailureDetection::DEFAULT;
        spec.cluster.watchdog = LeaseTiming::DEFAULT;
        spec.cluster.pair = (self == Self::Pair).then(Pair::default);
        for node in self.nodes() {
            match self {
                Self::Watchdogs => spec.use_watchdog(node),
                Self::BmcsAndWatchdogs => add_watchdog_level(&mut spec, node),
                Self::ThreeNodes | Self::FiveNodes | Self::Witness | Self::Pair => {}
            }
        }
        if self == Self::Witness {
            spec.nodes.get_mut("n3").expect("it has three nodes").role = NodeRole::Witness;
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

    /// Adds the replicated database `dir` with its address `vip`.
    pub fn with_database(self, mut spec: Spec) -> Spec {
        add_service(&mut spec, "vip");
        spec.add_colocation("vip", "dirs", Strength::Required, 1).with.role = Some(Role::Promoted);
        crate::files::add_services_with_config_files(spec)
    }
}

/// The faults of one host that last, each with the words that follow the name of its node.
pub fn lasting_faults_of(spec: &Spec, host: usize, duration_ms: u64) -> Vec<(&'static str, Fault)> {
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
    if !spec.devices.values().any(FencingDevice::is_watchdog) {
        faults.push(("is paused", Fault::MachinePaused { host, duration_ms }));
    }
    // A pair cannot tell on which side a cut is.
    if spec.cluster.pair.is_none() {
        let other_host = (host + 1) % spec.nodes.len();
        faults.extend([
            ("is isolated", Fault::Isolated { host, duration_ms }),
            ("receives nothing", Fault::InboundBlocked { host, duration_ms }),
            ("has a closed port", Fault::TcpBlocked { host, duration_ms }),
            ("loses one link", Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms }),
        ]);
    }
    faults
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

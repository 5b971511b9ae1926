//! What can happen in the life of a cluster, and how often. Nodes are numbered from 0.

use super::schedule::DeviceFault;
use crate::lab::MAX_NODES;
use hafen_sim::rng::Rng;
use std::fmt;
use std::str::FromStr;

/// Each has a floating address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// An OCF agent.
    Web,
    /// A unit that is ordered after `Web`.
    Mail,
    /// A unit that the first commit lacks.
    Wiki,
    /// A stateless OCF agent.
    Front,
    /// A promotable clone.
    Dir,
    /// A Balancer in front of a clone with rolling updates.
    Shop,
    /// PostgreSQL from its recipe.
    Orders,
}

impl Service {
    pub const ALL: [Self; 7] = [Self::Web, Self::Mail, Self::Wiki, Self::Front, Self::Dir, Self::Shop, Self::Orders];

    /// The names of all its resources begin with this, also after a rename.
    pub fn name(self) -> &'static str {
        match self {
            Self::Web => "web",
            Self::Mail => "mail",
            Self::Wiki => "wiki",
            Self::Front => "front",
            Self::Dir => "dir",
            Self::Shop => "shop",
            Self::Orders => "orders",
        }
    }

    pub fn of_resource(resource: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|service| resource.starts_with(service.name()))
    }

    pub fn is_clone(self) -> bool {
        matches!(self, Self::Dir | Self::Shop | Self::Orders)
    }

    pub fn dependency(self) -> Option<Self> {
        (self == Self::Mail).then_some(Self::Web)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edit {
    Add(Service),
    Remove(Service),
    /// Changes a parameter or a file.
    Change(Service),
    Rename(Service),
    ChangeAddress(Service),
    Revert,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Drain(usize),
    Undrain(usize),
    Move(Service, usize),
    Stop(Service),
    Start(Service),
    Restart(Service),
    Cleanup(Service),
    BeginMaintenance(Service),
    EndMaintenance(Service),
    ConfirmOff(usize),
    Rollback,
}

/// It stays until the operator repairs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastingFault {
    PowerCut(usize),
    DiesWithDevices(usize, DeviceFault),
    Frozen(usize),
    /// Clients still reach it.
    Isolated(usize),
    /// The cable of the clients' network.
    CablePulled(usize),
    LinkCut(usize, usize),
    SlowDisk(usize),
    /// By `systemctl stop hafen`.
    DaemonStopped(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Commit(Edit),
    Command(Command),
    Reboot(usize),
    RestartDaemon(usize),
    KillDaemon(usize),
    /// The node is frozen for so short a time that nothing may happen.
    Pause(usize),
    Crash(Service),
    RemoveAddress(Service),
    /// For some seconds, the service can start nowhere.
    DependencyAway(Service),
    Fault(LastingFault),
    Repair,
    /// Repairs with a new machine.
    Replace(usize),
    /// Many short faults at once, from this seed, while the operator works on.
    Storm(u64),
}

impl Event {
    /// A random one of the events that pass the test.
    pub fn random(rng: &mut Rng, is_possible: impl Fn(Self) -> bool) -> Self {
        let mut kinds = kinds(rng.next_u64() % 1_000_000);
        for (_, events) in &mut kinds {
            events.retain(|event| is_possible(*event));
        }
        kinds.retain(|(_, events)| !events.is_empty());
        let mut position = rng.index_below(kinds.iter().map(|(weight, _)| weight).sum());
        for (weight, events) in kinds {
            if position < weight {
                return *rng.pick(&events);
            }
            position -= weight;
        }
        unreachable!("a fault or a repair is always possible")
    }
}

/// All events by kind, each kind with its weight.
pub fn kinds(storm_seed: u64) -> Vec<(usize, Vec<Event>)> {
    let nodes = |event: fn(usize) -> Event| Vec::from_iter((0..MAX_NODES).map(event));
    let services = |event: fn(Service) -> Event| Service::ALL.map(event).to_vec();
    let (mut moves, mut cuts) = (Vec::new(), Vec::new());
    for node in 0..MAX_NODES {
        moves.extend(Service::ALL.map(|service| Event::Command(Command::Move(service, node))));
        cuts.extend((0..node).map(|other| Event::Fault(LastingFault::LinkCut(other, node))));
    }
    vec![
        (8, services(|service| Event::Commit(Edit::Add(service)))),
        (2, services(|service| Event::Commit(Edit::Remove(service)))),
        (10, services(|service| Event::Commit(Edit::Change(service)))),
        (4, services(|service| Event::Commit(Edit::Rename(service)))),
        (4, services(|service| Event::Commit(Edit::ChangeAddress(service)))),
        (3, vec![Event::Commit(Edit::Revert)]),
        (4, nodes(|node| Event::Command(Command::Drain(node)))),
        (25, nodes(|node| Event::Command(Command::Undrain(node)))),
        (6, moves),
        (3, services(|service| Event::Command(Command::Stop(service)))),
        (25, services(|service| Event::Command(Command::Start(service)))),
        (6, services(|service| Event::Command(Command::Restart(service)))),
        (4, services(|service| Event::Command(Command::Cleanup(service)))),
        (3, services(|service| Event::Command(Command::BeginMaintenance(service)))),
        (25, services(|service| Event::Command(Command::EndMaintenance(service)))),
        (8, nodes(|node| Event::Command(Command::ConfirmOff(node)))),
        (2, vec![Event::Command(Command::Rollback)]),
        (5, nodes(Event::Reboot)),
        (4, nodes(Event::RestartDaemon)),
        (2, nodes(Event::KillDaemon)),
        (2, nodes(Event::Pause)),
        (8, services(Event::Crash)),
        (2, services(Event::RemoveAddress)),
        (2, services(Event::DependencyAway)),
        (6, nodes(|node| Event::Fault(LastingFault::PowerCut(node)))),
        (7, nodes(|node| Event::Fault(LastingFault::DiesWithDevices(node, DeviceFault::Fails)))),
        (2, nodes(|node| Event::Fault(LastingFault::DiesWithDevices(node, DeviceFault::Hangs)))),
        (3, nodes(|node| Event::Fault(LastingFault::Frozen(node)))),
        (3, nodes(|node| Event::Fault(LastingFault::Isolated(node)))),
        (3, nodes(|node| Event::Fault(LastingFault::CablePulled(node)))),
        (4, cuts),
        (2, nodes(|node| Event::Fault(LastingFault::SlowDisk(node)))),
        (3, nodes(|node| Event::Fault(LastingFault::DaemonStopped(node)))),
        (14, vec![Event::Repair]),
        (7, nodes(Event::Replace)),
        (3, vec![Event::Storm(storm_seed)]),
    ]
}

pub fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(service) => write!(f, "add {service}"),
            Self::Remove(service) => write!(f, "remove {service}"),
            Self::Change(service) => write!(f, "change {service}"),
            Self::Rename(service) => write!(f, "rename {service}"),
            Self::ChangeAddress(service) => write!(f, "change the address of {service}"),
            Self::Revert => write!(f, "revert"),
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Drain(node) => write!(f, "drain {}", node_name(node)),
            Self::Undrain(node) => write!(f, "undrain {}", node_name(node)),
            Self::Move(service, node) => write!(f, "move {service} to {}", node_name(node)),
            Self::Stop(service) => write!(f, "stop {service}"),
            Self::Start(service) => write!(f, "start {service}"),
            Self::Restart(service) => write!(f, "restart {service}"),
            Self::Cleanup(service) => write!(f, "clean {service} up"),
            Self::BeginMaintenance(service) => write!(f, "maintenance of {service} on"),
            Self::EndMaintenance(service) => write!(f, "maintenance of {service} off"),
            Self::ConfirmOff(node) => write!(f, "confirm {}", node_name(node)),
            Self::Rollback => write!(f, "rollback"),
        }
    }
}

impl fmt::Display for LastingFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::PowerCut(node) => write!(f, "{} dies", node_name(node)),
            Self::DiesWithDevices(node, DeviceFault::Hangs) => {
                write!(f, "{} dies, and its devices hang", node_name(node))
            }
            Self::DiesWithDevices(node, _) => write!(f, "{} dies with its devices", node_name(node)),
            Self::Frozen(node) => write!(f, "{} hangs", node_name(node)),
            Self::Isolated(node) => write!(f, "{} is cut off", node_name(node)),
            Self::CablePulled(node) => write!(f, "{} loses its cable", node_name(node)),
            Self::LinkCut(a, b) => write!(f, "{} loses its links to {}", node_name(a), node_name(b)),
            Self::SlowDisk(node) => write!(f, "{} has a slow disk", node_name(node)),
            Self::DaemonStopped(node) => write!(f, "stop the daemon of {}", node_name(node)),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Commit(edit) => edit.fmt(f),
            Self::Command(command) => command.fmt(f),
            Self::Reboot(node) => write!(f, "reboot {}", node_name(node)),
            Self::RestartDaemon(node) => write!(f, "restart the daemon of {}", node_name(node)),
            Self::KillDaemon(node) => write!(f, "the daemon of {} crashes", node_name(node)),
            Self::Pause(node) => write!(f, "{} pauses", node_name(node)),
            Self::Crash(service) => write!(f, "{service} crashes"),
            Self::RemoveAddress(service) => write!(f, "{service} loses its address"),
            Self::DependencyAway(service) => write!(f, "what {service} uses is away"),
            Self::Fault(fault) => fault.fmt(f),
            Self::Repair => write!(f, "repair"),
            Self::Replace(node) => write!(f, "replace {}", node_name(node)),
            Self::Storm(seed) => write!(f, "storm {seed}"),
        }
    }
}

impl FromStr for Event {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let storm_seed = text.strip_prefix("storm ").and_then(|seed| seed.parse().ok()).unwrap_or_default();
        let mut events = kinds(storm_seed).into_iter().flat_map(|(_, events)| events);
        let event = events.find(|event| event.to_string() == text);
        event.ok_or_else(|| {
            let examples = Vec::from_iter(kinds(1).iter().map(|(_, events)| events[0].to_string()));
            format!("`{text}` is no event. They have these forms:\n  {}", examples.join("\n  "))
        })
    }
}

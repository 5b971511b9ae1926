//! Causes the planned faults in the lab, and ends each of them when its time is over.
//!
//! Nothing here waits for the cluster. A fault does nothing if the thing it needs is gone, such as a node without power
//! or a daemon that another fault killed.

use std::fs;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::event::{Service, node_name};
use super::manifests;
use super::schedule::{AgentAction, AgentFault, DeviceFault, Devices, Fault, PlannedFault};
use crate::lab::{Cable, Lab, Link, Node, PacketLoss, PduMode, Relay};

/// Time limit for a short command on a node.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Makes the folder with a node's agents available, or removes it, as if it were on a share that is not mounted.
pub fn set_agents_available(lab: &Lab, node: &str, are_available: bool) {
    let folder = lab.shared().join(format!("chaos/{node}.agents"));
    let hidden_folder = folder.with_extension("away");
    if !are_available {
        let _ = fs::rename(folder, hidden_folder);
    } else if fs::rename(hidden_folder, &folder).is_err() && !folder.exists() {
        fs::create_dir(&folder).expect("the shared folder is writable");
        std::os::unix::fs::symlink("/opt/lab/Holder", folder.join("Holder")).expect("the folder is new");
    }
}

pub fn set_clock(lab: &Lab, node: &str, seconds: i64) {
    let path = lab.shared().join(format!(".lab/{node}.clock"));
    let temporary_path = path.with_extension("new");
    // Write a new file and rename it, so that the daemon never reads a half-written one.
    if fs::write(&temporary_path, format!("{seconds:+}")).is_ok() {
        let _ = fs::rename(temporary_path, path);
    }
}

fn pdu_mode(behaviour: DeviceFault) -> PduMode {
    match behaviour {
        DeviceFault::Fails => PduMode::Fails,
        DeviceFault::Hangs => PduMode::Hangs,
        DeviceFault::Sticks => PduMode::Sticks,
        DeviceFault::Late => PduMode::Late,
    }
}

/// The faults that are active.
pub struct Faults<'r> {
    lab: &'r Lab,
    active: Vec<ActiveFault>,
}

struct ActiveFault {
    /// None if it lasts until [`Faults::end_all`].
    ends_at: Option<Instant>,
    fault: Fault,
    /// The packets that the switch drops while the fault lasts.
    losses: Vec<PacketLoss>,
    /// The relays that delay packets. Dropping them ends the delay.
    relays: Vec<Relay>,
}

impl<'r> Faults<'r> {
    pub fn new(lab: &'r Lab) -> Self {
        Self { lab, active: Vec::new() }
    }

    /// Causes each fault at its time, and returns when all have ended.
    pub fn run(&mut self, planned_faults: &[PlannedFault]) {
        let started_at = Instant::now();
        let mut pending_faults = planned_faults.iter().peekable();
        while pending_faults.peek().is_some() || self.active.iter().any(|active_fault| active_fault.ends_at.is_some()) {
            while let Some(planned) = pending_faults.next_if(|planned| planned.starts_after <= started_at.elapsed()) {
                self.begin(planned.fault, Some(planned.duration));
            }
            std::thread::sleep(POLL_INTERVAL);
            self.end_expired_faults();
        }
    }

    /// Causes these faults, and returns when they have ended.
    pub fn inject_for(&mut self, faults: &[Fault], duration: Duration) {
        let planned = |fault: &Fault| PlannedFault { starts_after: Duration::ZERO, duration, fault: *fault };
        self.run(&Vec::from_iter(faults.iter().map(planned)));
    }

    pub fn begin(&mut self, fault: Fault, duration: Option<Duration>) {
        self.lab.note(&format!("begin {fault:?} for {duration:?}"));
        let losses = self.losses(fault);
        let mut relays = Vec::new();
        match fault {
            Fault::KillDaemon { node } => drop(self.node(node).try_signal_daemon(Signal::SIGKILL)),
            Fault::TerminateDaemon { node } => drop(self.node(node).try_signal_daemon(Signal::SIGTERM)),
            Fault::PauseDaemon { node } => drop(self.node(node).try_signal_daemon(Signal::SIGSTOP)),
            Fault::Freeze { node } => drop(self.node(node).try_freeze(true)),
            Fault::PowerCut { node } => self.node(node).set_power(false),
            Fault::PowerCutAll => self.lab.nodes().iter().for_each(|node| node.set_power(false)),
            Fault::DiesWithDevices { node, behaviour } => {
                self.lab.set_outlet_mode(self.node(node).name(), Some(pdu_mode(behaviour)));
                self.node(node).set_power(false);
            }
            Fault::Rate { node, kbit } => self.set_rate(node, Some(kbit)),
            Fault::Delay { node, ms, jitter_ms } => {
                let (delay, jitter) = (Duration::from_millis(ms.into()), Duration::from_millis(jitter_ms.into()));
                let node_name = self.node(node).name();
                // Do not add a second relay to the same cable: it would replace the first.
                let is_already_delayed = self.active.iter().any(
                    |active_fault| matches!(active_fault.fault, Fault::Delay { node: other, .. } if other == node),
                );
                if !is_already_delayed {
                    relays.extend(
                        Link::BOTH.into_iter().filter_map(|link| self.lab.delay(node_name, link, delay, jitter)),
                    );
                }
            }
            Fault::Clock { node, seconds } => set_clock(self.lab, self.node(node).name(), seconds),
            Fault::Devices { devices, behaviour } => self.set_devices(devices, Some(behaviour)),
            Fault::PullCable { node } => self.node(node).set_cable(Link::Eth0, Cable::Pulled),
            Fault::RemoveAddress { service } => {
                if let Some((node, address)) = self.find_address(service) {
                    self.run_on(node, &format!("ip address delete {address}/24 dev eth0"));
                }
            }
            Fault::SlowDisk { node } => self.run_on(node, "touch /run/local-disk-is-slow"),
            Fault::DrainDaemon { node } => drop(self.node(node).try_signal_daemon(Signal::SIGUSR1)),
            Fault::AllClocks { seconds } => self.set_all_clocks(seconds),
            Fault::KillService { service } => self.kill_service(service),
            Fault::Agent { service, action, behaviour } => self.set_agent_fault(service, action, Some(behaviour)),
            Fault::NoAgents { node } => set_agents_available(self.lab, self.node(node).name(), false),
            Fault::Isolate { .. }
            | Fault::ClosePort { .. }
            | Fault::CutPair { .. }
            | Fault::OneWay { .. }
            | Fault::LoseNetwork { .. }
            | Fault::PacketLoss { .. } => {}
        }
        let has_packet_losses = !losses.is_empty();
        let ends_at = duration.map(|duration| Instant::now() + duration);
        self.active.push(ActiveFault { ends_at, fault, losses, relays });
        if has_packet_losses {
            self.apply_losses();
        }
    }

    fn end_expired_faults(&mut self) {
        let has_expired = |active_fault: &ActiveFault| active_fault.ends_at.is_some_and(|end| end <= Instant::now());
        while let Some(index) = self.active.iter().position(has_expired) {
            let ended_fault = self.active.swap_remove(index);
            self.end(ended_fault);
        }
    }

    /// Ends all faults, and resets everything that they may have changed.
    pub fn end_all(&mut self) {
        while let Some(ended_fault) = self.active.pop() {
            self.end(ended_fault);
        }
        self.set_devices(Devices::Both, None);
        for node in self.lab.nodes() {
            set_clock(self.lab, node.name(), 0);
            set_agents_available(self.lab, node.name(), true);
            node.try_freeze(false);
            node.set_power(true);
            node.try_signal_daemon(Signal::SIGCONT);
            self.start_daemon(node);
        }
    }

    fn end(&mut self, ended_fault: ActiveFault) {
        self.lab.note(&format!("end {:?}", ended_fault.fault));
        drop(ended_fault.relays);
        match ended_fault.fault {
            Fault::KillDaemon { node } | Fault::TerminateDaemon { node } => self.start_daemon(self.node(node)),
            Fault::PauseDaemon { node } => drop(self.node(node).try_signal_daemon(Signal::SIGCONT)),
            Fault::Freeze { node } => drop(self.node(node).try_freeze(false)),
            Fault::PowerCut { node } => self.node(node).set_power(true),
            Fault::PowerCutAll => self.lab.nodes().iter().for_each(|node| node.set_power(true)),
            Fault::DiesWithDevices { node, .. } => {
                self.lab.set_outlet_mode(self.node(node).name(), None);
                self.node(node).set_power(true);
            }
            Fault::Rate { node, .. } => self.set_rate(node, None),
            Fault::Clock { node, .. } => set_clock(self.lab, self.node(node).name(), 0),
            Fault::Devices { devices, .. } => self.set_devices(devices, None),
            Fault::Agent { service, action, .. } => self.set_agent_fault(service, action, None),
            Fault::NoAgents { node } => set_agents_available(self.lab, self.node(node).name(), true),
            Fault::Isolate { .. }
            | Fault::ClosePort { .. }
            | Fault::CutPair { .. }
            | Fault::OneWay { .. }
            | Fault::LoseNetwork { .. }
            | Fault::PacketLoss { .. } => self.apply_losses(),
            Fault::PullCable { node } => self.node(node).set_cable(Link::Eth0, Cable::Plugged),
            Fault::SlowDisk { node } => self.run_on(node, "rm -f /run/local-disk-is-slow"),
            Fault::DrainDaemon { node } => {
                // The drain may still be under way.
                self.node(node).sh_for("/opt/lab/stack.sh stop", 3 * COMMAND_TIMEOUT);
                self.start_daemon(self.node(node));
            }
            Fault::AllClocks { .. } => self.set_all_clocks(0),
            Fault::Delay { .. } | Fault::KillService { .. } | Fault::RemoveAddress { .. } => {}
        }
    }

    fn node(&self, number: usize) -> Node<'r> {
        self.lab.node(&node_name(number))
    }

    /// The packets that the switch drops for a fault.
    fn losses(&self, fault: Fault) -> Vec<PacketLoss> {
        let node_name = |node: usize| Some(node_name(node));
        let all_nodes = 0..self.lab.nodes().len();
        let both_directions = |a: usize, b: usize| [(a, b), (b, a)];
        let pairs: Vec<(usize, usize)> = match fault {
            Fault::Isolate { node } | Fault::ClosePort { node } => {
                all_nodes.filter(|other| *other != node).flat_map(|other| both_directions(node, other)).collect()
            }
            Fault::CutPair { a, b } => both_directions(a, b).into(),
            Fault::OneWay { from, to } => vec![(from, to)],
            Fault::LoseNetwork { link } => {
                let link = Some(Link::BOTH[link]);
                return all_nodes
                    .map(|node| PacketLoss { from: node_name(node), to: None, link, percent: 100, only_tcp: false })
                    .collect();
            }
            Fault::PacketLoss { node, percent } => {
                let loss_between = |from, to| PacketLoss { from, to, link: None, percent, only_tcp: false };
                return vec![loss_between(node_name(node), None), loss_between(None, node_name(node))];
            }
            Fault::KillDaemon { .. }
            | Fault::TerminateDaemon { .. }
            | Fault::PauseDaemon { .. }
            | Fault::Freeze { .. }
            | Fault::PowerCut { .. }
            | Fault::PowerCutAll
            | Fault::DiesWithDevices { .. }
            | Fault::Rate { .. }
            | Fault::Delay { .. }
            | Fault::Clock { .. }
            | Fault::Devices { .. }
            | Fault::KillService { .. }
            | Fault::PullCable { .. }
            | Fault::RemoveAddress { .. }
            | Fault::SlowDisk { .. }
            | Fault::DrainDaemon { .. }
            | Fault::AllClocks { .. }
            | Fault::NoAgents { .. }
            | Fault::Agent { .. } => return Vec::new(),
        };
        let only_tcp = matches!(fault, Fault::ClosePort { .. });
        let loss =
            |(from, to)| PacketLoss { from: node_name(from), to: node_name(to), link: None, percent: 100, only_tcp };
        pairs.into_iter().map(loss).collect()
    }

    fn run_on(&self, node: usize, command: &str) {
        if self.node(node).is_up() {
            self.node(node).sh_for(command, COMMAND_TIMEOUT);
        }
    }

    fn set_all_clocks(&self, seconds: i64) {
        for node in self.lab.nodes() {
            set_clock(self.lab, node.name(), seconds);
        }
    }

    fn apply_losses(&self) {
        let losses: Vec<PacketLoss> = self.active.iter().flat_map(|active_fault| active_fault.losses.clone()).collect();
        self.lab.set_losses(&losses);
    }

    fn set_rate(&self, node: usize, kbit: Option<u32>) {
        Link::BOTH.into_iter().for_each(|link| self.lab.set_rate(self.node(node).name(), link, kbit));
    }

    fn start_daemon(&self, node: Node<'_>) {
        if node.is_up() {
            node.sh_for("/opt/lab/stack.sh start", COMMAND_TIMEOUT);
        }
    }

    fn set_devices(&self, devices: Devices, behaviour: Option<DeviceFault>) {
        let names: &[&str] = match devices {
            Devices::First => &["pdu-a"],
            Devices::Second => &["pdu-b"],
            Devices::Both => &["pdu-a", "pdu-b"],
        };
        let mode = behaviour.map_or(PduMode::Works, pdu_mode);
        names.iter().for_each(|pdu_name| self.lab.set_pdu(pdu_name, mode));
    }

    /// The node that has an address of a service, and that address.
    fn find_address(&self, service: Service) -> Option<(usize, String)> {
        for address in manifests::addresses(service) {
            if let Some(node) = self.lab.nodes().iter().position(|node| node.local_addresses().contains(&address)) {
                return Some((node, address));
            }
        }
        None
    }

    /// Each node has its own namespace of processes.
    fn kill_service(&self, service: Service) {
        let Some((node, _)) = self.find_address(service) else { return };
        let pids = match service {
            Service::Orders => "pidof postgres".to_owned(),
            _ => format!("cat /run/chaos/{service}.*pid"),
        };
        self.run_on(node, &format!("kill -KILL $({pids})"));
    }

    fn set_agent_fault(&self, service: Service, action: AgentAction, behaviour: Option<AgentFault>) {
        let action = match action {
            AgentAction::Start => "start",
            AgentAction::Stop => "stop",
            AgentAction::Monitor => "monitor",
            AgentAction::Promote => "promote",
        };
        let path = self.lab.shared().join(format!("chaos/fault.{service}.{action}"));
        let _ = match behaviour {
            None => fs::remove_file(path),
            Some(AgentFault::Fails) => fs::write(path, "fail"),
            Some(AgentFault::Hangs) => fs::write(path, "hang"),
            Some(AgentFault::Slow) => fs::write(path, "slow 2"),
        };
    }
}

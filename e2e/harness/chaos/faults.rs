//! Causes the planned faults in the lab, and ends each of them when its time is over.
//!
//! Nothing here waits for the cluster. A fault does nothing if the thing it needs is gone, such as a node without power
//! or a daemon that another fault killed.

use std::fs;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::manifests;
use super::observer::Observer;
use super::schedule::{Action, Device, Devices, Fault, Trouble};
use crate::lab::{Lab, Link, Loss, Node, PduMode, Relay};

/// Time limit for a short command on a node.
const PATIENCE: Duration = Duration::from_secs(3);
/// The library of Debian's package `faketime`, below the library folder of the machine's architecture.
const FAKETIME: &str = "faketime/libfaketimeMT.so.1";

/// Prepares the lab: the agents, the clocks and the command that starts the daemon.
pub fn prepare(lab: &Lab) {
    fs::create_dir_all(lab.shared().join("chaos")).expect("the shared folder is writable");
    for node in lab.nodes() {
        set_clock(lab, node.name(), 0);
        set_agents(lab, node.name(), true);
        let folder = format!("/srv/shared/chaos/{}.agents", node.name());
        node.sh(&format!("mkdir -p /usr/lib/ocf/resource.d && ln -sfn {folder} /usr/lib/ocf/resource.d/chaos")).ok();
    }
    lab.set_stack(&stack());
}

/// The command that starts the daemon. It lets the chaos test change the daemon's wall clock, but not its monotonic
/// clocks.
fn stack() -> String {
    let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let library = folders.map(|folder| folder.path().join(FAKETIME)).find(|path| path.exists());
    // Fail here: without the library, the report would count clock faults that never happened.
    let library = library.unwrap_or_else(|| panic!("{FAKETIME} is missing: `make deps` installs it"));
    format!(
        "env LD_PRELOAD={} DONT_FAKE_MONOTONIC=1 FAKETIME_CACHE_DURATION=1 \
         FAKETIME_TIMESTAMP_FILE=/srv/shared/.lab/$(hostname).clock hafen agent",
        library.display()
    )
}

/// Makes the folder with a node's agents available, or removes it, as if it were on a share that is not mounted.
fn set_agents(lab: &Lab, node: &str, there: bool) {
    let folder = lab.shared().join(format!("chaos/{node}.agents"));
    let away = folder.with_extension("away");
    if !there {
        let _ = fs::rename(folder, away);
    } else if fs::rename(away, &folder).is_err() && !folder.exists() {
        fs::create_dir(&folder).expect("the shared folder is writable");
        std::os::unix::fs::symlink("/opt/lab/Holder", folder.join("Holder")).expect("the folder is new");
    }
}

fn set_clock(lab: &Lab, node: &str, seconds: i64) {
    let path = lab.shared().join(format!(".lab/{node}.clock"));
    let new = path.with_extension("new");
    // Write a new file and rename it, so that the daemon never reads a half-written one.
    if fs::write(&new, format!("{seconds:+}")).is_ok() {
        let _ = fs::rename(new, path);
    }
}

/// The faults that are active.
pub struct Faults<'r> {
    lab: &'r Lab,
    observer: &'r Observer,
    active: Vec<Active>,
}

struct Active {
    ends: Instant,
    fault: Fault,
    /// The packets that the switch drops while the fault lasts.
    losses: Vec<Loss>,
    /// The relays that delay packets. Dropping them ends the delay.
    relays: Vec<Relay>,
}

impl<'r> Faults<'r> {
    pub fn new(lab: &'r Lab, observer: &'r Observer) -> Self {
        Self { lab, observer, active: Vec::new() }
    }

    pub fn begin(&mut self, fault: Fault, lasts: Duration) {
        self.lab.note(&format!("begin {fault:?} for {lasts:?}"));
        let losses = self.losses(fault);
        let mut relays = Vec::new();
        match fault {
            Fault::KillDaemon { node } => drop(self.node(node).signal_stack(Signal::SIGKILL)),
            Fault::StopDaemon { node } => drop(self.node(node).signal_stack(Signal::SIGTERM)),
            Fault::PauseDaemon { node } => drop(self.node(node).signal_stack(Signal::SIGSTOP)),
            Fault::Freeze { node } => drop(self.node(node).try_freeze(true)),
            Fault::PowerCut { node } => self.node(node).set_power(false),
            Fault::PowerCutAll => self.lab.nodes().iter().for_each(|node| node.set_power(false)),
            Fault::Rate { node, kbit } => self.set_rate(node, Some(kbit)),
            Fault::Delay { node, ms, jitter_ms } => {
                let (delay, jitter) = (Duration::from_millis(ms.into()), Duration::from_millis(jitter_ms.into()));
                let name = self.node(node).name();
                // Do not add a second relay to the same cable: it would replace the first.
                let busy = self
                    .active
                    .iter()
                    .any(|one| matches!(one.fault, Fault::Delay { node: other, .. } if other == node));
                if !busy {
                    relays.extend(Link::BOTH.into_iter().filter_map(|link| self.lab.delay(name, link, delay, jitter)));
                }
            }
            Fault::Clock { node, seconds } => set_clock(self.lab, self.node(node).name(), seconds),
            Fault::Devices { which, how } => self.set_devices(which, Some(how)),
            Fault::KillService { service } => self.kill_service(service),
            Fault::Agent { service, action, how } => self.set_agent(service, action, Some(how)),
            Fault::NoAgents { node } => set_agents(self.lab, self.node(node).name(), false),
            Fault::Isolate { .. }
            | Fault::ClosePort { .. }
            | Fault::CutPair { .. }
            | Fault::OneWay { .. }
            | Fault::LoseNetwork { .. }
            | Fault::Loss { .. } => {}
        }
        let changed = !losses.is_empty();
        self.active.push(Active { ends: Instant::now() + lasts, fault, losses, relays });
        if changed {
            self.apply_losses();
        }
    }

    pub fn end_those_due(&mut self) {
        while let Some(place) = self.active.iter().position(|one| one.ends <= Instant::now()) {
            let ended = self.active.swap_remove(place);
            self.end(ended);
        }
    }

    /// Ends all faults, and resets everything that they may have changed.
    pub fn end_all(&mut self) {
        while let Some(ended) = self.active.pop() {
            self.end(ended);
        }
        self.set_devices(Devices::Both, None);
        for node in self.lab.nodes() {
            set_clock(self.lab, node.name(), 0);
            set_agents(self.lab, node.name(), true);
            node.try_freeze(false);
            node.set_power(true);
            node.signal_stack(Signal::SIGCONT);
            self.start_daemon(node);
        }
    }

    fn end(&mut self, ended: Active) {
        self.lab.note(&format!("end {:?}", ended.fault));
        drop(ended.relays);
        match ended.fault {
            Fault::KillDaemon { node } | Fault::StopDaemon { node } => self.start_daemon(self.node(node)),
            Fault::PauseDaemon { node } => drop(self.node(node).signal_stack(Signal::SIGCONT)),
            Fault::Freeze { node } => drop(self.node(node).try_freeze(false)),
            Fault::PowerCut { node } => self.node(node).set_power(true),
            Fault::PowerCutAll => self.lab.nodes().iter().for_each(|node| node.set_power(true)),
            Fault::Rate { node, .. } => self.set_rate(node, None),
            Fault::Clock { node, .. } => set_clock(self.lab, self.node(node).name(), 0),
            Fault::Devices { which, .. } => self.set_devices(which, None),
            Fault::Agent { service, action, .. } => self.set_agent(service, action, None),
            Fault::NoAgents { node } => set_agents(self.lab, self.node(node).name(), true),
            Fault::Isolate { .. }
            | Fault::ClosePort { .. }
            | Fault::CutPair { .. }
            | Fault::OneWay { .. }
            | Fault::LoseNetwork { .. }
            | Fault::Loss { .. } => self.apply_losses(),
            Fault::Delay { .. } | Fault::KillService { .. } => {}
        }
    }

    fn node(&self, number: usize) -> Node<'r> {
        self.lab.node(&format!("n{}", number + 1))
    }

    /// The packets that the switch drops for a fault.
    fn losses(&self, fault: Fault) -> Vec<Loss> {
        let name = |node: usize| Some(format!("n{}", node + 1));
        let all = 0..self.lab.nodes().len();
        let both = |a: usize, b: usize| [(a, b), (b, a)];
        let pairs: Vec<(usize, usize)> = match fault {
            Fault::Isolate { node } | Fault::ClosePort { node } => {
                all.filter(|other| *other != node).flat_map(|other| both(node, other)).collect()
            }
            Fault::CutPair { a, b } => both(a, b).into(),
            Fault::OneWay { from, to } => vec![(from, to)],
            Fault::LoseNetwork { link } => {
                let link = Some(Link::BOTH[link]);
                return all
                    .map(|node| Loss { from: name(node), to: None, link, percent: 100, only_tcp: false })
                    .collect();
            }
            Fault::Loss { node, percent } => {
                let side = |from, to| Loss { from, to, link: None, percent, only_tcp: false };
                return vec![side(name(node), None), side(None, name(node))];
            }
            Fault::KillDaemon { .. }
            | Fault::StopDaemon { .. }
            | Fault::PauseDaemon { .. }
            | Fault::Freeze { .. }
            | Fault::PowerCut { .. }
            | Fault::PowerCutAll
            | Fault::Rate { .. }
            | Fault::Delay { .. }
            | Fault::Clock { .. }
            | Fault::Devices { .. }
            | Fault::KillService { .. }
            | Fault::NoAgents { .. }
            | Fault::Agent { .. } => return Vec::new(),
        };
        let only_tcp = matches!(fault, Fault::ClosePort { .. });
        let loss = |(from, to)| Loss { from: name(from), to: name(to), link: None, percent: 100, only_tcp };
        pairs.into_iter().map(loss).collect()
    }

    fn apply_losses(&self) {
        let losses: Vec<Loss> = self.active.iter().flat_map(|one| one.losses.clone()).collect();
        self.lab.set_losses(&losses);
    }

    fn set_rate(&self, node: usize, kbit: Option<u32>) {
        Link::BOTH.into_iter().for_each(|link| self.lab.set_rate(self.node(node).name(), link, kbit));
    }

    fn start_daemon(&self, node: Node<'_>) {
        if node.is_up() {
            node.sh_for("/opt/lab/stack.sh start", PATIENCE);
        }
    }

    fn set_devices(&self, which: Devices, how: Option<Device>) {
        let names: &[&str] = match which {
            Devices::First => &["pdu-a"],
            Devices::Second => &["pdu-b"],
            Devices::Both => &["pdu-a", "pdu-b"],
        };
        let mode = match how {
            None => PduMode::Works,
            Some(Device::Fails) => PduMode::Fails,
            Some(Device::Hangs) => PduMode::Hangs,
            Some(Device::Sticks) => PduMode::Sticks,
            Some(Device::Late) => PduMode::Late,
        };
        names.iter().for_each(|name| self.lab.set_pdu(name, mode));
    }

    fn kill_service(&self, service: usize) {
        let lock = format!("{}.0", manifests::SERVICES[service].lock);
        if let Some(pid) = self.observer.holder(&lock) {
            let killed = kill(Pid::from_raw(pid), Signal::SIGKILL);
            self.lab.note(&format!("killed the holder of {lock}, pid {pid}: {killed:?}"));
        }
    }

    fn set_agent(&self, service: usize, action: Action, how: Option<Trouble>) {
        let action = match action {
            Action::Start => "start",
            Action::Stop => "stop",
            Action::Monitor => "monitor",
            Action::Promote => "promote",
        };
        let path = self.lab.shared().join(format!("chaos/fault.{}.{action}", manifests::SERVICES[service].lock));
        let _ = match how {
            None => fs::remove_file(path),
            Some(Trouble::Fails) => fs::write(path, "fail"),
            Some(Trouble::Hangs) => fs::write(path, "hang"),
            Some(Trouble::Slow) => fs::write(path, "slow 2"),
        };
    }
}

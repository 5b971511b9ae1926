//! The test lab: whole machines, made of namespaces on this host, that tests can damage in any way. Its scripts call
//! the daemon under test the "stack", because it can also be Pacemaker with Corosync.
//!
//! It provides nodes n1 to n5, each with its own pid, mount, net, uts, ipc and cgroup namespaces and a disk that
//! survives power cuts; two switches between them (10.77.0.0/24 on eth0, 10.78.0.0/24 on eth1); a shared folder
//! `/srv/shared`; two PDUs that do not depend on these networks, with the fence agent `fence_lab`; a client host with a
//! prober; and observers that see from outside what really runs.
//!
//! Invariants: when a lab ends, everything that it made is removed, even if its owner was killed (`janitor.sh` waits
//! for that); several labs may exist at once; a node never touches the host's files (`init.sh` checks its root before
//! it starts or deletes anything).
//!
//! The lab cannot lose the page cache at a power cut, change clocks (`chaos` does that), or corrupt packets. Its
//! watchdogs are emulated (`watchdog`). Failures panic with a message, because only tests call the lab.

mod control;
mod node;
mod observe;
mod pdu;
mod probe;
mod relay;
mod rows;
pub mod services;
mod switch;
mod watchdog;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub use control::ask;
pub use node::{Node, Output, enter_node, run as run_command};
pub use observe::{DirectoryObserver, HolderHistory, VipObserver};
pub use pdu::{PduMode, PowerWiring};
pub use probe::{Probe, ProbeKind, ProbeReport, http_get};
pub use relay::Relay;
pub use rows::{AcknowledgedRows, RowInserter};
pub use switch::{CLIENT_ADDRESS, Cable, Link, PacketLoss, client_command};

use crate::paths::hafen_binary;
use crate::paths::repository_path;
use node::Machine;
use pdu::Pdu;
use switch::Switch;

/// The address of node N ends in `.1N`, which allows up to nine nodes. No test needs more than five voters.
pub const MAX_NODES: usize = 5;
/// How many log lines to print per node when a test fails: enough for one failover.
const LOG_TAIL_LINES: usize = 60;

/// A test process runs only one lab at a time, because `cargo test` would start one for each processor. Under
/// nextest every test is a process, and `.config/nextest.toml` limits them.
static SINGLE_LAB_LOCK: Mutex<()> = Mutex::new(());
static LAB_COUNT: AtomicU32 = AtomicU32::new(0);

/// The program that runs as PID 1 of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Init {
    /// A shell that collects ended processes without a parent.
    Plain,
    /// systemd with D-Bus. All other units are masked.
    Systemd,
}

/// A running lab. Dropping it stops and removes everything.
pub struct Lab {
    lab_state: Arc<LabState>,
    /// The process `janitor.sh`, which removes the lab when its standard input is closed.
    janitor: Child,
    /// None in a lab that was started beside another one.
    _exclusive_guard: Option<MutexGuard<'static, ()>>,
}

/// The parts of the lab. The threads that serve the PDUs and the control socket share them.
struct LabState {
    dir: PathBuf,
    init: Init,
    cgroups: Option<PathBuf>,
    switch: Switch,
    machines: BTreeMap<String, Machine>,
    pdus: [Pdu; 2],
    power_wiring: Mutex<PowerWiring>,
    log: Mutex<File>,
    is_closing: AtomicBool,
    _owner_lock: File,
}

impl Lab {
    /// Starts `nodes` nodes that run nothing yet. Panics if this machine cannot make a lab; see [`check_host`].
    pub fn new(nodes: usize) -> Lab {
        Lab::with_init(nodes, Init::Plain)
    }

    /// Like `new`, with systemd as PID 1 of every node.
    pub fn with_systemd(nodes: usize) -> Lab {
        assert!(Path::new("/lib/systemd/systemd").exists(), "the lab needs systemd (see `make deps`)");
        Lab::with_init(nodes, Init::Systemd)
    }

    fn with_init(nodes: usize, init: Init) -> Lab {
        assert!((1..=MAX_NODES).contains(&nodes), "a lab has 1 to {MAX_NODES} nodes, not {nodes}");
        if let Err(reason) = check_host() {
            panic!("{reason}");
        }
        let exclusive_guard = SINGLE_LAB_LOCK.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        Lab::start(nodes, init, Some(exclusive_guard))
    }

    fn start(nodes: usize, init: Init, exclusive_guard: Option<MutexGuard<'static, ()>>) -> Lab {
        wipe();
        let (dir, owner_lock) = make_lab_dir();
        let janitor = Command::new(script("janitor.sh"))
            .arg("watch")
            .arg(&dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("janitor.sh runs");
        let lab_name = dir.file_name().expect("made above").to_string_lossy().into_owned();
        let names: Vec<String> = (1..=nodes).map(|index| format!("n{index}")).collect();
        let lab_state = Arc::new(LabState {
            init,
            cgroups: cgroup2_mount(),
            switch: Switch::new(&lab_name),
            machines: names.iter().enumerate().map(|(i, name)| (name.clone(), Machine::new(name, i + 1))).collect(),
            pdus: [Pdu::new("pdu-a", &names), Pdu::new("pdu-b", &names)],
            power_wiring: Mutex::new(PowerWiring::EitherPduCutsPower),
            log: Mutex::new(File::create(dir.join("lab.log")).expect("the lab's folder is writable")),
            is_closing: AtomicBool::new(false),
            _owner_lock: owner_lock,
            dir,
        });
        let lab = Lab { lab_state, janitor, _exclusive_guard: exclusive_guard };
        pdu::serve(&lab.lab_state);
        control::serve(&lab.lab_state);
        std::thread::scope(|scope| {
            for node in lab.nodes() {
                scope.spawn(move || {
                    if let Some(binary) = hafen_binary() {
                        node.install(&binary);
                    }
                    node.on();
                });
            }
        });
        lab
    }

    /// Starts a second lab of the same kind. `new` would wait for the end of this one.
    pub fn start_another(&self) -> Lab {
        Lab::start(self.lab_state.machines.len(), self.lab_state.init, None)
    }

    /// Like `new`, without waiting for the end of the other labs of this process.
    pub fn beside_others(nodes: usize) -> Lab {
        Lab::start(nodes, Init::Plain, None)
    }

    /// The node called `name`. Panics if there is none.
    pub fn node(&self, name: &str) -> Node<'_> {
        self.lab_state.node(name)
    }

    /// All nodes in order.
    pub fn nodes(&self) -> Vec<Node<'_>> {
        self.lab_state.machines.keys().map(|name| self.lab_state.node(name)).collect()
    }

    /// Cuts the power of all nodes at once. One after the other, the last ones would have time to fence the first.
    pub fn all_off(&self) {
        std::thread::scope(|scope| {
            for node in self.nodes() {
                scope.spawn(move || node.off());
            }
        });
    }

    /// The lab's folder on the host: `shared/`, `lab.log`, `nX/disk`, `nX/console.log`.
    pub fn dir(&self) -> &Path {
        &self.lab_state.dir
    }

    /// The path of `/srv/shared` on the host.
    pub fn shared(&self) -> PathBuf {
        self.lab_state.dir.join("shared")
    }

    /// Sets the command line that `start_daemon` runs, on every node. It also runs at every later power-on.
    pub fn set_daemon_command(&self, command: &str) {
        for node in self.nodes() {
            node.set_daemon_command(command);
        }
    }

    /// Like `set_daemon_command`, with a library preloaded into the daemon. `stall` lets its disks hang, and `trace`
    /// records its calls. The C file of that name says how.
    pub fn set_daemon_command_with_library(&self, name: &str, command: &str) {
        self.build_library(name);
        self.set_daemon_command(&format!("env LD_PRELOAD=/srv/shared/{name}.so {command}"));
    }

    /// Compiles a C file of the lab to `/srv/shared/NAME.so`.
    pub fn build_library(&self, name: &str) {
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o"]).arg(self.shared().join(format!("{name}.so")));
        compiler.arg(script(&format!("{name}.c")));
        node::run(compiler, &self.lab_state.dir, node::SH_TIMEOUT).ok();
    }

    /// Gives each node a watchdog, for a daemon that preloads `/srv/shared/watchdog.so`. The file `/dev/watchdog` must be
    /// created after each boot.
    pub fn start_watchdogs(&self) {
        self.build_library("watchdog");
        watchdog::start(Arc::clone(&self.lab_state));
    }

    /// Puts `binary` at `/opt/hafen/hafen` of every node; running processes keep the old one.
    pub fn install(&self, binary: &Path) {
        for node in self.nodes() {
            node.install(binary);
        }
    }

    /// Drops all packets between two hosts (a node, or `client`), in both directions and on both networks.
    pub fn cut(&self, a: &str, b: &str) {
        self.lab_state.cut(a, b, &Link::BOTH);
    }

    /// Like `cut`, but on one network only.
    pub fn cut_link(&self, a: &str, b: &str, link: Link) {
        self.lab_state.cut(a, b, &[link]);
    }

    /// Cuts a node off from all other nodes. Clients still reach it.
    pub fn isolate(&self, name: &str) {
        for other in self.lab_state.machines.keys().filter(|other| *other != name) {
            self.cut(name, other);
        }
    }

    /// Undoes every cut.
    pub fn heal(&self) {
        self.lab_state.heal();
    }

    /// Replaces all cuts and packet losses with these.
    pub fn set_losses(&self, losses: &[PacketLoss]) {
        self.lab_state.switch.set_losses(losses);
        self.lab_state.note(&format!("losses {losses:?}"));
    }

    /// Limits the rate at which a node receives on a link. The limit lasts until it is set to `None` or the node loses
    /// its power.
    pub fn set_rate(&self, name: &str, link: Link, kbit: Option<u32>) {
        self.lab_state.switch.set_rate(name, link, kbit);
        self.lab_state.note(&format!("rate {name} {link:?} {kbit:?}"));
    }

    /// Delays the packets in a node's cable, in both directions. This lasts until the relay is dropped or the node
    /// loses its power.
    pub fn delay(&self, name: &str, link: Link, delay: Duration, jitter: Duration) -> Option<Relay> {
        self.lab_state.note(&format!("delay {name} {link:?} {delay:?} {jitter:?}"));
        self.lab_state.switch.relay(name, link, delay, jitter)
    }

    /// Sets how the outlets of the two PDUs supply the nodes.
    pub fn set_power_wiring(&self, power_wiring: PowerWiring) {
        *self.lab_state.power_wiring.lock().expect("no holder panics") = power_wiring;
    }

    /// Sets how `pdu-a` or `pdu-b` behaves from now on.
    pub fn set_pdu(&self, name: &str, mode: PduMode) {
        self.lab_state.pdu(name).set_mode(mode);
        self.lab_state.note(&format!("{name} mode {mode:?}"));
    }

    /// Sets how the outlets of one node behave in both PDUs. With `None`, they behave like the others.
    pub fn set_outlet_mode(&self, node: &str, mode: Option<PduMode>) {
        for pdu in &self.lab_state.pdus {
            pdu.set_outlet_mode(node, mode);
        }
        self.lab_state.note(&format!("outlets of {node} mode {mode:?}"));
    }

    /// Runs `work` on a new thread in the client's network.
    pub fn spawn_on_client(&self, work: impl FnOnce() + Send + 'static) {
        let netns = self.lab_state.switch.client_netns();
        std::thread::spawn(move || {
            switch::enter(&netns);
            work();
        });
    }

    /// Sends one HTTP request to `IP` or `IP:PORT` from the client host. Returns the body or the error. Waits for at
    /// most a second.
    pub fn client_http(&self, address: &str) -> std::io::Result<String> {
        self.lab_state.switch.in_client(|| probe::http_get(address, Duration::from_secs(1)))
    }

    /// Opens a listening port on the client host.
    pub fn client_listen(&self, port: u16) -> std::net::TcpListener {
        let listener = self.lab_state.switch.in_client(|| std::net::TcpListener::bind((CLIENT_ADDRESS, port)));
        listener.expect("the client's network is this lab's own")
    }

    /// Connects from the client to an address of the lab.
    pub fn client_connect_to(&self, address: &str) -> std::io::Result<std::net::TcpStream> {
        self.lab_state.switch.in_client(|| std::net::TcpStream::connect(address))
    }

    /// Connects to a port of the client itself.
    pub fn client_connect_local(&self, port: u16) -> std::io::Result<std::net::TcpStream> {
        self.client_connect_to(&format!("127.0.0.1:{port}"))
    }

    /// Starts a program on the client. All that it starts ends with it, and it ends with this thread.
    pub fn client_spawn(&self, program: &str) -> std::process::Child {
        let command =
            format!("exec setpriv --pdeathsig KILL unshare --pid --mount-proc --kill-child {program} >/dev/null 2>&1");
        client_command(&self.lab_state.name(), &command).spawn().expect("nsenter is installed")
    }

    /// Prepares a single process on the client host. It is a direct child, so it can be sent signals.
    pub fn client_process(&self, program: &str) -> Command {
        client_command(&self.lab_state.name(), &format!("exec setpriv --pdeathsig KILL {program}"))
    }

    /// Runs a shell command on the client host, which has the files of the real host and the network of the client.
    pub fn client_sh(&self, command: &str) -> Output {
        self.client_sh_for(command, node::SH_TIMEOUT)
    }

    pub fn client_sh_for(&self, command: &str, timeout: Duration) -> Output {
        node::run(client_command(&self.lab_state.name(), command), &self.lab_state.dir, timeout)
    }

    /// Starts to send a request to `address` (`IP:PORT`) from the client host every 5 ms.
    pub fn probe(&self, address: &str, kind: ProbeKind) -> Probe {
        Probe::start(Some(self.lab_state.switch.client_netns()), address, kind)
    }

    /// Starts to insert rows into a table (with the one column `id`) through `address` (`IP:PORT`) from the client host.
    pub fn insert_rows(&self, address: &str, user: &'static str, table: &'static str) -> RowInserter {
        RowInserter::start(self.lab_state.switch.client_netns(), address, user, table)
    }

    /// Starts to record, every 10 ms, which powered nodes hold `vip`.
    pub fn watch_vip(&self, vip: &str) -> VipObserver {
        VipObserver::start(Arc::clone(&self.lab_state), vip)
    }

    /// Starts to record each address that two powered nodes hold at once, as `ADDRESS on NODE`.
    pub fn watch_duplicate_addresses(&self) -> VipObserver {
        VipObserver::start_for_duplicates(Arc::clone(&self.lab_state))
    }

    /// Starts to record, every 20 ms, on which nodes a process called `name` works in `folder` below `/srv/shared`.
    pub fn watch_directory(&self, name: &str, folder: &str) -> DirectoryObserver {
        DirectoryObserver::start(self.shared().join(folder), name)
    }

    /// Everything that the lab did so far: power, cables, PDU requests and answers. One line each, with the time in
    /// seconds since 1970.
    pub fn events(&self) -> Vec<String> {
        let text = fs::read_to_string(self.lab_state.dir.join("lab.log")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Calls `condition` every 10 ms until it is true. Panics with `description` after `timeout`; the end of the test
    /// then prints the nodes' logs.
    pub fn wait_until(&self, timeout: Duration, description: &str, mut condition: impl FnMut() -> bool) {
        let started_at = Instant::now();
        while !condition() {
            assert!(started_at.elapsed() < timeout, "not within {timeout:?}: {description}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Writes a line to the lab's log.
    pub fn note(&self, text: &str) {
        self.lab_state.note(text);
    }

    fn print_logs(&self) {
        eprintln!("--- lab events");
        self.events().iter().for_each(|line| eprintln!("{line}"));
        for node in self.nodes() {
            let logs = node.logs();
            let lines = Vec::from_iter(logs.lines().filter(|line| !is_verbose_log_line(line)));
            let skipped_line_count = lines.len().saturating_sub(LOG_TAIL_LINES);
            eprintln!("--- {} ({}), last {LOG_TAIL_LINES} lines", node.name(), if node.is_on() { "on" } else { "off" });
            eprintln!("{}", lines[skipped_line_count..].join("\n"));
        }
    }
}

/// A daemon writes hundreds of these each second, which would hide what has happened.
fn is_verbose_log_line(line: &str) -> bool {
    matches!(line.split_whitespace().nth(1), Some("TRACE" | "DEBUG"))
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        self.lab_state.is_closing.store(true, Ordering::SeqCst);
        drop(self.janitor.stdin.take());
        if let Err(error) = self.janitor.wait() {
            eprintln!("the lab's janitor was lost: {error}");
        }
        for machine in self.lab_state.machines.values() {
            machine.reap();
        }
    }
}

impl LabState {
    fn node(&self, name: &str) -> Node<'_> {
        let machine = self.machines.get(name).unwrap_or_else(|| panic!("the lab has no node {name}"));
        Node::new(self, machine)
    }

    fn pdu(&self, name: &str) -> &Pdu {
        self.pdus.iter().find(|pdu| pdu.name == name).unwrap_or_else(|| panic!("the lab has no PDU {name}"))
    }

    fn cut(&self, a: &str, b: &str, links: &[Link]) {
        self.switch.cut(a, b, links);
        self.note(&format!("cut {a} {b} {links:?}"));
    }

    fn heal(&self) {
        self.switch.heal();
        self.note("heal");
    }

    /// The name of the lab. The names of everything that it makes on the host begin with it.
    fn name(&self) -> String {
        self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::SeqCst)
    }

    /// Writes one line to the lab's log.
    fn note(&self, text: &str) {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut log = self.log.lock().expect("no holder panics");
        // Ignore a failed write: the log only helps to understand a failed test, so a full disk must not fail the test.
        let _ = writeln!(log, "{}.{:03} {text}", since_1970.as_secs(), since_1970.subsec_millis());
    }
}

/// Removes what is left of labs whose owner is dead.
pub fn wipe() {
    let status = Command::new(script("janitor.sh")).arg("wipe").status().expect("janitor.sh runs");
    assert!(status.success(), "leftovers of dead labs could not be removed");
}

/// The folders of the labs that run on this host.
pub fn running_lab_dirs() -> Vec<PathBuf> {
    let entries = fs::read_dir(labs_root()).into_iter().flatten().flatten();
    let labs = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("hafen-lab."));
    labs.map(|entry| entry.path())
        .filter(|dir| File::open(dir.join("lock")).is_ok_and(|lock| lock.try_lock().is_err()))
        .collect()
}

/// The folder that contains the folders of all labs.
pub fn labs_root() -> PathBuf {
    PathBuf::from(std::env::var_os("HAFEN_LAB_ROOT").unwrap_or_else(|| "/tmp".into()))
}

/// The path of a lab script on the host.
fn script(name: &str) -> PathBuf {
    repository_path("e2e/harness/lab").join(name)
}

/// Checks that this process is root and that the tools for a lab are installed.
pub fn check_host() -> Result<(), String> {
    if !nix::unistd::geteuid().is_root() {
        return Err("the lab needs root".into());
    }
    for tool in ["ip", "nft", "unshare", "nsenter", "setsid", "perl"] {
        let is_installed = ["/usr/sbin", "/usr/bin"].iter().any(|dir| Path::new(dir).join(tool).exists());
        if !is_installed {
            return Err(format!("the lab needs `{tool}` (see `make deps`)"));
        }
    }
    let unshare_result = Command::new("unshare").args(["-m", "-n", "-p", "-u", "-i", "-C", "--fork", "true"]).output();
    match unshare_result {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("the lab needs namespaces: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(format!("the lab needs namespaces: {error}")),
    }
}

/// Makes the lab's folder under a temporary name, takes the lock that shows that the owner is alive, and then renames
/// the folder. In this order, the `wipe` of another process never sees the folder without the lock, which would make it
/// remove the folder.
fn make_lab_dir() -> (PathBuf, File) {
    let root = labs_root();
    for system_dir in ["/usr", "/etc", "/var"] {
        assert!(
            !root.starts_with(system_dir),
            "HAFEN_LAB_ROOT must not be below {system_dir}: an overlay cannot contain itself"
        );
    }
    let number = LAB_COUNT.fetch_add(1, Ordering::SeqCst);
    let name = format!("hafen-lab.{}.{number}", std::process::id());
    let temporary_dir = root.join(format!(".{name}"));
    let lab_dir = root.join(&name);
    fs::create_dir_all(temporary_dir.join("shared/.lab")).expect("the lab's root folder is writable");
    let lock = File::create(temporary_dir.join("lock")).expect("the lab's folder is writable");
    lock.try_lock().expect("a new lock file is free");
    fs::rename(&temporary_dir, &lab_dir).expect("no lab has this process id and number");
    (lab_dir, lock)
}

/// Where cgroup v2 is mounted. On hosts that also use v1 it is often `/sys/fs/cgroup/unified`.
fn cgroup2_mount() -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    mounts.lines().find_map(|line| {
        let (mount, filesystem) = line.split_once(" - ")?;
        let is_cgroup2 = filesystem.starts_with("cgroup2 ");
        is_cgroup2.then(|| PathBuf::from(mount.split(' ').nth(4).unwrap_or_default()))
    })
}

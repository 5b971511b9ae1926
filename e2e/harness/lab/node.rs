//! One machine of the lab: its power, its cables, commands on it, and the daemon under test.
//!
//! Power off: the switch takes both ports of the node down, then PID 1 gets SIGKILL. The node is off when the kernel
//! has ended all its processes. Power on: a new boot on the same disk, with a new boot id. A power cut does not change
//! the state of the cables.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use std::os::unix::process::CommandExt;

use super::switch::{Cable, Link};
use super::{Init, LabState, script};

/// The time limit of `sh`: longer than any action of an agent in the tests, and short enough that a hanging command
/// soon fails its test.
pub const SH_TIMEOUT: Duration = Duration::from_secs(30);
/// A boot takes a fraction of a second, with systemd two seconds. This limit is ten times as long, for a busy machine.
const BOOT_TIMEOUT: Duration = Duration::from_secs(20);

static COMMAND_COUNT: AtomicU64 = AtomicU64::new(0);

/// The result of a command on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// The exit status. `None` if the command was killed, for example by the time limit.
    pub status: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    pub fn success(&self) -> bool {
        self.status == Some(0)
    }

    /// Stdout without the last newline. Panics with the complete output if the command failed.
    pub fn ok(self) -> String {
        assert!(self.success(), "the command failed: {self:#?}");
        self.stdout.trim_end().to_owned()
    }
}

/// A machine of the lab, whether it is on or off.
pub struct Machine {
    name: String,
    index: usize,
    running: Mutex<Option<BootProcesses>>,
    cables: Mutex<[Cable; 2]>,
}

struct BootProcesses {
    /// The process `unshare`. It ends when PID 1 and all other processes of the node have ended.
    parent: Child,
    pid1: Pid,
}

impl Machine {
    pub fn new(name: &str, index: usize) -> Machine {
        Machine {
            name: name.to_owned(),
            index,
            running: Mutex::new(None),
            cables: Mutex::new([Cable::Plugged, Cable::Plugged]),
        }
    }

    /// Waits for the ended process after the janitor has killed it, so that no zombie remains.
    pub fn reap(&self) {
        if let Some(mut running) = self.running.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take() {
            let _ = running.parent.wait();
        }
    }
}

/// A reference to one machine of a lab.
#[derive(Clone, Copy)]
pub struct Node<'lab> {
    lab_state: &'lab LabState,
    machine: &'lab Machine,
}

impl<'lab> Node<'lab> {
    pub(super) fn new(lab_state: &'lab LabState, machine: &'lab Machine) -> Node<'lab> {
        Node { lab_state, machine }
    }

    pub fn name(&self) -> &'lab str {
        &self.machine.name
    }

    /// The node's address on a network.
    pub fn address(&self, link: Link) -> String {
        format!("10.{}.0.1{}", 77 + link.number(), self.machine.index)
    }

    /// The node's addresses on both networks, as `--addresses` takes them.
    pub fn addresses(&self) -> String {
        format!("{},{}", self.address(Link::Eth0), self.address(Link::Eth1))
    }

    /// The IPv4 addresses that the node's kernel has now. None while it is off.
    pub fn local_addresses(&self) -> BTreeSet<String> {
        self.pid().map(super::observe::local_addresses).unwrap_or_default()
    }

    /// Turns a node that is off into a new machine.
    pub fn erase_disk(&self) {
        assert!(!self.is_on(), "{} still uses its disk", self.name());
        fs::remove_dir_all(self.dir().join("disk")).expect("the lab's folder is writable");
    }

    /// Switches the power on, and waits until the node has booted and has started its daemon, if one is set.
    pub fn on(&self) {
        self.lab_state.pdus.iter().for_each(|pdu| pdu.set_outlet(self.name(), true));
        self.power_on();
        let started_at = Instant::now();
        while !self.is_up() {
            assert!(self.is_on(), "{} died while booting: {}", self.name(), self.console());
            assert!(started_at.elapsed() < BOOT_TIMEOUT, "{} is not up: {}", self.name(), self.console());
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Like [`Self::on`], but this boot does not start the daemon.
    pub fn on_without_daemon(&self) {
        let command = fs::read_to_string(self.lab_file("stack")).expect("the node has a daemon");
        fs::remove_file(self.lab_file("stack")).expect("the lab's folder is writable");
        self.on();
        self.set_daemon_command(&command);
    }

    /// Cuts the power, and returns when every process of the node has ended.
    pub fn off(&self) {
        self.lab_state.pdus.iter().for_each(|pdu| pdu.set_outlet(self.name(), false));
        self.power_off();
    }

    /// Switches the power, without waiting for the boot. Does nothing if the power already has this state.
    pub fn set_power(&self, on: bool) {
        self.lab_state.pdus.iter().for_each(|pdu| pdu.set_outlet(self.name(), on));
        if on { self.power_on() } else { self.power_off() }
    }

    /// Whether PID 1 of the node is alive.
    pub fn is_on(&self) -> bool {
        self.pid().is_some()
    }

    /// Whether the node has finished booting.
    pub fn is_up(&self) -> bool {
        self.lab_file("up").exists()
    }

    /// PID 1 of the node, as a pid of the host.
    pub fn pid(&self) -> Option<i32> {
        let mut running = self.running();
        match running.as_mut()?.parent.try_wait() {
            Ok(None) => running.as_ref().map(|running| running.pid1.as_raw()),
            Ok(Some(_)) | Err(_) => None,
        }
    }

    /// The boot id of the current boot.
    pub fn boot_id(&self) -> String {
        self.sh("cat /run/hafen-boot-id").ok()
    }

    /// Pulls or plugs in a network cable.
    pub fn set_cable(&self, link: Link, cable: Cable) {
        // While this lock is held, fencing cannot remove the port.
        let mut running = self.running();
        self.machine.cables.lock().expect("no holder panics")[link.number()] = cable;
        if running.as_mut().is_some_and(|running| matches!(running.parent.try_wait(), Ok(None))) {
            self.lab_state.switch.set_cable(self.name(), link, cable);
        }
        self.lab_state.note(&format!("cable {} {link:?} {cable:?}", self.name()));
    }

    /// Pulls both cables.
    pub fn pull_cables(&self) {
        Link::BOTH.into_iter().for_each(|link| self.set_cable(link, Cable::Pulled));
    }

    /// Plugs in both cables.
    pub fn plug_cables(&self) {
        Link::BOTH.into_iter().for_each(|link| self.set_cable(link, Cable::Plugged));
    }

    /// Runs a shell command on the node, for at most 30 s.
    pub fn sh(&self, command: &str) -> Output {
        self.sh_for(command, SH_TIMEOUT)
    }

    /// Like `sh`, with another time limit. After it, the command and its process group are killed, and the status is
    /// `None`.
    pub fn sh_for(&self, command: &str, timeout: Duration) -> Output {
        let Some(pid) = self.pid() else {
            return Output { status: None, stdout: String::new(), stderr: format!("{} is off", self.name()) };
        };
        run(enter_node(pid, command), &self.lab_state.dir, timeout)
    }

    /// Sets the command line of the daemon. `start_daemon` and every later power-on run it.
    pub fn set_daemon_command(&self, command: &str) {
        fs::write(self.lab_file("stack"), command).expect("the lab's folder is writable");
    }

    /// Puts a binary at `/opt/hafen/hafen`. Running processes keep the old one.
    pub fn install(&self, binary: &Path) {
        let dir = self.dir().join("bin");
        let temporary_path = dir.join(".hafen.next");
        fs::create_dir_all(&dir).expect("the lab's folder is writable");
        let _ = fs::remove_file(&temporary_path);
        if fs::hard_link(binary, &temporary_path).is_err() {
            fs::copy(binary, &temporary_path)
                .unwrap_or_else(|error| panic!("failed to copy {}: {error}", binary.display()));
        }
        fs::rename(&temporary_path, dir.join("hafen")).expect("same folder");
    }

    /// Starts the daemon. Does nothing if it already runs.
    pub fn start_daemon(&self) {
        self.sh("/opt/lab/stack.sh start").ok();
    }

    /// Ends the daemon with SIGTERM, and waits until it has ended.
    pub fn stop_daemon(&self) {
        self.sh("/opt/lab/stack.sh stop").ok();
    }

    /// Kills the daemon's process (not its children) with SIGKILL.
    pub fn kill_daemon(&self) {
        let pid = self.daemon_pid().unwrap_or_else(|| panic!("no stack runs on {}", self.name()));
        kill(Pid::from_raw(pid), Signal::SIGKILL).expect("the process was there a moment ago");
        // Wait until PID 1 has reaped the process. Until then it looks alive, and a new daemon would not start.
        let started_at = Instant::now();
        while Path::new(&format!("/proc/{pid}")).exists() {
            assert!(started_at.elapsed() < BOOT_TIMEOUT, "the stack of {} does not die", self.name());
            std::thread::sleep(Duration::from_millis(1));
        }
        self.lab_state.note(&format!("killed the stack of {}", self.name()));
    }

    /// Stops the daemon's process with SIGSTOP, like a long pause of the process.
    pub fn pause_daemon(&self) {
        self.signal_daemon(Signal::SIGSTOP);
    }

    /// Continues a paused daemon with SIGCONT.
    pub fn resume_daemon(&self) {
        self.signal_daemon(Signal::SIGCONT);
    }

    /// Sends a signal to the daemon's process. Returns false if it does not run.
    pub fn try_signal_daemon(&self, signal: Signal) -> bool {
        let was_sent = self.daemon_pid().is_some_and(|pid| kill(Pid::from_raw(pid), signal).is_ok());
        self.lab_state.note(&format!(
            "{signal} to the stack of {}: {}",
            self.name(),
            if was_sent { "sent" } else { "not there" }
        ));
        was_sent
    }

    /// Like `freeze` and `thaw`, for a node that may lose its power at any time. Returns false if the node is off. Does
    /// not wait until the processes are frozen.
    pub fn try_freeze(&self, should_freeze: bool) -> bool {
        // While this lock is held, nothing can switch the power.
        let mut running = self.running();
        let is_on = running.as_mut().is_some_and(|running| matches!(running.parent.try_wait(), Ok(None)));
        if !is_on {
            return false;
        }
        let Some(cgroup) = self.cgroup() else { return false };
        let was_written = fs::write(cgroup.join("cgroup.freeze"), if should_freeze { "1" } else { "0" }).is_ok();
        self.lab_state.note(&format!("{} freeze {should_freeze}: {was_written}", self.name()));
        was_written
    }

    /// Freezes every process of the node, like a paused virtual machine, except that the node still answers pings.
    /// Needs cgroup v2.
    pub fn freeze(&self) {
        self.set_frozen("1");
    }

    /// Lets the processes of a frozen node continue.
    pub fn thaw(&self) {
        self.set_frozen("0");
    }

    /// The pid of the daemon's process on the host. `None` if it does not run.
    pub fn daemon_pid(&self) -> Option<i32> {
        let pid1 = self.pid()?;
        let pid_in_node = fs::read_to_string(format!("/proc/{pid1}/root/run/stack.pid")).ok()?;
        let namespace = fs::read_link(format!("/proc/{pid1}/ns/pid")).ok()?;
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let mut pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        pids.find(|pid| {
            let is_in_node = fs::read_link(format!("/proc/{pid}/ns/pid")).is_ok_and(|found| found == namespace);
            is_in_node && inner_pid(*pid).as_deref() == Some(pid_in_node.trim())
        })
    }

    /// The console of the node, followed by the log of the daemon.
    pub fn logs(&self) -> String {
        let log = fs::read(self.dir().join("disk/var/log/hafen.log")).unwrap_or_default();
        self.console() + &String::from_utf8_lossy(&log)
    }

    pub(super) fn power_on(&self) {
        let mut running = self.running();
        if running.as_mut().is_some_and(|running| matches!(running.parent.try_wait(), Ok(None))) {
            return;
        }
        let name = self.name();
        let dir = self.dir();
        let lab = &self.lab_state.dir;
        fs::create_dir_all(dir.join("bin")).expect("the lab's folder is writable");
        let _ = fs::remove_file(dir.join("pid"));
        let _ = fs::remove_file(self.lab_file("up"));
        self.lab_state.switch.disconnect(name);
        let mut parent = self.boot_command().spawn().expect("the shell exists");
        let started_at = Instant::now();
        let pid1 = loop {
            if let Some(pid) = fs::read_to_string(dir.join("pid")).ok().and_then(|text| text.trim().parse().ok()) {
                break pid;
            }
            let has_ended = !matches!(parent.try_wait(), Ok(None));
            assert!(
                !has_ended && started_at.elapsed() < BOOT_TIMEOUT,
                "{name} of {} did not start: {}",
                lab.display(),
                self.console()
            );
            std::thread::sleep(Duration::from_millis(1));
        };
        let cables = *self.machine.cables.lock().expect("no holder panics");
        self.lab_state.switch.connect(name, self.machine.index, pid1, cables);
        *running = Some(BootProcesses { parent, pid1: Pid::from_raw(pid1) });
        self.lab_state.note(&format!("on {name} pid {pid1}"));
    }

    pub(super) fn power_off(&self) {
        let mut running_guard = self.running();
        let Some(mut running) = running_guard.take() else {
            self.lab_state.note(&format!("off {} (was off)", self.name()));
            return;
        };
        if matches!(running.parent.try_wait(), Ok(None)) {
            self.lab_state.switch.silence(self.name());
            // Ignore an error: the node may have ended by itself after the check above.
            let _ = kill(running.pid1, Signal::SIGKILL);
            self.release_frozen();
            self.lab_state.note(&format!("off {} killed pid {}", self.name(), running.pid1));
        }
        running.parent.wait().expect("unshare is our child");
        let _ = fs::remove_file(self.dir().join("pid"));
        let _ = fs::remove_file(self.lab_file("up"));
        self.lab_state.switch.disconnect(self.name());
        self.lab_state.note(&format!("off {} confirmed", self.name()));
    }

    fn boot_command(&self) -> Command {
        let name = self.name();
        let dir = self.dir();
        let cgroup = self.cgroup();
        if let Some(cgroup) = &cgroup {
            fs::create_dir_all(cgroup).expect("root may make cgroups");
        }
        let kind = match self.lab_state.init {
            Init::Plain => "PLAIN",
            Init::Systemd => "SYSTEMD",
        };
        let boot_script = r#"[ -z "$0" ] || echo $$ >"$0/cgroup.procs" || exit 1; exec setsid unshare \
            --net --mount --uts --ipc --pid --cgroup --fork --kill-child --propagation private -- "$@""#;
        let console = File::options().create(true).append(true).open(dir.join("console.log")).expect("writable");
        let mut command = Command::new("bash");
        command
            .args(["-c", boot_script])
            .arg(cgroup.unwrap_or_default())
            .arg(script("init.sh"))
            .args([self.lab_state.dir.as_os_str(), name.as_ref(), kind.as_ref()])
            .args(self.lab_state.machines.values().map(|peer| format!("{}={}", peer.name, peer.index)))
            .stdin(Stdio::null())
            .stdout(console.try_clone().expect("a file can be cloned"))
            .stderr(console);
        command
    }

    /// The node's cgroup on the host. `None` if cgroup v2 is not mounted.
    fn cgroup(&self) -> Option<PathBuf> {
        self.lab_state.cgroups.as_ref().map(|mount| mount.join(format!("{}.{}", self.lab_state.name(), self.name())))
    }

    fn set_frozen(&self, state: &str) {
        let cgroup = self.cgroup().expect("freezing a node needs cgroup v2");
        fs::write(cgroup.join("cgroup.freeze"), state).expect("the cgroup of a node that is on exists");
        let expected_event = format!("frozen {state}");
        let started_at = Instant::now();
        while !fs::read_to_string(cgroup.join("cgroup.events")).unwrap_or_default().contains(&expected_event) {
            assert!(started_at.elapsed() < BOOT_TIMEOUT, "{} does not become {expected_event}", self.name());
            std::thread::sleep(Duration::from_millis(1));
        }
        self.lab_state.note(&format!("{} {expected_event}", self.name()));
    }

    /// Thaws a node that was frozen when it was killed. The signal ends its processes, but `unshare` is frozen with
    /// them and would not notice their end.
    fn release_frozen(&self) {
        let Some(cgroup) = self.cgroup() else { return };
        if fs::read_to_string(cgroup.join("cgroup.freeze")).is_ok_and(|state| state.trim() == "1") {
            // Kill all processes before thawing, so that none of them continues. On kernels without `cgroup.kill`, the
            // end of PID 1 ends them.
            let _ = fs::write(cgroup.join("cgroup.kill"), "1");
            let _ = fs::write(cgroup.join("cgroup.freeze"), "0");
        }
    }

    fn signal_daemon(&self, signal: Signal) {
        let pid = self.daemon_pid().unwrap_or_else(|| panic!("no stack runs on {}", self.name()));
        kill(Pid::from_raw(pid), signal).expect("the process was there a moment ago");
        self.lab_state.note(&format!("{signal} to the stack of {}", self.name()));
    }

    fn running(&self) -> std::sync::MutexGuard<'_, Option<BootProcesses>> {
        self.machine.running.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn dir(&self) -> PathBuf {
        self.lab_state.dir.join(self.name())
    }

    fn console(&self) -> String {
        fs::read_to_string(self.dir().join("console.log")).unwrap_or_default()
    }

    fn lab_file(&self, suffix: &str) -> PathBuf {
        self.lab_state.dir.join("shared/.lab").join(format!("{}.{suffix}", self.name()))
    }
}

/// A command that runs `shell` inside the node of `pid`, in the node's own cgroup. It refuses to run outside a node.
pub fn enter_node(pid: i32, shell: &str) -> Command {
    let guarded_script = format!(
        "[ -e /.hafen-lab-root ] || {{ echo 'not inside of a node' >&2; exit 125; }}\n\
         [ ! -e /sys/fs/cgroup/shell ] || echo 0 >/sys/fs/cgroup/shell/cgroup.procs\ncd /root\n{shell}"
    );
    let mut command = Command::new("nsenter");
    command
        .args(["-t", &pid.to_string(), "-m", "-n", "-u", "-i", "-p", "-C", "--", "bash", "-c", &guarded_script])
        .env_clear()
        .env("PATH", "/opt/hafen:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
        .env("HOME", "/root")
        .env("LANG", "C.UTF-8")
        .env("OCF_ROOT", "/usr/lib/ocf")
        .env("HAFEN_BOOT_ID_FILE", "/run/hafen-boot-id");
    command
}

/// Runs a command with a time limit. Its output goes to files, because a service that it starts would keep a pipe open.
pub fn run(mut command: Command, scratch_dir: &Path, timeout: Duration) -> Output {
    let number = COMMAND_COUNT.fetch_add(1, Ordering::SeqCst);
    let files = ["out", "err"].map(|kind| scratch_dir.join(format!("command-{number}.{kind}")));
    let [stdout, stderr] = files.each_ref().map(|path| File::create(path).expect("the lab's folder is writable"));
    let mut child = command
        .stdin(Stdio::null())
        .stdout(stdout)
        .stderr(stderr)
        .process_group(0)
        .spawn()
        .unwrap_or_else(|error| panic!("failed to run {command:?}: {error}"));
    let started_at = Instant::now();
    let status = loop {
        match child.try_wait().expect("the command is our child") {
            Some(status) => break status.code(),
            None if started_at.elapsed() > timeout => {
                let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
                let _ = child.wait();
                break None;
            }
            None => std::thread::sleep(Duration::from_millis(2)),
        }
    };
    let [stdout, stderr] = files.map(|path| {
        let bytes = fs::read(&path).unwrap_or_default();
        let _ = fs::remove_file(&path);
        String::from_utf8_lossy(&bytes).into_owned()
    });
    Output { status, stdout, stderr }
}

/// The pid of a process in its own pid namespace: the last number of `NSpid`.
fn inner_pid(pid: i32) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("NSpid:"))?;
    line.split_whitespace().last().map(str::to_owned)
}

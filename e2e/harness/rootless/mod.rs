//! Three "machines" without root: processes of one user, on addresses in 127.0.0.0/8.
//!
//! A machine consists of all processes whose home is its folder (see the script `machine`). The fence agent
//! `fence_demo` kills them all, and starts them again as a new boot. hafen, its log, git, TLS between the nodes,
//! fencing by an agent, and the service are real. The machines, their network and their disks are not, so a test in the
//! lab (`lab`) proves more.
//!
//! Invariant: at the end everything that was made is removed, even if the owner was killed (`janitor.sh` waits for
//! that).

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::lab::{Output, run_command};
use crate::paths::hafen_binary;
use crate::paths::repository_path;

/// The time limit of a command, the same as in the lab.
const SH_TIMEOUT: Duration = Duration::from_secs(30);
/// hafen's usual port, and alternatives if another program uses it.
const NODE_PORTS: std::ops::Range<u16> = 7443..7463;
const WEB_PORTS: std::ops::Range<u16> = 8080..8100;
const NODE_NAMES: [&str; 3] = ["n1", "n2", "n3"];
const WEB_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 100);
/// A process reserves a node port and its web port by listening on the node port at this address.
const RESERVATION_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 99);

static INSTANCE_COUNT: AtomicU32 = AtomicU32::new(0);

/// The machines. Dropping this stops and removes everything.
pub struct Rootless {
    dir: PathBuf,
    node_port: u16,
    web_port: u16,
    janitor: Child,
    _reservation: TcpListener,
}

impl Rootless {
    /// Creates the machines' folders, and starts nothing. The error names what is missing on this host.
    pub fn new() -> Result<Self, String> {
        for tool in ["git", "perl", "setsid"] {
            let is_installed =
                ["/usr/bin", "/bin", "/usr/local/bin"].iter().any(|dir| Path::new(dir).join(tool).exists());
            if !is_installed {
                return Err(format!("needs `{tool}`"));
            }
        }
        let number = INSTANCE_COUNT.fetch_add(1, Ordering::SeqCst);
        let (node_port, web_port, reservation) = reserve_ports().ok_or("no ports are free on 127.0.0.0/8")?;
        let binary = hafen_binary().ok_or("needs the program: `cargo build`")?;
        let root = std::env::temp_dir();
        let dir = root.join(format!("hafen-demo.{}.{number}", std::process::id()));
        let janitor = Command::new(script("janitor.sh"))
            .arg(&dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| format!("failed to run janitor.sh: {error}"))?;
        // Create the folder only after the janitor runs, so that it is removed in any case.
        fs::create_dir(&dir).map_err(|error| format!("failed to make {}: {error}", dir.display()))?;
        let machines = Self { dir, node_port, web_port, janitor, _reservation: reservation };
        machines
            .install_files(&binary)
            .map_err(|error| format!("failed to fill {}: {error}", machines.dir.display()))?;
        Ok(machines)
    }

    fn install_files(&self, binary: &Path) -> std::io::Result<()> {
        for folder in ["bin", "sbin", "ocf/resource.d/demo", "ocf/lib/heartbeat", "admin", "n1", "n2", "n3"] {
            fs::create_dir_all(self.dir.join(folder))?;
        }
        // Other users of this host must not read the folder.
        fs::set_permissions(&self.dir, fs::Permissions::from_mode(0o700))?;
        symlink(binary, self.dir.join("bin/hafen"))?;
        fs::copy(script("machine"), self.dir.join("bin/machine"))?;
        fs::copy(script("fence_demo"), self.dir.join("sbin/fence_demo"))?;
        fs::copy(script("web"), self.dir.join("ocf/resource.d/demo/web"))?;
        Ok(())
    }

    pub fn nodes(&self) -> [&'static str; 3] {
        NODE_NAMES
    }

    pub fn address(&self, node: &str) -> String {
        format!("127.0.0.{}", node.trim_start_matches('n'))
    }

    /// The port on which the nodes listen.
    pub fn node_port(&self) -> u16 {
        self.node_port
    }

    /// The address of the service, as `IP:PORT`.
    pub fn web(&self) -> String {
        format!("{WEB_ADDRESS}:{}", self.web_port)
    }

    /// The manifests, with the ports of this run.
    pub fn manifests(&self) -> BTreeMap<String, String> {
        let files = ["cluster.yaml", "web.yaml"].map(|name| {
            let path = script("manifests").join(name);
            let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            (name.to_owned(), text.replace("\"8080\"", &format!("\"{}\"", self.web_port)))
        });
        files.into()
    }

    /// Runs a shell command on a machine, for at most 30 s.
    pub fn sh(&self, node: &str, command: &str) -> Output {
        let home = self.dir.join(node);
        let mut shell = Command::new("sh");
        shell
            .args(["-c", command])
            .current_dir(&home)
            .env("HOME", &home)
            .env("PATH", self.path())
            .env("HAFEN_DATA_DIR", home.join("data"))
            .env("HAFEN_AGE_KEY", home.join("age.key"))
            .env("HAFEN_OCF_ROOT", self.dir.join("ocf"))
            .env("HAFEN_FENCE_DIRS", self.dir.join("sbin"));
        run_command(shell, &self.dir, SH_TIMEOUT)
    }

    /// Kills every process of a machine.
    pub fn off(&self, node: &str) {
        self.machine("off", node).ok();
    }

    /// Starts hafen on a machine, as a new boot. Does nothing if the machine is on.
    pub fn on(&self, node: &str) {
        self.machine("on", node).ok();
    }

    pub fn is_on(&self, node: &str) -> bool {
        self.machine("status", node).ok() == "on"
    }

    /// The log of hafen on a machine.
    pub fn log(&self, node: &str) -> String {
        fs::read_to_string(self.dir.join(node).join("log")).unwrap_or_default()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn machine(&self, action: &str, node: &str) -> Output {
        let mut command = Command::new(self.dir.join("bin/machine"));
        command
            .args([action, node])
            .env("HOME", self.dir.join("admin"))
            .env("PATH", self.path())
            .env("HAFEN_DEMO", &self.dir);
        run_command(command, &self.dir, SH_TIMEOUT)
    }

    fn path(&self) -> String {
        format!("{}:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin", self.dir.join("bin").display())
    }
}

impl Drop for Rootless {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in NODE_NAMES {
                eprintln!("--- {node}\n{}", self.log(node));
            }
        }
        drop(self.janitor.stdin.take());
        if let Err(error) = self.janitor.wait() {
            eprintln!("the janitor was lost: {error}");
        }
    }
}

/// Chooses a free port for the nodes and one for the web server. Tests in other processes choose other ports as long
/// as the returned listener is open.
fn reserve_ports() -> Option<(u16, u16, TcpListener)> {
    for (node_port, web_port) in NODE_PORTS.zip(WEB_PORTS) {
        let Ok(reservation) = TcpListener::bind((RESERVATION_ADDRESS, node_port)) else { continue };
        let nodes_are_free = (1..=3).all(|last_octet| is_free(Ipv4Addr::new(127, 0, 0, last_octet), node_port));
        if nodes_are_free && is_free(WEB_ADDRESS, web_port) {
            return Some((node_port, web_port, reservation));
        }
    }
    None
}

fn is_free(address: Ipv4Addr, port: u16) -> bool {
    TcpListener::bind((address, port)).is_ok() && UdpSocket::bind((address, port)).is_ok()
}

fn script(name: &str) -> PathBuf {
    repository_path("e2e/harness/rootless").join(name)
}

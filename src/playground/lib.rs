//! Three machines that are processes of one user, for `hafen playground`, `make demo` and tests without root.
//!
//! The daemons, their log, TLS, git and fencing are real. Networks and disks are shared, because many systems allow no
//! namespaces without root. `machines` creates the machines, and `supervisor` is the first process of each.
//!
//! Invariant: no process of a machine outlives the process that has created it, however that one ends.

mod machines;
pub mod supervisor;

pub use machines::Machines;

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];
pub const OCF_PROVIDER: &str = "playground";
pub const FENCE_AGENT: &str = "fence_playground";
const ROOT_VARIABLE: &str = "HAFEN_PLAYGROUND_ROOT";
/// It marks a playground, and is locked while any of its processes runs.
const LOCK_FILE: &str = ".git/hafen-playground";
/// Inside of `.git`, neither `git add` nor `git clean` sees the machines.
const STATE_DIR: &str = ".git/nodes";

#[derive(Debug, thiserror::Error)]
pub enum PlaygroundError {
    #[error("`{0}` is neither empty nor a playground")]
    Occupied(PathBuf),
    #[error("the path `{0}` is too long for the sockets below it, or contains a colon")]
    UnusablePath(PathBuf),
    #[error("the playground in `{0}` is running already")]
    AlreadyRunning(PathBuf),
    #[error("the playground in `{0}` is not running")]
    NotRunning(PathBuf),
    #[error("all ports for playgrounds are in use")]
    NoFreePorts,
    #[error("cannot use `{dir}`: {cause}")]
    Io { dir: PathBuf, cause: io::Error },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum PowerAction {
    On,
    Off,
    Read,
}

/// The directory that stands for `/`, if this process is the daemon of a playground.
pub fn root_of_this_node() -> Option<PathBuf> {
    std::env::var_os(ROOT_VARIABLE).map(PathBuf::from)
}

pub fn address_of(node: &str) -> Ipv4Addr {
    let index = NODES.iter().position(|name| *name == node).expect("it is a node of the playground");
    Ipv4Addr::new(127, 0, 0, 1 + index as u8)
}

/// The directory of a playground, which need not be running.
#[derive(Debug, Clone)]
pub struct Playground {
    dir: PathBuf,
}

impl Playground {
    /// The playground whose repository contains `path`.
    pub fn find(path: &Path) -> Option<Self> {
        let path = path.canonicalize().ok()?;
        let dir = path.ancestors().find(|dir| dir.join(".git").exists())?;
        dir.join(LOCK_FILE).exists().then(|| Self { dir: dir.to_owned() })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// It has `hafen` and the fence agent.
    pub fn bin_dir(&self) -> PathBuf {
        self.state_path("bin")
    }

    pub fn ocf_root(&self) -> PathBuf {
        self.state_path("ocf")
    }

    pub fn data_dir(&self, node: &str) -> PathBuf {
        self.state_path(node).join("data")
    }

    pub fn log_file(&self, node: &str) -> PathBuf {
        self.state_path(&format!("{node}.log"))
    }

    /// The user's `PATH`, in which `hafen` is the program of the playground.
    pub fn search_path(&self) -> String {
        format!("{}:{}", self.bin_dir().display(), std::env::var("PATH").unwrap_or_else(|_| "/usr/bin:/bin".to_owned()))
    }

    /// A program with the environment of a node.
    pub fn command_on(&self, node: &str, program: &str) -> Command {
        let (dir, root) = (self.state_path(node), self.root_dir(node));
        let mut command = Command::new(program);
        command
            .current_dir(&dir)
            .env_clear()
            .env("PATH", self.search_path())
            .env("HOME", &root)
            .env("TMPDIR", &dir)
            .env(ROOT_VARIABLE, &root)
            .env("HAFEN_DATA_DIR", self.data_dir(node))
            .env("HAFEN_BOOT_ID_FILE", self.boot_id_file(node))
            // The key outlasts the node, so that the secrets in git stay readable.
            .env("HAFEN_AGE_KEY", self.state_path(&format!("{node}.key")))
            .env("HAFEN_OCF_ROOT", self.ocf_root())
            .env("HAFEN_FENCE_DIRS", self.bin_dir())
            // The systemd of this machine is not that of the node.
            .env("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/dev/null");
        command
    }

    /// Returns whether the node is on after the action.
    pub fn power(&self, node: &str, action: PowerAction) -> Result<bool, PlaygroundError> {
        let not_running = |_| PlaygroundError::NotRunning(self.dir.clone());
        let mut socket = UnixStream::connect(self.power_socket(node)).map_err(not_running)?;
        socket.write_all(&[action as u8]).map_err(not_running)?;
        let mut is_on = [0];
        socket.read_exact(&mut is_on).map_err(not_running)?;
        Ok(is_on == [1])
    }

    pub fn wait_until_stopped(&self) -> io::Result<()> {
        File::open(self.dir.join(LOCK_FILE))?.lock_shared()
    }

    fn root_dir(&self, node: &str) -> PathBuf {
        self.state_path(node).join("root")
    }

    fn boot_id_file(&self, node: &str) -> PathBuf {
        self.state_path(node).join("boot-id")
    }

    fn power_socket(&self, node: &str) -> PathBuf {
        self.state_path(node).join("power.sock")
    }

    fn state_path(&self, name: &str) -> PathBuf {
        self.dir.join(STATE_DIR).join(name)
    }
}

fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

//! Creates the machines of a playground, with empty disks and their power off.

use crate::{
    FENCE_AGENT, LOCK_FILE, NODES, OCF_PROVIDER, Playground, PlaygroundError, PowerAction, STATE_DIR, address_of,
    remove_dir_if_exists,
};
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

/// Several playgrounds can run at once, and none takes the port of a real node.
const NODE_PORTS: Range<u16> = 7500..7540;
const WEB_PORTS: Range<u16> = 8600..8640;
/// A playground keeps its ports while its nodes are off, by listening on the node port at this address.
const RESERVATION_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 99);
const LONGEST_SOCKET_NAME: &str = "hafen-operate.sock";
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Dropping this kills all processes of the machines, and removes their disks.
pub struct Machines {
    pub playground: Playground,
    pub node_port: u16,
    pub web_port: u16,
    supervisors: Vec<Child>,
    _reservation: TcpListener,
}

impl Machines {
    /// `dir` may be missing, empty or a stopped playground. `program` is the absolute path of hafen.
    pub fn create(dir: &Path, program: &Path) -> Result<Self, PlaygroundError> {
        let io_error = |cause| PlaygroundError::Io { dir: dir.to_owned(), cause };
        let (node_port, web_port, reservation) = reserve_ports().ok_or(PlaygroundError::NoFreePorts)?;
        fs::create_dir_all(dir).map_err(io_error)?;
        let playground = Playground { dir: dir.canonicalize().map_err(io_error)? };
        if !has_usable_path(&playground) {
            return Err(PlaygroundError::UnusablePath(playground.dir));
        }
        if !dir.join(LOCK_FILE).exists() && dir.read_dir().map_err(io_error)?.next().is_some() {
            return Err(PlaygroundError::Occupied(playground.dir));
        }
        fs::create_dir_all(dir.join(STATE_DIR)).map_err(io_error)?;
        let lock = File::create(dir.join(LOCK_FILE)).map_err(io_error)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(PlaygroundError::AlreadyRunning(playground.dir)),
            Err(TryLockError::Error(cause)) => return Err(io_error(cause)),
        }
        install_programs(&playground, program).map_err(io_error)?;
        let mut machines = Self { playground, node_port, web_port, supervisors: Vec::new(), _reservation: reservation };
        for node in NODES {
            machines.supervisors.push(start_supervisor(&machines.playground, node, &lock).map_err(io_error)?);
        }
        Ok(machines)
    }

    /// The names and texts of the first manifests.
    pub fn manifests(&self) -> [(&'static str, String); 2] {
        let web = include_str!("files/web.yaml").replace("@PORT@", &self.web_port.to_string());
        [("cluster.yaml", include_str!("files/cluster.yaml").to_owned()), ("web.yaml", web)]
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for supervisor in &mut self.supervisors {
            drop(supervisor.stdin.take());
        }
        for supervisor in &mut self.supervisors {
            // An error means that it has ended already.
            let _ = supervisor.wait();
        }
    }
}

fn has_usable_path(playground: &Playground) -> bool {
    SocketAddr::from_pathname(playground.data_dir(NODES[0]).join(LONGEST_SOCKET_NAME)).is_ok()
        && playground.dir.to_str().is_some_and(|path| !path.contains(':'))
}

fn install_programs(playground: &Playground, program: &Path) -> io::Result<()> {
    // Other users could otherwise run commands as this one, by a push.
    fs::set_permissions(playground.dir.join(STATE_DIR), Permissions::from_mode(0o700))?;
    remove_dir_if_exists(&playground.bin_dir())?;
    write_script(&playground.bin_dir(), FENCE_AGENT, include_str!("files/fence_playground"))?;
    write_script(
        &playground.ocf_root().join("resource.d").join(OCF_PROVIDER),
        "process",
        include_str!("files/process"),
    )?;
    fs::write(playground.state_path("path"), playground.search_path())?;
    symlink(program, playground.bin_dir().join("hafen"))
}

fn write_script(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join(name), text)?;
    fs::set_permissions(dir.join(name), Permissions::from_mode(0o755))
}

fn start_supervisor(playground: &Playground, node: &str, lock: &File) -> io::Result<Child> {
    remove_dir_if_exists(&playground.state_path(node))?;
    fs::create_dir_all(playground.root_dir(node))?;
    let log_file = playground.log_file(node);
    let mut command = playground.command_on(node, "hafen");
    // The supervisor prints nothing. With the locked file as its output, the lock lasts as long as it does.
    command.args(["playground", "supervise", node]).stdin(Stdio::piped()).stdout(lock.try_clone()?);
    let mut supervisor = command.stderr(File::create(&log_file)?).spawn()?;
    while playground.power(node, PowerAction::Read).is_err() {
        if supervisor.try_wait()?.is_some() {
            return Err(io::Error::other(fs::read_to_string(log_file)?));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(supervisor)
}

fn reserve_ports() -> Option<(u16, u16, TcpListener)> {
    for (node_port, web_port) in NODE_PORTS.zip(WEB_PORTS) {
        let Ok(reservation) = TcpListener::bind((RESERVATION_ADDRESS, node_port)) else { continue };
        if NODES.iter().all(|node| is_free(address_of(node), node_port)) && is_free(Ipv4Addr::LOCALHOST, web_port) {
            return Some((node_port, web_port, reservation));
        }
    }
    None
}

fn is_free(address: Ipv4Addr, port: u16) -> bool {
    TcpListener::bind((address, port)).is_ok() && UdpSocket::bind((address, port)).is_ok()
}

//! The daemon: one program on every node, which connects the reconciler (`reconcile::Node`, which does no I/O) to the
//! network, the disk and the agents.
//!
//! The daemon makes no decisions. It performs the side effects that the reconciler requests, and passes the results
//! back as events.
//!
//! Invariants: the log's lock allows only one daemon per data directory. No agent runs, and the daemon does not join,
//! until the programs that an earlier daemon left running are ended. If no listener can be opened, or a port is taken,
//! the start fails with the reason.
//!
//! Modules: `run` starts the daemon and drives the reconciler, `serve` answers requests, `deploy` turns a commit into
//! the target, and `membership` creates, joins and recovers a cluster. `shared` has the state that all of them use,
//! `compat` has the error messages that other versions of hafen parse, and `permissions` protects the data directory.
//! `peer` asks other nodes, `tasks` runs the background tasks, and `runtimes` the requests of users.

mod compat;
mod databases;
mod deploy;
mod membership;
mod notify;
mod peer;
mod permissions;
mod run;
mod runtimes;
mod serve;
mod shared;
mod tasks;

pub use deploy::revision::read_manifests;
pub use deploy::worker::{WORKER_COMMAND, run_worker};
pub use membership::addresses::RenumberOptions;
pub use membership::recover::RecoverOptions;
pub use membership::setup::{InitOptions, JoinOptions, JoinOutcome, LocalNodeConfig};

use hafen_api::{ApiError, ErrorCode};
use hafen_model::text::error;
use std::io::ErrorKind;

use std::path::PathBuf;

/// The git repository in the data directory, to which users push.
pub const REPOSITORY_DIR: &str = "repo.git";

/// The file in the data directory that makes a machine a node.
pub const NODE_CONFIG_FILE: &str = "node.json";

/// The data directory, unless `--data-dir` or `HAFEN_DATA_DIR` names another one.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/hafen";

/// Why the daemon cannot start, or had to end.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error(transparent)]
    Net(#[from] hafen_net::NetError),
    #[error(transparent)]
    Log(#[from] hafen_log::LogError),
    #[error(transparent)]
    Membership(#[from] hafen_log::MembershipError),
    #[error(transparent)]
    Agent(#[from] hafen_agent::AgentError),
    #[error(transparent)]
    Source(#[from] hafen_source::SourceError),
    #[error("failed to start the threads that answer requests")]
    Threads(#[source] std::io::Error),
    #[error("cannot access `{path}`: {source}", path = path.display())]
    File {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("`{path}` is damaged: {reason}", path = path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: std::net::SocketAddr,
        #[source]
        source: std::io::Error,
    },
    /// The machine has none of the IP addresses that are configured for this node.
    #[error("cannot listen on any of this node's addresses: {reasons}")]
    NoAddress { node: hafen_model::NodeId, reasons: String },
    #[error("`{name}` is not a valid node name: use at most 128 letters, digits, `_`, `.` and `-`")]
    BadName { name: String },
    #[error("at least one address is needed")]
    NoAddressGiven,
    /// `hafen recover` was given the local node as one of the nodes that are off.
    #[error("{node} is the node on which you are recovering the cluster, so it cannot be listed as off")]
    OwnNodeDeclaredOff { node: hafen_model::NodeId },
}

impl DaemonError {
    /// A converter for `map_err` that adds the path to an I/O error.
    pub(crate) fn file(path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }
}

/// How to start the daemon.
#[derive(Debug, Clone)]
pub struct RunOptions {
    pub data_dir: PathBuf,
    /// The version that the status shows for this node.
    pub version: String,
}

/// Why a daemon ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaemonExit {
    /// An operator asked the node to leave.
    Left,
    /// A signal ended the daemon. The node's services keep running.
    Terminated,
}

/// Creates the data directory of a new cluster's first node. Fails if the directory already belongs to a node.
pub fn init(options: &InitOptions) -> Result<(), ApiError> {
    build_runtime()?.block_on(membership::setup::init(options)).map_err(to_api_error)
}

/// Joins this machine to an existing cluster, and creates its data directory from the cluster's response.
pub fn join(options: &JoinOptions) -> Result<JoinOutcome, ApiError> {
    build_runtime()?.block_on(membership::setup::join(options)).map_err(to_api_error)
}

/// Lets this node continue as the only voter after the quorum is lost (`hafen recover`). Returns the new generation, a
/// counter of such recoveries. Fails while the daemon runs.
pub fn recover(options: &RecoverOptions) -> Result<u64, ApiError> {
    membership::recover::recover(options).map_err(to_api_error)
}

/// Stores new IP addresses of nodes in this node's configuration (`hafen renumber`). Fails while the daemon runs.
pub fn renumber(options: &RenumberOptions) -> Result<LocalNodeConfig, ApiError> {
    membership::addresses::renumber(options).map_err(to_api_error)
}

/// Runs the daemon until it ends.
pub fn run(options: &RunOptions) -> Result<DaemonExit, ApiError> {
    tasks::record_panics();
    let runtime = build_runtime()?;
    let options = options.clone();
    // Spawn the main task on the worker threads, where the tasks that wake it run too. If it ran on the calling thread,
    // every wake-up would need a thread switch.
    let main_task = runtime.spawn(async move { run::run(&options).await });
    let exit = match runtime.block_on(main_task) {
        Ok(result) => result.map_err(to_api_error)?,
        Err(error) => {
            return Err(ApiError::new(ErrorCode::Internal, format!("the daemon stopped unexpectedly: {error}")));
        }
    };
    // Do not wait for running agents to finish. Their processes outlive this daemon, and the next daemon cleans up
    // after them.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(exit)
}

/// How long the async runtime waits for its remaining tasks when the daemon exits.
const SHUTDOWN_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(200);

fn build_runtime() -> Result<tokio::runtime::Runtime, ApiError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| ApiError::new(ErrorCode::Internal, format!("failed to start: {error}")))
}

/// Turns an error and all its causes into a message for people.
fn to_api_error(error: DaemonError) -> ApiError {
    // An error from another node already has its own message.
    if let DaemonError::Net(hafen_net::NetError::Status { body, .. }) = &error
        && let Ok(view) = serde_json::from_slice::<hafen_api::error::ErrorView>(body)
    {
        return view.into();
    }
    let api_error = ApiError::new(ErrorCode::Refused, error::error_chain(&error));
    match hint_for(&error) {
        Some(hint) => api_error.hint(hint),
        None => api_error,
    }
}

/// Advice on how to fix an error. `None` if there is no advice, or if the error message already contains it.
fn hint_for(error: &DaemonError) -> Option<String> {
    use hafen_log::LogError;
    use hafen_net::NetError;
    use hafen_source::SourceError;
    if has_io_cause(error, &[ErrorKind::PermissionDenied]) {
        return Some("run the command as root".into());
    }
    if has_io_cause(error, &[ErrorKind::StorageFull, ErrorKind::QuotaExceeded]) {
        return Some("free some space (see `df`), then repeat the command".into());
    }
    let hint = match error {
        DaemonError::Net(NetError::NoIdentity { .. }) => "`hafen init --help` and `hafen join --help` show examples",
        DaemonError::Net(NetError::IdentityExists { .. }) => {
            "this machine is already a cluster node; remove it from its cluster with `hafen leave`, \
             or create a second node with `--data-dir DIR`; if its join failed, \
             run `systemctl stop hafen` and join again"
        }
        DaemonError::Net(NetError::OtherCluster { .. }) => {
            "run `hafen token` on a node of the cluster that you want to join"
        }
        DaemonError::Net(NetError::Token { .. } | NetError::EmptyToken | NetError::Join { .. }) => {
            "run `hafen token` on a node of the cluster, and copy the whole token"
        }
        DaemonError::Net(NetError::Damaged { .. }) | DaemonError::Damaged { .. } => {
            "restore the file from a backup, or move the data directory away and run `hafen join` with a new name"
        }
        DaemonError::Log(LogError::Locked { .. }) => {
            "another daemon is using this data directory; check it with `hafen status`, \
             or stop it with `systemctl stop hafen`"
        }
        DaemonError::Log(LogError::DiskFull { .. }) => "free some space (see `df` and `du`); the cluster log is intact",
        DaemonError::Listen { address, source } if source.kind() == ErrorKind::AddrInUse => {
            return Some(format!(
                "`ss -tlnp sport = :{}` shows which process uses the port; to choose another port, \
                 pass `--listen` to `hafen init` or `hafen join`",
                address.port()
            ));
        }
        DaemonError::NoAddress { node, .. } => {
            return Some(format!(
                "`ip addr` shows the addresses of this machine; if they have changed, run `hafen renumber \
                 {node}=ADDRESS`"
            ));
        }
        DaemonError::Source(SourceError::GitMissing | SourceError::GitTooOld { .. }) => {
            "install a current git, for example with `apt install git`"
        }
        DaemonError::Net(_)
        | DaemonError::Log(_)
        | DaemonError::Membership(_)
        | DaemonError::Agent(_)
        | DaemonError::Source(_)
        | DaemonError::Threads(_)
        | DaemonError::File { .. }
        | DaemonError::Listen { .. }
        | DaemonError::BadName { .. }
        | DaemonError::NoAddressGiven
        | DaemonError::OwnNodeDeclaredOff { .. } => return None,
    };
    Some(hint.into())
}

/// Whether any cause of the error is an I/O error of one of these kinds.
fn has_io_cause(error: &DaemonError, kinds: &[ErrorKind]) -> bool {
    error::causes(error).filter_map(|cause| cause.downcast_ref::<std::io::Error>()).any(|io| kinds.contains(&io.kind()))
}

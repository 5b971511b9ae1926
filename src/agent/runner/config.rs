//! Where the runner finds agents and keeps its files.

use crate::secrets;
use hafen_model::NodeId;
use std::path::PathBuf;

/// Environment variable with the directory that holds `resource.d`, if it is not `/usr/lib/ocf`.
pub const OCF_ROOT_VARIABLE: &str = "HAFEN_OCF_ROOT";
/// Environment variable with the directories of fence agents, separated by colons, if they are not in `/usr/sbin`.
pub const FENCE_DIRS_VARIABLE: &str = "HAFEN_FENCE_DIRS";

/// The name of this node, and the paths that the runner and its agents use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunnerConfig {
    pub data_dir: PathBuf,
    /// A directory that is emptied at boot. `RUN_DIR/resource-agents` is the scratch directory of OCF agents
    /// (`HA_RSCTMP`).
    pub run_dir: PathBuf,
    pub ocf_root: PathBuf,
    /// The directory with hafen's replacements for Pacemaker's tools. It comes first in the agents' `PATH`; see
    /// [`install_shims`](crate::install_shims).
    pub shim_dir: PathBuf,
    /// The daemon's Unix socket. hafen's replacements for Pacemaker's tools send their requests to it.
    pub socket: PathBuf,
    pub node: NodeId,
    /// The cgroup v2 directory that holds one cgroup per instance. None selects the default: `hafen/HASH` below the
    /// mount point, where HASH is derived from `data_dir`.
    pub cgroup_dir: Option<PathBuf>,
    /// Additional environment variables for every OCF agent. They override all others.
    pub extra_ocf_env: Vec<(String, String)>,
    /// The directories of fence agents. The first directory that contains the agent is used.
    pub fence_dirs: Vec<PathBuf>,
    /// The file with this node's age keys, which decrypt secrets.
    pub key_file: PathBuf,
    /// The directory below which config files are written. Only a playground changes it.
    pub file_root: PathBuf,
}

impl RunnerConfig {
    /// Debian's default directories, unless [`OCF_ROOT_VARIABLE`] or [`FENCE_DIRS_VARIABLE`] name others.
    pub fn new(data_dir: PathBuf, run_dir: PathBuf, node: NodeId) -> Self {
        Self {
            ocf_root: std::env::var_os(OCF_ROOT_VARIABLE).map_or_else(|| "/usr/lib/ocf".into(), PathBuf::from),
            shim_dir: run_dir.join("shims"),
            socket: data_dir.join("hafen.sock"),
            data_dir,
            run_dir,
            node,
            cgroup_dir: None,
            extra_ocf_env: Vec::new(),
            key_file: secrets::key_file(),
            file_root: "/".into(),
            fence_dirs: std::env::var_os(FENCE_DIRS_VARIABLE)
                .map_or_else(|| vec!["/usr/sbin".into()], |dirs| std::env::split_paths(&dirs).collect()),
        }
    }

    pub(super) fn scratch_dir(&self) -> PathBuf {
        self.run_dir.join("resource-agents")
    }
}

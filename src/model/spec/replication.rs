//! How hafen controls the replication of a promotable resource, and the databases for which it has the programs.

use crate::{CommandLine, NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// Makes the commits of the primary wait for the nodes that follow as arguments, and prints [`ReplicaLags`].
    pub sync: Option<CommandLine>,
    /// Prints a number that grows with the writes that a replica has received.
    pub position: Option<CommandLine>,
    /// Commits wait for at least this many replicas, even if those are lost.
    pub min_in_sync: usize,
    /// Commits never wait for the replicas on these nodes, and only an operator promotes one.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub async_nodes: BTreeSet<NodeId>,
    /// The floating address that prefers a replica without a lag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_address: Option<ResourceId>,
}

impl Replication {
    /// The last argument of `rejoin` if the primary has every write that was ever acknowledged on the node.
    pub const NO_LOST_WRITES_OPTION: &str = "--no-lost-writes";
}

/// How many bytes each replica lacks of what was written before `sync` began to measure.
pub type ReplicaLags = BTreeMap<NodeId, u64>;

/// The output of a `sync` that has succeeded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SyncMeasurement {
    pub lags: ReplicaLags,
    /// The positions of the replicas that have advanced during the run, in the same unit.
    pub advanced_to: BTreeMap<NodeId, u64>,
}

/// What the program of a built-in database says about its server on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatabaseInspection {
    /// What a replica has not applied of what the primary had a second earlier. None: it cannot tell.
    pub lag_bytes: Option<u64>,
    /// The replication slots of a primary that its successor would not have.
    pub local_slots: BTreeSet<String>,
    /// Why a primary cannot write.
    pub write_fault: Option<String>,
    /// What has happened since the last inspection, each as the rest of a sentence about the replica.
    pub events: Vec<String>,
}

/// Why hafen has not repaired a replica of a built-in database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairFault {
    /// It needs another copy soon after the last one, for this cause.
    AwaitsCopy(String),
    /// This may quote the server.
    Failed(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum DatabaseEngine {
    PostgreSQL,
    MariaDB,
    Redis,
}

impl DatabaseEngine {
    /// The daemon writes its programs there at each start. Deployed files name this path, so it cannot change.
    pub const PROGRAM_DIR: &str = "/run/hafen-databases";

    pub fn program_name(self) -> &'static str {
        match self {
            Self::PostgreSQL => "postgresql",
            Self::MariaDB => "mariadb",
            Self::Redis => "redis",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    pub engine: DatabaseEngine,
    pub data_dir: String,
    pub port: u16,
    /// The path of the file with the user's settings.
    pub settings_file: String,
}

impl Database {
    fn id(&self) -> &str {
        self.settings_file.trim_start_matches("/etc/").trim_end_matches("/settings.conf")
    }

    /// The generated script that runs hafen's program for this database.
    pub fn launcher(&self) -> String {
        format!("/usr/local/sbin/{}", self.id())
    }

    /// The file in which the daemon gives that program the addresses of the primary.
    pub fn primary_file(&self) -> String {
        format!("{}/{}.primary", DatabaseEngine::PROGRAM_DIR, self.id())
    }

    /// Whether its program has the commands `repair` and `recovery-advances`.
    pub fn is_sql_server(&self) -> bool {
        self.engine != DatabaseEngine::Redis
    }
}

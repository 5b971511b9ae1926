//! How hafen controls the replication of a promotable resource, and the databases for which it has the programs.

use crate::{CommandLine, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// Makes the commits of the primary wait for the nodes that follow as arguments, and prints [`ReplicaLags`].
    pub sync: Option<CommandLine>,
    /// Prints a number that grows with the writes that a replica has received.
    pub position: Option<CommandLine>,
    /// Commits wait for at least this many replicas, even if those are lost.
    pub min_in_sync: usize,
}

impl Replication {
    /// The last argument of `rejoin` if the primary has every write that was ever acknowledged on the node.
    pub const NO_LOST_WRITES_OPTION: &str = "--no-lost-writes";
}

/// How many bytes each replica lacks of what was written before `sync` began to measure.
pub type ReplicaLags = BTreeMap<NodeId, u64>;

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

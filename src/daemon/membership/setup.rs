//! Creates a new cluster or joins a node to one, and stores the node's own configuration between two starts.

use super::addresses::RenumberedAddresses;
use crate::DaemonError;
use hafen_api::endpoints;
use hafen_fs::FileMode;
use hafen_log::{self as log, RaftLog, RaftNode};
use hafen_model::NodeId;
use hafen_net::identity;
use hafen_net::{CaPinnedClient, JoinGrant, JoinRequest, JoinToken, JoiningNodeKey, NodeIdentity, PeerAddr, clock};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The configuration that a node stores about itself, in `DATA_DIR/node.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct LocalNodeConfig {
    pub name: NodeId,
    /// The IP addresses of this node, one per network. The position in the list is the number of the heartbeat link.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    /// The generation of the Raft log (a counter of `hafen recover` runs) at the time this node joined. Once a log
    /// exists on disk, the generation stored in it is used instead.
    #[serde(default)]
    pub generation: u64,
    /// Distinguishes this machine from earlier machines with the same node name. It is the index of the log entry that
    /// admitted the machine, or 0 if it has no number.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub machine: u64,
    /// New addresses that git assigns to this node, but that the machine does not have yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "wanted")]
    pub pending_addresses: Vec<IpAddr>,
    /// The addresses of nodes that were given to `hafen renumber`. They are removed once git has the same addresses.
    #[serde(default, skip_serializing_if = "RenumberedAddresses::is_empty")]
    #[serde(rename = "moved")]
    pub renumbered: RenumberedAddresses,
    /// The nodes to contact after a start, until this node has learned the members from the log.
    pub peers: BTreeMap<NodeId, PeerAddr>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

pub struct InitOptions {
    pub data_dir: PathBuf,
    pub cluster: String,
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub port: u16,
}

pub struct JoinOptions {
    pub data_dir: PathBuf,
    pub token: String,
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub port: u16,
}

/// Information that `hafen join` shows to the user after it has succeeded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinOutcome {
    /// A note for the user if the node name was in use before: it says what happened to the previous machine.
    pub predecessor_note: Option<String>,
    /// The directory to which the old data was moved, if this machine had joined the cluster before.
    pub archive_dir: Option<PathBuf>,
}

/// Creates a new cluster with this node as its first voter. The daemon must not be running.
pub(crate) async fn init(options: &InitOptions) -> Result<(), DaemonError> {
    let name = parse_node_name(&options.name, &options.addresses)?;
    make_data_dir(&options.data_dir)?;
    let identity = NodeIdentity::init(&options.data_dir, &options.cluster, &name, clock::wall_ms())?;
    let config = LocalNodeConfig {
        name: name.clone(),
        addresses: options.addresses.clone(),
        port: options.port,
        generation: 0,
        machine: 0,
        pending_addresses: Vec::new(),
        renumbered: RenumberedAddresses::new(),
        peers: BTreeMap::new(),
    };
    let log_identity = log_identity(&identity, 0);
    let log = RaftLog::start(log::LogConfig::DEFAULT, &options.data_dir, log_identity, NoPeersTransport).await?;
    let node = RaftNode { name, addresses: options.addresses.clone(), port: options.port };
    let init_result = log.initialize_single_node_cluster(node).await;
    log.shutdown().await;
    init_result?;
    // Write this file last, because a daemon can start as soon as it exists.
    config.store(&options.data_dir)
}

/// Joins this machine to a cluster: exchanges the join token for a certificate, and stores the cluster's response. The
/// daemon must not be running.
///
/// The call can be repeated after any failure. If the machine has joined before, its old data is archived once the
/// cluster has admitted it again. The cluster refuses to admit it while the old node may still be running.
pub(crate) async fn join(options: &JoinOptions) -> Result<JoinOutcome, DaemonError> {
    let name = parse_node_name(&options.name, &options.addresses)?;
    let token: JoinToken = options.token.parse()?;
    // Make all local checks before the token is used up.
    let has_joined_before = has_earlier_join(&options.data_dir, &name, &token)?;
    let had_data_dir = options.data_dir.exists();
    make_data_dir(&options.data_dir)?;
    let result = request_join(options, name, &token, has_joined_before).await;
    if result.is_err() && !had_data_dir {
        // `remove_dir` removes only an empty directory, so no data is lost.
        let _ = std::fs::remove_dir(&options.data_dir);
    }
    result
}

/// Whether this machine has joined this cluster before: under this name, or under any name if its daemon never ran.
/// Fails if the data directory belongs to another node, or if its daemon runs.
fn has_earlier_join(data_dir: &Path, name: &NodeId, token: &JoinToken) -> Result<bool, DaemonError> {
    let Err(error) = identity::ensure_no_identity(data_dir) else { return Ok(false) };
    let Ok(stored_identity) = NodeIdentity::load(data_dir) else { return Err(error.into()) };
    let is_same_cluster = stored_identity.ca_fingerprint().is_ok_and(|fingerprint| fingerprint == token.ca_fingerprint);
    let is_same_node = is_same_cluster && (stored_identity.node == *name || has_daemon_never_run(data_dir));
    if is_same_node && !log::is_open(data_dir) { Ok(true) } else { Err(error.into()) }
}

/// Whether no daemon has created a log in this directory yet.
fn has_daemon_never_run(data_dir: &Path) -> bool {
    matches!(log::read_recovery_generation(data_dir), Ok(None))
}

async fn request_join(
    options: &JoinOptions,
    name: NodeId,
    token: &JoinToken,
    has_joined_before: bool,
) -> Result<JoinOutcome, DaemonError> {
    let key = JoiningNodeKey::generate()?;
    let request = JoinRequest {
        token: token.id,
        secret: token.secret,
        name: name.clone(),
        addresses: options.addresses.clone(),
        port: options.port,
        csr: key.csr_pem.clone(),
    };
    let client = CaPinnedClient::new(token)?;
    let join_grant: JoinGrant = client.post_json(endpoints::JOIN.path(), &request, JOIN_TIMEOUT).await?;
    let archive_dir =
        if has_joined_before { Some(archive_data_dir(&options.data_dir, clock::wall_ms())?) } else { None };
    NodeIdentity::store_after_join(&options.data_dir, &name, &key, &join_grant)?;
    let JoinGrant { generation, machine, predecessor_note, peers, .. } = join_grant;
    let config = LocalNodeConfig {
        name,
        addresses: options.addresses.clone(),
        port: options.port,
        generation,
        machine,
        pending_addresses: Vec::new(),
        renumbered: RenumberedAddresses::new(),
        peers,
    };
    config.store(&options.data_dir)?;
    Ok(JoinOutcome { predecessor_note, archive_dir })
}

/// The name prefix of the archive directories, which hold a machine's data from an earlier cluster membership.
const ARCHIVE_DIR_PREFIX: &str = "left-";

/// Moves the node's data into an archive subdirectory, and returns its path. The machine can then join again, which it
/// must not do with its old log. The directory that tracks rendered configuration files is not moved. Those files stay
/// on this machine, and the directory holds backups of the original files that they have replaced.
pub(crate) fn archive_data_dir(data_dir: &Path, wall_ms: u64) -> Result<PathBuf, DaemonError> {
    let archive_dir = data_dir.join(format!("{ARCHIVE_DIR_PREFIX}{wall_ms}"));
    std::fs::create_dir(&archive_dir).map_err(DaemonError::file(&archive_dir))?;
    for entry in std::fs::read_dir(data_dir).map_err(DaemonError::file(data_dir))? {
        let name = entry.map_err(DaemonError::file(data_dir))?.file_name();
        if !name.to_string_lossy().starts_with(ARCHIVE_DIR_PREFIX) && name != hafen_agent::FILE_SET_DIRECTORY {
            let old_path = data_dir.join(&name);
            std::fs::rename(&old_path, archive_dir.join(&name)).map_err(DaemonError::file(&old_path))?;
        }
    }
    Ok(archive_dir)
}

pub(crate) fn log_identity(identity: &NodeIdentity, generation: u64) -> log::LogIdentity {
    log::LogIdentity { cluster: identity.cluster_id.clone(), generation, node: identity.node.clone() }
}

impl LocalNodeConfig {
    pub fn load(data_dir: &Path) -> Result<Self, DaemonError> {
        let path = data_dir.join(crate::NODE_CONFIG_FILE);
        let text = std::fs::read(&path).map_err(DaemonError::file(&path))?;
        serde_json::from_slice(&text).map_err(|error| DaemonError::Damaged { path, reason: error.to_string() })
    }

    /// Writes a new file and renames it, so that a power cut leaves either the old file or the new one.
    pub fn store(&self, data_dir: &Path) -> Result<(), DaemonError> {
        let text = serde_json::to_vec_pretty(self).expect("plain data always serialises");
        write_durably(&data_dir.join(crate::NODE_CONFIG_FILE), &text)
    }
}

/// Replaces a file atomically and syncs it to disk. Only the owner may read the new file.
pub(crate) fn write_durably(path: &Path, text: &[u8]) -> Result<(), DaemonError> {
    hafen_fs::replace(path, text, FileMode::PRIVATE).map_err(DaemonError::file(path))
}

fn parse_node_name(text: &str, addresses: &[IpAddr]) -> Result<NodeId, DaemonError> {
    if !hafen_manifest::names::is_valid_name(text) {
        return Err(DaemonError::BadName { name: text.to_owned() });
    }
    if addresses.is_empty() {
        return Err(DaemonError::NoAddressGiven);
    }
    Ok(NodeId::new(text))
}

fn make_data_dir(path: &Path) -> Result<(), DaemonError> {
    std::fs::DirBuilder::new().recursive(true).mode(0o711).create(path).map_err(DaemonError::file(path))
}

/// A transport without peers: the new cluster has only one node.
#[derive(Clone)]
struct NoPeersTransport;

impl log::Transport for NoPeersTransport {
    async fn send(
        &self,
        _peer: &NodeId,
        _kind: log::RpcKind,
        _body: hyper::body::Bytes,
        _timeout: Duration,
    ) -> Result<hyper::body::Bytes, log::TransportError> {
        Err(log::TransportError::NotSent("the cluster has one node".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_net::{TokenRole, token};

    #[test]
    fn an_unfinished_join_can_be_repeated_but_not_in_another_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let name = NodeId::new("n2");
        let other_name = NodeId::new("n3");
        let token_of = |identity: &NodeIdentity| {
            let creation_result = token::create(Vec::new(), identity.ca_fingerprint().unwrap(), TokenRole::Node, 0);
            creation_result.unwrap().0
        };
        let other_cluster_identity = NodeIdentity::init(&dir.path().join("stranger"), "c", &name, 0).unwrap();
        let data_dir = dir.path().join("n2");
        assert!(!has_earlier_join(&data_dir, &name, &token_of(&other_cluster_identity)).unwrap(), "nothing is there");
        let identity = NodeIdentity::init(&data_dir, "c", &name, 0).unwrap();
        assert!(has_earlier_join(&data_dir, &name, &token_of(&identity)).unwrap(), "it was killed before `node.json`");
        assert!(
            has_earlier_join(&data_dir, &other_name, &token_of(&identity)).unwrap(),
            "the name was wrong, and nothing ran yet"
        );
        assert!(
            has_earlier_join(&data_dir, &name, &token_of(&other_cluster_identity)).is_err(),
            "it belongs to another cluster"
        );
        let archive_dir = archive_data_dir(&data_dir, 7).unwrap();
        assert!(
            archive_dir.join("identity").exists() && !has_earlier_join(&data_dir, &name, &token_of(&identity)).unwrap()
        );
    }
}

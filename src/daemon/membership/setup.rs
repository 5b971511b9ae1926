//! Creates a new cluster or joins a node to one, and stores the node's own facts between two starts.

use super::addresses::Moved;
use crate::DaemonError;
use hafen_log::{self as log, RaftLog, RaftNode};
use hafen_model::NodeId;
use hafen_net::identity;
use hafen_net::{Identity, JoinGrant, JoinKey, JoinRequest, JoinToken, PeerAddr, PinnedClient, clock};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The facts that a node stores about itself, in `DATA_DIR/node.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NodeFacts {
    pub name: NodeId,
    /// One address per network. The first is link 0.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    /// The generation of the log with which this node begins. If a log already exists, its own generation counts.
    #[serde(default)]
    pub generation: u64,
    /// The number of this machine among those that joined the cluster.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub machine: u64,
    /// The addresses that git names, while the machine does not have them yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wanted: Vec<IpAddr>,
    /// What `hafen renumber` was told, until git says the same.
    #[serde(default, skip_serializing_if = "Moved::is_empty")]
    pub moved: Moved,
    /// The nodes to ask first, until the log names the members.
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

/// What the person who joins a machine should know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Joined {
    /// What happened to an earlier machine or join of this name.
    pub earlier: Option<String>,
    /// Where the data of an earlier join of this machine is.
    pub aside: Option<PathBuf>,
}

/// Creates a new cluster with this node as its first voter. The daemon must not be running.
pub(crate) async fn init(options: &InitOptions) -> Result<(), DaemonError> {
    let name = check(&options.name, &options.addresses)?;
    make_data_dir(&options.data_dir)?;
    let identity = Identity::init(&options.data_dir, &options.cluster, &name, clock::wall_ms())?;
    let facts = NodeFacts {
        name: name.clone(),
        addresses: options.addresses.clone(),
        port: options.port,
        generation: 0,
        machine: 0,
        wanted: Vec::new(),
        moved: Moved::new(),
        peers: BTreeMap::new(),
    };
    let log_identity = log_identity(&identity, 0);
    let log = RaftLog::start(log::Config::DEFAULT, &options.data_dir, log_identity, Nobody).await?;
    let node = RaftNode { name, addresses: options.addresses.clone(), port: options.port };
    let initialised = log.initialize_single(node).await;
    log.shutdown().await;
    initialised?;
    // Write this file last, because a daemon can start as soon as it exists.
    facts.store(&options.data_dir)
}

/// Gets a certificate with a token, and stores the data that the cluster sends. The daemon must not be running.
///
/// Can be repeated after any failure. What an earlier join has stored is put aside as soon as the cluster has let this
/// machine in anew. The cluster refuses that while the node may be alive.
pub(crate) async fn join(options: &JoinOptions) -> Result<Joined, DaemonError> {
    let name = check(&options.name, &options.addresses)?;
    let token: JoinToken = options.token.parse()?;
    // Make all local checks before the token is used up.
    let begun = has_begun(&options.data_dir, &name, &token)?;
    let existed = options.data_dir.exists();
    make_data_dir(&options.data_dir)?;
    let joined = ask_to_join(options, name, &token, begun).await;
    if joined.is_err() && !existed {
        // This fails if the folder contains anything, which must then be kept.
        let _ = std::fs::remove_dir(&options.data_dir);
    }
    joined
}

/// Whether this machine has joined this cluster before: under this name, or under any name if its daemon never ran. Fails
/// if the data directory belongs to another node, or if its daemon runs.
fn has_begun(data_dir: &Path, name: &NodeId, token: &JoinToken) -> Result<bool, DaemonError> {
    let Err(taken) = identity::refuse_any(data_dir) else { return Ok(false) };
    let never_ran = || matches!(log::generation_of(data_dir), Ok(None));
    let same = Identity::load(data_dir).is_ok_and(|known| {
        let cluster = known.ca_fingerprint().is_ok_and(|fingerprint| fingerprint == token.ca_fingerprint);
        cluster && (known.node == *name || never_ran())
    });
    if same && !log::is_open(data_dir) { Ok(true) } else { Err(taken.into()) }
}

async fn ask_to_join(
    options: &JoinOptions,
    name: NodeId,
    token: &JoinToken,
    begun: bool,
) -> Result<Joined, DaemonError> {
    let key = JoinKey::generate()?;
    let request = JoinRequest {
        token: token.id,
        secret: token.secret,
        name: name.clone(),
        addresses: options.addresses.clone(),
        port: options.port,
        csr: key.csr_pem.clone(),
    };
    let client = PinnedClient::new(token)?;
    let grant: JoinGrant = client.post_json("/v1/join", &request, JOIN_TIMEOUT).await?;
    let aside = if begun { Some(put_aside(&options.data_dir, clock::wall_ms())?) } else { None };
    Identity::store_joined(&options.data_dir, &name, &key, &grant)?;
    let JoinGrant { generation, machine, earlier, peers, .. } = grant;
    let facts = NodeFacts {
        name,
        addresses: options.addresses.clone(),
        port: options.port,
        generation,
        machine,
        wanted: Vec::new(),
        moved: Moved::new(),
        peers,
    };
    facts.store(&options.data_dir)?;
    Ok(Joined { earlier, aside })
}

/// The prefix of the folders that keep what a machine knew as an earlier node.
const LEFT: &str = "left-";

/// Moves all data of the node into one subfolder, so that the machine can join again. A new identity must not start
/// with the old log. The records of rendered files stay: they are about this machine, and hold what `adopt` has
/// replaced. Returns the subfolder.
pub(crate) fn put_aside(data_dir: &Path, wall_ms: u64) -> Result<PathBuf, DaemonError> {
    let aside = data_dir.join(format!("{LEFT}{wall_ms}"));
    std::fs::create_dir(&aside).map_err(DaemonError::file(&aside))?;
    for entry in std::fs::read_dir(data_dir).map_err(DaemonError::file(data_dir))? {
        let name = entry.map_err(DaemonError::file(data_dir))?.file_name();
        if !name.to_string_lossy().starts_with(LEFT) && name != hafen_agent::FILES_DIRECTORY {
            let from = data_dir.join(&name);
            std::fs::rename(&from, aside.join(&name)).map_err(DaemonError::file(&from))?;
        }
    }
    Ok(aside)
}

pub(crate) fn log_identity(identity: &Identity, generation: u64) -> log::Identity {
    log::Identity { cluster: identity.cluster_id.clone(), generation, node: identity.node.clone() }
}

impl NodeFacts {
    pub fn load(data_dir: &Path) -> Result<Self, DaemonError> {
        let path = data_dir.join("node.json");
        let text = std::fs::read(&path).map_err(DaemonError::file(&path))?;
        serde_json::from_slice(&text).map_err(|error| DaemonError::Damaged { path, why: error.to_string() })
    }

    /// Writes a new file and renames it, so that a power cut leaves either the old file or the new one.
    pub fn store(&self, data_dir: &Path) -> Result<(), DaemonError> {
        let text = serde_json::to_vec_pretty(self).expect("plain data always serialises");
        write_durably(&data_dir.join("node.json"), &text)
    }
}

/// Replaces a file of the data directory in one step.
pub(crate) fn write_durably(path: &Path, text: &[u8]) -> Result<(), DaemonError> {
    let fresh = path.with_extension("json.new");
    let write = || {
        let mut file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&fresh)?;
        file.write_all(text)?;
        file.sync_all()?;
        std::fs::rename(&fresh, path)?;
        path.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all())
    };
    write().map_err(DaemonError::file(path))
}

fn check(text: &str, addresses: &[IpAddr]) -> Result<NodeId, DaemonError> {
    let good = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let first = text.chars().next().is_some_and(|c| c.is_ascii_alphanumeric() || c == '_');
    if !first || text.len() > 128 || !text.chars().all(good) {
        return Err(DaemonError::BadName { name: text.to_owned() });
    }
    if addresses.is_empty() {
        return Err(DaemonError::Other("at least one address is needed".into()));
    }
    Ok(NodeId::new(text))
}

fn make_data_dir(path: &Path) -> Result<(), DaemonError> {
    std::fs::DirBuilder::new().recursive(true).mode(0o711).create(path).map_err(DaemonError::file(path))
}

/// A transport without peers: the new cluster has only one node.
#[derive(Clone)]
struct Nobody;

impl log::Transport for Nobody {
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
    fn a_join_that_did_not_end_may_begin_anew_and_no_other_node_is_touched() {
        let dir = tempfile::tempdir().unwrap();
        let (name, other) = (NodeId::new("n2"), NodeId::new("n3"));
        let token_of = |identity: &Identity| {
            let made = token::create(Vec::new(), identity.ca_fingerprint().unwrap(), TokenRole::Node, 0);
            made.unwrap().0
        };
        let stranger = Identity::init(&dir.path().join("stranger"), "c", &name, 0).unwrap();
        let data_dir = dir.path().join("n2");
        assert!(!has_begun(&data_dir, &name, &token_of(&stranger)).unwrap(), "nothing is there");
        let identity = Identity::init(&data_dir, "c", &name, 0).unwrap();
        assert!(has_begun(&data_dir, &name, &token_of(&identity)).unwrap(), "it was killed before `node.json`");
        assert!(has_begun(&data_dir, &other, &token_of(&identity)).unwrap(), "the name was wrong, and nothing ran yet");
        assert!(has_begun(&data_dir, &name, &token_of(&stranger)).is_err(), "it belongs to another cluster");
        let aside = put_aside(&data_dir, 7).unwrap();
        assert!(aside.join("identity").exists() && !has_begun(&data_dir, &name, &token_of(&identity)).unwrap());
    }
}

//! Applies the keyring of the log to this node's connections and heartbeats, and does this node's part of a renewal.
//! `hafen_state::keys` has the rules.
//!
//! A node that was away may not know the key of the current leader, and so could never receive the entry that pins it.
//! While a node has no leader, it therefore asks the members that it does know for their keyring.
//!
//! Invariant: a node confirms a keyring only after it has applied and stored it.

use crate::serve::certificates::load_address_certificate;
use crate::shared::{Daemon, lock};
use futures_util::future::join_all;
use hafen_api::transport::backend::ClusterBackend;
use hafen_model::text::output::Message;
use hafen_model::{Keyring, NodeId};
use hafen_net::identity::{NextNodeKey, new_heartbeat_key};
use hafen_net::{NetError, NodeCertificate, NodeIdentity, clock};
use hafen_state::keys::{KeyCommand, KeyTask};
use hafen_state::{Command, State};
use hyper::StatusCode;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) const KEYRING_ROUTE: &str = "/node/keyring";
/// The pause before a step is tried again, and between two requests for keyrings.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const KEYRING_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer must refuse this node, or be refused by it, before the status says so. A peer that lags behind the
/// log refuses a new member for a moment.
const REFUSAL_REPORT_DELAY: Duration = Duration::from_secs(5);
const STORAGE_PROBLEM_KEY: &str = "keys";

/// This node's identity with its current key and keyring.
pub(crate) struct CurrentKeys {
    identity: Mutex<NodeIdentity>,
    /// Whether the disk has these keys. The lock is held during a change, so that files are written in order.
    are_stored: Mutex<bool>,
    /// A peer that disagrees about the keys while no other one has answered, and since when.
    refusal: Mutex<Option<(NodeId, Duration)>>,
}

impl CurrentKeys {
    pub fn new(identity: NodeIdentity) -> Self {
        Self { identity: Mutex::new(identity), are_stored: Mutex::new(true), refusal: Mutex::default() }
    }

    pub fn identity(&self) -> NodeIdentity {
        lock(&self.identity).clone()
    }

    pub fn keyring(&self) -> Option<Keyring> {
        lock(&self.identity).keyring.clone()
    }

    /// The peer that has refused this node's key, or whose key this node has refused, for some time.
    pub fn refusing_peer(&self) -> Option<NodeId> {
        let (peer, since) = lock(&self.refusal).clone()?;
        (clock::time_since_boot().saturating_sub(since) >= REFUSAL_REPORT_DELAY).then_some(peer)
    }

    /// Whether the certificate is that of a member. Without a keyring the name decides, and a node that knows no
    /// members yet accepts every name. Otherwise it could never learn the members.
    pub fn is_member(&self, certificate: &NodeCertificate, state: &State) -> bool {
        match &lock(&self.identity).keyring {
            Some(keyring) => certificate.is_in(keyring),
            None => state.admitted.is_empty() || state.admitted.keys().any(|node| certificate.belongs_to(node)),
        }
    }

    /// Notes that the keys are still the same in a newer state. Returns false if they differ, or are not stored yet.
    fn is_up_to_date_with(&self, keyring: &Keyring) -> bool {
        let Ok(are_stored) = self.are_stored.try_lock() else { return false };
        match &mut lock(&self.identity).keyring {
            Some(current) if *are_stored && current.has_same_keys(keyring) => {
                current.version = current.version.max(keyring.version);
                true
            }
            Some(_) | None => false,
        }
    }
}

/// Follows the keyring of the log until the daemon ends.
pub(crate) async fn follow_log(daemon: Arc<Daemon>, data_dir: PathBuf) {
    let mut states = daemon.log().watch_state();
    loop {
        let state = states.borrow_and_update().clone();
        let result = follow_state(&daemon, &data_dir, state).await;
        let node = &daemon.node_config().name;
        let problem = result.as_ref().err().map(|error| format!("{node} cannot update its keys: {error}"));
        daemon.set_status_problem(STORAGE_PROBLEM_KEY, problem.map(Message::public));
        let should_retry = match result {
            Ok(Some(command)) => daemon.commit(vec![Command::Keys(command)]).await.is_err(),
            Ok(None) => false,
            Err(_) => true,
        };
        if should_retry {
            tokio::time::sleep(RETRY_PAUSE).await;
            states.mark_changed();
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Applies the keys of a state, and returns the command that this node must propose next.
async fn follow_state(
    daemon: &Arc<Daemon>,
    data_dir: &Path,
    state: Arc<State>,
) -> Result<Option<KeyCommand>, NetError> {
    let Some(keyring) = state.keyring() else { return Ok(None) };
    let has_task = state.keys.is_renewing() || state.key_task(&daemon.node_config().name).is_some();
    if daemon.keys.is_up_to_date_with(&keyring) && !has_task {
        return Ok(None);
    }
    let (daemon, data_dir) = (Arc::clone(daemon), data_dir.to_owned());
    let task = tokio::task::spawn_blocking(move || {
        apply_keyring(&daemon, &data_dir, &keyring)?;
        // A state that the log is replaying may belong to a renewal that is long over.
        if !daemon.keys.is_up_to_date_with(&keyring) {
            return Ok(None);
        }
        adopt_own_key(&daemon, &data_dir, &state)?;
        next_command(&daemon, &data_dir, &state)
    });
    task.await.unwrap_or(Ok(None))
}

/// Uses and stores a keyring, unless this node has a newer one.
fn apply_keyring(daemon: &Daemon, data_dir: &Path, keyring: &Keyring) -> Result<(), NetError> {
    let mut are_stored = lock(&daemon.keys.are_stored);
    let mut identity = daemon.keys.identity();
    let is_newer =
        identity.keyring.as_ref().is_none_or(|own| own.version < keyring.version && !own.has_same_keys(keyring));
    if is_newer {
        let have_members_changed = identity.keyring.as_ref().is_none_or(|own| own.members != keyring.members);
        identity.keyring = Some(keyring.clone());
        if have_members_changed {
            daemon.peers().set_keys(&identity)?;
        }
        daemon.parts.heartbeats.set_keys(&identity);
        *lock(&daemon.keys.identity) = identity.clone();
        *are_stored = false;
    }
    if !*are_stored {
        identity.store_keyring(data_dir)?;
        *are_stored = true;
    }
    Ok(())
}

/// Switches to this node's next key once every member accepts it.
fn adopt_own_key(daemon: &Daemon, data_dir: &Path, state: &State) -> Result<(), NetError> {
    let _change_guard = lock(&daemon.keys.are_stored);
    let mut identity = daemon.keys.identity();
    let key_in_use = state.keys.key_in_use(&identity.node);
    let Some(next_key) = NextNodeKey::load(data_dir)?.filter(|key| Some(&key.digest) == key_in_use) else {
        return Ok(());
    };
    // After an error the key may be replaced on the disk already, so the connections follow in any case.
    let result = identity.adopt_next_key(data_dir, next_key);
    daemon.parts.certificates.set_key(&identity)?;
    daemon.peers().set_keys(&identity)?;
    *lock(&daemon.keys.identity) = identity;
    load_address_certificate(daemon, data_dir);
    result
}

fn next_command(daemon: &Daemon, data_dir: &Path, state: &State) -> Result<Option<KeyCommand>, NetError> {
    let identity = daemon.keys.identity();
    let (node, boot, key) = (identity.node.clone(), daemon.parts.boot.clone(), identity.key_digest()?);
    if state.nodes.get(&node).is_none_or(|member| member.incarnation.boot != boot || member.has_boot_ended(&boot)) {
        return Ok(None);
    }
    let is_leader = state.leader.as_ref().is_some_and(|leader| leader.node == node);
    Ok(match state.key_task(&node) {
        Some(KeyTask::Pin) => Some(KeyCommand::Pin { node, boot, key }),
        Some(KeyTask::Offer) => {
            Some(KeyCommand::Offer { node, boot, key: identity.prepare_next_key(data_dir, clock::wall_ms())?.digest })
        }
        Some(KeyTask::Confirm) if state.keys.key_in_use(&node) == Some(&key) => {
            Some(KeyCommand::Confirm { node, seen_index: state.index })
        }
        None if is_leader && state.needs_new_heartbeat_key() => {
            Some(KeyCommand::RenewHeartbeatKey { key: new_heartbeat_key()? })
        }
        Some(KeyTask::Confirm) | None => None,
    })
}

/// Asks the other members for their keyrings whenever this node has no leader, until the daemon ends.
pub(crate) async fn catch_up_without_leader(daemon: Arc<Daemon>, data_dir: PathBuf) {
    let mut raft_status = daemon.log().watch_view();
    let mut awaited_members = daemon.log().watch_awaited_members();
    let mut reconciler_status = daemon.parts.reconciler_status.clone();
    // Raft remembers the leader from before a restart, so the first round does not depend on that.
    let mut needs_keyring = true;
    loop {
        if needs_keyring {
            fetch_keyrings(&daemon, &data_dir).await;
            tokio::time::sleep(RETRY_PAUSE).await;
        } else {
            *lock(&daemon.keys.refusal) = None;
            tokio::select! {
                changed = raft_status.changed() => if changed.is_err() { return },
                changed = awaited_members.changed() => if changed.is_err() { return },
                changed = reconciler_status.changed() => if changed.is_err() { return },
            }
        }
        needs_keyring = daemon.leadership().leader.is_none() && daemon.log().watch_halt().borrow().is_none();
    }
}

/// Applies the newest keyring of any peer, and notes a peer that disagrees about the keys.
async fn fetch_keyrings(daemon: &Arc<Daemon>, data_dir: &Path) {
    let peers: Vec<NodeId> = daemon.peers().addresses().into_keys().collect();
    let answers = join_all(peers.iter().map(|peer| fetch_keyring(daemon, data_dir, peer))).await;
    let mut refusal = lock(&daemon.keys.refusal);
    if answers.iter().any(Result::is_ok) {
        *refusal = None;
        return;
    }
    for (peer, answer) in peers.into_iter().zip(answers) {
        let is_refusal = match answer {
            Err(NetError::NotSent { has_unpinned_key, .. }) => has_unpinned_key,
            Err(NetError::Status { code, .. }) => code == StatusCode::FORBIDDEN,
            Ok(()) | Err(_) => false,
        };
        if is_refusal {
            refusal.get_or_insert((peer, clock::time_since_boot()));
        }
    }
}

async fn fetch_keyring(daemon: &Arc<Daemon>, data_dir: &Path, peer: &NodeId) -> Result<(), NetError> {
    let body = daemon.peers().get(peer, KEYRING_ROUTE, KEYRING_REQUEST_TIMEOUT).await?;
    let Ok(Some(keyring)) = serde_json::from_slice::<Option<Keyring>>(&body) else { return Ok(()) };
    let (daemon, data_dir) = (Arc::clone(daemon), data_dir.to_owned());
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || apply_keyring(&daemon, &data_dir, &keyring)).await {
        tracing::warn!(%error, %peer, "cannot use or store the keyring of a peer");
    }
    Ok(())
}

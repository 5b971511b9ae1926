//! Lets a node go on alone after the cluster has lost its quorum. `hafen recover` works offline and records the
//! operator's statement about which nodes are off. At the next start the daemon commits this statement to the log.
//!
//! Order: first the log and its snapshot are checked, and left unchanged if the daemon could not start with them. Then
//! the statement is written to disk. Then the log is changed in one transaction. When this node leads, the statement is
//! committed as evidence. After a power cut in between, either nothing was done, and a statement for a generation that
//! does not exist is ignored; or everything is there, and the daemon continues.
//!
//! Invariants: nothing is committed while a node that was stated to be off is still heard. Until the commit, no node is
//! admitted to the log again, and this node starts and promotes nothing.

use super::setup::{LocalNodeConfig, log_identity};
use crate::DaemonError;
use crate::run::transport::LeftBehindNotice;
use crate::shared::Daemon;
use hafen_log::{self as log, RaftNode};
use hafen_model::NodeId;
use hafen_net::{HeartbeatContacts, NodeIdentity};
use hafen_state::port::Log;
use hafen_state::{Command, Membership, State};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The file with the statement in the data directory. It stays there until the statement is committed.
const STATEMENT_FILE: &str = "recover.json";
/// Pause between two checks whether this node leads, and between two proposals.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to listen for the nodes that were stated to be off. A living machine sends many heartbeats in this time.
const REQUIRED_SILENCE: Duration = Duration::from_secs(2);
/// The key of the condition that this node was left behind, or that a statement is not true.
pub(crate) const RECOVERY_CONDITION: &str = "recover";

/// The operator's statement.
#[derive(Debug, Clone)]
pub struct RecoverOptions {
    pub data_dir: PathBuf,
    /// The nodes that are off.
    pub off_nodes: Vec<String>,
    pub by: String,
    pub reason: String,
}

/// The content of [`STATEMENT_FILE`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct RecoveryStatement {
    pub generation: u64,
    off: Vec<NodeId>,
    by: String,
    reason: String,
}

/// Stores the statement, and makes this node the only voter of a new generation. Returns that generation.
pub(crate) fn recover(options: &RecoverOptions) -> Result<u64, DaemonError> {
    let dir = &options.data_dir;
    let identity = NodeIdentity::load(dir)?;
    let config = LocalNodeConfig::load(dir)?;
    let off: Vec<NodeId> = options.off_nodes.iter().map(|name| NodeId::new(name.as_str())).collect();
    if off.contains(&config.name) {
        return Err(DaemonError::OwnNodeStatedOff { node: config.name });
    }
    let old_identity = log_identity(&identity, log::read_generation(dir)?.unwrap_or(config.generation));
    let generation = old_identity.generation.saturating_add(1);
    let statement = RecoveryStatement { generation, off, by: options.by.clone(), reason: options.reason.clone() };
    let node = RaftNode { name: config.name, addresses: config.addresses, port: config.port };
    let recovery = log::SingleNodeRecovery::prepare(dir, &old_identity, node)?;
    let text = serde_json::to_vec_pretty(&statement).expect("plain data always serialises");
    super::setup::write_durably(&dir.join(STATEMENT_FILE), &text)?;
    Ok(recovery.commit()?.generation)
}

/// The statement that is still to be committed for this generation of the log.
pub(crate) fn pending_statement(dir: &Path, generation: u64) -> Option<RecoveryStatement> {
    let path = dir.join(STATEMENT_FILE);
    let text = std::fs::read(&path).ok()?;
    match serde_json::from_slice::<RecoveryStatement>(&text) {
        Ok(statement) if statement.generation == generation => return Some(statement),
        Ok(statement) => tracing::warn!(
            generation = statement.generation,
            "a statement for a recovery that was not carried out is ignored"
        ),
        Err(error) => tracing::error!(path = %path.display(), %error, "the statement cannot be read"),
    }
    None
}

/// Proposes the statement until it is committed, and then removes its file.
pub(crate) async fn commit_statement(daemon: &Daemon, dir: &Path, statement: RecoveryStatement) {
    let log = daemon.log();
    tokio::time::sleep(REQUIRED_SILENCE).await;
    while log.state().generation < statement.generation {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !log.leadership().is_self {
            continue;
        }
        let state = log.state();
        // The claims of an earlier boot of this node must end first: others may have taken its services over.
        let this_node = &log.identity().node;
        if let Some(member) = state.nodes.get(this_node)
            && member.incarnation.boot != daemon.parts.boot
            && member.membership != Membership::Fenced
            && state.claims_on(this_node).next().is_some()
        {
            continue;
        }
        let contacts = daemon.parts.heartbeats.contacts();
        if let Some(name) = statement.off.iter().find(|name| is_heard(&state, &contacts, name)) {
            let text = format!(
                "{name} was stated to be off, and is heard: switch it off; until then this node takes over no services"
            );
            daemon.set_condition(RECOVERY_CONDITION, Some(text));
            continue;
        }
        daemon.set_condition(RECOVERY_CONDITION, None);
        let RecoveryStatement { generation, off, by, reason } = statement.clone();
        let node = log.identity().node.clone();
        let command = Command::Recover { node, generation, nodes_off: off, by, reason };
        if let Err(error) = log.propose(vec![command]).await {
            tracing::info!(%error, "the recovery could not be committed yet");
        }
    }
    if let Err(error) = std::fs::remove_file(dir.join(STATEMENT_FILE)) {
        tracing::warn!(%error, "the statement of the recovery stays behind");
    }
}

/// Whether the boot that the state has for a node has sent a heartbeat recently.
fn is_heard(state: &State, contacts: &HeartbeatContacts, name: &NodeId) -> bool {
    let Some(node) = state.nodes.get(name) else { return false };
    let contact = contacts.peers.get(name).and_then(|contact| contact.boot(&node.incarnation.boot));
    contact.is_some_and(|boot| contacts.as_of.saturating_sub(boot.last_heard) < REQUIRED_SILENCE)
}

/// Shows in `status` that peers say that this node was left behind. Only messages about this node's own generation
/// count. The log handles a newer generation, and a peer that reports an older one was itself left behind.
pub(crate) async fn report_left_behind(
    daemon: Arc<Daemon>,
    mut left_behind: watch::Receiver<Option<LeftBehindNotice>>,
) {
    while left_behind.changed().await.is_ok() {
        let notice = left_behind.borrow_and_update().clone();
        if let Some(notice) = notice
            && notice.generation == daemon.log().identity().generation
        {
            daemon.set_condition(RECOVERY_CONDITION, Some(notice.message));
        }
    }
}

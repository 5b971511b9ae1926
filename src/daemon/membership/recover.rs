//! Lets a node continue alone after the cluster has lost its quorum. `hafen recover` runs while the daemon is stopped.
//! It stores the operator's statement of which nodes are off, and increments the generation of the Raft log, a counter
//! of such recoveries. At its next start, the daemon commits the statement.
//!
//! The order of the steps matters. First the log and its snapshot are checked, and left unchanged if the daemon could
//! not start with them. Then the statement is written to disk. Then the log is changed in one transaction. When this
//! node leads, the statement is committed as evidence. A power cut between these steps is safe. If the log was not
//! changed yet, the statement names a generation that does not exist, and is ignored. Otherwise the daemon continues
//! the recovery.
//!
//! Invariants: the statement is not committed while heartbeats arrive from a node that it declares off. Until the
//! commit, no node is admitted to the log again, and this node starts and promotes nothing.

use super::retired::is_excluded_by_recovery;
use super::setup::{LocalNodeConfig, log_identity};
use crate::DaemonError;
use crate::run::transport::RecoveryExclusionNotice;
use crate::shared::Daemon;
use hafen_api::transport::backend::ClusterBackend;
use hafen_log::{self as log, RaftNode};
use hafen_model::NodeId;
use hafen_model::text::output::Message;
use hafen_net::{HeartbeatContacts, NodeIdentity};
use hafen_state::port::Log;
use hafen_state::{Command, Membership, State};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The file in the data directory that holds the arguments of `hafen recover`. It is removed once they are committed to
/// the log.
const RECOVERY_REQUEST_FILE: &str = "recover.json";
/// The pause between two attempts to commit the operator's `hafen recover` statement.
const RECOVERY_COMMIT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long no heartbeat may arrive from a node that the operator has declared off. A running machine sends many
/// heartbeats in this time.
const REQUIRED_HEARTBEAT_SILENCE: Duration = Duration::from_secs(2);
/// The key under which `hafen status` shows a problem with `hafen recover`: this node was excluded, or a node that was
/// declared off still runs.
pub(crate) const RECOVERY_PROBLEM_KEY: &str = "recover";
/// The key under which `hafen status` shows a peer's report that this node is no longer a member.
const EXCLUSION_NOTICE_PROBLEM_KEY: &str = "exclusion notice";
/// How often such a report is compared with what this node knows itself.
const EXCLUSION_NOTICE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `hafen recover`, with which an operator declares that the other nodes are off.
#[derive(Debug, Clone)]
pub struct RecoverOptions {
    pub data_dir: PathBuf,
    /// The nodes that are off.
    pub off_nodes: Vec<String>,
    /// The name of the operator.
    pub by: String,
    pub reason: String,
}

/// The operator's declaration in `hafen recover` that other nodes are off. It is stored in [`RECOVERY_REQUEST_FILE`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct RecoveryRequest {
    /// The generation of the log that this recovery starts. Each recovery increments the generation.
    pub generation: u64,
    /// The nodes that the operator has declared off.
    #[serde(rename = "off")]
    off_nodes: Vec<NodeId>,
    /// The name of the operator.
    #[serde(rename = "by")]
    operator: String,
    reason: String,
}

/// Stores the operator's statement, and makes this node the only voter of the log. Returns the log's new generation, a
/// counter of recoveries.
pub(crate) fn recover(options: &RecoverOptions) -> Result<u64, DaemonError> {
    let dir = &options.data_dir;
    let identity = NodeIdentity::load(dir)?;
    let config = LocalNodeConfig::load(dir)?;
    let off_nodes: Vec<NodeId> = options.off_nodes.iter().map(|name| NodeId::new(name.as_str())).collect();
    if off_nodes.contains(&config.name) {
        return Err(DaemonError::OwnNodeDeclaredOff { node: config.name });
    }
    let old_identity = log_identity(&identity, log::read_recovery_generation(dir)?.unwrap_or(config.generation));
    let generation = old_identity.generation.saturating_add(1);
    let recovery_request =
        RecoveryRequest { generation, off_nodes, operator: options.by.clone(), reason: options.reason.clone() };
    let node = RaftNode { name: config.name, addresses: config.addresses, port: config.port };
    let recovery = log::SingleNodeRecovery::prepare(dir, &old_identity, node)?;
    let text = serde_json::to_vec_pretty(&recovery_request).expect("plain data always serialises");
    super::setup::write_durably(&dir.join(RECOVERY_REQUEST_FILE), &text)?;
    Ok(recovery.commit()?.generation)
}

/// Reads the statement of a `hafen recover` that is not committed yet. A statement for another generation of the log is
/// ignored.
pub(crate) fn read_pending_recovery(dir: &Path, generation: u64) -> Option<RecoveryRequest> {
    let path = dir.join(RECOVERY_REQUEST_FILE);
    let text = std::fs::read(&path).ok()?;
    match serde_json::from_slice::<RecoveryRequest>(&text) {
        Ok(recovery_request) if recovery_request.generation == generation => return Some(recovery_request),
        Ok(recovery_request) => tracing::warn!(
            generation = recovery_request.generation,
            "ignoring the request file of a `hafen recover` that did not complete"
        ),
        Err(error) => tracing::error!(path = %path.display(), %error, "cannot read the recovery request"),
    }
    None
}

/// Proposes the operator's `hafen recover` statement until the log has committed it, and then removes its file.
pub(crate) async fn commit_recovery_request(daemon: &Daemon, dir: &Path, recovery_request: RecoveryRequest) {
    let log = daemon.log();
    tokio::time::sleep(REQUIRED_HEARTBEAT_SILENCE).await;
    while log.state().generation < recovery_request.generation {
        tokio::time::sleep(RECOVERY_COMMIT_RETRY_INTERVAL).await;
        if !log.leadership().is_self {
            continue;
        }
        let state = log.state();
        // Wait until the claims from this node's previous boot have ended, because other nodes may have taken over
        // those services.
        let this_node = &log.identity().node;
        if let Some(member) = state.nodes.get(this_node)
            && member.incarnation.boot != daemon.parts.boot
            && member.membership != Membership::Fenced
            && state.claims_on(this_node).next().is_some()
        {
            continue;
        }
        let contacts = daemon.parts.heartbeats.contacts();
        if let Some(name) = recovery_request.off_nodes.iter().find(|name| has_recent_heartbeat(&state, &contacts, name))
        {
            let text = format!(
                "{name} was declared off in `hafen recover`, but still sends heartbeats: power it off; \
                 until then this node takes over no services"
            );
            daemon.set_status_problem(RECOVERY_PROBLEM_KEY, Some(Message::public(text)));
            continue;
        }
        daemon.set_status_problem(RECOVERY_PROBLEM_KEY, None);
        let RecoveryRequest { generation, off_nodes, operator, reason } = recovery_request.clone();
        let node = log.identity().node.clone();
        let command = Command::Recover { node, generation, nodes_off: off_nodes, by: operator, reason };
        if let Err(error) = log.propose(vec![command]).await {
            tracing::info!(%error, "the recovery could not be committed yet");
        }
    }
    if let Err(error) = std::fs::remove_file(dir.join(RECOVERY_REQUEST_FILE)) {
        tracing::warn!(%error, "failed to delete the recovery request file");
    }
}

/// Whether a heartbeat from the node's last known boot has arrived within [`REQUIRED_HEARTBEAT_SILENCE`].
fn has_recent_heartbeat(state: &State, contacts: &HeartbeatContacts, name: &NodeId) -> bool {
    let Some(node) = state.nodes.get(name) else { return false };
    let contact = contacts.peers.get(name).and_then(|contact| contact.boot(&node.incarnation.boot));
    contact.is_some_and(|boot| contacts.as_of.saturating_sub(boot.last_heard) < REQUIRED_HEARTBEAT_SILENCE)
}

/// Shows in `hafen status` when a peer reports that a `hafen recover` has excluded this node. Each report has a
/// generation, a counter of recoveries. It is shown only if that equals the generation of this node's log. If it is
/// newer, the log halts and reports the exclusion itself. If it is older, the peer is the excluded node.
///
/// The peer may have an outdated list of members. So its report is hidden while this node has a leader, and is dropped
/// when this node applies another log entry.
pub(crate) async fn report_exclusion_by_recovery(
    daemon: Arc<Daemon>,
    notices: watch::Sender<Option<RecoveryExclusionNotice>>,
) {
    let mut new_notices = notices.subscribe();
    loop {
        let Ok(Some(notice)) = new_notices.wait_for(Option::is_some).await.map(|notice| notice.clone()) else { return };
        let index_at_notice = daemon.log().state().index;
        while notice.generation == daemon.log().identity().generation
            && daemon.log().state().index == index_at_notice
            && !is_excluded_by_recovery(&daemon)
        {
            let message = daemon.leadership().leader.is_none().then(|| notice.message.clone());
            daemon.set_status_problem(EXCLUSION_NOTICE_PROBLEM_KEY, message.map(Message::public));
            tokio::time::sleep(EXCLUSION_NOTICE_CHECK_INTERVAL).await;
        }
        daemon.set_status_problem(EXCLUSION_NOTICE_PROBLEM_KEY, None);
        notices.send_replace(None);
    }
}

//! Proposes commands as log entries. A proposal goes to the local Raft if this node leads, and otherwise to the leader.
//! The call returns after this node has applied the entry.
//!
//! `NoLeader` is returned only if the entry certainly never reached a log: it was not sent, or the leader refused it
//! before writing it. Any later failure returns `Unknown`.

use super::network::{RpcKind, Transport, TransportError};
use super::raft::{LogView, RaftLog, saturating_ms};
use super::types::{LogProposal, SerdeBytes};
use hafen_model::{LogIndex, NodeId};
use hafen_state::port::{Applied, Leadership, Log, ProposeError};
use hafen_state::storage::snapshot::{self as codec, MAX_ENTRY_BYTES};
use hafen_state::{Command, Entry, State};
use openraft::error::{ClientWriteError, RaftError};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, timeout_at};

/// How long to wait for a new leader before the same leader is tried again.
const PROPOSAL_RETRY_PAUSE: Duration = Duration::from_millis(30);
/// After this many election timeouts without an answer from a quorum, a leader proposes nothing: the proposal would
/// only time out.
const MAX_ELECTION_TIMEOUTS_WITHOUT_QUORUM: u32 = 3;

/// A proposal on its way to the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ForwardedProposal {
    entry: SerdeBytes,
    /// How long the sender will wait, in ms.
    timeout_ms: u64,
}

/// The leader's answer to a proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LeaderReply {
    Applied(Applied),
    /// The receiver does not lead, and has not written the entry.
    NotLeader,
    Unknown(String),
}

impl<T: Transport> Log for RaftLog<T> {
    async fn propose(&self, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        let entry = encode_commands(commands)?;
        let deadline = Instant::now() + self.inner.config.propose_timeout;
        let mut view_receiver = self.inner.view.subscribe();
        loop {
            if self.inner.halt.get().is_some() || Instant::now() >= deadline {
                return Err(ProposeError::NoLeader);
            }
            let view = view_receiver.borrow_and_update().clone();
            let reply = if self.can_propose(&view) {
                self.write_as_leader(None, entry.clone(), deadline).await
            } else {
                match view.leadership.leader {
                    Some(leader) if leader != self.inner.identity.node => self.forward(&leader, &entry, deadline).await,
                    Some(_) | None => LeaderReply::NotLeader,
                }
            };
            match reply {
                LeaderReply::Applied(applied) => return self.wait_until_applied(applied, deadline).await,
                LeaderReply::Unknown(reason) => return Err(ProposeError::Unknown(reason)),
                // Wait briefly for a new leader. The result is ignored: if Raft has ended, the halt check at the top of
                // the loop returns.
                LeaderReply::NotLeader => {
                    drop(timeout_at(deadline.min(Instant::now() + PROPOSAL_RETRY_PAUSE), view_receiver.changed()).await)
                }
            }
        }
    }

    async fn propose_as_leader(&self, term: u64, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        let entry = encode_commands(commands)?;
        let deadline = Instant::now() + self.inner.config.propose_timeout;
        let view = self.inner.view.borrow().clone();
        if !self.can_propose(&view) || view.leadership.term != term || self.inner.halt.get().is_some() {
            return Err(ProposeError::NoLeader);
        }
        // If the term ends before the entry is appended, `state_machine` refuses each command.
        match self.write_as_leader(Some(term), entry, deadline).await {
            LeaderReply::Applied(applied) => self.wait_until_applied(applied, deadline).await,
            LeaderReply::NotLeader => Err(ProposeError::NoLeader),
            LeaderReply::Unknown(reason) => Err(ProposeError::Unknown(reason)),
        }
    }

    fn state(&self) -> Arc<State> {
        self.inner.publisher.state.borrow().clone()
    }

    fn leadership(&self) -> Leadership {
        self.inner.view.borrow().leadership.clone()
    }
}

impl<T: Transport> RaftLog<T> {
    /// Proposes an entry that another node forwarded. Never forwards it again.
    pub(super) async fn handle_forwarded_proposal(&self, request: ForwardedProposal) -> LeaderReply {
        if request.entry.0.len() > MAX_ENTRY_BYTES || !self.can_propose(&self.inner.view.borrow().clone()) {
            return LeaderReply::NotLeader;
        }
        // Once it is committed, an entry that cannot be decoded would halt every node.
        if let Err(error) = codec::decode_entry(&request.entry.0) {
            tracing::warn!(%error, "refused a forwarded proposal");
            return LeaderReply::NotLeader;
        }
        let timeout = Duration::from_millis(request.timeout_ms).min(self.inner.config.propose_timeout);
        self.write_as_leader(None, request.entry.0.to_vec(), Instant::now() + timeout).await
    }

    /// Whether this node can append proposals itself: it leads, and a quorum has acknowledged it recently. A single
    /// voter needs no acknowledgement.
    fn can_propose(&self, view: &LogView) -> bool {
        let leadership = &view.leadership;
        let stale_after = self.inner.config.election_max * MAX_ELECTION_TIMEOUTS_WITHOUT_QUORUM
            + self.inner.store.latencies().election_timeout_extension();
        leadership.is_self && (leadership.voters.len() == 1 || view.quorum_ack_age.is_none_or(|age| age <= stale_after))
    }

    async fn write_as_leader(&self, only_term: Option<u64>, entry: Vec<u8>, deadline: Instant) -> LeaderReply {
        let Ok(raft) = self.inner.raft() else { return LeaderReply::NotLeader };
        let (proposal, was_appended) = LogProposal::new(only_term, entry);
        let result = timeout_at(deadline, raft.client_write(proposal)).await;
        match result {
            Ok(Ok(response)) => {
                LeaderReply::Applied(Applied { index: LogIndex(response.log_id.index), answers: response.data })
            }
            // `ForwardToLeader` is a clear refusal only if the entry never entered the local log. Otherwise it means
            // that the local entry was overwritten, and the outcome is unknown.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))))
                if !was_appended.load(Ordering::SeqCst) =>
            {
                LeaderReply::NotLeader
            }
            Ok(Err(error)) => LeaderReply::Unknown(error.to_string()),
            Err(_) => LeaderReply::Unknown("timed out waiting for a majority of the voters".to_owned()),
        }
    }

    async fn forward(&self, leader: &NodeId, entry: &[u8], deadline: Instant) -> LeaderReply {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let request =
            ForwardedProposal { entry: SerdeBytes(entry.to_vec().into()), timeout_ms: saturating_ms(timeout) };
        let Ok(body) = self.inner.request_codec.frame(&self.inner.participation_gate.floors.all(), &request) else {
            return LeaderReply::NotLeader;
        };
        let result = tokio::select! {
            result = self.inner.transport.send(leader, RpcKind::Forward, body, timeout) => result,
            () = self.wait_for_other_leader(leader) => {
                Err(TransportError::Unknown("it did not answer and is no longer the leader".into()))
            }
        };
        match result {
            Ok(answer) => postcard::from_bytes(&answer).unwrap_or_else(|error| {
                LeaderReply::Unknown(format!("the answer of {leader} cannot be read: {error}"))
            }),
            Err(TransportError::NotSent(_) | TransportError::UnknownKey | TransportError::PeerIsSoleVoter) => {
                LeaderReply::NotLeader
            }
            Err(TransportError::Unknown(reason)) => LeaderReply::Unknown(format!("{leader}: {reason}")),
            Err(error @ (TransportError::LeftBehind { .. } | TransportError::Replaced)) => {
                self.inner.participation_gate.halt_if_excluded(&error).await;
                LeaderReply::NotLeader
            }
        }
    }

    /// Waits until a node other than `leader` leads. This ends the wait for a forwarded proposal early, because an old
    /// leader that is cut off from the network never answers.
    async fn wait_for_other_leader(&self, leader: &NodeId) {
        let mut view_receiver = self.inner.view.subscribe();
        let other_leader =
            view_receiver.wait_for(|view| view.leadership.leader.as_ref().is_some_and(|current| current != leader));
        if other_leader.await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until this node has applied the committed entry.
    async fn wait_until_applied(&self, applied: Applied, deadline: Instant) -> Result<Applied, ProposeError> {
        let mut state_receiver = self.watch_state();
        let wait_result = timeout_at(deadline, state_receiver.wait_for(|state| state.index >= applied.index)).await;
        match wait_result {
            Ok(Ok(_)) => Ok(applied),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown(format!(
                "it was committed as entry {}, but this node has not applied it in time",
                applied.index
            ))),
        }
    }
}

/// The bytes of an entry with these commands and the current time.
pub(super) fn encode_entry_now(commands: Vec<Command>) -> Vec<u8> {
    let unix_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    codec::encode_entry(&Entry { at_ms: saturating_ms(unix_time), commands })
}

fn encode_commands(commands: Vec<Command>) -> Result<Vec<u8>, ProposeError> {
    let bytes = encode_entry_now(commands);
    check_entry(&bytes)?;
    Ok(bytes)
}

/// A committed entry cannot be taken back, and a node that cannot read it stops for good.
fn check_entry(bytes: &[u8]) -> Result<(), ProposeError> {
    if bytes.len() > MAX_ENTRY_BYTES {
        return Err(ProposeError::TooLarge { limit: MAX_ENTRY_BYTES });
    }
    match codec::decode_entry(bytes) {
        Ok(_) => Ok(()),
        Err(error) => Err(ProposeError::Unreadable(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_cannot_be_read_back_is_not_proposed() {
        let mut bytes = encode_entry_now(vec![Command::DiskWin { number: 1 }]);
        assert_eq!(check_entry(&bytes), Ok(()));
        bytes.pop();
        assert!(matches!(check_entry(&bytes), Err(ProposeError::Unreadable(_))));
    }
}

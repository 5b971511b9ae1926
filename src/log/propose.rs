//! Proposals: passed to the local Raft if this node leads, else to the leader. The call returns after this node has
//! applied the entry.
//!
//! `NoLeader` is returned only if the entry certainly never reached a log: it was not sent, or the leader refused it
//! before writing it. Any later failure returns `Unknown`.

use super::network::{RpcKind, Transport, TransportError};
use super::raft::{LogView, RaftLog};
use super::types::{Body, Proposal};
use hafen_model::{LogIndex, NodeId};
use hafen_state::port::{Applied, Leadership, Log, ProposeError};
use hafen_state::storage::snapshot as codec;
use hafen_state::{Command, Entry, State};
use openraft::error::{ClientWriteError, RaftError};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, timeout_at};

/// The maximum size of one encoded entry. A chunk of a spec has 64 KiB, so several more commands fit into the same
/// entry.
const MAX_ENTRY_BYTES: usize = 256 << 10;
/// How long to wait for a new leader before the same leader is tried again.
const RETRY: Duration = Duration::from_millis(30);
/// After this many election timeouts without an answer from a quorum, a leader proposes nothing: the proposal would
/// only time out.
const STALE_ELECTIONS: u32 = 3;

/// A proposal on its way to the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Forward {
    entry: Body,
    /// How long the sender will wait, in ms.
    patience_ms: u64,
}

/// The leader's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Led {
    Applied(Applied),
    /// The receiver does not lead, and has not written the entry.
    NotLeader,
    Unknown(String),
}

impl<T: Transport> Log for RaftLog<T> {
    async fn propose(&self, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        let entry = encode(commands)?;
        let deadline = Instant::now() + self.inner.config.propose_timeout;
        let mut standing = self.inner.standing.subscribe();
        loop {
            if self.inner.halt.get().is_some() || Instant::now() >= deadline {
                return Err(ProposeError::NoLeader);
            }
            let now = standing.borrow_and_update().clone();
            let led = if self.leads(&now) {
                self.write(None, entry.clone(), deadline).await
            } else {
                match now.leadership.leader {
                    Some(leader) if leader != self.inner.identity.node => self.forward(&leader, &entry, deadline).await,
                    Some(_) | None => Led::NotLeader,
                }
            };
            match led {
                Led::Applied(applied) => return self.applied_here(applied, deadline).await,
                Led::Unknown(why) => return Err(ProposeError::Unknown(why)),
                // An error means that Raft has ended. The check of the halt above handles that.
                Led::NotLeader => drop(timeout_at(deadline.min(Instant::now() + RETRY), standing.changed()).await),
            }
        }
    }

    async fn propose_as_leader(&self, term: u64, commands: Vec<Command>) -> Result<Applied, ProposeError> {
        let entry = encode(commands)?;
        let deadline = Instant::now() + self.inner.config.propose_timeout;
        let now = self.inner.standing.borrow().clone();
        if !self.leads(&now) || now.leadership.term != term || self.inner.halt.get().is_some() {
            return Err(ProposeError::NoLeader);
        }
        // If the term ends before the entry is appended, `machine` refuses each command.
        match self.write(Some(term), entry, deadline).await {
            Led::Applied(applied) => self.applied_here(applied, deadline).await,
            Led::NotLeader => Err(ProposeError::NoLeader),
            Led::Unknown(why) => Err(ProposeError::Unknown(why)),
        }
    }

    fn state(&self) -> Arc<State> {
        self.inner.published.state.borrow().clone()
    }

    fn leadership(&self) -> Leadership {
        self.inner.standing.borrow().leadership.clone()
    }
}

impl<T: Transport> RaftLog<T> {
    /// Proposes an entry that another node forwarded. Never forwards it again.
    pub(super) async fn lead(&self, request: Forward) -> Led {
        if request.entry.0.len() > MAX_ENTRY_BYTES || !self.leads(&self.inner.standing.borrow().clone()) {
            return Led::NotLeader;
        }
        // Once it is committed, an entry that cannot be decoded would halt every node.
        if let Err(error) = codec::decode_entry(&request.entry.0) {
            tracing::warn!(%error, "a forwarded proposal is refused");
            return Led::NotLeader;
        }
        let patience = Duration::from_millis(request.patience_ms).min(self.inner.config.propose_timeout);
        self.write(None, request.entry.0.to_vec(), Instant::now() + patience).await
    }

    /// Whether this node can propose: it leads, is admitted (`standing_of`), and a quorum followed it recently. A
    /// single voter needs no other node.
    fn leads(&self, standing: &LogView) -> bool {
        let leadership = &standing.leadership;
        let stale_after = self.inner.config.election_max * STALE_ELECTIONS;
        leadership.is_self
            && (leadership.voters.len() == 1 || standing.quorum_ack_age.is_none_or(|age| age <= stale_after))
    }

    async fn write(&self, only_term: Option<u64>, entry: Vec<u8>, deadline: Instant) -> Led {
        let (proposal, appended) = Proposal::new(only_term, entry);
        let written = timeout_at(deadline, self.inner.raft.client_write(proposal)).await;
        match written {
            Ok(Ok(done)) => Led::Applied(Applied { index: LogIndex(done.log_id.index), answers: done.data }),
            // The entry was refused before it was written. After it was written, the same error only means that this
            // node's copy was overwritten, so the outcome is unknown.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) if !appended.load(Ordering::SeqCst) => {
                Led::NotLeader
            }
            Ok(Err(error)) => Led::Unknown(error.to_string()),
            Err(_) => Led::Unknown("no quorum confirmed it in time".to_owned()),
        }
    }

    async fn forward(&self, leader: &NodeId, entry: &[u8], deadline: Instant) -> Led {
        let patience = deadline.saturating_duration_since(Instant::now());
        let patience_ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
        let request = Forward { entry: Body(entry.to_vec().into()), patience_ms };
        let Ok(body) = self.inner.framing.frame(&self.inner.admission.known.all(), &request) else {
            return Led::NotLeader;
        };
        let sent = tokio::select! {
            sent = self.inner.transport.send(leader, RpcKind::Forward, body, patience) => sent,
            () = self.replaced(leader) => Err(TransportError::Unknown("it has not answered and leads no longer".into())),
        };
        match sent {
            Ok(answer) => postcard::from_bytes(&answer)
                .unwrap_or_else(|error| Led::Unknown(format!("the answer of {leader} cannot be read: {error}"))),
            Err(TransportError::NotSent(_)) => Led::NotLeader,
            Err(TransportError::Unknown(why)) => Led::Unknown(format!("{leader}: {why}")),
            Err(TransportError::LeftBehind { generation }) => {
                self.inner.admission.heed(generation).await;
                Led::NotLeader
            }
            Err(TransportError::Replaced) => {
                self.inner.admission.give_way().await;
                Led::NotLeader
            }
        }
    }

    /// Waits until another node leads. A leader that is cut off from the network cannot report that it was replaced.
    async fn replaced(&self, leader: &NodeId) {
        let mut standing = self.inner.standing.subscribe();
        let other = |now: &LogView| now.leadership.leader.as_ref().is_some_and(|now| now != leader);
        if standing.wait_for(other).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until this node has applied the committed entry.
    async fn applied_here(&self, applied: Applied, deadline: Instant) -> Result<Applied, ProposeError> {
        let mut states = self.states();
        let waited = timeout_at(deadline, states.wait_for(|state| state.index >= applied.index)).await;
        match waited {
            Ok(Ok(_)) => Ok(applied),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown(format!(
                "it was committed as entry {}, but this node has not applied it in time",
                applied.index
            ))),
        }
    }
}

fn encode(commands: Vec<Command>) -> Result<Vec<u8>, ProposeError> {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let at_ms = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
    let bytes = codec::encode_entry(&Entry { at_ms, commands });
    if bytes.len() > MAX_ENTRY_BYTES { Err(ProposeError::TooLarge { limit: MAX_ENTRY_BYTES }) } else { Ok(bytes) }
}

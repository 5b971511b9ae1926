//! The interface to consensus: an ordered log with snapshots and a leader.
//!
//! `log` implements it with embedded openraft. Another implementation would only have to provide the [`Log`] trait of
//! this file.

use super::{Command, Event, Refusal, State};
use hafen_model::{LogIndex, NodeId};
use std::future::Future;
use std::sync::Arc;

/// The result of a proposal: the index of its log entry, and whether each command was accepted or refused.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Applied {
    pub index: LogIndex,
    pub answers: Vec<Result<(), Refusal>>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum ProposeError {
    /// Nothing was proposed: no leader is known, or it could not be reached.
    #[error("no leader could be reached")]
    NoLeader,
    /// The entry may have been committed or not.
    #[error("it is unknown whether the change was applied: {0}")]
    Unknown(String),
    #[error("the log entry is larger than {limit} bytes")]
    TooLarge { limit: usize },
    /// Nothing was proposed, because every node would stop at this entry.
    #[error("the log entry cannot be read back, which is a bug in hafen: {0}")]
    Unreadable(String),
}

/// What the log publishes after every applied entry.
#[derive(Debug, Clone)]
pub struct Committed {
    pub state: Arc<State>,
    pub events: Arc<Vec<Event>>,
}

/// Which node leads, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub term: u64,
    pub is_self: bool,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    pub last_log_index: u64,
    pub applied_index: u64,
}

/// The log, as the daemon uses it.
pub trait Log: Send + Sync + 'static {
    /// Proposes commands as one log entry. If another node leads, the entry is forwarded to it. Returns when this node
    /// has applied the entry.
    fn propose(&self, commands: Vec<Command>) -> impl Future<Output = Result<Applied, ProposeError>> + Send;
    /// Like `propose`, but fails unless this node is the leader in `term`. Used for commands that depend on the
    /// leader's own timers or plans.
    fn propose_as_leader(
        &self,
        term: u64,
        commands: Vec<Command>,
    ) -> impl Future<Output = Result<Applied, ProposeError>> + Send;
    fn state(&self) -> Arc<State>;
    fn leadership(&self) -> Leadership;
}

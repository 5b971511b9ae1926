//! A voter that starts asks the other members what it acknowledged before, and takes part only after that.
//!
//! At every start the node asks all other members for its floor (`known`). The answers also show whether the cluster
//! continued without it (`recover`). Until the round ends, the node answers no vote and no append request, sends none,
//! does not stand for election, and accepts no proposal, even if openraft believes that this node leads. The round ends
//! when all members have answered, or when a majority (this node included) has answered and the time for the others is
//! over (`returning`): a machine that is off may stay off. Asking needs no leader and no log, so a whole cluster can
//! start at once.
//!
//! A voter whose disk is below its floor stops, and so does a node that learns of a newer generation, at the start or
//! later. Both record the reason on disk. After that their log is only read, to find out what this node ran.
//!
//! A floor from before this machine's join is that of a previous machine of the same name. A member that missed the
//! replacement still knows it. Such a floor stops nothing, but this node refuses that member until it has caught up.

use super::elections::Elections;
use super::error::{HandleError, LogError};
use super::known::{Floor, Floors, Known, Position};
use super::network::{Framing, RpcKind, Transport, TransportError};
use super::raft::{Identity, Raft};
use super::returning::{Awaited, LATELY, Next, Round};
use super::store::Store;
use super::types::{LogId, raft_id};
use hafen_model::{LogIndex, NodeId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Timeout of one question. Longer than the other node's listener needs for a slow start.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a member that has not answered is asked again.
const ASK_PAUSE: Duration = Duration::from_millis(100);

/// Whether this node may vote and acknowledge. Clones share it.
#[derive(Clone)]
pub(super) struct Admission {
    pub(super) id: u64,
    joined_at: LogIndex,
    pub(super) known: Known,
    pub(super) store: Store,
    /// The snapshot at the start. The log may lack the entries that this snapshot contains.
    pub(super) snapshot: Option<LogId>,
    pub(super) elections: Elections,
    generation: u64,
    /// The members that this node waits for at the start.
    pub(super) awaited: watch::Sender<Awaited>,
    quorum: Arc<Mutex<Quorum>>,
}

/// When this node last had contact with a quorum, since its daemon started.
#[derive(Default)]
struct Quorum {
    at: Option<Instant>,
    committed: Option<LogId>,
}

impl Admission {
    pub(super) fn new(
        identity: &Identity,
        joined_at: LogIndex,
        store: Store,
        snapshot: Option<LogId>,
        elections: Elections,
    ) -> Self {
        let (known, generation) = (store.known(), identity.generation);
        let (awaited, quorum) = (watch::Sender::default(), Arc::default());
        Self { id: raft_id(&identity.node), joined_at, known, store, snapshot, elections, generation, awaited, quorum }
    }

    /// Merges the floors that a request carries. Called before the request itself is handled.
    pub(super) async fn hear(&self, floors: &Floors) -> Result<(), HandleError> {
        if floors.get(&self.id).is_some_and(|floor| floor.predates(self.joined_at) && floor.is_above(&self.position()))
        {
            return Err(HandleError::Joining);
        }
        self.known.merge(floors);
        self.compare("another voter").await.map_err(|error| HandleError::Stopped(error.to_string()))?;
        match self.store.halted() {
            Some(reason) => Err(HandleError::Stopped(reason.to_string())),
            None if self.elections.is_admitted() => Ok(()),
            None => Err(HandleError::NotAdmitted),
        }
    }

    /// Fails if this disk lacks something that this node is known to have stored.
    async fn compare(&self, who: &str) -> Result<(), LogError> {
        let Some(floor) = self.known.of(self.id) else { return Ok(()) };
        let own = self.position();
        if !floor.is_above(&own) || floor.predates(self.joined_at) {
            return Ok(());
        }
        let error = LogError::Reverted {
            path: self.store.path().to_path_buf(),
            what: format!("{who} knows that it had {floor}, and it has {own}"),
        };
        self.store.condemn(error.clone()).await;
        Err(error)
    }

    fn position(&self) -> Position {
        let own = self.store.position();
        Position { last: own.last.max(self.snapshot), ..own }
    }

    /// Whether the log on this disk reaches the entry that admitted this machine.
    pub(super) fn has_own_join(&self) -> bool {
        self.position().last.map_or(0, |last| last.index) >= self.joined_at.0
    }

    /// Whether this node may send, vote and acknowledge.
    pub(super) fn takes_part(&self) -> bool {
        self.elections.is_admitted() && self.store.halted().is_none()
    }

    /// Another node reported this generation. If it is newer than ours, the cluster continues without this node, so it
    /// stops for good.
    pub(super) async fn heed(&self, generation: u64) {
        if generation > self.generation && self.store.halted().is_none() {
            self.store.condemn(LogError::LeftBehind { path: self.store.path().to_path_buf(), generation }).await;
        }
    }

    /// Another machine has joined under the name of this node, so the cluster continues without this one. The generation
    /// stays the same: a newer one would stop every member that hears of it.
    pub(super) async fn give_way(&self) {
        if self.store.halted().is_none() {
            let (path, generation) = (self.store.path().to_path_buf(), self.generation);
            self.store.condemn(LogError::LeftBehind { path, generation }).await;
        }
    }

    /// On the leader: a quorum followed this node `age` ago.
    pub(super) fn saw_quorum(&self, age: Duration) {
        let mut quorum = self.quorum();
        quorum.at = quorum.at.max(Instant::now().checked_sub(age));
    }

    /// On a follower: the leader reports this commit index. Only an index that grows proves a quorum: a leader that has
    /// lost its quorum still sends heartbeats.
    pub(super) fn saw_commit(&self, committed: Option<LogId>) {
        let mut quorum = self.quorum();
        if quorum.committed.is_some() && committed > quorum.committed {
            quorum.at = Some(Instant::now());
        }
        quorum.committed = quorum.committed.max(committed);
    }

    fn quorum(&self) -> MutexGuard<'_, Quorum> {
        // No update panics halfway, so the value is consistent even after a panic elsewhere.
        self.quorum.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The floor that this node knows for another voter, and whether this node had contact with a quorum recently.
    pub(super) fn tell(&self, id: u64) -> (Option<Floor>, bool) {
        let last = self.quorum().at;
        (self.known.of(id), last.is_some_and(|at| at.elapsed() < LATELY))
    }

    /// Asks the other members, and then lets this node take part.
    pub(super) async fn ask<T: Transport>(self, raft: Raft, transport: T, framing: Framing, returning: Duration) {
        // This log can only be read.
        if self.store.halted().is_some() {
            return;
        }
        let Ok((voters, others)) = self.others(&raft).await else { return };
        let (answers, mut answered) = mpsc::unbounded_channel();
        for peer in &others {
            tokio::spawn(ask_one(transport.clone(), framing, peer.clone(), self.clone(), answers.clone()));
        }
        drop(answers);
        let mut round = Round::new(voters, others, returning, Instant::now());
        while let Next::Wait(until) = round.next(Instant::now()) {
            self.awaited.send_replace(round.awaited());
            let answer = match until {
                Some(until) => tokio::time::timeout_at(until, answered.recv()).await,
                None => Ok(answered.recv().await),
            };
            let (peer, floor, lives) = match answer {
                Ok(Some(answer)) => answer,
                // Every task ended without an answer: the cluster continued without this node, or the log is closing.
                Ok(None) => return,
                Err(_) => continue,
            };
            round.heard(&peer, lives, Instant::now());
            if let Some(floor) = floor {
                self.known.raise(self.id, &floor);
            }
            if let Err(error) = self.compare(peer.as_str()).await {
                tracing::error!(%error, "this node does not take part");
                return;
            }
        }
        if self.store.halted().is_some() {
            return;
        }
        match round.awaited() {
            Awaited::Silent(silent, _) => tracing::warn!(?silent, "takes part although some members have not answered"),
            Awaited::Majority(_) | Awaited::Nobody => {
                tracing::info!("no member that answered misses anything on this disk")
            }
        }
        self.awaited.send_replace(Awaited::Nobody);
        self.elections.admit(&raft);
    }

    /// The other voters, and all other members. A member without a vote is asked too, because an operator may have
    /// continued the cluster on it alone.
    async fn others(&self, raft: &Raft) -> Result<(BTreeSet<NodeId>, BTreeSet<NodeId>), ()> {
        let own = self.id;
        let members = raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            let name = |id: u64| Some(membership.get_node(&id)?.name.clone());
            let voters = membership.voter_ids().filter(|id| *id != own).filter_map(name).collect();
            (voters, membership.nodes().filter(|(id, _)| **id != own).map(|(_, node)| node.name.clone()).collect())
        });
        members.await.map_err(drop)
    }
}

type Answer = (NodeId, Option<Floor>, bool);

async fn ask_one<T: Transport>(
    transport: T,
    framing: Framing,
    peer: NodeId,
    admission: Admission,
    answers: mpsc::UnboundedSender<Answer>,
) {
    let Ok(body) = framing.frame(&Floors::new(), &admission.id) else { return };
    while !answers.is_closed() && admission.store.halted().is_none() {
        match transport.send(&peer, RpcKind::Known, body.clone(), ASK_TIMEOUT).await {
            Ok(answer) => {
                if let Some((floor, lives)) = read(&answer) {
                    let _ = answers.send((peer, floor, lives));
                    return;
                }
            }
            Err(TransportError::LeftBehind { generation }) => admission.heed(generation).await,
            Err(TransportError::Replaced) => admission.give_way().await,
            Err(TransportError::NotSent(_) | TransportError::Unknown(_)) => {}
        }
        tokio::time::sleep(ASK_PAUSE).await;
    }
}

/// Nodes of the previous release answer without the quorum flag. They also do not wait at their start, so they count as
/// nodes with a quorum.
fn read(answer: &[u8]) -> Option<(Option<Floor>, bool)> {
    let whole = postcard::from_bytes(answer);
    whole.or_else(|_| postcard::from_bytes(answer).map(|floor| (floor, true))).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_the_last_release_read_the_answer_and_are_read() {
        let floor = Some(Floor::default());
        for (floor, lives) in [(floor, true), (floor, false), (None, false)] {
            let answer = postcard::to_stdvec(&(floor, lives)).expect("encodes");
            assert_eq!(read(&answer), Some((floor, lives)));
            assert_eq!(postcard::from_bytes(&answer), Ok(floor), "as the last release reads it");
            let answer = postcard::to_stdvec(&floor).expect("encodes");
            assert_eq!(read(&answer), Some((floor, true)), "as the last release says it");
        }
    }
}

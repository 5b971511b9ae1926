//! The daemon as its parts share it: the log, the repository, the published results of the core, and what this node
//! remembers. Every module that serves a request or follows the log gets it.

use crate::membership::setup::NodeFacts;
use crate::run::event_loop::Insight;
use crate::run::transport::PeerTransport;
use crate::serve::cache::{Blamed, Signatures};
use crate::serve::outputs::Outputs;
use hafen_agent::Runner;
use hafen_agent::shim::Dampening;
use hafen_api::transport::backend::Kept;
pub(super) use hafen_api::transport::backend::lock;
use hafen_api::{ApiError, Webhooks, operate};
use hafen_log::RaftLog;
use hafen_model::text::error;
use hafen_model::{BootId, LogIndex};
use hafen_net::{self as net, Heartbeats, Identity, PeerAddr, Peers};
use hafen_reconcile as reconcile;
use hafen_source::{Repo, SourceError};
use hafen_state::port::{Applied, Log};
use hafen_state::{Command, Event};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// How many events are kept in memory. This covers days of a quiet cluster, and all events of a bad night.
pub(super) const MAX_EVENTS: usize = 10_000;

pub(super) struct Parts {
    pub facts: NodeFacts,
    pub boot: BootId,
    pub identity: Identity,
    pub log: RaftLog<PeerTransport>,
    pub peers: Peers,
    pub heartbeats: Arc<Heartbeats>,
    pub runner: Runner,
    pub repo: Repo,
    pub outputs: Outputs,
    pub insight: watch::Receiver<Insight>,
    pub events: mpsc::UnboundedSender<reconcile::Event>,
    pub end: CancellationToken,
}

/// The daemon, as everything except the core sees it.
pub(super) struct Daemon {
    pub(super) parts: Parts,
    pub(super) history: Mutex<VecDeque<Event>>,
    pub(super) newest: watch::Sender<LogIndex>,
    pub(super) conditions: Mutex<BTreeMap<&'static str, String>>,
    pushing: tokio::sync::Mutex<()>,
    hint: OnceLock<mpsc::Sender<()>>,
    blamed: tokio::sync::Mutex<Blamed>,
    pub(super) signatures: Mutex<Signatures>,
    pub(super) webhooks: Webhooks,
    pub(super) kept: Kept,
    pub(super) consoles: crate::serve::consoles::Consoles,
    pub(super) dampening: Arc<Mutex<Dampening>>,
    /// Whether an operator asked this node to leave the cluster permanently.
    pub(super) gone_for_good: AtomicBool,
}

impl Daemon {
    pub fn new(parts: Parts) -> Self {
        Self {
            parts,
            history: Mutex::default(),
            newest: watch::Sender::new(LogIndex(0)),
            conditions: Mutex::default(),
            pushing: tokio::sync::Mutex::default(),
            hint: OnceLock::new(),
            blamed: tokio::sync::Mutex::default(),
            signatures: Mutex::default(),
            webhooks: Webhooks::default(),
            kept: Kept::default(),
            consoles: Default::default(),
            dampening: Arc::default(),
            gone_for_good: AtomicBool::new(false),
        }
    }
    pub fn log(&self) -> &RaftLog<PeerTransport> {
        &self.parts.log
    }
    pub fn repo(&self) -> &Repo {
        &self.parts.repo
    }
    pub fn peers(&self) -> &Peers {
        &self.parts.peers
    }
    pub fn runner(&self) -> &Runner {
        &self.parts.runner
    }
    pub fn facts(&self) -> &NodeFacts {
        &self.parts.facts
    }
    /// Where this node listened when its daemon started.
    pub fn own_address(&self) -> PeerAddr {
        PeerAddr::new(self.facts().addresses.clone(), self.facts().port)
    }
    pub fn end(&self) -> &CancellationToken {
        &self.parts.end
    }
    /// Allows one push at a time on this node. The log decides between pushes on two nodes.
    pub fn pushing(&self) -> &tokio::sync::Mutex<()> {
        &self.pushing
    }
    /// The cached commits for `why`. The holder of this lock is the one question that is being answered.
    pub fn blamed(&self) -> &tokio::sync::Mutex<Blamed> {
        &self.blamed
    }
    /// The signatures that this node has checked. Hold this lock only briefly.
    pub fn signatures(&self) -> MutexGuard<'_, Signatures> {
        lock(&self.signatures)
    }
    /// The newest action graph of this node.
    pub fn graph(&self) -> Arc<hafen_plan::Graph> {
        self.parts.insight.borrow().graph.clone()
    }
    pub fn leaves_for_good(&self) -> bool {
        self.gone_for_good.load(Ordering::SeqCst)
    }
    pub fn is_isolated(&self) -> bool {
        self.parts.insight.borrow().isolated
    }
    pub fn set_fetch_hint(&self, hint: mpsc::Sender<()>) {
        let _ = self.hint.set(hint);
    }
    /// Makes this node fetch `source.url`, or tell the leader to do so. Hints that arrive while one is pending are
    /// dropped.
    pub fn hint_to_fetch(&self) {
        if let Some(hint) = self.hint.get() {
            let _ = hint.try_send(());
        }
    }
    /// Sets or clears a condition that keeps the cluster from being healthy.
    pub fn set_condition(&self, key: &'static str, text: Option<String>) {
        let mut conditions = lock(&self.conditions);
        match text {
            Some(text) => {
                if conditions.get(key) != Some(&text) {
                    tracing::warn!("{text}");
                }
                conditions.insert(key, text);
            }
            None => {
                conditions.remove(key);
            }
        }
    }
    /// Reads the metadata of fence agents before it is needed, because an agent in Python takes half a second for this.
    pub async fn prefetch_metadata(&self) {
        let state = self.log().state();
        let Some(spec) = state.spec() else { return };
        let names: BTreeSet<String> = spec.devices.values().map(|device| device.agent.clone()).collect();
        self.runner().catalogue().read(&names).await;
    }

    /// The present agreed time. Tokens and overrides end by this time, and not by the clock of one node.
    pub fn agreed_ms(&self) -> u64 {
        let state = self.log().state();
        let (seen_ms, at) = self.parts.insight.borrow().agreed;
        let since = if seen_ms == state.now_ms { net::clock::boot_time().saturating_sub(at) } else { Duration::ZERO };
        operate::agreed_now(operate::later(state.now_ms, since), net::clock::wall_ms())
    }

    pub async fn commit(&self, commands: Vec<Command>) -> Result<Applied, ApiError> {
        let applied = self.log().propose(commands).await?;
        match applied.answers.iter().find_map(|answer| answer.as_ref().err()) {
            Some(refusal) => Err(refusal.clone().into()),
            None => Ok(applied),
        }
    }
}

/// Runs work with git on a thread of its own. The error is a text for people.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SourceError> + Send + 'static,
) -> Result<T, String> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| error::in_words(&error)),
        Err(error) => Err(error.to_string()),
    }
}

/// Collects events for `hafen events`.
pub(super) async fn keep_events(daemon: Arc<Daemon>) {
    let mut committed = daemon.log().committed();
    loop {
        let batch = tokio::select! {
            () = daemon.end().cancelled() => return,
            batch = committed.recv() => batch,
        };
        match batch {
            Ok(batch) => {
                for event in batch.events.iter() {
                    tracing::info!(index = event.index.0, kind = ?event.kind, "{}", event.text);
                }
                let mut history = lock(&daemon.history);
                // After a start, the log applies entries again whose events are remembered.
                let known = history.back().map(|event| event.index);
                history.extend(batch.events.iter().filter(|event| Some(event.index) > known).cloned());
                let surplus = history.len().saturating_sub(MAX_EVENTS);
                history.drain(..surplus);
                drop(history);
                daemon.newest.send_replace(batch.state.index);
            }
            Err(tokio::sync::broadcast::error::RecvError::Lagged(lost)) => {
                tracing::warn!(lost, "events were lost: this node was too slow to take them");
            }
            Err(tokio::sync::broadcast::error::RecvError::Closed) => return,
        }
    }
}

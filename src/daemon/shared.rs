//! The state that all tasks of the daemon share: the log, the repository, the status that the reconciler publishes, and
//! caches.

use crate::deploy::worker::WorkerQueues;
use crate::membership::keys::CurrentKeys;
use crate::membership::setup::LocalNodeConfig;
use crate::run::event_loop::ReconcilerStatus;
use crate::run::port_probes::PortProbes;
use crate::run::transport::PeerTransport;
use crate::runtimes::RequestRuntime;
use crate::serve::cache::{BlameCache, SignatureCache};
use crate::serve::outputs::AgentOutputs;
use crate::serve::upgrade::RunningProgram;
use crate::tasks::Tasks;
use hafen_agent::AgentRunner;
use hafen_agent::shim::Dampening;
use hafen_api::report::redaction::redacted_event;
use hafen_api::transport::cache::ApiCache;
use hafen_api::transport::events::EventStore;
pub(super) use hafen_api::transport::lock;
use hafen_api::{ApiError, LocalFacts, Webhooks, operate};
use hafen_log::RaftLog;
use hafen_model::BootId;
use hafen_model::text::output::Message;

use hafen_net::{self as net, HeartbeatService, NodeIdentity, PeerAddr, PeerClients};
use hafen_reconcile as reconcile;
use hafen_source::Repo;
use hafen_state::Command;
use hafen_state::port::{Applied, Log};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The components that `run` starts before it creates the [`Daemon`].
pub(super) struct DaemonParts {
    pub node_config: LocalNodeConfig,
    pub boot: BootId,
    pub program: RunningProgram,
    /// The identity at the start of the daemon. `Daemon::keys` has its current key and keyring.
    pub identity: NodeIdentity,
    pub certificates: Arc<net::ServerCertificates>,
    pub log: RaftLog<PeerTransport>,
    pub peers: PeerClients,
    pub heartbeats: Arc<HeartbeatService>,
    pub runner: AgentRunner,
    pub primary_files: Arc<crate::databases::PrimaryFiles>,
    pub repo: Repo,
    pub agent_outputs: AgentOutputs,
    pub reconciler_status: watch::Receiver<ReconcilerStatus>,
    pub events: mpsc::UnboundedSender<reconcile::NodeEvent>,
    pub tasks: Tasks,
    pub viewer_runtime: RequestRuntime,
    pub operator_runtime: RequestRuntime,
}

/// The state that the daemon's request handlers and background tasks share.
pub(super) struct Daemon {
    pub(super) parts: DaemonParts,
    pub(super) keys: CurrentKeys,
    pub(super) worker_queues: WorkerQueues,
    pub(super) event_store: EventStore,
    /// The same events without the output of agents.
    pub(super) viewer_event_store: EventStore,
    collected_facts: Mutex<LocalFacts>,
    pub(super) port_probes: Mutex<PortProbes>,
    push_lock: tokio::sync::Mutex<()>,
    /// Wakes the task that fetches `source.url`.
    fetch_request_sender: OnceLock<mpsc::Sender<()>>,
    blame_cache: tokio::sync::Mutex<BlameCache>,
    pub(super) signatures: Mutex<SignatureCache>,
    pub(super) webhooks: Webhooks,
    pub(super) api_cache: ApiCache,
    pub(super) consoles: crate::serve::consoles::OpenConsoles,
    /// The writes of node attributes that agents have asked to delay, as with Pacemaker's dampening.
    pub(super) dampening: Arc<Mutex<Dampening>>,
    /// Whether an operator asked this node to leave the cluster permanently.
    pub(super) is_leaving_permanently: AtomicBool,
}

impl Daemon {
    pub fn new(parts: DaemonParts) -> Self {
        Self {
            keys: CurrentKeys::new(parts.identity.clone()),
            parts,
            worker_queues: WorkerQueues::default(),
            event_store: EventStore::default(),
            viewer_event_store: EventStore::default(),
            collected_facts: Mutex::default(),
            port_probes: Mutex::default(),
            push_lock: tokio::sync::Mutex::default(),
            fetch_request_sender: OnceLock::new(),
            blame_cache: tokio::sync::Mutex::default(),
            signatures: Mutex::default(),
            webhooks: Webhooks::default(),
            api_cache: ApiCache::default(),
            consoles: Default::default(),
            dampening: Arc::default(),
            is_leaving_permanently: AtomicBool::new(false),
        }
    }
    pub fn log(&self) -> &RaftLog<PeerTransport> {
        &self.parts.log
    }
    pub fn repo(&self) -> &Repo {
        &self.parts.repo
    }
    pub fn peers(&self) -> &PeerClients {
        &self.parts.peers
    }
    pub fn runner(&self) -> &AgentRunner {
        &self.parts.runner
    }
    pub fn node_config(&self) -> &LocalNodeConfig {
        &self.parts.node_config
    }
    /// The addresses and the port on which this node listened when its daemon started.
    pub fn own_address(&self) -> PeerAddr {
        PeerAddr::new(self.node_config().addresses.clone(), self.node_config().port)
    }
    pub fn shutdown_token(&self) -> &CancellationToken {
        &self.parts.tasks.shutdown
    }
    /// Allows one push at a time on this node. If two nodes receive pushes at the same time, the Raft log accepts the
    /// first and refuses the second.
    pub fn push_lock(&self) -> &tokio::sync::Mutex<()> {
        &self.push_lock
    }
    /// The cached `git blame` results for `hafen why`. Its lock also ensures that only one such request runs at a time.
    pub fn blame_cache(&self) -> &tokio::sync::Mutex<BlameCache> {
        &self.blame_cache
    }
    /// The signatures that this node has checked. Hold this lock only briefly.
    pub fn signatures(&self) -> MutexGuard<'_, SignatureCache> {
        lock(&self.signatures)
    }
    /// The newest action graph of this node.
    pub fn graph(&self) -> Arc<hafen_plan::Graph> {
        self.parts.reconciler_status.borrow().action_graph.clone()
    }
    pub fn is_leaving_permanently(&self) -> bool {
        self.is_leaving_permanently.load(Ordering::SeqCst)
    }
    pub fn is_isolated(&self) -> bool {
        self.parts.reconciler_status.borrow().is_isolated
    }
    pub fn set_fetch_request_sender(&self, sender: mpsc::Sender<()>) {
        let _ = self.fetch_request_sender.set(sender);
    }
    /// Makes this node fetch `source.url`, or asks the leader to fetch it. Does nothing if such a request is already
    /// pending.
    pub fn request_fetch(&self) {
        if let Some(sender) = self.fetch_request_sender.get() {
            let _ = sender.try_send(());
        }
    }
    /// The facts that background tasks collect for the status. Hold this lock only briefly.
    pub fn collected_facts(&self) -> MutexGuard<'_, LocalFacts> {
        lock(&self.collected_facts)
    }
    /// Sets the message about a problem that `hafen status` shows under `key`, or clears it if `message` is `None`.
    /// While any message is set, the cluster is not shown as healthy.
    pub fn set_status_problem(&self, key: &'static str, message: Option<Message>) {
        let status_problems = &mut self.collected_facts().daemon_problems;
        match message {
            Some(message) => {
                if status_problems.get(key) != Some(&message) {
                    tracing::warn!("{}", message.expose());
                }
                status_problems.insert(key, message);
            }
            None => {
                status_problems.remove(key);
            }
        }
    }
    /// Loads the metadata of the fence agents in advance, because a fence agent in Python takes half a second to print
    /// its metadata.
    pub async fn prefetch_fence_agent_metadata(&self) {
        let state = self.log().state();
        let Some(spec) = state.spec() else { return };
        let names: BTreeSet<String> = spec.devices.values().map(|device| device.agent.clone()).collect();
        self.runner().catalogue().read(&names).await;
    }

    /// The current cluster-wide time in ms, as agreed through the log. Tokens and overrides expire by this time, not by
    /// the clock of a single node.
    pub fn log_clock_ms(&self) -> u64 {
        let state = self.log().state();
        let (sampled_log_clock_ms, sampled_at) = self.parts.reconciler_status.borrow().log_clock_sample;
        let elapsed = if sampled_log_clock_ms == state.now_ms {
            net::clock::time_since_boot().saturating_sub(sampled_at)
        } else {
            Duration::ZERO
        };
        operate::estimate_log_clock_ms(operate::advance_log_clock(state.now_ms, elapsed), net::clock::wall_ms())
    }

    /// Commits commands as one entry. Fails if the state machine refuses any of them.
    pub async fn commit(&self, commands: Vec<Command>) -> Result<Applied, ApiError> {
        let applied_entry = self.log().propose(commands).await?;
        match applied_entry.answers.iter().find_map(|result| result.as_ref().err()) {
            Some(refusal) => Err(refusal.clone().into()),
            None => Ok(applied_entry),
        }
    }
}

/// Adds the events of each committed log entry to the event store, which `hafen events` reads, until the daemon ends.
pub(super) async fn collect_events(daemon: Arc<Daemon>) {
    let mut committed_entries = daemon.log().subscribe_committed();
    loop {
        match committed_entries.recv().await {
            Ok(batch) => {
                for event in batch.events.iter() {
                    let text = hafen_api::report::events::EventLine::from(event).verbose_text();
                    tracing::info!(index = event.index.0, kind = ?event.kind, "{text}");
                }
                let redacted_events: Vec<_> = batch.events.iter().map(redacted_event).collect();
                daemon.viewer_event_store.append(&redacted_events, batch.state.index);
                daemon.event_store.append(&batch.events, batch.state.index);
            }
            Err(tokio::sync::broadcast::error::RecvError::Lagged(lost_count)) => {
                tracing::warn!(lost = lost_count, "events were lost: this node was too slow to process them");
            }
            Err(tokio::sync::broadcast::error::RecvError::Closed) => return,
        }
    }
}

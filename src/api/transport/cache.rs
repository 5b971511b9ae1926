//! Caches responses that need the planner.
//!
//! One request at a time computes each response, on a blocking thread, and all callers share the result.

use super::lock;
use super::routes::current_status_view;
use crate::operate;
use crate::report::metrics::{self, MetricsInput, survival::SurvivalCache};
use crate::report::overview::commit_steps::{self, UndoableCommits};
use crate::report::overview::{self, fence_test_steps, losses::FailureSimulationCache};
use crate::report::text::resource_of;
use crate::types::{LossesView, OperateRequest, OverviewView, StatusView};
use crate::{ApiError, Backend};
use hafen_state::port::ProposeError;
use hafen_state::{Sessions, State};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

/// The maximum number of problems whose start time is looked up in the history. Each lookup may read the whole history.
const MAX_PROBLEM_START_LOOKUPS: usize = 12;
/// How long a scrape waits for the simulation of losses. Prometheus gives up after 10 s by default.
const SURVIVAL_TIMEOUT: Duration = Duration::from_secs(3);

/// What a node keeps in memory for its API.
#[derive(Default)]
pub struct ApiCache {
    /// Incremented whenever the status may have changed.
    change_counter: watch::Sender<u64>,
    /// Notified after each new cached status and each new subscriber.
    was_used: Arc<Notify>,
    /// The web console sessions that this node could not store in the Raft log.
    pub(super) local_sessions: Arc<Mutex<Sessions>>,
    undoable_commits: Mutex<Option<UndoableCommits>>,
    failure_simulations: tokio::sync::Mutex<FailureSimulationCache>,
    survival: Arc<tokio::sync::Mutex<SurvivalCache>>,
    status: tokio::sync::Mutex<Option<Arc<CachedStatus>>>,
}

impl ApiCache {
    /// A cache for another view of the same node. It shares the sessions and the invalidations, but no responses.
    pub fn sibling(&self) -> Self {
        Self {
            change_counter: self.change_counter.clone(),
            was_used: Arc::clone(&self.was_used),
            local_sessions: Arc::clone(&self.local_sessions),
            ..Self::default()
        }
    }

    /// Marks the cached status as stale, and wakes the open pages and streams.
    pub fn invalidate(&self) {
        self.change_counter.send_modify(|count| *count += 1);
    }

    /// Stores what the daemon has read from git about the newest commits.
    pub fn set_undoable_commits(&self, commits: Option<UndoableCommits>) {
        *lock(&self.undoable_commits) = commits;
        self.invalidate();
    }

    /// A receiver that reports a change at once, and then after every invalidation.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        let mut receiver = self.change_counter.subscribe();
        receiver.mark_changed();
        self.was_used.notify_one();
        receiver
    }

    /// Marks the cached status as stale, and waits until there is a new one or a new subscriber. Without subscribers,
    /// no further invalidation is needed until then.
    pub async fn invalidate_and_wait_for_use(&self) {
        self.invalidate();
        self.was_used.notified().await;
    }

    /// Whether any page of the web console or any status stream is open.
    pub fn has_subscribers(&self) -> bool {
        self.change_counter.receiver_count() > 0
    }

    fn change_count(&self) -> u64 {
        *self.change_counter.borrow()
    }
}

/// The status and the overview, with the state from which they were computed.
pub struct CachedStatus {
    /// The value of the change counter before the computation began.
    change_count: u64,
    pub state: Arc<State>,
    pub status: StatusView,
    pub overview: OverviewView,
    /// None if there are none, or if this node has not read them yet.
    pub undoable_commits: Option<UndoableCommits>,
}

/// The current status. It is computed only if something has changed since the last call.
pub async fn present(backend: &Arc<dyn Backend>) -> Result<Arc<CachedStatus>, ApiError> {
    let change_count = backend.cache().change_count();
    let index = backend.state().index;
    let mut cached_status = backend.cache().status.lock().await;
    if let Some(entry) = cached_status.as_ref()
        && entry.change_count >= change_count
        && entry.state.index >= index
    {
        return Ok(Arc::clone(entry));
    }
    let entry = Arc::new(run_blocking(backend, compute_status).await?);
    *cached_status = Some(Arc::clone(&entry));
    backend.cache().was_used.notify_one();
    Ok(entry)
}

fn compute_status(backend: &dyn Backend) -> CachedStatus {
    let change_count = backend.cache().change_count();
    let state = backend.state();
    let status = current_status_view(backend);
    let prepare_commands =
        |request: &OperateRequest| Some(operate::prepare(&state, request, "operator").ok()?.commands);
    let mut overview = overview::overview(&state, &status, &prepare_commands);
    if overview.steps.is_empty() {
        overview.steps = fence_test_steps::steps(&state, &status, &prepare_commands, &|node, level| {
            operate::fencing::is_testable_after_drain(&state, node, level)
        });
    }
    let undoable_commits =
        lock(&backend.cache().undoable_commits).clone().filter(|commits| Some(&commits.tip) == state.git_tip());
    commit_steps::complete(&mut overview.steps, &state, &status, undoable_commits.as_ref());
    // The state records only the latest failed retry of an instance. Take the real start of the outage from the
    // history.
    for problem in overview.problems.iter_mut().take(MAX_PROBLEM_START_LOOKUPS) {
        if let Some(instance) = &problem.instance
            && let Some(down_since_ms) = backend.events().history().down_since_ms(resource_of(instance))
        {
            problem.since_ms = Some(down_since_ms);
        }
    }
    CachedStatus { change_count, state, status, overview, undoable_commits }
}

/// Simulates the loss of each node, rack, link and fencing device until `time_budget` is used up. The component
/// `required_component` is always simulated.
pub async fn losses(
    backend: &Arc<dyn Backend>,
    required_component: Option<String>,
    time_budget: Duration,
) -> Result<LossesView, ApiError> {
    // Without a quorum the state is outdated and still shows lost nodes as online, so a simulation would mislead.
    if backend.leadership().leader.is_none() {
        return Err(ProposeError::NoLeader.into());
    }
    let deadline = Instant::now() + time_budget;
    run_blocking(backend, move |backend| {
        let mut simulation_cache = backend.cache().failure_simulations.blocking_lock();
        simulation_cache
            .simulate_component_failures(&backend.state(), required_component.as_deref(), || Instant::now() < deadline)
    })
    .await
}

/// The text of `/metrics`. A slow simulation of losses continues in the background, and a later scrape gets its result.
pub(super) async fn metrics(backend: &Arc<dyn Backend>) -> Result<String, ApiError> {
    // The cached status is not used, because its clock stands still while nothing changes.
    let input = Arc::new(
        run_blocking(backend, |backend| MetricsInput::new(backend.state(), current_status_view(backend))).await?,
    );
    let simulation = async {
        let mut cache = Arc::clone(&backend.cache().survival).lock_owned().await;
        let input = Arc::clone(&input);
        run_blocking(backend, move |_| cache.survivable_losses(&input)).await
    };
    let survivable_losses = tokio::time::timeout(SURVIVAL_TIMEOUT, simulation).await.unwrap_or(Ok(None))?;
    run_blocking(backend, move |_| metrics::render(&input, survivable_losses)).await
}

async fn run_blocking<T: Send + 'static>(
    backend: &Arc<dyn Backend>,
    work: impl FnOnce(&dyn Backend) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let backend = Arc::clone(backend);
    // Work that still waits for a thread is dropped when its client has gone.
    AbortOnDropHandle::new(tokio::task::spawn_blocking(move || work(&*backend))).await.map_err(ApiError::internal)
}

// The names that earlier releases used.
#[doc(hidden)]
pub use CachedStatus as Present;

//! The answers that cost plans. One request at a time works on each, away from the threads of the event loop, and all
//! callers share the result.

use super::backend::lock;
use super::routes::status_of;
use crate::report::overview;
use crate::report::text::resource_of;
use crate::types::{LossesView, OverviewView, StatusView};
use crate::{ApiError, Backend};
use hafen_state::State;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How many problems are looked up in the past. Each may read all of it.
const MAX_DATED_PROBLEMS: usize = 12;

pub struct CachedStatus {
    /// The count of changes before it was made.
    change_count: u64,
    pub state: Arc<State>,
    pub status: StatusView,
    pub overview: OverviewView,
}

pub async fn present<B: Backend>(backend: &Arc<B>) -> Result<Arc<CachedStatus>, ApiError> {
    let (change_count, index) = (*backend.cache().change_counter.borrow(), backend.state().index);
    let mut cached = backend.cache().status.lock().await;
    if let Some(entry) =
        cached.as_ref().filter(|entry| entry.change_count >= change_count && entry.state.index >= index)
    {
        return Ok(Arc::clone(entry));
    }
    let computed = run_blocking(backend, |backend| {
        let change_count = *backend.cache().change_counter.borrow();
        let (state, status) = (backend.state(), status_of(backend));
        let mut overview = overview::overview(&state, &status);
        // The state knows only the last failure, and each retry is a new one.
        for problem in overview.problems.iter_mut().take(MAX_DATED_PROBLEMS) {
            let down_since_ms = problem
                .instance
                .as_ref()
                .and_then(|name| lock(&backend.cache().history).down_since_ms(resource_of(name)));
            problem.since_ms = down_since_ms.or(problem.since_ms);
        }
        CachedStatus { change_count, overview, state, status }
    });
    Ok(Arc::clone(cached.insert(Arc::new(computed.await?))))
}

/// Begins no further loss after `time`, except `wanted`.
pub async fn losses<B: Backend>(
    backend: &Arc<B>,
    required_part: Option<String>,
    time_budget: Duration,
) -> Result<LossesView, ApiError> {
    // Without a quorum, the state says that lost nodes are online.
    backend.leadership().leader.ok_or(hafen_state::port::ProposeError::NoLeader)?;
    let deadline = Instant::now() + time_budget;
    run_blocking(backend, move |backend| {
        backend
            .cache()
            .losses
            .blocking_lock()
            .view(&backend.state(), required_part.as_deref(), || Instant::now() < deadline)
    })
    .await
}

async fn run_blocking<B: Backend, T: Send + 'static>(
    backend: &Arc<B>,
    work: impl FnOnce(&B) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let backend = Arc::clone(backend);
    tokio::task::spawn_blocking(move || work(&backend)).await.map_err(ApiError::internal)
}

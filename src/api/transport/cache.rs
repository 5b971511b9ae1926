//! The answers that cost plans. One request at a time works on each, away from the threads of the event loop, and all
//! callers share the result.

use super::backend::lock;
use super::routes::status_of;
use crate::report::overview;
use crate::report::sentences::resource_of;
use crate::types::{LossesView, OverviewView, StatusView};
use crate::{ApiError, Backend};
use hafen_state::State;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How many problems are looked up in the past. Each may read all of it.
const DATED: usize = 12;

pub struct Present {
    /// The count of changes before it was made.
    change: u64,
    pub state: Arc<State>,
    pub status: StatusView,
    pub overview: OverviewView,
}

pub async fn present<B: Backend>(backend: &Arc<B>) -> Result<Arc<Present>, ApiError> {
    let (change, index) = (*backend.kept().changes.borrow(), backend.state().index);
    let mut kept = backend.kept().present.lock().await;
    if let Some(known) = kept.as_ref().filter(|known| known.change >= change && known.state.index >= index) {
        return Ok(Arc::clone(known));
    }
    let made = aside(backend, |backend| {
        let change = *backend.kept().changes.borrow();
        let (state, status) = (backend.state(), status_of(backend));
        let mut overview = overview::overview(&state, &status);
        // The state knows only the last failure, and each retry is a new one.
        for problem in overview.problems.iter_mut().take(DATED) {
            let away =
                problem.instance.as_ref().and_then(|name| lock(&backend.kept().past).away_since_ms(resource_of(name)));
            problem.since_ms = away.or(problem.since_ms);
        }
        Present { change, overview, state, status }
    });
    Ok(Arc::clone(kept.insert(Arc::new(made.await?))))
}

/// Begins no further loss after `time`, except `wanted`.
pub async fn losses<B: Backend>(
    backend: &Arc<B>,
    wanted: Option<String>,
    time: Duration,
) -> Result<LossesView, ApiError> {
    // Without a quorum, the state says that lost nodes are online.
    backend.leadership().leader.ok_or(hafen_state::port::ProposeError::NoLeader)?;
    let until = Instant::now() + time;
    aside(backend, move |backend| {
        backend.kept().losses.blocking_lock().view(&backend.state(), wanted.as_deref(), || Instant::now() < until)
    })
    .await
}

async fn aside<B: Backend, T: Send + 'static>(
    backend: &Arc<B>,
    work: impl FnOnce(&B) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let backend = Arc::clone(backend);
    tokio::task::spawn_blocking(move || work(&backend)).await.map_err(ApiError::internal)
}

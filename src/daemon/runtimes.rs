//! Runs the handlers of requests on threads of their own.
//!
//! Invariant: the daemon's main runtime, which has the event loop and the log, only passes the bytes of a user's
//! request on. Viewers and operators each have a runtime, so a push does not wait behind viewers either.

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use hafen_api::{ApiError, ErrorCode, endpoints};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::task::AbortOnDropHandle;

/// The threads of each runtime that compute a status, a page or an explanation, or that run git.
const MAX_BLOCKING_THREADS: usize = 8;
/// Only the manifests of a large repository are longer.
const LARGE_BODY_BYTES: u64 = 1024 * 1024;
/// How many requests with a large body are answered at a time. Each may hold as much as all manifests together.
const MAX_LARGE_REQUESTS: usize = 4;
/// How long a further one waits before it is refused.
const LARGE_REQUEST_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct RequestRuntime {
    /// None only while this is dropped.
    runtime: Option<Runtime>,
    handle: Handle,
    large_requests: Arc<Semaphore>,
}

impl RequestRuntime {
    pub fn start(name: &str, thread_count: usize) -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder.thread_name(name).worker_threads(thread_count).max_blocking_threads(MAX_BLOCKING_THREADS).enable_all();
        let runtime = builder.build()?;
        let large_requests = Arc::new(Semaphore::new(MAX_LARGE_REQUESTS));
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime), large_requests })
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Lets these routes run on this runtime.
    pub fn run_routes(&self, routes: Router) -> Router {
        let handle = self.handle.clone();
        let large_requests = Arc::clone(&self.large_requests);
        routes.layer(middleware::from_fn(move |request: Request, next: Next| {
            answer_on(handle.clone(), Arc::clone(&large_requests), request, next)
        }))
    }
}

impl Drop for RequestRuntime {
    /// The usual drop waits for the threads, which an asynchronous task may not do.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn answer_on(runtime: Handle, large_requests: Arc<Semaphore>, request: Request, next: Next) -> Response {
    // Agents and DRBD make these calls in the middle of a failover, which must not wait for an operator's request.
    if request.uri().path() == endpoints::SHIM.path() {
        return next.run(request).await;
    }
    let _slot = match slot_if_large(large_requests, request.body().size_hint().upper()).await {
        Ok(slot) => slot,
        Err(error) => return error.into_response(),
    };
    // This future is dropped when the client has gone, and the handler with it.
    let response = match AbortOnDropHandle::new(runtime.spawn(next.run(request))).await {
        Ok(response) => response,
        Err(error) => return ApiError::internal(error).into_response(),
    };
    if response.body().size_hint().exact().is_some() {
        return response;
    }
    response.map(|body| stream_from(&runtime, body))
}

/// `body_bytes` is None if the client has not announced the length.
async fn slot_if_large(
    slots: Arc<Semaphore>,
    body_bytes: Option<u64>,
) -> Result<Option<OwnedSemaphorePermit>, ApiError> {
    if body_bytes.is_some_and(|bytes| bytes <= LARGE_BODY_BYTES) {
        return Ok(None);
    }
    match tokio::time::timeout(LARGE_REQUEST_QUEUE_TIMEOUT, slots.acquire_owned()).await {
        Ok(Ok(slot)) => Ok(Some(slot)),
        Ok(Err(_)) | Err(_) => Err(ApiError::new(ErrorCode::TimedOut, "this node is busy with other large requests")
            .hint("try again in a minute, or ask another node")),
    }
}

/// A stream computes its parts where it is polled, so that must happen on the runtime too.
fn stream_from(runtime: &Handle, body: Body) -> Body {
    let (sender, mut receiver) = mpsc::channel::<Result<Bytes, axum::Error>>(1);
    runtime.spawn(async move {
        let mut parts = std::pin::pin!(body.into_data_stream().take_until(sender.closed()));
        while let Some(part) = parts.next().await {
            if sender.send(part).await.is_err() {
                return;
            }
        }
    });
    Body::from_stream(futures_util::stream::poll_fn(move |context| receiver.poll_recv(context)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;
    use tower::ServiceExt;

    fn thread_name() -> String {
        std::thread::current().name().unwrap_or_default().to_owned()
    }

    async fn get_text(routes: &Router, path: &str) -> String {
        let response = routes.clone().oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap();
        String::from_utf8(axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn handlers_and_streams_leave_the_main_runtime_but_calls_of_agents_stay() {
        let runtime = RequestRuntime::start("viewers", 1).unwrap();
        let stream = || Body::from_stream(futures_util::stream::once(async { Ok::<_, io::Error>(thread_name()) }));
        let routes = Router::new()
            .route("/page", get(async || thread_name()))
            .route("/stream", get(async move || stream()))
            .route(endpoints::SHIM.path(), get(async || thread_name()));
        let routes = runtime.run_routes(routes);
        assert_eq!(get_text(&routes, "/page").await, "viewers");
        assert_eq!(get_text(&routes, "/stream").await, "viewers");
        assert_eq!(get_text(&routes, endpoints::SHIM.path()).await, thread_name());
    }

    #[tokio::test]
    async fn a_handler_ends_when_its_client_has_gone() {
        let runtime = RequestRuntime::start("viewers", 1).unwrap();
        let (events, mut handler_events) = mpsc::unbounded_channel();
        let handler = move || async move {
            let (is_running, has_ended) = tokio::sync::oneshot::channel::<()>();
            events.send(has_ended).unwrap();
            std::future::pending::<()>().await;
            drop(is_running);
        };
        let routes = runtime.run_routes(Router::new().route("/", get(handler)));
        let has_ended = tokio::select! {
            text = get_text(&routes, "/") => panic!("{text}"),
            has_ended = handler_events.recv() => has_ended.unwrap(),
        };
        assert!(has_ended.await.is_err());
    }
}

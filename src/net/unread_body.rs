//! Reads and discards what a route has left of a request's body, so that the client gets the answer.
//!
//! A route refuses many requests before it reads their body. The server would then reset the HTTP/2 stream, or close
//! the HTTP/1 connection, and a client that is still sending would report that instead of the refusal.

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use hyper::body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// How long a client may go on sending a body that nobody reads.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The answer does not wait for the rest of the body.
pub fn drain_body_on_drop(request: Request) -> Request {
    request.map(|body| Body::new(DrainOnDrop { body, has_ended: false }))
}

struct DrainOnDrop {
    body: Body,
    has_ended: bool,
}

impl HttpBody for DrainOnDrop {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
        self.has_ended = !matches!(frame, Some(Ok(_)));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if self.has_ended || self.body.is_end_stream() {
            return;
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let body = std::mem::take(&mut self.body);
            runtime.spawn(async move { tokio::time::timeout(DRAIN_TIMEOUT, drain(body)).await });
        }
    }
}

async fn drain(mut body: Body) {
    while let Some(Ok(_)) = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {}
}

//! Questions that a node asks other nodes, or itself, with JSON in both directions.
//!
//! Nodes of other releases ask and answer them too, so the path, the method and the JSON of a call never change.

use crate::shared::Daemon;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use futures_util::future::join_all;
use hafen_model::NodeId;
use hafen_net::{NetError, PeerClients, RequestRetryPolicy};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) trait PeerCall: HasRoute + 'static {
    const PATH: &str;
    const METHOD: PeerMethod;
    const TIMEOUT: Duration;
    const MAX_REQUEST_BYTES: usize = 2 << 20;
    /// `()` is sent as an empty body.
    type Request: Clone + Serialize + DeserializeOwned + Send + Sync;
    type Response: Serialize + DeserializeOwned + Send;

    /// A call whose [`Self::PATH`] has parameters overrides this and [`Self::parse_request`].
    fn path(_request: &Self::Request) -> String {
        Self::PATH.to_owned()
    }

    fn parse_request(_parameters: &[String], body: &[u8]) -> serde_json::Result<Self::Request> {
        serde_json::from_slice(if body.is_empty() { b"null" } else { body })
    }

    fn answer(daemon: &Daemon, request: Self::Request) -> impl Future<Output = Self::Response> + Send;
}

#[diagnostic::on_unimplemented(note = "add `{Self}` to `peer_calls!` in src/daemon/serve/routes.rs")]
pub(crate) trait HasRoute {}

pub(crate) enum PeerMethod {
    Get,
    Post(RequestRetryPolicy),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Net(#[from] NetError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// This node has asked itself.
    #[error("the request timed out")]
    TimedOut,
}

impl PeerError {
    /// Whether the node runs a release that lacks the call.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Self::Net(NetError::Status { code, .. }) if *code == StatusCode::NOT_FOUND)
    }
}

/// Asks a node, which may be this one.
pub(crate) async fn ask<C: PeerCall>(
    daemon: &Daemon,
    node: &NodeId,
    request: &C::Request,
) -> Result<C::Response, PeerError> {
    if *node != daemon.node_config().name {
        return ask_remote::<C>(daemon.peers(), node, request).await;
    }
    tokio::time::timeout(C::TIMEOUT, C::answer(daemon, request.clone())).await.map_err(|_| PeerError::TimedOut)
}

/// Asks these nodes at once, and returns the answers that have arrived.
pub(crate) async fn ask_all<C: PeerCall>(
    daemon: &Daemon,
    nodes: Vec<&NodeId>,
    request: &C::Request,
) -> BTreeMap<NodeId, C::Response> {
    let results = join_all(nodes.iter().map(|node| ask::<C>(daemon, node, request))).await;
    let mut answers = BTreeMap::new();
    for (node, result) in nodes.into_iter().zip(results) {
        if let Ok(answer) = result {
            answers.insert(node.clone(), answer);
        }
    }
    answers
}

pub(crate) async fn ask_remote<C: PeerCall>(
    peers: &PeerClients,
    node: &NodeId,
    request: &C::Request,
) -> Result<C::Response, PeerError> {
    let path = C::path(request);
    let response = match C::METHOD {
        PeerMethod::Get => peers.get(node, &path, C::TIMEOUT).await?,
        PeerMethod::Post(retry_policy) => {
            let body = if size_of::<C::Request>() == 0 { Vec::new() } else { serde_json::to_vec(request)? };
            peers.post(node, &path, body.into(), C::TIMEOUT, retry_policy).await?
        }
    };
    Ok(serde_json::from_slice(&response)?)
}

pub(crate) fn route<C: PeerCall>() -> MethodRouter<Arc<Daemon>> {
    let method = match C::METHOD {
        PeerMethod::Get => MethodFilter::GET,
        PeerMethod::Post(_) => MethodFilter::POST,
    };
    on(method, handle::<C>).layer(DefaultBodyLimit::max(C::MAX_REQUEST_BYTES))
}

async fn handle<C: PeerCall>(
    State(daemon): State<Arc<Daemon>>,
    Path(parameters): Path<Vec<String>>,
    body: Bytes,
) -> Response {
    match C::parse_request(&parameters, &body) {
        Ok(request) => axum::Json(C::answer(&daemon, request).await).into_response(),
        Err(error) => (StatusCode::BAD_REQUEST, error.to_string()).into_response(),
    }
}

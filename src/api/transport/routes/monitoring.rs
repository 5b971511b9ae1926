//! The routes for monitoring systems. They also answer without a quorum.

use crate::Backend;
use crate::error::ApiError;
use crate::report::metrics;
use crate::transport::cache;
use crate::types::NotifyTestView;
use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::sync::Arc;

pub async fn metrics(State(backend): State<Arc<dyn Backend>>) -> Result<Response, ApiError> {
    Ok(([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], cache::metrics(&backend).await?).into_response())
}

/// This route needs no token, so it reveals nothing but the quorum, and computes no status.
pub async fn healthz(State(backend): State<Arc<dyn Backend>>) -> (StatusCode, &'static str) {
    match backend.leadership().leader {
        Some(_) => (StatusCode::OK, "ok\n"),
        None => (StatusCode::SERVICE_UNAVAILABLE, "no quorum\n"),
    }
}

pub async fn test_notifications(State(backend): State<Arc<dyn Backend>>) -> Result<Json<NotifyTestView>, ApiError> {
    backend.operator()?.test_notifications().await.map(Json)
}

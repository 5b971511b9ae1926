//! The routes of `hafen upgrade`.

use crate::Backend;
use crate::error::{ApiError, ErrorCode};
use crate::types::{InstalledProgram, NodeProgramView, UpgradeView};
use axum::Json;
use axum::extract::{Path, State};
use futures_util::future::join_all;
use hafen_model::NodeId;
use hafen_state::{Command, Refusal};
use std::sync::Arc;

pub async fn show(State(backend): State<Arc<dyn Backend>>) -> Result<Json<UpgradeView>, ApiError> {
    let operator = backend.operator()?;
    let state = backend.state();
    let nodes = join_all(state.nodes.iter().map(async |(name, node)| {
        let installed = if state.is_online(name) {
            operator.installed_program(name).await
        } else {
            InstalledProgram::Unknown { error: "it is not online".into() }
        };
        NodeProgramView { name: name.to_string(), version: node.version.clone(), installed }
    }));
    Ok(Json(UpgradeView {
        feature_level: state.feature_level,
        supported_feature_level: state.supported_feature_level(),
        nodes: nodes.await,
        warnings: crate::report::protections::missing_protections(&state),
        ..UpgradeView::default()
    }))
}

pub async fn restart(State(backend): State<Arc<dyn Backend>>, Path(node): Path<NodeId>) -> Result<Json<()>, ApiError> {
    let state = backend.state();
    if !state.nodes.contains_key(&node) {
        return Err(ApiError::new(ErrorCode::NoSuchObject, format!("no node named `{node}` has joined")));
    }
    if let Some((name, _)) = state.nodes.iter().find(|(_, node)| node.restarting) {
        return Err(ApiError::new(ErrorCode::Unsafe, format!("hafen on {name} is still restarting"))
            .hint("wait until `hafen status` shows it as online, then run `hafen upgrade` again"));
    }
    backend.operator()?.restart_into_installed_program(&node).await.map(Json)
}

pub async fn finish(State(backend): State<Arc<dyn Backend>>) -> Result<Json<UpgradeView>, ApiError> {
    // A node with the previous version on its disk would stop at its next restart.
    for node in show(State(Arc::clone(&backend))).await?.0.nodes {
        if let InstalledProgram::Replaced { .. } | InstalledProgram::Broken { .. } = node.installed {
            let message = format!("{} has another program installed than its daemon runs", node.name);
            return Err(ApiError::new(ErrorCode::Unsafe, message).hint("`hafen upgrade --dry-run` shows both"));
        }
    }
    raise_feature_level(&*backend).await?;
    show(State(backend)).await
}

/// Raises the level to that of the newest version on any node, so that a node that was forgotten is an error.
async fn raise_feature_level(backend: &dyn Backend) -> Result<(), ApiError> {
    let state = backend.state();
    let level = state.nodes.values().map(|node| node.feature_level).max().unwrap_or_default();
    if let Some((name, node)) = state.nodes.iter().find(|(_, node)| node.feature_level < level) {
        return Err(ApiError::new(ErrorCode::Unsafe, format!("{name} still runs hafen {}", node.version))
            .hint(format!("install the new version on {name}, and run `hafen upgrade`")));
    }
    for result in backend.propose(vec![Command::RaiseLevel { level }]).await?.answers {
        if result != Err(Refusal::NothingToDo) {
            result?;
        }
    }
    Ok(())
}

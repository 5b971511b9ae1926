//! Has the nodes render and check the changed files of a push, before it is accepted. They write nothing.
//!
//! This runs commands of the pushed manifests, so it comes after all other judgements, and never for a plan.

use crate::shared::Daemon;
use hafen_api::report::planned::file_changes::planned_placements;
use hafen_files::{FileSetProblem, sample_placements};
use hafen_model::{FileSets, NodeId, ServicePlacements, Spec};
use hafen_net::RequestRetry;
use hafen_state::{Membership, State};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const TRY_FILES_ROUTE: &str = "/node/files/try";
/// A node begins no further set after `CHECK_TIME_BUDGET`. `RESPONSE_TIMEOUT` leaves its last check time to end, and the pusher's git waits
/// longer than that.
const CHECK_TIME_BUDGET: Duration = Duration::from_secs(15);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TryFilesRequest {
    sets: Arc<FileSets>,
    places: Arc<ServicePlacements>,
}

/// None: this node did not get through in time.
pub(crate) async fn check_locally(daemon: &Daemon, request: TryFilesRequest) -> Option<Vec<FileSetProblem>> {
    daemon.runner().check_file_sets(request.sets, request.places, CHECK_TIME_BUDGET).await
}

/// Returns warnings, or why the push is refused. A set that fails on a standby is only a warning.
pub(crate) async fn check_on_all_nodes(daemon: &Daemon, spec: &Spec, state: &State) -> Result<Vec<String>, String> {
    if spec.files.is_empty() {
        return Ok(Vec::new());
    }
    let (mut changed_sets, planned, current) =
        (FileSets::clone(&spec.files), planned_placements(spec, state), state.resource_placements());
    let is_moving = |name| planned.get(name).map(|to| &to.nodes) != current.get(name).map(|from| &from.nodes);
    let moving: BTreeSet<_> = spec.files.sets.keys().filter(|id| id.resource().is_some_and(is_moving)).collect();
    changed_sets.sets.retain(|id, file_set| {
        moving.contains(id)
            || state.spec().and_then(|old| old.files.sets.get(id)).is_none_or(|old| old.stamp != file_set.stamp)
    });
    let request =
        TryFilesRequest { places: sample_placements(&changed_sets, planned.clone()), sets: Arc::new(changed_sets) };
    let eligible_nodes: BTreeSet<&NodeId> =
        request.sets.sets.values().flat_map(|file_set| file_set.eligible_nodes.keys()).collect();
    let results =
        futures_util::future::join_all(eligible_nodes.iter().map(|node| check_on_node(daemon, state, node, &request)))
            .await;
    let mut warnings = Vec::new();
    for (node, result) in eligible_nodes.into_iter().zip(results) {
        warnings.extend(result.as_ref().err().map(|reason| format!("the files were not tried on {node}: {reason}")));
        for FileSetProblem { set: file_set, reason, is_path_conflict: in_the_way } in result.unwrap_or_default() {
            let message = format!("the files of {} cannot be used on {node}: {reason}", file_set.name());
            let runs_on_node = |resource| planned.get(resource).is_some_and(|placement| placement.nodes.contains(node));
            if in_the_way || file_set.resource().is_none_or(runs_on_node) {
                return Err(message);
            }
            warnings.push(message);
        }
    }
    Ok(warnings)
}

async fn check_on_node(
    daemon: &Daemon,
    state: &State,
    node: &NodeId,
    request: &TryFilesRequest,
) -> Result<Vec<FileSetProblem>, String> {
    let result = if *node == daemon.node_config().name {
        tokio::time::timeout(RESPONSE_TIMEOUT, check_locally(daemon, request.clone())).await.unwrap_or(None)
    } else if state.nodes.get(node).is_some_and(|node| node.membership == Membership::Online) {
        let body = serde_json::to_vec(request).map_err(|error| error.to_string())?;
        let response = daemon
            .peers()
            .post(node, TRY_FILES_ROUTE, body.into(), RESPONSE_TIMEOUT, RequestRetry::Never)
            .await
            .map_err(|error| error.to_string())?;
        serde_json::from_slice(&response).map_err(|error| error.to_string())?
    } else {
        return Err("it is away".into());
    };
    result.ok_or_else(|| "the checks take too long".into())
}

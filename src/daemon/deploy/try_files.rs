//! Has the nodes render and check the changed files of a push, before it is accepted. They write nothing.
//!
//! This runs commands of the pushed manifests, so it comes after all other judgements, and never for a plan.

use crate::shared::Daemon;
use hafen_api::report::planned::file_changes::planned_places;
use hafen_files::{Tried, sample_places};
use hafen_model::{FileSets, NodeId, Places, Spec};
use hafen_net::Repeat;
use hafen_state::{Membership, State};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const ROUTE: &str = "/node/files/try";
/// A node begins no further set after `BEGINS_FOR`. `WAIT` leaves its last check time to end, and the pusher's git waits
/// longer than that.
const BEGINS_FOR: Duration = Duration::from_secs(15);
const WAIT: Duration = Duration::from_secs(30);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    sets: Arc<FileSets>,
    places: Arc<Places>,
}

/// None: this node did not get through in time.
pub(crate) async fn here(daemon: &Daemon, request: Request) -> Option<Vec<Tried>> {
    daemon.runner().try_sets(request.sets, request.places, BEGINS_FOR).await
}

/// Returns warnings, or why the push is refused. A set that fails on a standby is only a warning.
pub(crate) async fn everywhere(daemon: &Daemon, spec: &Spec, state: &State) -> Result<Vec<String>, String> {
    if spec.files.is_empty() {
        return Ok(Vec::new());
    }
    let (mut sets, planned, placed) = (FileSets::clone(&spec.files), planned_places(spec, state), state.places());
    let moves = |name| planned.get(name).map(|to| &to.nodes) != placed.get(name).map(|from| &from.nodes);
    let moving: BTreeSet<_> = spec.files.sets.keys().filter(|id| id.resource().is_some_and(moves)).collect();
    sets.sets.retain(|id, set| {
        moving.contains(id)
            || state.spec().and_then(|old| old.files.sets.get(id)).is_none_or(|old| old.stamp != set.stamp)
    });
    let request = Request { places: sample_places(&sets, planned.clone()), sets: Arc::new(sets) };
    let homes: BTreeSet<&NodeId> = request.sets.sets.values().flat_map(|set| set.homes.keys()).collect();
    let answers = futures_util::future::join_all(homes.iter().map(|node| ask(daemon, state, node, &request))).await;
    let mut warnings = Vec::new();
    for (node, answer) in homes.into_iter().zip(answers) {
        warnings.extend(answer.as_ref().err().map(|why| format!("the files were not tried on {node}: {why}")));
        for Tried { set, why, in_the_way } in answer.unwrap_or_default() {
            let words = format!("the files of {} cannot be used on {node}: {why}", set.name());
            let runs_there = |resource| planned.get(resource).is_some_and(|placed| placed.nodes.contains(node));
            if in_the_way || set.resource().is_none_or(runs_there) {
                return Err(words);
            }
            warnings.push(words);
        }
    }
    Ok(warnings)
}

async fn ask(daemon: &Daemon, state: &State, node: &NodeId, request: &Request) -> Result<Vec<Tried>, String> {
    let answer = if *node == daemon.facts().name {
        tokio::time::timeout(WAIT, here(daemon, request.clone())).await.unwrap_or(None)
    } else if state.nodes.get(node).is_some_and(|node| node.membership == Membership::Online) {
        let body = serde_json::to_vec(request).map_err(|error| error.to_string())?;
        let answer = daemon
            .peers()
            .post(node, ROUTE, body.into(), WAIT, Repeat::Never)
            .await
            .map_err(|error| error.to_string())?;
        serde_json::from_slice(&answer).map_err(|error| error.to_string())?
    } else {
        return Err("it is away".into());
    };
    answer.ok_or_else(|| "the checks take too long".into())
}

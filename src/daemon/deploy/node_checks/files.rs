//! Asks the nodes to render and check the changed files of a push before it is accepted. The nodes install no files
//! during this check.

use crate::peer::{self, PeerCall, PeerError, PeerMethod};
use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_api::report::planned::file_changes::placements_after_push;
use hafen_api::report::text::join_names;
use hafen_files::{FileSetProblem, placements_for_test_rendering};
use hafen_model::{FileSetId, FileSets, Kind, NodeId, Origin, ServicePlacements, Spec};
use hafen_net::RequestRetryPolicy;
use hafen_state::State;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a node may spend on checking file sets. After this time it finishes the current check and starts no other.
const FILE_CHECK_TIME_BUDGET: Duration = Duration::from_secs(15);

/// Asks a node to render and check file sets without installing them.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CheckFileSetsRequest {
    /// The file sets to check.
    #[serde(rename = "sets")]
    file_sets: Arc<FileSets>,
    /// The nodes on which each service will run. Rendering needs this, because a template may contain the node of a
    /// service.
    #[serde(rename = "places")]
    placements: Arc<ServicePlacements>,
}

/// The file sets that nodes cannot use.
#[derive(Debug, Default, thiserror::Error)]
#[error("{}", self.messages().join("; "))]
pub(crate) struct UnusableFiles {
    /// The nodes that report a problem, by file set and reason.
    nodes_by_problem: BTreeMap<(FileSetId, String), Vec<NodeId>>,
    /// Where the document of each of these file sets is written.
    origins: BTreeMap<FileSetId, Origin>,
}

impl UnusableFiles {
    fn add(&mut self, spec: &Spec, node: &NodeId, problem: FileSetProblem) {
        let kind = if problem.set.resource().is_some() { Kind::Resource } else { Kind::Files };
        if let Some(origin) = spec.origin(kind, problem.set.name()) {
            self.origins.insert(problem.set.clone(), origin.clone());
        }
        self.nodes_by_problem.entry((problem.set, problem.reason)).or_default().push(node.clone());
    }

    fn messages(&self) -> Vec<String> {
        let mut messages = Vec::new();
        for ((file_set, reason), nodes) in &self.nodes_by_problem {
            let nodes: Vec<&str> = nodes.iter().map(NodeId::as_str).collect();
            let position = self.origins.get(file_set).map(|origin| format!("{origin}: ")).unwrap_or_default();
            messages.push(format!(
                "{position}the config files of {} cannot be used on {}: {reason}",
                file_set.name(),
                join_names(&nodes)
            ));
        }
        messages
    }
}

/// Why a node has not checked the files.
#[derive(Debug, thiserror::Error)]
enum NodeFileCheckError {
    #[error("the node is offline")]
    Offline,
    #[error("the checks timed out")]
    TimedOut,
    #[error(transparent)]
    Peer(PeerError),
}

/// Renders and checks the requested file sets on this node. Returns the problems, or `None` if the check timed out.
pub(crate) struct CheckFileSets;

impl PeerCall for CheckFileSets {
    const PATH: &str = "/node/files/try";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    /// How long to wait for a node's result. It is longer than [`FILE_CHECK_TIME_BUDGET`], so that the node can finish
    /// its last check. The user's `git push` waits even longer.
    const TIMEOUT: Duration = Duration::from_secs(30);
    const MAX_REQUEST_BYTES: usize = hafen_model::git::files::MAX_TOTAL_BYTES as usize;
    type Request = CheckFileSetsRequest;
    type Response = Option<Vec<FileSetProblem>>;

    async fn answer(daemon: &Daemon, request: CheckFileSetsRequest) -> Option<Vec<FileSetProblem>> {
        daemon.runner().check_file_sets(request.file_sets, request.placements, FILE_CHECK_TIME_BUDGET).await
    }
}

/// Checks the changed file sets on every eligible node. Fails if a file set is unusable on a node that will need it, or
/// if its paths conflict. Other problems are returned as warnings.
pub(crate) async fn check_files_on_all_nodes(
    daemon: &Daemon,
    spec: &Spec,
    state: &State,
) -> Result<Vec<String>, UnusableFiles> {
    if spec.files.is_empty() {
        return Ok(Vec::new());
    }
    let new_placements = placements_after_push(spec, state);
    let file_sets = file_sets_to_check(spec, state, &new_placements);
    let request = CheckFileSetsRequest {
        placements: placements_for_test_rendering(&file_sets, new_placements.clone()),
        file_sets: Arc::new(file_sets),
    };
    let nodes: BTreeSet<&NodeId> = request.file_sets.sets.values().flat_map(|set| set.eligible_nodes.keys()).collect();
    let results = join_all(nodes.iter().map(|node| check_files_on_node(daemon, state, node, &request))).await;

    let mut warnings = Vec::new();
    let mut problems = Vec::new();
    for (node, result) in nodes.into_iter().zip(results) {
        match result {
            Ok(node_problems) => problems.extend(node_problems.into_iter().map(|problem| (node, problem))),
            Err(error) => warnings.push(format!("the config files were not checked on {node}: {error}")),
        }
    }
    let is_needed_on = |file_set: &FileSetId, node: &NodeId| match file_set.resource() {
        Some(resource) => new_placements.get(resource).is_some_and(|placement| placement.nodes.contains(node)),
        None => true,
    };
    warnings.extend(judge_problems(spec, problems, is_needed_on)?);
    Ok(warnings)
}

/// Turns the problems that the nodes have found into a refusal or into warnings. A refusal names every node that has a
/// problem, so that one fix is enough.
fn judge_problems(
    spec: &Spec,
    problems: Vec<(&NodeId, FileSetProblem)>,
    is_needed_on: impl Fn(&FileSetId, &NodeId) -> bool,
) -> Result<Vec<String>, UnusableFiles> {
    let is_refused =
        problems.iter().any(|(node, problem)| problem.is_path_conflict || is_needed_on(&problem.set, node));
    let mut unusable_files = UnusableFiles::default();
    for (node, problem) in problems {
        unusable_files.add(spec, node, problem);
    }
    if is_refused { Err(unusable_files) } else { Ok(unusable_files.messages()) }
}

/// The file sets that are new or changed, or whose resource will move.
fn file_sets_to_check(spec: &Spec, state: &State, new_placements: &ServicePlacements) -> FileSets {
    let current_placements = state.resource_placements();
    let mut file_sets = FileSets::clone(&spec.files);
    file_sets.sets.retain(|id, file_set| {
        let is_moving = id.resource().is_some_and(|resource| {
            new_placements.get(resource).map(|to| &to.nodes) != current_placements.get(resource).map(|from| &from.nodes)
        });
        let old_file_set = state.spec().and_then(|old_spec| old_spec.files.sets.get(id));
        is_moving || old_file_set.is_none_or(|old_file_set| old_file_set.inputs_digest != file_set.inputs_digest)
    });
    file_sets
}

async fn check_files_on_node(
    daemon: &Daemon,
    state: &State,
    node: &NodeId,
    request: &CheckFileSetsRequest,
) -> Result<Vec<FileSetProblem>, NodeFileCheckError> {
    if *node != daemon.node_config().name && !state.is_online(node) {
        return Err(NodeFileCheckError::Offline);
    }
    match peer::ask::<CheckFileSets>(daemon, node, request).await {
        Ok(Some(problems)) => Ok(problems),
        Ok(None) | Err(PeerError::TimedOut) => Err(NodeFileCheckError::TimedOut),
        Err(error) => Err(NodeFileCheckError::Peer(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_refusal_names_every_node_with_a_problem() {
        let nodes = ["n1", "n2", "n3"].map(NodeId::new);
        let problems = || {
            let problem = |reason: &str| FileSetProblem {
                set: FileSetId::Resource("app".into()),
                reason: reason.into(),
                is_path_conflict: false,
            };
            nodes.iter().zip(["no such user", "disk full", "no such user"].map(problem)).collect()
        };
        let spec = hafen_state::testing::TestCluster::new(&["n1"]).spec;
        let refusal = judge_problems(&spec, problems(), |_, node| node.as_str() == "n2").unwrap_err();
        expect!["the config files of app cannot be used on n2: disk full; the config files of app cannot be used on n1 and n3: no such user"].assert_eq(&refusal.to_string());
        assert_eq!(judge_problems(&spec, problems(), |_, _| false).unwrap(), refusal.messages());
    }
}

//! Answers `hafen why RESOURCE`: where its instances run, and the scores that placed them there.

use crate::error::{ApiError, ErrorCode};
use crate::report::problems::{self, problems_of_running_resources};
use crate::report::remedies::why_command_hint;
use crate::report::text::resource_of;
use crate::report::verdicts::{verdict_view, verdict_views};
use crate::types::{Contribution, HeldUp, Otherwise, OtherwiseChange, Verdict, VerdictView, WhyInstance, WhyView};
use hafen_model::compat::{FailureText, with_node_name};
use hafen_model::text::suggest;
use hafen_model::{InstanceId, NodeId, ResourceId, Score, Spec};
use hafen_plan::{self as plan, Explanation, Graph, ScoreContribution, SearchCoverage, SuggestedChange};
use hafen_state::State;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// All reasons for the placement of a resource, group or clone.
///
/// With `why_not_node`, the answer explains why the resource is not on that node. It compares only that node with the
/// chosen one, and lists changes that would move the resource there. The search for such changes continues while
/// `has_time` returns true.
///
/// # Errors
///
/// There is no such resource or node.
pub fn why_view(
    spec: &Spec,
    state: &State,
    graph: &Graph,
    resource: &ResourceId,
    why_not_node: Option<&NodeId>,
    has_time: &dyn Fn() -> bool,
) -> Result<WhyView, ApiError> {
    let problems = problems_of_running_resources(spec, state, &spec.primitives_of(resource));
    let mut view = WhyView {
        api_version: Default::default(),
        kind: Default::default(),
        resource: resource.to_string(),
        problems: problems.iter().map(problems::text::view).collect(),
        lacks_primary: problems.iter().any(|problem| problem.kind.is_missing_primary()),
        balancers: Vec::new(),
        instances: Vec::new(),
        otherwise: Vec::new(),
        otherwise_cut_short: false,
        commits: Vec::new(),
    };
    if let Some(node) = why_not_node {
        if !spec.nodes.contains_key(node) && !state.nodes.contains_key(node) {
            return Err(ApiError::new(ErrorCode::NoSuchObject, format!("no node `{node}`")));
        }
        let (alternatives, coverage) = plan::changes_to_run_on(spec, state, resource, node, has_time);
        for changes in alternatives {
            let changes = changes.into_iter().map(suggested_change_view).collect();
            view.otherwise.push(Otherwise { node: node.to_string(), changes });
        }
        view.otherwise_cut_short = coverage == SearchCoverage::Truncated;
    }
    let Some(explanation) = plan::explain(spec, state, resource) else {
        // A resource that was removed from the manifests may still run, but has no placement to explain.
        return if state.has_resource(resource) { Ok(view) } else { Err(unknown_resource_error(spec, resource)) };
    };

    let verdicts = verdict_views(spec, state, graph);
    let contributions = score_rows_of_nodes(&explanation, why_not_node);
    for instance in &explanation.instances {
        let id = &instance.instance;
        let mut promotion_scores = Vec::new();
        for candidate in explanation.promotion.iter().filter(|candidate| candidate.instance == *id) {
            promotion_scores.extend(score_contribution_rows(&candidate.node, &candidate.contributions));
        }
        let nodes = nodes_running(state, id);
        view.instances.push(WhyInstance {
            instance: id.to_string(),
            runs_on: nodes.iter().map(ToString::to_string).collect(),
            assigned_to: instance.node.as_ref().map(ToString::to_string),
            role: instance.role,
            state_unknown: nodes.iter().any(|node| !state.is_online(node)),
            verdict: verdicts.get(id).cloned().unwrap_or_else(|| verdict_view(id, &instance.verdict)),
            last_failures: last_failures(state, &id.resource),
            story: Vec::new(),
            contributions: contributions.clone(),
            promotion: promotion_scores,
        });
    }
    // A clone that runs nowhere has no instance, but it has a verdict.
    for member in spec.primitives_of(resource) {
        let id = InstanceId::plain(member.clone());
        if let Some(verdict) = verdicts.get(&id)
            && spec.clone_of(member).is_some()
        {
            view.instances.retain(|instance| resource_of(&instance.instance) != member.as_str());
            view.instances.push(WhyInstance {
                instance: id.to_string(),
                runs_on: Vec::new(),
                assigned_to: None,
                role: None,
                state_unknown: false,
                verdict: verdict.clone(),
                last_failures: last_failures(state, member),
                story: Vec::new(),
                contributions: contributions.clone(),
                promotion: Vec::new(),
            });
        }
    }
    // The scores are those of the first member of a group.
    let members = spec.primitives_of(resource);
    view.instances.sort_by_key(|view| members.iter().position(|name| name.as_str() == resource_of(&view.instance)));
    for WhyInstance { instance, verdict, .. } in &mut view.instances {
        if let HeldUp::Dependency(dependency) = &verdict.held_up {
            verdict.next.get_or_insert_with(|| why_command_hint(dependency));
        } else if let HeldUp::Failure(_) = verdict.held_up
            && let Some(problem) = problems::causes::failed_instance_problem(state, instance)
        {
            verdict.next = problems::text::view(&problem).next;
        }
    }
    Ok(view)
}

/// The last failure of a resource on each node. The scores say only that something failed, and not what.
fn last_failures(state: &State, resource: &ResourceId) -> BTreeMap<String, String> {
    let mut failures = BTreeMap::new();
    for (key, history) in &state.history {
        if key.instance.resource == *resource && history.fail_count > 0 && !history.last_failure.is_empty() {
            let failure = FailureText::without_key(&history.last_failure, key);
            failures.insert(key.node.to_string(), with_node_name(&failure, &key.node));
        }
    }
    failures
}

/// The nodes on which an instance runs or was last seen. The other end of a failed migration is none of them.
fn nodes_running<'a>(state: &'a State, instance: &InstanceId) -> Vec<&'a NodeId> {
    let mut nodes = Vec::new();
    for (key, claim) in &state.claims {
        if key.instance == *instance && !claim.is_migration_cleanup() {
            nodes.push(&key.node);
        }
    }
    nodes
}

/// Corrects an answer of a node that has no leader, because its state may be outdated.
pub fn mark_as_outdated(view: &mut WhyView) {
    for instance in &mut view.instances {
        instance.state_unknown = !instance.runs_on.is_empty();
        let verdict = VerdictView::new(Verdict::Wait, "this node has no quorum, so this answer may be outdated");
        instance.verdict = VerdictView { next: Some("`hafen status`".to_owned()), ..verdict };
    }
}

fn unknown_resource_error(spec: &Spec, resource: &ResourceId) -> ApiError {
    let error = ApiError::new(ErrorCode::NoSuchObject, format!("no resource `{resource}`"));
    let known_names = spec.resources.keys().chain(spec.groups.keys()).chain(spec.clones.keys());
    match suggest::closest_match(resource.as_str(), known_names.map(ResourceId::as_str)) {
        Some(closest_name) => error.hint(format!("did you mean `{closest_name}`?")),
        None => error,
    }
}

fn suggested_change_view(change: SuggestedChange) -> OtherwiseChange {
    OtherwiseChange { what: change.description, at: change.origin.as_ref().map(ToString::to_string) }
}

/// The scores of the nodes, the best node first. With `why_not_node`, only that node and the chosen one are compared.
fn score_rows_of_nodes(explanation: &Explanation, why_not_node: Option<&NodeId>) -> Vec<Contribution> {
    let mut nodes: Vec<_> = explanation.nodes.iter().collect();
    if let Some(requested_node) = why_not_node {
        nodes.retain(|(name, node)| *name == requested_node || node.chosen);
    }
    nodes.sort_by_key(|(name, node)| (Reverse(node.score), *name));
    let mut rows = Vec::new();
    for (name, node) in nodes {
        if node.contributions.is_empty() {
            let reason = "eligible; no constraint or preference applies".to_owned();
            rows.push(Contribution { node: name.to_string(), score: 0, reason, at: None });
        }
        rows.extend(score_contribution_rows(name, &node.contributions));
    }
    rows
}

/// One output row for each part of a node's score, followed by indented rows that explain the part.
fn score_contribution_rows(node: &NodeId, contributions: &[ScoreContribution]) -> Vec<Contribution> {
    let mut rows = Vec::new();
    for (index, contribution) in contributions.iter().enumerate() {
        // The planner may apply one rule several times. Other scores then add up, but a second ban says nothing new.
        if contribution.score == Score::NEVER && contributions[..index].contains(contribution) {
            continue;
        }
        rows.push(score_contribution_row(node, contribution, ""));
        for cause in &contribution.causes {
            rows.push(score_contribution_row(node, cause, "  "));
        }
    }
    rows
}

fn score_contribution_row(node: &NodeId, contribution: &ScoreContribution, indent: &str) -> Contribution {
    Contribution {
        node: node.to_string(),
        score: contribution.score.value(),
        reason: format!("{indent}{}", contribution.description),
        at: contribution.origin.as_ref().map(ToString::to_string),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_model::{ActionKind, Role};
    use hafen_state::testing::TestCluster;
    use hafen_state::{FailureKind, Phase};

    #[test]
    fn an_instance_runs_only_on_the_source_of_a_migration_to_a_lost_node() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.state.feature_level = hafen_state::FEATURE_LEVEL;
        cluster.add_resources(&["vm"]).resource_mut("vm").migratable = true;
        cluster.add_running(&["vm@n3"]).add_claim("vm@n1", Phase::Stopping, Role::Started);
        cluster.add_failure("vm@n1", FailureKind::Failed).action = ActionKind::MigrateTo;
        let history = cluster.add_history("vm@n1", 1);
        history.start_failed = true;
        history.last_action = ActionKind::MigrateTo;
        cluster.drain("n3").suspect("n1");
        cluster.state.assignment.get_mut(&InstanceId::plain("vm")).unwrap().to.node = "n2".into();
        let graph = plan::order(&cluster.spec, &cluster.state);
        let view = why_view(&cluster.spec, &cluster.state, &graph, &"vm".into(), None, &|| true).unwrap();
        let instance = &view.instances[0];
        assert_eq!((instance.runs_on.join(", ").as_str(), instance.state_unknown), ("n3", false));
        let rows: String = instance.contributions.iter().map(|row| format!("{}: {}\n", row.node, row.reason)).collect();
        expect![[r#"
            n2: eligible; no constraint or preference applies
            n1: the node does not respond
            n1: a live migration to this node failed
            n3: the node is drained by root, reason "a test"
            n3: already placed here (stickiness)
        "#]]
        .assert_eq(&rows);
    }
}

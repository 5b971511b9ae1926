//! Turns the planner's results into the texts and views of the API.
//!
//! Input: spec, state and action graph. Output: views. The daemon uses this for its own cluster, and some commands use
//! it for a given spec and state.

use super::status::blockers::{self, Remedy};
use crate::error::{ApiError, ErrorCode};
use crate::types::{
    Contribution, HeldUp, Otherwise, OtherwiseChange, Verdict as Word, VerdictView, WhyInstance, WhyView,
};
use hafen_model::{InstanceId, Kind, NodeId, Origin, Reason, ResourceId, Spec};
use hafen_plan::{self as plan, Graph, Verdict};
use hafen_state::{LevelTrustKey, Membership, State};
use std::collections::BTreeMap;

/// The verdict for each instance. It comes from the action graph, and for instances without an action from the
/// assignment.
pub fn verdict_views(spec: &Spec, state: &State, graph: &Graph) -> BTreeMap<InstanceId, VerdictView> {
    let mut verdicts = plan::assign(spec, state).verdicts;
    for (instance, verdict) in graph.verdicts() {
        // The graph's verdict about an action under way is more exact than "the place is right".
        let is_unspecific = matches!(verdicts.get(instance), None | Some(Verdict::Keep | Verdict::Act));
        if is_unspecific || matches!(verdict, Verdict::Blocked(_)) {
            verdicts.insert(instance.clone(), verdict.clone());
        }
    }
    let acting_instances: Vec<InstanceId> = verdicts
        .iter()
        .filter(|(_, verdict)| matches!(verdict, Verdict::Act))
        .map(|(instance, _)| instance.clone())
        .collect();
    let manual_stops = plan::operator_stops(spec, state, &verdicts);
    // A stopped clone has no copies, and so no verdicts.
    for name in spec.clones_by_resource().into_keys() {
        let id = InstanceId::plain(name.clone());
        let is_stopped_by_manifest = crate::operate::stopped_by_manifest(spec, [name]).is_some();
        let has_instances = verdicts.range(&id..).next().is_some_and(|(instance, _)| instance.resource == *name);
        if !has_instances && (is_stopped_by_manifest || manual_stops.stop_of(&id, &Verdict::Keep).is_some()) {
            verdicts.insert(id, Verdict::Keep);
        }
    }
    let manual_stop_of = |instance: &InstanceId, verdict: &Verdict| {
        manual_stops.stop_of(instance, verdict).filter(|_| !state.claims.keys().any(|key| &key.instance == instance))
    };
    let remedies = blockers::remedies(spec, state, &verdicts);
    verdicts
        .iter()
        .map(|(instance, verdict)| {
            let at = spec.origin(Kind::Resource, instance.resource.as_str()).map(ToString::to_string);
            if let Some(stopped) = manual_stop_of(instance, verdict) {
                let next = Some(format!("`hafen start {}`", stopped.stopped_name));
                let view = VerdictView { at, next, ..VerdictView::new(Word::Keep, describe_stop(&stopped)) };
                return (instance.clone(), view);
            }
            let view = match verdict {
                // An instance that only waits for another action is also shown as "on its way".
                Verdict::Wait(reason @ Reason::After { instance: dependency, .. })
                    if acting_instances.contains(dependency) =>
                {
                    VerdictView::new(Word::Act, reason.to_string())
                }
                Verdict::Blocked(reason @ Reason::Unmanaged) if state.is_running_steadily(instance) => {
                    VerdictView::new(Word::Keep, format!("left alone: {reason}"))
                }
                Verdict::Keep | Verdict::Act | Verdict::Wait(_) | Verdict::Blocked(_) => {
                    verdict_view(instance, verdict)
                }
            };
            (instance.clone(), VerdictView { at, ..with_remedy(view, remedies.get(instance)) })
        })
        .collect()
}

/// Who stopped a service, and the command that starts it.
fn describe_stop(stopped: &plan::OperatorStop<'_>) -> String {
    let (resource, by) = (stopped.stopped_name, &stopped.stop_override.by);
    let start_command = format!("`hafen start {resource}`");
    if !stopped.is_direct {
        return format!("needs {resource}, which {by} stopped; {start_command} starts it");
    }
    let until = stopped
        .stop_override
        .expires_ms
        .and_then(|ms| jiff::Timestamp::from_second(i64::try_from(ms / 1000).ok()?).ok());
    let until = until.map_or_else(String::new, |time| format!(" until {time}"));
    let reason_suffix = if stopped.stop_override.reason.is_empty() {
        String::new()
    } else {
        format!(": {}", stopped.stop_override.reason)
    };
    format!("stopped by {by}{until}{reason_suffix}; {start_command} starts it")
}

/// The planner's verdict in words, with the next command.
pub(crate) fn verdict_view(instance: &InstanceId, verdict: &Verdict) -> VerdictView {
    let (kind, reason) = match verdict {
        Verdict::Keep => return VerdictView::new(Word::Keep, "as desired"),
        Verdict::Act => return VerdictView::new(Word::Act, "on its way"),
        Verdict::Wait(reason) => (Word::Wait, reason),
        Verdict::Blocked(reason) => (Word::Blocked, reason),
    };
    let next = matches!(reason, Reason::FailedBlocked { .. }).then(|| blockers::cleanup_hint(instance));
    VerdictView { next, held_up: HeldUp::from_reason(reason), ..VerdictView::new(kind, reason.to_string()) }
}

/// Adds what would give the instance a node again.
fn with_remedy(view: VerdictView, remedy: Option<&Remedy>) -> VerdictView {
    match remedy {
        Some(Remedy::Undrain(node)) => {
            let held_up = if view.held_up == HeldUp::NoNode { HeldUp::Unrelated } else { view.held_up };
            VerdictView { next: Some(format!("`hafen undrain {node}`")), held_up, ..view }
        }
        Some(Remedy::Cleanup) if view.held_up == HeldUp::NoNode => {
            VerdictView { held_up: HeldUp::Failure(view.reason.clone()), ..view }
        }
        Some(Remedy::Cleanup) | None => view,
    }
}

/// Conditions that degrade the cluster although all services run: untested fencing, or a forge that rejects reports.
/// `now_ms`: the present agreed time.
pub fn degrading_conditions(state: &State, now_ms: u64) -> Vec<String> {
    let files = state.unsettled_files().into_iter().filter(|files| !files.is_under_way());
    let mut conditions: Vec<String> = files
        .map(|files| files.to_string())
        .chain(crate::operate::replicas::replica_conditions(state, now_ms))
        .chain(untested_fencing(state))
        .collect();
    if let (Some(failing), Some(forge)) = (&state.outbox.failing, state.forge_config()) {
        let since = format_timestamp(failing.since_ms);
        conditions.push(format!("commits are not reported to {} since {since}: {}", forge.provider, failing.reason));
    }
    conditions
}

/// A wall time in UTC, as in RFC 3339.
pub(crate) fn format_timestamp(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(jiff::Timestamp::MAX).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

fn untested_fencing(state: &State) -> Vec<String> {
    let Some(spec) = state.spec() else { return Vec::new() };
    if !spec.cluster.fencing.enabled {
        return match spec.resource_nodes().count() {
            0 | 1 => Vec::new(),
            _ => vec!["fencing is disabled: a lost node blocks what it ran".into()],
        };
    }
    let mut untested = Vec::new();
    for (name, node) in state.nodes.iter().filter(|(_, node)| node.membership != Membership::Left) {
        let level_count = node.document.as_ref().map_or(0, |document| document.node.fencing.len()) as u32;
        for level in 0..level_count {
            let Some(digest) = State::level_digest(node, level) else { continue };
            if !state.trust.contains_key(&LevelTrustKey { node: name.clone(), level, digest }) {
                untested.push(format!("{name} level {}", level + 1));
            }
        }
    }
    match untested.is_empty() {
        true => Vec::new(),
        false => vec![format!("fencing never tested: {} (hafen fence test NODE)", untested.join(", "))],
    }
}

fn format_origin(origin: Option<&Origin>) -> Option<String> {
    origin.map(ToString::to_string)
}

/// All reasons for the place of a resource, group or clone. With `not`, only the reasons for this node and for the
/// chosen one. `patience` returns whether there is time to compute one more plan, to find changes that would move the
/// resource to `not`.
///
/// # Errors There is no such resource. The hint names the most similar name.
pub fn why_view(
    spec: &Spec,
    state: &State,
    graph: &Graph,
    resource: &ResourceId,
    not_on_node: Option<&NodeId>,
    has_time: &dyn Fn() -> bool,
) -> Result<WhyView, ApiError> {
    if let Some(node) = not_on_node.filter(|node| !spec.nodes.contains_key(*node) && !state.nodes.contains_key(*node)) {
        return Err(ApiError::new(ErrorCode::NoSuchObject, format!("no node `{node}`")));
    }
    let (changes, coverage) = match not_on_node {
        Some(node) => changes_to_move(spec, state, resource, node, has_time),
        None => (Vec::new(), plan::SearchCoverage::Complete),
    };
    let view_with = |instances| WhyView {
        api_version: Default::default(),
        kind: Default::default(),
        resource: resource.to_string(),
        instances,
        otherwise: changes,
        otherwise_cut_short: coverage == plan::SearchCoverage::Truncated,
        commits: Vec::new(),
    };
    let Some(explained) = plan::explain(spec, state, resource) else {
        if state.has_resource(resource) {
            // The resource still runs, but the manifests do not contain it any more, so there are no reasons for a
            // place.
            return Ok(view_with(Vec::new()));
        }
        let known_names = spec.resources.keys().chain(spec.groups.keys()).chain(spec.clones.keys());
        let error = ApiError::new(ErrorCode::NoSuchObject, format!("no resource `{resource}`"));
        return Err(
            match hafen_model::text::suggest::closest_match(resource.as_str(), known_names.map(ResourceId::as_str)) {
                Some(nearest) => error.hint(format!("did you mean `{nearest}`?")),
                None => error,
            },
        );
    };
    let verdicts = verdict_views(spec, state, graph);
    // With `not`, show this node and the chosen one for comparison.
    let is_shown =
        |node: &NodeId, is_chosen: bool| not_on_node.is_none_or(|not_on_node| not_on_node == node || is_chosen);
    let mut nodes: Vec<_> =
        explained.nodes.iter().filter(|(node, explanation)| is_shown(node, explanation.chosen)).collect();
    // The best node comes first.
    nodes.sort_by_key(|(node, explanation)| (std::cmp::Reverse(explanation.score), *node));
    let mut contributions = Vec::new();
    for (node, explanation) in nodes {
        if explanation.contributions.is_empty() && not_on_node == Some(node) {
            let reason = "could run it; nothing speaks for or against it".to_owned();
            contributions.push(Contribution { node: node.to_string(), score: 0, reason, at: None });
        }
        contributions.extend(contribution_rows(node, &explanation.contributions));
    }
    let instances = explained.instances.iter().map(|explanation| {
        let id = &explanation.instance;
        let claims = state.claims.keys().filter(|key| &key.instance == id).map(|key| key.node.to_string());
        let fallback_verdict = verdict_view(id, &explanation.verdict);
        let promotion = explained.promotion.iter().filter(|promotion| &promotion.instance == id);
        WhyInstance {
            instance: id.to_string(),
            runs_on: claims.collect(),
            assigned_to: explanation.node.as_ref().map(ToString::to_string),
            role: explanation.role,
            verdict: verdicts.get(id).cloned().unwrap_or(fallback_verdict),
            story: Vec::new(),
            contributions: contributions.clone(),
            promotion: promotion
                .flat_map(|promotion| contribution_rows(&promotion.node, &promotion.contributions))
                .collect(),
        }
    });
    Ok(view_with(instances.collect()))
}

fn changes_to_move(
    spec: &Spec,
    state: &State,
    resource: &ResourceId,
    node: &NodeId,
    has_time: &dyn Fn() -> bool,
) -> (Vec<Otherwise>, plan::SearchCoverage) {
    let change_view = |change_view: plan::SuggestedChange| OtherwiseChange {
        what: change_view.description,
        at: format_origin(change_view.origin.as_ref()),
    };
    let (alternatives, coverage) = plan::changes_to_run_on(spec, state, resource, node, has_time);
    let alternative_view = |changes: Vec<plan::SuggestedChange>| Otherwise {
        node: node.to_string(),
        changes: changes.into_iter().map(change_view).collect(),
    };
    (alternatives.into_iter().map(alternative_view).collect(), coverage)
}

/// One row for each contribution, followed by indented rows for its causes.
fn contribution_rows(node: &NodeId, contributions: &[plan::ScoreContribution]) -> Vec<Contribution> {
    let row = |contribution: &plan::ScoreContribution, indent: &str| Contribution {
        node: node.to_string(),
        score: contribution.score.value(),
        reason: format!("{indent}{}", contribution.what),
        at: format_origin(contribution.origin.as_ref()),
    };
    let with_cause = |contribution: &plan::ScoreContribution| {
        std::iter::once(row(contribution, ""))
            .chain(contribution.because.iter().map(|cause| row(cause, "  ")))
            .collect::<Vec<_>>()
    };
    contributions.iter().flat_map(with_cause).collect()
}

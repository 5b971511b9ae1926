//! Turns the planner's results into the texts and views of the API.
//!
//! Input: spec, state and action graph. Output: views. The daemon uses this for its own cluster, and some commands use
//! it for a given spec and state.

use super::status::held_up::{self, HeldUp, Remedy};
use crate::error::{ApiError, ErrorCode};
use crate::types::{Contribution, Otherwise, OtherwiseChange, Verdict as Word, VerdictView, WhyInstance, WhyView};
use hafen_model::{InstanceId, Kind, NodeId, Origin, Reason, ResourceId, Spec};
use hafen_plan::{self as plan, Graph, Verdict};
use hafen_state::{Membership, State, TrustKey};
use std::collections::BTreeMap;

/// The verdict for each instance. It comes from the action graph, and for instances without an action from the
/// assignment.
pub fn verdicts(spec: &Spec, state: &State, graph: &Graph) -> BTreeMap<InstanceId, VerdictView> {
    let mut all = plan::assign(spec, state).verdicts;
    for (instance, verdict) in graph.verdicts() {
        // The graph's verdict about an action under way is more exact than "the place is right".
        let silent = matches!(all.get(instance), None | Some(Verdict::Keep | Verdict::Act));
        if silent || matches!(verdict, Verdict::Blocked(_)) {
            all.insert(instance.clone(), verdict.clone());
        }
    }
    let steps: Vec<InstanceId> = all
        .iter()
        .filter(|(_, verdict)| matches!(verdict, Verdict::Act))
        .map(|(instance, _)| instance.clone())
        .collect();
    let by_hand = plan::stopped_by_hand(spec, state, &all);
    // A stopped clone has no copies, and so no verdicts.
    for name in spec.clones_by_resource().into_keys() {
        let id = InstanceId::plain(name.clone());
        let by_manifest = crate::operate::stopped_by_manifest(spec, [name]).is_some();
        let has_copies = all.range(&id..).next().is_some_and(|(copy, _)| copy.resource == *name);
        if !has_copies && (by_manifest || by_hand.why(&id, &Verdict::Keep).is_some()) {
            all.insert(id, Verdict::Keep);
        }
    }
    let stopped = |instance: &InstanceId, verdict: &Verdict| {
        by_hand.why(instance, verdict).filter(|_| !state.claims.keys().any(|key| &key.instance == instance))
    };
    let remedies = held_up::remedies(spec, state, &all);
    all.iter()
        .map(|(instance, verdict)| {
            let at = spec.origin(Kind::Resource, instance.resource.as_str()).map(ToString::to_string);
            if let Some(stopped) = stopped(instance, verdict) {
                let next = Some(format!("`hafen start {}`", stopped.named));
                let told = VerdictView { at, next, ..VerdictView::new(Word::Keep, stop_words(&stopped)) };
                return (instance.clone(), told);
            }
            let told = match verdict {
                // An instance that only waits for another action is also shown as "on its way".
                Verdict::Wait(reason @ Reason::After { instance: first, .. }) if steps.contains(first) => {
                    VerdictView::new(Word::Act, reason.to_string())
                }
                Verdict::Blocked(reason @ Reason::Unmanaged) if state.runs_as_told(instance) => {
                    VerdictView::new(Word::Keep, format!("left alone: {reason}"))
                }
                Verdict::Keep | Verdict::Act | Verdict::Wait(_) | Verdict::Blocked(_) => word(instance, verdict),
            };
            (instance.clone(), VerdictView { at, ..with_remedy(told, remedies.get(instance)) })
        })
        .collect()
}

/// Who stopped a service, and the command that starts it.
fn stop_words(stopped: &plan::Stopped<'_>) -> String {
    let (named, by) = (stopped.named, &stopped.by.by);
    let next = format!("`hafen start {named}`");
    if !stopped.itself {
        return format!("needs {named}, which {by} stopped; {next} starts it");
    }
    let until = stopped.by.expires_ms.and_then(|ms| jiff::Timestamp::from_second(i64::try_from(ms / 1000).ok()?).ok());
    let until = until.map_or_else(String::new, |at| format!(" until {at}"));
    let why = if stopped.by.reason.is_empty() { String::new() } else { format!(": {}", stopped.by.reason) };
    format!("stopped by {by}{until}{why}; {next} starts it")
}

/// The planner's verdict in words, with the next command.
pub(crate) fn word(instance: &InstanceId, verdict: &Verdict) -> VerdictView {
    let (word, reason) = match verdict {
        Verdict::Keep => return VerdictView::new(Word::Keep, "as desired"),
        Verdict::Act => return VerdictView::new(Word::Act, "on its way"),
        Verdict::Wait(reason) => (Word::Wait, reason),
        Verdict::Blocked(reason) => (Word::Blocked, reason),
    };
    let next = matches!(reason, Reason::FailedBlocked { .. }).then(|| held_up::cleanup(instance));
    VerdictView { next, held_up: HeldUp::by(reason), ..VerdictView::new(word, reason.to_string()) }
}

/// Adds what would give the instance a node again.
fn with_remedy(told: VerdictView, remedy: Option<&Remedy>) -> VerdictView {
    match remedy {
        Some(Remedy::Undrain(node)) => {
            let held_up = if told.held_up == HeldUp::NoNode { HeldUp::ByItself } else { told.held_up };
            VerdictView { next: Some(format!("`hafen undrain {node}`")), held_up, ..told }
        }
        Some(Remedy::Cleanup) if told.held_up == HeldUp::NoNode => {
            VerdictView { held_up: HeldUp::Failure(told.reason.clone()), ..told }
        }
        Some(Remedy::Cleanup) | None => told,
    }
}

/// Conditions that degrade the cluster although all services run: untested fencing, or a forge that rejects reports.
/// `now_ms`: the present agreed time.
pub fn conditions(state: &State, now_ms: u64) -> Vec<String> {
    let files = state.unsettled_files().into_iter().filter(|files| !files.is_under_way());
    let mut all: Vec<String> = files
        .map(|files| files.to_string())
        .chain(crate::operate::replicas::conditions(state, now_ms))
        .chain(untested(state))
        .collect();
    if let (Some(failing), Some(to)) = (&state.outbox.failing, state.report_to()) {
        let since = timestamp(failing.since_ms);
        all.push(format!("commits are not reported to {} since {since}: {}", to.provider, failing.why));
    }
    all
}

/// A wall time in UTC, as in RFC 3339.
pub(crate) fn timestamp(ms: u64) -> String {
    let at = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.unwrap_or(jiff::Timestamp::MAX).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

fn untested(state: &State) -> Vec<String> {
    let Some(spec) = state.spec() else { return Vec::new() };
    if !spec.cluster.fencing.enabled {
        return match spec.resource_nodes().count() {
            0 | 1 => Vec::new(),
            _ => vec!["fencing is disabled: a lost node blocks what it ran".into()],
        };
    }
    let mut untested = Vec::new();
    for (name, node) in state.nodes.iter().filter(|(_, node)| node.membership != Membership::Left) {
        let levels = node.document.as_ref().map_or(0, |document| document.node.fencing.len()) as u32;
        for level in 0..levels {
            let Some(digest) = State::level_digest(node, level) else { continue };
            if !state.trust.contains_key(&TrustKey { node: name.clone(), level, digest }) {
                untested.push(format!("{name} level {}", level + 1));
            }
        }
    }
    match untested.is_empty() {
        true => Vec::new(),
        false => vec![format!("fencing never tested: {} (hafen fence test NODE)", untested.join(", "))],
    }
}

fn place(origin: Option<&Origin>) -> Option<String> {
    origin.map(ToString::to_string)
}

/// All reasons for the place of a resource, group or clone. With `not`, only the reasons for this node and for the
/// chosen one. `patience` returns whether there is time to compute one more plan, to find changes that would move the
/// resource to `not`.
///
/// # Errors There is no such resource. The hint names the most similar name.
pub fn why(
    spec: &Spec,
    state: &State,
    graph: &Graph,
    resource: &ResourceId,
    not: Option<&NodeId>,
    patience: &dyn Fn() -> bool,
) -> Result<WhyView, ApiError> {
    if let Some(node) = not.filter(|node| !spec.nodes.contains_key(*node) && !state.nodes.contains_key(*node)) {
        return Err(ApiError::new(ErrorCode::NoSuchObject, format!("no node `{node}`")));
    }
    let (changes, tried) = match not {
        Some(node) => otherwise(spec, state, resource, node, patience),
        None => (Vec::new(), plan::Tried::All),
    };
    let view = |instances| WhyView {
        api_version: Default::default(),
        kind: Default::default(),
        resource: resource.to_string(),
        instances,
        otherwise: changes,
        otherwise_cut_short: tried == plan::Tried::CutShort,
        commits: Vec::new(),
    };
    let Some(explained) = plan::explain(spec, state, resource) else {
        if state.has_resource(resource) {
            // The resource still runs, but the manifests do not contain it any more, so there are no reasons for a
            // place.
            return Ok(view(Vec::new()));
        }
        let known = spec.resources.keys().chain(spec.groups.keys()).chain(spec.clones.keys());
        let error = ApiError::new(ErrorCode::NoSuchObject, format!("no resource `{resource}`"));
        return Err(match hafen_model::text::suggest::nearest(resource.as_str(), known.map(ResourceId::as_str)) {
            Some(near) => error.hint(format!("did you mean `{near}`?")),
            None => error,
        });
    };
    let words = verdicts(spec, state, graph);
    // With `not`, show this node and the chosen one for comparison.
    let told = |node: &NodeId, chosen: bool| not.is_none_or(|not| not == node || chosen);
    let mut nodes: Vec<_> = explained.nodes.iter().filter(|(node, e)| told(node, e.chosen)).collect();
    // The best node comes first.
    nodes.sort_by_key(|(node, explanation)| (std::cmp::Reverse(explanation.score), *node));
    let mut contributions = Vec::new();
    for (node, explanation) in nodes {
        if explanation.contributions.is_empty() && not == Some(node) {
            let reason = "could run it; nothing speaks for or against it".to_owned();
            contributions.push(Contribution { node: node.to_string(), score: 0, reason, at: None });
        }
        contributions.extend(rows(node, &explanation.contributions));
    }
    let instances = explained.instances.iter().map(|explanation| {
        let id = &explanation.instance;
        let claims = state.claims.keys().filter(|key| &key.instance == id).map(|key| key.node.to_string());
        let own = word(id, &explanation.verdict);
        let promotion = explained.promotion.iter().filter(|promotion| &promotion.instance == id);
        WhyInstance {
            instance: id.to_string(),
            runs_on: claims.collect(),
            assigned_to: explanation.node.as_ref().map(ToString::to_string),
            role: explanation.role,
            verdict: words.get(id).cloned().unwrap_or(own),
            story: Vec::new(),
            contributions: contributions.clone(),
            promotion: promotion.flat_map(|promotion| rows(&promotion.node, &promotion.contributions)).collect(),
        }
    });
    Ok(view(instances.collect()))
}

fn otherwise(
    spec: &Spec,
    state: &State,
    resource: &ResourceId,
    node: &NodeId,
    patience: &dyn Fn() -> bool,
) -> (Vec<Otherwise>, plan::Tried) {
    let change = |change: plan::Change| OtherwiseChange { what: change.what, at: place(change.origin.as_ref()) };
    let (found, tried) = plan::otherwise(spec, state, resource, node, patience);
    let told = |changes: Vec<plan::Change>| Otherwise {
        node: node.to_string(),
        changes: changes.into_iter().map(change).collect(),
    };
    (found.into_iter().map(told).collect(), tried)
}

/// One row for each contribution, followed by indented rows for its causes.
fn rows(node: &NodeId, parts: &[plan::Contribution]) -> Vec<Contribution> {
    let row = |part: &plan::Contribution, indent: &str| Contribution {
        node: node.to_string(),
        score: part.score.value(),
        reason: format!("{indent}{}", part.what),
        at: place(part.origin.as_ref()),
    };
    let with_cause = |part: &plan::Contribution| {
        std::iter::once(row(part, "")).chain(part.because.iter().map(|cause| row(cause, "  "))).collect::<Vec<_>>()
    };
    parts.iter().flat_map(with_cause).collect()
}

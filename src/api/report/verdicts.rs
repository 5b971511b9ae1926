//! Turns the planner's verdicts into the views of the API.
//!
//! It builds a [`VerdictView`] for each instance from the manifests, the state and the graph of planned actions. A
//! verdict says whether an instance is as desired, has an action in progress, waits, or is blocked.

pub use super::problems::degraded_health_messages;
pub use super::why::resource::why_view;

use super::problems::text::cleanup_command_hint;
use super::status::blockers::{self, Remedy};
use crate::types::{HeldUp, Verdict, VerdictView};
use hafen_model::{InstanceId, Kind, Reason, Spec, TargetRole};
use hafen_plan::{self as plan, Graph, InstanceVerdict, OperatorStop, OperatorStops};
use hafen_state::State;
use std::collections::BTreeMap;

/// The verdict for each instance. It comes from the action graph, and for instances without an action from the
/// assignment.
pub fn verdict_views(spec: &Spec, state: &State, graph: &Graph) -> BTreeMap<InstanceId, VerdictView> {
    let mut verdicts = merge_placement_and_graph_verdicts(spec, state, graph);
    let operator_stops = plan::operator_stops(spec, state, &verdicts);
    add_verdicts_for_stopped_clones(spec, &operator_stops, &mut verdicts);
    let remedies = blockers::remedies(spec, state, &verdicts);

    let mut views = BTreeMap::new();
    for (instance, verdict) in &verdicts {
        let mut view = if let Some(stop) = operator_stops.stop_affecting(instance, verdict)
            && !state.claims.keys().any(|key| key.instance == *instance)
        {
            stopped_by_operator_view(&stop)
        } else {
            with_remedy(view_hiding_harmless_waits(state, &verdicts, instance), remedies.get(instance))
        };
        view.at = spec.origin(Kind::Resource, instance.resource.as_str()).map(ToString::to_string);
        views.insert(instance.clone(), view);
    }
    views
}

/// Merges the verdicts of the placement with those of the action graph. The graph's verdict wins if it is `Blocked`, or
/// if the placement has no reason to wait.
fn merge_placement_and_graph_verdicts(
    spec: &Spec,
    state: &State,
    graph: &Graph,
) -> BTreeMap<InstanceId, InstanceVerdict> {
    let mut verdicts = plan::assign(spec, state).verdicts;
    for (instance, verdict) in graph.verdicts() {
        // A verdict of `Keep` or `Act` from `plan::assign` only says that the instance has a node. The action graph
        // also knows whether the instance's actions must wait, so its verdict is preferred.
        let placement_has_no_obstacle =
            matches!(verdicts.get(instance), None | Some(InstanceVerdict::Keep | InstanceVerdict::Act));
        if placement_has_no_obstacle || matches!(verdict, InstanceVerdict::Blocked(_)) {
            verdicts.insert(instance.clone(), verdict.clone());
        }
    }
    verdicts
}

/// Adds a verdict for each clone that is stopped on purpose. Such a clone has no instances, so the planner gives it no
/// verdict.
fn add_verdicts_for_stopped_clones(
    spec: &Spec,
    operator_stops: &OperatorStops<'_>,
    verdicts: &mut BTreeMap<InstanceId, InstanceVerdict>,
) {
    for name in spec.clones_by_resource().into_keys() {
        let id = InstanceId::plain(name.clone());
        let has_instances = verdicts.range(&id..).next().is_some_and(|(instance, _)| instance.resource == *name);
        let is_stopped_by_manifest =
            spec.resources.get(name).is_some_and(|resource| resource.target_role == TargetRole::Stopped);
        if !has_instances
            && (is_stopped_by_manifest || operator_stops.stop_affecting(&id, &InstanceVerdict::Keep).is_some())
        {
            verdicts.insert(id, InstanceVerdict::Keep);
        }
    }
}

/// Says who stopped a service, and which command starts it.
fn stopped_by_operator_view(stop: &OperatorStop<'_>) -> VerdictView {
    let stop_override = stop.stop_override;
    let mut reason;
    if stop.is_stopped_directly {
        reason = format!("stopped by {}", stop_override.by);
        if let Some(expires_ms) = stop_override.expires_ms
            && let Ok(seconds) = i64::try_from(expires_ms / 1000)
            && let Ok(time) = jiff::Timestamp::from_second(seconds)
        {
            reason += &format!(" until {time}");
        }
        if !stop_override.reason.is_empty() {
            reason += &format!(": {}", stop_override.reason);
        }
    } else {
        reason = format!("needs {}, which {} stopped", stop.stopped_name, stop_override.by);
    }
    let start_command = format!("`hafen start {}`", stop.stopped_name);
    reason += &format!("; {start_command} starts it");
    VerdictView { next: Some(start_command), ..VerdictView::new(Verdict::Keep, reason) }
}

/// Like [`verdict_view`], but hides two harmless cases. An instance that waits for a dependency in progress is shown as
/// in progress. An unmanaged instance that runs is shown as settled.
fn view_hiding_harmless_waits(
    state: &State,
    verdicts: &BTreeMap<InstanceId, InstanceVerdict>,
    instance: &InstanceId,
) -> VerdictView {
    match &verdicts[instance] {
        InstanceVerdict::Wait(reason @ Reason::After { instance: dependency, .. })
            if verdicts.get(dependency) == Some(&InstanceVerdict::Act) =>
        {
            VerdictView::new(Verdict::Act, reason.to_string())
        }
        InstanceVerdict::Blocked(reason @ Reason::Unmanaged) if state.is_instance_running_and_idle(instance) => {
            VerdictView::new(Verdict::Keep, format!("left alone: {reason}"))
        }
        verdict => verdict_view(instance, verdict),
    }
}

/// Converts the planner's verdict on an instance to its API view, with the reason as text and a suggested command.
pub(crate) fn verdict_view(instance: &InstanceId, verdict: &InstanceVerdict) -> VerdictView {
    let (kind, reason) = match verdict {
        InstanceVerdict::Keep => return VerdictView::as_desired(),
        InstanceVerdict::Act => return VerdictView::new(Verdict::Act, "on its way"),
        InstanceVerdict::Wait(reason) => (Verdict::Wait, reason),
        InstanceVerdict::Blocked(reason) => (Verdict::Blocked, reason),
    };
    let next_step = match reason {
        Reason::FailedBlocked { .. } => Some(cleanup_command_hint(&instance.resource)),
        _ => None,
    };
    VerdictView {
        next: next_step,
        held_up: blockers::classify_blocking_reason(reason),
        ..VerdictView::new(kind, reason.to_string())
    }
}

/// Adds to the verdict of an instance without a node what would let it run again. If ending a drain would help, the
/// verdict suggests `hafen undrain`. If clearing failures would help, it names the failures as the cause.
fn with_remedy(view: VerdictView, remedy: Option<&Remedy>) -> VerdictView {
    match remedy {
        Some(Remedy::Undrain(node)) => {
            let blocker = if view.held_up == HeldUp::NoNode { HeldUp::Unrelated } else { view.held_up };
            VerdictView { next: Some(format!("`hafen undrain {node}`")), held_up: blocker, ..view }
        }
        Some(Remedy::Cleanup) if view.held_up == HeldUp::NoNode => {
            VerdictView { held_up: HeldUp::Failure(view.reason.clone()), ..view }
        }
        Some(Remedy::Cleanup) | None => view,
    }
}

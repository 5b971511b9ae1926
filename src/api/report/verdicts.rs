//! Turns the planner's verdicts into the views of the API.
//!
//! It builds a [`VerdictView`] for each instance from the manifests, the state and the graph of planned actions. A
//! verdict says whether an instance is as desired, has an action in progress, waits, or is blocked.

pub use super::problems::degraded_health_messages;
pub use super::why::resource::why_view;

use super::overview::operation_that_ends_override;
use super::problems::text::{cleanup_command_hint, start_node_hint};
use super::status::blockers;
use super::text::button_label_and_cli_command;
use crate::types::{HeldUp, Verdict, VerdictView};
use hafen_model::{InstanceId, Kind, Reason, Spec};
use hafen_plan::{self as plan, Diagnosis, Graph, InstanceVerdict, ObstacleHint, OperatorStop, Remedy};
use hafen_state::State;
use std::collections::BTreeMap;

/// The verdict for each instance, with its cause and the next step.
pub fn verdict_views(spec: &Spec, state: &State, graph: &Graph) -> BTreeMap<InstanceId, VerdictView> {
    let Diagnosis { verdicts, remedies } = plan::diagnose(spec, state, graph);
    let operator_stops = plan::operator_stops(spec, state, &verdicts);

    let mut views = BTreeMap::new();
    for (instance, verdict) in &verdicts {
        let mut view = if let Some(stop) = operator_stops.stop_affecting(instance, verdict)
            && !state.claims.keys().any(|key| key.instance == *instance)
        {
            stopped_by_operator_view(&stop)
        } else {
            view_hiding_harmless_waits(state, &verdicts, instance)
        };
        if let Some(remedy) = remedies.get(instance) {
            add_remedy(&mut view, state, instance, remedy);
        }
        view.at = spec.origin(Kind::Resource, instance.resource.as_str()).map(ToString::to_string);
        views.insert(instance.clone(), view);
    }
    views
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

/// Adds the next step to the verdict of an instance that cannot run, and records what the instance waits for.
fn add_remedy(view: &mut VerdictView, state: &State, instance: &InstanceId, remedy: &Remedy) {
    match remedy {
        Remedy::Cleanup(resource) => {
            if view.held_up == HeldUp::NoNode && *resource == instance.resource {
                view.held_up = HeldUp::Failure(view.reason.clone());
            }
            view.next = Some(cleanup_command_hint(resource));
        }
        Remedy::EndOverride(id) => {
            if let Some(operation) = state.overrides.get(id).and_then(operation_that_ends_override) {
                let (_, command) = button_label_and_cli_command(&operation);
                view.next = Some(format!("`{command}`"));
            }
        }
        Remedy::ReturnNode(node) => {
            view.held_up = HeldUp::Node { name: node.to_string(), unproven_reason: None };
            view.next = Some(start_node_hint(node.as_str()));
        }
        Remedy::ChangeManifests(origin) => view.next = Some(ObstacleHint::ChangeManifests(origin.clone()).to_string()),
    }
}

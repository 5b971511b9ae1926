//! Turns the planner's verdicts into the views of the API.
//!
//! It builds a [`VerdictView`] for each instance from the manifests, the state and the graph of planned actions. A
//! verdict says whether an instance is as desired, has an action in progress, waits, or is blocked.

pub use super::problems::degrading_problems;
pub use super::why::resource::{mark_as_outdated, why_view};

use super::blockers;
use super::remedies::describe_remedy;
use super::text::join_names;
use crate::report::remedies::{cleanup_command_hint, confirm_off_hint};
use crate::types::{HeldUp, Verdict, VerdictView};
use hafen_model::compat::{FailureText, QUOTED_OUTPUT_SEPARATOR};
use hafen_model::{InstanceId, Kind, NodeId, Reason, Spec};
use hafen_plan::{self as plan, Diagnosis, Graph, InstanceVerdict, OperatorStop, Remedy, Setting, StepKind};
use hafen_state::{Override, OverrideKind, State};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The reason for an instance that hafen acts on, if nothing more specific is known.
pub(super) const ACTION_IN_PROGRESS: &str = "action in progress";

/// The verdict for each instance, with its cause and the next step.
pub fn verdict_views(spec: &Spec, state: &State, graph: &Graph) -> BTreeMap<InstanceId, VerdictView> {
    let Diagnosis { verdicts, remedies } = plan::diagnose(spec, state, graph);
    let operator_stops = plan::operator_stops(spec, state, &verdicts);

    let steps = steps_by_instance(graph);
    let probes = graph.vertex_by_step.keys().filter(|(kind, _)| *kind == StepKind::Probe);
    let pending_probes = BTreeMap::from_iter(probes.map(|(_, key)| (&key.instance.resource, &key.node)));
    let instances_in_progress = plan::instances_in_progress(&verdicts);
    let views_after_maintenance = LazyCell::new(|| views_after_maintenance(spec, state));
    let mut views = BTreeMap::new();
    for (instance, verdict) in &verdicts {
        let is_active = state.claims_of(&instance.resource).any(|(key, _)| key.instance == *instance);
        // A maintenance is not the cause of a stop that was asked for.
        if !is_active
            && *verdict == InstanceVerdict::Blocked(Reason::Unmanaged)
            && let Some(view) = views_after_maintenance.get(instance)
            && view.verdict == Verdict::Keep
        {
            views.insert(instance.clone(), view.clone());
            continue;
        }
        // Until the probes are back, it is unknown whether somebody else has started it.
        if !is_active
            && *verdict == InstanceVerdict::Blocked(Reason::Unmanaged)
            && let Some(node) = pending_probes.get(&instance.resource)
        {
            let verdict = InstanceVerdict::Wait(Reason::NotProbed { node: (*node).clone() });
            views.insert(
                instance.clone(),
                view_hiding_harmless_waits(state, instance, &verdict, &instances_in_progress),
            );
            continue;
        }
        let mut view = match operator_stops.stop_affecting(instance, verdict) {
            Some(stop) if !is_active => stopped_by_operator_view(&stop),
            // The instance has lost its node only because it must run with the stopped service.
            Some(_) if matches!(verdict, InstanceVerdict::Blocked(Reason::NoNode { .. })) => {
                VerdictView::new(Verdict::Act, "stopping")
            }
            Some(_) | None => view_hiding_harmless_waits(state, instance, verdict, &instances_in_progress),
        };
        if *verdict == InstanceVerdict::Act && view.verdict == Verdict::Act {
            view.reason = describe_steps(steps.get(instance).map_or(&[], Vec::as_slice)).to_owned();
        }
        if let Some(remedy) = remedies.get(instance) {
            add_cause_from_remedy(&mut view, state, instance, verdict, remedy);
            view.next = describe_remedy(spec, state, remedy);
        }
        view.at = spec.origin(Kind::Resource, instance.resource.as_str()).map(ToString::to_string);
        views.insert(instance.clone(), view);
    }
    views
}

/// The views that would follow if operators ended all maintenance. Empty if there is none to end.
fn views_after_maintenance(spec: &Spec, state: &State) -> BTreeMap<InstanceId, VerdictView> {
    if !state.overrides.values().any(|entry| entry.kind == OverrideKind::Maintenance) {
        return BTreeMap::new();
    }
    let mut later_state = state.clone();
    later_state.suppose().ignore_overrides(|_, entry| entry.kind == OverrideKind::Maintenance);
    verdict_views(spec, &later_state, &plan::order(spec, &later_state))
}

fn steps_by_instance(graph: &Graph) -> BTreeMap<&InstanceId, Vec<(&StepKind, &NodeId)>> {
    let mut steps: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (kind, key) in graph.vertex_by_step.keys() {
        steps.entry(&key.instance).or_default().push((kind, &key.node));
    }
    steps
}

/// What the planned steps of one instance amount to, such as "starting" or "moving".
fn describe_steps(steps: &[(&StepKind, &NodeId)]) -> &'static str {
    let node_of = |wanted: StepKind| steps.iter().find(|(kind, _)| **kind == wanted).map(|(_, node)| *node);
    if node_of(StepKind::MigrateTo).or(node_of(StepKind::MigrateFrom)).is_some() {
        return "migrating live";
    }
    match (node_of(StepKind::Stop), node_of(StepKind::Start)) {
        (Some(from), Some(to)) if from == to => "restarting",
        (Some(_), Some(_)) => "moving",
        (Some(_), None) => "stopping",
        (None, Some(_)) => "starting",
        (None, None) if node_of(StepKind::Promote).is_some() => "promoting",
        (None, None) if node_of(StepKind::Demote).is_some() => "demoting",
        (None, None) if node_of(StepKind::Reload).is_some() => "reloading",
        (None, None) => ACTION_IN_PROGRESS,
    }
}

/// Says who stopped a service, and which command starts it.
fn stopped_by_operator_view(stop: &OperatorStop<'_>) -> VerdictView {
    let stop_override = stop.stop_override;
    let mut reason;
    if stop.is_stopped_directly {
        reason = format!("stopped by {}", plan::describe_override(stop_override));
        if let Some(expires_ms) = stop_override.expires_ms
            && let Ok(seconds) = i64::try_from(expires_ms / 1000)
            && let Ok(time) = jiff::Timestamp::from_second(seconds)
        {
            reason += &format!(", until {time}");
        }
    } else {
        reason = format!("stopped because it depends on {}, which {} has stopped", stop.stopped_name, stop_override.by);
    }
    let start_command = format!("`hafen start {}`", stop.stopped_name);
    reason += &format!("; to start it, run {start_command}");
    VerdictView { next: Some(start_command), ..VerdictView::new(Verdict::Keep, reason) }
}

/// Like [`verdict_view`], but hides two harmless cases. An instance that waits for a dependency in progress is shown as
/// in progress. An unmanaged instance that is known to run is shown as settled.
fn view_hiding_harmless_waits(
    state: &State,
    instance: &InstanceId,
    verdict: &InstanceVerdict,
    instances_in_progress: &BTreeSet<InstanceId>,
) -> VerdictView {
    match verdict {
        InstanceVerdict::Wait(reason) if instances_in_progress.contains(instance) => {
            VerdictView::new(Verdict::Act, reason.to_string())
        }
        // People may have stopped the service during the maintenance, and only the awaited monitor will show that.
        InstanceVerdict::Blocked(Reason::Unmanaged) if state.awaited_monitors.contains_key(&instance.resource) => {
            VerdictView::new(Verdict::Act, "being checked after maintenance")
        }
        InstanceVerdict::Blocked(reason @ Reason::Unmanaged) if state.is_instance_running_and_idle(instance) => {
            VerdictView::new(Verdict::Keep, format!("running; {reason}"))
        }
        verdict => verdict_view(instance, verdict),
    }
}

/// Converts the planner's verdict on an instance to its API view, with the reason as text and a suggested command.
pub(crate) fn verdict_view(instance: &InstanceId, verdict: &InstanceVerdict) -> VerdictView {
    let (kind, reason) = match verdict {
        InstanceVerdict::Keep => return VerdictView::as_desired(),
        InstanceVerdict::Act => return VerdictView::new(Verdict::Act, ACTION_IN_PROGRESS),
        InstanceVerdict::Wait(reason) => (Verdict::Wait, reason),
        InstanceVerdict::Blocked(reason) => (Verdict::Blocked, reason),
    };
    // The text of two reasons ends with a command, which belongs into the next step.
    let (text, next_step) = match reason {
        Reason::FailedBlocked { what } => (what.clone(), Some(cleanup_command_hint(&instance.resource))),
        Reason::FencingFailed { node, why } => (
            format!("{node} could not be fenced{QUOTED_OUTPUT_SEPARATOR} {why}"),
            Some(confirm_off_hint(node.as_str())),
        ),
        _ => (reason.to_string(), None),
    };
    VerdictView {
        next: next_step,
        retrying: matches!(reason, Reason::Backoff { .. }),
        held_up: blockers::classify_blocking_reason(reason),
        ..VerdictView::new(kind, text)
    }
}

/// Adds what the remedy tells about the cause of an instance that cannot run: what the instance waits for, and the
/// details that the planner's reason lacks.
fn add_cause_from_remedy(
    view: &mut VerdictView,
    state: &State,
    instance: &InstanceId,
    verdict: &InstanceVerdict,
    remedy: &Remedy,
) {
    match remedy {
        Remedy::Cleanup(resource) => {
            if *resource == instance.resource && view.held_up == HeldUp::NoNode {
                view.held_up = HeldUp::Failure(view.reason.clone());
            } else if *resource != instance.resource && matches!(view.held_up, HeldUp::Failure(_)) {
                view.held_up = HeldUp::Dependency(resource.to_string());
            }
        }
        Remedy::StopByHand { resource, node: None } => {
            let nodes: Vec<&str> = state.claims_of(resource).map(|(key, _)| key.node.as_str()).collect();
            view.reason = format!("too many instances are active (on {})", join_names(&nodes));
        }
        Remedy::EndOverride(id) => {
            if let Some(maintenance) = state.overrides.get(id)
                && maintenance.kind == OverrideKind::Maintenance
                && *verdict == InstanceVerdict::Blocked(Reason::Unmanaged)
            {
                view.reason = describe_outage_in_maintenance(state, instance, maintenance);
            }
        }
        Remedy::ChangeSetting { setting: Setting::Managed, .. } => {
            view.reason = "not started, because its manifest has `managed: false`".to_owned();
        }
        Remedy::ChangeSetting { setting: Setting::NoMaintenance, .. } => {
            view.reason = "not started, because its manifest has `maintenance: true`".to_owned();
        }
        Remedy::ReturnNode(node) => view.held_up = HeldUp::Node { name: node.to_string(), unproven_reason: None },
        Remedy::RepairNodes { .. }
        | Remedy::StopByHand { node: Some(_), .. }
        | Remedy::ChangeManifests(_)
        | Remedy::ChangeSetting { setting: Setting::Started, .. }
        | Remedy::RepairDisk(_) => {}
    }
}

fn describe_outage_in_maintenance(state: &State, instance: &InstanceId, maintenance: &Override) -> String {
    let cause = format!("{} is in maintenance (set by {})", maintenance.scope, plan::describe_override(maintenance));
    for (key, claim) in state.claims_of(&instance.resource) {
        if key.instance == *instance
            && let Some(failure) = &claim.failure
        {
            let failure = FailureText::without_key(&failure.text, key);
            let failure = failure.trim_end_matches([' ', ':', '.']);
            return format!("it has failed on {}, and is not restarted because {cause}. Failure: {failure}", key.node);
        }
    }
    format!("not started, because {cause}")
}

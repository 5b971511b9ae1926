//! Converts the planner's transition (the actions from the current to the desired placement) to a [`PlanView`]. Used
//! for a cluster whose target is unknown.
//!
//! A CIB, or a State document without a target, has no manifests to compare with. So this plan has no changes of
//! documents and no estimates, only actions and outages.

use hafen_api::report::planned;
use hafen_api::types::{Impact, OutageView, PlanView, PlannedAction};
use hafen_model::{InstanceId, Kind, NodeId, Reason, Spec};
use hafen_plan::{InstanceVerdict, SequencedEntry, TransitionAction, TransitionOp, TransitionOutcome};
use hafen_state::State;
use std::collections::BTreeMap;

/// Plans the actions that bring a cluster to its desired placement, as the [`PlanView`] that the daemon would return.
pub fn plan_view(spec: &Spec, state: &State) -> PlanView {
    let transition = hafen_plan::transition(spec, state);
    let actions = unblocked_actions_in_order(spec, &transition);
    let mut outages: Vec<OutageView> = actions.iter().filter_map(outage_caused_by).collect();
    outages.dedup();
    let unplaced = planned::unplaced_instances(spec, state, &transition.assignment, |name: &str| {
        manifest_position(spec, Kind::Resource, name)
    });
    PlanView {
        from: Some("the state".to_owned()),
        actions,
        outages,
        unplaced,
        warnings: warnings(&transition),
        ..PlanView::default()
    }
}

/// The fencing operations and the actions that are not blocked, in an order in which they can be executed.
fn unblocked_actions_in_order(spec: &Spec, transition: &TransitionOutcome) -> Vec<PlannedAction> {
    let steps: Vec<&SequencedEntry> = transition.sequence.iter().filter(|step| !is_blocked(transition, step)).collect();
    let position_by_entry: BTreeMap<usize, u32> =
        steps.iter().zip(0..).map(|(step, position)| (step.entry, position)).collect();
    let mut actions = Vec::new();
    for step in steps {
        let mut action = match action_index(transition, step) {
            Some(index) => resource_action(spec, transition, index),
            None => fence_action(spec, &transition.fenced[step.entry]),
        };
        action.after = step.after.iter().filter_map(|entry| position_by_entry.get(entry).copied()).collect();
        action.after.sort_unstable();
        actions.push(action);
    }
    actions
}

/// The index of a step in `outcome.actions`. `None` if the step is a fencing operation. `step.entry` counts the fencing
/// operations first, then the actions.
fn action_index(transition: &TransitionOutcome, step: &SequencedEntry) -> Option<usize> {
    step.entry.checked_sub(transition.fenced.len())
}

fn is_blocked(transition: &TransitionOutcome, step: &SequencedEntry) -> bool {
    action_index(transition, step).is_some_and(|index| transition.actions[index].blocked)
}

fn resource_action(spec: &Spec, transition: &TransitionOutcome, index: usize) -> PlannedAction {
    let action = &transition.actions[index];
    let moved_from = match (&action.from, &action.to) {
        (Some(from), Some(to)) if from != to => Some(from.to_string()),
        _ => None,
    };
    PlannedAction {
        impact: impact_of_action(action),
        object: action.resource.clone(),
        node: node_of_action(action).map(ToString::to_string),
        from: moved_from,
        role: action.to_role,
        reason: reason_for_action(transition, index)
            .map(|reason| reason.message_for(&resource_name(action).into()))
            .unwrap_or_default(),
        at: manifest_position(spec, Kind::Resource, resource_name(action)),
        takes: None,
        after: Vec::new(),
    }
}

fn fence_action(spec: &Spec, node: &NodeId) -> PlannedAction {
    PlannedAction {
        impact: Impact::Fence,
        object: node.to_string(),
        node: Some(node.to_string()),
        from: None,
        role: None,
        reason: Reason::NodeLost { node: node.clone() }.to_string(),
        at: manifest_position(spec, Kind::Node, node.as_str()),
        takes: None,
        after: Vec::new(),
    }
}

/// Why an action is planned. Returns the first of these that exists: the reason why the instance is placed on its node,
/// the reason why an instance of the resource waits, the reason of the action's first step. `Reason::InPlace` is
/// skipped, because it does not explain a change.
fn reason_for_action(transition: &TransitionOutcome, index: usize) -> Option<&Reason> {
    let action = &transition.actions[index];
    let assignment = &transition.assignment;
    let first_instance = InstanceId { resource: resource_name(action).into(), number: None };
    let instances =
        assignment.placements.range(&first_instance..).take_while(|(id, _)| id.resource == first_instance.resource);

    let mut placements = instances.clone().filter_map(|(_, placement)| placement.as_ref());
    if let Some(placement) = placements.find(|placement| Some(&placement.node) == node_of_action(action))
        && placement.reason != Reason::InPlace
    {
        return Some(&placement.reason);
    }
    for (id, _) in instances {
        if let Some(InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason)) = assignment.verdicts.get(id) {
            return Some(reason);
        }
    }
    transition.reasons[index].as_ref().filter(|reason| **reason != Reason::InPlace)
}

/// The name of the resource, without the number of the instance.
fn resource_name(action: &TransitionAction) -> &str {
    action.resource.split(':').next().unwrap_or("")
}

/// The node where the instance ends up, or else the node where it is stopped.
fn node_of_action(action: &TransitionAction) -> Option<&NodeId> {
    action.to.as_ref().or(action.from.as_ref())
}

fn manifest_position(spec: &Spec, kind: Kind, name: &str) -> Option<String> {
    spec.origin(kind, name).map(ToString::to_string)
}

fn outage_caused_by(action: &PlannedAction) -> Option<OutageView> {
    if !matches!(action.impact, Impact::Restart | Impact::Move | Impact::Stop) {
        return None;
    }
    Some(OutageView {
        reason: None,
        object: action.object.clone(),
        node: action.from.clone().or_else(|| action.node.clone()),
        role: None,
        lasts: None,
        returns: action.impact != Impact::Stop,
        at: action.at.clone(),
    })
}

fn warnings(transition: &TransitionOutcome) -> Vec<String> {
    let mut warnings = Vec::new();
    for node in &transition.unfenced {
        warnings.push(format!("{node} must be unfenced first"));
    }
    for action in transition.actions.iter().filter(|action| action.blocked) {
        let resource = &action.resource;
        let op = op_label(action.op);
        warnings.push(format!("{resource}: {op} is blocked, because it must follow an action that will not run"));
    }
    warnings
}

fn op_label(op: TransitionOp) -> &'static str {
    match op {
        TransitionOp::Start => "start",
        TransitionOp::Stop => "stop",
        TransitionOp::Move => "move",
        TransitionOp::Migrate => "migrate",
        TransitionOp::Recover => "recover",
        TransitionOp::Restart => "restart",
        TransitionOp::Reload => "reload",
        TransitionOp::Promote => "promote",
        TransitionOp::Demote => "demote",
        TransitionOp::Repromote => "repromote",
    }
}

fn impact_of_action(action: &TransitionAction) -> Impact {
    match action.op {
        TransitionOp::Start => Impact::Start,
        TransitionOp::Stop => Impact::Stop,
        TransitionOp::Recover if action.from != action.to => Impact::Move,
        TransitionOp::Recover | TransitionOp::Restart => Impact::Restart,
        TransitionOp::Move => Impact::Move,
        TransitionOp::Migrate => Impact::Migrate,
        TransitionOp::Reload => Impact::Reload,
        TransitionOp::Promote => Impact::Promote,
        TransitionOp::Demote | TransitionOp::Repromote => Impact::Demote,
    }
}

//! Converts the results of `whatif` to the documents of `-o json`.

use crate::types::{BarView, HomeView, HomelessView, LackView, QuorumView, SimulationView, StoryLine, StoryWord};
use hafen_model::{Kind, Spec};
use hafen_plan::StepKind;
use hafen_state::ClaimKey;
use hafen_whatif::{
    AvailabilityShortfall, PlacementBlocker, RunningResources, SimulationEvent, SimulationEventKind, SimulationResult,
    UnplacedResource,
};
use std::fmt::Display;

/// Converts a simulation to its JSON document: the events of each step, and the final placement of the resources.
pub fn simulation_view(
    spec: &Spec,
    steps: &[Vec<SimulationEvent>],
    initially_running: &RunningResources,
    result: &SimulationResult,
) -> SimulationView {
    let mut event_views = Vec::new();
    for (step, events) in (1..).zip(steps) {
        event_views.extend(events.iter().map(|event| simulation_event_view(spec, step, event)));
    }
    let mut placements = Vec::new();
    for (resource, nodes) in &result.running.0 {
        placements.extend(nodes.iter().map(|(node, role)| HomeView {
            resource: resource.to_string(),
            node: node.to_string(),
            role: *role,
            stayed: initially_running.nodes_of(resource).contains(&(node.clone(), *role)),
        }));
    }
    SimulationView {
        story: event_views,
        quorum: QuorumView {
            kept: result.connectivity.has_quorum,
            votes: result.connectivity.votes.0 as u32,
            of: result.connectivity.votes.1 as u32,
        },
        fenced: result.fenced.iter().map(ToString::to_string).collect(),
        homes: placements,
        homeless: unplaced_views(spec, &result.newly_unplaced),
        homeless_before: unplaced_views(spec, &result.never_placed),
        unreachable: result.unreachable.iter().map(ToString::to_string).collect(),
        notes: result
            .unset_attributes
            .iter()
            .map(|(name, location)| unset_node_attribute_note(name, location))
            .collect(),
        ..SimulationView::default()
    }
}

fn unset_node_attribute_note(name: &str, location: &str) -> String {
    format!(
        "Location {location} needs the attribute `{name}`, which no label or agent sets; \
         set it with `--attribute {name}=VALUE@NODE`"
    )
}

pub fn unplaced_views(spec: &Spec, resources: &[UnplacedResource]) -> Vec<HomelessView> {
    resources.iter().map(|unplaced| unplaced_view(spec, unplaced)).collect()
}

/// A resource that lacks a node, with what keeps it from running.
fn unplaced_view(spec: &Spec, unplaced: &UnplacedResource) -> HomelessView {
    HomelessView {
        resource: unplaced.resource.to_string(),
        lack: match unplaced.shortfall {
            AvailabilityShortfall::NotRunning => LackView::Nowhere,
            AvailabilityShortfall::TooFewInstances(_, _) => LackView::TooFewCopies,
            AvailabilityShortfall::NotPromoted => LackView::NotPromoted,
        },
        at: spec.origin(Kind::Resource, unplaced.resource.as_str()).map(ToString::to_string),
        cause: unplaced.cause.as_ref().map(|cause| cause.message_for(&unplaced.resource)),
        bars: unplaced.blockers.iter().map(placement_blocker_view).collect(),
    }
}

fn placement_blocker_view(blocker: &PlacementBlocker) -> BarView {
    BarView {
        node: blocker.node.as_ref().map(ToString::to_string),
        why: blocker.reason.clone(),
        at: blocker.origin.as_ref().map(ToString::to_string),
        hint: blocker.hint.clone(),
    }
}

fn simulation_event_view(spec: &Spec, step: u32, event: &SimulationEvent) -> StoryLine {
    StoryLine { step, round: event.round, ..describe_event(spec, &event.kind) }
}

/// Describes a simulated event. `step` and `round` of the result are 0; the caller fills them in.
fn describe_event(spec: &Spec, event: &SimulationEventKind) -> StoryLine {
    match event {
        SimulationEventKind::Fault(fault) => event_line(StoryWord::Fault, fault, ""),
        SimulationEventKind::FaultIgnored(fault, reason) => event_line(StoryWord::Nothing, fault, reason),
        SimulationEventKind::CutOff { node } => {
            event_line(StoryWord::CutOff, node, "no contact with the majority, so it stops its services")
        }
        SimulationEventKind::Reconnected { node } => event_line(StoryWord::Heard, node, "it responds again"),
        SimulationEventKind::QuorumLost { votes, voters } => {
            let reason = format!("{votes} of {voters} voters are connected; quorum needs {}", voters / 2 + 1);
            event_line(StoryWord::QuorumLost, "the cluster", reason)
        }
        SimulationEventKind::QuorumRestored => {
            event_line(StoryWord::QuorumBack, "the cluster", "a majority of the voters is connected again")
        }
        SimulationEventKind::Fenced { node, devices, executor, reason } => {
            let devices: Vec<&str> = devices.iter().map(|device| device.as_str()).collect();
            let reason = format!("with {}: {reason}", devices.join(" and "));
            StoryLine { node: Some(executor.to_string()), ..event_line(StoryWord::Fence, node, reason) }
        }
        SimulationEventKind::WatchdogExpired { node } => {
            event_line(StoryWord::RunOut, node, "reset by its watchdog; its lease has expired")
        }
        SimulationEventKind::LeaseExpired { node } => {
            event_line(StoryWord::LeaseExpired, node, "its lease has expired, and its stateless addresses with it")
        }
        SimulationEventKind::StepDone { kind, key, reason } => {
            instance_event_view(spec, event_keyword_for_step(kind), key, reason)
        }
        SimulationEventKind::StepFailed { operation, key } => {
            instance_event_view(spec, StoryWord::Fail, key, format!("its {operation} fails"))
        }
        SimulationEventKind::NeverSettles => {
            event_line(StoryWord::NoEnd, "the cluster", "never reaches a stable state")
        }
    }
}

fn event_line(what: StoryWord, object: impl Display, reason: impl Display) -> StoryLine {
    StoryLine { step: 0, round: 0, what, object: object.to_string(), node: None, reason: reason.to_string(), at: None }
}

/// Describes a simulated event that concerns an instance on a node.
fn instance_event_view(spec: &Spec, what: StoryWord, key: &ClaimKey, reason: impl Display) -> StoryLine {
    StoryLine {
        node: Some(key.node.to_string()),
        at: spec.origin(Kind::Resource, key.instance.resource.as_str()).map(ToString::to_string),
        ..event_line(what, &key.instance, reason)
    }
}

fn event_keyword_for_step(kind: &StepKind) -> StoryWord {
    match kind {
        StepKind::Start => StoryWord::Start,
        StepKind::Stop => StoryWord::Stop,
        StepKind::Promote => StoryWord::Promote,
        StepKind::Demote => StoryWord::Demote,
        StepKind::Reload => StoryWord::Reload,
        StepKind::MigrateTo => StoryWord::Leave,
        StepKind::MigrateFrom => StoryWord::Arrive,
        StepKind::Fence { .. } => StoryWord::Fence,
        StepKind::Probe | StepKind::Notify { .. } => StoryWord::Nothing,
    }
}

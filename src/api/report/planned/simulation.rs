//! Converts the results of `whatif` to the documents of `-o json`.

use crate::types::{BarView, HomeView, HomelessView, LackView, QuorumView, SimulationView, StoryLine, StoryWord};
use hafen_model::{Kind, Reason, Spec};
use hafen_plan::StepKind;
use hafen_whatif::{
    RunningResources, Shortfall, SimulationEvent, SimulationEventKind, SimulationResult, UnplacedResource,
};

/// What happens, step by step, and how it ends.
pub fn simulation_view(
    spec: &Spec,
    steps: &[Vec<SimulationEvent>],
    before: &RunningResources,
    ending: &SimulationResult,
) -> SimulationView {
    let story = steps.iter().zip(1..).flat_map(|(event, step)| event.iter().map(move |event| (step, event)));
    let mut placements = Vec::new();
    for (resource, nodes) in &ending.running.0 {
        placements.extend(nodes.iter().map(|(node, role)| HomeView {
            resource: resource.to_string(),
            node: node.to_string(),
            role: *role,
            stayed: before.nodes_of(resource).contains(&(node.clone(), *role)),
        }));
    }
    SimulationView {
        story: story.map(|(step, event)| story_line(spec, step, event)).collect(),
        quorum: QuorumView {
            kept: ending.connectivity.has_quorum,
            votes: ending.connectivity.votes.0 as u32,
            of: ending.connectivity.votes.1 as u32,
        },
        fenced: ending.fenced.iter().map(ToString::to_string).collect(),
        homes: placements,
        homeless: ending.newly_unplaced.iter().map(|unplaced| unplaced_view(spec, unplaced)).collect(),
        homeless_before: ending.never_placed.iter().map(|unplaced| unplaced_view(spec, unplaced)).collect(),
        notes: ending.unset_attributes.iter().map(|(name, location)| unset_attribute_note(name, location)).collect(),
        ..SimulationView::default()
    }
}

fn unset_attribute_note(name: &str, location: &str) -> String {
    format!("no label or agent sets `{name}`, which Location {location} asks for: `--attribute {name}=VALUE@NODE` does")
}

pub fn unplaced_view(spec: &Spec, unplaced: &UnplacedResource) -> HomelessView {
    HomelessView {
        resource: unplaced.resource.to_string(),
        lack: match unplaced.shortfall {
            Shortfall::NotRunning => LackView::Nowhere,
            Shortfall::TooFewInstances(_, _) => LackView::TooFewCopies,
            Shortfall::NotPromoted => LackView::NotPromoted,
        },
        at: spec.origin(Kind::Resource, unplaced.resource.as_str()).map(ToString::to_string),
        bars: unplaced
            .blockers
            .iter()
            .map(|blocker| BarView {
                node: blocker.node.as_ref().map(ToString::to_string),
                why: blocker.reason.clone(),
                at: blocker.origin.as_ref().map(ToString::to_string),
                hint: blocker.hint.clone(),
            })
            .collect(),
    }
}

fn story_line(spec: &Spec, step: u32, event: &SimulationEvent) -> StoryLine {
    let location_of = |name: &str| spec.origin(Kind::Resource, name).map(ToString::to_string);
    let new_line = |kind: StoryWord, object: String, reason: String| StoryLine {
        step,
        round: event.round,
        what: kind,
        object,
        node: None,
        reason,
        at: None,
    };
    match &event.kind {
        SimulationEventKind::Fault(fault) => new_line(StoryWord::Fault, fault.to_string(), String::new()),
        SimulationEventKind::FaultIgnored(fault, reason) => {
            new_line(StoryWord::Nothing, fault.to_string(), reason.clone())
        }
        SimulationEventKind::CutOff { node } => {
            new_line(StoryWord::CutOff, node.to_string(), "the majority does not hear it; it stops what it runs".into())
        }
        SimulationEventKind::Reconnected { node } => {
            new_line(StoryWord::Heard, node.to_string(), "it is heard again".into())
        }
        SimulationEventKind::QuorumLost { votes: remaining, voters: total } => {
            let reason = format!("{remaining} of {total} voters hear each other; it takes {}", total / 2 + 1);
            new_line(StoryWord::QuorumLost, "the cluster".into(), reason)
        }
        SimulationEventKind::QuorumRestored => {
            new_line(StoryWord::QuorumBack, "the cluster".into(), "a majority is back".into())
        }
        SimulationEventKind::Fenced { node, devices, executor: by, reason } => {
            let devices: Vec<&str> = devices.iter().map(|device| device.as_str()).collect();
            let description = format!("with {}: {reason}", devices.join(" and "));
            StoryLine { node: Some(by.to_string()), ..new_line(StoryWord::Fence, node.to_string(), description) }
        }
        SimulationEventKind::WatchdogExpired { node } => {
            new_line(StoryWord::RunOut, node.to_string(), "its watchdog has reset it, and its lease is over".into())
        }
        SimulationEventKind::StepDone { kind, key, reason } => {
            let story_word = match kind {
                StepKind::Start => StoryWord::Start,
                StepKind::Stop => StoryWord::Stop,
                StepKind::Promote => StoryWord::Promote,
                StepKind::Demote => StoryWord::Demote,
                StepKind::Reload => StoryWord::Reload,
                StepKind::MigrateTo => StoryWord::Leave,
                StepKind::MigrateFrom => StoryWord::Arrive,
                StepKind::Fence { .. } => StoryWord::Fence,
                StepKind::Probe | StepKind::Notify { .. } => StoryWord::Nothing,
            };
            StoryLine {
                node: Some(key.node.to_string()),
                at: location_of(key.instance.resource.as_str()),
                ..new_line(story_word, key.instance.to_string(), reason_text(reason))
            }
        }
        SimulationEventKind::StepFailed { operation, key } => StoryLine {
            node: Some(key.node.to_string()),
            at: location_of(key.instance.resource.as_str()),
            ..new_line(StoryWord::Fail, key.instance.to_string(), format!("its {operation} fails"))
        },
        SimulationEventKind::NeverSettles => {
            new_line(StoryWord::NoEnd, "the cluster".into(), "does not come to rest".into())
        }
    }
}

fn reason_text(reason: &Reason) -> String {
    reason.to_string()
}

//! Finds the causes of an event: the chain of earlier events that led to it, and the manifest behind each of them.
//!
//! It searches the events that this node has seen. The result is the chosen event, its cause, the cause of that cause,
//! and so on. Each comes with the current manifest that explains it. This module does no I/O.
//!
//! Invariants: each cause is older than the event that it explains, so a chain always ends. A chain has at most
//! [`MAX_CAUSE_CHAIN_LEN`] events. The log records every decision, but not always its cause. In that case the latest
//! event that could be the cause is taken, and marked `likely`.

use crate::report::events::EventLine;
use crate::types::{ChainLink, EventView, RuleView};
use hafen_model::compat;
use hafen_model::{Dependencies, Kind, NodeId, Reason, ResourceId, Spec};
use hafen_state::{Event, EventKind};

/// The maximum number of events in a chain of causes. Tracing a start back to a lost node takes five, and nobody reads
/// a much longer chain.
const MAX_CAUSE_CHAIN_LEN: usize = 12;

/// The leader decides within moments of whatever makes it plan again, so an older event is not guessed to be the cause.
const MAX_GUESSED_CAUSE_AGE_MS: u64 = 10_000;

/// The earlier event that caused an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CausingEvent {
    /// The position of the event in the list of events.
    position: usize,
    /// True if the log does not name this cause, and it is only the latest event that could be the cause.
    is_guess: bool,
}

impl CausingEvent {
    fn recorded(position: usize) -> Self {
        Self { position, is_guess: false }
    }

    fn likely(position: usize) -> Self {
        Self { position, is_guess: true }
    }
}

/// The event at `position` and its causes, the nearest cause first. Empty if there is no such event.
pub fn cause_chain(events: &[Event], position: usize, spec: Option<&Spec>) -> Vec<ChainLink> {
    let dependencies = spec.map(Dependencies::of).unwrap_or_default();
    let mut chain: Vec<ChainLink> = Vec::new();
    let mut next_cause = Some(CausingEvent::recorded(position));
    while chain.len() < MAX_CAUSE_CHAIN_LEN
        && let Some(cause) = next_cause
        && let Some(event) = events.get(cause.position)
    {
        let mut manifest_reference = spec.and_then(|spec| manifest_explaining_event(spec, event));
        // Name each document only once in a chain.
        if chain.iter().any(|link| link.rule == manifest_reference) {
            manifest_reference = None;
        }
        chain.push(ChainLink {
            event: EventView::from(event),
            likely: cause.is_guess,
            rule: manifest_reference,
            revision: target_revision(event),
        });
        next_cause =
            find_cause(&EarlierEvents { events: &events[..cause.position], event, dependencies: &dependencies });
    }
    chain
}

/// The newest event about an instance, by the instance's name. Overrides and bookkeeping do not count.
pub fn latest_event_position(events: &[Event], instance: &str) -> Option<usize> {
    events.iter().rposition(|event| {
        event.kind != EventKind::Override
            && !EventLine::from(event).is_bookkeeping()
            && event.instance.as_ref().is_some_and(|id| id.to_string() == instance)
    })
}

fn is_about_resource(event: &Event, resource: &ResourceId) -> bool {
    event.instance.as_ref().is_some_and(|instance| &instance.resource == resource)
}

/// The revision in the text of a `Target` event, such as `following 3f2a91c0de (ann)`.
fn target_revision(event: &Event) -> Option<String> {
    match event.kind {
        EventKind::Target => compat::revision_of_new_target_event(&event.text).map(str::to_owned),
        _ => None,
    }
}

/// The events before `event`, among which its cause is searched.
struct EarlierEvents<'a> {
    events: &'a [Event],
    event: &'a Event,
    dependencies: &'a Dependencies<'a>,
}

impl EarlierEvents<'_> {
    /// The latest earlier event that matches `predicate`, marked as a certain cause.
    fn recorded_cause(&self, predicate: impl Fn(&Event) -> bool) -> Option<CausingEvent> {
        self.events.iter().rposition(predicate).map(CausingEvent::recorded)
    }

    /// The position of the last event of one of these kinds about this node.
    fn last_event_about_node(&self, node: Option<&NodeId>, kinds: &[EventKind]) -> Option<usize> {
        let node = node?;
        self.events.iter().rposition(|event| event.node.as_ref() == Some(node) && kinds.contains(&event.kind))
    }

    /// The last assignment of the event's instance.
    fn last_assignment(&self) -> Option<CausingEvent> {
        self.recorded_cause(|candidate| {
            candidate.kind == EventKind::Assigned && candidate.instance == self.event.instance
        })
    }

    /// The assignment for which a claim was granted. If the instance has already started under that assignment, this
    /// is a restart, which a later commit or failure has caused.
    fn cause_of_claim(&self) -> Option<CausingEvent> {
        let assignment = self.last_assignment()?;
        let later_events = &self.events[assignment.position..];
        if later_events.iter().any(|event| event.kind == EventKind::Started && event.instance == self.event.instance) {
            return self.last_event_causing_replan();
        }
        Some(assignment)
    }

    fn is_about_same_resource(&self, candidate: &Event) -> bool {
        self.event.instance.as_ref().is_some_and(|instance| is_about_resource(candidate, &instance.resource))
    }

    /// The latest event that makes the planner compute a new assignment, marked as only a likely cause. The failure of
    /// another resource counts only if the event's resource needs that one.
    fn last_event_causing_replan(&self) -> Option<CausingEvent> {
        let instance = self.event.instance.as_ref();
        let prerequisites = instance.map(|id| self.dependencies.prerequisites_of(&id.resource)).unwrap_or_default();
        let position = self.events.iter().rposition(|event| match event.kind {
            EventKind::Target
            | EventKind::Joined
            | EventKind::Left
            | EventKind::Suspected
            | EventKind::Cleared
            | EventKind::Evidence
            | EventKind::Override
            | EventKind::Cleanup => true,
            EventKind::Failed | EventKind::Found => {
                self.is_about_same_resource(event)
                    || event.instance.as_ref().is_some_and(|id| prerequisites.contains(&id.resource))
            }
            EventKind::Assigned
            | EventKind::Claimed
            | EventKind::Started
            | EventKind::Stopped
            | EventKind::Promoted
            | EventKind::Demoted
            | EventKind::FenceStarted
            | EventKind::FenceSucceeded
            | EventKind::FenceFailed
            | EventKind::Leader
            | EventKind::Alarm
            | EventKind::FenceCheck
            | EventKind::Announced
            | EventKind::Reloaded
            | EventKind::Files
            | EventKind::InSync
            | EventKind::Disk
            | EventKind::Console
            | EventKind::Job
            | EventKind::Report
            | EventKind::Other => false,
        })?;
        let age_ms = self.event.at_ms.saturating_sub(self.events[position].at_ms);
        (age_ms <= MAX_GUESSED_CAUSE_AGE_MS).then_some(CausingEvent::likely(position))
    }
}

/// Finds the earlier event that directly caused an event. None if the log contains no cause.
fn find_cause(earlier_events: &EarlierEvents<'_>) -> Option<CausingEvent> {
    let event = earlier_events.event;
    let node = event.node.as_ref();
    match event.kind {
        EventKind::Assigned => match &event.reason {
            Some(reason) => event_behind_assignment_reason(earlier_events, reason),
            None => earlier_events.last_event_causing_replan(),
        },
        EventKind::Claimed => earlier_events.cause_of_claim(),
        EventKind::Promoted | EventKind::Demoted => earlier_events.last_assignment(),
        EventKind::Started => {
            let claim_event = earlier_events.recorded_cause(|candidate| {
                candidate.kind == EventKind::Claimed
                    && candidate.instance == event.instance
                    && candidate.node == event.node
            });
            claim_event.or_else(|| earlier_events.last_assignment())
        }
        EventKind::Stopped => {
            let assignment_or_failure = earlier_events.recorded_cause(|candidate| {
                let is_failure_on_same_node = candidate.kind == EventKind::Failed && candidate.node == event.node;
                candidate.instance == event.instance
                    && (candidate.kind == EventKind::Assigned || is_failure_on_same_node)
            });
            assignment_or_failure.or_else(|| earlier_events.last_event_causing_replan())
        }
        EventKind::Reloaded => earlier_events.recorded_cause(|candidate| candidate.kind == EventKind::Target),
        EventKind::Cleared => {
            earlier_events.last_event_about_node(node, &[EventKind::Suspected]).map(CausingEvent::recorded)
        }
        EventKind::FenceStarted => {
            let position = earlier_events
                .last_event_about_node(node, &[EventKind::Suspected, EventKind::Override, EventKind::Failed])?;
            Some(CausingEvent { position, is_guess: earlier_events.events[position].kind != EventKind::Suspected })
        }
        EventKind::FenceSucceeded | EventKind::FenceFailed => {
            earlier_events.last_event_about_node(node, &[EventKind::FenceStarted]).map(CausingEvent::recorded)
        }
        EventKind::Evidence => {
            let kinds = [EventKind::FenceSucceeded, EventKind::Joined, EventKind::Override, EventKind::Suspected];
            earlier_events.last_event_about_node(node, &kinds).map(CausingEvent::likely)
        }
        EventKind::Left => earlier_events
            .last_event_about_node(node, &[EventKind::Override, EventKind::Evidence])
            .map(CausingEvent::likely),
        EventKind::Joined => {
            let kinds = [EventKind::FenceSucceeded, EventKind::Left, EventKind::Suspected];
            earlier_events.last_event_about_node(node, &kinds).map(CausingEvent::likely)
        }
        EventKind::Target
        | EventKind::Failed
        | EventKind::Found
        | EventKind::Suspected
        | EventKind::Override
        | EventKind::Cleanup
        | EventKind::Leader
        | EventKind::Alarm
        | EventKind::FenceCheck
        | EventKind::Announced
        | EventKind::Files
        | EventKind::InSync
        | EventKind::Disk
        | EventKind::Console
        | EventKind::Job
        | EventKind::Report
        | EventKind::Other => None,
    }
}

/// Finds the earlier event behind the reason that the planner recorded for an assignment, such as the loss of a node.
fn event_behind_assignment_reason(earlier_events: &EarlierEvents<'_>, reason: &Reason) -> Option<CausingEvent> {
    match reason {
        Reason::NodeLost { node }
        | Reason::Fencing { node }
        | Reason::FencingFailed { node, .. }
        | Reason::NotProvenOff { node, .. } => {
            let loss_kinds = [EventKind::Suspected, EventKind::Left, EventKind::FenceStarted];
            earlier_events
                .last_event_about_node(Some(node), &loss_kinds)
                .map(CausingEvent::recorded)
                .or_else(|| earlier_events.last_event_causing_replan())
        }
        Reason::Draining { node } => earlier_events
            .last_event_about_node(Some(node), &[EventKind::Override])
            .map(CausingEvent::recorded)
            .or_else(|| earlier_events.last_event_causing_replan()),
        Reason::Override { by, .. } => earlier_events
            .recorded_cause(|candidate| {
                candidate.kind == EventKind::Override && compat::is_override_event_by(&candidate.text, by)
            })
            .or_else(|| earlier_events.last_event_causing_replan()),
        Reason::Threshold { node, .. } | Reason::Recover { node } | Reason::Backoff { node, .. } => earlier_events
            .recorded_cause(|candidate| {
                candidate.kind == EventKind::Failed
                    && earlier_events.is_about_same_resource(candidate)
                    && candidate.node.as_ref() == Some(node)
            }),
        Reason::Changed | Reason::FilesChanged | Reason::Removed | Reason::TargetRole => {
            earlier_events.recorded_cause(|candidate| candidate.kind == EventKind::Target)
        }
        // One log entry assigns both resources in order of name, so the event of the other one may come later.
        Reason::Follows { other } => earlier_events
            .recorded_cause(|candidate| {
                candidate.index == earlier_events.event.index && is_about_resource(candidate, other)
            })
            .or_else(|| earlier_events.last_event_causing_replan()),
        Reason::MultipleActive | Reason::Drift { .. } => earlier_events.recorded_cause(|candidate| {
            candidate.kind == EventKind::Found && earlier_events.is_about_same_resource(candidate)
        }),
        Reason::Rejoins
        | Reason::InPlace
        | Reason::Placed
        | Reason::BetterNode { .. }
        | Reason::NotProbed { .. }
        | Reason::After { .. }
        | Reason::NoNode { .. }
        | Reason::NoQuorum
        | Reason::Unmanaged
        | Reason::FailedBlocked { .. }
        | Reason::SameAs { .. }
        | Reason::UpdateQueued { .. }
        | Reason::AwaitsSyncCheck { .. }
        | Reason::AwaitsReplica { .. }
        | Reason::LinkDown { .. }
        | Reason::RestartRequested
        | Reason::NoTicket { .. }
        | Reason::NotInThisVersion { .. }
        | Reason::ClaimRefused { .. }
        | Reason::AwaitsNotification { .. } => earlier_events.last_event_causing_replan(),
    }
}

/// The manifest that explains an event, such as the Resource for a start, or the Node for a fencing.
fn manifest_explaining_event(spec: &Spec, event: &Event) -> Option<RuleView> {
    match event.kind {
        EventKind::Assigned
        | EventKind::Claimed
        | EventKind::Started
        | EventKind::Stopped
        | EventKind::Promoted
        | EventKind::Demoted
        | EventKind::Failed
        | EventKind::Reloaded
        | EventKind::Announced => {
            let name = event.instance.as_ref()?.resource.as_str();
            manifest_reference_view(spec, Kind::Resource, name, format!("Resource {name}"))
        }
        EventKind::Suspected | EventKind::Cleared => {
            let name = spec.cluster.name.as_str();
            manifest_reference_view(
                spec,
                Kind::Cluster,
                name,
                format!("the heartbeat timeout (`detection` in Cluster {name})"),
            )
        }
        EventKind::FenceStarted | EventKind::FenceSucceeded | EventKind::FenceFailed => {
            let name = event.node.as_ref()?.as_str();
            manifest_reference_view(spec, Kind::Node, name, format!("the list of devices that fence {name}"))
        }
        EventKind::Found
        | EventKind::Target
        | EventKind::Joined
        | EventKind::Left
        | EventKind::Evidence
        | EventKind::Override
        | EventKind::Cleanup
        | EventKind::Leader
        | EventKind::Alarm
        | EventKind::FenceCheck
        | EventKind::Files
        | EventKind::InSync
        | EventKind::Disk
        | EventKind::Console
        | EventKind::Job
        | EventKind::Report
        | EventKind::Other => None,
    }
}

/// A reference to a manifest, with a description and its position. None if the manifests have no such document.
fn manifest_reference_view(spec: &Spec, kind: Kind, name: &str, description: String) -> Option<RuleView> {
    Some(RuleView { what: description, at: spec.origin(kind, name)?.to_string() })
}

#[cfg(test)]
mod tests;

//! Finds the causes of an event: the chain of earlier events that led to it, and the manifest behind each of them.
//!
//! Input → output: the events that this node has seen, the position of one event, and the present manifests → that
//! event, its cause, the cause of that, and so on, each with the document that explains it. Pure.
//!
//! Invariants: every link is older than the one before it, so a chain ends. A chain has at most [`MAX_LINKS`]. The log
//! records every decision, but not always its cause. If a link is only the latest event that could be the cause, it is
//! marked `likely`.

use crate::types::{ChainLink, EventView, RuleView};
use hafen_model::{Kind, NodeId, Reason, ResourceId, Spec};
use hafen_state::{Event, EventKind};

/// The longest chain. From a start back to a lost node there are five links; nobody reads a much longer chain.
const MAX_LINKS: usize = 12;

/// How certain a cause is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Known {
    /// The log names this cause.
    Said,
    /// Best guess: the latest event that could be the cause.
    Likely,
}

/// The event at `place` and its causes, the nearest cause first. Empty if there is no such event.
pub fn story(events: &[Event], place: usize, spec: Option<&Spec>) -> Vec<ChainLink> {
    let mut links: Vec<ChainLink> = Vec::new();
    let mut next = (place < events.len()).then_some((place, Known::Said));
    while let Some((place, known)) = next.filter(|_| links.len() < MAX_LINKS) {
        let event = &events[place];
        let rule = spec.and_then(|spec| rule(spec, event));
        // Name each document only once in a chain.
        let told = links.iter().any(|link| link.rule.is_some() && link.rule == rule);
        links.push(ChainLink {
            event: EventView::from(event),
            likely: known == Known::Likely,
            rule: rule.filter(|_| !told),
            revision: revision(event),
        });
        next = cause(&events[..place], event);
    }
    links
}

/// The newest event about an instance, by the instance's name. Overrides by operators do not count.
pub fn newest_of(events: &[Event], instance: &str) -> Option<usize> {
    let about = |event: &Event| event.instance.as_ref().is_some_and(|found| found.to_string() == instance);
    events.iter().rposition(|event| event.kind != EventKind::Override && about(event))
}

fn of(event: &Event, resource: &ResourceId) -> bool {
    event.instance.as_ref().is_some_and(|instance| &instance.resource == resource)
}

/// The revision in the text of a `Target` event, such as `following 3f2a91c0de (ann)`.
fn revision(event: &Event) -> Option<String> {
    match event.kind {
        EventKind::Target => event.text.split(' ').nth(1).map(str::to_owned),
        _ => None,
    }
}

/// The events before `event`, among which its cause is searched.
struct Before<'a> {
    events: &'a [Event],
    event: &'a Event,
}

impl Before<'_> {
    fn last(&self, is: impl Fn(&Event) -> bool) -> Option<usize> {
        self.events.iter().rposition(is)
    }

    fn said(&self, is: impl Fn(&Event) -> bool) -> Option<(usize, Known)> {
        self.last(is).map(|place| (place, Known::Said))
    }

    fn likely(&self, is: impl Fn(&Event) -> bool) -> Option<(usize, Known)> {
        self.last(is).map(|place| (place, Known::Likely))
    }

    /// The last event of one of these kinds about this node.
    fn on(&self, node: Option<&NodeId>, kinds: &[EventKind]) -> Option<usize> {
        self.last(|event| node.is_some() && event.node.as_ref() == node && kinds.contains(&event.kind))
    }

    fn same_instance(&self, kind: EventKind) -> Option<usize> {
        self.last(|event| event.kind == kind && event.instance == self.event.instance)
    }

    /// The latest event that makes the planner compute a new assignment.
    fn trigger(&self) -> Option<(usize, Known)> {
        let resource = self.event.instance.as_ref().map(|instance| &instance.resource);
        self.likely(|event| match event.kind {
            EventKind::Target
            | EventKind::Joined
            | EventKind::Left
            | EventKind::Suspected
            | EventKind::Cleared
            | EventKind::Evidence
            | EventKind::Override
            | EventKind::Cleanup => true,
            EventKind::Failed | EventKind::Found => resource.is_some_and(|resource| of(event, resource)),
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
            | EventKind::Report => false,
        })
    }
}

fn cause(events: &[Event], event: &Event) -> Option<(usize, Known)> {
    let before = Before { events, event };
    let node = event.node.as_ref();
    let said = |place: Option<usize>| place.map(|place| (place, Known::Said));
    let likely = |place: Option<usize>| place.map(|place| (place, Known::Likely));
    match event.kind {
        EventKind::Assigned => match &event.reason {
            Some(reason) => behind(&before, reason),
            None => before.trigger(),
        },
        EventKind::Claimed | EventKind::Promoted | EventKind::Demoted => {
            said(before.same_instance(EventKind::Assigned))
        }
        EventKind::Started => {
            let granted =
                before.said(|e| e.kind == EventKind::Claimed && e.instance == event.instance && e.node == event.node);
            granted.or_else(|| said(before.same_instance(EventKind::Assigned)))
        }
        EventKind::Stopped => {
            let failed = |e: &Event| e.kind == EventKind::Failed && e.node == event.node;
            let asked = |e: &Event| e.kind == EventKind::Assigned || failed(e);
            before.said(|e| e.instance == event.instance && asked(e)).or_else(|| before.trigger())
        }
        EventKind::Reloaded => said(before.last(|e| e.kind == EventKind::Target)),
        EventKind::Cleared => said(before.on(node, &[EventKind::Suspected])),
        EventKind::FenceStarted => {
            match before.on(node, &[EventKind::Suspected, EventKind::Override, EventKind::Failed]) {
                Some(place) if events[place].kind == EventKind::Suspected => said(Some(place)),
                place => likely(place),
            }
        }
        EventKind::FenceSucceeded | EventKind::FenceFailed => said(before.on(node, &[EventKind::FenceStarted])),
        EventKind::Evidence => likely(
            before.on(node, &[EventKind::FenceSucceeded, EventKind::Joined, EventKind::Override, EventKind::Suspected]),
        ),
        EventKind::Left => likely(before.on(node, &[EventKind::Override, EventKind::Evidence])),
        EventKind::Joined => {
            likely(before.on(node, &[EventKind::FenceSucceeded, EventKind::Left, EventKind::Suspected]))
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
        | EventKind::Report => None,
    }
}

/// The event to which a planner's reason refers.
fn behind(before: &Before<'_>, reason: &Reason) -> Option<(usize, Known)> {
    let said = |place: Option<usize>| place.map(|place| (place, Known::Said));
    let resource = before.event.instance.as_ref().map(|instance| &instance.resource);
    let own = |event: &Event| resource.is_some_and(|resource| of(event, resource));
    match reason {
        Reason::NodeLost { node }
        | Reason::Fencing { node }
        | Reason::FencingFailed { node, .. }
        | Reason::NotProvenOff { node, .. } => {
            let lost = [EventKind::Suspected, EventKind::Left, EventKind::FenceStarted];
            said(before.on(Some(node), &lost)).or_else(|| before.trigger())
        }
        Reason::Draining { node } => said(before.on(Some(node), &[EventKind::Override])).or_else(|| before.trigger()),
        Reason::Override { by, .. } => {
            let begins = format!("{by}: ");
            before.said(|e| e.kind == EventKind::Override && e.text.starts_with(&begins)).or_else(|| before.trigger())
        }
        Reason::Threshold { node, .. } | Reason::Recover { node } | Reason::Backoff { node, .. } => {
            before.said(|e| e.kind == EventKind::Failed && own(e) && e.node.as_ref() == Some(node))
        }
        Reason::Changed | Reason::FilesChanged | Reason::Removed | Reason::TargetRole => {
            before.said(|e| e.kind == EventKind::Target)
        }
        Reason::Follows { other } => before.said(|e| {
            let moved = matches!(e.kind, EventKind::Assigned | EventKind::Failed | EventKind::Stopped);
            moved && of(e, other)
        }),
        Reason::MultipleActive | Reason::Drift { .. } => before.said(|e| e.kind == EventKind::Found && own(e)),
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
        | Reason::NoTicket { .. }
        | Reason::NotInThisVersion { .. }
        | Reason::Told { .. } => before.trigger(),
    }
}

/// The document that explains such an event.
fn rule(spec: &Spec, event: &Event) -> Option<RuleView> {
    let written =
        |kind: Kind, name: &str, what: String| spec.origin(kind, name).map(|at| RuleView { what, at: at.to_string() });
    let resource = || {
        let name = event.instance.as_ref()?.resource.as_str();
        written(Kind::Resource, name, format!("Resource {name}"))
    };
    let node = |what: &str| {
        let name = event.node.as_ref()?.as_str();
        written(Kind::Node, name, format!("{what} Node {name}"))
    };
    match event.kind {
        EventKind::Assigned
        | EventKind::Claimed
        | EventKind::Started
        | EventKind::Stopped
        | EventKind::Promoted
        | EventKind::Demoted
        | EventKind::Failed
        | EventKind::Reloaded
        | EventKind::Announced => resource(),
        EventKind::Suspected | EventKind::Cleared => {
            let name = spec.cluster.name.as_str();
            written(Kind::Cluster, name, format!("`detection` of Cluster {name}"))
        }
        EventKind::FenceStarted | EventKind::FenceSucceeded | EventKind::FenceFailed => node("`fencing` of"),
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
        | EventKind::Report => None,
    }
}

#[cfg(test)]
mod tests;

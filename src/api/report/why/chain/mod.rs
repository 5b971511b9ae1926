//! Finds the causes of an event: the chain of earlier events that led to it, and the manifest behind each of them.
//!
//! Input → output: the events that this node has seen, the position of one event, and the present manifests → that
//! event, its cause, the cause of that, and so on, each with the document that explains it. Pure.
//!
//! Invariants: every link is older than the one before it, so a chain ends. A chain has at most [`MAX_LINKS`]. The log
//! records every decision, but not always its cause. If a link is only the latest event that could be the cause, it is
//! marked `likely`.

use crate::types::{ChainLink, EventView, RuleView};
use hafen_model::compat;
use hafen_model::{Kind, NodeId, Reason, ResourceId, Spec};
use hafen_state::{Event, EventKind};

/// The longest chain. From a start back to a lost node there are five links; nobody reads a much longer chain.
const MAX_LINKS: usize = 12;

/// How certain a cause is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CauseCertainty {
    /// The log names this cause.
    Recorded,
    /// Best guess: the latest event that could be the cause.
    Likely,
}

/// The event at `place` and its causes, the nearest cause first. Empty if there is no such event.
pub fn cause_chain(events: &[Event], position: usize, spec: Option<&Spec>) -> Vec<ChainLink> {
    let mut links: Vec<ChainLink> = Vec::new();
    let mut next = (position < events.len()).then_some((position, CauseCertainty::Recorded));
    while let Some((position, certainty)) = next.filter(|_| links.len() < MAX_LINKS) {
        let event = &events[position];
        let rule = spec.and_then(|spec| explaining_rule(spec, event));
        // Name each document only once in a chain.
        let is_repeated = links.iter().any(|link| link.rule.is_some() && link.rule == rule);
        links.push(ChainLink {
            event: EventView::from(event),
            likely: certainty == CauseCertainty::Likely,
            rule: rule.filter(|_| !is_repeated),
            revision: target_revision(event),
        });
        next = find_cause(&events[..position], event);
    }
    links
}

/// The newest event about an instance, by the instance's name. Overrides by operators do not count.
pub fn latest_event_position(events: &[Event], instance: &str) -> Option<usize> {
    let is_about_instance = |event: &Event| event.instance.as_ref().is_some_and(|id| id.to_string() == instance);
    events.iter().rposition(|event| event.kind != EventKind::Override && is_about_instance(event))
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
}

impl EarlierEvents<'_> {
    fn last_position(&self, predicate: impl Fn(&Event) -> bool) -> Option<usize> {
        self.events.iter().rposition(predicate)
    }

    fn recorded_cause(&self, predicate: impl Fn(&Event) -> bool) -> Option<(usize, CauseCertainty)> {
        self.last_position(predicate).map(|position| (position, CauseCertainty::Recorded))
    }

    fn likely_cause(&self, predicate: impl Fn(&Event) -> bool) -> Option<(usize, CauseCertainty)> {
        self.last_position(predicate).map(|position| (position, CauseCertainty::Likely))
    }

    /// The last event of one of these kinds about this node.
    fn last_on_node(&self, node: Option<&NodeId>, kinds: &[EventKind]) -> Option<usize> {
        self.last_position(|event| node.is_some() && event.node.as_ref() == node && kinds.contains(&event.kind))
    }

    fn last_of_same_instance(&self, kind: EventKind) -> Option<usize> {
        self.last_position(|event| event.kind == kind && event.instance == self.event.instance)
    }

    /// The latest event that makes the planner compute a new assignment.
    fn replan_trigger(&self) -> Option<(usize, CauseCertainty)> {
        let resource = self.event.instance.as_ref().map(|instance| &instance.resource);
        self.likely_cause(|event| match event.kind {
            EventKind::Target
            | EventKind::Joined
            | EventKind::Left
            | EventKind::Suspected
            | EventKind::Cleared
            | EventKind::Evidence
            | EventKind::Override
            | EventKind::Cleanup => true,
            EventKind::Failed | EventKind::Found => resource.is_some_and(|resource| is_about_resource(event, resource)),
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

fn find_cause(events: &[Event], event: &Event) -> Option<(usize, CauseCertainty)> {
    let earlier = EarlierEvents { events, event };
    let node = event.node.as_ref();
    let as_recorded = |position: Option<usize>| position.map(|position| (position, CauseCertainty::Recorded));
    let as_likely = |position: Option<usize>| position.map(|position| (position, CauseCertainty::Likely));
    match event.kind {
        EventKind::Assigned => match &event.reason {
            Some(reason) => cause_of_reason(&earlier, reason),
            None => earlier.replan_trigger(),
        },
        EventKind::Claimed | EventKind::Promoted | EventKind::Demoted => {
            as_recorded(earlier.last_of_same_instance(EventKind::Assigned))
        }
        EventKind::Started => {
            let granted = earlier.recorded_cause(|candidate| {
                candidate.kind == EventKind::Claimed
                    && candidate.instance == event.instance
                    && candidate.node == event.node
            });
            granted.or_else(|| as_recorded(earlier.last_of_same_instance(EventKind::Assigned)))
        }
        EventKind::Stopped => {
            let is_failure = |candidate: &Event| candidate.kind == EventKind::Failed && candidate.node == event.node;
            let is_stop_cause = |candidate: &Event| candidate.kind == EventKind::Assigned || is_failure(candidate);
            earlier
                .recorded_cause(|candidate| candidate.instance == event.instance && is_stop_cause(candidate))
                .or_else(|| earlier.replan_trigger())
        }
        EventKind::Reloaded => as_recorded(earlier.last_position(|candidate| candidate.kind == EventKind::Target)),
        EventKind::Cleared => as_recorded(earlier.last_on_node(node, &[EventKind::Suspected])),
        EventKind::FenceStarted => {
            match earlier.last_on_node(node, &[EventKind::Suspected, EventKind::Override, EventKind::Failed]) {
                Some(position) if events[position].kind == EventKind::Suspected => as_recorded(Some(position)),
                position => as_likely(position),
            }
        }
        EventKind::FenceSucceeded | EventKind::FenceFailed => {
            as_recorded(earlier.last_on_node(node, &[EventKind::FenceStarted]))
        }
        EventKind::Evidence => as_likely(earlier.last_on_node(
            node,
            &[EventKind::FenceSucceeded, EventKind::Joined, EventKind::Override, EventKind::Suspected],
        )),
        EventKind::Left => as_likely(earlier.last_on_node(node, &[EventKind::Override, EventKind::Evidence])),
        EventKind::Joined => {
            as_likely(earlier.last_on_node(node, &[EventKind::FenceSucceeded, EventKind::Left, EventKind::Suspected]))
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
fn cause_of_reason(earlier: &EarlierEvents<'_>, reason: &Reason) -> Option<(usize, CauseCertainty)> {
    let as_recorded = |position: Option<usize>| position.map(|position| (position, CauseCertainty::Recorded));
    let resource = earlier.event.instance.as_ref().map(|instance| &instance.resource);
    let is_same_resource = |event: &Event| resource.is_some_and(|resource| is_about_resource(event, resource));
    match reason {
        Reason::NodeLost { node }
        | Reason::Fencing { node }
        | Reason::FencingFailed { node, .. }
        | Reason::NotProvenOff { node, .. } => {
            let loss_kinds = [EventKind::Suspected, EventKind::Left, EventKind::FenceStarted];
            as_recorded(earlier.last_on_node(Some(node), &loss_kinds)).or_else(|| earlier.replan_trigger())
        }
        Reason::Draining { node } => {
            as_recorded(earlier.last_on_node(Some(node), &[EventKind::Override])).or_else(|| earlier.replan_trigger())
        }
        Reason::Override { by, .. } => earlier
            .recorded_cause(|candidate| {
                candidate.kind == EventKind::Override && compat::is_override_event_by(&candidate.text, by)
            })
            .or_else(|| earlier.replan_trigger()),
        Reason::Threshold { node, .. } | Reason::Recover { node } | Reason::Backoff { node, .. } => earlier
            .recorded_cause(|candidate| {
                candidate.kind == EventKind::Failed
                    && is_same_resource(candidate)
                    && candidate.node.as_ref() == Some(node)
            }),
        Reason::Changed | Reason::FilesChanged | Reason::Removed | Reason::TargetRole => {
            earlier.recorded_cause(|candidate| candidate.kind == EventKind::Target)
        }
        Reason::Follows { other } => earlier.recorded_cause(|candidate| {
            let is_move = matches!(candidate.kind, EventKind::Assigned | EventKind::Failed | EventKind::Stopped);
            is_move && is_about_resource(candidate, other)
        }),
        Reason::MultipleActive | Reason::Drift { .. } => {
            earlier.recorded_cause(|candidate| candidate.kind == EventKind::Found && is_same_resource(candidate))
        }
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
        | Reason::Told { .. } => earlier.replan_trigger(),
    }
}

/// The document that explains such an event.
fn explaining_rule(spec: &Spec, event: &Event) -> Option<RuleView> {
    let rule_view = |kind: Kind, name: &str, description: String| {
        spec.origin(kind, name).map(|origin| RuleView { what: description, at: origin.to_string() })
    };
    let resource_rule = || {
        let name = event.instance.as_ref()?.resource.as_str();
        rule_view(Kind::Resource, name, format!("Resource {name}"))
    };
    let node_rule = |prefix: &str| {
        let name = event.node.as_ref()?.as_str();
        rule_view(Kind::Node, name, format!("{prefix} Node {name}"))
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
        | EventKind::Announced => resource_rule(),
        EventKind::Suspected | EventKind::Cleared => {
            let name = spec.cluster.name.as_str();
            rule_view(Kind::Cluster, name, format!("`detection` of Cluster {name}"))
        }
        EventKind::FenceStarted | EventKind::FenceSucceeded | EventKind::FenceFailed => node_rule("`fencing` of"),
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

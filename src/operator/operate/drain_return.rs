//! Ends a drain, and moves back the services that it has moved away. This module does no I/O.
//!
//! Services stay where they are when a drain ends, so each needs a move. A move without an expiry ends on arrival.

use super::prepare;
use crate::error::ApiError;
use crate::format::single_line;
use crate::types::{OperateRequest, Operation};
use hafen_model::{NodeId, ResourceId, Role, Spec};
use hafen_plan as plan;
use hafen_state::{Command, Event, EventKind, OverrideKind, OverrideScope, Phase, State};
use std::collections::BTreeMap;

/// The end of a drain with the moves that follow it, as commands for one entry of the log.
#[derive(Debug, PartialEq, Eq)]
pub struct PreparedReturn {
    pub commands: Vec<Command>,
    /// The resources, groups and clones that are moved back.
    pub moved: Vec<String>,
    /// Those that have left the node, and that a move would not bring back.
    pub staying_away: Vec<String>,
}

/// Prepares the end of a node's drain, and the return of its services. `events` must reach back to the drain.
pub fn prepare_return(
    state: &State,
    events: &[Event],
    node: &str,
    reason: &str,
    operator: &str,
) -> Result<PreparedReturn, ApiError> {
    let reason = single_line(reason);
    let operation = Operation::Undrain { node: node.to_owned() };
    let request = OperateRequest {
        operation,
        reason: reason.clone(),
        expires_ms: None,
        lasts_ms: None,
        dry_run: false,
        force: false,
        only_own: false,
    };
    let mut commands = prepare(state, &request, operator)?.commands;
    let spec = state.spec().ok_or_else(ApiError::no_manifests)?;
    let node = NodeId::new(node);
    let move_command = |name: &ResourceId| Command::SetOverride {
        scope: OverrideScope::Resource(name.clone()),
        kind: OverrideKind::Move { to: node.clone() },
        by: operator.to_owned(),
        reason: reason.clone(),
        expires_ms: None,
    };

    // A service needs no move if it returns by itself, as a clone does that runs on every node.
    let mut away = departed_services(spec, state, events, &node);
    let assignment = plan::assign(spec, &state.after_commands(&commands)?);
    away.retain(|name, role| !is_placed_on(spec, &assignment, name, *role, &node));
    // A move of a promotable clone moves its primary, so a replica cannot be moved back.
    let is_movable = |name: &ResourceId, role: Role| {
        role == Role::Promoted || spec.clones.get(name).is_none_or(|clone| clone.promotable.is_none())
    };
    let mut trial_commands = commands.clone();
    trial_commands
        .extend(away.iter().filter(|(name, role)| is_movable(name, **role)).map(|(name, _)| move_command(name)));
    let assignment = plan::assign(spec, &state.after_commands(&trial_commands)?);

    let mut moved = Vec::new();
    let mut staying_away = Vec::new();
    for (name, role) in away {
        if !is_placed_on(spec, &assignment, &name, role, &node) {
            staying_away.push(name.to_string());
        } else if is_movable(&name, role) {
            commands.push(move_command(&name));
            moved.push(name.to_string());
        }
    }
    Ok(PreparedReturn { commands, moved, staying_away })
}

/// The resources, groups and clones that have left the node since its drain began, or are leaving it, with the role
/// that they had there. Those with an override of their own are left out, because somebody has decided about them.
fn departed_services(spec: &Spec, state: &State, events: &[Event], node: &NodeId) -> BTreeMap<ResourceId, Role> {
    let Some(drain) = state.drain_override(node) else { return BTreeMap::new() };
    let mut departures = Vec::new();
    for event in events.iter().filter(|event| event.at_ms >= drain.since_ms && event.node.as_ref() == Some(node)) {
        let Some(instance) = &event.instance else { continue };
        if event.kind == EventKind::Stopped {
            departures.push((&instance.resource, Role::Started));
        } else if event.kind == EventKind::Demoted {
            departures.push((&instance.resource, Role::Promoted));
        }
    }
    for (key, claim) in state.claims_on(node) {
        if claim.phase == Phase::Stopping || claim.phase.is_migrating() {
            departures.push((&key.instance.resource, claim.role));
        }
    }

    let mut services = BTreeMap::new();
    for (resource, role) in departures.into_iter().filter(|(resource, _)| spec.resources.contains_key(*resource)) {
        let group = spec.group_of(resource).unwrap_or(resource);
        let service = spec.clone_of(resource).map_or(group, |(clone, _)| clone);
        let scopes = [resource, group, service].map(|name| OverrideScope::Resource(name.clone()));
        if state.overrides.values().any(|override_| scopes.contains(&override_.scope)) {
            continue;
        }
        if role == Role::Promoted || !services.contains_key(service) {
            services.insert(service.clone(), role);
        }
    }
    services
}

fn is_placed_on(
    spec: &Spec,
    assignment: &plan::ProposedAssignment,
    name: &ResourceId,
    role: Role,
    node: &NodeId,
) -> bool {
    let members = spec.primitives_of(name);
    assignment.placements.iter().any(|(instance, placement)| {
        let Some(placement) = placement else { return false };
        members.contains(&&instance.resource)
            && placement.node == *node
            && (role != Role::Promoted || placement.role == role)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{group_on_n1, state_with_target};
    use hafen_model::{LogIndex, Strength};

    #[test]
    fn only_services_that_the_drain_has_moved_return() {
        let mut cluster = group_on_n1();
        cluster.add_resources(&["earlier", "pinned", "bound"]).add_running(&["earlier@n1", "pinned@n1", "bound@n1"]);
        cluster.add_override(OverrideScope::Node("n2".into()), OverrideKind::Drain).since_ms = 100;
        cluster.add_override(OverrideScope::Resource("pinned".into()), OverrideKind::Move { to: "n1".into() });
        cluster.add_location("bound", "n1", Strength::Required, 0);
        let stopped_on_n2 = |(name, at_ms): (&str, u64)| Event {
            index: LogIndex(1),
            at_ms,
            kind: EventKind::Stopped,
            node: Some("n2".into()),
            instance: name.parse().ok(),
            reason: None,
            text: String::new(),
            details: None,
            bookkeeping: false,
        };
        let events = [("earlier", 99), ("db", 101), ("ip", 102), ("pinned", 103), ("bound", 104), ("removed", 105)];

        let state = state_with_target(&cluster);
        let prepared = prepare_return(&state, &events.map(stopped_on_n2), "n2", "", "anna").unwrap();
        assert_eq!(prepared.moved, ["g"]);
        assert_eq!(prepared.staying_away, ["bound"]);
        assert!(state.after_commands(&prepared.commands).unwrap().drain_override(&"n2".into()).is_none());
    }
}

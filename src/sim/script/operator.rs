//! Parses the script lines that describe what an operator does.

use super::{ScriptError, find_host, parse_seconds_as_ms};
use crate::world::Sim;
use hafen_model::{NodeId, Revision};
use hafen_state::{Command, NodeState, OverrideKind, OverrideScope, State};

/// The operator's name in all commands of a script.
const OPERATOR_NAME: &str = "ann";
/// The reason that the operator gives in all commands of a script.
const OPERATOR_REASON: &str = "a test";

/// Parses a script line that describes an operator's action into log commands. Returns `None` if the line describes
/// something else.
pub(super) fn parse_commands(sim: &Sim, words: &[&str]) -> Result<Option<Vec<Command>>, ScriptError> {
    let state = sim.newest_state();
    let operator_name = OPERATOR_NAME.to_owned();
    let reason = OPERATOR_REASON.to_owned();
    let commands = match words {
        ["drain", name] => commands_to_set_override(node_scope(sim, name)?, OverrideKind::Drain),
        ["undrain", name] => {
            commands_to_clear_overrides(state, node_scope(sim, name)?, |kind| *kind == OverrideKind::Drain)?
        }
        ["move", name, "to", to] => {
            commands_to_set_override(resource_scope(name), OverrideKind::Move { to: node_id(sim, to)? })
        }
        ["move", name, "to", to, "for", seconds, "s"] => {
            let kind = OverrideKind::Move { to: node_id(sim, to)? };
            let expires_ms = Some(state.now_ms + parse_seconds_as_ms(seconds)?);
            vec![Command::SetOverride { scope: resource_scope(name), kind, by: operator_name, reason, expires_ms }]
        }
        ["ban", name, "from", from] => {
            commands_to_set_override(resource_scope(name), OverrideKind::Ban { node: node_id(sim, from)? })
        }
        ["unban", name] => {
            commands_to_clear_overrides(state, resource_scope(name), |kind| matches!(kind, OverrideKind::Ban { .. }))?
        }
        ["stop", name] => commands_to_set_override(resource_scope(name), OverrideKind::Stop),
        ["unstop", name] => {
            commands_to_clear_overrides(state, resource_scope(name), |kind| *kind == OverrideKind::Stop)?
        }
        ["maintenance", "begins"] => commands_to_set_override(OverrideScope::Cluster, OverrideKind::Maintenance),
        ["maintenance", "ends"] => {
            commands_to_clear_overrides(state, OverrideScope::Cluster, |kind| *kind == OverrideKind::Maintenance)?
        }
        ["maintenance", "of", name, "begins"] => {
            commands_to_set_override(resource_scope(name), OverrideKind::Maintenance)
        }
        ["maintenance", "of", name, "ends"] => {
            commands_to_clear_overrides(state, resource_scope(name), |kind| *kind == OverrideKind::Maintenance)?
        }
        ["fence", name] => commands_to_set_override(node_scope(sim, name)?, OverrideKind::Fence),
        ["cleanup"] => vec![Command::ClearFailures { resource: None, node: None, by: operator_name }],
        ["suspend"] => commands_to_set_override(OverrideScope::Cluster, OverrideKind::Suspend),
        ["resume"] => {
            commands_to_clear_overrides(state, OverrideScope::Cluster, |kind| *kind == OverrideKind::Suspend)?
        }
        ["confirm", "the", "target"] => {
            vec![Command::Confirm { leader: None, revision: target_revision(state)?, by: operator_name }]
        }
        ["roll", "back"] => vec![Command::Rollback { from: target_revision(state)?, by: operator_name, reason }],
        ["release", "the", "hold"] => {
            let last_held_commit = state.rollout.rolled_back.last().ok_or(ScriptError::NoHold)?;
            vec![Command::AllowRolledBackCommit { revision: last_held_commit.revision.clone(), by: operator_name }]
        }
        ["confirm", name, "is", "off"] => {
            let node = node_id(sim, name)?;
            let boot = joined_node(state, &node)?.incarnation.boot.clone();
            vec![Command::ConfirmOff { node, boot, by: operator_name, reason }]
        }
        ["trust", "devices", "of", name] => commands_to_trust_fencing_levels(state, &node_id(sim, name)?)?,
        _ => return Ok(None),
    };
    Ok(Some(commands))
}

/// Sends commands to the leader, as an operator would.
pub(super) fn submit(sim: &mut Sim, commands: Vec<Command>) -> Result<(), ScriptError> {
    if !sim.submit_as_operator(commands) {
        return Err(ScriptError::NoQuorum);
    }
    Ok(())
}

fn commands_to_set_override(scope: OverrideScope, kind: OverrideKind) -> Vec<Command> {
    vec![Command::SetOverride {
        scope,
        kind,
        by: OPERATOR_NAME.into(),
        reason: OPERATOR_REASON.into(),
        expires_ms: None,
    }]
}

fn commands_to_clear_overrides(
    state: &State,
    scope: OverrideScope,
    is_chosen: fn(&OverrideKind) -> bool,
) -> Result<Vec<Command>, ScriptError> {
    let mut commands = Vec::new();
    for (id, entry) in state.overrides_of(&scope) {
        if is_chosen(&entry.kind) {
            commands.push(Command::ClearOverride { id, by: OPERATOR_NAME.into() });
        }
    }
    if commands.is_empty() {
        return Err(ScriptError::NoOverride);
    }
    Ok(commands)
}

fn commands_to_trust_fencing_levels(state: &State, name: &NodeId) -> Result<Vec<Command>, ScriptError> {
    let node = joined_node(state, name)?;
    let level_count = node.document.as_ref().map_or(0, |document| document.node.fencing.len());
    let mut commands = Vec::new();
    for level in 0..level_count as u32 {
        if let Some(digest) = State::fencing_level_digest(node, level) {
            commands.push(Command::VouchForFencingLevel {
                node: name.clone(),
                level,
                digest,
                by: OPERATOR_NAME.into(),
                reason: OPERATOR_REASON.into(),
            });
        }
    }
    Ok(commands)
}

fn node_id(sim: &Sim, name: &str) -> Result<NodeId, ScriptError> {
    Ok(sim.hosts[find_host(sim, name)?].name.clone())
}

fn node_scope(sim: &Sim, name: &str) -> Result<OverrideScope, ScriptError> {
    Ok(OverrideScope::Node(node_id(sim, name)?))
}

fn resource_scope(name: &str) -> OverrideScope {
    OverrideScope::Resource(name.into())
}

fn joined_node<'a>(state: &'a State, name: &NodeId) -> Result<&'a NodeState, ScriptError> {
    state.nodes.get(name).ok_or(ScriptError::NeverJoined)
}

fn target_revision(state: &State) -> Result<Revision, ScriptError> {
    Ok(state.target.as_ref().ok_or(ScriptError::NoTarget)?.revision.clone())
}

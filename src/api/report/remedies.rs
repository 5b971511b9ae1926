//! Turns the planner's remedies into advice: the next step as text, and the operation that carries it out.
//!
//! The status, `hafen why` and the steps of the overview all get their advice for an instance from here.

use super::overview::operation_that_ends_override;
use super::problems::text::{cleanup_command_hint, start_node_hint};
use super::text::{button_label_and_cli_command, join_names};
use crate::types::Operation;
use hafen_model::compat::ProblemWithFix;
use hafen_model::{Kind, Origin, ResourceId, Spec};
use hafen_plan::{MissingAgent, ObstacleHint, Remedy, Setting};
use hafen_state::State;

/// The next step for the operator, with each command in backticks. None if no command ends the override of the remedy.
pub(super) fn describe_remedy(spec: &Spec, state: &State, remedy: &Remedy) -> Option<String> {
    Some(match remedy {
        Remedy::Cleanup(resource) => cleanup_command_hint(resource),
        Remedy::RepairNodes { resource, nodes } => {
            let hint = repair_nodes_hint(resource, nodes);
            let has_fix = nodes.iter().any(|missing| ProblemWithFix::parse(&missing.reason).command.is_some());
            match spec.origin(Kind::Resource, resource.as_str()) {
                // What no node has may be misspelled.
                Some(origin) if !has_fix => format!("push a fix if {origin} has a typo; otherwise {hint}"),
                Some(_) | None => hint,
            }
        }
        Remedy::StopByHand { resource, node: Some(node) } => {
            format!("stop {resource} on {node} manually, then run `hafen cleanup {resource}`")
        }
        Remedy::StopByHand { resource, node: None } => {
            format!("stop the extra instances manually, then run `hafen cleanup {resource}`")
        }
        Remedy::EndOverride(_) => {
            let (_, command) = button_label_and_cli_command(&remedy_operation(state, remedy)?);
            format!("`{command}`")
        }
        Remedy::ReturnNode(node) => start_node_hint(node.as_str()),
        Remedy::ChangeManifests(origin) => ObstacleHint::ChangeManifests(origin.clone()).to_string(),
        Remedy::ChangeSetting { resource, setting } => {
            let position = remedy_origin(spec, remedy).map(|origin| format!(" ({origin})")).unwrap_or_default();
            format!("set `{}` for {resource}{position}, then commit and push", setting_as_yaml(*setting))
        }
        Remedy::RepairDisk(hint) => hint.to_string(),
    })
}

/// The operation that carries out a remedy, or that follows the operator's own work. None if there is none.
pub(super) fn remedy_operation(state: &State, remedy: &Remedy) -> Option<Operation> {
    match remedy {
        Remedy::Cleanup(resource) | Remedy::RepairNodes { resource, .. } | Remedy::StopByHand { resource, .. } => {
            Some(Operation::Cleanup { resource: Some(resource.to_string()), node: None })
        }
        Remedy::EndOverride(id) => operation_that_ends_override(state.overrides.get(id)?),
        Remedy::ReturnNode(_) | Remedy::ChangeManifests(_) | Remedy::ChangeSetting { .. } | Remedy::RepairDisk(_) => {
            None
        }
    }
}

/// The line of the manifests that a remedy changes. None if it changes none, or if the line is not known.
pub(super) fn remedy_origin<'a>(spec: &'a Spec, remedy: &'a Remedy) -> Option<&'a Origin> {
    match remedy {
        Remedy::ChangeManifests(origin) => origin.as_ref(),
        Remedy::ChangeSetting { resource, .. } => spec.origin(Kind::Resource, resource.as_str()),
        Remedy::Cleanup(_)
        | Remedy::RepairNodes { .. }
        | Remedy::StopByHand { .. }
        | Remedy::EndOverride(_)
        | Remedy::ReturnNode(_)
        | Remedy::RepairDisk(_) => None,
    }
}

/// The advice for nodes whose probes found that they cannot run a resource. If a command fixes some of them, it names
/// only those. The cleanup makes the nodes probe again at once.
pub(super) fn repair_nodes_hint(resource: &ResourceId, nodes: &[MissingAgent]) -> String {
    let command = nodes.iter().find_map(|missing| ProblemWithFix::parse(&missing.reason).command);
    let mut node_names = Vec::new();
    for missing in nodes {
        if ProblemWithFix::parse(&missing.reason).command == command {
            node_names.push(missing.node.as_str());
        }
    }
    let node_names = join_names(&node_names);
    match command {
        Some(command) => run_fix_hint(command, &node_names, resource),
        None => format!("fix the cause on {node_names}, then run `hafen cleanup {resource}`"),
    }
}

/// The advice to run a command that lets these nodes run a resource again.
pub(super) fn run_fix_hint(command: &str, node_names: &str, resource: &ResourceId) -> String {
    format!("run `{command}` on {node_names}, then `hafen cleanup {resource}`")
}

fn setting_as_yaml(setting: Setting) -> &'static str {
    match setting {
        Setting::Started => "targetRole: Started",
        Setting::Managed => "managed: true",
        Setting::NoMaintenance => "maintenance: false",
    }
}

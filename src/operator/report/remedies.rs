//! Turns the planner's remedies into advice: the next step as text, and the operation that carries it out.
//!
//! The status, `hafen why` and the steps of the overview all get their advice for an instance from here.

use super::text::{button_label_and_cli_command, join_names, resource_of};
use crate::types::{Operation, ProblemKind, RollbackBy};
use hafen_model::compat::ProblemWithFix;
use hafen_model::{Kind, Origin, ResourceId, Spec};
use hafen_plan::{MissingAgent, ObstacleHint, Remedy, Setting};
use hafen_state::{ClaimKey, Override, OverrideKind, OverrideScope, State};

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

/// Where the cause of a failed instance may be. The sentence in the status and the steps of the overview both follow it.
#[derive(Debug, Clone, Copy)]
pub(super) enum FailureAdvice<'a> {
    /// The previous files have been tried, so a rollback is no help.
    ReadLogs,
    /// The cause is known and is on the node, so no change in git helps.
    RunFix(&'a str),
    RollBack,
    AwaitRollback,
    ReadOutput,
}

impl<'a> FailureAdvice<'a> {
    pub fn of(problem: &'a ProblemKind) -> Self {
        match problem {
            ProblemKind::InstanceFailed { has_previous_config: true, .. } => Self::ReadLogs,
            ProblemKind::InstanceFailed { fix_command: Some(command), .. } => Self::RunFix(command),
            ProblemKind::InstanceFailed { rollback: Some(RollbackBy::Operator), .. } => Self::RollBack,
            ProblemKind::InstanceFailed { rollback: Some(RollbackBy::Cluster), .. } => Self::AwaitRollback,
            _ => Self::ReadOutput,
        }
    }

    pub fn describe(self, instance: &str, key: &ClaimKey, origin: Option<&Origin>) -> String {
        let (resource, node) = (&key.instance.resource, &key.node);
        let cleanup = cleanup_command_hint(resource);
        let read_output = format!("read `hafen output {instance} --node {node}`");
        match (self, origin) {
            (Self::ReadLogs, _) => format!(
                "read `hafen logs {resource} --node {node}`. If the cause is in git, push a fix. Otherwise {cleanup}"
            ),
            (Self::RunFix(command), _) => run_fix_hint(command, node.as_str(), resource),
            (Self::RollBack, _) => {
                format!(
                    "run `hafen rollback`, because {resource} has failed after a commit; or {read_output}, and push a fix"
                )
            }
            (Self::AwaitRollback, _) => {
                format!("{read_output}. If this lasts, hafen rolls the commit back; `hafen rollback` does that at once")
            }
            (Self::ReadOutput, Some(origin)) => {
                format!("{read_output}. If the cause is in the manifest ({origin}), push a fix. Otherwise {cleanup}")
            }
            (Self::ReadOutput, None) => format!("{read_output}, {cleanup}"),
        }
    }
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
fn run_fix_hint(command: &str, node_names: &str, resource: &ResourceId) -> String {
    format!("run `{command}` on {node_names}, then `hafen cleanup {resource}`")
}

fn setting_as_yaml(setting: Setting) -> &'static str {
    match setting {
        Setting::Started => "targetRole: Started",
        Setting::Managed => "managed: true",
        Setting::NoMaintenance => "maintenance: false",
    }
}

/// The advice to run `hafen cleanup`, for a resource that a failure keeps from running.
pub(super) fn cleanup_command_hint(resource: &ResourceId) -> String {
    format!("fix the cause, then run `hafen cleanup {resource}`")
}

/// The advice for a node that is needed and is not in the cluster.
pub(super) fn start_node_hint(node: &str) -> String {
    format!("power on {node} and run `systemctl start hafen` there")
}

/// The advice for a lost node that the cluster cannot prove to be off.
pub(crate) fn confirm_off_hint(node: &str) -> String {
    format!("make sure that {node} is powered off, then run `hafen fence confirm {node} --reason 'unplugged it'`")
}

pub(super) fn join_hint(node: &str) -> String {
    format!("run `hafen token` here, and `hafen join` with an empty data directory on {node}")
}

/// The advice for a problem for which no better step is known.
pub fn why_command_hint(instance: &str) -> String {
    format!("`hafen why {}`", resource_of(instance))
}

/// The operation that ends an override. None if there is no such operation.
pub fn operation_that_ends_override(override_: &Override) -> Option<Operation> {
    let mut node = None;
    let mut resource = None;
    match &override_.scope {
        OverrideScope::Cluster => {}
        OverrideScope::Node(name) => node = Some(name.to_string()),
        OverrideScope::Resource(name) => resource = Some(name.to_string()),
    }
    match override_.kind {
        OverrideKind::Drain => Some(Operation::Undrain { node: node? }),
        OverrideKind::Move { .. } | OverrideKind::Ban { .. } => Some(Operation::Unmove { resource: resource? }),
        OverrideKind::Maintenance => Some(Operation::EndMaintenance { node, resource }),
        OverrideKind::Stop => Some(Operation::Start { resource: resource? }),
        OverrideKind::Suspend => Some(Operation::Resume),
        OverrideKind::Disarm | OverrideKind::Shutdown | OverrideKind::Fence | OverrideKind::TestFence { .. } => None,
    }
}

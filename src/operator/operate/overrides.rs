//! The operations that set or end an override: drain, move, ban, stop, maintenance and suspend. This module does no
//! I/O.

use super::PreparedOperation;
use super::names::{assigned_instances, find_stopped_by_manifest, member_resources, resolve_node, resolve_resource};
use crate::error::{ApiError, ErrorCode};
use crate::report::remedies::operation_that_ends_override;
use crate::report::text::button_label_and_cli_command;
use crate::types::compat::override_label;
use crate::types::{OperateRequest, WaitFor};
use hafen_model::{NodeId, ResourceId, Role};
use hafen_state::{Command, Membership, NodeState, Override, OverrideKind, OverrideScope, PACEMAKER_ACTOR, State};
use std::collections::BTreeSet;

/// An operator's request to set or end an override, with the current state and the operator's name.
pub(super) struct OverrideRequest<'a> {
    pub state: &'a State,
    pub request: &'a OperateRequest,
    pub operator: &'a str,
}

impl OverrideRequest<'_> {
    pub fn drain(&self, node: &str) -> Result<PreparedOperation, ApiError> {
        let name = resolve_node(self.state, node)?;
        if !self.request.force {
            refuse_draining_last_node(self.state, &name)?;
        }
        let commands = self.commands_to_set_override(OverrideScope::Node(name), OverrideKind::Drain);
        Ok(PreparedOperation::new(commands, WaitFor::NodeEmpty { node: node.to_owned() }, format!("draining {node}")))
    }

    pub fn undrain(&self, node: &str) -> Result<PreparedOperation, ApiError> {
        let scope = OverrideScope::Node(resolve_node(self.state, node)?);
        self.prepare_clearing_overrides(format!("{node} is not drained"), |other_scope, kind| {
            *other_scope == scope && *kind == OverrideKind::Drain
        })
    }

    pub fn move_to(&self, resource: &str, to: &str) -> Result<PreparedOperation, ApiError> {
        let name = resolve_resource(self.state, resource)?;
        let node = resolve_node(self.state, to)?;
        if let Some(address) = self.state.spec().and_then(|spec| spec.balancing.balancers.get(&name)?.addresses.first())
            && !self.request.force
        {
            return Err(ApiError::new(
                ErrorCode::Unsafe,
                format!("{name} runs on all its nodes; only its address moves"),
            )
            .hint(format!("run `hafen move {address} --to {to}`")));
        }
        if !self.state.is_online(&node) && !self.request.force {
            return Err(ApiError::new(ErrorCode::Unsafe, format!("{to} is not online"))
                .hint("`hafen status` shows which nodes are online"));
        }
        let instances = assigned_instances(self.state, &name);
        let moves_promoted_role = member_resources(self.state, &name).iter().all(|member| {
            self.state.spec().is_some_and(|spec| spec.files.hafen_chooses_primary(member))
                || self.state.claim_on(member, &node).is_some_and(|claim| claim.role != Role::Started)
        });
        let wait_for = if moves_promoted_role {
            WaitFor::PromotedOn { instances, node: to.to_owned() }
        } else {
            WaitFor::RunsOn { instances, node: to.to_owned() }
        };
        let commands = self.commands_to_set_override(OverrideScope::Resource(name), OverrideKind::Move { to: node });
        Ok(PreparedOperation::new(commands, wait_for, format!("moving {resource} to {to}")))
    }

    pub fn ban(&self, resource: &str, node: &str) -> Result<PreparedOperation, ApiError> {
        let name = resolve_resource(self.state, resource)?;
        let banned_node = resolve_node(self.state, node)?;
        let wait_for = WaitFor::GoneFrom { instances: assigned_instances(self.state, &name), node: node.to_owned() };
        let commands =
            self.commands_to_set_override(OverrideScope::Resource(name), OverrideKind::Ban { node: banned_node });
        Ok(PreparedOperation::new(commands, wait_for, format!("moving {resource} away from {node}")))
    }

    /// Ends the `Move` and `Ban` overrides of a resource.
    pub fn unmove(&self, resource: &str) -> Result<PreparedOperation, ApiError> {
        let scope = OverrideScope::Resource(resolve_resource(self.state, resource)?);
        self.prepare_clearing_overrides(format!("{resource} has no move or ban"), |other_scope, kind| {
            *other_scope == scope && matches!(kind, OverrideKind::Move { .. } | OverrideKind::Ban { .. })
        })
    }

    pub fn stop(&self, resource: &str) -> Result<PreparedOperation, ApiError> {
        let name = resolve_resource(self.state, resource)?;
        let resources = member_resources(self.state, &name).iter().map(ToString::to_string).collect();
        let commands = self.commands_to_set_override(OverrideScope::Resource(name), OverrideKind::Stop);
        let summary = format!("stopping {resource}; `hafen start {resource}` starts it again");
        Ok(PreparedOperation::new(commands, WaitFor::Stopped { resources }, summary))
    }

    /// Ends the `Stop` overrides of a resource and of its members.
    pub fn start(&self, resource: &str) -> Result<PreparedOperation, ApiError> {
        let name = resolve_resource(self.state, resource)?;
        let members: BTreeSet<ResourceId> = member_resources(self.state, &name).into_iter().collect();
        let mut commands = Vec::new();
        // A `Stop` override that also covers other resources, such as one for the whole group, stays in force. Remember
        // the first such override, so that the error message can name it.
        let mut enclosing_stop_override = None;
        for (id, override_) in &self.state.overrides {
            let OverrideScope::Resource(stopped_resource) = &override_.scope else { continue };
            if override_.kind != OverrideKind::Stop || !self.may_clear(override_) {
                continue;
            }
            let stopped_members = member_resources(self.state, stopped_resource);
            if stopped_members.iter().all(|member| members.contains(member)) {
                commands.push(Command::ClearOverride { id: *id, by: self.operator.to_owned() });
            } else if stopped_members.iter().any(|member| members.contains(member)) {
                enclosing_stop_override.get_or_insert((stopped_resource, &override_.by));
            }
        }
        let wait_for = WaitFor::Started { instances: Vec::new() };
        if !commands.is_empty() {
            return Ok(PreparedOperation::new(commands, wait_for, format!("starting {resource}")));
        }
        if let Some((stopped_resource, stopped_by)) = enclosing_stop_override {
            return Err(ApiError::refused(format!(
                "{resource} is stopped because {stopped_by} stopped {stopped_resource}"
            ))
            .hint(format!("run `hafen start {stopped_resource}`")));
        }
        if let Some(spec) = self.state.spec()
            && let Some((member, location)) = find_stopped_by_manifest(spec, &members)
        {
            return Err(ApiError::refused(format!("{member} is stopped by its manifest{location}"))
                .hint("remove `targetRole: Stopped` from the manifest, then commit and push"));
        }
        // No override stops the service, but the service may be down anyway, for example after a failure. `hafen start`
        // still waits for it, and then reports why it does not start.
        Ok(PreparedOperation::new(
            commands,
            wait_for,
            format!("nothing to do: {resource} was not stopped with `hafen stop`"),
        ))
    }

    pub fn begin_maintenance(&self, scope: OverrideScope) -> PreparedOperation {
        let summary = format!("{scope} is in maintenance");
        PreparedOperation::new(
            self.commands_to_set_override(scope, OverrideKind::Maintenance),
            WaitFor::Nothing,
            summary,
        )
    }

    pub fn end_maintenance(&self, scope: OverrideScope) -> Result<PreparedOperation, ApiError> {
        if self.state.overrides_of(&scope).any(|(_, other)| other.by == PACEMAKER_ACTOR) {
            return Err(ApiError::refused(format!("Pacemaker manages {scope} too"))
                .hint("the maintenance ends by itself after `crm_attribute --name maintenance-mode --update true`")
                .hint("that needs an answer from every online node; without one, replace it by `hafen maintenance on --resource`, and end that"));
        }
        let result = self.prepare_clearing_overrides(format!("{scope} is not in maintenance"), |other_scope, kind| {
            *other_scope == scope && *kind == OverrideKind::Maintenance
        });
        let Err(mut error) = result else { return result };
        for other in self.state.overrides.values().filter(|other| other.kind == OverrideKind::Maintenance) {
            if let Some(operation) = operation_that_ends_override(other) {
                let (_, command) = button_label_and_cli_command(&operation);
                error = error.hint(format!("`{command}` ends the maintenance of {}", other.scope));
            }
        }
        Err(error)
    }

    pub fn suspend(&self) -> PreparedOperation {
        let summary = "deployments are suspended: pushes are refused; monitoring and failover continue".to_owned();
        PreparedOperation::new(
            self.commands_to_set_override(OverrideScope::Cluster, OverrideKind::Suspend),
            WaitFor::Nothing,
            summary,
        )
    }

    pub fn resume(&self) -> Result<PreparedOperation, ApiError> {
        self.prepare_clearing_overrides("deployments are not suspended".to_owned(), |_, kind| {
            *kind == OverrideKind::Suspend
        })
    }

    /// The commands that set an override, with the reason and the expiry that the operator gave.
    fn commands_to_set_override(&self, scope: OverrideScope, kind: OverrideKind) -> Vec<Command> {
        vec![Command::SetOverride {
            scope,
            kind,
            by: self.operator.to_owned(),
            reason: self.request.reason.clone(),
            expires_ms: self.request.expires_ms,
        }]
    }

    fn may_clear(&self, override_: &Override) -> bool {
        let is_own =
            override_.by == self.operator && override_.reason == self.request.reason && override_.expires_ms.is_some();
        is_own || !self.request.only_own
    }

    /// Prepares the commands that end every override for which `should_clear` returns true. Fails if there is no such
    /// override.
    fn prepare_clearing_overrides(
        &self,
        not_found_message: String,
        should_clear: impl Fn(&OverrideScope, &OverrideKind) -> bool,
    ) -> Result<PreparedOperation, ApiError> {
        let matching_overrides: Vec<_> = self
            .state
            .overrides
            .iter()
            .filter(|(_, override_)| should_clear(&override_.scope, &override_.kind) && self.may_clear(override_))
            .collect();
        let Some((_, first_override)) = matching_overrides.first() else {
            return Err(ApiError::new(ErrorCode::NoSuchObject, not_found_message));
        };
        let summary = describe_ended_override(&first_override.kind, &first_override.scope);
        let commands =
            matching_overrides.iter().map(|(id, _)| Command::ClearOverride { id: **id, by: self.operator.to_owned() });
        Ok(PreparedOperation::new(commands.collect(), WaitFor::Nothing, summary))
    }
}

fn describe_ended_override(kind: &OverrideKind, scope: &OverrideScope) -> String {
    match kind {
        OverrideKind::Suspend => "deployments are resumed".to_owned(),
        OverrideKind::Move { .. } | OverrideKind::Ban { .. } => {
            format!("cleared the {} for {scope}", override_label(kind))
        }
        OverrideKind::Drain => format!("{scope} is no longer drained, and may run services again"),
        OverrideKind::Maintenance
        | OverrideKind::Stop
        | OverrideKind::Disarm
        | OverrideKind::Shutdown
        | OverrideKind::Fence
        | OverrideKind::TestFence { .. } => format!("{} of {scope} has ended", override_label(kind)),
    }
}

/// Refuses to drain the last node that can run services, because the drain would stop them instead of moving them.
fn refuse_draining_last_node(state: &State, node: &NodeId) -> Result<(), ApiError> {
    let has_claims = state.claims.keys().any(|key| &key.node == node);
    let has_other_node =
        state.nodes.iter().any(|(name, member)| name != node && can_take_over_services(state, name, member));
    if has_other_node || !has_claims {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::Unsafe, format!("no other online node can take over the services of {node}"))
        .hint("start or undrain another node first, or add `--force` to stop the services"))
}

/// Whether a node is online, may run resources, and is not drained.
fn can_take_over_services(state: &State, name: &NodeId, member: &NodeState) -> bool {
    let runs_resources = match state.spec() {
        Some(spec) => spec.nodes.get(name).is_some_and(|document| document.role.runs_resources()),
        None => member.listed,
    };
    let scope = OverrideScope::Node(name.clone());
    let is_drained =
        state.overrides.values().any(|override_| override_.scope == scope && override_.kind == OverrideKind::Drain);
    member.membership == Membership::Online && runs_resources && !is_drained
}

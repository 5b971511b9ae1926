//! Operations on replicated services: `hafen promote` and `hafen rejoin`. This module does no I/O.

use super::{PreparedOperation, resolve_node, resolve_resource};
use crate::error::{ApiError, ErrorCode};
use crate::format::format_timestamp;
use crate::types::{OperateRequest, WaitFor};
use hafen_model::{NodeId, ResourceId, Role, Spec};
use hafen_plan as plan;
use hafen_state::{Command, State};

/// The replicas that an operator has selected: those of a clone or resource with `promoteIf`, on one node.
pub(super) struct ReplicasOnNode<'a> {
    state: &'a State,
    spec: &'a Spec,
    /// The clone or resource that the operator named.
    name: ResourceId,
    /// The resources within `name` that have `promoteIf`.
    members: Vec<ResourceId>,
    node: NodeId,
}

impl<'a> ReplicasOnNode<'a> {
    pub fn resolve(state: &'a State, name: &str, node: &str) -> Result<Self, ApiError> {
        let name = resolve_resource(state, name)?;
        let node = resolve_node(state, node)?;
        let spec = state.spec().ok_or_else(ApiError::no_manifests)?;
        let members = spec.primitives_of(&name).into_iter().filter(|member| spec.files.tracks_replicas(member));
        let members: Vec<ResourceId> = members.cloned().collect();
        if members.is_empty() {
            let message = format!("{name} has no `promoteIf`, so hafen does not know which replicas are in sync");
            return Err(ApiError::new(ErrorCode::Refused, message)
                .hint("to choose the primary, use a Location with `role: Promoted`"));
        }
        Ok(Self { state, spec, name, members, node })
    }

    /// Whether the replica on the selected node has all writes. It can then be promoted with an ordinary move.
    pub fn is_in_sync(&self) -> bool {
        self.members.iter().all(|member| !self.state.may_lack_writes(self.spec, member, &self.node))
    }

    /// Promotes a replica that may lack writes.
    pub fn promote(
        self,
        request: &OperateRequest,
        accept_loss: bool,
        operator: &str,
    ) -> Result<PreparedOperation, ApiError> {
        let Self { state, spec, name, mut members, node } = self;
        members.retain(|member| state.may_lack_writes(spec, member, &node));
        let write_losses: Vec<String> =
            members.iter().map(|member| describe_write_loss(state, member, &node)).collect();
        let loss_description = write_losses.join("; ");
        if let Some((key, _)) = members.iter().find_map(|member| state.healthy_primary(member)) {
            let message =
                format!("{name} has a primary on {}, and the replica on {node} is not in sync with it", key.node);
            return Err(ApiError::new(ErrorCode::Unsafe, message).hint(format!(
                "when the replica is in sync, `hafen move {name} --to {node}` switches over without data loss"
            )));
        }
        if !accept_loss {
            let message = format!("refusing to promote {name} on {node}: {loss_description}");
            return Err(ApiError::new(ErrorCode::Unsafe, message)
                .hint("bring back the node that has the newest data; `hafen status` names it if it is known")
                .hint(format!("or accept the loss: `hafen promote {name} --on {node} --accept-loss`")));
        }

        let mut commands = Vec::new();
        for member in &members {
            commands.push(Command::AcceptLoss {
                resource: member.clone(),
                node: node.clone(),
                by: operator.to_owned(),
                reason: request.reason.clone(),
            });
        }
        let next_state = state.after_commands(&commands)?;
        let instances = predict_promotions(spec, &next_state, &members, &node);
        if instances.is_empty() {
            let message = format!("{name} cannot be promoted on {node} now; nothing was changed");
            return Err(ApiError::new(ErrorCode::Unsafe, message).hint(format!("`hafen why {name}` shows the cause")));
        }

        let verb = if request.dry_run { "would promote" } else { "promoting" };
        let mut summary = format!("{verb} {name} on {node}: {loss_description}");
        for primary in members.iter().filter_map(|member| next_state.primaries.get(member)) {
            for other_node in &primary.diverged {
                summary += &format!(
                    "; {other_node} keeps its data and stays stopped until you run \
                     `hafen rejoin {name} --on {other_node}`"
                );
            }
        }
        Ok(PreparedOperation::new(commands, WaitFor::PromotedOn { instances, node: node.to_string() }, summary))
    }

    /// Allows a previous primary to start again. It has writes that the current primary lacks, and will lose them.
    pub fn rejoin(self, request: &OperateRequest, operator: &str) -> PreparedOperation {
        let Self { state, spec, name, mut members, node } = self;
        members.retain(|member| state.has_replica_diverged(spec, member, &node));
        let summary = if members.is_empty() {
            format!("nothing to do: {name} on {node} does not need `hafen rejoin`")
        } else if request.dry_run {
            format!("{name} on {node} would rejoin and discard the writes that the primary lacks")
        } else {
            format!("{name} on {node} rejoins and discards the writes that the primary lacks")
        };
        let commands = members.into_iter().map(|resource| Command::AllowRejoin {
            resource,
            node: node.clone(),
            by: operator.to_owned(),
        });
        PreparedOperation::new(commands.collect(), WaitFor::Nothing, summary)
    }
}

/// The instances of these resources that will be promoted on the node once the cluster has settled.
fn predict_promotions(spec: &Spec, state: &State, resources: &[ResourceId], node: &NodeId) -> Vec<String> {
    let mut dry_run = plan::DryRun::new(spec, state);
    dry_run.finish();
    let mut instances = Vec::new();
    for (key, claim) in dry_run.state.claims_on(node) {
        if claim.role == Role::Promoted && resources.contains(&key.instance.resource) {
            instances.push(key.instance.to_string());
        }
    }
    instances
}

/// Describes for the operator which writes the replica of `resource` on `node` may lack.
fn describe_write_loss(state: &State, resource: &ResourceId, node: &NodeId) -> String {
    match state.primaries.get(resource).and_then(|primary| primary.current_until_ms.get(node)) {
        Some(until_ms) => format!("writes to {resource} since {} may be lost", format_timestamp(*until_ms)),
        None => format!("{node} is not known to have been in sync, so any write to {resource} may be lost"),
    }
}

/// Names the replication slots of each primary that these commands would move away from them.
pub(super) fn slot_warnings(state: &State, commands: &[Command]) -> Vec<String> {
    let mut warnings = Vec::new();
    for resource in state.primaries.keys() {
        let Some((primary, _)) = state.healthy_primary(resource) else { continue };
        let Some(report) = state.database_report(resource, &primary.node) else { continue };
        if report.local_slots.is_empty() {
            continue;
        }
        let Ok(next_state) = state.after_commands(commands) else { continue };
        let mut new_overrides = next_state.overrides.iter().filter(|(id, _)| !state.overrides.contains_key(id));
        if new_overrides.any(|(_, entry)| next_state.is_switchover_request(entry, primary)) {
            let slots = Vec::from_iter(report.local_slots.iter().map(String::as_str)).join(", ");
            warnings.push(format!(
                "the next primary of {resource} lacks these replication slots, so their consumers must start again: {slots}"
            ));
        }
    }
    warnings
}

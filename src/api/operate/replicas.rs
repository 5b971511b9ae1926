//! Operations on replicated services (`hafen promote`, `hafen rejoin`), and the conditions that call for them. Pure.

use super::{PreparedOperation, resolve_node, resolve_resource, state_after};
use crate::error::{ApiError, ErrorCode};
use crate::format::format_timestamp;
use crate::types::{OperateRequest, WaitFor};
use hafen_model::{NodeId, ResourceId, Role, Spec};
use hafen_plan as plan;
use hafen_state::{Command, PrimaryRecord, State};

/// After a start or a change of roles, a replica has this long to catch up before the status is degraded.
const CATCH_UP_GRACE_MS: u64 = 15_000;

/// A name that an operator gave, with the replicated resources behind it.
pub(super) struct ReplicaSelection<'a> {
    state: &'a State,
    spec: &'a Spec,
    name: ResourceId,
    members: Vec<ResourceId>,
    node: NodeId,
}

impl<'a> ReplicaSelection<'a> {
    pub fn resolve(state: &'a State, name: &str, node: &str) -> Result<Self, ApiError> {
        let name = resolve_resource(state, name)?;
        let node = resolve_node(state, node)?;
        let spec = state.spec().ok_or_else(ApiError::no_manifests)?;
        let members = spec.primitives_of(&name).into_iter().filter(|member| spec.files.has_promote_if(member));
        let members: Vec<ResourceId> = members.cloned().collect();
        if members.is_empty() {
            let message =
                format!("{name} has no `promoteIf`, so hafen does not know which of its replicas has the data");
            return Err(ApiError::new(ErrorCode::Refused, message)
                .hint("a Location with `role: Promoted` says where it is promoted"));
        }
        Ok(Self { state, spec, name, members, node })
    }

    /// Whether the replica on the node can be promoted without a loss, so that an ordinary move does it.
    pub fn is_in_sync(&self) -> bool {
        self.members.iter().all(|member| self.state.behind_reason(self.spec, member, &self.node).is_none())
    }

    /// Promotes a replica that may lack writes.
    pub fn promote(self, request: &OperateRequest, accept_loss: bool, by: &str) -> Result<PreparedOperation, ApiError> {
        let Self { state, spec, name, mut members, node } = self;
        members.retain(|member| state.behind_reason(spec, member, &node).is_some());
        let losses: Vec<String> = members.iter().map(|member| describe_write_loss(state, member, &node)).collect();
        let losses = losses.join("; ");
        if let Some((key, _)) = members.iter().find_map(|member| state.serving_primary(member)) {
            let message = format!("{name} is promoted on {}, and {node} has not caught up with it", key.node);
            return Err(ApiError::new(ErrorCode::Unsafe, message)
                .hint(format!("`hafen move {name} --to {node}` changes the roles without a loss once it has")));
        }
        if !accept_loss {
            return Err(ApiError::new(ErrorCode::Unsafe, format!("{name} is not promoted on {node}: {losses}"))
                .hint("bring back the node that has the newest data; `hafen status` names it if it is known")
                .hint(format!("or accept the loss: `hafen promote {name} --on {node} --accept-loss`")));
        }

        let mut commands = Vec::new();
        for member in &members {
            commands.push(Command::AcceptLoss {
                resource: member.clone(),
                node: node.clone(),
                by: by.to_owned(),
                reason: request.reason.clone(),
            });
        }
        let after = state_after(state, &commands)?;
        let instances = predict_promotions(spec, &after, &members, &node);
        if instances.is_empty() {
            let message = format!("{name} cannot be promoted on {node} now, so nothing is given up");
            return Err(ApiError::new(ErrorCode::Unsafe, message).hint(format!("`hafen why {name}`")));
        }

        let verb = if request.dry_run { "would promote" } else { "promoting" };
        let mut summary = format!("{verb} {name} on {node}: {losses}");
        for primary in members.iter().filter_map(|member| after.primaries.get(member)) {
            for other in &primary.diverged {
                summary +=
                    &format!("; {other} keeps its data and stays stopped until `hafen rejoin {name} --on {other}`");
            }
        }
        Ok(PreparedOperation::new(commands, WaitFor::PromotedOn { instances, node: node.to_string() }, summary))
    }

    /// Lets a replica that has diverged start again.
    pub fn rejoin(self, request: &OperateRequest, by: &str) -> PreparedOperation {
        let Self { state, spec, name, mut members, node } = self;
        members.retain(|member| state.has_diverged(spec, member, &node));
        let summary = if members.is_empty() {
            format!("nothing to do: {name} on {node} does not wait for `hafen rejoin`")
        } else if request.dry_run {
            format!("{name} on {node} would rejoin, and lose the writes that only it has")
        } else {
            format!("{name} on {node} rejoins, and loses the writes that only it has")
        };
        let commands = members.into_iter().map(|resource| Command::AllowRejoin {
            resource,
            node: node.clone(),
            by: by.to_owned(),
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

/// Which writes a node may lack.
fn describe_write_loss(state: &State, resource: &ResourceId, node: &NodeId) -> String {
    match state.primaries.get(resource).and_then(|primary| primary.current_until_ms.get(node)) {
        Some(until_ms) => format!("writes to {resource} since {} may be lost", format_timestamp(*until_ms)),
        None => format!("{node} is not known to have been in sync, so any write to {resource} may be lost"),
    }
}

/// What is wrong with the replicas of each resource. `now_ms`: the present agreed time.
pub(crate) fn replica_conditions(state: &State, now_ms: u64) -> Vec<String> {
    let mut conditions = Vec::new();
    let Some(spec) = state.spec() else { return conditions };
    for (resource, primary) in state.primaries.iter().filter(|(resource, _)| spec.files.has_promote_if(resource)) {
        let file_set = spec.files.of_resource(resource);
        for node in &primary.diverged {
            if !file_set.is_some_and(|file_set| file_set.eligible_nodes.contains_key(node)) {
                continue;
            }
            conditions.push(format!(
                "{resource} on {node} may have writes that the primary lacks, and stays stopped; save them, then drop \
                 them with `hafen rejoin {resource} --on {node}`"
            ));
        }
        let is_catching_up = state.claims_of(resource).any(|(_, claim)| now_ms < claim.since_ms + CATCH_UP_GRACE_MS);
        match state.serving_primary(resource) {
            Some(_) if is_catching_up => {}
            Some((key, _)) => conditions.extend(takeover_conditions(state, spec, resource, &key.node)),
            None => conditions.extend(no_primary_condition(state, spec, resource, primary)),
        }
    }
    conditions
}

/// Names each running replica that could not take over from the primary, or says that no replica runs.
fn takeover_conditions(state: &State, spec: &Spec, resource: &ResourceId, primary: &NodeId) -> Vec<String> {
    let others = state.claims_of(resource).filter(|(key, claim)| key.node != *primary && claim.is_running());
    let others: Vec<&NodeId> = others.map(|(key, _)| &key.node).collect();
    let wants_replicas = state.limits(resource).is_some_and(|limits| limits.total > 1);
    if others.is_empty() && wants_replicas {
        return vec![format!("no replica of {resource} runs that could take over from {primary}")];
    }
    let mut conditions = Vec::new();
    for node in others {
        if let Some(reason) = state.behind_reason(spec, resource, node) {
            conditions.push(format!("{resource} on {node} could not be promoted: {reason}"));
        }
    }
    conditions
}

/// Explains how to get a primary if no online node is known to have all data.
fn no_primary_condition(state: &State, spec: &Spec, resource: &ResourceId, primary: &PrimaryRecord) -> Option<String> {
    let eligible_nodes = spec.files.of_resource(resource)?.eligible_nodes.keys().filter(|node| state.is_online(node));
    if eligible_nodes.clone().any(|node| state.behind_reason(spec, resource, node).is_none()) {
        return None;
    }
    let most_current_node = eligible_nodes.max_by_key(|node| primary.current_until_ms.get(*node))?;
    let newest_data_text = match primary.node.as_ref().or(primary.in_sync.first()) {
        Some(node) => format!("the newest data is on {node}"),
        None => "it is not known which node has the newest data".to_owned(),
    };
    Some(format!(
        "{resource} is not promoted: {newest_data_text}; `hafen promote {resource} --on {most_current_node} --accept-loss --dry-run` shows \
         what would be lost"
    ))
}

//! Replicated services for operators: `hafen promote`, `hafen rejoin`, and when their replicas degrade the status. Pure.

use super::{PreparedOperation, resolve_node, resolve_resource};
use crate::error::{ApiError, ErrorCode};
use crate::report::verdicts::format_timestamp;
use crate::types::{OperateRequest, WaitFor};
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::{Command, Entry, PrimaryRecord, State};

/// After a start or a change of roles, a replica has this long to catch up before the status is degraded.
const CATCH_UP_GRACE_MS: u64 = 15_000;

/// A name that an operator gave, with the replicated resources behind it.
struct ReplicaSelection<'a> {
    spec: &'a Spec,
    name: ResourceId,
    members: Vec<ResourceId>,
    node: NodeId,
}

impl<'a> ReplicaSelection<'a> {
    fn resolve(state: &'a State, name: &str, node: &str) -> Result<Self, ApiError> {
        let (name, node) = (resolve_resource(state, name)?, resolve_node(state, node)?);
        let spec =
            state.spec().ok_or_else(|| ApiError::new(ErrorCode::NoSuchObject, "no manifests were pushed yet"))?;
        let members = spec.primitives_of(&name).into_iter().filter(|member| spec.files.has_promote_if(member));
        let members: Vec<ResourceId> = members.cloned().collect();
        if members.is_empty() {
            let message =
                format!("{name} has no `promoteIf`, so hafen does not know which of its replicas has the data");
            return Err(ApiError::new(ErrorCode::Refused, message)
                .hint("a Location with `role: Promoted` says where it is promoted"));
        }
        Ok(Self { spec, name, members, node })
    }
}

/// Whether the replica on this node can be promoted without a loss, so that a move does it.
pub(crate) fn is_in_sync(state: &State, name: &str, node: &str) -> Result<bool, ApiError> {
    let ReplicaSelection { spec, members, node, .. } = ReplicaSelection::resolve(state, name, node)?;
    Ok(members.iter().all(|member| state.behind_reason(spec, member, &node).is_none()))
}

/// Promotes a replica that may lack writes.
pub(crate) fn promote(
    state: &State,
    request: &OperateRequest,
    (name, node): (&str, &str),
    accept_loss: bool,
    by: &str,
) -> Result<PreparedOperation, ApiError> {
    let ReplicaSelection { spec, name, mut members, node } = ReplicaSelection::resolve(state, name, node)?;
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
    let accept_command = |resource: &ResourceId| Command::AcceptLoss {
        resource: resource.clone(),
        node: node.clone(),
        by: by.to_owned(),
        reason: request.reason.clone(),
    };
    let commands: Vec<Command> = members.iter().map(accept_command).collect();
    let after = state_after(state, &commands)?;
    let mut dry_run = plan::DryRun::new(spec, &after);
    dry_run.finish();
    let promoted = dry_run.state.claims_on(&node).filter(|(_, claim)| claim.role == hafen_model::Role::Promoted);
    let instances = promoted.map(|(key, _)| &key.instance).filter(|instance| members.contains(&instance.resource));
    let instances: Vec<String> = instances.map(ToString::to_string).collect();
    if instances.is_empty() {
        return Err(ApiError::new(
            ErrorCode::Unsafe,
            format!("{name} cannot be promoted on {node} now, so nothing is given up"),
        )
        .hint(format!("`hafen why {name}`")));
    }
    let verb = if request.dry_run { "would promote" } else { "promoting" };
    let mut summary = format!("{verb} {name} on {node}: {losses}");
    for other in members.iter().filter_map(|member| after.primaries.get(member)).flat_map(|primary| &primary.diverged) {
        summary += &format!("; {other} keeps its data and stays stopped until `hafen rejoin {name} --on {other}`");
    }
    Ok(PreparedOperation {
        commands,
        wait_for: WaitFor::PromotedOn { instances, node: node.to_string() },
        summary,
        stop_warnings: Vec::new(),
    })
}

/// Which writes a node may lack.
fn describe_write_loss(state: &State, resource: &ResourceId, node: &NodeId) -> String {
    match state.primaries.get(resource).and_then(|primary| primary.current_until_ms.get(node)) {
        Some(until_ms) => format!("writes to {resource} since {} may be lost", format_timestamp(*until_ms)),
        None => format!("{node} is not known to have been in sync, so any write to {resource} may be lost"),
    }
}

/// Lets a replica that has diverged start again.
pub(crate) fn rejoin(
    state: &State,
    name: &str,
    node: &str,
    by: &str,
    dry_run: bool,
) -> Result<PreparedOperation, ApiError> {
    let ReplicaSelection { spec, name, mut members, node } = ReplicaSelection::resolve(state, name, node)?;
    members.retain(|member| state.has_diverged(spec, member, &node));
    let summary = match (members.is_empty(), dry_run) {
        (true, _) => format!("nothing to do: {name} on {node} does not wait for `hafen rejoin`"),
        (false, true) => format!("{name} on {node} would rejoin, and lose the writes that only it has"),
        (false, false) => format!("{name} on {node} rejoins, and loses the writes that only it has"),
    };
    let allow_command = |resource| Command::AllowRejoin { resource, node: node.clone(), by: by.to_owned() };
    Ok(PreparedOperation {
        commands: members.into_iter().map(allow_command).collect(),
        wait_for: WaitFor::Nothing,
        summary,
        stop_warnings: Vec::new(),
    })
}

fn state_after(state: &State, commands: &[Command]) -> Result<State, ApiError> {
    let mut after = state.clone();
    let entry = Entry { at_ms: state.now_ms, commands: commands.to_vec() };
    let (results, _) = after.apply(hafen_model::LogIndex(state.index.0 + 1), &entry);
    for result in results {
        result?;
    }
    Ok(after)
}

/// What is wrong with the replicas of each resource. `now_ms`: the present agreed time.
pub(crate) fn replica_conditions(state: &State, now_ms: u64) -> Vec<String> {
    let mut conditions = Vec::new();
    let Some(spec) = state.spec() else { return conditions };
    for (resource, primary) in state.primaries.iter().filter(|(resource, _)| spec.files.has_promote_if(resource)) {
        let is_eligible = |node: &&NodeId| {
            spec.files.of_resource(resource).is_some_and(|file_set| file_set.eligible_nodes.contains_key(*node))
        };
        for node in primary.diverged.iter().filter(is_eligible) {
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

/// The running replicas that could not take over from a primary that serves, or that none runs.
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

/// The way out if no online node is known to have the data.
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

//! Replicated services for operators: `hafen promote`, `hafen rejoin`, and when their replicas degrade the status. Pure.

use super::{Ready, known_node, known_resource};
use crate::error::{ApiError, ErrorCode};
use crate::report::words::timestamp;
use crate::types::{OperateRequest, WaitFor};
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_plan as plan;
use hafen_state::{Command, Entry, Primary, State};

/// After a start or a change of roles, a replica has this long to catch up before the status is degraded.
const CATCH_UP_MS: u64 = 15_000;

/// A name that an operator gave, with the replicated resources behind it.
struct Replicated<'a> {
    spec: &'a Spec,
    name: ResourceId,
    members: Vec<ResourceId>,
    node: NodeId,
}

impl<'a> Replicated<'a> {
    fn find(state: &'a State, name: &str, node: &str) -> Result<Self, ApiError> {
        let (name, node) = (known_resource(state, name)?, known_node(state, node)?);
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
    let Replicated { spec, members, node, .. } = Replicated::find(state, name, node)?;
    Ok(members.iter().all(|member| state.behind(spec, member, &node).is_none()))
}

/// Promotes a replica that may lack writes.
pub(crate) fn promote(
    state: &State,
    request: &OperateRequest,
    (name, node): (&str, &str),
    accept_loss: bool,
    by: &str,
) -> Result<Ready, ApiError> {
    let Replicated { spec, name, mut members, node } = Replicated::find(state, name, node)?;
    members.retain(|member| state.behind(spec, member, &node).is_some());
    let losses: Vec<String> = members.iter().map(|member| loss(state, member, &node)).collect();
    let losses = losses.join("; ");
    if let Some((key, _)) = members.iter().find_map(|member| state.serving(member)) {
        let message = format!("{name} is promoted on {}, and {node} has not caught up with it", key.node);
        return Err(ApiError::new(ErrorCode::Unsafe, message)
            .hint(format!("`hafen move {name} --to {node}` changes the roles without a loss once it has")));
    }
    if !accept_loss {
        return Err(ApiError::new(ErrorCode::Unsafe, format!("{name} is not promoted on {node}: {losses}"))
            .hint("bring back the node that has the newest data; `hafen status` names it if it is known")
            .hint(format!("or accept the loss: `hafen promote {name} --on {node} --accept-loss`")));
    }
    let accept = |resource: &ResourceId| Command::AcceptLoss {
        resource: resource.clone(),
        node: node.clone(),
        by: by.to_owned(),
        reason: request.reason.clone(),
    };
    let commands: Vec<Command> = members.iter().map(accept).collect();
    let after = applied(state, &commands)?;
    let mut future = plan::Dream::new(spec, &after);
    future.finish();
    let promoted = future.state.claims_on(&node).filter(|(_, claim)| claim.role == hafen_model::Role::Promoted);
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
    Ok(Ready {
        commands,
        wait_for: WaitFor::PromotedOn { instances, node: node.to_string() },
        summary,
        stops: Vec::new(),
    })
}

/// Which writes a node may lack.
fn loss(state: &State, resource: &ResourceId, node: &NodeId) -> String {
    match state.primaries.get(resource).and_then(|primary| primary.current_until_ms.get(node)) {
        Some(until_ms) => format!("writes to {resource} since {} may be lost", timestamp(*until_ms)),
        None => format!("{node} is not known to have been in sync, so any write to {resource} may be lost"),
    }
}

/// Lets a replica that has diverged start again.
pub(crate) fn rejoin(state: &State, name: &str, node: &str, by: &str, dry_run: bool) -> Result<Ready, ApiError> {
    let Replicated { spec, name, mut members, node } = Replicated::find(state, name, node)?;
    members.retain(|member| state.has_diverged(spec, member, &node));
    let summary = match (members.is_empty(), dry_run) {
        (true, _) => format!("nothing to do: {name} on {node} does not wait for `hafen rejoin`"),
        (false, true) => format!("{name} on {node} would rejoin, and lose the writes that only it has"),
        (false, false) => format!("{name} on {node} rejoins, and loses the writes that only it has"),
    };
    let allow = |resource| Command::AllowRejoin { resource, node: node.clone(), by: by.to_owned() };
    Ok(Ready {
        commands: members.into_iter().map(allow).collect(),
        wait_for: WaitFor::Nothing,
        summary,
        stops: Vec::new(),
    })
}

fn applied(state: &State, commands: &[Command]) -> Result<State, ApiError> {
    let mut after = state.clone();
    let entry = Entry { at_ms: state.now_ms, commands: commands.to_vec() };
    let (answers, _) = after.apply(hafen_model::LogIndex(state.index.0 + 1), &entry);
    for answer in answers {
        answer?;
    }
    Ok(after)
}

/// What is wrong with the replicas of each resource. `now_ms`: the present agreed time.
pub(crate) fn conditions(state: &State, now_ms: u64) -> Vec<String> {
    let mut conditions = Vec::new();
    let Some(spec) = state.spec() else { return conditions };
    for (resource, primary) in state.primaries.iter().filter(|(resource, _)| spec.files.has_promote_if(resource)) {
        let eligible = |node: &&NodeId| spec.files.of(resource).is_some_and(|set| set.homes.contains_key(*node));
        for node in primary.diverged.iter().filter(eligible) {
            conditions.push(format!(
                "{resource} on {node} may have writes that the primary lacks, and stays stopped; save them, then drop \
                 them with `hafen rejoin {resource} --on {node}`"
            ));
        }
        let is_catching_up = state.claims_of(resource).any(|(_, claim)| now_ms < claim.since_ms + CATCH_UP_MS);
        match state.serving(resource) {
            Some(_) if is_catching_up => {}
            Some((key, _)) => conditions.extend(unable_to_take_over(state, spec, resource, &key.node)),
            None => conditions.extend(without_primary(state, spec, resource, primary)),
        }
    }
    conditions
}

/// The running replicas that could not take over from a primary that serves, or that none runs.
fn unable_to_take_over(state: &State, spec: &Spec, resource: &ResourceId, primary: &NodeId) -> Vec<String> {
    let others = state.claims_of(resource).filter(|(key, claim)| key.node != *primary && claim.is_running());
    let others: Vec<&NodeId> = others.map(|(key, _)| &key.node).collect();
    let wants_replicas = state.limits(resource).is_some_and(|limits| limits.total > 1);
    if others.is_empty() && wants_replicas {
        return vec![format!("no replica of {resource} runs that could take over from {primary}")];
    }
    let mut conditions = Vec::new();
    for node in others {
        if let Some(why) = state.behind(spec, resource, node) {
            conditions.push(format!("{resource} on {node} could not be promoted: {why}"));
        }
    }
    conditions
}

/// The way out if no online node is known to have the data.
fn without_primary(state: &State, spec: &Spec, resource: &ResourceId, primary: &Primary) -> Option<String> {
    let eligible = spec.files.of(resource)?.homes.keys().filter(|node| state.is_online(node));
    if eligible.clone().any(|node| state.behind(spec, resource, node).is_none()) {
        return None;
    }
    let newest = eligible.max_by_key(|node| primary.current_until_ms.get(*node))?;
    let known = match primary.node.as_ref().or(primary.in_sync.first()) {
        Some(node) => format!("the newest data is on {node}"),
        None => "it is not known which node has the newest data".to_owned(),
    };
    Some(format!(
        "{resource} is not promoted: {known}; `hafen promote {resource} --on {newest} --accept-loss --dry-run` shows \
         what would be lost"
    ))
}

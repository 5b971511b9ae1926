//! Predicts the result of an operation before it is committed: whether it can succeed, and which services it would
//! stop.
//!
//! The operation's commands are applied to a copy of the state, and `plan::assign` computes the placement that would
//! follow. The leader uses the same function, so this module needs no placement rules. Without this prediction, an
//! operator would wait for something that the planner knows will not happen.
//!
//! These operations are refused unless `force` is set:
//!
//! A move is refused if the resource would not arrive on the named node, or if the manifests would move it back at
//! once. A ban or a drain is refused if a resource would stay on the node (maintenance, a failed stop), or would run
//! nowhere although the manifests allow other nodes, or if a clone would fall below its `atLeast`. A stop is refused
//! if the resource would keep running on a node that is not lost.
//!
//! An operation only gets a warning if it stops a resource that may run only on the vacated node, a resource that is
//! colocated with such a resource, or a resource that depends on a stopped one. This module does no I/O.

mod at_least;
mod destination;
mod reverted_moves;

use super::find_stopped_by_manifest;
use crate::error::{ApiError, ErrorCode};
use crate::types::Operation;
use hafen_model::{InstanceId, NodeId, Reason, ResourceId, Role, Spec, Strength};
use hafen_plan::{self as plan, InstanceVerdict, ObstacleCause, PlacementObstacle, ProposedAssignment};
use hafen_state::{Command, State};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The maximum number of reasons in one error message. `hafen why` shows all of them.
const MAX_REASONS_PER_ERROR: usize = 5;

/// The predicted result of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PredictedOperationEffects {
    /// For a move: the instances that will be on the node. For a start: the instances that will run again.
    pub instances: Vec<String>,
    /// Services that will run nowhere, and why.
    pub stopped_service_warnings: Vec<String>,
}

/// Predicts what the commands of an operation would do, by running the planner on a copy of the state. Fails if the
/// operation would not succeed.
pub fn preflight(
    state: &State,
    operation: &Operation,
    commands: &[Command],
    force: bool,
) -> Result<PredictedOperationEffects, ApiError> {
    // If `State::apply` refuses a command, skip the prediction. The real proposal will be refused too, and reports the
    // error.
    let Ok(next_state) = state.after_commands(commands) else { return Ok(PredictedOperationEffects::default()) };
    let Some(spec) = next_state.spec().cloned() else { return Ok(PredictedOperationEffects::default()) };
    let is_temporary =
        commands.iter().any(|command| matches!(command, Command::SetOverride { expires_ms: Some(_), .. }));
    let predictor = OperationPredictor { current_state: state, next_state: &next_state, spec, force };
    if !force && matches!(operation, Operation::Move { .. } | Operation::Ban { .. } | Operation::Drain { .. }) {
        destination::ensure_destinations_usable(&predictor.spec, state, &next_state)?;
    }
    match operation {
        Operation::Move { resource, to } => {
            let resource = ResourceId::new(resource.as_str());
            let destination = NodeId::new(to.as_str());
            let effects = predictor.predict_move(&resource, &destination)?;
            if !force && !is_temporary {
                predictor.ensure_move_is_not_reverted(&resource, &destination)?;
            }
            Ok(effects)
        }
        Operation::Ban { resource, node } => {
            predictor.predict_ban(&ResourceId::new(resource.as_str()), &NodeId::new(node.as_str()))
        }
        Operation::Drain { node } => predictor.predict_drain(&NodeId::new(node.as_str())),
        Operation::Stop { resource }
        | Operation::Restart { resource }
        | Operation::PowerOffGuest { resource }
        | Operation::RebootGuest { resource } => predictor.predict_stop(&ResourceId::new(resource.as_str())),
        Operation::Start { resource } => Ok(predictor.predict_start(&ResourceId::new(resource.as_str()))),
        Operation::Acknowledge { .. }
        | Operation::DestroyDisk { .. }
        | Operation::AcceptDisk { .. }
        | Operation::FormatDisk { .. }
        | Operation::SwitchDisk { .. }
        | Operation::AdoptDisk { .. }
        | Operation::BackUpGuest { .. }
        | Operation::CheckHosts
        | Operation::RunJob { .. }
        | Operation::Promote { .. }
        | Operation::Rejoin { .. }
        | Operation::RollingRestart { .. }
        | Operation::Undrain { .. }
        | Operation::Unmove { .. }
        | Operation::Maintenance { .. }
        | Operation::EndMaintenance { .. }
        | Operation::Cleanup { .. }
        | Operation::Suspend
        | Operation::Resume
        | Operation::Confirm { .. }
        | Operation::Rollback
        | Operation::ConfirmOff { .. } => Ok(PredictedOperationEffects::default()),
    }
}

/// Compares the assignments before and after the commands of an operation.
struct OperationPredictor<'a> {
    current_state: &'a State,
    next_state: &'a State,
    spec: Arc<Spec>,
    /// Whether the operator gave `--force`, which skips all refusals.
    force: bool,
}

impl OperationPredictor<'_> {
    /// The instances that will be on the node after a move. Fails if the resource, or a member of the group or clone,
    /// would not arrive there.
    fn predict_move(&self, resource: &ResourceId, destination: &NodeId) -> Result<PredictedOperationEffects, ApiError> {
        let assignment = plan::assign(&self.spec, self.next_state);
        let mut instances = Vec::new();
        let mut misplaced_member: Option<ResourceId> = None;
        for member in self.spec.primitives_of(resource) {
            let mut instances_on_node = self
                .moved_instances(&assignment, member)
                .filter(|(_, node)| *node == destination)
                .map(|(id, _)| id)
                .peekable();
            if instances_on_node.peek().is_none() {
                misplaced_member.get_or_insert_with(|| member.clone());
            }
            instances.extend(instances_on_node);
        }
        match misplaced_member {
            Some(member) if !self.force => Err(self.explain_refused_move(resource, &member, destination, &assignment)),
            Some(_) | None => Ok(PredictedOperationEffects { instances, stopped_service_warnings: Vec::new() }),
        }
    }

    /// The instances that a move of the resource affects, each with its planned node. If hafen chooses the primary of
    /// the resource, a move affects only the promoted instance.
    fn moved_instances<'p>(
        &self,
        assignment: &'p ProposedAssignment,
        name: &'p ResourceId,
    ) -> impl Iterator<Item = (String, &'p NodeId)> {
        let moves_only_primary = self.spec.files.hafen_chooses_primary(name);
        placed_instances_in_role(assignment, name, move |role| !moves_only_primary || role == Role::Promoted)
    }

    /// Explains why a move would not reach its node.
    fn explain_refused_move(
        &self,
        resource: &ResourceId,
        member: &ResourceId,
        destination: &NodeId,
        assignment: &ProposedAssignment,
    ) -> ApiError {
        let obstacles = plan::obstacles_on_node(&self.spec, self.next_state, resource, destination);
        if !obstacles.is_empty() {
            return error_from_placement_obstacles(format!("{resource} cannot move to {destination}"), &obstacles);
        }
        if let Some(reason) = self.next_state.replica_behind_reason(&self.spec, member, destination) {
            if self.current_state.claims_of(member).all(|(key, _)| key.node != *destination) {
                return unsafe_operation_error(format!(
                    "{member} cannot be promoted on {destination}: no replica is running there"
                ))
                .hint(format!("`hafen why {member}` shows where its replicas run"));
            }
            return unsafe_operation_error(format!("{member} cannot be promoted on {destination}: {reason}"))
                .hint(format!("`hafen why {member}` shows the details"));
        }
        let unpromoted_resources = plan::unpromoted_resources(&self.spec, self.next_state, assignment);
        if self.spec.files.hafen_chooses_primary(member)
            && let Some(unpromoted) = unpromoted_resources.iter().find(|unpromoted| unpromoted.resource == *member)
        {
            return unsafe_operation_error(format!("no replica of {member} can be promoted: {}", unpromoted.reason))
                .hint("`hafen status` shows the next step");
        }
        let mut instances = assignment.placements.keys().filter(|id| &id.resource == member);
        let verdict = instances.next().and_then(|id| assignment.verdicts.get(id));
        let (reason, hint) = match verdict {
            Some(InstanceVerdict::Blocked(Reason::Unmanaged)) => (
                Reason::Unmanaged.to_string(),
                "if it is in maintenance, end that with `hafen maintenance off`".to_owned(),
            ),
            Some(InstanceVerdict::Blocked(reason) | InstanceVerdict::Wait(reason)) => {
                (reason.to_string(), format!("`hafen why {member}` shows the details"))
            }
            Some(InstanceVerdict::Keep | InstanceVerdict::Act) | None => {
                match self.moved_instances(assignment, member).next() {
                    Some((_, node)) => {
                        (format!("{node} still has a higher score"), format!("`hafen why {member}` shows the details"))
                    }
                    None => ("it is stopped on purpose".to_owned(), format!("`hafen why {member}` shows by whom")),
                }
            }
        };
        unsafe_operation_error(format!(
            "{resource} would not move to {destination}: {}",
            reason_of_part(resource, member, &reason)
        ))
        .hint(hint)
    }

    fn predict_ban(&self, resource: &ResourceId, node: &NodeId) -> Result<PredictedOperationEffects, ApiError> {
        let members: Vec<ResourceId> = self.spec.primitives_of(resource).into_iter().cloned().collect();
        let refusal_prefix = format!("{resource} cannot leave {node}");
        self.predict_evacuation(node, &refusal_prefix, |name| members.contains(name))
    }

    /// Predicts which other services will stop because they depend on `resource`. Fails if `resource` itself would not
    /// stop.
    fn predict_stop(&self, resource: &ResourceId) -> Result<PredictedOperationEffects, ApiError> {
        let current_assignment = plan::assign(&self.spec, self.current_state);
        let next_assignment = plan::assign(&self.spec, self.next_state);
        let members = self.spec.primitives_of(resource);
        let mut remaining_placements = next_assignment
            .placements
            .iter()
            .filter(|(id, placement)| members.contains(&&id.resource) && placement.is_some() && !self.is_lost(id));
        if !self.force
            && let Some((id, _)) = remaining_placements.next()
        {
            let reason = reason_instance_stays(&next_assignment, id, "hafen would keep it running");
            return Err(unsafe_operation_error(format!(
                "{resource} would not stop: {}",
                reason_of_part(resource, id, &reason)
            ))
            .hint(format!("see `hafen why {}`, or add `--force` to stop it as soon as possible", id.resource)));
        }
        let mut stopped_service_warnings = Vec::new();
        for (name, balancer) in &self.spec.balancing.balancers {
            for route in balancer.routes().iter().filter(|route| route.external_servers.is_empty()) {
                let is_served =
                    |assignment| route.services.iter().any(|service| is_placed(assignment, &service.resource));
                if is_served(&current_assignment) && !is_served(&next_assignment) {
                    let route = hafen_model::Route::describe(name.as_str(), route.name.as_deref());
                    stopped_service_warnings.push(format!("{route} loses all its backends"));
                }
            }
        }
        for name in self.spec.resources.keys() {
            if !members.contains(&name) && is_placed(&current_assignment, name) && !is_placed(&next_assignment, name) {
                stopped_service_warnings.push(format!("{name} stops too: it depends on {resource}"));
            }
        }
        Ok(PredictedOperationEffects { instances: Vec::new(), stopped_service_warnings })
    }

    /// Predicts which instances will run after `hafen start`. Adds a warning for each member of a group or clone that
    /// its manifest or another override keeps stopped.
    fn predict_start(&self, resource: &ResourceId) -> PredictedOperationEffects {
        let current_assignment = plan::assign(&self.spec, self.current_state);
        let next_assignment = plan::assign(&self.spec, self.next_state);
        let mut instances = BTreeSet::new();
        for (id, placement) in &next_assignment.placements {
            let was_placed = current_assignment.placements.get(id).is_some_and(Option::is_some);
            if placement.is_some() && !was_placed && !self.is_lost_replica(id) {
                instances.insert(id.to_string());
            }
        }
        let mut stopped_service_warnings = Vec::new();
        let operator_stops = plan::operator_stops(&self.spec, self.next_state, &next_assignment.verdicts);
        for member in self.spec.primitives_of(resource) {
            if let Some(stop) =
                operator_stops.stop_affecting(&InstanceId::plain(member.clone()), &InstanceVerdict::Keep)
            {
                // The later members of a group cannot start without this one.
                stopped_service_warnings
                    .push(format!("{member} stays stopped: {} has stopped it", stop.stop_override.by));
                break;
            }
            if let Some((_, location)) = find_stopped_by_manifest(&self.spec, [member]) {
                stopped_service_warnings
                    .push(format!("{member} stays stopped: its manifest says `targetRole: Stopped`{location}"));
            } else if !is_placed(&next_assignment, member) {
                // The member gets no node. List it anyway, so that `hafen start` finds it in the status and reports the
                // reason.
                instances.insert(member.to_string());
            } else {
                let placements = next_assignment.placements.iter().filter(|(id, _)| id.resource == *member);
                let mut ids = Vec::from_iter(placements.filter(|(_, placement)| placement.is_some()).map(|(id, _)| id));
                if ids.iter().any(|id| !self.is_lost_replica(id)) {
                    ids.retain(|id| !self.is_lost_replica(id));
                }
                instances.extend(ids.into_iter().map(ToString::to_string));
            }
        }
        PredictedOperationEffects { instances: instances.into_iter().collect(), stopped_service_warnings }
    }

    /// Whether an instance has a claim on a lost node. Nothing can stop or start it until that is confirmed off.
    fn is_lost(&self, id: &InstanceId) -> bool {
        let state = self.current_state;
        state.claims_of(&id.resource).any(|(key, _)| key.instance == *id && state.is_suspect(&key.node))
    }

    /// The other replicas serve the clients without this one.
    fn is_lost_replica(&self, id: &InstanceId) -> bool {
        let mut claims = self.current_state.claims_of(&id.resource).filter(|(key, _)| key.instance == *id);
        id.number.is_some() && self.is_lost(id) && claims.all(|(_, claim)| !claim.may_be_promoted())
    }

    fn predict_drain(&self, node: &NodeId) -> Result<PredictedOperationEffects, ApiError> {
        self.predict_evacuation(node, &format!("{node} cannot be drained"), |_| true)
    }

    /// Predicts the result of moving the resources that `must_leave` selects off `node`. Fails if one would stay there,
    /// or would run nowhere although it may use other nodes.
    fn predict_evacuation(
        &self,
        node: &NodeId,
        refusal_prefix: &str,
        must_leave: impl Fn(&ResourceId) -> bool,
    ) -> Result<PredictedOperationEffects, ApiError> {
        if !self.force {
            at_least::ensure_enough_instances_remain(
                &self.spec,
                self.current_state,
                node,
                refusal_prefix,
                &must_leave,
            )?;
        }
        let current_assignment = self.current_state.spec().map(|spec| plan::assign(spec, self.current_state));
        let next_assignment = plan::assign(&self.spec, self.next_state);
        let resources_on_node: BTreeSet<&ResourceId> = self
            .current_state
            .claims_on(node)
            .map(|(key, _)| &key.instance.resource)
            .filter(|name| must_leave(name))
            .collect();
        if !self.force {
            ensure_resources_leave_node(&next_assignment, &resources_on_node, node, refusal_prefix)?;
            self.ensure_other_replica_is_promoted(&next_assignment, &resources_on_node, node, refusal_prefix)?;
        }
        let mut unplaced_resources = Vec::new();
        for name in resources_on_node {
            let was_placed = current_assignment.as_ref().is_some_and(|assignment| is_placed(assignment, name));
            if was_placed && !is_placed(&next_assignment, name) {
                unplaced_resources.push(name);
            }
        }
        let single_node_resources = self.resources_restricted_to_one_node(&unplaced_resources);
        let unplaced_movable_resources: Vec<&ResourceId> =
            unplaced_resources.iter().copied().filter(|name| !single_node_resources.contains(name)).collect();
        if !unplaced_movable_resources.is_empty() && !self.force {
            let obstacles: Vec<PlacementObstacle> =
                unplaced_movable_resources.iter().flat_map(|name| self.obstacles_on_other_nodes(name, node)).collect();
            let names: Vec<&str> = unplaced_movable_resources.iter().map(|name| name.as_str()).collect();
            let error = error_from_placement_obstacles(
                format!("{refusal_prefix}: {} would have no eligible node", names.join(", ")),
                &obstacles,
            );
            return Err(error.hint("add `--force` to continue anyway and stop the affected services"));
        }
        let mut stopped_service_warnings = Vec::new();
        for name in unplaced_resources {
            let reason = if single_node_resources.contains(name) {
                format!("{node} is its only eligible node")
            } else {
                format!("no other node can run it ({})", describe_obstacles(&self.obstacles_on_other_nodes(name, node)))
            };
            stopped_service_warnings.push(format!("{name} stops: {reason}"));
        }
        Ok(PredictedOperationEffects { instances: Vec::new(), stopped_service_warnings })
    }

    /// Refuses to move a primary off a node if replicas would keep running, but none of them would be promoted.
    fn ensure_other_replica_is_promoted(
        &self,
        assignment: &ProposedAssignment,
        resources: &BTreeSet<&ResourceId>,
        node: &NodeId,
        refusal_prefix: &str,
    ) -> Result<(), ApiError> {
        for name in resources.iter().filter(|name| self.spec.files.tracks_replicas(name)) {
            let is_primary_here = self.current_state.healthy_primary(name).is_some_and(|(key, _)| key.node == *node);
            let will_have_primary =
                placed_instances_in_role(assignment, name, |role| role == Role::Promoted).next().is_some();
            if is_primary_here && is_placed(assignment, name) && !will_have_primary {
                let error =
                    unsafe_operation_error(format!("{refusal_prefix}: no other replica of {name} can be promoted"));
                return Err(
                    error.hint(format!("see `hafen why {name}`, or add `--force` to leave {name} without a primary"))
                );
            }
        }
        Ok(())
    }

    /// Returns those of the `unplaced_resources` that may run on only one node. Either their own Locations restrict
    /// them, or they must run together with a resource that is restricted.
    fn resources_restricted_to_one_node<'a>(&self, unplaced_resources: &[&'a ResourceId]) -> BTreeSet<&'a ResourceId> {
        let movable_resources = plan::resources_that_can_fail_over(&self.spec, self.next_state);
        let mut single_node_resources: BTreeSet<&ResourceId> =
            unplaced_resources.iter().copied().filter(|name| !movable_resources.contains(*name)).collect();
        loop {
            let colocated_resources: Vec<&ResourceId> = unplaced_resources
                .iter()
                .copied()
                .filter(|name| {
                    !single_node_resources.contains(name) && self.is_colocated_with(name, &single_node_resources)
                })
                .collect();
            if colocated_resources.is_empty() {
                return single_node_resources;
            }
            single_node_resources.extend(colocated_resources);
        }
    }

    /// Whether resource `name` must run on the same node as one of `others`, because they share a group or a required
    /// Colocation.
    fn is_colocated_with(&self, name: &ResourceId, others: &BTreeSet<&ResourceId>) -> bool {
        if self.spec.group_of(name).is_some_and(|group| self.has_member_among(group, others)) {
            return true;
        }
        self.spec.colocations.values().any(|colocation| {
            colocation.strength == Strength::Required
                && colocation.node_label.is_none()
                && self.spec.primitives_of(&colocation.resource.resource).contains(&name)
                && self.has_member_among(&colocation.with.resource, others)
        })
    }

    /// Whether `parent` is one of `resources`, or is a group or clone with one of them as a member.
    fn has_member_among(&self, parent: &ResourceId, resources: &BTreeSet<&ResourceId>) -> bool {
        self.spec.primitives_of(parent).iter().any(|member| resources.contains(member))
    }

    /// The reasons why `resource` cannot run on any node other than `vacated_node`.
    fn obstacles_on_other_nodes(&self, resource: &ResourceId, vacated_node: &NodeId) -> Vec<PlacementObstacle> {
        let other_nodes = self.spec.resource_nodes().filter(|node| *node != vacated_node);
        other_nodes.flat_map(|node| plan::obstacles_on_node(&self.spec, self.next_state, resource, node)).collect()
    }
}

/// Refuses a drain or a ban if one of `resources` would stay on the node that it should leave.
fn ensure_resources_leave_node(
    assignment: &ProposedAssignment,
    resources: &BTreeSet<&ResourceId>,
    node: &NodeId,
    refusal_prefix: &str,
) -> Result<(), ApiError> {
    for (id, placement) in &assignment.placements {
        if resources.contains(&id.resource) && placement.as_ref().is_some_and(|placement| &placement.node == node) {
            let reason = reason_instance_stays(assignment, id, "no other node has a higher score");
            let error = unsafe_operation_error(format!("{refusal_prefix}: {id} would stay there: {reason}"));
            return Err(error
                .hint(format!("see `hafen why {}`, or add `--force` to move the other services anyway", id.resource)));
        }
    }
    Ok(())
}

/// Prefixes a reason with the member or replica that it is about, unless that is the resource itself.
fn reason_of_part(resource: &ResourceId, part: &impl ToString, reason: &str) -> String {
    let part = part.to_string();
    if part == resource.as_str() { reason.to_owned() } else { format!("{part}: {reason}") }
}

/// Why the planner leaves an instance where it is. `fallback_reason` applies if nothing blocks or delays the instance.
fn reason_instance_stays(assignment: &ProposedAssignment, id: &InstanceId, fallback_reason: &str) -> String {
    match assignment.verdicts.get(id) {
        Some(InstanceVerdict::Blocked(reason) | InstanceVerdict::Wait(reason)) => reason.to_string(),
        Some(InstanceVerdict::Keep | InstanceVerdict::Act) | None => fallback_reason.to_owned(),
    }
}

/// Whether any instance of a resource has a node.
fn is_placed(assignment: &ProposedAssignment, name: &ResourceId) -> bool {
    placed_instances(assignment, name).next().is_some()
}

/// The instances of a resource that have a node, with the node.
fn placed_instances<'a>(
    assignment: &'a ProposedAssignment,
    name: &'a ResourceId,
) -> impl Iterator<Item = (String, &'a NodeId)> {
    placed_instances_in_role(assignment, name, |_| true)
}

fn placed_instances_in_role<'a>(
    assignment: &'a ProposedAssignment,
    name: &'a ResourceId,
    accepts_role: impl Fn(Role) -> bool,
) -> impl Iterator<Item = (String, &'a NodeId)> {
    let placements = assignment.placements.iter().filter(move |(id, _)| &id.resource == name);
    placements.filter_map(move |(id, placement)| {
        placement
            .as_ref()
            .filter(|placement| accepts_role(placement.role))
            .map(|placement| (id.to_string(), &placement.node))
    })
}

fn error_from_placement_obstacles(summary: String, obstacles: &[PlacementObstacle]) -> ApiError {
    let mut error = unsafe_operation_error(format!("{summary}: {}", describe_obstacles(obstacles)));
    let mut seen_texts = BTreeSet::new();
    for obstacle in root_cause_obstacles(obstacles)
        .filter(|obstacle| seen_texts.insert(obstacle.hint.to_string()))
        .take(MAX_REASONS_PER_ERROR)
    {
        error = error.hint(obstacle.hint.to_string());
    }
    error
}

/// The obstacles to a placement that concern the resource itself. If there are none, returns the obstacles that come
/// from other resources.
fn root_cause_obstacles(obstacles: &[PlacementObstacle]) -> impl Iterator<Item = &PlacementObstacle> {
    let has_own_obstacle = obstacles.iter().any(|obstacle| obstacle.cause == ObstacleCause::ResourceItself);
    obstacles.iter().filter(move |obstacle| !has_own_obstacle || obstacle.cause == ObstacleCause::ResourceItself)
}

fn describe_obstacles(obstacles: &[PlacementObstacle]) -> String {
    let mut seen_texts = BTreeSet::new();
    let reasons: Vec<String> = root_cause_obstacles(obstacles)
        .map(|obstacle| match &obstacle.origin {
            Some(origin) => format!("{} ({origin})", obstacle.reason),
            None => obstacle.reason.clone(),
        })
        .filter(|reason| seen_texts.insert(reason.clone()))
        .take(MAX_REASONS_PER_ERROR)
        .collect();
    if reasons.is_empty() { "no other node is eligible".to_owned() } else { reasons.join("; ") }
}

fn unsafe_operation_error(message: String) -> ApiError {
    ApiError::new(ErrorCode::Unsafe, message)
}

#[cfg(test)]
mod tests;

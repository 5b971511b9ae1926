//! Decides which instances of a clone with `update` apply a change now, and which keep their previous version.
//!
//! Rules: instances take their turns in the order of their nodes, and a primary is last. A turn begins only if fewer
//! than `atOnce` instances are down or updating, `atLeast` others run, and the update has not halted. An instance
//! counts as down for any reason, also while the leader has yet to assign it. Only one on a lost node that cannot be
//! fenced does not count. One that its Balancer cannot reach is not among the `atLeast` others.
//!
//! Deliberately absent: recoveries, moves and stops. None of them waits for a turn.

use crate::index::{NodeIdx, ResourceIdx};
use crate::order::instance_plans::future_placements::{FuturePlacements, LazyFuturePlacements};
use crate::place::context::{CloneInfo, PlanContext};
use crate::place::order_edges::order_edges;
use hafen_model::planted::{Planted, planted};
use hafen_model::{FileStatus, InstanceId, NodeId, ResourceId, Role, Spec, UpdateObstacle, UpdatePolicy};
use hafen_state::{LinkFaultKind, Phase, State};
use std::collections::{BTreeMap, BTreeSet};

/// The progress of the update of one clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RollingUpdate {
    pub clone: ResourceId,
    /// The nodes whose instances run the new version.
    pub updated: Vec<NodeId>,
    /// The nodes whose instances have their turn, or are down.
    pub in_progress: Vec<NodeId>,
    /// The nodes whose instances keep their previous version for now, in the order of their turns.
    pub queued: Vec<NodeId>,
    /// Why the first of `queued` does not begin.
    pub obstacle: Option<UpdateObstacle>,
    queued_numbers: BTreeSet<Option<u32>>,
}

/// One instance of a clone on one node. In a cloned group, it consists of all members.
struct CloneInstance {
    number: Option<u32>,
    node: NodeIdx,
    availability: Availability,
    is_outdated: bool,
    is_primary: bool,
    is_managed: bool,
    link_fault: Option<LinkFaultKind>,
}

/// A group has the greatest value of its members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Availability {
    Running,
    /// It runs, but its node has not reported yet whether its files are current and work.
    Unreported,
    /// It runs, but the leader is about to stop or move it.
    Leaving,
    /// It is being watched after it has loaded new files, or for `minHealthy`.
    OnTrial,
    Reloading,
    Down,
}

/// The updates that are not finished.
pub fn rolling_updates(spec: &Spec, state: &State) -> Vec<RollingUpdate> {
    if !spec.updates.keys().any(|clone| state.is_updating(spec, clone)) {
        return Vec::new();
    }
    let ctx = PlanContext::new(spec, state);
    plan_updates(&ctx, &LazyFuturePlacements::new(&ctx, &order_edges(&ctx)))
}

/// The instances that keep their previous version for now, each with the reason.
pub(super) fn queued_instances(
    ctx: &PlanContext<'_>,
    placements: &LazyFuturePlacements<'_, '_>,
) -> BTreeMap<InstanceId, UpdateObstacle> {
    let mut instances = BTreeMap::new();
    for update in plan_updates(ctx, placements) {
        let Some(obstacle) = update.obstacle else { continue };
        for member in ctx.spec.primitives_of(&update.clone) {
            for &number in &update.queued_numbers {
                instances.insert(InstanceId { resource: member.clone(), number }, obstacle.clone());
            }
        }
    }
    instances
}

fn plan_updates(ctx: &PlanContext<'_>, placements: &LazyFuturePlacements<'_, '_>) -> Vec<RollingUpdate> {
    let mut updates = Vec::new();
    for clone_info in &ctx.clones {
        if let Some(policy) = ctx.spec.updates.get(clone_info.id)
            && ctx.state.is_updating(ctx.spec, clone_info.id)
        {
            updates.push(plan_update(ctx, clone_info, *policy, placements.get()));
        }
    }
    updates
}

fn plan_update(
    ctx: &PlanContext<'_>,
    clone_info: &CloneInfo<'_>,
    policy: UpdatePolicy,
    placements: &FuturePlacements,
) -> RollingUpdate {
    let mut instances = clone_instances(ctx, clone_info, placements);
    instances.sort_by_key(|instance| (instance.is_primary, instance.node, instance.number));
    let mut turns = TurnBudget::new(ctx, clone_info, policy, &instances);
    let mut update = RollingUpdate {
        clone: clone_info.id.clone(),
        updated: Vec::new(),
        in_progress: Vec::new(),
        queued: Vec::new(),
        obstacle: None,
        queued_numbers: BTreeSet::new(),
    };
    for instance in instances {
        let node = ctx.nodes[instance.node].id.clone();
        if !instance.is_outdated {
            let is_done = instance.availability == Availability::Running;
            let has_untried_check =
                ctx.state.updates.get(clone_info.id).is_some_and(|record| record.untried_checks.contains(&node));
            if !is_done {
                update.in_progress.push(node);
            } else if has_untried_check {
                update.queued.push(node);
            } else {
                update.updated.push(node);
            }
        } else if !instance.is_managed {
            update.queued.push(node);
        } else if let Err(obstacle) = turns.take(&node, &instance) {
            update.obstacle.get_or_insert(obstacle);
            update.queued.push(node);
            update.queued_numbers.insert(instance.number);
        } else {
            update.in_progress.push(node);
        }
    }
    update
}

/// Grants turns until a limit of the policy is reached.
struct TurnBudget {
    policy: UpdatePolicy,
    halted_on: Option<NodeId>,
    /// A node that has yet to report its files, or to reload a Balancer of this clone.
    awaited_node: Option<NodeId>,
    /// One entry for each instance that is down or updating.
    busy_nodes: Vec<NodeId>,
    running_count: u32,
    /// Its instance counts as running once the link is stable.
    node_with_unstable_link: Option<NodeId>,
}

impl TurnBudget {
    fn new(
        ctx: &PlanContext<'_>,
        clone_info: &CloneInfo<'_>,
        policy: UpdatePolicy,
        instances: &[CloneInstance],
    ) -> Self {
        let mut budget = Self {
            policy,
            halted_on: ctx.state.update_halt(clone_info.id).map(|halt| halt.node.clone()),
            awaited_node: node_with_pending_balancer_reload(ctx, clone_info),
            busy_nodes: Vec::new(),
            running_count: 0,
            node_with_unstable_link: None,
        };
        for instance in instances {
            let node = ctx.nodes[instance.node].id.clone();
            match instance.availability {
                Availability::Running => match instance.link_fault {
                    None => budget.running_count += 1,
                    Some(LinkFaultKind::Unstable) => budget.node_with_unstable_link = Some(node),
                    Some(LinkFaultKind::Down) => {}
                },
                Availability::Unreported => budget.awaited_node = Some(node),
                Availability::Leaving | Availability::OnTrial | Availability::Reloading | Availability::Down => {
                    budget.busy_nodes.push(node)
                }
            }
        }
        // The loop above misses these turns: their instances have no placement, or count as running in a maintenance.
        let mut open_turns = ctx.state.turns_awaiting_their_agent(ctx.spec, clone_info.id);
        open_turns.extend(ctx.state.turns_paused_by_maintenance(ctx.spec, clone_info.id));
        for node in open_turns {
            if !budget.busy_nodes.contains(node) {
                budget.busy_nodes.push(node.clone());
            }
        }
        budget
    }

    fn take(&mut self, node: &NodeId, instance: &CloneInstance) -> Result<(), UpdateObstacle> {
        if let Some(node) = &self.halted_on {
            return Err(UpdateObstacle::Halted { node: node.clone() });
        }
        match instance.availability {
            Availability::Leaving | Availability::OnTrial => return Err(UpdateObstacle::Busy { node: node.clone() }),
            // The instance is counted already. This lets a group finish the turn in which its last member has stopped.
            Availability::Reloading | Availability::Down => return Ok(()),
            Availability::Running | Availability::Unreported => {}
        }
        if self.busy_nodes.len() >= self.policy.at_once as usize
            && let Some(node) = self.busy_nodes.first()
        {
            return Err(UpdateObstacle::Busy { node: node.clone() });
        }
        if let Some(node) = &self.awaited_node {
            return Err(UpdateObstacle::Busy { node: node.clone() });
        }
        let other_count = self.running_count.saturating_sub(u32::from(instance.link_fault.is_none()));
        if other_count < self.policy.at_least && !planted(Planted::UpdateIgnoresAtLeast) {
            return Err(match self.busy_nodes.first().or(self.node_with_unstable_link.as_ref()) {
                Some(node) => UpdateObstacle::Busy { node: node.clone() },
                None => UpdateObstacle::TooFewInstances { at_least: self.policy.at_least },
            });
        }
        self.running_count = other_count;
        self.busy_nodes.push(node.clone());
        Ok(())
    }
}

/// Until HAProxy has its new files, it may not know the instances that are to take over during a turn.
fn node_with_pending_balancer_reload(ctx: &PlanContext<'_>, clone_info: &CloneInfo<'_>) -> Option<NodeId> {
    let (spec, state) = (ctx.spec, ctx.state);
    for (name, balancer) in &spec.balancing.balancers {
        if !balancer.backend_resources().iter().any(|backend| spec.clone_with_update_of(backend) == Some(clone_info.id))
        {
            continue;
        }
        let next_node = state.next_node_to_reload_files(spec, name);
        for (key, claim) in state.claims_of(name) {
            let node = &key.node;
            if !claim.is_running() || !state.is_online(node) || state.is_unmanaged_in_spec(spec, name, node) {
                continue;
            }
            if claim.phase == Phase::Reloading
                || next_node.as_ref() == Some(node)
                || matches!(state.file_status(spec, &name.into(), node), None | Some(FileStatus::OnTrial))
            {
                return Some(node.clone());
            }
        }
    }
    None
}

/// The instances that have a claim, or that the leader is going to start.
fn clone_instances(
    ctx: &PlanContext<'_>,
    clone_info: &CloneInfo<'_>,
    placements: &FuturePlacements,
) -> Vec<CloneInstance> {
    let mut positions: BTreeSet<(Option<u32>, NodeIdx)> = BTreeSet::new();
    for &member in &clone_info.members {
        let member_info = &ctx.resources[member];
        positions.extend(member_info.claims.iter().map(|live_claim| (live_claim.key.instance.number, live_claim.node)));
        for (id, node) in placements.of_resource(member_info.id) {
            // A replica that awaits its `rejoin` must not delay the update, which that command may need on the primary.
            if !ctx.needs_rejoin(member, ctx.nodes[node].id) && !planted(Planted::UpdateIgnoresStoppedInstance) {
                positions.insert((id.number, node));
            }
        }
    }
    positions.retain(|(number, _)| {
        !clone_info.members.iter().any(|member| ctx.state.is_left_out_of_updates(&ctx.instance_id(*member, *number)))
    });
    let watched_nodes = ctx.state.turns_in_verification(ctx.spec, clone_info.id);
    let mut instances = Vec::new();
    for (number, node) in positions {
        let mut instance = CloneInstance {
            number,
            node,
            availability: if watched_nodes.contains(&ctx.nodes[node].id) {
                Availability::OnTrial
            } else {
                Availability::Running
            },
            is_outdated: false,
            is_primary: false,
            is_managed: true,
            link_fault: None,
        };
        for &member in &clone_info.members {
            add_member(ctx, placements, member, &mut instance);
        }
        instances.push(instance);
    }
    instances
}

fn add_member(ctx: &PlanContext<'_>, placements: &FuturePlacements, member: ResourceIdx, instance: &mut CloneInstance) {
    let id = ctx.instance_id(member, instance.number);
    let is_placed = placements.is_placed_on(&id, instance.node);
    let mut claims = ctx.claims_of(member, instance.number).iter();
    let Some(live_claim) = claims.find(|live_claim| live_claim.node == instance.node) else {
        if is_placed {
            instance.availability = Availability::Down;
        }
        return;
    };
    let (key, claim) = (live_claim.key, live_claim.claim);
    let is_managed = !ctx.state.is_unmanaged_in_spec(ctx.spec, &id.resource, &key.node);
    let availability = if !claim.is_running() || !ctx.nodes[instance.node].is_online_and_clean() {
        Availability::Down
    } else if claim.phase == Phase::Reloading {
        Availability::Reloading
    } else if !is_managed {
        Availability::Running
    } else if !is_placed {
        Availability::Leaving
    } else {
        match ctx.state.file_status(ctx.spec, &(&id.resource).into(), &key.node) {
            None => Availability::Unreported,
            Some(FileStatus::OnTrial) => Availability::OnTrial,
            Some(_) => Availability::Running,
        }
    };
    instance.availability = instance.availability.max(availability);
    instance.is_outdated |= ctx.state.is_outdated(ctx.spec, key, claim);
    instance.is_primary |= ctx.assignment.get(&id).is_some_and(|assignment| assignment.to.role == Role::Promoted);
    instance.is_managed &= is_managed;
    instance.link_fault = instance.link_fault.max(ctx.state.backend_link_fault(ctx.spec, &id.resource, &key.node));
}

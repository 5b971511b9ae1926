//! Decides for each claim whether it stays, stops, or is left alone, and then what follows for its dependants.
//!
//! The decisions follow the *committed* assignment and the [`OrderEdge`]s. Each instance gets one [`InstancePlan`],
//! which holds a [`ClaimDisposition`] for each of its claims.
//!
//! Rules: a claim stays if it is on its assigned node, has the current parameters and has not failed. When an instance
//! stops, the instances that require it stop too and start again afterwards. An unknown outcome stops nothing:
//! dependants of a resource that is still being probed, is stuck, or has a claim on a lost node are left alone.
//!
//! Deliberately absent: the order of the actions (see the parent module).

mod dispositions;
pub mod future_placements;
mod migration;
pub mod predecessors;
mod propagation;

use crate::index::{IndexVec, InstanceIdx, NodeIdx, ResourceIdx};
use crate::order::instance_plans::dispositions::decide_claim_dispositions;
use crate::order::instance_plans::propagation::propagate_stops;
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::order_edges::OrderEdge;
use hafen_model::{InstanceId, Reason, Role, UpdateObstacle};
use hafen_state::{AssignedPlacement, Phase};

/// What is to happen to one instance.
pub struct InstancePlan<'a> {
    pub id: &'a InstanceId,
    /// The instance's resource. None: the resource is not in the spec any more.
    pub resource: Option<ResourceIdx>,
    pub claims: Vec<(LiveClaim<'a>, ClaimDisposition)>,
    /// The committed placement of the instance, with the index of its node. None: it should run nowhere.
    pub assigned: Option<(NodeIdx, &'a AssignedPlacement)>,
    /// Why the instance must be demoted, if a resource that its promotion requires is stopping or being demoted.
    pub demote_reason: Option<Reason>,
    /// Whether the instance moves by live migration.
    pub migrates_live: bool,
    /// Why the instance keeps its previous parameters and files for now.
    pub update_obstacle: Option<UpdateObstacle>,
}

/// What is to happen to one claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimDisposition {
    Stay,
    Stop(Reason),
    /// The planner must not touch the instance, for the given reason.
    LeaveAlone(Reason),
    /// A probe found the instance running on a node where it is not assigned yet. The leader will assign it there.
    AdoptWhereFound,
    /// The claim is on an unclean node. It ends only with evidence that the node is off.
    AwaitNodeProvenOff,
}

/// What is to happen to each instance, sorted by instance, with an index by resource.
pub struct InstancePlans<'a> {
    pub instances: IndexVec<InstanceIdx, InstancePlan<'a>>,
    pub by_resource: IndexVec<ResourceIdx, Vec<InstanceIdx>>,
    /// For each resource: whether some node has not reported yet if the resource runs there.
    pub awaits_probes: IndexVec<ResourceIdx, bool>,
}

impl<'a> InstancePlans<'a> {
    /// The plans for the instances of one resource.
    pub fn of_resource(&self, resource: ResourceIdx) -> impl Iterator<Item = &InstancePlan<'a>> + Clone {
        self.by_resource[resource].iter().map(|instance| &self.instances[*instance])
    }

    /// Whether an instance of the resource moves by live migration.
    pub fn migrates_live(&self, resource: ResourceIdx) -> bool {
        self.of_resource(resource).any(|instance_plan| instance_plan.migrates_live)
    }
}

impl InstancePlan<'_> {
    /// Whether one of the instance's claims has the promoted role.
    pub fn is_promoted(&self) -> bool {
        self.claims.iter().any(|(live_claim, _)| live_claim.claim.role == Role::Promoted)
    }

    /// Whether the instance is assigned the promoted role, and nothing forces its demotion.
    pub fn should_be_in_promoted_role(&self) -> bool {
        self.demote_reason.is_none() && self.assigned.is_some_and(|(_, assigned)| assigned.role == Role::Promoted)
    }

    /// Whether the instance runs now and will keep running. With `needs_promoted_role`, it must also be and stay
    /// promoted.
    pub fn keeps_running(&self, ctx: &PlanContext<'_>, needs_promoted_role: bool) -> bool {
        self.claims.iter().any(|(live_claim, disposition)| {
            let keeps_claim = match disposition {
                ClaimDisposition::Stay | ClaimDisposition::AdoptWhereFound | ClaimDisposition::LeaveAlone(_) => true,
                ClaimDisposition::Stop(_) | ClaimDisposition::AwaitNodeProvenOff => false,
            };
            let claim = live_claim.claim;
            let is_up = match claim.phase {
                Phase::Running => true,
                Phase::Promoting | Phase::Demoting => !needs_promoted_role,
                Phase::Reloading | Phase::MigratingTo | Phase::MigratingFrom | Phase::Migrated => true,
                // For Pacemaker, a start that has begun counts as done.
                Phase::Starting => ctx.quirks.has(Quirk::AssumesPendingActionsSucceed),
                Phase::Stopping => false,
            };
            let is_left_alone =
                matches!(disposition, ClaimDisposition::LeaveAlone(_) | ClaimDisposition::AdoptWhereFound);
            let has_role = !needs_promoted_role
                || (claim.role == Role::Promoted && (is_left_alone || self.should_be_in_promoted_role()));
            keeps_claim && is_up && has_role && claim.failure.is_none()
        })
    }

    /// Whether the instance is to stop on some node. A live migration does not count as a stop.
    pub fn is_stopping(&self) -> bool {
        !self.migrates_live
            && self.claims.iter().any(|(_, disposition)| matches!(disposition, ClaimDisposition::Stop(_)))
    }

    /// Whether the instance keeps running, but loses the promoted role.
    pub fn is_demoted(&self) -> bool {
        !self.should_be_in_promoted_role()
            && self.claims.iter().any(|(live_claim, disposition)| {
                *disposition == ClaimDisposition::Stay && live_claim.claim.role == Role::Promoted
            })
    }

    /// The node on which the instance is to start or restart. None: it needs no start.
    pub fn start_node(&self) -> Option<NodeIdx> {
        let (node, _) = self.assigned?;
        let stays_on_assigned_node = self.claims.iter().any(|(live_claim, disposition)| {
            live_claim.node == node && !matches!(disposition, ClaimDisposition::Stop(_))
        });
        if stays_on_assigned_node { None } else { Some(node) }
    }

    /// Whether the planner cannot tell if the instance will keep running: one of its claims is left alone, awaits
    /// evidence, or is not assigned yet.
    pub fn has_unknown_outcome(&self) -> bool {
        self.claims.iter().any(|(_, disposition)| {
            matches!(
                disposition,
                ClaimDisposition::LeaveAlone(_)
                    | ClaimDisposition::AwaitNodeProvenOff
                    | ClaimDisposition::AdoptWhereFound
            )
        })
    }
}

/// Decides what is to happen to every instance that has a claim or an assignment.
pub fn plan_instances<'a>(ctx: &PlanContext<'a>, orderings: &[OrderEdge]) -> InstancePlans<'a> {
    let mut instance_plans = initial_instance_plans(ctx);
    decide_claim_dispositions(ctx, orderings, &mut instance_plans);
    mark_renamed_resources_as_probed(ctx, orderings, &mut instance_plans);
    mark_replacements_as_probed(ctx, orderings, &mut instance_plans);
    propagate_stops(ctx, orderings, &mut instance_plans);
    instance_plans
}

/// Treats a renamed resource as probed. Usually, dependants keep running until the probes of a required resource are
/// done. But these probes wait for the stop under the old name, and that stop waits for the dependants to stop.
fn mark_renamed_resources_as_probed(
    ctx: &PlanContext<'_>,
    orderings: &[OrderEdge],
    instance_plans: &mut InstancePlans<'_>,
) {
    if orderings.is_empty() {
        return;
    }
    for instance_plan in instance_plans
        .instances
        .iter()
        .filter(|instance_plan| instance_plan.resource.is_none() && instance_plan.is_stopping())
    {
        let new_name = ctx.state.renamed_to(ctx.spec, &instance_plan.id.resource);
        if let Some(&resource) = new_name.and_then(|name| ctx.resource_indexes.get(name)) {
            instance_plans.awaits_probes[resource] = false;
        }
    }
}

/// The same for a new resource that takes the place of a removed one before a running service.
fn mark_replacements_as_probed(ctx: &PlanContext<'_>, orderings: &[OrderEdge], instance_plans: &mut InstancePlans<'_>) {
    for replacement in &ctx.state.replacements {
        for ordering in orderings.iter().filter(|ordering| replacement.added.contains(ctx.resources[ordering.first].id))
        {
            let claims = ctx.resources[ordering.then].claims.iter();
            let mut prerequisites = claims.flat_map(|live_claim| &live_claim.claim.after);
            if prerequisites.any(|instance| replacement.removed.contains(&instance.resource)) {
                instance_plans.awaits_probes[ordering.first] = false;
            }
        }
    }
}

/// Creates an [`InstancePlan`] for each instance with a claim or an assignment. Every claim starts as
/// `ClaimDisposition::Stay`.
fn initial_instance_plans<'a>(ctx: &PlanContext<'a>) -> InstancePlans<'a> {
    let mut instances: IndexVec<InstanceIdx, InstancePlan<'a>> = IndexVec::default();

    // Claims and assignments are both sorted by instance, so a single pass can merge them.
    let claims = ctx.resources.iter_enumerated().flat_map(|(resource, resource_info)| {
        resource_info.claims.iter().map(move |live_claim| (Some(resource), live_claim))
    });
    let mut claims: Vec<_> = claims.chain(ctx.orphan_claims.iter().map(|live_claim| (None, live_claim))).collect();
    if !ctx.orphan_claims.is_empty() {
        claims.sort_by_key(|(_, live_claim)| live_claim.key);
    }
    let mut claims = claims.into_iter().peekable();
    let mut assignments = ctx.assignment.iter().peekable();
    loop {
        let (id, resource) = match (claims.peek(), assignments.peek()) {
            (Some((resource, live_claim)), Some((id, _))) if live_claim.key.instance <= **id => {
                (&live_claim.key.instance, *resource)
            }
            (Some((resource, live_claim)), None) => (&live_claim.key.instance, *resource),
            (_, Some((id, _))) => (*id, ctx.resource_indexes.get(&id.resource).copied()),
            (None, None) => break,
        };
        let mut instance_plan = InstancePlan {
            id,
            resource,
            claims: Vec::new(),
            assigned: None,
            demote_reason: None,
            migrates_live: false,
            update_obstacle: None,
        };
        while let Some((_, live_claim)) = claims.next_if(|(_, live_claim)| &live_claim.key.instance == id) {
            instance_plan.claims.push((*live_claim, ClaimDisposition::Stay));
        }
        if let Some((_, assignment)) = assignments.next_if(|(other, _)| *other == id) {
            instance_plan.assigned = ctx.node_indexes.get(&assignment.to.node).map(|node| (*node, &assignment.to));
        }
        instances.push(instance_plan);
    }
    let mut by_resource = IndexVec::filled(Vec::new(), ctx.resources.len());
    for (instance, instance_plan) in instances.iter_enumerated() {
        if let Some(resource) = instance_plan.resource {
            by_resource[resource].push(instance);
        }
    }
    let awaits_probes = ctx.resources.iter().map(|resource_info| !resource_info.unprobed_nodes.is_empty()).collect();
    InstancePlans { instances, by_resource, awaits_probes }
}

//! What starts and promotions wait for besides order constraints: limits on replicas, probe results, fencing.
//!
//! This module makes starts and promotions wait for probes, for fencing, and for the stops and demotions of other
//! replicas that keep a clone within its limits. If no step of this plan ends such a wait, the waiting step is marked
//! as blocked.

use crate::InstanceVerdict;
use crate::index::{InstanceIdx, NodeIdx, ResourceIdx, StepIdx};
use crate::order::graph::{Step, StepKind};
use crate::order::instance_plans::ClaimDisposition;
use crate::order::{InstanceStep, StepGraphBuilder};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::nodes::{FenceMethod, NodeAvailability};
use hafen_model::planted::{Planted, planted};
use hafen_model::{FenceWhen, NodeId, Reason, Requires, Role};
use hafen_state::ClaimKey;

impl StepGraphBuilder<'_, '_> {
    /// Makes the start or promotion of a replica wait for the stop or demotion of another replica, if the clone's
    /// limits allow no additional one.
    pub(super) fn add_clone_limit_edges(&mut self) {
        let ctx = self.ctx;
        for resource in ctx.resources.indexes() {
            if ctx.resources[resource].clone.is_none() || self.steps_by_resource[resource].is_empty() {
                continue;
            }
            let is_at_instance_limit = self.is_at_instance_limit(resource);
            let is_at_promoted_limit = self.is_at_promoted_limit(resource);
            let mut steps = self.steps_of(resource);
            steps.sort_by_key(|step| step.node);
            let stops: Vec<InstanceStep> = steps.iter().filter(|step| step.kind == StepKind::Stop).cloned().collect();
            let demotions: Vec<InstanceStep> =
                steps.iter().filter(|step| self.stops_or_demotes_promoted_replica(step)).cloned().collect();
            for later in steps {
                let (predecessors, waits_for_all_nodes) = match later.kind {
                    StepKind::Start => (
                        &stops,
                        is_at_instance_limit && self.instance_plans.instances[later.instance].claims.is_empty(),
                    ),
                    StepKind::Promote => (&demotions, is_at_promoted_limit),
                    StepKind::Stop
                    | StepKind::Demote
                    | StepKind::Probe
                    | StepKind::Fence { .. }
                    | StepKind::Reload
                    | StepKind::MigrateTo
                    | StepKind::MigrateFrom
                    | StepKind::Notify { .. } => continue,
                };
                let predecessors =
                    if waits_for_all_nodes { predecessors } else { steps_on_node(predecessors, later.node) };
                for earlier in predecessors.iter().filter(|earlier| earlier.instance != later.instance) {
                    self.add_required_edge(earlier.vertex, later.vertex);
                }
            }
        }
    }

    /// Whether a step stops or demotes a replica that has, or might already have, the promoted role.
    fn stops_or_demotes_promoted_replica(&self, step: &InstanceStep) -> bool {
        let mut claims = self.instance_plans.instances[step.instance].claims.iter();
        matches!(step.kind, StepKind::Stop | StepKind::Demote)
            && claims.any(|(live_claim, _)| live_claim.node == step.node && live_claim.claim.may_be_promoted())
    }

    /// Whether a resource already has as many claims as it may have instances. Also true if an instance started before
    /// the resource became a clone, because it must stop before any replica starts.
    fn is_at_instance_limit(&self, resource: ResourceIdx) -> bool {
        let resource_info = &self.ctx.resources[resource];
        let Some(clone) = resource_info.clone else { return true };
        let predates_clone = !self.ctx.quirks.has(Quirk::IgnoresDefinitionUsedAtStart)
            && resource_info.claims.iter().any(|live_claim| live_claim.key.instance.number.is_none());
        predates_clone || resource_info.claims.len() >= self.ctx.clones[clone].max_instances
    }

    /// Whether the limit of promoted replicas may be reached already.
    fn is_at_promoted_limit(&self, resource: ResourceIdx) -> bool {
        let resource_info = &self.ctx.resources[resource];
        let promotable = resource_info.clone.and_then(|clone| self.ctx.clones[clone].spec.promotable);
        let promoted_count =
            resource_info.claims.iter().filter(|live_claim| live_claim.claim.may_be_promoted()).count();
        promotable.is_some_and(|promotable| promoted_count >= promotable.max as usize)
            && !planted(Planted::PromotedPastLimit)
    }

    /// Makes a start wait until every node has reported on the resource, and until lost nodes that may run it are
    /// proven off.
    pub(super) fn add_probe_and_fence_edges(&mut self) {
        let ctx = self.ctx;
        for resource in ctx.resources.indexes() {
            let mut starts = self.steps_of(resource);
            starts.retain(|step| {
                let activates_instance = matches!(step.kind, StepKind::Start | StepKind::Promote | StepKind::MigrateTo);
                activates_instance && !self.graph.step_graph[step.vertex].is_running
            });
            if starts.is_empty() {
                continue;
            }
            for &node in &ctx.resources[resource].unprobed_nodes {
                for start in &starts {
                    // For Pacemaker, an instance that already has a claim does not wait for probes.
                    let skips_probes = ctx.quirks.has(Quirk::AssumesPendingActionsSucceed)
                        && !self.instance_plans.instances[start.instance].claims.is_empty();
                    if start.kind != StepKind::Promote
                        && !skips_probes
                        && (start.node == node || !planted(Planted::ProbedOnlyOnStartingNode))
                    {
                        self.wait_for_probe(resource, node, start.vertex);
                    }
                }
            }
            self.wait_for_conflicting_claims(resource, &starts);
        }
    }

    /// Keeps healthy services running until the leader has planned without a node that has just become suspect. That
    /// suspicion ends the waits for the node, so a primary would otherwise be demoted for a successor that is lost.
    pub(super) fn delay_stops_until_replanned(&mut self) {
        let Some(node) = lost_destination(self.ctx) else { return };
        let mut stops = Vec::new();
        for step in self.instance_steps.iter().filter(|step| step.kind.takes_service_away()) {
            let key = &self.graph.step_graph[step.vertex].step.key;
            if self.ctx.state.claims.get(key).is_some_and(|claim| claim.failure.is_none()) {
                stops.push(step.vertex);
            }
        }
        for stop in stops {
            self.block_step(stop, InstanceVerdict::Wait(Reason::NodeLost { node: node.clone() }));
        }
    }

    /// Makes a start wait until a node has reported on the resource.
    pub(super) fn wait_for_probe(&mut self, resource: ResourceIdx, node: NodeIdx, start: StepIdx) {
        let node_info = &self.ctx.nodes[node];
        match node_info.availability {
            NodeAvailability::Online => {
                let probes = &self.probes_by_resource[resource];
                if let Ok(position) = probes.binary_search_by_key(&node, |(node, _)| *node) {
                    self.add_required_edge(probes[position].1, start);
                }
            }
            // Pacemaker assumes that a suspect node will be fenced, and does not wait for its probe.
            NodeAvailability::Suspect if self.ctx.quirks.has(Quirk::AssumesPendingActionsSucceed) => {}
            NodeAvailability::Suspect => self.wait_for_fencing(node, start),
            NodeAvailability::Joining => {
                self.block_step(start, InstanceVerdict::Wait(Reason::NotProbed { node: node_info.id.clone() }))
            }
            NodeAvailability::Absent => {}
        }
    }

    /// Makes starts wait for conflicting claims that no step ends: those on unclean nodes, and those that the planner
    /// leaves alone. Also blocks starts that lack the quorum, fencing or a supported feature.
    pub(super) fn wait_for_conflicting_claims(&mut self, resource: ResourceIdx, starts: &[InstanceStep]) {
        let ctx = self.ctx;
        let instance_plans = self.instance_plans;
        let resource_info = &ctx.resources[resource];
        let clone_info = resource_info.clone.map(|clone| &ctx.clones[clone]);
        let is_at_instance_limit = self.is_at_instance_limit(resource);
        let is_at_promoted_limit = self.is_at_promoted_limit(resource);
        let claims = instance_plans.by_resource[resource].iter().flat_map(|instance| {
            instance_plans.instances[*instance].claims.iter().map(move |claim| (*instance, claim))
        });
        let unstoppable_claims: Vec<(InstanceIdx, &(LiveClaim<'_>, ClaimDisposition))> = claims
            .filter(|(_, (_, disposition))| {
                matches!(disposition, ClaimDisposition::AwaitNodeProvenOff | ClaimDisposition::LeaveAlone(_))
            })
            .collect();
        let unfenceable_node_reason = self.unfenceable_node_block_reason(resource);
        let is_frozen_by_quorum_loss = ctx.is_frozen_by_quorum_loss(resource);
        for start in starts {
            // An instance that holds a claim is already counted in the limit.
            let has_claim = !instance_plans.instances[start.instance].claims.is_empty();
            for (other_instance, (live_claim, disposition)) in &unstoppable_claims {
                let is_own_claim = *other_instance == start.instance && live_claim.node == start.node;
                let claim_blocks_step = match start.kind {
                    StepKind::Start => {
                        *other_instance == start.instance
                            || (is_at_instance_limit && !has_claim)
                            || live_claim.node == start.node
                    }
                    StepKind::MigrateTo => *other_instance == start.instance,
                    StepKind::Promote => is_at_promoted_limit && live_claim.claim.may_be_promoted(),
                    StepKind::Probe
                    | StepKind::Stop
                    | StepKind::Demote
                    | StepKind::Fence { .. }
                    | StepKind::Reload
                    | StepKind::MigrateFrom
                    | StepKind::Notify { .. } => false,
                };
                if is_own_claim || !claim_blocks_step {
                    continue;
                }
                match disposition {
                    ClaimDisposition::AwaitNodeProvenOff => self.wait_for_fencing(live_claim.node, start.vertex),
                    ClaimDisposition::LeaveAlone(reason) => {
                        self.block_step(start.vertex, InstanceVerdict::Blocked(reason.clone()))
                    }
                    ClaimDisposition::Stay | ClaimDisposition::Stop(_) | ClaimDisposition::AdoptWhereFound => {}
                }
            }
            if let Some(reason) = &unfenceable_node_reason {
                self.block_step(start.vertex, InstanceVerdict::Blocked(reason.clone()));
            }
            let is_active = instance_plans.instances[start.instance]
                .claims
                .iter()
                .any(|(live_claim, _)| !ctx.nodes[live_claim.node].is_unclean());
            if is_frozen_by_quorum_loss && (start.kind == StepKind::Promote || !is_active) {
                self.block_step(start.vertex, InstanceVerdict::Blocked(Reason::NoQuorum));
            }
            let bundle_feature = clone_info
                .and_then(|clone_info| clone_info.bundle)
                .map(|(name, _)| format!("a part of the Bundle {name}"));
            if let Some(unsupported) = bundle_feature.or_else(|| resource_info.spec.unsupported_feature()) {
                self.block_step(start.vertex, InstanceVerdict::Blocked(Reason::NotInThisVersion { what: unsupported }));
            }
        }
    }

    /// Why a resource that requires fencing cannot start. With `fencing.when: Always`, every lost node must be proven
    /// off first, whatever ran there. Returns the reason if that is impossible for some node.
    pub(super) fn unfenceable_node_block_reason(&self, resource: ResourceIdx) -> Option<Reason> {
        let fencing_policy = &self.ctx.spec.cluster.fencing;
        let requires_fencing =
            matches!(self.ctx.resources[resource].spec.requires, Requires::Fencing | Requires::Unfencing);
        if !requires_fencing || !fencing_policy.enabled || fencing_policy.when == FenceWhen::Needed {
            return None;
        }
        for node_info in &self.ctx.nodes {
            if node_info.is_unclean()
                && node_info.can_run_resources
                && let FenceMethod::Impossible(obstacle) = &node_info.fence_method
            {
                return Some(obstacle.to_reason(node_info.id));
            }
        }
        None
    }

    /// Makes a step wait until a node is proven off.
    pub(super) fn wait_for_fencing(&mut self, node: NodeIdx, step: StepIdx) {
        let node_info = &self.ctx.nodes[node];
        let id = node_info.id.clone();
        if self.ctx.waits_only_for_lease(&self.graph.step_graph[step].step.key.instance.resource, node) {
            return self.block_step(step, InstanceVerdict::Wait(Reason::NodeLost { node: id }));
        }
        match &node_info.fence_method {
            FenceMethod::Device => {
                let Step { kind, key, reason } = Step::fence(&id);
                let fence_step = self.ensure_vertex(kind, key, reason, false);
                self.add_required_edge(fence_step, step);
            }
            FenceMethod::Timeout => self.block_step(step, InstanceVerdict::Wait(Reason::NodeLost { node: id })),
            FenceMethod::Impossible(obstacle) => {
                self.block_step(step, InstanceVerdict::Blocked(obstacle.to_reason(node_info.id)));
            }
        }
    }
}

/// A suspect node that is assigned an instance or a promotion which it has not begun.
fn lost_destination<'a>(ctx: &PlanContext<'a>) -> Option<&'a NodeId> {
    for (instance, assignment) in ctx.assignment {
        let node = &assignment.to.node;
        if !ctx.state.is_suspect(node) {
            continue;
        }
        let claim = ctx.state.claims.get(&ClaimKey { instance: instance.clone(), node: node.clone() });
        if claim.is_none_or(|claim| assignment.to.role == Role::Promoted && !claim.may_be_promoted()) {
            return Some(node);
        }
    }
    None
}

/// The steps on one node. `steps` must be sorted by node.
fn steps_on_node(steps: &[InstanceStep], node: NodeIdx) -> &[InstanceStep] {
    let first_index = steps.partition_point(|step| step.node < node);
    let step_count = steps[first_index..].partition_point(|step| step.node == node);
    &steps[first_index..first_index + step_count]
}

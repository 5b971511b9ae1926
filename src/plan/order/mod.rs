//! `order`: which actions are missing, and which comes before which.
//!
//! The [`Graph`] of actions is built from the spec and the committed state. First `instance_plans` decides what happens
//! to each claim, and `steps` turns these decisions into steps. Then the edges are added: within one instance, for
//! clone limits, probes and fencing, for order constraints, and for notifications. The stop of a healthy service also
//! waits for what its next start needs (`planned_stops`, `switchovers`). Last, each instance gets a verdict.
//!
//! Invariants: the same input gives the same graph; there is no step on a node that is not Online; a start comes after
//! every mandatory predecessor that is going to start, and is blocked if one neither runs nor is going to.
//!
//! Deliberately absent: decisions where anything runs. Only the committed assignment counts, so that every node
//! computes the same graph.

mod capacity;
mod constraints;
pub mod graph;
pub mod instance_plans;
mod notifications;
mod orphans;
mod planned_stops;
mod remote;
mod replacements;
mod soft_edges;
mod steps;
mod switchovers;
pub mod updates;
mod verdicts;
mod volumes;
mod waits;

use crate::InstanceVerdict;
use crate::index::{IndexVec, InstanceIdx, InstanceStepIdx, NodeIdx, ResourceIdx, StepIdx};
use crate::order::graph::{EdgeStrength, Graph, Step, StepKind, StepVertex};
use crate::order::instance_plans::{InstancePlans, plan_instances};
use crate::place::context::PlanContext;
use crate::place::nodes::NodeAvailability;
use crate::place::order_edges::order_edges;
use hafen_model::{OrderStrength, Reason, Spec};
use hafen_state::{ClaimKey, State};

/// Computes the actions that lead from what runs to the committed assignment. Every node runs this.
pub fn order(spec: &Spec, state: &State) -> Graph {
    build_graph(&PlanContext::new(spec, state), Coordination::ThroughLog)
}

/// Like [`order`], but no step notifies the replicas of a clone or waits for other nodes' checks. Used for
/// predictions, and by a node that acts without the cluster.
pub fn order_without_notifications(spec: &Spec, state: &State) -> Graph {
    build_graph(&PlanContext::new(spec, state), Coordination::Omitted)
}

/// Like [`order_without_notifications`], but stops wait for probes as in [`order`]. A lost node makes that wait long.
pub fn order_awaiting_probes(spec: &Spec, state: &State) -> Graph {
    build_graph(&PlanContext::new(spec, state), Coordination::OnlyProbes)
}

/// Like [`order_without_notifications`], but takes a [`PlanContext`] that the caller has already built.
pub fn order_steps_with_context(ctx: &PlanContext<'_>) -> Graph {
    build_graph(ctx, Coordination::Omitted)
}

/// Whether steps wait for other nodes: for notifications, for the checks of a switchover, and for probes before a stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Coordination {
    ThroughLog,
    OnlyProbes,
    Omitted,
}

fn build_graph(ctx: &PlanContext<'_>, coordination: Coordination) -> Graph {
    let orderings = order_edges(ctx);
    let instance_plans = plan_instances(ctx, &orderings);
    let mut builder = StepGraphBuilder {
        ctx,
        instance_plans: &instance_plans,
        graph: Graph::default(),
        instance_steps: IndexVec::default(),
        steps_by_resource: IndexVec::filled(Vec::new(), ctx.resources.len()),
        steps_by_instance: IndexVec::filled(Vec::new(), instance_plans.instances.len()),
        probes_by_resource: IndexVec::filled(Vec::new(), ctx.resources.len()),
    };
    builder.add_steps();
    builder.add_edges_within_instances();
    builder.add_clone_limit_edges();
    builder.add_probe_and_fence_edges();
    builder.add_renamed_resource_edges();
    builder.add_replacement_edges();
    for ordering in orderings.iter().filter(|ordering| ordering.strength != OrderStrength::Serialize) {
        builder.add_order_edges(ordering);
    }
    builder.add_remote_connection_edges();
    builder.block_unmet_requirements(&orderings);
    builder.add_ordered_clone_edges();
    let mut soft_edges = builder.orphan_stop_edges();
    builder.wait_for_exclusive_objects(&mut soft_edges);
    builder.wait_for_users_of_storage(&mut soft_edges);
    builder.collect_capacity_edges(&mut soft_edges);
    builder.collect_replica_restart_edges(&mut soft_edges);
    for ordering in orderings.iter().filter(|ordering| ordering.strength == OrderStrength::Serialize) {
        builder.collect_serialize_edges(ordering, &mut soft_edges);
    }
    builder.add_soft_edges(&soft_edges);
    match coordination {
        Coordination::ThroughLog => {
            let steps_awaiting_probes = builder.delay_planned_stops_until_probed();
            builder.delay_unapproved_switchovers(&orderings, &steps_awaiting_probes);
            builder.delay_stops_until_replanned();
            builder.add_clone_notification_edges();
        }
        Coordination::OnlyProbes => _ = builder.delay_planned_stops_until_probed(),
        Coordination::Omitted => {}
    }
    builder.graph.step_graph.dedup_edges();
    builder.set_verdicts();
    builder.graph
}

/// An action of an instance, and its vertex in the graph.
#[derive(Clone)]
struct InstanceStep {
    kind: StepKind,
    instance: InstanceIdx,
    node: NodeIdx,
    vertex: StepIdx,
}

/// A graph under construction, with indexes of its steps.
struct StepGraphBuilder<'ctx, 'a> {
    ctx: &'ctx PlanContext<'a>,
    instance_plans: &'ctx InstancePlans<'a>,
    graph: Graph,
    instance_steps: IndexVec<InstanceStepIdx, InstanceStep>,
    steps_by_resource: IndexVec<ResourceIdx, Vec<InstanceStepIdx>>,
    steps_by_instance: IndexVec<InstanceIdx, Vec<InstanceStepIdx>>,
    /// The probes of each resource, in order of node.
    probes_by_resource: IndexVec<ResourceIdx, Vec<(NodeIdx, StepIdx)>>,
}

impl StepGraphBuilder<'_, '_> {
    /// Adds a step, unless it exists or its node is not online. `is_running`: the node has already begun it.
    fn add_step(&mut self, kind: StepKind, instance: InstanceIdx, node: NodeIdx, reason: Reason, is_running: bool) {
        if self.find_step(instance, &kind, node).is_some()
            || self.ctx.nodes[node].availability != NodeAvailability::Online
        {
            return;
        }
        let key = ClaimKey {
            instance: self.instance_plans.instances[instance].id.clone(),
            node: self.ctx.nodes[node].id.clone(),
        };
        let vertex = self.ensure_vertex(kind.clone(), key, reason, is_running);
        let step = self.instance_steps.push(InstanceStep { kind, instance, node, vertex });
        if let Some(resource) = self.instance_plans.instances[instance].resource {
            self.steps_by_resource[resource].push(step);
        }
        self.steps_by_instance[instance].push(step);
    }

    fn find_step(&self, instance: InstanceIdx, kind: &StepKind, node: NodeIdx) -> Option<StepIdx> {
        let mut steps = self.steps_by_instance[instance].iter().map(|step| &self.instance_steps[*step]);
        Some(steps.find(|step| step.kind == *kind && step.node == node)?.vertex)
    }

    /// The vertex of a step. Adds it if it is new.
    fn ensure_vertex(&mut self, kind: StepKind, key: ClaimKey, reason: Reason, is_running: bool) -> StepIdx {
        if let Some(vertex) = self.graph.vertex_by_step.get(&(kind.clone(), key.clone())) {
            return *vertex;
        }
        let step = Step { kind: kind.clone(), key: key.clone(), reason };
        let vertex = self.graph.step_graph.add_vertex(StepVertex {
            step,
            blocker: None,
            is_running,
            needs_clone_notification: false,
        });
        self.graph.vertex_by_step.insert((kind, key), vertex);
        vertex
    }

    fn add_required_edge(&mut self, before: StepIdx, after: StepIdx) {
        self.add_edge(before, after, EdgeStrength::Required);
    }

    fn add_edge(&mut self, before: StepIdx, after: StepIdx, strength: EdgeStrength) {
        // A step that its node has already begun cannot be delayed.
        if !self.graph.step_graph[after].is_running {
            self.graph.step_graph.add_edge(before, after, strength);
        }
    }

    /// Records why a step cannot be done. If there are several reasons, the first one wins.
    fn block_step(&mut self, step: StepIdx, verdict: InstanceVerdict) {
        let vertex = &mut self.graph.step_graph[step];
        if !vertex.is_running {
            match &vertex.blocker {
                // `NotInThisVersion` may be replaced, because any other reason tells the operator more.
                None | Some(InstanceVerdict::Blocked(Reason::NotInThisVersion { .. })) => {
                    vertex.blocker = Some(verdict)
                }
                Some(_) => {}
            }
        }
    }

    fn stop_step_of(&self, key: &ClaimKey) -> Option<StepIdx> {
        self.graph.vertex_by_step.get(&(StepKind::Stop, key.clone())).copied()
    }

    fn steps_of(&self, resource: ResourceIdx) -> Vec<InstanceStep> {
        self.steps_by_resource[resource].iter().map(|step_index| self.instance_steps[*step_index].clone()).collect()
    }
}

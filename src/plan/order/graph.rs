//! The graph of missing actions, and the queries on it.
//!
//! A vertex is a [`Step`]; an edge says that its source must be done before its target. The graph is computed again
//! from every committed state, so an action that is done is not in the next graph.
//!
//! Deliberately absent: decisions (`order` makes them), and anything that is kept from one graph to the next.

use crate::InstanceVerdict;
use crate::index::{Idx, StepIdx};
use hafen_model::{ActionKind, Epoch, InstanceId, NodeId, Reason, ResourceId, Role};
use hafen_state::{ClaimKey, SwitchoverPlan};
use petgraph::Direction;
use petgraph::graph::{DiGraph, NodeIndex};
use petgraph::visit::EdgeRef;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};

/// One action on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub kind: StepKind,
    /// The instance and the node of the step. For `Fence`, the node is the one to be fenced, and the instance name is
    /// empty.
    pub key: ClaimKey,
    pub reason: Reason,
}

impl Step {
    /// The fencing of a lost node.
    pub fn fence(node: &NodeId) -> Self {
        Self {
            kind: StepKind::Fence { node: node.clone() },
            key: ClaimKey { instance: InstanceId::plain(""), node: node.clone() },
            reason: Reason::NodeLost { node: node.clone() },
        }
    }
}

/// What a step does.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// Checks whether the resource already runs on the node. A probe covers all replicas, so its instance number is 0
    /// for a clone and None otherwise.
    Probe,
    Start,
    Stop,
    Promote,
    Demote,
    /// Done by the leader through [`FenceDecision`](crate::FenceDecision)s. It is in the graph so that other
    /// steps can wait for it.
    Fence {
        node: NodeId,
    },
    /// Applies changed parameters without a restart.
    Reload,
    /// Sends the running instance to its assigned node by live migration.
    MigrateTo,
    /// Receives an instance by live migration.
    MigrateFrom,
    /// Notifies a replica of an operation on a replica of the same clone (OCF `notify`).
    Notify {
        notice: Epoch,
    },
}

/// Operations of one kind, such as starts, on replicas of one clone. They can begin as soon as all replicas have been
/// notified of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCloneNotification {
    pub resource: ResourceId,
    pub operation: ActionKind,
    pub keys: Vec<ClaimKey>,
    /// All operations that are planned for replicas of this resource.
    pub planned: Vec<(ActionKind, ClaimKey)>,
}

impl StepKind {
    pub(crate) fn takes_service_away(&self) -> bool {
        matches!(self, Self::Stop | Self::Demote | Self::MigrateTo)
    }

    /// The agent operation of this step, if it is one of those that clones are notified of: start, stop, promote or
    /// demote.
    pub fn operation(&self) -> Option<ActionKind> {
        match self {
            Self::Start => Some(ActionKind::Start),
            Self::Stop => Some(ActionKind::Stop),
            Self::Promote => Some(ActionKind::Promote),
            Self::Demote => Some(ActionKind::Demote),
            Self::Probe
            | Self::Fence { .. }
            | Self::Reload
            | Self::MigrateTo
            | Self::MigrateFrom
            | Self::Notify { .. } => None,
        }
    }

    /// Whether this step satisfies an order that waits for an action of this `kind`. `MigrateFrom` counts as a start.
    pub fn satisfies_order_on(&self, kind: &StepKind) -> bool {
        self == kind || (*kind == Self::Start && *self == Self::MigrateFrom)
    }

    /// Whether an order that delays actions of this `kind` also delays this step. `MigrateTo` counts as a start.
    pub fn is_delayed_by_order_on(&self, kind: &StepKind) -> bool {
        self == kind || (*kind == Self::Start && *self == Self::MigrateTo)
    }

    /// Whether this step counts as a stop or demotion of this `kind`, so that dependants must stop first. `MigrateTo`
    /// counts as a stop.
    pub fn counts_as_stop_or_demote(&self, kind: &StepKind) -> bool {
        self == kind || (*kind == Self::Stop && *self == Self::MigrateTo)
    }
}

/// A step in the graph, with what blocks it and whether it has begun.
#[derive(Debug, Clone)]
pub struct StepVertex {
    pub step: Step,
    /// Why the step cannot be done, whatever happens to its predecessors.
    pub blocker: Option<InstanceVerdict>,
    /// The node of this step is already carrying it out.
    pub is_running: bool,
    /// Whether the replicas of the step's clone must be notified before the step, and that notification has not begun.
    pub needs_clone_notification: bool,
}

impl StepVertex {
    /// Whether the step has a blocker that this plan does not remove.
    fn is_permanently_blocked(&self) -> bool {
        match &self.blocker {
            None => false,
            // A wait for a lost node is not permanent, because fencing ends it. A block because hafen lacks a feature
            // is ignored too, because a preview must show that Pacemaker would carry out the step.
            Some(InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason)) => !matches!(
                reason,
                Reason::NotInThisVersion { .. }
                    | Reason::Fencing { .. }
                    | Reason::NodeLost { .. }
                    | Reason::AwaitsSyncCheck { .. }
                    | Reason::AwaitsReplica { .. }
            ),
            Some(InstanceVerdict::Keep | InstanceVerdict::Act) => true,
        }
    }

    /// Whether the result of the step is known without a new plan.
    fn has_predictable_result(&self) -> bool {
        matches!(
            self.step.kind,
            StepKind::Probe | StepKind::Start | StepKind::Stop | StepKind::Promote | StepKind::Demote
        )
    }
}

/// The steps, each with its predecessors.
#[derive(Debug, Clone, Default)]
pub struct StepGraph {
    graph: DiGraph<StepVertex, EdgeStrength>,
}

impl StepGraph {
    pub fn add_vertex(&mut self, vertex: StepVertex) -> StepIdx {
        step_index(self.graph.add_node(vertex))
    }

    /// Orders `before` before `after`.
    pub fn add_edge(&mut self, before: StepIdx, after: StepIdx, strength: EdgeStrength) {
        // Skip the edge only if it repeats the newest incoming edge, which petgraph returns first. `dedup_edges`
        // removes all other duplicates later.
        let newest_edge = self.graph.edges_directed(to_petgraph_index(after), Direction::Incoming).next();
        if newest_edge.is_none_or(|edge| (step_index(edge.source()), *edge.weight()) != (before, strength)) {
            self.graph.add_edge(to_petgraph_index(before), to_petgraph_index(after), strength);
        }
    }

    /// The direct predecessors of a vertex.
    pub fn predecessors(&self, vertex: StepIdx) -> impl Iterator<Item = (StepIdx, EdgeStrength)> {
        self.graph
            .edges_directed(to_petgraph_index(vertex), Direction::Incoming)
            .map(|edge| (step_index(edge.source()), *edge.weight()))
    }

    /// Keeps one edge per pair of steps, the strongest one, and sorts the edges.
    pub fn dedup_edges(&mut self) {
        let mut edges: Vec<(NodeIndex, NodeIndex, EdgeStrength)> =
            self.graph.edge_references().map(|edge| (edge.target(), edge.source(), *edge.weight())).collect();
        edges.sort_unstable();
        edges.dedup_by_key(|(after, before, _)| (*after, *before));
        self.graph.clear_edges();
        // petgraph returns edges from the newest to the oldest.
        for (after, before, strength) in edges.into_iter().rev() {
            self.graph.add_edge(before, after, strength);
        }
    }

    /// All edges as pairs (before, after).
    pub fn edges(&self) -> impl Iterator<Item = (StepIdx, StepIdx)> {
        self.vertices().flat_map(|after| self.predecessors(after).map(move |(before, _)| (before, after)))
    }

    pub fn vertices(&self) -> impl Iterator<Item = StepIdx> {
        self.graph.node_indices().map(step_index)
    }
}

impl Index<StepIdx> for StepGraph {
    type Output = StepVertex;
    fn index(&self, vertex: StepIdx) -> &StepVertex {
        &self.graph[to_petgraph_index(vertex)]
    }
}

impl IndexMut<StepIdx> for StepGraph {
    fn index_mut(&mut self, vertex: StepIdx) -> &mut StepVertex {
        &mut self.graph[to_petgraph_index(vertex)]
    }
}

/// The steps that are still to be done, their dependencies, and a verdict for each instance. [`order`](crate::order())
/// returns it.
#[derive(Debug, Clone, Default)]
pub struct Graph {
    pub step_graph: StepGraph,
    pub vertex_by_step: BTreeMap<(StepKind, ClaimKey), StepIdx>,
    pub verdicts: BTreeMap<InstanceId, InstanceVerdict>,
    /// Pairs of a step and its alternative predecessors. The step needs at least one of them.
    pub alternative_predecessors: Vec<(StepIdx, Vec<StepIdx>)>,
    /// The resources whose healthy primary is demoted or stopped once the log has approved that.
    pub switchovers: BTreeMap<ResourceId, SwitchoverPlan>,
}

/// Adds `step` and all that `next_steps` leads to from it to `visited_steps`. Returns those that are new.
pub(super) fn visit_steps<Steps: Iterator<Item = StepIdx>>(
    step: StepIdx,
    visited_steps: &mut BTreeSet<StepIdx>,
    next_steps: impl Fn(StepIdx) -> Steps,
) -> Vec<StepIdx> {
    let mut new_steps = Vec::new();
    let mut unvisited_steps = vec![step];
    while let Some(step) = unvisited_steps.pop() {
        if visited_steps.insert(step) {
            new_steps.push(step);
            unvisited_steps.extend(next_steps(step));
        }
    }
    new_steps
}

/// How strongly a step depends on a step before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EdgeStrength {
    /// The later step does not happen without the earlier one.
    Required,
    /// The edge only fixes the order. The later step still happens if the earlier one does not.
    OrderOnly,
}

impl Graph {
    /// The steps that `node` can begin now: they are on that node, have no predecessors and are not blocked.
    pub fn ready<'a>(&'a self, node: &NodeId) -> impl Iterator<Item = &'a Step> {
        let node = node.clone();
        self.vertex_by_step.values().filter_map(move |vertex| {
            let step = &self.step_graph[*vertex].step;
            let is_local_step = step.key.node == node && !matches!(step.kind, StepKind::Fence { .. });
            (is_local_step && self.is_ready(*vertex)).then_some(step)
        })
    }

    /// The clone operations for which `node` must request a notification of the replicas. These are the node's steps
    /// that wait for nothing but that notification. Each is grouped with the same operation on other nodes.
    pub fn pending_clone_notifications(&self, node: &NodeId) -> Vec<PendingCloneNotification> {
        let mut keys_by_operation: BTreeMap<(&ResourceId, ActionKind), Vec<ClaimKey>> = BTreeMap::new();
        for vertex in self.vertex_by_step.values().filter(|vertex| {
            self.step_graph[**vertex].needs_clone_notification && self.has_no_blocker_or_predecessor(**vertex)
        }) {
            let step = &self.step_graph[*vertex].step;
            if let Some(operation) = step.kind.operation() {
                keys_by_operation.entry((&step.key.instance.resource, operation)).or_default().push(step.key.clone());
            }
        }
        keys_by_operation.retain(|_, keys| keys.iter().any(|key| &key.node == node));
        if keys_by_operation.is_empty() {
            return Vec::new();
        }
        let mut planned_by_resource: BTreeMap<&ResourceId, Vec<(ActionKind, ClaimKey)>> =
            keys_by_operation.keys().map(|(resource, _)| (*resource, Vec::new())).collect();
        for step in self.steps() {
            if let (Some(operations), Some(operation)) =
                (planned_by_resource.get_mut(&step.key.instance.resource), step.kind.operation())
            {
                operations.push((operation, step.key.clone()));
            }
        }
        keys_by_operation
            .into_iter()
            .map(|((resource, operation), keys)| {
                let planned_operations = planned_by_resource.get(resource).cloned().unwrap_or_default();
                PendingCloneNotification { resource: resource.clone(), operation, keys, planned: planned_operations }
            })
            .collect()
    }

    /// Whether a step for this operation is still to be done.
    pub fn has(&self, operation: ActionKind, key: &ClaimKey) -> bool {
        let kinds = [StepKind::Start, StepKind::Stop, StepKind::Promote, StepKind::Demote];
        let Some(kind) = kinds.into_iter().find(|kind| kind.operation() == Some(operation)) else { return false };
        self.vertex_by_step.contains_key(&(kind, key.clone()))
    }

    /// Every step, by kind and then by instance and node.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.vertex_by_step.values().map(|vertex| &self.step_graph[*vertex].step)
    }

    /// The direct predecessors of this step.
    pub fn predecessors_of(&self, step: &Step) -> Vec<&Step> {
        let Some(vertex) = self.vertex_by_step.get(&(step.kind.clone(), step.key.clone())) else { return Vec::new() };
        self.step_graph.predecessors(*vertex).map(|(vertex, _)| &self.step_graph[vertex].step).collect()
    }

    /// Why a step cannot be done even when its predecessors are; None: it can.
    pub fn blocked(&self, step: &Step) -> Option<&InstanceVerdict> {
        let vertex = self.vertex_by_step.get(&(step.kind.clone(), step.key.clone()))?;
        self.step_graph[*vertex].blocker.as_ref()
    }

    /// Pairs (before, after), in a fixed order.
    pub fn edges(&self) -> Vec<(&Step, &Step)> {
        let mut edges: Vec<(StepIdx, StepIdx)> = self.step_graph.edges().collect();
        edges.sort_unstable();
        edges.into_iter().map(|(a, b)| (&self.step_graph[a].step, &self.step_graph[b].step)).collect()
    }

    /// The verdict on every instance that has a claim or an assignment.
    pub fn verdicts(&self) -> &BTreeMap<InstanceId, InstanceVerdict> {
        &self.verdicts
    }

    /// Every step with its index.
    pub fn indexed_steps(&self) -> impl Iterator<Item = (StepIdx, &Step)> {
        self.vertex_by_step.values().map(|vertex| (*vertex, &self.step_graph[*vertex].step))
    }

    /// The steps that do not happen in this plan: blocked steps, and the steps that must come after them.
    ///
    /// A step that only waits for a node to be proven off does happen.
    pub fn transitively_blocked_steps(&self) -> BTreeSet<StepIdx> {
        let mut blocked_steps: BTreeSet<StepIdx> =
            self.step_graph.vertices().filter(|vertex| self.step_graph[*vertex].is_permanently_blocked()).collect();
        if blocked_steps.is_empty() {
            return blocked_steps;
        }
        let mut required_successors: BTreeMap<StepIdx, Vec<StepIdx>> = BTreeMap::new();
        for successor in self.step_graph.vertices() {
            for (predecessor, _) in
                self.step_graph.predecessors(successor).filter(|(_, strength)| *strength == EdgeStrength::Required)
            {
                required_successors.entry(predecessor).or_default().push(successor);
            }
        }
        // For each step with alternative predecessors, count how many of the alternatives may still happen.
        let mut alternatives_left: Vec<usize> =
            self.alternative_predecessors.iter().map(|(_, alternatives)| alternatives.len()).collect();
        let mut alternative_lists_by_step: BTreeMap<StepIdx, Vec<usize>> = BTreeMap::new();
        for (list_index, (_, alternatives)) in self.alternative_predecessors.iter().enumerate() {
            for predecessor in alternatives {
                alternative_lists_by_step.entry(*predecessor).or_default().push(list_index);
            }
        }
        let mut queue: Vec<StepIdx> = blocked_steps.iter().copied().collect();
        while let Some(vertex) = queue.pop() {
            for successor in required_successors.get(&vertex).into_iter().flatten() {
                if blocked_steps.insert(*successor) {
                    queue.push(*successor);
                }
            }
            for list_index in alternative_lists_by_step.get(&vertex).into_iter().flatten() {
                alternatives_left[*list_index] -= 1;
                let successor = self.alternative_predecessors[*list_index].0;
                if alternatives_left[*list_index] == 0 && blocked_steps.insert(successor) {
                    queue.push(successor);
                }
            }
        }
        blocked_steps
    }

    /// Instances that should start and will not: their start is blocked, or must come after a blocked step.
    pub fn instances_with_blocked_start(&self) -> BTreeSet<InstanceId> {
        let steps = self.transitively_blocked_steps().into_iter().map(|vertex| &self.step_graph[vertex].step);
        steps.filter(|step| step.kind == StepKind::Start).map(|step| step.key.instance.clone()).collect()
    }

    /// Groups the steps that need no new plan into waves. The first wave holds the steps that are ready now. Each later
    /// wave becomes ready when the earlier waves are done. Steps that come after a migration, a reload or a fencing are
    /// left out, because only the next plan knows the result of those.
    pub fn waves(&self) -> Vec<Vec<Step>> {
        let mut predecessors_left: BTreeMap<StepIdx, usize> = BTreeMap::new();
        let mut successors: BTreeMap<StepIdx, Vec<StepIdx>> = BTreeMap::new();
        for (before, after) in self.step_graph.edges() {
            successors.entry(before).or_default().push(after);
            *predecessors_left.entry(after).or_default() += 1;
        }
        let mut wave: Vec<StepIdx> = self.vertex_by_step.values().copied().collect();
        wave.retain(|vertex| {
            self.is_ready(*vertex) && !matches!(self.step_graph[*vertex].step.kind, StepKind::Fence { .. })
        });
        let mut waves: Vec<Vec<Step>> = Vec::new();
        while !wave.is_empty() {
            wave.sort_by_key(|vertex| {
                let step = &self.step_graph[*vertex].step;
                (&step.key.node, &step.kind, &step.key)
            });
            waves.push(wave.iter().map(|vertex| self.step_graph[*vertex].step.clone()).collect());
            let mut next_wave: Vec<StepIdx> = Vec::new();
            wave.retain(|vertex| self.step_graph[*vertex].has_predictable_result());
            for successor in wave.iter().filter_map(|vertex| successors.get(vertex)).flatten() {
                let Some(count) = predecessors_left.get_mut(successor) else { continue };
                *count -= 1;
                let vertex = &self.step_graph[*successor];
                if *count == 0
                    && vertex.has_predictable_result()
                    && vertex.blocker.is_none()
                    && !vertex.needs_clone_notification
                {
                    next_wave.push(*successor);
                }
            }
            wave = next_wave;
        }
        waves
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.vertex_by_step.is_empty()
    }

    /// Whether a step can be done now.
    pub fn is_ready(&self, vertex: StepIdx) -> bool {
        !self.step_graph[vertex].needs_clone_notification && self.has_no_blocker_or_predecessor(vertex)
    }

    /// Whether a step has neither a blocker nor a predecessor. The replicas of its clone may still have to be notified
    /// of it.
    pub fn has_no_blocker_or_predecessor(&self, vertex: StepIdx) -> bool {
        self.step_graph[vertex].blocker.is_none() && self.step_graph.predecessors(vertex).next().is_none()
    }

    /// What a step waits for, as a verdict; `Act` if it waits for nothing.
    pub fn verdict_of(&self, vertex: StepIdx) -> InstanceVerdict {
        if let Some(blocker) = &self.step_graph[vertex].blocker {
            return blocker.clone();
        }
        let Some((predecessor, _)) = self.step_graph.predecessors(vertex).next() else { return InstanceVerdict::Act };
        let predecessor = &self.step_graph[predecessor].step;
        InstanceVerdict::Wait(match &predecessor.kind {
            StepKind::Fence { node } => Reason::Fencing { node: node.clone() },
            StepKind::Probe => Reason::NotProbed { node: predecessor.key.node.clone() },
            StepKind::Notify { .. } => Reason::AwaitsNotification { instance: predecessor.key.instance.clone() },
            StepKind::Promote => {
                Reason::After { instance: predecessor.key.instance.clone(), role: Some(Role::Promoted) }
            }
            StepKind::Start
            | StepKind::Stop
            | StepKind::Demote
            | StepKind::Reload
            | StepKind::MigrateTo
            | StepKind::MigrateFrom => Reason::After { instance: predecessor.key.instance.clone(), role: None },
        })
    }
}

fn to_petgraph_index(vertex: StepIdx) -> NodeIndex {
    NodeIndex::new(vertex.index())
}

fn step_index(vertex: NodeIndex) -> StepIdx {
    StepIdx::new(vertex.index())
}

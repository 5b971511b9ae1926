//! The graph of missing actions, and the queries on it.
//!
//! A vertex is a [`Step`]; an edge says that its source must be done before its target. The graph is computed anew from
//! every committed state, so an action that is done simply is not in the next graph.
//!
//! Deliberately absent: decisions (`order` makes them) and memory.

use crate::Verdict;
use hafen_model::{ActionKind, Epoch, InstanceId, NodeId, Reason, ResourceId};
use hafen_state::ClaimKey;
use petgraph::Direction;
use petgraph::graph::{DiGraph, NodeIndex};
use petgraph::visit::EdgeRef;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};

/// One action on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub kind: StepKind,
    /// For `Fence` the node is the victim and the instance has an empty name.
    pub key: ClaimKey,
    pub reason: Reason,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// The instance number is None, or 0 for a clone, because a probe looks for the resource, not for one copy.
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
    /// Takes over changed parameters without a restart.
    Reload,
    /// Sends the running instance to its assigned node by live migration.
    MigrateTo,
    /// Receives an instance by live migration.
    MigrateFrom,
    /// Notifies this copy of an operation on another copy, or on itself.
    Notify {
        notice: Epoch,
    },
}

/// Operations of one kind on copies of one resource that can start as soon as the other copies were notified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ToAnnounce {
    pub resource: ResourceId,
    pub operation: ActionKind,
    pub keys: Vec<ClaimKey>,
    /// All operations that are planned for copies of this resource.
    pub planned: Vec<(ActionKind, ClaimKey)>,
}

impl StepKind {
    /// The agent's operation, if it is one that other copies are notified of.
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

    /// Whether this step brings a resource up for its dependants: it is `up` itself or, if that is a start, the arrival
    /// of a migration.
    pub fn comes_as(&self, up: &StepKind) -> bool {
        self == up || (*up == Self::Start && *self == Self::MigrateFrom)
    }

    /// Whether this step waits until its dependencies are up: it is `up` itself or, if that is a start, the first half
    /// of a migration.
    pub fn waits_as(&self, up: &StepKind) -> bool {
        self == up || (*up == Self::Start && *self == Self::MigrateTo)
    }

    /// Whether dependants must stop before this step: it is `down` itself or, if that is a stop, the first half of a
    /// migration.
    pub fn goes_as(&self, down: &StepKind) -> bool {
        self == down || (*down == Self::Stop && *self == Self::MigrateTo)
    }
}

#[derive(Debug, Clone)]
pub struct Vertex {
    pub step: Step,
    /// Why the step cannot be done, whatever happens to its predecessors.
    pub blocked: Option<Verdict>,
    /// The node of this step is already carrying it out.
    pub running: bool,
    /// The other copies of its clone must be notified first, and that has not begun.
    pub unannounced: bool,
}

/// The index of a vertex in its graph.
pub type At = NodeIndex;

/// The steps, each with its predecessors.
#[derive(Debug, Clone, Default)]
pub struct Web {
    graph: DiGraph<Vertex, Bond>,
}

impl Web {
    pub fn add(&mut self, vertex: Vertex) -> At {
        self.graph.add_node(vertex)
    }

    pub fn edge(&mut self, before: At, after: At, bond: Bond) {
        // This skips only a repetition of the newest edge, which comes first here. [`Web::tidy`] removes all other
        // duplicates.
        let said = self.graph.edges_directed(after, Direction::Incoming).next();
        if said.is_none_or(|edge| (edge.source(), *edge.weight()) != (before, bond)) {
            self.graph.add_edge(before, after, bond);
        }
    }

    /// The direct predecessors of a vertex.
    pub fn before(&self, at: At) -> impl Iterator<Item = (At, Bond)> {
        self.graph.edges_directed(at, Direction::Incoming).map(|edge| (edge.source(), *edge.weight()))
    }

    /// Keeps one edge per pair of steps, the one with the firmest bond, and sorts the edges.
    pub fn tidy(&mut self) {
        let ends = |edge: petgraph::graph::EdgeReference<'_, Bond>| (edge.target(), edge.source(), *edge.weight());
        let mut edges: Vec<(At, At, Bond)> = self.graph.edge_references().map(ends).collect();
        edges.sort_unstable();
        edges.dedup_by_key(|(after, before, _)| (*after, *before));
        self.graph.clear_edges();
        // petgraph returns edges from the newest to the oldest.
        for (after, before, bond) in edges.into_iter().rev() {
            self.graph.add_edge(before, after, bond);
        }
    }

    pub fn places(&self) -> impl Iterator<Item = At> {
        self.graph.node_indices()
    }
}

impl Index<At> for Web {
    type Output = Vertex;
    fn index(&self, at: At) -> &Vertex {
        &self.graph[at]
    }
}

impl IndexMut<At> for Web {
    fn index_mut(&mut self, at: At) -> &mut Vertex {
        &mut self.graph[at]
    }
}

/// What [`order`](crate::order()) returns.
#[derive(Debug, Clone, Default)]
pub struct Graph {
    pub graph: Web,
    pub index: BTreeMap<(StepKind, ClaimKey), At>,
    pub verdicts: BTreeMap<InstanceId, Verdict>,
    /// Steps that need at least one of several other steps.
    pub any_of: Vec<(At, Vec<At>)>,
}

/// How strongly a step depends on a step before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bond {
    /// The later step does not happen without the earlier one.
    Firm,
    /// Only the order counts, if both steps happen.
    Loose,
}

impl Graph {
    /// The steps that this node can do now: its own, without predecessors and not blocked.
    pub fn ready<'a>(&'a self, node: &NodeId) -> impl Iterator<Item = &'a Step> {
        let node = node.clone();
        self.index.values().filter_map(move |place| {
            let step = &self.graph[*place].step;
            let own = step.key.node == node && !matches!(step.kind, StepKind::Fence { .. });
            (own && self.is_ready(*place)).then_some(step)
        })
    }

    /// The operations that this node must announce: its own steps that wait for nothing else, together with such steps
    /// of other nodes.
    pub fn to_announce(&self, node: &NodeId) -> Vec<ToAnnounce> {
        let mut groups: BTreeMap<(&ResourceId, ActionKind), Vec<ClaimKey>> = BTreeMap::new();
        for place in self.index.values().filter(|place| self.graph[**place].unannounced && self.is_free(**place)) {
            let step = &self.graph[*place].step;
            if let Some(operation) = step.kind.operation() {
                groups.entry((&step.key.instance.resource, operation)).or_default().push(step.key.clone());
            }
        }
        groups.retain(|_, keys| keys.iter().any(|key| &key.node == node));
        if groups.is_empty() {
            return Vec::new();
        }
        let mut planned: BTreeMap<&ResourceId, Vec<(ActionKind, ClaimKey)>> =
            groups.keys().map(|(resource, _)| (*resource, Vec::new())).collect();
        for step in self.steps() {
            if let (Some(list), Some(operation)) = (planned.get_mut(&step.key.instance.resource), step.kind.operation())
            {
                list.push((operation, step.key.clone()));
            }
        }
        groups
            .into_iter()
            .map(|((resource, operation), keys)| {
                let planned = planned.get(resource).cloned().unwrap_or_default();
                ToAnnounce { resource: resource.clone(), operation, keys, planned }
            })
            .collect()
    }

    /// Whether a step for this operation is still to be done.
    pub fn has(&self, operation: ActionKind, key: &ClaimKey) -> bool {
        let of = |kind: StepKind| self.index.contains_key(&(kind, key.clone()));
        let kinds = [StepKind::Start, StepKind::Stop, StepKind::Promote, StepKind::Demote];
        kinds.into_iter().filter(|kind| kind.operation() == Some(operation)).any(of)
    }

    /// Every step, by kind and then by instance and node.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.index.values().map(|place| &self.graph[*place].step)
    }

    /// The direct predecessors of this step.
    pub fn waiting_for(&self, step: &Step) -> Vec<&Step> {
        let Some(place) = self.index.get(&(step.kind.clone(), step.key.clone())) else { return Vec::new() };
        self.graph.before(*place).map(|(place, _)| &self.graph[place].step).collect()
    }

    /// Why a step cannot be done even when its predecessors are; None: it can.
    pub fn blocked(&self, step: &Step) -> Option<&Verdict> {
        let place = self.index.get(&(step.kind.clone(), step.key.clone()))?;
        self.graph[*place].blocked.as_ref()
    }

    /// Pairs (before, after), in a fixed order.
    pub fn edges(&self) -> Vec<(&Step, &Step)> {
        let into = |after: At| self.graph.before(after).map(move |(before, _)| (before, after));
        let mut edges: Vec<(At, At)> = self.graph.places().flat_map(into).collect();
        edges.sort_unstable();
        edges.into_iter().map(|(a, b)| (&self.graph[a].step, &self.graph[b].step)).collect()
    }

    /// The verdict on every instance that has a claim or an assignment.
    pub fn verdicts(&self) -> &BTreeMap<InstanceId, Verdict> {
        &self.verdicts
    }

    /// Every step with its index.
    pub fn placed_steps(&self) -> impl Iterator<Item = (At, &Step)> {
        self.index.values().map(|place| (*place, &self.graph[*place].step))
    }

    /// The steps that do not happen in this plan: blocked steps, and the steps that must come after them.
    ///
    /// A step that only waits for a node to be proven off does happen.
    pub fn blocked_with_followers(&self) -> BTreeSet<At> {
        let ends = |verdict: &Verdict| {
            let word = |reason: &Reason| {
                // Limits of this version of hafen do not exist for other planners, so they do not count.
                let late = matches!(reason, Reason::NotInThisVersion { .. });
                late || matches!(reason, Reason::Fencing { .. } | Reason::NodeLost { .. })
            };
            !matches!(verdict, Verdict::Wait(reason) | Verdict::Blocked(reason) if word(reason))
        };
        let stuck = |place: &At| self.graph[*place].blocked.as_ref().is_some_and(ends);
        let mut blocked: BTreeSet<At> = self.graph.places().filter(stuck).collect();
        if blocked.is_empty() {
            return blocked;
        }
        let mut firm: BTreeMap<At, Vec<At>> = BTreeMap::new();
        for after in self.graph.places() {
            for (before, _) in self.graph.before(after).filter(|(_, bond)| *bond == Bond::Firm) {
                firm.entry(before).or_default().push(after);
            }
        }
        // For each entry of `any_of`: how many of its alternatives may still happen.
        let mut left: Vec<usize> = self.any_of.iter().map(|(_, one_of)| one_of.len()).collect();
        let mut one_of: BTreeMap<At, Vec<usize>> = BTreeMap::new();
        for (number, (_, list)) in self.any_of.iter().enumerate() {
            list.iter().for_each(|before| one_of.entry(*before).or_default().push(number));
        }
        let mut queue: Vec<At> = blocked.iter().copied().collect();
        while let Some(place) = queue.pop() {
            for after in firm.get(&place).into_iter().flatten() {
                if blocked.insert(*after) {
                    queue.push(*after);
                }
            }
            for number in one_of.get(&place).into_iter().flatten() {
                left[*number] -= 1;
                let after = self.any_of[*number].0;
                if left[*number] == 0 && blocked.insert(after) {
                    queue.push(after);
                }
            }
        }
        blocked
    }

    /// Instances that should start and will not: their start is blocked, or must come after a blocked step.
    pub fn stuck(&self) -> BTreeSet<InstanceId> {
        let steps = self.blocked_with_followers().into_iter().map(|place| &self.graph[place].step);
        steps.filter(|step| step.kind == StepKind::Start).map(|step| step.key.instance.clone()).collect()
    }

    /// What can be done without a new plan: the ready steps first, then wave by wave the steps that become ready when
    /// all waves before are done. Nothing follows a migration, a reload or a fencing here, because only the next plan
    /// knows what they lead to.
    pub fn waves(&self) -> Vec<Vec<Step>> {
        let mut left: BTreeMap<At, usize> = BTreeMap::new();
        let mut after: BTreeMap<At, Vec<At>> = BTreeMap::new();
        for at in self.graph.places() {
            for (before, _) in self.graph.before(at) {
                after.entry(before).or_default().push(at);
                *left.entry(at).or_default() += 1;
            }
        }
        let foreseen = |at: &At| {
            use StepKind::{Demote, Probe, Promote, Start, Stop};
            matches!(self.graph[*at].step.kind, Probe | Start | Stop | Promote | Demote)
        };
        let free = |at: &At| {
            let vertex = &self.graph[*at];
            foreseen(at) && vertex.blocked.is_none() && !vertex.unannounced
        };
        let fence = |at: &At| matches!(self.graph[*at].step.kind, StepKind::Fence { .. });
        let mut wave: Vec<At> = self.index.values().copied().filter(|at| self.is_ready(*at) && !fence(at)).collect();
        let mut waves: Vec<Vec<Step>> = Vec::new();
        while !wave.is_empty() {
            wave.sort_by_key(|at| {
                let step = &self.graph[*at].step;
                (&step.key.node, &step.kind, &step.key)
            });
            waves.push(wave.iter().map(|at| self.graph[*at].step.clone()).collect());
            let mut next: Vec<At> = Vec::new();
            for later in wave.iter().filter(|at| foreseen(at)).flat_map(|at| after.get(at)).flatten() {
                if let Some(count) = left.get_mut(later) {
                    *count -= 1;
                    if *count == 0 && free(later) {
                        next.push(*later);
                    }
                }
            }
            wave = next;
        }
        waves
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    pub fn is_ready(&self, place: At) -> bool {
        !self.graph[place].unannounced && self.is_free(place)
    }

    pub fn is_free(&self, place: At) -> bool {
        self.graph[place].blocked.is_none() && self.graph.before(place).next().is_none()
    }

    /// What a step waits for, as a verdict; `Act` if it waits for nothing.
    pub fn verdict_of(&self, place: At) -> Verdict {
        if let Some(blocked) = &self.graph[place].blocked {
            return blocked.clone();
        }
        let Some((before, _)) = self.graph.before(place).next() else { return Verdict::Act };
        let before = &self.graph[before].step;
        Verdict::Wait(match &before.kind {
            StepKind::Fence { node } => Reason::Fencing { node: node.clone() },
            StepKind::Probe => Reason::NotProbed { node: before.key.node.clone() },
            StepKind::Notify { .. } => Reason::Told { instance: before.key.instance.clone() },
            StepKind::Promote => {
                Reason::After { instance: before.key.instance.clone(), role: Some(hafen_model::Role::Promoted) }
            }
            StepKind::Start
            | StepKind::Stop
            | StepKind::Demote
            | StepKind::Reload
            | StepKind::MigrateTo
            | StepKind::MigrateFrom => Reason::After { instance: before.key.instance.clone(), role: None },
        })
    }
}

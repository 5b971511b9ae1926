//! Carries out plans on a copy of the state, as if every step succeeded.
//!
//! One round: assign, order, and treat the ready steps as done. Rounds repeat until nothing is left, at most
//! [`MAX_ROUNDS_PER_RESOURCE`] for each resource.

use crate::assign;
use crate::explain::timeline::{TimeEstimate, Timeline, step_duration};
use crate::order::graph::{Graph, Step, StepKind};
use crate::order::{order_awaiting_probes, order_without_notifications};
use crate::place::fencing::FenceDecision;
use hafen_model::{CloneSpec, NodeId, ResourceId, Spec};
use hafen_state::State;
use hafen_state::query::definition_with_clone;
use std::collections::{BTreeMap, BTreeSet};

/// The limit of rounds per resource. A plan needs far fewer: one round per step of the longest chain of orders, stops
/// and starts. The limit ends a prediction that would alternate forever.
const MAX_ROUNDS_PER_RESOURCE: usize = 8;

/// What a dry run assumes about the nodes that must be proven off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LostNodes {
    /// Each fencing attempt that the planner asks for succeeds, and no stop waits for a lost node. This shows all that a
    /// change may do, however late, so the checks of a change use it.
    HoldNothingUp,
    /// A node whose fencing has failed stays as it is, with all that waits for it. Leases and watchdogs expire when
    /// nothing else is left to do. This shows what happens without an operator.
    AsKnown,
    /// No fencing succeeds, and no watchdog expires. Only leases do.
    NeverProvenOff,
}

/// A copy of the state in which steps count as done without a cluster. Shows what a plan leads to.
pub struct DryRun<'a> {
    spec: &'a Spec,
    clones: BTreeMap<&'a ResourceId, &'a CloneSpec>,
    pub state: State,
    /// The steps done so far, in order. A fenced node appears as a `Fence` step.
    pub done: Vec<Step>,
    /// The estimated times of the steps. None: the caller does not need times.
    pub(super) timeline: Option<Timeline>,
    pub(super) lost_nodes: LostNodes,
}

/// The result of one planning round of a dry run: the steps and fencings that can be done next.
pub struct DryRunRound {
    /// Whether this round changed the node or role of some instance.
    pub assignment_changed: bool,
    /// The steps in groups that can run at the same time: first the steps that are ready, then those that can follow
    /// without a new plan ([`Graph::waves`]).
    pub waves: Vec<Vec<Step>>,
    pub fence_decisions: Vec<FenceDecision>,
    /// Suspect nodes that must be proven off. Any kind of evidence counts.
    pub nodes_to_prove_off: BTreeSet<NodeId>,
    /// The graph that the steps come from.
    pub graph: Graph,
}

impl<'a> DryRun<'a> {
    /// Starts a dry run on a copy of `state`. The copy is changed as if `spec` had become the target.
    pub fn new(spec: &'a Spec, state: &State) -> Self {
        let mut state = state.clone();
        state.suppose().deploy(spec);
        Self {
            spec,
            clones: spec.clones_by_resource(),
            state,
            done: Vec::new(),
            timeline: None,
            lost_nodes: LostNodes::HoldNothingUp,
        }
    }

    /// Computes and commits the assignment, then treats every ready step as done. Returns false if nothing was left to
    /// do.
    pub fn round(&mut self) -> bool {
        self.plan_and_simulate_waves(1)
    }

    /// Plans once, then treats up to `max_waves` waves of steps as done. Returns false if nothing was left to do.
    fn plan_and_simulate_waves(&mut self, max_waves: usize) -> bool {
        let round = self.decide();
        let mut fence_steps = self.successful_fencings(&round);
        let is_idle = round.waves.is_empty() && fence_steps.is_empty() && !round.assignment_changed;
        if is_idle && self.lost_nodes != LostNodes::HoldNothingUp && !self.state.without_quorum {
            if self.expire_leases() {
                return true;
            }
            if self.lost_nodes == LostNodes::AsKnown {
                fence_steps = self.watchdog_resets(&round);
            }
        }
        let DryRunRound { assignment_changed, waves, graph, .. } = round;
        // Fencing a node changes the rest of the plan, so run only one wave and then plan again.
        let max_waves = if fence_steps.is_empty() { max_waves } else { 1 };
        let mut steps: Vec<Step> = waves.into_iter().take(max_waves).flatten().collect();
        steps.extend(fence_steps);
        let is_timed = self.timeline.is_some();
        let mut durations: Vec<TimeEstimate> = Vec::new();
        for step in &steps {
            if is_timed {
                durations.push(step_duration(self.spec, &self.state, step));
            }
            self.pretend(step);
        }
        if let Some(timeline) = &mut self.timeline {
            timeline.add_round(&graph, &steps, &durations);
        }
        let has_acted = !steps.is_empty();
        self.done.extend(steps);
        has_acted || assignment_changed
    }

    fn successful_fencings(&self, round: &DryRunRound) -> Vec<Step> {
        let mut nodes = BTreeSet::from_iter(round.fence_decisions.iter().map(|decision| &decision.node));
        match self.lost_nodes {
            LostNodes::HoldNothingUp => {}
            LostNodes::AsKnown => {
                let awaited_nodes = round.nodes_to_prove_off.iter();
                nodes.extend(awaited_nodes.filter(|node| self.state.open_fence_attempt(node).is_some()));
                nodes.retain(|node| !self.state.is_fencing_expected_to_fail(node));
            }
            LostNodes::NeverProvenOff => nodes.clear(),
        }
        nodes.into_iter().map(Step::fence).collect()
    }

    /// Returns false if no lost node has a lease that anything depends on.
    fn expire_leases(&mut self) -> bool {
        let mut has_expired = false;
        for node in self.spec.nodes.keys() {
            has_expired |= self.state.suppose().expire_lease(self.spec, node);
        }
        has_expired
    }

    fn watchdog_resets(&self, round: &DryRunRound) -> Vec<Step> {
        let nodes = round.nodes_to_prove_off.iter();
        nodes.filter(|node| self.state.watchdog_lease_expiry_wait(node).is_ok()).map(Step::fence).collect()
    }

    /// Repeats planning and simulating until nothing is left to do. Returns false if it gave up at the limit of rounds,
    /// which a normal plan never reaches.
    pub fn finish(&mut self) -> bool {
        let max_rounds = 100 + MAX_ROUNDS_PER_RESOURCE * (self.spec.resources.len() + self.state.claims.len());
        (0..max_rounds).any(|_| !self.plan_and_simulate_waves(usize::MAX))
    }

    /// Commits the assignment, and returns what can be done now without doing it.
    pub fn decide(&mut self) -> DryRunRound {
        self.state.suppose().end_entry();
        let assignment = assign(self.spec, &self.state);
        let assignment_changed = assignment.commit(&mut self.state);
        // A prediction does not show the `notify` operations of clones, and probes of online nodes take no time.
        let has_lost_node = !self.state.suspect_nodes().is_empty();
        let graph = if has_lost_node && self.lost_nodes == LostNodes::AsKnown {
            order_awaiting_probes(self.spec, &self.state)
        } else {
            order_without_notifications(self.spec, &self.state)
        };
        let mut waves = graph.waves();
        waves.truncate(count_waves_before_replanning(&waves));
        DryRunRound {
            assignment_changed,
            waves,
            fence_decisions: assignment.fence,
            nodes_to_prove_off: assignment.awaited,
            graph,
        }
    }

    /// Changes the simulated state as if the step had succeeded. Does not check whether the step is ready.
    pub fn pretend(&mut self, step: &Step) {
        let (spec, key) = (self.spec, &step.key);
        let resource = &key.instance.resource;
        let definition = || definition_with_clone(spec, resource, self.clones.get(resource).copied());
        let mut hypothesis = self.state.suppose();
        match &step.kind {
            StepKind::Probe => hypothesis.probe(spec, key),
            StepKind::Start => {
                let Some(definition) = definition() else { return };
                hypothesis.start(spec, key, definition);
            }
            StepKind::Reload => {
                let Some(definition) = definition() else { return };
                hypothesis.reload(spec, key, definition);
            }
            StepKind::Stop => hypothesis.stop(spec, key),
            StepKind::Promote => hypothesis.promote(spec, key),
            StepKind::Demote => hypothesis.demote(spec, key),
            StepKind::MigrateTo => hypothesis.migrate_to(spec, key),
            StepKind::MigrateFrom => hypothesis.migrate_from(spec, key),
            StepKind::Fence { node } => hypothesis.prove_off(node),
            StepKind::Notify { .. } => {}
        }
    }
}

/// How many of the leading waves are carried out as planned, although a real cluster plans again after each step.
fn count_waves_before_replanning(waves: &[Vec<Step>]) -> usize {
    let mut has_stopped = false;
    for (position, wave) in waves.iter().enumerate() {
        let contains = |kind: StepKind| wave.iter().any(|step| step.kind == kind);
        // A stop frees a node or a replica number, so the next plan may start other instances than this one.
        if has_stopped && contains(StepKind::Start) {
            return position;
        }
        // The dependants of an unprobed resource are left alone for now, but the next plan may restart them.
        if contains(StepKind::Probe) {
            return position + 1;
        }
        has_stopped |= contains(StepKind::Stop);
    }
    waves.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;

    /// Counts how often a dry run must plan until nothing is left to do.
    fn count_plans(cluster: &TestCluster) -> usize {
        let mut dry_run = DryRun::new(&cluster.spec, &cluster.state);
        (1..100).find(|_| !dry_run.plan_and_simulate_waves(usize::MAX)).expect("it ends")
    }

    #[test]
    fn a_long_order_chain_needs_few_runs_of_the_planner() {
        let names: Vec<String> = (10..60).map(|number| format!("r{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut ordered_cluster = TestCluster::new(&["n1", "n2"]);
        ordered_cluster.add_resources(&names);
        names.windows(2).for_each(|pair| _ = ordered_cluster.add_order(pair[0], pair[1]));
        assert!(count_plans(&ordered_cluster) <= 3);
        let mut grouped_cluster = TestCluster::new(&["n1", "n2"]);
        grouped_cluster.add_resources(&names).add_group("g", &names);
        assert!(count_plans(&grouped_cluster) <= 3);
    }
}

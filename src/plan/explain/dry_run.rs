//! Carries out plans on a copy of the state, as if every step succeeded.
//!
//! One round: assign, order, and treat the ready steps as done. Rounds repeat until nothing is left, at most
//! [`MAX_ROUNDS_PER_RESOURCE`] for each resource.

use crate::assign;
use crate::explain::file_reports::{predict_file_reports, record_files_applied};
use crate::explain::timeline::{TimeEstimate, Timeline, step_duration};
use crate::order::graph::{Graph, Step, StepKind};
use crate::order::order_without_notifications;
use crate::place::fencing::FenceDecision;
use hafen_model::compat::CLAIM_RELEASED_PROBE_TEXT;
use hafen_model::{
    ActionKind, CloneSpec, Epoch, InstanceDefinition, LogIndex, MonitorResult, NodeId, ResourceId, Role, Spec,
};
use hafen_state::query::definition_with_clone;
use hafen_state::{Claim, ClaimKey, Membership, Phase, Probe, ProbeKey, State, StoredNodeManifest};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The limit of rounds per resource. A plan needs far fewer: one round per step of the longest chain of orders, stops
/// and starts. The limit ends a prediction that would alternate forever.
const MAX_ROUNDS_PER_RESOURCE: usize = 8;

/// A copy of the state in which steps count as done without a cluster. Shows what a plan leads to.
pub struct DryRun<'a> {
    spec: &'a Spec,
    clones: BTreeMap<&'a ResourceId, &'a CloneSpec>,
    pub state: State,
    /// The steps done so far, in order. A fenced node appears as a `Fence` step.
    pub done: Vec<Step>,
    /// The estimated times of the steps. None: the caller does not need times.
    pub(super) timeline: Option<Timeline>,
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
        let clones = spec.clones_by_resource();
        let mut dry_run = Self { spec, clones, state: state.clone(), done: Vec::new(), timeline: None };
        // Replace the stored Node documents with those of `spec`, as a new target does.
        for (name, node) in &mut dry_run.state.nodes {
            if let Some(document) = spec.nodes.get(name) {
                let devices = spec.devices.clone();
                node.document = Some(Arc::new(StoredNodeManifest { node: document.clone(), devices }));
            }
        }
        dry_run.state.awaited_monitors.clear();
        for update in dry_run.state.updates.values_mut() {
            update.unverified.clear();
            update.untried_checks.clear();
        }
        predict_file_reports(spec, &mut dry_run.state);
        dry_run
    }

    /// Computes and commits the assignment, then treats every ready step as done. Returns false if nothing was left to
    /// do.
    pub fn round(&mut self) -> bool {
        self.plan_and_simulate_waves(1)
    }

    /// Plans once, then treats up to `max_waves` waves of steps as done. Returns false if nothing was left to do.
    fn plan_and_simulate_waves(&mut self, max_waves: usize) -> bool {
        let DryRunRound { assignment_changed, waves, fence_decisions, nodes_to_prove_off: _, graph } = self.decide();
        // Fencing a node changes the rest of the plan, so run only one wave and then plan again.
        let max_waves = if fence_decisions.is_empty() { max_waves } else { 1 };
        let mut steps: Vec<Step> = waves.into_iter().take(max_waves).flatten().collect();
        steps.extend(fence_decisions.iter().map(|decision| Step::fence(&decision.node)));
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

    /// Repeats planning and simulating until nothing is left to do. Returns false if it gave up at the limit of rounds,
    /// which a normal plan never reaches.
    pub fn finish(&mut self) -> bool {
        let max_rounds = 100 + MAX_ROUNDS_PER_RESOURCE * (self.spec.resources.len() + self.state.claims.len());
        (0..max_rounds).any(|_| !self.plan_and_simulate_waves(usize::MAX))
    }

    /// Commits the assignment, and returns what can be done now without doing it.
    pub fn decide(&mut self) -> DryRunRound {
        // The planner compares log indexes to tell whether a stop came after an assignment.
        self.state.index = LogIndex(self.state.index.0 + 1);
        let assignment = assign(self.spec, &self.state);
        let assignment_changed = assignment.commit(&mut self.state);
        // A prediction does not show the `notify` operations of clones, so do not plan them.
        let graph = order_without_notifications(self.spec, &self.state);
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
        let key = step.key.clone();
        match &step.kind {
            StepKind::Probe => self.record_probe(&key, ""),
            StepKind::Start => self.apply_start(key),
            StepKind::Stop => {
                self.state.claims.remove(&key);
                self.record_probe(&key, CLAIM_RELEASED_PROBE_TEXT);
            }
            StepKind::Promote => self.set_role(&key, Role::Promoted),
            StepKind::Demote => self.set_role(&key, Role::Unpromoted),
            StepKind::Notify { .. } => {}
            StepKind::Reload => self.apply_reload(&key),
            StepKind::MigrateTo => self.apply_migrate_to(&key),
            StepKind::MigrateFrom => self.apply_migrate_from(&key),
            StepKind::Fence { node } => {
                self.state.claims.retain(|key, _| &key.node != node);
                if let Some(node) = self.state.nodes.get_mut(node) {
                    node.membership = Membership::Fenced;
                }
            }
        }
    }

    fn record_probe(&mut self, key: &ClaimKey, text: &str) {
        let resource = &key.instance.resource;
        let Some(node) = self.state.nodes.get(&key.node) else { return };
        let Some(definition) = self.spec.resources.get(resource) else { return };
        let probe = Probe {
            incarnation: node.incarnation.clone(),
            identity: definition.identity_digest(),
            reading: MonitorResult::Stopped,
            recorded_at: self.state.index,
            text: text.to_owned(),
        };
        self.state.store_probe(ProbeKey { resource: resource.clone(), node: key.node.clone() }, probe);
    }

    fn apply_start(&mut self, key: ClaimKey) {
        let Some(definition) = self.definition_of(&key.instance.resource) else { return };
        let Some(node) = self.state.nodes.get(&key.node) else { return };
        let is_promotable = definition.clone.as_ref().is_some_and(|clone| clone.promoted_max.is_some());
        // The key need not be the digest that a real cluster would use, because this copy of the state is never
        // committed.
        let definition_digest = definition.resource.identity_digest();
        self.state.definitions.insert(definition_digest, Arc::new(definition));
        let assigned = self.state.assignment.get(&key.instance).map(|assignment| &assignment.to);
        let preconditions =
            assigned.into_iter().flat_map(|assigned| assigned.after.iter().chain(&assigned.after_promote));
        let prerequisites = preconditions.map(|precondition| precondition.instance.clone()).collect();
        let claim = Claim {
            incarnation: node.incarnation.clone(),
            epoch: Epoch(self.state.last_epoch.0 + 1),
            definition: definition_digest,
            phase: Phase::Running,
            role: if is_promotable { Role::Unpromoted } else { Role::Started },
            granted_at: self.state.index,
            changed_at: self.state.index,
            since_ms: self.state.now_ms,
            after: prerequisites,
            found_by_probe: false,
            failure: None,
        };
        self.state.last_epoch = claim.epoch;
        self.state.claims.insert(key.clone(), claim);
        self.state.assume_volume_created(self.spec, &key.instance.resource);
        if let Some(guest) = self.spec.guests.all.get(&key.instance.resource) {
            self.state.started_guests.insert(key.instance.resource.clone(), Arc::clone(guest));
        }
        record_files_applied(self.spec, &mut self.state, &key);
        // The files have brought the unit. A real node probes again when it has written them.
        let probe_key = ProbeKey { resource: key.instance.resource.clone(), node: key.node.clone() };
        if self.state.probes.get(&probe_key).is_some_and(|probe| probe.reading == MonitorResult::NotInstalled) {
            self.record_probe(&key, "");
        }
        self.state.record_role_change(self.spec, &key, ActionKind::Start);
    }

    fn definition_of(&self, resource: &ResourceId) -> Option<InstanceDefinition> {
        definition_with_clone(self.spec, resource, self.clones.get(resource).copied())
    }

    fn apply_reload(&mut self, key: &ClaimKey) {
        let Some(definition) = self.definition_of(&key.instance.resource) else { return };
        let definition_digest = definition.resource.identity_digest();
        self.state.definitions.insert(definition_digest, Arc::new(definition));
        if let Some(claim) = self.state.claims.get_mut(key) {
            claim.definition = definition_digest;
            claim.phase = Phase::Running;
        }
        record_files_applied(self.spec, &mut self.state, key);
    }

    fn apply_migrate_to(&mut self, key: &ClaimKey) {
        let Some(source_claim) = self.state.claims.get_mut(key) else { return };
        source_claim.phase = Phase::Migrated;
        let source_claim = source_claim.clone();
        let Some(assigned) = self.state.assignment.get(&key.instance) else { return };
        let destination_key = ClaimKey { instance: key.instance.clone(), node: assigned.to.node.clone() };
        let Some(node) = self.state.nodes.get(&destination_key.node) else { return };
        let epoch = Epoch(self.state.last_epoch.0 + 1);
        self.state.last_epoch = epoch;

        // If the migration was already under way, the target node already has its claim.
        self.state.claims.entry(destination_key).or_insert(Claim {
            incarnation: node.incarnation.clone(),
            epoch,
            phase: Phase::MigratingFrom,
            found_by_probe: false,
            ..source_claim
        });
    }

    fn apply_migrate_from(&mut self, key: &ClaimKey) {
        let claim_keys: Vec<ClaimKey> =
            self.state.claims_of(&key.instance.resource).map(|(other, _)| other.clone()).collect();
        for other in claim_keys.into_iter().filter(|other| other.instance == key.instance && other != key) {
            self.state.claims.remove(&other);
            self.record_probe(&other, CLAIM_RELEASED_PROBE_TEXT);
        }
        if let Some(claim) = self.state.claims.get_mut(key) {
            claim.phase = Phase::Running;
        }
    }

    fn set_role(&mut self, key: &ClaimKey, role: Role) {
        if let Some(claim) = self.state.claims.get_mut(key) {
            claim.role = role;
            claim.phase = Phase::Running;
        }
        let action = if role == Role::Promoted { ActionKind::Promote } else { ActionKind::Demote };
        self.state.record_role_change(self.spec, key, action);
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

//! Simulates one sequence of faults: after each step the cluster carries out its plans until nothing is left to do.
//!
//! The caller gives the faults of each step. The simulation returns the events in order ([`SimulationEvent`]), and the
//! final state of the cluster.
//!
//! Time is counted in rounds: events in the same round happen at the same time. A node is proven off as soon as
//! something waits for it. A node's lease expires only when nothing else is left to do.
//!
//! Every simulation step terminates. `State::apply` handles the failures of operations, as it does for real agents.
//!
//! Deliberately absent: how long anything takes (`outage`).

use crate::agents::{SimulatedAttributes, SimulatedReplicas, unset_attributes};
use crate::blockers::PlacementBlockerFinder;
use crate::client_links;
use crate::connectivity::{
    Connectivity, FailedComponents, FenceEvidenceSource, connectivity_after, fence_evidence_source,
    working_fence_levels,
};
use crate::events::{FaultIgnoredReason, SimulationEvent, SimulationEventKind};
use crate::unplaced::{AvailabilityShortfall, RunningResources, UnplacedResource, unplaced_resources};
use hafen_model::scenario::{FailedOperation, ScenarioFault};
use hafen_model::{ActionKind, NodeId, OpName, ResourceId, Spec};
use hafen_plan::{DryRun, DryRunRound, FenceDecision, Step, StepKind};
use hafen_state::{ClaimKey, Membership, State};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of plans in one simulation step, far more than are normally needed. It ends a failure that
/// repeats forever.
const MAX_PLANS_PER_STEP: usize = 2_000;
/// How often an operation fails before it succeeds again. This is more than the usual failure thresholds, so that their
/// effect is visible.
const MAX_INJECTED_FAILURES: u32 = 10;

/// An operation that is to fail during the current step.
struct PendingInjectedFailure {
    failure: FailedOperation,
    /// How often it has failed so far.
    fail_count: u32,
}

/// The state of the cluster at the end of a simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationResult {
    pub connectivity: Connectivity,
    pub running: RunningResources,
    /// The resources that were placed at the beginning and are unplaced at the end.
    pub newly_unplaced: Vec<UnplacedResource>,
    /// The resources that were unplaced at the beginning and still are at the end.
    pub never_placed: Vec<UnplacedResource>,
    /// The addresses and guests that run on a node that has lost their network.
    pub unreachable: BTreeSet<ResourceId>,
    /// The nodes that were proven off during the steps.
    pub fenced: BTreeSet<NodeId>,
    /// The node attributes that Location rules read but nothing sets. Maps each attribute to the first Location that
    /// reads it.
    pub unset_attributes: BTreeMap<String, String>,
}

/// A simulated cluster in which faults happen.
#[derive(Debug, Clone)]
pub struct FaultSimulation {
    original_spec: Spec,
    /// The manifests without the fencing levels whose devices do not answer.
    effective_spec: Spec,
    state: State,
    failed_components: FailedComponents,
    connectivity: Connectivity,
    initially_running: RunningResources,
    initially_unplaced: Vec<UnplacedResource>,
    fenced_nodes: BTreeSet<NodeId>,
    unplugged_nodes: BTreeSet<NodeId>,
    replicas: SimulatedReplicas,
    attributes: SimulatedAttributes,
}

impl FaultSimulation {
    /// Starts a simulation from `state`, which must belong to `spec`. Voters that are offline in `state` count as
    /// failed.
    pub fn new(spec: &Spec, state: State) -> Self {
        let offline_voters = spec.nodes.iter().filter(|(name, node)| node.role.votes() && !state.is_online(name));
        let failed_components = FailedComponents {
            nodes: offline_voters.map(|(name, _)| name.clone()).collect(),
            ..FailedComponents::default()
        };
        let connectivity = connectivity_after(spec, &failed_components);
        let initially_running = RunningResources::from_state(&state);
        let replicas = SimulatedReplicas::from_state(spec, &state);
        let attributes = SimulatedAttributes::from_state(spec, &state);
        let initially_unplaced = unplaced_resources(spec, &state, &connectivity);
        Self {
            original_spec: spec.clone(),
            effective_spec: spec.clone(),
            state,
            failed_components,
            connectivity,
            initially_running,
            initially_unplaced,
            fenced_nodes: BTreeSet::new(),
            unplugged_nodes: BTreeSet::new(),
            replicas,
            attributes,
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// The outages that these faults would cause, from the moment at which they are noticed.
    pub fn outages(mut self, faults: &[ScenarioFault]) -> Vec<hafen_plan::PredictedOutage> {
        self.inject_faults(faults);
        hafen_plan::predict_with_outages(&self.effective_spec, &self.state).outages
    }

    /// Applies `faults` to the simulated cluster. Returns the resulting events, and the operations that must fail once
    /// they are planned.
    fn inject_faults(&mut self, faults: &[ScenarioFault]) -> (Vec<SimulationEvent>, Vec<PendingInjectedFailure>) {
        let mut events = Vec::new();
        let mut pending_failures: Vec<PendingInjectedFailure> = Vec::new();
        for fault in faults {
            events.push(SimulationEvent { round: 0, kind: SimulationEventKind::Fault(fault.clone()) });
            self.apply_fault(fault, &mut pending_failures);
        }
        self.update_membership(&mut events);
        client_links::report_lost_links(&self.original_spec, &self.failed_components, &mut self.state);
        self.replicas.begin_step(&self.original_spec, &mut self.state);
        self.attributes.update(&self.original_spec, &mut self.state);
        for fault in faults {
            self.inject_monitor_failure(fault, &mut events);
        }
        (events, pending_failures)
    }

    /// Lets these faults happen at the same time. Then the cluster carries out its plans until nothing is left to do.
    pub fn step(&mut self, faults: &[ScenarioFault]) -> Vec<SimulationEvent> {
        let (mut events, mut pending_failures) = self.inject_faults(faults);
        self.run_until_settled(&mut pending_failures, &mut events);
        for PendingInjectedFailure { failure, fail_count } in pending_failures {
            if fail_count == 0 {
                let reason = FaultIgnoredReason::OperationNeverPlanned(failure.clone());
                events.push(SimulationEvent {
                    round: 0,
                    kind: SimulationEventKind::FaultIgnored(ScenarioFault::Fail(failure), reason),
                });
            }
        }
        events
    }

    pub fn result(&self) -> SimulationResult {
        let running = RunningResources::from_state(&self.state);
        let shortfalls = running.shortfalls_since(&self.original_spec, &self.initially_running);
        let mut never_placed: Vec<UnplacedResource> =
            self.initially_unplaced.iter().filter(|unplaced| is_still_unplaced(unplaced, &running)).cloned().collect();
        let mut newly_unplaced = Vec::new();
        if self.connectivity.has_quorum {
            let finder = PlacementBlockerFinder::new(&self.effective_spec, &self.state, &self.connectivity);
            for (resource, shortfall) in shortfalls {
                newly_unplaced.push(finder.explain_unplaced(&resource, shortfall));
            }
            for unplaced in &mut never_placed {
                unplaced.cause = finder.cause(&unplaced.resource);
            }
        } else {
            for (resource, shortfall) in shortfalls {
                newly_unplaced.push(UnplacedResource { resource, shortfall, cause: None, blockers: Vec::new() });
            }
        }
        let unset_attributes = unset_attributes(&self.original_spec, &self.state);
        SimulationResult {
            newly_unplaced,
            never_placed,
            unreachable: client_links::unreachable_resources(&self.effective_spec, &self.state),
            connectivity: self.connectivity.clone(),
            running,
            fenced: self.fenced_nodes.clone(),
            unset_attributes,
        }
    }

    fn apply_fault(&mut self, fault: &ScenarioFault, pending_failures: &mut Vec<PendingInjectedFailure>) {
        match fault {
            ScenarioFault::NodeDown(node) => {
                self.failed_components.nodes.insert(node.clone());
            }
            ScenarioFault::PowerCut(node) => {
                self.failed_components.nodes.insert(node.clone());
                self.unplugged_nodes.insert(node.clone());
                self.failed_components.devices.extend(self.original_spec.bmcs_of(node).cloned());
            }
            ScenarioFault::CablePulled(node) => {
                let links = client_links::addresses_by_link(&self.original_spec).into_keys().collect();
                self.failed_components.pulled_cables.insert(node.clone(), links);
            }
            ScenarioFault::NodeUp(node) => {
                self.failed_components.nodes.remove(node);
                if self.unplugged_nodes.remove(node) {
                    for bmc in self.original_spec.bmcs_of(node) {
                        self.failed_components.devices.remove(bmc);
                    }
                }
                self.state.suppose().boot(node);
            }
            ScenarioFault::DeviceDown(device) => {
                self.failed_components.devices.insert(device.clone());
            }
            ScenarioFault::DeviceUp(device) => {
                self.failed_components.devices.remove(device);
            }
            ScenarioFault::LinkDown(link) => {
                self.failed_components.links.insert(*link);
            }
            ScenarioFault::LinkUp(link) => {
                self.failed_components.links.remove(link);
            }
            ScenarioFault::Attribute { node, name, value } => {
                self.attributes.force_attribute_value(&mut self.state, node, name, value)
            }
            ScenarioFault::Fail(failure) if failure.operation == OpName::Monitor => {}
            ScenarioFault::Fail(failure) => {
                pending_failures.push(PendingInjectedFailure { failure: failure.clone(), fail_count: 0 })
            }
        }
    }

    /// Finds out which nodes are online after the faults, and whether there is a quorum.
    fn update_membership(&mut self, events: &mut Vec<SimulationEvent>) {
        let had_quorum = self.connectivity.has_quorum;
        self.connectivity = connectivity_after(&self.original_spec, &self.failed_components);
        for (name, node) in &mut self.effective_spec.nodes {
            node.fencing = working_fence_levels(&self.original_spec, name, &self.failed_components.devices);
        }
        let names: Vec<NodeId> = self.original_spec.nodes.keys().cloned().collect();
        for name in names {
            if let Some(kind) = self.update_node_membership(name) {
                events.push(SimulationEvent { round: 0, kind });
            }
        }
        self.state.suppose().set_quorum(self.connectivity.has_quorum);
        if had_quorum != self.connectivity.has_quorum {
            let (votes, voters) = self.connectivity.votes;
            let kind = if had_quorum {
                SimulationEventKind::QuorumLost { votes, voters }
            } else {
                SimulationEventKind::QuorumRestored
            };
            events.push(SimulationEvent { round: 0, kind });
        }
    }

    /// Suspects a node that was lost, or brings back one that is reachable again. Returns the event to report.
    fn update_node_membership(&mut self, name: NodeId) -> Option<SimulationEventKind> {
        let is_down = self.failed_components.nodes.contains(&name);
        let is_cut_off = self.connectivity.cut_off.contains(&name);
        if is_down || is_cut_off {
            let reason = if is_down { "no heartbeat" } else { "cut off from the majority" };
            let is_newly_lost = self.state.suppose().lose(&name, reason);
            return (is_newly_lost && is_cut_off).then_some(SimulationEventKind::CutOff { node: name });
        }
        match self.state.nodes.get(&name)?.membership {
            // A node that was proven off while it was cut off was reset, and boots again now.
            Membership::Suspect | Membership::Fenced => {
                self.state.suppose().bring_online(&name);
                Some(SimulationEventKind::Reconnected { node: name })
            }
            Membership::Online | Membership::Joining | Membership::Left => None,
        }
    }

    /// If `fault` is a failed monitor, reports the failure at once. Unlike other operations, a monitor is not a step of
    /// the plan.
    fn inject_monitor_failure(&mut self, fault: &ScenarioFault, events: &mut Vec<SimulationEvent>) {
        let ScenarioFault::Fail(failure) = fault else { return };
        if failure.operation != OpName::Monitor {
            return;
        }
        let mut keys: Vec<ClaimKey> = self.state.claims_of(&failure.resource).map(|(key, _)| key.clone()).collect();
        keys.retain(|key| key.node == failure.node);
        let is_online = self.state.is_online(&failure.node);
        if keys.is_empty() || !is_online {
            let reason = if is_online {
                FaultIgnoredReason::NotRunning(failure.resource.clone())
            } else {
                FaultIgnoredReason::NodeLost(failure.node.clone())
            };
            events.push(SimulationEvent { round: 0, kind: SimulationEventKind::FaultIgnored(fault.clone(), reason) });
            return;
        }
        for key in keys {
            self.state.suppose().fail(&key, ActionKind::Monitor);
        }
    }

    /// Repeats planning and simulating until nothing is left to do, or until [`MAX_PLANS_PER_STEP`] plans were made.
    fn run_until_settled(
        &mut self,
        pending_failures: &mut [PendingInjectedFailure],
        events: &mut Vec<SimulationEvent>,
    ) {
        let spec = self.effective_spec.clone();
        let mut dry_run = DryRun::new(&spec, &self.state);
        let mut round = 0;
        for _ in 0..MAX_PLANS_PER_STEP {
            let mut next_round = dry_run.decide();
            // A resource keeps the node attribute that its agent sets while it restarts. So update the attributes only
            // when no step is left, not between a stop and a start.
            if is_idle(&next_round) && self.attributes.update(&self.effective_spec, &mut dry_run.state) {
                next_round = dry_run.decide();
            }
            round += 1;
            if is_idle(&next_round) {
                if let Some(node) = self.expire_next_lease(&mut dry_run.state) {
                    events.push(SimulationEvent { round, kind: SimulationEventKind::LeaseExpired { node } });
                    continue;
                }
                let expired_node = next_round.nodes_to_prove_off.iter().find(|node| {
                    self.connectivity.has_quorum
                        && fence_evidence_source(&self.effective_spec, node, &self.failed_components.devices)
                            == FenceEvidenceSource::Watchdog
                });
                let Some(node) = expired_node else {
                    self.state = dry_run.state;
                    return;
                };
                dry_run.pretend(&Step::fence(node));
                self.fenced_nodes.insert(node.clone());
                events
                    .push(SimulationEvent { round, kind: SimulationEventKind::WatchdogExpired { node: node.clone() } });
                continue;
            }
            let mut waves = next_round.waves.iter();
            let mut needs_replan = self.run_concurrent_steps(
                &mut dry_run,
                waves.next().map_or(&[], Vec::as_slice),
                round,
                pending_failures,
                events,
            );
            for decision in &next_round.fence_decisions {
                dry_run.pretend(&Step::fence(&decision.node));
                self.fenced_nodes.insert(decision.node.clone());
                let FenceDecision { node, devices, executor, reason, .. } = decision.clone();
                events.push(SimulationEvent {
                    round,
                    kind: SimulationEventKind::Fenced { node, devices, executor, reason },
                });
                needs_replan = true;
            }
            // Run the later waves of this plan only until something happens that needs a new plan.
            while !needs_replan && let Some(wave) = waves.next() {
                round += 1;
                needs_replan = self.run_concurrent_steps(&mut dry_run, wave, round, pending_failures, events);
            }
        }
        events.push(SimulationEvent { round: round + 1, kind: SimulationEventKind::NeverSettles });
        self.state = dry_run.state;
    }

    /// Ends the lease of one lost node, and returns that node.
    fn expire_next_lease(&self, state: &mut State) -> Option<NodeId> {
        if !self.connectivity.has_quorum {
            return None;
        }
        self.connectivity.lost_nodes().find(|node| state.suppose().expire_lease(&self.original_spec, node)).cloned()
    }

    /// Carries out steps that happen at the same time. Returns whether something happened that needs a new plan.
    fn run_concurrent_steps(
        &mut self,
        dry_run: &mut DryRun<'_>,
        steps: &[Step],
        round: u32,
        pending_failures: &mut [PendingInjectedFailure],
        events: &mut Vec<SimulationEvent>,
    ) -> bool {
        let mut has_failed = false;
        for step in steps {
            let kind = match pending_failures
                .iter_mut()
                .find(|pending| failure_matches(&pending.failure, step) && pending.fail_count < MAX_INJECTED_FAILURES)
            {
                Some(PendingInjectedFailure { failure, fail_count }) => {
                    *fail_count += 1;
                    fail_step(dry_run, step);
                    has_failed = true;
                    SimulationEventKind::StepFailed { operation: failure.operation, key: step.key.clone() }
                }
                None if is_start_without_usable_files(&self.effective_spec, &dry_run.state, step) => {
                    fail_step(dry_run, step);
                    has_failed = true;
                    SimulationEventKind::StepFailed { operation: OpName::Start, key: step.key.clone() }
                }
                None => {
                    dry_run.pretend(step);
                    SimulationEventKind::StepDone {
                        kind: step.kind.clone(),
                        key: step.key.clone(),
                        reason: step.reason.clone(),
                    }
                }
            };
            if step.kind != StepKind::Probe {
                events.push(SimulationEvent { round, kind });
            }
        }
        self.replicas.score_new_replicas(&self.effective_spec, &mut dry_run.state) || has_failed
    }
}

fn is_still_unplaced(unplaced: &UnplacedResource, running: &RunningResources) -> bool {
    let runs_nowhere = running.nodes_of(&unplaced.resource).is_empty();
    match unplaced.shortfall {
        // If no replica runs any more, the resource is reported as newly unplaced instead.
        AvailabilityShortfall::NotPromoted => !runs_nowhere && !running.is_promoted(&unplaced.resource),
        AvailabilityShortfall::NotRunning | AvailabilityShortfall::TooFewInstances(..) => runs_nowhere,
    }
}

fn is_idle(round: &DryRunRound) -> bool {
    round.waves.is_empty() && round.fence_decisions.is_empty() && !round.assignment_changed
}

/// The planner uses a node with an error in its config files if no other node is left. The start then fails.
fn is_start_without_usable_files(spec: &Spec, state: &State, step: &Step) -> bool {
    let mut file_sets = spec.files.read_by(&step.key.instance.resource);
    step.kind == StepKind::Start && file_sets.any(|file_set| state.file_error(spec, file_set, &step.key.node).is_some())
}

fn failure_matches(failure: &FailedOperation, step: &Step) -> bool {
    let is_same_operation = match step.kind {
        StepKind::Start => failure.operation == OpName::Start,
        StepKind::Stop => failure.operation == OpName::Stop,
        StepKind::Promote => failure.operation == OpName::Promote,
        StepKind::Demote => failure.operation == OpName::Demote,
        StepKind::MigrateTo => failure.operation == OpName::MigrateTo,
        StepKind::MigrateFrom => failure.operation == OpName::MigrateFrom,
        StepKind::Probe | StepKind::Fence { .. } | StepKind::Reload | StepKind::Notify { .. } => false,
    };
    is_same_operation && step.key.instance.resource == failure.resource && step.key.node == failure.node
}

/// Makes a step of the plan begin and fail.
fn fail_step(dry_run: &mut DryRun<'_>, step: &Step) {
    let action = match step.kind {
        StepKind::Start => ActionKind::Start,
        StepKind::Stop => ActionKind::Stop,
        StepKind::Promote => ActionKind::Promote,
        StepKind::Demote => ActionKind::Demote,
        StepKind::MigrateTo => ActionKind::MigrateTo,
        StepKind::MigrateFrom => ActionKind::MigrateFrom,
        StepKind::Probe | StepKind::Fence { .. } | StepKind::Reload | StepKind::Notify { .. } => return,
    };
    // These steps bring the claims that fail.
    if matches!(action, ActionKind::Start | ActionKind::MigrateTo) {
        dry_run.pretend(step);
    }
    dry_run.state.suppose().fail(&step.key, action);
}

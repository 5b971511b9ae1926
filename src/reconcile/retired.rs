//! Nodes that are no longer a part of the cluster: their disk went back in time, or the cluster continued without them.
//!
//! Input: the fact that this node is retired, or reports of other nodes about themselves. Output: on the retired node,
//! stops of all services, in order, until probes see that nothing runs. From the leader, `Condemn`: the cluster then
//! ignores what that node has reported, and fences it.
//!
//! The claims in the state of a retired node may be old, and a machine that was restored with its memory may run
//! anything. So the node probes every resource that its state knows, with or without a claim. It proposes nothing, does
//! not lead and does not fence. It no longer pets its watchdog, so the machine is reset if it cannot stop everything in
//! time. The core exits as clean, which closes the watchdog, only if its state is complete.

use super::{Effect, Node, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, AgentOutcome, BootId, Epoch, ExecStatus, InstanceId, LogIndex, NodeId, Role};
use hafen_plan::{self as plan, StepKind};
use hafen_state::{Claim, ClaimKey, Command, Membership, Phase, SECTIONS_LEVEL, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How many operations run at a time.
const MAX_CONCURRENT_OPS: usize = 8;
/// The pause before a failed stop, or a probe that could not be run, is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Why a node is no longer a part of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetirementReason {
    /// Its disk went back in time, so its state is old.
    OldDisk,
    /// The cluster continued in a newer generation. The state of this node is complete up to then.
    LeftBehind,
}

#[derive(Debug, Clone, Default)]
pub(super) struct RetirementState {
    reason: Option<RetirementReason>,
    running_ops: BTreeMap<OpId, (ClaimKey, ActionKind)>,
    /// Instances that a probe has seen stopped.
    probed_stopped: BTreeSet<ClaimKey>,
    /// Instances that a probe has seen running, with or without a claim.
    probed_running: BTreeSet<ClaimKey>,
    /// When an operation on this instance may be tried again.
    retry_at: BTreeMap<ClaimKey, Duration>,
    /// Everything is stopped, and the daemon was informed.
    has_finished: bool,
    /// Boots of other nodes whose disks went back in time, with the reason that each node gave.
    reverted_boots: BTreeMap<NodeId, (BootId, String)>,
}

impl RetirementState {
    pub fn begin(&mut self, reason: RetirementReason) {
        self.reason.get_or_insert(reason);
    }

    /// Another node reports that its disk went back in time.
    pub fn record_reverted_boot(&mut self, node: NodeId, boot: BootId, reason: String) {
        self.reverted_boots.insert(node, (boot, reason));
    }

    /// Takes the result of a stop or a probe. False if the operation belongs to another module.
    pub fn on_op_finished(
        &mut self,
        op: OpId,
        outcome: &AgentOutcome,
        now: Duration,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some((key, kind)) = self.running_ops.remove(&op) else { return false };
        if kind == ActionKind::Stop {
            // The result of the stop does not matter. The probe after it decides.
            if !outcome.succeeded(ActionKind::Stop) {
                let text = format!("failed to stop: {:?}; it is tried again", outcome.status);
                effects.push(Effect::Log { key: Some(key.clone()), text });
                self.retry_at.insert(key.clone(), now + RETRY_DELAY);
            }
            self.probed_running.remove(&key);
        } else if outcome.monitor_result().proves_stopped() {
            self.probed_stopped.insert(key);
        } else if outcome.status == ExecStatus::NotRun {
            self.retry_at.insert(key, now + RETRY_DELAY);
        } else {
            self.probed_running.insert(key);
        }
        true
    }
}

impl Node {
    /// Whether this node is no longer a part of the cluster.
    pub(super) fn is_retired(&self) -> bool {
        match self.retirement.reason {
            Some(RetirementReason::LeftBehind) => !planted(Planted::OldGenerationGoesOn),
            Some(RetirementReason::OldDisk) => true,
            None => false,
        }
    }

    /// Probes every resource, and stops what runs.
    pub(super) fn retire(&mut self) {
        // The log accepts no reports from this node, so drop them.
        self.ops.forget_lost_claims(&State::default(), &self.config, &mut self.effects);
        self.retirement.retry_at.retain(|_, at| *at > self.now);
        let state = Arc::clone(&self.state);
        let unprobed: Vec<ClaimKey> = self.instances_to_probe(&state).collect();
        for key in &unprobed {
            self.start_retirement_op(&state, key, ActionKind::Probe);
        }
        let remaining = self.instances_to_stop(&state);
        for key in remaining.iter().filter(|(_, ready)| *ready).map(|(key, _)| key) {
            self.start_retirement_op(&state, key, ActionKind::Stop);
        }
        let is_idle = self.retirement.running_ops.is_empty() && self.ops.is_idle();
        if is_idle
            && unprobed.is_empty()
            && remaining.is_empty()
            && !std::mem::replace(&mut self.retirement.has_finished, true)
        {
            self.effects.push(Effect::Log { key: None, text: "what the cluster ran here is stopped".into() });
            // An old state does not know all resources, so something may still run.
            self.effects.push(Effect::Exit { clean: self.retirement.reason == Some(RetirementReason::LeftBehind) });
        }
    }

    /// What must still be probed: every claim of this node, and every resource without one.
    fn instances_to_probe<'a>(&'a self, state: &'a State) -> impl Iterator<Item = ClaimKey> + 'a {
        let me = &self.config.node;
        let spec = state.spec();
        let unclaimed = state
            .current_definitions
            .keys()
            .filter(|name| !state.claims_on(me).any(|(key, _)| key.instance.resource == **name));
        let first_instance_key = move |name: &hafen_model::ResourceId| {
            let number = spec.and_then(|spec| spec.clone_of(name)).map(|_| 0);
            ClaimKey { instance: InstanceId { resource: name.clone(), number }, node: me.clone() }
        };
        let keys = state.claims_on(me).map(|(key, _)| key.clone()).chain(unclaimed.map(first_instance_key));
        keys.filter(|key| {
            !self.retirement.probed_stopped.contains(key) && !self.retirement.probed_running.contains(key)
        })
    }

    /// The instances that must be stopped, and whether each may be stopped now.
    fn instances_to_stop(&self, state: &State) -> Vec<(ClaimKey, bool)> {
        let Some(spec) = state.spec() else { return Vec::new() };
        let me = &self.config.node;
        let mut local_view = State::clone(state);
        // Overrides and fencing attempts must not keep this node from stopping its services.
        local_view.overrides.clear();
        local_view.attempts.clear();
        local_view.condemned.clear();
        if let Some(node) = local_view.nodes.get_mut(me) {
            node.membership = Membership::Online;
            node.suspicion = None;
        }
        local_view.claims.retain(|key, _| key.node == *me && !self.retirement.probed_stopped.contains(key));
        for key in &self.retirement.probed_running {
            if let Some(claim) = self.synthetic_claim(state, key) {
                local_view.claims.entry(key.clone()).or_insert(claim);
            }
        }
        for claim in local_view.claims.values_mut() {
            claim.failure = None;
            claim.found_by_probe = false;
        }
        local_view.assignment.retain(|instance, _| !local_view.claims.keys().any(|key| &key.instance == instance));
        let graph = plan::order_without_notices(spec, &local_view);
        let is_stop_or_demote = |kind: &StepKind| matches!(kind, StepKind::Stop | StepKind::Demote);
        let ready: BTreeSet<&ClaimKey> =
            graph.ready(me).filter(|step| is_stop_or_demote(&step.kind)).map(|step| &step.key).collect();
        let stops = graph.steps().filter(|step| step.key.node == *me && is_stop_or_demote(&step.kind));
        let stops: BTreeSet<&ClaimKey> = stops.map(|step| &step.key).collect();
        stops
            .into_iter()
            .map(|key| (key.clone(), ready.contains(key) && self.retirement.probed_running.contains(key)))
            .collect()
    }

    /// An invented claim for an instance that runs without one, so that the plan stops it in order.
    fn synthetic_claim(&self, state: &State, key: &ClaimKey) -> Option<Claim> {
        let (definition, _) = state.current_definition(&key.instance.resource)?;
        Some(Claim {
            incarnation: self.config.incarnation.clone(),
            epoch: Epoch(0),
            definition,
            phase: Phase::Running,
            role: Role::Started,
            granted_at: LogIndex(0),
            changed_at: LogIndex(0),
            since_ms: 0,
            after: Vec::new(),
            found_by_probe: false,
            failure: None,
        })
    }

    fn start_retirement_op(&mut self, state: &State, key: &ClaimKey, kind: ActionKind) {
        let is_busy = self.retirement.running_ops.values().any(|(other, _)| other == key) || !self.ops.is_free(key);
        if is_busy
            || self.retirement.running_ops.len() >= MAX_CONCURRENT_OPS
            || self.retirement.retry_at.contains_key(key)
        {
            return;
        }
        let claim = state.claims.get(key);
        let definition = match claim {
            Some(claim) => state.definitions.get(&claim.definition),
            None => state.current_definition(&key.instance.resource).map(|(_, definition)| definition),
        };
        let Some(definition) = definition.cloned() else { return };
        let role = claim.map_or(Role::Started, |claim| claim.role);
        let epoch = claim.map_or(Epoch(0), |claim| claim.epoch);
        let op = self.run_agent(key, Some(epoch).filter(|_| kind != ActionKind::Probe), kind, &definition, role);
        self.retirement.running_ops.insert(op, (key.clone(), kind));
    }

    /// The leader's part: condemns the boots whose disks went back in time, so that they are fenced.
    pub(super) fn condemn_commands(&self) -> Vec<Command> {
        if self.state.feature_level < SECTIONS_LEVEL || planted(Planted::OldReadingsCount) {
            return Vec::new();
        }
        let needs_condemning = |(name, (boot, _)): &(&NodeId, &(BootId, String))| {
            let node_state = self.state.nodes.get(*name);
            node_state.is_some_and(|node| node.incarnation.boot == *boot && !node.fenced_boots.contains(boot))
                && self.state.condemned.get(*name).is_none_or(|condemned| condemned.boot != *boot)
        };
        let condemn = |(name, (boot, reason)): (&NodeId, &(BootId, String))| {
            let (leader, node, boot) = (self.config.incarnation.clone(), name.clone(), boot.clone());
            Command::Condemn { leader, node, boot, reason: reason.clone() }
        };
        self.retirement.reverted_boots.iter().filter(needs_condemning).map(condemn).collect()
    }
}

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
use hafen_model::{ActionKind, BootId, Epoch, ExecStatus, InstanceId, LogIndex, NodeId, Outcome, Role};
use hafen_plan::{self as plan, StepKind};
use hafen_state::{Claim, ClaimKey, Command, Membership, Phase, SECTIONS_LEVEL, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How many operations run at a time.
const AT_ONCE: usize = 8;
/// The pause before a failed stop, or a probe that could not be run, is tried again.
const AGAIN: Duration = Duration::from_secs(2);

/// Why a node is no longer a part of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retirement {
    /// Its disk went back in time, so its state is old.
    OldDisk,
    /// The cluster continued in a newer generation. The state of this node is complete up to then.
    LeftBehind,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Retired {
    why: Option<Retirement>,
    doing: BTreeMap<OpId, (ClaimKey, ActionKind)>,
    /// Instances that a probe has seen stopped.
    stopped: BTreeSet<ClaimKey>,
    /// Instances that a probe has seen running, with or without a claim.
    found: BTreeSet<ClaimKey>,
    /// When an operation on this instance may be tried again.
    again_at: BTreeMap<ClaimKey, Duration>,
    /// Everything is stopped, and the daemon was informed.
    ended: bool,
    /// Boots of other nodes whose disks went back in time, with the reason that each node gave.
    others: BTreeMap<NodeId, (BootId, String)>,
}

impl Retired {
    pub fn begin(&mut self, why: Retirement) {
        self.why.get_or_insert(why);
    }

    /// Another node reports that its disk went back in time.
    pub fn hear(&mut self, node: NodeId, boot: BootId, why: String) {
        self.others.insert(node, (boot, why));
    }

    /// Takes the result of a stop or a probe. False if the operation belongs to another module.
    pub fn finished(&mut self, op: OpId, outcome: &Outcome, now: Duration, effects: &mut Vec<Effect>) -> bool {
        let Some((key, kind)) = self.doing.remove(&op) else { return false };
        if kind == ActionKind::Stop {
            // The result of the stop does not matter. The probe after it decides.
            if !outcome.succeeded(ActionKind::Stop) {
                let text = format!("failed to stop: {:?}; it is tried again", outcome.status);
                effects.push(Effect::Note { key: Some(key.clone()), text });
                self.again_at.insert(key.clone(), now + AGAIN);
            }
            self.found.remove(&key);
        } else if outcome.reading().proves_stopped() {
            self.stopped.insert(key);
        } else if outcome.status == ExecStatus::NotRun {
            self.again_at.insert(key, now + AGAIN);
        } else {
            self.found.insert(key);
        }
        true
    }
}

impl Node {
    /// Whether this node is no longer a part of the cluster.
    pub(super) fn is_retired(&self) -> bool {
        match self.retired.why {
            Some(Retirement::LeftBehind) => !planted(Planted::OldGenerationGoesOn),
            Some(Retirement::OldDisk) => true,
            None => false,
        }
    }

    /// Probes every resource, and stops what runs.
    pub(super) fn retire(&mut self) {
        // The log accepts no reports from this node, so drop them.
        self.ops.forget_lost(&State::default(), &self.config, &mut self.effects);
        self.retired.again_at.retain(|_, at| *at > self.now);
        let state = Arc::clone(&self.state);
        let unseen: Vec<ClaimKey> = self.to_look_at(&state).collect();
        for key in &unseen {
            self.act(&state, key, ActionKind::Probe);
        }
        let left = self.to_stop(&state);
        for key in left.iter().filter(|(_, ready)| *ready).map(|(key, _)| key) {
            self.act(&state, key, ActionKind::Stop);
        }
        let idle = self.retired.doing.is_empty() && self.ops.is_idle();
        if idle && unseen.is_empty() && left.is_empty() && !std::mem::replace(&mut self.retired.ended, true) {
            self.effects.push(Effect::Note { key: None, text: "what the cluster ran here is stopped".into() });
            // An old state does not know all resources, so something may still run.
            self.effects.push(Effect::Exit { clean: self.retired.why == Some(Retirement::LeftBehind) });
        }
    }

    /// What must still be probed: every claim of this node, and every resource without one.
    fn to_look_at<'a>(&'a self, state: &'a State) -> impl Iterator<Item = ClaimKey> + 'a {
        let me = &self.config.node;
        let spec = state.spec();
        let unclaimed =
            state.current.keys().filter(|name| !state.claims_on(me).any(|(key, _)| key.instance.resource == **name));
        let first = move |name: &hafen_model::ResourceId| {
            let number = spec.and_then(|spec| spec.clone_of(name)).map(|_| 0);
            ClaimKey { instance: InstanceId { resource: name.clone(), number }, node: me.clone() }
        };
        let keys = state.claims_on(me).map(|(key, _)| key.clone()).chain(unclaimed.map(first));
        keys.filter(|key| !self.retired.stopped.contains(key) && !self.retired.found.contains(key))
    }

    /// The instances that must be stopped, and whether each may be stopped now.
    fn to_stop(&self, state: &State) -> Vec<(ClaimKey, bool)> {
        let Some(spec) = state.spec() else { return Vec::new() };
        let me = &self.config.node;
        let mut imagined = State::clone(state);
        // Overrides and fencing attempts must not keep this node from stopping its services.
        imagined.overrides.clear();
        imagined.attempts.clear();
        imagined.condemned.clear();
        if let Some(node) = imagined.nodes.get_mut(me) {
            node.membership = Membership::Online;
            node.suspicion = None;
        }
        imagined.claims.retain(|key, _| key.node == *me && !self.retired.stopped.contains(key));
        for key in &self.retired.found {
            if let Some(claim) = self.unasked(state, key) {
                imagined.claims.entry(key.clone()).or_insert(claim);
            }
        }
        for claim in imagined.claims.values_mut() {
            claim.failure = None;
            claim.found = false;
        }
        imagined.assignment.retain(|instance, _| !imagined.claims.keys().any(|key| &key.instance == instance));
        let graph = plan::order_untold(spec, &imagined);
        let ends = |kind: &StepKind| matches!(kind, StepKind::Stop | StepKind::Demote);
        let ready: BTreeSet<&ClaimKey> =
            graph.ready(me).filter(|step| ends(&step.kind)).map(|step| &step.key).collect();
        let stops = graph.steps().filter(|step| step.key.node == *me && ends(&step.kind));
        let stops: BTreeSet<&ClaimKey> = stops.map(|step| &step.key).collect();
        stops.into_iter().map(|key| (key.clone(), ready.contains(key) && self.retired.found.contains(key))).collect()
    }

    /// An invented claim for an instance that runs without one, so that the plan stops it in order.
    fn unasked(&self, state: &State, key: &ClaimKey) -> Option<Claim> {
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
            found: false,
            failure: None,
        })
    }

    fn act(&mut self, state: &State, key: &ClaimKey, kind: ActionKind) {
        let busy = self.retired.doing.values().any(|(other, _)| other == key) || !self.ops.is_free(key);
        if busy || self.retired.doing.len() >= AT_ONCE || self.retired.again_at.contains_key(key) {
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
        let op = self.run(key, Some(epoch).filter(|_| kind != ActionKind::Probe), kind, &definition, role);
        self.retired.doing.insert(op, (key.clone(), kind));
    }

    /// The leader's part: condemns the boots whose disks went back in time, so that they are fenced.
    pub(super) fn condemnations(&self) -> Vec<Command> {
        if self.state.feature_level < SECTIONS_LEVEL || planted(Planted::OldReadingsCount) {
            return Vec::new();
        }
        let counts = |(name, (boot, _)): &(&NodeId, &(BootId, String))| {
            let known = self.state.nodes.get(*name);
            known.is_some_and(|node| node.incarnation.boot == *boot && !node.burnt.contains(boot))
                && self.state.condemned.get(*name).is_none_or(|condemned| condemned.boot != *boot)
        };
        let condemn = |(name, (boot, why)): (&NodeId, &(BootId, String))| {
            let (leader, node, boot) = (self.config.incarnation.clone(), name.clone(), boot.clone());
            Command::Condemn { leader, node, boot, why: why.clone() }
        };
        self.retired.others.iter().filter(counts).map(condemn).collect()
    }
}

//! What a node does without a quorum: it may monitor its services, restart them in place, and stop them. Nothing else.
//!
//! Nothing can be committed, so a service that is stopped here keeps its claim until the quorum is back. Then the node
//! settles these claims: it repeats the stop under a committed claim, a probe sees the service stopped, and the claim
//! is released. A new `Join` is not needed for that. It would only discard the node's probe results, and the node would
//! have to probe everything again.

use super::node::Tag;
use super::{Effect, Node};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Epoch, OnFail, OpName, QuorumLoss, Role};
use hafen_plan::{self as plan, StepKind};
use hafen_state::local::Uncommitted;
use hafen_state::{Claim, ClaimKey, Membership, NodeState, OverrideKind, Phase, SECTIONS_LEVEL, State};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct Isolation {
    /// Since when a majority of the voters is not heard, or the lease runs low. None: there is a quorum.
    pub since: Option<Duration>,
    /// Claims whose instances were stopped here without a commit.
    stopped: BTreeMap<ClaimKey, Epoch>,
    /// Stops that failed. Each is tried only once: after that, the other nodes must fence this node.
    failed: BTreeMap<ClaimKey, Epoch>,
    /// Instances that are being restarted in place.
    restarting: BTreeMap<ClaimKey, Epoch>,
    /// The operations that this node has begun alone.
    acting: BTreeMap<ClaimKey, (Epoch, Uncommitted)>,
    /// How often each instance was restarted since the quorum was lost.
    restarts: BTreeMap<ClaimKey, u32>,
    /// Whether this node knows of a maintenance, and when it learned that the last one was over.
    hands_off: bool,
    handed_back: Option<Duration>,
}

impl Isolation {
    pub fn has_stopped(&self, key: &ClaimKey) -> bool {
        self.stopped.contains_key(key)
    }

    /// Whether the instance was stopped here under the claim with this epoch.
    pub fn has_stopped_epoch(&self, key: &ClaimKey, epoch: Epoch) -> bool {
        self.stopped.get(key) == Some(&epoch)
    }

    /// Whether an instance was stopped here that still looks in the log as if it ran.
    pub fn is_settling(&self) -> bool {
        !self.stopped.is_empty()
    }

    /// Takes the result of a stop without a commit. `stopped`: a probe has seen that the instance does not run.
    pub fn stopped(&mut self, key: &ClaimKey, epoch: Epoch, stopped: bool) {
        self.acting.remove(key);
        let list = if stopped { &mut self.stopped } else { &mut self.failed };
        list.insert(key.clone(), epoch);
    }
}

impl Node {
    /// Counts the voters that are heard, and notes when the quorum is lost or back.
    pub(super) fn watch_quorum(&mut self) {
        let by_hand = self.state.overrides.values().any(|o| matches!(o.kind, OverrideKind::Maintenance));
        let hands_off = by_hand || self.state.is_maintained(&self.config.node);
        if std::mem::replace(&mut self.isolation.hands_off, hands_off) && !hands_off {
            self.isolation.handed_back = Some(self.now);
        }
        let voters = &self.leadership.voters;
        let me = &self.config.node;
        let within = self.suspect_after();
        let heard = voters.iter().filter(|voter| *voter == me || self.contacts.hears(voter, within)).count();
        let quorum = voters.is_empty() || heard > voters.len() / 2;
        // A daemon that has just started or stood still has not had time to hear the others. Neither has one whose list
        // of voters has just changed.
        let since = self.started.max(self.voters_since);
        let early = self.now < self.deaf_until.max(since + within);
        let low = self.lease_is_low();
        let count = voters.len();
        match (quorum && low.is_none(), self.isolation.since) {
            (false, None) if !early || low.is_some() => {
                self.isolation.since = Some(self.now);
                let text = match low {
                    // A low lease always counts: the leader counts this node's end from the last acknowledgement,
                    // whatever happened here.
                    Some(age) => format!("the lease runs low: nothing was acknowledged for {} ms", age.as_millis()),
                    None => format!("quorum lost: {heard} of {count} voters are heard"),
                };
                self.effects.push(Effect::Note { key: None, text });
            }
            (true, Some(_)) => {
                self.isolation.since = None;
                self.isolation.failed.clear();
                self.isolation.restarts.clear();
                // An instance whose restart is at its stop is settled like any other stopped one. With a quorum, the
                // log says what starts.
                self.isolation.restarting.clear();
                self.isolation.acting.retain(|key, _| !self.ops.is_free(key));
                self.effects.push(Effect::Note { key: None, text: "quorum is back".into() });
            }
            (false, _) | (true, None) => {}
        }
        if self.isolation.since.is_none() && !self.isolation.stopped.is_empty() {
            self.settle_stopped();
        }
    }

    /// Stops again, under a committed phase, what was stopped without a commit. Only then can the claim be released.
    fn settle_stopped(&mut self) {
        let stopped = self.isolation.stopped.clone();
        for (key, epoch) in stopped {
            match self.own_claim(&key).filter(|claim| claim.epoch == epoch) {
                Some(claim) if claim.phase != Phase::Stopping => {
                    let command = self.advance(key.clone(), epoch, Phase::Stopping);
                    self.propose_once(Tag::Op(key), command);
                }
                Some(_) | None => {
                    self.isolation.stopped.remove(&key);
                }
            }
        }
    }

    /// Restarts instances that have died, if they may run without a quorum. Each keeps its claim, and the log needs no
    /// change: it says that the instance runs, which is true again afterwards.
    pub(super) fn restart_in_isolation(&mut self) {
        if self.isolation.since.is_none() || self.is_leaving() {
            return;
        }
        let claims = self.state.claims_on(&self.config.node).map(|(key, claim)| (key.clone(), claim.clone()));
        for (key, claim) in claims.collect::<Vec<_>>() {
            if self.own_claim(&key).is_none() || !self.ops.has_died(&key) || !self.restarts_alone(&key, &claim) {
                continue;
            }
            *self.isolation.restarts.entry(key.clone()).or_default() += 1;
            self.isolation.restarting.insert(key.clone(), claim.epoch);
            let text = "is restarted in place, without a quorum".to_owned();
            self.effects.push(Effect::Note { key: Some(key.clone()), text });
            self.stop_unasked(key, &claim);
        }
    }

    fn stop_unasked(&mut self, key: ClaimKey, claim: &Claim) {
        self.isolation.acting.insert(key.clone(), (claim.epoch, Uncommitted::Stopping));
        self.stop_alone(key, claim);
    }

    /// What this node knows of its own instances while the log does not.
    pub fn uncommitted(&self) -> BTreeMap<ClaimKey, Uncommitted> {
        let (isolation, alone) = (&self.isolation, self.isolation.since.is_some());
        if !alone && isolation.stopped.is_empty() && isolation.acting.is_empty() {
            return BTreeMap::new();
        }
        let known = |key: &ClaimKey| {
            let epoch = self.own_claim(key)?.epoch;
            if let Some((_, what)) = isolation.acting.get(key).filter(|(of, _)| *of == epoch) {
                return Some(*what);
            }
            if isolation.has_stopped_epoch(key, epoch) || alone && self.ops.is_releasing(key) {
                return Some(Uncommitted::Stopped);
            }
            if isolation.failed.get(key) == Some(&epoch) {
                return Some(Uncommitted::StopFailed);
            }
            (alone && self.ops.has_died(key)).then_some(Uncommitted::Failed)
        };
        let keys = self.state.claims_on(&self.config.node).map(|(key, _)| key);
        keys.filter_map(|key| Some((key.clone(), known(key)?))).collect()
    }

    fn restarts_alone(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let Some(definition) = self.state.definitions.get(&claim.definition) else { return false };
        let resource = &definition.resource;
        let monitor = resource.operations.get(&OpName::Monitor);
        let most = resource.failure.threshold;
        let tried = self.isolation.restarts.get(key).copied().unwrap_or(0);
        // An instance that needs this one would have to be stopped first.
        let needed = self.state.claims_on(&key.node).any(|(_, claim)| claim.after.contains(&key.instance));
        // During any maintenance, an operator may be working on this service, and this node cannot find out.
        let by_hand = self.state.overrides.values().any(|o| matches!(o.kind, OverrideKind::Maintenance));
        // If the service may have been moved by hand, all nodes must look for it first.
        let elsewhere = self.state.feature_level >= SECTIONS_LEVEL && self.state.may_be_elsewhere(claim);
        let kept = !elsewhere && resource.managed && !resource.maintenance && !by_hand;
        claim.phase == Phase::Running
            && claim.role == Role::Started
            && claim.failure.is_none()
            && monitor.is_none_or(|monitor| monitor.on_fail == OnFail::Restart)
            && (most == 0 || tried < most)
            && kept
            && !needed
            && !self.must_stop(claim)
    }

    /// Whether an instance that was just stopped must be started again at once: its restart began since the quorum was
    /// lost, and it may still run without a quorum. Call this once for each stop, because it deletes the mark of the
    /// restart.
    pub(super) fn goes_on_alone(&mut self, key: &ClaimKey, claim: &Claim) -> bool {
        let begun = self.isolation.restarting.remove(key) == Some(claim.epoch);
        let goes_on = begun && self.isolation.since.is_some() && !self.is_leaving() && !self.must_stop(claim);
        if goes_on {
            self.isolation.acting.insert(key.clone(), (claim.epoch, Uncommitted::Starting));
        }
        goes_on
    }

    /// Takes the result of a start without a commit. If the start failed, the instance is stopped, and stays stopped
    /// until the quorum is back.
    pub(super) fn restarted_alone(&mut self, key: ClaimKey, claim: &Claim, started: bool) {
        self.isolation.acting.remove(&key);
        match started || self.isolation.since.is_none() {
            // With a quorum, a monitor looks at the instance, and the log decides.
            true => self.ops.look_at(&key.instance, self.now),
            false => self.stop_unasked(key, claim),
        }
    }

    /// Stops, in order, everything that may not run without a quorum.
    pub(super) fn stop_in_isolation(&mut self) {
        if self.isolation.since.is_none() || !self.has_joined() || self.is_just_handed_back() {
            return;
        }
        let Some(spec) = self.state.spec().cloned() else { return };
        let me = self.config.node.clone();
        let runs = |key: &ClaimKey, claim: &Claim| {
            let stopped = self.isolation.has_stopped_epoch(key, claim.epoch) || self.ops.is_releasing(key);
            !stopped && !self.has_never_begun(key, claim)
        };
        let claims = self.state.claims_on(&me).filter(|(key, claim)| runs(key, claim));
        let doomed = claims.filter(|(_, claim)| self.is_leaving() || self.must_stop(claim));
        let doomed: Vec<ClaimKey> = doomed.map(|(key, _)| key.clone()).collect();
        if !doomed.iter().any(|key| self.may_stop_now(key)) {
            return;
        }
        let mut imagined = State::clone(&self.state);
        // This node cannot wait for other nodes, so only the order among its own instances counts.
        imagined.claims.retain(|key, claim| key.node == me && runs(key, claim));
        // In the last state that this node has, it may be suspect, or joining while an attempt to fence it is open. The
        // plan stops nothing on such a node.
        let waits = |own: &&mut NodeState| matches!(own.membership, Membership::Suspect | Membership::Joining);
        if let Some(own) = imagined.nodes.get_mut(&me).filter(waits) {
            own.membership = Membership::Online;
        }
        imagined.forget_asked_fence(&me);
        for key in &doomed {
            imagined.assignment.remove(&key.instance);
            // The plan does not stop two kinds of instances before the log says more: one that was found running, and
            // one whose migration is not over. Without a quorum the log will say nothing more.
            if let Some(claim) = imagined.claims.get_mut(key) {
                claim.found = false;
                if claim.phase == Phase::MigratingTo {
                    claim.phase = Phase::Running;
                }
            }
        }
        let graph = plan::order_untold(&spec, &imagined);
        let ready: Vec<_> = graph.ready(&me).map(|step| (step.kind.clone(), step.key.clone())).collect();
        for (kind, key) in ready {
            let wanted = matches!(kind, StepKind::Stop | StepKind::Demote) && doomed.contains(&key);
            if wanted && self.may_stop_now(&key) {
                let Some(claim) = self.own_claim(&key).cloned() else { continue };
                // Agents can stop promoted instances too. A demotion could not be committed, so it would be wanted
                // forever.
                self.stop_unasked(key, &claim);
            }
        }
    }

    /// Whether the stop of an instance may begin now, without a commit.
    fn may_stop_now(&self, key: &ClaimKey) -> bool {
        let free = self.ops.may_stop_alone(key) && !self.unrun.is_waiting(key);
        free && !self.isolation.failed.contains_key(key)
    }

    /// Whether this node has just learned that maintenance is over. Only a leader with a quorum can have told it, so
    /// the other nodes will be heard in a moment. Services that ran during the maintenance must not be stopped in
    /// between.
    fn is_just_handed_back(&self) -> bool {
        let since = self.isolation.handed_back.map(|at| self.now.saturating_sub(at));
        !self.is_leased() && since.is_some_and(|since| since <= self.suspect_after())
    }

    fn must_stop(&self, claim: &Claim) -> bool {
        // When the lease of this node is over, other nodes may run all its services.
        if self.is_leased() {
            return true;
        }
        let Some(definition) = self.state.definitions.get(&claim.definition) else { return false };
        if planted(Planted::KeepsWithoutQuorum) {
            return false;
        }
        match definition.resource.quorum_loss {
            // For `Fence`, a node with a watchdog also resets itself (`lease`). Without a watchdog it can only stop the
            // service.
            QuorumLoss::Stop | QuorumLoss::Fence => true,
            QuorumLoss::Demote => claim.role == Role::Promoted,
            QuorumLoss::Freeze => false,
        }
    }
}

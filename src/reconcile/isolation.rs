//! What a node does without a quorum: it may monitor its services, restart them in place, and stop them. Nothing else.
//!
//! Nothing can be committed, so a service that is stopped here keeps its claim until the quorum is back. Then the node
//! settles these claims: it repeats the stop under a committed claim, a probe sees the service stopped, and the claim
//! is released. A new `Join` is not needed for that. It would only discard the node's probe results, and the node would
//! have to probe everything again.

use super::node::ProposalTag;
use super::{Effect, Node};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Epoch, OnFail, OpName, QuorumLoss, Role};
use hafen_plan::{self as plan, StepKind};
use hafen_state::node_local::UncommittedPhase;
use hafen_state::{Claim, ClaimKey, Membership, NodeState, OverrideKind, Phase, SECTIONS_LEVEL, State};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct Isolation {
    /// Since when a majority of the voters is not heard, or the lease runs low. None: there is a quorum.
    pub isolated_since: Option<Duration>,
    /// Claims whose instances were stopped here without a commit.
    stopped_claims: BTreeMap<ClaimKey, Epoch>,
    /// Stops that failed. Each is tried only once: after that, the other nodes must fence this node.
    failed_stops: BTreeMap<ClaimKey, Epoch>,
    /// Instances that are being restarted in place.
    restarting: BTreeMap<ClaimKey, Epoch>,
    /// The operations that this node has begun alone.
    uncommitted_ops: BTreeMap<ClaimKey, (Epoch, UncommittedPhase)>,
    /// How often each instance was restarted since the quorum was lost.
    restart_counts: BTreeMap<ClaimKey, u32>,
    /// Whether this node knows of a maintenance, and when it learned that the last one was over.
    in_maintenance: bool,
    maintenance_ended_at: Option<Duration>,
}

impl Isolation {
    pub fn has_stopped(&self, key: &ClaimKey) -> bool {
        self.stopped_claims.contains_key(key)
    }

    /// Whether the instance was stopped here under the claim with this epoch.
    pub fn has_stopped_epoch(&self, key: &ClaimKey, epoch: Epoch) -> bool {
        self.stopped_claims.get(key) == Some(&epoch)
    }

    /// Whether an instance was stopped here that still looks in the log as if it ran.
    pub fn has_uncommitted_stops(&self) -> bool {
        !self.stopped_claims.is_empty()
    }

    /// Takes the result of a stop without a commit. `stopped`: a probe has seen that the instance does not run.
    pub fn stopped(&mut self, key: &ClaimKey, epoch: Epoch, stopped: bool) {
        self.uncommitted_ops.remove(key);
        let claims = if stopped { &mut self.stopped_claims } else { &mut self.failed_stops };
        claims.insert(key.clone(), epoch);
    }
}

impl Node {
    /// Counts the voters that are heard, and notes when the quorum is lost or back.
    pub(super) fn update_quorum(&mut self) {
        let has_maintenance_override =
            self.state.overrides.values().any(|entry| matches!(entry.kind, OverrideKind::Maintenance));
        let in_maintenance = has_maintenance_override || self.state.is_node_in_maintenance(&self.config.node);
        if std::mem::replace(&mut self.isolation.in_maintenance, in_maintenance) && !in_maintenance {
            self.isolation.maintenance_ended_at = Some(self.now);
        }
        let voters = &self.leadership.voters;
        let me = &self.config.node;
        let within = self.suspect_after();
        let heard_voters = voters.iter().filter(|voter| *voter == me || self.contacts.hears(voter, within)).count();
        let has_quorum = voters.is_empty() || heard_voters > voters.len() / 2;
        // A daemon that has just started or stood still has not had time to hear the others. Neither has one whose list
        // of voters has just changed.
        let listening_since = self.started_at.max(self.voters_since);
        let is_too_early = self.now < self.stall_grace_until.max(listening_since + within);
        let low_lease_age = self.low_lease_age();
        let voter_count = voters.len();
        match (has_quorum && low_lease_age.is_none(), self.isolation.isolated_since) {
            (false, None) if !is_too_early || low_lease_age.is_some() => {
                self.isolation.isolated_since = Some(self.now);
                let text = match low_lease_age {
                    // A low lease always counts: the leader counts this node's end from the last acknowledgement,
                    // whatever happened here.
                    Some(age) => format!("the lease runs low: nothing was acknowledged for {} ms", age.as_millis()),
                    None => format!("quorum lost: {heard_voters} of {voter_count} voters are heard"),
                };
                self.effects.push(Effect::Log { key: None, text });
            }
            (true, Some(_)) => {
                self.isolation.isolated_since = None;
                self.isolation.failed_stops.clear();
                self.isolation.restart_counts.clear();
                // An instance whose restart is at its stop is settled like any other stopped one. With a quorum, the
                // log says what starts.
                self.isolation.restarting.clear();
                self.isolation.uncommitted_ops.retain(|key, _| !self.ops.is_free(key));
                self.effects.push(Effect::Log { key: None, text: "quorum is back".into() });
            }
            (false, _) | (true, None) => {}
        }
        if self.isolation.isolated_since.is_none() && !self.isolation.stopped_claims.is_empty() {
            self.commit_isolated_stops();
        }
    }

    /// Stops again, under a committed phase, what was stopped without a commit. Only then can the claim be released.
    fn commit_isolated_stops(&mut self) {
        let stopped = self.isolation.stopped_claims.clone();
        for (key, epoch) in stopped {
            match self.own_claim(&key).filter(|claim| claim.epoch == epoch) {
                Some(claim) if claim.phase != Phase::Stopping => {
                    let command = self.advance_command(key.clone(), epoch, Phase::Stopping);
                    self.propose_once(ProposalTag::Op(key), command);
                }
                Some(_) | None => {
                    self.isolation.stopped_claims.remove(&key);
                }
            }
        }
    }

    /// Restarts instances that have died, if they may run without a quorum. Each keeps its claim, and the log needs no
    /// change: it says that the instance runs, which is true again afterwards.
    pub(super) fn restart_in_isolation(&mut self) {
        if self.isolation.isolated_since.is_none() || self.is_leaving() {
            return;
        }
        let claims = self.state.claims_on(&self.config.node).map(|(key, claim)| (key.clone(), claim.clone()));
        for (key, claim) in claims.collect::<Vec<_>>() {
            if self.own_claim(&key).is_none()
                || !self.ops.has_unreported_failure(&key)
                || !self.may_restart_in_isolation(&key, &claim)
            {
                continue;
            }
            *self.isolation.restart_counts.entry(key.clone()).or_default() += 1;
            self.isolation.restarting.insert(key.clone(), claim.epoch);
            let text = "is restarted in place, without a quorum".to_owned();
            self.effects.push(Effect::Log { key: Some(key.clone()), text });
            self.begin_isolated_stop(key, &claim);
        }
    }

    fn begin_isolated_stop(&mut self, key: ClaimKey, claim: &Claim) {
        self.isolation.uncommitted_ops.insert(key.clone(), (claim.epoch, UncommittedPhase::Stopping));
        self.stop_without_commit(key, claim);
    }

    /// What this node knows of its own instances while the log does not.
    pub fn uncommitted(&self) -> BTreeMap<ClaimKey, UncommittedPhase> {
        let (isolation, is_isolated) = (&self.isolation, self.isolation.isolated_since.is_some());
        if !is_isolated && isolation.stopped_claims.is_empty() && isolation.uncommitted_ops.is_empty() {
            return BTreeMap::new();
        }
        let uncommitted_status = |key: &ClaimKey| {
            let epoch = self.own_claim(key)?.epoch;
            if let Some((_, status)) = isolation.uncommitted_ops.get(key).filter(|(op_epoch, _)| *op_epoch == epoch) {
                return Some(*status);
            }
            if isolation.has_stopped_epoch(key, epoch) || is_isolated && self.ops.is_releasing(key) {
                return Some(UncommittedPhase::Stopped);
            }
            if isolation.failed_stops.get(key) == Some(&epoch) {
                return Some(UncommittedPhase::StopFailed);
            }
            (is_isolated && self.ops.has_unreported_failure(key)).then_some(UncommittedPhase::Failed)
        };
        let keys = self.state.claims_on(&self.config.node).map(|(key, _)| key);
        keys.filter_map(|key| Some((key.clone(), uncommitted_status(key)?))).collect()
    }

    fn may_restart_in_isolation(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let Some(definition) = self.state.definitions.get(&claim.definition) else { return false };
        let resource = &definition.resource;
        let monitor = resource.operations.get(&OpName::Monitor);
        let max_restarts = resource.failure.threshold;
        let restart_count = self.isolation.restart_counts.get(key).copied().unwrap_or(0);
        // An instance that needs this one would have to be stopped first.
        let has_dependents = self.state.claims_on(&key.node).any(|(_, claim)| claim.after.contains(&key.instance));
        // During any maintenance, an operator may be working on this service, and this node cannot find out.
        let has_maintenance_override =
            self.state.overrides.values().any(|entry| matches!(entry.kind, OverrideKind::Maintenance));
        // If the service may have been moved by hand, all nodes must look for it first.
        let may_run_elsewhere = self.state.feature_level >= SECTIONS_LEVEL && self.state.may_be_elsewhere(claim);
        let is_managed_here =
            !may_run_elsewhere && resource.managed && !resource.maintenance && !has_maintenance_override;
        claim.phase == Phase::Running
            && claim.role == Role::Started
            && claim.failure.is_none()
            && monitor.is_none_or(|monitor| monitor.on_fail == OnFail::Restart)
            && (max_restarts == 0 || restart_count < max_restarts)
            && is_managed_here
            && !has_dependents
            && !self.must_stop(claim)
    }

    /// Whether an instance that was just stopped must be started again at once: its restart began since the quorum was
    /// lost, and it may still run without a quorum. Call this once for each stop, because it deletes the mark of the
    /// restart.
    pub(super) fn continue_isolated_restart(&mut self, key: &ClaimKey, claim: &Claim) -> bool {
        let restart_began = self.isolation.restarting.remove(key) == Some(claim.epoch);
        let should_start =
            restart_began && self.isolation.isolated_since.is_some() && !self.is_leaving() && !self.must_stop(claim);
        if should_start {
            self.isolation.uncommitted_ops.insert(key.clone(), (claim.epoch, UncommittedPhase::Starting));
        }
        should_start
    }

    /// Takes the result of a start without a commit. If the start failed, the instance is stopped, and stays stopped
    /// until the quorum is back.
    pub(super) fn on_isolated_start_finished(&mut self, key: ClaimKey, claim: &Claim, started: bool) {
        self.isolation.uncommitted_ops.remove(&key);
        match started || self.isolation.isolated_since.is_none() {
            // With a quorum, a monitor looks at the instance, and the log decides.
            true => self.ops.monitor_now(&key.instance, self.now),
            false => self.begin_isolated_stop(key, claim),
        }
    }

    /// Stops, in order, everything that may not run without a quorum.
    pub(super) fn stop_in_isolation(&mut self) {
        if self.isolation.isolated_since.is_none() || !self.has_joined() || self.has_maintenance_just_ended() {
            return;
        }
        let Some(spec) = self.state.spec().cloned() else { return };
        let me = self.config.node.clone();
        let is_running = |key: &ClaimKey, claim: &Claim| {
            let is_stopped = self.isolation.has_stopped_epoch(key, claim.epoch) || self.ops.is_releasing(key);
            !is_stopped && !self.was_never_started(key, claim)
        };
        let claims = self.state.claims_on(&me).filter(|(key, claim)| is_running(key, claim));
        let to_stop = claims.filter(|(_, claim)| self.is_leaving() || self.must_stop(claim));
        let to_stop: Vec<ClaimKey> = to_stop.map(|(key, _)| key.clone()).collect();
        if !to_stop.iter().any(|key| self.may_stop_now(key)) {
            return;
        }
        let mut local_view = State::clone(&self.state);
        // This node cannot wait for other nodes, so only the order among its own instances counts.
        local_view.claims.retain(|key, claim| key.node == me && is_running(key, claim));
        // In the last state that this node has, it may be suspect, or joining while an attempt to fence it is open. The
        // plan stops nothing on such a node.
        let is_suspect_or_joining =
            |own_node: &&mut NodeState| matches!(own_node.membership, Membership::Suspect | Membership::Joining);
        if let Some(own_node) = local_view.nodes.get_mut(&me).filter(is_suspect_or_joining) {
            own_node.membership = Membership::Online;
        }
        local_view.clear_fence_requests(&me);
        for key in &to_stop {
            local_view.assignment.remove(&key.instance);
            // The plan does not stop two kinds of instances before the log says more: one that was found running, and
            // one whose migration is not over. Without a quorum the log will say nothing more.
            if let Some(claim) = local_view.claims.get_mut(key) {
                claim.found_by_probe = false;
                if claim.phase == Phase::MigratingTo {
                    claim.phase = Phase::Running;
                }
            }
        }
        let graph = plan::order_without_notices(&spec, &local_view);
        let ready: Vec<_> = graph.ready(&me).map(|step| (step.kind.clone(), step.key.clone())).collect();
        for (kind, key) in ready {
            let is_wanted_stop = matches!(kind, StepKind::Stop | StepKind::Demote) && to_stop.contains(&key);
            if is_wanted_stop && self.may_stop_now(&key) {
                let Some(claim) = self.own_claim(&key).cloned() else { continue };
                // Agents can stop promoted instances too. A demotion could not be committed, so it would be wanted
                // forever.
                self.begin_isolated_stop(key, &claim);
            }
        }
    }

    /// Whether the stop of an instance may begin now, without a commit.
    fn may_stop_now(&self, key: &ClaimKey) -> bool {
        let is_free = self.ops.may_stop_in_isolation(key) && !self.exec_retries.is_waiting(key);
        is_free && !self.isolation.failed_stops.contains_key(key)
    }

    /// Whether this node has just learned that maintenance is over. Only a leader with a quorum can have told it, so
    /// the other nodes will be heard in a moment. Services that ran during the maintenance must not be stopped in
    /// between.
    fn has_maintenance_just_ended(&self) -> bool {
        let elapsed = self.isolation.maintenance_ended_at.map(|at| self.now.saturating_sub(at));
        !self.is_leased() && elapsed.is_some_and(|elapsed| elapsed <= self.suspect_after())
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

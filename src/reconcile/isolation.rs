//! What a node does without a quorum: it may monitor its services, restart them in place, and stop them. Nothing else.
//!
//! Nothing can be committed, so a service that is stopped here keeps its claim until the quorum is back. Then the node
//! settles these claims: it repeats the stop under a committed claim, a probe sees the service stopped, and the claim
//! is released. A new `Join` is not needed for that. It would only discard the node's probe results, and the node would
//! have to probe everything again.

use crate::context::Context;
use crate::fencing::lease::Lease;
use crate::local_stops::leads_to_stop;
use crate::ops::{ClaimOps, UncommittedOp};
use crate::output::Output;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, Epoch, OnFail, OpName, QuorumLoss, Role};
use hafen_plan as plan;
use hafen_state::node_local::UncommittedPhase;
use hafen_state::{Claim, ClaimKey, Membership, OverrideKind, Phase, SECTIONS_LEVEL, State};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// What this node has done to its services without a commit.
#[derive(Debug, Clone, Default)]
pub(crate) struct Isolation {
    /// Claims whose instances were stopped here without a commit.
    stopped_claims: BTreeMap<ClaimKey, Epoch>,
    /// Stops that failed. Each is tried only once: after that, the other nodes must fence this node.
    failed_stops: BTreeMap<ClaimKey, Epoch>,
    /// Instances that are being restarted in place.
    restarting: BTreeMap<ClaimKey, Epoch>,
    /// The operations that this node has begun without a commit.
    uncommitted_ops: BTreeMap<ClaimKey, (Epoch, UncommittedPhase)>,
    /// How often each instance was restarted since the quorum was lost.
    restart_counts: BTreeMap<ClaimKey, u32>,
    /// Whether this node knows of a maintenance.
    in_maintenance: bool,
    /// When this node learned that the last maintenance was over.
    maintenance_ended_at: Option<Duration>,
}

/// Why this node begins or ends to act without a quorum.
#[derive(Debug, Clone, Copy)]
pub(crate) enum QuorumChange {
    Lost {
        heard_voters: usize,
        voter_count: usize,
    },
    /// No heartbeat was acknowledged for this long.
    LeaseLow {
        age: Duration,
    },
    Regained,
}

impl fmt::Display for QuorumChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { heard_voters, voter_count } => {
                write!(f, "quorum lost: {heard_voters} of {voter_count} voters are heard")
            }
            Self::LeaseLow { age } => {
                write!(f, "the lease runs low: nothing was acknowledged for {} ms", age.as_millis())
            }
            Self::Regained => f.write_str("quorum is back"),
        }
    }
}

/// Whether the quorum was lost or regained since the last step.
pub(crate) fn detect_quorum_change(cx: &Context, lease: &Lease) -> Option<QuorumChange> {
    let heard_voters = cx.heard_voter_count();
    let voter_count = cx.leadership.voters.len();
    let hears_majority = voter_count == 0 || cx.is_majority(heard_voters);
    let low_lease_age = lease.age_if_low(cx);
    if cx.is_isolated() {
        if hears_majority && low_lease_age.is_none() {
            return Some(QuorumChange::Regained);
        }
        return None;
    }
    // A low lease counts at once, because the leader counts from its last acknowledgement, whatever happened here.
    if let Some(age) = low_lease_age {
        return Some(QuorumChange::LeaseLow { age });
    }
    // A daemon that has just started or stalled has not had time to hear the others. Neither has one whose list of
    // voters has just changed.
    let listening_since = cx.started_at.max(cx.voters_since);
    if hears_majority || cx.is_in_stall_grace() || cx.now < listening_since + cx.suspect_after() {
        return None;
    }
    Some(QuorumChange::Lost { heard_voters, voter_count })
}

impl Isolation {
    /// Whether the instance was stopped here without a commit.
    pub fn has_stopped(&self, key: &ClaimKey) -> bool {
        self.stopped_claims.contains_key(key)
    }

    /// Whether the instance under this claim is stopped, although the log does not know that yet.
    pub fn is_stopped_locally(&self, key: &ClaimKey, claim: &Claim, ops: &ClaimOps) -> bool {
        self.stopped_claims.get(key) == Some(&claim.epoch) || ops.is_releasing(key)
    }

    /// Whether an instance was stopped here that still looks in the log as if it ran.
    pub fn has_uncommitted_stops(&self) -> bool {
        !self.stopped_claims.is_empty()
    }

    /// What this node knows of its own instances while the log does not.
    pub fn uncommitted_phases(&self, cx: &Context, ops: &ClaimOps) -> BTreeMap<ClaimKey, UncommittedPhase> {
        let mut phases = BTreeMap::new();
        if !cx.is_isolated() && self.stopped_claims.is_empty() && self.uncommitted_ops.is_empty() {
            return phases;
        }
        for (key, _) in cx.local_claims() {
            if let Some(phase) = self.uncommitted_phase(cx, key, ops) {
                phases.insert(key.clone(), phase);
            }
        }
        phases
    }

    fn uncommitted_phase(&self, cx: &Context, key: &ClaimKey, ops: &ClaimOps) -> Option<UncommittedPhase> {
        let epoch = cx.own_claim(key)?.epoch;
        if let Some((op_epoch, phase)) = self.uncommitted_ops.get(key)
            && *op_epoch == epoch
        {
            Some(*phase)
        } else if self.stopped_claims.get(key) == Some(&epoch) || (cx.is_isolated() && ops.is_releasing(key)) {
            Some(UncommittedPhase::Stopped)
        } else if self.failed_stops.get(key) == Some(&epoch) {
            Some(UncommittedPhase::StopFailed)
        } else if cx.is_isolated() && ops.has_unreported_failure(key) {
            Some(UncommittedPhase::Failed)
        } else {
            None
        }
    }

    /// Records when a maintenance ends.
    pub fn track_maintenance(&mut self, cx: &Context) {
        let in_maintenance = has_maintenance_override(&cx.state) || cx.state.is_node_in_maintenance(cx.node());
        if self.in_maintenance && !in_maintenance {
            self.maintenance_ended_at = Some(cx.now);
        }
        self.in_maintenance = in_maintenance;
    }

    pub fn on_quorum_regained(&mut self, ops: &ClaimOps) {
        self.failed_stops.clear();
        self.restart_counts.clear();
        // With a quorum, the log says what starts. So a restart that is still stopping ends like any other stop.
        self.restarting.clear();
        self.uncommitted_ops.retain(|key, _| !ops.is_free(key));
    }

    /// With a quorum, proposes the phase `Stopping` for what was stopped without a commit. The stop is then repeated,
    /// and only after that can the claim be released.
    pub fn commit_stops(&mut self, cx: &Context, out: &mut Output) {
        if cx.is_isolated() {
            return;
        }
        self.stopped_claims.retain(|key, epoch| {
            cx.own_claim_with_epoch(key, *epoch).is_some_and(|claim| claim.phase != Phase::Stopping)
        });
        for (key, epoch) in &self.stopped_claims {
            out.propose_for_claim(key, cx.advance_command(key, *epoch, Phase::Stopping));
        }
    }

    /// Restarts instances that have died, if they may run without a quorum. Each keeps its claim, and the log needs no
    /// change: it says that the instance runs, which is true again afterwards.
    pub fn restart_failed_services(&mut self, cx: &Context, lease: &Lease, ops: &mut ClaimOps, out: &mut Output) {
        if !cx.is_isolated() || cx.is_leaving() {
            return;
        }
        for (key, claim) in cx.local_claims() {
            if cx.own_claim(key).is_none()
                || !ops.has_unreported_failure(key)
                || !self.may_restart(cx, key, claim)
                || must_stop(cx, lease, claim)
            {
                continue;
            }
            *self.restart_counts.entry(key.clone()).or_default() += 1;
            self.restarting.insert(key.clone(), claim.epoch);
            out.log_instance(key, "is restarted in place, without a quorum");
            self.begin_stop(cx, key, claim, ops, out);
        }
    }

    fn may_restart(&self, cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
        if claim.phase != Phase::Running || claim.role != Role::Started || claim.failure.is_some() {
            return false;
        }
        let Some(definition) = cx.state.definitions.get(&claim.definition) else { return false };
        let resource = &definition.resource;
        if resource.operations.get(&OpName::Monitor).is_some_and(|monitor| monitor.on_fail != OnFail::Restart) {
            return false;
        }
        let restart_count = self.restart_counts.get(key).copied().unwrap_or(0);
        if resource.failure.threshold != 0 && restart_count >= resource.failure.threshold {
            return false;
        }
        // During any maintenance, an operator may be working on this service, and this node cannot find out.
        if !resource.managed || resource.maintenance || has_maintenance_override(&cx.state) {
            return false;
        }
        // If the service may have been moved by hand, all nodes must probe it first.
        if cx.state.feature_level >= SECTIONS_LEVEL && cx.state.may_be_elsewhere(claim) {
            return false;
        }
        // An instance that needs this one would have to be stopped first.
        !cx.local_claims().any(|(_, other)| other.after.contains(&key.instance))
    }

    /// Stops, in order, everything that may not run without a quorum.
    pub fn stop_services(&mut self, cx: &Context, lease: &Lease, ops: &mut ClaimOps, out: &mut Output) {
        if !cx.is_isolated() || !cx.has_joined() || self.has_maintenance_just_ended(cx, lease) {
            return;
        }
        let Some(spec) = cx.state.spec() else { return };
        let mut to_stop = Vec::new();
        for (key, claim) in cx.local_claims() {
            if self.may_be_running(key, claim, ops) && (cx.is_leaving() || must_stop(cx, lease, claim)) {
                to_stop.push(key);
            }
        }
        if !to_stop.iter().any(|key| self.may_stop_now(key, ops)) {
            return;
        }
        let graph = plan::order_without_notices(spec, &self.view_for_stopping(cx, &to_stop, ops));
        for step in graph.ready(cx.node()) {
            if leads_to_stop(&step.kind)
                && to_stop.contains(&&step.key)
                && self.may_stop_now(&step.key, ops)
                && let Some(claim) = cx.own_claim(&step.key)
            {
                self.begin_stop(cx, &step.key, claim, ops, out);
            }
        }
    }

    /// A private copy of the state, changed so that the plan stops these instances.
    fn view_for_stopping(&self, cx: &Context, to_stop: &[&ClaimKey], ops: &ClaimOps) -> State {
        let mut view = State::clone(&cx.state);
        // This node cannot wait for other nodes, so only the order among its own instances counts.
        view.claims.retain(|key, claim| key.node == *cx.node() && self.may_be_running(key, claim, ops));
        // In the last state that this node has, it may be suspect, or joining while an attempt to fence it is open. The
        // plan stops nothing on such a node.
        if let Some(node) = view.nodes.get_mut(cx.node())
            && matches!(node.membership, Membership::Suspect | Membership::Joining)
        {
            node.membership = Membership::Online;
        }
        view.clear_fence_requests(cx.node());
        for &key in to_stop {
            view.assignment.remove(&key.instance);
            // The plan does not stop two kinds of instances before the log says more: one that was found running, and
            // one whose migration is not over. Without a quorum the log will say nothing more.
            if let Some(claim) = view.claims.get_mut(key) {
                claim.found_by_probe = false;
                if claim.phase == Phase::MigratingTo {
                    claim.phase = Phase::Running;
                }
            }
        }
        view
    }

    /// Handles the end of a stop without a commit. If the stop was the first half of a restart, and the instance may
    /// still run without a quorum, it is started again.
    pub fn on_stop_finished(
        &mut self,
        cx: &Context,
        lease: &Lease,
        stop: &UncommittedOp,
        ops: &mut ClaimOps,
        out: &mut Output,
    ) {
        let UncommittedOp { key, claim, succeeded } = stop;
        let was_restarting = self.restarting.remove(key) == Some(claim.epoch);
        let may_run = cx.is_isolated()
            && !cx.is_leaving()
            && !must_stop(cx, lease, claim)
            && cx.state.definitions.contains_key(&claim.definition);
        if *succeeded && was_restarting && may_run {
            self.uncommitted_ops.insert(key.clone(), (claim.epoch, UncommittedPhase::Starting));
            ops.start_without_commit(cx, key, claim, ActionKind::Start, out);
            return;
        }
        self.uncommitted_ops.remove(key);
        if *succeeded {
            self.stopped_claims.insert(key.clone(), claim.epoch);
        } else {
            self.failed_stops.insert(key.clone(), claim.epoch);
        }
    }

    /// Handles the end of a start without a commit. If the start failed, the instance is stopped, and stays stopped
    /// until the quorum is back.
    pub fn on_start_finished(&mut self, cx: &Context, start: &UncommittedOp, ops: &mut ClaimOps, out: &mut Output) {
        self.uncommitted_ops.remove(&start.key);
        if !start.succeeded && cx.is_isolated() {
            self.begin_stop(cx, &start.key, &start.claim, ops, out);
        } else {
            // If the start failed and the quorum is back, the monitor reports that, and the log decides.
            ops.monitor_now(&start.key.instance, cx.now);
        }
    }

    fn begin_stop(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim, ops: &mut ClaimOps, out: &mut Output) {
        self.uncommitted_ops.insert(key.clone(), (claim.epoch, UncommittedPhase::Stopping));
        ops.start_without_commit(cx, key, claim, ActionKind::Stop, out);
    }

    fn may_be_running(&self, key: &ClaimKey, claim: &Claim, ops: &ClaimOps) -> bool {
        !self.is_stopped_locally(key, claim, ops) && !ops.was_never_started(key, claim)
    }

    /// Whether the stop of an instance may begin now, without a commit.
    fn may_stop_now(&self, key: &ClaimKey, ops: &ClaimOps) -> bool {
        ops.may_stop_in_isolation(key) && !self.failed_stops.contains_key(key)
    }

    /// Whether this node has just learned that a maintenance is over. That news can only come from a leader with a
    /// quorum, so the other nodes will be heard in a moment. Services that ran during the maintenance must not be
    /// stopped in between.
    fn has_maintenance_just_ended(&self, cx: &Context, lease: &Lease) -> bool {
        !lease.is_armed() && self.maintenance_ended_at.is_some_and(|at| cx.elapsed(at) <= cx.suspect_after())
    }
}

fn has_maintenance_override(state: &State) -> bool {
    state.overrides.values().any(|entry| matches!(entry.kind, OverrideKind::Maintenance))
}

/// Whether an instance may not run without a quorum.
fn must_stop(cx: &Context, lease: &Lease, claim: &Claim) -> bool {
    // When the lease of this node is over, other nodes may run all its services.
    if lease.is_armed() {
        return true;
    }
    let Some(definition) = cx.state.definitions.get(&claim.definition) else { return false };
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

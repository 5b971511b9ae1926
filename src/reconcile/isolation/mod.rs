//! What a node does without a quorum: it may monitor its services, restart them in place, and stop them. Nothing else.
//!
//! Nothing can be committed, so a service that is stopped here keeps its claim until the quorum is back. Then the node
//! records the stop in the log and repeats it, a probe sees the service stopped, and the claim is released. A new
//! `Join` is not needed for that. It would only discard the node's probe results, and the node would have to probe
//! everything again.
//!
//! A daemon that restarts without a quorum cannot join. It does the same with the claims of its predecessor.

mod restarts;

use crate::context::Context;
use crate::fencing::lease::Lease;
use crate::local_stops::{is_stop_or_demote, stop_waiting_for_log};
use crate::ops::{InstanceOperations, OpWithoutQuorum};
use crate::output::Output;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, Epoch, QuorumLoss};
use hafen_plan as plan;
use hafen_state::node_local::UncommittedInstancePhase;
use hafen_state::{Claim, ClaimKey, Membership, OverrideKind, Phase, State};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// How long a restarted daemon tries to join before it stops services. The other daemons may be restarting too.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The same, if the previous daemon has used up that time. It is enough for an election.
const MIN_JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Tracks the stops and restarts that this node has run without a quorum, which the log does not know about.
#[derive(Debug, Clone, Default)]
pub(crate) struct QuorumLossHandler {
    /// The stops that have ended without a quorum, and that this node must still record in the log.
    uncommitted_stops: BTreeMap<ClaimKey, UncommittedStop>,
    /// The instances whose stop failed while there was no quorum. Each stop is tried only once for each loss of the
    /// quorum: after that, the other nodes must fence this node.
    failed_stops: BTreeMap<ClaimKey, Epoch>,
    /// The instances that are being restarted on this node and whose start has not begun, each with the epoch of its claim.
    restarting_instances: BTreeMap<ClaimKey, Epoch>,
    /// The running starts and stops that the log does not know about, because they began without a quorum.
    uncommitted_ops: BTreeMap<ClaimKey, (Epoch, UncommittedInstancePhase)>,
    /// How often each instance was restarted since the quorum was lost.
    restart_counts: BTreeMap<ClaimKey, u32>,
    /// Whether this node is in maintenance, or the state has any maintenance override.
    is_in_maintenance: bool,
    /// When this node learned that the last maintenance was over.
    maintenance_ended_at: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
struct UncommittedStop {
    /// The epoch of the claim under which the stop ran.
    epoch: Epoch,
    /// Whether a probe has found the instance stopped. If not, it may be partly stopped.
    succeeded: bool,
}

/// Why this node begins or ceases to act as a node without a quorum.
#[derive(Debug, Clone, Copy)]
pub(crate) enum QuorumChange {
    Lost {
        heard_voter_count: usize,
        voter_count: usize,
    },
    /// The watchdog lease is about to expire: the newest heartbeat that the leader acknowledged was sent `age` ago.
    LeaseExpiring {
        age: Duration,
    },
    /// A pair has had no leader for too long, although its nodes hear each other.
    NoLeader,
    Regained,
}

impl fmt::Display for QuorumChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { heard_voter_count, voter_count } => {
                write!(f, "quorum lost: {heard_voter_count} of {voter_count} voters reachable")
            }
            Self::LeaseExpiring { age } => {
                write!(f, "the watchdog lease is about to expire: not renewed for {} ms", age.as_millis())
            }
            Self::NoLeader => f.write_str("quorum lost: no leader is elected"),
            Self::Regained => f.write_str("quorum regained"),
        }
    }
}

/// Whether the quorum was lost or regained since the last step.
pub(crate) fn detect_quorum_change(cx: &Context, lease: &Lease, is_pair_without_leader: bool) -> Option<QuorumChange> {
    let heard_voter_count = cx.heard_voter_count();
    let voter_count = cx.leadership.voters.len();
    let hears_majority = voter_count == 0 || cx.is_majority(heard_voter_count);
    let expiring_lease_age = lease.age_if_expiring(cx);
    if cx.is_isolated() {
        if hears_majority && expiring_lease_age.is_none() && !is_pair_without_leader {
            return Some(QuorumChange::Regained);
        }
        return None;
    }
    // If the watchdog lease is about to expire, act at once, even after a stall of this daemon. The leader counts the
    // lease from the last heartbeat that it acknowledged, and does not allow for stalls.
    if let Some(age) = expiring_lease_age {
        return Some(QuorumChange::LeaseExpiring { age });
    }
    if is_pair_without_leader {
        return Some(QuorumChange::NoLeader);
    }
    // Allow a grace time after the daemon has started or stalled, or the list of voters has changed. Heartbeats may not
    // have arrived yet.
    let listening_since = cx.started_at.max(cx.voters_changed_at);
    if hears_majority || cx.has_recently_stalled() || cx.now < listening_since + cx.suspect_after() {
        return None;
    }
    Some(QuorumChange::Lost { heard_voter_count, voter_count })
}

impl QuorumLossHandler {
    /// Whether this node has stopped the instance, fully or in part, and must still record that in the log.
    pub fn has_uncommitted_stop(&self, key: &ClaimKey) -> bool {
        self.uncommitted_stops.contains_key(key)
    }

    /// Whether the instance under this claim is stopped, although the log does not know that yet.
    pub fn is_stopped_locally(&self, key: &ClaimKey, claim: &Claim, ops: &InstanceOperations) -> bool {
        self.has_stop_succeeded(key, claim.epoch) || ops.is_claim_release_pending(key)
    }

    fn has_stop_succeeded(&self, key: &ClaimKey, epoch: Epoch) -> bool {
        self.uncommitted_stops.get(key).is_some_and(|stop| stop.epoch == epoch && stop.succeeded)
    }

    /// Whether this node has stopped any instance that the log still lists as running.
    pub fn has_uncommitted_stops(&self) -> bool {
        !self.uncommitted_stops.is_empty()
    }

    /// The phases of local instances that the log does not know yet, such as a stop that ran without a quorum.
    pub fn uncommitted_phases(
        &self,
        cx: &Context,
        ops: &InstanceOperations,
    ) -> BTreeMap<ClaimKey, UncommittedInstancePhase> {
        let mut phases = BTreeMap::new();
        if !cx.is_isolated() && self.uncommitted_stops.is_empty() && self.uncommitted_ops.is_empty() {
            return phases;
        }
        for (key, _) in cx.local_claims() {
            if let Some(phase) = self.uncommitted_phase(cx, key, ops) {
                phases.insert(key.clone(), phase);
            }
        }
        phases
    }

    fn uncommitted_phase(
        &self,
        cx: &Context,
        key: &ClaimKey,
        ops: &InstanceOperations,
    ) -> Option<UncommittedInstancePhase> {
        let epoch = cx.own_claim(key)?.epoch;
        if let Some((op_epoch, phase)) = self.uncommitted_ops.get(key)
            && *op_epoch == epoch
        {
            Some(*phase)
        } else if self.has_stop_succeeded(key, epoch) || (cx.is_isolated() && ops.is_claim_release_pending(key)) {
            Some(UncommittedInstancePhase::Stopped)
        } else if self.failed_stops.get(key) == Some(&epoch) {
            Some(UncommittedInstancePhase::StopFailed)
        } else if cx.is_isolated() && ops.has_unreported_failure(key) {
            Some(UncommittedInstancePhase::Failed)
        } else {
            None
        }
    }

    /// Records when a maintenance ends.
    pub fn track_maintenance(&mut self, cx: &Context) {
        let is_in_maintenance = has_maintenance_override(&cx.state) || cx.state.is_node_in_maintenance(cx.node());
        if self.is_in_maintenance && !is_in_maintenance {
            self.maintenance_ended_at = Some(cx.now);
        }
        self.is_in_maintenance = is_in_maintenance;
    }

    pub fn on_quorum_regained(&mut self, ops: &InstanceOperations) {
        self.failed_stops.clear();
        self.restart_counts.clear();
        // With a quorum, only the leader decides what starts. So forget the restarts in progress: their stops finish,
        // but no start follows.
        self.restarting_instances.clear();
        self.uncommitted_ops.retain(|key, _| !ops.is_instance_idle(key));
    }

    /// Once the quorum is back, proposes the phase `Stopping` for each instance that was stopped without it. The stop
    /// is then repeated, and only after that can the claim be released.
    pub fn propose_uncommitted_stops(&mut self, cx: &Context, out: &mut Output) {
        if cx.is_isolated() || !cx.has_joined() {
            return;
        }
        self.uncommitted_stops.retain(|key, stop| {
            cx.own_claim_with_epoch(key, stop.epoch).is_some_and(|claim| claim.phase != Phase::Stopping)
        });
        for (key, stop) in &self.uncommitted_stops {
            out.propose_for_claim(key, cx.advance_phase_command(key, stop.epoch, Phase::Stopping));
        }
    }

    /// Stops, in order, everything that may not run without a quorum.
    pub fn stop_services(&mut self, cx: &Context, lease: &Lease, ops: &mut InstanceOperations, out: &mut Output) {
        if !cx.is_isolated() || may_still_join(cx) || self.has_maintenance_just_ended(cx, lease) {
            return;
        }
        let Some(spec) = cx.state.spec() else { return };
        let must_stop_all = cx.is_leaving() && !cx.does_host_stay_up;
        let mut instances_to_stop = Vec::new();
        for (key, claim) in cx.local_claims() {
            if self.may_be_running(key, claim, ops)
                && (must_stop_all || must_stop_without_quorum(cx, lease, key, claim))
            {
                instances_to_stop.push(key);
            }
        }
        if !instances_to_stop.iter().any(|key| self.may_stop_now(key, ops)) {
            return;
        }
        let graph = plan::order_without_notifications(spec, &self.state_for_stop_plan(cx, &instances_to_stop, ops));
        for step in graph.ready(cx.node()) {
            if is_stop_or_demote(&step.kind)
                && instances_to_stop.contains(&&step.key)
                && self.may_stop_now(&step.key, ops)
                && let Some(claim) = cx.own_claim(&step.key)
            {
                self.begin_stop(cx, &step.key, claim, ops, out);
            }
        }
    }

    /// Returns a scratch copy of the state, changed so that the planner stops the instances in `instances_to_stop`.
    fn state_for_stop_plan(&self, cx: &Context, instances_to_stop: &[&ClaimKey], ops: &InstanceOperations) -> State {
        let mut local_state = State::clone(&cx.state);
        // This node cannot wait for other nodes, so only the order among its own instances counts.
        local_state.claims.retain(|key, claim| key.node == *cx.node() && self.may_be_running(key, claim, ops));
        // The last known state may list this node as suspect, or as joining while it is being fenced. The planner stops
        // nothing on such a node, so mark it as online.
        if let Some(node) = local_state.nodes.get_mut(cx.node())
            && matches!(node.membership, Membership::Suspect | Membership::Joining)
        {
            node.membership = Membership::Online;
        }
        local_state.clear_fence_requests(cx.node());
        // After a maintenance the planner leaves a clone alone until all replicas have reported a monitor. No report
        // can be committed without a quorum.
        if !planted(Planted::IsolatedNodeAwaitsMonitors) {
            local_state.awaited_monitors.clear();
        }
        for &key in instances_to_stop {
            local_state.assignment.remove(&key.instance);
            if let Some(claim) = local_state.claims.get_mut(key) {
                stop_waiting_for_log(claim);
            }
        }
        local_state
    }

    /// Handles the end of a stop that began without a quorum.
    pub fn on_stop_finished(&mut self, cx: &Context, stop: &OpWithoutQuorum) {
        let OpWithoutQuorum { key, claim, succeeded } = stop;
        self.uncommitted_ops.remove(key);
        if !*succeeded && cx.is_isolated() {
            self.failed_stops.insert(key.clone(), claim.epoch);
        }
        // The log may still expect a start, promotion or reload. That operation must not be repeated on a partly
        // stopped service, so even a failed stop is committed and repeated then.
        if *succeeded || matches!(claim.phase, Phase::Starting | Phase::Promoting | Phase::Reloading) {
            self.uncommitted_stops.insert(key.clone(), UncommittedStop { epoch: claim.epoch, succeeded: *succeeded });
        }
    }

    /// Handles the end of a start that began without a quorum. If the start failed, the instance is stopped, and stays
    /// stopped until the quorum is back.
    pub fn on_start_finished(
        &mut self,
        cx: &Context,
        start: &OpWithoutQuorum,
        ops: &mut InstanceOperations,
        out: &mut Output,
    ) {
        self.uncommitted_ops.remove(&start.key);
        if !start.succeeded && cx.is_isolated() {
            self.begin_stop(cx, &start.key, &start.claim, ops, out);
        } else {
            // If the start failed and the quorum is back, the log learns of it, at the latest from this monitor.
            ops.monitor_now(&start.key.instance, cx.now);
        }
    }

    fn begin_stop(
        &mut self,
        cx: &Context,
        key: &ClaimKey,
        claim: &Claim,
        ops: &mut InstanceOperations,
        out: &mut Output,
    ) {
        self.uncommitted_ops.insert(key.clone(), (claim.epoch, UncommittedInstancePhase::Stopping));
        ops.run_action_without_commit(cx, key, claim, ActionKind::Stop, out);
    }

    fn may_be_running(&self, key: &ClaimKey, claim: &Claim, ops: &InstanceOperations) -> bool {
        !self.is_stopped_locally(key, claim, ops) && !ops.was_never_started(key, claim)
    }

    /// Whether the stop of an instance may begin now, although there is no quorum.
    fn may_stop_now(&self, key: &ClaimKey, ops: &InstanceOperations) -> bool {
        ops.may_stop_without_quorum(key) && !self.failed_stops.contains_key(key)
    }

    /// Whether this node has just learned that a maintenance is over. That news can only have come from a leader with a
    /// quorum, which means that the network works again and heartbeats will arrive in a moment. Until then, this node
    /// must not stop its services.
    fn has_maintenance_just_ended(&self, cx: &Context, lease: &Lease) -> bool {
        !lease.is_armed() && self.maintenance_ended_at.is_some_and(|at| cx.elapsed(at) <= cx.suspect_after())
    }
}

fn may_still_join(cx: &Context) -> bool {
    let waiting_since = cx.inherited_outage.leader_lost_at.unwrap_or(cx.started_at);
    !cx.has_joined() && (cx.elapsed(waiting_since) < JOIN_TIMEOUT || cx.elapsed(cx.started_at) < MIN_JOIN_TIMEOUT)
}

fn has_maintenance_override(state: &State) -> bool {
    state.overrides.values().any(|entry| matches!(entry.kind, OverrideKind::Maintenance))
}

/// Whether an instance may not run without a quorum.
fn must_stop_without_quorum(cx: &Context, lease: &Lease, key: &ClaimKey, claim: &Claim) -> bool {
    if !cx.quorum_loss_scope.includes(&cx.state, key, claim) {
        return false;
    }
    // With an armed watchdog, everything must stop: once this node's lease has expired, other nodes may start all its
    // services.
    if lease.is_armed() {
        return true;
    }
    let Some(definition) = cx.state.definitions.get(&claim.definition) else { return false };
    if planted(Planted::RunsWithoutQuorum) {
        return false;
    }
    match definition.resource.quorum_loss {
        // With `quorumLoss: Fence`, a node that has a watchdog also resets itself (see `fencing::lease`). A node
        // without a watchdog can only stop the service.
        QuorumLoss::Stop | QuorumLoss::Fence => true,
        QuorumLoss::Demote => claim.may_be_promoted(),
        QuorumLoss::Freeze => false,
    }
}

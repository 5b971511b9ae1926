//! How a daemon joins the cluster, leaves it, and exits for a restart.

use crate::Effect;
use crate::context::Context;
use crate::fencing::lease::LocalServices;
use crate::ops::InstanceOperations;
use crate::output::Output;
use crate::problems::LocalProblem;
use crate::proposals::ProposalTag;
use hafen_model::{BootId, OverrideId};
use hafen_plan::{Graph, InstanceVerdict, StepKind};
use hafen_state::{
    Claim, ClaimKey, Command, Membership, OverrideKind, OverrideScope, Phase, Refusal, STOPPED_DAEMON_ACTOR,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the log may refuse this daemon's `Join` command before that is shown as a problem. A short refusal is
/// normal after a fast reboot, until the cluster knows that the previous boot has ended.
const SHOW_REFUSED_JOIN_AFTER: Duration = Duration::from_secs(10);
/// How long a daemon that is asked to leave or restart waits for the `Join` command that it has already proposed.
const PROPOSED_JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a daemon that is asked to leave waits until the overrides of the previous daemon are cleared.
const LEFTOVER_OVERRIDE_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that is leaving without a quorum exits after this time, although its claims cannot be released.
const LEAVE_TIMEOUT_WITHOUT_QUORUM: Duration = Duration::from_secs(30);
/// A node that is leaving with a quorum exits anyway when its drain has stood still for this long. Its remaining claims
/// are stuck then, for a reason that the plan does not show. A host that shuts down cannot wait for an operator.
const STUCK_LEAVE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a leader that is shutting down may stay after it has released all its claims. It waits until its services
/// run elsewhere, because an election would delay their start.
const MAX_LEADER_EXIT_DELAY: Duration = Duration::from_secs(5);
/// How long a node of a pair that has left waits until its peer is the only voter.
const VOTE_HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a daemon that restarts waits until the cluster knows about the restart.
const RESTART_ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a daemon that restarts waits until its operations have ended.
const RESTART_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A drain is blocked if it has stood still for this long.
const BLOCKED_DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
const STOPPED_DAEMON_REASON: &str = "the daemon is stopped, and unmanaged or blocked services still run";

#[derive(Debug, Clone, Default)]
pub(crate) struct Lifecycle {
    has_proposed_join: bool,
    refused_join: Option<RefusedJoin>,
    has_begun_leave: bool,
    /// When the drain last made progress. Only updated while the node is leaving the cluster.
    last_busy_at: Duration,
    /// When this node released its last claim while it was leaving the cluster.
    drained_since: Option<Duration>,

    /// When this node learned that its `Leave`, or the maintenance in its place, is applied.
    left_at: Option<Duration>,
    pending_restart: Option<PendingRestart>,
    has_exited: bool,
}

/// The log refuses the `Join` of this daemon, because the cluster has no evidence yet that another boot of this node
/// has ended.
#[derive(Debug, Clone)]
struct RefusedJoin {
    first_refused_at: Duration,
    other_boot: BootId,
}

#[derive(Debug, Clone, Copy)]
struct PendingRestart {
    requested_at: Duration,
    /// When this daemon first proposed the `Restarting` command.
    announcing_since: Option<Duration>,
    /// Whether the log has accepted or refused the `Restarting` command, which announces the restart.
    is_announced: bool,
}

impl Lifecycle {
    pub fn has_exited(&self) -> bool {
        self.has_exited
    }

    pub fn is_restarting(&self) -> bool {
        self.pending_restart.is_some()
    }

    /// Proposes the `Join` command for this run of the daemon. A node that is asked to leave before it has joined exits,
    /// unless that command may still be applied, or it must stop its services first.
    pub fn join(&mut self, cx: &Context, out: &mut Output) {
        if let Some(leaving_since) = cx.leaving_since
            && !cx.is_restarted_without_quorum()
            && !must_join_to_leave(cx, leaving_since)
        {
            if self.must_wait_for_join(cx, leaving_since) {
                return;
            }
            if cx.local_claims().next().is_none() {
                self.exit_after_leave(cx, out);
            } else {
                self.exit_unclean(out);
            }
            return;
        }
        let command = Command::Join {
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            join_info: cx.config.facts.clone(),
        };
        out.propose_unless_pending(ProposalTag::Join, command);
        self.has_proposed_join = true;
    }

    /// The other nodes may already count this daemon as online. They would fence it if it ended without telling them.
    fn must_wait_for_join(&self, cx: &Context, exit_requested_at: Duration) -> bool {
        let is_applied = cx.own_node_state().is_some_and(|node| node.incarnation == *cx.incarnation());
        let is_under_way = self.has_proposed_join && !is_applied && self.refused_join.is_none();
        is_under_way && cx.elapsed(exit_requested_at) < PROPOSED_JOIN_TIMEOUT
    }

    pub fn on_join_answered(&mut self, answer: &Result<(), Refusal>, now: Duration) {
        match answer {
            Err(Refusal::PreviousBootNotEnded { boot, .. }) => {
                let refused_since =
                    self.refused_join.as_ref().map_or(now, |refused_join| refused_join.first_refused_at);
                self.refused_join = Some(RefusedJoin { first_refused_at: refused_since, other_boot: boot.clone() });
            }
            Err(_) => {}
            Ok(()) => self.refused_join = None,
        }
    }

    /// Returns a problem if the log has refused this daemon's `Join` for longer than [`SHOW_REFUSED_JOIN_AFTER`].
    pub fn join_problem(&self, cx: &Context) -> Option<LocalProblem> {
        let refused_join = self.refused_join.as_ref()?;
        if cx.elapsed(refused_join.first_refused_at) < SHOW_REFUSED_JOIN_AFTER {
            return None;
        }
        Some(LocalProblem::JoinRefused { node: cx.node().clone(), other_boot: refused_join.other_boot.clone() })
    }

    /// Drains this node and proposes `Leave`, if it was asked to leave.
    pub fn leave_if_requested(&mut self, cx: &Context, ops: &InstanceOperations, out: &mut Output) {
        if let Some(id) = self.leftover_override(cx) {
            out.propose_unless_pending(ProposalTag::Shutdown, Command::ClearOverride { id, by: cx.node().to_string() });
            return;
        }
        let Some(leaving_since) = cx.leaving_since else { return };
        self.has_begun_leave = true;
        let keeps_services = cx.does_host_stay_up && has_immovable_services(cx);
        if keeps_services && cx.state.is_node_in_maintenance(cx.node()) {
            return self.exit_in_maintenance(cx, ops, out);
        }
        if !cx.state.is_shutting_down(cx.node()) {
            propose_own_override(cx, OverrideKind::Shutdown, cx.node().as_str(), "the daemon is stopping", out);
        } else if keeps_services && cx.elapsed(self.last_busy_at.max(leaving_since)) > BLOCKED_DRAIN_TIMEOUT {
            // A node with claims cannot leave. In maintenance it is not fenced, and closes its watchdog.
            propose_own_override(cx, OverrideKind::Maintenance, STOPPED_DAEMON_ACTOR, STOPPED_DAEMON_REASON, out);
        } else if cx.local_claims().next().is_none() && ops.is_idle() {
            self.propose_leave(cx, out);
        }
    }

    /// An override with which the previous daemon has stopped. It may have been committed only after this one had
    /// joined. A leave cannot rely on it, because this daemon may already have proposed to clear it.
    fn leftover_override(&self, cx: &Context) -> Option<OverrideId> {
        let cannot_wait = |leaving_since| cx.is_isolated() || cx.elapsed(leaving_since) > LEFTOVER_OVERRIDE_TIMEOUT;
        if self.has_begun_leave || cx.leaving_since.is_some_and(cannot_wait) {
            return None;
        }
        let scope = OverrideScope::Node(cx.node().clone());
        let mut overrides = cx.state.overrides_of(&scope);
        let (id, _) =
            overrides.find(|(_, entry)| entry.kind == OverrideKind::Shutdown || entry.by == STOPPED_DAEMON_ACTOR)?;
        Some(id)
    }

    /// Exits without `Leave` if that takes too long.
    pub fn exit_if_leave_timed_out(&mut self, cx: &Context, services: &LocalServices<'_>, out: &mut Output) {
        let Some(leaving_since) = cx.leaving_since else { return };
        if services.ops.is_changing_services() || is_drain_waiting_for_others(cx) {
            self.last_busy_at = cx.now;
        } else if self.has_leave_timed_out(cx, leaving_since) {
            // The last node of a cluster has no quorum to leave with, and must not be reset for that.
            if services.runs_nothing(cx) {
                out.emit(Effect::DisarmWatchdog);
            }
            self.exit_unclean(out);
        }
    }

    fn exit_in_maintenance(&mut self, cx: &Context, ops: &InstanceOperations, out: &mut Output) {
        let left_at = *self.left_at.get_or_insert(cx.now);
        let is_watchdog_armed = cx.own_node_state().is_some_and(|node| node.watchdog.is_some());
        // With this override, the node stays in maintenance when the current one ends.
        let scope = OverrideScope::Node(cx.node().clone());
        let must_announce =
            !cx.is_isolated() && !cx.state.overrides_of(&scope).any(|(_, entry)| entry.by == STOPPED_DAEMON_ACTOR);
        if must_announce {
            propose_own_override(cx, OverrideKind::Shutdown, STOPPED_DAEMON_ACTOR, STOPPED_DAEMON_REASON, out);
        }
        let must_wait = (must_announce || is_watchdog_armed || is_handing_over_vote(cx))
            && cx.elapsed(left_at) < VOTE_HANDOVER_TIMEOUT;
        if !must_wait && !ops.is_changing_services() {
            self.exit_unclean(out);
        }
    }

    fn propose_leave(&mut self, cx: &Context, out: &mut Output) {
        let drained_since = *self.drained_since.get_or_insert(cx.now);
        if is_needed_as_leader(cx) && cx.elapsed(drained_since) <= MAX_LEADER_EXIT_DELAY {
            return;
        }
        // If all nodes stop together, the one with the slowest services needs the votes of the others.
        if is_another_node_stopping(cx) && cx.elapsed(self.last_busy_at.max(drained_since)) <= BLOCKED_DRAIN_TIMEOUT {
            return;
        }
        let command = Command::Leave { node: cx.node().clone(), incarnation: cx.incarnation().clone() };
        out.propose_unless_pending(ProposalTag::Leave, command);
    }

    fn has_leave_timed_out(&self, cx: &Context, leaving_since: Duration) -> bool {
        if let Some(quorum_lost_at) = cx.quorum_lost_at
            && cx.elapsed(quorum_lost_at.max(leaving_since)) > LEAVE_TIMEOUT_WITHOUT_QUORUM
        {
            return true;
        }
        let is_drain_over = !cx.does_host_stay_up && !cx.is_isolated() && has_only_services_that_stay(cx);
        let timeout = if is_drain_over { BLOCKED_DRAIN_TIMEOUT } else { STUCK_LEAVE_TIMEOUT };
        cx.elapsed(self.last_busy_at.max(leaving_since)) > timeout
    }

    pub fn request_restart(&mut self, now: Duration) {
        self.pending_restart.get_or_insert(PendingRestart {
            requested_at: now,
            announcing_since: None,
            is_announced: false,
        });
    }

    pub fn on_restart_answered(&mut self) {
        if let Some(restart) = &mut self.pending_restart {
            restart.is_announced = true;
        }
    }

    /// Announces a requested restart, then exits when the running operations have ended.
    pub fn exit_for_restart(&mut self, cx: &Context, ops: &InstanceOperations, out: &mut Output) {
        if self.pending_restart.is_some_and(|restart| self.must_wait_for_join(cx, restart.requested_at)) {
            return;
        }
        let Some(restart) = &mut self.pending_restart else { return };
        if !restart.is_announced && cx.has_joined() {
            let announcing_since = *restart.announcing_since.get_or_insert(cx.now);
            if cx.elapsed(announcing_since) <= RESTART_ANNOUNCE_TIMEOUT {
                let command = Command::Restarting { node: cx.node().clone(), incarnation: cx.incarnation().clone() };
                out.propose_unless_pending(ProposalTag::Restart, command);
                return;
            }
        }
        if ops.is_idle() || cx.elapsed(restart.requested_at) > RESTART_DRAIN_TIMEOUT {
            self.exit_unclean(out);
        }
    }

    /// Ends the daemon when nothing that belongs to the cluster runs here any more. A node of a pair first gives up its
    /// vote, because its peer would otherwise have to fence it.
    pub fn exit_after_leave(&mut self, cx: &Context, out: &mut Output) {
        let left_at = *self.left_at.get_or_insert(cx.now);
        if is_handing_over_vote(cx) && cx.elapsed(left_at) < VOTE_HANDOVER_TIMEOUT {
            return;
        }
        self.has_exited = true;
        out.emit(Effect::Exit { clean: true });
    }

    /// Ends the daemon although services may still run here.
    pub fn exit_unclean(&mut self, out: &mut Output) {
        self.has_exited = true;
        out.emit(Effect::Exit { clean: false });
    }
}

/// Whether the cluster still counts on the previous daemon of this boot, and would fence the node after an exit.
fn must_join_to_leave(cx: &Context, leaving_since: Duration) -> bool {
    let Some(node) = cx.own_node_state() else { return false };
    node.incarnation.boot == cx.incarnation().boot
        && node.membership != Membership::Left
        && cx.elapsed(leaving_since) < LEAVE_TIMEOUT_WITHOUT_QUORUM
}

fn propose_own_override(cx: &Context, kind: OverrideKind, by: &str, reason: &str, out: &mut Output) {
    let scope = OverrideScope::Node(cx.node().clone());
    let command = Command::SetOverride { scope, kind, by: by.into(), reason: reason.into(), expires_ms: None };
    out.propose_unless_pending(ProposalTag::Shutdown, command);
}

fn has_immovable_services(cx: &Context) -> bool {
    // A resource also counts as unmanaged for a moment after a maintenance.
    if !cx.state.awaited_monitors.is_empty() {
        return false;
    }
    cx.local_claims().any(|(key, claim)| is_immovable(cx, key, claim))
}

fn is_immovable(cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
    cx.state.is_unmanaged_on(&key.instance.resource, cx.node())
        || claim.failure.as_ref().is_some_and(|failure| failure.blocked)
}

/// Whether only immovable services are left on this node, and those whose stops they block.
fn has_only_services_that_stay(cx: &Context) -> bool {
    has_immovable_services(cx)
        && cx.local_claims().all(|(key, claim)| is_immovable(cx, key, claim) || is_stop_blocked(&cx.graph, key))
}

/// Whether only an operator can unblock the stop of this claim, or a step before it.
fn is_stop_blocked(graph: &Graph, key: &ClaimKey) -> bool {
    let mut unvisited = Vec::from_iter(
        graph.steps().filter(|step| step.key == *key && step.kind.counts_as_stop_or_demote(&StepKind::Stop)),
    );
    let mut visited = BTreeSet::new();
    while let Some(step) = unvisited.pop() {
        if matches!(graph.blocked(step), Some(InstanceVerdict::Blocked(_))) {
            return true;
        }
        if visited.insert((&step.kind, &step.key)) {
            unvisited.extend(graph.predecessors_of(step));
        }
    }
    false
}

fn is_another_node_stopping(cx: &Context) -> bool {
    let mut nodes_with_claims = cx.state.nodes.keys().filter(|node| cx.state.claims_on(node).next().is_some());
    nodes_with_claims.any(|node| cx.state.is_online(node) && cx.state.is_shutting_down(node))
}

/// Whether other nodes do something for which the stops on this node may wait.
fn is_drain_waiting_for_others(cx: &Context) -> bool {
    if cx.is_isolated() {
        return false;
    }
    let mut claims = cx.state.claims.iter().filter(|(key, _)| key.node != *cx.node() && cx.state.is_online(&key.node));
    !cx.state.switchovers.is_empty()
        || claims.any(|(_, claim)| {
            claim.failure.is_none() && matches!(claim.phase, Phase::Stopping | Phase::Demoting | Phase::MigratingFrom)
        })
}

/// Whether this node has left its pair or is in maintenance, and the peer does not lead without it yet.
fn is_handing_over_vote(cx: &Context) -> bool {
    let is_suspect = cx.own_node_state().is_some_and(|node| node.membership == Membership::Suspect);
    if is_suspect || !cx.state.can_peer_take_vote(cx.node()) || !cx.state.must_give_up_vote(cx.node()) {
        return false;
    }
    // Only a peer that leads is known to have the entry that takes this node's vote.
    cx.leadership.voters.contains(cx.node()) || cx.leadership.leader.as_ref() != cx.state.pair_peer(cx.node())
}

/// Whether this node leads while other nodes still have services to start, stop or move.
fn is_needed_as_leader(cx: &Context) -> bool {
    cx.leadership.is_self && cx.graph.steps().any(|step| step.key.node != *cx.node() && changes_services(&step.kind))
}

fn changes_services(kind: &StepKind) -> bool {
    match kind {
        StepKind::Start
        | StepKind::Stop
        | StepKind::Promote
        | StepKind::Demote
        | StepKind::MigrateTo
        | StepKind::MigrateFrom => true,
        StepKind::Probe | StepKind::Fence { .. } | StepKind::Reload | StepKind::Notify { .. } => false,
    }
}

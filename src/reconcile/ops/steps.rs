//! Carries out the planned steps that are ready on this node, by proposing commands and running agents.
//!
//! An operation begins only after the claim's new phase (such as `Stopping`) is committed. So most steps are visited
//! twice: first to propose the phase, then to run the agent.

use super::migrations::MigrationAction;
use super::{InstanceOperations, notices};
use crate::agent_call::{AgentCall, CloneNotifyRound};
use crate::context::Context;
use crate::file_sets::FileSetScheduler;
use crate::isolation::QuorumLossHandler;
use crate::log_progress::LogProgressTracker;
use crate::output::Output;
use crate::pair::late_replicas::LateReplicas;
use crate::replication::positions::must_wait_for_positions;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, Epoch, ExecStatus, NodeId};
use hafen_plan::{Step, StepKind};
use hafen_state::{Claim, ClaimKey, Command, OperationReport, Phase, State};

/// The components of the node that can delay a planned step.
pub(crate) struct StepBlockers<'a> {
    pub isolation: &'a QuorumLossHandler,
    pub file_sets: &'a FileSetScheduler,
    pub log_progress: &'a LogProgressTracker,
    pub late_replicas: &'a LateReplicas,
}

impl InstanceOperations {
    /// Advances each planned step of this node that does not wait for another step.
    pub fn run_ready_steps(&mut self, cx: &Context, blockers: &StepBlockers<'_>, out: &mut Output) {
        let steps = ready_steps(cx);
        self.migrations.retain_pending_migrations(&steps);
        if cx.is_isolated() {
            return;
        }
        let has_uncommitted_ops = blockers.isolation.has_uncommitted_stops() || self.is_uncommitted_op_running(cx);
        for step in steps {
            let key = &step.key;
            if self.is_busy(key) || blockers.isolation.has_uncommitted_stop(key) {
                continue;
            }
            // A service that was stopped or is restarted without a quorum still looks running in the log. A start or
            // promotion could wrongly rely on that service, so both wait until the log knows. Also wait while this node
            // is behind the log: it may not know yet which services have stopped on other nodes.
            if matches!(step.kind, StepKind::Start | StepKind::Promote)
                && (has_uncommitted_ops || !blockers.log_progress.is_up_to_date(cx))
            {
                continue;
            }
            if step.kind == StepKind::Promote && blockers.late_replicas.contains(&key.instance.resource) {
                continue;
            }
            if blockers.file_sets.must_wait_for_files(cx, &step.kind, &key.instance.resource)
                || must_wait_for_positions(cx, step)
            {
                continue;
            }
            match cx.own_claim(key) {
                Some(claim) => self.run_step(cx, step, claim, blockers.log_progress, out),
                None if step.kind == StepKind::Start => request_claim(cx, key, out),
                None => {}
            }
        }
        notices::propose_clone_notifications(cx, out);
        notices::withdraw_obsolete_notifications(cx, out);
        self.propose_reports(out);
    }

    /// Whether an operation on this instance is under way or waits for its next try.
    fn is_busy(&self, key: &ClaimKey) -> bool {
        if self.exec_retries.is_waiting_for_retry(key) {
            return true;
        }
        let Some(op) = self.current_ops.get(key) else { return false };
        !(planted(Planted::ActsAfterRelease) && op.kind == ActionKind::Stop && op.is_report_proposed())
    }

    /// Whether an agent is stopping or restarting an instance here although the log does not know that. Such an action
    /// began without a quorum, and it continues when the quorum is back.
    fn is_uncommitted_op_running(&self, cx: &Context) -> bool {
        self.current_ops.iter().any(|(key, op)| {
            let Some(claim) = cx.own_claim_with_epoch(key, op.epoch) else { return false };
            let is_restart = op.kind == ActionKind::Start && claim.phase == Phase::Running && !op.is_report_proposed();
            (op.kind == ActionKind::Stop && claim.phase != Phase::Stopping)
                || (is_restart && !planted(Planted::StartIgnoresUncommittedRestart))
        })
    }

    fn run_step(
        &mut self,
        cx: &Context,
        step: &Step,
        claim: &Claim,
        log_progress: &LogProgressTracker,
        out: &mut Output,
    ) {
        let key = &step.key;
        match step.kind {
            StepKind::Start => {
                if claim.phase == Phase::Starting && are_start_preconditions_met(&cx.state, key) {
                    self.start(cx, key, claim, ActionKind::Start, out);
                }
            }
            StepKind::Stop => self.commit_phase_then_run(cx, key, claim, Phase::Stopping, ActionKind::Stop, out),
            StepKind::Promote => self.commit_phase_then_run(cx, key, claim, Phase::Promoting, ActionKind::Promote, out),
            StepKind::Demote => self.commit_phase_then_run(cx, key, claim, Phase::Demoting, ActionKind::Demote, out),
            StepKind::Reload => self.commit_phase_then_run(cx, key, claim, Phase::Reloading, ActionKind::Reload, out),
            StepKind::Notify { notice } => self.notify(cx, key, claim, notice, out),
            StepKind::MigrateTo => match self.migrations.next_action(cx, key, claim, log_progress, &out.proposals) {
                MigrationAction::Wait => {}
                MigrationAction::Propose(command) => {
                    out.propose_for_claim(key, *command);
                }
                MigrationAction::Run(kind) => self.start(cx, key, claim, kind, out),
                MigrationAction::GiveUp { destination } => self.fail_migration(cx, key, claim, &destination, out),
            },
            StepKind::MigrateFrom => {
                if claim.phase == Phase::MigratingFrom && cx.state.has_migrate_to_succeeded(&key.instance) {
                    self.start(cx, key, claim, ActionKind::MigrateFrom, out);
                }
            }
            // `ProbeTracker` runs the probes, and `FenceExecutor` does the fencing.
            StepKind::Probe | StepKind::Fence { .. } => {}
        }
    }

    /// Proposes to move the claim to `phase`. Once that is committed, a later call starts the action `kind`.
    fn commit_phase_then_run(
        &mut self,
        cx: &Context,
        key: &ClaimKey,
        claim: &Claim,
        phase: Phase,
        kind: ActionKind,
        out: &mut Output,
    ) {
        let has_failed = claim.failure.as_ref().is_some_and(|failure| failure.action == kind);
        if claim.phase == phase && (!has_failed || kind == ActionKind::Stop) {
            self.start(cx, key, claim, kind, out);
        } else {
            out.propose_for_claim(key, cx.advance_phase_command(key, claim.epoch, phase));
        }
    }

    /// Runs the agent's `notify` action on a local replica, to inform it of an operation on any replica of its clone.
    fn notify(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim, notice_id: Epoch, out: &mut Output) {
        let Some(notice) = cx.state.notices.get(&notice_id) else { return };
        let Some(definition) = cx.state.definitions.get(&claim.definition) else { return };
        let agent_call = AgentCall {
            notify_round: Some(CloneNotifyRound { notice_id, stage: notice.stage }),
            ..AgentCall::under_claim(key, claim, ActionKind::Notify, definition)
        };
        self.run_agent(cx, claim, &agent_call, out);
    }

    /// Reports a migration as failed without running the agent, because the destination node is not ready.
    fn fail_migration(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim, destination: &NodeId, out: &Output) {
        if out.proposals.has_pending_claim_command(key) {
            return;
        }
        let report = OperationReport {
            key: key.clone(),
            epoch: claim.epoch,
            incarnation: cx.incarnation().clone(),
            action: ActionKind::MigrateTo,
            status: ExecStatus::Failed,
            reading: None,
            began: cx.state.index,
            duration_ms: 0,
            text: format!("{destination} does not respond, or is not in sync with the cluster log"),
        };
        self.report_without_agent(cx, key, claim, ActionKind::MigrateTo, Command::Report(report));
    }
}

fn ready_steps(cx: &Context) -> Vec<&Step> {
    let mut steps: Vec<&Step> = cx.graph.ready(cx.node()).filter(|step| step.kind != StepKind::Probe).collect();
    if planted(Planted::OrderIgnored) || planted(Planted::StartsBeforeNotifications) {
        steps.extend(cx.graph.steps().filter(|step| step.key.node == *cx.node() && step.kind == StepKind::Start));
    }
    steps
}

fn request_claim(cx: &Context, key: &ClaimKey, out: &mut Output) {
    let Some(assignment) = cx.state.assignment.get(&key.instance) else { return };
    if cx.is_leaving() {
        return;
    }
    let command =
        Command::Claim { key: key.clone(), incarnation: cx.incarnation().clone(), assignment: assignment.index };
    out.propose_for_claim(key, command);
}

/// Whether the preconditions for starting this instance still hold. The log checked them when it granted the claim, but
/// a start may begin much later, for example after a restart of the daemon.
///
/// They are taken from the assignment and not from the claim, because a commit may have changed the orders since.
fn are_start_preconditions_met(state: &State, key: &ClaimKey) -> bool {
    if planted(Planted::OrderIgnored) {
        return true;
    }
    if planted(Planted::StartKeepsOldOrders) {
        return state.claims[key].after.iter().all(|instance| state.has_claims(&instance.resource));
    }
    let Some(assignment) = state.assignment.get(&key.instance) else { return false };
    assignment.to.after.iter().all(|precondition| state.is_satisfied(precondition))
}

//! Handles the end of an operation under a claim: it leads to a command for the log, to a further operation, or to
//! nothing.

use super::exec_retries::retry_period;
use super::monitors::is_running_in_claimed_role;
use super::{InstanceOperation, InstanceOperations, OpStage, release_command};
use crate::OpId;
use crate::agent_call::{AgentCall, MonitorKind};
use crate::context::Context;
use crate::file_sets::FileSetScheduler;
use crate::output::Output;
use hafen_model::planted::{Planted, planted};
use hafen_model::text::excerpt;
use hafen_model::{ActionKind, AgentOutcome, ExecStatus, MonitorResult, Role};
use hafen_state::{Claim, ClaimKey, CloneNotificationResult, Command, FailureKind, Feature, OperationReport, Phase};

const OCF_FAILED_PROMOTED: i32 = 9;

/// The result of an operation that `Node` must pass on to `Reprobes` or `QuorumLossHandler`.
pub(crate) enum OpResultToForward {
    /// A probe has ended for an instance whose claim is blocked by a failure.
    BlockedInstanceProbed {
        key: ClaimKey,
        outcome: AgentOutcome,
    },
    StopWithoutQuorum(OpWithoutQuorum),
    StartWithoutQuorum(OpWithoutQuorum),
}

/// A finished start or stop that the log does not know about, because it began without a quorum.
pub(crate) struct OpWithoutQuorum {
    pub key: ClaimKey,
    pub claim: Claim,
    /// Whether the operation succeeded. A stop counts as successful only if a probe has then found the instance
    /// stopped.
    pub succeeded: bool,
}

/// An operation that has ended, and the claim that it ran under.
struct FinishedOp<'a> {
    key: ClaimKey,
    op: InstanceOperation,
    claim: &'a Claim,
    outcome: AgentOutcome,
}

impl InstanceOperations {
    /// Handles the result of an agent that ran under a claim.
    pub fn on_op_finished(
        &mut self,
        cx: &Context,
        file_sets: &FileSetScheduler,
        id: OpId,
        outcome: AgentOutcome,
        out: &mut Output,
    ) -> Option<OpResultToForward> {
        let finished_op = self.take_finished_op(cx, id, outcome)?;
        if finished_op.op.monitor_kind == MonitorKind::HealthCheck {
            self.finish_health_check(cx, finished_op);
            return None;
        }
        let FinishedOp { key, op, claim, outcome } = &finished_op;
        if outcome.status != ExecStatus::NotRun || planted(Planted::NotRunCountsAsFailure) {
            self.exec_retries.record_executed(key, op.kind, op.epoch);
        } else if self.schedule_exec_retry(cx, file_sets, &finished_op, out) {
            return None;
        } else if op.kind == ActionKind::Start && self.exec_retries.was_start_executed(key, op.epoch) {
            // The agent could not be executed this time, but an earlier start under this claim did run. The instance
            // may be partly started, so it must be stopped.
            self.queue_report(&finished_op, cx.advance_phase_command(key, op.epoch, Phase::Stopping));
            return None;
        }
        match op.kind {
            ActionKind::Stop => return self.finish_stop(cx, &finished_op, out),
            ActionKind::Probe => return self.finish_probe(cx, &finished_op, out),
            ActionKind::Start if claim.phase == Phase::Running => {
                let has_succeeded = outcome.succeeded(ActionKind::Start);
                // Until the log knows, it would let the dependents of this instance start. An address that cannot be
                // added again is left to its monitor, because only a failure moves it.
                if !has_succeeded && !cx.is_isolated() {
                    if finished_op.is_for_address(cx) {
                        self.address_repairs.record_failure(key, cx.now);
                    } else {
                        self.queue_report(&finished_op, cx.advance_phase_command(key, op.epoch, Phase::Stopping));
                    }
                }
                return Some(OpResultToForward::StartWithoutQuorum(finished_op.to_op_without_quorum(has_succeeded)));
            }
            ActionKind::Monitor => {
                self.monitors.on_finished(cx, key, claim, op.monitor_kind, outcome.monitor_result());
                if self.is_address_without_carrier(cx, &finished_op) {
                    return None;
                }
                if self.has_vanished(cx, &finished_op) && self.address_repairs.try_begin(cx, key, claim) {
                    out.log_instance(key, "has vanished from its interface, and is added again");
                    self.run_action_without_commit(cx, key, claim, ActionKind::Start, out);
                } else if !is_running_in_claimed_role(claim, outcome.monitor_result())
                    || finished_op.is_monitor_result_awaited(cx)
                    || finished_op.changes_promotion_ban(cx)
                {
                    self.queue_report(&finished_op, finished_op.report_command(cx));
                }
            }
            ActionKind::Notify => self.queue_report(&finished_op, finished_op.notify_result_command(cx)?),
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Reload => self.queue_report(&finished_op, finished_op.report_command(cx)),
        }
        None
    }

    /// A health check says nothing about the role, so only its failure is reported.
    fn finish_health_check(&mut self, cx: &Context, mut check: FinishedOp<'_>) {
        self.monitors.on_health_check_finished(cx, &check.key);
        if check.outcome.monitor_result() != MonitorResult::Failed {
            return;
        }
        if check.claim.role == Role::Promoted {
            check.outcome.status = ExecStatus::Exited(OCF_FAILED_PROMOTED);
        }
        self.queue_report(&check, check.report_command(cx));
    }

    fn is_address_without_carrier(&self, cx: &Context, monitor: &FinishedOp<'_>) -> bool {
        self.address_repairs.without_carrier.contains(&monitor.key.instance.resource)
            && monitor.is_for_address(cx)
            && self.has_vanished(cx, monitor)
            && !monitor.is_monitor_result_awaited(cx)
    }

    /// Whether a monitor misses an instance that has run under this daemon. The previous one may have stopped it.
    fn has_vanished(&self, cx: &Context, monitor: &FinishedOp<'_>) -> bool {
        let was_started_here = cx.own_node_state().is_some_and(|node| node.joined_at < monitor.claim.granted_at);
        monitor.outcome.monitor_result() == MonitorResult::Stopped
            && (was_started_here || self.was_seen_running(&monitor.key))
    }

    /// Removes the finished operation and returns it with its claim. Returns `None` if the operation is unknown or this
    /// node no longer holds the claim.
    fn take_finished_op<'a>(&mut self, cx: &'a Context, id: OpId, mut outcome: AgentOutcome) -> Option<FinishedOp<'a>> {
        let (key, _) = self.current_ops.iter().find(|(_, op)| op.running_agent_op_id() == Some(id))?;
        let key = key.clone();
        let op = self.current_ops.remove(&key)?;
        if planted(Planted::ReleasedWithLingeringProcesses) && outcome.status == ExecStatus::Lingering {
            outcome.status = ExecStatus::Exited(if op.is_verifying_stop() { 7 } else { 0 });
        }
        let claim = cx.own_claim_with_epoch(&key, op.epoch)?;
        Some(FinishedOp { key, op, claim, outcome })
    }

    /// Records that an agent could not be run. Returns whether it is tried again. If not, the failure must be reported.
    fn schedule_exec_retry(
        &mut self,
        cx: &Context,
        file_sets: &FileSetScheduler,
        finished_op: &FinishedOp<'_>,
        out: &mut Output,
    ) -> bool {
        let FinishedOp { key, op, claim, .. } = finished_op;
        let error = finished_op.output_summary(cx);
        let failing_since = self.exec_retries.record_failure(key, op.kind, claim.epoch, &error, cx.now);
        if failing_since == cx.now {
            out.log_instance(key, format!("{} could not be run, retrying: {error}", op.kind));
        }
        let is_lasting = cx.elapsed(failing_since) >= retry_period(op.kind, op.timeout);
        if op.kind == ActionKind::Monitor {
            self.monitors.postpone(key, op.monitor_kind, self.exec_retries.next_due().unwrap_or(cx.now), cx.now);
            // The cluster needs the result of this monitor before it can decide about the clone's replicas. So report
            // at once that the monitor could not be run, instead of retrying silently: the primary may still be taking
            // writes.
            if finished_op.is_monitor_result_awaited(cx) || (is_lasting && finished_op.changes_promotion_ban(cx)) {
                self.queue_report(finished_op, finished_op.report_command(cx));
            }
            return true;
        }
        // The log already records this failure. Retry the operation without reporting the failure again, which would
        // waste a log entry.
        if claim
            .failure
            .as_ref()
            .is_some_and(|failure| failure.action == op.kind && failure.kind == FailureKind::NotRun)
        {
            return true;
        }
        // The rendered files of the resource are unusable here, and retries would not change that. Report the failure,
        // so that another node can start the service.
        if op.kind == ActionKind::Start && file_sets.has_unusable_files(&key.instance.resource) {
            return false;
        }
        !is_lasting
    }

    /// Handles the end of a stop, or of the probe after it. A claim is released only after a probe has seen the
    /// instance stopped.
    fn finish_stop(
        &mut self,
        cx: &Context,
        finished_op: &FinishedOp<'_>,
        out: &mut Output,
    ) -> Option<OpResultToForward> {
        let FinishedOp { key, op, claim, outcome } = finished_op;
        let stop_succeeded = !op.is_verifying_stop() && outcome.succeeded(ActionKind::Stop);
        let is_proven_stopped = op.is_verifying_stop() && outcome.monitor_result().proves_stopped();
        // A stop that began without a quorum is not reported to the log, even if the quorum has come back in the
        // meantime.
        let is_uncommitted = op.began_without_quorum || cx.is_isolated() || claim.phase != Phase::Stopping;
        if is_uncommitted && !stop_succeeded {
            return Some(OpResultToForward::StopWithoutQuorum(finished_op.to_op_without_quorum(is_proven_stopped)));
        }
        if is_proven_stopped || (stop_succeeded && planted(Planted::ReleasedWithoutProbe)) {
            self.queue_report(finished_op, release_command(cx, key, claim));
        } else if stop_succeeded {
            let definition = cx.state.definitions.get(&claim.definition)?;
            let probe_op = AgentCall::under_claim(key, claim, ActionKind::Probe, definition).run(cx, out);
            self.current_ops
                .insert(key.clone(), InstanceOperation { stage: OpStage::VerifyingStop(probe_op), ..op.clone() });
        } else {
            self.queue_report(finished_op, finished_op.report_command(cx));
        }
        None
    }

    fn finish_probe(
        &mut self,
        cx: &Context,
        finished_op: &FinishedOp<'_>,
        out: &mut Output,
    ) -> Option<OpResultToForward> {
        let FinishedOp { key, claim, outcome, .. } = finished_op;
        if claim.failure.as_ref().is_some_and(|failure| failure.blocked) {
            return Some(OpResultToForward::BlockedInstanceProbed { key: key.clone(), outcome: outcome.clone() });
        }
        let is_probe_before_stop = claim.phase == Phase::Stopping;
        if is_probe_before_stop && !outcome.monitor_result().proves_stopped() {
            self.run_action_without_commit(cx, key, claim, ActionKind::Stop, out);
        } else if is_probe_before_stop && claim.migration_never_arrived() {
            self.queue_report(finished_op, release_command(cx, key, claim));
        } else {
            self.queue_report(finished_op, finished_op.report_command(cx));
        }
        None
    }

    /// Queues the command as the operation's report. The instance stays busy until the log accepts or refuses it.
    fn queue_report(&mut self, finished_op: &FinishedOp<'_>, command: Command) {
        self.current_ops.insert(
            finished_op.key.clone(),
            InstanceOperation { stage: OpStage::reporting(command), ..finished_op.op.clone() },
        );
    }
}

impl InstanceOperation {
    /// The id of the agent run that this operation waits for. None: the agent has already ended.
    fn running_agent_op_id(&self) -> Option<OpId> {
        match self.stage {
            OpStage::Running(id) | OpStage::VerifyingStop(id) => Some(id),
            OpStage::Reporting { .. } => None,
        }
    }

    fn is_verifying_stop(&self) -> bool {
        matches!(self.stage, OpStage::VerifyingStop(_))
    }
}

impl FinishedOp<'_> {
    /// The cause in the agent's output, short enough that the log stores all of it.
    fn output_summary(&self, cx: &Context) -> String {
        excerpt::summarize(&self.outcome.output, OperationReport::max_text_chars(&cx.state, &self.key))
    }

    fn to_op_without_quorum(&self, succeeded: bool) -> OpWithoutQuorum {
        OpWithoutQuorum { key: self.key.clone(), claim: self.claim.clone(), succeeded }
    }

    /// Whether the cluster needs the result of this monitor, even if it is a success. That is so after a maintenance,
    /// and on a primary while it is unclear whether a replica is in sync.
    fn is_monitor_result_awaited(&self, cx: &Context) -> bool {
        let awaited_since =
            [cx.state.oldest_unconfirmed_sync_failure(&self.key), cx.state.pending_post_maintenance_monitor(&self.key)];
        awaited_since.into_iter().flatten().any(|since| since <= self.op.log_index_at_start)
    }

    fn is_for_address(&self, cx: &Context) -> bool {
        let definition = cx.state.definitions.get(&self.claim.definition);
        definition.is_some_and(|definition| definition.resource.floating_address().is_some())
    }

    /// Whether the log is wrong about whether the agent of this replica can be run.
    fn changes_promotion_ban(&self, cx: &Context) -> bool {
        self.claim.role == Role::Unpromoted
            && cx.state.has(Feature::AgentsNotRun)
            && cx.state.was_agent_not_run(&self.key) != (self.outcome.status == ExecStatus::NotRun)
    }

    fn has_failed_in_promoted_role(&self, cx: &Context) -> bool {
        self.op.kind == ActionKind::Promote
            && matches!(self.outcome.monitor_result(), MonitorResult::RunningPromoted | MonitorResult::FailedPromoted)
            && cx.state.spec().is_some_and(|spec| spec.files.tracks_replicas(&self.key.instance.resource))
    }

    fn notify_result_command(&self, cx: &Context) -> Option<Command> {
        let notify_round = self.op.notify_round?;
        Some(Command::Notified(CloneNotificationResult {
            notice: notify_round.notice_id,
            stage: notify_round.stage,
            key: self.key.clone(),
            epoch: self.op.epoch,
            incarnation: cx.incarnation().clone(),
            status: backward_compatible_status(cx, self.outcome.status),
            text: self.output_summary(cx),
        }))
    }

    fn report_command(&self, cx: &Context) -> Command {
        let Self { key, op, outcome, .. } = self;
        let mut report = OperationReport {
            key: key.clone(),
            epoch: op.epoch,
            incarnation: cx.incarnation().clone(),
            action: op.kind,
            status: backward_compatible_status(cx, outcome.status),
            reading: None,
            began: op.log_index_at_start,
            duration_ms: outcome.duration.as_millis() as u64,
            text: self.output_summary(cx),
        };
        if matches!(op.kind, ActionKind::Monitor | ActionKind::Probe) {
            report.reading = Some(outcome.monitor_result());
        }
        // The log counts a replica as the latest primary if the outcome of its promotion is unknown.
        if self.has_failed_in_promoted_role(cx) && !planted(Planted::UnhealthyPrimaryCountsAsReplica) {
            report.status = ExecStatus::Failed;
        }
        if op.is_verifying_stop() {
            report.text = format!("the stop finished, but a probe still reports {:?}", outcome.monitor_result());
            // The probe's exit code 0 means "still running". The report is about the stop, where 0 would mean success,
            // so report 1 instead.
            if outcome.status == ExecStatus::Exited(0) {
                report.status = ExecStatus::Exited(1);
            }
        }
        Command::Report(report)
    }
}

/// The status to put into a report. While nodes with older versions are in the cluster, a status that they cannot
/// decode is replaced by `Failed`.
fn backward_compatible_status(cx: &Context, status: ExecStatus) -> ExecStatus {
    if status.min_storage_format() > 2 && !cx.state.has(Feature::NotRunStatus) {
        return ExecStatus::Failed;
    }
    status
}

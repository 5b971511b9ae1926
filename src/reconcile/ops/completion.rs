//! What the end of an operation means: a command for the log, a further operation, or nothing.

use super::exec_retries::ExecRetryDecision;
use super::{ClaimOp, OpStage};
use crate::node::ProposalTag;
use crate::{Node, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, AgentOutcome, ExecStatus, OperationSettings};
use hafen_state::{Claim, ClaimKey, Command, NoticeAnswer, OpReport, Phase};

/// The last line of an agent's output is cut to this many characters in the log.
const MAX_OUTPUT_CHARS: usize = 200;

/// An operation that has ended, and the claim that it ran under.
struct FinishedOp {
    key: ClaimKey,
    op: ClaimOp,
    claim: Claim,
    outcome: AgentOutcome,
}

impl FinishedOp {
    /// Whether this is the end of the probe after a stop.
    fn is_stop_verification(&self) -> bool {
        matches!(self.op.stage, OpStage::VerifyingStop(_))
    }
}

impl Node {
    pub(crate) fn on_op_finished(&mut self, id: OpId, outcome: AgentOutcome) {
        let Some(finished) = self.take_finished_op(id, outcome) else { return };
        if let Some(command) = self.handle_finished_op(&finished) {
            self.ops.queue_report(finished.key, finished.op, command);
        }
    }

    /// Removes the operation from the running ones. None: this node no longer has the claim, so the end means nothing.
    fn take_finished_op(&mut self, id: OpId, mut outcome: AgentOutcome) -> Option<FinishedOp> {
        let has_id = |op: &ClaimOp| matches!(op.stage, OpStage::Running(op) | OpStage::VerifyingStop(op) if op == id);
        let key = self.ops.running.iter().find(|(_, op)| has_id(op)).map(|(key, _)| key.clone())?;
        let op = self.ops.running.remove(&key)?;
        if planted(Planted::LeftoversReleased) && outcome.status == ExecStatus::Lingering {
            outcome.status = ExecStatus::Exited(if matches!(op.stage, OpStage::VerifyingStop(_)) { 7 } else { 0 });
        }
        let claim = self.own_claim(&key).filter(|claim| claim.epoch == op.epoch).cloned()?;
        Some(FinishedOp { key, op, claim, outcome })
    }

    /// The command that tells the log about an end. None: there is nothing to tell, or another operation has begun.
    fn handle_finished_op(&mut self, finished: &FinishedOp) -> Option<Command> {
        let FinishedOp { key, op, claim, outcome } = finished;
        if outcome.status == ExecStatus::NotRun && !planted(Planted::NotRunFails) {
            if self.on_exec_failed(key, claim, (op.kind, op.timeout), outcome) == ExecRetryDecision::Retry {
                if op.kind == ActionKind::Monitor {
                    self.postpone_monitor(key);
                    // The primary may well go on taking writes.
                    return self.is_awaited_monitor(key, op.began_index).then(|| self.report_command(finished));
                }
                return None;
            }
            if op.kind == ActionKind::Start && self.exec_retries.was_start_executed(key, op.epoch) {
                return Some(self.advance_command(key.clone(), op.epoch, Phase::Stopping));
            }
        } else {
            self.exec_retries.record_executed(key, op.kind, op.epoch);
        }
        match op.kind {
            ActionKind::Stop => self.finish_stop(finished),
            ActionKind::Probe => self.finish_probe(finished),
            ActionKind::Monitor => {
                let is_expected = self.finish_monitor(key, claim, outcome.monitor_result());
                (!is_expected || self.is_awaited_monitor(key, op.began_index)).then(|| self.report_command(finished))
            }
            ActionKind::Notify => self.notified_command(finished),
            ActionKind::Start if claim.phase == Phase::Running => {
                self.on_isolated_start_finished(key.clone(), claim, outcome.succeeded(ActionKind::Start));
                None
            }
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Reload => Some(self.report_command(finished)),
        }
    }

    /// A claim is released only after a probe has seen the instance stopped.
    fn finish_stop(&mut self, finished: &FinishedOp) -> Option<Command> {
        let FinishedOp { key, op, claim, outcome } = finished;
        let stop_succeeded = !finished.is_stop_verification() && outcome.succeeded(ActionKind::Stop);
        let is_proven_stopped = finished.is_stop_verification() && outcome.monitor_result().proves_stopped();
        // A stop that began without a commit also ends without one, even if the quorum came back in the meantime.
        let is_uncommitted =
            op.began_isolated || self.isolation.isolated_since.is_some() || claim.phase != Phase::Stopping;
        if is_uncommitted && !stop_succeeded {
            self.finish_isolated_stop(finished, is_proven_stopped);
            None
        } else if is_proven_stopped || stop_succeeded && planted(Planted::ReleasedUnseen) {
            Some(self.release_command(key, claim))
        } else if stop_succeeded {
            let definition = self.state.definitions.get(&claim.definition).cloned()?;
            let probe = self.run_agent(key, Some(claim.epoch), ActionKind::Probe, &definition, claim.role);
            self.ops.running.insert(key.clone(), ClaimOp { stage: OpStage::VerifyingStop(probe), ..op.clone() });
            None
        } else {
            Some(self.report_command(finished))
        }
    }

    fn finish_isolated_stop(&mut self, finished: &FinishedOp, is_proven_stopped: bool) {
        let FinishedOp { key, op, claim, .. } = finished;
        let should_restart = self.continue_isolated_restart(key, claim);
        match self.state.definitions.get(&claim.definition).cloned() {
            Some(definition) if is_proven_stopped && should_restart => {
                self.begin_op(key.clone(), claim, ActionKind::Start, &definition)
            }
            Some(_) | None => self.isolation.stopped(key, op.epoch, is_proven_stopped),
        }
    }

    fn finish_probe(&mut self, finished: &FinishedOp) -> Option<Command> {
        let FinishedOp { key, claim, outcome, .. } = finished;
        if claim.failure.as_ref().is_some_and(|failure| failure.blocked) {
            self.reprobes.on_claimed_probe_finished(key, outcome, self.now);
            return None;
        }
        // The probe before a stop (`probe_before_stop`).
        if claim.phase == Phase::Stopping {
            if !outcome.monitor_result().proves_stopped() {
                self.stop_without_commit(key.clone(), claim);
                return None;
            }
            if claim.never_arrived() {
                return Some(self.release_command(key, claim));
            }
        }
        Some(self.report_command(finished))
    }

    /// Releases a blocked claim whose instance a probe has seen stopped. The release is proposed until the log answers,
    /// and nothing else runs under the claim meanwhile, even if a commit unblocks it.
    pub(crate) fn begin_release(&mut self, key: &ClaimKey, claim: &Claim) {
        self.report_without_agent(key.clone(), claim, ActionKind::Stop, self.release_command(key, claim));
        self.propose_op_reports();
    }

    fn release_command(&self, key: &ClaimKey, claim: &Claim) -> Command {
        Command::Release { key: key.clone(), epoch: claim.epoch, incarnation: self.config.incarnation.clone() }
    }

    fn notified_command(&self, finished: &FinishedOp) -> Option<Command> {
        let (notice, stage) = finished.op.notice_round?;
        Some(Command::Notified(NoticeAnswer {
            notice,
            stage,
            key: finished.key.clone(),
            epoch: finished.op.epoch,
            incarnation: self.config.incarnation.clone(),
            status: self.compatible_status(finished.outcome.status),
            text: last_line(&finished.outcome.output),
        }))
    }

    fn report_command(&self, finished: &FinishedOp) -> Command {
        let FinishedOp { key, op, outcome, .. } = finished;
        let text = match finished.is_stop_verification() {
            true => format!("the stop ended, but a probe still says {:?}", outcome.monitor_result()),
            false => last_line(&outcome.output),
        };
        let status = match (finished.is_stop_verification(), outcome.status) {
            // The stop returned 0, but the probe says that the instance did not stop. Report that as a failure.
            (true, ExecStatus::Exited(0)) => ExecStatus::Exited(1),
            (_, status) => self.compatible_status(status),
        };
        Command::Report(OpReport {
            key: key.clone(),
            epoch: op.epoch,
            incarnation: self.config.incarnation.clone(),
            action: op.kind,
            status,
            reading: matches!(op.kind, ActionKind::Monitor | ActionKind::Probe).then(|| outcome.monitor_result()),
            began: op.began_index,
            duration_ms: outcome.duration.as_millis() as u64,
            text,
        })
    }

    /// Reports an operation as failed that never began.
    pub(crate) fn report_failed_without_running(
        &mut self,
        key: ClaimKey,
        claim: &Claim,
        kind: ActionKind,
        text: String,
    ) {
        if self.is_proposed(&ProposalTag::Op(key.clone())) {
            return;
        }
        let report = OpReport {
            key: key.clone(),
            epoch: claim.epoch,
            incarnation: self.config.incarnation.clone(),
            action: kind,
            status: ExecStatus::Failed,
            reading: None,
            began: self.state.index,
            duration_ms: 0,
            text,
        };
        self.report_without_agent(key, claim, kind, Command::Report(report));
    }

    /// Treats a command as the report of an operation, although no agent ran.
    fn report_without_agent(&mut self, key: ClaimKey, claim: &Claim, kind: ActionKind, command: Command) {
        let stage = OpStage::Reporting { command: Box::new(command), is_proposed: false };
        let (began_index, timeout) = (self.state.index, OperationSettings::DEFAULT_TIMEOUT);
        let op = ClaimOp {
            epoch: claim.epoch,
            kind,
            began_index,
            notice_round: None,
            began_isolated: false,
            timeout,
            stage,
        };
        self.ops.running.insert(key, op);
    }

    pub(crate) fn propose_op_reports(&mut self) {
        let unproposed: Vec<_> = self
            .ops
            .running
            .iter_mut()
            .filter_map(|(key, op)| match &mut op.stage {
                OpStage::Reporting { command, is_proposed } if !*is_proposed => {
                    Some((key.clone(), command.as_ref().clone()))
                }
                OpStage::Reporting { .. } | OpStage::Running(_) | OpStage::VerifyingStop(_) => None,
            })
            .collect();
        for (key, command) in unproposed {
            if self.propose_once(ProposalTag::Op(key.clone()), command)
                && let Some(ClaimOp { stage: OpStage::Reporting { is_proposed, .. }, .. }) =
                    self.ops.running.get_mut(&key)
            {
                *is_proposed = true;
            }
        }
    }
}

pub(crate) fn last_line(output: &str) -> String {
    let line = output.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
    line.trim().chars().take(MAX_OUTPUT_CHARS).collect()
}

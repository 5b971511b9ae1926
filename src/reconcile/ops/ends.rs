//! What the end of an operation means: a command for the log, a further operation, or nothing.

use super::exec_retries::Verdict;
use super::{Op, Stage};
use crate::node::Tag;
use crate::{Node, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, ExecStatus, Operation, Outcome};
use hafen_state::{Claim, ClaimKey, Command, NoticeAnswer, OpReport, Phase};

/// The last line of an agent's output is cut to this many characters in the log.
const MAX_TEXT: usize = 200;

/// An operation that has ended, and the claim that it ran under.
struct Ended {
    key: ClaimKey,
    op: Op,
    claim: Claim,
    outcome: Outcome,
}

impl Ended {
    /// Whether this is the end of the probe after a stop.
    fn verifies(&self) -> bool {
        matches!(self.op.stage, Stage::Verifying(_))
    }
}

impl Node {
    pub(crate) fn op_finished(&mut self, id: OpId, outcome: Outcome) {
        let Some(ended) = self.take_ended(id, outcome) else { return };
        if let Some(command) = self.follow_up(&ended) {
            self.ops.report(ended.key, ended.op, command);
        }
    }

    /// Removes the operation from the running ones. None: this node no longer has the claim, so the end means nothing.
    fn take_ended(&mut self, id: OpId, mut outcome: Outcome) -> Option<Ended> {
        let is_it = |op: &Op| matches!(op.stage, Stage::Running(op) | Stage::Verifying(op) if op == id);
        let key = self.ops.running.iter().find(|(_, op)| is_it(op)).map(|(key, _)| key.clone())?;
        let op = self.ops.running.remove(&key)?;
        if planted(Planted::LeftoversReleased) && outcome.status == ExecStatus::Lingering {
            outcome.status = ExecStatus::Exited(if matches!(op.stage, Stage::Verifying(_)) { 7 } else { 0 });
        }
        let claim = self.own_claim(&key).filter(|claim| claim.epoch == op.epoch).cloned()?;
        Some(Ended { key, op, claim, outcome })
    }

    /// The command that tells the log about an end. None: there is nothing to tell, or another operation has begun.
    fn follow_up(&mut self, ended: &Ended) -> Option<Command> {
        let Ended { key, op, claim, outcome } = ended;
        if outcome.status == ExecStatus::NotRun && !planted(Planted::NotRunFails) {
            if self.take_unrun(key, claim, (op.kind, op.timeout), outcome) == Verdict::Again {
                if op.kind == ActionKind::Monitor {
                    self.monitor_later(key);
                    // The primary may well go on taking writes.
                    return self.is_awaited_monitor(key, op.began).then(|| self.report_of(ended));
                }
                return None;
            }
            if op.kind == ActionKind::Start && self.unrun.has_begun(key, op.epoch) {
                return Some(self.advance(key.clone(), op.epoch, Phase::Stopping));
            }
        } else {
            self.unrun.ran(key, op.kind, op.epoch);
        }
        match op.kind {
            ActionKind::Stop => self.end_stop(ended),
            ActionKind::Probe => self.end_probe(ended),
            ActionKind::Monitor => {
                let expected = self.end_monitor(key, claim, outcome.reading());
                (!expected || self.is_awaited_monitor(key, op.began)).then(|| self.report_of(ended))
            }
            ActionKind::Notify => self.answer_notice(ended),
            ActionKind::Start if claim.phase == Phase::Running => {
                self.restarted_alone(key.clone(), claim, outcome.succeeded(ActionKind::Start));
                None
            }
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Reload => Some(self.report_of(ended)),
        }
    }

    /// A claim is released only after a probe has seen the instance stopped.
    fn end_stop(&mut self, ended: &Ended) -> Option<Command> {
        let Ended { key, op, claim, outcome } = ended;
        let ran = !ended.verifies() && outcome.succeeded(ActionKind::Stop);
        let gone = ended.verifies() && outcome.reading().proves_stopped();
        // A stop that began without a commit also ends without one, even if the quorum came back in the meantime.
        let alone = op.alone || self.isolation.since.is_some() || claim.phase != Phase::Stopping;
        if alone && !ran {
            self.end_stop_alone(ended, gone);
            None
        } else if gone || ran && planted(Planted::ReleasedUnseen) {
            Some(self.release(key, claim))
        } else if ran {
            let definition = self.state.definitions.get(&claim.definition).cloned()?;
            let probe = self.run(key, Some(claim.epoch), ActionKind::Probe, &definition, claim.role);
            self.ops.running.insert(key.clone(), Op { stage: Stage::Verifying(probe), ..op.clone() });
            None
        } else {
            Some(self.report_of(ended))
        }
    }

    fn end_stop_alone(&mut self, ended: &Ended, gone: bool) {
        let Ended { key, op, claim, .. } = ended;
        let goes_on = self.goes_on_alone(key, claim);
        match self.state.definitions.get(&claim.definition).cloned() {
            Some(definition) if gone && goes_on => self.begin(key.clone(), claim, ActionKind::Start, &definition),
            Some(_) | None => self.isolation.stopped(key, op.epoch, gone),
        }
    }

    fn end_probe(&mut self, ended: &Ended) -> Option<Command> {
        let Ended { key, claim, outcome, .. } = ended;
        if claim.failure.as_ref().is_some_and(|failure| failure.blocked) {
            self.looks.saw_claimed(key, outcome, self.now);
            return None;
        }
        // The probe before a stop (`looks_first`).
        if claim.phase == Phase::Stopping {
            if !outcome.reading().proves_stopped() {
                self.stop_alone(key.clone(), claim);
                return None;
            }
            if claim.never_arrived() {
                return Some(self.release(key, claim));
            }
        }
        Some(self.report_of(ended))
    }

    /// Releases a blocked claim whose instance a probe has seen stopped. The release is proposed until the log answers,
    /// and nothing else runs under the claim meanwhile, even if a commit unblocks it.
    pub(crate) fn begin_release(&mut self, key: &ClaimKey, claim: &Claim) {
        self.report_without_agent(key.clone(), claim, ActionKind::Stop, self.release(key, claim));
        self.report_ops();
    }

    fn release(&self, key: &ClaimKey, claim: &Claim) -> Command {
        Command::Release { key: key.clone(), epoch: claim.epoch, incarnation: self.config.incarnation.clone() }
    }

    fn answer_notice(&self, ended: &Ended) -> Option<Command> {
        let (notice, stage) = ended.op.round?;
        Some(Command::Notified(NoticeAnswer {
            notice,
            stage,
            key: ended.key.clone(),
            epoch: ended.op.epoch,
            incarnation: self.config.incarnation.clone(),
            status: self.told_status(ended.outcome.status),
            text: last_line(&ended.outcome.output),
        }))
    }

    fn report_of(&self, ended: &Ended) -> Command {
        let Ended { key, op, outcome, .. } = ended;
        let text = match ended.verifies() {
            true => format!("the stop ended, but a probe still says {:?}", outcome.reading()),
            false => last_line(&outcome.output),
        };
        let status = match (ended.verifies(), outcome.status) {
            // The stop returned 0, but the probe says that the instance did not stop. Report that as a failure.
            (true, ExecStatus::Exited(0)) => ExecStatus::Exited(1),
            (_, status) => self.told_status(status),
        };
        Command::Report(OpReport {
            key: key.clone(),
            epoch: op.epoch,
            incarnation: self.config.incarnation.clone(),
            action: op.kind,
            status,
            reading: matches!(op.kind, ActionKind::Monitor | ActionKind::Probe).then(|| outcome.reading()),
            began: op.began,
            duration_ms: outcome.duration.as_millis() as u64,
            text,
        })
    }

    /// Reports an operation as failed that never began.
    pub(crate) fn fail_unbegun(&mut self, key: ClaimKey, claim: &Claim, kind: ActionKind, text: String) {
        if self.is_proposed(&Tag::Op(key.clone())) {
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
        let stage = Stage::Reporting { command: Box::new(command), proposed: false };
        let (began, timeout) = (self.state.index, Operation::TIMEOUT);
        let op = Op { epoch: claim.epoch, kind, began, round: None, alone: false, timeout, stage };
        self.ops.running.insert(key, op);
    }

    pub(crate) fn report_ops(&mut self) {
        let waiting: Vec<_> = self
            .ops
            .running
            .iter_mut()
            .filter_map(|(key, op)| match &mut op.stage {
                Stage::Reporting { command, proposed } if !*proposed => Some((key.clone(), command.as_ref().clone())),
                Stage::Reporting { .. } | Stage::Running(_) | Stage::Verifying(_) => None,
            })
            .collect();
        for (key, command) in waiting {
            if self.propose_once(Tag::Op(key.clone()), command)
                && let Some(Op { stage: Stage::Reporting { proposed, .. }, .. }) = self.ops.running.get_mut(&key)
            {
                *proposed = true;
            }
        }
    }
}

pub(crate) fn last_line(output: &str) -> String {
    let line = output.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
    line.trim().chars().take(MAX_TEXT).collect()
}

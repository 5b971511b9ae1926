//! Operations under claims: start, stop, promote, demote, reload, migrate, notify, and the monitors of running
//! instances.
//!
//! An instance has only one operation at a time. When an operation has ended, its report is proposed until the log
//! accepts or refuses it. Until then nothing else is done to that instance.

mod address_repairs;
mod completion;
mod exec_retries;
mod migrations;
mod monitors;
mod notices;
mod steps;

pub(crate) use completion::{OpResultToForward, OpWithoutQuorum};
pub(crate) use steps::StepBlockers;

use crate::OpId;
use crate::agent_call::{AgentCall, CloneNotifyRound, MonitorKind};
use crate::context::Context;
use crate::isolation::QuorumLossHandler;
use crate::output::Output;
use crate::problems::LocalProblem;
use crate::proposals::Proposals;
use address_repairs::AddressRepairs;
use exec_retries::AgentExecRetries;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, Epoch, InstanceId, LogIndex, MonitorResult, OperationSettings, ResourceId};
use hafen_state::{Claim, ClaimKey, Command, Phase, Refusal};
use migrations::Migrations;
use monitors::Monitors;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The operations of this node on the instances that it has claimed.
#[derive(Debug, Clone, Default)]
pub(crate) struct InstanceOperations {
    current_ops: BTreeMap<ClaimKey, InstanceOperation>,
    monitors: Monitors,
    exec_retries: AgentExecRetries,
    migrations: Migrations,
    address_repairs: AddressRepairs,
}

#[derive(Debug, Clone)]
struct InstanceOperation {
    epoch: Epoch,
    kind: ActionKind,
    /// Only for a monitor.
    monitor_kind: MonitorKind,
    /// The index of the last log entry that this node had applied when the operation began.
    log_index_at_start: LogIndex,
    /// Only for the action `notify`: which announced operation it is about, and whether it comes before or after that
    /// operation.
    notify_round: Option<CloneNotifyRound>,
    /// Whether the operation began while this node had no quorum. The log then has no record of it.
    began_without_quorum: bool,
    /// The operation's time-out. If the agent cannot be run at all, the operation is retried for this long.
    timeout: Duration,
    stage: OpStage,
}

#[derive(Debug, Clone)]
enum OpStage {
    Running(OpId),
    /// The stop has ended. A probe checks that the instance is stopped.
    VerifyingStop(OpId),
    /// The operation has ended. Its report is proposed until the log accepts or refuses it.
    Reporting {
        command: Box<Command>,
        is_proposed: bool,
    },
}

impl OpStage {
    fn reporting(command: Command) -> Self {
        Self::Reporting { command: Box::new(command), is_proposed: false }
    }
}

impl InstanceOperation {
    /// The report of an operation that has ended.
    fn report(&self) -> Option<&Command> {
        match &self.stage {
            OpStage::Reporting { command, .. } => Some(command),
            OpStage::Running(_) | OpStage::VerifyingStop(_) => None,
        }
    }

    fn is_report_proposed(&self) -> bool {
        matches!(self.stage, OpStage::Reporting { is_proposed: true, .. })
    }
}

impl InstanceOperations {
    pub fn is_idle(&self) -> bool {
        self.current_ops.is_empty()
    }

    /// Whether an operation other than a monitor or a probe is under way.
    pub fn is_changing_services(&self) -> bool {
        self.current_ops
            .values()
            .any(|op| !matches!(op.kind, ActionKind::Monitor | ActionKind::Probe) && op.report().is_none())
    }

    /// Whether no operation on this instance is under way.
    pub fn is_instance_idle(&self, key: &ClaimKey) -> bool {
        !self.current_ops.contains_key(key)
    }

    /// Whether this instance may be stopped now without a quorum. No agent may be running for it or waiting for a
    /// retry, and no release of its claim may be pending.
    pub fn may_stop_without_quorum(&self, key: &ClaimKey) -> bool {
        let is_agent_running = self.current_ops.get(key).is_some_and(|op| op.report().is_none());
        !is_agent_running && !self.is_claim_release_pending(key) && !self.exec_retries.is_waiting_for_retry(key)
    }

    /// Whether a probe has seen this instance stopped, and only the commit of its release is missing.
    pub fn is_claim_release_pending(&self, key: &ClaimKey) -> bool {
        matches!(self.current_ops.get(key).and_then(InstanceOperation::report), Some(Command::Release { .. }))
    }

    /// Whether a monitor has found a failure of this instance that could not be reported yet.
    pub fn has_unreported_failure(&self, key: &ClaimKey) -> bool {
        let Some(op) = self.current_ops.get(key) else { return false };
        if op.kind != ActionKind::Monitor {
            return false;
        }
        match op.report() {
            // A primary's monitor is also reported when it succeeds, while it is unclear whether a replica is in sync.
            // Such a report is not a failure.
            Some(Command::Report(report)) => report.reading != Some(MonitorResult::RunningPromoted),
            Some(_) => true,
            None => false,
        }
    }

    /// Whether a monitor of this daemon has found the instance running.
    pub fn was_seen_running(&self, key: &ClaimKey) -> bool {
        self.monitors.was_seen_running(key)
    }

    /// Whether the agent's start never ran under this claim, so that there is nothing to stop. False if an earlier
    /// daemon process had the claim, because that process may have run the start.
    pub fn was_never_started(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let is_fresh_claim = claim.phase == Phase::Starting && claim.granted_at == claim.changed_at;
        is_fresh_claim
            && self.exec_retries.is_retrying_start(key)
            && !self.exec_retries.was_start_executed(key, claim.epoch)
    }

    /// When this node must next run a monitor or retry an operation.
    pub fn next_due(&self, isolation: &QuorumLossHandler, proposals: &Proposals) -> Option<Duration> {
        let next_monitor = self.monitors.next_due(|key| {
            self.is_instance_idle(key)
                && !isolation.has_uncommitted_stop(key)
                && !proposals.has_pending_claim_command(key)
        });
        [next_monitor, self.exec_retries.next_due()].into_iter().flatten().min()
    }

    pub fn problems(&self, cx: &Context) -> Vec<LocalProblem> {
        self.exec_retries.problems(cx)
    }

    /// Removes the retry delays that have expired.
    pub fn expire_delays(&mut self, now: Duration) {
        self.exec_retries.expire_delays(now);
    }

    pub fn set_resources_without_carrier(&mut self, resources: BTreeSet<ResourceId>) {
        self.address_repairs.without_carrier = resources;
    }

    /// Makes the monitor of this instance due now.
    pub fn monitor_now(&mut self, instance: &InstanceId, now: Duration) {
        self.monitors.make_monitor_due(instance, now);
    }

    /// Ends the operation on this instance, because the log has accepted or refused its report. A refusal means that
    /// the state has changed in the meantime, so the report is not repeated. A monitor is, because it may have found
    /// a failure that would otherwise go unnoticed for a whole interval.
    pub fn on_report_answered(&mut self, key: &ClaimKey, answer: &Result<(), Refusal>, now: Duration) {
        let Some(op) = self.current_ops.get(key).filter(|op| op.is_report_proposed()) else { return };
        if op.kind == ActionKind::Monitor && *answer == Err(Refusal::StaleObservation) {
            self.monitors.repeat(key, op.monitor_kind, now);
        }
        self.current_ops.remove(key);
    }

    /// Marks the report of an operation to be proposed again, because its proposal has failed.
    pub fn on_report_failed(&mut self, key: &ClaimKey) {
        if let Some(InstanceOperation { stage: OpStage::Reporting { is_proposed, .. }, .. }) =
            self.current_ops.get_mut(key)
        {
            *is_proposed = false;
        }
    }

    /// Drops the reports, monitors and retries of claims that this node no longer holds.
    pub fn on_committed(&mut self, cx: &Context, out: &mut Output) {
        self.retain_claims(|key, epoch| cx.own_claim_with_epoch(key, epoch).is_some(), out);
        self.exec_retries.forget_ended_claims(&cx.state);
    }

    /// Drops all pending reports and all monitors. Operations whose agents still run are tracked until they end.
    pub fn forget_all_claims(&mut self, out: &mut Output) {
        self.retain_claims(|_, _| false, out);
    }

    fn retain_claims(&mut self, is_held: impl Fn(&ClaimKey, Epoch) -> bool, out: &mut Output) {
        self.current_ops.retain(|key, op| is_held(key, op.epoch) || op.report().is_none());
        self.monitors.retain_claims(is_held, out);
    }

    /// Proposes the reports of the operations that have ended.
    pub fn propose_reports(&mut self, out: &mut Output) {
        for (key, op) in &mut self.current_ops {
            if let OpStage::Reporting { command, is_proposed } = &mut op.stage
                && !*is_proposed
            {
                *is_proposed = out.propose_for_claim(key, Command::clone(command));
            }
        }
    }

    /// Runs the monitors for whose results the cluster waits after a maintenance.
    pub fn run_post_maintenance_monitors(&mut self, cx: &Context, out: &mut Output) {
        if cx.state.awaited_monitors.is_empty() || cx.is_isolated() {
            return;
        }
        for (key, claim) in cx.local_claims() {
            if cx.state.pending_post_maintenance_monitor(key).is_some() && cx.own_claim(key).is_some() {
                self.start_unscheduled_monitor(cx, key, claim, out);
            }
        }
    }

    /// Runs an unscheduled monitor, unless the instance is busy or commands about its claim are in backoff.
    pub fn start_unscheduled_monitor(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim, out: &mut Output) {
        if self.is_instance_idle(key) && !out.proposals.is_claim_command_in_backoff(key) {
            self.start(cx, key, claim, ActionKind::Monitor, out);
        }
    }

    /// Runs the recurring monitors of all running instances, and asks the daemon to watch their processes.
    pub fn run_monitors(&mut self, cx: &Context, isolation: &QuorumLossHandler, out: &mut Output) {
        self.monitors.pause_failed_and_drop_stopped(cx);
        for (key, claim) in cx.local_claims() {
            self.monitors.update_schedule(cx, key, claim, out);
            if self.is_instance_idle(key)
                && !isolation.has_uncommitted_stop(key)
                && let Some(monitor_kind) = self.monitors.due_monitor(cx, key, claim)
            {
                self.start_with_monitor_kind(cx, key, claim, (ActionKind::Monitor, monitor_kind), out);
            }
        }
    }

    /// Starts an operation that the committed phase of the claim allows.
    pub fn start(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim, kind: ActionKind, out: &mut Output) {
        self.start_with_monitor_kind(cx, key, claim, (kind, MonitorKind::Regular), out);
    }

    fn start_with_monitor_kind(
        &mut self,
        cx: &Context,
        key: &ClaimKey,
        claim: &Claim,
        (mut kind, monitor_kind): (ActionKind, MonitorKind),
        out: &mut Output,
    ) {
        if kind == ActionKind::Stop && migrations::needs_probe_before_stop(cx, key, claim) {
            kind = ActionKind::Probe;
        }
        let definition = if kind == ActionKind::Reload {
            cx.state.reloading_definition(key)
        } else if kind == ActionKind::Stop && planted(Planted::StopsWithNewParams) {
            cx.state.current_definition(&key.instance.resource).map(|(_, definition)| definition)
        } else {
            cx.state.definitions.get(&claim.definition)
        };
        let Some(definition) = definition else { return };
        // This node has proposed a command that changes this claim. Run no agent until the log has accepted or refused
        // that command.
        if out.proposals.has_pending_claim_command(key) && !planted(Planted::ActsAfterRelease) {
            return;
        }
        let agent_call = AgentCall { monitor_kind, ..AgentCall::under_claim(key, claim, kind, definition) };
        self.run_agent(cx, claim, &agent_call, out);
    }

    /// Starts or stops an instance without recording that in the log first. The caller must ensure that no release of
    /// this claim is pending.
    pub fn run_action_without_commit(
        &mut self,
        cx: &Context,
        key: &ClaimKey,
        claim: &Claim,
        kind: ActionKind,
        out: &mut Output,
    ) {
        if let Some(definition) = cx.state.definitions.get(&claim.definition) {
            self.run_agent(cx, claim, &AgentCall::under_claim(key, claim, kind, definition), out);
        }
    }

    /// Releases a claim that a failure has blocked, after a probe has found its instance stopped. The release is
    /// proposed until the log accepts or refuses it. Meanwhile nothing else runs under the claim, even if an operator's
    /// cleanup unblocks the claim.
    pub fn release(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim, out: &mut Output) {
        if planted(Planted::BlockedReleaseIsForgotten) {
            out.propose_for_claim(key, release_command(cx, key, claim));
            return;
        }
        self.report_without_agent(cx, key, claim, ActionKind::Stop, release_command(cx, key, claim));
        self.propose_reports(out);
    }

    fn run_agent(&mut self, cx: &Context, claim: &Claim, agent_call: &AgentCall<'_>, out: &mut Output) {
        let op = InstanceOperation {
            epoch: claim.epoch,
            kind: agent_call.kind,
            monitor_kind: agent_call.monitor_kind,
            log_index_at_start: cx.state.index,
            notify_round: agent_call.notify_round,
            began_without_quorum: cx.is_isolated(),
            timeout: agent_call.timeout(&cx.state),
            stage: OpStage::Running(agent_call.run(cx, out)),
        };
        self.current_ops.insert(agent_call.key.clone(), op);
    }

    /// Queues a command as if it were the report of a finished operation, although no agent ran. The instance stays
    /// busy until the log accepts or refuses the command.
    fn report_without_agent(
        &mut self,
        cx: &Context,
        key: &ClaimKey,
        claim: &Claim,
        kind: ActionKind,
        command: Command,
    ) {
        let op = InstanceOperation {
            epoch: claim.epoch,
            kind,
            monitor_kind: MonitorKind::Regular,
            log_index_at_start: cx.state.index,
            notify_round: None,
            began_without_quorum: false,
            timeout: OperationSettings::DEFAULT_TIMEOUT,
            stage: OpStage::reporting(command),
        };
        self.current_ops.insert(key.clone(), op);
    }
}

fn release_command(cx: &Context, key: &ClaimKey, claim: &Claim) -> Command {
    Command::Release { key: key.clone(), epoch: claim.epoch, incarnation: cx.incarnation().clone() }
}

//! Operations under claims: start, stop, promote, demote, reload, migrate, notify, and the monitors of running
//! instances.
//!
//! An instance has only one operation at a time. After an operation has ended, it is reported until the log has
//! answered. Until then nothing else is done to that instance.
//!
//! `ends`: what the end of an operation means. `monitors`: the recurring monitors.

mod completion;
pub(crate) mod exec_retries;
pub(crate) mod migrations;
mod monitors;
pub(crate) mod notices;

pub(super) use completion::last_line;

use super::node::ProposalTag;
use super::{Effect, Node, OpId, ReconcilerConfig};
use hafen_model::planted::{Planted, planted};
use hafen_model::{
    ActionKind, AgentRequest, Epoch, InstanceDefinition, InstanceId, LogIndex, MonitorResult, OpName,
    OperationSettings, Role,
};
use hafen_plan::StepKind;
use hafen_state::{Claim, ClaimKey, Command, Phase, SEEN_INDEX_LEVEL, State};
use monitors::{ActionSettings, MonitorSchedule, PAUSED, monitor_for_role};
use notices::NoticeRound;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// When a process of an instance ends, its monitor runs at once, but not sooner than this after the last monitor.
const MIN_MONITOR_GAP: Duration = Duration::from_millis(100);

/// The operations of this node on the instances that it has claimed.
#[derive(Debug, Clone, Default)]
pub(super) struct ClaimOps {
    running: BTreeMap<ClaimKey, ClaimOp>,
    monitors: BTreeMap<ClaimKey, MonitorSchedule>,
    /// Instances whose processes are being watched.
    watched: BTreeMap<ClaimKey, Epoch>,
    /// For each instance that must migrate: since when its target is not heard. After a failed migration: when the
    /// source was last probed.
    pub(super) migration_timers: BTreeMap<ClaimKey, Duration>,
}

#[derive(Debug, Clone)]
struct ClaimOp {
    epoch: Epoch,
    kind: ActionKind,
    began_index: LogIndex,
    /// For a `notify`: the notice and its stage.
    notice_round: Option<NoticeRound>,
    /// Begun without a quorum, so no commit asked for it.
    began_isolated: bool,
    /// The operation's time-out. If the operation cannot be run, it is also tried again for this long.
    timeout: Duration,
    stage: OpStage,
}

#[derive(Debug, Clone)]
enum OpStage {
    Running(OpId),
    /// The stop has ended. A probe checks that the instance is stopped.
    VerifyingStop(OpId),
    /// The operation has ended. Its report is proposed until the log has answered.
    Reporting {
        command: Box<Command>,
        is_proposed: bool,
    },
}

impl ClaimOps {
    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// When the next monitor is due that can run now.
    pub fn next_due(&self, is_blocked: impl Fn(&ClaimKey) -> bool) -> Option<Duration> {
        let runnable = self.monitors.iter().filter(|(key, _)| !self.running.contains_key(key) && !is_blocked(key));
        runnable.map(|(_, monitor)| monitor.next_due()).filter(|due| *due != PAUSED).min()
    }

    /// A process of this instance has ended, so its monitor is due now.
    pub fn monitor_now(&mut self, instance: &InstanceId, now: Duration) {
        for (key, monitor) in &mut self.monitors {
            if &key.instance == instance {
                monitor.due_at = monitor.due_at.min(now.max(monitor.last_finished_at + MIN_MONITOR_GAP));
            }
        }
    }

    /// The log has answered a report, so the operation is over. If the report was refused, the state has changed in the
    /// meantime.
    pub fn on_report_answered(&mut self, key: &ClaimKey) {
        if matches!(self.running.get(key), Some(ClaimOp { stage: OpStage::Reporting { is_proposed: true, .. }, .. })) {
            self.running.remove(key);
        }
    }

    pub fn on_report_failed(&mut self, key: &ClaimKey) {
        if let Some(ClaimOp { stage: OpStage::Reporting { is_proposed, .. }, .. }) = self.running.get_mut(key) {
            *is_proposed = false;
        }
    }

    /// Drops the reports and monitors of claims that this node no longer has. Operations that still run are kept until
    /// they end.
    pub fn forget_lost_claims(&mut self, state: &State, config: &ReconcilerConfig, effects: &mut Vec<Effect>) {
        let is_held = |key: &ClaimKey, epoch: Epoch| {
            state.claims.get(key).is_some_and(|claim| claim.epoch == epoch && claim.incarnation == config.incarnation)
        };
        self.running.retain(|key, op| is_held(key, op.epoch) || !matches!(op.stage, OpStage::Reporting { .. }));
        self.monitors.retain(|key, monitor| is_held(key, monitor.epoch));
        self.watched.retain(|key, epoch| {
            let keep = is_held(key, *epoch);
            if !keep {
                effects.push(Effect::UnwatchProcesses { instance: key.instance.clone() });
            }
            keep
        });
    }

    fn queue_report(&mut self, key: ClaimKey, op: ClaimOp, command: Command) {
        let stage = OpStage::Reporting { command: Box::new(command), is_proposed: false };
        self.running.insert(key, ClaimOp { stage, ..op });
    }

    /// Whether a stop without a commit may begin: no agent works on this instance, and no release is under way.
    pub fn may_stop_in_isolation(&self, key: &ClaimKey) -> bool {
        match self.running.get(key).map(|op| &op.stage) {
            None => true,
            Some(OpStage::Running(_) | OpStage::VerifyingStop(_)) => false,
            Some(OpStage::Reporting { command, .. }) => !matches!(**command, Command::Release { .. }),
        }
    }

    /// Whether a probe has seen this instance stopped, and only the commit of its release is missing.
    pub fn is_releasing(&self, key: &ClaimKey) -> bool {
        matches!(self.running.get(key), Some(ClaimOp { stage: OpStage::Reporting { command, .. }, .. })
            if matches!(**command, Command::Release { .. }))
    }

    /// Whether a monitor has found a failure of this instance that could not be reported yet.
    pub fn has_unreported_failure(&self, key: &ClaimKey) -> bool {
        let Some(ClaimOp { kind: ActionKind::Monitor, stage: OpStage::Reporting { command, .. }, .. }) =
            self.running.get(key)
        else {
            return false;
        };
        // A primary also reports that it is well, if a replica is in doubt.
        !matches!(&**command, Command::Report(report) if report.reading == Some(MonitorResult::RunningPromoted))
    }

    /// Whether the monitor that runs or begins now is the deep one.
    fn is_deep_monitor(&self, key: &ClaimKey) -> bool {
        self.monitors.get(key).is_some_and(|monitor| monitor.is_deep)
    }

    /// Whether no operation on this instance is under way.
    pub fn is_free(&self, key: &ClaimKey) -> bool {
        !self.running.contains_key(key)
    }
}

impl Node {
    /// Continues every step of the graph that this node must do and that does not wait for another step.
    pub(super) fn run_ready_steps(&mut self) {
        let ready: Vec<_> =
            self.graph.ready(&self.config.node).map(|step| (step.kind.clone(), step.key.clone())).collect();
        let mut ready = ready;
        let ignores_order = planted(Planted::OrderIgnored) || planted(Planted::StartsUntold);
        if ignores_order {
            let all_starts =
                self.graph.steps().filter(|step| step.key.node == self.config.node && step.kind == StepKind::Start);
            ready.extend(all_starts.map(|step| (step.kind.clone(), step.key.clone())));
        }
        let is_migrating_out =
            |key: &ClaimKey| ready.iter().any(|(kind, other)| *kind == StepKind::MigrateTo && other == key);
        self.ops.migration_timers.retain(|key, _| is_migrating_out(key));
        let has_uncommitted_stops = self.isolation.has_uncommitted_stops() || self.is_isolated_stop_running();
        for (kind, key) in ready {
            let running_op = self.ops.running.get(&key);
            let is_finished = |op: &ClaimOp| {
                planted(Planted::ActsAfterRelease)
                    && op.kind == ActionKind::Stop
                    && matches!(op.stage, OpStage::Reporting { is_proposed: true, .. })
            };
            if running_op.is_some_and(|op| !is_finished(op))
                || self.isolation.isolated_since.is_some()
                || self.exec_retries.is_waiting(&key)
            {
                continue;
            }
            // A service that was stopped without a quorum still looks as if it ran. So start and promote nothing before
            // the log knows about the stop, and do nothing else to that service. A node without a leader, or one that
            // has just found a leader, does not know either what has ended elsewhere.
            let is_start_or_promote = matches!(kind, StepKind::Start | StepKind::Promote);
            if is_start_or_promote && (has_uncommitted_stops || !self.is_up_to_date())
                || self.isolation.has_stopped(&key)
            {
                continue;
            }
            if kind != StepKind::Probe && self.waits_for_files(&kind, &key.instance.resource) {
                continue;
            }
            let claim = self.own_claim(&key).cloned();
            match (kind, claim) {
                (StepKind::Start, None) => self.request_claim(key),
                (StepKind::Start, Some(claim)) if claim.phase == Phase::Starting => {
                    if self.are_prerequisites_running(&claim) {
                        self.start_op(key, &claim, ActionKind::Start);
                    }
                }
                (StepKind::Stop, Some(claim)) => self.advance_then_run(key, &claim, Phase::Stopping, ActionKind::Stop),
                (StepKind::Promote, Some(claim)) => {
                    self.advance_then_run(key, &claim, Phase::Promoting, ActionKind::Promote)
                }
                (StepKind::Demote, Some(claim)) => {
                    self.advance_then_run(key, &claim, Phase::Demoting, ActionKind::Demote)
                }
                (StepKind::Reload, Some(claim)) => {
                    self.advance_then_run(key, &claim, Phase::Reloading, ActionKind::Reload)
                }
                (StepKind::Notify { notice }, Some(_)) => self.notify(key, notice),
                (StepKind::MigrateTo, Some(claim)) => self.migrate_out(key, &claim),
                (StepKind::MigrateFrom, Some(claim)) if claim.phase == Phase::MigratingFrom => {
                    if self.state.has_source_sent(&key.instance) {
                        self.start_op(key, &claim, ActionKind::MigrateFrom);
                    }
                }
                // The state has changed since the graph was made, or another function handles this step.
                (
                    StepKind::Start
                    | StepKind::Stop
                    | StepKind::Promote
                    | StepKind::Demote
                    | StepKind::Probe
                    | StepKind::Fence { .. }
                    | StepKind::Reload
                    | StepKind::MigrateTo
                    | StepKind::MigrateFrom
                    | StepKind::Notify { .. },
                    _,
                ) => {}
            }
        }
        if self.isolation.isolated_since.is_none() {
            self.announce_operations();
            self.propose_op_reports();
        }
    }

    /// Whether a stop is running here that the log does not know about. It began without a quorum, and it goes on when
    /// the quorum is back.
    fn is_isolated_stop_running(&self) -> bool {
        self.ops.running.iter().any(|(key, op)| {
            let claim = self.own_claim(key).filter(|claim| claim.epoch == op.epoch);
            op.kind == ActionKind::Stop && claim.is_some_and(|claim| claim.phase != Phase::Stopping)
        })
    }

    /// Whether the instances that this claim was granted after still run. A new daemon repeats a start that an earlier
    /// one began. In the meantime another node may have stopped those instances without a quorum.
    fn are_prerequisites_running(&self, claim: &Claim) -> bool {
        let is_running = |prerequisite: &InstanceId| {
            let mut claims =
                self.state.claims_of(&prerequisite.resource).filter(|(key, _)| &key.instance == prerequisite);
            claims.any(|(_, claim)| claim.is_running())
        };
        claim.after.iter().all(is_running) || planted(Planted::OrderIgnored)
    }

    /// The claim on this key, if this incarnation has it.
    pub(super) fn own_claim(&self, key: &ClaimKey) -> Option<&Claim> {
        let is_own = |claim: &&Claim| {
            let is_same_boot =
                claim.incarnation.boot == self.config.incarnation.boot && planted(Planted::ActsBeforeJoin);
            claim.incarnation == self.config.incarnation || is_same_boot
        };
        self.state.claims.get(key).filter(is_own)
    }

    fn request_claim(&mut self, key: ClaimKey) {
        let Some(assignment) = self.state.assignment.get(&key.instance) else { return };
        if self.is_leaving() {
            return;
        }
        let command = Command::Claim {
            key: key.clone(),
            incarnation: self.config.incarnation.clone(),
            assignment: assignment.index,
        };
        self.propose_once(ProposalTag::Op(key), command);
    }

    /// First commits the phase, then starts the operation.
    fn advance_then_run(&mut self, key: ClaimKey, claim: &Claim, phase: Phase, kind: ActionKind) {
        if claim.phase == phase
            && claim.failure.as_ref().is_none_or(|failure| failure.action != kind || kind == ActionKind::Stop)
        {
            self.start_op(key, claim, kind);
        } else {
            let command = self.advance_command(key.clone(), claim.epoch, phase);
            self.propose_once(ProposalTag::Op(key), command);
        }
    }

    /// The command that moves a claim of this node to another phase, decided from the newest state.
    pub(super) fn advance_command(&self, key: ClaimKey, epoch: Epoch, to: Phase) -> Command {
        let (incarnation, seen_index) = (self.config.incarnation.clone(), self.state.index);
        match self.state.feature_level >= SEEN_INDEX_LEVEL {
            true => Command::AdvanceSeen { key, epoch, incarnation, seen_index, to },
            false => Command::Advance { key, epoch, incarnation, to },
        }
    }

    pub(super) fn start_op(&mut self, key: ClaimKey, claim: &Claim, kind: ActionKind) {
        let kind = self.probe_before_stop(&key, claim, kind);
        let definition = match kind {
            ActionKind::Reload => self.state.reloading_definition(&key),
            ActionKind::Stop if planted(Planted::StopsWithNewParams) => {
                self.state.current_definition(&key.instance.resource).map(|(_, definition)| definition)
            }
            _ => self.state.definitions.get(&claim.definition),
        };
        let Some(definition) = definition.cloned() else { return };
        // A command that changes this claim is under way. Wait for its outcome.
        if self.is_proposed(&ProposalTag::Op(key.clone())) && !planted(Planted::ActsAfterRelease) {
            return;
        }
        self.begin_op(key, claim, kind, &definition);
    }

    /// Stops an instance without waiting for a commit, because there is no quorum. No release of this claim may be
    /// under way.
    pub(super) fn stop_without_commit(&mut self, key: ClaimKey, claim: &Claim) {
        let Some(definition) = self.state.definitions.get(&claim.definition).cloned() else { return };
        self.begin_op(key, claim, ActionKind::Stop, &definition);
    }

    fn begin_op(&mut self, key: ClaimKey, claim: &Claim, kind: ActionKind, definition: &Arc<InstanceDefinition>) {
        let op = self.run_agent(&key, Some(claim.epoch), kind, definition, claim.role);
        let began_index = self.state.index;
        let timeout = self.action_settings(&key, definition, kind, claim.role).timeout;
        let began_isolated = self.isolation.isolated_since.is_some();
        let op = ClaimOp {
            epoch: claim.epoch,
            kind,
            began_index,
            notice_round: None,
            began_isolated,
            timeout,
            stage: OpStage::Running(op),
        };
        self.ops.running.insert(key, op);
    }

    pub(super) fn begin_notify(&mut self, key: ClaimKey, claim: &Claim, notice_round: NoticeRound) {
        let Some(definition) = self.state.definitions.get(&claim.definition).cloned() else { return };
        let (kind, began_index) = (ActionKind::Notify, self.state.index);
        let op = self.run_agent_with_notice(&key, Some(claim.epoch), kind, &definition, claim.role, Some(notice_round));
        let stage = OpStage::Running(op);
        let timeout = self.action_settings(&key, &definition, kind, claim.role).timeout;
        let notice_round = Some(notice_round);
        self.ops.running.insert(
            key,
            ClaimOp { epoch: claim.epoch, kind, began_index, notice_round, began_isolated: false, timeout, stage },
        );
    }

    /// Runs an agent and returns the number of the operation.
    pub(super) fn run_agent(
        &mut self,
        key: &ClaimKey,
        epoch: Option<Epoch>,
        kind: ActionKind,
        definition: &Arc<InstanceDefinition>,
        role: Role,
    ) -> OpId {
        self.run_agent_with_notice(key, epoch, kind, definition, role, None)
    }

    fn run_agent_with_notice(
        &mut self,
        key: &ClaimKey,
        epoch: Option<Epoch>,
        kind: ActionKind,
        definition: &Arc<InstanceDefinition>,
        role: Role,
        notice_round: Option<NoticeRound>,
    ) -> OpId {
        let op = self.next_op_id();
        let ActionSettings { interval, timeout, depth } = self.action_settings(key, definition, kind, role);
        let files = self.files_for_action(key, kind, definition);
        let request = AgentRequest {
            kind,
            instance: key.instance.clone(),
            definition: Arc::clone(definition),
            epoch,
            node: self.config.node.clone(),
            timeout,
            interval,
            depth,
            peer: self.migration_peer(key, kind),
            notice: self.notice_view(key, kind, notice_round),
            // In OCF 1.1, `reload` makes the service read its files again.
            legacy_reload: files.is_some() || self.reloads_by_ocf_1_0(definition),
            files,
        };
        self.effects.push(Effect::RunAgent { op, request });
        op
    }
}

/// The settings for an action in the manifest.
fn operation_settings(definition: &InstanceDefinition, kind: ActionKind, role: Role) -> Option<&OperationSettings> {
    match OpName::for_action(kind, role) {
        OpName::Monitor | OpName::MonitorPromoted => monitor_for_role(definition, role),
        name => definition.resource.operations.get(&name),
    }
}

//! Operations under claims: start, stop, promote, demote, reload, migrate, notify, and the monitors of running
//! instances.
//!
//! An instance has only one operation at a time. After an operation has ended, it is reported until the log has
//! answered. Until then nothing else is done to that instance.
//!
//! `ends`: what the end of an operation means. `monitors`: the recurring monitors.

mod ends;
pub(crate) mod exec_retries;
pub(crate) mod in_sync;
pub(crate) mod migrations;
mod monitors;
pub(crate) mod notices;

pub(super) use ends::last_line;

use super::node::Tag;
use super::{Config, Effect, Node, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{
    ActionKind, AgentRequest, Definition, Epoch, InstanceId, LogIndex, OpName, Operation, Reading, Role,
};
use hafen_plan::StepKind;
use hafen_state::{Claim, ClaimKey, Command, Phase, SEEN_LEVEL, State};
use monitors::{Monitor, PAUSED, Terms, monitor_of};
use notices::Round;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// When a process of an instance ends, its monitor runs at once, but not sooner than this after the last monitor.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// The operations of this node on the instances that it has claimed.
#[derive(Debug, Clone, Default)]
pub(super) struct Ops {
    running: BTreeMap<ClaimKey, Op>,
    monitors: BTreeMap<ClaimKey, Monitor>,
    /// Instances whose processes are being watched.
    watched: BTreeMap<ClaimKey, Epoch>,
    /// For each instance that must migrate: since when its target is not heard. After a failed migration: when the
    /// source was last probed.
    pub(super) unheard: BTreeMap<ClaimKey, Duration>,
}

#[derive(Debug, Clone)]
struct Op {
    epoch: Epoch,
    kind: ActionKind,
    began: LogIndex,
    /// For a `notify`: the notice and its stage.
    round: Option<Round>,
    /// Begun without a quorum, so no commit asked for it.
    alone: bool,
    /// The operation's time-out. If the operation cannot be run, it is also tried again for this long.
    timeout: Duration,
    stage: Stage,
}

#[derive(Debug, Clone)]
enum Stage {
    Running(OpId),
    /// The stop has ended. A probe checks that the instance is stopped.
    Verifying(OpId),
    /// The operation has ended. Its report is proposed until the log has answered.
    Reporting {
        command: Box<Command>,
        proposed: bool,
    },
}

impl Ops {
    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// When the next monitor is due that can run now.
    pub fn next_due(&self, is_held_up: impl Fn(&ClaimKey) -> bool) -> Option<Duration> {
        let free = self.monitors.iter().filter(|(key, _)| !self.running.contains_key(key) && !is_held_up(key));
        free.map(|(_, monitor)| monitor.next_due()).filter(|due| *due != PAUSED).min()
    }

    /// A process of this instance has ended, so its monitor is due now.
    pub fn look_at(&mut self, instance: &InstanceId, now: Duration) {
        for (key, monitor) in &mut self.monitors {
            if &key.instance == instance {
                monitor.due = monitor.due.min(now.max(monitor.last + LOOK_PAUSE));
            }
        }
    }

    /// The log has answered a report, so the operation is over. If the report was refused, the state has changed in the
    /// meantime.
    pub fn answered(&mut self, key: &ClaimKey) {
        if matches!(self.running.get(key), Some(Op { stage: Stage::Reporting { proposed: true, .. }, .. })) {
            self.running.remove(key);
        }
    }

    pub fn unanswered(&mut self, key: &ClaimKey) {
        if let Some(Op { stage: Stage::Reporting { proposed, .. }, .. }) = self.running.get_mut(key) {
            *proposed = false;
        }
    }

    /// Drops the reports and monitors of claims that this node no longer has. Operations that still run are kept until
    /// they end.
    pub fn forget_lost(&mut self, state: &State, config: &Config, effects: &mut Vec<Effect>) {
        let held = |key: &ClaimKey, epoch: Epoch| {
            state.claims.get(key).is_some_and(|claim| claim.epoch == epoch && claim.incarnation == config.incarnation)
        };
        self.running.retain(|key, op| held(key, op.epoch) || !matches!(op.stage, Stage::Reporting { .. }));
        self.monitors.retain(|key, monitor| held(key, monitor.epoch));
        self.watched.retain(|key, epoch| {
            let keep = held(key, *epoch);
            if !keep {
                effects.push(Effect::Unwatch { instance: key.instance.clone() });
            }
            keep
        });
    }

    fn report(&mut self, key: ClaimKey, op: Op, command: Command) {
        let stage = Stage::Reporting { command: Box::new(command), proposed: false };
        self.running.insert(key, Op { stage, ..op });
    }

    /// Whether a stop without a commit may begin: no agent works on this instance, and no release is under way.
    pub fn may_stop_alone(&self, key: &ClaimKey) -> bool {
        match self.running.get(key).map(|op| &op.stage) {
            None => true,
            Some(Stage::Running(_) | Stage::Verifying(_)) => false,
            Some(Stage::Reporting { command, .. }) => !matches!(**command, Command::Release { .. }),
        }
    }

    /// Whether a probe has seen this instance stopped, and only the commit of its release is missing.
    pub fn is_releasing(&self, key: &ClaimKey) -> bool {
        matches!(self.running.get(key), Some(Op { stage: Stage::Reporting { command, .. }, .. })
            if matches!(**command, Command::Release { .. }))
    }

    /// Whether a monitor has found a failure of this instance that could not be reported yet.
    pub fn has_died(&self, key: &ClaimKey) -> bool {
        let Some(Op { kind: ActionKind::Monitor, stage: Stage::Reporting { command, .. }, .. }) = self.running.get(key)
        else {
            return false;
        };
        // A primary also reports that it is well, if a replica is in doubt.
        !matches!(&**command, Command::Report(report) if report.reading == Some(Reading::RunningPromoted))
    }

    /// Whether the monitor that runs or begins now is the deep one.
    fn looks_deep(&self, key: &ClaimKey) -> bool {
        self.monitors.get(key).is_some_and(|monitor| monitor.is_deep)
    }

    /// Whether no operation on this instance is under way.
    pub fn is_free(&self, key: &ClaimKey) -> bool {
        !self.running.contains_key(key)
    }
}

impl Node {
    /// Continues every step of the graph that this node must do and that does not wait for another step.
    pub(super) fn run_steps(&mut self) {
        let ready: Vec<_> =
            self.graph.ready(&self.config.node).map(|step| (step.kind.clone(), step.key.clone())).collect();
        let mut ready = ready;
        let unordered = planted(Planted::OrderIgnored) || planted(Planted::StartsUntold);
        if unordered {
            let all =
                self.graph.steps().filter(|step| step.key.node == self.config.node && step.kind == StepKind::Start);
            ready.extend(all.map(|step| (step.kind.clone(), step.key.clone())));
        }
        let sends = |key: &ClaimKey| ready.iter().any(|(kind, other)| *kind == StepKind::MigrateTo && other == key);
        self.ops.unheard.retain(|key, _| sends(key));
        let settling = self.isolation.is_settling() || self.stops_alone();
        for (kind, key) in ready {
            let busy = self.ops.running.get(&key);
            let over = |op: &Op| {
                planted(Planted::ActsAfterRelease)
                    && op.kind == ActionKind::Stop
                    && matches!(op.stage, Stage::Reporting { proposed: true, .. })
            };
            if busy.is_some_and(|op| !over(op)) || self.isolation.since.is_some() || self.unrun.is_waiting(&key) {
                continue;
            }
            // A service that was stopped without a quorum still looks as if it ran. So start and promote nothing before
            // the log knows about the stop, and do nothing else to that service. A node without a leader, or one that
            // has just found a leader, does not know either what has ended elsewhere.
            let builds = matches!(kind, StepKind::Start | StepKind::Promote);
            if builds && (settling || !self.knows_the_newest()) || self.isolation.has_stopped(&key) {
                continue;
            }
            if kind != StepKind::Probe && self.waits_for_files(&kind, &key.instance.resource) {
                continue;
            }
            let claim = self.own_claim(&key).cloned();
            match (kind, claim) {
                (StepKind::Start, None) => self.claim(key),
                (StepKind::Start, Some(claim)) if claim.phase == Phase::Starting => {
                    if self.may_start_still(&claim) {
                        self.start_op(key, &claim, ActionKind::Start);
                    }
                }
                (StepKind::Stop, Some(claim)) => self.go(key, &claim, Phase::Stopping, ActionKind::Stop),
                (StepKind::Promote, Some(claim)) => self.go(key, &claim, Phase::Promoting, ActionKind::Promote),
                (StepKind::Demote, Some(claim)) => self.go(key, &claim, Phase::Demoting, ActionKind::Demote),
                (StepKind::Reload, Some(claim)) => self.go(key, &claim, Phase::Reloading, ActionKind::Reload),
                (StepKind::Notify { notice }, Some(_)) => self.notify(key, notice),
                (StepKind::MigrateTo, Some(claim)) => self.send(key, &claim),
                (StepKind::MigrateFrom, Some(claim)) if claim.phase == Phase::MigratingFrom => {
                    if self.state.has_left(&key.instance) {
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
        if self.isolation.since.is_none() {
            self.announce();
            self.report_ops();
        }
    }

    /// Whether a stop is running here that the log does not know about. It began without a quorum, and it goes on when
    /// the quorum is back.
    fn stops_alone(&self) -> bool {
        self.ops.running.iter().any(|(key, op)| {
            let claim = self.own_claim(key).filter(|claim| claim.epoch == op.epoch);
            op.kind == ActionKind::Stop && claim.is_some_and(|claim| claim.phase != Phase::Stopping)
        })
    }

    /// Whether the instances that this claim was granted after still run. A new daemon repeats a start that an earlier
    /// one began. In the meantime another node may have stopped those instances without a quorum.
    fn may_start_still(&self, claim: &Claim) -> bool {
        let runs = |first: &InstanceId| {
            let mut claims = self.state.claims_of(&first.resource).filter(|(key, _)| &key.instance == first);
            claims.any(|(_, claim)| claim.is_running())
        };
        claim.after.iter().all(runs) || planted(Planted::OrderIgnored)
    }

    /// The claim on this key, if this incarnation has it.
    pub(super) fn own_claim(&self, key: &ClaimKey) -> Option<&Claim> {
        let mine = |claim: &&Claim| {
            let same = claim.incarnation.boot == self.config.incarnation.boot && planted(Planted::ActsBeforeJoin);
            claim.incarnation == self.config.incarnation || same
        };
        self.state.claims.get(key).filter(mine)
    }

    fn claim(&mut self, key: ClaimKey) {
        let Some(assignment) = self.state.assignment.get(&key.instance) else { return };
        if self.is_leaving() {
            return;
        }
        let command = Command::Claim {
            key: key.clone(),
            incarnation: self.config.incarnation.clone(),
            assignment: assignment.index,
        };
        self.propose_once(Tag::Op(key), command);
    }

    /// First commits the phase, then starts the operation.
    fn go(&mut self, key: ClaimKey, claim: &Claim, phase: Phase, kind: ActionKind) {
        if claim.phase == phase
            && claim.failure.as_ref().is_none_or(|failure| failure.action != kind || kind == ActionKind::Stop)
        {
            self.start_op(key, claim, kind);
        } else {
            let command = self.advance(key.clone(), claim.epoch, phase);
            self.propose_once(Tag::Op(key), command);
        }
    }

    /// The command that moves a claim of this node to another phase, decided from the newest state.
    pub(super) fn advance(&self, key: ClaimKey, epoch: Epoch, to: Phase) -> Command {
        let (incarnation, seen) = (self.config.incarnation.clone(), self.state.index);
        match self.state.feature_level >= SEEN_LEVEL {
            true => Command::AdvanceSeen { key, epoch, incarnation, seen, to },
            false => Command::Advance { key, epoch, incarnation, to },
        }
    }

    pub(super) fn start_op(&mut self, key: ClaimKey, claim: &Claim, kind: ActionKind) {
        let kind = self.looks_first(&key, claim, kind);
        let definition = match kind {
            ActionKind::Reload => self.state.reloading(&key),
            ActionKind::Stop if planted(Planted::StopsWithNewParams) => {
                self.state.current_definition(&key.instance.resource).map(|(_, definition)| definition)
            }
            _ => self.state.definitions.get(&claim.definition),
        };
        let Some(definition) = definition.cloned() else { return };
        // A command that changes this claim is under way. Wait for its outcome.
        if self.is_proposed(&Tag::Op(key.clone())) && !planted(Planted::ActsAfterRelease) {
            return;
        }
        self.begin(key, claim, kind, &definition);
    }

    /// Stops an instance without waiting for a commit, because there is no quorum. No release of this claim may be
    /// under way.
    pub(super) fn stop_alone(&mut self, key: ClaimKey, claim: &Claim) {
        let Some(definition) = self.state.definitions.get(&claim.definition).cloned() else { return };
        self.begin(key, claim, ActionKind::Stop, &definition);
    }

    fn begin(&mut self, key: ClaimKey, claim: &Claim, kind: ActionKind, definition: &Arc<Definition>) {
        let op = self.run(&key, Some(claim.epoch), kind, definition, claim.role);
        let began = self.state.index;
        let timeout = self.terms(&key, definition, kind, claim.role).timeout;
        let alone = self.isolation.since.is_some();
        let op = Op { epoch: claim.epoch, kind, began, round: None, alone, timeout, stage: Stage::Running(op) };
        self.ops.running.insert(key, op);
    }

    pub(super) fn begin_round(&mut self, key: ClaimKey, claim: &Claim, round: Round) {
        let Some(definition) = self.state.definitions.get(&claim.definition).cloned() else { return };
        let (kind, began) = (ActionKind::Notify, self.state.index);
        let op = self.run_told(&key, Some(claim.epoch), kind, &definition, claim.role, Some(round));
        let stage = Stage::Running(op);
        let timeout = self.terms(&key, &definition, kind, claim.role).timeout;
        let round = Some(round);
        self.ops.running.insert(key, Op { epoch: claim.epoch, kind, began, round, alone: false, timeout, stage });
    }

    /// Runs an agent and returns the number of the operation.
    pub(super) fn run(
        &mut self,
        key: &ClaimKey,
        epoch: Option<Epoch>,
        kind: ActionKind,
        definition: &Arc<Definition>,
        role: Role,
    ) -> OpId {
        self.run_told(key, epoch, kind, definition, role, None)
    }

    fn run_told(
        &mut self,
        key: &ClaimKey,
        epoch: Option<Epoch>,
        kind: ActionKind,
        definition: &Arc<Definition>,
        role: Role,
        round: Option<Round>,
    ) -> OpId {
        let op = self.next_op();
        let Terms { interval, timeout, depth } = self.terms(key, definition, kind, role);
        let files = self.with_files(key, kind, definition);
        let request = AgentRequest {
            kind,
            instance: key.instance.clone(),
            definition: Arc::clone(definition),
            epoch,
            node: self.config.node.clone(),
            timeout,
            interval,
            depth,
            peer: self.peer(key, kind),
            notice: self.notice_view(key, kind, round),
            // In OCF 1.1, `reload` makes the service read its files again.
            legacy_reload: files.is_some() || self.reloads_by_ocf_1_0(definition),
            files,
        };
        self.effects.push(Effect::Run { op, request });
        op
    }
}

/// The settings for an action in the manifest.
fn operation_of(definition: &Definition, kind: ActionKind, role: Role) -> Option<&Operation> {
    let name = match kind {
        ActionKind::Monitor => return monitor_of(definition, role),
        ActionKind::Probe => OpName::Monitor,
        ActionKind::Start => OpName::Start,
        ActionKind::Stop => OpName::Stop,
        ActionKind::Promote => OpName::Promote,
        ActionKind::Demote => OpName::Demote,
        ActionKind::MigrateTo => OpName::MigrateTo,
        ActionKind::MigrateFrom => OpName::MigrateFrom,
        ActionKind::Notify => OpName::Notify,
        ActionKind::Reload => OpName::Reload,
    };
    definition.resource.operations.get(&name)
}

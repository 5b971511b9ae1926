//! One step of a node: it takes in events, then makes all decisions again.

use super::guests::GuestScheduler;
use super::isolation::Isolation;
use super::leader::LeaderDuties;
use super::ops::ClaimOps;
use super::probes::ProbeTracker;
use super::retired::RetirementState;
use super::{ContactSnapshot, Effect, Event, MAX_POLL_INTERVAL, OpId, ProposalId, ReconcilerConfig};
use crate::fencing::device_checks::DeviceChecks;
use crate::fencing::early_power_check::SilentNodes;
use crate::fencing::fenced_boot::FencedBootState;
use crate::fencing::lease::LeaseState;
use crate::fencing::rebooted::JoinBlocker;
use crate::file_sets::FileSetScheduler;
use crate::leader::commit_status::{self, RetryHint, StatusSender};
use crate::log_progress::LogProgressTracker;
use crate::ops::exec_retries::ExecRetries;
use crate::probes::reprobes::Reprobes;
use crate::sync_checks::SyncChecks;
use hafen_model::NodeId;
use hafen_model::planted::{Planted, planted};
use hafen_plan::{self as plan, Graph, StepKind};
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::{ClaimKey, Command, Membership, Override, OverrideKind, OverrideScope, Refusal, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The most commands in one entry. This is enough for the probes of a hundred resources, and well below the size limit
/// of an entry.
const MAX_COMMANDS_PER_ENTRY: usize = 128;
/// The pause before a failed proposal is made again.
const PROPOSAL_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The pause before a refused command is proposed again, if it is still wanted. Other commands do not wait for it.
const MIN_REFUSAL_BACKOFF: Duration = Duration::from_millis(50);
/// That pause doubles with each refusal, up to this limit, because each try costs an entry of the log.
const MAX_REFUSAL_BACKOFF: Duration = Duration::from_secs(5);
/// The shortest time until the next wake-up. Without it, a node would spin if something is due that it cannot do yet.
const MIN_SLEEP: Duration = Duration::from_millis(10);
/// The most entries under way at once. Commands that come up in the meantime go together into the next entry, because
/// one fsync costs the same for all of them.
const MAX_IN_FLIGHT: usize = 4;
/// If the daemon's loop stood still for longer than this, it has missed heartbeats. Then it listens for a while before
/// it suspects other nodes. The time is [`MAX_POLL_INTERVAL`] plus the delay that is normal on a busy machine.
const STALL_THRESHOLD: Duration = Duration::from_millis(MAX_POLL_INTERVAL.as_millis() as u64 + 400);
/// A node that is leaving without a quorum exits after this time, although its claims cannot be released.
const ISOLATED_LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that is leaving with a quorum exits when it has done nothing for this time. The claims that are left are
/// stuck then, for example because a stop failed. A host that shuts down cannot wait for an operator.
const STUCK_LEAVE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a leader that is leaving may stay after it has released all claims, until its services run elsewhere. An
/// election in the middle of a move would prolong that move.
const MAX_LEADER_LINGER: Duration = Duration::from_secs(5);
/// How long a daemon that restarts waits until the cluster knows about it (`RESTART_ANNOUNCE_TIMEOUT`), and until its operations have ended
/// (`RESTART_DRAIN_TIMEOUT`).
const RESTART_ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
const RESTART_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of one node's core. The module says how it works.
#[derive(Clone)]
pub struct Node {
    pub(super) config: ReconcilerConfig,
    pub(super) state: Arc<State>,
    pub(super) graph: Arc<Graph>,
    pub(super) ops: ClaimOps,
    pub(super) exec_retries: ExecRetries,
    pub(super) reprobes: Reprobes,
    pub(super) file_sets: FileSetScheduler,
    pub(super) sync_checks: SyncChecks,
    pub(super) guests: GuestScheduler,
    pub(super) probes: ProbeTracker,
    pub(super) leader_duties: LeaderDuties,
    pub(super) isolation: Isolation,
    pub(super) lease: LeaseState,
    pub(super) fenced_boot: FencedBootState,
    pub(super) join_blocker: JoinBlocker,
    pub(super) retirement: RetirementState,
    pub(super) device_checks: DeviceChecks,
    pub(super) silent_nodes: SilentNodes,
    pub(super) status_sender: StatusSender,
    pub(super) contacts: ContactSnapshot,
    pub(super) log_progress: LogProgressTracker,
    pub(super) leadership: Leadership,
    pub(super) now: Duration,
    pub(super) wall_ms: u64,
    pub(super) started_at: Duration,
    /// Until this time the node suspects nobody, because its daemon stood still and missed heartbeats.
    pub(super) stall_grace_until: Duration,
    /// Set when this daemon stood still: the number of a heartbeat that it sends afterwards. A node that echoes this
    /// number has answered after the standstill.
    pub(super) seq_after_stall: Option<u64>,
    /// When the list of voters last changed.
    pub(super) voters_since: Duration,
    proposals: BTreeMap<ProposalId, Vec<ProposalTag>>,
    /// Answers about entries that this node has not applied yet. They count as soon as it has.
    unapplied_answers: BTreeMap<ProposalId, Applied>,
    last_proposal: ProposalId,
    last_op: OpId,
    queued_commands: Vec<(Command, ProposalTag)>,
    pub(super) effects: Vec<Effect>,
    retry_at: Option<Duration>,
    /// Like `retry_at`, for commands that only the leader proposes.
    leader_retry_at: Option<Duration>,
    /// When each refused command may be proposed again.
    backoff_until: BTreeMap<ProposalTag, Duration>,
    /// The last pause of each refused command. Deleted when the command is accepted.
    refusal_backoffs: BTreeMap<ProposalTag, Duration>,
    /// The last refusal of a command about each claim. Deleted when one is accepted.
    last_refusals: BTreeMap<ClaimKey, Refusal>,
    /// The generation that `hafen recover` has begun on this node. 0: it has begun none.
    recovery_generation: u64,
    /// When an operation under a claim was last under way. Only updated while the node is leaving.
    last_busy_at: Duration,
    leaving_since: Option<Duration>,
    /// Since when a leaving node has had no claims.
    drained_since: Option<Duration>,
    /// Set when this daemon must restart: since when, and whether the cluster knows.
    restarting: Option<(Duration, bool)>,
    has_exited: bool,
}

/// The purpose of a proposed command.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProposalTag {
    Join,
    Leave,
    Restart,
    Shutdown,
    /// The result of the check of a fencing device.
    DeviceCheck(hafen_model::DeviceId),
    /// The report about this node's watchdog.
    Watchdog,
    /// An operation under a claim.
    Op(hafen_state::ClaimKey),
    Probe(hafen_model::ResourceId),
    FileReport(hafen_model::FileSetId),
    InSync(hafen_model::ResourceId),
    FenceAttempt(hafen_model::AttemptId),
    Announce(hafen_model::ResourceId, hafen_model::ActionKind),
    Withdraw(hafen_model::Epoch, hafen_state::ClaimKey),
    Leader,
}

impl Node {
    pub fn new(config: ReconcilerConfig, now: Duration) -> Self {
        Self {
            config,
            state: Arc::default(),
            graph: Arc::default(),
            ops: ClaimOps::default(),
            exec_retries: ExecRetries::default(),
            reprobes: Reprobes::default(),
            file_sets: FileSetScheduler::default(),
            sync_checks: SyncChecks::default(),
            guests: GuestScheduler::default(),
            probes: ProbeTracker::default(),
            leader_duties: LeaderDuties::default(),
            isolation: Isolation::default(),
            lease: LeaseState::default(),
            fenced_boot: FencedBootState::default(),
            join_blocker: JoinBlocker::default(),
            retirement: RetirementState::default(),
            device_checks: DeviceChecks::default(),
            silent_nodes: SilentNodes::default(),
            status_sender: StatusSender::default(),
            contacts: ContactSnapshot::default(),
            log_progress: LogProgressTracker::default(),
            leadership: Leadership::default(),
            now,
            wall_ms: 0,
            started_at: now,
            stall_grace_until: now,
            seq_after_stall: None,
            voters_since: now,
            proposals: BTreeMap::new(),
            unapplied_answers: BTreeMap::new(),
            last_proposal: ProposalId(0),
            last_op: OpId(0),
            queued_commands: Vec::new(),
            effects: Vec::new(),
            retry_at: None,
            leader_retry_at: None,
            backoff_until: BTreeMap::new(),
            refusal_backoffs: BTreeMap::new(),
            last_refusals: BTreeMap::new(),
            recovery_generation: 0,
            last_busy_at: now,
            leaving_since: None,
            drained_since: None,
            restarting: None,
            has_exited: false,
        }
    }

    pub fn name(&self) -> &NodeId {
        &self.config.node
    }

    /// The graph of the steps that are left to do, for `status`.
    pub fn graph(&self) -> &Graph {
        &self.graph
    }

    /// Whether this node is without quorum.
    pub fn is_isolated(&self) -> bool {
        self.isolation.isolated_since.is_some()
    }

    /// Takes in an event and returns what the daemon must do. `now` is monotonic time. `wall_ms` is the wall clock, for
    /// people and for `Tick`.
    pub fn step(&mut self, now: Duration, wall_ms: u64, event: Event) -> Vec<Effect> {
        self.step_all(now, wall_ms, [event])
    }

    /// As [`Node::step`], for several events that arrived together. The decisions are made once, after the last event.
    pub fn step_all(&mut self, now: Duration, wall_ms: u64, events: impl IntoIterator<Item = Event>) -> Vec<Effect> {
        if now.saturating_sub(self.now) > STALL_THRESHOLD {
            self.stall_grace_until = now + self.suspect_after();
            self.seq_after_stall = Some(self.contacts.future_seq());
        }
        self.now = self.now.max(now);
        self.wall_ms = wall_ms;
        self.exec_retries.expire_delays(self.now);
        for event in events {
            self.handle_event(event);
        }
        if !self.has_exited {
            self.decide();
        }
        std::mem::take(&mut self.effects)
    }

    /// When this node needs the next [`Event::Tick`], if nothing else happens.
    pub fn next_wake(&self) -> Option<Duration> {
        let is_blocked =
            |key: &ClaimKey| self.isolation.has_stopped(key) || self.is_proposed(&ProposalTag::Op(key.clone()));
        let next_backoff_end = self.backoff_until.values().min().copied();
        // A daemon that restarts, has not joined, or whose boot was proven off does none of this work. If it were due,
        // it would wake the daemon again and again for nothing.
        let due_times = match self.restarting.is_none() && self.has_joined() && !self.is_burnt() && !self.is_retired() {
            true => [
                self.ops.next_due(is_blocked),
                self.exec_retries.next_due(),
                self.reprobes.next_due(),
                self.probes.next_due(),
                self.device_checks.next_due(self.now),
                self.file_sets.next_due(self.now),
                self.guests.next_due(),
            ],
            false => [None; 7],
        };
        let is_leader = self.leadership.is_self && self.restarting.is_none();
        let due_times =
            due_times.into_iter().chain([self.status_sender.next_due(&self.state, self.now).filter(|_| is_leader)]);
        let times = [self.retry_at, self.leader_retry_at, next_backoff_end, self.next_lease_deadline()]
            .into_iter()
            .chain(due_times);
        times.flatten().min().map(|at| at.max(self.now + MIN_SLEEP))
    }

    fn handle_event(&mut self, event: Event) {
        self.log_progress.observe_event(&event, self.now);
        match event {
            Event::Committed(state) => {
                let graph = match state.spec() {
                    Some(spec) if state.index >= self.state.index => plan::order(spec, &state),
                    Some(_) | None => Graph::default(),
                };
                self.handle_state(state, Arc::new(graph));
            }
            Event::CommittedWith { state, graph } => self.handle_state(state, graph),
            // The state decides what has happened, not the answer. So the proposal counts as under way until this node
            // has applied its entry. Otherwise an operation whose end was just committed would be started again.
            Event::ProposalAnswered { id, result: Ok(applied) } if applied.index > self.state.index => {
                if self.proposals.contains_key(&id) {
                    self.unapplied_answers.insert(id, applied);
                }
            }
            Event::ProposalAnswered { id, result } => self.handle_answer(id, result),
            Event::OpFinished { op, outcome } => {
                if !self.probes.on_op_finished(op, &outcome, self.now)
                    && !self.reprobes.on_op_finished(op, &outcome, self.now)
                    && !self.fenced_boot.on_op_finished(op, &outcome, &mut self.effects)
                    && !self.retirement.on_op_finished(op, &outcome, self.now, &mut self.effects)
                {
                    self.on_op_finished(op, outcome);
                }
            }
            Event::FenceFinished { attempt, outcome } => self.leader_duties.on_fence_finished(attempt, outcome),
            Event::DeviceChecked { device, reading } => {
                if let Some(node) = self.device_checks.early_check_target(&device) {
                    self.silent_nodes.on_check_finished(node, &device, &reading);
                }
                self.device_checks.on_check_finished(&device, reading, self.now, self.wall_ms);
            }
            Event::CheckDevicesNow { node } => self.device_checks.request_checks(node.as_ref()),
            Event::SwitchedOn { attempt, error } => self.leader_duties.on_switched_on(attempt, error),
            Event::ProcessDied { instance } => self.ops.monitor_now(&instance, self.now),
            Event::Contacts(contacts) => {
                self.leader_duties.assign_nonces(&self.state, &contacts);
                self.contacts = contacts;
            }
            Event::LeaseRenewed { sent_at } => self.renew_lease(sent_at),
            Event::LeadershipConfirmed { term, started_at, heartbeats } => {
                self.on_leadership_confirmed(term, started_at, heartbeats)
            }
            Event::WatchdogArmed(result) => self.on_watchdog_armed(result),
            Event::CommitStatusSent { number, status, delivery, retry_after } => {
                let retry = RetryHint { now: self.now, retry_after };
                self.status_sender.on_send_finished(&status, number, commit_status::truncate_reason(delivery), retry);
            }
            Event::Leadership(leadership) => {
                if leadership.voters != self.leadership.voters {
                    self.voters_since = self.now;
                }
                self.leadership = leadership;
            }
            Event::Retired(reason) => self.retirement.begin(reason),
            Event::DiskReverted { node, boot, reason } => self.retirement.record_reverted_boot(node, boot, reason),
            Event::LogProgress(paces) => self.log_progress.update_snapshot(paces, self.now),
            Event::FileSetsFound(sets) => self.file_sets.add_sets(sets),
            Event::FileJobFinished(result) => self.file_sets.on_job_finished(result, self.now),
            Event::SyncChecked { resource, in_sync } => {
                self.sync_checks.on_check_finished(&resource, in_sync, self.now)
            }
            Event::GuestReconciled { guest, requeue_after } => {
                self.guests.on_reconciled(&guest, requeue_after, self.now)
            }
            Event::Recovering { generation } => self.recovery_generation = generation,
            Event::Tick => {}
            Event::Restart => {
                self.restarting.get_or_insert((self.now, false));
            }
            Event::Stop => {
                self.leaving_since.get_or_insert(self.now);
            }
        }
        if self.retry_at.is_some_and(|at| at <= self.now) {
            self.retry_at = None;
        }
        if self.leader_retry_at.is_some_and(|at| at <= self.now) {
            self.leader_retry_at = None;
        }
        self.backoff_until.retain(|_, until| *until > self.now);
    }

    fn handle_state(&mut self, state: Arc<State>, graph: Arc<Graph>) {
        if state.index < self.state.index {
            return;
        }
        self.detect_own_fencing(&state);
        self.state = state;
        self.graph = graph;
        self.leader_duties.record_joins(&self.state, self.now);
        self.ops.forget_lost_claims(&self.state, &self.config, &mut self.effects);
        let claims = &self.state.claims;
        self.exec_retries.retain(|key, epoch| claims.get(key).is_some_and(|claim| claim.epoch == epoch));
        let applied_index = self.state.index;
        let applied_ids: Vec<_> = self
            .unapplied_answers
            .iter()
            .filter(|(_, applied)| applied.index <= applied_index)
            .map(|(id, _)| *id)
            .collect();
        for id in applied_ids {
            if let Some(applied) = self.unapplied_answers.remove(&id) {
                self.handle_answer(id, Ok(applied));
            }
        }
    }

    fn handle_answer(&mut self, id: ProposalId, result: Result<Applied, ProposeError>) {
        let Some(tags) = self.proposals.remove(&id) else { return };
        match result {
            Ok(applied) => {
                for (tag, answer) in tags.iter().zip(applied.answers) {
                    match (tag, &answer) {
                        (ProposalTag::Op(key), _) => self.ops.on_report_answered(key),
                        (ProposalTag::Probe(resource), _) => self.probes.on_report_answered(resource, answer.is_ok()),
                        (ProposalTag::Leave, Ok(())) => {
                            self.has_exited = true;
                            self.effects.push(Effect::Exit { clean: true });
                        }
                        (ProposalTag::Restart, _) => self.restarting = self.restarting.map(|(since, _)| (since, true)),
                        (ProposalTag::FenceAttempt(attempt), _) => self.leader_duties.on_report_answered(*attempt),
                        (ProposalTag::Join, answer) => self.join_blocker.on_join_answered(answer, self.now),
                        (
                            ProposalTag::Leave
                            | ProposalTag::Shutdown
                            | ProposalTag::Leader
                            | ProposalTag::DeviceCheck(_)
                            | ProposalTag::Watchdog
                            | ProposalTag::FileReport(_)
                            | ProposalTag::InSync(_)
                            | ProposalTag::Announce(..)
                            | ProposalTag::Withdraw(..),
                            _,
                        ) => {}
                    }
                    if let Err(refusal) = answer {
                        // A refusal is an answer too. The next step decides from the newer state.
                        self.effects.push(Effect::Log { key: tag.key(), text: format!("refused: {refusal}") });
                        let backoff = self
                            .refusal_backoffs
                            .get(tag)
                            .map_or(MIN_REFUSAL_BACKOFF, |previous| (*previous * 2).min(MAX_REFUSAL_BACKOFF));
                        let backoff = if planted(Planted::RefusedSpins) { Duration::ZERO } else { backoff };
                        self.refusal_backoffs.insert(tag.clone(), backoff);
                        self.backoff_until.insert(tag.clone(), self.now + backoff);
                        self.last_refusals.extend(tag.key().map(|key| (key, refusal)));
                    } else {
                        self.refusal_backoffs.remove(tag);
                        if let Some(key) = tag.key() {
                            self.last_refusals.remove(&key);
                        }
                    }
                }
            }
            // The proposal failed, or its outcome is unknown. Every command can safely be proposed twice.
            Err(error) => {
                let is_leader_proposal = tags.contains(&ProposalTag::Leader);
                let retry_at = if is_leader_proposal { &mut self.leader_retry_at } else { &mut self.retry_at };
                *retry_at = Some(self.now + PROPOSAL_RETRY_DELAY);
                self.effects.push(Effect::Log { key: None, text: error.to_string() });
                for tag in tags {
                    match tag {
                        ProposalTag::Op(key) => self.ops.on_report_failed(&key),
                        ProposalTag::Probe(resource) => self.probes.on_report_failed(&resource),
                        ProposalTag::FenceAttempt(attempt) => self.leader_duties.on_report_failed(attempt),
                        ProposalTag::Leader => self.leader_duties.invalidate_plan(),
                        ProposalTag::Join
                        | ProposalTag::Leave
                        | ProposalTag::Restart
                        | ProposalTag::Shutdown
                        | ProposalTag::DeviceCheck(_)
                        | ProposalTag::Watchdog
                        | ProposalTag::FileReport(_)
                        | ProposalTag::InSync(_)
                        | ProposalTag::Announce(..)
                        | ProposalTag::Withdraw(..) => {}
                    }
                }
            }
        }
    }

    /// Makes all decisions of this node, in this order, from the newest state.
    fn decide(&mut self) {
        if self.is_retired() {
            self.retire();
            return self.exit_for_restart();
        }
        self.track_log_progress();
        self.track_leases();
        self.update_quorum();
        self.reconcile_watchdog();
        if self.is_burnt() {
            self.stop_everything();
            if self.leaving_since.is_some() {
                self.has_exited = true;
                self.effects.push(Effect::Exit { clean: false });
            }
        } else if !self.has_joined() {
            self.join();
            if planted(Planted::ActsBeforeJoin) {
                self.run_ready_steps();
                self.run_monitors();
            }
        } else if self.restarting.is_some() {
            // Begin nothing new, but report the operations that have ended.
            self.propose_op_reports();
        } else {
            self.leave_if_requested();
            self.execute_fence_attempts();
            self.run_early_power_checks();
            self.run_device_checks();
            self.update_file_sets();
            self.run_probes();
            self.run_ready_steps();
            self.reconcile_file_sets();
            self.monitor_after_maintenance();
            self.run_sync_checks();
            self.reconcile_guests();
            self.run_monitors();
            self.run_reprobes();
            self.restart_in_isolation();
            self.stop_in_isolation();
        }
        if self.restarting.is_none() {
            self.run_leader_duties();
        }
        self.exit_for_restart();
        self.flush_proposals();
    }

    /// Whether the `Join` of this incarnation is applied.
    pub(super) fn has_joined(&self) -> bool {
        self.state.nodes.get(&self.config.node).is_some_and(|node| {
            node.incarnation == self.config.incarnation
                && !node.fenced_boots.contains(&self.config.incarnation.boot)
                && node.membership != Membership::Left
        })
    }

    fn join(&mut self) {
        if self.leaving_since.is_some() {
            self.has_exited = true;
            self.effects.push(Effect::Exit { clean: self.state.claims_on(&self.config.node).next().is_none() });
            return;
        }
        let command = Command::Join {
            node: self.config.node.clone(),
            incarnation: self.config.incarnation.clone(),
            facts: self.config.facts.clone(),
        };
        self.propose_once(ProposalTag::Join, command);
    }

    fn exit_for_restart(&mut self) {
        let Some((since, is_announced)) = self.restarting else { return };
        let waited = self.now.saturating_sub(since);
        let is_announced = is_announced || waited > RESTART_ANNOUNCE_TIMEOUT || !self.has_joined();
        if !is_announced {
            let (node, incarnation) = (self.config.node.clone(), self.config.incarnation.clone());
            self.propose_once(ProposalTag::Restart, Command::Restarting { node, incarnation });
        } else if self.ops.is_idle() || waited > RESTART_DRAIN_TIMEOUT {
            self.has_exited = true;
            self.effects.push(Effect::Exit { clean: false });
        }
    }

    fn leave_if_requested(&mut self) {
        let Some(since) = self.leaving_since else { return self.clear_stale_shutdown() };
        let me = self.config.node.clone();
        let scope = OverrideScope::Node(me.clone());
        let has_shutdown_override =
            self.state.overrides_of(&scope).any(|(_, entry)| matches!(entry.kind, OverrideKind::Shutdown));
        if !has_shutdown_override {
            let command = Command::SetOverride {
                scope,
                kind: OverrideKind::Shutdown,
                by: me.to_string(),
                reason: "the node goes down".into(),
                expires_ms: None,
            };
            self.propose_once(ProposalTag::Shutdown, command);
        } else if self.state.claims_on(&me).next().is_none() && self.ops.is_idle() {
            let since = *self.drained_since.get_or_insert(self.now);
            if !self.is_needed_as_leader() || self.now.saturating_sub(since) > MAX_LEADER_LINGER {
                let command = Command::Leave { node: me, incarnation: self.config.incarnation.clone() };
                self.propose_once(ProposalTag::Leave, command);
            }
        }
        let isolated_too_long = self
            .isolation
            .isolated_since
            .is_some_and(|isolated_since| self.now.saturating_sub(isolated_since.max(since)) > ISOLATED_LEAVE_TIMEOUT);
        if !self.ops.is_idle() {
            self.last_busy_at = self.now;
        }
        let is_stuck = self.now.saturating_sub(self.last_busy_at.max(since)) > STUCK_LEAVE_TIMEOUT;
        if (isolated_too_long || is_stuck) && self.ops.is_idle() {
            self.has_exited = true;
            self.effects.push(Effect::Exit { clean: false });
        }
    }

    /// Clears a `Shutdown` override that an earlier daemon of this node had proposed, if it was committed only after
    /// this daemon had joined.
    fn clear_stale_shutdown(&mut self) {
        let scope = OverrideScope::Node(self.config.node.clone());
        let is_shutdown = |entry: &Override| matches!(entry.kind, OverrideKind::Shutdown);
        let stale_override = self.state.overrides_of(&scope).find(|(_, entry)| is_shutdown(entry)).map(|(id, _)| id);
        let Some(id) = stale_override.filter(|_| self.has_joined() && self.restarting.is_none()) else { return };
        let by = self.config.node.to_string();
        self.propose_once(ProposalTag::Shutdown, Command::ClearOverride { id, by });
    }

    /// Whether this node leads while other nodes still have services to start, stop or move.
    fn is_needed_as_leader(&self) -> bool {
        let changes_services = |kind: &StepKind| match kind {
            StepKind::Start
            | StepKind::Stop
            | StepKind::Promote
            | StepKind::Demote
            | StepKind::MigrateTo
            | StepKind::MigrateFrom => true,
            StepKind::Probe | StepKind::Fence { .. } | StepKind::Reload | StepKind::Notify { .. } => false,
        };
        self.leadership.is_self
            && self.graph.steps().any(|step| step.key.node != self.config.node && changes_services(&step.kind))
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving_since.is_some()
    }

    /// Proposes a command, unless another one with this tag is under way or must wait. Returns whether it was proposed.
    pub(super) fn propose_once(&mut self, tag: ProposalTag, command: Command) -> bool {
        let is_backing_off = self.retry_at.is_some_and(|at| at > self.now) || self.backoff_until.contains_key(&tag);
        let can_propose = !is_backing_off && !self.is_proposed(&tag);
        if can_propose {
            self.queued_commands.push((command, tag));
        }
        can_propose
    }

    /// Whether a command about this claim could not be proposed now.
    pub(super) fn is_claim_backing_off(&self, key: &ClaimKey) -> bool {
        self.retry_at.is_some_and(|at| at > self.now) || self.backoff_until.contains_key(&ProposalTag::Op(key.clone()))
    }

    /// The steps of this node that the log keeps refusing for a reason that the plan does not know.
    pub(super) fn refusal_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for step in self.graph.ready(&self.config.node) {
            let is_persistent = self
                .refusal_backoffs
                .get(&ProposalTag::Op(step.key.clone()))
                .is_some_and(|pause| *pause >= MAX_REFUSAL_BACKOFF);
            if let Some(refusal) = self.last_refusals.get(&step.key).filter(|_| is_persistent) {
                problems.push(format!("{} cannot go on: {refusal}", step.key));
            }
        }
        problems
    }

    /// Whether `hafen recover` has left this node with a log that may be old, and the state does not know that yet.
    pub(super) fn is_recovering(&self) -> bool {
        self.state.generation < self.recovery_generation
    }

    /// Whether the leader's commands must wait because its last ones failed or were refused.
    pub(super) fn is_leader_backing_off(&self) -> bool {
        self.leader_retry_at.is_some_and(|at| at > self.now) || self.backoff_until.contains_key(&ProposalTag::Leader)
    }

    /// Proposes a command of the leader. Several of them may go into one entry, so `lead` checks only once whether
    /// earlier ones are under way.
    pub(super) fn propose_as_leader(&mut self, command: Command) {
        self.queued_commands.push((command, ProposalTag::Leader));
    }

    pub(super) fn is_proposed(&self, tag: &ProposalTag) -> bool {
        self.proposals
            .values()
            .flatten()
            .chain(self.queued_commands.iter().map(|(_, tag)| tag))
            .any(|other| other == tag)
    }

    /// Whether an entry with probe reports of this node is under way.
    pub(super) fn has_probe_reports_in_flight(&self) -> bool {
        self.proposals.values().flatten().any(|tag| matches!(tag, ProposalTag::Probe(_)))
    }

    pub(super) fn next_op_id(&mut self) -> OpId {
        self.last_op.0 += 1;
        self.last_op
    }

    fn flush_proposals(&mut self) {
        let (leader_commands, mut node_commands): (Vec<_>, Vec<_>) =
            self.queued_commands.drain(..).partition(|(_, tag)| *tag == ProposalTag::Leader);
        let in_flight = self.proposals.values().filter(|tags| !tags.contains(&ProposalTag::Leader)).count();
        if in_flight >= MAX_IN_FLIGHT {
            self.queued_commands = std::mem::take(&mut node_commands);
        }
        for (batch, term) in [(node_commands, None), (leader_commands, Some(self.leadership.term))] {
            for chunk in batch.chunks(MAX_COMMANDS_PER_ENTRY) {
                self.last_proposal.0 += 1;
                let (commands, tags) = chunk.iter().cloned().unzip();
                self.proposals.insert(self.last_proposal, tags);
                self.effects.push(Effect::Propose { id: self.last_proposal, commands, term });
            }
        }
    }

    pub(super) fn suspect_after(&self) -> Duration {
        self.state
            .spec()
            .map_or(hafen_model::FailureDetection::DEFAULT.suspect_after, |spec| spec.cluster.detection.suspect_after)
    }
}

impl ProposalTag {
    fn key(&self) -> Option<hafen_state::ClaimKey> {
        match self {
            Self::Op(key) | Self::Withdraw(_, key) => Some(key.clone()),
            Self::Join
            | Self::Leave
            | Self::Restart
            | Self::Shutdown
            | Self::Probe(_)
            | Self::FenceAttempt(_)
            | Self::DeviceCheck(_)
            | Self::Watchdog
            | Self::FileReport(_)
            | Self::InSync(_)
            | Self::Announce(..)
            | Self::Leader => None,
        }
    }
}

//! One step of a node: it takes in events, then makes all decisions again.

use super::guests::Upkeep;
use super::isolation::Isolation;
use super::leader::LeaderDuties;
use super::ops::Ops;
use super::probes::Probes;
use super::retired::Retired;
use super::{Config, Contacts, Effect, Event, LONGEST_REST, OpId, ProposalId};
use crate::fencing::device_checks::Checks;
use crate::fencing::early_power_check::Silences;
use crate::fencing::fenced_boot::Burnt;
use crate::fencing::lease::Lease;
use crate::fencing::rebooted::Barred;
use crate::file_sets::Sets;
use crate::leader::log_progress::Following;
use crate::leader::outbox::{self, Courier, Retry};
use crate::ops::exec_retries::Unrun;
use crate::ops::in_sync::Questions;
use crate::probes::reprobes::Looks;
use hafen_model::NodeId;
use hafen_model::planted::{Planted, planted};
use hafen_plan::{self as plan, Graph, StepKind};
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::{ClaimKey, Command, Membership, Override, OverrideKind, Refusal, Scope, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The most commands in one entry. This is enough for the probes of a hundred resources, and well below the size limit
/// of an entry.
const MAX_BATCH: usize = 128;
/// The pause before a failed proposal is made again.
const RETRY: Duration = Duration::from_millis(200);
/// The pause before a refused command is proposed again, if it is still wanted. Other commands do not wait for it.
const REFUSED: Duration = Duration::from_millis(50);
/// That pause doubles with each refusal, up to this limit, because each try costs an entry of the log.
const REFUSED_LONGEST: Duration = Duration::from_secs(5);
/// The shortest time until the next wake-up. Without it, a node would spin if something is due that it cannot do yet.
const SHORTEST_SLEEP: Duration = Duration::from_millis(10);
/// The most entries under way at once. Commands that come up in the meantime go together into the next entry, because
/// one fsync costs the same for all of them.
const MAX_IN_FLIGHT: usize = 4;
/// If the daemon's loop stood still for longer than this, it has missed heartbeats. Then it listens for a while before
/// it suspects other nodes. The time is [`LONGEST_REST`] plus the delay that is normal on a busy machine.
const STALL: Duration = Duration::from_millis(LONGEST_REST.as_millis() as u64 + 400);
/// A node that is leaving without a quorum exits after this time, although its claims cannot be released.
const LEAVE_WITHOUT_QUORUM: Duration = Duration::from_secs(30);
/// A node that is leaving with a quorum exits when it has done nothing for this time. The claims that are left are
/// stuck then, for example because a stop failed. A host that shuts down cannot wait for an operator.
const LEAVE_STUCK: Duration = Duration::from_secs(300);

/// How long a leader that is leaving may stay after it has released all claims, until its services run elsewhere. An
/// election in the middle of a move would prolong that move.
const LINGER: Duration = Duration::from_secs(5);
/// How long a daemon that restarts waits until the cluster knows about it (`TELL`), and until its operations have ended
/// (`FINISH`).
const TELL: Duration = Duration::from_secs(1);
const FINISH: Duration = Duration::from_secs(5);

/// The state of one node's core. The module says how it works.
#[derive(Clone)]
pub struct Node {
    pub(super) config: Config,
    pub(super) state: Arc<State>,
    pub(super) graph: Arc<Graph>,
    pub(super) ops: Ops,
    pub(super) unrun: Unrun,
    pub(super) looks: Looks,
    pub(super) sets: Sets,
    pub(super) questions: Questions,
    pub(super) upkeep: Upkeep,
    pub(super) probes: Probes,
    pub(super) duties: LeaderDuties,
    pub(super) isolation: Isolation,
    pub(super) lease: Lease,
    pub(super) burnt: Burnt,
    pub(super) barred: Barred,
    pub(super) retired: Retired,
    pub(super) checks: Checks,
    pub(super) silences: Silences,
    pub(super) courier: Courier,
    pub(super) contacts: Contacts,
    pub(super) following: Following,
    pub(super) leadership: Leadership,
    pub(super) now: Duration,
    pub(super) wall_ms: u64,
    pub(super) started: Duration,
    /// Until this time the node suspects nobody, because its daemon stood still and missed heartbeats.
    pub(super) deaf_until: Duration,
    /// Set when this daemon stood still: the number of a heartbeat that it sends afterwards. A node that echoes this
    /// number has answered after the standstill.
    pub(super) woke: Option<u64>,
    /// When the list of voters last changed.
    pub(super) voters_since: Duration,
    proposals: BTreeMap<ProposalId, Vec<Tag>>,
    /// Answers about entries that this node has not applied yet. They count as soon as it has.
    early: BTreeMap<ProposalId, Applied>,
    last_proposal: ProposalId,
    last_op: OpId,
    outbox: Vec<(Command, Tag)>,
    pub(super) effects: Vec<Effect>,
    retry_at: Option<Duration>,
    /// Like `retry_at`, for commands that only the leader proposes.
    lead_again_at: Option<Duration>,
    /// When each refused command may be proposed again.
    refused: BTreeMap<Tag, Duration>,
    /// The last pause of each refused command. Deleted when the command is accepted.
    pauses: BTreeMap<Tag, Duration>,
    /// The last refusal of a command about each claim. Deleted when one is accepted.
    refusals: BTreeMap<ClaimKey, Refusal>,
    /// The generation that `hafen recover` has begun on this node. 0: it has begun none.
    recovers_to: u64,
    /// When an operation under a claim was last under way. Only updated while the node is leaving.
    busy_at: Duration,
    leaving: Option<Duration>,
    /// Since when a leaving node has had no claims.
    emptied: Option<Duration>,
    /// Set when this daemon must restart: since when, and whether the cluster knows.
    restarting: Option<(Duration, bool)>,
    exited: bool,
}

/// The purpose of a proposed command.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tag {
    Join,
    Leave,
    Restart,
    Shutdown,
    /// The result of the check of a fencing device.
    Check(hafen_model::DeviceId),
    /// The report about this node's watchdog.
    Watchdog,
    /// An operation under a claim.
    Op(hafen_state::ClaimKey),
    Probe(hafen_model::ResourceId),
    Fit(hafen_model::SetId),
    InSync(hafen_model::ResourceId),
    Attempt(hafen_model::AttemptId),
    Announce(hafen_model::ResourceId, hafen_model::ActionKind),
    Withdraw(hafen_model::Epoch, hafen_state::ClaimKey),
    Leader,
}

impl Node {
    pub fn new(config: Config, now: Duration) -> Self {
        Self {
            config,
            state: Arc::default(),
            graph: Arc::default(),
            ops: Ops::default(),
            unrun: Unrun::default(),
            looks: Looks::default(),
            sets: Sets::default(),
            questions: Questions::default(),
            upkeep: Upkeep::default(),
            probes: Probes::default(),
            duties: LeaderDuties::default(),
            isolation: Isolation::default(),
            lease: Lease::default(),
            burnt: Burnt::default(),
            barred: Barred::default(),
            retired: Retired::default(),
            checks: Checks::default(),
            silences: Silences::default(),
            courier: Courier::default(),
            contacts: Contacts::default(),
            following: Following::default(),
            leadership: Leadership::default(),
            now,
            wall_ms: 0,
            started: now,
            deaf_until: now,
            woke: None,
            voters_since: now,
            proposals: BTreeMap::new(),
            early: BTreeMap::new(),
            last_proposal: ProposalId(0),
            last_op: OpId(0),
            outbox: Vec::new(),
            effects: Vec::new(),
            retry_at: None,
            lead_again_at: None,
            refused: BTreeMap::new(),
            pauses: BTreeMap::new(),
            refusals: BTreeMap::new(),
            recovers_to: 0,
            busy_at: now,
            leaving: None,
            emptied: None,
            restarting: None,
            exited: false,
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
        self.isolation.since.is_some()
    }

    /// Takes in an event and returns what the daemon must do. `now` is monotonic time. `wall_ms` is the wall clock, for
    /// people and for `Tick`.
    pub fn step(&mut self, now: Duration, wall_ms: u64, event: Event) -> Vec<Effect> {
        self.step_all(now, wall_ms, [event])
    }

    /// As [`Node::step`], for several events that arrived together. The decisions are made once, after the last event.
    pub fn step_all(&mut self, now: Duration, wall_ms: u64, events: impl IntoIterator<Item = Event>) -> Vec<Effect> {
        if now.saturating_sub(self.now) > STALL {
            self.deaf_until = now + self.suspect_after();
            self.woke = Some(self.contacts.sent_later());
        }
        self.now = self.now.max(now);
        self.wall_ms = wall_ms;
        self.unrun.pass(self.now);
        for event in events {
            self.take(event);
        }
        if !self.exited {
            self.decide();
        }
        std::mem::take(&mut self.effects)
    }

    /// When this node needs the next [`Event::Tick`], if nothing else happens.
    pub fn next_wake(&self) -> Option<Duration> {
        let held_up = |key: &ClaimKey| self.isolation.has_stopped(key) || self.is_proposed(&Tag::Op(key.clone()));
        let refused = self.refused.values().min().copied();
        // A daemon that restarts, has not joined, or whose boot was proven off does none of this work. If it were due,
        // it would wake the daemon again and again for nothing.
        let due = match self.restarting.is_none() && self.has_joined() && !self.is_burnt() && !self.is_retired() {
            true => [
                self.ops.next_due(held_up),
                self.unrun.next_due(),
                self.looks.next_due(),
                self.probes.next_due(),
                self.checks.next_due(self.now),
                self.sets.next_due(self.now),
                self.upkeep.next_due(),
            ],
            false => [None; 7],
        };
        let leads = self.leadership.is_self && self.restarting.is_none();
        let due = due.into_iter().chain([self.courier.next_due(&self.state, self.now).filter(|_| leads)]);
        let times = [self.retry_at, self.lead_again_at, refused, self.next_lease()].into_iter().chain(due);
        times.flatten().min().map(|at| at.max(self.now + SHORTEST_SLEEP))
    }

    fn take(&mut self, event: Event) {
        self.following.heed(&event, self.now);
        match event {
            Event::Committed(state) => {
                let graph = match state.spec() {
                    Some(spec) if state.index >= self.state.index => plan::order(spec, &state),
                    Some(_) | None => Graph::default(),
                };
                self.take_state(state, Arc::new(graph));
            }
            Event::CommittedWith { state, graph } => self.take_state(state, graph),
            // The state decides what has happened, not the answer. So the proposal counts as under way until this node
            // has applied its entry. Otherwise an operation whose end was just committed would be started again.
            Event::Answered { id, result: Ok(applied) } if applied.index > self.state.index => {
                if self.proposals.contains_key(&id) {
                    self.early.insert(id, applied);
                }
            }
            Event::Answered { id, result } => self.take_answer(id, result),
            Event::Finished { op, outcome } => {
                if !self.probes.finished(op, &outcome, self.now)
                    && !self.looks.finished(op, &outcome, self.now)
                    && !self.burnt.finished(op, &outcome, &mut self.effects)
                    && !self.retired.finished(op, &outcome, self.now, &mut self.effects)
                {
                    self.op_finished(op, outcome);
                }
            }
            Event::Fenced { attempt, outcome } => self.duties.executed(attempt, outcome),
            Event::Checked { device, error } => {
                if let Some(node) = self.checks.asked_early(&device) {
                    self.silences.answered(node, &device, error.as_deref());
                }
                self.checks.ended(&device, error, self.now, self.wall_ms);
            }
            Event::CheckNow { node } => self.checks.ask_now(node.as_ref()),
            Event::SwitchedOn { attempt, error } => self.duties.switched_on(attempt, error),
            Event::Died { instance } => self.ops.look_at(&instance, self.now),
            Event::Contacts(contacts) => {
                self.duties.listen(&self.state, &contacts);
                self.contacts = contacts;
            }
            Event::Lease { sent } => self.renew_lease(sent),
            Event::Round { term, began, heard } => self.take_round(term, began, heard),
            Event::Armed(result) => self.watchdog_armed(result),
            Event::Reported { number, status, delivery, after } => {
                let told = Retry { now: self.now, after };
                self.courier.came_back(&status, number, outbox::cut(delivery), told);
            }
            Event::Leadership(leadership) => {
                if leadership.voters != self.leadership.voters {
                    self.voters_since = self.now;
                }
                self.leadership = leadership;
            }
            Event::Retired(why) => self.retired.begin(why),
            Event::Reverted { node, boot, why } => self.retired.hear(node, boot, why),
            Event::Paces(paces) => self.following.read(paces, self.now),
            Event::SetsFound(sets) => self.sets.found(sets),
            Event::FilesDone(done) => self.sets.ended(done, self.now),
            Event::CopyAnswered { resource, answer } => self.questions.answered(&resource, answer, self.now),
            Event::Kept { guest, pause } => self.upkeep.ended(&guest, pause, self.now),
            Event::Recovering { generation } => self.recovers_to = generation,
            Event::Tick => {}
            Event::Restart => {
                self.restarting.get_or_insert((self.now, false));
            }
            Event::Stop => {
                self.leaving.get_or_insert(self.now);
            }
        }
        if self.retry_at.is_some_and(|at| at <= self.now) {
            self.retry_at = None;
        }
        if self.lead_again_at.is_some_and(|at| at <= self.now) {
            self.lead_again_at = None;
        }
        self.refused.retain(|_, until| *until > self.now);
    }

    fn take_state(&mut self, state: Arc<State>, graph: Arc<Graph>) {
        if state.index < self.state.index {
            return;
        }
        self.note_burning(&state);
        self.state = state;
        self.graph = graph;
        self.duties.heed_joins(&self.state, self.now);
        self.ops.forget_lost(&self.state, &self.config, &mut self.effects);
        let claims = &self.state.claims;
        self.unrun.retain(|key, epoch| claims.get(key).is_some_and(|claim| claim.epoch == epoch));
        let seen = self.state.index;
        let known: Vec<_> = self.early.iter().filter(|(_, applied)| applied.index <= seen).map(|(id, _)| *id).collect();
        for id in known {
            if let Some(applied) = self.early.remove(&id) {
                self.take_answer(id, Ok(applied));
            }
        }
    }

    fn take_answer(&mut self, id: ProposalId, result: Result<Applied, ProposeError>) {
        let Some(tags) = self.proposals.remove(&id) else { return };
        match result {
            Ok(applied) => {
                for (tag, answer) in tags.iter().zip(applied.answers) {
                    match (tag, &answer) {
                        (Tag::Op(key), _) => self.ops.answered(key),
                        (Tag::Probe(resource), _) => self.probes.answered(resource, answer.is_ok()),
                        (Tag::Leave, Ok(())) => {
                            self.exited = true;
                            self.effects.push(Effect::Exit { clean: true });
                        }
                        (Tag::Restart, _) => self.restarting = self.restarting.map(|(since, _)| (since, true)),
                        (Tag::Attempt(attempt), _) => self.duties.reported(*attempt),
                        (Tag::Join, answer) => self.barred.answered(answer, self.now),
                        (
                            Tag::Leave
                            | Tag::Shutdown
                            | Tag::Leader
                            | Tag::Check(_)
                            | Tag::Watchdog
                            | Tag::Fit(_)
                            | Tag::InSync(_)
                            | Tag::Announce(..)
                            | Tag::Withdraw(..),
                            _,
                        ) => {}
                    }
                    if let Err(refusal) = answer {
                        // A refusal is an answer too. The next step decides from the newer state.
                        self.effects.push(Effect::Note { key: tag.key(), text: format!("refused: {refusal}") });
                        let pause = self.pauses.get(tag).map_or(REFUSED, |last| (*last * 2).min(REFUSED_LONGEST));
                        let pause = if planted(Planted::RefusedSpins) { Duration::ZERO } else { pause };
                        self.pauses.insert(tag.clone(), pause);
                        self.refused.insert(tag.clone(), self.now + pause);
                        self.refusals.extend(tag.key().map(|key| (key, refusal)));
                    } else {
                        self.pauses.remove(tag);
                        if let Some(key) = tag.key() {
                            self.refusals.remove(&key);
                        }
                    }
                }
            }
            // The proposal failed, or its outcome is unknown. Every command can safely be proposed twice.
            Err(error) => {
                let leads = tags.contains(&Tag::Leader);
                let pause = if leads { &mut self.lead_again_at } else { &mut self.retry_at };
                *pause = Some(self.now + RETRY);
                self.effects.push(Effect::Note { key: None, text: error.to_string() });
                for tag in tags {
                    match tag {
                        Tag::Op(key) => self.ops.unanswered(&key),
                        Tag::Probe(resource) => self.probes.unanswered(&resource),
                        Tag::Attempt(attempt) => self.duties.unanswered(attempt),
                        Tag::Leader => self.duties.unanswered_leader(),
                        Tag::Join
                        | Tag::Leave
                        | Tag::Restart
                        | Tag::Shutdown
                        | Tag::Check(_)
                        | Tag::Watchdog
                        | Tag::Fit(_)
                        | Tag::InSync(_)
                        | Tag::Announce(..)
                        | Tag::Withdraw(..) => {}
                    }
                }
            }
        }
    }

    /// Makes all decisions of this node, in this order, from the newest state.
    fn decide(&mut self) {
        if self.is_retired() {
            self.retire();
            return self.end_for_restart();
        }
        self.keep_pace();
        self.count_leases();
        self.watch_quorum();
        self.keep_lease();
        if self.is_burnt() {
            self.stop_everything();
            if self.leaving.is_some() {
                self.exited = true;
                self.effects.push(Effect::Exit { clean: false });
            }
        } else if !self.has_joined() {
            self.join();
            if planted(Planted::ActsBeforeJoin) {
                self.run_steps();
                self.run_monitors();
            }
        } else if self.restarting.is_some() {
            // Begin nothing new, but report the operations that have ended.
            self.report_ops();
        } else {
            self.leave_if_asked();
            self.execute_attempts();
            self.look_early();
            self.run_checks();
            self.follow_sets();
            self.run_probes();
            self.run_steps();
            self.tend_sets();
            self.monitor_after_maintenance();
            self.ask_copies();
            self.keep_guests();
            self.run_monitors();
            self.look_again();
            self.restart_in_isolation();
            self.stop_in_isolation();
        }
        if self.restarting.is_none() {
            self.lead();
        }
        self.end_for_restart();
        self.flush();
    }

    /// Whether the `Join` of this incarnation is applied.
    pub(super) fn has_joined(&self) -> bool {
        self.state.nodes.get(&self.config.node).is_some_and(|node| {
            node.incarnation == self.config.incarnation
                && !node.burnt.contains(&self.config.incarnation.boot)
                && node.membership != Membership::Left
        })
    }

    fn join(&mut self) {
        if self.leaving.is_some() {
            self.exited = true;
            self.effects.push(Effect::Exit { clean: self.state.claims_on(&self.config.node).next().is_none() });
            return;
        }
        let command = Command::Join {
            node: self.config.node.clone(),
            incarnation: self.config.incarnation.clone(),
            facts: self.config.facts.clone(),
        };
        self.propose_once(Tag::Join, command);
    }

    fn end_for_restart(&mut self) {
        let Some((since, told)) = self.restarting else { return };
        let waited = self.now.saturating_sub(since);
        let told = told || waited > TELL || !self.has_joined();
        if !told {
            let (node, incarnation) = (self.config.node.clone(), self.config.incarnation.clone());
            self.propose_once(Tag::Restart, Command::Restarting { node, incarnation });
        } else if self.ops.is_idle() || waited > FINISH {
            self.exited = true;
            self.effects.push(Effect::Exit { clean: false });
        }
    }

    fn leave_if_asked(&mut self) {
        let Some(since) = self.leaving else { return self.stay() };
        let me = self.config.node.clone();
        let scope = Scope::Node(me.clone());
        let drained = self.state.overrides_of(&scope).any(|(_, o)| matches!(o.kind, OverrideKind::Shutdown));
        if !drained {
            let command = Command::SetOverride {
                scope,
                kind: OverrideKind::Shutdown,
                by: me.to_string(),
                reason: "the node goes down".into(),
                expires_ms: None,
            };
            self.propose_once(Tag::Shutdown, command);
        } else if self.state.claims_on(&me).next().is_none() && self.ops.is_idle() {
            let since = *self.emptied.get_or_insert(self.now);
            if !self.is_needed() || self.now.saturating_sub(since) > LINGER {
                let command = Command::Leave { node: me, incarnation: self.config.incarnation.clone() };
                self.propose_once(Tag::Leave, command);
            }
        }
        let alone =
            self.isolation.since.is_some_and(|lost| self.now.saturating_sub(lost.max(since)) > LEAVE_WITHOUT_QUORUM);
        if !self.ops.is_idle() {
            self.busy_at = self.now;
        }
        let stuck = self.now.saturating_sub(self.busy_at.max(since)) > LEAVE_STUCK;
        if (alone || stuck) && self.ops.is_idle() {
            self.exited = true;
            self.effects.push(Effect::Exit { clean: false });
        }
    }

    /// Clears a `Shutdown` override that an earlier daemon of this node had proposed, if it was committed only after
    /// this daemon had joined.
    fn stay(&mut self) {
        let scope = Scope::Node(self.config.node.clone());
        let is_late = |o: &Override| matches!(o.kind, OverrideKind::Shutdown);
        let late = self.state.overrides_of(&scope).find(|(_, o)| is_late(o)).map(|(id, _)| id);
        let Some(id) = late.filter(|_| self.has_joined() && self.restarting.is_none()) else { return };
        let by = self.config.node.to_string();
        self.propose_once(Tag::Shutdown, Command::ClearOverride { id, by });
    }

    /// Whether this node leads while other nodes still have services to start, stop or move.
    fn is_needed(&self) -> bool {
        let changes = |kind: &StepKind| match kind {
            StepKind::Start
            | StepKind::Stop
            | StepKind::Promote
            | StepKind::Demote
            | StepKind::MigrateTo
            | StepKind::MigrateFrom => true,
            StepKind::Probe | StepKind::Fence { .. } | StepKind::Reload | StepKind::Notify { .. } => false,
        };
        self.leadership.is_self
            && self.graph.steps().any(|step| step.key.node != self.config.node && changes(&step.kind))
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Proposes a command, unless another one with this tag is under way or must wait. Returns whether it was proposed.
    pub(super) fn propose_once(&mut self, tag: Tag, command: Command) -> bool {
        let waiting = self.retry_at.is_some_and(|at| at > self.now) || self.refused.contains_key(&tag);
        let free = !waiting && !self.is_proposed(&tag);
        if free {
            self.outbox.push((command, tag));
        }
        free
    }

    /// Whether a command about this claim could not be proposed now.
    pub(super) fn is_pausing(&self, key: &ClaimKey) -> bool {
        self.retry_at.is_some_and(|at| at > self.now) || self.refused.contains_key(&Tag::Op(key.clone()))
    }

    /// The steps of this node that the log keeps refusing for a reason that the plan does not know.
    pub(super) fn refusal_troubles(&self) -> Vec<String> {
        let mut troubles = Vec::new();
        for step in self.graph.ready(&self.config.node) {
            let is_lasting = self.pauses.get(&Tag::Op(step.key.clone())).is_some_and(|pause| *pause >= REFUSED_LONGEST);
            if let Some(refusal) = self.refusals.get(&step.key).filter(|_| is_lasting) {
                troubles.push(format!("{} cannot go on: {refusal}", step.key));
            }
        }
        troubles
    }

    /// Whether `hafen recover` has left this node with a log that may be old, and the state does not know that yet.
    pub(super) fn is_recovering(&self) -> bool {
        self.state.generation < self.recovers_to
    }

    /// Whether the leader's commands must wait because its last ones failed or were refused.
    pub(super) fn leads_later(&self) -> bool {
        self.lead_again_at.is_some_and(|at| at > self.now) || self.refused.contains_key(&Tag::Leader)
    }

    /// Proposes a command of the leader. Several of them may go into one entry, so `lead` checks only once whether
    /// earlier ones are under way.
    pub(super) fn propose_as_leader(&mut self, command: Command) {
        self.outbox.push((command, Tag::Leader));
    }

    pub(super) fn is_proposed(&self, tag: &Tag) -> bool {
        self.proposals.values().flatten().chain(self.outbox.iter().map(|(_, tag)| tag)).any(|other| other == tag)
    }

    /// Whether an entry with probe reports of this node is under way.
    pub(super) fn has_probes_under_way(&self) -> bool {
        self.proposals.values().flatten().any(|tag| matches!(tag, Tag::Probe(_)))
    }

    pub(super) fn next_op(&mut self) -> OpId {
        self.last_op.0 += 1;
        self.last_op
    }

    fn flush(&mut self) {
        let (leader, mut own): (Vec<_>, Vec<_>) = self.outbox.drain(..).partition(|(_, tag)| *tag == Tag::Leader);
        let under_way = self.proposals.values().filter(|tags| !tags.contains(&Tag::Leader)).count();
        if under_way >= MAX_IN_FLIGHT {
            self.outbox = std::mem::take(&mut own);
        }
        for (batch, term) in [(own, None), (leader, Some(self.leadership.term))] {
            for part in batch.chunks(MAX_BATCH) {
                self.last_proposal.0 += 1;
                let (commands, tags) = part.iter().cloned().unzip();
                self.proposals.insert(self.last_proposal, tags);
                self.effects.push(Effect::Propose { id: self.last_proposal, commands, term });
            }
        }
    }

    pub(super) fn suspect_after(&self) -> Duration {
        self.state
            .spec()
            .map_or(hafen_model::Detection::DEFAULT.suspect_after, |spec| spec.cluster.detection.suspect_after)
    }
}

impl Tag {
    fn key(&self) -> Option<hafen_state::ClaimKey> {
        match self {
            Self::Op(key) | Self::Withdraw(_, key) => Some(key.clone()),
            Self::Join
            | Self::Leave
            | Self::Restart
            | Self::Shutdown
            | Self::Probe(_)
            | Self::Attempt(_)
            | Self::Check(_)
            | Self::Watchdog
            | Self::Fit(_)
            | Self::InSync(_)
            | Self::Announce(..)
            | Self::Leader => None,
        }
    }
}

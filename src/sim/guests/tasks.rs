//! Runs the work on a guest one effect at a time, so that everything else can happen in between.
//!
//! The work is ordinary code that blocks. So each step runs it again from its beginning: earlier calls get their recorded
//! answers, one new effect is carried out, and the next one fails, which ends that run.

use super::{disk_id, guest_id};
use crate::world::{Sim, SimEvent};
use hafen_guest::{FencePeerVerdict, GuestPeerRequest, GuestResult, Work};
use hafen_model::{AgentOutcome, AgentRequest, ExecStatus};
use hafen_reconcile::{Event, OpId, ProposalId};
use hafen_state::port::{Applied, ProposeError};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

/// Proposals of tasks have numbers that the core does not reach.
const FIRST_TASK_PROPOSAL_ID: u64 = 1 << 40;
/// How long a task waits for the log or for another node.
pub(super) const REPLY_TIMEOUT_MS: u64 = 3_000;

#[derive(Clone)]
pub(super) enum GuestTaskKind {
    Action(OpId, AgentRequest),
    Reconcile,
    AnswerPeer(u64, GuestPeerRequest),
    FencePeerHandler,
}

#[derive(Clone)]
pub(super) enum TaskReply {
    Log(Result<Applied, ProposeError>),
    Node(GuestResult),
}

#[derive(Clone)]
pub struct GuestTask {
    host: usize,
    boot: u64,
    /// The daemon that runs it. DRBD's handler outlives daemons.
    daemon_id: Option<u64>,
    kind: GuestTaskKind,
    holds_lock: bool,
    recorded_results: Vec<Arc<dyn Any + Send + Sync>>,
    /// The proposal or task whose reply it waits for.
    pub(super) awaited_proposal: Option<ProposalId>,
    pub(super) reply: Option<TaskReply>,
}

/// One run of a task.
pub(super) struct TaskReplay<'a> {
    sim: RefCell<&'a mut Sim>,
    pub host: usize,
    pub task_id: u64,
    recorded_results: RefCell<Vec<Arc<dyn Any + Send + Sync>>>,
    call_index: Cell<usize>,
    has_acted: Cell<bool>,
    is_interrupted: Cell<bool>,
    /// The time until the next step.
    pub delay_ms: Cell<u64>,
}

impl TaskReplay<'_> {
    /// The recorded answer, or a new one. None: this run is over.
    pub fn replay_or_call<T: Clone + Send + Sync + 'static>(
        &self,
        execute: impl FnOnce(&mut Sim) -> Option<T>,
    ) -> Option<T> {
        let call_index = self.call_index.replace(self.call_index.get() + 1);
        if let Some(answer) = self.recorded_results.borrow().get(call_index) {
            return Some(answer.downcast_ref::<T>().expect("the work is deterministic").clone());
        }
        let answer = if self.is_interrupted.get() { None } else { execute(&mut self.sim.borrow_mut()) };
        self.is_interrupted.set(answer.is_none());
        self.recorded_results
            .borrow_mut()
            .extend(answer.clone().map(|answer| Arc::new(answer) as Arc<dyn Any + Send + Sync>));
        answer
    }

    pub fn query<T: Clone + Send + Sync + 'static>(&self, read: impl FnOnce(&mut Sim) -> T) -> Result<T, String> {
        self.replay_or_call(|sim| Some(read(sim))).ok_or_else(String::new)
    }

    /// Like `look`, but only as the first new call of a step, so that the world can change after the last look.
    pub fn perform<T: Clone + Send + Sync + 'static>(&self, effect: impl FnOnce(&mut Sim) -> T) -> Result<T, String> {
        self.replay_or_call(|sim| (!self.has_acted.replace(true)).then(|| effect(sim))).ok_or_else(String::new)
    }

    /// Ends this step, and lets the next one begin after so many milliseconds.
    pub fn sleep(&self, ms: u64) -> GuestResult {
        let is_new = self.call_index.get() == self.recorded_results.borrow().len() && !self.is_interrupted.get();
        self.query(|_| ())?;
        if is_new {
            self.delay_ms.set(ms);
            self.is_interrupted.set(true);
        }
        (!self.is_interrupted.get()).then_some(()).ok_or_else(String::new)
    }

    pub fn newest_state(&self) -> Arc<hafen_state::State> {
        Arc::clone(self.sim.borrow().newest_state())
    }
}

enum TaskResult {
    ActionFinished(OpId, (ExecStatus, String)),
    Reconciled(Option<Duration>),
    Answered(u64, GuestResult),
    HandlerDecided(FencePeerVerdict),
}

impl Sim {
    pub fn run_guest_action(&mut self, host: usize, op: OpId, request: AgentRequest) {
        self.begin_task(host, GuestTaskKind::Action(op, request));
    }

    pub fn reconcile_guest(&mut self, host: usize) {
        self.begin_task(host, GuestTaskKind::Reconcile);
    }

    pub(super) fn begin_task(&mut self, host: usize, kind: GuestTaskKind) {
        let daemon_id = self.hosts[host]
            .daemon
            .as_ref()
            .map(|daemon| daemon.id)
            .filter(|_| !matches!(kind, GuestTaskKind::FencePeerHandler));
        let boot = self.hosts[host].boot_count;
        let new_task = GuestTask {
            host,
            boot,
            daemon_id,
            kind,
            holds_lock: false,
            recorded_results: Vec::new(),
            awaited_proposal: None,
            reply: None,
        };
        let task_id = self.last_serial + 1;
        self.guests.tasks.insert(task_id, new_task);
        self.enqueue(1, SimEvent::GuestTaskStep { host, task: task_id });
    }

    /// Lets a task wait for the answer to a new proposal.
    pub(super) fn await_proposal(&mut self, task_id: u64) -> ProposalId {
        self.last_serial += 1;
        let id = ProposalId(FIRST_TASK_PROPOSAL_ID + self.last_serial);
        self.guests.tasks.entry(task_id).and_modify(|task| (task.awaited_proposal, task.reply) = (Some(id), None));
        id
    }

    /// Whether this was the answer to a task.
    pub fn answer_task(&mut self, id: ProposalId, result: &Result<Applied, ProposeError>) -> bool {
        let waiting = self.guests.tasks.values_mut().filter(|task| task.awaited_proposal == Some(id));
        waiting.for_each(|task| task.reply = Some(TaskReply::Log(result.clone())));
        id.0 >= FIRST_TASK_PROPOSAL_ID
    }

    fn is_task_alive(&self, task: &GuestTask) -> bool {
        let host = &self.hosts[task.host];
        host.is_up
            && host.boot_count == task.boot
            && task.daemon_id.is_none_or(|daemon_id| host.daemon.as_ref().is_some_and(|daemon| daemon.id == daemon_id))
    }

    pub fn step_task(&mut self, task_id: u64) {
        let Some(task) = self.guests.tasks.get(&task_id).filter(|task| self.is_task_alive(task)) else {
            return drop(self.guests.tasks.remove(&task_id));
        };
        let (host, kind) = (task.host, task.kind.clone());
        let needs_lock = match &kind {
            GuestTaskKind::Action(_, request) => Work::needs_lock(request),
            GuestTaskKind::Reconcile | GuestTaskKind::AnswerPeer(..) => true,
            GuestTaskKind::FencePeerHandler => false,
        };
        let is_lock_holder = |(other, task): (&u64, &GuestTask)| {
            *other != task_id && task.host == host && task.holds_lock && self.is_task_alive(task)
        };
        if needs_lock && self.guests.tasks.iter().any(is_lock_holder) || self.hosts[host].daemon.is_none() {
            return self.enqueue(20, SimEvent::GuestTaskStep { host, task: task_id });
        }
        let Some(task) = self.guests.tasks.get_mut(&task_id) else { return };
        task.holds_lock = needs_lock;
        let recorded_results = std::mem::take(&mut task.recorded_results).into();
        let (node, delay) = (self.hosts[host].name.clone(), self.rng.range(2, 30).into());
        let (call_index, has_acted, is_interrupted) = (Cell::new(0), Cell::new(false), Cell::new(false));
        let replay = TaskReplay {
            sim: RefCell::new(self),
            host,
            task_id,
            recorded_results,
            call_index,
            has_acted,
            is_interrupted,
            delay_ms: delay,
        };
        let work = Work { host: &replay, cluster: &replay, name: &guest_id(), node: &node };
        let result = match &kind {
            GuestTaskKind::Action(op, request) => TaskResult::ActionFinished(*op, work.run_action(request)),
            GuestTaskKind::Reconcile => TaskResult::Reconciled(work.reconcile()),
            GuestTaskKind::AnswerPeer(asker, question) => TaskResult::Answered(*asker, work.answer(question)),
            GuestTaskKind::FencePeerHandler => {
                TaskResult::HandlerDecided(FencePeerVerdict::request(&replay, &node, &disk_id()))
            }
        };
        let (recorded_results, is_interrupted, delay) =
            (replay.recorded_results.take(), replay.is_interrupted.get(), replay.delay_ms.get());
        match result {
            _ if is_interrupted => {
                self.guests.tasks.entry(task_id).and_modify(|task| task.recorded_results = recorded_results);
                return self.enqueue(delay, SimEvent::GuestTaskStep { host, task: task_id });
            }
            TaskResult::HandlerDecided(FencePeerVerdict::AskAgain) => {
                return self.enqueue(300, SimEvent::GuestTaskStep { host, task: task_id });
            }
            TaskResult::HandlerDecided(verdict) => self.apply_handler_verdict(host, verdict),
            TaskResult::Reconciled(pause) => {
                self.step_daemon(host, [Event::GuestReconciled { guest: guest_id(), requeue_after: pause }])
            }
            TaskResult::Answered(asker, answer) => {
                self.guests.tasks.entry(asker).and_modify(|task| task.reply = Some(TaskReply::Node(answer)));
            }
            TaskResult::ActionFinished(op, (status, output)) => {
                self.trace_detail(|| format!("n{} ended an action of the guest: {status:?} {output}", host + 1));
                let outcome = AgentOutcome { status, output, duration: Duration::from_millis(10) };
                self.step_daemon(host, [Event::OpFinished { op, outcome }]);
            }
        }
        self.guests.tasks.remove(&task_id);
    }
}

//! Runs an operation on a guest one effect at a time, so that other events can happen in between.
//!
//! The operation is ordinary blocking code, which cannot be suspended. Instead, each step runs it again from its
//! beginning: earlier calls get their recorded results, one new effect is carried out, and the next effect fails, which
//! ends that run.

use super::{SimHostError, disk_id, guest_id};
use crate::world::{Sim, SimEvent};
use hafen_guest::{DrbdFencePeerVerdict, GuestPeerRequest, GuestPeerResponse, GuestResult, Work};
use hafen_model::{AgentOutcome, AgentRequest, ExecStatus};
use hafen_reconcile::{NodeEvent, OpId, ProposalId};
use hafen_state::port::{Applied, ProposeError};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

/// The first proposal id that guest tasks use. It is so high that these ids never collide with those of
/// `reconcile::Node`.
const FIRST_TASK_PROPOSAL_ID: u64 = 1 << 40;
/// How long a guest task waits for the outcome of a proposal, or for the reply of another node.
pub(super) const GUEST_TASK_REPLY_TIMEOUT_MS: u64 = 3_000;

#[derive(Clone)]
pub(super) enum GuestTaskKind {
    Action(OpId, AgentRequest),
    Reconcile,
    /// Answers the request of a task on another host. The number is the id of that task.
    AnswerPeer(u64, GuestPeerRequest),
    /// Runs the handler that DRBD calls when a primary loses its peer.
    FencePeerHandler,
}

#[derive(Clone)]
pub(super) enum GuestTaskReply {
    Log(Result<Applied, ProposeError>),
    Node(GuestPeerResponse),
}

#[derive(Clone)]
pub struct GuestTask {
    host: usize,
    boot_count: u64,
    /// The daemon that runs this task. `None` for DRBD's `fence-peer` handler, which is independent of any daemon.
    daemon_id: Option<u64>,
    kind: GuestTaskKind,
    holds_guest_lock: bool,
    recorded_results: Vec<Arc<dyn Any + Send + Sync>>,
    /// The id of the proposal or peer request whose reply this task waits for.
    pub(super) awaited_proposal: Option<ProposalId>,
    pub(super) reply: Option<GuestTaskReply>,
}

/// One step of a guest task. It runs the task's code from the beginning, replays the recorded results of earlier calls,
/// and performs at most one new side effect.
pub(super) struct GuestTaskReplay<'a> {
    sim: RefCell<&'a mut Sim>,
    pub host: usize,
    pub task_id: u64,
    recorded_results: RefCell<Vec<Arc<dyn Any + Send + Sync>>>,
    call_index: Cell<usize>,
    has_performed_effect: Cell<bool>,
    is_interrupted: Cell<bool>,
    /// The time until the next step.
    pub delay_ms: Cell<u64>,
}

impl GuestTaskReplay<'_> {
    /// Returns the recorded result of this call if an earlier step made it. Otherwise runs `execute` and records its
    /// result. Returns `None` if the current step must end.
    pub fn recorded_result_or_call<T: Clone + Send + Sync + 'static>(
        &self,
        execute: impl FnOnce(&mut Sim) -> Option<T>,
    ) -> Option<T> {
        let call_index = self.call_index.replace(self.call_index.get() + 1);
        if let Some(result) = self.recorded_results.borrow().get(call_index) {
            return Some(result.downcast_ref::<T>().expect("the work is deterministic").clone());
        }
        let result = if self.is_interrupted.get() { None } else { execute(&mut self.sim.borrow_mut()) };
        self.is_interrupted.set(result.is_none());
        if let Some(result) = &result {
            self.recorded_results.borrow_mut().push(Arc::new(result.clone()));
        }
        result
    }

    /// Reads from the simulation, or returns the recorded result if an earlier step has already made this call.
    pub fn query<T: Clone + Send + Sync + 'static>(&self, read: impl FnOnce(&mut Sim) -> T) -> GuestResult<T> {
        Ok(self.recorded_result_or_call(|sim| Some(read(sim))).ok_or(SimHostError::StepEnded)?)
    }

    /// Like [`Self::query`], but for a call with a side effect. Each step performs only one new side effect; a second
    /// one ends the step instead.
    pub fn perform<T: Clone + Send + Sync + 'static>(&self, effect: impl FnOnce(&mut Sim) -> T) -> GuestResult<T> {
        let result = self.recorded_result_or_call(|sim| {
            if self.has_performed_effect.replace(true) { None } else { Some(effect(sim)) }
        });
        Ok(result.ok_or(SimHostError::StepEnded)?)
    }

    /// Ends the task's current step, and delays its next step by `duration_ms`.
    pub fn sleep(&self, duration_ms: u64) -> GuestResult {
        let is_new_call = self.call_index.get() == self.recorded_results.borrow().len() && !self.is_interrupted.get();
        self.query(|_| ())?;
        if is_new_call {
            self.delay_ms.set(duration_ms);
            self.is_interrupted.set(true);
        }
        if self.is_interrupted.get() {
            return Err(SimHostError::StepEnded.into());
        }
        Ok(())
    }

    pub fn newest_state(&self) -> Arc<hafen_state::State> {
        Arc::clone(self.sim.borrow().newest_state())
    }
}

enum GuestTaskResult {
    ActionFinished(OpId, (ExecStatus, String)),
    GuestReconciled(Option<Duration>),
    PeerAnswered(u64, GuestPeerResponse),
    HandlerDecided(DrbdFencePeerVerdict),
}

impl Sim {
    pub fn run_guest_action(&mut self, host: usize, op: OpId, request: AgentRequest) {
        self.begin_guest_task(host, GuestTaskKind::Action(op, request));
    }

    pub fn reconcile_guest(&mut self, host: usize) {
        self.begin_guest_task(host, GuestTaskKind::Reconcile);
    }

    pub(super) fn begin_guest_task(&mut self, host: usize, kind: GuestTaskKind) {
        let daemon_id = match &self.hosts[host].daemon {
            Some(daemon) if !matches!(kind, GuestTaskKind::FencePeerHandler) => Some(daemon.id),
            Some(_) | None => None,
        };
        let boot_count = self.hosts[host].boot_count;
        let new_task = GuestTask {
            host,
            boot_count,
            daemon_id,
            kind,
            holds_guest_lock: false,
            recorded_results: Vec::new(),
            awaited_proposal: None,
            reply: None,
        };
        let task_id = self.last_unique_id + 1;
        self.guests.tasks.insert(task_id, new_task);
        self.enqueue(1, SimEvent::GuestTaskStep { host, task_id });
    }

    /// Allocates a new proposal id, and marks the task as waiting for the outcome of that proposal.
    pub(super) fn register_awaited_proposal(&mut self, task_id: u64) -> ProposalId {
        self.last_unique_id += 1;
        let proposal_id = ProposalId(FIRST_TASK_PROPOSAL_ID + self.last_unique_id);
        if let Some(task) = self.guests.tasks.get_mut(&task_id) {
            task.awaited_proposal = Some(proposal_id);
            task.reply = None;
        }
        proposal_id
    }

    /// Passes the result of a proposal to the task that waits for it. Returns whether a task made the proposal.
    pub fn deliver_result_to_guest_task(
        &mut self,
        proposal_id: ProposalId,
        result: &Result<Applied, ProposeError>,
    ) -> bool {
        for task in self.guests.tasks.values_mut() {
            if task.awaited_proposal == Some(proposal_id) {
                task.reply = Some(GuestTaskReply::Log(result.clone()));
            }
        }
        proposal_id.0 >= FIRST_TASK_PROPOSAL_ID
    }

    fn is_task_alive(&self, task: &GuestTask) -> bool {
        let host = &self.hosts[task.host];
        host.is_up
            && host.boot_count == task.boot_count
            && task.daemon_id.is_none_or(|daemon_id| host.daemon.as_ref().is_some_and(|daemon| daemon.id == daemon_id))
    }

    /// Whether another task holds the lock of the guest on a host.
    fn is_guest_locked(&self, host: usize, task_id: u64) -> bool {
        self.guests.tasks.iter().any(|(other_task_id, task)| {
            *other_task_id != task_id && task.host == host && task.holds_guest_lock && self.is_task_alive(task)
        })
    }

    /// Runs a task up to its next effect, or to its end.
    pub fn step_guest_task(&mut self, task_id: u64) {
        let Some(task) = self.guests.tasks.get(&task_id).filter(|task| self.is_task_alive(task)) else {
            self.guests.tasks.remove(&task_id);
            return;
        };
        let host = task.host;
        let kind = task.kind.clone();
        let needs_lock = match &kind {
            GuestTaskKind::Action(_, request) => Work::needs_lock(request),
            GuestTaskKind::Reconcile | GuestTaskKind::AnswerPeer(..) => true,
            GuestTaskKind::FencePeerHandler => false,
        };
        if (needs_lock && self.is_guest_locked(host, task_id)) || self.hosts[host].daemon.is_none() {
            return self.enqueue(20, SimEvent::GuestTaskStep { host, task_id });
        }
        let Some(task) = self.guests.tasks.get_mut(&task_id) else { return };
        task.holds_guest_lock = needs_lock;
        let recorded_results = std::mem::take(&mut task.recorded_results).into();
        let node = self.hosts[host].name.clone();
        let delay_ms = Cell::new(self.rng.range(2, 30));
        let task_replay = GuestTaskReplay {
            sim: RefCell::new(self),
            host,
            task_id,
            recorded_results,
            call_index: Cell::new(0),
            has_performed_effect: Cell::new(false),
            is_interrupted: Cell::new(false),
            delay_ms,
        };
        let guest_work = Work { host: &task_replay, cluster: &task_replay, name: &guest_id(), node: &node };
        let result = match &kind {
            GuestTaskKind::Action(op, request) => GuestTaskResult::ActionFinished(*op, guest_work.run_action(request)),
            GuestTaskKind::Reconcile => GuestTaskResult::GuestReconciled(guest_work.reconcile()),
            GuestTaskKind::AnswerPeer(requesting_task_id, peer_request) => {
                GuestTaskResult::PeerAnswered(*requesting_task_id, guest_work.answer(peer_request))
            }
            GuestTaskKind::FencePeerHandler => {
                GuestTaskResult::HandlerDecided(DrbdFencePeerVerdict::request(&task_replay, &node, &disk_id()))
            }
        };
        let GuestTaskReplay { recorded_results, is_interrupted, delay_ms, .. } = task_replay;
        if is_interrupted.get() {
            self.guests.tasks.entry(task_id).and_modify(|task| task.recorded_results = recorded_results.into_inner());
            return self.enqueue(delay_ms.get(), SimEvent::GuestTaskStep { host, task_id });
        }
        self.finish_guest_task(host, task_id, result);
    }

    /// Delivers the result of a task that has run to its end.
    fn finish_guest_task(&mut self, host: usize, task_id: u64, result: GuestTaskResult) {
        match result {
            GuestTaskResult::HandlerDecided(DrbdFencePeerVerdict::AskAgain) => {
                return self.enqueue(300, SimEvent::GuestTaskStep { host, task_id });
            }
            GuestTaskResult::HandlerDecided(verdict) => self.apply_fence_peer_result(host, verdict),
            GuestTaskResult::GuestReconciled(requeue_delay) => {
                self.step_daemon(host, [NodeEvent::GuestReconciled { guest: guest_id(), requeue_after: requeue_delay }])
            }
            GuestTaskResult::PeerAnswered(requesting_task_id, answer) => {
                self.guests
                    .tasks
                    .entry(requesting_task_id)
                    .and_modify(|task| task.reply = Some(GuestTaskReply::Node(answer)));
            }
            GuestTaskResult::ActionFinished(op, (status, output)) => {
                self.trace_detail(|| format!("n{} ended an action of the guest: {status:?} {output}", host + 1));
                let outcome = AgentOutcome { status, output, duration: Duration::from_millis(10) };
                self.step_daemon(host, [NodeEvent::OpFinished { op, outcome }]);
            }
        }
        self.guests.tasks.remove(&task_id);
    }
}

//! Runs the work on a guest one effect at a time, so that everything else can happen in between.
//!
//! The work is ordinary code that blocks. So each step runs it again from its beginning: earlier calls get their recorded
//! answers, one new effect is carried out, and the next one fails, which ends that run.

use super::{disk, guest};
use crate::world::{Sim, What};
use hafen_guest::{Done, Question, Verdict, Work};
use hafen_model::{AgentRequest, ExecStatus, Outcome};
use hafen_reconcile::{Event, OpId, ProposalId};
use hafen_state::port::{Applied, ProposeError};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

/// Proposals of tasks have numbers that the core does not reach.
const FIRST_PROPOSAL: u64 = 1 << 40;
/// How long a task waits for the log or for another node.
pub(super) const PATIENCE: u64 = 3_000;

#[derive(Clone)]
pub(super) enum Job {
    Act(OpId, AgentRequest),
    Keep,
    Answer(u64, Question),
    Handler,
}

#[derive(Clone)]
pub(super) enum Reply {
    Log(Result<Applied, ProposeError>),
    Node(Done),
}

#[derive(Clone)]
pub struct Task {
    host: usize,
    boot: u64,
    /// The daemon that runs it. DRBD's handler outlives daemons.
    life: Option<u64>,
    job: Job,
    has_turn: bool,
    answers: Vec<Arc<dyn Any + Send + Sync>>,
    /// The proposal or task whose reply it waits for.
    pub(super) awaits: Option<ProposalId>,
    pub(super) reply: Option<Reply>,
}

/// One run of a task.
pub(super) struct Run<'a> {
    sim: RefCell<&'a mut Sim>,
    pub host: usize,
    pub task: u64,
    answers: RefCell<Vec<Arc<dyn Any + Send + Sync>>>,
    place: Cell<usize>,
    has_acted: Cell<bool>,
    is_cut: Cell<bool>,
    /// The time until the next step.
    pub delay: Cell<u64>,
}

impl Run<'_> {
    /// The recorded answer, or a new one. None: this run is over.
    pub fn call<T: Clone + Send + Sync + 'static>(&self, new: impl FnOnce(&mut Sim) -> Option<T>) -> Option<T> {
        let place = self.place.replace(self.place.get() + 1);
        if let Some(answer) = self.answers.borrow().get(place) {
            return Some(answer.downcast_ref::<T>().expect("the work is deterministic").clone());
        }
        let answer = if self.is_cut.get() { None } else { new(&mut self.sim.borrow_mut()) };
        self.is_cut.set(answer.is_none());
        self.answers.borrow_mut().extend(answer.clone().map(|answer| Arc::new(answer) as Arc<dyn Any + Send + Sync>));
        answer
    }

    pub fn look<T: Clone + Send + Sync + 'static>(&self, look: impl FnOnce(&mut Sim) -> T) -> Result<T, String> {
        self.call(|sim| Some(look(sim))).ok_or_else(String::new)
    }

    /// Like `look`, but only as the first new call of a step, so that the world can change after the last look.
    pub fn act<T: Clone + Send + Sync + 'static>(&self, act: impl FnOnce(&mut Sim) -> T) -> Result<T, String> {
        self.call(|sim| (!self.has_acted.replace(true)).then(|| act(sim))).ok_or_else(String::new)
    }

    /// Ends this step, and lets the next one begin after so many milliseconds.
    pub fn rest(&self, ms: u64) -> Done {
        let is_new = self.place.get() == self.answers.borrow().len() && !self.is_cut.get();
        self.look(|_| ())?;
        if is_new {
            self.delay.set(ms);
            self.is_cut.set(true);
        }
        (!self.is_cut.get()).then_some(()).ok_or_else(String::new)
    }

    pub fn newest(&self) -> Arc<hafen_state::State> {
        Arc::clone(self.sim.borrow().newest())
    }
}

enum End {
    Acted(OpId, (ExecStatus, String)),
    Kept(Option<Duration>),
    Answered(u64, Done),
    Judged(Verdict),
}

impl Sim {
    pub fn run_guest(&mut self, host: usize, op: OpId, request: AgentRequest) {
        self.begin_task(host, Job::Act(op, request));
    }

    pub fn keep_guest(&mut self, host: usize) {
        self.begin_task(host, Job::Keep);
    }

    pub(super) fn begin_task(&mut self, host: usize, job: Job) {
        let life = self.hosts[host].daemon.as_ref().map(|daemon| daemon.life).filter(|_| !matches!(job, Job::Handler));
        let boot = self.hosts[host].boot;
        let new = Task { host, boot, life, job, has_turn: false, answers: Vec::new(), awaits: None, reply: None };
        let task = self.serial + 1;
        self.guests.tasks.insert(task, new);
        self.at(1, What::Guest { host, task });
    }

    /// Lets a task wait for the answer to a new proposal.
    pub(super) fn await_log(&mut self, task: u64) -> ProposalId {
        self.serial += 1;
        let id = ProposalId(FIRST_PROPOSAL + self.serial);
        self.guests.tasks.entry(task).and_modify(|task| (task.awaits, task.reply) = (Some(id), None));
        id
    }

    /// Whether this was the answer to a task.
    pub fn answer_task(&mut self, id: ProposalId, result: &Result<Applied, ProposeError>) -> bool {
        let waiting = self.guests.tasks.values_mut().filter(|task| task.awaits == Some(id));
        waiting.for_each(|task| task.reply = Some(Reply::Log(result.clone())));
        id.0 >= FIRST_PROPOSAL
    }

    fn lives(&self, task: &Task) -> bool {
        let host = &self.hosts[task.host];
        host.up
            && host.boot == task.boot
            && task.life.is_none_or(|life| host.daemon.as_ref().is_some_and(|it| it.life == life))
    }

    pub fn step_task(&mut self, number: u64) {
        let Some(task) = self.guests.tasks.get(&number).filter(|task| self.lives(task)) else {
            return drop(self.guests.tasks.remove(&number));
        };
        let (host, job) = (task.host, task.job.clone());
        let takes_turns = match &job {
            Job::Act(_, request) => Work::takes_turns(request),
            Job::Keep | Job::Answer(..) => true,
            Job::Handler => false,
        };
        let holds =
            |(other, task): (&u64, &Task)| *other != number && task.host == host && task.has_turn && self.lives(task);
        if takes_turns && self.guests.tasks.iter().any(holds) || self.hosts[host].daemon.is_none() {
            return self.at(20, What::Guest { host, task: number });
        }
        let Some(task) = self.guests.tasks.get_mut(&number) else { return };
        task.has_turn = takes_turns;
        let answers = std::mem::take(&mut task.answers).into();
        let (node, delay) = (self.hosts[host].name.clone(), self.rng.range(2, 30).into());
        let (place, has_acted, is_cut) = (Cell::new(0), Cell::new(false), Cell::new(false));
        let run = Run { sim: RefCell::new(self), host, task: number, answers, place, has_acted, is_cut, delay };
        let work = Work { host: &run, cluster: &run, name: &guest(), node: &node };
        let end = match &job {
            Job::Act(op, request) => End::Acted(*op, work.act(request)),
            Job::Keep => End::Kept(work.keep()),
            Job::Answer(asker, question) => End::Answered(*asker, work.answer(question)),
            Job::Handler => End::Judged(Verdict::ask(&run, &node, &disk())),
        };
        let (answers, is_cut, delay) = (run.answers.take(), run.is_cut.get(), run.delay.get());
        match end {
            _ if is_cut => {
                self.guests.tasks.entry(number).and_modify(|task| task.answers = answers);
                return self.at(delay, What::Guest { host, task: number });
            }
            End::Judged(Verdict::NotYet) => return self.at(300, What::Guest { host, task: number }),
            End::Judged(verdict) => self.take_verdict(host, verdict),
            End::Kept(pause) => self.step(host, [Event::Kept { guest: guest(), pause }]),
            End::Answered(asker, done) => {
                self.guests.tasks.entry(asker).and_modify(|task| task.reply = Some(Reply::Node(done)));
            }
            End::Acted(op, (status, output)) => {
                self.detail(|| format!("n{} ended an action of the guest: {status:?} {output}", host + 1));
                let outcome = Outcome { status, output, duration: Duration::from_millis(10) };
                self.step(host, [Event::Finished { op, outcome }]);
            }
        }
        self.guests.tasks.remove(&number);
    }
}

//! Actions of resources that have files, and the other work that files need.

use super::{Ended, Runner, Shared};
use crate::files::{ThisMachine, failure, program};
use crate::process;
use hafen_files::{Done, Job, Keeper, Tried, try_sets};
use hafen_model::{
    ActionKind, AgentRequest, ExecStatus, FileSets, OnChange, Outcome, Places, ResourceId, SetId, WithFiles,
};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

/// The longest job, with the checks of all its documents. After that the node goes on with its other sets.
const JOB_TIME: Duration = Duration::from_secs(120);

impl Runner {
    /// The sets that earlier daemons have left on this node. Call it before the first job.
    pub fn find_sets(&self) -> Vec<SetId> {
        self.shared.machine.store.load()
    }

    pub async fn tend(&self, job: Job) -> Done {
        let set = job.set.clone();
        self.shared.on_machine(&set, JOB_TIME, move |machine| Ok(job.run(machine))).await.unwrap_or_else(Done::unfit)
    }

    /// Renders and checks sets, and changes nothing. None: that took longer than `time`.
    pub async fn try_sets(&self, sets: Arc<FileSets>, places: Arc<Places>, time: Duration) -> Option<Vec<Tried>> {
        let (mut machine, node, began) = (self.shared.machine.clone(), self.shared.config.node.clone(), Instant::now());
        let work = move || try_sets(&mut machine, &sets, &node, &places, || began.elapsed() > time);
        let found = tokio::task::spawn_blocking(work).await.ok()?;
        (began.elapsed() <= time || !found.is_empty()).then_some(found)
    }

    /// Runs a `promoteIf`. None: it could not be run.
    pub async fn ask_copy(&self, resource: &ResourceId, command: &[String], timeout: Duration) -> Option<bool> {
        let ended = process::run(program(command, timeout)).await;
        ended.left.iter().for_each(|process| process.kill(nix::sys::signal::Signal::SIGKILL));
        let yes = ended.status == ExecStatus::Exited(0);
        if !yes {
            tracing::info!(%resource, why = failure(ended.status, &self.shared.scrub(resource, ended.output)), "promoteIf says no");
        }
        (ended.status != ExecStatus::NotRun).then_some(yes)
    }
}

impl Shared {
    /// Works on a set. Work that hangs in the kernel keeps all later work on this set from beginning.
    async fn on_machine<T: Send + 'static>(
        &self,
        set: &SetId,
        time: Duration,
        work: impl FnOnce(&mut ThisMachine) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let turn =
            Arc::clone(self.turns.lock().unwrap_or_else(PoisonError::into_inner).entry(set.clone()).or_default());
        let mut machine = self.machine.clone();
        let work = async {
            let turn = turn.lock_owned().await;
            tokio::task::spawn_blocking(move || (work(&mut machine), turn).0)
                .await
                .map_err(|error| error.to_string())?
        };
        tokio::time::timeout(time, work).await.unwrap_or_else(|_| Err("the work on its files does not end".into()))
    }

    async fn keeper<T: Send + 'static>(
        &self,
        request: &AgentRequest,
        work: impl FnOnce(Keeper<'_, ThisMachine>) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let set = SetId::from(&request.instance.resource);
        self.on_machine(&set.clone(), request.timeout, move |machine| work(Keeper::open(machine, set)?)).await
    }

    fn scrub(&self, resource: &ResourceId, output: String) -> String {
        self.machine.store.records(&resource.into()).unwrap_or_default().ledger.scrub(output)
    }

    /// Puts the files in place and runs the action. If the service does not take new files, it gets the former ones.
    pub(super) async fn run_with_files(&self, request: &AgentRequest, with: &WithFiles) -> Outcome {
        let (began, resource) = (Instant::now(), &request.instance.resource);
        let (mut with, mut has_begun) = (with.clone(), false);
        let ended = loop {
            let (kind, epoch, role, wanted) = (request.kind, request.epoch, with.role, with.clone());
            let laid = match self.keeper(request, move |mut keeper| keeper.lay(kind, epoch, &wanted)).await {
                Ok(laid) => laid,
                // A failed change of role ends in a stop, which needs no files.
                Err(why) if has_begun || matches!(kind, ActionKind::Promote | ActionKind::Demote) => {
                    break Ended::new(ExecStatus::Exited(1), why);
                }
                Err(why) => break Ended::not_run(why),
            };
            if let Some(failed) = self.rejoin(request, with.rejoin.take()).await {
                break failed;
            }
            let outcome = self.run(request.clone()).await;
            if outcome.succeeded(kind) {
                break match self.keeper(request, move |mut keeper| keeper.took_over(laid, role)).await {
                    Ok(()) => Ended::new(outcome.status, outcome.output),
                    Err(why) => Ended::new(ExecStatus::Exited(1), why),
                };
            }
            if !self.falls_back(request, &with, &outcome).await || has_begun {
                let status =
                    if has_begun && outcome.status == ExecStatus::NotRun { ExecStatus::Failed } else { outcome.status };
                break Ended::new(status, outcome.output);
            }
            has_begun = true;
        };
        Outcome { status: ended.status, output: self.scrub(resource, ended.output), duration: began.elapsed() }
    }

    /// Whether a failed action is to be repeated with the former files.
    async fn falls_back(&self, request: &AgentRequest, with: &WithFiles, outcome: &Outcome) -> bool {
        let starts = request.kind == ActionKind::Start;
        if outcome.status == ExecStatus::NotRun || !(starts || with.reaction.is_some()) {
            return false;
        }
        let records = self.machine.store.records(&(&request.instance.resource).into());
        if starts
            && records.is_ok_and(|records| records.ledger.is_on_trial())
            && !self.stop(request).await.succeeded(ActionKind::Stop)
        {
            return false;
        }
        let why = failure(outcome.status, &outcome.output);
        self.keeper(request, move |mut keeper| keeper.fall_back(&why)).await.unwrap_or(false)
    }

    async fn stop(&self, request: &AgentRequest) -> Outcome {
        let stop = request.definition.resource.operations.get(&hafen_model::OpName::Stop);
        let timeout = stop.map_or(request.timeout, |stop| stop.timeout);
        self.run(AgentRequest { kind: ActionKind::Stop, timeout, files: None, ..request.clone() }).await
    }

    /// Returns the failure, if there is one.
    async fn rejoin(&self, request: &AgentRequest, command: Option<Vec<String>>) -> Option<Ended> {
        let reaction = Some(OnChange::Command(command?));
        // An earlier daemon may have started the service already.
        let mut outcome = self.stop(request).await;
        if outcome.succeeded(ActionKind::Stop) {
            let files = request.files.clone().map(|with| WithFiles { reaction, ..with });
            outcome = self.run(AgentRequest { files, ..request.clone() }).await;
        }
        let words = || format!("{}\n`rejoin` fails: {}", outcome.output, failure(outcome.status, &outcome.output));
        (outcome.status != ExecStatus::Exited(0)).then(|| Ended::new(outcome.status, words()))
    }

    /// The result of a monitor that found a unit with roles running. It is promoted only in the run in which it took the
    /// promoted files over: an upgrade of its package may have restarted it as a secondary.
    pub(super) async fn role_of_unit(&self, resource: &ResourceId, unit: &str, output: String) -> Ended {
        let promoted = match self.machine.store.records(&resource.into()).map(|records| records.progress.promoted) {
            Ok(None) => Ok(false),
            Ok(run) => self.systemd.invocation(unit).await.map(|now| now == run),
            Err(why) => Err(why),
        };
        promoted.map_or_else(Ended::not_run, |promoted| {
            Ended::new(ExecStatus::Exited(if promoted { 8 } else { 0 }), output)
        })
    }
}

//! Actions of resources that have files, and the other work that files need.

use super::{ActionResult, AgentRunner, RunnerInner};
use crate::files::{LocalMachine, failure_message, program_from_command};
use crate::process;
use hafen_files::{FileJobResult, FileSetProblem, Installer, Job, check_file_sets};
use hafen_model::{
    ActionFiles, ActionKind, AgentOutcome, AgentRequest, ExecStatus, FileSetId, FileSets, OnChange, ResourceId,
    ServicePlacements,
};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

/// The longest job, with the checks of all its documents. After that the node goes on with its other sets.
const JOB_TIMEOUT: Duration = Duration::from_secs(120);

impl AgentRunner {
    /// The sets that earlier daemons have left on this node. Call it before the first job.
    pub fn load_file_sets(&self) -> Vec<FileSetId> {
        self.inner.machine.store.load()
    }

    pub async fn run_file_job(&self, job: Job) -> FileJobResult {
        let file_set = job.set.clone();
        self.inner
            .run_file_work(&file_set, JOB_TIMEOUT, move |machine| Ok(job.run(machine)))
            .await
            .unwrap_or_else(FileJobResult::failed)
    }

    /// Renders and checks sets, and changes nothing. None: that took longer than `time`.
    pub async fn check_file_sets(
        &self,
        file_sets: Arc<FileSets>,
        places: Arc<ServicePlacements>,
        timeout: Duration,
    ) -> Option<Vec<FileSetProblem>> {
        let (mut machine, node, started_at) =
            (self.inner.machine.clone(), self.inner.config.node.clone(), Instant::now());
        let work = move || check_file_sets(&mut machine, &file_sets, &node, &places, || started_at.elapsed() > timeout);
        let results = tokio::task::spawn_blocking(work).await.ok()?;
        (started_at.elapsed() <= timeout || !results.is_empty()).then_some(results)
    }

    /// Runs a `promoteIf`. None: it could not be run.
    pub async fn run_promote_if(&self, resource: &ResourceId, command: &[String], timeout: Duration) -> Option<bool> {
        let finished = process::run(program_from_command(command, timeout)).await;
        finished.survivors.iter().for_each(|process| process.kill(nix::sys::signal::Signal::SIGKILL));
        let may_promote = finished.status == ExecStatus::Exited(0);
        if !may_promote {
            tracing::info!(%resource, why = failure_message(finished.status, &self.inner.redact(resource, finished.output)), "promoteIf says no");
        }
        (finished.status != ExecStatus::NotRun).then_some(may_promote)
    }
}

impl RunnerInner {
    /// Works on a set. Work that hangs in the kernel keeps all later work on this set from beginning.
    async fn run_file_work<T: Send + 'static>(
        &self,
        file_set: &FileSetId,
        timeout: Duration,
        work: impl FnOnce(&mut LocalMachine) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let file_set_lock = Arc::clone(
            self.file_set_locks.lock().unwrap_or_else(PoisonError::into_inner).entry(file_set.clone()).or_default(),
        );
        let mut machine = self.machine.clone();
        let work = async {
            let lock_guard = file_set_lock.lock_owned().await;
            tokio::task::spawn_blocking(move || (work(&mut machine), lock_guard).0)
                .await
                .map_err(|error| error.to_string())?
        };
        tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| Err("the work on its files does not end".into()))
    }

    async fn with_installer<T: Send + 'static>(
        &self,
        request: &AgentRequest,
        work: impl FnOnce(Installer<'_, LocalMachine>) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let file_set = FileSetId::from(&request.instance.resource);
        self.run_file_work(&file_set.clone(), request.timeout, move |machine| work(Installer::open(machine, file_set)?))
            .await
    }

    fn redact(&self, resource: &ResourceId, output: String) -> String {
        self.machine.store.records(&resource.into()).unwrap_or_default().ledger.redact(output)
    }

    /// Puts the files in place and runs the action. If the service does not take new files, it gets the former ones.
    pub(super) async fn run_with_files(&self, request: &AgentRequest, with_files: &ActionFiles) -> AgentOutcome {
        let (started_at, resource) = (Instant::now(), &request.instance.resource);
        let (mut with_files, mut is_fallback) = (with_files.clone(), false);
        let result = loop {
            let (kind, epoch, role, desired_files) = (request.kind, request.epoch, with_files.role, with_files.clone());
            let installed = match self
                .with_installer(request, move |mut installer| installer.install_for_action(kind, epoch, &desired_files))
                .await
            {
                Ok(installed) => installed,
                // A failed change of role ends in a stop, which needs no files.
                Err(error) if is_fallback || matches!(kind, ActionKind::Promote | ActionKind::Demote) => {
                    break ActionResult::new(ExecStatus::Exited(1), error);
                }
                Err(error) => break ActionResult::not_run(error),
            };
            if let Some(failure) = self.rejoin(request, with_files.rejoin.take()).await {
                break failure;
            }
            let outcome = self.run(request.clone()).await;
            if outcome.succeeded(kind) {
                break match self
                    .with_installer(request, move |mut installer| installer.confirm_loaded(installed, role))
                    .await
                {
                    Ok(()) => ActionResult::new(outcome.status, outcome.output),
                    Err(error) => ActionResult::new(ExecStatus::Exited(1), error),
                };
            }
            if !self.try_fall_back(request, &with_files, &outcome).await || is_fallback {
                let status = if is_fallback && outcome.status == ExecStatus::NotRun {
                    ExecStatus::Failed
                } else {
                    outcome.status
                };
                break ActionResult::new(status, outcome.output);
            }
            is_fallback = true;
        };
        AgentOutcome {
            status: result.status,
            output: self.redact(resource, result.output),
            duration: started_at.elapsed(),
        }
    }

    /// Whether a failed action is to be repeated with the former files.
    async fn try_fall_back(&self, request: &AgentRequest, with_files: &ActionFiles, outcome: &AgentOutcome) -> bool {
        let is_start = request.kind == ActionKind::Start;
        if outcome.status == ExecStatus::NotRun || !(is_start || with_files.on_change.is_some()) {
            return false;
        }
        let records = self.machine.store.records(&(&request.instance.resource).into());
        if is_start
            && records.is_ok_and(|records| records.ledger.is_on_trial())
            && !self.stop(request).await.succeeded(ActionKind::Stop)
        {
            return false;
        }
        let error = failure_message(outcome.status, &outcome.output);
        self.with_installer(request, move |mut installer| installer.fall_back(&error)).await.unwrap_or(false)
    }

    async fn stop(&self, request: &AgentRequest) -> AgentOutcome {
        let stop_operation = request.definition.resource.operations.get(&hafen_model::OpName::Stop);
        let timeout = stop_operation.map_or(request.timeout, |operation| operation.timeout);
        self.run(AgentRequest { kind: ActionKind::Stop, timeout, files: None, ..request.clone() }).await
    }

    /// Returns the failure, if there is one.
    async fn rejoin(&self, request: &AgentRequest, command: Option<Vec<String>>) -> Option<ActionResult> {
        let reaction = Some(OnChange::Command(command?));
        // An earlier daemon may have started the service already.
        let mut outcome = self.stop(request).await;
        if outcome.succeeded(ActionKind::Stop) {
            let files = request.files.clone().map(|with_files| ActionFiles { on_change: reaction, ..with_files });
            outcome = self.run(AgentRequest { files, ..request.clone() }).await;
        }
        let message =
            || format!("{}\n`rejoin` fails: {}", outcome.output, failure_message(outcome.status, &outcome.output));
        (outcome.status != ExecStatus::Exited(0)).then(|| ActionResult::new(outcome.status, message()))
    }

    /// The result of a monitor that found a unit with roles running. It is promoted only in the run in which it took the
    /// promoted files over: an upgrade of its package may have restarted it as a secondary.
    pub(super) async fn unit_role_result(&self, resource: &ResourceId, unit: &str, output: String) -> ActionResult {
        let promoted =
            match self.machine.store.records(&resource.into()).map(|records| records.progress.promoted_invocation) {
                Ok(None) => Ok(false),
                Ok(promoted_invocation) => self
                    .systemd
                    .invocation_id(unit)
                    .await
                    .map(|current_invocation| current_invocation == promoted_invocation),
                Err(error) => Err(error),
            };
        promoted.map_or_else(ActionResult::not_run, |promoted| {
            ActionResult::new(ExecStatus::Exited(if promoted { 8 } else { 0 }), output)
        })
    }
}

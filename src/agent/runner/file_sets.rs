//! Installs the file set of a resource before its action runs. Also updates and checks file sets between actions.

use super::locks::spawn_blocking_with_lock;
use super::roles::{FAILED_PROMOTED, may_have_promoted};
use super::{ActionResult, AgentRunner, RunnerInner};
use crate::Certificate;
use crate::command::{self, CommandFailure};
use crate::files::LocalFileHost;
use hafen_files::{
    FileError, FileJobResult, FileResult, FileSetProblem, Installer, Job, LoadedFilesDigest, check_file_sets,
};
use hafen_model::compat::failure_with_both_configs;
use hafen_model::{
    ActionFileHandling, ActionKind, AgentOutcome, AgentRequest, Balancer, ExecStatus, FileSetId, FileSets, OnChange,
    ResourceId, Role, SecretRefs, ServicePlacements,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time-out for updating one file set, including its check commands. When the time-out expires, the node continues
/// with its other file sets.
const FILE_SET_UPDATE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, thiserror::Error)]
#[error("the operation on the config files timed out")]
struct FileSetOperationTimedOut;

impl AgentRunner {
    /// Loads the records of file sets from disk, and returns their ids. Call it at startup, before
    /// [`Self::run_file_job`].
    pub fn load_file_sets(&self) -> Vec<FileSetId> {
        self.inner.file_host.store.load()
    }

    pub async fn run_file_job(&self, job: Job) -> FileJobResult {
        self.wait_for_interrupted_programs().await;
        let file_set = job.set.clone();
        let result = self
            .inner
            .run_file_set_operation(&file_set, FILE_SET_UPDATE_TIMEOUT, move |file_host| Ok(job.run(file_host)))
            .await;
        result.unwrap_or_else(|error| FileJobResult::failed(&error))
    }

    /// Renders and checks file sets without installing them, and returns their problems. Returns None if the result is
    /// unknown, because `timeout` passed before any problem was found.
    pub async fn check_file_sets(
        &self,
        file_sets: Arc<FileSets>,
        placements: Arc<ServicePlacements>,
        timeout: Duration,
    ) -> Option<Vec<FileSetProblem>> {
        let mut file_host = self.inner.file_host.clone();
        let node = self.inner.config.node.clone();
        let started_at = Instant::now();
        let task = tokio::task::spawn_blocking(move || {
            check_file_sets(&mut file_host, &file_sets, &node, &placements, || started_at.elapsed() > timeout)
        });
        let problems = task.await.ok()?;
        if problems.is_empty() && started_at.elapsed() > timeout {
            return None;
        }
        Some(problems)
    }

    /// The certificates in the secrets of a Balancer that can be read, by their index in `tls`.
    pub async fn certificates_in(&self, secrets: SecretRefs) -> BTreeMap<usize, Certificate> {
        let key_file = self.inner.file_host.key_file.clone();
        let decryption = tokio::task::spawn_blocking(move || crate::secrets::decrypt_all(&secrets, &key_file));
        let mut certificates = BTreeMap::new();
        let Ok(Ok(values)) = decryption.await else { return certificates };
        for index in 0.. {
            let Some(text) = values.get(&Balancer::secret_name("certificate", index)) else { break };
            certificates.extend(Certificate::from_pem(text.as_bytes()).map(|certificate| (index, certificate)));
        }
        certificates
    }

    /// Runs a `promoteIf` command, and returns whether it allows the promotion. Returns None if the command could not
    /// be run.
    pub async fn run_promote_if_command(
        &self,
        resource: &ResourceId,
        command: &[String],
        timeout: Duration,
    ) -> Option<bool> {
        let program_result = command::run(command::program(command, timeout)).await;
        if program_result.status == ExecStatus::Exited(0) {
            return Some(true);
        }
        let failure = CommandFailure::new(
            program_result.status,
            &self.inner.redact(resource, program_result.output.into_exposed()),
        );
        tracing::info!(%resource, why = failure.to_string(), "not promotable: the promoteIf command failed");
        if program_result.status == ExecStatus::NotRun { None } else { Some(false) }
    }
}

impl RunnerInner {
    /// Runs `work` on a blocking thread, after all earlier work on the same file set has ended.
    async fn run_file_set_operation<T: Send + 'static>(
        &self,
        file_set: &FileSetId,
        timeout: Duration,
        work: impl FnOnce(&mut LocalFileHost) -> FileResult<T> + Send + 'static,
    ) -> FileResult<T> {
        let mut file_host = self.file_host.clone();
        let locked_work = async {
            let guard = self.file_set_locks.lock(file_set).await;
            spawn_blocking_with_lock(Some(guard), move || work(&mut file_host)).await
        };
        match tokio::time::timeout(timeout, locked_work).await {
            Ok(Ok(result)) => result,
            Ok(Err(join_error)) => Err(FileError::host(join_error)),
            Err(_) => Err(FileError::host(FileSetOperationTimedOut)),
        }
    }

    /// Runs `work` with an [`Installer`] for the file set of the request's resource.
    async fn with_installer<T: Send + 'static>(
        &self,
        request: &AgentRequest,
        work: impl FnOnce(Installer<'_, LocalFileHost>) -> FileResult<T> + Send + 'static,
    ) -> FileResult<T> {
        let file_set = FileSetId::from(&request.instance.resource);
        self.run_file_set_operation(&file_set.clone(), request.timeout, move |file_host| {
            work(Installer::open(file_host, file_set)?)
        })
        .await
    }

    /// Removes the secrets of a resource's files from a text.
    fn redact(&self, resource: &ResourceId, output: String) -> String {
        self.file_host.store.records(&resource.into()).unwrap_or_default().ledger.redact(output)
    }

    /// Installs the resource's files and runs the action. If the action fails with new files, it is repeated with the
    /// previous version of the files.
    pub(super) async fn install_files_and_run_action(
        &self,
        request: &AgentRequest,
        files: &ActionFileHandling,
    ) -> AgentOutcome {
        let started_at = Instant::now();
        let result = self.run_action_with_newest_files(request, files).await;
        let output = self.redact(&request.instance.resource, result.output);
        AgentOutcome { status: result.status, output, duration: started_at.elapsed() }
    }

    async fn run_action_with_newest_files(&self, request: &AgentRequest, files: &ActionFileHandling) -> ActionResult {
        let installed_files = match self.install_files(request, files).await {
            Ok(installed_files) => installed_files,
            // The files could not be installed. Report the promote or demote as failed instead of "not run", so that
            // the cluster recovers by stopping the service. That stop can succeed, because it installs no files.
            Err(error) if matches!(request.kind, ActionKind::Promote | ActionKind::Demote) => {
                return ActionResult::failed(error);
            }
            Err(error) => return ActionResult::not_run(error),
        };
        if let Some(command) = &files.rejoin
            && let Err(failure) = self.run_rejoin_command(request, command).await
        {
            return failure;
        }
        let outcome = self.run_with_health_check(request).await;
        if outcome.succeeded(request.kind) {
            return self.record_files_as_loaded(request, installed_files, files.role, outcome).await;
        }
        let output = self.output_of_failure(request, &outcome);
        if self.try_revert_to_previous_files(request, files, &outcome).await {
            let retry = self.retry_action_with_previous_files(request, files).await;
            if may_have_promoted(request.kind, outcome.status) && !may_have_promoted(request.kind, retry.status) {
                return ActionResult::new(FAILED_PROMOTED, retry.output);
            }
            return retry;
        }
        ActionResult::new(outcome.status, output)
    }

    /// Repeats a failed action with the previous version of the files. It never reports "not run", because the agent
    /// has already run once, with the new files.
    async fn retry_action_with_previous_files(
        &self,
        request: &AgentRequest,
        files: &ActionFileHandling,
    ) -> ActionResult {
        let installed_files = match self.install_files(request, files).await {
            Ok(installed_files) => installed_files,
            Err(error) => return ActionResult::failed(error),
        };
        let outcome = self.run_with_health_check(request).await;
        if outcome.succeeded(request.kind) {
            return self.record_files_as_loaded(request, installed_files, files.role, outcome).await;
        }
        let output = self.output_of_failure(request, &outcome);
        // The action fails with the previous files too, and is not run a third time. This call only records that the
        // new files were not the cause.
        self.try_revert_to_previous_files(request, files, &outcome).await;
        let status = if outcome.status == ExecStatus::NotRun { ExecStatus::Failed } else { outcome.status };
        ActionResult::new(status, output)
    }

    /// The output of a failed action. If the action ran with the previous files, the failure with the newest ones comes
    /// first, because those are the files that an operator finds in git.
    fn output_of_failure(&self, request: &AgentRequest, outcome: &AgentOutcome) -> String {
        let records = self.file_host.store.records(&(&request.instance.resource).into()).unwrap_or_default();
        let Some(failure_with_newest) = records.ledger.failure_with_newest() else { return outcome.output.clone() };
        let outcome = AgentOutcome { output: records.ledger.redact(outcome.output.clone()), ..outcome.clone() };
        failure_with_both_configs(failure_with_newest, &describe_failure(request, &outcome))
    }

    async fn install_files(&self, request: &AgentRequest, files: &ActionFileHandling) -> FileResult<LoadedFilesDigest> {
        let AgentRequest { kind, epoch, .. } = *request;
        let files = files.clone();
        self.with_installer(request, move |mut installer| installer.install_files_for_action(kind, epoch, &files)).await
    }

    /// Records that the service has loaded its files. The action counts as failed if that cannot be recorded.
    async fn record_files_as_loaded(
        &self,
        request: &AgentRequest,
        installed_files: LoadedFilesDigest,
        role: Role,
        outcome: AgentOutcome,
    ) -> ActionResult {
        match self
            .with_installer(request, move |mut installer| installer.mark_files_as_loaded(installed_files, role))
            .await
        {
            Ok(()) => ActionResult::new(outcome.status, outcome.output),
            Err(error) if request.kind == ActionKind::Promote => ActionResult::new(FAILED_PROMOTED, error.to_string()),
            Err(error) => ActionResult::failed(error),
        }
    }

    /// Records a failed action, and returns whether it is to be repeated with the previous files.
    async fn try_revert_to_previous_files(
        &self,
        request: &AgentRequest,
        files: &ActionFileHandling,
        outcome: &AgentOutcome,
    ) -> bool {
        let is_start = request.kind == ActionKind::Start;
        let has_read_files = is_start || files.on_change.is_some();
        // "Not installed" counts too: the files may be those from which a generator makes the unit.
        if outcome.status == ExecStatus::NotRun || !has_read_files {
            return false;
        }
        let records = self.file_host.store.records(&(&request.instance.resource).into());
        let is_on_trial = records.is_ok_and(|records| records.ledger.is_on_trial());
        // A failed start may have left processes behind, which must be stopped before the files change.
        if is_start && is_on_trial && !self.stop(request).await.succeeded(ActionKind::Stop) {
            return false;
        }
        let reason = describe_failure(request, outcome);
        self.with_installer(request, move |mut installer| installer.revert_to_previous_files(&reason))
            .await
            .unwrap_or(false)
    }

    /// Runs a stop action for the instance of `request`, without installing files.
    pub(super) async fn stop(&self, request: &AgentRequest) -> AgentOutcome {
        let stop_operation = request.definition.resource.operations.get(&hafen_model::OpName::Stop);
        let timeout = stop_operation.map_or(request.timeout, |operation| operation.timeout);
        self.run(AgentRequest { kind: ActionKind::Stop, timeout, files: None, ..request.clone() }).await
    }

    /// Runs the `rejoin` command of a service, while the service is stopped.
    async fn run_rejoin_command(&self, request: &AgentRequest, command: &[String]) -> Result<(), ActionResult> {
        // An earlier run of the daemon may have started the service already.
        let mut outcome = self.stop(request).await;
        if outcome.succeeded(ActionKind::Stop) {
            // With an `onChange` command, `run` runs that command instead of the agent.
            let on_change = Some(OnChange::Command(command.to_vec()));
            let files = request.files.clone().map(|files| ActionFileHandling { on_change, ..files });
            outcome = self.run(AgentRequest { files, ..request.clone() }).await;
        }
        if outcome.status == ExecStatus::Exited(0) {
            return Ok(());
        }
        let failure = CommandFailure::new(outcome.status, &outcome.output);
        Err(ActionResult::new(outcome.status, format!("{}\n`rejoin` failed: {failure}", outcome.output)))
    }

    /// The monitor result for a running systemd unit of a promotable clone. The exit code says whether it is promoted.
    pub(super) async fn monitor_result_with_unit_role(
        &self,
        resource: &ResourceId,
        unit: &str,
        output: String,
    ) -> ActionResult {
        match self.is_unit_promoted(resource, unit).await {
            // OCF 1.1, exit status 8: running in the promoted role.
            Ok(true) => ActionResult::new(ExecStatus::Exited(8), output),
            Ok(false) => ActionResult::new(ExecStatus::Exited(0), output),
            Err(error) => ActionResult::not_run(error),
        }
    }

    /// Whether a systemd unit runs in the promoted role. It does only if it was not restarted since its promotion, so
    /// its `InvocationID` must be unchanged. A package upgrade, for example, may have restarted it as a secondary.
    async fn is_unit_promoted(&self, resource: &ResourceId, unit: &str) -> FileResult<bool> {
        let records = self.file_host.store.records(&resource.into()).map_err(FileError::host)?;
        let Some(promoted_invocation) = records.progress.promoted_invocation else { return Ok(false) };
        let current_invocation = self.systemd.invocation_id(unit).await.map_err(FileError::host)?;
        Ok(current_invocation == Some(promoted_invocation))
    }
}

fn describe_failure(request: &AgentRequest, outcome: &AgentOutcome) -> String {
    // The output of a timed-out action names the timeout, and what the service has said until then.
    if outcome.status == ExecStatus::TimedOut {
        return format!("its {} timed out: {}", request.kind, CommandFailure::new(ExecStatus::Failed, &outcome.output));
    }
    CommandFailure::new(outcome.status, &outcome.output).to_string()
}

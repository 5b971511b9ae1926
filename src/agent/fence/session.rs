//! Runs a fence agent for one request, as often as it takes to retry an action and to verify the power state.

use super::error::{AgentFailure, FenceError};
use super::{FenceAgentAction, FenceAgentRequest, FenceDeviceResult, OffReadings};
use crate::catalogue::Catalogue;
use crate::journal::{JournalPolicy, JournalledOperation, OperationJournal};
use crate::ocf::{SEARCH_PATH, inherited_env_variables};
use crate::process::{self, OutputCapture, Program, ProgramResult};
use crate::redact::{redact, secret_values};
use crate::secrets::{self, DecryptedSecrets};
use hafen_model::text::excerpt;
use hafen_model::{AgentMetadata, ExecStatus, non_power_fencing_method};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

/// Pause between a failed run of a fence agent and its retry. Some BMCs allow one session at a time and need this long
/// to close the previous session.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Pause between two queries of the power state while a machine is switched off or on. ACPI and BMCs take from a few
/// milliseconds to seconds.
const POWER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a device may still report the power as on after `off` succeeded, before `off` is sent again.
const POWER_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many bytes of the fence agent's output are kept, for all its runs in one request together.
pub(super) const MAX_OUTPUT_BYTES: usize = process::MAX_CAPTURED_OUTPUT_BYTES;
/// The most characters of the agent's output that an error message quotes. The message is stored in the Raft log.
const MAX_ERROR_CHARS: usize = 200;
/// The parameters that configure a fence agent's own internal time-outs.
const AGENT_TIMEOUT_PARAMS: [&str; 4] = ["power_timeout", "shell_timeout", "login_timeout", "disable_timeout"];

/// The state that all runs of a fence agent for one request share.
pub(super) struct FenceAgentSession<'a> {
    request: &'a FenceAgentRequest,
    off_readings: &'a OffReadings,
    journal: Arc<OperationJournal>,
    agent_path: PathBuf,
    /// The agent's metadata. None if it prints none: it is then assumed to support all actions and parameters.
    metadata: Option<Arc<AgentMetadata>>,
    /// The lines for standard input, without `action`.
    stdin_parameters: Zeroizing<String>,
    /// The secrets to remove from the output.
    redacted_values: Vec<Zeroizing<String>>,
    pub deadline: Instant,
    /// Ends the request as its deadline does.
    pub cancellation: CancellationToken,
    pub output: String,
    /// The output of the fence agent's most recent run, with secrets redacted.
    last_output: String,
}

impl<'a> FenceAgentSession<'a> {
    /// Checks that the agent can prove that a node is off, and decrypts its secrets.
    pub(super) async fn prepare(
        request: &'a FenceAgentRequest,
        catalogue: &Catalogue,
        journal: Arc<OperationJournal>,
        key_file: &Path,
        off_readings: &'a OffReadings,
    ) -> Result<Self, FenceError> {
        let agent = &request.device.agent;
        let parameter_names = request.device.params.keys().chain(request.device.secrets.keys());
        if let Some(actual_effect) = non_power_fencing_method(agent, parameter_names) {
            return Err(FenceError::DoesNotCutPower { agent: agent.clone(), actual_effect: actual_effect.to_string() });
        }
        let agent_path =
            catalogue.agent_path(agent).ok_or_else(|| FenceError::NotInstalled { agent: agent.clone() })?;
        let metadata = catalogue.metadata(agent).await;
        // An agent without metadata is assumed to support `status`. If it does not, that action fails later.
        if metadata.as_ref().is_some_and(|metadata| !metadata.can_read_power_state()) {
            return Err(FenceError::NoStatusAction { agent: agent.clone() });
        }
        let secrets = secrets::decrypt_all(&request.device.secrets, key_file)?;
        let stdin_parameters = build_stdin(request, metadata.as_deref(), &secrets)?;
        let mut redacted_values = secret_values(&request.device.params);
        redacted_values.extend(secrets::values_to_redact(&secrets));
        let deadline = Instant::now();
        Ok(Self {
            request,
            off_readings,
            journal,
            agent_path,
            metadata,
            stdin_parameters,
            redacted_values,
            deadline,
            cancellation: CancellationToken::new(),
            output: String::new(),
            last_output: String::new(),
        })
    }

    /// `was_just_read_off` saves the first query of the power state. Retries always query it.
    pub(super) async fn power_off(&mut self, was_just_read_off: bool) -> FenceDeviceResult {
        let mut reading = FenceDeviceResult::TimedOut;
        for retry in 0..=self.request.device.retries {
            reading = match self.power_on_if_hibernated(was_just_read_off && retry == 0).await {
                Ok(()) => self.try_power_off().await,
                Err(failure) => failure,
            };
            match reading {
                FenceDeviceResult::PoweredOff | FenceDeviceResult::TimedOut => return reading,
                FenceDeviceResult::PoweredOn | FenceDeviceResult::Done | FenceDeviceResult::Failed(_) => {}
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if reading == FenceDeviceResult::PoweredOn { FenceError::StillPoweredOn.into() } else { reading }
    }

    async fn try_power_off(&mut self) -> FenceDeviceResult {
        match self.run_agent_once(FenceAgentAction::Off).await {
            // `off` reports that the machine was off already, although it read on before. The machine may have been
            // hibernated in between, so its memory may still exist.
            ExecStatus::Exited(0) if self.may_be_hibernated() && self.agent_reported_already_off() => {
                FenceError::WentOffBeforeOffCommand.into()
            }
            ExecStatus::Exited(0) => {
                self.off_readings.record_switched_off(self.request);
                self.verify_off().await
            }
            status => self.fence_result_for_failure(FenceAgentAction::Off, status),
        }
    }

    fn may_be_hibernated(&self) -> bool {
        self.request.device.may_preserve_ram_when_off()
            && !self.request.is_saved_memory_ruled_out
            && !self.off_readings.was_boot_switched_off(self.request)
    }

    /// Whether the last run reported that the machine was off already. All agents of ClusterLabs use this text.
    fn agent_reported_already_off(&self) -> bool {
        self.last_output.to_ascii_lowercase().contains("success: already off")
    }

    /// Switches on a machine that is off but may be hibernated, so that the following `off` destroys its memory.
    /// Otherwise the machine could later resume its services, after they were started elsewhere. Fails if the device
    /// never reports the power as on.
    async fn power_on_if_hibernated(&mut self, was_just_read_off: bool) -> Result<(), FenceDeviceResult> {
        if !self.may_be_hibernated() {
            return Ok(());
        }
        if !was_just_read_off && self.read_power().await != FenceDeviceResult::PoweredOff {
            return Ok(());
        }
        match self.run_agent_once(FenceAgentAction::On).await {
            ExecStatus::Exited(0) => {}
            ExecStatus::TimedOut => return Err(FenceDeviceResult::TimedOut),
            status => {
                return Err(
                    FenceError::HibernationWakeUpFailed(self.agent_failure(FenceAgentAction::On, status)).into()
                );
            }
        }
        // The machine may have resumed its services, so it must be switched off even if the request is cancelled.
        self.cancellation = CancellationToken::new();
        let verify_deadline = Instant::now() + POWER_CHANGE_TIMEOUT;
        while self.read_power().await != FenceDeviceResult::PoweredOn {
            if Instant::now() >= verify_deadline.min(self.deadline) {
                return Err(FenceError::HibernationWakeUpHadNoEffect.into());
            }
            tokio::time::sleep(POWER_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Reads the power state until it is no longer on, or [`POWER_CHANGE_TIMEOUT`] has passed.
    async fn verify_off(&mut self) -> FenceDeviceResult {
        let verify_deadline = Instant::now() + POWER_CHANGE_TIMEOUT;
        loop {
            let reading = self.read_power().await;
            if reading != FenceDeviceResult::PoweredOn || Instant::now() >= verify_deadline {
                return reading;
            }
            tokio::time::sleep(POWER_POLL_INTERVAL).await;
        }
    }

    pub(super) async fn power_on(&mut self) -> FenceDeviceResult {
        self.run_agent_with_retries(FenceAgentAction::On).await
    }

    pub(super) async fn read_power(&mut self) -> FenceDeviceResult {
        match self.run_agent_once(FenceAgentAction::Status).await {
            ExecStatus::Exited(0) => {
                self.off_readings.forget_switched_off(self.request);
                FenceDeviceResult::PoweredOn
            }
            ExecStatus::Exited(2) => FenceDeviceResult::PoweredOff,
            status => self.fence_result_for_failure(FenceAgentAction::Status, status),
        }
    }

    pub(super) async fn monitor(&mut self) -> FenceDeviceResult {
        if self.supports_action(FenceAgentAction::Monitor) {
            return self.run_agent_with_retries(FenceAgentAction::Monitor).await;
        }
        match self.read_power().await {
            FenceDeviceResult::PoweredOn | FenceDeviceResult::PoweredOff => FenceDeviceResult::Done,
            other => other,
        }
    }

    async fn run_agent_with_retries(&mut self, action: FenceAgentAction) -> FenceDeviceResult {
        let mut status = self.run_agent_once(action).await;
        for _ in 0..self.request.device.retries {
            match status {
                ExecStatus::Exited(0) | ExecStatus::TimedOut | ExecStatus::NotInstalled => break,
                ExecStatus::Exited(_) | ExecStatus::Failed | ExecStatus::NotRun | ExecStatus::Lingering => {}
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            status = self.run_agent_once(action).await;
        }
        if status == ExecStatus::Exited(0) {
            FenceDeviceResult::Done
        } else {
            self.fence_result_for_failure(action, status)
        }
    }

    fn supports_action(&self, action: FenceAgentAction) -> bool {
        self.metadata.as_ref().is_none_or(|metadata| metadata.actions.contains_key(action.as_str()))
    }

    /// Runs the agent with one action, without a retry, and appends its output to `self.output`.
    async fn run_agent_once(&mut self, action: FenceAgentAction) -> ExecStatus {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() || self.cancellation.is_cancelled() {
            return ExecStatus::TimedOut;
        }
        let operation = JournalledOperation::Fence {
            device: self.request.device_id.clone(),
            target: self.request.target.clone(),
            action: action.as_str().to_owned(),
        };
        let journal_policy = match action {
            FenceAgentAction::On | FenceAgentAction::Off => JournalPolicy::Write,
            FenceAgentAction::Status | FenceAgentAction::Monitor => JournalPolicy::Skip,
        };
        let (journal_entry, journal_file) = match self.journal.begin_entry_if_required(journal_policy, operation) {
            Ok(entry_and_file) => entry_and_file.unzip(),
            Err(error) => {
                self.record_output(action, &error.to_string());
                return ExecStatus::NotRun;
            }
        };
        let program = Program {
            path: self.agent_path.clone(),
            args: Vec::new(),
            env: environment(self.request),
            stdin: Some(Zeroizing::new(format!("action={}\n{}", action.as_str(), self.stdin_parameters.as_str()))),
            timeout: time_left,
            capture: OutputCapture::StdoutAndStderr,
            cgroup: None,
            mount_namespace: None,
            journal_file,
        };
        let ProgramResult { status, output, unkillable_child, .. } =
            process::run_until(program, self.cancellation.cancelled()).await;
        if let Some(journal_entry) = journal_entry {
            journal_entry.remove_after_process_exit(unkillable_child);
        }
        self.record_output(action, output.expose());
        status
    }

    fn record_output(&mut self, action: FenceAgentAction, output: &str) {
        self.last_output = redact(output.to_owned(), &self.redacted_values);
        // Writing to a String does not fail.
        let _ = writeln!(self.output, "{}: {}", action.as_str(), self.last_output);
        if self.output.len() > MAX_OUTPUT_BYTES {
            let cut_index = self.output.len() - MAX_OUTPUT_BYTES;
            let cut_index =
                (cut_index..self.output.len()).find(|index| self.output.is_char_boundary(*index)).unwrap_or(0);
            self.output.drain(..cut_index);
        }
    }

    fn fence_result_for_failure(&self, action: FenceAgentAction, status: ExecStatus) -> FenceDeviceResult {
        if status == ExecStatus::TimedOut {
            return FenceDeviceResult::TimedOut;
        }
        FenceError::Agent(self.agent_failure(action, status)).into()
    }

    fn agent_failure(&self, action: FenceAgentAction, status: ExecStatus) -> AgentFailure {
        AgentFailure { action: action.as_str(), status, message: error_line_of_output(&self.last_output) }
    }
}

/// Why an agent failed, in one line. Agents of ClusterLabs put the time and `ERROR: ` before each error. If there are
/// such lines, only they count.
fn error_line_of_output(output: &str) -> String {
    let errors: Vec<&str> = output.lines().filter_map(|line| Some(line.split_once("ERROR: ")?.1)).collect();
    let errors = errors.join("\n");
    excerpt::summarize(if errors.trim().is_empty() { output } else { &errors }, MAX_ERROR_CHARS)
}

/// Whether an agent accepts a parameter. An agent without metadata is assumed to accept every parameter.
fn agent_accepts_parameter(metadata: Option<&AgentMetadata>, name: &str) -> bool {
    metadata.is_none_or(|metadata| metadata.parameters.contains_key(name))
}

/// Builds the `key=value` lines for the fence agent's standard input, except for `action`. The node's name goes into
/// the parameter that the agent declares for it. Values from the manifest take precedence.
pub(super) fn build_stdin(
    request: &FenceAgentRequest,
    metadata: Option<&AgentMetadata>,
    secrets: &DecryptedSecrets,
) -> Result<Zeroizing<String>, FenceError> {
    let device = &request.device;
    let device_port_name = device.targets.get(&request.target).map_or(request.target.as_str(), String::as_str);
    let mut parameters: BTreeMap<&str, &str> = BTreeMap::new();

    // Prefer the parameter `plug` to its deprecated name `port`. Agents that know `plug` declare both. If the
    // manifest sets `port`, add neither, because `fence_xvm` refuses to get both.
    if !device.params.contains_key("port")
        && let Some(name) = ["plug", "port"].into_iter().find(|name| agent_accepts_parameter(metadata, name))
    {
        parameters.insert(name, device_port_name);
    }
    if agent_accepts_parameter(metadata, "nodename") {
        parameters.insert("nodename", device_port_name);
    }
    // Disable the agent's internal time-outs, as Pacemaker does: they are too short for slow BMCs. If the manifest sets
    // one of these time-outs, do not disable them, because its value would be ignored.
    let sets_agent_timeout =
        device.params.keys().any(|name| AGENT_TIMEOUT_PARAMS.contains(&name.replace('-', "_").as_str()));
    if metadata.is_some() && agent_accepts_parameter(metadata, "disable_timeout") && !sets_agent_timeout {
        parameters.insert("disable_timeout", "true");
    }
    parameters.extend(device.params.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    parameters.extend(secrets.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    parameters.remove("action");
    let stdin_length = parameters.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
    // Reserve the full length: a string that grows would leave copies of the secrets in memory.
    let mut text = Zeroizing::new(String::with_capacity(stdin_length));
    for (name, value) in parameters {
        if name.contains(['\n', '=']) || value.contains('\n') {
            return Err(FenceError::LineBreakInParameter { name: name.to_owned() });
        }
        let _ = writeln!(text, "{name}={value}");
    }
    Ok(text)
}

fn environment(request: &FenceAgentRequest) -> BTreeMap<String, String> {
    let mut env = BTreeMap::from([
        ("PATH".to_owned(), SEARCH_PATH.to_owned()),
        ("LC_ALL".to_owned(), "C".to_owned()),
        // Python's deprecation warnings would hide the agent's own output.
        ("PYTHONWARNINGS".to_owned(), "ignore".to_owned()),
    ]);
    env.extend(inherited_env_variables());
    env.extend(crate::proxy::for_fence_agent(&request.device));
    env
}

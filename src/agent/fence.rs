//! Fence agents: switch a node off or on, or read its power state.
//!
//! This module carries out a [`FenceAgentRequest`] and returns a [`FenceReport`]. The agents run unmodified
//! (ClusterLabs, FenceAgentAPI). They get `key=value` lines on standard input. Secrets are read and decrypted just
//! before the agent runs. `status` exits with 0 for on and with 2 for off.
//!
//! Invariants: `PoweredOff` means that `off` returned 0 in this run *and* that the device read off afterwards. A
//! time-out is always `TimedOut`, whatever the device did. Nothing is kept between two requests. After `off` no memory
//! of the machine may be left, neither in RAM nor saved to disk. So if the machine was off before, and may have been
//! saved to disk, it is switched on first: resuming consumes the saved memory image, so the machine cannot resume from
//! that image later.
//!
//! Not here: fencing levels, fencing attempts, how far a device is trusted, and what a power reading proves. Requests
//! for the agent `redfish` go to the module `redfish`; `watchdog` is not a fence agent. Agents that leave the power on
//! are refused, whatever they would answer.

use super::catalogue::Catalogue;
use super::journal::{JournalPolicy, JournalledOperation, OperationJournal};
use super::ocf::{SEARCH_PATH, inherited_env_variables, redact, secret_values};
use super::process::{self, OutputCapture, Program, ProgramResult};
use super::redfish;
use super::secrets::{self, DecryptedSecrets, SecretError};
use hafen_model::compat::THIS_NODE_PHRASE;
use hafen_model::{AgentMetadata, DeviceId, ExecStatus, FencingDevice, NodeId, non_power_fencing_method};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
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
const MAX_OUTPUT_BYTES: usize = process::MAX_CAPTURED_OUTPUT_BYTES;
/// The most characters of the agent's output that an error message quotes. The message is stored in the Raft log.
const MAX_ERROR_CHARS: usize = 200;
/// The parameters that configure a fence agent's own internal time-outs.
const AGENT_TIMEOUT_PARAMS: [&str; 4] = ["power_timeout", "shell_timeout", "login_timeout", "disable_timeout"];

/// One request to one device about one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceAgentRequest {
    pub device_id: DeviceId,
    pub device: FencingDevice,
    pub target: NodeId,
    pub action: FenceAgentAction,
    /// The time-out of the whole request, including retries. It starts after the device's `delay`, which applies only
    /// to [`FenceAgentAction::Off`].
    pub timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FenceAgentAction {
    On,
    Off,
    /// Reads whether the node is on.
    Status,
    /// Checks that the device answers.
    Monitor,
}

impl FenceAgentAction {
    fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Status => "status",
            Self::Monitor => "monitor",
        }
    }
}

/// The result of a request to a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceDeviceResult {
    /// The fencing device reports that the node's power is on.
    PoweredOn,
    /// The fencing device reports that the node's power is off. After [`FenceAgentAction::Off`] this also means that
    /// `off` succeeded.
    PoweredOff,
    /// The request succeeded, and no power state was read.
    Done,
    Failed(String),
    /// The time-out expired. It is unknown whether the device did anything.
    TimedOut,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceReport {
    pub reading: FenceDeviceResult,
    /// The last part of the agent's output, with secrets redacted. It is not sent to other nodes.
    pub output: String,
    pub duration: Duration,
}

/// Why a request to a fence agent failed.
#[derive(Debug, thiserror::Error)]
enum FenceError {
    #[error("`{agent}` {effect} and does not cut power: it proves nothing, and is not run")]
    DoesNotCutPower { agent: String, effect: String },
    #[error("fence agent `{agent}` is not installed on {}", THIS_NODE_PHRASE)]
    NotInstalled { agent: String },
    #[error(
        "`{agent}` has no action `status`, so nothing reads whether the node is off: it proves nothing, and is not run"
    )]
    NoStatusAction { agent: String },
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("parameter `{name}` cannot be given to the agent: it has a line break")]
    LineBreakInParameter { name: String },
    #[error(transparent)]
    Agent(AgentFailure),
    #[error("off returned success, but the device still reads on")]
    StillPoweredOn,
    #[error("it went off by itself, and may have been saved to disk")]
    WentOffBeforeOffCommand,
    #[error("it was off before `off`, so that it may have been saved to disk, and {0}")]
    HibernationWakeUpFailed(AgentFailure),
    #[error("it was off before `off`, so that it may have been saved to disk, and does not read on after `on`")]
    HibernationWakeUpHadNoEffect,
}

impl From<FenceError> for FenceDeviceResult {
    fn from(error: FenceError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A run of an agent that failed.
#[derive(Debug, thiserror::Error)]
struct AgentFailure {
    action: &'static str,
    status: ExecStatus,
    /// The line of the agent's output that says why, or empty.
    message: String,
}

impl std::fmt::Display for AgentFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let action = self.action;
        match self.status {
            ExecStatus::Exited(code) => write!(f, "`{action}` exited with {code}")?,
            ExecStatus::NotInstalled => f.write_str("the agent or its interpreter is not installed")?,
            ExecStatus::Failed | ExecStatus::Lingering => write!(f, "`{action}` died by a signal")?,
            ExecStatus::NotRun => write!(f, "`{action}` could not be run")?,
            ExecStatus::TimedOut => write!(f, "`{action}` timed out")?,
        }
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        Ok(())
    }
}

/// Carries out a fencing request. This may run the fence agent several times, to retry and to verify the power state.
pub(super) async fn run(
    request: FenceAgentRequest,
    catalogue: &Catalogue,
    journal: &Arc<OperationJournal>,
    key_file: &Path,
) -> FenceReport {
    let started_at = Instant::now();
    if request.device.agent == redfish::AGENT_NAME {
        return run_redfish(request, started_at, key_file).await;
    }
    let mut session = match FenceAgentSession::prepare(&request, catalogue, journal.clone(), key_file).await {
        Ok(session) => session,
        Err(error) => {
            let reading = FenceDeviceResult::from(error);
            log_result(&request, &reading, started_at);
            return FenceReport { reading, output: String::new(), duration: started_at.elapsed() };
        }
    };
    if request.action == FenceAgentAction::Off {
        tokio::time::sleep(request.device.delay).await;
    }
    session.deadline = Instant::now() + request.timeout;
    let reading = match request.action {
        FenceAgentAction::Off => session.power_off().await,
        FenceAgentAction::On => session.power_on().await,
        FenceAgentAction::Status => session.read_power().await,
        FenceAgentAction::Monitor => session.monitor().await,
    };
    log_result(&request, &reading, started_at);
    FenceReport { reading, output: session.output, duration: started_at.elapsed() }
}

/// Carries out a request with the built-in Redfish client. Unlike an agent's process, an HTTP request cannot outlive
/// the daemon, so it needs no entry in the operation journal.
async fn run_redfish(request: FenceAgentRequest, started_at: Instant, key_file: &Path) -> FenceReport {
    let (reading, output) = match secrets::decrypt_all(&request.device.secrets, key_file) {
        Err(error) => (FenceError::Secret(error).into(), String::new()),
        Ok(secrets) => {
            if request.action == FenceAgentAction::Off {
                tokio::time::sleep(request.device.delay).await;
            }
            redfish::run(&request, &secrets).await
        }
    };
    log_result(&request, &reading, started_at);
    FenceReport { reading, output, duration: started_at.elapsed() }
}

/// The state that all runs of a fence agent for one request share.
struct FenceAgentSession<'a> {
    request: &'a FenceAgentRequest,
    journal: Arc<OperationJournal>,
    path: PathBuf,
    /// The agent's metadata. None if it prints none: it is then assumed to support all actions and parameters.
    metadata: Option<Arc<AgentMetadata>>,
    /// The lines for standard input, without `action`.
    input: Zeroizing<String>,
    secrets: Vec<Zeroizing<String>>,
    deadline: Instant,
    output: String,
    /// The output of the fence agent's most recent run, with secrets redacted.
    last_output: String,
}

impl<'a> FenceAgentSession<'a> {
    /// Checks that the agent can prove that a node is off, and decrypts its secrets.
    async fn prepare(
        request: &'a FenceAgentRequest,
        catalogue: &Catalogue,
        journal: Arc<OperationJournal>,
        key_file: &Path,
    ) -> Result<Self, FenceError> {
        let agent = &request.device.agent;
        let params = request.device.params.keys().chain(request.device.secrets.keys());
        if let Some(effect) = non_power_fencing_method(agent, params) {
            return Err(FenceError::DoesNotCutPower { agent: agent.clone(), effect: effect.to_string() });
        }
        let path = catalogue.agent_path(agent).ok_or_else(|| FenceError::NotInstalled { agent: agent.clone() })?;
        let metadata = catalogue.metadata(agent).await;
        // An agent without metadata is assumed to support `status`. If it does not, that action fails later.
        if metadata.as_ref().is_some_and(|metadata| !metadata.can_read_power_state()) {
            return Err(FenceError::NoStatusAction { agent: agent.clone() });
        }
        let secrets = secrets::decrypt_all(&request.device.secrets, key_file)?;
        let input = build_stdin(request, metadata.as_deref(), &secrets)?;
        let mut redacted_values = secret_values(&request.device.params);
        redacted_values.extend(secrets::values_to_redact(&secrets));
        let deadline = Instant::now();
        Ok(Self {
            request,
            journal,
            path,
            metadata,
            input,
            secrets: redacted_values,
            deadline,
            output: String::new(),
            last_output: String::new(),
        })
    }

    async fn power_off(&mut self) -> FenceDeviceResult {
        let mut reading = FenceDeviceResult::TimedOut;
        for _ in 0..=self.request.device.retries {
            reading = match self.power_on_if_hibernated().await {
                Ok(()) => self.try_power_off().await,
                Err(failure) => failure,
            };
            match reading {
                FenceDeviceResult::PoweredOff | FenceDeviceResult::TimedOut => return reading,
                FenceDeviceResult::PoweredOn | FenceDeviceResult::Done | FenceDeviceResult::Failed(_) => {}
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        match reading {
            FenceDeviceResult::PoweredOn => FenceError::StillPoweredOn.into(),
            FenceDeviceResult::PoweredOff
            | FenceDeviceResult::Done
            | FenceDeviceResult::Failed(_)
            | FenceDeviceResult::TimedOut => reading,
        }
    }

    async fn try_power_off(&mut self) -> FenceDeviceResult {
        match self.run_agent_once(FenceAgentAction::Off).await {
            // `off` reports that the machine was off already, although it read on before. It may have been saved to
            // disk in between.
            ExecStatus::Exited(0)
                if self.request.device.may_preserve_ram_when_off() && self.agent_reported_already_off() =>
            {
                FenceError::WentOffBeforeOffCommand.into()
            }
            ExecStatus::Exited(0) => self.verify_off().await,
            status => self.fence_result_for_failure(FenceAgentAction::Off, status),
        }
    }

    /// Whether the last run reported that the machine was off already. All agents of ClusterLabs use this text.
    fn agent_reported_already_off(&self) -> bool {
        self.last_output.to_ascii_lowercase().contains("success: already off")
    }

    /// Switches on a machine that is off but may be hibernated, so that the following `off` destroys its memory.
    /// Otherwise the machine could later resume its services, after they were started elsewhere. Fails if the device
    /// never reports the power as on.
    async fn power_on_if_hibernated(&mut self) -> Result<(), FenceDeviceResult> {
        if !self.request.device.may_preserve_ram_when_off() || self.read_power().await != FenceDeviceResult::PoweredOff
        {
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

    async fn power_on(&mut self) -> FenceDeviceResult {
        self.run_agent_with_retries(FenceAgentAction::On).await
    }

    async fn read_power(&mut self) -> FenceDeviceResult {
        match self.run_agent_once(FenceAgentAction::Status).await {
            ExecStatus::Exited(0) => FenceDeviceResult::PoweredOn,
            ExecStatus::Exited(2) => FenceDeviceResult::PoweredOff,
            status => self.fence_result_for_failure(FenceAgentAction::Status, status),
        }
    }

    async fn monitor(&mut self) -> FenceDeviceResult {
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

    /// Runs the agent once.
    async fn run_agent_once(&mut self, action: FenceAgentAction) -> ExecStatus {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() {
            return ExecStatus::TimedOut;
        }
        let op = JournalledOperation::Fence {
            device: self.request.device_id.clone(),
            target: self.request.target.clone(),
            action: action.as_str().to_owned(),
        };
        let journal = match action {
            FenceAgentAction::On | FenceAgentAction::Off => JournalPolicy::Write,
            FenceAgentAction::Status | FenceAgentAction::Monitor => JournalPolicy::Skip,
        };
        let (entry, journal_file) = match self.journal.begin_entry_if_required(journal, op) {
            Ok(entry_and_file) => entry_and_file.unzip(),
            Err(error) => {
                self.record_output(action, &error.to_string());
                return ExecStatus::NotRun;
            }
        };
        let ProgramResult { status, output, unkillable_child, .. } = process::run(Program {
            path: self.path.clone(),
            args: Vec::new(),
            env: environment(),
            stdin: Some(Zeroizing::new(format!("action={}\n{}", action.as_str(), self.input.as_str()))),
            timeout: time_left,
            capture: OutputCapture::StdoutAndStderr,
            cgroup: None,
            mount_namespace: None,
            journal_file,
        })
        .await;
        if let Some(entry) = entry {
            entry.remove_after_process_exit(unkillable_child);
        }
        self.record_output(action, &output);
        status
    }

    fn record_output(&mut self, action: FenceAgentAction, output: &str) {
        self.last_output = redact(output.to_owned(), &self.secrets);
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

/// The line of an agent's output that says why it failed: its first error, else its last line. Agents of ClusterLabs
/// put the time and `ERROR: ` before an error, and end with a hint about `-h`.
fn error_line_of_output(output: &str) -> String {
    let line = match output.lines().find_map(|line| line.split_once("ERROR: ")) {
        Some((_, error)) => error,
        None => output.lines().rfind(|line| !line.trim().is_empty() && !line.contains("use '-h'")).unwrap_or_default(),
    };
    line.trim().chars().take(MAX_ERROR_CHARS).collect()
}

/// Whether an agent accepts a parameter. An agent without metadata is assumed to accept every parameter.
fn agent_accepts_parameter(metadata: Option<&AgentMetadata>, name: &str) -> bool {
    metadata.is_none_or(|metadata| metadata.parameters.contains_key(name))
}

/// Builds the `key=value` lines for the fence agent's standard input, except for `action`. The node's name goes into
/// the parameter that the agent declares for it. Values from the manifest take precedence.
fn build_stdin(
    request: &FenceAgentRequest,
    metadata: Option<&AgentMetadata>,
    secrets: &DecryptedSecrets,
) -> Result<Zeroizing<String>, FenceError> {
    let device = &request.device;
    let plug = device.targets.get(&request.target).map_or(request.target.as_str(), String::as_str);
    let mut lines: BTreeMap<&str, &str> = BTreeMap::new();

    // Prefer the parameter `plug` to its deprecated name `port`. Agents that know `plug` declare both.
    if let Some(name) = ["plug", "port"].into_iter().find(|name| agent_accepts_parameter(metadata, name)) {
        lines.insert(name, plug);
    }
    if agent_accepts_parameter(metadata, "nodename") {
        lines.insert("nodename", plug);
    }
    // Disable the agent's internal time-outs, as Pacemaker does: they are too short for slow BMCs. If the manifest sets
    // one of these time-outs, do not disable them, because its value would be ignored.
    let sets_agent_timeout =
        device.params.keys().any(|name| AGENT_TIMEOUT_PARAMS.contains(&name.replace('-', "_").as_str()));
    if metadata.is_some() && agent_accepts_parameter(metadata, "disable_timeout") && !sets_agent_timeout {
        lines.insert("disable_timeout", "true");
    }
    lines.extend(device.params.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    lines.extend(secrets.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    lines.remove("action");
    let length = lines.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
    // Reserve the full length: a string that grows would leave copies of the secrets in memory.
    let mut text = Zeroizing::new(String::with_capacity(length));
    for (name, value) in lines {
        if name.contains(['\n', '=']) || value.contains('\n') {
            return Err(FenceError::LineBreakInParameter { name: name.to_owned() });
        }
        let _ = writeln!(text, "{name}={value}");
    }
    Ok(text)
}

fn environment() -> BTreeMap<String, String> {
    let mut env = BTreeMap::from([
        ("PATH".to_owned(), SEARCH_PATH.to_owned()),
        ("LC_ALL".to_owned(), "C".to_owned()),
        // Python's deprecation warnings would hide the agent's own output.
        ("PYTHONWARNINGS".to_owned(), "ignore".to_owned()),
    ]);
    env.extend(inherited_env_variables());
    env
}

fn log_result(request: &FenceAgentRequest, reading: &FenceDeviceResult, started_at: Instant) {
    tracing::info!(
        device = %request.device_id,
        target = %request.target,
        op = request.action.as_str(),
        ?reading,
        ms = started_at.elapsed().as_millis() as u64,
        "a fence agent ended"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::SecretRef;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    /// A script in the style of fence-agents whose device is a file. The argument `off` is what the action `off` does.
    fn write_agent(dir: &Path, off_script: &str, actions: &str) {
        let script = format!(
            r#"#!/bin/sh
D={folder}
if [ "$1" = -o ]; then
  cat <<XML
<?xml version="1.0" ?>
<resource-agent name="fence_test" shortdesc="test"><parameters>
<parameter name="plug" obsoletes="port"><content type="string"/></parameter>
<parameter name="port" deprecated="1"><content type="string"/></parameter></parameters>
<actions>{actions}</actions></resource-agent>
XML
  exit 0
fi
cat >$D/input; . $D/input; echo "$action $plug" >>$D/log
case $action in
off) {off_script} ;;
on) rm -f $D/isoff ;;
status) [ -e $D/isoff ] && exit 2; exit 0 ;;
monitor) exit 0 ;;
esac
"#,
            folder = dir.display()
        );
        let path = dir.join("fence_test");
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    const ALL_ACTIONS: &str =
        r#"<action name="off"/><action name="on"/><action name="status"/><action name="monitor"/>"#;

    async fn run_fence(
        dir: &Path,
        action: FenceAgentAction,
        timeout_ms: u64,
        configure: impl FnOnce(&mut FencingDevice),
    ) -> FenceReport {
        let mut device = FencingDevice {
            params: BTreeMap::from([("action".into(), "reboot".into()), ("ip".into(), "192.0.2.1".into())]),
            retries: 1,
            ..FencingDevice::new("fence_test")
        };
        configure(&mut device);
        let timeout = Duration::from_millis(timeout_ms);
        let request = FenceAgentRequest { device_id: "pdu".into(), device, target: "n2".into(), action, timeout };
        let catalogue = Catalogue::new("/usr/lib/ocf".into(), vec![dir.into(), "/usr/sbin".into()]);
        let journal = Arc::new(OperationJournal::open(dir.join("journal")).unwrap());
        run(request, &catalogue, &journal, Path::new("/nowhere/age.key")).await
    }

    fn logged_calls(dir: &Path) -> Vec<String> {
        fs::read_to_string(dir.join("log")).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn off_is_verified_and_the_other_actions_report_their_result() {
        let dir = tempfile::tempdir().unwrap();
        write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
        let mut readings = Vec::new();
        for action in [
            FenceAgentAction::Status,
            FenceAgentAction::Off,
            FenceAgentAction::Status,
            FenceAgentAction::On,
            FenceAgentAction::Status,
            FenceAgentAction::Monitor,
        ] {
            readings.push(run_fence(dir.path(), action, 20_000, |_| {}).await.reading);
        }
        use FenceDeviceResult::{Done, PoweredOff, PoweredOn};
        assert_eq!(readings, [PoweredOn, PoweredOff, PoweredOff, Done, PoweredOn, Done]);
        assert_eq!(logged_calls(dir.path())[1..4], ["status n2", "off n2", "status n2"]);
        assert_eq!(fs::read_dir(dir.path().join("journal")).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_failed_off_is_tried_again() {
        let dir = tempfile::tempdir().unwrap();
        write_agent(dir.path(), "[ -e $D/once ] && touch $D/isoff || { touch $D/once; exit 1; }", ALL_ACTIONS);
        assert_eq!(
            run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading,
            FenceDeviceResult::PoweredOff
        );
        assert_eq!(logged_calls(dir.path()), ["status n2", "off n2", "status n2", "off n2", "status n2"]);
    }

    #[tokio::test]
    async fn a_possibly_hibernated_machine_is_powered_on_before_it_is_fenced() {
        let dir = tempfile::tempdir().unwrap();
        write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
        fs::write(dir.path().join("isoff"), "").unwrap();
        assert_eq!(
            run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading,
            FenceDeviceResult::PoweredOff
        );
        assert_eq!(logged_calls(dir.path()), ["status n2", "on n2", "status n2", "off n2", "status n2"]);
    }

    #[tokio::test]
    async fn a_device_that_never_reads_on_proves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        // Behaves like `fence_virsh` when `virsh` is not in its path: everything reads off, and nothing can be switched
        // on.
        write_agent(dir.path(), "exit 0 ;; on) exit 1", ALL_ACTIONS);
        fs::write(dir.path().join("isoff"), "").unwrap();
        let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
        let FenceDeviceResult::Failed(reason) = reading else { panic!("{reading:?}") };
        assert!(reason.contains("may have been saved to disk, and `on` exited with 1"), "{reason}");
        assert!(!logged_calls(dir.path()).contains(&"off n2".to_owned()));
        // The machine read on a moment ago, and its host saved it to disk in between.
        write_agent(dir.path(), "echo 'Success: Already OFF'", ALL_ACTIONS);
        fs::remove_file(dir.path().join("isoff")).unwrap();
        let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
        assert!(
            matches!(&reading, FenceDeviceResult::Failed(reason) if reason.contains("went off by itself")),
            "{reading:?}"
        );
    }

    #[tokio::test]
    async fn a_machine_that_went_off_by_itself_is_noticed_after_long_output() {
        let dir = tempfile::tempdir().unwrap();
        // The first `off` fails and fills the output. The machine is saved to disk before the second one.
        let off_script = format!(
            "[ -e $D/once ] || {{ touch $D/once; yes | head -c {MAX_OUTPUT_BYTES}; exit 1; }}; \
         touch $D/isoff; echo 'Success: Already OFF'"
        );
        write_agent(dir.path(), &off_script, ALL_ACTIONS);
        let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
        assert_eq!(reading, FenceError::WentOffBeforeOffCommand.into());
    }

    #[tokio::test]
    async fn a_lying_or_slow_device_is_never_off() {
        let dir = tempfile::tempdir().unwrap();
        write_agent(dir.path(), "true", ALL_ACTIONS);
        assert_eq!(
            run_fence(dir.path(), FenceAgentAction::Off, 1_500, |_| {}).await.reading,
            FenceDeviceResult::TimedOut
        );
        write_agent(dir.path(), "touch $D/isoff; exit 1", ALL_ACTIONS);
        let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
        assert_eq!(reading, FenceDeviceResult::Failed("`off` exited with 1".into()));
        write_agent(
            dir.path(),
            "echo '2026-01-01 10:00:00,123 ERROR: Unable to connect'; echo \"use '-h' for help\"; exit 1",
            ALL_ACTIONS,
        );
        let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
        assert_eq!(reading, FenceDeviceResult::Failed("`off` exited with 1: Unable to connect".into()));
        write_agent(dir.path(), "touch $D/isoff; sleep 60", ALL_ACTIONS);
        assert_eq!(
            run_fence(dir.path(), FenceAgentAction::Off, 1_500, |_| {}).await.reading,
            FenceDeviceResult::TimedOut
        );
    }

    #[tokio::test]
    async fn an_agent_that_cannot_read_the_power_is_not_run() {
        let dir = tempfile::tempdir().unwrap();
        write_agent(dir.path(), "touch $D/isoff", r#"<action name="off"/><action name="monitor"/>"#);
        for action in [FenceAgentAction::Off, FenceAgentAction::Monitor] {
            let reading = run_fence(dir.path(), action, 20_000, |_| {}).await.reading;
            let FenceDeviceResult::Failed(reason) = reading else { panic!("{action:?}: {reading:?}") };
            assert!(reason.contains("has no action `status`"), "{reason}");
        }
        assert!(logged_calls(dir.path()).is_empty());
    }

    #[tokio::test]
    async fn an_agent_that_leaves_the_power_on_is_not_run() {
        let dir = tempfile::tempdir().unwrap();
        let report = run_fence(dir.path(), FenceAgentAction::Off, 4_000, |device| {
            device.agent = "fence_azure_arm".into();
            device.params = BTreeMap::from([("network_fencing".into(), "0".into())]);
        })
        .await;
        assert!(
            matches!(&report.reading, FenceDeviceResult::Failed(reason) if reason.contains("blocks the network")),
            "{report:?}"
        );
    }

    #[tokio::test]
    async fn secrets_reach_the_agent_and_nobody_else() {
        let dir = tempfile::tempdir().unwrap();
        write_agent(dir.path(), "touch $D/isoff; echo \"tried $password\"", ALL_ACTIONS);
        let file = dir.path().join("secret");
        fs::write(&file, "hunter2\n").unwrap();
        let secret = SecretRef::File { file: file.display().to_string() };
        let report = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |device| {
            device.secrets.insert("password".into(), secret);
            device.targets.insert("n2".into(), "outlet-7".into());
        })
        .await;
        assert_eq!(report.reading, FenceDeviceResult::PoweredOff);
        assert!(report.output.contains("tried ********"), "{}", report.output);
        let input = fs::read_to_string(dir.path().join("input")).unwrap();
        assert_eq!(input, "action=status\nip=192.0.2.1\npassword=hunter2\nplug=outlet-7\n");
        let missing_secret = SecretRef::File { file: "/nowhere/secret".into() };
        let report = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |device| {
            device.secrets.insert("password".into(), missing_secret);
        })
        .await;
        assert!(matches!(report.reading, FenceDeviceResult::Failed(reason) if reason.contains("/nowhere/secret")));
    }

    #[tokio::test]
    async fn a_real_agent_without_its_device_fails_or_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let report = run_fence(dir.path(), FenceAgentAction::Status, 4_000, |device| {
            device.agent = "fence_ipmilan".into();
            device.params = BTreeMap::from([("ip".into(), "127.0.0.1".into()), ("username".into(), "u".into())]);
            device.params.extend([("password".into(), "p".into()), ("ipport".into(), "1".into())]);
        })
        .await;
        assert!(matches!(report.reading, FenceDeviceResult::Failed(_) | FenceDeviceResult::TimedOut), "{report:?}");
    }

    #[test]
    fn an_agent_drops_its_own_timeouts_unless_the_manifest_sets_one() {
        let mut metadata = AgentMetadata::default();
        metadata.parameters.insert("disable_timeout".into(), Default::default());
        let (name, device, target) = ("bmc".into(), FencingDevice::new("fence_ipmilan"), "n2".into());
        let mut request = FenceAgentRequest {
            device_id: name,
            device,
            target,
            action: FenceAgentAction::Off,
            timeout: Duration::ZERO,
        };
        assert_eq!(
            *build_stdin(&request, Some(&metadata), &DecryptedSecrets::new()).unwrap(),
            "disable_timeout=true\n"
        );
        request.device.params.insert("login_timeout".into(), "9".into());
        assert_eq!(*build_stdin(&request, Some(&metadata), &DecryptedSecrets::new()).unwrap(), "login_timeout=9\n");
    }
}

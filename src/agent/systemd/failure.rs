//! Says in one sentence why a unit is not running: its exit status, its signal, or the result that systemd recorded.
//!
//! The properties and their values are those of org.freedesktop.systemd1(5) and systemd.exec(5).

use super::dbus::{PROPERTIES_INTERFACE, SYSTEMD_BUS_NAME};
use super::error::SystemdError;
use nix::libc::{CLD_DUMPED, CLD_EXITED, CLD_KILLED};
use nix::sys::signal::Signal;
use std::collections::HashMap;
use std::time::Duration;
use zbus::{Connection, OwnedObjectPath, OwnedVariant};

/// A main process that ends within this time has failed "right after its start".
const SHORT_RUN: Duration = Duration::from_secs(2);
/// The settings with the commands of a start, in the order in which systemd runs them.
const START_COMMAND_SETTINGS: [&str; 3] = ["ExecStartPre", "ExecStart", "ExecStartPost"];
const RELOAD_COMMAND_SETTING: &str = "ExecReload";
/// The exit status with which systemd reports that it could not execute a program.
const EXEC_FAILED_STATUS: i32 = 203;

/// One command of a setting such as `ExecStartPre`: path, arguments, whether a failure is ignored, two times of its
/// start, two times of its end, process id, `si_code` and status.
type ExecCommand = (String, Vec<String>, bool, u64, u64, u64, u64, u32, i32, i32);

/// How the last run of a unit ended.
#[derive(Debug, Default)]
pub(super) struct UnitRunResult {
    /// systemd's `Result`, such as `exit-code` or `oom-kill`. Empty if it is unknown.
    result: String,
    /// The `Type` of a service.
    service_type: String,
    main_process: Option<ProcessEnd>,
    /// How long the main process ran, if it has ended.
    main_run_time: Option<Duration>,
    /// The first command of the start that failed, with its setting, such as `ExecStartPre=/bin/false`.
    failed_start_command: Option<(String, ProcessEnd)>,
    failed_reload_command: Option<(String, ProcessEnd)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProcessEnd {
    Exited(i32),
    Killed(i32),
    DumpedCore(i32),
}

impl UnitRunResult {
    /// Reads the result of a unit. Its properties depend on the type of the unit, so all interfaces are read.
    pub(super) async fn read(bus: &Connection, path: &OwnedObjectPath) -> Result<Self, SystemdError> {
        let reply = bus.call_method(Some(SYSTEMD_BUS_NAME), path, Some(PROPERTIES_INTERFACE), "GetAll", &("",)).await?;
        Ok(Self::from_properties(&mut reply.body().deserialize()?))
    }

    pub(super) fn from_properties(properties: &mut HashMap<String, OwnedVariant>) -> Self {
        let started_micros: u64 = take_property(properties, "ExecMainStartTimestampMonotonic");
        let ended_micros: u64 = take_property(properties, "ExecMainExitTimestampMonotonic");
        let main_code = take_property(properties, "ExecMainCode");
        let main_status = take_property(properties, "ExecMainStatus");
        let main_process = ProcessEnd::new(main_code, main_status);
        Self {
            result: take_property(properties, "Result"),
            service_type: take_property(properties, "Type"),
            main_process,
            main_run_time: main_process.and(ended_micros.checked_sub(started_micros)).map(Duration::from_micros),
            failed_start_command: START_COMMAND_SETTINGS.iter().find_map(|setting| failed_command(properties, setting)),
            failed_reload_command: failed_command(properties, RELOAD_COMMAND_SETTING),
        }
    }

    /// Whether the main process runs, and systemd waits for its notification.
    pub(super) fn awaits_readiness(&self, sub_state: &str) -> bool {
        sub_state == "start" && self.service_type.starts_with("notify")
    }

    /// Why a unit is no longer running. None if systemd has recorded no failure.
    pub(super) fn describe(&self, unit: &str) -> Option<String> {
        let cause = match self.result.as_str() {
            "" | "success" => return None,
            "exit-code" | "signal" | "core-dump" => return Some(self.describe_failed_process(unit)),
            "timeout" => "exceeded a systemd timeout",
            "oom-kill" => "was killed because it ran out of memory",
            "watchdog" => "was killed because it missed its watchdog deadline",
            "start-limit-hit" => "was started too often, so systemd refused to start it",
            "resources" => "could not be started because systemd could not set up its process",
            "protocol" => "did not start in the way that its Type= requires",
            _ => "failed",
        };
        Some(format!("{unit} {cause} (result {})", self.result))
    }

    /// Why a job has failed, without the name of its program. None if it has not.
    pub(super) fn describe_job(&self) -> Option<String> {
        let failed_process = self.failed_start_command.as_ref().map(|(_, end)| *end).or(self.main_process);
        match (self.result.as_str(), failed_process) {
            ("exit-code" | "signal" | "core-dump", Some(end)) if end != ProcessEnd::Exited(0) => {
                Some(format!("it {end}"))
            }
            ("exec-condition", _) => None,
            _ => self.describe("it"),
        }
    }

    /// Why the reload of a unit failed. None if no reload command has failed.
    pub(super) fn describe_failed_reload(&self, unit: &str) -> Option<String> {
        let (command, end) = self.failed_reload_command.as_ref()?;
        Some(format!("{command} of {unit} {end}"))
    }

    fn describe_failed_process(&self, unit: &str) -> String {
        let main_failure = self.main_process.filter(|end| *end != ProcessEnd::Exited(0));
        // If another command fails, systemd terminates the main process, whose end is then not the cause. A program
        // that cannot be executed is always named, because its path may have a typo.
        if let Some((command, end)) = &self.failed_start_command
            && (main_failure != Some(*end) || *end == ProcessEnd::Exited(EXEC_FAILED_STATUS))
        {
            return format!("{command} of {unit} {end}");
        }
        match main_failure {
            Some(end) if self.main_run_time.is_some_and(|time| time < SHORT_RUN) => {
                format!("{unit} {end} right after its start")
            }
            Some(end) => format!("{unit} {end}"),
            None => format!("{unit} failed (result {})", self.result),
        }
    }
}

impl ProcessEnd {
    /// Converts `si_code` and the status of waitid(2). None if the process has not ended.
    fn new(code: i32, status: i32) -> Option<Self> {
        match code {
            CLD_EXITED => Some(Self::Exited(status)),
            CLD_KILLED => Some(Self::Killed(status)),
            CLD_DUMPED => Some(Self::DumpedCore(status)),
            _ => None,
        }
    }

    /// Whether the process failed by itself. systemd sends SIGTERM when it stops a unit for another reason.
    fn is_own_failure(self) -> bool {
        self != Self::Exited(0) && self != Self::Killed(Signal::SIGTERM as i32)
    }
}

impl std::fmt::Display for ProcessEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            Self::Exited(status) => match setup_failure(status) {
                Some(meaning) => write!(f, "exited with status {status} ({meaning})"),
                None => write!(f, "exited with status {status}"),
            },
            Self::Killed(signal) => write!(f, "was killed by {}", signal_name(signal)),
            Self::DumpedCore(signal) => write!(f, "was killed by {} and dumped core", signal_name(signal)),
        }
    }
}

/// The most frequent of the exit statuses with which systemd reports that it could not set up a process.
fn setup_failure(status: i32) -> Option<&'static str> {
    match status {
        200 => Some("cannot enter WorkingDirectory="),
        EXEC_FAILED_STATUS => Some("cannot execute the program"),
        216 => Some("cannot switch to Group="),
        217 => Some("cannot switch to User="),
        226 => Some("cannot set up the namespace"),
        _ => None,
    }
}

fn signal_name(number: i32) -> String {
    match Signal::try_from(number) {
        Ok(signal) => format!("signal {number} ({signal})"),
        Err(_) => format!("signal {number}"),
    }
}

/// The first command of a setting whose failure counts. Its arguments are left out, because they may hold secrets.
fn failed_command(properties: &mut HashMap<String, OwnedVariant>, setting: &str) -> Option<(String, ProcessEnd)> {
    let commands: Vec<ExecCommand> = take_property(properties, setting);
    for (path, _, ignores_failure, .., code, status) in commands {
        if let Some(end) = ProcessEnd::new(code, status)
            && end.is_own_failure()
            && !ignores_failure
        {
            return Some((format!("{setting}={path}"), end));
        }
    }
    None
}

/// Removes a property from the map. Returns the default value if the property is missing or has another type.
pub(super) fn take_property<T: TryFrom<OwnedVariant> + Default>(
    properties: &mut HashMap<String, OwnedVariant>,
    name: &str,
) -> T {
    properties.remove(name).and_then(|value| T::try_from(value).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn each_result_of_systemd_has_a_sentence() {
        let run = |result: &str, end, seconds| UnitRunResult {
            result: result.into(),
            main_process: end,
            main_run_time: Some(Duration::from_secs(seconds)),
            ..UnitRunResult::default()
        };
        let failed_command = Some(("ExecStartPost=/bin/check".to_owned(), ProcessEnd::Exited(2)));
        let runs = [
            run("exit-code", Some(ProcessEnd::Exited(3)), 0),
            run("exit-code", Some(ProcessEnd::Exited(203)), 0),
            run("signal", Some(ProcessEnd::Killed(9)), 60),
            run("core-dump", Some(ProcessEnd::DumpedCore(11)), 60),
            run("oom-kill", Some(ProcessEnd::Killed(9)), 60),
            run("timeout", Some(ProcessEnd::Killed(15)), 90),
            run("exit-code", None, 0),
            run("a-new-result", None, 0),
            UnitRunResult { failed_start_command: failed_command, ..run("exit-code", Some(ProcessEnd::Killed(15)), 0) },
        ];
        expect![[r#"
            app.service exited with status 3 right after its start
            app.service exited with status 203 (cannot execute the program) right after its start
            app.service was killed by signal 9 (SIGKILL)
            app.service was killed by signal 11 (SIGSEGV) and dumped core
            app.service was killed because it ran out of memory (result oom-kill)
            app.service exceeded a systemd timeout (result timeout)
            app.service failed (result exit-code)
            app.service failed (result a-new-result)
            ExecStartPost=/bin/check of app.service exited with status 2
        "#]]
        .assert_eq(&runs.map(|run| run.describe("app.service").unwrap() + "\n").concat());
        assert_eq!(run("success", Some(ProcessEnd::Exited(0)), 0).describe("app.service"), None);
    }
}

//! Reads the state of a unit from systemd, and translates it to the exit codes of OCF.

use super::UnitActionResult;
use super::dbus::{PROPERTIES_INTERFACE, SYSTEMD_BUS_NAME, UNIT_INTERFACE, load_unit};
use super::error::SystemdError;
use super::failure::{UnitRunResult, take_property};
use hafen_model::compat::{ProblemWithFix, THIS_NODE_PHRASE};
use hafen_model::{ActionKind, ExecStatus};
use std::collections::HashMap;
use zbus::{Connection, OwnedObjectPath, OwnedVariant};

/// Why the cluster cannot run a unit on a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum UnusableUnit {
    Missing {
        unit: String,
    },
    Masked {
        unit: String,
    },
    EnabledAtBoot {
        unit: String,
        /// The command that disables the unit.
        command: String,
    },
}

impl std::fmt::Display for UnusableUnit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Missing { unit } => write!(f, "unit {unit} is not installed on {THIS_NODE_PHRASE}"),
            Self::Masked { unit } => write!(f, "unit {unit} is masked on {THIS_NODE_PHRASE}"),
            Self::EnabledAtBoot { unit, command } => {
                let problem =
                    format!("unit {unit} is enabled at boot, so systemd would start it outside the cluster's control");
                write!(f, "{}", ProblemWithFix { problem: &problem, command: Some(command) })
            }
        }
    }
}

/// systemd's description of a unit.
#[derive(Default)]
pub(super) struct SystemdUnitState {
    pub load_state: String,
    pub active_state: String,
    pub sub_state: String,
    /// The units that this timer, path or socket starts.
    pub triggers: Vec<String>,
    /// The units that stop and restart with this one (`PartOf=`), such as the instances below `postgresql.service`.
    pub consists_of: Vec<String>,
    /// Whether systemd has queued a start or stop of the unit.
    pub has_job: bool,
    unit_file_state: String,
    wanted_by: Vec<String>,
    pub invocation_id: String,
    /// When systemd last began to start the unit, in µs since 1970. It is 0 if systemd has unloaded the unit since.
    pub start_requested_micros: u64,
}

impl std::fmt::Display for SystemdUnitState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.active_state, self.sub_state)
    }
}

impl SystemdUnitState {
    pub(super) async fn load(bus: &Connection, unit: &str) -> Result<Self, SystemdError> {
        Self::read(bus, &load_unit(bus, unit).await?).await
    }

    pub(super) async fn read(bus: &Connection, path: &OwnedObjectPath) -> Result<Self, SystemdError> {
        let reply = bus
            .call_method(Some(SYSTEMD_BUS_NAME), path, Some(PROPERTIES_INTERFACE), "GetAll", &(UNIT_INTERFACE,))
            .await?;
        Ok(Self::from_properties(&mut reply.body().deserialize()?))
    }

    pub(super) fn from_properties(properties: &mut HashMap<String, OwnedVariant>) -> Self {
        let invocation_id_bytes: Vec<u8> = take_property(properties, "InvocationID");
        let job = properties.remove("Job").and_then(|job| <(u32, OwnedObjectPath)>::try_from(job).ok());
        Self {
            triggers: take_property(properties, "Triggers"),
            consists_of: take_property(properties, "ConsistsOf"),
            has_job: job.is_some_and(|(id, _)| id != 0),
            load_state: take_property(properties, "LoadState"),
            active_state: take_property(properties, "ActiveState"),
            sub_state: take_property(properties, "SubState"),
            unit_file_state: take_property(properties, "UnitFileState"),
            wanted_by: take_property(properties, "WantedBy"),
            start_requested_micros: take_property(properties, "ConditionTimestamp"),
            invocation_id: invocation_id_bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
        }
    }

    /// Whether a job that should have left the unit running (start, reload or restart) has done so.
    pub(super) fn is_running_after_job(&self, job_result: &str) -> bool {
        job_result == "done" && self.is_running()
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.active_state.as_str(), "inactive" | "failed")
    }

    fn is_running(&self) -> bool {
        matches!(self.active_state.as_str(), "active" | "reloading")
    }

    /// Why a job has not left the unit running.
    pub(super) fn describe_failed_job(&self, unit: &str, job_result: &str, run: &UnitRunResult) -> String {
        // These jobs have not run the unit, so its recorded result is that of an earlier run.
        match job_result {
            "dependency" => return format!("{unit} was not started because a unit that it requires has failed"),
            "assert" => return format!("{unit} was not started because one of its Assert…= settings is not met"),
            "canceled" => return format!("the systemd job for {unit} was canceled by another job"),
            _ => {}
        }
        let failure = if self.is_running() { run.describe_failed_reload(unit) } else { run.describe(unit) };
        match failure {
            Some(failure) => failure,
            None if job_result == "done" && self.active_state == "inactive" => {
                format!("{unit} exited with status 0 right after its start, or a Condition…= is not met")
            }
            None => format!("{unit} is {self}, and its job ended with result {job_result}"),
        }
    }

    /// Why a unit that should be running is not.
    pub(super) fn describe_end(&self, unit: &str, run: &UnitRunResult) -> String {
        match run.describe(unit) {
            Some(failure) => failure,
            None if self.active_state == "inactive" => format!("{unit} exited cleanly, or was stopped outside hafen"),
            None => format!("{unit} is {self}"),
        }
    }

    /// The "not installed" result for a unit that is missing, masked or enabled at boot. None if the cluster can run
    /// the unit on this node.
    pub(super) fn result_if_unit_unusable(&self, unit: &str) -> Option<UnitActionResult> {
        Some((ExecStatus::NotInstalled, self.why_unusable(unit)?.to_string()))
    }

    pub(super) fn why_unusable(&self, unit: &str) -> Option<UnusableUnit> {
        match self.load_state.as_str() {
            "not-found" => Some(UnusableUnit::Missing { unit: unit.to_owned() }),
            "masked" => Some(UnusableUnit::Masked { unit: unit.to_owned() }),
            _ => self.enabled_at_boot(unit),
        }
    }

    /// Whether systemd has found an error in the file of the unit, which it has then written to the journal.
    pub(super) fn has_invalid_file(&self) -> bool {
        matches!(self.load_state.as_str(), "bad-setting" | "error")
    }

    /// The problem that systemd would start the unit at boot, without asking the cluster. None if it is not enabled.
    fn enabled_at_boot(&self, unit: &str) -> Option<UnusableUnit> {
        // For a SysV init script, `UnitFileState` is always `generated`. So `WantedBy` must show whether it is enabled.
        let is_enabled_init_script =
            self.unit_file_state == "generated" && self.wanted_by.iter().any(|target| target == "multi-user.target");
        if !is_enabled_init_script && !matches!(self.unit_file_state.as_str(), "enabled" | "enabled-runtime") {
            return None;
        }
        let option = if self.unit_file_state == "enabled-runtime" { " --runtime" } else { "" };
        let command = format!("systemctl disable{option} {unit}");
        Some(UnusableUnit::EnabledAtBoot { unit: unit.to_owned(), command })
    }

    /// The answer of a monitor or probe. None while the unit is starting or stopping.
    pub(super) fn monitor_result(&self, unit: &str, kind: ActionKind) -> Option<UnitActionResult> {
        match self.active_state.as_str() {
            // A running unit counts as healthy even if it is enabled at boot. The output then only warns about that.
            "active" | "reloading" => Some((
                ExecStatus::Exited(0),
                self.enabled_at_boot(unit).map(|problem| problem.to_string()).unwrap_or_default(),
            )),
            "activating" | "deactivating" | "maintenance" | "refreshing" => None,
            // A failed unit has no processes, so a probe reports it as stopped. A monitor reports the failure.
            "failed" if kind == ActionKind::Monitor => Some((ExecStatus::Exited(1), format!("unit {unit} is {self}"))),
            _ => self
                .result_if_unit_unusable(unit)
                .or_else(|| Some((ExecStatus::Exited(7), format!("unit {unit} is {self}")))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit_state(load_state: &str, active_state: &str, unit_file_state: &str) -> SystemdUnitState {
        SystemdUnitState {
            load_state: load_state.into(),
            active_state: active_state.into(),
            sub_state: "x".into(),
            unit_file_state: unit_file_state.into(),
            ..SystemdUnitState::default()
        }
    }

    #[test]
    fn unit_states_map_to_ocf_exit_codes() {
        for (load_state, active_state, unit_file_state, kind, expected) in [
            ("loaded", "active", "disabled", ActionKind::Monitor, Some(ExecStatus::Exited(0))),
            ("loaded", "active", "enabled", ActionKind::Probe, Some(ExecStatus::Exited(0))),
            ("loaded", "inactive", "disabled", ActionKind::Probe, Some(ExecStatus::Exited(7))),
            ("loaded", "inactive", "enabled", ActionKind::Probe, Some(ExecStatus::NotInstalled)),
            ("not-found", "inactive", "", ActionKind::Probe, Some(ExecStatus::NotInstalled)),
            ("loaded", "failed", "disabled", ActionKind::Probe, Some(ExecStatus::Exited(7))),
            ("loaded", "failed", "disabled", ActionKind::Monitor, Some(ExecStatus::Exited(1))),
            ("loaded", "deactivating", "disabled", ActionKind::Monitor, None),
        ] {
            let result = unit_state(load_state, active_state, unit_file_state)
                .monitor_result("a.service", kind)
                .map(|(status, _)| status);
            assert_eq!(result, expected, "{load_state} {active_state} {unit_file_state} {kind}");
        }
    }

    #[test]
    fn a_running_unit_that_is_enabled_at_boot_causes_a_warning() {
        let monitor_output = |unit_file_state| {
            unit_state("loaded", "active", unit_file_state).monitor_result("a.service", ActionKind::Monitor).unwrap().1
        };
        assert_eq!(ProblemWithFix::parse(&monitor_output("enabled")).command, Some("systemctl disable a.service"));
        assert_eq!(monitor_output("disabled"), "");
    }
}

//! systemd units as resources, over D-Bus.
//!
//! A request and a unit's name → a status and a text, with the exit codes of OCF (0 running, 7 stopped, 1 failed, 5 not
//! installed). Start and stop wait for the end of systemd's job. When a watched unit stops being active, a [`Death`] is
//! sent.
//!
//! Before hafen starts a unit, it writes a drop-in below `/run/systemd/system` (gone at the next boot). `Restart=no`
//! prevents that systemd and hafen both restart the unit. `Before=hafen.service` makes a shutdown of the host stop
//! hafen first, and hafen then stops the unit at its place in the order. systemd would start a unit that is enabled at
//! boot without asking the cluster. So a node where the unit is enabled, and does not run, counts as a node where the
//! unit is not installed. While it runs, the text of its monitor warns.
//!
//! Not here: migration, which units do not have, and roles, which they have only by their files (`runner`).

use super::watch::Death;
use futures_util::StreamExt;
use hafen_model::{ActionKind, Advice, ExecStatus, InstanceId, Operation};
use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};

use zbus::{Connection, MatchRule, MessageStream, OwnedObjectPath, OwnedVariant};

const DESTINATION: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const UNIT: &str = "org.freedesktop.systemd1.Unit";
const SERVICE: &str = "org.freedesktop.systemd1.Service";
const PROPERTIES: &str = "org.freedesktop.DBus.Properties";
/// systemd creates this folder if it runs as process 1 (sd_booted(3)).
const UNITS_AT_RUN_TIME: &str = "/run/systemd/system";
/// Drop-ins apply in the order of their names, and this one must come after `override.conf`.
const DROP_IN: &str = "zz-hafen.conf";
/// What a stop gets beyond the unit's own time-out, so that systemd can kill what is left.
const KILL_TIME: Duration = Duration::from_secs(10);
/// The time-out of a unit that says `infinity`. A failover cannot wait for ever.
const LONGEST_STOP: Duration = Duration::from_secs(3600);
/// Pause before the next try after the connection to the bus was lost.
const RECONNECT: Duration = Duration::from_secs(2);
/// Time-out for reading a property of a unit.
const ASK: Duration = Duration::from_secs(2);
/// How long to wait for a job of an earlier daemon.
const SETTLE: Duration = Duration::from_secs(30);

/// The connection to this node's systemd, opened at its first use.
pub struct Systemd {
    bus: Mutex<Option<Connection>>,
    /// Allows one reload at a time, because systemd reads every unit of the machine again.
    reload: Mutex<()>,
    units: PathBuf,
}

/// Why a request to systemd failed.
enum Trouble {
    /// systemd does not run here.
    Absent(String),
    /// The request did not reach systemd: nothing was begun, and the unit's state is unknown.
    Unasked(String),
    /// systemd got the request, and its result is unknown.
    Failed(String),
}

impl Trouble {
    fn text(self) -> String {
        match self {
            Self::Absent(why) | Self::Unasked(why) | Self::Failed(why) => why,
        }
    }

    /// Marks the error as one that happened after the request may have been accepted.
    fn begun(self) -> Self {
        Self::Failed(self.text())
    }
}

impl From<zbus::Error> for Trouble {
    fn from(error: zbus::Error) -> Self {
        Self::Unasked(format!("systemd did not answer: {error}"))
    }
}

type Answer = (ExecStatus, String);

impl Systemd {
    pub fn new() -> Self {
        Self { bus: Mutex::new(None), reload: Mutex::new(()), units: UNITS_AT_RUN_TIME.into() }
    }

    /// Runs an action on a unit, within the time-out.
    pub async fn act(&self, kind: ActionKind, unit: &str, timeout: Duration) -> Answer {
        let unit = full_name(unit);
        let timeout = match kind {
            ActionKind::Stop if timeout == Operation::UNIT_STOP_TIMEOUT => timeout.max(self.stop_time(&unit).await),
            _ => timeout,
        };
        let work = async {
            match kind {
                ActionKind::Probe | ActionKind::Monitor => self.look(&unit, kind).await,
                ActionKind::Start => self.start(&unit).await,
                ActionKind::Stop => self.stop(&unit).await,
                // OCF 1.1, exit status 3: the action is not implemented.
                ActionKind::Promote
                | ActionKind::Demote
                | ActionKind::MigrateTo
                | ActionKind::MigrateFrom
                | ActionKind::Reload => Ok((ExecStatus::Exited(3), format!("a systemd unit has no {kind}"))),
                // A unit cannot receive notifications. Report success, because a clone with `notify` sends them anyway.
                ActionKind::Notify => Ok((ExecStatus::Exited(0), String::new())),
            }
        };
        self.within(&unit, timeout, work).await
    }

    /// Makes a running unit read its files again, by a reload or by a restart.
    pub async fn renew(&self, unit: &str, reload: bool, timeout: Duration) -> Answer {
        let unit = full_name(unit);
        let work = async {
            let bus = self.bus().await?;
            let (what, method) = if reload { ("reload", "ReloadUnit") } else { ("restart", "RestartUnit") };
            // Changes of roles must not count towards systemd's limit of starts.
            reset_failed(&bus, &unit).await;
            let result = self.job(&bus, method, &unit, "replace").await?;
            let state = async { State::read(&bus, &load(&bus, &unit).await?).await };
            Ok(state.await.map_err(Trouble::begun)?.after(what, &unit, &result))
        };
        self.within(&unit, timeout, work).await
    }

    /// The id of the present run of a unit. None: it does not run.
    pub async fn invocation(&self, unit: &str) -> Result<Option<String>, String> {
        ask(async {
            let bus = self.bus().await?;
            let state = State::read(&bus, &load(&bus, &full_name(unit)).await?).await?;
            Ok((!matches!(state.active.as_str(), "inactive" | "failed")).then_some(state.invocation))
        })
        .await
    }

    /// Makes systemd read the files of its units again.
    pub async fn reload_units(&self) -> Result<(), String> {
        let _one = self.reload.lock().await;
        ask(self.read_units()).await
    }

    async fn read_units(&self) -> Result<(), Trouble> {
        let bus = self.bus().await?;
        bus.call_method(Some(DESTINATION), MANAGER_PATH, Some(MANAGER), "Reload", &()).await?;
        Ok(())
    }

    async fn within(
        &self,
        unit: &str,
        timeout: Duration,
        work: impl Future<Output = Result<Answer, Trouble>>,
    ) -> Answer {
        match tokio::time::timeout(timeout, work).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(Trouble::Absent(why))) => (ExecStatus::NotInstalled, why),
            Ok(Err(Trouble::Unasked(why))) => (ExecStatus::NotRun, why),
            Ok(Err(Trouble::Failed(why))) => (ExecStatus::Failed, why),
            Err(_) => (ExecStatus::TimedOut, self.give_up(unit, timeout).await),
        }
    }

    /// Sends a [`Death`] when the unit is no longer active, and then ends.
    pub async fn watch(&self, instance: InstanceId, unit: &str, deaths: mpsc::Sender<Death>) {
        let unit = full_name(unit);
        // An adopted unit may have been started without hafen's drop-in.
        if let Err(why) = self.put_drop_in(&unit).await.map_err(Trouble::text) {
            tracing::warn!(%instance, unit, why, "the unit may restart by itself");
        }
        loop {
            match self.until_inactive(&unit).await {
                Ok(state) => {
                    let what = format!("unit {unit} is {state}");
                    tracing::info!(%instance, what, "a process of an instance ended");
                    let _ = deaths.send(Death { instance, what }).await;
                    return;
                }
                Err(trouble) => {
                    tracing::debug!(%instance, unit, why = trouble.text(), "lost the connection while watching a unit");
                    tokio::time::sleep(RECONNECT).await;
                }
            }
        }
    }

    /// Waits until systemd has no job for the unit. This is needed if a daemon died while it started or stopped the
    /// unit.
    pub async fn settle(&self, unit: &str) {
        let unit = full_name(unit);
        let work = async {
            let bus = self.bus().await?;
            let path = load(&bus, &unit).await?;
            let mut changes = changes_of(&bus, &path).await?;
            while job_of(&bus, &path).await? != 0 {
                changes.next().await;
            }
            Ok::<(), Trouble>(())
        };
        match tokio::time::timeout(SETTLE, work).await {
            Ok(Ok(())) => {}
            Ok(Err(trouble)) => tracing::warn!(unit, why = trouble.text(), "cannot wait for a job"),
            Err(_) => tracing::warn!(unit, "a job of an earlier daemon has not ended"),
        }
    }

    async fn look(&self, unit: &str, kind: ActionKind) -> Result<Answer, Trouble> {
        let bus = self.bus().await?;
        let path = load(&bus, unit).await?;
        let mut changes = changes_of(&bus, &path).await?;
        loop {
            let state = State::read(&bus, &path).await?;
            if let Some(answer) = state.verdict(unit, kind) {
                return Ok(answer);
            }
            // The unit is starting or stopping, so wait for the next change. The time-out of the action limits this
            // wait.
            changes.next().await;
        }
    }

    async fn start(&self, unit: &str) -> Result<Answer, Trouble> {
        let bus = self.bus().await?;
        let path = load(&bus, unit).await?;
        let state = State::read(&bus, &path).await?;
        // A unit that already runs counts as started, even if the cluster could not start it.
        if state.active != "active"
            && let Some(answer) = state.unfit(unit)
        {
            return Ok(answer);
        }
        self.put_drop_in(unit).await?;
        let result = self.job(&bus, "StartUnit", unit, "replace").await?;
        Ok(State::read(&bus, &path).await.map_err(Trouble::begun)?.after("start", unit, &result))
    }

    async fn stop(&self, unit: &str) -> Result<Answer, Trouble> {
        let bus = self.bus().await?;
        let path = load(&bus, unit).await?;
        let state = State::read(&bus, &path).await?;
        if state.load == "not-found" && state.active == "inactive" {
            // OCF 1.1: stopping a unit that is not installed succeeds. If only the unit's file was removed, the unit
            // may still run.
            return Ok((ExecStatus::Exited(0), format!("unit {unit} is not on this node")));
        }
        // During a shutdown of the host, systemd already has a stop job for this unit. That job waits for hafen, and
        // hafen waits for this stop. Without dependencies this stop runs first.
        let mode = if is_stopping(&bus).await? { "ignore-dependencies" } else { "replace" };
        let result = self.job(&bus, "StopUnit", unit, mode).await?;
        // A failed unit stays failed after a stop. Its failure was already reported, so reset it, or it would count as
        // a new one.
        reset_failed(&bus, unit).await;
        let state = State::read(&bus, &path).await?;
        Ok(match state.active.as_str() {
            "inactive" | "failed" => (ExecStatus::Exited(0), String::new()),
            _ => (ExecStatus::Exited(1), format!("stop of {unit}: job {result}, now {state}")),
        })
    }

    /// Queues a job and waits for its result: `done`, `failed`, `canceled`, `timeout`, `dependency`, `skipped`.
    async fn job(
        &self,
        bus: &Connection,
        method: &'static str,
        unit: &str,
        mode: &'static str,
    ) -> Result<String, Trouble> {
        let rule = MatchRule::builder().msg_type(zbus::message::Type::Signal).path(MANAGER_PATH).interface(MANAGER);
        let mut removed = MessageStream::for_match_rule(rule.member("JobRemoved").build()?, bus, None).await?;
        let body = (unit, mode);
        let reply = bus.call_method(Some(DESTINATION), MANAGER_PATH, Some(MANAGER), method, &body).await;
        let reply = reply.map_err(|error| Trouble::from(error).begun())?;
        let end = async {
            let job: OwnedObjectPath = reply.body().deserialize()?;
            while let Some(message) = removed.next().await {
                let message = message?;
                let (_, path, _, result): (u32, OwnedObjectPath, String, String) = message.body().deserialize()?;
                if path == job {
                    return Ok(result);
                }
            }
            Err(Trouble::Unasked("the connection to systemd ended; the job may still run".into()))
        };
        end.await.map_err(Trouble::begun)
    }

    /// The cgroup of a unit's processes, if systemd knows one. A stop with `KillMode=process` may leave processes
    /// there.
    pub async fn cgroup_of(&self, unit: &str) -> Option<PathBuf> {
        let group = String::try_from(self.of_service(&full_name(unit), "ControlGroup").await?).ok()?;
        super::cgroup::root().filter(|_| !group.is_empty()).map(|root| root.join(group.trim_start_matches('/')))
    }

    /// How long systemd may take to stop a unit. Zero if it does not say.
    async fn stop_time(&self, unit: &str) -> Duration {
        let micros = self.of_service(unit, "TimeoutStopUSec").await.and_then(|value| u64::try_from(value).ok());
        micros.map_or(Duration::ZERO, |micros| Duration::from_micros(micros).min(LONGEST_STOP) + KILL_TIME)
    }

    /// A property of a service. None: the unit is of another type, or systemd did not answer.
    async fn of_service(&self, unit: &str, property: &'static str) -> Option<OwnedVariant> {
        let ask = async {
            let bus = self.bus().await?;
            let path = load(&bus, unit).await?;
            let body = (SERVICE, property);
            let reply = bus.call_method(Some(DESTINATION), &path, Some(PROPERTIES), "Get", &body).await?;
            Ok::<OwnedVariant, Trouble>(reply.body().deserialize()?)
        };
        tokio::time::timeout(ASK, ask).await.ok()?.ok()
    }

    /// Cancels the unit's job after a time-out, so that systemd does not finish it later without the cluster's
    /// knowledge.
    async fn give_up(&self, unit: &str, timeout: Duration) -> String {
        let cancel = async {
            let bus = self.bus().await?;
            let job = job_of(&bus, &load(&bus, unit).await?).await?;
            if job != 0 {
                bus.call_method(Some(DESTINATION), MANAGER_PATH, Some(MANAGER), "CancelJob", &(job,)).await?;
            }
            Ok::<(), Trouble>(())
        };
        // Ignore a failure, and wait only briefly: systemd itself may hang.
        let _ = tokio::time::timeout(Duration::from_secs(1), cancel).await;
        format!("{unit} did not reach the wanted state within {} ms", timeout.as_millis())
    }

    async fn until_inactive(&self, unit: &str) -> Result<String, Trouble> {
        let bus = self.bus().await?;
        let path = load(&bus, unit).await?;
        let mut changes = changes_of(&bus, &path).await?;
        loop {
            let state = State::read(&bus, &path).await?;
            match state.active.as_str() {
                "active" | "reloading" | "activating" => {}
                _ => return Ok(state.to_string()),
            }
            if changes.next().await.is_none() {
                return Err(Trouble::Failed("the connection to systemd ended".into()));
            }
        }
    }

    async fn put_drop_in(&self, unit: &str) -> Result<(), Trouble> {
        let _one = self.reload.lock().await;
        let folder = self.units.join(format!("{unit}.d"));
        match write_drop_in(&folder, unit) {
            Ok(Written::AsItWas) => return Ok(()),
            Ok(Written::New) => {}
            Err(error) => return Err(Trouble::Unasked(format!("failed to write `{}`: {error}", folder.display()))),
        }
        self.read_units().await
    }

    async fn bus(&self) -> Result<Connection, Trouble> {
        let mut kept = self.bus.lock().await;
        if let Some(bus) = kept.as_ref().filter(|bus| !bus.is_closed()) {
            return Ok(bus.clone());
        }
        if !self.units.is_dir() {
            return Err(Trouble::Absent("systemd is not running on this node, so it can run no systemd unit".into()));
        }
        let bus = Connection::system()
            .await
            .map_err(|error| Trouble::Unasked(format!("failed to connect to the system bus: {error}")))?;
        // Without this call systemd sends no signals about its units and jobs.
        bus.call_method(Some(DESTINATION), MANAGER_PATH, Some(MANAGER), "Subscribe", &()).await?;
        *kept = Some(bus.clone());
        Ok(bus)
    }
}

/// systemd's description of a unit.
#[derive(Default)]
struct State {
    load: String,
    active: String,
    sub: String,
    file: String,
    wanted_by: Vec<String>,
    invocation: String,
}

impl std::fmt::Display for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.active, self.sub)
    }
}

impl State {
    async fn read(bus: &Connection, path: &OwnedObjectPath) -> Result<Self, Trouble> {
        let reply = bus.call_method(Some(DESTINATION), path, Some(PROPERTIES), "GetAll", &(UNIT,)).await?;
        let mut all: HashMap<String, OwnedVariant> = reply.body().deserialize()?;
        let wanted_by = all.remove("WantedBy").and_then(|value| Vec::try_from(value).ok()).unwrap_or_default();
        let id: Vec<u8> = all.remove("InvocationID").and_then(|value| Vec::try_from(value).ok()).unwrap_or_default();
        let mut take = |name: &str| all.remove(name).and_then(|value| String::try_from(value).ok()).unwrap_or_default();
        Ok(Self {
            load: take("LoadState"),
            active: take("ActiveState"),
            sub: take("SubState"),
            file: take("UnitFileState"),
            wanted_by,
            invocation: id.iter().map(|byte| format!("{byte:02x}")).collect(),
        })
    }

    /// The answer after a job that is to leave the unit running.
    fn after(&self, what: &str, unit: &str, result: &str) -> Answer {
        match (result, self.active.as_str()) {
            ("done", "active" | "reloading") => (ExecStatus::Exited(0), String::new()),
            _ => (ExecStatus::Exited(1), format!("{what} of {unit}: job {result}, now {self}")),
        }
    }

    /// Why the cluster cannot run the unit on this node. None: it can.
    fn unfit(&self, unit: &str) -> Option<Answer> {
        let why = match self.load.as_str() {
            "not-found" => format!("unit {unit} is not on this node"),
            "masked" => format!("unit {unit} is masked on this node"),
            _ => self.enabled(unit)?,
        };
        Some((ExecStatus::NotInstalled, why))
    }

    /// The message if systemd starts the unit at boot, without asking the cluster.
    fn enabled(&self, unit: &str) -> Option<String> {
        // The unit of an init script calls itself "generated", whether it is enabled or not.
        let by_script = self.file == "generated" && self.wanted_by.iter().any(|target| target == "multi-user.target");
        (by_script || matches!(self.file.as_str(), "enabled" | "enabled-runtime")).then(|| {
            let what = format!("unit {unit} is enabled at boot, so systemd would start it beside the cluster");
            Advice { what: &what, command: Some(&format!("systemctl disable {unit}")) }.to_string()
        })
    }

    /// The answer of a monitor or probe. None while the unit is starting or stopping.
    fn verdict(&self, unit: &str, kind: ActionKind) -> Option<Answer> {
        match self.active.as_str() {
            // A unit that runs is not stopped for this, so the text is only a warning.
            "active" | "reloading" => Some((ExecStatus::Exited(0), self.enabled(unit).unwrap_or_default())),
            "activating" | "deactivating" | "maintenance" | "refreshing" => None,
            // A failed unit has no processes, so a probe reports it as stopped. A monitor reports the failure.
            "failed" if kind == ActionKind::Monitor => Some((ExecStatus::Exited(1), format!("unit {unit} is {self}"))),
            _ => self.unfit(unit).or_else(|| Some((ExecStatus::Exited(7), format!("unit {unit} is {self}")))),
        }
    }
}

/// Waits for an answer of systemd. Without systemd there are no units, and the answer is the default.
async fn ask<T: Default>(work: impl Future<Output = Result<T, Trouble>>) -> Result<T, String> {
    match tokio::time::timeout(SETTLE, work).await.map_err(|_| "systemd does not answer")? {
        Err(Trouble::Absent(_)) => Ok(T::default()),
        other => other.map_err(Trouble::text),
    }
}

async fn reset_failed(bus: &Connection, unit: &str) {
    // This fails for a unit that is not loaded, which has no failure either.
    let _ = bus.call_method(Some(DESTINATION), MANAGER_PATH, Some(MANAGER), "ResetFailedUnit", &(unit,)).await;
}

async fn load(bus: &Connection, unit: &str) -> Result<OwnedObjectPath, Trouble> {
    let reply = bus.call_method(Some(DESTINATION), MANAGER_PATH, Some(MANAGER), "LoadUnit", &(unit,)).await?;
    Ok(reply.body().deserialize()?)
}

async fn changes_of(bus: &Connection, path: &OwnedObjectPath) -> Result<MessageStream, Trouble> {
    let rule = MatchRule::builder().msg_type(zbus::message::Type::Signal).path(path).interface(PROPERTIES);
    Ok(MessageStream::for_match_rule(rule.member("PropertiesChanged").build()?, bus, None).await?)
}

/// Whether the host is shutting down.
async fn is_stopping(bus: &Connection) -> Result<bool, Trouble> {
    let body = (MANAGER, "SystemState");
    let reply = bus.call_method(Some(DESTINATION), MANAGER_PATH, Some(PROPERTIES), "Get", &body).await?;
    let state: OwnedVariant = reply.body().deserialize()?;
    Ok(String::try_from(state).is_ok_and(|state| state == "stopping"))
}

/// The number of the unit's job. 0 if it has none.
async fn job_of(bus: &Connection, path: &OwnedObjectPath) -> Result<u32, Trouble> {
    let reply = bus.call_method(Some(DESTINATION), path, Some(PROPERTIES), "Get", &(UNIT, "Job")).await?;
    let value: OwnedVariant = reply.body().deserialize()?;
    let (job, _): (u32, OwnedObjectPath) = value.try_into().map_err(|error| Trouble::Unasked(format!("{error}")))?;
    Ok(job)
}

fn full_name(unit: &str) -> String {
    const SUFFIXES: [&str; 10] =
        [".service", ".socket", ".target", ".mount", ".timer", ".path", ".slice", ".scope", ".swap", ".automount"];
    if SUFFIXES.iter().any(|suffix| unit.ends_with(suffix)) { unit.to_owned() } else { format!("{unit}.service") }
}

enum Written {
    New,
    AsItWas,
}

fn write_drop_in(folder: &Path, unit: &str) -> io::Result<Written> {
    let text = drop_in(unit);
    let path = folder.join(DROP_IN);
    if fs::read_to_string(&path).is_ok_and(|there| there == text) {
        return Ok(Written::AsItWas);
    }
    fs::create_dir_all(folder)?;
    fs::write(path, text)?;
    Ok(Written::New)
}

fn drop_in(unit: &str) -> String {
    let service = if unit.ends_with(".service") { "\n[Service]\nRestart=no\n" } else { "" };
    format!("# Written by hafen, which runs this unit.\n[Unit]\nBefore=hafen.service\n{service}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(load: &str, active: &str, file: &str) -> State {
        State { load: load.into(), active: active.into(), sub: "x".into(), file: file.into(), ..State::default() }
    }

    #[test]
    fn states_are_read_as_an_ocf_agent_would_answer() {
        for (load, active, file, kind, expected) in [
            ("loaded", "active", "disabled", ActionKind::Monitor, Some(ExecStatus::Exited(0))),
            ("loaded", "active", "enabled", ActionKind::Probe, Some(ExecStatus::Exited(0))),
            ("loaded", "inactive", "disabled", ActionKind::Probe, Some(ExecStatus::Exited(7))),
            ("loaded", "inactive", "enabled", ActionKind::Probe, Some(ExecStatus::NotInstalled)),
            ("not-found", "inactive", "", ActionKind::Probe, Some(ExecStatus::NotInstalled)),
            ("loaded", "failed", "disabled", ActionKind::Probe, Some(ExecStatus::Exited(7))),
            ("loaded", "failed", "disabled", ActionKind::Monitor, Some(ExecStatus::Exited(1))),
            ("loaded", "deactivating", "disabled", ActionKind::Monitor, None),
        ] {
            let answer = state(load, active, file).verdict("a.service", kind).map(|(status, _)| status);
            assert_eq!(answer, expected, "{load} {active} {file} {kind}");
        }
    }

    #[test]
    fn a_running_unit_that_is_enabled_at_boot_is_warned_of() {
        let says = |file| state("loaded", "active", file).verdict("a.service", ActionKind::Monitor).unwrap().1;
        assert_eq!(Advice::read(&says("enabled")).command, Some("systemctl disable a.service"));
        assert_eq!(says("disabled"), "");
    }

    #[test]
    fn a_drop_in_is_written_once() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("nginx.service.d");
        assert!(matches!(write_drop_in(&folder, "nginx.service").unwrap(), Written::New));
        assert!(matches!(write_drop_in(&folder, "nginx.service").unwrap(), Written::AsItWas));
        let text = fs::read_to_string(folder.join(DROP_IN)).unwrap();
        assert!(text.contains("Restart=no") && text.contains("Before=hafen.service"));
        assert!(!drop_in("a.socket").contains("[Service]"));
    }

    #[tokio::test]
    async fn without_systemd_the_answer_says_so() {
        let systemd = Systemd { units: "/nonexistent".into(), ..Systemd::new() };
        let (status, words) = systemd.act(ActionKind::Start, "nginx", Duration::from_secs(5)).await;
        assert_eq!(status, ExecStatus::NotInstalled);
        assert!(words.starts_with("systemd is not running on this node"), "{words}");
    }

    /// The tests with real units write unit files and enable them, so they run on a node of the lab, not on this host.
    #[test]
    fn as_root_real_units_run_on_a_lab_node() {
        let lab = hafen_harness::lab::Lab::with_systemd(1);
        fs::copy(std::env::current_exe().unwrap(), lab.shared().join("tests")).unwrap();
        let command = "/srv/shared/tests systemd::tests::a_real_unit --ignored --test-threads=1";
        let output = lab.node("n1").sh_for(command, Duration::from_secs(120)).ok();
        assert!(output.contains("2 passed"), "{output}");
    }

    fn assert_is_lab_node() {
        assert!(Path::new("/.hafen-lab-root").exists(), "this test must not change the units of a real host");
    }

    #[tokio::test]
    #[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
    async fn a_real_unit_is_run() {
        assert_is_lab_node();
        let unit = format!("hafen-test-{}.service", std::process::id());
        let file = Path::new(UNITS_AT_RUN_TIME).join(&unit);
        fs::write(&file, "[Service]\nExecStart=/bin/sleep 1000\nRestart=always\nRestartSec=100ms\n").unwrap();
        let systemd = Systemd::new();
        let limit = Duration::from_secs(20);
        let (missing, _) = systemd.act(ActionKind::Probe, "hafen-no-such-unit", limit).await;
        assert_eq!(missing, ExecStatus::NotInstalled);
        let act = async |kind| systemd.act(kind, &unit, limit).await;
        let monitors = async |code| assert_eq!(act(ActionKind::Monitor).await.0, ExecStatus::Exited(code));
        monitors(7).await;
        let started = act(ActionKind::Start).await;
        assert_eq!(started.0, ExecStatus::Exited(0), "{}", started.1);
        monitors(0).await;
        let (deaths, mut told) = mpsc::channel(4);
        let watching = systemd.watch(InstanceId::plain("u"), &unit, deaths);
        let killing = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let kill = ["kill", "-s", "KILL", &unit];
            assert!(std::process::Command::new("systemctl").args(kill).status().unwrap().success());
        };
        tokio::join!(watching, killing);
        assert!(told.try_recv().unwrap().what.contains("failed"));
        monitors(1).await;
        assert_eq!(act(ActionKind::Stop).await.0, ExecStatus::Exited(0));
        monitors(7).await;
        fs::remove_file(file).unwrap();
        fs::remove_dir_all(Path::new(UNITS_AT_RUN_TIME).join(format!("{unit}.d"))).unwrap();
    }

    #[tokio::test]
    #[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
    async fn a_real_unit_that_hangs_times_out_and_one_that_is_enabled_bans_the_node() {
        assert_is_lab_node();
        let unit = format!("hafen-test-hang-{}.service", std::process::id());
        let file = Path::new(UNITS_AT_RUN_TIME).join(&unit);
        let text = "[Service]\nType=notify\nExecStart=/bin/sleep 1000\n[Install]\nWantedBy=multi-user.target\n";
        fs::write(&file, text).unwrap();
        let systemctl = |args: &[&str]| {
            assert!(std::process::Command::new("systemctl").args(args).arg(&unit).status().unwrap().success());
        };
        let systemd = Systemd::new();
        let limit = Duration::from_secs(20);
        assert_eq!(systemd.act(ActionKind::Start, &unit, Duration::from_secs(1)).await.0, ExecStatus::TimedOut);
        systemd.settle(&unit).await;
        assert_eq!(systemd.act(ActionKind::Stop, &unit, limit).await.0, ExecStatus::Exited(0));
        assert_eq!(systemd.act(ActionKind::Probe, &unit, limit).await.0, ExecStatus::Exited(7));
        systemctl(&["--runtime", "enable"]);
        for kind in [ActionKind::Probe, ActionKind::Start] {
            let (status, words) = systemd.act(kind, &unit, limit).await;
            assert_eq!(status, ExecStatus::NotInstalled);
            assert!(words.contains("is enabled at boot"), "{words}");
        }
        systemctl(&["--runtime", "disable"]);
        let _ = fs::remove_file(file);
        fs::remove_dir_all(Path::new(UNITS_AT_RUN_TIME).join(format!("{unit}.d"))).unwrap();
    }
}

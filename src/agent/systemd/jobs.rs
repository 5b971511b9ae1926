//! Reads from a timer and its service when a job has run, how that ended, and when it runs next.
//!
//! The properties are those of org.freedesktop.systemd1(5). Their times are in microseconds, and 0 means never.

use super::dbus::{MANAGER_INTERFACE, MANAGER_PATH, PROPERTIES_INTERFACE, SYSTEMD_BUS_NAME, load_unit};
use super::error::SystemdError;
use super::failure::{UnitRunResult, take_property};
use super::unit_state::SystemdUnitState;
use super::{Systemd, journal, query_systemd_or_default};
use crate::command;
use hafen_model::ExecStatus;
use hafen_state::jobs::{JobReport, JobResult, NextRun};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::{Duration, SystemTime};
use zbus::{Connection, OwnedObjectPath, OwnedVariant};

/// A timer with `Persistent=true` takes the time of its last run from the file `stamp-NAME` here.
const STAMP_DIR: &str = "/var/lib/systemd/timers";
/// The message about the end of one run may get a later time than the start of the next.
const JOURNAL_DELAY_MS: u64 = 200;
const CALENDAR_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct JobError(#[from] SystemdError);

/// What systemd does not remember, by timer.
#[derive(Default)]
pub(super) struct JobNotes {
    /// The invocation id of the last run that a stop has cut short. The stop resets the result of its service.
    pub stopped_runs: BTreeMap<String, String>,
    /// A time, and the first one after it in the calendar.
    calendar_times: BTreeMap<String, (u64, Option<u64>)>,
}

/// systemd forgets the runs of a stopped timer, unless a connection refers to it.
pub struct LoadedTimer {
    _connection: Connection,
}

/// A time on the wall clock, and on the monotonic clock.
#[derive(Debug, Clone, Copy, Default)]
struct Timestamp {
    wall: u64,
    monotonic: u64,
}

#[derive(Debug, Default)]
struct Timer {
    service: String,
    is_waiting: bool,
    started: Timestamp,
    /// Its monotonic time is 0 if it comes from the stamp.
    last_trigger: Timestamp,
    next_elapse: Timestamp,
    tolerance_micros: u64,
    calendars: Vec<String>,
    /// `OnUnitActiveSec=`.
    interval_micros: Option<u64>,
}

#[derive(Debug, Default)]
struct Service {
    started: Timestamp,
    /// None while it runs.
    ended: Option<Timestamp>,
    /// When a `Condition…=` last kept it from starting.
    skipped_monotonic: u64,
    is_queued: bool,
    failure: Option<String>,
}

type Properties = HashMap<String, OwnedVariant>;

async fn read_properties(bus: &Connection, path: &OwnedObjectPath) -> Result<Properties, SystemdError> {
    let reply = bus.call_method(Some(SYSTEMD_BUS_NAME), path, Some(PROPERTIES_INTERFACE), "GetAll", &("",)).await?;
    Ok(reply.body().deserialize()?)
}

fn take_timestamp(properties: &mut Properties, name: &str) -> Timestamp {
    Timestamp {
        wall: take_property(properties, name),
        monotonic: take_property(properties, &format!("{name}Monotonic")),
    }
}

impl Timer {
    async fn read(bus: &Connection, unit: &str) -> Result<Self, SystemdError> {
        let properties = &mut read_properties(bus, &load_unit(bus, unit).await?).await?;
        let calendars: Vec<(String, String, u64)> = take_property(properties, "TimersCalendar");
        let intervals: Vec<(String, u64, u64)> = take_property(properties, "TimersMonotonic");
        let delays: [u64; 2] = ["AccuracyUSec", "RandomizedDelayUSec"].map(|name| take_property(properties, name));
        Ok(Self {
            service: take_property(properties, "Unit"),
            is_waiting: take_property::<String>(properties, "SubState") == "waiting",
            started: take_timestamp(properties, "ActiveEnterTimestamp"),
            last_trigger: take_timestamp(properties, "LastTriggerUSec"),
            next_elapse: Timestamp {
                wall: take_property(properties, "NextElapseUSecRealtime"),
                monotonic: take_property(properties, "NextElapseUSecMonotonic"),
            },
            tolerance_micros: delays[0].saturating_add(delays[1]),
            calendars: calendars.into_iter().map(|(_, calendar, _)| calendar).collect(),
            interval_micros: intervals.iter().find(|(base, ..)| base == "OnUnitActiveUSec").map(|interval| interval.1),
        })
    }

    fn has_elapsed(&self) -> bool {
        self.last_trigger.monotonic >= self.started.monotonic
    }

    /// When a waiting timer elapses, on the wall clock.
    fn next_elapse_micros(&self) -> Option<u64> {
        let is_set = |micros: &u64| ![0, u64::MAX].contains(micros);
        let delay =
            Some(self.next_elapse.monotonic).filter(is_set).map(|time| time.saturating_sub(self.started.monotonic));
        let times =
            [Some(self.next_elapse.wall).filter(is_set), delay.map(|delay| self.started.wall.saturating_add(delay))];
        times.into_iter().flatten().min()
    }
}

impl Service {
    async fn read(bus: &Connection, unit: &str, stopped_run: Option<&String>) -> Result<Self, SystemdError> {
        let path = load_unit(bus, unit).await?;
        let mut properties = read_properties(bus, &path).await?;
        let started = take_timestamp(&mut properties, "InactiveExitTimestamp");
        let [activated, deactivated, condition] =
            ["ActiveEnterTimestamp", "InactiveEnterTimestamp", "ConditionTimestamp"]
                .map(|name| take_timestamp(&mut properties, name));
        let is_condition_met: bool = take_property(&mut properties, "ConditionResult");
        let state = SystemdUnitState::from_properties(&mut properties);
        let ended = match (state.is_stopped(), state.sub_state.as_str()) {
            (true, _) => Some(deactivated),
            (false, "exited") => Some(activated),
            (false, _) => None,
        };
        let failure = if stopped_run == Some(&state.invocation_id) {
            Some("it was stopped, because it outlasted the timeout of the timer's stop".to_owned())
        } else {
            UnitRunResult::from_properties(&mut properties).describe_job()
        };
        let skipped_monotonic = if is_condition_met { 0 } else { condition.monotonic };
        Ok(Self { started, ended, skipped_monotonic, is_queued: state.has_job && state.is_stopped(), failure })
    }
}

/// The start and the result of the newest run since the timer was started.
fn newest_run(timer: &Timer, service: &Service) -> Option<(u64, JobResult)> {
    let started_ms = service.started.wall / 1_000;
    let Some(ended) = service.ended else { return Some((started_ms, JobResult::Running)) };
    if timer.has_elapsed() && timer.last_trigger.monotonic > ended.monotonic.max(service.skipped_monotonic) {
        let cause = "systemd did not start it, as when a unit that it requires has failed".to_owned();
        return Some((timer.last_trigger.wall / 1_000, JobResult::Failed { duration_ms: 0, cause }));
    }
    if ended.monotonic < timer.started.monotonic {
        return None;
    }
    let duration_ms = ended.monotonic.saturating_sub(service.started.monotonic) / 1_000;
    Some(match service.failure.clone() {
        Some(cause) => (started_ms, JobResult::Failed { duration_ms, cause }),
        None => (started_ms, JobResult::Succeeded { duration_ms }),
    })
}

/// The result of a run that the next one has followed at once. Only the journal still has it.
async fn result_from_journal(service: &str, started_ms: u64, next_started_ms: u64) -> JobResult {
    let until_ms = next_started_ms + JOURNAL_DELAY_MS;
    let entries =
        journal::entries_of_systemd(service, started_ms + JOURNAL_DELAY_MS, until_ms).await.unwrap_or_default();
    let duration_ms = next_started_ms - started_ms;
    match entries.iter().rev().find_map(|entry| entry.unit_result.as_deref()) {
        Some("success") => JobResult::Succeeded { duration_ms },
        Some(result) => JobResult::Failed { duration_ms, cause: format!("it ended with the result {result}") },
        None => JobResult::Unknown,
    }
}

/// The first time of these calendars after `base_micros`.
async fn next_calendar_time(calendars: &[String], base_micros: u64) -> Option<u64> {
    let base_option = format!("--base-time=@{}", base_micros / 1_000_000);
    let mut words = vec!["systemd-analyze", "calendar", &base_option, "--"];
    words.extend(calendars.iter().map(String::as_str));
    let result = command::run(command::program(&words, CALENDAR_TIMEOUT)).await;
    (result.status == ExecStatus::Exited(0)).then(|| earliest_utc_time(result.output.expose()))?
}

/// Each time stands as `Mon 2027-01-11 00:00:00 UTC` on the line "Next elapse", or on the following one.
fn earliest_utc_time(output: &str) -> Option<u64> {
    let mut times = Vec::new();
    for line in output.lines().filter(|line| line.contains("Next elapse:") || line.contains("(in UTC):")) {
        if let [.., date, time, "UTC"] = Vec::from_iter(line.split_whitespace()).as_slice()
            && let Ok(timestamp) = format!("{date}T{time}Z").parse::<jiff::Timestamp>()
        {
            times.extend(u64::try_from(timestamp.as_microsecond()));
        }
    }
    times.into_iter().min()
}

impl Systemd {
    /// `current_run_ms` is the start of a run that was last seen running here. None if the timer has never been active,
    /// or a start is queued.
    pub async fn read_job(&self, unit: &str, current_run_ms: Option<u64>) -> Result<Option<JobReport>, JobError> {
        Ok(query_systemd_or_default(self.query_job(unit, current_run_ms)).await?)
    }

    async fn query_job(&self, unit: &str, current_run_ms: Option<u64>) -> Result<Option<JobReport>, SystemdError> {
        let bus = self.bus().await?;
        // A timer queues its start when it elapses, so in this order a trigger is never seen without that.
        let timer = Timer::read(&bus, unit).await?;
        let stopped_run = self.job_notes.lock().await.stopped_runs.get(unit).cloned();
        let service = Service::read(&bus, &timer.service, stopped_run.as_ref()).await?;
        if timer.started.monotonic == 0 || service.is_queued {
            return Ok(None);
        }
        let mut run = newest_run(&timer, &service);
        if let (Some(current_run_ms), Some((started_ms, _))) = (current_run_ms, &run)
            && (timer.started.wall / 1_000..*started_ms).contains(&current_run_ms)
        {
            run = Some((current_run_ms, result_from_journal(&timer.service, current_run_ms, *started_ms).await));
        }
        let next_run_micros = self.next_run_micros(unit, &timer).await;
        Ok(Some(JobReport {
            run,
            last_trigger_ms: timer.has_elapsed().then_some(timer.last_trigger.wall / 1_000),
            next_run: next_run_micros
                .map(|micros| NextRun { at_ms: micros / 1_000, tolerance_ms: timer.tolerance_micros / 1_000 }),
            has_calendar: !timer.calendars.is_empty(),
            answered_request: None,
        }))
    }

    /// systemd does not say that while the job runs or the timer is stopped.
    async fn next_run_micros(&self, unit: &str, timer: &Timer) -> Option<u64> {
        if timer.is_waiting {
            return timer.next_elapse_micros();
        }
        let base_micros = if timer.has_elapsed() { timer.last_trigger.wall } else { timer.started.wall };
        if timer.calendars.is_empty() {
            return Some(base_micros.saturating_add(timer.interval_micros?));
        }
        if let Some((known_base, time)) = self.job_notes.lock().await.calendar_times.get(unit)
            && *known_base == base_micros
        {
            return *time;
        }
        let time = next_calendar_time(&timer.calendars, base_micros).await;
        self.job_notes.lock().await.calendar_times.insert(unit.to_owned(), (base_micros, time));
        time
    }

    /// Queues a run, unless the timer is not active.
    pub async fn begin_run(&self, unit: &str) -> Result<(), JobError> {
        let work = async {
            let bus = self.bus().await?;
            let _guard = self.lock_trigger(unit).await;
            let timer = SystemdUnitState::load(&bus, unit).await?;
            for service in timer.triggers.iter().filter(|_| timer.active_state == "active") {
                let body = (service.as_str(), "replace");
                bus.call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "StartUnit", &body)
                    .await?;
            }
            Ok(())
        };
        Ok(query_systemd_or_default(work).await?)
    }

    pub async fn keep_loaded(&self, unit: &str) -> Option<LoadedTimer> {
        let connection = Connection::system().await.ok()?;
        connection
            .call_method(Some(SYSTEMD_BUS_NAME), MANAGER_PATH, Some(MANAGER_INTERFACE), "RefUnit", &(unit,))
            .await
            .ok()?;
        Some(LoadedTimer { _connection: connection })
    }

    /// Tells a timer that is about to start when it last elapsed on any node.
    pub fn set_last_trigger(&self, unit: &str, time_ms: u64) -> std::io::Result<()> {
        std::fs::create_dir_all(STAMP_DIR)?;
        let stamp = Path::new(STAMP_DIR).join(format!("stamp-{unit}"));
        // systemd ignores a stamp from the future.
        let time = SystemTime::now().min(SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms));
        // The timer may have elapsed here while this node could not report that.
        if stamp.metadata().and_then(|metadata| metadata.modified()).is_ok_and(|local_time| local_time >= time) {
            return Ok(());
        }
        std::fs::File::create(stamp)?.set_modified(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Timestamp {
        Timestamp { wall: (1_000 + second) * 1_000_000, monotonic: second * 1_000_000 }
    }

    #[test]
    fn only_a_run_under_this_timer_counts_and_a_trigger_without_one_has_failed() {
        let timer = |last_trigger| Timer { started: at(10), last_trigger, ..Timer::default() };
        let service = |start, end| Service { started: at(start), ended: Some(at(end)), ..Service::default() };
        let from_stamp = Timestamp { monotonic: 0, ..at(5) };
        assert_eq!(newest_run(&timer(from_stamp), &service(5, 6)), None);
        let success = (1_020_000, JobResult::Succeeded { duration_ms: 3_000 });
        assert_eq!(newest_run(&timer(at(20)), &service(20, 23)), Some(success.clone()));
        assert!(matches!(newest_run(&timer(at(30)), &service(20, 23)), Some((1_030_000, JobResult::Failed { .. }))));
        let skipped = Service { skipped_monotonic: at(30).monotonic, ..service(20, 23) };
        assert_eq!(newest_run(&timer(at(30)), &skipped), Some(success));
    }

    #[test]
    fn the_earliest_time_of_all_calendars_is_read_in_any_time_zone() {
        let output = "Normalized form: *-*-* 03:00:00\n    Next elapse: Thu 1970-01-01 03:00:00 CET\n       \
                      (in UTC): Thu 1970-01-01 02:00:00 UTC\n\n    Next elapse: Thu 1970-01-01 05:00:00 UTC\n";
        assert_eq!(earliest_utc_time(output), Some(7_200_000_000));
        assert_eq!(earliest_utc_time("    Next elapse: never\n"), None);
    }
}

//! Reads what a unit has logged, with `journalctl`.
//!
//! Entries are selected by unit and time, as `systemctl status` does. The invocation id is not used: journald often
//! cannot find it out for a process that exits at once, and those are the entries that explain a failed start.
//!
//! Invariant: every read ends within its time limit, even if journald or `journalctl` hangs. The caller removes
//! secrets.

use crate::command::{self, CommandFailure};
use crate::process::{OutputCapture, Program, ProgramResult, TRUNCATION_MARKER};
use hafen_model::ExecStatus;
use hafen_model::text::output::without_control_characters;
use serde_json::Value;
use std::time::Duration;

const JOURNALCTL: &str = "journalctl";
/// How long journald may take to store the messages that it has received but not yet written.
const SYNC_TIMEOUT: Duration = Duration::from_millis(250);
/// How long reading the journal may take after a failure. The recovery of the service waits for it.
const FAILURE_READ_TIMEOUT: Duration = Duration::from_millis(500);
/// How long reading the journal may take for `hafen logs`.
const LOGS_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How many entries are read after a failure. A stack trace may stand between the cause and the end.
const FAILURE_ENTRY_COUNT: usize = 50;
/// The fields that only systemd's messages about a job, an exit status or a result have (systemd 240 and later).
const OUTCOME_FIELDS: [&str; 3] = ["JOB_TYPE", "EXIT_CODE", "UNIT_RESULT"];
/// `SD_MESSAGE_UNIT_SUCCESS` of sd-messages.h.
const UNIT_SUCCESS_MESSAGE_ID: &str = "7ad2d189f7e94e70a38c781354912448";
/// The syslog priority `warning`. Smaller numbers are more severe.
const WARNING_PRIORITY: u8 = 4;

/// One entry of a unit's journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitLogEntry {
    /// When journald received the entry, in ms since 1970.
    pub at_ms: u64,
    /// The process that wrote the entry, such as `nginx[812]`.
    pub process: String,
    pub message: String,
    /// Whether this is one of systemd's messages about the progress of the unit, which never name a cause.
    is_progress_message: bool,
    /// Whether this is one of systemd's messages about a start of the unit.
    is_start_message: bool,
    /// For systemd's message that the unit has ended: its result, such as `success` or `exit-code`.
    pub(super) unit_result: Option<String>,
}

/// Why the journal could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnitLogError {
    #[error("journalctl is not installed")]
    NotInstalled,
    #[error("journalctl timed out")]
    TimedOut,
    #[error("journalctl failed: {0}")]
    Failed(CommandFailure),
}

/// The last `count` entries of a unit and some others, from all boots.
pub(super) async fn last_entries(
    unit: &str,
    other_units: &[String],
    count: usize,
) -> Result<Vec<UnitLogEntry>, UnitLogError> {
    let options = Vec::from_iter(other_units.iter().map(|unit| format!("--unit={unit}")));
    read_entries(JOURNALCTL, unit, count, &Vec::from_iter(options.iter().map(String::as_str)), LOGS_READ_TIMEOUT).await
}

/// systemd's last entries about a unit between two times.
pub(super) async fn entries_of_systemd(
    unit: &str,
    since_ms: u64,
    until_ms: u64,
) -> Result<Vec<UnitLogEntry>, UnitLogError> {
    let _ = run_within_timeout(command::program(&[JOURNALCTL, "--sync"], SYNC_TIMEOUT)).await;
    let [since, until] = [since_ms, until_ms].map(|ms| format!("@{}.{:03}", ms / 1_000, ms % 1_000));
    let filters = ["--identifier=systemd", "--since", &since, "--until", &until];
    read_entries(JOURNALCTL, unit, FAILURE_ENTRY_COUNT, &filters, LOGS_READ_TIMEOUT).await
}

/// The last messages of a unit that has just failed. `since_micros` is the start of its run, in µs since 1970, or 0 if
/// that is unknown.
pub(super) async fn messages_of_failed_run(unit: &str, since_micros: u64) -> Result<Vec<String>, UnitLogError> {
    // Ignore a failure: the entries that journald has already written can be read without it.
    let _ = run_within_timeout(command::program(&[JOURNALCTL, "--sync"], SYNC_TIMEOUT)).await;
    let filter = match since_micros {
        0 => "--boot".to_owned(),
        _ => format!("--since=@{}.{:06}", since_micros / 1_000_000, since_micros % 1_000_000),
    };
    let mut entries = read_entries(JOURNALCTL, unit, FAILURE_ENTRY_COUNT, &[&filter], FAILURE_READ_TIMEOUT).await?;
    // Without the time of the start, systemd's message about it separates this run from earlier ones.
    if since_micros == 0
        && let Some(start_position) = entries.iter().rposition(|entry| entry.is_start_message)
    {
        entries.drain(..start_position);
    }
    Ok(entries.into_iter().filter(|entry| !entry.is_progress_message).map(|entry| entry.message).collect())
}

async fn read_entries(
    journalctl: &str,
    unit: &str,
    count: usize,
    filters: &[&str],
    timeout: Duration,
) -> Result<Vec<UnitLogEntry>, UnitLogError> {
    let unit_option = format!("--unit={unit}");
    let lines_option = format!("--lines={count}");
    let fields_option =
        format!("--output-fields=MESSAGE,MESSAGE_ID,PRIORITY,SYSLOG_IDENTIFIER,_PID,{}", OUTCOME_FIELDS.join(","));
    // `--namespace=*` includes units with `LogNamespace=`, and `--all` includes messages of more than 4096 bytes.
    // `--reverse` makes `--lines` count from the end in every version of systemd, also together with `--since`.
    let mut words = vec![journalctl, "--quiet", "--no-pager", "--all", "--reverse", "--output=json", "--namespace=*"];
    words.extend([unit_option.as_str(), &lines_option, &fields_option]);
    words.extend(filters);
    let program = Program { capture: OutputCapture::StartOfStdout, ..command::program(&words, timeout) };
    let ProgramResult { status, output, .. } = run_within_timeout(program).await?;
    match status {
        ExecStatus::Exited(0) => Ok(parse_newest_first(output.expose())),
        ExecStatus::NotInstalled => Err(UnitLogError::NotInstalled),
        ExecStatus::TimedOut => Err(UnitLogError::TimedOut),
        ExecStatus::Exited(_) | ExecStatus::Failed | ExecStatus::NotRun | ExecStatus::Lingering => {
            Err(UnitLogError::Failed(CommandFailure::new(status, "")))
        }
    }
}

/// Runs a program, and does not wait for it to be killed after its time-out. That can take seconds if the disk hangs.
async fn run_within_timeout(program: Program) -> Result<ProgramResult, UnitLogError> {
    let timeout = program.timeout;
    match tokio::time::timeout(timeout, tokio::spawn(command::run(program))).await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(error)) => Err(UnitLogError::Failed(CommandFailure::Output(error.to_string()))),
        Err(_) => Err(UnitLogError::TimedOut),
    }
}

/// Parses the output of `journalctl --reverse`, and returns the oldest entry first.
fn parse_newest_first(output: &str) -> Vec<UnitLogEntry> {
    let mut entries: Vec<UnitLogEntry> = output.lines().rev().filter_map(parse_entry).collect();
    if output.starts_with(TRUNCATION_MARKER) {
        let notice = UnitLogEntry {
            at_ms: entries.first().map_or(0, |oldest| oldest.at_ms),
            process: "hafen".to_owned(),
            message: "older lines are left out, because they are too long".to_owned(),
            is_progress_message: true,
            is_start_message: false,
            unit_result: None,
        };
        entries.insert(0, notice);
    }
    entries
}

/// Parses one line of `journalctl --output=json`.
fn parse_entry(line: &str) -> Option<UnitLogEntry> {
    let fields: Value = serde_json::from_str(line).ok()?;
    let at_micros: u64 = fields["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?;
    let identifier = field_text(&fields["SYSLOG_IDENTIFIER"]).unwrap_or_default();
    let pid = fields["_PID"].as_str();
    let priority = fields["PRIORITY"].as_str().and_then(|priority| priority.parse::<u8>().ok());
    let is_about_outcome = OUTCOME_FIELDS.iter().any(|name| fields.get(name).is_some());
    let message = field_text(&fields["MESSAGE"])?;
    // The message about a skipped job is the only one that names the unmet setting, as in `(ConditionPathExists=/a)`.
    let names_unmet_condition = message.contains("(Condition");
    let is_routine = is_about_outcome || priority > Some(WARNING_PRIORITY);
    let unit_result = match fields["MESSAGE_ID"].as_str() {
        Some(UNIT_SUCCESS_MESSAGE_ID) => Some("success".to_owned()),
        _ => field_text(&fields["UNIT_RESULT"]),
    };
    Some(UnitLogEntry {
        at_ms: at_micros / 1_000,
        process: match pid {
            Some(pid) => format!("{identifier}[{pid}]"),
            None => identifier,
        },
        message,
        unit_result: if pid == Some("1") { unit_result } else { None },
        is_start_message: pid == Some("1") && fields["JOB_TYPE"] == "start",
        is_progress_message: pid == Some("1") && is_routine && !names_unmet_condition,
    })
}

/// The text of a field. journalctl writes a field with control characters or invalid UTF-8 as an array of bytes, and a
/// field that occurs several times as an array of its values.
fn field_text(value: &Value) -> Option<String> {
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Array(items) if items.iter().all(Value::is_u64) => {
            let bytes: Vec<u8> = items.iter().filter_map(|item| u8::try_from(item.as_u64()?).ok()).collect();
            String::from_utf8_lossy(&bytes).into_owned()
        }
        Value::Array(items) => return field_text(items.first()?),
        _ => return None,
    };
    Some(without_control_characters(&text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn entries_are_read_in_every_encoding_and_progress_messages_are_recognized() {
        for (fields, expected) in [
            (r#""MESSAGE":"no port","_PID":"7","PRIORITY":"6""#, Some(("no port", false))),
            (r#""MESSAGE":[27,91,51,49,109,104,105,7,255]"#, Some(("hi\u{fffd}", false))),
            (r#""MESSAGE":["one","two"]"#, Some(("one", false))),
            (r#""MESSAGE":null"#, None),
            (r#""MESSAGE":"Started","_PID":"1","PRIORITY":"6""#, Some(("Started", true))),
            (r#""MESSAGE":"Failed","_PID":"1","PRIORITY":"4","UNIT_RESULT":"signal""#, Some(("Failed", true))),
            (r#""MESSAGE":"No PID file","_PID":"1","PRIORITY":"4""#, Some(("No PID file", false))),
        ] {
            let entry = parse_entry(&format!(r#"{{"__REALTIME_TIMESTAMP":"5000",{fields}}}"#));
            assert_eq!(entry.as_ref().map(|entry| (entry.message.as_str(), entry.is_progress_message)), expected);
        }
    }

    #[tokio::test]
    async fn the_newest_entries_are_kept_if_the_output_is_too_long() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journalctl");
        let entry = format!(r#"{{"__REALTIME_TIMESTAMP":"&000","MESSAGE":"{}"}}"#, "x".repeat(1_000));
        std::fs::write(&path, format!("#!/bin/sh\nseq 2000 -1 1 | sed 's/.*/{entry}/'\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let entries = read_entries(path.to_str().unwrap(), "a", 2_000, &[], Duration::from_secs(30)).await.unwrap();
        assert_eq!((entries[0].process.as_str(), entries.last().unwrap().at_ms), ("hafen", 2_000));
    }

    #[tokio::test]
    async fn a_journal_that_is_missing_or_hangs_is_not_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journalctl");
        let read = async |timeout| read_entries(path.to_str().unwrap(), "a.service", 1, &[], timeout).await;
        assert_eq!(read(Duration::from_secs(10)).await, Err(UnitLogError::NotInstalled));

        std::fs::write(&path, "#!/bin/sh\ntrap '' TERM\nexec sleep 2\n").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(read(Duration::from_millis(100)).await, Err(UnitLogError::TimedOut));
        let task_count = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        assert_ne!(task_count, 0, "it waited until the program was killed");
    }
}

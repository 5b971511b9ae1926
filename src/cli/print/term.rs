//! Helpers for text output: styles, tables, times.
//!
//! Strings always get their ANSI styles when they are built. Printing strips the styles if the terminal, `--color` or
//! `NO_COLOR` asks for it, so colour alone must never carry information. Only the functions that print or ask for a
//! confirmation do I/O.

use crate::error::CliError;
use anstyle::{AnsiColor, Style};
use std::io::{IsTerminal, Write};
use std::time::Duration;

fn styled(style: Style, text: &str) -> String {
    format!("{style}{text}{style:#}")
}
pub fn bold(text: &str) -> String {
    styled(Style::new().bold(), text)
}
pub fn dim(text: &str) -> String {
    styled(Style::new().dimmed(), text)
}
pub fn style_success(text: &str) -> String {
    styled(AnsiColor::Green.on_default(), text)
}
pub fn style_progress(text: &str) -> String {
    styled(AnsiColor::Cyan.on_default(), text)
}
pub fn style_warning(text: &str) -> String {
    styled(AnsiColor::Yellow.on_default(), text)
}
pub fn style_error(text: &str) -> String {
    styled(AnsiColor::Red.on_default().bold(), text)
}

/// Prints results on stdout.
pub fn print(text: &str) -> Result<(), CliError> {
    let mut stdout = anstream::stdout();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()?;
    Ok(())
}

/// Writes a string to stdout unchanged. Unlike [`print()`], it does not strip ANSI styles, which would also drop any
/// DEL character (U+007F).
pub fn print_raw(text: &str) -> std::io::Result<()> {
    let mut stdout = std::io::stdout();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}

/// Prints a value as indented JSON on stdout, followed by a newline.
pub fn print_json(value: &impl serde::Serialize) -> Result<(), CliError> {
    let text = serde_json::to_string_pretty(value)
        .map_err(|error| CliError::new(crate::error::CliErrorKind::Bug, format!("failed to write JSON: {error}")))?;
    Ok(print_raw(&(text + "\n"))?)
}

/// Prints a message for people on stderr.
pub fn print_stderr(text: &str) {
    // Ignore a failed write: if stderr is closed, there is no other place for the message.
    let _ = writeln!(anstream::stderr(), "{text}");
}

/// Prints `warning: …` on stderr.
pub fn print_warning(text: &str) {
    print_stderr(&format!("{}: {text}", style_warning("warning")));
}

/// Formats rows as a table. Columns are two spaces apart, and lines are indented by two. ANSI styles do not count
/// towards the width of a cell.
pub fn format_table(rows: &[Vec<String>]) -> String {
    let column_count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let mut widths = vec![0; column_count];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = visible_width(cell).max(*width);
        }
    }
    let mut text = String::new();
    for row in rows {
        let mut line = String::from("  ");
        for (column, cell) in row.iter().enumerate() {
            line += cell;
            if row[column + 1..].iter().any(|later| !later.is_empty()) {
                line += &" ".repeat(widths[column] - visible_width(cell) + 2);
            }
        }
        text += line.trim_end();
        text.push('\n');
    }
    text
}

fn visible_width(text: &str) -> usize {
    anstream::adapter::strip_str(text).to_string().chars().count()
}

/// How long ago something was, in one suitable unit: `5s`, `12m`, `3h`, `9d`.
pub fn format_age(now_ms: u64, then_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(then_ms) / 1000;
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// A time in UTC, to the second: `2026-05-01T12:00:00Z`.
pub fn format_time(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).map_or_else(|_| format!("{ms} ms"), |timestamp| timestamp.to_string())
}

/// Like [`format_time`], with milliseconds.
pub fn format_time_with_millis(ms: u64) -> String {
    let parsed = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    parsed.map_or_else(|| format!("{ms} ms"), |timestamp| format!("{timestamp:.3}"))
}

/// Why the value of `--until` or `--since` is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ParseExpiryTimeError {
    #[error("`{0}` is not a valid time: use `10m`, `18:30`, `2026-05-01T12:00` or `2026-05-01T12:00:00Z`")]
    UnknownFormat(String),
    #[error("`{0}` is in the past")]
    InThePast(String),
    #[error(transparent)]
    OutOfRange(#[from] jiff::Error),
}

impl From<ParseExpiryTimeError> for CliError {
    fn from(error: ParseExpiryTimeError) -> Self {
        Self::usage(error.to_string())
    }
}

/// Parses a future point in time. Accepts a duration from now (`10m`), a local time of day (`18:30`, its next
/// occurrence), a local date and time, or RFC 3339. Returns milliseconds since 1970.
pub fn parse_expiry_time(text: &str, now: &jiff::ZonedDateTime) -> Result<u64, ParseExpiryTimeError> {
    let now_ms = unix_ms(now.timestamp());
    let until_ms = match hafen_model::duration::parse(text) {
        Ok(duration) => now_ms.saturating_add(duration.as_millis() as u64),
        Err(_) => unix_ms(parse_timestamp(text, now, Direction::Future)?),
    };
    if until_ms <= now_ms {
        return Err(ParseExpiryTimeError::InThePast(text.to_owned()));
    }
    Ok(until_ms)
}

/// Like [`parse_expiry_time`], but a duration and a time of day count backwards. It also takes `today` and `yesterday`.
pub fn parse_past_time(text: &str, now: &jiff::ZonedDateTime) -> Result<u64, ParseExpiryTimeError> {
    if let Ok(duration) = hafen_model::duration::parse(text) {
        return Ok(unix_ms(now.timestamp()).saturating_sub(duration.as_millis() as u64));
    }
    Ok(unix_ms(match text {
        "today" => now.start_of_day()?.timestamp(),
        "yesterday" => now.yesterday()?.start_of_day()?.timestamp(),
        _ => parse_timestamp(text, now, Direction::Past)?,
    }))
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    Past,
    Future,
}

/// Parses RFC 3339, a local date and time, or the nearest occurrence of a local time of day.
fn parse_timestamp(
    text: &str,
    now: &jiff::ZonedDateTime,
    direction: Direction,
) -> Result<jiff::Timestamp, ParseExpiryTimeError> {
    if let Ok(timestamp) = text.parse::<jiff::Timestamp>() {
        return Ok(timestamp);
    }
    if let Ok(local) = text.parse::<jiff::civil::DateTime>() {
        return Ok(local.to_zoned_datetime(now.time_zone().clone())?.timestamp());
    }
    // Require a colon, because otherwise a bare `10` would be parsed as ten o'clock.
    if text.contains(':')
        && let Ok(time_of_day) = text.parse::<jiff::civil::Time>()
    {
        let time_today = now.date().to_datetime(time_of_day).to_zoned_datetime(now.time_zone().clone())?;
        let occurrence = match direction {
            Direction::Future if &time_today <= now => time_today.tomorrow()?,
            Direction::Past if &time_today > now => time_today.yesterday()?,
            Direction::Future | Direction::Past => time_today,
        };
        return Ok(occurrence.timestamp());
    }
    Err(ParseExpiryTimeError::UnknownFormat(text.to_owned()))
}

/// Milliseconds since 1970. Earlier times become 0.
pub fn unix_ms(timestamp: jiff::Timestamp) -> u64 {
    u64::try_from(timestamp.as_millisecond()).unwrap_or(0)
}

/// Parses a duration such as `5m`, for clap.
pub fn parse_duration(text: &str) -> Result<Duration, hafen_model::ParseError> {
    hafen_model::duration::parse(text)
}

/// The name that a variant without fields has in JSON, such as `Online`. Text output uses this name and not `Debug`,
/// so that renaming the variant in the code does not change what is printed.
pub fn json_variant_name(variant: impl serde::Serialize) -> String {
    match serde_json::to_value(variant) {
        Ok(serde_json::Value::String(name)) => name,
        other => unreachable!("a variant without fields is a string in JSON, not {other:?}"),
    }
}

/// A number with its noun: `1 loss`, `2 losses`.
pub fn pluralize(number: usize, singular: &str, plural: &str) -> String {
    if number == 1 { format!("1 {singular}") } else { format!("{number} {plural}") }
}

/// Asks the operator to confirm by typing `expected_input`. Fails if the input differs.
pub fn confirm_by_typing(expected_input: &str) -> Result<(), CliError> {
    print_stderr(&format!("Type `{expected_input}` to continue:"));
    read_confirmation(expected_input)
}

/// Fails if standard input is not a terminal, because then nobody can type a confirmation.
pub fn ensure_terminal_for_confirmation() -> Result<(), CliError> {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage("not confirmed: standard input is not a terminal").hint("add `--yes` to confirm"));
    }
    Ok(())
}

/// Reads one line from standard input, and fails unless it is `expected_input`.
pub fn read_confirmation(expected_input: &str) -> Result<(), CliError> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    if line.trim() == expected_input { Ok(()) } else { Err(CliError::usage("not confirmed: nothing was changed")) }
}

/// Whether the name of an output file means standard output.
pub fn is_stdout(file: &std::path::Path) -> bool {
    file.as_os_str() == "-"
}

/// Writes to a file that the user has named.
pub fn write_output_file(file: &std::path::Path, bytes: &[u8]) -> Result<(), CliError> {
    if is_stdout(file) {
        let mut stdout = std::io::stdout();
        return Ok(stdout.write_all(bytes).and_then(|()| stdout.flush())?);
    }
    std::fs::write(file, bytes).map_err(|error| CliError::write_failed(file, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_past_time_counts_backwards() {
        let now: jiff::ZonedDateTime = "2026-05-01T12:00:00+00:00[UTC]".parse().unwrap();
        for (text, expected) in [
            ("90m", "2026-05-01T10:30:00Z"),
            ("08:00", "2026-05-01T08:00:00Z"),
            ("18:00", "2026-04-30T18:00:00Z"),
            ("yesterday", "2026-04-30T00:00:00Z"),
            ("2026-04-02", "2026-04-02T00:00:00Z"),
        ] {
            assert_eq!(format_time(parse_past_time(text, &now).unwrap()), expected);
        }
    }

    #[test]
    fn columns_line_up_whatever_their_colour() {
        let rows = vec![
            vec!["n1".to_owned(), style_success("Online"), "x".to_owned()],
            vec!["node-2".to_owned(), style_error("Suspect"), String::new()],
        ];
        let plain_text = anstream::adapter::strip_str(&format_table(&rows)).to_string();
        assert_eq!(plain_text, "  n1      Online   x\n  node-2  Suspect\n");
    }

    #[test]
    fn an_age_has_one_unit() {
        let ages: Vec<String> = [0, 119, 120, 7199, 7200, 172_800].iter().map(|s| format_age(s * 1000, 0)).collect();
        assert_eq!(ages, ["0s", "119s", "2m", "119m", "2h", "2d"]);
        assert_eq!(format_age(0, 5000), "0s", "clocks differ");
    }

    #[test]
    fn until_is_a_duration_a_time_of_day_or_a_moment() {
        let now: jiff::ZonedDateTime = "2026-05-01T12:00:00+02:00[Europe/Berlin]".parse().unwrap();
        let parse = |text: &str| parse_expiry_time(text, &now).map(format_time);
        assert_eq!(parse("10m").unwrap(), "2026-05-01T10:10:00Z");
        assert_eq!(parse("18:30").unwrap(), "2026-05-01T16:30:00Z");
        assert_eq!(parse("09:00").unwrap(), "2026-05-02T07:00:00Z", "the next one");
        assert_eq!(parse("2026-05-01T12:00:01").unwrap(), "2026-05-01T10:00:01Z");
        assert_eq!(parse("2026-05-01T13:00:00Z").unwrap(), "2026-05-01T13:00:00Z");
        assert!(matches!(parse("2026-04-01T13:00:00Z"), Err(ParseExpiryTimeError::InThePast(_))));
        assert!(parse("soon").is_err() && parse("10").is_err());
    }
}

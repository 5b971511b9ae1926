//! The error of all parsers of single values, such as durations, sizes and names of agents.

use std::fmt;

/// The error for a string that cannot be parsed as the expected kind of value.
///
/// `Display` prints the message and the help in one line. A diagnostic shows them separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParseError {
    pub kind: ParseErrorKind,
    pub text: String,
}

/// The kind of value that was expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParseErrorKind {
    Agent,
    CalendarRange,
    Duration(DurationError),
    Size,
    TimeOfDay,
    TimeZone,
    Timestamp,
}

/// Why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("it is empty")]
    Empty,
    #[error("the unit is missing")]
    MissingUnit,
    #[error("the unit must be ms, s, m, h or d")]
    UnknownUnit,
    #[error("a number is missing or too large")]
    InvalidNumber,
    #[error("units must go from largest to smallest, without repeats")]
    UnitsOutOfOrder,
    #[error("it is longer than a year")]
    TooLong,
}

impl ParseError {
    pub(crate) fn new(kind: ParseErrorKind, text: &str) -> Self {
        Self { kind, text: text.to_owned() }
    }

    /// What is wrong with the text.
    pub fn message(&self) -> String {
        let text = &self.text;
        match self.kind {
            ParseErrorKind::Agent => format!("`{text}` is not a valid agent name"),
            ParseErrorKind::CalendarRange => format!("`{text}` is not a range"),
            ParseErrorKind::Duration(cause) => format!("`{text}` is not a duration: {cause}"),
            ParseErrorKind::Size => format!("`{text}` is not a size"),
            ParseErrorKind::TimeOfDay => format!("`{text}` is not a time of day"),
            ParseErrorKind::TimeZone => format!("`{text}` is not a time zone"),
            ParseErrorKind::Timestamp => format!("`{text}` is not a timestamp"),
        }
    }

    /// A hint that shows the user the expected syntax.
    pub fn help(&self) -> &'static str {
        match self.kind {
            ParseErrorKind::Agent => "write `ocf:PROVIDER:TYPE` or `systemd:UNIT`",
            ParseErrorKind::CalendarRange => "write `5`, `5-7`, `5-` or `-7`",
            ParseErrorKind::Duration(_) => "write it like `10s`, `1m30s` or `250ms`",
            ParseErrorKind::Size => "write a whole number with MiB, GiB or TiB, from `1MiB` to `1024TiB`",
            ParseErrorKind::TimeOfDay => "write hours and minutes, such as \"08:30\" or \"22:00\"",
            ParseErrorKind::TimeZone => "write an IANA time zone name, such as `Europe/Berlin`, or `UTC`",
            ParseErrorKind::Timestamp => "write it like `2026-11-22T12:00:00Z`",
        }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The message about a duration already contains a colon.
        let separator = if matches!(self.kind, ParseErrorKind::Duration(_)) { ";" } else { ":" };
        write!(f, "{}{separator} {}", self.message(), self.help())
    }
}

impl std::error::Error for ParseError {}

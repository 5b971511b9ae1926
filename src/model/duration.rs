//! Durations as people write them: `10s`, `1m30s`, `250ms`, `2h`, `1d`.

use crate::{DurationError, ParseError, ParseErrorKind};
use std::time::Duration;

/// The longest duration that a manifest may contain: one year. A longer one is surely a mistake. The limit also keeps
/// sums of durations from overflowing.
pub const MAX_DURATION: Duration = Duration::from_secs(366 * 24 * 3600);

const UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// Reads a duration. A number without a unit is refused, because it could mean seconds or milliseconds.
pub fn parse(text: &str) -> Result<Duration, ParseError> {
    match parse_millis(text) {
        Ok(millis) => Ok(Duration::from_millis(millis)),
        Err(cause) => Err(ParseError::new(ParseErrorKind::Duration(cause), text)),
    }
}

fn parse_millis(text: &str) -> Result<u64, DurationError> {
    if text.is_empty() {
        return Err(DurationError::Empty);
    }
    if text.bytes().all(|b| b.is_ascii_digit()) {
        return Err(DurationError::MissingUnit);
    }
    let mut remaining_text = text;
    let mut total_ms: u64 = 0;
    let mut previous_unit_ms = u64::MAX;
    while !remaining_text.is_empty() {
        let (digits, after_digits) =
            remaining_text.split_at(remaining_text.bytes().take_while(u8::is_ascii_digit).count());
        let (unit, after_unit) = after_digits.split_at(after_digits.bytes().take_while(u8::is_ascii_lowercase).count());
        let Some((_, unit_ms)) = UNITS.into_iter().find(|(name, _)| *name == unit) else {
            return Err(DurationError::UnknownUnit);
        };
        let Ok(count) = digits.parse::<u64>() else {
            return Err(DurationError::InvalidNumber);
        };
        if unit_ms >= previous_unit_ms {
            return Err(DurationError::UnitsOutOfOrder);
        }
        previous_unit_ms = unit_ms;
        total_ms = total_ms.saturating_add(count.saturating_mul(unit_ms));
        if Duration::from_millis(total_ms) > MAX_DURATION {
            return Err(DurationError::TooLong);
        }
        remaining_text = after_unit;
    }
    Ok(total_ms)
}

/// Writes a duration so that [`parse`] reads the same value, to the millisecond.
pub fn format(duration: Duration) -> String {
    let mut remaining_ms = duration.as_millis() as u64;
    if remaining_ms == 0 {
        return "0s".into();
    }
    let mut text = String::new();
    for (name, unit_ms) in UNITS.iter().rev() {
        if remaining_ms >= *unit_ms {
            text += &format!("{}{name}", remaining_ms / unit_ms);
            remaining_ms %= unit_ms;
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_round_trips_through_its_text() {
        for ms in [0, 1, 999, 1_000, 61_001, 90_000, 3_600_000, 90_061_007] {
            let duration = Duration::from_millis(ms);
            assert_eq!(parse(&format(duration)), Ok(duration));
        }
    }

    #[test]
    fn invalid_durations_are_refused_with_help() {
        for text in ["", "10", "s", "1s1m", "1s1s", "10 s", "-1s", "1.5s", "99999999999999999999s", "400d", "1µs"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(parse("10").unwrap_err().kind, ParseErrorKind::Duration(DurationError::MissingUnit));
    }
}

//! Durations as people write them: `10s`, `1m30s`, `250ms`, `2h`, `1d`.

use std::time::Duration;

/// The longest duration that a manifest may contain: one year. A longer one is surely a mistake. The limit also keeps
/// sums of durations from overflowing.
pub const MAX_DURATION: Duration = Duration::from_secs(366 * 24 * 3600);

const UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// Reads a duration. A number without a unit is refused, because it could mean seconds or milliseconds.
pub fn parse(text: &str) -> Result<Duration, String> {
    let invalid =
        |reason: &str| Err(format!("`{text}` is not a duration: {reason}; write it like `10s`, `1m30s` or `250ms`"));
    if text.is_empty() {
        return invalid("it is empty");
    }
    if text.bytes().all(|b| b.is_ascii_digit()) {
        return invalid("the unit is missing");
    }
    let mut rest = text;
    let mut total_ms: u64 = 0;
    let mut previous_unit_ms = u64::MAX;
    while !rest.is_empty() {
        let digit_count = rest.bytes().take_while(u8::is_ascii_digit).count();
        let letter_count = rest[digit_count..].bytes().take_while(u8::is_ascii_lowercase).count();
        let Some((_, unit_ms)) = UNITS.iter().find(|(name, _)| *name == &rest[digit_count..digit_count + letter_count])
        else {
            return invalid("units are ms, s, m, h and d");
        };
        let Ok(count) = rest[..digit_count].parse::<u64>() else {
            return invalid("a number is missing or too large");
        };
        if *unit_ms >= previous_unit_ms {
            return invalid("larger units come first, each once");
        }
        previous_unit_ms = *unit_ms;
        total_ms = match count.checked_mul(*unit_ms).and_then(|ms| ms.checked_add(total_ms)) {
            Some(ms) if ms <= MAX_DURATION.as_millis() as u64 => ms,
            _ => return invalid("it is longer than a year"),
        };
        rest = &rest[digit_count + letter_count..];
    }
    Ok(Duration::from_millis(total_ms))
}

/// Writes a duration so that [`parse`] reads the same value, to the millisecond.
pub fn format(duration: Duration) -> String {
    let mut ms = duration.as_millis() as u64;
    if ms == 0 {
        return "0s".into();
    }
    let mut text = String::new();
    for (name, unit_ms) in UNITS.iter().rev() {
        if ms >= *unit_ms {
            text += &format!("{}{name}", ms / unit_ms);
            ms %= unit_ms;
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
        assert!(parse("10").unwrap_err().contains("the unit is missing"));
    }
}

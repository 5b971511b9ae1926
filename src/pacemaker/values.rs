//! Reads single values of Pacemaker: booleans, durations, scores, times.
//!
//! Each parser takes the text of an attribute, and returns `None` if the text is invalid. See Pacemaker Explained,
//! "Cluster Options", and ISO 8601 for the times that it allows.

use hafen_model::Score;

/// Parses a Pacemaker boolean: `true`, `yes`, `on`, `y`, `1` or their opposites. Case is ignored.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    if ["true", "yes", "on", "y", "1"].iter().any(|word| word.eq_ignore_ascii_case(text)) {
        Some(true)
    } else if ["false", "no", "off", "n", "0"].iter().any(|word| word.eq_ignore_ascii_case(text)) {
        Some(false)
    } else {
        None
    }
}

/// Parses a Pacemaker score: an integer, INFINITY with or without a sign, or a node health colour (`red`, `yellow`,
/// `green`).
pub(super) fn parse_score(text: &str) -> Option<Score> {
    match text.trim() {
        "red" => Some(Score::NEVER),
        "yellow" | "green" => Some(Score::ZERO),
        number => Score::parse(number).or_else(|| Score::parse(leading_integer(number))),
    }
}

/// Pacemaker ignores what follows a number, so `1,000` is 1.
fn leading_integer(text: &str) -> &str {
    let rest = text.trim_start_matches(['+', '-']).trim_start_matches(|c: char| c.is_ascii_digit());
    &text[..text.len() - rest.len()]
}

/// Parses a duration to milliseconds. The text is a number with a unit (default: seconds), or ISO 8601 (`PT5M`).
/// Pacemaker drops a fraction, and knows a unit by its first letters in any case.
pub(super) fn parse_duration_ms(text: &str) -> Option<u64> {
    let text = text.trim();
    if let Some(iso_duration) = text.strip_prefix('P') {
        return parse_iso_duration_ms(iso_duration);
    }
    let digit_count = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..digit_count].parse().ok()?;
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.').trim().to_ascii_lowercase();
    let (multiplier, divisor) = match unit.as_bytes() {
        [] | [b's', ..] => (1000, 1),
        [b'm', b's', ..] => (1, 1),
        [b'u', b's', ..] => (1, 1000),
        [b'm', ..] => (60_000, 1),
        [b'h', ..] => (3_600_000, 1),
        _ => return None,
    };
    Some(number.saturating_mul(multiplier) / divisor)
}

/// Reads the part of an ISO 8601 duration after the `P`. Months and years are not supported: no option uses them.
fn parse_iso_duration_ms(text: &str) -> Option<u64> {
    let mut total_ms: u64 = 0;
    let mut number: Option<u64> = None;
    let mut in_time_part = false;
    for c in text.chars() {
        if let Some(digit) = c.to_digit(10) {
            number = Some(number.unwrap_or(0).saturating_mul(10).saturating_add(u64::from(digit)));
            continue;
        }
        if c == 'T' && !in_time_part {
            in_time_part = true;
            continue;
        }
        let unit_ms = match c {
            'W' if !in_time_part => 7 * 86_400_000,
            'D' if !in_time_part => 86_400_000,
            // Hours and seconds are accepted without the `T`, because a date part cannot have them.
            'H' => 3_600_000,
            'M' if in_time_part => 60_000,
            'S' => 1000,
            _ => return None,
        };
        total_ms = total_ms.saturating_add(number.take()?.saturating_mul(unit_ms));
    }
    number.is_none().then_some(total_ms)
}

/// Converts seconds since 1970 to milliseconds since 1970. Earlier times become 0.
pub(super) fn seconds_to_ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
}

/// Parses a point in time to seconds since 1970. The text is an ISO 8601 date with or without a time and a zone
/// (default: UTC).
pub(super) fn parse_timestamp(text: &str) -> Option<i64> {
    let text = text.trim();
    let date_end = text.find(['T', ' ']).unwrap_or(text.len());
    let (date, time_and_zone) = text.split_at(date_end);
    let date = parse_date(date.trim_end_matches('Z'))?;
    let time_and_zone = time_and_zone.trim_start_matches(['T', ' ']);
    let zone_start = time_and_zone.find(['Z', '+', '-']).unwrap_or(time_and_zone.len());
    let (time, zone) = time_and_zone.split_at(zone_start);
    let time = match time.trim() {
        "" => jiff::civil::Time::midnight(),
        time => time.parse().ok()?,
    };
    let utc_offset_secs = match zone.trim() {
        "" | "Z" => 0,
        zone => {
            let sign = if zone.starts_with('-') { -1 } else { 1 };
            let digits: String = zone.chars().filter(char::is_ascii_digit).collect();
            let hours: i64 = digits.get(..2)?.parse().ok()?;
            let minutes: i64 = digits.get(2..4).map_or(Some(0), |minutes| minutes.parse().ok())?;
            sign * (hours * 3600 + minutes * 60)
        }
    };
    let utc_time = date.to_datetime(time).to_zoned_datetime(jiff::tz::TimeZone::UTC).ok()?;
    Some(utc_time.timestamp().as_second() - utc_offset_secs)
}

/// Reads a date: `2005-03-01`, `20050301`, `2005-060` (day of the year) or `2005-W09-2` (week and day).
fn parse_date(text: &str) -> Option<jiff::civil::Date> {
    if let Some((year, week_and_day)) = text.split_once("-W") {
        let (week, day) = week_and_day.split_once('-').unwrap_or((week_and_day, "1"));
        let day = jiff::civil::Weekday::from_monday_one_offset(day.parse().ok()?).ok()?;
        let date = jiff::civil::ISOWeekDate::new(year.parse().ok()?, week.parse().ok()?, day).ok()?;
        return Some(date.date());
    }
    match text.split_once('-') {
        Some((year, day)) if day.len() == 3 => {
            let new_year = jiff::civil::Date::new(year.parse().ok()?, 1, 1).ok()?;
            new_year.with().day_of_year(day.parse().ok()?).build().ok()
        }
        Some(_) | None => text.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units_and_mean_seconds_without() {
        assert_eq!(parse_duration_ms("10"), Some(10_000));
        assert_eq!(parse_duration_ms("1500ms"), Some(1500));
        assert_eq!(parse_duration_ms("2min"), Some(120_000));
        assert_eq!(parse_duration_ms("PT1H30M"), Some(5_400_000));
        assert_eq!((parse_duration_ms("soon"), parse_duration_ms("P1"), parse_duration_ms("")), (None, None, None));
    }

    /// The expected values are those of `crm_simulate` 2.1.5.
    #[test]
    fn unusual_spellings_have_the_value_that_pacemaker_gives_them() {
        for (text, ms) in [
            ("30S", 30_000),
            ("30 seconds", 30_000),
            ("30s,", 30_000),
            ("2M", 120_000),
            ("2mins", 120_000),
            ("1.5m", 60_000),
            ("1hour", 3_600_000),
            ("500MS", 500),
        ] {
            assert_eq!(parse_duration_ms(text), Some(ms), "{text}");
        }
        for text in ["1d", "+30", "-5", "INFINITY"] {
            assert_eq!(parse_duration_ms(text), None, "{text}");
        }
        for (text, score) in
            [("100s", Some(100)), ("1.9", Some(1)), ("1,000", Some(1)), ("infinity", None), ("-inf", None)]
        {
            assert_eq!(parse_score(text).map(Score::value), score, "{text}");
        }
    }

    #[test]
    fn scores_are_numbers_or_infinite() {
        assert_eq!(parse_score("-INFINITY"), Some(Score::NEVER));
        assert_eq!(parse_score("5000000"), Some(Score::INFINITY));
        assert_eq!(parse_score("99999999999999999999"), Some(Score::INFINITY));
        assert_eq!(parse_score("-99999999999999999999"), Some(Score::NEVER));
        assert_eq!(parse_score("ping"), None);
    }

    #[test]
    fn timestamps_are_utc_unless_they_have_a_zone() {
        assert_eq!(parse_timestamp("1970-01-02"), Some(86_400));
        assert_eq!(parse_timestamp("1970-01-01 01:00:00Z"), Some(3600));
        assert_eq!(parse_timestamp("1970-01-01T01:00:00 +01:00"), Some(0));
        assert_eq!(parse_timestamp("1970-032"), parse_timestamp("1970-02-01"));
        assert_eq!(parse_timestamp("1970-W02-1"), parse_timestamp("1970-01-05"));
        assert_eq!(parse_timestamp("tomorrow"), None);
    }
}

//! Change windows: the times of the week when a commit may disturb services.
//!
//! This module says whether a window is open at a given time, or else when the next one opens. People choose these
//! times by their local clocks, so time zones and daylight saving time apply. No safety guarantee depends on change
//! windows.
//!
//! Invariant: every input has a result. A window whose time zone is unknown on this machine is closed.

use crate::{ParseError, ParseErrorKind};
use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan, ZonedDateTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How many days ahead to search for the next opening. Every window opens at least once a week.
const SEARCH_AHEAD_DAYS: i64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Weekday {
    Mon,
    Tue,
    Wed,
    Thu,
    Fri,
    Sat,
    Sun,
}

/// A time span in which commits may disturb services. It repeats on the given weekdays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeWindow {
    /// The days on which the window opens. Empty: every day.
    pub days: BTreeSet<Weekday>,
    /// When the window opens, in minutes since midnight (0..1440).
    pub from: u16,
    /// When the window closes, in minutes since midnight. If this is not later than `from`, it closes on the next day.
    pub to: u16,
    /// A name of the IANA time zone database.
    pub zone: String,
}

/// The error that says that no change window is open now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoChangeWindowOpen {
    /// When the next window opens. None: no window opens in the next days, or its time zone is unknown.
    pub next_opening: Option<ZonedDateTime>,
}

/// Reads `22:00` as minutes since midnight.
pub fn parse_time_of_day(text: &str) -> Result<u16, ParseError> {
    if let Some((hour, minute)) = text.split_once(':')
        && let Some(hour @ 0..24) = parse_two_digits(hour)
        && let Some(minute @ 0..60) = parse_two_digits(minute)
    {
        return Ok(hour * 60 + minute);
    }
    Err(ParseError::new(ParseErrorKind::TimeOfDay, text))
}

fn parse_two_digits(text: &str) -> Option<u16> {
    if text.len() != 2 || !text.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// Checks the name of a time zone, such as `Europe/Berlin`.
pub fn parse_time_zone(text: &str) -> Result<String, ParseError> {
    let is_iana_name = text.contains('/') || text == "UTC";
    if !is_iana_name || TimeZone::get(text).is_err() {
        return Err(ParseError::new(ParseErrorKind::TimeZone, text));
    }
    Ok(text.to_owned())
}

impl ChangeWindow {
    /// Whether one of these windows is open. Without windows, any time is allowed.
    pub fn check_any_open(windows: &[Self], now: Timestamp) -> Result<(), NoChangeWindowOpen> {
        if windows.is_empty() || windows.iter().any(|window| window.is_open(now)) {
            return Ok(());
        }
        Err(NoChangeWindowOpen {
            next_opening: windows
                .iter()
                .filter_map(|window| window.next_opening(now))
                .min_by_key(ZonedDateTime::timestamp),
        })
    }

    fn is_open(&self, now: Timestamp) -> bool {
        // Look at yesterday too: a window can be open past midnight.
        self.open_periods(now, -1, 0).any(|(from, to)| from.timestamp() <= now && now < to.timestamp())
    }

    fn next_opening(&self, now: Timestamp) -> Option<ZonedDateTime> {
        self.open_periods(now, 0, SEARCH_AHEAD_DAYS).map(|(from, _)| from).find(|from| from.timestamp() > now)
    }

    /// The opening and closing times of this window on each day from `first_day_offset` to `last_day_offset`, counted
    /// in days from today.
    fn open_periods(
        &self,
        now: Timestamp,
        first_day_offset: i64,
        last_day_offset: i64,
    ) -> impl Iterator<Item = (ZonedDateTime, ZonedDateTime)> {
        let zone = TimeZone::get(&self.zone).ok();
        let today = zone.as_ref().map(|zone| now.to_zoned_datetime(zone.clone()).date());
        (first_day_offset..=last_day_offset).filter_map(move |day_offset| {
            let day = today?.checked_add(day_offset.days()).ok()?;
            self.period_on(day, zone.as_ref()?)
        })
    }

    /// When the window opens on this day, and when it closes. Returns `None` if it does not open.
    fn period_on(&self, day: Date, zone: &TimeZone) -> Option<(ZonedDateTime, ZonedDateTime)> {
        if !self.days.is_empty() && !self.days.contains(&weekday(day)) {
            return None;
        }
        let closing_day = if self.to > self.from { day } else { day.tomorrow().ok()? };
        let opens_at = day.to_datetime(time_of_day(self.from)).to_zoned_datetime(zone.clone()).ok()?;
        let closes_at = closing_day.to_datetime(time_of_day(self.to)).to_zoned_datetime(zone.clone()).ok()?;
        Some((opens_at, closes_at))
    }
}

fn time_of_day(minutes: u16) -> Time {
    let hour = minutes / 60 % 24;
    let minute = minutes % 60;
    Time::constant(hour as i8, minute as i8, 0, 0)
}

fn weekday(day: Date) -> Weekday {
    use Weekday::{Fri, Mon, Sat, Sun, Thu, Tue, Wed};
    [Mon, Tue, Wed, Thu, Fri, Sat, Sun][usize::from(day.weekday().to_monday_zero_offset() as u8)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timestamp(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn window(days: &[Weekday], from: u16, to: u16, zone: &str) -> ChangeWindow {
        ChangeWindow { days: days.iter().copied().collect(), from: from * 60, to: to * 60, zone: zone.into() }
    }

    #[test]
    fn a_window_over_midnight_belongs_to_the_day_on_which_it_opens() {
        let saturday_windows = [window(&[Weekday::Sat], 22, 4, "UTC")];
        // 2026-11-21 is a Saturday.
        for (time, expected_open) in [
            ("2026-11-21T21:59:59Z", false),
            ("2026-11-21T22:00:00Z", true),
            ("2026-11-22T03:59:59Z", true),
            ("2026-11-22T04:00:00Z", false),
            ("2026-11-21T02:00:00Z", false),
            ("2026-11-22T23:00:00Z", false),
        ] {
            assert_eq!(
                ChangeWindow::check_any_open(&saturday_windows, timestamp(time)).is_ok(),
                expected_open,
                "{time}"
            );
        }
        let no_window_open =
            ChangeWindow::check_any_open(&saturday_windows, timestamp("2026-11-22T04:00:00Z")).unwrap_err();
        assert_eq!(no_window_open.next_opening.unwrap().timestamp(), timestamp("2026-11-28T22:00:00Z"));
    }

    #[test]
    fn windows_follow_daylight_saving_time() {
        let night_windows = [window(&[], 2, 3, "Europe/Berlin")];
        assert!(ChangeWindow::check_any_open(&night_windows, timestamp("2026-01-10T01:30:00Z")).is_ok());
        assert!(ChangeWindow::check_any_open(&night_windows, timestamp("2026-07-10T00:30:00Z")).is_ok());
        assert!(ChangeWindow::check_any_open(&night_windows, timestamp("2026-07-10T01:30:00Z")).is_err());
        // 02:00 to 03:00 does not exist in that night, so the window has no length. It must not open, and the search
        // must not fail.
        let result_in_dst_gap = ChangeWindow::check_any_open(&night_windows, timestamp("2026-03-29T01:30:00Z"));
        assert!(result_in_dst_gap.is_err_and(|no_window_open| no_window_open.next_opening.is_some()));
    }

    #[test]
    fn no_window_means_open_equal_times_mean_all_day_and_an_unknown_zone_means_closed() {
        let now = timestamp("2026-11-21T12:00:00Z");
        assert!(ChangeWindow::check_any_open(&[], now).is_ok(), "none: at any time");
        assert!(ChangeWindow::check_any_open(&[window(&[Weekday::Sat], 0, 0, "UTC")], now).is_ok());
        assert!(ChangeWindow::check_any_open(&[window(&[Weekday::Sun], 0, 0, "UTC")], now).is_err());
        let unknown_zone = [window(&[], 0, 0, "Atlantis/Main")];
        assert_eq!(ChangeWindow::check_any_open(&unknown_zone, now), Err(NoChangeWindowOpen { next_opening: None }));
    }
}

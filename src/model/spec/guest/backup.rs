//! Where and when a guest is backed up, and how backups are named.
//!
//! A backup is the directory `DIRECTORY/GUEST/TIME` with one qcow2 file for each disk. While it is written or deleted,
//! its name ends in [`INCOMPLETE_BACKUP_SUFFIX`].

use super::SizeMib;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub const INCOMPLETE_BACKUP_SUFFIX: &str = ".part";
/// The start of a backup in UTC, in the basic format of ISO 8601. Such names sort by time.
const NAME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// More than fast storage takes between two polls of a backup.
const BACKUP_RESERVE: SizeMib = SizeMib(8 << 10);
/// The tables of a qcow2 file that is smaller than the reserve need less than this.
const QCOW2_METADATA_MIB: u64 = 4;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPolicy {
    pub directory: String,
    /// How many complete backups are kept.
    pub keep: usize,
    /// None if backups are made only on request.
    pub schedule: Option<BackupSchedule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    pub every: Duration,
    /// A time at which a backup is due, in minutes since midnight.
    pub at: u16,
    /// A name of the IANA time zone database.
    pub zone: String,
}

impl BackupPolicy {
    /// The path of the backup that starts at this time, in ms since 1970.
    pub fn backup_path(&self, guest: &str, started_ms: u64) -> String {
        format!("{}/{guest}/{}", self.directory, timestamp(started_ms).strftime(NAME_FORMAT))
    }
}

/// The free space without which a backup must not go on. QEMU copies each block before the guest overwrites it, and
/// fails the guest's write if that copy fails. Unused parts of a disk take no space, so a large backup may go on for as
/// long as a reserve is left.
pub fn free_space_needed(bytes_to_copy: u64) -> SizeMib {
    SizeMib((SizeMib::from_bytes_ceil(bytes_to_copy).0 + QCOW2_METADATA_MIB).min(BACKUP_RESERVE.0))
}

/// Whether hafen gives a complete backup such a name.
pub fn is_backup_name(name: &str) -> bool {
    DateTime::strptime(NAME_FORMAT, name).is_ok_and(|time| time.strftime(NAME_FORMAT).to_string() == name)
}

impl BackupSchedule {
    /// Whether a scheduled time lies between the start of the previous backup and now. Both are in ms since 1970. A
    /// previous backup from the future, made by a wrong clock, does not delay the next one.
    pub fn is_due(&self, previous_ms: u64, now_ms: u64) -> bool {
        let is_from_future = previous_ms > now_ms.saturating_add(self.every.as_millis() as u64);
        is_from_future || self.period_number(now_ms) > self.period_number(previous_ms)
    }

    /// Whether a whole period has passed without a backup, so that it is not merely being written.
    pub fn is_overdue(&self, previous_ms: u64, now_ms: u64) -> bool {
        self.period_number(now_ms) > self.period_number(previous_ms) + 1
    }

    /// Periods are counted on the local clock, so that a nightly backup keeps its hour in summer and in winter.
    fn period_number(&self, time_ms: u64) -> i64 {
        let time = timestamp(time_ms);
        let offset = TimeZone::get(&self.zone).unwrap_or(TimeZone::UTC).to_offset(time);
        let local_seconds = time.as_second() + i64::from(offset.seconds()) - i64::from(self.at) * 60;
        local_seconds.div_euclid(i64::try_from(self.every.as_secs()).unwrap_or(i64::MAX).max(1))
    }
}

fn timestamp(time_ms: u64) -> Timestamp {
    i64::try_from(time_ms).ok().and_then(|time_ms| Timestamp::from_millisecond(time_ms).ok()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(time: &str) -> u64 {
        time.parse::<Timestamp>().unwrap().as_millisecond() as u64
    }

    #[test]
    fn a_backup_needs_room_for_what_is_left_or_else_the_reserve() {
        assert_eq!(free_space_needed(100 << 20), SizeMib(104));
        assert_eq!(free_space_needed(2 << 40), BACKUP_RESERVE);
        assert_eq!(free_space_needed(u64::MAX), BACKUP_RESERVE);
    }

    #[test]
    fn a_nightly_backup_follows_the_local_clock() {
        let schedule = BackupSchedule { every: Duration::from_secs(86_400), at: 4 * 60, zone: "Europe/Berlin".into() };
        for (previous, now, is_due) in [
            ("2027-03-27T04:00:05+01:00", "2027-03-28T03:59:00+02:00", false),
            ("2027-03-27T04:00:05+01:00", "2027-03-28T04:00:00+02:00", true),
            ("2027-03-28T03:00:00+02:00", "2027-03-28T04:00:00+02:00", true),
            ("2027-03-28T04:00:01+02:00", "2027-03-28T03:59:59+02:00", false),
            ("2037-01-01T00:00:00Z", "2027-03-28T12:00:00+02:00", true),
        ] {
            assert_eq!(schedule.is_due(ms(previous), ms(now)), is_due, "{previous} {now}");
        }
    }

    #[test]
    fn a_backup_is_overdue_when_the_next_one_is_due_too() {
        let schedule = BackupSchedule { every: Duration::from_secs(86_400), at: 4 * 60, zone: "UTC".into() };
        let previous = ms("2027-01-01T04:00:05Z");
        assert!(!schedule.is_overdue(previous, ms("2027-01-03T03:59:59Z")));
        assert!(schedule.is_overdue(previous, ms("2027-01-03T04:00:00Z")));
    }

    #[test]
    fn only_names_that_hafen_gives_count_as_backups() {
        let policy = BackupPolicy { directory: "/b".into(), keep: 1, schedule: None };
        assert_eq!(policy.backup_path("shop", ms("2027-01-02T03:04:05Z")), "/b/shop/20270102T030405Z");
        assert!(is_backup_name("20270102T030405Z"));
        for name in ["20270102T030405Z.part", "20270102T030405Z-keep", "2027", "20271302T030405Z", ""] {
            assert!(!is_backup_name(name), "{name}");
        }
    }
}

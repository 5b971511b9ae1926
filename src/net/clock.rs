//! Time and boots of this machine: the monotonic clock, the boot id, the number of daemon starts.
//!
//! An incarnation identifies one run of the daemon: it is the boot id plus a counter of daemon starts.
//! [`next_incarnation`] writes it to disk before returning it, so no two daemons in one boot get the same one.
//! The counter is in the data directory and not in `/run`, because an earlier release continues it after a downgrade.

use super::NetError;
use hafen_fs::FileMode;
use hafen_model::{BootId, Incarnation};
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The environment variable that names a file with the boot id, which replaces the kernel's boot id. For test nodes in
/// namespaces, which share a kernel.
pub const BOOT_ID_FILE_VARIABLE: &str = "HAFEN_BOOT_ID_FILE";

/// The file in the data directory that holds the boot id and the number of daemon starts in that boot.
pub(super) const INCARNATION_FILE: &str = "incarnation";
const KERNEL_BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// `CLOCK_BOOTTIME`: time since the machine booted, including sleep. It never goes back.
pub fn time_since_boot() -> Duration {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME)
        .expect("CLOCK_BOOTTIME exists since Linux 2.6.39, older than anything Rust supports");
    Duration::new(u64::try_from(time.tv_sec()).unwrap_or(0), u32::try_from(time.tv_nsec()).unwrap_or(0))
}

/// Wall time in milliseconds since 1970. Only for the validity of certificates and tokens.
pub fn wall_ms() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// The id of this boot, from the kernel or from the file that [`BOOT_ID_FILE_VARIABLE`] names.
pub fn boot_id() -> Result<BootId, NetError> {
    read_boot_id(&std::env::var_os(BOOT_ID_FILE_VARIABLE).map_or_else(|| KERNEL_BOOT_ID_PATH.into(), PathBuf::from))
}

fn read_boot_id(path: &Path) -> Result<BootId, NetError> {
    let text = fs::read_to_string(path).map_err(|source| NetError::File { path: path.to_owned(), source })?;
    let text = text.trim();
    if text.is_empty() || text.len() > 64 || !text.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(NetError::Damaged { path: path.to_owned(), reason: "it contains no boot id".into() });
    }
    Ok(BootId::new(text))
}

/// Counts this daemon start in `DATA_DIR/incarnation` and returns the new incarnation. Call it once per daemon start,
/// while the data directory is locked.
///
/// A damaged file is an error. Starting again from 1 could repeat a counter, and two daemons would then look like one.
pub fn next_incarnation(data_dir: &Path, boot: BootId) -> Result<Incarnation, NetError> {
    let path = data_dir.join(INCARNATION_FILE);
    let file_error = |source| NetError::File { path: path.clone(), source };
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            hafen_fs::replace(&path, format!("{boot} 1\n").as_bytes(), FileMode::PRIVATE).map_err(file_error)?;
            return Ok(Incarnation { boot, counter: 1 });
        }
        Err(error) => return Err(file_error(error)),
    };
    let boot_and_count = text.trim().split_once(' ').and_then(|(boot, count)| Some((boot, count.parse::<u64>().ok()?)));
    let Some((last_boot, count)) = boot_and_count else {
        let reason = "expected `BOOT COUNTER` (after a reboot the file may be removed)".into();
        return Err(NetError::Damaged { path, reason });
    };
    let counter = if last_boot == boot.as_str() { count.saturating_add(1) } else { 1 };
    overwrite_line(&path, &format!("{boot} {counter}"), text.len()).map_err(file_error)?;
    Ok(Incarnation { boot, counter })
}

/// Writes into the block that the file already has, which works on a full disk. The line is within one sector, so it
/// cannot be torn. Spaces cover the rest of a longer line, because a truncation would be a second step.
fn overwrite_line(path: &Path, line: &str, previous_length: usize) -> std::io::Result<()> {
    let width = previous_length.saturating_sub(1);
    let mut file = fs::File::options().write(true).open(path)?;
    file.write_all(format!("{line:width$}\n").as_bytes())?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_daemon_start_is_another_incarnation_and_a_new_boot_counts_from_one() {
        let dir = tempfile::tempdir().unwrap();
        let next_counter = |boot: &str| next_incarnation(dir.path(), BootId::new(boot)).unwrap().counter;
        assert_eq!(
            [next_counter("a"), next_counter("a"), next_counter("b"), next_counter("b"), next_counter("a")],
            [1, 2, 1, 2, 1]
        );
    }

    #[test]
    fn the_counter_is_written_in_place_and_in_the_form_of_earlier_releases() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(INCARNATION_FILE);
        fs::write(&path, "a 9\n").unwrap();
        let same_file = dir.path().join("link");
        fs::hard_link(&path, &same_file).unwrap();
        for (boot, expected) in [("a", "a 10\n"), ("b", "b 1 \n"), ("b", "b 2 \n")] {
            next_incarnation(dir.path(), BootId::new(boot)).unwrap();
            assert_eq!(fs::read_to_string(&same_file).unwrap(), expected);
        }
    }

    #[test]
    fn a_damaged_incarnation_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("incarnation"), "a").unwrap();
        let error = next_incarnation(dir.path(), BootId::new("a")).unwrap_err();
        assert!(matches!(error, NetError::Damaged { .. }), "{error}");
    }

    #[test]
    fn the_boot_id_can_come_from_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("boot");
        fs::write(&path, "boot-7\n").unwrap();
        assert_eq!(read_boot_id(&path).unwrap(), BootId::new("boot-7"));
        fs::write(&path, " \n").unwrap();
        assert!(read_boot_id(&path).is_err());
        assert!(read_boot_id(Path::new(KERNEL_BOOT_ID_PATH)).is_ok());
    }

    #[test]
    fn boot_time_advances() {
        let first_reading = time_since_boot();
        assert!(first_reading > Duration::ZERO);
        assert!(time_since_boot() >= first_reading);
    }
}

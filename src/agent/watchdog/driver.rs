//! The kernel's interface to watchdogs: the facts about a device that is not open, and the calls on an open device.
//!
//! This module reads what sysfs shows about a device, and what the driver reports once the device is open. Opening a
//! device starts its timer, and with the driver option `nowayout` the timer cannot be stopped again. To reject an
//! unsuitable device without starting it, hafen reads sysfs first.
//!
//! `model::watchdog` decides whether a device is safe to rely on, and [`super`] decides when it is armed and petted.

#![allow(unsafe_code, reason = "a watchdog is controlled with ioctl")]

use hafen_model::watchdog::WatchdogTimeouts;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A flag of linux/watchdog.h: the device's time-out can be set.
const WDIOF_SETTIMEOUT: u32 = 0x0080;
/// A flag of linux/watchdog.h: the device keeps running after a close, unless `V` was written to it first.
pub const WDIOF_MAGICCLOSE: u32 = 0x0100;
/// The major and minor number of `/dev/watchdog`. This device file stands for `watchdog0`, or for a legacy driver that
/// has no entry in `/sys/class/watchdog`.
const DEV_WATCHDOG_MAJOR_MINOR: (u64, u64) = (10, 130);

/// The facts about a device that can be read without opening it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchdogSysfsInfo {
    /// The current, shortest and longest time-out. None if sysfs does not show them.
    pub timeouts: Option<WatchdogTimeouts>,
    /// Whether the device cannot be stopped once it runs. None if sysfs does not show that.
    pub nowayout: Option<bool>,
    /// Whether the watchdog's timer is running.
    pub is_active: bool,
    /// Why the device would not reset this machine when it expires. None if no such reason is known.
    pub why_it_cannot_reset_machine: Option<String>,
}

/// The description that an open device gives of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchdogIdentityAndOptions {
    pub options: u32,
    pub identity: String,
}

/// The kernel's interface to watchdog devices. Tests use a fake implementation.
pub trait WatchdogDriver: Send + Sync {
    fn sysfs_info(&self, path: &Path) -> WatchdogSysfsInfo;
    fn query_identity_and_options(&self, device: &File) -> io::Result<WatchdogIdentityAndOptions>;
    /// Sets the time-out as close to `seconds` as the driver allows, and returns the actual time-out. With None, only
    /// reads the time-out.
    fn set_timeout(&self, device: &File, seconds: Option<i32>) -> io::Result<i32>;
    fn keep_alive(&self, device: &File) -> io::Result<()>;
}

pub struct LinuxWatchdogDriver;

mod ioctl {
    /// `struct watchdog_info` of linux/watchdog.h.
    #[repr(C)]
    #[derive(Default)]
    pub struct RawWatchdogInfo {
        pub options: u32,
        pub firmware: u32,
        pub identity: [u8; 32],
    }
    nix::ioctl_read!(support, b'W', 0, RawWatchdogInfo);
    nix::ioctl_read!(keep_alive, b'W', 5, nix::libc::c_int);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, nix::libc::c_int);
    nix::ioctl_read!(timeout, b'W', 7, nix::libc::c_int);
    nix::ioctl_readwrite!(set_pretimeout, b'W', 8, nix::libc::c_int);
}

impl WatchdogDriver for LinuxWatchdogDriver {
    fn sysfs_info(&self, path: &Path) -> WatchdogSysfsInfo {
        let Ok(device_number) = fs::metadata(path).map(|metadata| metadata.rdev()) else {
            return WatchdogSysfsInfo::default();
        };
        WatchdogSysfsInfo::read(
            Path::new("/sys"),
            (nix::sys::stat::major(device_number), nix::sys::stat::minor(device_number)),
        )
    }

    fn query_identity_and_options(&self, device: &File) -> io::Result<WatchdogIdentityAndOptions> {
        let mut info = ioctl::RawWatchdogInfo::default();
        // SAFETY: `device` keeps the descriptor open, and `RawWatchdogInfo` has the layout that the driver fills.
        unsafe { ioctl::support(device.as_raw_fd(), &raw mut info) }?;
        let identity = String::from_utf8_lossy(&info.identity).trim_end_matches('\0').to_owned();
        Ok(WatchdogIdentityAndOptions { options: info.options, identity })
    }

    fn set_timeout(&self, device: &File, seconds: Option<i32>) -> io::Result<i32> {
        if let Some(mut seconds) = seconds {
            // `hpwdt` otherwise panics the kernel 9 s before the time-out. Most drivers lack this ioctl.
            let mut no_pretimeout = 0;
            // SAFETY: `device` keeps the descriptor open, and the ioctl takes a pointer to an int.
            let _ = unsafe { ioctl::set_pretimeout(device.as_raw_fd(), &raw mut no_pretimeout) };
            // SAFETY: `device` keeps the descriptor open, and the ioctl takes a pointer to an int. An error is ignored:
            // a driver without this ioctl keeps its time-out, which is read next.
            let _ = unsafe { ioctl::set_timeout(device.as_raw_fd(), &raw mut seconds) };
        }
        let mut seconds = 0;
        // SAFETY: `device` keeps the descriptor open, and the ioctl writes one int.
        unsafe { ioctl::timeout(device.as_raw_fd(), &raw mut seconds) }?;
        Ok(seconds)
    }

    fn keep_alive(&self, device: &File) -> io::Result<()> {
        let mut ignored_argument = 0;
        // SAFETY: `device` keeps the descriptor open. The argument points to an int, which drivers ignore.
        unsafe { ioctl::keep_alive(device.as_raw_fd(), &raw mut ignored_argument) }?;
        Ok(())
    }
}

impl WatchdogSysfsInfo {
    /// Reads what sysfs shows about the watchdog with this major and minor device number.
    fn read(sysfs_root: &Path, (major, minor): (u64, u64)) -> Self {
        if (major, minor) != DEV_WATCHDOG_MAJOR_MINOR {
            return Self::from_device_dir(&sysfs_root.join(format!("dev/char/{major}:{minor}")));
        }
        let first_watchdog = sysfs_root.join("class/watchdog/watchdog0");
        if first_watchdog.exists() {
            return Self::from_device_dir(&first_watchdog);
        }
        Self::from_ipmi_parameters(&sysfs_root.join("module/ipmi_watchdog/parameters"))
    }

    fn from_device_dir(dir: &Path) -> Self {
        let options = read_trimmed(dir.join("options"));
        let options = options.and_then(|text| u32::from_str_radix(text.trim_start_matches("0x"), 16).ok());
        let timeouts = read_seconds(dir, "timeout").map(|current| WatchdogTimeouts {
            current,
            min: read_seconds(dir, "min_timeout").unwrap_or_default(),
            // A `max_timeout` of 0 means that there is no limit.
            max: read_seconds(dir, "max_timeout").filter(|max_timeout| !max_timeout.is_zero()),
            is_fixed: options.is_some_and(|options| options & WDIOF_SETTIMEOUT == 0),
        });
        Self {
            timeouts,
            nowayout: read_trimmed(dir.join("nowayout")).map(|text| text != "0"),
            is_active: read_trimmed(dir.join("state")).as_deref() == Some("active"),
            why_it_cannot_reset_machine: None,
        }
    }

    /// Reads the module parameters of `ipmi_watchdog`, the driver for BMCs. This driver has no entry in
    /// `/sys/class/watchdog`, and accepts any time-out.
    fn from_ipmi_parameters(parameters: &Path) -> Self {
        let has_no_action = read_trimmed(parameters.join("action")).as_deref() == Some("none");
        Self {
            timeouts: None,
            nowayout: read_trimmed(parameters.join("nowayout")).map(|text| text != "N"),
            is_active: false,
            why_it_cannot_reset_machine: has_no_action
                .then(|| "`ipmi_watchdog` is loaded with `action=none`, so it never resets the node".to_owned()),
        }
    }
}

fn read_seconds(dir: &Path, name: &str) -> Option<Duration> {
    Some(Duration::from_secs(read_trimmed(dir.join(name))?.parse().ok()?))
}

fn read_trimmed(path: PathBuf) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fake_sysfs(files: &[(&str, &str)]) -> tempfile::TempDir {
        let sysfs_root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = sysfs_root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        sysfs_root
    }

    #[test]
    fn sysfs_gives_the_timeouts_of_a_device_before_it_is_opened() {
        let sysfs_with = |dir: &str, nowayout: &str| {
            let files = [
                ("timeout", "30"),
                ("min_timeout", "2"),
                ("max_timeout", "613"),
                ("options", "0x8180"),
                ("nowayout", nowayout),
                ("state", "active"),
            ];
            let files: Vec<_> = files.iter().map(|(name, text)| (format!("{dir}/{name}"), *text)).collect();
            fake_sysfs(&files.iter().map(|(name, text)| (name.as_str(), *text)).collect::<Vec<_>>())
        };
        let seconds = Duration::from_secs;
        let timeouts =
            Some(WatchdogTimeouts { current: seconds(30), min: seconds(2), max: Some(seconds(613)), is_fixed: false });
        let expected =
            WatchdogSysfsInfo { timeouts, nowayout: Some(false), is_active: true, why_it_cannot_reset_machine: None };
        assert_eq!(WatchdogSysfsInfo::read(sysfs_with("dev/char/246:1", "0").path(), (246, 1)), expected);
        assert_eq!(
            WatchdogSysfsInfo::read(sysfs_with("class/watchdog/watchdog0", "1").path(), DEV_WATCHDOG_MAJOR_MINOR),
            WatchdogSysfsInfo { nowayout: Some(true), ..expected }
        );
    }

    #[test]
    fn the_watchdog_of_a_bmc_is_known_by_the_parameters_of_its_driver() {
        let info_with = |action, nowayout| {
            let dir = "module/ipmi_watchdog/parameters";
            let action_path = format!("{dir}/action");
            let nowayout_path = format!("{dir}/nowayout");
            WatchdogSysfsInfo::read(
                fake_sysfs(&[(&action_path, action), (&nowayout_path, nowayout)]).path(),
                DEV_WATCHDOG_MAJOR_MINOR,
            )
        };
        assert_eq!(
            info_with("reset", "N"),
            WatchdogSysfsInfo { nowayout: Some(false), ..WatchdogSysfsInfo::default() }
        );
        assert_eq!(info_with("reset", "Y"), WatchdogSysfsInfo { nowayout: Some(true), ..WatchdogSysfsInfo::default() });
        assert!(info_with("none", "N").why_it_cannot_reset_machine.is_some());
    }

    #[test]
    fn an_empty_sysfs_gives_no_information() {
        assert_eq!(WatchdogSysfsInfo::read(fake_sysfs(&[]).path(), (246, 1)), WatchdogSysfsInfo::default());
        assert_eq!(
            WatchdogSysfsInfo::read(fake_sysfs(&[]).path(), DEV_WATCHDOG_MAJOR_MINOR),
            WatchdogSysfsInfo::default()
        );
    }
}

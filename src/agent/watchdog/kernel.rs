//! The kernel's interface to watchdogs: the facts about a device that is not open, and the calls on an open device.
//!
//! Input: the path of a device, or an open device. Output: what sysfs and the driver report. Opening a device starts
//! it, and with `nowayout` it cannot be stopped again. So hafen reads as much as possible before it opens a device.
//!
//! Deliberately absent: whether a device is good enough (`model::watchdog`), and how it is used ([`super`]).

#![allow(unsafe_code, reason = "a watchdog is controlled with ioctl")]

use hafen_model::watchdog::Timeouts;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// `WDIOF_SETTIMEOUT` and `WDIOF_MAGICCLOSE` of linux/watchdog.h. The first: the time-out can be set. The second: the
/// device runs on after a close, unless `V` was written before.
const SET_TIMEOUT: u32 = 0x0080;
pub const MAGIC_CLOSE: u32 = 0x0100;
/// Device numbers of `/dev/watchdog`, a misc device. It is the first watchdog in the kernel's list, or belongs to a
/// driver that is not in the list.
const MISC: (u64, u64) = (10, 130);

/// The facts about a device that can be read without opening it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Known {
    /// None: only the open device can report them.
    pub timeouts: Option<Timeouts>,
    /// Whether the device cannot be stopped once it runs. None: unknown.
    pub nowayout: Option<bool>,
    /// Whether the device runs.
    pub active: bool,
    /// Why the device would never reset this machine. None: it would.
    pub harmless: Option<String>,
}

/// The description that an open device gives of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Support {
    pub options: u32,
    pub identity: String,
}

/// The kernel's interface. Tests replace it.
pub trait Kernel: Send + Sync {
    fn known(&self, path: &Path) -> Known;
    fn support(&self, device: &File) -> io::Result<Support>;
    /// Sets the time-out in seconds, as near as the driver can, and reads it back.
    fn set_timeout(&self, device: &File, seconds: Option<i32>) -> io::Result<i32>;
    fn keep_alive(&self, device: &File) -> io::Result<()>;
}

pub struct Linux;

mod ioctl {
    /// `struct watchdog_info` of linux/watchdog.h.
    #[repr(C)]
    #[derive(Default)]
    pub struct Info {
        pub options: u32,
        pub firmware: u32,
        pub identity: [u8; 32],
    }
    nix::ioctl_read!(support, b'W', 0, Info);
    nix::ioctl_read!(keep_alive, b'W', 5, nix::libc::c_int);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, nix::libc::c_int);
    nix::ioctl_read!(timeout, b'W', 7, nix::libc::c_int);
}

impl Kernel for Linux {
    fn known(&self, path: &Path) -> Known {
        let Ok(device) = fs::metadata(path).map(|data| data.rdev()) else { return Known::default() };
        Known::read(Path::new("/sys"), (nix::sys::stat::major(device), nix::sys::stat::minor(device)))
    }

    fn support(&self, device: &File) -> io::Result<Support> {
        let mut info = ioctl::Info::default();
        // SAFETY: the descriptor is open for as long as `device`, and the driver fills a struct of this very layout.
        unsafe { ioctl::support(device.as_raw_fd(), &raw mut info) }?;
        let identity = String::from_utf8_lossy(&info.identity).trim_end_matches('\0').to_owned();
        Ok(Support { options: info.options, identity })
    }

    fn set_timeout(&self, device: &File, seconds: Option<i32>) -> io::Result<i32> {
        if let Some(mut seconds) = seconds {
            // SAFETY: as above; an int. A driver without this ioctl keeps its time-out, which is read next.
            let _ = unsafe { ioctl::set_timeout(device.as_raw_fd(), &raw mut seconds) };
        }
        let mut seconds = 0;
        // SAFETY: as above.
        unsafe { ioctl::timeout(device.as_raw_fd(), &raw mut seconds) }?;
        Ok(seconds)
    }

    fn keep_alive(&self, device: &File) -> io::Result<()> {
        let mut unused = 0;
        // SAFETY: as above; an int that no driver looks at.
        unsafe { ioctl::keep_alive(device.as_raw_fd(), &raw mut unused) }?;
        Ok(())
    }
}

impl Known {
    /// Reads the facts about the device with these numbers below `sys`.
    fn read(sys: &Path, (major, minor): (u64, u64)) -> Self {
        let first = sys.join("class/watchdog/watchdog0");
        let listed = match (major, minor) == MISC {
            true => Some(first).filter(|folder| folder.exists()),
            false => Some(sys.join(format!("dev/char/{major}:{minor}"))),
        };
        match listed {
            Some(folder) => Self::of_list(&folder),
            None => Self::of_ipmi(&sys.join("module/ipmi_watchdog/parameters")),
        }
    }

    fn of_list(folder: &Path) -> Self {
        let number = |name: &str| Some(Duration::from_secs(text(folder.join(name))?.parse().ok()?));
        let options = text(folder.join("options"));
        let options = options.and_then(|text| u32::from_str_radix(text.trim_start_matches("0x"), 16).ok());
        let timeouts = number("timeout").map(|now| Timeouts {
            now,
            shortest: number("min_timeout").unwrap_or_default(),
            // 0 means no limit.
            longest: number("max_timeout").filter(|longest| !longest.is_zero()),
            fixed: options.is_some_and(|options| options & SET_TIMEOUT == 0),
        });
        Self {
            timeouts,
            nowayout: text(folder.join("nowayout")).map(|text| text != "0"),
            active: text(folder.join("state")).as_deref() == Some("active"),
            harmless: None,
        }
    }

    /// The driver for BMCs, which is not in the kernel's list. It accepts any time-out.
    fn of_ipmi(parameters: &Path) -> Self {
        let idle = text(parameters.join("action")).filter(|action| action == "none");
        Self {
            timeouts: None,
            nowayout: text(parameters.join("nowayout")).map(|text| text != "N"),
            active: false,
            harmless: idle.map(|_| "`ipmi_watchdog` has the parameter `action=none`: it resets nothing".to_owned()),
        }
    }
}

fn text(path: PathBuf) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(files: &[(&str, &str)]) -> tempfile::TempDir {
        let sys = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = sys.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        sys
    }

    #[test]
    fn sysfs_says_what_a_device_takes_before_it_is_opened() {
        let of = |folder: &str, nowayout: &str| {
            let files = [
                ("timeout", "30"),
                ("min_timeout", "2"),
                ("max_timeout", "613"),
                ("options", "0x8180"),
                ("nowayout", nowayout),
                ("state", "active"),
            ];
            let files: Vec<_> = files.iter().map(|(name, text)| (format!("{folder}/{name}"), *text)).collect();
            written(&files.iter().map(|(name, text)| (name.as_str(), *text)).collect::<Vec<_>>())
        };
        let s = Duration::from_secs;
        let timeouts = Some(Timeouts { now: s(30), shortest: s(2), longest: Some(s(613)), fixed: false });
        let known = Known { timeouts, nowayout: Some(false), active: true, harmless: None };
        assert_eq!(Known::read(of("dev/char/246:1", "0").path(), (246, 1)), known);
        assert_eq!(
            Known::read(of("class/watchdog/watchdog0", "1").path(), MISC),
            Known { nowayout: Some(true), ..known }
        );
    }

    #[test]
    fn the_watchdog_of_a_bmc_is_known_by_the_parameters_of_its_driver() {
        let of = |action, nowayout| {
            let folder = "module/ipmi_watchdog/parameters";
            let (first, second) = (format!("{folder}/action"), format!("{folder}/nowayout"));
            Known::read(written(&[(&first, action), (&second, nowayout)]).path(), MISC)
        };
        assert_eq!(of("reset", "N"), Known { nowayout: Some(false), ..Known::default() });
        assert_eq!(of("reset", "Y"), Known { nowayout: Some(true), ..Known::default() });
        assert!(of("none", "N").harmless.is_some());
    }

    #[test]
    fn where_the_kernel_says_nothing_nothing_is_known() {
        assert_eq!(Known::read(written(&[]).path(), (246, 1)), Known::default());
        assert_eq!(Known::read(written(&[]).path(), MISC), Known::default());
    }
}

//! Tests the watchdog with a fake driver, and with ordinary files and pipes in place of devices.

use super::driver::{WatchdogIdentityAndOptions, WatchdogSysfsInfo};
use super::*;
use hafen_model::watchdog::WatchdogTimeouts;
use std::io::Read;

/// A simulated driver that counts the pets.
#[derive(Clone)]
struct FakeWatchdogDriver {
    sysfs_info: WatchdogSysfsInfo,
    options: u32,
    identity: &'static str,
    /// The time-out must be a multiple of this, in seconds.
    timeout_step_seconds: i32,
    pet_count: Arc<Mutex<u32>>,
}

impl FakeWatchdogDriver {
    fn new(nowayout: bool) -> Self {
        let sysfs_info = WatchdogSysfsInfo { nowayout: Some(nowayout), ..WatchdogSysfsInfo::default() };
        Self {
            sysfs_info,
            options: WDIOF_MAGICCLOSE,
            identity: "i6300ESB",
            timeout_step_seconds: 1,
            pet_count: Arc::default(),
        }
    }

    fn start_watchdog(&self, dir: &Path) -> Watchdog {
        Watchdog::with_driver(Box::new(self.clone()), dir, &BootId::new("b"))
    }

    fn pet_count(&self) -> u32 {
        *self.pet_count.lock().unwrap()
    }

    /// Whether a pet arrives within 1.5 seconds. With a time-out of one second there are eight pets a second.
    fn is_petted(&self) -> bool {
        let initial_pet_count = self.pet_count();
        (0..30).any(|_| {
            std::thread::sleep(Duration::from_millis(50));
            self.pet_count() > initial_pet_count
        })
    }
}

impl WatchdogDriver for FakeWatchdogDriver {
    fn sysfs_info(&self, _: &Path) -> WatchdogSysfsInfo {
        self.sysfs_info.clone()
    }
    fn query_identity_and_options(&self, _: &File) -> io::Result<WatchdogIdentityAndOptions> {
        Ok(WatchdogIdentityAndOptions { options: self.options, identity: self.identity.into() })
    }
    fn set_timeout(&self, _: &File, seconds: Option<i32>) -> io::Result<i32> {
        Ok((seconds.unwrap_or(1) + self.timeout_step_seconds - 1) / self.timeout_step_seconds
            * self.timeout_step_seconds)
    }
    fn keep_alive(&self, _: &File) -> io::Result<()> {
        *self.pet_count.lock().unwrap() += 1;
        Ok(())
    }
}

fn arm(watchdog: &Watchdog, path: &Path) -> Result<WatchdogInfo, WatchdogError> {
    let (sender, receiver) = mpsc::channel();
    watchdog
        .arm(path, Duration::from_secs(1), LeaseTiming::DEFAULT, move |arm_result| sender.send(arm_result).unwrap());
    receiver.recv().unwrap()
}

fn release(watchdog: &Watchdog) -> Option<String> {
    let (sender, receiver) = mpsc::channel();
    watchdog.release(move |warning| sender.send(warning).unwrap());
    receiver.recv().unwrap()
}

fn create_device_file(dir: &Path) -> PathBuf {
    let path = dir.join("watchdog0");
    fs::write(&path, "").unwrap();
    path
}

#[test]
fn a_file_that_is_no_watchdog_is_refused_with_its_path() {
    let dir = tempfile::tempdir().unwrap();
    let watchdog = Watchdog::resume(dir.path(), &BootId::new("b"));
    let plain_file = create_device_file(dir.path());
    let error = arm(&watchdog, &plain_file).unwrap_err();
    assert!(matches!(&error, WatchdogError::Ioctl { path, .. } if *path == plain_file), "{error}");
    assert!(error.to_string().contains(plain_file.to_str().unwrap()), "{error}");
    let error = arm(&watchdog, &dir.path().join("none")).unwrap_err();
    assert!(matches!(error, WatchdogError::Open { .. }));
}

#[test]
fn a_daemon_pets_no_longer_than_the_one_before_it_was_allowed_to() {
    let dir = tempfile::tempdir().unwrap();
    let pet_deadlines_of =
        |boot: &str| Watchdog::resume(dir.path(), &BootId::new(boot)).shared.read_pet_deadline_file();
    assert_eq!(pet_deadlines_of("b"), []);
    fs::write(dir.path().join(PET_DEADLINE_FILE), "b 1500 /dev/none 1\n").unwrap();
    assert_eq!(pet_deadlines_of("b"), [("/dev/none 1".into(), Duration::from_millis(1_500))]);
    assert_eq!(pet_deadlines_of("c"), [], "another boot has no lease of this one");
    fs::write(dir.path().join(PET_DEADLINE_FILE), "b 15").unwrap();
    assert_eq!(pet_deadlines_of("b"), [], "half a file allows nothing");
}

#[test]
fn a_deadline_from_before_the_arming_applies_unless_a_release_followed_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = create_device_file(dir.path());
    let driver = FakeWatchdogDriver::new(false);
    let watchdog = driver.start_watchdog(dir.path());
    watchdog.pet_until(time_since_boot() + Duration::from_secs(600));
    arm(&watchdog, &path).unwrap();
    assert!(driver.is_petted());
    assert_eq!(release(&watchdog), None);
    arm(&watchdog, &path).unwrap();
    assert!(!driver.is_petted());
}

#[test]
fn a_device_that_can_be_stopped_is_stopped_and_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let path = create_device_file(dir.path());
    let driver = FakeWatchdogDriver::new(false);
    let watchdog = driver.start_watchdog(dir.path());
    arm(&watchdog, &path).unwrap();
    watchdog.pet_until(time_since_boot() + Duration::from_secs(60));
    assert_eq!(release(&watchdog), None);
    assert_eq!(fs::read_to_string(&path).unwrap(), "V");
    assert!(!dir.path().join(PET_DEADLINE_FILE).exists());
    assert!(!driver.is_petted());
}

#[test]
fn a_nowayout_device_is_still_petted_by_this_daemon_and_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let path = create_device_file(dir.path());
    let driver = FakeWatchdogDriver::new(true);
    {
        let watchdog = driver.start_watchdog(dir.path());
        arm(&watchdog, &path).unwrap();
        watchdog.pet_until(time_since_boot());
        assert!(release(&watchdog).unwrap().contains("nowayout"));
        assert!(driver.is_petted(), "whatever the lease says");
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), "", "`V` would end nothing, and a close all petting");
    let next_driver = FakeWatchdogDriver::new(true);
    let watchdog = next_driver.start_watchdog(dir.path());
    assert!(next_driver.is_petted());
    assert!(release(&watchdog).is_some(), "it is told again");
    // Once the device is armed again, it is petted only until the deadline, which has already passed here.
    arm(&watchdog, &path).unwrap();
    watchdog.pet_until(time_since_boot());
    assert!(!next_driver.is_petted());
}

#[test]
fn only_a_released_nowayout_device_is_fed_until_the_next_daemon_starts() {
    let dir = tempfile::tempdir().unwrap();
    let path = create_device_file(dir.path());
    let is_fed = || {
        let size = fs::metadata(&path).unwrap().len();
        std::thread::sleep(Duration::from_millis(500));
        fs::metadata(&path).unwrap().len() > size
    };
    let watchdog = FakeWatchdogDriver::new(true).start_watchdog(dir.path());
    arm(&watchdog, &path).unwrap();
    watchdog.feed_after_exit();
    assert!(!is_fed(), "the cluster relies on its reset");
    release(&watchdog).unwrap();
    watchdog.feed_after_exit();
    assert!((0..20).any(|_| is_fed()));
    FakeWatchdogDriver::new(true).start_watchdog(dir.path());
    assert!((0..20).any(|_| !is_fed()));
}

#[test]
fn an_unusable_device_is_not_opened() {
    let dir = tempfile::tempdir().unwrap();
    let mut driver = FakeWatchdogDriver::new(true);
    let current_timeout = Duration::from_secs(60);
    let min_timeout = Duration::from_secs(30);
    driver.sysfs_info.timeouts =
        Some(WatchdogTimeouts { current: current_timeout, min: min_timeout, max: None, is_fixed: false });
    // The file does not exist, so opening it would give another error.
    let error = arm(&driver.start_watchdog(dir.path()), &dir.path().join("none")).unwrap_err();
    let WatchdogError::Unusable { why, .. } = error else { panic!("{error}") };
    assert!(why.contains(&LeaseTiming::DEFAULT.inequality(min_timeout).to_string()), "{why}");
    driver.sysfs_info = WatchdogSysfsInfo {
        why_it_cannot_reset_machine: Some("it resets nothing".into()),
        ..WatchdogSysfsInfo::default()
    };
    let error = arm(&driver.start_watchdog(dir.path()), &dir.path().join("none")).unwrap_err();
    assert!(matches!(&error, WatchdogError::Unusable { why, .. } if why == "it resets nothing"), "{error}");
}

#[test]
fn a_rounded_timeout_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let driver = FakeWatchdogDriver { timeout_step_seconds: 10, ..FakeWatchdogDriver::new(true) };
    let watchdog_info = arm(&driver.start_watchdog(dir.path()), &create_device_file(dir.path())).unwrap();
    assert_eq!(watchdog_info.timeout.as_secs(), 10);
}

#[test]
fn a_release_waits_for_an_earlier_arm_command() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pipe");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let driver = FakeWatchdogDriver::new(false);
    let watchdog = driver.start_watchdog(dir.path());
    let (sender, receiver) = mpsc::channel();
    let arm_sender = sender.clone();
    // Opening the pipe blocks until a reader opens it.
    watchdog.arm(&path, Duration::from_secs(1), LeaseTiming::DEFAULT, move |arm_result| {
        arm_sender.send(if arm_result.is_ok() { "armed" } else { "failed" }).unwrap();
    });
    watchdog.release(move |_| sender.send("let go").unwrap());
    assert!(receiver.recv_timeout(Duration::from_millis(100)).is_err());
    let mut written_text = String::new();
    File::open(&path).unwrap().read_to_string(&mut written_text).unwrap();
    assert_eq!([receiver.recv().unwrap(), receiver.recv().unwrap()], ["armed", "let go"]);
    assert_eq!(written_text, "V");
    assert!(watchdog.shared.lock().device.is_none());
}

#[test]
fn a_driver_without_magic_close_is_refused_unless_nowayout_or_ipmi() {
    let dir = tempfile::tempdir().unwrap();
    let path = create_device_file(dir.path());
    let arm_with = |driver: FakeWatchdogDriver| arm(&driver.start_watchdog(dir.path()), &path);
    let without_magic_close = |nowayout| FakeWatchdogDriver { options: 0, ..FakeWatchdogDriver::new(nowayout) };
    assert!(matches!(arm_with(without_magic_close(false)), Err(WatchdogError::NoMagicClose { .. })));
    arm_with(without_magic_close(true)).expect("nothing stops it");
    arm_with(FakeWatchdogDriver { identity: "IPMI", ..without_magic_close(false) })
        .expect("it goes on after an unexpected close");
}

#[test]
fn a_renewed_lease_causes_no_additional_pet() {
    let dir = tempfile::tempdir().unwrap();
    let driver = FakeWatchdogDriver { timeout_step_seconds: 4, ..FakeWatchdogDriver::new(false) };
    let watchdog = driver.start_watchdog(dir.path());
    let timeout = arm(&watchdog, &create_device_file(dir.path())).unwrap().timeout;
    let began_at = time_since_boot();
    for _ in 0..50 {
        watchdog.pet_until(time_since_boot() + Duration::from_secs(3600));
        std::thread::sleep(Duration::from_millis(2));
    }
    let regular_pet_count = (time_since_boot() - began_at).div_duration_f64(timeout / PETS_PER_TIMEOUT);
    assert!(f64::from(driver.pet_count()) <= regular_pet_count + 5.0, "{} pets", driver.pet_count());
}

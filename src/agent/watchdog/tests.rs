//! Tests with files and pipes as devices, and a table as their driver.

use super::kernel::{Known, Support};
use super::*;
use hafen_model::watchdog::Timeouts;
use std::io::Read;

/// A simulated driver that counts the pets.
#[derive(Clone)]
struct Driver {
    known: Known,
    options: u32,
    identity: &'static str,
    /// The time-out must be a multiple of this, in seconds.
    step: i32,
    pets: Arc<Mutex<u32>>,
}

impl Driver {
    fn new(nowayout: bool) -> Self {
        let known = Known { nowayout: Some(nowayout), ..Known::default() };
        Self { known, options: MAGIC_CLOSE, identity: "i6300ESB", step: 1, pets: Arc::default() }
    }

    fn on(&self, dir: &Path) -> Watchdog {
        Watchdog::with(Box::new(self.clone()), dir, &BootId::new("b"))
    }

    fn pets(&self) -> u32 {
        *self.pets.lock().unwrap()
    }

    /// Waits for the next pet. With a time-out of one second there are eight pets a second.
    fn is_petted(&self) -> bool {
        let before = self.pets();
        (0..30).any(|_| {
            std::thread::sleep(Duration::from_millis(50));
            self.pets() > before
        })
    }
}

impl Kernel for Driver {
    fn known(&self, _: &Path) -> Known {
        self.known.clone()
    }
    fn support(&self, _: &File) -> io::Result<Support> {
        Ok(Support { options: self.options, identity: self.identity.into() })
    }
    fn set_timeout(&self, _: &File, seconds: Option<i32>) -> io::Result<i32> {
        Ok((seconds.unwrap_or(1) + self.step - 1) / self.step * self.step)
    }
    fn keep_alive(&self, _: &File) -> io::Result<()> {
        *self.pets.lock().unwrap() += 1;
        Ok(())
    }
}

fn arm(watchdog: &Watchdog, path: &Path) -> Result<WatchdogFacts, WatchdogError> {
    let (done, is_done) = mpsc::channel();
    watchdog.arm(path, Duration::from_secs(1), LeaseTiming::DEFAULT, move |armed| done.send(armed).unwrap());
    is_done.recv().unwrap()
}

fn let_go(watchdog: &Watchdog) -> Option<String> {
    let (done, is_done) = mpsc::channel();
    watchdog.let_go(move |kept| done.send(kept).unwrap());
    is_done.recv().unwrap()
}

fn device(dir: &Path) -> PathBuf {
    let path = dir.join("watchdog0");
    fs::write(&path, "").unwrap();
    path
}

#[test]
fn what_is_no_watchdog_is_refused_with_its_path() {
    let dir = tempfile::tempdir().unwrap();
    let watchdog = Watchdog::resume(dir.path(), &BootId::new("b"));
    let error = arm(&watchdog, Path::new("/dev/null")).unwrap_err();
    assert!(error.to_string().starts_with("`/dev/null` does not answer as a watchdog"), "{error}");
    let error = arm(&watchdog, &dir.path().join("none")).unwrap_err();
    assert!(matches!(error, WatchdogError::Open { .. }));
}

#[test]
fn a_daemon_pets_no_longer_than_the_one_before_it_was_allowed_to() {
    let dir = tempfile::tempdir().unwrap();
    let left = |boot: &str| Watchdog::resume(dir.path(), &BootId::new(boot)).shared.left_behind();
    assert_eq!(left("b"), []);
    fs::write(dir.path().join(LEASE_FILE), "b 1500 /dev/none 1\n").unwrap();
    assert_eq!(left("b"), [("/dev/none 1".into(), Duration::from_millis(1_500))]);
    assert_eq!(left("c"), [], "another boot has no lease of this one");
    fs::write(dir.path().join(LEASE_FILE), "b 15").unwrap();
    assert_eq!(left("b"), [], "half a file allows nothing");
}

#[test]
fn a_device_that_can_be_stopped_is_stopped_and_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let (path, driver) = (device(dir.path()), Driver::new(false));
    let watchdog = driver.on(dir.path());
    arm(&watchdog, &path).unwrap();
    watchdog.pet_until(boot_time() + Duration::from_secs(60));
    assert_eq!(let_go(&watchdog), None);
    assert_eq!(fs::read_to_string(&path).unwrap(), "V");
    assert!(!dir.path().join(LEASE_FILE).exists());
    assert!(!driver.is_petted());
}

#[test]
fn a_device_without_a_way_out_is_petted_on_by_this_daemon_and_by_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let (path, driver) = (device(dir.path()), Driver::new(true));
    {
        let watchdog = driver.on(dir.path());
        arm(&watchdog, &path).unwrap();
        watchdog.pet_until(boot_time());
        assert!(let_go(&watchdog).unwrap().contains("`nowayout`"));
        assert!(driver.is_petted(), "whatever the lease says");
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), "", "`V` would end nothing, and a close all petting");
    let next = Driver::new(true);
    let watchdog = next.on(dir.path());
    assert!(next.is_petted());
    assert!(let_go(&watchdog).is_some(), "it is told again");
    // The device is armed again, so its lease limits the petting again.
    arm(&watchdog, &path).unwrap();
    watchdog.pet_until(boot_time());
    assert!(!next.is_petted());
}

#[test]
fn a_device_that_cannot_fit_is_not_opened() {
    let dir = tempfile::tempdir().unwrap();
    let mut driver = Driver::new(true);
    let (now, shortest) = (Duration::from_secs(60), Duration::from_secs(30));
    driver.known.timeouts = Some(Timeouts { now, shortest, longest: None, fixed: false });
    // The file does not exist, so opening it would give another error.
    let error = arm(&driver.on(dir.path()), &dir.path().join("none")).unwrap_err();
    assert!(error.to_string().contains("2 x 30s watchdog time-out"), "{error}");
    driver.known = Known { harmless: Some("it resets nothing".into()), ..Known::default() };
    let error = arm(&driver.on(dir.path()), &dir.path().join("none")).unwrap_err();
    assert!(error.to_string().ends_with("it resets nothing"), "{error}");
}

#[test]
fn a_time_out_that_was_rounded_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let driver = Driver { step: 10, ..Driver::new(true) };
    let armed = arm(&driver.on(dir.path()), &device(dir.path())).unwrap();
    assert_eq!(armed.timeout.as_secs(), 10);
}

#[test]
fn letting_go_waits_for_the_arming_that_was_asked_for_before() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pipe");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let driver = Driver::new(false);
    let watchdog = driver.on(dir.path());
    let (done, is_done) = mpsc::channel();
    let then = done.clone();
    // Opening the pipe blocks until a reader opens it.
    watchdog.arm(&path, Duration::from_secs(1), LeaseTiming::DEFAULT, move |armed| {
        then.send(if armed.is_ok() { "armed" } else { "failed" }).unwrap();
    });
    watchdog.let_go(move |_| done.send("let go").unwrap());
    assert!(is_done.recv_timeout(Duration::from_millis(100)).is_err());
    let mut said = String::new();
    File::open(&path).unwrap().read_to_string(&mut said).unwrap();
    assert_eq!([is_done.recv().unwrap(), is_done.recv().unwrap()], ["armed", "let go"]);
    assert_eq!(said, "V");
    assert!(watchdog.shared.lock().device.is_none());
}

#[test]
fn a_driver_that_ends_with_its_program_is_refused_and_that_of_a_bmc_is_not_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = device(dir.path());
    let armed = |driver: Driver| arm(&driver.on(dir.path()), &path);
    let silent = |nowayout| Driver { options: 0, ..Driver::new(nowayout) };
    assert!(matches!(armed(silent(false)), Err(WatchdogError::NoMagicClose { .. })));
    armed(silent(true)).expect("nothing stops it");
    armed(Driver { identity: "IPMI", ..silent(false) }).expect("it goes on after an unexpected close");
}

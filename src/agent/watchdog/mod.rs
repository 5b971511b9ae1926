//! The watchdog device of this machine: hafen arms it, pets it for as long as its lease allows, and never stops it by
//! accident.
//!
//! Input: a device, a time-out, and repeatedly the time until which petting is allowed. Output: pets. They come from a
//! separate thread, so that a busy executor or a slow disk can neither delay a pet nor delay the moment when petting
//! must stop.
//!
//! Invariants: the thread checks the allowed time before every pet. This time is written to a file before it is valid,
//! so that after a restart the new daemon does not pet longer than the old one was allowed to. hafen stops the device
//! (by writing `V` before it closes it) only when it releases the device on purpose. If the daemon ends in any other
//! way, the device runs on. Arming and releasing happen one after the other, in the order of the calls.
//!
//! A device that cannot be stopped (`nowayout`) is *kept* after its release: this daemon and later ones pet it without
//! a limit, because the cluster does not rely on its reset any more. A device whose time-outs do not fit is not even
//! opened, because opening would start it.
//!
//! Deliberately absent: until when petting is allowed (`reconcile::lease`), how far the cluster can trust a device
//! (`state::watchdog`), ioctls (`kernel`).

mod kernel;

use hafen_model::{BootId, LeaseTiming, WatchdogFacts, WatchdogKind};
use kernel::{Kernel, Linux, MAGIC_CLOSE};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// Number of pets in one time-out, so that several pets may be late.
const PETS_PER_TIMEOUT: u32 = 8;
/// The identity of `softdog`, which is a timer in the kernel and not a device.
const SOFTDOG: &str = "Software Watchdog";
/// The identity of the driver for BMCs. It reports no options, but it too runs on after a close without `V`.
const IPMI: &str = "IPMI";
/// The file that holds the time until which petting is allowed. It is gone after a boot, like all of `/run`.
const LEASE_FILE: &str = "lease";
/// The limit for a kept device: no limit.
const FOREVER: Duration = Duration::from_millis(u64::MAX);
/// How long a kept device is petted after it is armed again. The core sets the next limit within milliseconds.
const BRIDGE: Duration = Duration::from_secs(1);
/// How long the daemon waits at its end until the device is released. This is longer than any driver takes.
const LAST_CLOSE: Duration = Duration::from_secs(5);

/// Why a watchdog cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    #[error("failed to open `{path}`: {source}", path = path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("`{path}` does not answer as a watchdog: {source}", path = path.display())]
    Ioctl { path: PathBuf, source: io::Error },
    /// Such a device would stop when the daemon crashes, so it would prove nothing.
    #[error("the driver of `{path}` ({identity}) stops it whenever its program ends", path = path.display())]
    NoMagicClose { path: PathBuf, identity: String },
    #[error("failed to write `{path}`: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("`{path}` is not opened: {why}", path = path.display())]
    Unfit { path: PathBuf, why: String },
}

/// The watchdog of this machine, armed or not.
pub struct Watchdog {
    shared: Arc<Shared>,
    orders: mpsc::Sender<Order>,
}

/// The requests that one thread carries out in their order.
enum Order {
    Arm { path: PathBuf, timing: LeaseTiming, timeout: Duration, then: Then<Result<WatchdogFacts, WatchdogError>> },
    LetGo { then: Then<Option<String>> },
}

type Then<T> = Box<dyn FnOnce(T) + Send>;

struct Shared {
    kernel: Box<dyn Kernel>,
    file: PathBuf,
    boot: BootId,
    inner: Mutex<Inner>,
    changed: Condvar,
}

#[derive(Default)]
struct Inner {
    device: Option<Device>,
    until: Duration,
    /// Released devices that cannot be stopped.
    kept: Vec<Device>,
}

struct Device {
    path: PathBuf,
    file: File,
    timeout: Duration,
    identity: String,
}

impl Watchdog {
    /// Takes over the watchdog from an earlier daemon of this boot. If petting is still allowed, it goes on at once.
    pub fn resume(run_dir: &Path, boot: &BootId) -> Self {
        Self::with(Box::new(Linux), run_dir, boot)
    }

    fn with(kernel: Box<dyn Kernel>, run_dir: &Path, boot: &BootId) -> Self {
        let (inner, changed) = (Mutex::default(), Condvar::new());
        let shared = Arc::new(Shared { kernel, file: run_dir.join(LEASE_FILE), boot: boot.clone(), inner, changed });
        shared.take_over();
        let (orders, to_do) = mpsc::channel();
        let (petting, working) = (Arc::clone(&shared), Arc::clone(&shared));
        begin("watchdog", move || pet(&petting));
        begin("watchdog-orders", move || to_do.into_iter().for_each(|order| working.carry_out(order)));
        Self { shared, orders }
    }

    /// Opens the device, which starts it, and sets its time-out. A device whose time-outs cannot fit `timing` is not
    /// opened. Petting begins only when [`Watchdog::pet_until`] allows it. May be called again.
    pub fn arm(
        &self,
        path: &Path,
        timeout: Duration,
        timing: LeaseTiming,
        then: impl FnOnce(Result<WatchdogFacts, WatchdogError>) + Send + 'static,
    ) {
        self.order(Order::Arm { path: path.to_owned(), timing, timeout, then: Box::new(then) });
    }

    /// Stops the device and closes it. If the device cannot be stopped, petting goes on, and `then` gets the reason.
    pub fn let_go(&self, then: impl FnOnce(Option<String>) + Send + 'static) {
        self.order(Order::LetGo { then: Box::new(then) });
    }

    /// Allows petting until this time, and never longer. If the time cannot be written to the file, it is not extended.
    pub fn pet_until(&self, until: Duration) {
        let mut inner = self.shared.lock();
        if inner.device.is_none() {
            return;
        }
        let before = std::mem::replace(&mut inner.until, until);
        if let Err(error) = self.shared.write(&inner) {
            tracing::error!(%error, "the watchdog may not be petted longer");
            inner.until = before.min(until);
            return;
        }
        self.shared.changed.notify_all();
    }

    /// Like [`Watchdog::let_go`], but waits until it is done. For the end of a daemon.
    pub fn disarm(&self) {
        let (done, is_done) = mpsc::channel();
        self.let_go(move |kept| _ = done.send(kept));
        match is_done.recv_timeout(LAST_CLOSE) {
            Ok(None) => {}
            Ok(Some(why)) => tracing::error!("{why}"),
            Err(_) => tracing::error!("the watchdog does not answer: it may reset this machine"),
        }
    }

    fn order(&self, order: Order) {
        if self.orders.send(order).is_err() {
            tracing::error!("the thread of the watchdog has ended");
        }
    }
}

/// Starts a thread. If that fails, the watchdog is neither armed nor petted, and the log says so.
fn begin(name: &str, work: impl FnOnce() + Send + 'static) {
    if let Err(error) = std::thread::Builder::new().name(name.into()).spawn(work) {
        tracing::error!(%error, "the watchdog cannot be used");
    }
}

/// The thread that pets the devices. It checks before each pet whether petting is still allowed.
fn pet(shared: &Shared) {
    let mut inner = shared.lock();
    let mut refused = false;
    loop {
        let allowed = boot_time() < inner.until;
        if let Some(device) = &inner.device {
            if allowed {
                shared.keep_alive(device);
            } else if !refused && !inner.until.is_zero() {
                tracing::error!("the lease is over: the watchdog is petted no more");
            }
            refused = !allowed;
        }
        inner.kept.iter().for_each(|device| shared.keep_alive(device));
        let timeouts = inner.device.iter().chain(&inner.kept).map(|device| device.timeout);
        let pause = timeouts.min().map_or(Duration::from_secs(1), |timeout| timeout / PETS_PER_TIMEOUT);
        inner = shared
            .changed
            .wait_timeout(inner, pause)
            .map_or_else(|poisoned| poisoned.into_inner().0, |(guard, _)| guard);
    }
}

impl Shared {
    /// Ignores a poisoned lock: the data is consistent after each use.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn keep_alive(&self, device: &Device) {
        if let Err(error) = self.kernel.keep_alive(&device.file) {
            tracing::error!(path = %device.path.display(), %error, "the watchdog cannot be petted");
        }
    }

    fn carry_out(&self, order: Order) {
        match order {
            Order::Arm { path, timing, timeout, then } => then(self.arm(&path, timeout, timing)),
            Order::LetGo { then } => then(self.let_go()),
        }
    }

    fn arm(&self, path: &Path, timeout: Duration, timing: LeaseTiming) -> Result<WatchdogFacts, WatchdogError> {
        let mut inner = self.lock();
        // If the device is armed already, the cluster may still rely on it. Do not stop it, whatever fails here.
        let runs = inner.device.as_ref().is_some_and(|device| device.path == path);
        let is_open = runs || inner.kept.iter().any(|device| device.path == path);
        let timeout = match is_open {
            true => timeout,
            false => self.fitting(path, timeout, timing)?,
        };
        let fresh = if is_open { None } else { Some(open(path)?) };
        if inner.device.as_ref().is_some_and(|device| device.path != path) {
            // A different device is wanted. The new one is open, so release the old one.
            self.stop_or_keep(&mut inner);
        }
        if let Some(place) = inner.kept.iter().position(|device| device.path == path) {
            let device = inner.kept.remove(place);
            (inner.device, inner.until) = (Some(device), boot_time() + BRIDGE);
        } else if let Some(device) = fresh {
            (inner.device, inner.until) = (Some(device), Duration::ZERO);
        }
        let armed = self.set(&mut inner, Some(timeout)).and_then(|facts| self.write(&inner).map(|()| facts));
        if armed.is_err() && !runs {
            self.stop_or_keep(&mut inner);
        }
        self.changed.notify_all();
        armed
    }

    /// The time-out to set for a device that is not open yet. Fails if no time-out of the device fits.
    fn fitting(&self, path: &Path, timeout: Duration, timing: LeaseTiming) -> Result<Duration, WatchdogError> {
        let known = self.kernel.known(path);
        let unfit = |why| Err(WatchdogError::Unfit { path: path.to_owned(), why });
        if let Some(why) = known.harmless {
            return unfit(why);
        }
        let Some(timeouts) = known.timeouts else { return Ok(timeout) };
        let nearest = timeouts.nearest(timeout);
        let sum = timing.sum(nearest);
        if sum.holds() { Ok(nearest) } else { unfit(format!("no time-out that it takes fits: {sum}")) }
    }

    /// Sets the time-out, reads back the actual value, and returns the facts about the device. The device runs from
    /// here on, even if opening it did not start it.
    fn set(&self, inner: &mut Inner, timeout: Option<Duration>) -> Result<WatchdogFacts, WatchdogError> {
        let Some(device) = &mut inner.device else {
            return Err(WatchdogError::Unfit { path: PathBuf::new(), why: "there is no device".into() });
        };
        let path = device.path.clone();
        let failed = |source| WatchdogError::Ioctl { path: path.clone(), source };
        let support = self.kernel.support(&device.file).map_err(failed)?;
        let seconds = timeout.map(|timeout| i32::try_from(timeout.as_secs().max(1)).unwrap_or(i32::MAX));
        let seconds = self.kernel.set_timeout(&device.file, seconds).map_err(failed)?;
        device.timeout = Duration::from_secs(u64::try_from(seconds).unwrap_or(0).max(1));
        let identity = support.identity;
        device.identity.clone_from(&identity);
        if support.options & MAGIC_CLOSE == 0 && identity != IPMI && self.kernel.known(&path).nowayout != Some(true) {
            return Err(WatchdogError::NoMagicClose { path, identity });
        }
        self.kernel.keep_alive(&device.file).map_err(failed)?;
        let kind = match (identity == SOFTDOG, is_guest()) {
            (false, _) => WatchdogKind::Hardware,
            (true, false) => WatchdogKind::Software,
            (true, true) => WatchdogKind::SoftwareInGuest,
        };
        Ok(WatchdogFacts { identity, timeout: device.timeout, kind })
    }

    fn let_go(&self) -> Option<String> {
        let mut inner = self.lock();
        self.stop_or_keep(&mut inner);
        self.changed.notify_all();
        let kept: Vec<String> = inner.kept.iter().map(Device::kept).collect();
        (!kept.is_empty()).then(|| kept.join("; "))
    }

    /// Stops the device, or keeps it if it cannot be stopped.
    fn stop_or_keep(&self, inner: &mut Inner) {
        if let Some(device) = inner.device.take() {
            match self.stop(device) {
                Ok(()) => tracing::info!("the watchdog is disarmed"),
                Err(device) => inner.kept.push(device),
            }
        }
        inner.until = Duration::ZERO;
        if let Err(error) = self.write(inner) {
            tracing::error!(%error, "a daemon that starts anew will not know of the watchdog");
        }
    }

    /// Writes `V` and closes the device, which stops it. With `nowayout` the driver ignores `V`. A closed device would
    /// then run on without pets, so it stays open.
    fn stop(&self, mut device: Device) -> Result<(), Device> {
        if self.kernel.known(&device.path).nowayout != Some(false) || device.file.write_all(b"V").is_err() {
            return Err(device);
        }
        let Device { path, file, timeout, identity } = device;
        drop(file);
        if !self.kernel.known(&path).active {
            return Ok(());
        }
        // The driver could not stop the device, so open it again.
        match open(&path) {
            Ok(opened) => Err(Device { timeout, identity, ..opened }),
            Err(error) => {
                tracing::error!(%error, "the watchdog cannot be stopped: it will reset this machine");
                Ok(())
            }
        }
    }

    /// Writes one line for each device: the boot, the time until which petting is allowed, and the path.
    fn write(&self, inner: &Inner) -> Result<(), WatchdogError> {
        let line = |device: &Device, until: Duration| {
            format!("{} {} {}\n", self.boot, until.as_millis(), device.path.display())
        };
        let kept = inner.kept.iter().map(|device| line(device, FOREVER));
        let text: String = inner.device.iter().map(|device| line(device, inner.until)).chain(kept).collect();
        let fresh = self.file.with_extension("new");
        let written = match text.is_empty() {
            true => fs::remove_file(&self.file).or_else(|error| match error.kind() {
                io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            }),
            false => fs::write(&fresh, text).and_then(|()| fs::rename(&fresh, &self.file)),
        };
        written.map_err(|source| WatchdogError::File { path: self.file.clone(), source })
    }

    /// The devices that an earlier daemon of this boot was allowed to pet, and until when. Unreadable lines are
    /// ignored.
    fn left_behind(&self) -> Vec<(PathBuf, Duration)> {
        let text = fs::read_to_string(&self.file).unwrap_or_default();
        let read = |line: &str| {
            let mut words = line.splitn(3, ' ');
            let (boot, until, path) = (words.next()?, words.next()?, words.next()?);
            (boot == self.boot.as_str()).then_some((path.into(), Duration::from_millis(until.parse().ok()?)))
        };
        text.lines().filter_map(read).collect()
    }

    /// Opens the devices of an earlier daemon and continues to pet them. This must happen at once, because their
    /// time-outs are running.
    fn take_over(&self) {
        let mut inner = self.lock();
        for (path, until) in self.left_behind().into_iter().filter(|(_, until)| boot_time() < *until) {
            let resumed = open(&path).and_then(|device| {
                let mut own = Inner { device: Some(device), until, kept: Vec::new() };
                self.set(&mut own, None).map(|_| own.device)
            });
            match resumed {
                Ok(device) if until == FOREVER => inner.kept.extend(device),
                Ok(device) => (inner.device, inner.until) = (device, until),
                Err(error) => {
                    tracing::error!(%error, "the watchdog of the daemon before this one cannot be used");
                    continue;
                }
            }
            tracing::info!(path = %path.display(), "the watchdog is petted on");
        }
    }
}

impl Device {
    /// The message for operators about a device that cannot be stopped after its release.
    fn kept(&self) -> String {
        let (path, identity, seconds) = (self.path.display(), &self.identity, self.timeout.as_secs());
        format!(
            "the watchdog `{path}` ({identity}) cannot be stopped before the next boot (`nowayout`): hafen pets it on, and this \
             machine is reset if its daemon is away for {seconds} s"
        )
    }
}

fn open(path: &Path) -> Result<Device, WatchdogError> {
    let file = OpenOptions::new().write(true).open(path);
    let file = file.map_err(|source| WatchdogError::Open { path: path.to_owned(), source })?;
    Ok(Device { path: path.to_owned(), file, timeout: Duration::from_secs(1), identity: String::new() })
}

/// Whether this kernel runs in a virtual machine, whose host can pause it.
fn is_guest() -> bool {
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let flagged = cpu.lines().filter(|line| line.starts_with("flags")).any(|line| line.contains(" hypervisor"));
    let told = ["/sys/hypervisor/type", "/sys/firmware/devicetree/base/hypervisor"];
    flagged || told.iter().any(|path| Path::new(path).exists())
}

/// Monotonic time that includes sleep: the clock of the leases.
fn boot_time() -> Duration {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME)
        .expect("CLOCK_BOOTTIME exists since Linux 2.6.39, older than anything Rust supports");
    Duration::new(u64::try_from(time.tv_sec()).unwrap_or(0), u32::try_from(time.tv_nsec()).unwrap_or(0))
}

#[cfg(test)]
mod tests;

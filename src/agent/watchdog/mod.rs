//! The watchdog device of this machine: hafen arms it, keeps it from resetting the machine ("pets" it) while the node
//! holds a lease from the cluster, and never stops it by accident.
//!
//! The caller names a device and a time-out, and then keeps extending the time until which petting is allowed. The pets
//! (keep-alive calls) come from a separate thread, so that a busy executor or a slow disk can neither delay a pet nor
//! delay the moment when petting must stop.
//!
//! Invariants: the thread checks the allowed time before every pet. This time is written to a file before it is valid,
//! so that after a restart the new daemon does not pet longer than the old one was allowed to. hafen stops the device
//! (by writing `V` before it closes it) only when it releases the device on purpose. If the daemon ends in any other
//! way, the device runs on. Arming and releasing happen one after the other, in the order of the calls.
//!
//! A device that cannot be stopped (`nowayout`) stays open after its release. The daemon pets it without a deadline,
//! also after a restart, because the cluster does not rely on its reset any more. A device whose time-outs do not fit
//! is not even opened, because opening would start it. Between two daemons, `feeder` pets a released device.
//!
//! The crate `reconcile` decides until when petting is allowed, and `state` decides how far the cluster trusts a
//! device. The ioctl calls are in `driver`.

mod driver;
mod feeder;

use driver::{LinuxWatchdogDriver, WDIOF_MAGICCLOSE, WatchdogDriver};
use feeder::Feeders;
use hafen_fs::FileMode;
use hafen_model::{BootId, LeaseTiming, WatchdogInfo, WatchdogKind};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// How many times the watchdog is petted within one time-out. Several pets may then be late without causing a reset.
const PETS_PER_TIMEOUT: u32 = 8;
/// The identity of `softdog`, which is a timer in the kernel and not a device.
const SOFTDOG_IDENTITY: &str = "Software Watchdog";
/// The identity that `ipmi_watchdog`, the driver for BMCs, reports. It does not set `WDIOF_MAGICCLOSE`, but keeps
/// running after a close without `V` all the same.
const IPMI_IDENTITY: &str = "IPMI";
/// The file that holds the time until which petting is allowed. It is gone after a boot, like all of `/run`.
const PET_DEADLINE_FILE: &str = "lease";
/// The petting deadline of a released watchdog that cannot be stopped. Such a device is petted for ever.
const PET_FOREVER_DEADLINE: Duration = Duration::from_millis(u64::MAX);
/// How long petting continues when a released watchdog that could not be stopped is armed again. The reconciler sets
/// the real deadline within milliseconds.
const PET_TIME_AFTER_REARMING: Duration = Duration::from_secs(1);
/// How long a daemon that shuts down waits for the watchdog to be released. This is longer than any driver takes.
const DISARM_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a watchdog cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    #[error("failed to open `{path}`: {source}", path = path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("`{path}` is not a working watchdog device: {source}", path = path.display())]
    Ioctl { path: PathBuf, source: io::Error },
    /// The driver stops the watchdog whenever the device is closed. After a crash of the daemon it would not reset the
    /// machine, so the cluster cannot rely on it.
    #[error(
        "the driver of `{path}` ({identity}) stops the watchdog whenever the daemon exits, \
         so it cannot fence the node",
        path = path.display()
    )]
    NoMagicClose { path: PathBuf, identity: String },
    #[error("failed to write `{path}`: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("watchdog `{path}` cannot be used: {why}", path = path.display())]
    Unusable { path: PathBuf, why: String },
}

/// The watchdog of this machine, armed or not.
pub struct Watchdog {
    shared: Arc<SharedWatchdogState>,
    command_sender: mpsc::Sender<WatchdogCommand>,
}

/// A request to the thread that arms and releases the watchdog. The thread handles requests in the order of their
/// arrival.
enum WatchdogCommand {
    Arm {
        path: PathBuf,
        lease_timing: LeaseTiming,
        timeout: Duration,
        on_done: WatchdogCallback<Result<WatchdogInfo, WatchdogError>>,
    },
    Release {
        on_done: WatchdogCallback<Option<String>>,
    },
}

type WatchdogCallback<T> = Box<dyn FnOnce(T) + Send>;

struct SharedWatchdogState {
    driver: Box<dyn WatchdogDriver>,
    pet_deadline_file: PathBuf,
    feeders: Feeders,
    boot: BootId,
    state: Mutex<WatchdogDeviceState>,
    state_changed: Condvar,
}

#[derive(Default)]
struct WatchdogDeviceState {
    device: Option<OpenWatchdog>,
    pet_deadline: Duration,
    /// Released devices that cannot be stopped.
    unstoppable_devices: Vec<OpenWatchdog>,
}

struct OpenWatchdog {
    path: PathBuf,
    file: File,
    timeout: Duration,
    identity: String,
}

impl Watchdog {
    /// Takes over the watchdog after a restart of the daemon within the same boot. If petting is still allowed, it goes
    /// on at once.
    pub fn resume(run_dir: &Path, boot: &BootId) -> Self {
        Self::with_driver(Box::new(LinuxWatchdogDriver), run_dir, boot)
    }

    fn with_driver(driver: Box<dyn WatchdogDriver>, run_dir: &Path, boot: &BootId) -> Self {
        let shared = Arc::new(SharedWatchdogState {
            driver,
            pet_deadline_file: run_dir.join(PET_DEADLINE_FILE),
            feeders: Feeders::new(run_dir),
            boot: boot.clone(),
            state: Mutex::default(),
            state_changed: Condvar::new(),
        });
        shared.resume_petting_after_restart();
        let (command_sender, receiver) = mpsc::channel();
        let pet_thread_state = Arc::clone(&shared);
        let command_thread_state = Arc::clone(&shared);
        spawn_thread("watchdog", move || pet_loop(&pet_thread_state));
        spawn_thread("watchdog-orders", move || {
            for command in receiver {
                command_thread_state.execute(command);
            }
        });
        Self { shared, command_sender }
    }

    /// Opens the device, which starts it, and sets its time-out. The device is not opened if it supports no time-out
    /// that is safe with `lease_timing`. Petting begins only when [`Watchdog::pet_until`] allows it. Arming an armed
    /// watchdog is allowed.
    pub fn arm(
        &self,
        path: &Path,
        timeout: Duration,
        lease_timing: LeaseTiming,
        on_done: impl FnOnce(Result<WatchdogInfo, WatchdogError>) + Send + 'static,
    ) {
        self.send_command(WatchdogCommand::Arm {
            path: path.to_owned(),
            lease_timing,
            timeout,
            on_done: Box::new(on_done),
        });
    }

    /// Stops the device and closes it. If the device cannot be stopped, petting goes on, and `on_done` gets the reason.
    pub fn release(&self, on_done: impl FnOnce(Option<String>) + Send + 'static) {
        self.send_command(WatchdogCommand::Release { on_done: Box::new(on_done) });
    }

    /// Allows petting until `deadline`, measured on `CLOCK_BOOTTIME`. The deadline is not extended if it cannot be
    /// written to [`PET_DEADLINE_FILE`]. It also applies to a device that is armed afterwards.
    pub fn pet_until(&self, deadline: Duration) {
        let mut state = self.shared.lock();
        if state.device.is_none() {
            state.pet_deadline = deadline;
            return;
        }
        let previous_deadline = std::mem::replace(&mut state.pet_deadline, deadline);
        if let Err(error) = self.shared.write_pet_deadline_file(&state) {
            tracing::error!(%error, "cannot save the watchdog deadline, so it is not extended");
            state.pet_deadline = previous_deadline.min(deadline);
            return;
        }
        // Otherwise the thread pets in time anyway, and a BMC takes long for each pet.
        if previous_deadline <= time_since_boot() {
            self.shared.state_changed.notify_all();
        }
    }

    /// Like [`Watchdog::release`], but waits until the release is done. The daemon calls it when it shuts down.
    pub fn disarm(&self) {
        let (sender, receiver) = mpsc::channel();
        self.release(move |warning| _ = sender.send(warning));
        match receiver.recv_timeout(DISARM_TIMEOUT) {
            Ok(None) => {}
            Ok(Some(warning)) => tracing::error!("{warning}"),
            Err(_) => tracing::error!("the watchdog does not respond and may reset this node"),
        }
    }

    /// Keeps the released devices that cannot be stopped from resetting the machine after the daemon's exit.
    pub fn feed_after_exit(&self) {
        for device in &self.shared.lock().unstoppable_devices {
            if let Err(error) = self.shared.feeders.start(&device.file) {
                tracing::error!(%error, "cannot keep feeding the watchdog, which will reset this node");
            }
        }
    }

    fn send_command(&self, command: WatchdogCommand) {
        if self.command_sender.send(command).is_err() {
            tracing::error!("the watchdog thread has exited");
        }
    }
}

/// Starts one of the watchdog's threads. A failure is only logged, and the watchdog is then not armed or not petted.
fn spawn_thread(name: &str, work: impl FnOnce() + Send + 'static) {
    if let Err(error) = std::thread::Builder::new().name(name.into()).spawn(work) {
        tracing::error!(%error, "the watchdog cannot be used");
    }
}

/// The thread that pets the devices. It checks before each pet whether petting is still allowed.
fn pet_loop(shared: &SharedWatchdogState) {
    let mut state = shared.lock();
    let mut is_expiry_logged = false;
    loop {
        let may_pet = time_since_boot() < state.pet_deadline;
        if let Some(device) = &state.device {
            if may_pet {
                shared.keep_alive(device);
            } else if !is_expiry_logged && !state.pet_deadline.is_zero() {
                tracing::error!("the lease has expired; no longer feeding the watchdog, which will reset this node");
            }
            is_expiry_logged = !may_pet;
        }
        for device in &state.unstoppable_devices {
            shared.keep_alive(device);
        }
        let timeouts = state.device.iter().chain(&state.unstoppable_devices).map(|device| device.timeout);
        let pet_interval = timeouts.min().map_or(Duration::from_secs(1), |timeout| timeout / PETS_PER_TIMEOUT);
        state = shared
            .state_changed
            .wait_timeout(state, pet_interval)
            .map_or_else(|poisoned| poisoned.into_inner().0, |(guard, _)| guard);
    }
}

impl SharedWatchdogState {
    /// Locks the state of the watchdog devices. A poisoned mutex is ignored, because every holder leaves that state
    /// consistent.
    fn lock(&self) -> MutexGuard<'_, WatchdogDeviceState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn keep_alive(&self, device: &OpenWatchdog) {
        if let Err(error) = self.driver.keep_alive(&device.file) {
            tracing::error!(path = %device.path.display(), %error, "failed to feed the watchdog");
        }
    }

    fn execute(&self, command: WatchdogCommand) {
        match command {
            WatchdogCommand::Arm { path, lease_timing, timeout, on_done } => {
                on_done(self.arm(&path, timeout, lease_timing))
            }
            WatchdogCommand::Release { on_done } => on_done(self.release()),
        }
    }

    fn arm(&self, path: &Path, timeout: Duration, lease_timing: LeaseTiming) -> Result<WatchdogInfo, WatchdogError> {
        let mut state = self.lock();
        // If the device is armed already, the cluster may still rely on it. Do not stop it, whatever fails here.
        let is_armed = state.device.as_ref().is_some_and(|device| device.path == path);
        let is_open = is_armed || state.unstoppable_devices.iter().any(|device| device.path == path);
        let timeout = if is_open { timeout } else { self.choose_watchdog_timeout(path, timeout, lease_timing)? };
        let new_device = if is_open { None } else { Some(open(path)?) };
        if state.device.as_ref().is_some_and(|device| device.path != path) {
            // A different device is wanted. The new one is open, so release the old one.
            self.stop_or_pet_forever(&mut state);
        }
        if let Some(index) = state.unstoppable_devices.iter().position(|device| device.path == path) {
            let device = state.unstoppable_devices.remove(index);
            state.device = Some(device);
            state.pet_deadline = state.pet_deadline.max(time_since_boot() + PET_TIME_AFTER_REARMING);
        } else if let Some(device) = new_device {
            state.device = Some(device);
        }
        let result = self
            .configure(&mut state, Some(timeout))
            .and_then(|watchdog_info| self.write_pet_deadline_file(&state).map(|()| watchdog_info));
        if result.is_err() && !is_armed {
            self.stop_or_pet_forever(&mut state);
        }
        self.state_changed.notify_all();
        result
    }

    /// The supported time-out that is nearest to `timeout`, for a device that is not open yet. Fails if that time-out
    /// is not safe with `lease_timing`.
    fn choose_watchdog_timeout(
        &self,
        path: &Path,
        timeout: Duration,
        lease_timing: LeaseTiming,
    ) -> Result<Duration, WatchdogError> {
        let sysfs_info = self.driver.sysfs_info(path);
        if let Some(why) = sysfs_info.why_it_cannot_reset_machine {
            return Err(WatchdogError::Unusable { path: path.to_owned(), why });
        }
        let Some(timeouts) = sysfs_info.timeouts else { return Ok(timeout) };
        let nearest_timeout = timeouts.nearest_supported(timeout);
        let lease_inequality = lease_timing.inequality(nearest_timeout);
        if !lease_inequality.holds() {
            let why = format!("the device supports no timeout that fits the lease: {lease_inequality}");
            return Err(WatchdogError::Unusable { path: path.to_owned(), why });
        }
        Ok(nearest_timeout)
    }

    /// Sets the time-out, reads back the actual value, and returns the facts about the device. The device runs from
    /// here on, even if opening it did not start it.
    fn configure(
        &self,
        state: &mut WatchdogDeviceState,
        timeout: Option<Duration>,
    ) -> Result<WatchdogInfo, WatchdogError> {
        let Some(device) = &mut state.device else {
            return Err(WatchdogError::Unusable { path: PathBuf::new(), why: "no watchdog device is open".into() });
        };
        let path = device.path.clone();
        let ioctl_error = |source| WatchdogError::Ioctl { path: path.clone(), source };
        let identity_and_options = self.driver.query_identity_and_options(&device.file).map_err(ioctl_error)?;
        let timeout_seconds = timeout.map(|timeout| i32::try_from(timeout.as_secs().max(1)).unwrap_or(i32::MAX));
        let timeout_seconds = self.driver.set_timeout(&device.file, timeout_seconds).map_err(ioctl_error)?;
        device.timeout = Duration::from_secs(u64::try_from(timeout_seconds).unwrap_or(0).max(1));
        let identity = identity_and_options.identity;
        device.identity.clone_from(&identity);
        if identity_and_options.options & WDIOF_MAGICCLOSE == 0
            && identity != IPMI_IDENTITY
            && self.driver.sysfs_info(&path).nowayout != Some(true)
        {
            return Err(WatchdogError::NoMagicClose { path, identity });
        }
        self.driver.keep_alive(&device.file).map_err(ioctl_error)?;
        let kind = if identity != SOFTDOG_IDENTITY {
            WatchdogKind::Hardware
        } else if is_virtual_machine() {
            WatchdogKind::SoftwareInGuest
        } else {
            WatchdogKind::Software
        };
        Ok(WatchdogInfo { identity, timeout: device.timeout, kind })
    }

    fn release(&self) -> Option<String> {
        let mut state = self.lock();
        self.stop_or_pet_forever(&mut state);
        self.state_changed.notify_all();
        let warnings: Vec<String> =
            state.unstoppable_devices.iter().map(OpenWatchdog::cannot_be_stopped_warning).collect();
        if warnings.is_empty() { None } else { Some(warnings.join("; ")) }
    }

    /// Stops the armed watchdog. If it cannot be stopped, moves it to `state.unstoppable_devices`, where it is petted
    /// for ever.
    fn stop_or_pet_forever(&self, state: &mut WatchdogDeviceState) {
        if let Some(device) = state.device.take() {
            match self.stop(device) {
                Ok(()) => tracing::info!("the watchdog is disarmed"),
                Err(device) => state.unstoppable_devices.push(device),
            }
        }
        state.pet_deadline = Duration::ZERO;
        if let Err(error) = self.write_pet_deadline_file(state) {
            tracing::error!(%error, "failed to save the watchdog state for the next daemon start");
        }
    }

    /// Writes `V` and closes the device, which stops it. With `nowayout` the driver ignores `V`. A closed device would
    /// then run on without pets, so it stays open.
    fn stop(&self, mut device: OpenWatchdog) -> Result<(), OpenWatchdog> {
        if self.driver.sysfs_info(&device.path).nowayout != Some(false) || device.file.write_all(b"V").is_err() {
            return Err(device);
        }
        let OpenWatchdog { path, file, timeout, identity } = device;
        drop(file);
        if !self.driver.sysfs_info(&path).is_active {
            return Ok(());
        }
        // The driver could not stop the device, so open it again.
        match open(&path) {
            Ok(reopened_device) => Err(OpenWatchdog { timeout, identity, ..reopened_device }),
            Err(error) => {
                tracing::error!(%error, "the watchdog cannot be stopped: it will reset this node");
                Ok(())
            }
        }
    }

    /// Writes one line for each device: the boot, the time until which petting is allowed, and the path.
    fn write_pet_deadline_file(&self, state: &WatchdogDeviceState) -> Result<(), WatchdogError> {
        let armed_devices = state.device.iter().map(|device| (device, state.pet_deadline));
        let unstoppable_devices = state.unstoppable_devices.iter().map(|device| (device, PET_FOREVER_DEADLINE));
        let mut text = String::new();
        for (device, deadline) in armed_devices.chain(unstoppable_devices) {
            text.push_str(&format!("{} {} {}\n", self.boot, deadline.as_millis(), device.path.display()));
        }
        let write_result = if text.is_empty() {
            crate::files::none_if_missing(fs::remove_file(&self.pet_deadline_file)).map(drop)
        } else {
            hafen_fs::replace_unsynced(&self.pet_deadline_file, text.as_bytes(), FileMode::Default)
        };
        write_result.map_err(|source| WatchdogError::File { path: self.pet_deadline_file.clone(), source })
    }

    /// The devices that the daemon was allowed to pet before its restart, each with its deadline. Lines of another boot
    /// and unreadable lines are ignored.
    fn read_pet_deadline_file(&self) -> Vec<(PathBuf, Duration)> {
        let text = fs::read_to_string(&self.pet_deadline_file).unwrap_or_default();
        text.lines().filter_map(|line| self.parse_pet_deadline_line(line)).collect()
    }

    fn parse_pet_deadline_line(&self, line: &str) -> Option<(PathBuf, Duration)> {
        let (boot, deadline_and_path) = line.split_once(' ')?;
        let (deadline_ms, path) = deadline_and_path.split_once(' ')?;
        if boot != self.boot.as_str() {
            return None;
        }
        Some((path.into(), Duration::from_millis(deadline_ms.parse().ok()?)))
    }

    /// Reopens the watchdogs that were running before the daemon restarted, and continues to pet them. This must happen
    /// at once, because their timers keep running.
    fn resume_petting_after_restart(&self) {
        let mut state = self.lock();
        for (path, deadline) in
            self.read_pet_deadline_file().into_iter().filter(|(_, deadline)| time_since_boot() < *deadline)
        {
            if deadline == PET_FOREVER_DEADLINE {
                self.feeders.stop(&path);
            }
            let resumed_device = open(&path).and_then(|device| {
                let mut temporary_state = WatchdogDeviceState {
                    device: Some(device),
                    pet_deadline: deadline,
                    unstoppable_devices: Vec::new(),
                };
                self.configure(&mut temporary_state, None).map(|_| temporary_state.device)
            });
            match resumed_device {
                Ok(device) if deadline == PET_FOREVER_DEADLINE => state.unstoppable_devices.extend(device),
                Ok(device) => {
                    state.device = device;
                    state.pet_deadline = deadline;
                }
                Err(error) => {
                    tracing::error!(%error, "cannot take over the watchdog from the previous daemon");
                    continue;
                }
            }
            tracing::info!(path = %path.display(), "resumed feeding the watchdog");
        }
    }
}

impl OpenWatchdog {
    /// The message for operators about a device that cannot be stopped after its release.
    fn cannot_be_stopped_warning(&self) -> String {
        let path = self.path.display();
        let identity = &self.identity;
        let timeout_seconds = self.timeout.as_secs();
        format!(
            "the watchdog `{path}` ({identity}) cannot be stopped before the next boot (`nowayout`): \
             hafen keeps feeding it, and this node is reset if the daemon crashes and stays down for {timeout_seconds} s"
        )
    }
}

fn open(path: &Path) -> Result<OpenWatchdog, WatchdogError> {
    let file = OpenOptions::new().write(true).open(path);
    let file = file.map_err(|source| WatchdogError::Open { path: path.to_owned(), source })?;
    Ok(OpenWatchdog { path: path.to_owned(), file, timeout: Duration::from_secs(1), identity: String::new() })
}

/// Whether this kernel runs in a virtual machine, whose host can pause it.
fn is_virtual_machine() -> bool {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let has_hypervisor_flag =
        cpuinfo.lines().filter(|line| line.starts_with("flags")).any(|line| line.contains(" hypervisor"));
    let hypervisor_paths = ["/sys/hypervisor/type", "/sys/firmware/devicetree/base/hypervisor"];
    has_hypervisor_flag || hypervisor_paths.iter().any(|path| Path::new(path).exists())
}

/// The time since boot, including suspend (`CLOCK_BOOTTIME`). Leases are measured with this clock.
pub(crate) fn time_since_boot() -> Duration {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME)
        .expect("CLOCK_BOOTTIME exists since Linux 2.6.39, older than anything Rust supports");
    Duration::new(u64::try_from(time.tv_sec()).unwrap_or(0), u32::try_from(time.tv_nsec()).unwrap_or(0))
}

#[cfg(test)]
mod tests;

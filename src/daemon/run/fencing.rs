//! Carries out one fencing attempt. It switches off every device of a fencing level, and then verifies that all of them
//! read "off". For a reboot, it switches the devices on again after the result of the attempt is committed.
//!
//! [`switch_off`] returns a [`FenceOutcome`]. The outcome is `Off` only if every `off` command succeeded, and every
//! device reported "off" after the last of these commands. A time-out of one device or of the whole attempt is a
//! failure.

use hafen_agent::{AgentRunner, FenceAgentAction, FenceAgentRequest, FenceDeviceResult, FenceReport};
use hafen_model::{DeviceId, FencingDevice, NodeId, duration};
use hafen_reconcile::PowerReading;
use hafen_state::{FenceOutcome, State};
use std::future::Future;
use std::time::Duration;

/// How long a fenced node stays off before it is switched on again. A power supply bridges a short interruption, and
/// the machine would then keep running. IPMI's power cycle waits as long.
const MIN_POWER_OFF_TIME: Duration = Duration::from_secs(1);

/// Sends requests to fencing devices. Tests implement this trait with simulated devices.
pub(crate) trait FenceDriver {
    fn fence(&self, request: FenceAgentRequest) -> impl Future<Output = FenceReport> + Send;
}

impl FenceDriver for AgentRunner {
    async fn fence(&self, request: FenceAgentRequest) -> FenceReport {
        AgentRunner::fence(self, request).await
    }
}

/// Adds `savedMemory` from the target to each request. The stored copy of a device lacks that field.
/// It also adds the boot of the node.
pub(crate) struct ConfiguredDriver<'a> {
    pub runner: &'a AgentRunner,
    pub state: &'a State,
}

impl FenceDriver for ConfiguredDriver<'_> {
    async fn fence(&self, mut request: FenceAgentRequest) -> FenceReport {
        request.is_saved_memory_ruled_out = self
            .state
            .spec()
            .is_some_and(|spec| spec.cluster.devices_without_saved_memory.contains(&request.device_id));
        request.boot = self.state.nodes.get(&request.target).map(|node| node.incarnation.boot.clone());
        self.runner.fence(request).await
    }
}

/// Why an attempt to switch a node off proves nothing. The message is stored in the log.
#[derive(Debug, thiserror::Error)]
enum SwitchOffError {
    #[error("the fencing level has no devices")]
    EmptyLevel,
    #[error("timed out after {}", duration::format(*.0))]
    AttemptTimedOut(Duration),
    #[error("{0}: timed out")]
    DeviceTimedOut(DeviceId),
    #[error("{device}: {message}")]
    AgentFailed { device: DeviceId, message: String },
    /// The `off` command succeeded, but the power state was not read afterwards.
    #[error("{0}: the power state was not read after `off`")]
    PowerStateNotRead(DeviceId),
    #[error("{0}: still reports power on after `off`")]
    StillOn(DeviceId),
    /// The device read "off" once, but not when all devices of the level were read again.
    #[error("{device}: reports {} after all devices of the level were powered off", describe_reading(reading))]
    NoLongerOff { device: DeviceId, reading: FenceDeviceResult },
}

impl From<SwitchOffError> for FenceOutcome {
    fn from(error: SwitchOffError) -> Self {
        Self::Failed(error.to_string())
    }
}

fn describe_reading(reading: &FenceDeviceResult) -> String {
    match reading {
        FenceDeviceResult::PoweredOn => "power on".to_owned(),
        FenceDeviceResult::PoweredOff => "power off".to_owned(),
        FenceDeviceResult::Done => "no power state".to_owned(),
        FenceDeviceResult::Failed(message) => format!("an error ({message})"),
        FenceDeviceResult::TimedOut => "a timeout".to_owned(),
    }
}

/// The devices that could not be switched on.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", describe_failures(.0))]
pub(crate) struct SwitchOnError(Vec<(DeviceId, SwitchOnFailure)>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum SwitchOnFailure {
    #[error("still reports power off")]
    StillOff,
    /// The message of the fence agent.
    #[error("{0}")]
    AgentFailed(String),
    #[error("timed out")]
    TimedOut,
}

/// Tries once to switch `target` off with all devices of one fencing level. Fails after `timeout`.
pub(crate) async fn switch_off(
    driver: &impl FenceDriver,
    target: &NodeId,
    devices: &[(DeviceId, FencingDevice)],
    timeout: Duration,
) -> FenceOutcome {
    match tokio::time::timeout(timeout, switch_off_and_verify(driver, target, devices, timeout)).await {
        Ok(Ok(())) => FenceOutcome::Off,
        Ok(Err(error)) => error.into(),
        Err(_) => SwitchOffError::AttemptTimedOut(timeout).into(),
    }
}

/// Switches all devices off at the same time. After the last one is off, reads all of them again.
async fn switch_off_and_verify(
    driver: &impl FenceDriver,
    target: &NodeId,
    devices: &[(DeviceId, FencingDevice)],
    timeout: Duration,
) -> Result<(), SwitchOffError> {
    if devices.is_empty() {
        return Err(SwitchOffError::EmptyLevel);
    }
    for (device_id, reading) in send_to_all_devices(driver, target, devices, FenceAgentAction::Off, timeout).await {
        match reading {
            FenceDeviceResult::PoweredOff => {}
            // A successful `off` command does not prove that the node is off. The device must also report the power
            // state "off".
            FenceDeviceResult::Done => return Err(SwitchOffError::PowerStateNotRead(device_id)),
            FenceDeviceResult::PoweredOn => return Err(SwitchOffError::StillOn(device_id)),
            FenceDeviceResult::Failed(message) => {
                return Err(SwitchOffError::AgentFailed { device: device_id, message });
            }
            FenceDeviceResult::TimedOut => return Err(SwitchOffError::DeviceTimedOut(device_id)),
        }
    }
    // The `off` action has already read the power state of each device. With several devices, read them all again,
    // because one may have come back on before the last one went off.
    if devices.len() > 1 {
        for (device_id, reading) in
            send_to_all_devices(driver, target, devices, FenceAgentAction::Status, timeout).await
        {
            if reading != FenceDeviceResult::PoweredOff {
                return Err(SwitchOffError::NoLongerOff { device: device_id, reading });
            }
        }
    }
    Ok(())
}

/// Switches every device on. A machine with two power supplies starts with either one, so all devices are tried even if
/// one fails.
pub(crate) async fn switch_on(
    driver: &impl FenceDriver,
    target: &NodeId,
    devices: &[(DeviceId, FencingDevice)],
    timeout: Duration,
) -> Result<(), SwitchOnError> {
    tokio::time::sleep(MIN_POWER_OFF_TIME).await;
    let mut failures = Vec::new();
    for (device_id, reading) in send_to_all_devices(driver, target, devices, FenceAgentAction::On, timeout).await {
        let failure = match reading {
            FenceDeviceResult::PoweredOn | FenceDeviceResult::Done => continue,
            FenceDeviceResult::PoweredOff => SwitchOnFailure::StillOff,
            FenceDeviceResult::Failed(error) => SwitchOnFailure::AgentFailed(error),
            FenceDeviceResult::TimedOut => SwitchOnFailure::TimedOut,
        };
        failures.push((device_id, failure));
    }
    if failures.is_empty() { Ok(()) } else { Err(SwitchOnError(failures)) }
}

fn describe_failures(failures: &[(DeviceId, SwitchOnFailure)]) -> String {
    let descriptions: Vec<String> =
        failures.iter().map(|(device_id, failure)| format!("{device_id}: {failure}")).collect();
    descriptions.join("; ")
}

/// Checks whether this node can use a device: its agent, secrets and network work, and it can read the power state of a
/// node.
pub(crate) async fn check_device(
    driver: &impl FenceDriver,
    device_id: &DeviceId,
    device: FencingDevice,
    target: NodeId,
) -> PowerReading {
    let timeout = device.timeout;
    let max_attempts = device.retries + 1;
    let request = FenceAgentRequest {
        device_id: device_id.clone(),
        device,
        target,
        action: FenceAgentAction::Status,
        is_saved_memory_ruled_out: false,
        boot: None,
        timeout,
    };
    let mut last_error = String::new();
    for _ in 0..max_attempts {
        match driver.fence(request.clone()).await.reading {
            FenceDeviceResult::Done | FenceDeviceResult::PoweredOn => return PowerReading::On,
            FenceDeviceResult::PoweredOff => return PowerReading::Off,
            FenceDeviceResult::Failed(error) => last_error = error,
            FenceDeviceResult::TimedOut => {
                return PowerReading::Failed(format!("no response within {}", duration::format(timeout)));
            }
        }
    }
    PowerReading::Failed(last_error)
}

/// Sends one action to all devices at the same time, and waits for all readings.
async fn send_to_all_devices(
    driver: &impl FenceDriver,
    target: &NodeId,
    devices: &[(DeviceId, FencingDevice)],
    action: FenceAgentAction,
    timeout: Duration,
) -> Vec<(DeviceId, FenceDeviceResult)> {
    let requests = devices.iter().map(|(device_id, device)| {
        let request = FenceAgentRequest {
            device_id: device_id.clone(),
            device: device.clone(),
            target: target.clone(),
            action,
            is_saved_memory_ruled_out: false,
            boot: None,
            timeout: device.timeout.min(timeout),
        };
        async move { (device_id.clone(), driver.fence(request).await.reading) }
    });
    futures_util::future::join_all(requests).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    const SLOW_DELAY: Duration = Duration::from_millis(80);

    type DeviceScript = fn(&str, FenceAgentAction) -> FenceDeviceResult;

    /// Simulated fencing devices whose answers come from `script`. `requests` lists the requests in the order in which
    /// they were answered.
    struct FakeFenceDevices {
        script: DeviceScript,
        slow_device: &'static str,
        requests: Mutex<Vec<String>>,
    }

    impl FenceDriver for FakeFenceDevices {
        async fn fence(&self, request: FenceAgentRequest) -> FenceReport {
            if request.device_id.as_str() == self.slow_device {
                tokio::time::sleep(SLOW_DELAY).await;
            }
            self.requests.lock().unwrap().push(format!("{:?} {}", request.action, request.device_id));
            let reading = (self.script)(request.device_id.as_str(), request.action);
            FenceReport { reading, output: String::new(), duration: Duration::ZERO }
        }
    }

    fn fake_devices(script: DeviceScript) -> FakeFenceDevices {
        FakeFenceDevices { script, slow_device: "a", requests: Mutex::default() }
    }

    fn level(device_ids: &[&str]) -> Vec<(DeviceId, FencingDevice)> {
        let device = FencingDevice { retries: 0, ..FencingDevice::new("fence_test") };
        device_ids.iter().map(|device_id| (DeviceId::from(*device_id), device.clone())).collect()
    }

    async fn switch_off_level(devices: &FakeFenceDevices, device_ids: &[&str]) -> FenceOutcome {
        switch_off(devices, &"n2".into(), &level(device_ids), Duration::from_secs(30)).await
    }

    fn working_device(_: &str, action: FenceAgentAction) -> FenceDeviceResult {
        match action {
            FenceAgentAction::Off | FenceAgentAction::Status => FenceDeviceResult::PoweredOff,
            FenceAgentAction::On => FenceDeviceResult::PoweredOn,
            FenceAgentAction::Monitor => FenceDeviceResult::Done,
        }
    }

    #[tokio::test]
    async fn all_devices_go_off_together_and_are_read_after_the_last() {
        let devices = fake_devices(working_device);
        assert_eq!(switch_off_level(&devices, &["a", "b"]).await, FenceOutcome::Off);
        // `a` answers every request slowly, so `b` is off long before it. Even so, `b` is read again after `a` is off.
        assert_eq!(*devices.requests.lock().unwrap(), ["Off b", "Off a", "Status b", "Status a"]);
    }

    #[tokio::test]
    async fn a_device_that_came_on_again_meanwhile_proves_nothing() {
        let devices = fake_devices(|device_id, action| match (device_id, action) {
            ("b", FenceAgentAction::Status) => FenceDeviceResult::PoweredOn,
            (device_id, action) => working_device(device_id, action),
        });
        let expected = SwitchOffError::NoLongerOff { device: "b".into(), reading: FenceDeviceResult::PoweredOn };
        assert_eq!(switch_off_level(&devices, &["a", "b"]).await, expected.into());
    }

    #[tokio::test]
    async fn one_device_that_fails_fails_the_level() {
        use FenceDeviceResult::{Done, Failed, PoweredOff, PoweredOn, TimedOut};
        let scripts_and_errors: [(DeviceScript, SwitchOffError); 4] = [
            (
                |id, _| if id == "b" { Failed("no".into()) } else { PoweredOff },
                SwitchOffError::AgentFailed { device: "b".into(), message: "no".into() },
            ),
            (|id, _| if id == "b" { TimedOut } else { PoweredOff }, SwitchOffError::DeviceTimedOut("b".into())),
            (|id, _| if id == "b" { PoweredOn } else { PoweredOff }, SwitchOffError::StillOn("b".into())),
            (|id, _| if id == "b" { Done } else { PoweredOff }, SwitchOffError::PowerStateNotRead("b".into())),
        ];
        for (script, expected) in scripts_and_errors {
            assert!(expected.to_string().split(|c: char| !c.is_alphanumeric()).any(|word| word == "b"), "{expected}");
            assert_eq!(switch_off_level(&fake_devices(script), &["a", "b", "c"]).await, expected.into());
        }
        assert_eq!(switch_off_level(&fake_devices(working_device), &[]).await, SwitchOffError::EmptyLevel.into());
        let unverified_outcome = switch_off_level(&fake_devices(|_, _| Done), &["a"]).await;
        assert_eq!(unverified_outcome, SwitchOffError::PowerStateNotRead("a".into()).into());
    }

    #[tokio::test]
    async fn an_attempt_that_takes_too_long_failed_whatever_it_did() {
        let timeout = SLOW_DELAY / 2;
        let outcome = switch_off(&fake_devices(working_device), &"n2".into(), &level(&["a", "b"]), timeout).await;
        assert_eq!(outcome, SwitchOffError::AttemptTimedOut(timeout).into());
    }

    #[tokio::test]
    async fn a_check_reads_the_power_and_tries_again() {
        let check = async |script: DeviceScript| {
            let devices = fake_devices(script);
            let (device_id, mut device) = level(&["b"]).remove(0);
            device.retries = 1;
            let result = super::check_device(&devices, &device_id, device, "n2".into()).await;
            (result, devices.requests.into_inner().unwrap().len())
        };
        assert_eq!(check(|_, _| FenceDeviceResult::PoweredOn).await, (PowerReading::On, 1));
        assert_eq!(check(working_device).await, (PowerReading::Off, 1), "`monitor` would have called it fine");
        assert_eq!(check(|_, _| FenceDeviceResult::Failed("no".into())).await, (PowerReading::Failed("no".into()), 2));
    }

    #[tokio::test]
    async fn a_fenced_node_stays_off_long_enough_to_lose_its_power() {
        let devices = fake_devices(working_device);
        let started_at = std::time::Instant::now();
        assert_eq!(switch_on(&devices, &"n2".into(), &level(&["b"]), Duration::from_secs(60)).await, Ok(()));
        assert!(started_at.elapsed() >= MIN_POWER_OFF_TIME);
    }

    #[tokio::test]
    async fn every_device_is_switched_on_even_if_one_fails() {
        let devices = fake_devices(|device_id, action| match (device_id, action) {
            ("a", FenceAgentAction::On) => FenceDeviceResult::Failed("fuse".into()),
            (device_id, action) => working_device(device_id, action),
        });
        let result = switch_on(&devices, &"n2".into(), &level(&["a", "b"]), Duration::from_secs(60)).await;
        assert_eq!(result, Err(SwitchOnError(vec![("a".into(), SwitchOnFailure::AgentFailed("fuse".into()))])));
        assert_eq!(*devices.requests.lock().unwrap(), ["On b", "On a"]);
    }
}

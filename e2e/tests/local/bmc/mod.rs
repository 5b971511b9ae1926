//! Tests fencing with real BMC protocols: the native Redfish client, `fence_redfish` and `fence_ipmilan`, each against
//! an emulator.

mod emulator;

use std::time::{Duration, Instant};

use hafen::agent::{AgentRunner, FenceAgentAction, FenceAgentRequest, FenceDeviceResult, FenceReport, RunnerConfig};
use hafen::model::{FencingDevice, SecretRef};

use emulator::{Emulator, PASSWORD, USER, system};

/// Killing an agent takes about a second.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs fencing actions on one device, and holds the folder for its secrets.
struct Fencer {
    runner: AgentRunner,
    dir: tempfile::TempDir,
    device: FencingDevice,
}

impl Fencer {
    fn new(agent: &str, params: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = RunnerConfig::new(dir.path().join("data"), dir.path().join("run"), "n9".into());
        let (process_exit_sender, _) = tokio::sync::mpsc::channel(1);
        let params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let device = FencingDevice { params, ..FencingDevice::new(agent) };
        let mut fencer = Self { runner: AgentRunner::new(config, process_exit_sender).unwrap(), dir, device };
        fencer.set_password(PASSWORD);
        fencer
    }

    fn set_password(&mut self, password: &str) {
        let file = self.dir.path().join("secret");
        std::fs::write(&file, password).unwrap();
        self.device.secrets.insert("password".into(), SecretRef::File { file: file.display().to_string() });
    }

    async fn run_action(&self, action: FenceAgentAction, timeout_seconds: u64) -> FenceDeviceResult {
        let started_at = Instant::now();
        let timeout = Duration::from_secs(timeout_seconds);
        let request = FenceAgentRequest {
            device_id: "bmc".into(),
            device: self.device.clone(),
            target: "n1".into(),
            action,
            is_saved_memory_ruled_out: false,
            boot: None,
            timeout,
        };
        let report = tokio::time::timeout(timeout + KILL_TIMEOUT, self.runner.fence(request)).await;
        let FenceReport { reading, output, .. } = report.expect("the agent is killed after its timeout");
        eprintln!("{} {action:?}: {reading:?} after {} ms", self.device.agent, started_at.elapsed().as_millis());
        assert!(!output.contains(PASSWORD), "the password is in the output");
        reading
    }

    /// Switches the machine off and on again, and reads its power state after each step.
    async fn assert_power_cycle_works(&self) {
        use FenceDeviceResult::{Done, PoweredOff, PoweredOn};
        assert_eq!(self.run_action(FenceAgentAction::Monitor, 30).await, Done);
        assert_eq!(self.run_action(FenceAgentAction::Status, 30).await, PoweredOn);
        assert_eq!(self.run_action(FenceAgentAction::Off, 60).await, PoweredOff);
        assert_eq!(self.run_action(FenceAgentAction::Status, 30).await, PoweredOff);
        assert!(matches!(self.run_action(FenceAgentAction::On, 60).await, Done | PoweredOn));
        assert_eq!(self.run_action(FenceAgentAction::Status, 30).await, PoweredOn);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bmc_redfish_is_switched_natively_and_read_back() {
    let bmc = Emulator::redfish();
    let port = bmc.port.to_string();
    let ca = bmc.path("bmc.pem").display().to_string();
    let address_params = [("ip", "127.0.0.1"), ("ipport", port.as_str()), ("username", USER)];
    let system_id = system(1);
    let fencer_with =
        |extra_params: &[(&str, &str)]| Fencer::new("redfish", &[address_params.as_slice(), extra_params].concat());
    fencer_with(&[("ca", &ca), ("system", &system_id)]).assert_power_cycle_works().await;
    let failure_reason = |reading: FenceDeviceResult| match reading {
        FenceDeviceResult::Failed(reason) => reason,
        other => panic!("{other:?}"),
    };
    let reason = failure_reason(fencer_with(&[("ca", &ca)]).run_action(FenceAgentAction::Off, 20).await);
    assert!(reason.contains("2 systems") && reason.contains(&system_id), "{reason}");
    let reason =
        failure_reason(fencer_with(&[("ca", &ca), ("system", "nobody")]).run_action(FenceAgentAction::Off, 20).await);
    assert!(reason.contains("no system `nobody`") && reason.contains(&system_id), "{reason}");
    let reason = failure_reason(fencer_with(&[("system", &system_id)]).run_action(FenceAgentAction::Off, 20).await);
    assert!(reason.contains("is not trusted"), "{reason}");
    assert_eq!(
        fencer_with(&[("insecure", "true"), ("system", "n2")]).run_action(FenceAgentAction::Status, 20).await,
        FenceDeviceResult::PoweredOn
    );
    let mut fencer_with_wrong_password = fencer_with(&[("ca", &ca), ("system", &system_id)]);
    fencer_with_wrong_password.set_password("wrong-password");
    let reason = failure_reason(fencer_with_wrong_password.run_action(FenceAgentAction::Off, 20).await);
    assert!(reason.contains("401") && reason.contains(USER), "{reason}");
    let valid_fencer = fencer_with(&[("ca", &ca), ("system", &system_id)]);
    bmc.freeze();
    assert_eq!(
        valid_fencer.run_action(FenceAgentAction::Off, 4).await,
        FenceDeviceResult::TimedOut,
        "a hung BMC proves nothing"
    );
    bmc.thaw();
}

#[tokio::test(flavor = "multi_thread")]
async fn bmc_redfish_is_switched_by_its_fence_agent() {
    let bmc = Emulator::redfish();
    let port = bmc.port.to_string();
    let uri = format!("/redfish/v1/Systems/{}", system(1));
    let mut fencer = Fencer::new(
        "fence_redfish",
        &[("ip", "127.0.0.1"), ("ipport", &port), ("username", USER), ("systems_uri", &uri), ("ssl_insecure", "1")],
    );
    fencer.assert_power_cycle_works().await;
    fencer.set_password("wrong-password");
    assert!(matches!(fencer.run_action(FenceAgentAction::Off, 30).await, FenceDeviceResult::Failed(_)));
    fencer.set_password(PASSWORD);
    bmc.freeze();
    assert_eq!(
        fencer.run_action(FenceAgentAction::Off, 4).await,
        FenceDeviceResult::TimedOut,
        "a hung BMC proves nothing"
    );
    bmc.thaw();
}

#[tokio::test(flavor = "multi_thread")]
async fn bmc_ipmi_ends_the_machine_behind_it() {
    let bmc = Emulator::ipmi();
    let port = bmc.port.to_string();
    let address_params =
        [("ip", "127.0.0.1"), ("ipport", port.as_str()), ("username", USER), ("lanplus", "1"), ("cipher", "3")];
    let mut fencer = Fencer::new("fence_ipmilan", &address_params);
    let first_pid = bmc.machine().expect("is on");
    assert_eq!(fencer.run_action(FenceAgentAction::Off, 60).await, FenceDeviceResult::PoweredOff);
    assert_eq!(bmc.machine(), None, "its process has ended");
    assert_eq!(fencer.run_action(FenceAgentAction::On, 60).await, FenceDeviceResult::Done);
    assert!(bmc.machine().is_some_and(|second_pid| second_pid != first_pid), "another boot");
    fencer.assert_power_cycle_works().await;
    fencer.set_password("wrong-password");
    assert!(matches!(fencer.run_action(FenceAgentAction::Off, 30).await, FenceDeviceResult::Failed(_)));
    assert!(bmc.machine().is_some(), "nobody switched it off");
    fencer.set_password(PASSWORD);
    bmc.freeze();
    let reading = fencer.run_action(FenceAgentAction::Off, 4).await;
    bmc.thaw();
    assert_eq!(reading, FenceDeviceResult::TimedOut, "a hung BMC proves nothing");
}

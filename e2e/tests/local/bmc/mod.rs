//! Tests fencing with real BMC protocols: the native Redfish client, `fence_redfish` and `fence_ipmilan`, each against
//! an emulator.

mod emulator;

use std::time::{Duration, Instant};

use hafen::agent::{AgentRunner, FenceAgentAction, FenceAgentRequest, FenceDeviceResult, FenceReport, RunnerConfig};
use hafen::model::{FencingDevice, SecretRef};

use emulator::{Emulator, PASSWORD, USER, system};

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
        let (deaths, _) = tokio::sync::mpsc::channel(1);
        let params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let device = FencingDevice { params, ..FencingDevice::new(agent) };
        let mut fencer = Self { runner: AgentRunner::new(config, deaths).unwrap(), dir, device };
        fencer.password(PASSWORD);
        fencer
    }

    fn password(&mut self, password: &str) {
        let file = self.dir.path().join("secret");
        std::fs::write(&file, password).unwrap();
        self.device.secrets.insert("password".into(), SecretRef::File { file: file.display().to_string() });
    }

    async fn ask(&self, verb: FenceAgentAction, seconds: u64) -> FenceDeviceResult {
        let begin = Instant::now();
        let FenceReport { reading, output, .. } = self
            .runner
            .fence(FenceAgentRequest {
                device_id: "bmc".into(),
                device: self.device.clone(),
                target: "n1".into(),
                action: verb,
                timeout: Duration::from_secs(seconds),
            })
            .await;
        eprintln!("{} {verb:?}: {reading:?} after {} ms", self.device.agent, begin.elapsed().as_millis());
        assert!(!output.contains(PASSWORD), "the password is in the output");
        assert!(begin.elapsed() < Duration::from_secs(seconds + 3), "it did not end in time");
        reading
    }

    /// Switches the machine off and on again, and reads its power state after each step.
    async fn works(&self) {
        use FenceDeviceResult::{Done, PoweredOff, PoweredOn};
        assert_eq!(self.ask(FenceAgentAction::Monitor, 30).await, Done);
        assert_eq!(self.ask(FenceAgentAction::Status, 30).await, PoweredOn);
        assert_eq!(self.ask(FenceAgentAction::Off, 60).await, PoweredOff);
        assert_eq!(self.ask(FenceAgentAction::Status, 30).await, PoweredOff);
        assert!(matches!(self.ask(FenceAgentAction::On, 60).await, Done | PoweredOn));
        assert_eq!(self.ask(FenceAgentAction::Status, 30).await, PoweredOn);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bmc_redfish_is_switched_natively_and_read_back() {
    let bmc = Emulator::redfish();
    let port = bmc.port.to_string();
    let ca = bmc.path("bmc.pem").display().to_string();
    let at = [("ip", "127.0.0.1"), ("ipport", port.as_str()), ("username", USER)];
    let id = system(1);
    let with = |more: &[(&str, &str)]| Fencer::new("redfish", &[at.as_slice(), more].concat());
    with(&[("ca", &ca), ("system", &id)]).works().await;
    let failed = |reading: FenceDeviceResult| match reading {
        FenceDeviceResult::Failed(why) => why,
        other => panic!("{other:?}"),
    };
    let why = failed(with(&[("ca", &ca)]).ask(FenceAgentAction::Off, 20).await);
    assert!(why.contains("2 systems") && why.contains(&id), "{why}");
    let why = failed(with(&[("ca", &ca), ("system", "nobody")]).ask(FenceAgentAction::Off, 20).await);
    assert!(why.contains("no system `nobody`") && why.contains(&id), "{why}");
    let why = failed(with(&[("system", &id)]).ask(FenceAgentAction::Off, 20).await);
    assert!(why.contains("is not trusted"), "{why}");
    assert_eq!(
        with(&[("insecure", "true"), ("system", "n2")]).ask(FenceAgentAction::Status, 20).await,
        FenceDeviceResult::PoweredOn
    );
    let mut stranger = with(&[("ca", &ca), ("system", &id)]);
    stranger.password("wrong-password");
    let why = failed(stranger.ask(FenceAgentAction::Off, 20).await);
    assert!(why.contains("401") && why.contains(USER), "{why}");
    let known = with(&[("ca", &ca), ("system", &id)]);
    bmc.freeze();
    assert_eq!(known.ask(FenceAgentAction::Off, 4).await, FenceDeviceResult::TimedOut, "a hung BMC proves nothing");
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
    fencer.works().await;
    fencer.password("wrong-password");
    assert!(matches!(fencer.ask(FenceAgentAction::Off, 30).await, FenceDeviceResult::Failed(_)));
    fencer.password(PASSWORD);
    bmc.freeze();
    assert_eq!(fencer.ask(FenceAgentAction::Off, 4).await, FenceDeviceResult::TimedOut, "a hung BMC proves nothing");
    bmc.thaw();
}

#[tokio::test(flavor = "multi_thread")]
async fn bmc_ipmi_ends_the_machine_behind_it() {
    let bmc = Emulator::ipmi();
    let port = bmc.port.to_string();
    let at = [("ip", "127.0.0.1"), ("ipport", port.as_str()), ("username", USER), ("lanplus", "1"), ("cipher", "3")];
    let mut fencer = Fencer::new("fence_ipmilan", &at);
    let first = bmc.machine().expect("is on");
    assert_eq!(fencer.ask(FenceAgentAction::Off, 60).await, FenceDeviceResult::PoweredOff);
    assert_eq!(bmc.machine(), None, "its process has ended");
    assert_eq!(fencer.ask(FenceAgentAction::On, 60).await, FenceDeviceResult::Done);
    assert!(bmc.machine().is_some_and(|second| second != first), "another boot");
    fencer.works().await;
    fencer.password("wrong-password");
    assert!(matches!(fencer.ask(FenceAgentAction::Off, 30).await, FenceDeviceResult::Failed(_)));
    assert!(bmc.machine().is_some(), "nobody switched it off");
    fencer.password(PASSWORD);
    bmc.freeze();
    let reading = fencer.ask(FenceAgentAction::Off, 4).await;
    bmc.thaw();
    assert_eq!(reading, FenceDeviceResult::TimedOut, "a hung BMC proves nothing");
}

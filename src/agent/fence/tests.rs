//! Tests fencing requests with a script as the fence agent, and a file as its device.

use super::error::AgentFailure;
use super::off_readings::MAX_READING_AGE;
use super::session::{MAX_OUTPUT_BYTES, build_stdin};
use super::*;
use crate::secrets::DecryptedSecrets;
use expect_test::expect;
use hafen_model::SecretRef;
use hafen_model::{AgentMetadata, ExecStatus, non_power_fencing_method};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Writes the fence agent `fence_test`, which reads "off" while the file `isoff` exists. `off_script` is the shell code
/// of its action `off`, and `actions` are the `<action>` elements of its metadata.
fn write_agent(dir: &Path, off_script: &str, actions: &str) {
    let script = format!(
        r#"#!/bin/sh
D={folder}
if [ "$1" = -o ]; then
  cat <<XML
<?xml version="1.0" ?>
<resource-agent name="fence_test" shortdesc="test"><parameters>
<parameter name="plug" obsoletes="port"><content type="string"/></parameter>
<parameter name="port" deprecated="1"><content type="string"/></parameter></parameters>
<actions>{actions}</actions></resource-agent>
XML
  exit 0
fi
cat >$D/input; . $D/input; echo "$action $plug" >>$D/log
case $action in
off) {off_script} ;;
on) rm -f $D/isoff ;;
status) [ -e $D/isoff ] && exit 2; exit 0 ;;
monitor) exit 0 ;;
esac
"#,
        folder = dir.display()
    );
    let path = dir.join("fence_test");
    fs::write(&path, script).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
}

const ALL_ACTIONS: &str = r#"<action name="off"/><action name="on"/><action name="status"/><action name="monitor"/>"#;

async fn run_fence(
    dir: &Path,
    action: FenceAgentAction,
    timeout_ms: u64,
    configure: impl FnOnce(&mut FencingDevice),
) -> FenceReport {
    let mut request = FenceAgentRequest { timeout: Duration::from_millis(timeout_ms), ..request_for_n2(action) };
    configure(&mut request.device);
    run_request(dir, request, &OffReadings::default()).await
}

fn request_for_n2(action: FenceAgentAction) -> FenceAgentRequest {
    let device = FencingDevice {
        params: BTreeMap::from([("action".into(), "reboot".into()), ("ip".into(), "192.0.2.1".into())]),
        retries: 1,
        ..FencingDevice::new("fence_test")
    };
    FenceAgentRequest {
        device_id: "pdu".into(),
        device,
        target: "n2".into(),
        action,
        is_saved_memory_ruled_out: false,
        boot: None,
        timeout: Duration::from_secs(20),
    }
}

async fn run_request(dir: &Path, request: FenceAgentRequest, off_readings: &OffReadings) -> FenceReport {
    run_cancellable(dir, request, off_readings, &CancellationToken::new()).await
}

async fn run_cancellable(
    dir: &Path,
    request: FenceAgentRequest,
    off_readings: &OffReadings,
    cancellation: &CancellationToken,
) -> FenceReport {
    let catalogue = Catalogue::new("/usr/lib/ocf".into(), vec![dir.into(), "/usr/sbin".into()]);
    let journal = Arc::new(OperationJournal::open(dir.join("journal")).unwrap());
    run(request, &catalogue, &journal, Path::new("/nowhere/age.key"), off_readings, cancellation).await
}

/// A run of the agent that has exited with 1, and has printed `message` as its error.
fn exit_code_1(action: &'static str, message: &str) -> AgentFailure {
    AgentFailure { action, status: ExecStatus::Exited(1), message: message.to_owned() }
}

fn logged_calls(dir: &Path) -> Vec<String> {
    fs::read_to_string(dir.join("log")).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn off_is_verified_and_the_other_actions_report_their_result() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
    let mut readings = Vec::new();
    for action in [
        FenceAgentAction::Status,
        FenceAgentAction::Off,
        FenceAgentAction::Status,
        FenceAgentAction::On,
        FenceAgentAction::Status,
        FenceAgentAction::Monitor,
    ] {
        readings.push(run_fence(dir.path(), action, 20_000, |_| {}).await.reading);
    }
    use FenceDeviceResult::{Done, PoweredOff, PoweredOn};
    assert_eq!(readings, [PoweredOn, PoweredOff, PoweredOff, Done, PoweredOn, Done]);
    assert_eq!(logged_calls(dir.path())[1..4], ["status n2", "off n2", "status n2"]);
    assert_eq!(fs::read_dir(dir.path().join("journal")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_failed_off_is_tried_again() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "[ -e $D/once ] && touch $D/isoff || { touch $D/once; exit 1; }", ALL_ACTIONS);
    assert_eq!(
        run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading,
        FenceDeviceResult::PoweredOff
    );
    assert_eq!(logged_calls(dir.path()), ["status n2", "off n2", "status n2", "off n2", "status n2"]);
}

#[tokio::test]
async fn a_possibly_hibernated_machine_is_powered_on_before_it_is_fenced() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
    fs::write(dir.path().join("isoff"), "").unwrap();
    assert_eq!(
        run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading,
        FenceDeviceResult::PoweredOff
    );
    assert_eq!(logged_calls(dir.path()), ["status n2", "on n2", "status n2", "off n2", "status n2"]);
}

#[tokio::test]
async fn a_boot_that_was_switched_off_is_not_powered_on_again_by_the_next_attempt() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
    fs::write(dir.path().join("isoff"), "").unwrap();
    let off_readings = OffReadings::default();
    for (boot, is_powered_on) in [("first", true), ("first", false), ("second", true)] {
        fs::write(dir.path().join("log"), "").unwrap();
        let request = FenceAgentRequest { boot: Some(boot.into()), ..request_for_n2(FenceAgentAction::Off) };
        assert_eq!(run_request(dir.path(), request, &off_readings).await.reading, FenceDeviceResult::PoweredOff);
        assert_eq!(logged_calls(dir.path()).contains(&"on n2".to_owned()), is_powered_on, "{boot}");
    }
}

#[tokio::test]
async fn a_machine_without_saved_memory_is_not_powered_on() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
    fs::write(dir.path().join("isoff"), "").unwrap();
    let request = FenceAgentRequest { is_saved_memory_ruled_out: true, ..request_for_n2(FenceAgentAction::Off) };
    assert_eq!(run_request(dir.path(), request, &OffReadings::default()).await.reading, FenceDeviceResult::PoweredOff);
    assert_eq!(logged_calls(dir.path()), ["off n2", "status n2"]);
}

/// The readings of a runner whose device has just read n2 as off. They do not expire during a test, however slow.
fn readings_with_n2_off() -> OffReadings {
    let off_readings = OffReadings::default();
    let read_at = Instant::now() + Duration::from_secs(3600);
    off_readings.record(&request_for_n2(FenceAgentAction::Status), &FenceDeviceResult::PoweredOff, read_at);
    off_readings
}

#[tokio::test]
async fn a_recent_off_reading_saves_one_query_but_proves_nothing() {
    // If the file is missing, the machine was switched on after the reading.
    for is_still_off in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
        if is_still_off {
            fs::write(dir.path().join("isoff"), "").unwrap();
        }
        let report = run_request(dir.path(), request_for_n2(FenceAgentAction::Off), &readings_with_n2_off()).await;
        assert_eq!(report.reading, FenceDeviceResult::PoweredOff);
        assert_eq!(logged_calls(dir.path()), ["on n2", "status n2", "off n2", "status n2"]);
    }
}

#[tokio::test]
async fn an_outdated_off_reading_is_not_used_for_the_retry() {
    let dir = tempfile::tempdir().unwrap();
    // The machine runs again, and this agent refuses to switch on a running machine.
    write_agent(dir.path(), "touch $D/isoff ;; on) exit 1", ALL_ACTIONS);
    let report = run_request(dir.path(), request_for_n2(FenceAgentAction::Off), &readings_with_n2_off()).await;
    assert_eq!(report.reading, FenceDeviceResult::PoweredOff);
    assert_eq!(logged_calls(dir.path()), ["on n2", "status n2", "off n2", "status n2"]);
}

#[tokio::test]
async fn an_off_reading_counts_briefly_and_only_for_its_device_and_node() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
    fs::write(dir.path().join("isoff"), "").unwrap();
    let off_readings = OffReadings::default();
    let request = request_for_n2(FenceAgentAction::Status);
    let started_at = Instant::now();
    run_request(dir.path(), request.clone(), &off_readings).await;
    assert!(off_readings.has_recent_reading(&request, started_at + MAX_READING_AGE));
    assert!(!off_readings.has_recent_reading(&request, Instant::now() + MAX_READING_AGE * 2));
    let other_node = FenceAgentRequest { target: "n3".into(), ..request.clone() };
    let other_device = FenceAgentRequest { device_id: "bmc".into(), ..request.clone() };
    assert!(!off_readings.has_recent_reading(&other_node, started_at));
    assert!(!off_readings.has_recent_reading(&other_device, started_at));
    run_request(dir.path(), request_for_n2(FenceAgentAction::On), &off_readings).await;
    assert!(!off_readings.has_recent_reading(&request, started_at));
}

#[tokio::test]
async fn a_device_that_never_reads_on_proves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    // Behaves like `fence_virsh` when `virsh` is not in its path: everything reads off, and nothing can be switched
    // on.
    write_agent(dir.path(), "exit 0 ;; on) exit 1", ALL_ACTIONS);
    fs::write(dir.path().join("isoff"), "").unwrap();
    let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
    assert_eq!(reading, FenceError::HibernationWakeUpFailed(exit_code_1("on", "")).into());
    assert!(!logged_calls(dir.path()).contains(&"off n2".to_owned()));
    // The machine read on a moment ago, and its host saved it to disk in between.
    write_agent(dir.path(), "echo 'Success: Already OFF'", ALL_ACTIONS);
    fs::remove_file(dir.path().join("isoff")).unwrap();
    let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
    assert_eq!(reading, FenceError::WentOffBeforeOffCommand.into());
}

#[tokio::test]
async fn a_machine_that_went_off_by_itself_is_noticed_after_long_output() {
    let dir = tempfile::tempdir().unwrap();
    // The first `off` fails, and prints as much as hafen keeps of the output. The second `off` finds the machine off
    // already.
    let off_script = format!(
        "[ -e $D/once ] || {{ touch $D/once; yes | head -c {MAX_OUTPUT_BYTES}; exit 1; }}; \
     touch $D/isoff; echo 'Success: Already OFF'"
    );
    write_agent(dir.path(), &off_script, ALL_ACTIONS);
    let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
    assert_eq!(reading, FenceError::WentOffBeforeOffCommand.into());
}

#[tokio::test]
async fn a_lying_or_slow_device_is_never_off() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "true", ALL_ACTIONS);
    assert_eq!(run_fence(dir.path(), FenceAgentAction::Off, 1_500, |_| {}).await.reading, FenceDeviceResult::TimedOut);
    write_agent(dir.path(), "touch $D/isoff; exit 1", ALL_ACTIONS);
    let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
    assert_eq!(reading, FenceError::Agent(exit_code_1("off", "")).into());
    write_agent(
        dir.path(),
        "echo '2026-01-01 10:00:00,123 ERROR: Unable to connect'; echo \"use '-h' for help\"; exit 1",
        ALL_ACTIONS,
    );
    let reading = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |_| {}).await.reading;
    assert_eq!(reading, FenceError::Agent(exit_code_1("off", "Unable to connect")).into());
    write_agent(dir.path(), "touch $D/isoff; sleep 60", ALL_ACTIONS);
    assert_eq!(run_fence(dir.path(), FenceAgentAction::Off, 1_500, |_| {}).await.reading, FenceDeviceResult::TimedOut);
}

#[tokio::test]
async fn an_agent_that_cannot_read_the_power_is_not_run() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "touch $D/isoff", r#"<action name="off"/><action name="monitor"/>"#);
    for action in [FenceAgentAction::Off, FenceAgentAction::Monitor] {
        let reading = run_fence(dir.path(), action, 20_000, |_| {}).await.reading;
        assert_eq!(reading, FenceError::NoStatusAction { agent: "fence_test".into() }.into(), "{action:?}");
    }
    assert!(logged_calls(dir.path()).is_empty());
}

#[tokio::test]
async fn an_agent_that_leaves_the_power_on_is_not_run() {
    let dir = tempfile::tempdir().unwrap();
    let agent = "fence_azure_arm";
    write_agent(dir.path(), "touch $D/isoff", ALL_ACTIONS);
    fs::rename(dir.path().join("fence_test"), dir.path().join(agent)).unwrap();
    let params = BTreeMap::from([("network_fencing".to_owned(), "0".to_owned())]);
    let actual_effect = non_power_fencing_method(agent, params.keys()).unwrap().to_string();
    let report = run_fence(dir.path(), FenceAgentAction::Off, 4_000, |device| {
        device.agent = agent.into();
        device.params = params;
    })
    .await;
    assert_eq!(report.reading, FenceError::DoesNotCutPower { agent: agent.into(), actual_effect }.into());
    assert!(logged_calls(dir.path()).is_empty());
}

#[test]
fn the_failure_of_an_agent_names_the_action_and_quotes_the_agent() {
    expect!["the fence agent's `off` action exited with status 1"].assert_eq(&exit_code_1("off", "").to_string());
    let error = FenceError::HibernationWakeUpFailed(exit_code_1("on", "Unable to connect"));
    expect!["the node was already off and may only be hibernated (see `savedMemory`); powering it on to rule that out failed: the fence agent's `on` action exited with status 1: Unable to connect"]
    .assert_eq(&error.to_string());
}

#[tokio::test]
async fn secrets_reach_the_agent_and_nobody_else() {
    let dir = tempfile::tempdir().unwrap();
    write_agent(dir.path(), "touch $D/isoff; echo \"tried $password\"", ALL_ACTIONS);
    let file = dir.path().join("secret");
    fs::write(&file, "hunter2\n").unwrap();
    let secret = SecretRef::File { file: file.display().to_string() };
    let report = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |device| {
        device.secrets.insert("password".into(), secret);
        device.targets.insert("n2".into(), "outlet-7".into());
    })
    .await;
    assert_eq!(report.reading, FenceDeviceResult::PoweredOff);
    assert!(report.output.contains("tried ********"), "{}", report.output);
    let input = fs::read_to_string(dir.path().join("input")).unwrap();
    assert_eq!(input, "action=status\nip=192.0.2.1\npassword=hunter2\nplug=outlet-7\n");
    let missing_secret = SecretRef::File { file: "/nowhere/secret".into() };
    let report = run_fence(dir.path(), FenceAgentAction::Off, 20_000, |device| {
        device.secrets.insert("password".into(), missing_secret);
    })
    .await;
    assert!(matches!(report.reading, FenceDeviceResult::Failed(reason) if reason.contains("/nowhere/secret")));
}

#[tokio::test]
async fn a_real_agent_without_its_device_fails_or_times_out() {
    let silent_bmc = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = silent_bmc.local_addr().unwrap().port();
    let dir = tempfile::tempdir().unwrap();
    let report = run_fence(dir.path(), FenceAgentAction::Status, 4_000, |device| {
        device.agent = "fence_ipmilan".into();
        device.params = BTreeMap::from([("ip".into(), "127.0.0.1".into()), ("username".into(), "u".into())]);
        device.params.extend([("password".into(), "p".into()), ("ipport".into(), port.to_string())]);
    })
    .await;
    assert!(matches!(report.reading, FenceDeviceResult::Failed(_) | FenceDeviceResult::TimedOut), "{report:?}");
}

#[test]
fn an_agent_drops_its_own_timeouts_unless_the_manifest_sets_one() {
    let mut metadata = AgentMetadata::default();
    metadata.parameters.insert("disable_timeout".into(), Default::default());

    let device = FencingDevice::new("fence_ipmilan");
    let target = "n2".into();
    let mut request = FenceAgentRequest {
        is_saved_memory_ruled_out: false,
        boot: None,
        device_id: "bmc".into(),
        device,
        target,
        action: FenceAgentAction::Off,
        timeout: Duration::ZERO,
    };
    assert_eq!(*build_stdin(&request, Some(&metadata), &DecryptedSecrets::new()).unwrap(), "disable_timeout=true\n");
    request.device.params.insert("login_timeout".into(), "9".into());
    assert_eq!(*build_stdin(&request, Some(&metadata), &DecryptedSecrets::new()).unwrap(), "login_timeout=9\n");
    request.device.params = [("port".into(), "7".into())].into();
    assert_eq!(*build_stdin(&request, None, &DecryptedSecrets::new()).unwrap(), "nodename=n2\nport=7\n");
}

/// Sends `off` to an agent that hangs until the file `cancelled` exists, and cancels the request meanwhile.
async fn cancel_hanging_off(dir: &Path, off_script: &str) -> FenceDeviceResult {
    write_agent(
        dir,
        &format!("touch $D/hangs; until [ -e $D/cancelled ]; do sleep 0.05; done; {off_script}"),
        ALL_ACTIONS,
    );
    let request = FenceAgentRequest { timeout: Duration::from_secs(3600), ..request_for_n2(FenceAgentAction::Off) };
    let cancellation = CancellationToken::new();
    let cancel = async {
        while !dir.join("hangs").exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        cancellation.cancel();
        fs::write(dir.join("cancelled"), "").unwrap();
    };
    let off_readings = OffReadings::default();
    let (report, ()) = tokio::join!(run_cancellable(dir, request, &off_readings, &cancellation), cancel);
    report.reading
}

#[tokio::test]
async fn a_cancelled_request_ends_its_agent_and_repeats_nothing() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(cancel_hanging_off(dir.path(), "sleep 60; touch $D/isoff").await, FenceDeviceResult::TimedOut);
    assert!(!dir.path().join("isoff").exists());
    assert_eq!(fs::read_to_string(dir.path().join("log")).unwrap(), "status n2\noff n2\n");
}

#[tokio::test]
async fn a_cancelled_request_still_switches_off_a_machine_that_it_has_woken_up() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("isoff"), "").unwrap();
    assert_eq!(cancel_hanging_off(dir.path(), "touch $D/isoff").await, FenceDeviceResult::PoweredOff);
}

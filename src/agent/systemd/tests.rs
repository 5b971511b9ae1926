//! Tests units without systemd, and with the real systemd on a node of the lab.

use super::*;
use hafen_model::compat::ProblemWithFix;
use std::fs;
use std::path::Path;

#[tokio::test]
async fn without_systemd_a_unit_is_not_installed() {
    let systemd = Systemd { unit_dir: "/nonexistent".into(), ..Systemd::new() };
    let (status, output) = systemd.run_action(ActionKind::Start, "nginx", Duration::from_secs(5)).await;
    assert_eq!(status, ExecStatus::NotInstalled);
    assert_eq!(output, SystemdError::NotRunning.to_string());
}

/// The tests with real units write unit files and enable them, so they run on a node of the lab, not on this host.
#[test]
fn as_root_real_units_run_on_a_lab_node() {
    let lab = hafen_harness::lab::Lab::with_systemd(1);
    fs::copy(std::env::current_exe().unwrap(), lab.shared().join("tests")).unwrap();
    let command = "/srv/shared/tests systemd::tests::a_real_unit --ignored --test-threads=1";
    let output = lab.node("n1").sh_for(command, Duration::from_secs(120)).ok();
    assert!(output.contains("5 passed"), "{output}");
}

fn assert_is_lab_node() {
    assert!(Path::new("/.hafen-lab-root").exists(), "this test must not change the units of a real host");
}

#[tokio::test]
#[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
async fn a_real_unit_is_run() {
    assert_is_lab_node();
    let unit = format!("hafen-test-{}.service", std::process::id());
    let file = Path::new(RUNTIME_UNIT_DIR).join(&unit);
    fs::write(&file, "[Service]\nExecStart=/bin/sleep 1000\nRestart=always\nRestartSec=100ms\n").unwrap();
    let systemd = Systemd::new();
    let timeout = Duration::from_secs(20);
    let (missing_unit_status, _) = systemd.run_action(ActionKind::Probe, "hafen-no-such-unit", timeout).await;
    assert_eq!(missing_unit_status, ExecStatus::NotInstalled);
    let run_action = async |kind| systemd.run_action(kind, &unit, timeout).await;
    let assert_monitor_exits =
        async |code| assert_eq!(run_action(ActionKind::Monitor).await.0, ExecStatus::Exited(code));
    assert_monitor_exits(7).await;
    let start_result = run_action(ActionKind::Start).await;
    assert_eq!(start_result.0, ExecStatus::Exited(0), "{}", start_result.1);
    assert_monitor_exits(0).await;
    let (deaths, mut death_receiver) = mpsc::channel(4);
    let watch_future = systemd.watch(InstanceId::plain("u"), &unit, deaths);
    let kill_future = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let kill_args = ["kill", "-s", "KILL", &unit];
        assert!(std::process::Command::new("systemctl").args(kill_args).status().unwrap().success());
    };
    tokio::join!(watch_future, kill_future);
    assert!(death_receiver.try_recv().unwrap().description.contains("failed"));
    assert_monitor_exits(1).await;
    assert_eq!(run_action(ActionKind::Stop).await.0, ExecStatus::Exited(0));
    assert_monitor_exits(7).await;
    fs::remove_file(file).unwrap();
    fs::remove_dir_all(Path::new(RUNTIME_UNIT_DIR).join(format!("{unit}.d"))).unwrap();
}

#[tokio::test]
#[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
async fn a_real_unit_that_hangs_times_out_and_one_that_is_enabled_bans_the_node() {
    assert_is_lab_node();
    let unit = format!("hafen-test-hang-{}.service", std::process::id());
    let file = Path::new(RUNTIME_UNIT_DIR).join(&unit);
    let text = "[Service]\nType=notify\nExecStart=/bin/sleep 1000\n[Install]\nWantedBy=multi-user.target\n";
    fs::write(&file, text).unwrap();
    let systemctl = |args: &[&str]| {
        assert!(std::process::Command::new("systemctl").args(args).arg(&unit).status().unwrap().success());
    };
    let systemd = Systemd::new();
    let timeout = Duration::from_secs(20);
    assert_eq!(systemd.run_action(ActionKind::Start, &unit, Duration::from_secs(1)).await.0, ExecStatus::TimedOut);
    systemd.wait_for_pending_job(ActionKind::Start, &unit, timeout).await;
    assert_eq!(systemd.run_action(ActionKind::Stop, &unit, timeout).await.0, ExecStatus::Exited(0));
    assert_eq!(systemd.run_action(ActionKind::Probe, &unit, timeout).await.0, ExecStatus::Exited(7));
    systemctl(&["--runtime", "enable"]);
    for kind in [ActionKind::Probe, ActionKind::Start] {
        let (status, output) = systemd.run_action(kind, &unit, timeout).await;
        assert_eq!(status, ExecStatus::NotInstalled);
        assert_eq!(
            ProblemWithFix::parse(&output).command,
            Some(format!("systemctl disable --runtime {unit}").as_str())
        );
    }
    systemctl(&["--runtime", "disable"]);
    let _ = fs::remove_file(file);
    fs::remove_dir_all(Path::new(RUNTIME_UNIT_DIR).join(format!("{unit}.d"))).unwrap();
}

#[tokio::test]
#[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
async fn a_real_unit_that_systemd_does_not_start_has_its_reason() {
    assert_is_lab_node();
    let systemd = Systemd::new();
    let timeout = Duration::from_secs(20);
    for (name, text, reason_from_systemd) in [
        ("twice", "[Service]\nExecStart=/bin/true\nExecStart=/bin/true\n", "more than one ExecStart="),
        ("typo", "[Service]\nType=exec\nExecStart=/bin/slepe\n", "ExecStart=/bin/slepe of"),
        ("unmet", "[Unit]\nConditionPathExists=/nowhere\n[Service]\nExecStart=/bin/true\n", "/nowhere"),
    ] {
        let unit = format!("hafen-test-{name}.service");
        fs::write(Path::new(RUNTIME_UNIT_DIR).join(&unit), text).unwrap();
        systemd.run_action(ActionKind::Probe, &unit, timeout).await;
        let (status, output) = systemd.run_action(ActionKind::Start, &unit, timeout).await;
        assert_eq!(status, ExecStatus::Exited(1));
        assert!(output.contains(reason_from_systemd), "{output}");
        assert_eq!(systemd.run_action(ActionKind::Stop, &unit, timeout).await.0, ExecStatus::Exited(0));
    }
}

#[tokio::test]
#[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
async fn a_real_unit_is_not_explained_by_an_earlier_run() {
    assert_is_lab_node();
    let unit = "hafen-test-again.service";
    let script = "test -e /run/again && exec sleep 1000; touch /run/again; echo fatal error; sleep 0.2; exit 1";
    fs::write(Path::new(RUNTIME_UNIT_DIR).join(unit), format!("[Service]\nExecStart=/bin/sh -c '{script}'\n")).unwrap();
    let systemd = Systemd::new();
    let run_action = async |kind| systemd.run_action(kind, unit, Duration::from_secs(20)).await;
    run_action(ActionKind::Start).await;
    systemd.wait_until_inactive(unit).await.unwrap();
    assert!(run_action(ActionKind::Monitor).await.1.contains("fatal error"));
    run_action(ActionKind::Stop).await;

    assert_eq!(run_action(ActionKind::Start).await.0, ExecStatus::Exited(0));
    assert!(std::process::Command::new("systemctl").args(["stop", unit]).status().unwrap().success());
    let (status, output) = run_action(ActionKind::Monitor).await;
    assert_eq!((status, output.contains("fatal error")), (ExecStatus::Exited(7), false), "{output}");
}

#[tokio::test]
#[ignore = "run by `as_root_real_units_run_on_a_lab_node`"]
async fn a_real_unit_has_its_own_timeout_for_an_interrupted_stop() {
    assert_is_lab_node();
    let unit = "hafen-test-slow-stop.service";
    let stop_command = "until test -e /run/may-stop; do sleep 0.1; done";
    let text =
        format!("[Service]\nExecStart=/bin/sleep 1000\nExecStop=/bin/sh -c '{stop_command}'\nTimeoutStopSec=1h\n");
    fs::write(Path::new(RUNTIME_UNIT_DIR).join(unit), text).unwrap();
    let default_stop_timeout = Duration::from_millis(100);
    let systemd = Systemd { default_stop_timeout, ..Systemd::new() };
    assert_eq!(systemd.run_action(ActionKind::Start, unit, Duration::from_secs(20)).await.0, ExecStatus::Exited(0));
    assert!(std::process::Command::new("systemctl").args(["stop", "--no-block", unit]).status().unwrap().success());

    let mut wait = std::pin::pin!(systemd.wait_for_pending_job(ActionKind::Stop, unit, default_stop_timeout));
    let early_end = tokio::time::timeout(default_stop_timeout * 10, &mut wait).await;
    assert!(early_end.is_err(), "the wait ended while the unit was still stopping");
    fs::write("/run/may-stop", "").unwrap();
    tokio::time::timeout(Duration::from_secs(20), wait).await.expect("the wait ends with the stop");
}

//! Tests the runner with real agents (Debian's Dummy, Stateful and IPaddr2) and with small scripts that misbehave.

mod health;
mod snapshot;

use super::exit_watcher::describe_exit;
use super::ocf::tests::{promotable_clone, request, resource};
use super::*;
use expect_test::expect;
use hafen_model::{ActionKind, AgentOutcome, AgentRequest, ExecStatus, InstanceId, MonitorResult, Resource};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// A runner with its own directories. Its directory of agents also contains Debian's agents.
struct RunnerFixture {
    dir: tempfile::TempDir,
    runner: AgentRunner,
    deaths: mpsc::Receiver<ProcessDeath>,
}

impl RunnerFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("ocf");
        fs::create_dir_all(root.join("resource.d/test")).unwrap();
        symlink("/usr/lib/ocf/lib", root.join("lib")).unwrap();
        symlink("/usr/lib/ocf/resource.d/heartbeat", root.join("resource.d/heartbeat")).unwrap();
        let (deaths, death_receiver) = mpsc::channel(16);
        let runner = AgentRunner::new(Self::config(dir.path()), deaths).unwrap();
        Self { dir, runner, deaths: death_receiver }
    }

    fn config(dir: &Path) -> RunnerConfig {
        let mut config = RunnerConfig::new(dir.join("data"), dir.join("run"), "n1".into());
        config.ocf_root = dir.join("ocf");
        config.key_file = dir.join("age.key");
        config
    }

    /// Writes an agent `ocf:test:NAME`. `$D` in the script is the directory of this test.
    fn write_agent(&self, name: &str, script: &str) {
        let path = self.dir.path().join("ocf/resource.d/test").join(name);
        fs::write(&path, format!("#!/bin/sh\nD={}\n{script}\n", self.dir.path().display())).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    async fn run(&self, kind: ActionKind, instance: &InstanceId, resource: &Resource) -> AgentOutcome {
        self.runner.run(request(kind, instance.clone(), resource.clone(), None)).await
    }

    /// Replaces the temporary directory of this test with `$D`, so that a text fits a snapshot.
    fn hide_dir(&self, text: &str) -> String {
        text.replace(self.dir.path().to_str().unwrap(), "$D")
    }

    fn read_file(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap_or_default().trim().to_owned()
    }
}

#[tokio::test]
async fn the_real_dummy_starts_runs_and_stops() {
    let fixture = RunnerFixture::new();
    let dummy = resource("ocf:heartbeat:Dummy", &[]);
    let instance = InstanceId::plain("d");
    for (kind, code) in [
        (ActionKind::Probe, 7),
        (ActionKind::Start, 0),
        (ActionKind::Start, 0),
        (ActionKind::Monitor, 0),
        (ActionKind::Stop, 0),
        (ActionKind::Stop, 0),
        (ActionKind::Monitor, 7),
    ] {
        let outcome = fixture.run(kind, &instance, &dummy).await;
        assert_eq!(outcome.status, ExecStatus::Exited(code), "{kind}: {}", outcome.output);
    }
    assert_eq!(fs::read_dir(fixture.dir.path().join("data/journal")).unwrap().count(), 0);
}

#[tokio::test]
async fn the_real_stateful_is_promoted_and_sets_its_score_through_the_shims() {
    let fixture = RunnerFixture::new();
    let fake_hafen_binary = fixture.dir.path().join("hafen");
    fs::write(&fake_hafen_binary, format!("#!/bin/sh\necho \"$@\" >>{}/calls\n", fixture.dir.path().display()))
        .unwrap();
    fs::set_permissions(&fake_hafen_binary, fs::Permissions::from_mode(0o755)).unwrap();
    install_shims(&fixture.dir.path().join("run/shims"), &fake_hafen_binary).unwrap();
    let stateful = resource("ocf:heartbeat:Stateful", &[]);
    let mut monitor_results = Vec::new();
    for kind in [ActionKind::Probe, ActionKind::Start, ActionKind::Promote, ActionKind::Demote, ActionKind::Stop] {
        let instance = InstanceId::numbered("s", 0);
        let outcome =
            fixture.runner.run(request(kind, instance.clone(), stateful.clone(), Some(promotable_clone()))).await;
        assert!(outcome.succeeded(kind) || kind == ActionKind::Probe, "{kind}: {outcome:?}");
        let monitor = request(ActionKind::Monitor, instance, stateful.clone(), Some(promotable_clone()));
        monitor_results.push(fixture.runner.run(monitor).await.monitor_result());
    }
    use MonitorResult::{Running, RunningPromoted, Stopped};
    assert_eq!(monitor_results, [Stopped, Running, RunningPromoted, Running, Stopped]);
    let calls = fixture.read_file("calls");
    assert!(calls.contains("shim crm_attribute -p -v 5") && calls.contains("shim crm_attribute -p -v 10"), "{calls}");
    assert!(calls.ends_with("shim crm_attribute -p -D"), "{calls}");
}

#[tokio::test]
async fn as_root_the_real_ipaddr2_starts_and_stops_without_a_death_event() {
    let mut fixture = RunnerFixture::new();
    let namespace = format!("hafen-agent-{}", std::process::id());
    let run_ip = |args: &str| {
        let status = std::process::Command::new("ip").args(args.split(' ')).status().unwrap();
        assert!(status.success(), "ip {args}");
    };
    run_ip(&format!("netns add {namespace}"));
    run_ip(&format!("-n {namespace} link set lo up"));
    run_ip(&format!("-n {namespace} link add d0 type veth peer name d1"));
    run_ip(&format!("-n {namespace} link set d0 up"));
    run_ip(&format!("-n {namespace} link set d1 up"));
    fixture.write_agent(
        "address",
        &format!("exec ip netns exec {namespace} $OCF_ROOT/resource.d/heartbeat/IPaddr2 \"$@\""),
    );
    let params = [("ip", "192.0.2.50"), ("cidr_netmask", "24"), ("nic", "d0"), ("arp_count", "1"), ("arp_bg", "no")];
    let address_resource = resource("ocf:test:address", &params);
    let instance = InstanceId::plain("ip");
    let mut statuses_and_outputs = Vec::new();
    for kind in [ActionKind::Probe, ActionKind::Start, ActionKind::Monitor, ActionKind::Stop, ActionKind::Monitor] {
        let outcome = fixture.run(kind, &instance, &address_resource).await;
        statuses_and_outputs.push((outcome.status, outcome.output));
    }
    run_ip(&format!("netns delete {namespace}"));
    let statuses: Vec<ExecStatus> = statuses_and_outputs.iter().map(|(status, _)| *status).collect();
    assert_eq!(statuses, [7, 0, 0, 0, 7].map(ExecStatus::Exited), "{statuses_and_outputs:?}");
    assert!(fixture.deaths.try_recv().is_err());
}

#[tokio::test]
async fn an_agent_gets_the_check_level() {
    let fixture = RunnerFixture::new();
    fixture.write_agent("deep", "echo \"$1 ${OCF_CHECK_LEVEL-unset}\" >>$D/calls");
    let with_default_depth = request(ActionKind::Monitor, InstanceId::plain("x"), resource("ocf:test:deep", &[]), None);
    let with_depth = AgentRequest { depth: Some(20), ..with_default_depth.clone() };
    for request in [with_default_depth, with_depth] {
        assert_eq!(fixture.runner.run(request).await.status, ExecStatus::Exited(0));
    }
    assert_eq!(fixture.read_file("calls"), "monitor unset\nmonitor 20");
}

#[tokio::test]
async fn a_missing_agent_is_not_installed_and_a_hanging_one_times_out() {
    let fixture = RunnerFixture::new();
    let instance = InstanceId::plain("x");
    let missing_agent_outcome = fixture.run(ActionKind::Probe, &instance, &resource("ocf:test:missing", &[])).await;
    assert_eq!(missing_agent_outcome.monitor_result(), MonitorResult::NotInstalled);
    fixture.write_agent("hang", "echo started with $OCF_RESKEY_password; sleep 60");
    let mut hanging_stop =
        request(ActionKind::Stop, instance, resource("ocf:test:hang", &[("password", "hunter2")]), None);
    hanging_stop.timeout = Duration::from_millis(300);
    let outcome = fixture.runner.run(hanging_stop).await;
    assert_eq!(outcome.status, ExecStatus::TimedOut);
    assert_eq!(outcome.output, "started with ********\nits timeout is 300ms");
    assert_eq!(fs::read_dir(fixture.dir.path().join("data/journal")).unwrap().count(), 0);
}

#[tokio::test]
async fn an_action_waits_until_the_program_of_an_earlier_daemon_has_ended() {
    let fixture = RunnerFixture::new();
    // The start holds a lock for as long as it lives, and ignores SIGTERM.
    let script = "exec 9>$D/lock; flock -n 9 || exit 1; [ $1 = start ] || exit 7; trap '' TERM; echo yes >$D/began; \
                  exec sleep 60";
    fixture.write_agent("stubborn", script);
    let action = |kind| request(kind, InstanceId::plain("x"), resource("ocf:test:stubborn", &[]), None);
    let start = fixture.runner.run(action(ActionKind::Start));
    let restart = async {
        while fixture.read_file("began").is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let next_runner = AgentRunner::new(RunnerFixture::config(fixture.dir.path()), mpsc::channel(1).0).unwrap();
        tokio::spawn(next_runner.clean_up_interrupted_operations());
        next_runner.run(action(ActionKind::Probe)).await
    };
    let (_, probe) = tokio::join!(start, restart);
    assert_eq!(probe.status, ExecStatus::Exited(7));
}

/// A service with a main process (`master`) and a worker.
const SERVICE_SCRIPT: &str = r#"
case $1 in
start) setsid sh -c 'sleep 1000 & echo $! >'$D'/worker; sleep 0.01; exec sleep 1001' >/dev/null 2>&1 &
       echo $! >$D/master; while ! [ -s $D/worker ]; do sleep 0.01; done ;;
stop) kill -9 $(cat $D/master $D/worker); rm $D/master $D/worker ;;
monitor) kill -0 $(cat $D/master) 2>/dev/null ;;
esac"#;

fn kill(pid: &str) {
    let pid = nix::unistd::Pid::from_raw(pid.parse().unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
}

#[tokio::test]
async fn as_root_the_death_of_a_main_process_is_reported_although_workers_live() {
    let mut fixture = RunnerFixture::new();
    fixture.write_agent("service", SERVICE_SCRIPT);
    let service = resource("ocf:test:service", &[]);
    let instance = InstanceId::plain("svc");
    assert_eq!(fixture.run(ActionKind::Start, &instance, &service).await.status, ExecStatus::Exited(0));
    // The end of a worker causes no event while the main process lives.
    assert!(fixture.deaths.try_recv().is_err());
    kill(&fixture.read_file("master"));
    let death = tokio::time::timeout(Duration::from_secs(5), fixture.deaths.recv()).await.unwrap().unwrap();
    assert_eq!(death.instance, instance);
    assert_eq!(death.description, describe_exit(fixture.read_file("master").parse().ok(), 1));
    // If the init process is slow to reap the killed process, a second event follows, and the monitor after it sees the
    // failure.
    while fixture.run(ActionKind::Monitor, &instance, &service).await.monitor_result() != MonitorResult::Failed {
        tokio::time::timeout(Duration::from_secs(5), fixture.deaths.recv()).await.expect("told again").unwrap();
    }
    // The worker has become a main process, so its end is reported too.
    kill(&fixture.read_file("worker"));
    // The exit of the worker races with the emptying of the cgroup, and either one may be reported.
    let last_descriptions = [describe_exit(fixture.read_file("worker").parse().ok(), 0), describe_exit(None, 0)];
    let last_death = async { while !last_descriptions.contains(&fixture.deaths.recv().await.unwrap().description) {} };
    tokio::time::timeout(Duration::from_secs(5), last_death).await.unwrap();
}

#[tokio::test]
async fn as_root_a_stop_is_no_death_and_an_adopted_instance_is_watched() {
    let mut fixture = RunnerFixture::new();
    fixture.write_agent("service", SERVICE_SCRIPT);
    let service = resource("ocf:test:service", &[]);
    let instance = InstanceId::numbered("svc", 2);
    fixture.run(ActionKind::Start, &instance, &service).await;
    assert_eq!(fixture.run(ActionKind::Stop, &instance, &service).await.status, ExecStatus::Exited(0));
    fixture.run(ActionKind::Start, &instance, &service).await;
    assert!(fixture.deaths.try_recv().is_err());
    // Simulate a restart of the daemon: create a second runner with the same directories.
    let (deaths, mut death_receiver) = mpsc::channel(16);
    let next_runner = AgentRunner::new(RunnerFixture::config(fixture.dir.path()), deaths).unwrap();
    next_runner.watch(&instance, &service.agent).await;
    kill(&fixture.read_file("master"));
    let death = tokio::time::timeout(Duration::from_secs(5), death_receiver.recv()).await.unwrap().unwrap();
    assert_eq!(death.instance, instance);
    kill(&fixture.read_file("worker"));
}

#[tokio::test]
async fn an_action_whose_caller_went_away_runs_to_its_end() {
    let fixture = RunnerFixture::new();
    fixture.write_agent("slow", "sleep 0.3; echo done >$D/done");
    let slow_resource = resource("ocf:test:slow", &[]);
    let instance = InstanceId::plain("slow");
    let abandoned_run = fixture.run(ActionKind::Start, &instance, &slow_resource);
    assert!(tokio::time::timeout(Duration::from_millis(50), abandoned_run).await.is_err());
    let deadline = Instant::now() + Duration::from_secs(10);
    let journal_dir = fixture.dir.path().join("data/journal");
    while fixture.read_file("done").is_empty() || fs::read_dir(&journal_dir).unwrap().count() > 0 {
        assert!(Instant::now() < deadline, "it was dropped, or its journal entry stayed");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn an_action_runs_although_the_data_directory_takes_no_journal_entry() {
    let fixture = RunnerFixture::new();
    fixture.write_agent("fine", "true");
    fs::remove_dir(fixture.dir.path().join("data/journal")).unwrap();
    let outcome = fixture.run(ActionKind::Start, &InstanceId::plain("fine"), &resource("ocf:test:fine", &[])).await;
    assert_eq!(outcome.status, ExecStatus::Exited(0));
}

#[tokio::test]
async fn an_agent_gets_its_secrets_and_they_are_redacted_in_its_output() {
    let fixture = RunnerFixture::new();
    fixture.write_agent(
        "leaky",
        "[ \"$OCF_RESKEY_passwd\" != Pl4nted ] || echo $1 >>$D/given\necho told $OCF_RESKEY_passwd\n\
         case $1 in start) touch $D/up;; stop) rm -f $D/up;; monitor) [ -e $D/up ] || exit 7;; esac",
    );
    let mut leaky_resource = resource("ocf:test:leaky", &[]);
    let encrypted_secret = hafen_model::AgeSecret {
        origin: hafen_model::Origin { file: "db.yaml".into(), line: 7, column: 3 },
        ciphertext_digest: hafen_model::Digest::of(b""),
        recipients: vec!["X25519".into(), "X25519".into()],
        armor: include_str!("../secrets/testdata/for-node.age").into(),
    };
    leaky_resource.secrets.insert("passwd".into(), hafen_model::SecretRef::Age(encrypted_secret));
    let instance = InstanceId::plain("l");
    // Without a key, a probe and a stop still run. All other actions fail.
    let outcome = fixture.run(ActionKind::Probe, &instance, &leaky_resource).await;
    assert_eq!(outcome.monitor_result(), MonitorResult::Stopped, "{}", outcome.output);
    expect![[r#"
        (the agent ran without its secrets: secret `passwd` (db.yaml:7:3) cannot be decrypted: this node has no decryption key (`$D/age.key` does not exist); create one with `hafen keygen`)
        told"#]].assert_eq(&fixture.hide_dir(&outcome.output));
    let mut distinct_outputs = BTreeSet::new();
    for kind in [ActionKind::Start, ActionKind::Monitor, ActionKind::Promote, ActionKind::Reload] {
        let outcome = fixture.run(kind, &instance, &leaky_resource).await;
        assert_eq!(outcome.status, ExecStatus::NotRun, "{kind}");
        distinct_outputs.insert(fixture.hide_dir(&outcome.output));
    }
    expect!["secret `passwd` (db.yaml:7:3) cannot be decrypted: this node has no decryption key (`$D/age.key` does not exist); create one with `hafen keygen`"]
.assert_eq(&Vec::from_iter(distinct_outputs).join("\n"));
    assert!(!fixture.dir.path().join("up").exists(), "it was not run");
    assert_eq!(fixture.run(ActionKind::Stop, &instance, &leaky_resource).await.status, ExecStatus::Exited(0));
    assert_eq!(fixture.read_file("given"), "");
    let key_file = fixture.dir.path().join("age.key");
    fs::write(&key_file, include_str!("../secrets/testdata/node.key")).unwrap();
    fs::set_permissions(&key_file, fs::Permissions::from_mode(0o600)).unwrap();
    for kind in [ActionKind::Probe, ActionKind::Start, ActionKind::Monitor, ActionKind::Stop] {
        let outcome = fixture.run(kind, &instance, &leaky_resource).await;
        assert_eq!(outcome.output.trim(), "told ********", "{kind}");
    }
    assert_eq!(fixture.read_file("given"), "monitor\nstart\nmonitor\nstop");
}

#[tokio::test]
async fn an_agent_knows_its_node_by_the_name_in_the_cluster() {
    let fixture = RunnerFixture::new();
    install_shims(&fixture.dir.path().join("run/shims"), Path::new("/bin/false")).unwrap();
    fixture.write_agent("named", ". $OCF_ROOT/lib/heartbeat/ocf-shellfuncs\nocf_local_nodename >$D/name");
    fixture.run(ActionKind::Start, &InstanceId::plain("d"), &resource("ocf:test:named", &[])).await;
    assert_eq!(fixture.read_file("name"), "n1");
}

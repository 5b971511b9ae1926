//! Tests how health checks change the outcomes of actions.

use super::*;
use hafen_model::{FileSet, FileSetId, FileSets, HealthCheck, HealthCheckMethod};

/// Debian's Dummy, whose health check runs the script `health` in the directory of the test.
struct CheckedService {
    fixture: RunnerFixture,
}

impl CheckedService {
    fn new(script: &str) -> Self {
        let service = Self { fixture: RunnerFixture::new() };
        service.set_check(script);
        service
    }

    fn set_check(&self, script: &str) {
        let dir = self.fixture.dir.path();
        fs::write(dir.join("health"), format!("cd {}; {script}", dir.display())).unwrap();
    }

    async fn run_within(&self, kind: ActionKind, timeout: Duration) -> AgentOutcome {
        let script = self.fixture.dir.path().join("health").display().to_string();
        let method = HealthCheckMethod::Command(vec!["sh".into(), script]);
        let health =
            Some(Box::new(HealthCheck { timeout: Duration::from_secs(30), failures: 2, ..HealthCheck::new(method) }));
        let action = request(kind, InstanceId::plain("d"), resource("ocf:heartbeat:Dummy", &[]), None);
        self.fixture.runner.run(AgentRequest { health, timeout, ..action }).await
    }

    async fn run(&self, kind: ActionKind) -> AgentOutcome {
        self.run_within(kind, Duration::from_secs(60)).await
    }
}

#[tokio::test]
async fn a_start_waits_for_the_health_check() {
    let service = CheckedService::new("echo try >>tries; test $(wc -l <tries) = 3");
    assert_eq!(service.run(ActionKind::Start).await.status, ExecStatus::Exited(0));
    assert_eq!(service.fixture.read_file("tries").lines().count(), 3);
}

#[tokio::test]
async fn a_service_that_never_becomes_healthy_has_failed_to_start_and_is_not_stopped() {
    let service = CheckedService::new("echo no reply; exit 7");
    let outcome = service.run_within(ActionKind::Start, Duration::from_secs(3)).await;
    assert_eq!(outcome.status, ExecStatus::Exited(1));
    expect!["the health check `sh` did not pass in time (its timeout is 3s): no reply"].assert_eq(&outcome.output);
    assert_eq!(service.run(ActionKind::Probe).await.monitor_result(), MonitorResult::Running);
}

#[tokio::test]
async fn a_waiting_start_uses_the_check_of_a_newer_commit() {
    let service = CheckedService::new("touch tried; exit 1");
    let deploy_fix = async {
        while !service.fixture.dir.path().join("tried").exists() {
            tokio::task::yield_now().await;
        }
        let method = HealthCheckMethod::Command(vec!["true".into()]);
        let health = Some(HealthCheck { timeout: Duration::from_secs(30), failures: 2, ..HealthCheck::new(method) });
        let sets = [(FileSetId::Resource("d".into()), FileSet { health, ..FileSet::default() })].into();
        service.fixture.runner.set_deployed_health_checks(FileSets { sets, ..FileSets::default() }.into());
    };
    let (outcome, ()) = tokio::join!(service.run(ActionKind::Start), deploy_fix);
    assert_eq!(outcome.status, ExecStatus::Exited(0), "{outcome:?}");
}

#[tokio::test]
async fn a_start_fails_at_once_if_the_service_ends() {
    let service = CheckedService::new("rm run/resource-agents/Dummy-*; exit 1");
    let outcome = service.run(ActionKind::Start).await;
    assert_eq!(outcome.status, ExecStatus::Exited(1));
    assert!(outcome.output.starts_with("the service ended before its health check passed"), "{outcome:?}");
}

#[tokio::test]
async fn only_failures_in_a_row_fail_a_monitor_and_a_check_that_cannot_run_says_nothing() {
    let service = CheckedService::new("no-such-program");
    assert_eq!(service.run(ActionKind::Start).await.status, ExecStatus::Exited(0));
    expect!["the health check of d cannot be run on n1: a program that it needs is missing or not executable"]
        .assert_eq(&service.fixture.runner.health_warnings().concat());
    use MonitorResult::{Failed, Running};
    for (step, (script, result)) in [
        ("exit 7", Running),
        ("true", Running),
        ("exit 7", Running),
        ("no-such-program", Running),
        ("no-such-program", Running),
        ("exit 7", Failed),
    ]
    .into_iter()
    .enumerate()
    {
        service.set_check(script);
        assert_eq!(service.run(ActionKind::Monitor).await.monitor_result(), result, "step {step}");
    }
    assert_eq!(service.fixture.runner.health_warnings(), Vec::<String>::new());
}

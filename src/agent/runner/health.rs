//! Adds a resource's health check to its actions.
//!
//! A start, promotion or reload succeeds only when the check has passed. A monitor fails when the check has failed
//! several times in a row, unless it fails on all instances. A check with an interval of its own runs between the
//! monitors instead. Probes and stops ignore the check, so its failure never shows that a service is stopped. A check that
//! cannot be run changes no outcome, and is reported as a warning. A start stops waiting for the check if a rollback will
//! stop the instance anyway, or if its guest must leave the node. Nothing fails while the crash recovery of a database
//! advances.

use super::check_failures::RECENT_OUTPUT;
use super::listening_ports;
use super::roles::FAILED_PROMOTED;
use super::{AgentRunner, RunnerInner};
use crate::health::{self, DELAY_AFTER_RELOAD, HealthCheckResult, RETRY_INTERVAL, WhyNotRun};
use hafen_model::{
    ActionKind, AgentOutcome, AgentRequest, ExecStatus, FileSets, HealthCheck, InstanceId, MonitorResult, ResourceId,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// After the first failure, the other instances have not said yet whether their checks fail too.
const MIN_FAILURES_OF_CLONE: u32 = 2;
/// After its timeout, an action looks this often whether the recovery for which it waits still advances.
const RECOVERY_EXTENSION: Duration = Duration::from_secs(30);

/// The instances whose last health check did not pass.
#[derive(Default)]
pub(super) struct HealthRecords {
    records: Mutex<BTreeMap<InstanceId, HealthRecord>>,
    /// The resources whose check fails on all nodes. It fails none of their monitors.
    failing_everywhere: Mutex<BTreeSet<ResourceId>>,
    /// The resources whose check has failed between two monitors. That counts towards no failure.
    failing_between_monitors: Mutex<BTreeSet<ResourceId>>,
    /// The instances that will be stopped as soon as they have started.
    undone_starts: Mutex<BTreeSet<InstanceId>>,
}

#[derive(Default)]
struct HealthRecord {
    /// The number of failures since the check last passed.
    failures: u32,
    /// Set if the check has failed while it failed on all nodes. Such a failure is not counted.
    is_excused: bool,
    /// Set if the last check could not be run.
    why_not_run: Option<WhyNotRun>,
}

impl HealthRecords {
    /// Records the result of a check, and returns the number of failures since the check last passed.
    fn record(&self, instance: &InstanceId, result: &HealthCheckResult) -> u32 {
        let mut records = self.lock();
        let mut record = records.remove(instance).unwrap_or_default();
        match result {
            HealthCheckResult::Passed => return 0,
            // Count from zero again, because the instances will not recover at the same moment.
            HealthCheckResult::Failed(_) if self.is_failing_everywhere(&instance.resource) => {
                record = HealthRecord { is_excused: true, ..HealthRecord::default() };
            }
            HealthCheckResult::Failed(_) => {
                record = HealthRecord { failures: record.failures + 1, ..HealthRecord::default() }
            }
            HealthCheckResult::NotRun(why) => record.why_not_run = Some(why.clone()),
        }
        let failures = record.failures;
        records.insert(instance.clone(), record);
        failures
    }

    fn is_failing_everywhere(&self, resource: &ResourceId) -> bool {
        self.failing_everywhere.lock().unwrap_or_else(PoisonError::into_inner).contains(resource)
    }

    fn is_start_undone(&self, instance: &InstanceId) -> bool {
        self.undone_starts.lock().unwrap_or_else(PoisonError::into_inner).contains(instance)
    }

    fn clear(&self, instance: &InstanceId) {
        self.lock().remove(instance);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<InstanceId, HealthRecord>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AgentRunner {
    /// Tells the runner of a new commit. An action that waits for its health check then uses the check of that commit,
    /// so that fixing a wrong check ends the outage at once, and not at the timeout of the action.
    pub fn set_deployed_health_checks(&self, file_sets: Arc<FileSets>) {
        *self.inner.deployed_file_sets.lock().unwrap_or_else(PoisonError::into_inner) = Some(file_sets);
    }

    /// Runs a check once, without counting a failure towards the monitor.
    pub async fn try_health_check(&self, check: &HealthCheck) -> HealthCheckResult {
        match health::run(&check.method, check.timeout).await {
            HealthCheckResult::Failed(reason) => HealthCheckResult::Failed(self.inner.file_host.store.redact(reason)),
            result => result,
        }
    }

    /// The resources whose last health check on this node has failed.
    pub fn failing_checks(&self) -> BTreeSet<ResourceId> {
        let records = self.inner.health_records.lock();
        let failing_records = records.iter().filter(|(_, record)| record.failures > 0 || record.is_excused);
        let mut resources =
            self.inner.health_records.failing_between_monitors.lock().unwrap_or_else(PoisonError::into_inner).clone();
        resources.extend(failing_records.map(|(instance, _)| instance.resource.clone()));
        resources
    }

    /// Returns whether that is a change.
    pub fn set_checks_failing_between_monitors(&self, resources: BTreeSet<ResourceId>) -> bool {
        let mut current =
            self.inner.health_records.failing_between_monitors.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *current, resources) != *current
    }

    pub fn set_checks_failing_everywhere(&self, resources: BTreeSet<ResourceId>) {
        *self.inner.health_records.failing_everywhere.lock().unwrap_or_else(PoisonError::into_inner) = resources;
    }

    /// These starts no longer wait for their health checks.
    pub fn set_undone_starts(&self, instances: BTreeSet<InstanceId>) {
        *self.inner.health_records.undone_starts.lock().unwrap_or_else(PoisonError::into_inner) = instances;
    }

    /// One warning for each instance on this node whose health check cannot be run. No warning quotes a program.
    pub fn health_warnings(&self) -> Vec<String> {
        let node = &self.inner.config.node;
        let mut warnings = Vec::new();
        for (instance, record) in self.inner.health_records.lock().iter() {
            if let Some(why) = &record.why_not_run {
                warnings.push(format!("the health check of {instance} cannot be run on {node}: {why}"));
            }
        }
        warnings
    }
}

impl RunnerInner {
    /// Runs an action without installing files, and then the health check that the action needs.
    pub(super) async fn run_with_health_check(&self, request: &AgentRequest) -> AgentOutcome {
        let started_at = Instant::now();
        let may_open_ports = request.health.is_some()
            && matches!(request.kind, ActionKind::Start | ActionKind::Promote | ActionKind::Reload);
        let ports_before = if may_open_ports { listening_ports::read() } else { BTreeSet::new() };
        let outcome = self.run_and_check_role(request).await;
        let check = self.health_check_for(request);
        if check.is_none() || matches!(request.kind, ActionKind::Start | ActionKind::Stop) {
            self.health_records.clear(&request.instance);
            self.check_failures.forget(&request.instance.resource);
        }
        let Some(check) = check else { return outcome };
        if !outcome.succeeded(request.kind) {
            return outcome;
        }
        let deadline = started_at + request.timeout;
        let failure = match request.kind {
            ActionKind::Monitor if request.health.as_ref().is_some_and(|check| check.interval.is_some()) => None,
            ActionKind::Monitor => self.check_health_for_monitor(request, &check).await,
            ActionKind::Start | ActionKind::Promote => self.wait_until_healthy(request, deadline, &ports_before).await,
            ActionKind::Reload => {
                tokio::time::sleep_until(deadline.min(Instant::now() + DELAY_AFTER_RELOAD)).await;
                self.wait_until_healthy(request, deadline, &ports_before).await
            }
            ActionKind::Probe
            | ActionKind::Stop
            | ActionKind::Demote
            | ActionKind::Notify
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom => None,
        };
        let Some(failure) = failure else { return AgentOutcome { duration: started_at.elapsed(), ..outcome } };
        let is_promoted =
            request.kind == ActionKind::Promote || outcome.monitor_result() == MonitorResult::RunningPromoted;
        let status = if is_promoted { FAILED_PROMOTED } else { ExecStatus::Exited(1) };
        let output = self.redact_output(request, failure, Vec::new());
        AgentOutcome { status, output, duration: started_at.elapsed() }
    }

    /// Runs the check without the agent. It exits with 0 unless the instance has failed.
    pub(super) async fn run_health_check_only(&self, request: &AgentRequest) -> AgentOutcome {
        let started_at = Instant::now();
        let failure = match self.health_check_for(request) {
            Some(check) => self.check_health_for_monitor(request, &check).await,
            None => None,
        };
        let status = ExecStatus::Exited(i32::from(failure.is_some()));
        let output = self.redact_output(request, failure.unwrap_or_default(), Vec::new());
        AgentOutcome { status, output, duration: started_at.elapsed() }
    }

    /// The health check that fits the installed files. A commit may change a port in both, so a service that still has
    /// its previous files is judged by their check.
    fn health_check_for(&self, request: &AgentRequest) -> Option<HealthCheck> {
        let check_of_request = request.health.as_deref()?;
        let deployed_file_sets = self.deployed_file_sets.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let check_of_target = match &deployed_file_sets {
            Some(file_sets) => file_sets.health_check(&request.instance.resource)?,
            None => check_of_request,
        };
        let records = self.file_host.store.records(&(&request.instance.resource).into()).unwrap_or_default();
        let check = records.health_check(check_of_target)?.clone();
        Some(deployed_file_sets.unwrap_or_default().health_check_on(&self.config.node, &check))
    }

    /// Runs the check once. Returns why the monitor fails, if it does.
    async fn check_health_for_monitor(&self, request: &AgentRequest, check: &HealthCheck) -> Option<String> {
        let result = health::run(&check.method, check.timeout).await;
        self.note_check_result(&request.instance.resource, &request.definition.resource, &result).await;
        let failures = self.health_records.record(&request.instance, &result);
        let HealthCheckResult::Failed(reason) = result else { return None };
        let times = if failures <= 1 { String::new() } else { format!(" {failures} times in a row") };
        let failure = format!("the health check {} failed{times}: {reason}", check.method);
        let min_failures = if request.definition.clone.is_some() { MIN_FAILURES_OF_CLONE } else { 1 };
        if failures < check.failures.max(min_failures) || self.does_recovery_advance(&request.instance.resource).await {
            let why = self.redact_output(request, failure, Vec::new());
            tracing::warn!(resource = %request.instance, why, "unhealthy, but not restarted yet");
            return None;
        }
        Some(self.quote_service(&request.definition.resource, failure, SystemTime::now() - RECENT_OUTPUT).await)
    }

    /// Repeats the check while it fails. Returns why the action fails, if the deadline passes or the service ends.
    async fn wait_until_healthy(
        &self,
        request: &AgentRequest,
        mut deadline: Instant,
        ports_before: &BTreeSet<u16>,
    ) -> Option<String> {
        let began =
            SystemTime::now() - request.timeout.saturating_sub(deadline.saturating_duration_since(Instant::now()));
        let mut last_reason = None;
        loop {
            let check = self.health_check_for(request)?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            let timeout = check.timeout.min(remaining.max(RETRY_INTERVAL));
            let reason = match health::run(&check.method, timeout).await {
                // A check that the deadline has cut short says less than the one before it.
                HealthCheckResult::Failed(reason) if timeout < check.timeout => last_reason.unwrap_or(reason),
                HealthCheckResult::Failed(reason) => reason,
                result => {
                    self.health_records.record(&request.instance, &result);
                    return None;
                }
            };
            if Instant::now() + RETRY_INTERVAL >= deadline
                && self.does_recovery_advance(&request.instance.resource).await
            {
                deadline = Instant::now() + RECOVERY_EXTENSION;
            }
            if Instant::now() + RETRY_INTERVAL >= deadline {
                let timeout = super::timeouts::describe(request);
                let mut failure =
                    format!("the health check {} did not pass in time ({timeout}): {reason}", check.method);
                // A guest has ports of its own.
                if health::is_connection_refused(&reason)
                    && !request.definition.resource.agent.is_guest()
                    && let Some(port) = check.method.port()
                    && let Some(hint) = listening_ports::describe_missing(port, ports_before, &listening_ports::read())
                {
                    failure += &format!("; {hint}");
                }
                return Some(self.quote_service(&request.definition.resource, failure, began).await);
            }
            // A guest may take ten minutes to boot, and one that hangs in its boot must not resist a power-off or a
            // drain for that long. Nor may a service that a commit has broken hold up its rollback.
            if self.must_guest_leave(&request.instance.resource)
                || self.health_records.is_start_undone(&request.instance)
            {
                return None;
            }
            if let Some(output) = self.output_if_service_ended(request, deadline).await {
                return Some(format!("the service ended before its health check passed\n{output}"));
            }
            last_reason = Some(reason);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Monitors the service, and returns the monitor's output if the service no longer runs.
    async fn output_if_service_ended(&self, request: &AgentRequest, deadline: Instant) -> Option<String> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let monitor = AgentRequest { kind: ActionKind::Monitor, timeout, files: None, ..request.clone() };
        let outcome = self.run(monitor).await;
        matches!(outcome.monitor_result(), MonitorResult::Stopped | MonitorResult::Failed).then_some(outcome.output)
    }
}

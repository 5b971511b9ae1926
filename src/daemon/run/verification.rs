//! Watches the instances under verification. Their monitors are too rare for that: a wrong version would be confirmed
//! before the third one has failed.

use crate::shared::{Daemon, lock};
use crate::tasks::sleep_until_next_poll;
use futures_util::future::join_all;
use hafen_agent::{HealthCheckResult, MAX_PARALLEL_HEALTH_CHECKS};
use hafen_api::report::balancers::serving_node;
use hafen_model::ResourceId;
use hafen_reconcile::{BackendSample, ContactSnapshot, FailedCheck, NodeEvent, SymptomDetector};
use hafen_state::port::Log;
use hafen_state::{ClaimKey, Feature, State, Symptom, SymptomKind};
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A check that hangs is a symptom before it has failed, because `stable` may end before its timeout.
const MIN_CHECK_DEADLINE: Duration = Duration::from_secs(1);

struct Watcher {
    daemon: Arc<Daemon>,
    reported_symptoms: Mutex<BTreeSet<Symptom>>,
    /// It grows if slow checks pass, because they would otherwise prevent every confirmation.
    check_deadline: Duration,
}

pub(crate) async fn watch_instances(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    let mut detector = SymptomDetector::default();
    let mut watcher = Watcher { daemon, reported_symptoms: Mutex::default(), check_deadline: MIN_CHECK_DEADLINE };
    loop {
        if lock(&watcher.reported_symptoms).is_empty() && !has_work(&watcher.daemon.log().state()) {
            report_other_failing_checks(&watcher.daemon, BTreeSet::new());
            if states.wait_for(|state| has_work(state)).await.is_err() {
                return;
            }
        }
        let state = watcher.daemon.log().state();
        let started_at = Instant::now();
        let (failed_checks, samples, ()) = tokio::join!(
            watcher.run_checks(&state),
            sample_backends(&watcher.daemon, &state),
            check_other_instances(&watcher.daemon, &state),
        );
        if failed_checks.is_empty() {
            watcher.check_deadline = watcher.check_deadline.max(2 * started_at.elapsed());
        }
        watcher.report(detector.detect(failed_checks, samples));
        sleep_until_next_poll(POLL_INTERVAL).await;
    }
}

/// Backends are sampled at all times, to learn their usual share of errors.
fn has_work(state: &State) -> bool {
    state.has(Feature::Observations) && (state.has_verifications() || super::proxy_reports::has_balancers(state))
}

impl Watcher {
    fn report(&self, symptoms: BTreeSet<Symptom>) {
        let mut reported_symptoms = lock(&self.reported_symptoms);
        if symptoms != *reported_symptoms {
            let _ = self.daemon.parts.events.send(NodeEvent::Symptoms(symptoms.clone()));
            *reported_symptoms = symptoms;
        }
    }

    /// Adds a symptom before the end of the round, unless its instance has one already.
    fn report_early(&self, symptom: Symptom) {
        let mut symptoms = lock(&self.reported_symptoms).clone();
        if !symptoms.iter().any(|other| other.key == symptom.key && other.since == symptom.since) {
            symptoms.insert(symptom);
            self.report(symptoms);
        }
    }

    async fn run_checks(&self, state: &State) -> Vec<FailedCheck> {
        let permits = Semaphore::new(MAX_PARALLEL_HEALTH_CHECKS);
        let mut checks = Vec::new();
        for key in state.claims.keys() {
            if state.has_verifications() && key.node == self.daemon.node_config().name {
                checks.push(self.run_check(state, key, &permits));
            }
        }
        join_all(checks).await.into_iter().flatten().collect()
    }

    async fn run_check(&self, state: &State, key: &ClaimKey, permits: &Semaphore) -> Option<FailedCheck> {
        let files = &state.spec()?.files;
        let check = files.health_check_on(&key.node, files.health_check(&key.instance.resource)?);
        let since = state.verification_start(key)?;
        let _permit = permits.acquire().await;
        let mut running_check = pin!(self.daemon.runner().try_health_check(&check));
        let result = match tokio::time::timeout(self.check_deadline, &mut running_check).await {
            Ok(result) => result,
            Err(_) => {
                self.report_early(Symptom { key: key.clone(), since, kind: SymptomKind::CheckPending });
                running_check.await
            }
        };
        note_result(&self.daemon, state, &key.instance.resource, &result).await;
        let (has_run, why) = match result {
            HealthCheckResult::Passed => return None,
            HealthCheckResult::Failed(why) => (true, why),
            HealthCheckResult::NotRun(why) => (false, why.to_string()),
        };
        tracing::warn!(resource = %key.instance, why, "the new version has not passed its health check");
        Some(FailedCheck::new(&self.daemon.log().state(), key, since, check.failures, has_run))
    }
}

/// Runs the checks of the instances on this node that have no new version, but show what the commit does.
async fn check_other_instances(daemon: &Daemon, state: &State) {
    let Some(spec) = state.spec() else { return };
    let mut checks = Vec::new();
    for (key, _) in state.claims_on(&daemon.node_config().name) {
        if let Some(check) = spec.files.health_check(&key.instance.resource)
            && state.is_checked_for_comparison(key)
        {
            checks.push((key.instance.resource.clone(), spec.files.health_check_on(&key.node, check)));
        }
    }
    let mut failing_resources = BTreeSet::new();
    for batch in checks.chunks(MAX_PARALLEL_HEALTH_CHECKS) {
        let results = join_all(batch.iter().map(|(_, check)| daemon.runner().try_health_check(check))).await;
        for ((resource, _), result) in batch.iter().zip(results) {
            note_result(daemon, state, resource, &result).await;
            if let HealthCheckResult::Failed(_) = result {
                failing_resources.insert(resource.clone());
            }
        }
    }
    report_other_failing_checks(daemon, failing_resources);
}

async fn note_result(daemon: &Daemon, state: &State, name: &ResourceId, result: &HealthCheckResult) {
    if let Some(resource) = state.spec().and_then(|spec| spec.resources.get(name)) {
        daemon.runner().note_check_result(name, resource, result).await;
    }
}

fn report_other_failing_checks(daemon: &Daemon, resources: BTreeSet<ResourceId>) {
    if daemon.runner().set_checks_failing_between_monitors(resources) {
        let _ = daemon.parts.events.send(NodeEvent::FailingChecks(daemon.runner().failing_checks()));
    }
}

async fn sample_backends(daemon: &Daemon, state: &State) -> Vec<BackendSample> {
    let mut samples = Vec::new();
    let Some(spec) = state.spec() else { return samples };
    let contacts = ContactSnapshot::from_table(&daemon.parts.heartbeats.contacts());
    for (name, balancer) in &spec.balancing.balancers {
        if serving_node(state, balancer) != Some(&daemon.node_config().name) {
            continue;
        }
        let report = hafen_agent::proxy_report(name).await;
        let routes = balancer.routes();
        for (key, claim) in balancer.backend_resources().into_iter().flat_map(|resource| state.claims_of(resource)) {
            // A broken link says nothing about the version behind it.
            let is_reachable = key.node == daemon.node_config().name
                || (contacts.hears(&key.node, spec.cluster.detection.suspect_after)
                    && !state.is_backend_link_down(spec, &key.instance.resource, &key.node));
            if is_reachable
                && claim.is_running_and_idle()
                && let Some(statistics) = report.instance(&routes, &key.instance.resource, &key.node)
            {
                let since = state.verification_start(key);
                samples.push(BackendSample { balancer: name.clone(), key: key.clone(), since, statistics });
            }
        }
    }
    samples
}

//! Watches the instances under verification. Their monitors are too rare for that: a wrong version would be confirmed
//! before the third one has failed.

use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use futures_util::future::join_all;
use hafen_agent::{HealthCheckResult, MAX_PARALLEL_HEALTH_CHECKS};
use hafen_api::report::balancers::serving_node;
use hafen_reconcile::{BackendSample, ContactSnapshot, FailedCheck, NodeEvent, SymptomDetector};
use hafen_state::port::Log;
use hafen_state::{ClaimKey, Feature, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn watch_instances(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    let mut detector = SymptomDetector::default();
    let mut reported_symptoms = BTreeSet::new();
    loop {
        if reported_symptoms.is_empty() && states.wait_for(|state| has_work(state)).await.is_err() {
            return;
        }
        let state = daemon.log().state();
        let (failed_checks, samples) = tokio::join!(run_checks(&daemon, &state), sample_backends(&daemon, &state));
        let symptoms = detector.detect(failed_checks, samples);
        if symptoms != reported_symptoms {
            let _ = daemon.parts.events.send(NodeEvent::Symptoms(symptoms.clone()));
            reported_symptoms = symptoms;
        }
        sleep_until_next_poll(POLL_INTERVAL).await;
    }
}

/// Backends are sampled at all times, to learn their usual share of errors.
fn has_work(state: &State) -> bool {
    state.has(Feature::Observations) && (state.has_verifications() || super::proxy_reports::has_balancers(state))
}

async fn run_checks(daemon: &Daemon, state: &State) -> Vec<FailedCheck> {
    let permits = Semaphore::new(MAX_PARALLEL_HEALTH_CHECKS);
    let mut checks = Vec::new();
    for key in state.claims.keys() {
        if state.has_verifications() && key.node == daemon.node_config().name {
            checks.push(run_check(daemon, state, key, &permits));
        }
    }
    join_all(checks).await.into_iter().flatten().collect()
}

async fn run_check(daemon: &Daemon, state: &State, key: &ClaimKey, permits: &Semaphore) -> Option<FailedCheck> {
    let files = &state.spec()?.files;
    let check = files.health_check_on(&key.node, files.health_check(&key.instance.resource)?);
    let since = state.verification_start(key)?;
    let _permit = permits.acquire().await;
    let (has_run, why) = match daemon.runner().try_health_check(&check).await {
        HealthCheckResult::Passed => return None,
        HealthCheckResult::Failed(why) => (true, why),
        HealthCheckResult::NotRun(why) => (false, why.to_string()),
    };
    tracing::warn!(resource = %key.instance, why, "the new version has not passed its health check");
    Some(FailedCheck { key: key.clone(), since, max_failures: check.failures, has_run })
}

async fn sample_backends(daemon: &Daemon, state: &State) -> Vec<BackendSample> {
    let mut samples = Vec::new();
    let Some(spec) = state.spec() else { return samples };
    let contacts = ContactSnapshot::from_table(&daemon.parts.heartbeats.contacts());
    for (name, balancer) in &spec.balancing.balancers {
        if serving_node(state, balancer) != Some(&daemon.node_config().name) {
            continue;
        }
        let mut servers = hafen_agent::proxy_report(name).await.servers.unwrap_or_default();
        for (key, claim) in state.claims_of(&balancer.backend) {
            // A broken link says nothing about the version behind it.
            let is_reachable = key.node == daemon.node_config().name
                || contacts.hears(&key.node, spec.cluster.detection.suspect_after);
            if is_reachable
                && claim.is_running_and_idle()
                && let Some(statistics) = servers.remove(key.node.as_str())
            {
                let since = state.verification_start(key);
                samples.push(BackendSample { balancer: name.clone(), key: key.clone(), since, statistics });
            }
        }
    }
    samples
}

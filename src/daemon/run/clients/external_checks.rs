//! Runs the health checks of the external services that this node may be chosen for.

use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_agent::HealthCheckResult;
use hafen_model::{HealthCheck, NodeId, ResourceId};
use hafen_reconcile::{ExternalCheckResult, NodeEvent};
use hafen_state::State;
use std::sync::Arc;
use tokio::time::MissedTickBehavior;

pub(crate) async fn follow_target(daemon: Arc<Daemon>) {
    let node = &daemon.node_config().name;
    let mut states = daemon.log().watch_state();
    loop {
        let state = states.borrow_and_update().clone();
        let (checks, target) = (checks_on(&state, node), state.target.as_ref().map(|target| target.spec));
        drop(state);
        let run_checks = async {
            join_all(checks.iter().map(|(resource, check)| repeat_check(&daemon, resource, check))).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = run_checks => {}
            result = states.wait_for(|state| state.target.as_ref().map(|target| target.spec) != target) => {
                if result.is_err() {
                    return;
                }
            }
        }
    }
}

fn checks_on(state: &State, node: &NodeId) -> Vec<(ResourceId, HealthCheck)> {
    let mut checks = Vec::new();
    let Some(spec) = state.spec() else { return checks };
    for resource in spec.resources.keys() {
        if let Some(check) = spec.external_check_on(resource, node) {
            checks.push((resource.clone(), spec.files.health_check_on(node, check)));
        }
    }
    checks
}

async fn repeat_check(daemon: &Daemon, resource: &ResourceId, check: &HealthCheck) {
    let mut ticks = tokio::time::interval(check.interval.unwrap_or(HealthCheck::DEFAULT_EXTERNAL_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut had_failed = false;
    loop {
        ticks.tick().await;
        let result = match daemon.runner().try_health_check(check).await {
            HealthCheckResult::Passed => ExternalCheckResult::Passed,
            HealthCheckResult::Failed(why) => ExternalCheckResult::Failed(why),
            HealthCheckResult::NotRun(why) => ExternalCheckResult::NotRun(why.to_string()),
        };
        match &result {
            ExternalCheckResult::Passed => had_failed = false,
            ExternalCheckResult::Failed(_) | ExternalCheckResult::NotRun(_) if had_failed => {}
            ExternalCheckResult::Failed(why) | ExternalCheckResult::NotRun(why) => {
                tracing::info!(%resource, why, "the health check does not pass");
                had_failed = true;
            }
        }
        let _ = daemon.parts.events.send(NodeEvent::ExternalCheckFinished { resource: resource.clone(), result });
    }
}

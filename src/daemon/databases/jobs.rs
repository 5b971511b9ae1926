//! Inspects each built-in database that runs on this node, and repairs it as far as a maintenance allows.

use super::PrimaryFiles;
use super::repair_schedule::RepairSchedule;
use crate::shared::Daemon;
use hafen_agent::{RepairOutcome, RepairScope};
use hafen_model::{Database, Epoch, NodeId, ResourceId};
use hafen_reconcile::NodeEvent;
use hafen_state::{Feature, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::{CancellationToken, DropGuard};

const INSPECTION_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum JobKind {
    Inspect,
    /// A maintenance or another primary begins another job, and so ends a repair that is under way.
    Repair {
        is_in_maintenance: bool,
        primary: Option<NodeId>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Job {
    kind: JobKind,
    resource: ResourceId,
    epoch: Epoch,
}

pub(crate) async fn follow_claims(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    let mut running_jobs: BTreeMap<Job, DropGuard> = BTreeMap::new();
    loop {
        let state = states.borrow_and_update().clone();
        daemon.parts.primary_files.update(&state);
        let jobs = jobs_on(&state, &daemon.node_config().name, &daemon.parts.primary_files);
        drop(state);
        running_jobs.retain(|job, _| jobs.contains_key(job));
        for (job, database) in jobs {
            if running_jobs.contains_key(&job) {
                continue;
            }
            let (daemon, resource, token) = (daemon.clone(), job.resource.clone(), CancellationToken::new());
            match job.kind {
                JobKind::Inspect => tokio::spawn(inspect(daemon, resource, database, token.clone())),
                JobKind::Repair { is_in_maintenance, .. } => {
                    tokio::spawn(repair(daemon, resource, database, is_in_maintenance, token.clone()))
                }
            };
            running_jobs.insert(job, token.drop_guard());
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

fn jobs_on(state: &State, node: &NodeId, primary_files: &PrimaryFiles) -> BTreeMap<Job, Database> {
    let mut jobs = BTreeMap::new();
    let Some(spec) = state.spec() else { return jobs };
    for resource in state.primaries.keys() {
        let Some(database) = spec.files.database(resource) else { continue };
        let Some(claim) = state.claim_on(resource, node) else { continue };
        let is_in_maintenance = state.is_unmanaged_on(resource, node);
        // A server that an operator restarts has a failed claim until the maintenance ends.
        if !claim.is_running() && !is_in_maintenance {
            continue;
        }
        let job = |kind: JobKind| Job { kind, resource: resource.clone(), epoch: claim.epoch };
        jobs.insert(job(JobKind::Inspect), database.clone());
        if database.is_sql_server() && primary_files.is_current(state) {
            let primary = state.node_with_promoted_claim(resource).cloned();
            jobs.insert(job(JobKind::Repair { is_in_maintenance, primary }), database.clone());
        }
    }
    jobs
}

/// Whether this node has the primary, and a synchronous replica would take over if that failed.
fn has_successor(state: &State, resource: &ResourceId, node: &NodeId) -> bool {
    let Some(record) = state.primaries.get(resource).filter(|record| record.sync.is_some()) else { return false };
    state.has(Feature::FailedPrimariesYield)
        && state.serving_primary(resource).is_some_and(|(key, _)| key.node == *node)
        && !state.is_unmanaged_on(resource, node)
        && !record.responsive_replicas().is_empty()
}

/// A run is never cut short, because it takes the events that the program has left.
async fn inspect(daemon: Arc<Daemon>, resource: ResourceId, database: Database, token: CancellationToken) {
    while !token.is_cancelled() {
        let state = daemon.log().watch_state().borrow().clone();
        let (began, has_successor) = (state.index, has_successor(&state, &resource, &daemon.node_config().name));
        drop(state);
        let inspection = daemon.runner().inspect_database(&database, has_successor).await;
        let _ =
            daemon.parts.events.send(NodeEvent::DatabaseInspected { resource: resource.clone(), began, inspection });
        tokio::time::sleep(INSPECTION_INTERVAL).await;
    }
}

async fn repair(
    daemon: Arc<Daemon>,
    resource: ResourceId,
    database: Database,
    is_in_maintenance: bool,
    token: CancellationToken,
) {
    let report = |fault| _ = daemon.parts.events.send(NodeEvent::RepairFault { resource: resource.clone(), fault });
    let (mut schedule, started_at) = (RepairSchedule::default(), Instant::now());
    report(None);
    while !token.is_cancelled() {
        let scope = if is_in_maintenance {
            RepairScope::Maintenance
        } else if schedule.may_copy(started_at.elapsed()) {
            RepairScope::WithCopy
        } else {
            RepairScope::WithoutCopy
        };
        let outcome = daemon.runner().repair_database(&resource, &database, scope, token.cancelled()).await;
        if token.is_cancelled() {
            break;
        }
        if let RepairOutcome::Failed(why) = &outcome {
            tracing::warn!(%resource, why, "the repair of the replication failed");
        }
        let previous_fault = schedule.fault().cloned();
        let pause = schedule.record(outcome, scope == RepairScope::WithCopy, started_at.elapsed());
        if schedule.fault() != previous_fault.as_ref() {
            report(schedule.fault().cloned());
        }
        token.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
}

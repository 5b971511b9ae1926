//! The metrics of `/metrics`. Every node reports on the whole cluster, as far as it knows it.
//!
//! Invariants: a label is a name or a word of hafen's, never a parameter, a reason or the output of a program. A value
//! that is unknown has no sample.

mod families;
mod samples;
pub mod survival;
#[cfg(test)]
mod tests;

pub use families::FAMILIES;

use super::is_lost;
use super::overview::map::placement_table_view;
use crate::types::{
    BackendHealth, Health, JobResultView, MapRow, MapView, MembershipView, ProblemSeverity, StatusView,
};
use families as metric;
use hafen_model::{CloneSpec, ResourceId, Spec};
use hafen_state::{DiskReplicaState, State};
use samples::Samples;
use std::collections::BTreeMap;
use std::sync::Arc;

pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub struct MetricsInput {
    state: Arc<State>,
    status: StatusView,
    map: MapView,
}

impl MetricsInput {
    pub fn new(state: Arc<State>, status: StatusView) -> Self {
        Self { map: placement_table_view(&state, &status), state, status }
    }
}

/// The metrics in the text format of OpenMetrics. `survivable_losses` is None while it is being computed.
pub fn render(input: &MetricsInput, survivable_losses: Option<u32>) -> String {
    let MetricsInput { state, status, map } = input;
    let mut samples = Samples::new(status.cluster.as_deref().unwrap_or_default());
    add_cluster(&mut samples, status);
    add_problems(&mut samples, status);
    if let Some(count) = survivable_losses {
        samples.add(metric::SURVIVABLE_LOSSES, [], count);
    }
    add_nodes(&mut samples, status);
    if let Some(spec) = state.spec() {
        add_resources(&mut samples, spec, status, map);
        add_replicas(&mut samples, spec, state);
        add_replication(&mut samples, status);
    }
    add_failures_and_durations(&mut samples, state);
    add_backups(&mut samples, status);
    add_jobs(&mut samples, status);
    add_disks(&mut samples, status);
    add_balancers(&mut samples, status);
    add_fencing(&mut samples, state, status);
    samples.into_text()
}

fn add_cluster(samples: &mut Samples, status: &StatusView) {
    samples.add(metric::QUORUM, [], status.leader.is_some());
    samples.add(metric::LEADER, [], status.leader.as_ref() == Some(&status.node));
    samples.add(metric::VOTERS, [], status.voters.len() as f64);
    for (health, label) in [
        (Health::Healthy, "healthy"),
        (Health::Converging, "converging"),
        (Health::Unconfigured, "unconfigured"),
        (Health::Degraded, "degraded"),
        (Health::NoQuorum, "no_quorum"),
    ] {
        samples.add(metric::HEALTH, [label], status.health == health);
    }
    samples.add(metric::PROBLEMS, [], status.problems.len() as f64);
    for entry in &status.overrides {
        let age = age_in_seconds(status, entry.since_ms);
        samples.add(metric::OVERRIDE_AGE, [&entry.id.to_string(), &entry.what, &entry.scope], age);
    }
}

fn add_problems(samples: &mut Samples, status: &StatusView) {
    let mut counts: BTreeMap<[&str; 2], u32> = BTreeMap::new();
    for problem in status.problem_details.iter().chain(&status.warning_details) {
        let severity = match problem.severity {
            ProblemSeverity::Warning => "warning",
            ProblemSeverity::Degraded | ProblemSeverity::Other => "degraded",
            ProblemSeverity::Critical => "critical",
        };
        *counts.entry([severity, problem.subject.as_deref().unwrap_or_default()]).or_default() += 1;
    }
    for (labels, count) in counts {
        samples.add(metric::PROBLEM, labels, count);
    }
}

fn add_nodes(samples: &mut Samples, status: &StatusView) {
    for node in &status.nodes {
        samples.add(metric::NODE_ONLINE, [&node.name], node.membership == MembershipView::Online && !is_lost(node));
        samples.add(metric::NODE_LOST, [&node.name], is_lost(node));
        if let Some(version) = &node.version {
            samples.add(metric::NODE_VERSION, [&node.name, version], 1);
        }
        for link in &node.links {
            samples.add(metric::LINK_UP, [&node.name, &link.link.to_string()], link.is_heard());
        }
    }
}

fn add_resources(samples: &mut Samples, spec: &Spec, status: &StatusView, map: &MapView) {
    let mut active_nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for instance in status.resources.iter().filter(|instance| instance.phase.is_some()) {
        active_nodes.entry(instance.resource()).or_default().extend(instance.node.as_deref());
    }
    let clones = spec.clones_by_resource();
    for row in &map.rows {
        let mut nodes = active_nodes.remove(row.name.as_str()).unwrap_or_default();
        nodes.retain(|node| row.marks.get(*node).is_some_and(|mark| mark.serves()));
        let name = ResourceId::new(row.name.as_str());
        let wanted_count = wanted_instance_count(row, clones.get(&name).copied(), map.nodes.len());
        samples.add(metric::RESOURCE_WANTED, [&row.name], wanted_count as f64);
        samples.add(metric::RESOURCE_RUNNING, [&row.name], nodes.len() as f64);
        samples.add(metric::RESOURCE_DOWN, [&row.name], row.is_down());
        for (node, mark) in row.marks.iter().filter(|(_, mark)| mark.serves()) {
            samples.add(metric::RESOURCE_LOCATION, [&row.name, node, mark.word()], 1);
        }
    }
}

fn wanted_instance_count(row: &MapRow, clone: Option<&CloneSpec>, node_count: usize) -> usize {
    match clone {
        _ if row.stopped => 0,
        None => 1,
        Some(clone) => clone.max_instances(node_count, row.homes.as_ref().map_or(node_count, Vec::len)),
    }
}

fn add_replicas(samples: &mut Samples, spec: &Spec, state: &State) {
    for resource in state.primaries.keys().filter(|resource| spec.files.tracks_replicas(resource)) {
        let Some(file_set) = spec.files.of_resource(resource) else { continue };
        for node in file_set.eligible_nodes.keys().filter(|node| state.claim_on(resource, node).is_some()) {
            let is_in_sync = state.replica_behind_reason(spec, resource, node).is_none();
            samples.add(metric::REPLICA_IN_SYNC, [resource.as_str(), node.as_str()], is_in_sync);
        }
    }
    for (name, disk) in
        state.disks.iter().filter(|(_, disk)| disk.orphaned_since_ms.is_none() && disk.location.is_drbd_pair())
    {
        for (node, replica) in &disk.replicas {
            let is_in_sync = replica.state == DiskReplicaState::Current && !disk.outdated_replicas.contains_key(node);
            samples.add(metric::DISK_IN_SYNC, [name.as_str(), node.as_str()], is_in_sync);
        }
    }
}

fn add_replication(samples: &mut Samples, status: &StatusView) {
    for view in &status.replication {
        samples.add(metric::REPLICATION_SYNCHRONOUS, [view.resource.as_str()], view.synchronous);
        for replica in &view.replicas {
            if let Some(bytes) = replica.lag_bytes {
                samples.add(metric::REPLICA_LAG, [view.resource.as_str(), replica.node.as_str()], bytes as f64);
            }
        }
    }
}

fn add_disks(samples: &mut Samples, status: &StatusView) {
    for disk in &status.disks {
        if let Some(percent) = disk.resync_percent {
            samples.add(metric::DISK_RESYNC, [&disk.name], f64::from(percent) / 100.0);
        }
        if let Some(usage) = disk.volume.as_ref().and_then(|volume| volume.usage) {
            samples.add(metric::VOLUME_USED, [&disk.name], usage.used_bytes as f64);
            samples.add(metric::VOLUME_AVAILABLE, [&disk.name], usage.available_bytes as f64);
        }
    }
}

fn add_backups(samples: &mut Samples, status: &StatusView) {
    for guest in &status.guests {
        let Some(backup) = &guest.backup else { continue };
        samples.add(metric::BACKUP_FAILED, [&guest.name], backup.failure.is_some());
        if let Some(last) = &backup.last {
            samples.add(metric::BACKUP_AGE, [&guest.name], status.now_ms.saturating_sub(last.started_ms) as f64 / 1e3);
        }
    }
}

fn add_jobs(samples: &mut Samples, status: &StatusView) {
    for job in &status.jobs {
        let Some(run) = &job.last_run else { continue };
        samples.add(metric::JOB_FAILED, [&job.resource], run.result != JobResultView::Succeeded);
        samples.add(metric::JOB_AGE, [&job.resource], age_in_seconds(status, run.started_ms));
        if let Some(duration_ms) = run.duration_ms {
            samples.add(metric::JOB_DURATION, [&job.resource], seconds(duration_ms));
        }
    }
}

fn add_failures_and_durations(samples: &mut Samples, state: &State) {
    let mut fail_counts: BTreeMap<[&str; 2], f64> = BTreeMap::new();
    for (key, history) in &state.history {
        let labels = [key.instance.resource.as_str(), key.node.as_str()];
        *fail_counts.entry(labels).or_default() += f64::from(history.fail_count);
    }
    for (labels, count) in fail_counts {
        samples.add(metric::RESOURCE_FAILURES, labels, count);
    }
    for (resource, actions) in &state.durations {
        for (action, durations_ms) in actions {
            let Some(&latest_ms) = durations_ms.last() else { continue };
            samples.add(metric::ACTION_DURATION, [resource.as_str(), &action.to_string()], seconds(latest_ms.into()));
        }
    }
}

fn add_balancers(samples: &mut Samples, status: &StatusView) {
    for balancer in &status.balancers {
        for health in [BackendHealth::Up, BackendHealth::Out, BackendHealth::Down, BackendHealth::Unknown] {
            let count = balancer.backends.iter().filter(|backend| backend.health == health).count();
            samples.add(metric::BALANCER_BACKENDS, [&balancer.name, health.as_str()], count as f64);
        }
        for certificate in &balancer.certificates {
            let number = (certificate.index + 1).to_string();
            let remaining_seconds = seconds(certificate.expires_ms) - seconds(status.now_ms);
            for node in &certificate.nodes {
                samples.add(metric::CERTIFICATE_REMAINING, [&balancer.name, &number, node], remaining_seconds);
            }
        }
    }
}

fn add_fencing(samples: &mut Samples, state: &State, status: &StatusView) {
    samples.add(metric::FENCING_ATTEMPTS, [], state.last_attempt.0 as f64);
    for device in &status.devices {
        samples.add(metric::DEVICE_FAILING, [&device.name], !device.failing.is_empty());
        if let Some(checked_ms) = device.checked_ms {
            samples.add(metric::DEVICE_CHECK_AGE, [&device.name], age_in_seconds(status, checked_ms));
        }
    }
    for node in &status.nodes {
        for level in &node.fencing {
            let number = level.level.to_string();
            samples.add(metric::LEVEL_VERIFIED, [&node.name, &number], level.trust.is_some());
            if let Some(verification) = &level.trust {
                samples.add(metric::LEVEL_PROOF_AGE, [&node.name, &number], age_in_seconds(status, verification.at_ms));
            }
        }
    }
}

fn age_in_seconds(status: &StatusView, since_ms: u64) -> f64 {
    seconds(status.now_ms.saturating_sub(since_ms))
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

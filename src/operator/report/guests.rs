//! Builds the API views of guests and their disks, and describes how a commit would affect them.

use super::{problems, volumes};
use crate::report::text::describe_start_after_failure;
use crate::types::{BackupView, DiskView, GuestBackupView, GuestState, GuestView, Problem, ResourceView, Warning};
use crate::{ApiError, ErrorCode};
use hafen_model::spec::guest::{DiskLocation, Guest};
use hafen_model::{DiskId, NodeId, ResourceId, Spec};
use hafen_state::{Claim, DiskRecord, DiskReplicaState, GuestRecord, Phase, State};

/// The node on which a guest runs.
pub fn node_running_guest(state: &State, name: &ResourceId) -> Result<NodeId, ApiError> {
    if state.effective_guest_settings(name).is_none() {
        let known_names = state.spec().into_iter().flat_map(|spec| spec.guests.all.keys()).map(ResourceId::as_str);
        let error = ApiError::new(ErrorCode::NoSuchObject, format!("there is no virtual machine `{name}`"));
        return Err(error.suggest_name(name.as_str(), known_names, "hafen vm list"));
    }
    for (key, claim) in state.claims_of(name) {
        // During a live migration both nodes have a claim, but only one of them runs the guest.
        if !claim.is_migration_cleanup() && claim.phase != Phase::MigratingFrom {
            return Ok(key.node.clone());
        }
    }
    Err(ApiError::new(ErrorCode::Refused, format!("{name} is not running"))
        .hint(format!("`hafen why {name}` shows the cause")))
}

/// The guests in the current manifests, sorted by name. `problems` and `rows` are those of the same status.
pub fn guest_views(state: &State, problems: &[Problem], rows: &[ResourceView]) -> Vec<GuestView> {
    let Some(spec) = state.spec() else { return Vec::new() };
    let mut views: Vec<GuestView> = spec.guests.all.keys().filter_map(|name| guest_view(spec, state, name)).collect();
    for view in &mut views {
        add_cause(view, problems, rows);
    }
    views
}

/// Adds why a guest does not run as desired.
fn add_cause(guest: &mut GuestView, problems: &[Problem], rows: &[ResourceView]) {
    let own_problem = problems.iter().find(|problem| problem.kind.instance() == Some(&guest.name));
    let problem = own_problem.or_else(|| problems.iter().find(|problem| problem.waiting.contains(&guest.name)));
    guest.problem = problem.map(problems::text::view);
    // A failed start leaves no claim behind, and each retry has one only for a moment.
    if own_problem.is_some_and(|problem| problem.kind.failed_on().is_some())
        && guest.parsed_state() != Some(GuestState::Running)
    {
        guest.state = GuestState::Failed.as_str().to_owned();
    }
    if problem.is_some() {
        return;
    }
    let mut own_rows = rows.iter().filter(|row| row.instance == guest.name);
    guest.reason = match guest.node {
        Some(_) => own_rows.find_map(describe_start_after_failure),
        None => own_rows.find(|row| !row.verdict.is_as_desired()).map(|row| row.verdict.reason.clone()),
    };
}

fn guest_view(spec: &Spec, state: &State, name: &ResourceId) -> Option<GuestView> {
    let guest = state.effective_guest_settings(name)?;
    let node = node_running_guest(state, name).ok();
    let claim = node.as_ref().and_then(|node| state.claim_on(name, node));
    let no_record = GuestRecord::default();
    let record = state.guest_record(name).unwrap_or(&no_record);
    let disks = guest.disks.iter().map(|(id, disk)| match &disk.location {
        DiskLocation::Device(path) => path.clone(),
        DiskLocation::Folder(_) | DiskLocation::Volume { .. } | DiskLocation::Rbd(_) => id.to_string(),
    });
    Some(GuestView {
        name: name.to_string(),
        state: guest_state(claim).as_str().to_owned(),
        node: node.as_ref().map(ToString::to_string),
        cpus: guest.cpus,
        memory_mib: guest.memory.0,
        disks: disks.collect(),
        awaits: state.pending_guest_changes(spec, name),
        problem: None,
        reason: None,
        addresses: record.addresses.iter().map(ToString::to_string).collect(),
        hardware_version: Some(guest.hardware_version.number()),
        backup: spec.guests.all.get(name)?.backup.as_ref().map(|_| backup_view(record)),
    })
}

fn backup_view(record: &GuestRecord) -> GuestBackupView {
    let last = record.last_backup.clone();
    let failure = record.failed_backup.as_ref().map(|failed| failed.error.as_deref());
    GuestBackupView {
        last: last.map(|last| BackupView { path: last.path, started_ms: last.started_ms, frozen: last.was_frozen }),
        in_progress: record.is_backup_requested || record.running_backup.is_some(),
        failure: failure.map(|error| error.unwrap_or("it was aborted, because the guest moved or stopped").to_owned()),
    }
}

/// Warns of guests that a backup has frozen, and whose agent has not confirmed the thaw.
pub(crate) fn frozen_guest_warnings(state: &State) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (name, record) in &state.guest_records.guests {
        if record.may_be_frozen && record.running_backup.is_none() {
            let message = format!(
                "{name} may still be frozen for a backup, because its agent does not answer; if it cannot write, run \
                 `hafen vm reboot {name}`"
            );
            warnings.push(Warning { subject: format!("frozen {name}"), message });
        }
    }
    warnings
}

/// Warns of running guests whose scheduled backups do not begin, are aborted again and again, or never end.
pub(crate) fn overdue_backup_warnings(state: &State, now_ms: u64) -> Vec<Warning> {
    let Some(spec) = state.spec() else { return Vec::new() };
    let mut warnings = Vec::new();
    for (name, guest) in &spec.guests.all {
        let Some(schedule) = guest.backup.as_ref().and_then(|policy| policy.schedule.as_ref()) else { continue };
        let Some((key, _)) = state.claims_of(name).find(|(_, claim)| claim.is_running()) else { continue };
        if !state.backup_schedule_start_ms(name).is_some_and(|start_ms| schedule.is_overdue(start_ms, now_ms)) {
            continue;
        }
        let problem = format!("a scheduled backup of {name} is missing");
        let message = if state.is_unmanaged_on(name, &key.node) {
            format!("{problem}, because it is in maintenance or not managed. Next: run `hafen why {name}`")
        } else {
            format!("{problem}. Next: run `hafen vm backup {name}`")
        };
        warnings.push(Warning { subject: format!("backup {name}"), message });
    }
    warnings
}

fn guest_state(claim: Option<&Claim>) -> GuestState {
    match claim {
        None => GuestState::Stopped,
        Some(claim) if claim.phase.is_migrating() => GuestState::Moving,
        Some(claim) if claim.failure.is_some() => GuestState::Failed,
        Some(claim) if claim.phase == Phase::Starting => GuestState::Starting,
        Some(claim) if claim.phase == Phase::Stopping => GuestState::Stopping,
        Some(_) => GuestState::Running,
    }
}

/// All disks, sorted by name. This includes disks that no guest uses any more.
pub fn disk_views(state: &State) -> Vec<DiskView> {
    state.disks.iter().map(|(id, disk_record)| disk_view(state, id, disk_record)).collect()
}

fn disk_view(state: &State, id: &DiskId, disk_record: &DiskRecord) -> DiskView {
    let is_resync_running = disk_record.location.nodes().iter().all(|node| state.is_online(node))
        && disk_record.replicas.values().any(|replica| replica.state == DiskReplicaState::Partial);
    let is_being_filled = disk_record.size.is_some() && !disk_record.created;
    DiskView {
        name: id.to_string(),
        guest: disk_record.guest.to_string(),
        place: disk_record.location.to_string(),
        size_mib: disk_record.size.map(|size| size.0),
        filled: is_being_filled.then_some(disk_record.filled_percent),
        kept_since_ms: disk_record.orphaned_since_ms,
        adopted: disk_record.adopted,
        destroying: disk_record.destroy_pending_on.iter().map(ToString::to_string).collect(),
        troubles: disk_faults(state, disk_record),
        resync_percent: if is_resync_running { disk_record.resync_percent } else { None },
        volume: volumes::volume_view(state, id, disk_record),
    }
}

/// The faults of a disk as messages: disk replicas from which no guest can start, and errors that nodes have reported.
fn disk_faults(state: &State, disk_record: &DiskRecord) -> Vec<String> {
    let mut faults = Vec::new();
    if disk_record.orphaned_since_ms.is_none() {
        for node in disk_record.location.nodes() {
            if let Some(reason) = disk_record.unusable_reason(node) {
                let hint = connection_hint(state, disk_record, node).unwrap_or_default();
                faults.push(format!("the copy on {node} {reason}{hint}"));
            }
        }
    }
    for (node, replica) in &disk_record.replicas {
        if !replica.error.is_empty() {
            faults.push(format!("on {node}: {}", replica.error));
        }
    }
    faults
}

/// Names the address of a copy that is up on an online node, and yet gets no resync.
fn connection_hint(state: &State, disk_record: &DiskRecord, node: &NodeId) -> Option<String> {
    let is_up = |node: &NodeId| {
        state.is_online(node)
            && disk_record.replicas.get(node).is_some_and(|replica| replica.state != DiskReplicaState::Down)
    };
    let peer = disk_record.location.peer_of(node)?;
    if !is_up(node) || !is_up(peer) || disk_record.resync_percent.is_some() || disk_record.has_split_brain {
        return None;
    }
    let address = std::net::SocketAddr::new(state.spec()?.host_address(node)?, disk_record.port);
    Some(format!(" (DRBD on {peer} must reach {address})"))
}

/// Describes how `next_spec` would affect guests and disks, such as a disk that grows or a change that needs a reboot.
/// Starts and stops are not included.
pub fn describe_guest_changes(next_spec: &Spec, state: &State) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, guest) in &next_spec.guests.all {
        // A guest whose start is being retried does not keep running, and gets the changes with the next attempt.
        let is_running = state.claims_of(name).any(|(_, claim)| claim.is_running() || claim.phase.is_migrating());
        if is_running && let Some(changes) = state.pending_guest_changes(next_spec, name) {
            notes.push(format!(
                "{name} keeps running and gets {changes} at its next start; run `hafen vm reboot {name}` to apply this"
            ));
        }
        if is_running && state.started_guests.get(name).is_some_and(|started| guest.cdroms_to_insert(started).is_some())
        {
            notes.push(format!("the CD-ROMs of {name} are changed while it runs"));
        }
        let next_check = next_spec.files.health_check(name);
        if is_running
            && next_check.is_some()
            && state.spec().and_then(|spec| spec.files.health_check(name)) != next_check
        {
            notes.push(format!("the new health check of {name} applies at once, and restarts the guest if it fails"));
        }
        notes.extend(initial_content_notes(state, name, guest));
    }
    notes.extend(volumes::describe_volume_changes(next_spec, state));
    for (id, disk_record) in &state.disks {
        notes.extend(disk_change_note(next_spec, id, disk_record));
    }
    notes
}

/// Names the disks that a commit creates, and the changes that have no effect because they apply only to a new disk.
fn initial_content_notes(state: &State, name: &ResourceId, guest: &Guest) -> Vec<String> {
    let current_guest = state.spec().and_then(|spec| spec.guests.all.get(name));
    let is_created = |id: &DiskId| state.disks.get(id).is_some_and(|record| record.created);
    let mut notes = Vec::new();
    for (id, disk) in guest.disks.iter().filter(|(_, disk)| !matches!(disk.location, DiskLocation::Device(_))) {
        let current_disk = current_guest.and_then(|guest| guest.disks.get(id));
        let backup = disk.image.as_ref().filter(|image| image.is_backup());
        if !state.disks.contains_key(id) {
            let size = disk.size.map(|size| format!(" with {size}")).unwrap_or_default();
            let origin = backup.map(|backup| format!(", from {}", backup.from)).unwrap_or_default();
            notes.push(format!("disk {id} is created {}{size}{origin}", disk.location));
        } else if is_created(id) && backup.is_some() && backup != current_disk.and_then(|disk| disk.image.as_ref()) {
            notes.push(format!("disk {id} exists and keeps its data; `restore` needs a disk with a new name"));
        }
    }
    let has_booted = state.started_guests.get(name).is_some_and(|started| started.cloud_init);
    if has_booted && current_guest.is_some_and(|current| current.login_digest != guest.login_digest) {
        notes.push(format!("cloud-init reads `login` only at the first boot, so change the keys inside {name} too"));
    }
    notes
}

fn disk_change_note(next_spec: &Spec, id: &DiskId, disk_record: &DiskRecord) -> Option<String> {
    let size = disk_record.size?;
    let is_orphaned = disk_record.orphaned_since_ms.is_some();
    match next_spec.disks().find_map(|(_, other_id, disk)| (other_id == id).then_some(disk)) {
        None if is_orphaned || disk_record.location.is_device() => None,
        None => Some(format!(
            "disk {id} is no longer used, but is kept {}; `hafen disk destroy {id}` deletes it",
            disk_record.location
        )),
        Some(_) if is_orphaned => Some(format!("the unused disk {id} is attached again, with its existing data")),
        Some(disk) => {
            let new_size = disk.size.filter(|new_size| *new_size > size)?;
            Some(format!("disk {id} grows from {size} to {new_size}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::{DEFAULT_CONTEXT, planned_status};
    use crate::testing::state_with_target;
    use expect_test::expect;
    use hafen_model::spec::guest::Guest;
    use hafen_model::spec::guest::backup::{BackupPolicy, BackupSchedule};
    use hafen_state::testing::TestCluster;
    use hafen_state::{OverrideKind, OverrideScope};
    use std::time::Duration;

    #[test]
    fn a_running_guest_is_named_when_its_first_backup_is_a_whole_interval_late() {
        const HOUR_MS: u64 = 3_600_000;
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["shop", "stopped"]).add_running(&["shop@n1"]);
        let schedule = BackupSchedule { every: Duration::from_millis(HOUR_MS), at: 0, zone: "UTC".into() };
        let backup = Some(BackupPolicy { directory: "/backups".into(), keep: 1, schedule: Some(schedule) });
        for name in ["shop", "stopped"] {
            cluster.spec.guests.all.insert(name.into(), Guest { backup: backup.clone(), ..Guest::default() }.into());
        }
        let warnings_after = |cluster: &TestCluster, hours: u64| {
            let state = state_with_target(cluster);
            let warnings =
                overdue_backup_warnings(&state, state.target.as_ref().unwrap().accepted_ms + hours * HOUR_MS);
            String::from_iter(warnings.into_iter().map(|warning| warning.message))
        };
        assert_eq!(warnings_after(&cluster, 1), "");
        expect!["a scheduled backup of shop is missing. Next: run `hafen vm backup shop`"]
            .assert_eq(&warnings_after(&cluster, 2));
        cluster.add_override(OverrideScope::Node("n1".into()), OverrideKind::Maintenance);
        expect![
            "a scheduled backup of shop is missing, because it is in maintenance or not managed. Next: run `hafen why shop`"
        ]
        .assert_eq(&warnings_after(&cluster, 2));
    }

    #[test]
    fn a_guest_that_starts_after_a_failure_has_the_next_step_of_the_status() {
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["shop"]).probe_all().add_running(&["shop@n1"]);
        cluster.state.claims.values_mut().for_each(|claim| claim.phase = hafen_state::Phase::Starting);
        cluster.add_history("shop@n1", 1);
        let status = planned_status(&cluster, DEFAULT_CONTEXT);
        expect!["converging: shop has failed, and is starting: failed. Next: run `hafen logs shop`"]
            .assert_eq(&status.summary);
        let mut guest = GuestView { name: "shop".into(), node: Some("n1".into()), ..GuestView::default() };
        add_cause(&mut guest, &status.detected_problems, &status.resources);
        assert_eq!(guest.cause().as_deref(), status.summary.strip_prefix("converging: "));
    }

    #[test]
    fn a_guest_that_is_down_has_the_cause_that_the_status_names() {
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["shop", "wiki", "lab"]).probe_all().add_order("shop", "wiki");
        cluster.add_history("shop@n1", 3).last_failure = "start of shop@n1 failed: no KVM".into();
        cluster.add_override(OverrideScope::Resource("lab".into()), OverrideKind::Stop);
        let status = planned_status(&cluster, DEFAULT_CONTEXT);
        let [failed, waiting, stopped] = ["shop", "wiki", "lab"].map(|name| {
            let mut guest = GuestView { name: name.into(), state: "stopped".into(), ..GuestView::default() };
            add_cause(&mut guest, &status.detected_problems, &status.resources);
            guest
        });
        assert_eq!(
            (failed.parsed_state(), failed.problem.as_ref()),
            (Some(GuestState::Failed), status.causes().next())
        );
        assert_eq!((waiting.parsed_state(), &waiting.problem), (Some(GuestState::Stopped), &failed.problem));
        assert_eq!((stopped.parsed_state(), stopped.problem), (Some(GuestState::Stopped), None));
        expect![[r#"stopped by root, reason "a test"; to start it, run `hafen start lab`"#]]
            .assert_eq(&stopped.reason.unwrap());
    }
}

//! Guests and their disks for people: their views, what a commit means for them, and an operator's orders.

use crate::operate::PreparedOperation;
use crate::types::{DiskView, GuestView, WaitFor};
use crate::{ApiError, ErrorCode};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use hafen_model::spec::guest::DiskLocation;
use hafen_model::text::suggest;
use hafen_model::{DiskId, LogIndex, NodeId, ResourceId, Spec, duration};
use hafen_state::{Command, DiskCommand, DiskDecision, DiskRecord, Entry, Phase, State};
use std::time::Duration;

/// The header that names an open console.
pub const CONSOLE_HEADER: &str = "hafen-console";

/// An open console: its name, to which keys are sent, and its output.
pub struct OpenConsole {
    pub id: String,
    pub output: Body,
}

impl IntoResponse for OpenConsole {
    fn into_response(self) -> Response {
        let headers = [(CONSOLE_HEADER, self.id), ("content-type", "application/octet-stream".to_owned())];
        (axum::Extension(hafen_net::EndlessResponse), headers, self.output).into_response()
    }
}

fn not_found_error<'a>(
    kind: &str,
    name: &str,
    known_names: impl IntoIterator<Item = &'a str>,
    list_command: &str,
) -> ApiError {
    let hint = suggest::closest_match(name, known_names)
        .map_or(format!("`{list_command}` lists them"), |nearest| format!("did you mean `{nearest}`?"));
    ApiError::new(ErrorCode::NoSuchObject, format!("there is no {kind} `{name}`")).hint(hint)
}

/// The node on which a guest runs.
pub fn host_of(state: &State, name: &ResourceId) -> Result<NodeId, ApiError> {
    if state.effective_guest(name).is_none() {
        let known_names = state.spec().into_iter().flat_map(|spec| spec.guests.all.keys()).map(ResourceId::as_str);
        return Err(not_found_error("guest", name.as_str(), known_names, "hafen vm list"));
    }
    let running_claim =
        state.claims_of(name).find(|(_, claim)| !claim.is_migration_cleanup() && claim.phase != Phase::MigratingFrom);
    running_claim.map(|(key, _)| key.node.clone()).ok_or_else(|| {
        ApiError::new(ErrorCode::Refused, format!("{name} does not run")).hint(format!("`hafen why {name}`"))
    })
}

pub fn guest_views(state: &State) -> Vec<GuestView> {
    let Some(spec) = state.spec() else { return Vec::new() };
    let guest_view = |name: &ResourceId| {
        let (guest, node) = (state.effective_guest(name)?, host_of(state, name).ok());
        let status = match node.as_ref().and_then(|node| state.claim_on(name, node)) {
            None => "stopped",
            Some(claim) if claim.phase.is_migrating() => "moving",
            Some(claim) if claim.failure.is_some() => "failed",
            Some(claim) if claim.phase == Phase::Starting => "starting",
            Some(claim) if claim.phase == Phase::Stopping => "stopping",
            Some(_) => "running",
        };
        let disks = guest.disks.iter().map(|(id, disk)| match &disk.location {
            DiskLocation::Device(path) => path.clone(),
            DiskLocation::Folder(_) | DiskLocation::Volume { .. } | DiskLocation::Rbd(_) => id.to_string(),
        });
        Some(GuestView {
            name: name.to_string(),
            state: status.to_owned(),
            node: node.map(|node| node.to_string()),
            cpus: guest.cpus,
            memory_mib: guest.memory.0,
            disks: disks.collect(),
            awaits: state.pending_guest_changes(spec, name),
        })
    };
    spec.guests.all.keys().filter_map(guest_view).collect()
}

pub fn disk_views(state: &State) -> Vec<DiskView> {
    let disk_view = |(id, record): (&DiskId, &DiskRecord)| {
        let is_in_use = |_: &&NodeId| record.orphaned_since_ms.is_none();
        let unusable_replicas = record
            .place
            .nodes()
            .iter()
            .filter(is_in_use)
            .filter_map(|node| Some(format!("its copy on {node} {}", record.unusable_reason(node)?)));
        let faulty_replicas = record.copies.iter().filter(|(_, replica)| !replica.error.is_empty());
        DiskView {
            name: id.to_string(),
            guest: record.guest.to_string(),
            place: record.place.to_string(),
            size_mib: record.size.map(|size| size.0),
            filled: (record.size.is_some() && !record.created).then_some(record.filled_percent),
            kept_since_ms: record.orphaned_since_ms,
            adopted: record.adopted,
            destroying: record.destroy_pending_on.iter().map(ToString::to_string).collect(),
            troubles: unusable_replicas
                .chain(faulty_replicas.map(|(node, replica)| format!("on {node}: {}", replica.error)))
                .collect(),
        }
    };
    state.disks.iter().map(disk_view).collect()
}

/// What a commit does to guests and disks, apart from starts and stops.
pub fn change_notes(next_spec: &Spec, state: &State) -> Vec<String> {
    let pending_changes = next_spec.guests.all.keys().filter_map(|name| {
        Some(format!(
            "{name} runs on, and gets {} at its next start: `hafen vm reboot {name}`",
            state.pending_guest_changes(next_spec, name)?
        ))
    });
    let disk_notes = state.disks.iter().filter_map(|(id, record)| {
        let size = record.size?;
        match next_spec.guests.all.values().find_map(|guest| guest.disks.get(id)) {
            None if record.orphaned_since_ms.is_some() => None,
            None => Some(format!("the disk {id} is kept {}; `hafen vm disk destroy {id}` destroys it", record.place)),
            Some(_) if record.orphaned_since_ms.is_some() => {
                Some(format!("the kept disk {id} is used again, with its data"))
            }
            Some(disk) => disk
                .size
                .filter(|new_size| *new_size > size)
                .map(|new_size| format!("the disk {id} grows from {size} to {new_size}")),
        }
    });
    pending_changes.chain(disk_notes).collect()
}

/// The command of an operator's order. It is tried on a copy of the state, so that a dry run is refused like the order.
pub fn prepare_disk_order(
    state: &State,
    disk: &str,
    order: DiskDecision,
    by: &str,
    dry_run: bool,
) -> Result<PreparedOperation, ApiError> {
    let Some(record) = state.disks.get(disk) else {
        return Err(not_found_error("disk", disk, state.disks.keys().map(DiskId::as_str), "hafen vm disk list"));
    };
    let (size, place) = (record.size.unwrap_or_default(), &record.place);
    let format_age = |ms: u64| duration::format(Duration::from_secs(state.now_ms.saturating_sub(ms) / 1_000));
    let summary = match (&order, dry_run) {
        (DiskDecision::Destroy, true) => format!("would destroy {size} {place}, last used by {}", record.guest),
        (DiskDecision::Destroy, false) => format!("destroying {size} {place}"),
        (DiskDecision::Adopt, _) => {
            format!("{} {} what lies {place} as {disk}", record.guest, if dry_run { "would use" } else { "uses" })
        }
        (DiskDecision::Accept(node), _) => {
            let data_loss = match record.behind.get(node) {
                Some(behind) => {
                    format!("it fell behind {} ago, and lacks all writes since", format_age(behind.since_ms))
                }
                None => "it lacks what only the other copy has".to_owned(),
            };
            format!("the copy on {node} {}; {data_loss}", if dry_run { "would count" } else { "counts" })
        }
    };
    let commands = vec![Command::Disk(DiskCommand::Order { disk: disk.into(), by: by.to_owned(), order })];
    let entry = Entry { at_ms: state.now_ms, commands: commands.clone() };
    state.clone().apply(LogIndex(state.index.0 + 1), &entry).0.into_iter().try_for_each(|result| result)?;
    Ok(PreparedOperation { commands, wait_for: WaitFor::Nothing, summary, stop_warnings: Vec::new() })
}

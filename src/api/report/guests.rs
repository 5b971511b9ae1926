//! Guests and their disks for people: their views, what a commit means for them, and an operator's orders.

use crate::operate::Ready;
use crate::types::{DiskView, GuestView, WaitFor};
use crate::{ApiError, ErrorCode};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use hafen_model::spec::guest::{Place, Size};
use hafen_model::text::suggest;
use hafen_model::{DiskId, LogIndex, NodeId, ResourceId, Spec, duration};
use hafen_state::{Command, DiskCommand, DiskOrder, DiskRecord, Entry, Phase, State};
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
        (axum::Extension(hafen_net::Endless), headers, self.output).into_response()
    }
}

fn unknown<'a>(what: &str, name: &str, known: impl IntoIterator<Item = &'a str>, list: &str) -> ApiError {
    let hint =
        suggest::nearest(name, known).map_or(format!("`{list}` lists them"), |near| format!("did you mean `{near}`?"));
    ApiError::new(ErrorCode::NoSuchObject, format!("there is no {what} `{name}`")).hint(hint)
}

/// The node on which a guest runs.
pub fn host_of(state: &State, name: &ResourceId) -> Result<NodeId, ApiError> {
    if state.guest(name).is_none() {
        let known = state.spec().into_iter().flat_map(|spec| spec.guests.all.keys()).map(ResourceId::as_str);
        return Err(unknown("guest", name.as_str(), known, "hafen vm list"));
    }
    let runs = state.claims_of(name).find(|(_, claim)| !claim.is_cleanup() && claim.phase != Phase::MigratingFrom);
    runs.map(|(key, _)| key.node.clone()).ok_or_else(|| {
        ApiError::new(ErrorCode::Refused, format!("{name} does not run")).hint(format!("`hafen why {name}`"))
    })
}

pub fn guests(state: &State) -> Vec<GuestView> {
    let Some(spec) = state.spec() else { return Vec::new() };
    let view = |name: &ResourceId| {
        let (guest, node) = (state.guest(name)?, host_of(state, name).ok());
        let word = match node.as_ref().and_then(|node| state.claim_on(name, node)) {
            None => "stopped",
            Some(claim) if claim.phase.migrates() => "moving",
            Some(claim) if claim.failure.is_some() => "failed",
            Some(claim) if claim.phase == Phase::Starting => "starting",
            Some(claim) if claim.phase == Phase::Stopping => "stopping",
            Some(_) => "running",
        };
        let disks = guest.disks.iter().map(|(id, disk)| match &disk.place {
            Place::Device(path) => path.clone(),
            Place::Folder(_) | Place::Volume { .. } | Place::Rbd(_) => id.to_string(),
        });
        Some(GuestView {
            name: name.to_string(),
            state: word.to_owned(),
            node: node.map(|node| node.to_string()),
            cpus: guest.cpus,
            memory_mib: guest.memory.0,
            disks: disks.collect(),
            awaits: state.awaited(spec, name),
        })
    };
    spec.guests.all.keys().filter_map(view).collect()
}

pub fn disks(state: &State) -> Vec<DiskView> {
    let view = |(id, record): (&DiskId, &DiskRecord)| {
        let is_used = |_: &&NodeId| record.kept_since_ms.is_none();
        let lacks = record
            .place
            .nodes()
            .iter()
            .filter(is_used)
            .filter_map(|node| Some(format!("its copy on {node} {}", record.lack(node)?)));
        let troubled = record.copies.iter().filter(|(_, copy)| !copy.trouble.is_empty());
        DiskView {
            name: id.to_string(),
            guest: record.guest.to_string(),
            place: record.place.to_string(),
            size_mib: record.size.map(|size| size.0),
            filled: (record.size.is_some() && !record.made).then_some(record.filled),
            kept_since_ms: record.kept_since_ms,
            adopted: record.adopted,
            destroying: record.doomed.iter().map(ToString::to_string).collect(),
            troubles: lacks.chain(troubled.map(|(node, copy)| format!("on {node}: {}", copy.trouble))).collect(),
        }
    };
    state.disks.iter().map(view).collect()
}

impl DiskView {
    /// Size, place and condition in one line.
    pub fn words(&self) -> String {
        let size = self.size_mib.map_or("to be made".to_owned(), |mib| Size(mib).to_string());
        let doing = match (self.filled, self.kept_since_ms) {
            _ if !self.destroying.is_empty() => Some(format!("to be destroyed on {}", self.destroying.join(" and "))),
            (_, Some(_)) => Some(format!("kept, last used by {}", self.guest)),
            (Some(percent), None) => Some(format!("being filled: {percent} %")),
            (None, None) => None,
        };
        [format!("{size} {}", self.place)]
            .into_iter()
            .chain(doing)
            .chain(self.troubles.clone())
            .collect::<Vec<_>>()
            .join("; ")
    }

    pub fn problem(&self) -> Option<String> {
        let troubles = Some(self.troubles.join("; ")).filter(|text| !text.is_empty() && self.filled.is_none())?;
        Some(format!("the disk {}: {troubles}. Next: `hafen vm disk list`", self.name))
    }
}

/// What a commit does to guests and disks, apart from starts and stops.
pub fn notes(next: &Spec, state: &State) -> Vec<String> {
    let waits = next.guests.all.keys().filter_map(|name| {
        Some(format!(
            "{name} runs on, and gets {} at its next start: `hafen vm reboot {name}`",
            state.awaited(next, name)?
        ))
    });
    let disks = state.disks.iter().filter_map(|(id, record)| {
        let size = record.size?;
        match next.guests.all.values().find_map(|guest| guest.disks.get(id)) {
            None if record.kept_since_ms.is_some() => None,
            None => Some(format!("the disk {id} is kept {}; `hafen vm disk destroy {id}` destroys it", record.place)),
            Some(_) if record.kept_since_ms.is_some() => {
                Some(format!("the kept disk {id} is used again, with its data"))
            }
            Some(disk) => {
                disk.size.filter(|new| *new > size).map(|new| format!("the disk {id} grows from {size} to {new}"))
            }
        }
    });
    waits.chain(disks).collect()
}

/// The command of an operator's order. It is tried on a copy of the state, so that a dry run is refused like the order.
pub fn order(state: &State, disk: &str, order: DiskOrder, by: &str, dry_run: bool) -> Result<Ready, ApiError> {
    let Some(record) = state.disks.get(disk) else {
        return Err(unknown("disk", disk, state.disks.keys().map(DiskId::as_str), "hafen vm disk list"));
    };
    let (size, place) = (record.size.unwrap_or_default(), &record.place);
    let ago = |ms: u64| duration::format(Duration::from_secs(state.now_ms.saturating_sub(ms) / 1_000));
    let summary = match (&order, dry_run) {
        (DiskOrder::Destroy, true) => format!("would destroy {size} {place}, last used by {}", record.guest),
        (DiskOrder::Destroy, false) => format!("destroying {size} {place}"),
        (DiskOrder::Adopt, _) => {
            format!("{} {} what lies {place} as {disk}", record.guest, if dry_run { "would use" } else { "uses" })
        }
        (DiskOrder::Accept(node), _) => {
            let lost = match record.behind.get(node) {
                Some(behind) => format!("it fell behind {} ago, and lacks all writes since", ago(behind.since_ms)),
                None => "it lacks what only the other copy has".to_owned(),
            };
            format!("the copy on {node} {}; {lost}", if dry_run { "would count" } else { "counts" })
        }
    };
    let commands = vec![Command::Disk(DiskCommand::Order { disk: disk.into(), by: by.to_owned(), order })];
    let entry = Entry { at_ms: state.now_ms, commands: commands.clone() };
    state.clone().apply(LogIndex(state.index.0 + 1), &entry).0.into_iter().try_for_each(|answer| answer)?;
    Ok(Ready { commands, wait_for: WaitFor::Nothing, summary, stops: Vec::new() })
}

//! What the cluster knows about each guest besides its claims and disks: its addresses, media and backups, and how an
//! operator wants it stopped.
//!
//! Invariants:
//! - only the node that runs a guest, with no operation in progress, reports on it;
//! - a backup counts only if that node has run the guest without interruption from the backup's start to its end;
//! - a guest counts as frozen from before it is asked to freeze, so that whichever node runs it next thaws it.

use super::guest_hosts::HostReport;
use crate::apply::{ApplyContext, truncate};
use crate::{EventKind, Feature, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::DiskImage;
use hafen_model::{BootId, InstanceId, LogIndex, NodeId, OverrideId, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// How many addresses of a guest are kept. Its agent is not trusted, and may report any number.
pub const MAX_GUEST_ADDRESSES: usize = 8;
/// Backups share the bandwidth of a node's storage with its guests.
const MAX_BACKUPS_PER_NODE: usize = 2;
/// How long after its start a scheduled backup that has not succeeded is tried again.
const BACKUP_RETRY_PAUSE_MS: u64 = 10 * 60_000;
pub(super) const MAX_ERROR_CHARS: usize = 300;

/// This is stored as JSON, so a new field needs only a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GuestRecords {
    pub guests: BTreeMap<ResourceId, GuestRecord>,
    pub hosts: BTreeMap<NodeId, HostReport>,
    /// The entry with which an operator has last asked all hosts to check themselves.
    pub host_check_requested_at: LogIndex,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GuestRecord {
    /// What the guest's agent has reported since the guest booted.
    pub addresses: Vec<IpAddr>,
    /// Why the CD-ROMs of the target are not in the guest's drives.
    pub media_error: Option<String>,
    pub is_backup_requested: bool,
    pub running_backup: Option<RunningBackup>,
    pub last_backup: Option<Backup>,
    /// The last backup, unless it has succeeded.
    pub failed_backup: Option<FailedBackup>,
    pub may_be_frozen: bool,
    /// The override that stops the guest, if it means more than a shutdown.
    pub stop: Option<(OverrideId, GuestStopKind)>,
    pub changed_at: LogIndex,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningBackup {
    pub node: NodeId,
    pub backup: Backup,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The directory that has the backup when it is complete.
    pub path: String,
    /// The moment that the backup shows, in ms since 1970.
    pub started_ms: u64,
    /// Whether the guest's file systems were frozen at that moment. Otherwise they are as after a power cut.
    pub was_frozen: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedBackup {
    pub started_ms: u64,
    /// The last error. None if moves, stops or lost nodes have only aborted backups since the last complete one.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestStopKind {
    /// The override ends as soon as the guest has stopped.
    Reboot,
    /// The guest is not asked to shut down.
    PowerOff,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestCommand {
    Report {
        guest: ResourceId,
        node: NodeId,
        boot: BootId,
        report: GuestReport,
    },
    RequestBackup {
        guest: ResourceId,
        by: String,
    },
    /// Qualifies the `Stop` override that the previous command has set.
    Stop {
        guest: ResourceId,
        kind: GuestStopKind,
    },
    RequestHostCheck,
    ReportHost {
        node: NodeId,
        boot: BootId,
        report: HostReport,
    },
}

/// A [`DiskImage`] in a log entry. The binary format of entries needs every field, and a `DiskImage` omits empty ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InsertedImage {
    from: String,
    sha256: String,
    sha512: Option<String>,
}

impl From<&DiskImage> for InsertedImage {
    fn from(image: &DiskImage) -> Self {
        let DiskImage { from, sha256, sha512 } = image.clone();
        Self { from, sha256, sha512 }
    }
}

impl From<&InsertedImage> for DiskImage {
    fn from(image: &InsertedImage) -> Self {
        let InsertedImage { from, sha256, sha512 } = image.clone();
        Self { from, sha256, sha512 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestReport {
    Addresses(Vec<IpAddr>),
    /// These CD-ROMs are now in the guest's drives.
    MediaChanged(Vec<InsertedImage>),
    MediaChangeFailed(String),
    /// The node is about to begin a backup, and does so only if this is accepted.
    BackupBegins {
        started_ms: u64,
        will_freeze: bool,
    },
    Thawed,
    BackupCompleted {
        started_ms: u64,
        was_frozen: bool,
    },
    BackupFailed {
        started_ms: u64,
        error: String,
    },
}

impl State {
    pub fn guest_record(&self, name: &ResourceId) -> Option<&GuestRecord> {
        self.guest_records.guests.get(name)
    }

    /// Whether this node runs the guest, and no operation on it is in progress.
    pub fn is_guest_idle_on(&self, name: &ResourceId, node: &NodeId) -> bool {
        self.claim_on(name, node).is_some_and(|claim| claim.is_running_and_idle())
    }

    /// The guests of the target, and those that still run, whose hardware has the first version.
    pub fn guests_with_first_hardware_version(&self) -> BTreeSet<ResourceId> {
        let mut guests = BTreeMap::from_iter(&self.started_guests);
        guests.extend(self.spec().into_iter().flat_map(|spec| &spec.guests.all));
        guests
            .into_iter()
            .filter(|(_, guest)| guest.hardware_version.is_first())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Whether an operator wants the guest off without a shutdown.
    pub fn must_power_off_guest(&self, name: &ResourceId) -> bool {
        self.guest_record(name).is_some_and(|record| matches!(record.stop, Some((_, GuestStopKind::PowerOff))))
    }

    /// Whether a guest that starts on this node is to be stopped or moved as soon as it has started.
    pub fn must_guest_leave(&self, name: &ResourceId, node: &NodeId) -> bool {
        let assignment = self.assignment.get(&InstanceId::plain(name.clone()));
        self.effective_guest_settings(name).is_some() && assignment.is_none_or(|assigned| assigned.to.node != *node)
    }

    /// The CD-ROMs that must be put into the drives of a guest that runs on this node.
    pub fn cdroms_to_insert(&self, name: &ResourceId, node: &NodeId) -> Option<&[DiskImage]> {
        if !self.is_guest_idle_on(name, node) || self.is_unmanaged_on(name, node) {
            return None;
        }
        self.spec()?.guests.all.get(name)?.cdroms_to_insert(self.started_guests.get(name)?)
    }

    /// Whether an operator or the schedule wants a backup of the guest at this time, in ms since 1970.
    pub fn is_backup_due(&self, name: &ResourceId, now_ms: u64) -> bool {
        let Some(spec) = self.spec() else { return false };
        let Some(policy) = spec.guests.all.get(name).and_then(|guest| guest.backup.as_ref()) else { return false };
        let no_record = GuestRecord::default();
        let record = self.guest_record(name).unwrap_or(&no_record);
        if record.running_backup.is_some() {
            return false;
        }
        if record.is_backup_requested {
            return true;
        }
        let Some(schedule) = &policy.schedule else { return false };
        if let Some(failed) = &record.failed_backup {
            return now_ms.abs_diff(failed.started_ms) >= BACKUP_RETRY_PAUSE_MS
                || schedule.is_due(failed.started_ms, now_ms);
        }
        self.backup_schedule_start_ms(name).is_some_and(|start_ms| schedule.is_due(start_ms, now_ms))
    }

    /// The time from which a guest's schedule counts: its last complete backup, or else the last push.
    pub fn backup_schedule_start_ms(&self, name: &ResourceId) -> Option<u64> {
        match self.guest_record(name).and_then(|record| record.last_backup.as_ref()) {
            Some(backup) => Some(backup.started_ms),
            None => Some(self.target.as_ref()?.accepted_ms),
        }
    }

    /// Whether the node runs as many backups as it may.
    pub fn is_backup_limit_reached(&self, node: &NodeId) -> bool {
        let running_backups = self.guest_records.guests.values().filter_map(|record| record.running_backup.as_ref());
        running_backups.filter(|running| running.node == *node).count() >= MAX_BACKUPS_PER_NODE
    }

    pub(crate) fn apply_guest_command(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        command: &GuestCommand,
    ) -> Result<(), Refusal> {
        if !self.has(Feature::ExtendedGuests) {
            return Err(Refusal::not_allowed(crate::nodes::feature_level::needs_finished_upgrade("this command")));
        }
        match command {
            GuestCommand::Report { guest, node, boot, report } => {
                self.check_boot_is_live(node, boot)?;
                if !self.is_guest_idle_on(guest, node) {
                    return Err(Refusal::not_allowed(format!("{guest} is not running on {node}, or is busy")));
                }
                let mut record = self.guest_record(guest).cloned().unwrap_or_default();
                self.apply_guest_report(ctx, guest, node, &mut record, report)?;
                *self.changed_guest_record(ctx, guest) = GuestRecord { changed_at: ctx.index, ..record };
            }
            GuestCommand::RequestBackup { guest, by } => {
                self.backup_path(guest, 0)?;
                if !self.claims_of(guest).any(|(_, claim)| claim.is_running() || claim.phase.is_migrating()) {
                    return Err(Refusal::not_allowed(format!(
                        "{guest} is not running; only a running guest is backed up"
                    )));
                }
                self.changed_guest_record(ctx, guest).is_backup_requested = true;
                emit_guest_event(ctx, guest, None, format!("{by} asked for a backup of {guest}"));
            }
            GuestCommand::Stop { guest, kind } => {
                let id = self.last_stop_of(guest)?;
                self.changed_guest_record(ctx, guest).stop = Some((id, *kind));
                if *kind == GuestStopKind::PowerOff {
                    let text = format!("{guest} is powered off without a shutdown");
                    ctx.emit_event(EventKind::Override, None, Some(&InstanceId::plain(guest.clone())), text);
                }
            }
            GuestCommand::RequestHostCheck => self.guest_records.host_check_requested_at = ctx.index,
            GuestCommand::ReportHost { node, boot, report } => {
                self.check_boot_is_live(node, boot)?;
                self.guest_records.hosts.insert(node.clone(), report.clone().with_short_errors());
            }
        }
        Ok(())
    }

    fn changed_guest_record(&mut self, ctx: &ApplyContext<'_>, guest: &ResourceId) -> &mut GuestRecord {
        let record = self.guest_records.guests.entry(guest.clone()).or_default();
        record.changed_at = ctx.index;
        record
    }

    fn backup_path(&self, guest: &ResourceId, started_ms: u64) -> Result<String, Refusal> {
        match self.spec().and_then(|spec| spec.guests.all.get(guest)?.backup.as_ref()) {
            Some(policy) => Ok(policy.backup_path(guest.as_str(), started_ms)),
            None => Err(Refusal::not_allowed(format!(
                "{guest} has no directory for backups; add `backup: {{ directory: /srv/backups }}` to its document, and push"
            ))),
        }
    }

    fn apply_guest_report(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        guest: &ResourceId,
        node: &NodeId,
        record: &mut GuestRecord,
        report: &GuestReport,
    ) -> Result<(), Refusal> {
        match report {
            GuestReport::Addresses(addresses) => {
                record.addresses = addresses.iter().copied().take(MAX_GUEST_ADDRESSES).collect();
            }
            GuestReport::MediaChanged(cdroms) => {
                let started_guest = self.started_guests.get_mut(guest).ok_or(Refusal::NothingToDo)?;
                Arc::make_mut(started_guest).cdroms = cdroms.iter().map(DiskImage::from).collect();
                record.media_error = None;
                emit_guest_event(ctx, guest, Some(node), format!("the CD-ROMs of {guest} were changed"));
            }
            GuestReport::MediaChangeFailed(error) => record.media_error = Some(truncate(error, MAX_ERROR_CHARS)),
            GuestReport::BackupBegins { started_ms, will_freeze } => {
                if !self.is_backup_due(guest, *started_ms) || self.is_backup_limit_reached(node) {
                    return Err(Refusal::NothingToDo);
                }
                let backup =
                    Backup { path: self.backup_path(guest, *started_ms)?, started_ms: *started_ms, was_frozen: false };
                // The name of a backup is the second in which it starts.
                if record.last_backup.as_ref().is_some_and(|last| last.path == backup.path) {
                    return Err(Refusal::NothingToDo);
                }
                record.running_backup = Some(RunningBackup { node: node.clone(), backup });
                record.is_backup_requested = false;
                record.may_be_frozen |= *will_freeze && !planted(Planted::FreezeNotRecorded);
            }
            GuestReport::Thawed => record.may_be_frozen = false,
            GuestReport::BackupCompleted { started_ms, was_frozen } => {
                let backup = record.take_running_backup(*started_ms)?;
                emit_guest_event(ctx, guest, Some(node), format!("{guest} was backed up to {}", backup.path));
                record.last_backup = Some(Backup { was_frozen: *was_frozen, ..backup });
                record.failed_backup = None;
            }
            GuestReport::BackupFailed { started_ms, error } => {
                record.take_running_backup(*started_ms)?;
                let error = truncate(error, MAX_ERROR_CHARS);
                let text = format!("the backup of {guest} failed: {error}");
                emit_guest_event(ctx, guest, Some(node), text);
                record.failed_backup = Some(FailedBackup { started_ms: *started_ms, error: Some(error) });
            }
        }
        Ok(())
    }

    /// Ends what depends on a claim or an override that has ended. Called after every accepted command.
    pub(crate) fn update_guest_records(&mut self, ctx: &mut ApplyContext<'_>) {
        let mut records = std::mem::take(&mut self.guest_records);
        records.hosts.retain(|node, _| self.nodes.contains_key(node));
        records.guests.retain(|name, _| self.effective_guest_settings(name).is_some());
        for (name, record) in &mut records.guests {
            if let Some(aborted) = record.running_backup.take_if(|running| !self.is_guest_idle_on(name, &running.node))
            {
                // Only a backup that succeeds ends an earlier failure.
                let error = record.failed_backup.take().and_then(|failed| failed.error);
                record.failed_backup = Some(FailedBackup { started_ms: aborted.backup.started_ms, error });
                record.changed_at = ctx.index;
                emit_guest_event(ctx, name, Some(&aborted.node), format!("the backup of {name} was aborted"));
            }
            record.stop.take_if(|(id, _)| !self.overrides.contains_key(id));
            if self.has_claims(name) {
                continue;
            }
            record.addresses.clear();
            record.media_error = None;
            record.is_backup_requested = false;
            record.may_be_frozen = false;
            if let Some((id, GuestStopKind::Reboot)) = record.stop.take()
                && let Some(stop) = self.overrides.remove(&id)
            {
                self.finish_override(ctx, &stop, format!("{name} has shut down for its reboot"));
            }
        }
        self.guest_records = records;
    }
}

impl GuestRecord {
    fn take_running_backup(&mut self, started_ms: u64) -> Result<Backup, Refusal> {
        let running = self.running_backup.take_if(|running| running.backup.started_ms == started_ms);
        running.map(|running| running.backup).ok_or(Refusal::NothingToDo)
    }
}

fn emit_guest_event(ctx: &mut ApplyContext<'_>, guest: &ResourceId, node: Option<&NodeId>, text: String) {
    ctx.emit_event(EventKind::Disk, node, Some(&InstanceId::plain(guest.clone())), text);
}

//! Records the settings with which each guest was started. Also refuses the claims, commits and maintenance overrides
//! that would harm a guest or its disks.

use crate::apply::ApplyContext;
use crate::maintenance::{is_unmanaged, scope_covers};
use crate::{Claim, ClaimKey, Feature, OverrideScope, Phase, Refusal, State};
use hafen_model::spec::guest::{DiskLocation, Guest};
use hafen_model::{AgentRef, DiskId, NodeId, ResourceId, Spec};
use std::sync::Arc;

/// Why a disk is not free.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DiskBusyReason<'a> {
    #[error("{user} is still using a disk of {guest}")]
    InUse { user: &'a ResourceId, guest: &'a ResourceId },
    #[error("{0} is being destroyed")]
    BeingDestroyed(&'a DiskId),
}

/// Why a commit would harm a guest or one of its disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GuestChangeError<'a> {
    #[error(
        "{guest} is running with agent `{agent}` and would be restarted; to avoid that, push it with \
         `managed: false`, then remove it (push with `-o abandon`), then push the new document"
    )]
    AgentChanged { guest: &'a ResourceId, agent: &'a AgentRef },
    #[error("{guest} is running with a different UUID; set `uuid: {uuid}`, or stop it first")]
    UuidChanged { guest: &'a ResourceId, uuid: &'a str },
    #[error("{guest} is migrating; push again when the migration has finished")]
    Migrating { guest: &'a ResourceId },
    #[error("{guest} is running on {node}, which cannot access disk {disk} {location}; move or stop it first")]
    DiskUnreachable { guest: &'a ResourceId, node: &'a NodeId, disk: &'a DiskId, location: &'a DiskLocation },
    #[error("disk {disk} is stored {location}, and a commit cannot move it; use another name for a new disk")]
    DiskMoved { disk: &'a DiskId, location: &'a DiskLocation },
}

impl State {
    /// The settings of a guest. If it has a claim, these are the settings it was started with. Otherwise they come from
    /// the target.
    pub fn effective_guest_settings(&self, name: &ResourceId) -> Option<&Arc<Guest>> {
        if let Some(started_guest) = self.started_guests.get(name)
            && self.has_claims(name)
        {
            return Some(started_guest);
        }
        self.spec()?.guests.all.get(name)
    }

    /// The changes in this spec that a running guest gets only at its next start.
    pub fn pending_guest_changes(&self, spec: &Spec, name: &ResourceId) -> Option<String> {
        if !self.has_claims(name) {
            return None;
        }
        spec.guests.all.get(name)?.pending_changes(self.started_guests.get(name)?)
    }

    pub fn is_migrating(&self, resource: &ResourceId) -> bool {
        self.claims_of(resource).any(|(_, claim)| claim.phase.is_migrating())
    }

    /// Whether this node has an outdated replica of a disk of this guest or volume.
    fn has_stale_disk_on(&self, name: &ResourceId, node: &NodeId) -> bool {
        let guest_disks = self.effective_guest_settings(name).into_iter().flat_map(|guest| guest.replicated_disks());
        let volume_disk = self.spec().and_then(|spec| spec.volumes.get(name)?.disk_id());
        let mut disk_records = guest_disks.chain(volume_disk).filter_map(|disk| self.disks.get(disk));
        disk_records.any(|disk_record| {
            let awaits_copy = self.has(Feature::DiskMoves) && disk_record.lacks_copy_on(node);
            awaits_copy || disk_record.outdated_replicas.contains_key(node)
        })
    }

    /// Whether a guest is migrating to a node whose disk replica has missed writes. The guest must not resume there.
    pub fn is_migrating_to_stale_disk(&self, name: &ResourceId) -> bool {
        self.claims_of(name)
            .any(|(key, claim)| claim.phase == Phase::MigratingFrom && self.has_stale_disk_on(name, &key.node))
    }

    /// Refuses a node that cannot be writing to the disks of a guest. Either the node has no claim on the guest, or the
    /// guest is being migrated and is paused on this node.
    pub(crate) fn check_node_writes_guest_disks(&self, guest: &ResourceId, node: &NodeId) -> Result<(), Refusal> {
        let Some((key, node_claim)) = self.claims_of(guest).find(|(key, _)| key.node == *node) else {
            return Err(Refusal::NotAllowed { reason: format!("{guest} is not running on {node}") });
        };
        if self
            .claims_of(guest)
            .any(|(_, other_claim)| disk_write_precedence(other_claim.phase) > disk_write_precedence(node_claim.phase))
        {
            return Err(Refusal::WrongPhase { key: key.clone() });
        }
        Ok(())
    }

    /// Refuses a claim on a guest or volume whose disks cannot be used on the claiming node now.
    pub(crate) fn check_guest_disks_usable(&self, key: &ClaimKey) -> Result<(), Refusal> {
        let name = &key.instance.resource;
        let Some(spec) = self.spec() else { return Ok(()) };
        if !spec.guests.all.contains_key(name) && !spec.volumes.contains_key(name) {
            return Ok(());
        }
        if let Some(busy_reason) = self.disk_busy_reason(spec, name) {
            return Err(Refusal::not_allowed(busy_reason));
        }
        if self.has_stale_disk_on(name, &key.node) {
            return Err(Refusal::NotAllowed { reason: format!("a disk of {name} is not in sync on {}", key.node) });
        }
        Ok(())
    }

    /// Which disk keeps a guest or volume from starting on any node, and why. None if all its disks are free.
    pub fn disk_busy_reason<'a>(&'a self, spec: &'a Spec, name: &'a ResourceId) -> Option<DiskBusyReason<'a>> {
        if let Some(guest) = spec.guests.all.get(name) {
            for (other_name, started_guest) in &self.started_guests {
                if other_name != name && self.shares_disk(started_guest, guest) && self.has_claims(other_name) {
                    return Some(DiskBusyReason::InUse { user: other_name, guest: name });
                }
            }
        }
        for (disk, _) in spec.disks_of(name) {
            let Some(disk_record) = self.disks.get(disk) else { continue };
            if !disk_record.destroy_pending_on.is_empty() {
                return Some(DiskBusyReason::BeingDestroyed(disk));
            }
            if self.has(Feature::Volumes) && disk_record.guest != *name && self.is_disk_in_use(disk) {
                return Some(DiskBusyReason::InUse { user: &disk_record.guest, guest: name });
            }
        }
        None
    }

    /// Whether two guests have a disk in common. With [`Feature::DiskProtection`], equal paths count too.
    fn shares_disk(&self, started_guest: &Guest, guest: &Guest) -> bool {
        if started_guest.shares_a_disk(guest) {
            return true;
        }
        self.has(Feature::DiskProtection)
            && guest.disks.iter().any(|(id, disk)| started_guest.has_disk_at(&disk.location.source_path(id)))
    }

    /// Records who uses the disks of a new claim, and the settings with which a guest starts.
    pub(crate) fn record_started_guest(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey) {
        let name = &key.instance.resource;
        let Some(spec) = self.spec().cloned() else { return };
        self.add_or_remove_peer_of_disk(ctx, &spec, name);
        for (disk, _) in spec.disks_of(name) {
            if let Some(disk_record) = self.disks.get_mut(disk) {
                disk_record.set_user(&spec, name);
                disk_record.last_node = Some(key.node.clone());
            }
        }
        let Some(guest) = self.guest_in_target_spec(name) else { return };
        self.started_guests.insert(name.clone(), guest);
        self.raise_alarm_if_running_twice(ctx, name);
    }

    /// Records the target's settings for a guest that a probe found running, unless settings are already recorded for
    /// it.
    pub(crate) fn record_guest_found_running(&mut self, ctx: &mut ApplyContext<'_>, name: &ResourceId) {
        let Some(guest) = self.guest_in_target_spec(name) else { return };
        self.started_guests.entry(name.clone()).or_insert(guest);
        self.raise_alarm_if_running_twice(ctx, name);
    }

    fn guest_in_target_spec(&self, name: &ResourceId) -> Option<Arc<Guest>> {
        self.spec()?.guests.all.get(name).cloned()
    }

    fn raise_alarm_if_running_twice(&mut self, ctx: &mut ApplyContext<'_>, name: &ResourceId) {
        let nodes: Vec<&NodeId> =
            self.claims_of(name).filter(|(_, claim)| claim.is_running()).map(|(key, _)| &key.node).collect();
        if let [first, second, ..] = nodes[..] {
            let text = format!("{name} is running on both {first} and {second}; both may have written to its disks");
            self.raise_alarm(ctx, text);
        }
    }

    /// Why a commit is refused: it would restart a guest, leave one paused in a migration, or lose track of a disk.
    pub(crate) fn guest_change_error<'a>(&'a self, next_spec: &'a Spec) -> Option<GuestChangeError<'a>> {
        for name in next_spec.guests.all.keys().chain(self.started_guests.keys()) {
            for (key, claim) in self.claims_of(name) {
                if let Some(error) = self.running_guest_change_error(key, claim, next_spec) {
                    return Some(error);
                }
            }
        }
        for (name, id, disk) in next_spec.disks() {
            if let Some(disk_record) = self.disks.get(id)
                && disk_record.location != disk.location
                && (!disk_record.may_be_at(&disk.location)
                    || (self.has(Feature::DataLocations) && disk_record.accepts_any_file_system()))
                && !(next_spec.volumes.contains_key(name) && self.is_disk_move(disk_record, &disk.location))
                && (disk_record.holds_data() || self.is_disk_in_use(id))
            {
                return Some(GuestChangeError::DiskMoved { disk: id, location: &disk_record.location });
            }
        }
        None
    }

    /// Why the next spec would harm the guest that runs under this claim.
    fn running_guest_change_error<'a>(
        &'a self,
        key: &'a ClaimKey,
        claim: &Claim,
        next_spec: &'a Spec,
    ) -> Option<GuestChangeError<'a>> {
        let guest = &key.instance.resource;
        let old_resource = &self.definitions.get(&claim.definition)?.resource;
        let new_resource = next_spec.resources.get(guest)?;
        if old_resource.agent != new_resource.agent {
            return Some(GuestChangeError::AgentChanged { guest, agent: &old_resource.agent });
        }
        if let Some(uuid) = old_resource.params.get("uuid")
            && !old_resource.has_same_agent_and_params(new_resource)
        {
            return Some(GuestChangeError::UuidChanged { guest, uuid });
        }
        if claim.phase.is_migrating() && is_unmanaged(next_spec, guest) {
            return Some(GuestChangeError::Migrating { guest });
        }
        for (id, disk) in &next_spec.guests.all.get(guest)?.disks {
            if !disk.location.is_accessible_from(&key.node) {
                return Some(GuestChangeError::DiskUnreachable {
                    guest,
                    node: &key.node,
                    disk: id,
                    location: &disk.location,
                });
            }
        }
        None
    }

    /// Whether the disks with which a guest runs let it move live between these nodes.
    pub fn disks_allow_migration(&self, name: &ResourceId, from: &NodeId, to: &NodeId) -> bool {
        let Some(guest) = self.effective_guest_settings(name) else { return true };
        guest.disks.values().all(|disk| disk.location.is_accessible_from(to)) && !self.has_stale_disk_on(name, from)
    }

    /// Refuses a maintenance that would leave a guest paused in the middle of its migration.
    pub(crate) fn check_no_guest_migrating(&self, scope: &OverrideScope) -> Result<(), Refusal> {
        let Some(spec) = self.spec() else { return Ok(()) };
        for name in self.started_guests.keys() {
            for (key, claim) in self.claims_of(name) {
                if claim.phase.is_migrating() && scope_covers(spec, scope, name, &key.node) {
                    return Err(Refusal::not_allowed(format!(
                        "{} is migrating; run `hafen wait`, then try again",
                        key.instance
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Ranks the claims on one guest by their phase. The node whose claim has the highest rank is the one that writes to
/// the guest's disks.
fn disk_write_precedence(phase: Phase) -> u8 {
    match phase {
        Phase::Migrated => 0,
        Phase::Stopping => 1,
        Phase::MigratingFrom => 2,
        Phase::Starting
        | Phase::Running
        | Phase::Promoting
        | Phase::Demoting
        | Phase::MigratingTo
        | Phase::Reloading => 3,
    }
}

//! Guests: what each one was started with, and the rules that they add to claims, commits and maintenance.

use crate::apply::ApplyContext;
use crate::maintenance::{is_unmanaged, scope_covers};
use crate::{Claim, ClaimKey, OverrideScope, Phase, Refusal, STRICT_LEVEL, State};
use hafen_model::spec::guest::{DiskLocation, Guest};
use hafen_model::{AgentRef, DiskId, NodeId, ResourceId, Spec};
use std::sync::Arc;

/// Why a disk is not free.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BusyDisk<'a> {
    #[error("{user} still uses a disk of {guest}")]
    InUse { user: &'a ResourceId, guest: &'a ResourceId },
    #[error("{0} is being destroyed")]
    BeingDestroyed(&'a DiskId),
}

/// Why a commit would harm a guest or one of its disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GuestChangeError<'a> {
    #[error(
        "{guest} runs with `{agent}`, and would be restarted; push it with `managed: false`, push without it \
         (`-o abandon`), then push the new document"
    )]
    AgentChanged { guest: &'a ResourceId, agent: &'a AgentRef },
    #[error("{guest} runs with another UUID; write `uuid: {uuid}`, or stop it first")]
    UuidChanged { guest: &'a ResourceId, uuid: &'a str },
    #[error("{guest} is moving; push again when it has arrived")]
    Migrating { guest: &'a ResourceId },
    #[error("{guest} runs on {node}, and its disk {disk} would lie {location}; move or stop it first")]
    DiskUnreachable { guest: &'a ResourceId, node: &'a NodeId, disk: &'a DiskId, location: &'a DiskLocation },
    #[error("the disk {disk} lies {location}, and a commit does not move it; give a new disk another name")]
    DiskMoved { disk: &'a DiskId, location: &'a DiskLocation },
}

impl State {
    /// A guest as it was started, or as it will be if it has no claim.
    pub fn effective_guest(&self, name: &ResourceId) -> Option<&Arc<Guest>> {
        let started = self.started_guests.get(name).filter(|_| self.claims_of(name).next().is_some());
        started.or_else(|| self.spec()?.guests.all.get(name))
    }

    /// What a running guest gets from this spec only at its next start.
    pub fn pending_guest_changes(&self, spec: &Spec, name: &ResourceId) -> Option<String> {
        self.claims_of(name).next()?;
        spec.guests.all.get(name)?.pending_changes(self.started_guests.get(name)?)
    }

    pub fn is_migrating(&self, resource: &ResourceId) -> bool {
        self.claims_of(resource).any(|(_, claim)| claim.phase.is_migrating())
    }

    /// Whether the copy of one of a guest's disks is behind on this node.
    fn has_stale_disk_on(&self, name: &ResourceId, node: &NodeId) -> bool {
        let is_behind = |disk| self.disks.get(disk).is_some_and(|record| record.behind.contains_key(node));
        self.effective_guest(name).is_some_and(|guest| guest.replicated_disks().any(is_behind))
    }

    /// Whether the target of a guest's move has missed writes, so that the guest must not go on there.
    pub fn is_migrating_to_stale_disk(&self, name: &ResourceId) -> bool {
        self.claims_of(name)
            .any(|(key, claim)| claim.phase == Phase::MigratingFrom && self.has_stale_disk_on(name, &key.node))
    }

    /// Refuses a node that has no claim on a guest, or has the end of a move at which the guest stands still.
    pub(crate) fn check_writer(&self, guest: &ResourceId, node: &NodeId) -> Result<(), Refusal> {
        let write_priority = |claim: &Claim| match claim.phase {
            Phase::Migrated => 0,
            Phase::Stopping => 1,
            Phase::MigratingFrom => 2,
            _ => 3,
        };
        let Some((key, node_claim)) = self.claims_of(guest).find(|(key, _)| key.node == *node) else {
            return Err(Refusal::NotAllowed { reason: format!("{node} has no claim on {guest}") });
        };
        match self.claims_of(guest).any(|(_, other)| write_priority(other) > write_priority(node_claim)) {
            true => Err(Refusal::WrongPhase { key: key.clone() }),
            false => Ok(()),
        }
    }

    /// Refuses a claim on a guest whose disks cannot be used on that node now.
    pub(crate) fn check_disks(&self, key: &ClaimKey) -> Result<(), Refusal> {
        let name = &key.instance.resource;
        let Some(spec) = self.spec().filter(|spec| spec.guests.all.contains_key(name)) else { return Ok(()) };
        if let Some(busy) = self.busy_disk(spec, name) {
            return Err(Refusal::NotAllowed { reason: busy.to_string() });
        }
        if self.has_stale_disk_on(name, &key.node) {
            return Err(Refusal::NotAllowed { reason: format!("a copy of {name} on {} is behind", key.node) });
        }
        Ok(())
    }

    /// Why a guest of this spec can start on no node before something else has let go of one of its disks.
    pub fn busy_disk<'a>(&'a self, spec: &'a Spec, name: &'a ResourceId) -> Option<BusyDisk<'a>> {
        let guest = spec.guests.all.get(name)?;
        for (user, started) in &self.started_guests {
            if user != name && self.shares_disk(started, guest) && self.has_claims(user) {
                return Some(BusyDisk::InUse { user, guest: name });
            }
        }
        for disk in guest.disks.keys() {
            if self.disks.get(disk).is_some_and(|record| !record.destroy_pending_on.is_empty()) {
                return Some(BusyDisk::BeingDestroyed(disk));
            }
        }
        None
    }

    /// Whether two guests have a disk in common. From [`STRICT_LEVEL`] on, equal paths count too.
    fn shares_disk(&self, started: &Guest, guest: &Guest) -> bool {
        if started.shares_a_disk(guest) {
            return true;
        }
        self.feature_level >= STRICT_LEVEL
            && guest.disks.iter().any(|(id, disk)| started.has_disk_at(&disk.location.source_path(id)))
    }

    /// Records the settings of a guest with a new claim. A guest that a probe `found` keeps its recorded settings.
    pub(crate) fn record_started_guest(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey, is_found_by_probe: bool) {
        let name = &key.instance.resource;
        let Some(guest) = self.spec().and_then(|spec| spec.guests.all.get(name)).cloned() else { return };
        if !is_found_by_probe {
            for disk in guest.disks.keys() {
                self.disks.entry(disk.clone()).and_modify(|record| {
                    (record.guest, record.last_node) = (name.clone(), Some(key.node.clone()));
                });
            }
            self.started_guests.remove(name);
        }
        self.started_guests.entry(name.clone()).or_insert(guest);
        let running: Vec<_> =
            self.claims_of(name).filter(|(_, claim)| claim.is_running()).map(|(key, _)| key).collect();
        if let [first, second, ..] = running[..] {
            let text =
                format!("{name} runs on {} and on {}; both may have written to its disks", first.node, second.node);
            self.raise_alarm(ctx, text);
        }
    }

    /// Why a commit is refused: it would restart a guest, leave one paused in a migration, or lose track of a disk.
    pub(crate) fn guest_change_refusal<'a>(&'a self, next_spec: &'a Spec) -> Option<GuestChangeError<'a>> {
        for name in next_spec.guests.all.keys().chain(self.started_guests.keys()) {
            for (key, claim) in self.claims_of(name) {
                if let Some(error) = self.running_guest_refusal(key, claim, next_spec) {
                    return Some(error);
                }
            }
        }
        for (id, disk) in next_spec.guests.all.values().flat_map(|guest| &guest.disks) {
            if let Some(record) = self.disks.get(id)
                && record.place != disk.location
                && (record.holds_data() || self.is_disk_in_use(id))
            {
                return Some(GuestChangeError::DiskMoved { disk: id, location: &record.place });
            }
        }
        None
    }

    /// Why the next spec would harm the guest that runs under this claim.
    fn running_guest_refusal<'a>(
        &'a self,
        key: &'a ClaimKey,
        claim: &Claim,
        next_spec: &'a Spec,
    ) -> Option<GuestChangeError<'a>> {
        let guest = &key.instance.resource;
        let old = &self.definitions.get(&claim.definition)?.resource;
        let new = next_spec.resources.get(guest)?;
        if old.agent != new.agent {
            return Some(GuestChangeError::AgentChanged { guest, agent: &old.agent });
        }
        if let Some(uuid) = old.params.get("uuid")
            && !old.has_same_agent_and_params(new)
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
        let reaches_all_disks =
            |guest: &Arc<Guest>| guest.disks.values().all(|disk| disk.location.is_accessible_from(to));
        self.effective_guest(name).is_none_or(reaches_all_disks) && !self.has_stale_disk_on(name, from)
    }

    /// Refuses a maintenance that would leave a guest standing still in the middle of its move.
    pub(crate) fn check_no_guest_migrating(&self, scope: &OverrideScope) -> Result<(), Refusal> {
        let Some(spec) = self.spec() else { return Ok(()) };
        let mut claims = self.started_guests.keys().flat_map(|name| self.claims_of(name));
        match claims.find(|(key, claim)| {
            claim.phase.is_migrating() && scope_covers(spec, scope, &key.instance.resource, &key.node)
        }) {
            Some((key, _)) => {
                Err(Refusal::NotAllowed { reason: format!("{} is moving; `hafen wait`, then try again", key.instance) })
            }
            None => Ok(()),
        }
    }
}

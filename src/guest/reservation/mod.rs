//! Guards shared disks with SCSI-3 persistent reservations, so that only the node with the newest claim can write.
//!
//! Invariants:
//! - a node registers its key before it reads the keys that it acts on. Of two nodes that start at once, at least one
//!   therefore sees the other, and the older claim loses;
//! - no key is registered below a mount, which could then write what it has cached under an earlier claim;
//! - a stop keeps the reservation, so that earlier owners stay locked out.
//!
//! Deliberately absent: evidence. A reservation says nothing about a node's addresses or its other disks.

use crate::{
    GUEST_STATE_CHANGE_TIMEOUT, GuestError, GuestResult, OCF_ERR_GENERIC, OCF_NOT_RUNNING, OCF_SUCCESS, RETRY_INTERVAL,
    RetryLoopOutcome, Work, action_result,
};
use hafen_model::spec::storage::reservation::ReservedStorage;
use hafen_model::{ActionKind, AgentRequest, Digest, Epoch, ExecStatus, Resource, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

const EPOCH_BITS: u32 = 32;
const GENERATION_BITS: u32 = 10;
const CLAIM_BITS: u32 = GENERATION_BITS + EPOCH_BITS;

/// A digest of the cluster's id, followed by its generation and the epoch of a claim. A later claim has a higher key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReservationKey(pub u64);

impl ReservationKey {
    fn new(cluster_id: &str, generation: u64, epoch: Epoch) -> Result<Self, ReservationError> {
        if generation >> GENERATION_BITS != 0 || epoch.0 >> EPOCH_BITS != 0 {
            return Err(ReservationError::NoKeyLeft);
        }
        let [a, b, c, ..] = Digest::of(cluster_id.as_bytes()).0;
        // The highest bit tells the key from the small numbers that people and `fence_scsi` choose.
        let cluster = u64::from_be_bytes([a | 0x80, b, c, 0, 0, 0, 0, 0]) >> CLAIM_BITS;
        Ok(Self(cluster << CLAIM_BITS | generation << EPOCH_BITS | epoch.0))
    }

    fn is_of_same_cluster(self, other: Self) -> bool {
        self.0 >> CLAIM_BITS == other.0 >> CLAIM_BITS
    }
}

impl fmt::Display for ReservationKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

/// What a node has reserved for one resource since its boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldReservation {
    pub key: ReservationKey,
    pub devices: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReservationRequest {
    /// Registers all paths of this node, whatever key they had.
    Register,
    Unregister,
    /// Removes this key, aborts its commands, and takes over its reservation.
    Preempt(ReservationKey),
    /// From then on, only registered paths can write.
    Reserve,
    /// Removes the reservation and all keys.
    Clear,
}

pub trait ReservationHost {
    fn cluster_id(&self) -> &str;
    fn devices(&self, storage: &ReservedStorage) -> GuestResult<Vec<String>>;
    /// Fails if the device is mounted, or has active logical volumes.
    fn check_unused(&self, device: &str) -> GuestResult;
    fn keys(&self, device: &str) -> GuestResult<BTreeSet<ReservationKey>>;
    fn holder(&self, device: &str) -> GuestResult<Option<ReservationKey>>;
    fn send(&self, device: &str, own_key: ReservationKey, request: ReservationRequest) -> GuestResult;
    fn held(&self) -> GuestResult<Option<HeldReservation>>;
    fn set_held(&self, held: Option<&HeldReservation>) -> GuestResult;
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReservationError {
    #[error(
        "{device} has the key {key} of another cluster or program; make sure that it no longer uses the disk, then run \
         `hafen disk adopt {resource}`"
    )]
    ForeignKey { device: String, key: ReservationKey, resource: ResourceId },
    #[error("another node has reserved {device} under a newer claim")]
    NewerKey { device: String },
    #[error("this node does not have the reservation of {device}")]
    Lost { device: String },
    #[error("the cluster has had too many claims or recoveries for a reservation key")]
    NoKeyLeft,
}

/// One start of a reservation.
struct Takeover<'a> {
    host: &'a dyn ReservationHost,
    resource: &'a ResourceId,
    key: ReservationKey,
    removes_foreign_keys: bool,
}

impl Takeover<'_> {
    fn reserve_all(&self, devices: &[String]) -> GuestResult {
        // Registering would replace a key that another program has for this node, so look before that too.
        for device in devices {
            self.keys_to_remove(device)?;
        }
        devices.iter().try_for_each(|device| self.reserve(device))
    }

    fn reserve(&self, device: &str) -> GuestResult {
        self.host.send(device, self.key, ReservationRequest::Register)?;
        let other_keys = match self.keys_to_remove(device) {
            Ok(keys) => keys,
            Err(error) => {
                // This fails if the other node has removed the key already.
                self.host.send(device, self.key, ReservationRequest::Unregister).ok();
                return Err(error);
            }
        };
        for &other_key in &other_keys {
            self.host.send(device, self.key, ReservationRequest::Preempt(other_key))?;
        }
        if self.host.holder(device)?.is_none() {
            self.host.send(device, self.key, ReservationRequest::Reserve)?;
        }
        // A request that was lost on its way can look like a success.
        if !self.host.keys(device)?.is_disjoint(&other_keys) || self.host.holder(device)? != Some(self.key) {
            return Err(ReservationError::Lost { device: device.to_owned() }.into());
        }
        Ok(())
    }

    fn keys_to_remove(&self, device: &str) -> GuestResult<BTreeSet<ReservationKey>> {
        let mut keys = self.host.keys(device)?;
        keys.remove(&self.key);
        for &key in &keys {
            let device = device.to_owned();
            if key.is_of_same_cluster(self.key) && key > self.key {
                return Err(ReservationError::NewerKey { device }.into());
            }
            if !key.is_of_same_cluster(self.key) && !self.removes_foreign_keys {
                return Err(ReservationError::ForeignKey { device, key, resource: self.resource.clone() }.into());
            }
        }
        Ok(keys)
    }
}

impl Work<'_> {
    pub(crate) fn run_reservation_action(
        &self,
        request: &AgentRequest,
        storage: &ReservedStorage,
    ) -> (ExecStatus, String) {
        let Some(host) = self.host.reservations() else { return action_result(Err(GuestError::UnsupportedByHost)) };
        match (request.kind, request.epoch) {
            (ActionKind::Start, Some(epoch)) => action_result(self.start_reservation(host, storage, epoch)),
            (ActionKind::Stop, _) => action_result(self.stop_reservation(host, storage)),
            (ActionKind::Probe | ActionKind::Monitor, _) => {
                probe_reservation(host, request.kind).unwrap_or_else(|error| (ExecStatus::NotRun, error.to_string()))
            }
            (other, _) => action_result(Err(GuestError::UnsupportedAction(other))),
        }
    }

    fn start_reservation(&self, host: &dyn ReservationHost, storage: &ReservedStorage, epoch: Epoch) -> GuestResult {
        let state = self.cluster.state();
        let key = ReservationKey::new(host.cluster_id(), state.generation, epoch)?;
        let removes_foreign_keys = state.adopted_reservations.contains(self.name);
        let takeover = Takeover { host, resource: self.name, key, removes_foreign_keys };
        let devices = host.devices(storage)?;
        for device in &devices {
            self.retry(GUEST_STATE_CHANGE_TIMEOUT, RETRY_INTERVAL, || {
                Ok(RetryLoopOutcome::retry_on_error(host.check_unused(device)))
            })?;
        }
        takeover.reserve_all(&devices)?;
        host.set_held(Some(&HeldReservation { key, devices }))
    }

    /// A reservation that has left git is released, because no other node could ever write to its disks.
    fn stop_reservation(&self, host: &dyn ReservationHost, storage: &ReservedStorage) -> GuestResult {
        let state = self.cluster.state();
        let resources = state.spec().into_iter().flat_map(|spec| spec.resources.values());
        let in_git = Vec::from_iter(resources.filter_map(Resource::reserved_storage));
        if !in_git.contains(storage)
            && let Some(HeldReservation { key, devices }) = host.held()?
        {
            let still_reserved =
                Vec::from_iter(in_git.iter().flat_map(|other| host.devices(other).unwrap_or_default()));
            for device in devices.into_iter().filter(|device| !still_reserved.contains(device)) {
                // A failed stop would fence the node, and that releases nothing.
                host.send(&device, key, ReservationRequest::Clear).ok();
            }
        }
        host.set_held(None)
    }
}

fn probe_reservation(host: &dyn ReservationHost, action: ActionKind) -> GuestResult<(ExecStatus, String)> {
    let Some(HeldReservation { key, devices }) = host.held()? else { return Ok((OCF_NOT_RUNNING, String::new())) };
    for device in devices {
        if action == ActionKind::Monitor && host.holder(&device)? != Some(key) {
            return Ok((OCF_ERR_GENERIC, ReservationError::Lost { device }.to_string()));
        }
    }
    Ok((OCF_SUCCESS, String::new()))
}

#[cfg(test)]
mod tests;

//! Remembers for a moment that a device has read a node as off.
//!
//! The early power check reads a lost node's power just before the node is fenced. The fencing attempt then need not
//! read it again to find out that the node must be switched on first. A remembered reading never proves a node off.
//!
//! It also remembers the boot that a device has switched off. If an attempt has no time left to read the result, the next
//! one need not switch the node on again, which would take as long.

use super::{FenceAgentRequest, FenceDeviceResult};
use hafen_model::{BootId, DeviceId, NodeId};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a reading is used. This covers the commits between the early power check and the fencing attempt.
pub(super) const MAX_READING_AGE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct OffReadings {
    /// When each device read a node as off, if that was the result of its latest request for that node.
    read_at: Mutex<BTreeMap<(DeviceId, NodeId), Instant>>,
    /// The boot that each device has switched off, unless it has read the node as on since.
    switched_off_boots: Mutex<BTreeMap<(DeviceId, NodeId), BootId>>,
}

impl OffReadings {
    pub(super) fn record(&self, request: &FenceAgentRequest, result: &FenceDeviceResult, now: Instant) {
        let mut readings = lock(&self.read_at);
        if *result == FenceDeviceResult::PoweredOff {
            readings.insert(key(request), now);
        } else {
            readings.remove(&key(request));
        }
    }

    pub(super) fn has_recent_reading(&self, request: &FenceAgentRequest, now: Instant) -> bool {
        lock(&self.read_at)
            .get(&key(request))
            .is_some_and(|read_at| now.saturating_duration_since(*read_at) <= MAX_READING_AGE)
    }

    pub(super) fn record_switched_off(&self, request: &FenceAgentRequest) {
        if let Some(boot) = &request.boot {
            lock(&self.switched_off_boots).insert(key(request), boot.clone());
        }
    }

    pub(super) fn forget_switched_off(&self, request: &FenceAgentRequest) {
        lock(&self.switched_off_boots).remove(&key(request));
    }

    pub(super) fn was_boot_switched_off(&self, request: &FenceAgentRequest) -> bool {
        request.boot.is_some() && lock(&self.switched_off_boots).get(&key(request)) == request.boot.as_ref()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn key(request: &FenceAgentRequest) -> (DeviceId, NodeId) {
    (request.device_id.clone(), request.target.clone())
}

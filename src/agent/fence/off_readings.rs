//! Remembers for a moment that a device has read a node as off.
//!
//! The early power check reads a lost node's power just before the node is fenced. The fencing attempt then need not
//! read it again to find out that the node must be switched on first. A remembered reading never proves a node off.

use super::{FenceAgentRequest, FenceDeviceResult};
use hafen_model::{DeviceId, NodeId};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a reading is used. This covers the commits between the early power check and the fencing attempt.
pub(super) const MAX_READING_AGE: Duration = Duration::from_secs(1);

/// When each device read a node as off, if that was the result of its latest request for that node.
#[derive(Default)]
pub(crate) struct OffReadings(Mutex<BTreeMap<(DeviceId, NodeId), Instant>>);

impl OffReadings {
    pub(super) fn record(&self, request: &FenceAgentRequest, result: &FenceDeviceResult, now: Instant) {
        let mut readings = self.lock();
        if *result == FenceDeviceResult::PoweredOff {
            readings.insert(key(request), now);
        } else {
            readings.remove(&key(request));
        }
    }

    pub(super) fn has_recent_reading(&self, request: &FenceAgentRequest, now: Instant) -> bool {
        self.lock().get(&key(request)).is_some_and(|read_at| now.saturating_duration_since(*read_at) <= MAX_READING_AGE)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(DeviceId, NodeId), Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key(request: &FenceAgentRequest) -> (DeviceId, NodeId) {
    (request.device_id.clone(), request.target.clone())
}

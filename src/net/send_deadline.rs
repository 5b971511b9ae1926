//! A time after which this node falls silent, unless somebody keeps postponing it.
//!
//! Heartbeats and the log have their own threads and tasks. They would go on although the part of the daemon that looks
//! after the services hangs, and nobody would take over.

use crate::clock;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// All clones of this value share one deadline. At first there is none.
#[derive(Debug, Clone, Default)]
pub struct SendDeadline(Arc<Mutex<Option<Duration>>>);

impl SendDeadline {
    /// `deadline` is a [`clock::time_since_boot`].
    pub fn set(&self, deadline: Option<Duration>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = deadline;
    }

    pub fn has_passed(&self) -> bool {
        let deadline = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        deadline.is_some_and(|deadline| clock::time_since_boot() > deadline)
    }
}

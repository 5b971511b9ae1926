//! A time after which this node falls silent, unless somebody keeps postponing it.
//!
//! Heartbeats and the log have their own threads and tasks. They would go on although the part of the daemon that looks
//! after the services hangs or has never started, and nobody would take over.

use crate::clock;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// All clones of this value share one deadline. By default there is none.
#[derive(Debug, Clone, Default)]
pub struct SendDeadline(Arc<Mutex<Option<Duration>>>);

impl SendDeadline {
    /// A deadline with which the node is silent until the first [`Self::set`].
    pub fn passed() -> Self {
        Self(Arc::new(Mutex::new(Some(Duration::ZERO))))
    }

    /// `deadline` is a [`clock::time_since_boot`].
    pub fn set(&self, deadline: Option<Duration>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = deadline;
    }

    pub fn has_passed(&self) -> bool {
        let deadline = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        deadline.is_some_and(|deadline| clock::time_since_boot() > deadline)
    }
}

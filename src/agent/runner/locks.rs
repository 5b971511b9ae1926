//! Serializes the blocking work on one guest or one set of files.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinError;

/// One lock for each key.
pub(super) struct KeyedLocks<K> {
    locks: Mutex<BTreeMap<K, Arc<tokio::sync::Mutex<()>>>>,
}

impl<K> Default for KeyedLocks<K> {
    fn default() -> Self {
        Self { locks: Mutex::default() }
    }
}

impl<K: Ord + Clone> KeyedLocks<K> {
    pub async fn lock(&self, key: &K) -> OwnedMutexGuard<()> {
        let lock =
            Arc::clone(self.locks.lock().unwrap_or_else(PoisonError::into_inner).entry(key.clone()).or_default());
        lock.lock_owned().await
    }
}

/// Runs work on a thread that may block. The thread holds the lock, so work that hangs in the kernel keeps later work
/// from starting, even after its caller has timed out.
pub(super) async fn spawn_blocking_with_lock<T: Send + 'static>(
    guard: Option<OwnedMutexGuard<()>>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    tokio::task::spawn_blocking(move || {
        let _guard = guard;
        work()
    })
    .await
}

//! Locks that allow only one blocking operation at a time on each guest or file set.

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

/// Runs `work` on a blocking thread, which holds `guard` until the work ends. If the work hangs in the kernel, later
/// work cannot start, even after the caller has timed out.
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

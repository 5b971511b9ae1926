//! Returns freed memory to the kernel. glibc keeps what a push or a plan has used, unless it lies at the end of a heap.

#![allow(unsafe_code, reason = "std has no safe form of `malloc_trim`")]

use hafen_state::State;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// By this time most work that follows from a change is done.
const DELAY_AFTER_CHANGE: Duration = Duration::from_secs(10);

/// Runs until the log has ended.
pub(super) async fn trim_after_changes(mut states: watch::Receiver<Arc<State>>) {
    while states.changed().await.is_ok() {
        tokio::time::sleep(DELAY_AFTER_CHANGE).await;
        if tokio::task::spawn_blocking(trim).await.is_err() {
            return;
        }
    }
}

fn trim() {
    // SAFETY: the function takes no pointer, and any thread may call it.
    unsafe { nix::libc::malloc_trim(0) };
}

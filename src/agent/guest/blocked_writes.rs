//! Makes sure that nobody learns the outcome of a write that DRBD has blocked.
//!
//! DRBD cannot fail a blocked write that is already on the local disk: `resume-io` completes it with success, also
//! after a forced detach. The peer lacks that write, so a process that waits for it must never run again.

use super::{HostError, HostResult};
use crate::mounts::{BlockDevice, entries_of};
use nix::sys::signal::Signal;
use std::fs;
use std::path::Path;

/// Fails if a part of the kernel writes for somebody else, because that cannot be killed.
pub(super) fn kill_writers(device: &BlockDevice) -> HostResult {
    for process in device.users().into_iter().chain(device.raw_users()) {
        tracing::warn!(pid = process.pid, "killing a process whose writes have not reached the other copy");
        process.kill(Signal::SIGKILL);
    }
    if let Some(holder) = device.find_stacked_device() {
        return Err(HostError::BlockedKernelWrites(holder.to_string()));
    }
    if device.find_mount().is_some() && is_nfs_server_waiting() {
        return Err(HostError::BlockedKernelWrites("the NFS server waits for them".to_owned()));
    }
    Ok(())
}

fn is_nfs_server_waiting() -> bool {
    let mut processes = entries_of(Path::new("/proc"));
    processes
        .any(|process_dir| fs::read_to_string(process_dir.join("stat")).is_ok_and(|stat| stat.contains(" (nfsd) D ")))
}

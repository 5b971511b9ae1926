//! A file system counts as stopped only when its block device is free, whatever its agent says.

use super::{ActionResult, AgentRunner, RunnerInner};
use crate::mounts::{BlockDevice, Holder, ManagedMounts};
use hafen_model::spec::exclusive::ExclusiveMount;
use hafen_model::{ActionKind, AgentRequest, ExecStatus};
use std::sync::PoisonError;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the last look at the device and the search for its holder may take. Both can hang on storage that is away.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum DeviceInUse {
    #[error("is still in use: {0}")]
    HeldBy(Holder),
    #[error("is still in use by the kernel, for example by an NFS export or a loop device")]
    UnknownHolder,
    #[error("may still be in use, because it does not respond")]
    NoResponse,
}

impl AgentRunner {
    pub fn set_managed_mounts(&self, mounts: ManagedMounts) {
        *self.inner.file_host.managed_mounts.lock().unwrap_or_else(PoisonError::into_inner) = mounts;
    }
}

impl RunnerInner {
    /// Turns the agent's "stopped" into a failure while the device is in use. Under a claim, this waits until the
    /// action's timeout, also in a probe: a tool such as `mkfs` may have the device for a moment, and a failed probe
    /// after a stop gets the node fenced.
    pub(super) async fn verify_unmounted(
        &self,
        request: &AgentRequest,
        started_at: Instant,
        result: ActionResult,
    ) -> ActionResult {
        let Some(mount) = request.definition.resource.exclusive_mount() else { return result };
        // OCF 1.1, exit status 7: not running.
        let is_reported_stopped = matches!(
            (request.kind, result.status),
            (ActionKind::Stop, ExecStatus::Exited(0)) | (ActionKind::Probe, ExecStatus::Exited(7))
        );
        if !is_reported_stopped {
            return result;
        }
        let managed = self.file_host.managed_mounts();
        let has_claim = request.epoch.is_some();
        // On a node that never runs the resource, the path may name another disk.
        if !has_claim && !managed.startable.contains(&request.instance.resource) {
            return result;
        }
        let wait = if has_claim { request.timeout.saturating_sub(started_at.elapsed()) } else { Duration::ZERO };
        let device = mount.device.clone();
        let check = tokio::task::spawn_blocking(move || {
            if has_claim { wait_until_free(&mount, &managed, wait) } else { check_not_mounted(&mount, &managed) }
        });
        let error = match tokio::time::timeout(wait + SEARCH_TIMEOUT, check).await {
            Ok(Ok(Ok(()))) => return result,
            Ok(Ok(Err(error))) => error,
            Ok(Err(_)) | Err(_) => DeviceInUse::NoResponse,
        };
        ActionResult::new(ExecStatus::Exited(1), format!("{device} {error}"))
    }
}

fn wait_until_free(mount: &ExclusiveMount, managed: &ManagedMounts, timeout: Duration) -> Result<(), DeviceInUse> {
    let deadline = Instant::now() + timeout;
    while let Some(device) = BlockDevice::of_unmounted(mount, managed).filter(BlockDevice::is_busy) {
        if Instant::now() >= deadline {
            return Err(device.find_holder().map_or(DeviceInUse::UnknownHolder, DeviceInUse::HeldBy));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Without a claim, a node does not open the device, because that could make somebody else's `mount` fail.
fn check_not_mounted(mount: &ExclusiveMount, managed: &ManagedMounts) -> Result<(), DeviceInUse> {
    match BlockDevice::of_unmounted(mount, managed).and_then(|device| device.find_mount()) {
        Some(holder) => Err(DeviceInUse::HeldBy(holder)),
        None => Ok(()),
    }
}

//! Runs operations on guests, volumes and reservations, with this node as their host.

use super::locks::{KeyedLocks, spawn_blocking_with_lock};
use super::{ActionResult, AgentRunner, RunnerInner};
use crate::exit_watcher::ProcessDeath;
use crate::guest::{FENCE_PEER_HANDLER, IMAGE_OPERATION_TIMEOUT, LocalGuestHost, processes};
use crate::process::pidfd_open;
use hafen_guest::{GuestClusterView, GuestError, GuestPeerRequest, GuestPeerResponse, GuestResult, Work};
use hafen_model::spec::guest::DiskImage;
use hafen_model::{ActionKind, AgentRequest, ExecStatus, InstanceId, ResourceId};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Extra time on top of the time-out of a guest action. The action enforces its time-out itself. If it still runs after
/// this extra time, it hangs in the kernel.
const GUEST_ACTION_TIMEOUT_MARGIN: Duration = Duration::from_secs(120);
/// A host that shuts down waits this long for each guest's DRBD replicas to go down.
const DRBD_DOWN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct GuestRunnerState {
    cluster: OnceLock<ClusterViewAndId>,
    locks: KeyedLocks<ResourceId>,
}

struct ClusterViewAndId {
    view: Arc<dyn GuestClusterView + Send + Sync>,
    id: String,
}

/// Why an operation on a guest did not run to its end.
#[derive(Debug, thiserror::Error)]
enum GuestRunError {
    #[error("virtual machines can be run only by the hafen daemon")]
    ClusterViewNotSet,
    #[error("the operation timed out")]
    TimedOut,
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl From<GuestRunError> for GuestError {
    fn from(error: GuestRunError) -> Self {
        Self::host(error)
    }
}

impl AgentRunner {
    /// Gives the runner access to the cluster's state. Call it once, before any operation on a guest.
    pub fn set_cluster_view(&self, cluster: Arc<dyn GuestClusterView + Send + Sync>, cluster_id: String) {
        self.inner.guests.cluster.get_or_init(|| ClusterViewAndId { view: cluster, id: cluster_id });
    }

    /// Reconciles a guest and its disks, and returns the delay until the next run.
    pub async fn reconcile_guest(&self, guest: &ResourceId) -> Option<Duration> {
        self.inner
            .run_guest_operation(guest, None, |work| work.reconcile())
            .await
            .unwrap_or(Some(GUEST_ACTION_TIMEOUT_MARGIN))
    }

    /// Answers another node's request about a guest, such as the request to prepare for an incoming migration.
    pub async fn answer_guest_peer_request(
        &self,
        guest: &ResourceId,
        peer_request: GuestPeerRequest,
    ) -> GuestPeerResponse {
        self.inner
            .run_guest_operation(guest, None, move |work| work.answer(&peer_request))
            .await
            .map_err(GuestError::from)?
    }

    /// Fetches these CD-ROMs, and puts those of the target into the drives of a running guest.
    pub async fn change_guest_media(&self, guest: &ResourceId, cdroms: Vec<DiskImage>) -> GuestResult {
        self.fetch_guest_media(guest, cdroms).await?;
        self.inner.run_guest_operation(guest, None, |work| work.change_media()).await?
    }

    /// Puts checked copies of a guest's CD-ROMs on this node, unless it has them.
    pub async fn fetch_guest_media(&self, guest: &ResourceId, cdroms: Vec<DiskImage>) -> GuestResult {
        let cluster = self.inner.guests.cluster.get().ok_or(GuestRunError::ClusterViewNotSet)?;
        let host = self.inner.local_guest_host(cluster, guest);
        // A download may take an hour, so it must not hold the lock that a stop or a migration needs.
        let fetch_task = tokio::task::spawn_blocking(move || host.fetch_cdroms(&cdroms));
        Ok(fetch_task.await.map_err(GuestRunError::from)??)
    }

    /// Takes down this node's DRBD resources for the disks of a guest.
    pub async fn take_down_drbd_disks(&self, guest: &ResourceId) -> GuestResult {
        let take_down_future = self.inner.run_guest_operation(guest, None, |work| work.take_down_all_drbd_resources());
        match tokio::time::timeout(DRBD_DOWN_TIMEOUT, take_down_future).await {
            Ok(result) => result?,
            Err(_) => Err(GuestRunError::TimedOut.into()),
        }
    }
}

impl RunnerInner {
    pub(super) fn cluster_state(&self) -> Option<Arc<hafen_state::State>> {
        self.guests.cluster.get().map(|cluster| cluster.view.state())
    }

    /// This takes no lock, because its holder may be waiting for a blocked write.
    pub(super) async fn unblock_stop(&self, volume: &ResourceId) -> GuestResult {
        let host = self.local_guest_host(self.guests.cluster.get().ok_or(GuestRunError::ClusterViewNotSet)?, volume);
        let node = self.config.node.clone();
        let task = tokio::task::spawn_blocking(move || {
            Work { host: &host, cluster: &*host.cluster, name: &host.instance.resource, node: &node }.unblock_stop()
        });
        task.await.map_err(GuestRunError::from)?
    }

    pub(super) fn must_guest_leave(&self, guest: &ResourceId) -> bool {
        self.guests.cluster.get().is_some_and(|cluster| cluster.view.state().must_guest_leave(guest, &self.config.node))
    }

    /// Runs `work` for a guest on a blocking thread. `request` is the action that the work carries out. It is None for
    /// other work, such as reconciliation.
    async fn run_guest_operation<T: Send + 'static>(
        &self,
        guest: &ResourceId,
        request: Option<&AgentRequest>,
        work: impl FnOnce(Work<'_>) -> T + Send + 'static,
    ) -> Result<T, GuestRunError> {
        let cluster = self.guests.cluster.get().ok_or(GuestRunError::ClusterViewNotSet)?;
        self.wait_for_interrupted_programs().await;
        let guard = if request.is_none_or(Work::needs_lock) { Some(self.guests.locks.lock(guest).await) } else { None };
        let host = self.local_guest_host(cluster, guest);
        if request.is_some_and(|request| request.kind == ActionKind::MigrateTo) {
            host.migration_cgroup.set(self.cgroups.open_cgroup_for_action(&host.instance, ActionKind::MigrateTo));
        }
        let name = guest.clone();
        let node = self.config.node.clone();
        let task = spawn_blocking_with_lock(guard, move || {
            work(Work { host: &host, cluster: &*host.cluster, name: &name, node: &node })
        });
        Ok(task.await?)
    }

    fn local_guest_host(&self, cluster: &ClusterViewAndId, guest: &ResourceId) -> LocalGuestHost {
        let fence_peer_script_path = self.config.shim_dir.join(FENCE_PEER_HANDLER);
        LocalGuestHost {
            instance: InstanceId::plain(guest.clone()),
            node: self.config.node.clone(),
            cluster: Arc::clone(&cluster.view),
            cluster_id: cluster.id.clone(),
            run_dir: self.config.run_dir.join("guests").join(guest.as_str()),
            drbd_event_dir: self.config.data_dir.join("drbd"),
            drbd_fence_peer_command: format!(
                "HAFEN_SOCKET='{}' sh '{}'",
                self.config.socket.display(),
                fence_peer_script_path.display()
            ),
            journal: Arc::clone(&self.journal),
            migration_cgroup: None.into(),
            started_at: Instant::now(),
        }
    }

    pub(super) async fn run_guest_action(&self, request: &AgentRequest) -> ActionResult {
        let name = &request.instance.resource;
        let mut timeout = request.timeout + GUEST_ACTION_TIMEOUT_MARGIN;
        if request.kind == ActionKind::Start && self.start_may_fetch_images(name) {
            timeout += IMAGE_OPERATION_TIMEOUT;
        }
        let owned_request = request.clone();
        let action = self.run_guest_operation(name, Some(request), move |work| work.run_action(&owned_request));
        match tokio::time::timeout(timeout, action).await {
            Ok(Ok((status, output))) => ActionResult::new(status, output),
            Ok(Err(error)) => ActionResult::new(ExecStatus::Failed, error.to_string()),
            Err(_) => ActionResult::new(
                ExecStatus::TimedOut,
                "the operation is blocked in the kernel; check its storage".into(),
            ),
        }
    }

    /// Whether starting a guest may have to download or write a disk image. The start's own time-out does not cover
    /// that.
    fn start_may_fetch_images(&self, name: &ResourceId) -> bool {
        let Some(cluster) = self.guests.cluster.get() else { return false };
        let state = cluster.view.state();
        state.disks_of(name).any(|(_, record)| !record.created)
            || state.effective_guest_settings(name).is_some_and(|guest| !guest.cdroms.is_empty())
    }

    /// Sends a [`ProcessDeath`] when the guest's QEMU process exits, or at once if there is no such process.
    pub(super) fn watch_guest(&self, instance: &InstanceId) {
        let Some(cluster) = self.guests.cluster.get() else { return };
        let Some(guest) = cluster.view.state().effective_guest_settings(&instance.resource).cloned() else { return };
        let death = ProcessDeath { instance: instance.clone(), description: "the QEMU process exited".into() };
        self.exit_watchers.watch_with_custom_task(instance, |deaths| async move {
            let search_task = tokio::task::spawn_blocking(move || processes::qemu_processes_with_uuid(&guest.uuid));
            if let Ok(Ok(qemu_processes)) = search_task.await
                && let Some(pidfd) = qemu_processes.iter().find_map(|qemu| pidfd_open(qemu.pid).ok())
            {
                drop(pidfd.readable().await);
            }
            deaths.send(death).await.ok();
        });
    }
}

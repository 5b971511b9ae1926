//! Runs the work on guests (`guest`), with this node as their host.

use super::{ActionResult, AgentRunner, RunnerInner};
use crate::death_watch::ProcessDeath;
use crate::guest::{FENCE_PEER_HANDLER, IMAGE_TIMEOUT, LocalHost, processes};
use crate::process::pidfd_open;
use hafen_guest::{GuestClusterView, GuestPeerRequest, GuestResult, Work};
use hafen_model::{ActionKind, AgentRequest, ExecStatus, InstanceId, ResourceId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// An action ends by itself soon after its time-out. If it has not after this much more, it hangs in the kernel.
const TIMEOUT_GRACE: Duration = Duration::from_secs(120);
/// A host that shuts down waits this long for each guest's copies to go down.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct GuestHosting {
    /// The cluster and its id.
    cluster: OnceLock<(Arc<dyn GuestClusterView + Send + Sync>, String)>,
    guest_locks: Mutex<BTreeMap<ResourceId, Arc<tokio::sync::Mutex<()>>>>,
}

impl AgentRunner {
    /// Call it once, before any work on a guest.
    pub fn attach_cluster(&self, cluster: Arc<dyn GuestClusterView + Send + Sync>, cluster_id: String) {
        self.inner.guests.cluster.get_or_init(|| (cluster, cluster_id));
    }

    /// Runs a round of upkeep, and returns the pause until the next one.
    pub async fn reconcile_guest(&self, guest: &ResourceId) -> Option<Duration> {
        self.inner.run_guest_work(guest, None, |work| work.reconcile()).await.unwrap_or(Some(TIMEOUT_GRACE))
    }

    pub async fn answer_guest_question(&self, guest: &ResourceId, question: GuestPeerRequest) -> GuestResult {
        self.inner.run_guest_work(guest, None, move |work| work.answer(&question)).await.flatten()
    }

    pub async fn leave_drbd_pairs(&self, guest: &ResourceId) -> GuestResult {
        let result =
            tokio::time::timeout(LEAVE_TIMEOUT, self.inner.run_guest_work(guest, None, |work| work.take_down_pairs()))
                .await;
        result.map_err(|_| "it did not end in time".to_owned()).flatten().flatten()
    }
}

impl RunnerInner {
    /// Work that hangs in the kernel keeps its turn, so all later work on this guest waits.
    async fn run_guest_work<T: Send + 'static>(
        &self,
        guest: &ResourceId,
        request: Option<&AgentRequest>,
        work: impl FnOnce(Work<'_>) -> T + Send + 'static,
    ) -> Result<T, String> {
        let (cluster, cluster_id) = self.guests.cluster.get().cloned().ok_or("only a daemon runs guests")?;
        let guest_lock = Arc::clone(
            self.guests.guest_locks.lock().unwrap_or_else(PoisonError::into_inner).entry(guest.clone()).or_default(),
        );
        let lock_guard = if request.is_none_or(Work::needs_lock) { Some(guest_lock.lock_owned().await) } else { None };
        let (config, instance) = (&self.config, InstanceId::plain(guest.clone()));
        let migration_kind = request.map(|request| request.kind).filter(|kind| *kind == ActionKind::MigrateTo);
        let host = LocalHost {
            migration_cgroup: migration_kind.and_then(|kind| self.cgroups.open_for_action(&instance, kind)).into(),
            instance,
            cluster,
            cluster_id,
            run_dir: config.run_dir.join("guests").join(guest.as_str()),
            fence_peer_command: format!(
                "HAFEN_SOCKET='{}' sh '{}'",
                config.socket.display(),
                config.shim_dir.join(FENCE_PEER_HANDLER).display()
            ),
            journal: Arc::clone(&self.journal),
            started_at: Instant::now(),
        };
        let (name, node) = (guest.clone(), config.node.clone());
        let work =
            move || (work(Work { host: &host, cluster: &*host.cluster, name: &name, node: &node }), lock_guard).0;
        tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())
    }

    pub(super) async fn run_guest_action(&self, request: &AgentRequest) -> ActionResult {
        let (name, owned_request) = (&request.instance.resource, request.clone());
        let needs_images = request.kind == ActionKind::Start && self.needs_images(name);
        let timeout = request.timeout + TIMEOUT_GRACE + if needs_images { IMAGE_TIMEOUT } else { Duration::ZERO };
        match tokio::time::timeout(
            timeout,
            self.run_guest_work(name, Some(request), move |work| work.run_action(&owned_request)),
        )
        .await
        {
            Ok(Ok((status, output))) => ActionResult::new(status, output),
            Ok(Err(error)) => ActionResult::new(ExecStatus::Failed, error),
            Err(_) => ActionResult::new(ExecStatus::TimedOut, "it hangs in the kernel: is its storage there?".into()),
        }
    }

    /// Whether a start may have to fetch or write an image, which its time-out does not count.
    fn needs_images(&self, name: &ResourceId) -> bool {
        let Some(state) = self.guests.cluster.get().map(|(cluster, _)| cluster.state()) else { return false };
        state.disks_of(name).any(|(_, record)| !record.created)
            || state.effective_guest(name).is_some_and(|guest| !guest.cdroms.is_empty())
    }

    pub(super) fn watch_guest(&self, instance: &InstanceId) {
        let Some(guest) = self
            .guests
            .cluster
            .get()
            .and_then(|(cluster, _)| cluster.state().effective_guest(&instance.resource).cloned())
        else {
            return;
        };
        let death = ProcessDeath { instance: instance.clone(), description: "its QEMU has ended".into() };
        self.watches.watch_with(instance, |deaths| async move {
            let qemu_processes = tokio::task::spawn_blocking(move || processes::qemu_with_uuid(&guest.uuid)).await;
            if let Some(pidfd) =
                qemu_processes.into_iter().flatten().flatten().find_map(|qemu| pidfd_open(qemu.pid).ok())
            {
                drop(pidfd.readable().await);
            }
            deaths.send(death).await.ok();
        });
    }
}

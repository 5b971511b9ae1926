//! Runs the work on guests (`guest`), with this node as their host.

use super::{Ended, Runner, Shared};
use crate::guest::{HANDLER, IMAGE_TIME, ThisHost, processes};
use crate::process::pidfd_open;
use crate::watch::Death;
use hafen_guest::{Cluster, Done, Question, Work};
use hafen_model::{ActionKind, AgentRequest, ExecStatus, InstanceId, ResourceId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// An action ends by itself soon after its time-out. If it has not after this much more, it hangs in the kernel.
const OVERTIME: Duration = Duration::from_secs(120);
/// A host that shuts down waits this long for each guest's copies to go down.
const LEAVE_TIME: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Guests {
    /// The cluster and its id.
    cluster: OnceLock<(Arc<dyn Cluster + Send + Sync>, String)>,
    turns: Mutex<BTreeMap<ResourceId, Arc<tokio::sync::Mutex<()>>>>,
}

impl Runner {
    /// Call it once, before any work on a guest.
    pub fn host_guests_of(&self, cluster: Arc<dyn Cluster + Send + Sync>, id: String) {
        self.shared.guests.cluster.get_or_init(|| (cluster, id));
    }

    /// Runs a round of upkeep, and returns the pause until the next one.
    pub async fn keep_guest(&self, guest: &ResourceId) -> Option<Duration> {
        self.shared.on_guest(guest, None, |work| work.keep()).await.unwrap_or(Some(OVERTIME))
    }

    pub async fn answer_about(&self, guest: &ResourceId, question: Question) -> Done {
        self.shared.on_guest(guest, None, move |work| work.answer(&question)).await.flatten()
    }

    pub async fn leave_pairs_of(&self, guest: &ResourceId) -> Done {
        let left = tokio::time::timeout(LEAVE_TIME, self.shared.on_guest(guest, None, |work| work.leave())).await;
        left.map_err(|_| "it did not end in time".to_owned()).flatten().flatten()
    }
}

impl Shared {
    /// Work that hangs in the kernel keeps its turn, so all later work on this guest waits.
    async fn on_guest<T: Send + 'static>(
        &self,
        guest: &ResourceId,
        request: Option<&AgentRequest>,
        work: impl FnOnce(Work<'_>) -> T + Send + 'static,
    ) -> Result<T, String> {
        let (cluster, cluster_id) = self.guests.cluster.get().cloned().ok_or("only a daemon runs guests")?;
        let turn = Arc::clone(
            self.guests.turns.lock().unwrap_or_else(PoisonError::into_inner).entry(guest.clone()).or_default(),
        );
        let turn = if request.is_none_or(Work::takes_turns) { Some(turn.lock_owned().await) } else { None };
        let (config, instance) = (&self.config, InstanceId::plain(guest.clone()));
        let sends = request.map(|request| request.kind).filter(|kind| *kind == ActionKind::MigrateTo);
        let host = ThisHost {
            cgroup: sends.and_then(|kind| self.cgroups.place(&instance, kind)).into(),
            instance,
            cluster,
            cluster_id,
            folder: config.run_dir.join("guests").join(guest.as_str()),
            handler: format!(
                "HAFEN_SOCKET='{}' sh '{}'",
                config.socket.display(),
                config.shim_dir.join(HANDLER).display()
            ),
            journal: Arc::clone(&self.journal),
            began: Instant::now(),
        };
        let (name, node) = (guest.clone(), config.node.clone());
        let work = move || (work(Work { host: &host, cluster: &*host.cluster, name: &name, node: &node }), turn).0;
        tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())
    }

    pub(super) async fn run_guest(&self, request: &AgentRequest) -> Ended {
        let (name, own) = (&request.instance.resource, request.clone());
        let images = request.kind == ActionKind::Start && self.needs_images(name);
        let limit = request.timeout + OVERTIME + if images { IMAGE_TIME } else { Duration::ZERO };
        match tokio::time::timeout(limit, self.on_guest(name, Some(request), move |work| work.act(&own))).await {
            Ok(Ok((status, output))) => Ended::new(status, output),
            Ok(Err(why)) => Ended::new(ExecStatus::Failed, why),
            Err(_) => Ended::new(ExecStatus::TimedOut, "it hangs in the kernel: is its storage there?".into()),
        }
    }

    /// Whether a start may have to fetch or write an image, which its time-out does not count.
    fn needs_images(&self, name: &ResourceId) -> bool {
        let Some(state) = self.guests.cluster.get().map(|(cluster, _)| cluster.state()) else { return false };
        state.disks_of(name).any(|(_, record)| !record.made)
            || state.guest(name).is_some_and(|it| !it.cdroms.is_empty())
    }

    pub(super) fn watch_guest(&self, instance: &InstanceId) {
        let Some(guest) = self.guests.cluster.get().and_then(|(it, _)| it.state().guest(&instance.resource).cloned())
        else {
            return;
        };
        let death = Death { instance: instance.clone(), what: "its QEMU has ended".into() };
        self.watches.arm_with(instance, |deaths| async move {
            let found = tokio::task::spawn_blocking(move || processes::of(&guest.uuid)).await;
            if let Some(process) = found.into_iter().flatten().flatten().find_map(|qemu| pidfd_open(qemu.pid).ok()) {
                drop(process.readable().await);
            }
            deaths.send(death).await.ok();
        });
    }
}

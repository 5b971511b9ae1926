//! Keeps a service on its volumes, by what the kernel says just before an action. The log may be seconds behind, and
//! knows nothing of what people do by hand.
//!
//! Invariants: a service starts only where its volumes are mounted, and no volume is mounted over a process that writes.

use super::{ActionResult, AgentRunner, RunnerInner};
use crate::cgroup::pids_in_cgroup;
use crate::mounts::{self, BlockDevice};
use crate::systemd::MountConditions;
use hafen_model::{
    ActionKind, AgentRef, AgentRequest, ExecStatus, NodeId, OperationSettings, Resource, ResourceId, Spec,
};
use hafen_state::State;

#[derive(Debug, thiserror::Error)]
enum VolumeFault {
    #[error("the volume {volume} is not mounted at {directory}")]
    NotMounted { volume: ResourceId, directory: String },
    #[error("process {process} uses {file} of the node's own disk, which a volume hides")]
    HiddenFile { process: String, file: String },
    #[error("{unit} runs without its volume, and cannot be stopped: {output}")]
    UnitRuns { unit: String, output: String },
    #[error("process {process} writes below {directory}, so nothing is mounted there; end that process")]
    Writer { process: String, directory: String },
}

impl AgentRunner {
    /// Call it after a new commit, so that the units of a standby have their conditions too.
    pub async fn update_mount_conditions(&self) {
        self.inner.update_mount_conditions().await;
    }
}

impl RunnerInner {
    /// The result of a start that must not begin.
    pub(super) async fn check_volumes_before_start(&self, request: &AgentRequest) -> Option<ActionResult> {
        let state = self.cluster_state().filter(|_| request.kind == ActionKind::Start)?;
        let spec = state.spec()?;
        let name = &request.instance.resource;
        if matches!(request.definition.resource.agent, AgentRef::Systemd { .. }) {
            self.update_mount_conditions().await;
        }
        if let Some(volume) = spec.volumes.get(name) {
            let fault = self.clear_mount_point(&state, &volume.service, &request.definition.resource).await.err()?;
            return Some(ActionResult::failed(fault));
        }
        for (volume, resource, directory) in mounts_of(spec, name) {
            if !is_mounted(resource, directory).await {
                // The service is not at fault. The monitor of the volume has that mounted again.
                let fault = VolumeFault::NotMounted { volume: volume.clone(), directory: directory.to_owned() };
                return Some(ActionResult::not_run(fault));
            }
        }
        None
    }

    async fn clear_mount_point(
        &self,
        state: &State,
        service: &ResourceId,
        volume: &Resource,
    ) -> Result<(), VolumeFault> {
        let Some(directory) = volume.mount_directory() else { return Ok(()) };
        if is_mounted(volume, directory).await {
            return Ok(());
        }
        let agent = state.spec().and_then(|spec| spec.resources.get(service)).map(|resource| &resource.agent);
        if let Some(AgentRef::Systemd { unit }) = agent
            && !state.is_unmanaged_on(service, &self.config.node)
            && self.systemd.invocation_id(unit).await.is_ok_and(|id| id.is_some())
        {
            tracing::warn!(unit, directory, "stopping a unit that runs without its volume");
            let timeout = OperationSettings::SYSTEMD_STOP_TIMEOUT;
            let (status, output) = self.systemd.run_action(ActionKind::Stop, unit, timeout).await;
            if status != ExecStatus::Exited(0) {
                return Err(VolumeFault::UnitRuns { unit: unit.clone(), output });
            }
        }
        let directory = directory.to_owned();
        let search = tokio::task::spawn_blocking(move || match mounts::find_writer_below(&directory) {
            Some(process) => Err(VolumeFault::Writer { process, directory }),
            None => Ok(()),
        });
        search.await.unwrap_or(Ok(()))
    }

    /// Fails the monitor of a service that has a file open below one of its volumes. Its restart then opens the right
    /// one.
    pub(super) async fn verify_no_hidden_files(&self, request: &AgentRequest, result: ActionResult) -> ActionResult {
        if request.kind != ActionKind::Monitor || result.status != ExecStatus::Exited(0) {
            return result;
        }
        let state = self.cluster_state();
        let Some(spec) = state.as_ref().and_then(|state| state.spec()) else { return result };
        let directories = Vec::from_iter(mounts_of(spec, &request.instance.resource).map(|(.., path)| path.to_owned()));
        if directories.is_empty() {
            return result;
        }
        let cgroups = match &request.definition.resource.agent {
            AgentRef::Systemd { unit } => self.systemd.cgroups_with_parts(unit).await,
            AgentRef::Ocf { .. } | AgentRef::Foreign { .. } => {
                Vec::from_iter(self.cgroups.instance_dir(&request.instance))
            }
        };
        let search = tokio::task::spawn_blocking(move || {
            let pids = Vec::from_iter(cgroups.iter().flat_map(|cgroup| pids_in_cgroup(cgroup)));
            directories.iter().find_map(|directory| mounts::find_hidden_file(&pids, directory))
        });
        match search.await {
            Ok(Some((process, file))) => ActionResult::failed(VolumeFault::HiddenFile { process, file }),
            Ok(None) | Err(_) => result,
        }
    }

    async fn update_mount_conditions(&self) {
        // The state is read under the lock, so that an older commit never has the last word.
        let mut applied_spec = self.spec_of_mount_conditions.lock().await;
        let Some(state) = self.cluster_state() else { return };
        let (Some(target), Some(spec)) = (&state.target, state.spec()) else { return };
        if *applied_spec == Some(target.spec) {
            return;
        }
        match self.systemd.set_mount_conditions(&mount_conditions(spec, &self.config.node)).await {
            Ok(()) => *applied_spec = Some(target.spec),
            Err(error) => tracing::warn!(%error, "cannot tie units to their volumes"),
        }
    }
}

/// The volumes of a service that have a mount point, each with its resource and that directory.
fn mounts_of<'a>(
    spec: &'a Spec,
    service: &ResourceId,
) -> impl Iterator<Item = (&'a ResourceId, &'a Resource, &'a str)> {
    let names = spec.volumes.iter().filter(move |(_, volume)| volume.service == *service).map(|(name, _)| name);
    names.filter_map(|name| {
        let resource = spec.resources.get(name)?;
        Some((name, resource, resource.mount_directory()?))
    })
}

fn mount_conditions(spec: &Spec, node: &NodeId) -> MountConditions {
    let mut conditions = MountConditions::new();
    for (name, volume) in &spec.volumes {
        if let Some(AgentRef::Systemd { unit }) = spec.resources.get(&volume.service).map(|service| &service.agent)
            && let Some(directory) = spec.resources.get(name).and_then(Resource::mount_directory)
            && spec.nodes_without_ban(&volume.service).contains(node)
        {
            conditions.entry(unit.clone()).or_default().insert(directory.to_owned());
        }
    }
    conditions
}

async fn is_mounted(volume: &Resource, directory: &str) -> bool {
    let directory = directory.to_owned();
    let device = volume.volume_mount().map(|mount| mount.device);
    let check = tokio::task::spawn_blocking(move || match device {
        Some(device) => BlockDevice::at(&device).is_some_and(|device| device.is_uppermost_at(&directory)),
        // The kernel may spell the source of a network file system differently.
        None => mounts::mounted_source(&directory).is_some(),
    });
    check.await.unwrap_or(false)
}

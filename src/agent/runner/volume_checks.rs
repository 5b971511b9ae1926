//! Keeps a service on its volumes, by what the kernel says just before an action. The log may be seconds behind, and
//! knows nothing of what people do by hand.
//!
//! Invariants: a service starts only where its volumes are mounted, and no volume is mounted over a process that writes.

use super::{ActionResult, AgentRunner, RunnerInner};
use crate::cgroup::pids_in_cgroup;
use crate::mounts::{self, BlockDevice};
use crate::systemd::MountConditions;
use hafen_guest::VolumeError;
use hafen_model::spec::storage::Volume;
use hafen_model::{ActionKind, AgentRef, AgentRequest, ExecStatus, InstanceId, NodeId, Resource, ResourceId, Spec};
use hafen_state::State;
use std::path::Path;

#[derive(Debug, thiserror::Error)]
enum VolumeFault {
    #[error("the volume {volume} is not mounted at {directory}")]
    NotMounted { volume: ResourceId, directory: String },
    #[error("process {process} uses {file} of the node's own disk, which a volume hides")]
    HiddenFile { process: String, file: String },
    #[error("{service} runs without its volume, and cannot be stopped: {output}")]
    ServiceRuns { service: ResourceId, output: String },
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("process {process} writes below {directory}, so nothing is mounted there; end that process")]
    Writer { process: String, directory: String },
}

impl AgentRunner {
    /// Call it when the state has changed, so that the units of a standby have their conditions too.
    pub async fn update_mount_conditions(&self) {
        self.inner.update_mount_conditions().await;
    }
}

impl RunnerInner {
    /// The result of a start that must not begin.
    pub(super) async fn check_volumes_before_start(&self, request: &AgentRequest) -> Option<ActionResult> {
        if request.kind != ActionKind::Start {
            return None;
        }
        let state = self.cluster_state()?;
        let spec = state.spec()?;
        let name = &request.instance.resource;
        if matches!(request.definition.resource.agent, AgentRef::Systemd { .. }) {
            self.update_mount_conditions().await;
        }
        if let Some(volume) = spec.volumes.get(name) {
            let fault = self.clear_mount_point(&state, volume, request).await.err()?;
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

    async fn clear_mount_point(&self, state: &State, volume: &Volume, start: &AgentRequest) -> Result<(), VolumeFault> {
        let resource = &start.definition.resource;
        let Some(directory) = resource.mount_directory() else { return Ok(()) };
        if is_mounted(resource, directory).await {
            return Ok(());
        }
        if !state.is_unmanaged_on(&volume.service, &self.config.node)
            && let Some((_, definition)) = state.current_definition(&volume.service)
        {
            let instance = InstanceId { resource: volume.service.clone(), ..start.instance.clone() };
            let definition = definition.clone();
            let probe = AgentRequest {
                kind: ActionKind::Probe,
                instance,
                definition,
                epoch: None,
                files: None,
                health: None,
                gate: None,
                ..start.clone()
            };
            self.stop_if_running(probe).await?;
        }
        // The push has checked this too, unless the node was offline or the service was to stay stopped.
        let needs_initial =
            volume.initial.is_none() && state.needs_local_files(&volume.service, directory) == Some(true);
        let (directory, node) = (directory.to_owned(), self.config.node.clone());
        let check = tokio::task::spawn_blocking(move || {
            if let Some(process) = mounts::find_writer_below(&directory) {
                return Err(VolumeFault::Writer { process, directory });
            }
            if needs_initial && mounts::entries_of(Path::new(&directory)).next().is_some() {
                return Err(VolumeError::HidesFiles { directory, node }.into());
            }
            Ok(())
        });
        check.await.unwrap_or(Ok(()))
    }

    /// The service has no claim on this node, so somebody has started it by hand.
    async fn stop_if_running(&self, probe: AgentRequest) -> Result<(), VolumeFault> {
        let service = probe.instance.resource.clone();
        let AgentRef::Systemd { unit } = &probe.definition.resource.agent else {
            if self.run(probe.clone()).await.status != ExecStatus::Exited(0) {
                return Ok(());
            }
            tracing::warn!(%service, "stopping a service that runs without its volume");
            let outcome = self.run(AgentRequest { kind: ActionKind::Stop, ..probe }).await;
            if !outcome.succeeded(ActionKind::Stop) {
                return Err(VolumeFault::ServiceRuns { service, output: outcome.output });
            }
            return Ok(());
        };
        for unit in self.systemd.unit_with_parts(unit).await {
            if self.systemd.invocation_id(&unit).await.is_ok_and(|id| id.is_some()) {
                tracing::warn!(unit, "stopping a unit that runs without its volume");
                let (status, output) = self.systemd.run_action(ActionKind::Stop, &unit, probe.timeout).await;
                if status != ExecStatus::Exited(0) {
                    return Err(VolumeFault::ServiceRuns { service, output });
                }
            }
        }
        Ok(())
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
        let mut applied_conditions = self.applied_mount_conditions.lock().await;
        let Some(conditions) = self.cluster_state().and_then(|state| mount_conditions(&state, &self.config.node))
        else {
            return;
        };
        if applied_conditions.as_ref() == Some(&conditions) {
            return;
        }
        match self.systemd.set_mount_conditions(&conditions).await {
            Ok(()) => *applied_conditions = Some(conditions),
            Err(error) => tracing::warn!(%error, "cannot tie units to their volumes"),
        }
    }
}

/// The volumes with a mount point that a service starts on, each with its resource and that directory.
fn mounts_of<'a>(
    spec: &'a Spec,
    service: &ResourceId,
) -> impl Iterator<Item = (&'a ResourceId, &'a Resource, &'a str)> {
    let names = spec.volumes_by_user().remove(service).unwrap_or_default();
    names.into_iter().filter_map(|name| {
        let resource = spec.resources.get(name)?;
        Some((name, resource, resource.mount_directory()?))
    })
}

fn mount_conditions(state: &State, node: &NodeId) -> Option<MountConditions> {
    let spec = state.spec()?;
    let mut conditions = MountConditions::new();
    for (service, volumes) in spec.volumes_by_user() {
        let Some(AgentRef::Systemd { unit }) = spec.resources.get(service).map(|service| &service.agent) else {
            continue;
        };
        if !spec.nodes_without_ban(service).contains(node) {
            continue;
        }
        for directory in volumes.into_iter().filter_map(|name| spec.resources.get(name)?.mount_directory()) {
            // A volume that is added in a maintenance takes effect only after it.
            if !(state.needs_local_files(service, directory) == Some(true) && state.is_unmanaged_on(service, node)) {
                conditions.entry(unit.clone()).or_default().insert(directory.to_owned());
            }
        }
    }
    Some(conditions)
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

//! Rendered files in the simulated world. Each host has a disk in memory, on which the real `files::Installer` works.

mod manifests;
#[cfg(test)]
mod tests;

pub use manifests::{
    add_services_with_config_files, change_shared_template, has_bad_template, refresh_file_sets,
    set_shared_template_text, uses_shared_template,
};

use super::check::Invariant;
use super::faults::Fault;
use super::world::{Sim, SimEvent};
use crate::world::agents::{RunningAction, SimulatedBehavior, instance_service_id};
use hafen_files::memory::{InMemoryFileHost, MARKER_THAT_FAILS_CHECK, MARKER_THAT_FAILS_SERVICE};
use hafen_files::{FAILED_WITH_NEW_FILES_MESSAGE, Installer, Job, LoadedFilesDigest};
use hafen_model::{ActionKind, AgentRequest, FileSetId, FileStatus, ResourceId};
use hafen_reconcile::NodeEvent;
use hafen_state::State;
use std::collections::BTreeMap;

/// The simulated disk of a host, with its rendered configuration files.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    pub memory: InMemoryFileHost,
    /// The simulated time until which the disk is full.
    pub full_until_ms: u64,
    /// What happens when `memory.steps_until_crash` reaches zero: if true, the machine loses its power; if false, only
    /// the daemon dies.
    pub cuts_power: bool,
    /// The content of its configuration files that each service read most recently.
    pub config_last_read_by_service: BTreeMap<ResourceId, String>,
}

/// The directory that holds the files of a file set.
pub fn file_set_dir(file_set: &FileSetId) -> String {
    format!("/etc/{}/", file_set.name())
}

impl Sim {
    /// Runs `work` on the simulated disk of a host. Returns `None` if an injected fault killed the daemon during the
    /// work.
    fn with_disk<T>(&mut self, host: usize, work: impl FnOnce(&mut InMemoryFileHost) -> T) -> Option<T> {
        let disk = &mut self.hosts[host].disk;
        disk.memory.is_disk_full = disk.full_until_ms > self.now_ms;
        let result = work(&mut disk.memory);
        let has_daemon_died = disk.memory.steps_until_crash.take_if(|steps| *steps == 0).is_some();
        let cuts_power = disk.cuts_power;
        if disk.memory.read_files_with_prefix("/").contains(MARKER_THAT_FAILS_CHECK) {
            self.report_violation(Invariant::Files, format!("a file that fails its check lies on n{}", host + 1));
        }
        if has_daemon_died {
            let downtime_ms = self.rng.range(200, 900);
            self.inject_fault(if cuts_power {
                Fault::PowerCut { host, duration_ms: downtime_ms }
            } else {
                Fault::DaemonKilled { host, duration_ms: downtime_ms }
            });
        }
        if has_daemon_died { None } else { Some(result) }
    }

    pub fn run_file_job(&mut self, host: usize, daemon_id: u64, job: &Job) {
        let Some(result) = self.with_disk(host, |memory| job.run(memory)) else { return };
        self.trace_detail(|| format!("n{} tends {} ({:?}): {:?}", host + 1, job.set, job.activity, result.status));
        let delay_ms = self.rng.range(1, 60);
        self.enqueue(
            delay_ms,
            SimEvent::DeliverEvent { host, daemon_id, event: Box::new(NodeEvent::FileJobFinished(result)) },
        );
    }

    /// Installs the configuration files for an agent action, as the real agent runner does. Fails if they cannot be
    /// installed.
    pub fn install_files(
        &mut self,
        host: usize,
        request: &AgentRequest,
        behavior: &mut SimulatedBehavior,
    ) -> Result<Option<LoadedFilesDigest>, ()> {
        let Some(files) = &request.files else { return Ok(None) };
        let resource = &request.instance.resource;
        let file_set_id = FileSetId::from(resource);
        let running_service =
            self.hosts[host].services.get(&instance_service_id(&request.instance, &request.definition));
        let was_started_by_hand = running_service.is_some_and(|service| service.started_by_hand_at_ms.is_some());
        let reads_files = request.kind != ActionKind::Start || running_service.is_none();
        let installed_files = self.with_disk(host, |memory| {
            let installed_files = Installer::open(memory, file_set_id.clone())?.install_files_for_action(
                request.kind,
                request.epoch,
                files,
            )?;
            let rejects_files = reads_files
                && memory.read_files_with_prefix(&file_set_dir(&file_set_id)).contains(MARKER_THAT_FAILS_SERVICE);
            let mut installer = Installer::open(memory, file_set_id.clone())?;
            if rejects_files && installer.revert_to_previous_files(MARKER_THAT_FAILS_SERVICE)? {
                installer.install_files_for_action(request.kind, request.epoch, files)
            } else {
                Ok(installed_files)
            }
        });
        let installed_files = installed_files.ok_or(())?.map_err(drop)?;
        let disk = &mut self.hosts[host].disk;
        let installed_content = disk.memory.read_files_with_prefix(&file_set_dir(&file_set_id));
        if reads_files {
            if installed_content.contains(MARKER_THAT_FAILS_SERVICE) {
                *behavior = SimulatedBehavior::Fails;
            }
            disk.config_last_read_by_service.insert(resource.clone(), installed_content);
        } else if was_started_by_hand {
            disk.config_last_read_by_service.remove(resource);
        }
        Ok(Some(installed_files))
    }

    /// Records that a service has loaded its configuration files, as the real agent runner does after a successful
    /// action.
    pub fn confirm_files_loaded(&mut self, host: usize, action: &RunningAction) {
        let Some(installed_files) = action.installed_files else { return };
        let Some(files) = &action.request.files else { return };
        let file_set_id = FileSetId::from(&action.request.instance.resource);
        self.with_disk(host, |memory| {
            Installer::open(memory, file_set_id)?.mark_files_as_loaded(installed_files, files.role)
        });
    }

    /// Ends the faults of all disks, and fixes a bad template.
    pub fn end_file_faults(&mut self) {
        for host in &mut self.hosts {
            host.disk.full_until_ms = 0;
            host.disk.memory.steps_until_crash = None;
        }
        if manifests::has_bad_template(&self.spec) {
            set_shared_template_text(&mut self.spec, "mended");
            self.push();
        }
    }

    /// Describes a disk or a service whose configuration files differ from those of the target. `None` if all are up to
    /// date.
    pub fn file_convergence_problem(&self) -> Option<String> {
        let state = self.newest_state();
        let spec = state.spec().filter(|spec| manifests::has_templates(spec) && !manifests::has_bad_template(spec))?;
        // If a service crashes shortly after it has loaded new files, the cluster refuses those files until an operator
        // or a commit intervenes. Differences are then expected.
        let failed_on_trial_status = FileStatus::Refused(FAILED_WITH_NEW_FILES_MESSAGE.into());
        if state
            .file_reports
            .values()
            .flat_map(BTreeMap::values)
            .any(|record| record.report.status == failed_on_trial_status)
        {
            return None;
        }
        if let Some(files) =
            state.out_of_date_file_sets().iter().find(|files| !is_waiting_for_primary(state, files.status))
        {
            return Some(files.to_string());
        }
        for host in self.hosts.iter().filter(|host| host.is_up && self.must_be_member(host)) {
            for file_set_id in manifests::file_set_ids() {
                let disk = &host.disk;
                let Some(expected_content) = manifests::expected_content(spec, state, &file_set_id, &host.name) else {
                    continue;
                };
                let loaded_content = match file_set_id.resource() {
                    None => disk.memory.last_on_change_input.get(&file_set_id),
                    Some(resource) => match state.claim_using_files(&file_set_id, &host.name) {
                        Some((_, claim)) if !claim.found_by_probe => disk.config_last_read_by_service.get(resource),
                        Some(_) | None => None,
                    },
                };
                let content_on_disk = disk.memory.read_files_with_prefix(&file_set_dir(&file_set_id));
                if content_on_disk != expected_content
                    || loaded_content.is_some_and(|loaded_content| *loaded_content != expected_content)
                {
                    return Some(format!(
                        "{file_set_id} on {} is {content_on_disk:?}, was read as {loaded_content:?}, and should be {expected_content:?}",
                        host.name
                    ));
                }
            }
        }
        None
    }
}

/// Whether files cannot be rendered, because they name the primary of a service that has none.
fn is_waiting_for_primary(state: &State, status: Option<&FileStatus>) -> bool {
    matches!(status, Some(FileStatus::Waiting(name)) if state.healthy_primary(name).is_none())
}

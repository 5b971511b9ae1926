//! Renders and checks a set for all roles, and stores the result. A job writes files only if no service would notice;
//! otherwise it reports them as outdated, and the plan orders an action.

use super::ledger::{FileEntries, FileSetVersion};
use super::machine::FileResult;
use super::{FileEntry, FileHost, FileLedger, Installer, PathChanges, RenderContext, Renderer, TemplateReads};
use crate::analysis::digest_of;
use hafen_model::planted::{Planted, planted};
use hafen_model::{FileSet, FileSetId, FileSets, FileStatus, NodeId, OnChange, ResourceId, Role, ServicePlacements};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Shorter lines of a secret are not hidden in output, because they occur by chance.
const MIN_SECRET_LINE_LEN: usize = 4;

/// Brings a set on a node up to date. If the node is no home of the set, removes it.
#[derive(Debug, Clone)]
pub struct Job {
    pub set: FileSetId,
    pub sets: Arc<FileSets>,
    pub node: NodeId,
    pub placements: Arc<ServicePlacements>,
    pub activity: ServiceActivity,
    pub kind: JobKind,
    /// Another node has refused the newest files.
    pub refused_elsewhere: bool,
    /// The resources that have a claim on the node.
    pub claimed: BTreeSet<ResourceId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobKind {
    Reconcile,
    /// The service has outlived the trial of its new files.
    EndTrial,
    /// `hafen cleanup`: put edited files back, and try refused ones again.
    Cleanup,
    /// The service runs on without hafen, so its files stay.
    Abandon,
}

/// Whether the service of a set runs on the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceActivity {
    /// It is stopped, or the set has no service.
    Idle,
    /// No probe has looked yet.
    Unknown,
    Runs(Role),
    /// It starts, stops or changes its role.
    Busy,
}

/// The result of a [`Job`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileJobResult {
    pub status: FileStatus,
    /// Something that people should know, or empty.
    pub note: String,
    /// The resources whose place the templates read.
    pub placement_dependencies: BTreeSet<ResourceId>,
    /// Whether there are files to start with, be they older ones.
    pub has_files: bool,
    /// The job left files as they are, because this resource needs them for its stop.
    pub awaits_stop_of: Option<ResourceId>,
}

impl FileJobResult {
    pub fn failed(reason: String) -> Self {
        Self {
            status: FileStatus::Unfit(reason),
            note: String::new(),
            placement_dependencies: BTreeSet::new(),
            has_files: false,
            awaits_stop_of: None,
        }
    }
}

impl Job {
    /// Whether a set of this service has this path on the node.
    fn has_file_for(&self, service: &ResourceId, path: &str) -> bool {
        self.sets.sets.iter().any(|(id, set)| {
            id.resource().or(set.service.as_ref()) == Some(service)
                && set.eligible_nodes.contains_key(&self.node)
                && set.parts.iter().any(|part| part.files.contains_key(path))
        })
    }

    pub fn run(&self, host: &mut impl FileHost) -> FileJobResult {
        let mut installer = match Installer::open(host, self.set.clone()) {
            Ok(installer) => installer,
            Err(error) => return FileJobResult::failed(error),
        };
        let mut template_reads = TemplateReads::default();
        let set = self.sets.sets.get(&self.set).filter(|set| set.eligible_nodes.contains_key(&self.node));
        if let Some(service) = installer.service_needing_files(self, set) {
            let has_files = installer.ledger.usable_version().is_some();
            let is_eligible_node =
                self.sets.services.get(&service).is_some_and(|facts| facts.eligible_nodes.contains(&self.node));
            let (status, note) = if set.is_some() && is_eligible_node {
                // No plan stops a service for the files of another one.
                let reason =
                    format!("{service} needs the present ones for its stop; `hafen restart {service}` frees them");
                (FileStatus::Unfit(reason), String::new())
            } else {
                let note =
                    format!("they change when {service} has stopped here, because its stop may need the present ones");
                (FileStatus::Deferred, note)
            };
            return FileJobResult {
                status,
                note,
                placement_dependencies: BTreeSet::new(),
                has_files,
                awaits_stop_of: Some(service),
            };
        }
        let status = installer.transfer_paths(&self.sets, &self.node).and_then(|()| match set {
            Some(set) => installer.reconcile(self, set, &mut template_reads),
            None if self.kind == JobKind::Abandon => installer.abandon(),
            None => installer.remove(),
        });
        let (note, has_files) = (installer.ledger.note.clone(), installer.ledger.usable_version().is_some());
        FileJobResult {
            status: status.unwrap_or_else(FileStatus::Unfit),
            note,
            placement_dependencies: template_reads.placements_of,
            has_files,
            awaits_stop_of: None,
        }
    }
}

impl<M: FileHost> Installer<'_, M> {
    /// A service with a claim whose files this job would remove, or would take over from another set.
    fn service_needing_files(&self, job: &Job, set: Option<&FileSet>) -> Option<ResourceId> {
        let claimed_service =
            |ledger: &FileLedger| ledger.service.clone().filter(|service| job.claimed.contains(service));
        let Some(set) = set else {
            let keeps_files = job.kind == JobKind::Abandon || planted(Planted::FilesLeaveEarly);
            // A ledger of an older release does not name its service.
            let set_service = job.sets.sets.get(&self.id).and_then(|set| set.service.clone());
            let set_service =
                set_service.filter(|service| self.ledger.service.is_none() && job.claimed.contains(service));
            let service = claimed_service(&self.ledger).or(set_service).filter(|_| !keeps_files)?;
            let is_inherited = self.ledger.paths_in_use().all(|path| job.has_file_for(&service, path));
            return (!is_inherited).then_some(service);
        };
        let own_service = self.id.resource().or(set.service.as_ref());
        // The service was renamed, and has yet to stop under its previous name.
        if let Some(previous_service) =
            claimed_service(&self.ledger).filter(|service| !job.sets.services.contains_key(service))
        {
            return Some(previous_service);
        }
        for other_ledger in self.host.other_ledgers(&self.id) {
            // Between two sets of one service, a file changes as it does within a set.
            let Some(service) = claimed_service(&other_ledger).filter(|service| Some(service) != own_service) else {
                continue;
            };
            let is_used_by_other = |(path, _): (&String, _)| {
                other_ledger.paths_in_use().any(|used_path| self.is_same_file(used_path, path))
            };
            if set.files().any(is_used_by_other) {
                return Some(service);
            }
        }
        None
    }

    fn reconcile(&mut self, job: &Job, set: &FileSet, template_reads: &mut TemplateReads) -> FileResult<FileStatus> {
        let is_cleanup = job.kind == JobKind::Cleanup;
        if matches!(job.kind, JobKind::EndTrial | JobKind::Cleanup) {
            self.update_progress(|progress| progress.on_trial = false)?;
        }
        if is_cleanup {
            self.update_ledger(|ledger| ledger.refused = None)?;
        }
        let problem = self.prepare(job, set, template_reads).unwrap_or_else(|error| Some(FileStatus::Unfit(error)));
        let ledger = Arc::clone(&self.ledger);
        let status = match (ledger.usable_version(), job.activity) {
            (None, _) | (_, ServiceActivity::Busy) => FileStatus::Deferred,
            (Some(version), ServiceActivity::Runs(role)) => {
                self.reconcile_running(version, role, &set.on_change, is_cleanup)?
            }
            (Some(version), _) if self.id.resource().is_none() => self.reconcile_node_files(version, is_cleanup)?,
            (Some(version), _) if !version.below_mount.is_empty() || self.unit_invocation_id()?.is_some() => {
                FileStatus::Deferred
            }
            // A service that runs here already may be found only with the files that it was started with.
            (Some(version), ServiceActivity::Unknown) if self.would_replace_a_file(version)? => FileStatus::Deferred,
            (Some(version), activity) => {
                let status = self.install_unless_edited(version, Role::Started, is_cleanup)?;
                if activity == ServiceActivity::Idle {
                    // Whoever starts the service now, it reads these files.
                    self.update_progress(|progress| progress.loaded_digest = progress.installed_digest)?;
                }
                status
            }
        };
        let refused = self.ledger.refused.clone().map(FileStatus::Refused);
        Ok(if matches!(status, FileStatus::Outdated | FileStatus::OnTrial) {
            status
        } else {
            problem.or(refused).unwrap_or(status)
        })
    }

    fn would_replace_a_file(&self, version: &FileSetVersion) -> FileResult<bool> {
        for path in self.required_changes(version.files_for(Role::Started))?.keys() {
            if self.host.read_entry(path)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Renders, stores and checks the newest version. Returns why it cannot be used yet.
    fn prepare(
        &mut self,
        job: &Job,
        set: &FileSet,
        template_reads: &mut TemplateReads,
    ) -> FileResult<Option<FileStatus>> {
        let mut placements = Arc::clone(&job.placements);
        // While a service moves, the files keep naming its last node.
        for (resource, node) in &self.ledger.last_nodes {
            if placements.get(resource).is_none_or(|placement| placement.node.is_none()) {
                Arc::make_mut(&mut placements).entry(resource.clone()).or_default().node = Some(node.clone());
            }
        }
        let renderer = Renderer::new(&job.sets);
        let version = self.render(&renderer, set, &job.node, &placements);
        *template_reads = renderer.take_reads();
        if let (Err(_), Some(unplaced)) = (&version, &template_reads.unplaced) {
            return Ok(Some(FileStatus::Waiting(unplaced.clone())));
        }
        let last_nodes = template_reads
            .placements_of
            .iter()
            .filter_map(|name| Some((name.clone(), placements.get(name)?.node.clone()?)));
        let (version, installed_version) = (version?, self.progress.version);
        let is_idle = matches!(job.activity, ServiceActivity::Idle | ServiceActivity::Unknown);
        let awaits_mount = is_idle && !version.below_mount.is_empty();
        if self.ledger.newest.is_none() && !awaits_mount {
            self.adopt_matching_files(&version)?;
        }
        let service = self.id.resource().or(set.service.as_ref()).cloned();
        self.update_ledger(|ledger| {
            ledger.last_nodes = last_nodes.collect();
            ledger.set_newest(version, set.stamp, installed_version);
            ledger.refused_elsewhere |= job.refused_elsewhere;
            ledger.service = service;
        })?;
        if awaits_mount {
            return Ok(Some(FileStatus::Deferred));
        }
        match self.check_newest() {
            Err(error) if is_idle && is_missing_address_error(&job.sets, &self.id, &error) => {
                Ok(Some(FileStatus::Deferred))
            }
            check_result => check_result.map(|()| None),
        }
    }

    pub(super) fn render(
        &self,
        renderer: &Renderer,
        set: &FileSet,
        node: &NodeId,
        placements: &Arc<ServicePlacements>,
    ) -> FileResult<FileSetVersion> {
        let secrets: Vec<_> =
            set.parts.iter().map(|part| self.host.decrypt_secrets(&part.secrets)).collect::<FileResult<_>>()?;
        let secret_lines = secrets.iter().flat_map(|part| part.values()).flat_map(|secret| secret.lines());
        let mut version = FileSetVersion {
            checks: set.parts.iter().filter_map(|part| part.check.clone()).collect(),
            on_change: set.on_change.clone(),
            unit: set.unit.clone(),
            adopted: set.files().filter(|(_, file)| file.adopt).map(|(path, _)| path.clone()).collect(),
            below_mount: set.files().filter(|(_, file)| file.below_mount).map(|(path, _)| path.clone()).collect(),
            secrets: secret_lines.filter(|line| line.len() >= MIN_SECRET_LINE_LEN).map(str::to_owned).collect(),
            ..FileSetVersion::default()
        };
        version.secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        for &role in set.roles() {
            let rendered = renderer.render(&self.id, RenderContext { node, role, placements, secrets: &secrets });
            let mut files = FileEntries::new();
            for (path, file) in rendered.map_err(|error| version.redact(error.to_string()))? {
                let (owner, group) = self.host.resolve_owner(file.owner.as_deref(), file.group.as_deref())?;
                files
                    .insert(path, FileEntry { bytes: file.text.into(), is_link: false, owner, group, mode: file.mode });
            }
            if role == Role::Promoted { version.promoted = Some(files) } else { version.start_files = files }
        }
        Ok(version)
    }

    /// A service that runs with the same files already needs no restart, and has the role that they say.
    fn adopt_matching_files(&mut self, version: &FileSetVersion) -> FileResult {
        for files in version.files_by_role() {
            if self.required_changes(files)?.is_empty() {
                let unit = version.unit.as_ref().filter(|_| *files != version.start_files);
                let promoted_invocation = unit.map_or(Ok(None), |unit| self.host.unit_invocation_id(unit))?;
                self.update_progress(|progress| {
                    (progress.loaded_digest, progress.promoted_invocation) =
                        (Some(digest_of(files)), promoted_invocation)
                })?;
            }
        }
        Ok(())
    }

    pub(super) fn check_newest(&mut self) -> FileResult {
        let ledger = Arc::clone(&self.ledger);
        let Some(version) = ledger.newest.as_ref().filter(|_| !ledger.checked) else { return Ok(()) };
        if let Some(conflict) = self.find_path_conflict(version)? {
            return Err(conflict);
        }
        self.run_checks(version, &PathChanges::new())?;
        self.update_ledger(FileLedger::mark_checked)
    }

    /// Installs files, unless that would only undo an edit by hand.
    fn install_unless_edited(
        &mut self,
        version: &FileSetVersion,
        role: Role,
        is_cleanup: bool,
    ) -> FileResult<FileStatus> {
        let files = version.files_for(role);
        if self.progress.installed_digest == Some(digest_of(files)) && !is_cleanup {
            for (path, entry) in files {
                if self.host.read_entry(path)?.is_some_and(|on_disk| on_disk != *entry) {
                    return Ok(FileStatus::Edited(path.clone()));
                }
            }
        }
        self.install(version, role).map(|()| FileStatus::Ready)
    }

    fn reconcile_running(
        &mut self,
        version: &FileSetVersion,
        role: Role,
        on_change: &OnChange,
        is_cleanup: bool,
    ) -> FileResult<FileStatus> {
        let desired_digest = Some(digest_of(version.files_for(role)));
        let has_loaded_files = self.progress.loaded_digest == desired_digest;
        if !has_loaded_files && *on_change != OnChange::Ignore {
            return self.check_disk_space(version, role).map(|()| FileStatus::Outdated);
        }
        let status = self.install_unless_edited(version, role, is_cleanup)?;
        if self.progress.loaded_digest != desired_digest && on_change.is_in_place() {
            return Ok(FileStatus::Outdated);
        }
        if has_loaded_files {
            // A file that was put back is no reason for a restart.
            self.update_progress(|progress| progress.loaded_digest = desired_digest)?;
            if self.progress.on_trial {
                return Ok(FileStatus::OnTrial);
            }
            if role != Role::Unpromoted
                || self.ledger.previous.as_ref().is_some_and(|previous| previous.promoted == version.promoted)
            {
                self.update_ledger(FileLedger::end_trial)?;
            }
        }
        Ok(status)
    }

    fn reconcile_node_files(&mut self, version: &FileSetVersion, is_cleanup: bool) -> FileResult<FileStatus> {
        let status = self.install_unless_edited(version, Role::Started, is_cleanup)?;
        match self.run_on_change(&version.on_change) {
            Ok(()) => self.update_ledger(FileLedger::end_trial).map(|()| status),
            Err(error) => match (self.fall_back(&error)?, self.ledger.previous.clone()) {
                (true, Some(previous)) => self.reconcile_node_files(&previous, false),
                // The files are not to blame. From now on only the command is tried again.
                _ => self.update_ledger(FileLedger::end_trial).and(Err(error)),
            },
        }
    }

    fn run_on_change(&mut self, on_change: &OnChange) -> FileResult {
        if let (OnChange::Command(command), true) =
            (on_change, self.progress.loaded_digest != self.progress.installed_digest)
        {
            let result = self.host.run_on_change(&self.id, command);
            result.map_err(|error| self.ledger.redact(format!("`{}` fails: {error}", command[0])))?;
        }
        self.update_progress(|progress| progress.loaded_digest = progress.installed_digest)
    }

    fn abandon(&mut self) -> FileResult<FileStatus> {
        let mut notes = vec!["the files stay, because their service runs on".to_owned()];
        for (path, original) in
            self.ledger.managed_paths.iter().filter_map(|(path, managed)| Some((path, managed.original.as_ref()?)))
        {
            notes.push(format!("what {path} replaced is kept as {}", self.host.back_up(path, original)?));
        }
        Arc::make_mut(&mut self.ledger).note = notes.join("; ");
        self.host.save_ledger(&self.id, None).map(|()| FileStatus::Removed)
    }

    fn remove(&mut self) -> FileResult<FileStatus> {
        if self.unit_invocation_id()?.is_some() {
            return Ok(FileStatus::Deferred);
        }
        let ledger = Arc::clone(&self.ledger);
        self.install(&FileSetVersion::default(), Role::Started)?;
        // The command may need the files that are gone now, so its failure is only told.
        if let Some(version) = ledger.usable_version().filter(|_| self.id.resource().is_none())
            && let Err(error) = self.run_on_change(&version.on_change)
        {
            let note = &mut Arc::make_mut(&mut self.ledger).note;
            *note = format!("{note}; after the removal {error}").trim_start_matches("; ").to_owned();
        }
        self.host.save_ledger(&self.id, None).map(|()| FileStatus::Removed)
    }
}

/// Whether a check failed only because the address of the service is on another node, as `nginx -t` does.
pub(super) fn is_missing_address_error(sets: &FileSets, id: &FileSetId, error: &str) -> bool {
    let address = id.resource().and_then(|resource| sets.services.get(resource)?.address.as_ref());
    address.is_some_and(|address| error.contains(address)) && error.contains("Cannot assign requested address")
}

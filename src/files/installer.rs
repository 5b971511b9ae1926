//! Installs the files of a file set around an action of its service.
//!
//! The code that runs agents calls [`Installer::install_files_for_action`], runs the action, and then calls
//! [`Installer::mark_files_as_loaded`] or [`Installer::revert_to_previous_files`]. An earlier `Job` has already
//! rendered and checked the files, so a failover renders nothing and checks nothing.
//!
//! New files are *on trial* until the service has run successfully with them. If it fails during that time, hafen
//! restores the previous version.

use crate::analysis::digest_of;
use crate::ledger::FileSetVersion;
use crate::{FileError, FileHost, FileLedger, FileResult, FileSetRecords, InstallProgress};
use hafen_model::{ActionFileHandling, ActionKind, Digest, Epoch, FileSetId, Role};
use std::sync::Arc;

/// The reason that is recorded when a service fails soon after it has loaded new files.
pub const FAILED_WITH_NEW_FILES_MESSAGE: &str = "the service failed right after it loaded the new config";

/// The digest of the files that a service will have loaded once its action has succeeded. None if that is unknown.
#[derive(Debug, Clone, Copy)]
pub struct LoadedFilesDigest(Option<Digest>);

/// Installs, restores and removes the files of one file set on one host.
pub struct Installer<'a, M> {
    pub(super) host: &'a mut M,
    pub(super) id: FileSetId,
    pub(super) ledger: Arc<FileLedger>,
    pub(super) progress: InstallProgress,
}

impl<'a, M: FileHost> Installer<'a, M> {
    /// Loads the records of a file set.
    pub fn open(host: &'a mut M, id: FileSetId) -> FileResult<Self> {
        let FileSetRecords { ledger, progress } = host.records(&id)?;
        Ok(Self { host, id, ledger, progress })
    }

    /// Installs the files that an action needs. `epoch` identifies the claim under which the action runs.
    pub fn install_files_for_action(
        &mut self,
        kind: ActionKind,
        epoch: Option<Epoch>,
        action_files: &ActionFileHandling,
    ) -> FileResult<LoadedFilesDigest> {
        let is_start = kind == ActionKind::Start;
        if is_start
            && action_files.has_service_just_failed
            && self.progress.is_on_trial
            && self.progress.start_epoch != epoch
            && self.can_revert_installed_files()
        {
            self.revert_to_previous_files(FAILED_WITH_NEW_FILES_MESSAGE)?;
        }
        // Run the pending checks of the newest files before a start. These checks may have had to wait until now, when
        // the service's IP address is up or its file system is mounted.
        let check_result = if is_start { self.check_newest_file_version() } else { Ok(()) };
        let ledger = Arc::clone(&self.ledger);
        let Some(version) = self.file_version_for_action(&ledger, kind) else {
            check_result?;
            return Err(FileError::NoUsableFileVersion(self.id.clone()));
        };
        let has_loaded_version =
            version.files_by_role().any(|files| self.progress.loaded_digest == Some(digest_of(files)));
        self.install(version, action_files.role)?;
        if is_start && self.progress.start_epoch != epoch {
            // Record the loaded files only at the first start under this claim. A repeated start may find the service
            // already running with older files.
            self.update_progress(|progress| {
                progress.start_epoch = epoch;
                progress.loaded_digest = progress.installed_digest;
                progress.promoted_invocation = None;
            })?;
        }
        let will_load_files = !is_start && (has_loaded_version || action_files.on_change.is_some());
        Ok(LoadedFilesDigest(if will_load_files {
            self.progress.installed_digest
        } else {
            self.progress.loaded_digest
        }))
    }

    /// The version of the files that an action installs. A promote or demote keeps the version that is already
    /// installed, so that a failover does not depend on untested files.
    fn file_version_for_action<'l>(&self, ledger: &'l FileLedger, kind: ActionKind) -> Option<&'l FileSetVersion> {
        if matches!(kind, ActionKind::Promote | ActionKind::Demote)
            && let Some(previous_version) = &ledger.previous
            && self.progress.version_digest == Some(digest_of(previous_version))
        {
            return Some(previous_version);
        }
        ledger.installable_version()
    }

    /// Records that the action has succeeded, so the service has read its files.
    pub fn mark_files_as_loaded(&mut self, installed_files: LoadedFilesDigest, role: Role) -> FileResult {
        let promoted_invocation = if role == Role::Promoted { self.unit_invocation_id()? } else { None };
        let is_on_trial = self.can_revert_installed_files();
        self.update_progress(|progress| {
            progress.loaded_digest = installed_files.0;
            progress.promoted_invocation = promoted_invocation;
            progress.is_on_trial = is_on_trial;
        })
    }

    fn can_revert_installed_files(&self) -> bool {
        self.ledger.is_on_trial() && self.progress.version_digest == self.ledger.newest.as_ref().map(digest_of)
    }

    /// Records that the action has failed. After a failed start, the caller must have stopped the service.
    ///
    /// Returns whether the action should be repeated with the previous files.
    pub fn revert_to_previous_files(&mut self, reason: &str) -> FileResult<bool> {
        if !self.can_revert_installed_files() {
            // The service has failed with files that are not new. If it failed with newer files before, those were
            // evidently not the cause, so allow them again.
            self.update_ledger(|ledger| ledger.failure_with_newest = None)?;
            return Ok(false);
        }
        self.update_progress(|progress| progress.start_epoch = None)?;
        self.update_ledger(|ledger| ledger.failure_with_newest = Some(ledger.redact(reason.to_owned())))?;
        Ok(true)
    }

    /// The `InvocationID` of the systemd unit that uses this file set. None if there is no such unit, or if it does not
    /// run.
    pub(super) fn unit_invocation_id(&self) -> FileResult<Option<String>> {
        match self.ledger.newest.as_ref().and_then(|version| version.unit.as_ref()) {
            Some(unit) => self.host.unit_invocation_id(unit),
            None => Ok(None),
        }
    }
}

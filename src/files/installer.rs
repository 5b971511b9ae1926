//! Installs the files of a set around an action of its service.
//!
//! The runner calls [`Installer::install_for_action`], runs the action, and then calls [`Installer::confirm_loaded`] or
//! [`Installer::fall_back`]. A job has prepared the files, so a failover renders nothing and checks nothing.
//!
//! New files are *on trial* while the previous version is kept: if the service fails with them, that version returns.

use crate::analysis::digest_of;
use crate::ledger::FileSetVersion;
use crate::{FileError, FileHost, FileLedger, FileResult, FileSetRecords, InstallProgress};
use hafen_model::{ActionFiles, ActionKind, Digest, Epoch, FileSetId, Role};
use std::sync::Arc;

/// The reason that is stored when a service fails during the trial of its files.
pub const FAILED_ON_TRIAL_MESSAGE: &str = "the service failed right after it took them";

/// The files that a service will have read once its action has succeeded. None: it is unknown.
#[derive(Debug, Clone, Copy)]
pub struct InstalledFiles(Option<Digest>);

/// Operates on one set of files on one host.
pub struct Installer<'a, M> {
    pub(super) host: &'a mut M,
    pub(super) id: FileSetId,
    pub(super) ledger: Arc<FileLedger>,
    pub(super) progress: InstallProgress,
}

impl<'a, M: FileHost> Installer<'a, M> {
    /// Loads the records of a set.
    pub fn open(host: &'a mut M, id: FileSetId) -> FileResult<Self> {
        let FileSetRecords { ledger, progress } = host.records(&id)?;
        Ok(Self { host, id, ledger, progress })
    }

    /// Puts the files in place for an action under the claim with this epoch.
    pub fn install_for_action(
        &mut self,
        kind: ActionKind,
        epoch: Option<Epoch>,
        action_files: &ActionFiles,
    ) -> FileResult<InstalledFiles> {
        let is_start = kind == ActionKind::Start;
        if is_start
            && action_files.just_failed
            && self.progress.on_trial
            && self.progress.start_epoch != epoch
            && self.has_files_on_trial()
        {
            self.fall_back(FAILED_ON_TRIAL_MESSAGE)?;
        }
        // A check may pass only now, with the address up or the file system mounted.
        let check_result = if is_start { self.check_newest() } else { Ok(()) };
        let ledger = Arc::clone(&self.ledger);
        let Some(version) = self.version_for_action(&ledger, kind) else {
            check_result?;
            return Err(FileError::NotPrepared);
        };
        let has_loaded_version =
            version.files_by_role().any(|files| self.progress.loaded_digest == Some(digest_of(files)));
        self.install(version, action_files.role)?;
        if is_start && self.progress.start_epoch != epoch {
            // Only the first try counts: a repeated start may find the service running with other files.
            self.update_progress(|progress| {
                progress.start_epoch = epoch;
                progress.loaded_digest = progress.installed_digest;
                progress.promoted_invocation = None;
            })?;
        }
        let will_load_files = !is_start && (has_loaded_version || action_files.on_change.is_some());
        Ok(InstalledFiles(if will_load_files { self.progress.installed_digest } else { self.progress.loaded_digest }))
    }

    /// The version that an action installs. A change of role keeps the installed one, so that a failover does not risk
    /// new files.
    fn version_for_action<'l>(&self, ledger: &'l FileLedger, kind: ActionKind) -> Option<&'l FileSetVersion> {
        if matches!(kind, ActionKind::Promote | ActionKind::Demote)
            && let Some(previous) = &ledger.previous
            && self.progress.version == Some(digest_of(previous))
        {
            return Some(previous);
        }
        ledger.usable_version()
    }

    /// Records that the action has succeeded, so the service has read its files.
    pub fn confirm_loaded(&mut self, installed: InstalledFiles, role: Role) -> FileResult {
        let promoted_invocation = if role == Role::Promoted { self.unit_invocation_id()? } else { None };
        let on_trial = self.has_files_on_trial();
        self.update_progress(|progress| {
            progress.loaded_digest = installed.0;
            progress.promoted_invocation = promoted_invocation;
            progress.on_trial = on_trial;
        })
    }

    fn has_files_on_trial(&self) -> bool {
        self.ledger.is_on_trial() && self.progress.version == self.ledger.newest.as_ref().map(digest_of)
    }

    /// Records that the action has failed. After a failed start, the caller must have stopped the service.
    ///
    /// Returns whether the action should be repeated with the previous files.
    pub fn fall_back(&mut self, reason: &str) -> FileResult<bool> {
        if !self.has_files_on_trial() {
            // If the previous files fail too, the new ones were not the cause.
            self.update_ledger(|ledger| ledger.refused = None)?;
            return Ok(false);
        }
        self.update_progress(|progress| progress.start_epoch = None)?;
        self.update_ledger(|ledger| ledger.refused = Some(ledger.redact(reason.to_owned())))?;
        Ok(true)
    }

    /// The `InvocationID` of the set's systemd unit. None: the set has no unit, or the unit does not run.
    pub(super) fn unit_invocation_id(&self) -> FileResult<Option<String>> {
        match self.ledger.newest.as_ref().and_then(|version| version.unit.as_ref()) {
            Some(unit) => self.host.unit_invocation_id(unit),
            None => Ok(None),
        }
    }
}

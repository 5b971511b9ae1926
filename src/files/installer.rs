//! The files of a set around an action. The runner calls [`Installer::install_for_action`], and then [`Installer::confirm_loaded`] or
//! [`Installer::fall_back`]. A job has prepared them, so a failover renders nothing and checks nothing.

use crate::analysis::digest_of;
use crate::machine::FileResult;
use crate::{FileHost, FileLedger, FileSetRecords, InstallProgress};
use hafen_model::{ActionFiles, ActionKind, Digest, Epoch, FileSetId, Role};
use std::sync::Arc;

pub const FAILED_ON_TRIAL_MESSAGE: &str = "the service failed right after it took them";

/// The files that a service will have read once its action has succeeded. None: it is unknown.
#[derive(Debug, Clone, Copy)]
pub struct InstalledFiles(Option<Digest>);

pub struct Installer<'a, M> {
    pub(super) host: &'a mut M,
    pub(super) id: FileSetId,
    pub(super) ledger: Arc<FileLedger>,
    pub(super) progress: InstallProgress,
}

impl<'a, M: FileHost> Installer<'a, M> {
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
        // A new role brings no new version with it: a failover is no time to try one.
        let installed_previous = ledger.previous.as_ref().filter(|previous| {
            matches!(kind, ActionKind::Promote | ActionKind::Demote)
                && self.progress.version == Some(digest_of(previous))
        });
        let Some(version) = installed_previous.or(ledger.usable_version()) else {
            return check_result.and(Err("its files could not be prepared; `hafen status` says why".into()));
        };
        let has_loaded_version =
            version.files_by_role().any(|files| self.progress.loaded_digest == Some(digest_of(files)));
        self.install(version, action_files.role)?;
        if is_start && self.progress.start_epoch != epoch {
            // Only the first try counts: a repeated start may find the service running with other files.
            self.update_progress(|progress| {
                (progress.start_epoch, progress.loaded_digest, progress.promoted_invocation) =
                    (epoch, progress.installed_digest, None)
            })?;
        }
        let will_load_files = !is_start && (has_loaded_version || action_files.on_change.is_some());
        Ok(InstalledFiles(if will_load_files { self.progress.installed_digest } else { self.progress.loaded_digest }))
    }

    /// The action has succeeded.
    pub fn confirm_loaded(&mut self, installed: InstalledFiles, role: Role) -> FileResult {
        let promoted_invocation = if role == Role::Promoted { self.unit_invocation_id()? } else { None };
        let on_trial = self.has_files_on_trial();
        self.update_progress(|progress| {
            (progress.loaded_digest, progress.promoted_invocation, progress.on_trial) =
                (installed.0, promoted_invocation, on_trial)
        })
    }

    fn has_files_on_trial(&self) -> bool {
        self.ledger.is_on_trial() && self.progress.version == self.ledger.newest.as_ref().map(digest_of)
    }

    /// The action has failed; after a start, the service was stopped. True: try once more, with the former files.
    pub fn fall_back(&mut self, reason: &str) -> FileResult<bool> {
        let on_trial = self.has_files_on_trial();
        self.update_progress(|progress| progress.start_epoch = progress.start_epoch.filter(|_| !on_trial))?;
        // If the former files fail too, the new ones are not to blame.
        self.update_ledger(|ledger| ledger.refused = on_trial.then(|| ledger.redact(reason.to_owned())))?;
        Ok(on_trial)
    }

    pub(super) fn unit_invocation_id(&self) -> FileResult<Option<String>> {
        let unit = self.ledger.newest.as_ref().and_then(|version| version.unit.as_ref());
        unit.map_or(Ok(None), |unit| self.host.unit_invocation_id(unit))
    }
}

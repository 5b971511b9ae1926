//! Replaces the files of a file set in three steps: record the existing files, write the new ones under temporary
//! names, and rename them.

use super::ledger::{FileEntries, FileSetVersion, ManagedPath};
use super::{Durability, FileError, FileHost, FileLedger, FileResult, InstallProgress, Installer, PathChanges};
use crate::analysis::digest_of;
use hafen_model::planted::{Planted, planted};
use hafen_model::{FileSet, FileSets, NodeId, Role};
use std::collections::BTreeSet;
use std::sync::Arc;

impl<M: FileHost> Installer<'_, M> {
    /// Applies a change to the file set's persistent record (its ledger), and saves the record if it has changed.
    pub(super) fn update_ledger(&mut self, change: impl FnOnce(&mut FileLedger)) -> FileResult {
        let mut ledger = FileLedger::clone(&self.ledger);
        change(&mut ledger);
        if ledger != *self.ledger {
            self.host.save_ledger(&self.id, Some(&ledger))?;
            self.ledger = Arc::new(ledger);
        }
        Ok(())
    }

    /// Applies a change to the record of which files are installed and loaded, and saves the record if it has changed.
    pub(super) fn update_progress(&mut self, change: impl FnOnce(&mut InstallProgress)) -> FileResult {
        let mut progress = self.progress.clone();
        change(&mut progress);
        if progress != self.progress {
            self.host.save_progress(&self.id, &progress)?;
            self.progress = progress;
        }
        Ok(())
    }

    /// Whether two paths lead to one file, as `/lib/x` and `/usr/lib/x` do where `/lib` is a link.
    pub(super) fn is_same_file(&self, a: &str, b: &str) -> bool {
        if a == b {
            return true;
        }
        let has_same_name = a.rsplit('/').next() == b.rsplit('/').next();
        has_same_name && self.host.real_path(a) == self.host.real_path(b)
    }

    /// Finds an existing record for the file at `path`: in another file set, or under another path of this one. Two
    /// records of one file exist for a while after a commit has moved the file.
    fn find_other_record_of_file(&self, path: &str) -> Option<ManagedPath> {
        let records_of_other_file_sets = self.host.records_of_other_file_sets(&self.id);
        let other_paths_of_this_set =
            self.ledger.managed_paths.iter().filter(|(managed_path, _)| *managed_path != path);
        let mut managed_paths =
            records_of_other_file_sets.iter().flat_map(|ledger| &ledger.managed_paths).chain(other_paths_of_this_set);
        managed_paths
            .find(|(managed_path, _)| self.is_same_file(managed_path, path))
            .map(|(_, path_record)| path_record.clone())
    }

    /// Hands over the paths that a commit has moved from this file set to another one. The new owner records each path
    /// before this file set releases it, so the file is never removed in between.
    pub(super) fn transfer_paths_to_other_sets(&mut self, sets: &FileSets, node: &NodeId) -> FileResult {
        let ledger = Arc::clone(&self.ledger);
        let own_set = sets.sets.get(&self.id);
        for (path, path_record) in &ledger.managed_paths {
            if own_set.is_some_and(|set| has_file_on_node(set, path, node)) {
                continue;
            }
            let Some((new_owner, _)) = sets.sets.iter().find(|(_, set)| has_file_on_node(set, path, node)) else {
                continue;
            };
            let created_dirs = parent_dirs(path).filter(|dir| ledger.created_dirs.contains(*dir)).map(str::to_owned);
            Installer::open(self.host, new_owner.clone())?.update_ledger(|new_ledger| {
                new_ledger.managed_paths.entry(path.clone()).or_insert_with(|| path_record.clone());
                new_ledger.created_dirs.extend(created_dirs);
            })?;
        }
        Ok(())
    }

    /// The first path of `version` that is occupied by a file which hafen does not manage and which has other content.
    pub(super) fn find_path_conflict(&self, version: &FileSetVersion) -> FileResult<Option<String>> {
        for path in version.start_files.keys() {
            if self.ledger.managed_paths.contains_key(path) || version.adopted_paths.contains(path) {
                continue;
            }
            let Some(file_on_disk) = self.host.read_entry(path)? else { continue };
            let has_same_content =
                !file_on_disk.is_link && version.files_by_role().any(|files| files[path].bytes == file_on_disk.bytes);
            if !has_same_content && self.find_other_record_of_file(path).is_none() {
                return Ok(Some(path.clone()));
            }
        }
        Ok(None)
    }

    /// Prepares the paths of `version` for writing. Saves the original file at each path, and the digests of the
    /// content that hafen may write there.
    pub(super) fn start_managing_paths(&mut self, version: &FileSetVersion) -> FileResult {
        let mut managed_paths = self.ledger.managed_paths.clone();
        let mut created_dirs = self.ledger.created_dirs.clone();
        for path in version.start_files.keys() {
            let new_digests: BTreeSet<_> = version.files_by_role().map(|files| digest_of(&files[path])).collect();
            if managed_paths.get(path).is_some_and(|path_record| path_record.written_digests.is_superset(&new_digests))
            {
                continue;
            }
            let file_on_disk = self.host.read_entry(path)?;
            if !managed_paths.contains_key(path) {
                created_dirs.extend(self.parent_dirs_created_by_hafen(path)?);
            }
            let path_record = managed_paths.entry(path.clone()).or_insert_with(|| {
                self.find_other_record_of_file(path).unwrap_or_else(|| ManagedPath {
                    original: file_on_disk.clone(),
                    is_below_mount: version.paths_below_mount.contains(path),
                    written_digests: BTreeSet::new(),
                })
            });
            let stored_entries =
                self.ledger.versions().flat_map(FileSetVersion::files_by_role).filter_map(|files| files.get(path));
            let digests_in_use: Vec<_> = stored_entries.chain(&file_on_disk).map(digest_of).collect();
            path_record.written_digests.retain(|digest| digests_in_use.contains(digest));
            path_record.written_digests.extend(new_digests);
        }
        self.update_ledger(|ledger| {
            ledger.managed_paths = managed_paths;
            ledger.created_dirs = created_dirs;
        })
    }

    /// The parent directories of a path that hafen will create, or has created for another file set.
    fn parent_dirs_created_by_hafen(&self, path: &str) -> FileResult<Vec<String>> {
        let records_of_other_file_sets = self.host.records_of_other_file_sets(&self.id);
        let mut dirs = Vec::new();
        for dir in parent_dirs(path) {
            if !self.host.has_dir(dir)?
                || records_of_other_file_sets.iter().any(|other| other.created_dirs.contains(dir))
            {
                dirs.push(dir.to_owned());
            }
        }
        Ok(dirs)
    }

    /// The changes on disk that are needed to install `files`. They include restoring the original files at the paths
    /// that the file set no longer uses.
    pub(super) fn changes_needed_to_install(&self, files: &FileEntries) -> FileResult<PathChanges> {
        let records_of_other_file_sets = self.host.records_of_other_file_sets(&self.id);
        let mut changes = PathChanges::new();
        for (path, entry) in files {
            if self.host.read_entry(path)?.as_ref() != Some(entry) {
                changes.insert(path.clone(), Some(entry.clone()));
            }
        }
        for (path, path_record) in &self.ledger.managed_paths {
            // Restore the original only at a path that the file set no longer uses. Also skip a path on a file system
            // that the cluster mounts, because that file system may be mounted on another node by now.
            if path_record.is_below_mount || files.contains_key(path) {
                continue;
            }
            let mut used_paths =
                files.keys().chain(records_of_other_file_sets.iter().flat_map(|other| other.managed_paths.keys()));
            if used_paths.any(|used_path| self.is_same_file(used_path, path)) {
                continue;
            }
            if self.host.read_entry(path)? != path_record.original {
                changes.insert(path.clone(), path_record.original.clone());
            }
        }
        Ok(changes)
    }

    /// Runs the check commands of `version`, once for the files of each role. The commands see the new files and
    /// `other_changes` as if they were installed.
    pub(super) fn run_checks(&mut self, version: &FileSetVersion, other_changes: &PathChanges) -> FileResult {
        if planted(Planted::FilesUnchecked) {
            return Ok(());
        }
        for command in &version.checks {
            for files in version.files_by_role() {
                let mut pending_changes = other_changes.clone();
                pending_changes.extend(self.changes_needed_to_install(files)?);
                self.host.run_check(command, &pending_changes).map_err(|error| FileError::CheckFailed {
                    program: version.redact(command[0].clone()),
                    output: version.redact(error.to_string()),
                })?;
            }
        }
        Ok(())
    }

    /// Writes all new files under temporary names. If one write fails, removes all temporary files again.
    fn write_all_temp_files(&mut self, changes: &PathChanges, durability: Durability) -> FileResult {
        for (path, entry) in changes {
            if let Some(entry) = entry
                && let Err(error) = self.host.write_temp_file(path, entry, durability)
            {
                self.discard_all_temp_files(changes)?;
                return Err(error);
            }
        }
        Ok(())
    }

    fn discard_all_temp_files(&mut self, changes: &PathChanges) -> FileResult {
        for path in changes.keys() {
            self.host.discard_temp_file(path)?;
        }
        Ok(())
    }

    /// Checks that the new files fit on the disk, by writing and removing temporary copies. This runs before a service
    /// is restarted to load them.
    pub(super) fn check_disk_space(&mut self, version: &FileSetVersion, role: Role) -> FileResult {
        self.start_managing_paths(version)?;
        let changes = self.changes_needed_to_install(version.files_for(role))?;
        self.write_all_temp_files(&changes, Durability::Unsynced)?;
        self.discard_all_temp_files(&changes)
    }

    /// Installs the files of a role, and restores the originals at the paths that the version does not use.
    pub(super) fn install(&mut self, version: &FileSetVersion, role: Role) -> FileResult {
        for (path, attributes) in &version.directories {
            self.host.ensure_dir(path, *attributes)?;
        }
        self.start_managing_paths(version)?;
        let files = version.files_for(role);
        let changes = self.changes_needed_to_install(files)?;
        let released_paths: Vec<String> =
            self.ledger.managed_paths.keys().filter(|path| !files.contains_key(*path)).cloned().collect();
        // Skip fsync for the files of a service, so that a failover need not wait for the disk. This is safe: every
        // start compares the files, and rewrites those that a power loss has damaged.
        let durability = if self.id.resource().is_some() && released_paths.is_empty() {
            Durability::Unsynced
        } else {
            Durability::Synced
        };
        // Remove temporary files that an interrupted installation may have left.
        for path in self.ledger.managed_paths.keys() {
            self.host.discard_temp_file(path)?;
        }
        self.back_up_manual_edits(&changes)?;
        self.write_all_temp_files(&changes, durability)?;
        if !changes.is_empty() {
            self.update_progress(|progress| {
                progress.installed_digest = None;
                progress.loaded_digest =
                    if planted(Planted::FilesCountAsLoadedEarly) { Some(digest_of(files)) } else { None };
                progress.is_on_trial = false;
                progress.needs_daemon_reload |= changes.keys().any(|path| path.contains("/systemd/"));
            })?;
        }
        for (path, entry) in &changes {
            match entry {
                Some(_) => self.host.rename_temp_file(path, durability)?,
                None => self.host.remove(path)?,
            }
        }
        if self.progress.needs_daemon_reload {
            self.host.reload_units()?;
        }
        self.stop_managing_paths(&released_paths, files)?;
        self.update_progress(|progress| {
            progress.installed_digest = Some(digest_of(files));
            progress.version_digest = Some(digest_of(version));
            progress.needs_daemon_reload = false;
        })
    }

    /// Writes single files of the installed version again, after a backup of their edited content.
    pub(super) fn restore_edited_files(&mut self, changes: &PathChanges) -> FileResult {
        self.back_up_manual_edits(changes)?;
        self.write_all_temp_files(changes, Durability::Synced)?;
        for path in changes.keys() {
            self.host.rename_temp_file(path, Durability::Synced)?;
        }
        Ok(())
    }

    /// Backs up the files that are about to be replaced and that somebody has edited by hand.
    fn back_up_manual_edits(&mut self, changes: &PathChanges) -> FileResult {
        let mut notes = Vec::new();
        for path in changes.keys() {
            let Some(file_on_disk) = self.host.read_entry(path)? else { continue };
            if self
                .ledger
                .managed_paths
                .get(path)
                .is_some_and(|path_record| path_record.can_overwrite_without_backup(&file_on_disk))
            {
                continue;
            }
            let backup_path = self.host.back_up(path, &file_on_disk)?;
            notes.push(format!("{path} was edited by hand; the edited file is backed up as {backup_path}"));
        }
        self.store_operator_message(&notes)
    }

    /// Backs up the original files that hafen replaced on a file system that the cluster mounts. These originals are
    /// not restored, because the file system may be on another node.
    fn back_up_originals_on_mounts(&mut self, paths: &[String]) -> FileResult {
        let mut notes = Vec::new();
        for (path, path_record) in &self.ledger.managed_paths {
            if path_record.is_below_mount
                && paths.contains(path)
                && let Some(original) = &path_record.original
            {
                let backup_path = self.host.back_up(path, original)?;
                notes.push(format!("{path} is left in place; the original file is backed up as {backup_path}"));
            }
        }
        self.store_operator_message(&notes)
    }

    /// Stores `notes` as the file set's message for operators. Keeps the old message if `notes` is empty.
    fn store_operator_message(&mut self, notes: &[String]) -> FileResult {
        if notes.is_empty() {
            return Ok(());
        }
        self.update_ledger(|ledger| ledger.note = notes.join("; "))
    }

    /// Stops managing paths, and removes the directories that were created for them.
    fn stop_managing_paths(&mut self, paths: &[String], files: &FileEntries) -> FileResult {
        if paths.is_empty() {
            return Ok(());
        }
        self.back_up_originals_on_mounts(paths)?;
        let used_dirs: BTreeSet<&str> = files.keys().flat_map(|path| parent_dirs(path)).collect();
        // Iterate over the sorted paths in reverse, so that each directory is removed before its parent.
        for dir in self.ledger.created_dirs.iter().rev() {
            if !used_dirs.contains(dir.as_str()) {
                self.host.remove_empty_dir(dir)?;
            }
        }
        self.update_ledger(|ledger| {
            ledger.managed_paths.retain(|path, _| files.contains_key(path));
            ledger.created_dirs.retain(|dir| used_dirs.contains(dir.as_str()));
        })
    }
}

/// Whether a file set has a file at this path on this node.
pub(super) fn has_file_on_node(set: &FileSet, path: &str, node: &NodeId) -> bool {
    set.eligible_nodes.contains_key(node) && set.parts.iter().any(|part| part.files.contains_key(path))
}

/// The parent directories of a path, without the root.
pub(super) fn parent_dirs(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(end, _)| &path[..end])
}

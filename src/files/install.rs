//! Replaces the files of a set: record what lies there → write all new files beside their paths → rename them.

use super::ledger::{FileEntries, FileSetVersion, ManagedPath};
use super::machine::FileResult;
use super::{FileHost, FileLedger, InstallProgress, Installer, PathChanges};
use crate::analysis::digest_of;
use hafen_model::planted::{Planted, planted};
use hafen_model::{FileSet, FileSets, NodeId, Role};
use std::sync::Arc;

impl<M: FileHost> Installer<'_, M> {
    pub(super) fn update_ledger(&mut self, change: impl FnOnce(&mut FileLedger)) -> FileResult {
        let mut ledger = FileLedger::clone(&self.ledger);
        change(&mut ledger);
        if ledger != *self.ledger {
            self.host.save_ledger(&self.id, Some(&ledger))?;
            self.ledger = Arc::new(ledger);
        }
        Ok(())
    }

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
        a == b || a.rsplit('/').next() == b.rsplit('/').next() && self.host.real_path(a) == self.host.real_path(b)
    }

    /// A commit can move a file from one set to another, or to another of its paths. For a while both hold it.
    fn managed_elsewhere(&self, path: &str) -> Option<ManagedPath> {
        let other_ledgers = self.host.other_ledgers(&self.id);
        let own_other_paths = self.ledger.managed_paths.iter().filter(|(managed_path, _)| *managed_path != path);
        let mut managed_paths = other_ledgers.iter().flat_map(|ledger| &ledger.managed_paths).chain(own_other_paths);
        managed_paths.find(|(managed, _)| self.is_same_file(managed, path)).map(|(_, managed)| managed.clone())
    }

    /// Lets the new owner of a path hold it first, so that the file never vanishes in between.
    pub(super) fn transfer_paths(&mut self, sets: &FileSets, node: &NodeId) -> FileResult {
        let has_path = |set: &FileSet, path: &str| {
            set.eligible_nodes.contains_key(node) && set.parts.iter().any(|part| part.files.contains_key(path))
        };
        let (ledger, own_set) = (Arc::clone(&self.ledger), sets.sets.get(&self.id));
        for (path, managed) in
            ledger.managed_paths.iter().filter(|(path, _)| own_set.is_none_or(|own_set| !has_path(own_set, path)))
        {
            let Some((new_owner, _)) = sets.sets.iter().find(|(_, set)| has_path(set, path)) else { continue };
            Installer::open(self.host, new_owner.clone())?.update_ledger(|new_owner_ledger| {
                new_owner_ledger.managed_paths.entry(path.clone()).or_insert_with(|| managed.clone());
                new_owner_ledger
                    .created_dirs
                    .extend(parent_dirs(path).filter_map(|dir| ledger.created_dirs.get(dir).cloned()));
            })?;
        }
        Ok(())
    }

    /// A path of this version at which a file of somebody else lies, in words.
    pub(super) fn find_path_conflict(&self, version: &FileSetVersion) -> FileResult<Option<String>> {
        let is_new_path =
            |path: &&String| !self.ledger.managed_paths.contains_key(*path) && !version.adopted.contains(*path);
        for path in version.start_files.keys().filter(is_new_path) {
            let Some(on_disk) = self.host.read_entry(path)? else { continue };
            let has_same_content =
                !on_disk.is_link && version.files_by_role().any(|files| files[path].bytes == on_disk.bytes);
            if !has_same_content && self.managed_elsewhere(path).is_none() {
                return Ok(Some(format!("{path} is there and differs; `adopt: true` replaces it, and keeps it")));
            }
        }
        Ok(None)
    }

    /// Records what lies at the paths of a version, and what may be written there.
    pub(super) fn reserve_paths(&mut self, version: &FileSetVersion) -> FileResult {
        let (mut managed, mut created_dirs) = (self.ledger.managed_paths.clone(), self.ledger.created_dirs.clone());
        for path in version.start_files.keys() {
            let written_digests = || version.files_by_role().map(|files| digest_of(&files[path]));
            if managed
                .get(path)
                .is_some_and(|managed| written_digests().all(|digest| managed.written.contains(&digest)))
            {
                continue;
            }
            let on_disk = self.host.read_entry(path)?;
            if !managed.contains_key(path) {
                let other_ledgers = self.host.other_ledgers(&self.id);
                for dir in parent_dirs(path) {
                    if !self.host.has_dir(dir)? || other_ledgers.iter().any(|other| other.created_dirs.contains(dir)) {
                        created_dirs.insert(dir.to_owned());
                    }
                }
            }
            let new_record = || ManagedPath {
                original: on_disk.clone(),
                below_mount: version.below_mount.contains(path),
                ..ManagedPath::default()
            };
            let managed =
                managed.entry(path.clone()).or_insert_with(|| self.managed_elsewhere(path).unwrap_or_else(new_record));
            let in_use =
                self.ledger.versions().flat_map(FileSetVersion::files_by_role).filter_map(|files| files.get(path));
            let in_use: Vec<_> = in_use.chain(&on_disk).map(digest_of).collect();
            managed.written.retain(|digest| in_use.contains(digest));
            managed.written.extend(written_digests());
        }
        self.update_ledger(|ledger| (ledger.managed_paths, ledger.created_dirs) = (managed, created_dirs))
    }

    /// What must change on the disk, so that of this set exactly these files lie there.
    pub(super) fn required_changes(&self, files: &FileEntries) -> FileResult<PathChanges> {
        // A file below a mount stays: its file system may be on another node by now.
        let other_ledgers = self.host.other_ledgers(&self.id);
        let is_kept = |path: &str| {
            let mut kept_paths =
                files.keys().chain(other_ledgers.iter().flat_map(|ledger| ledger.managed_paths.keys()));
            files.contains_key(path) || kept_paths.any(|other| self.is_same_file(other, path))
        };
        let released_paths =
            self.ledger.managed_paths.iter().filter(|(path, managed)| !managed.below_mount && !is_kept(path));
        let desired = files.iter().map(|(path, entry)| (path, Some(entry)));
        let mut changes = PathChanges::new();
        for (path, entry) in desired.chain(released_paths.map(|(path, managed)| (path, managed.original.as_ref()))) {
            if self.host.read_entry(path)?.as_ref() != entry {
                changes.insert(path.clone(), entry.cloned());
            }
        }
        Ok(changes)
    }

    /// Runs the checks of a version for each role. `beside`: other changes that they see.
    pub(super) fn run_checks(&mut self, version: &FileSetVersion, other_changes: &PathChanges) -> FileResult {
        for command in version.checks.iter().filter(|_| !planted(Planted::FilesUnchecked)) {
            for files in version.files_by_role() {
                let overlay = other_changes.clone().into_iter().chain(self.required_changes(files)?).collect();
                let result = self.host.run_check(command, &overlay);
                result.map_err(|error| version.redact(format!("the check `{}` fails: {error}", command[0])))?;
            }
        }
        Ok(())
    }

    /// Writes all files beside their paths, or none.
    fn stage_all(&mut self, changes: &PathChanges, sync: bool) -> FileResult {
        let mut new_files = changes.iter().filter_map(|(path, entry)| Some((path, entry.as_ref()?)));
        let staged = new_files.try_for_each(|(path, entry)| self.host.stage(path, entry, sync));
        staged.or_else(|error| changes.keys().try_for_each(|path| self.host.discard_staged(path)).and(Err(error)))
    }

    /// Finds out whether there is room, before a service is stopped for these files.
    pub(super) fn check_disk_space(&mut self, version: &FileSetVersion, role: Role) -> FileResult {
        self.reserve_paths(version)?;
        let changes = self.required_changes(version.files_for(role))?;
        self.stage_all(&changes, false)?;
        changes.keys().try_for_each(|path| self.host.discard_staged(path))
    }

    /// Puts the files of a role in place, and brings back what lay at the paths that the version does not use.
    pub(super) fn install(&mut self, version: &FileSetVersion, role: Role) -> FileResult {
        self.reserve_paths(version)?;
        let files = version.files_for(role);
        let changes = self.required_changes(files)?;
        let released_paths: Vec<String> =
            self.ledger.managed_paths.keys().filter(|path| !files.contains_key(*path)).cloned().collect();
        // Every start compares the files of a service, so a failover need not wait for the disk.
        let sync = self.id.resource().is_none() || !released_paths.is_empty();
        // An earlier daemon may have staged files that are not wanted any more.
        self.ledger.managed_paths.keys().try_for_each(|path| self.host.discard_staged(path))?;
        self.back_up_manual_edits(&changes)?;
        self.stage_all(&changes, sync)?;
        if !changes.is_empty() {
            self.update_progress(|progress| {
                (progress.installed_digest, progress.loaded_digest) =
                    (None, planted(Planted::TakenTooEarly).then(|| digest_of(files)));
                progress.on_trial = false;
                progress.units_changed |= changes.keys().any(|path| path.contains("/systemd/"));
            })?;
        }
        for (path, entry) in &changes {
            if entry.is_some() { self.host.commit_staged(path, sync)? } else { self.host.remove(path)? }
        }
        if self.progress.units_changed {
            self.host.reload_units()?;
        }
        self.release_paths(&released_paths, files)?;
        self.update_progress(|progress| {
            (progress.installed_digest, progress.version) = (Some(digest_of(files)), Some(digest_of(version)));
            progress.units_changed = false;
        })
    }

    fn back_up_manual_edits(&mut self, changes: &PathChanges) -> FileResult {
        let mut notes = Vec::new();
        for path in changes.keys() {
            let is_known_content = |on_disk: &_| {
                self.ledger.managed_paths.get(path).is_some_and(|managed| managed.is_known_content(on_disk))
            };
            if let Some(edit) = self.host.read_entry(path)?.filter(|on_disk| !is_known_content(on_disk)) {
                notes.push(format!(
                    "{path} was edited by hand; the edit is kept as {}",
                    self.host.back_up(path, &edit)?
                ));
            }
        }
        if notes.is_empty() { Ok(()) } else { self.update_ledger(|ledger| ledger.note = notes.join("; ")) }
    }

    /// Keeps copies of the originals below a mount. They are not put back, because the file system may be elsewhere.
    fn back_up_mounted_originals(&mut self, paths: &[String]) -> FileResult {
        let (ledger, mut notes) = (Arc::clone(&self.ledger), Vec::new());
        for (path, managed) in
            ledger.managed_paths.iter().filter(|(path, managed)| managed.below_mount && paths.contains(path))
        {
            if let Some(original) = &managed.original {
                notes.push(format!("{path} stays; what it replaced is kept as {}", self.host.back_up(path, original)?));
            }
        }
        if notes.is_empty() { Ok(()) } else { self.update_ledger(|ledger| ledger.note = notes.join("; ")) }
    }

    /// Forgets paths, and removes the folders that were made for them.
    fn release_paths(&mut self, paths: &[String], files: &FileEntries) -> FileResult {
        if paths.is_empty() {
            return Ok(());
        }
        self.back_up_mounted_originals(paths)?;
        let is_dir_used = |dir: &String| files.keys().any(|path| parent_dirs(path).any(|parent| parent == dir));
        for dir in self.ledger.created_dirs.iter().rev().filter(|dir| !is_dir_used(dir)) {
            self.host.remove_empty_dir(dir)?;
        }
        self.update_ledger(|ledger| {
            ledger.managed_paths.retain(|path, _| files.contains_key(path));
            ledger.created_dirs.retain(is_dir_used);
        })
    }
}

/// The folders above a path, without the root.
pub(super) fn parent_dirs(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(end, _)| &path[..end])
}

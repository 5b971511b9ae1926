//! Replaces the files of a set: record what lies there → write all new files beside their paths → rename them.

use super::ledger::{Entries, Held, Version};
use super::machine::Step;
use super::survey::digest;
use super::{Changes, Keeper, Ledger, Machine, Progress};
use hafen_model::planted::{Planted, planted};
use hafen_model::{FileSet, FileSets, NodeId, Role};
use std::sync::Arc;

impl<M: Machine> Keeper<'_, M> {
    pub(super) fn save(&mut self, change: impl FnOnce(&mut Ledger)) -> Step {
        let mut ledger = Ledger::clone(&self.ledger);
        change(&mut ledger);
        if ledger != *self.ledger {
            self.machine.save(&self.id, Some(&ledger))?;
            self.ledger = Arc::new(ledger);
        }
        Ok(())
    }

    pub(super) fn note(&mut self, change: impl FnOnce(&mut Progress)) -> Step {
        let mut progress = self.progress.clone();
        change(&mut progress);
        if progress != self.progress {
            self.machine.note(&self.id, &progress)?;
            self.progress = progress;
        }
        Ok(())
    }

    /// Whether two paths lead to one file, as `/lib/x` and `/usr/lib/x` do where `/lib` is a link.
    pub(super) fn is_same_file(&self, one: &str, other: &str) -> bool {
        one == other
            || one.rsplit('/').next() == other.rsplit('/').next()
                && self.machine.real_path(one) == self.machine.real_path(other)
    }

    /// A commit can move a file from one set to another, or to another of its paths. For a while both hold it.
    fn held_elsewhere(&self, path: &str) -> Option<Held> {
        let others = self.machine.other_ledgers(&self.id);
        let own = self.ledger.held.iter().filter(|(held, _)| *held != path);
        let mut all = others.iter().flat_map(|ledger| &ledger.held).chain(own);
        all.find(|(held, _)| self.is_same_file(held, path)).map(|(_, held)| held.clone())
    }

    /// Lets the new owner of a path hold it first, so that the file never vanishes in between.
    pub(super) fn hand_over(&mut self, sets: &FileSets, node: &NodeId) -> Step {
        let has = |set: &FileSet, path: &str| {
            set.homes.contains_key(node) && set.parts.iter().any(|part| part.files.contains_key(path))
        };
        let (ledger, own) = (Arc::clone(&self.ledger), sets.sets.get(&self.id));
        for (path, held) in ledger.held.iter().filter(|(path, _)| own.is_none_or(|own| !has(own, path))) {
            let Some((heir, _)) = sets.sets.iter().find(|(_, set)| has(set, path)) else { continue };
            Keeper::open(self.machine, heir.clone())?.save(|other| {
                other.held.entry(path.clone()).or_insert_with(|| held.clone());
                other.folders.extend(folders_of(path).filter_map(|folder| ledger.folders.get(folder).cloned()));
            })?;
        }
        Ok(())
    }

    /// A path of this version at which a file of somebody else lies, in words.
    pub(super) fn in_the_way(&self, version: &Version) -> Step<Option<String>> {
        let new = |path: &&String| !self.ledger.held.contains_key(*path) && !version.adopted.contains(*path);
        for path in version.first_role.keys().filter(new) {
            let Some(there) = self.machine.look(path)? else { continue };
            let same = !there.is_link && version.roles().any(|files| files[path].bytes == there.bytes);
            if !same && self.held_elsewhere(path).is_none() {
                return Ok(Some(format!("{path} is there and differs; `adopt: true` replaces it, and keeps it")));
            }
        }
        Ok(None)
    }

    /// Records what lies at the paths of a version, and what may be written there.
    pub(super) fn reserve(&mut self, version: &Version) -> Step {
        let (mut held, mut folders) = (self.ledger.held.clone(), self.ledger.folders.clone());
        for path in version.first_role.keys() {
            let written = || version.roles().map(|files| digest(&files[path]));
            if held.get(path).is_some_and(|held| written().all(|new| held.written.contains(&new))) {
                continue;
            }
            let there = self.machine.look(path)?;
            if !held.contains_key(path) {
                let others = self.machine.other_ledgers(&self.id);
                for folder in folders_of(path) {
                    if !self.machine.has_folder(folder)? || others.iter().any(|other| other.folders.contains(folder)) {
                        folders.insert(folder.to_owned());
                    }
                }
            }
            let first =
                || Held { original: there.clone(), below_mount: version.below_mount.contains(path), ..Held::default() };
            let held = held.entry(path.clone()).or_insert_with(|| self.held_elsewhere(path).unwrap_or_else(first));
            let in_use = self.ledger.versions().flat_map(Version::roles).filter_map(|files| files.get(path));
            let in_use: Vec<_> = in_use.chain(&there).map(digest).collect();
            held.written.retain(|old| in_use.contains(old));
            held.written.extend(written());
        }
        self.save(|ledger| (ledger.held, ledger.folders) = (held, folders))
    }

    /// What must change on the disk, so that of this set exactly these files lie there.
    pub(super) fn changes(&self, files: &Entries) -> Step<Changes> {
        // A file below a mount stays: its file system may be on another node by now.
        let others = self.machine.other_ledgers(&self.id);
        let is_kept = |path: &str| {
            let mut kept = files.keys().chain(others.iter().flat_map(|ledger| ledger.held.keys()));
            files.contains_key(path) || kept.any(|other| self.is_same_file(other, path))
        };
        let given_up = self.ledger.held.iter().filter(|(path, held)| !held.below_mount && !is_kept(path));
        let wanted = files.iter().map(|(path, entry)| (path, Some(entry)));
        let mut changes = Changes::new();
        for (path, entry) in wanted.chain(given_up.map(|(path, held)| (path, held.original.as_ref()))) {
            if self.machine.look(path)?.as_ref() != entry {
                changes.insert(path.clone(), entry.cloned());
            }
        }
        Ok(changes)
    }

    /// Runs the checks of a version for each role. `beside`: other changes that they see.
    pub(super) fn check(&mut self, version: &Version, beside: &Changes) -> Step {
        for command in version.checks.iter().filter(|_| !planted(Planted::FilesUnchecked)) {
            for files in version.roles() {
                let view = beside.clone().into_iter().chain(self.changes(files)?).collect();
                let checked = self.machine.check(command, &view);
                checked.map_err(|why| version.scrub(format!("the check `{}` fails: {why}", command[0])))?;
            }
        }
        Ok(())
    }

    /// Writes all files beside their paths, or none.
    fn stage(&mut self, changes: &Changes, synced: bool) -> Step {
        let mut new = changes.iter().filter_map(|(path, entry)| Some((path, entry.as_ref()?)));
        let staged = new.try_for_each(|(path, entry)| self.machine.stage(path, entry, synced));
        staged.or_else(|why| changes.keys().try_for_each(|path| self.machine.discard(path)).and(Err(why)))
    }

    /// Finds out whether there is room, before a service is stopped for these files.
    pub(super) fn rehearse(&mut self, version: &Version, role: Role) -> Step {
        self.reserve(version)?;
        let changes = self.changes(version.of(role))?;
        self.stage(&changes, false)?;
        changes.keys().try_for_each(|path| self.machine.discard(path))
    }

    /// Puts the files of a role in place, and brings back what lay at the paths that the version does not use.
    pub(super) fn install(&mut self, version: &Version, role: Role) -> Step {
        self.reserve(version)?;
        let files = version.of(role);
        let changes = self.changes(files)?;
        let given_up: Vec<String> =
            self.ledger.held.keys().filter(|path| !files.contains_key(*path)).cloned().collect();
        // Every start compares the files of a service, so a failover need not wait for the disk.
        let synced = self.id.resource().is_none() || !given_up.is_empty();
        // An earlier daemon may have staged files that are not wanted any more.
        self.ledger.held.keys().try_for_each(|path| self.machine.discard(path))?;
        self.keep_edits(&changes)?;
        self.stage(&changes, synced)?;
        if !changes.is_empty() {
            self.note(|progress| {
                (progress.laid, progress.taken) = (None, planted(Planted::TakenTooEarly).then(|| digest(files)));
                progress.trying = false;
                progress.units_changed |= changes.keys().any(|path| path.contains("/systemd/"));
            })?;
        }
        for (path, entry) in &changes {
            if entry.is_some() { self.machine.rename(path, synced)? } else { self.machine.remove(path)? }
        }
        if self.progress.units_changed {
            self.machine.reload_units()?;
        }
        self.give_up(&given_up, files)?;
        self.note(|progress| {
            (progress.laid, progress.version) = (Some(digest(files)), Some(digest(version)));
            progress.units_changed = false;
        })
    }

    fn keep_edits(&mut self, changes: &Changes) -> Step {
        let mut kept = Vec::new();
        for path in changes.keys() {
            let knows = |there: &_| self.ledger.held.get(path).is_some_and(|held| held.knows(there));
            if let Some(edit) = self.machine.look(path)?.filter(|there| !knows(there)) {
                kept.push(format!(
                    "{path} was edited by hand; the edit is kept as {}",
                    self.machine.keep(path, &edit)?
                ));
            }
        }
        if kept.is_empty() { Ok(()) } else { self.save(|ledger| ledger.note = kept.join("; ")) }
    }

    /// Keeps copies of the originals below a mount. They are not put back, because the file system may be elsewhere.
    fn keep_unrestored(&mut self, paths: &[String]) -> Step {
        let (ledger, mut notes) = (Arc::clone(&self.ledger), Vec::new());
        for (path, held) in ledger.held.iter().filter(|(path, held)| held.below_mount && paths.contains(path)) {
            if let Some(original) = &held.original {
                notes.push(format!("{path} stays; what it replaced is kept as {}", self.machine.keep(path, original)?));
            }
        }
        if notes.is_empty() { Ok(()) } else { self.save(|ledger| ledger.note = notes.join("; ")) }
    }

    /// Forgets paths, and removes the folders that were made for them.
    fn give_up(&mut self, paths: &[String], files: &Entries) -> Step {
        if paths.is_empty() {
            return Ok(());
        }
        self.keep_unrestored(paths)?;
        let used = |folder: &String| files.keys().any(|path| folders_of(path).any(|above| above == folder));
        for folder in self.ledger.folders.iter().rev().filter(|folder| !used(folder)) {
            self.machine.remove_folder(folder)?;
        }
        self.save(|ledger| {
            ledger.held.retain(|path, _| files.contains_key(path));
            ledger.folders.retain(used);
        })
    }
}

/// The folders above a path, without the root.
pub(super) fn folders_of(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').skip(1).map(|(end, _)| &path[..end])
}

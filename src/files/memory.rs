//! A machine in memory, for the simulator and for tests. It can die after any step, and its disk can be full.

use super::install::folders_of;
use super::machine::Step;
use super::{Changes, Entry, Ledger, Machine, Progress, Records};
use hafen_model::{SecretRefs, SetId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A file with this word fails its check.
pub const FAILS_CHECK: &str = "misspelt";
/// A file with this word passes its check, but whoever reads it fails.
pub const FAILS_READER: &str = "poisoned";

/// Commands are paths here: the check and the reaction read the files whose paths begin like that.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    pub files: BTreeMap<String, Entry>,
    pub staged: BTreeMap<String, Entry>,
    pub folders: BTreeSet<String>,
    pub records: BTreeMap<SetId, Records>,
    /// The copies of edited files.
    pub kept: Vec<Entry>,
    /// What the reaction of each set read last.
    pub reacted: BTreeMap<SetId, String>,
    pub is_full: bool,
    /// The daemon dies after so many changing steps. At 0 it is dead, and all of them fail.
    pub steps_left: Option<u32>,
    unsynced: BTreeSet<String>,
}

impl Memory {
    /// The texts of all files whose paths begin like this.
    pub fn read(&self, prefix: &str) -> String {
        let files = self.files.iter().filter(|(path, _)| path.starts_with(prefix));
        files.map(|(_, entry)| String::from_utf8_lossy(&entry.bytes)).collect()
    }

    pub fn lose_power(&mut self) {
        for path in std::mem::take(&mut self.unsynced) {
            self.files.entry(path).and_modify(|entry| entry.bytes.clear());
        }
        for (_, records) in self.records.iter_mut().filter(|(set, _)| set.resource().is_some()) {
            records.progress = Progress::default();
        }
    }

    fn step(&mut self, needs_room: bool) -> Step {
        self.steps_left = self.steps_left.map(|left| left.saturating_sub(1));
        match self.steps_left {
            Some(0) => Err("the daemon is dead".into()),
            _ if needs_room && self.is_full => Err("the disk is full".into()),
            _ => Ok(()),
        }
    }
}

impl Machine for Memory {
    fn records(&self, set: &SetId) -> Step<Records> {
        Ok(self.records.get(set).cloned().unwrap_or_default())
    }

    fn other_ledgers(&self, set: &SetId) -> Vec<Arc<Ledger>> {
        self.records.iter().filter(|(other, _)| *other != set).map(|(_, records)| Arc::clone(&records.ledger)).collect()
    }

    fn save(&mut self, set: &SetId, ledger: Option<&Ledger>) -> Step {
        self.step(ledger.is_some())?;
        match ledger {
            Some(ledger) => self.records.entry(set.clone()).or_default().ledger = Arc::new(ledger.clone()),
            None => _ = self.records.remove(set),
        }
        Ok(())
    }

    fn note(&mut self, set: &SetId, progress: &Progress) -> Step {
        self.step(set.resource().is_none())?;
        self.records.entry(set.clone()).or_default().progress = progress.clone();
        Ok(())
    }

    fn look(&self, path: &str) -> Step<Option<Entry>> {
        Ok(self.files.get(path).cloned())
    }

    fn has_folder(&self, path: &str) -> Step<bool> {
        Ok(self.folders.contains(path))
    }

    fn stage(&mut self, path: &str, entry: &Entry, _: bool) -> Step {
        self.step(true)?;
        self.folders.extend(folders_of(path).map(str::to_owned));
        self.staged.insert(path.to_owned(), entry.clone());
        Ok(())
    }

    fn rename(&mut self, path: &str, synced: bool) -> Step {
        self.step(false)?;
        self.files.insert(path.to_owned(), self.staged.remove(path).ok_or("nothing is staged")?);
        _ = if synced { self.unsynced.remove(path) } else { self.unsynced.insert(path.to_owned()) };
        Ok(())
    }

    fn discard(&mut self, path: &str) -> Step {
        self.step(false).map(|()| _ = self.staged.remove(path))
    }

    fn remove(&mut self, path: &str) -> Step {
        self.step(false).map(|()| _ = self.files.remove(path))
    }

    fn remove_folder(&mut self, path: &str) -> Step {
        self.step(false)?;
        let mut all = self.files.keys().chain(self.staged.keys()).chain(&self.folders);
        if !all.any(|inner| folders_of(inner).any(|above| above == path)) {
            self.folders.remove(path);
        }
        Ok(())
    }

    fn keep(&mut self, _: &str, entry: &Entry) -> Step<String> {
        self.step(true)?;
        self.kept.push(entry.clone());
        Ok(format!("copy {}", self.kept.len()))
    }

    fn ids(&self, _: Option<&str>, _: Option<&str>) -> Step<(u32, u32)> {
        Ok((0, 0))
    }

    fn open(&self, secrets: &SecretRefs) -> Step<BTreeMap<String, String>> {
        Ok(secrets.iter().map(|(name, secret)| (name.clone(), secret.comparable())).collect())
    }

    fn check(&mut self, command: &[String], view: &Changes) -> Step {
        self.step(false)?;
        let mut seen = Self { files: self.files.clone(), ..Self::default() };
        seen.files.extend(view.iter().map(|(path, entry)| (path.clone(), entry.clone().unwrap_or_default())));
        let text = seen.read(&command[0]);
        text.lines().find(|line| line.contains(FAILS_CHECK)).map_or(Ok(()), |line| Err(line.to_owned()))
    }

    fn react(&mut self, set: &SetId, command: &[String]) -> Step {
        self.step(false)?;
        let text = self.read(&command[0]);
        let fails = text.contains(FAILS_READER);
        self.reacted.insert(set.clone(), text);
        if fails { Err(FAILS_READER.into()) } else { Ok(()) }
    }

    fn reload_units(&mut self) -> Step {
        self.step(false)
    }

    fn invocation(&self, _: &str) -> Step<Option<String>> {
        Ok(None)
    }
}

//! All work with files is made of these steps on a machine.

use super::{Entry, Ledger, Progress, Records};
use hafen_model::{SecretRefs, SetId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What is to lie at each path. None: nothing.
pub type Changes = BTreeMap<String, Option<Entry>>;

/// The error is a sentence for people.
pub(super) type Step<T = ()> = Result<T, String>;

/// A node. Each step happens whole or not at all.
pub trait Machine {
    fn records(&self, set: &SetId) -> Step<Records>;
    fn other_ledgers(&self, set: &SetId) -> Vec<Arc<Ledger>>;
    /// Stores and syncs a ledger. None deletes all records of the set.
    fn save(&mut self, set: &SetId, ledger: Option<&Ledger>) -> Step;
    fn note(&mut self, set: &SetId, progress: &Progress) -> Step;

    fn look(&self, path: &str) -> Step<Option<Entry>>;
    /// The path with all links among its directories resolved, as far as they exist.
    fn real_path(&self, path: &str) -> String {
        path.to_owned()
    }
    fn has_folder(&self, path: &str) -> Step<bool>;
    /// Writes a file beside its path, and makes the folders for it.
    fn stage(&mut self, path: &str, entry: &Entry, synced: bool) -> Step;
    /// Puts the staged file in place.
    fn rename(&mut self, path: &str, synced: bool) -> Step;
    /// Removes the staged file, if there is one.
    fn discard(&mut self, path: &str) -> Step;
    fn remove(&mut self, path: &str) -> Step;
    /// Removes a folder, unless something lies in it.
    fn remove_folder(&mut self, path: &str) -> Step;
    /// Keeps a copy of an edited file for good. Returns where.
    fn keep(&mut self, path: &str, entry: &Entry) -> Step<String>;

    /// The numbers of a user and a group. None: the daemon's own.
    fn ids(&self, owner: Option<&str>, group: Option<&str>) -> Step<(u32, u32)>;
    fn open(&self, secrets: &SecretRefs) -> Step<BTreeMap<String, String>>;
    /// Runs a command that alone sees these changes.
    fn check(&mut self, command: &[String], view: &Changes) -> Step;
    /// Runs the `onChange` of files that belong to no resource.
    fn react(&mut self, set: &SetId, command: &[String]) -> Step;
    fn reload_units(&mut self) -> Step;
    /// systemd's id of the present run of a unit. None: it does not run.
    fn invocation(&self, unit: &str) -> Step<Option<String>>;
}

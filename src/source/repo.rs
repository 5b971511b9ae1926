//! The bare repository of a node: how it is opened, its refs, and the revisions that are protected from gc.
//!
//! `refs/heads/main` is the last accepted commit, and `refs/heads/deployed` the one that the cluster runs. They differ
//! after a rollback, and both are a cache of the log. `refs/hafen/kept/REVISION` protects a revision from gc.
//! `refs/hafen/upstream/BRANCH` is the tip that was fetched last. The last two kinds are hidden from pushers.
//!
//! Each call opens the repository again, which takes far less than a millisecond. So a [`Repo`] is only a path, and any
//! thread may use it.

use super::connectivity;
use super::durable::{replace_file, sync_directory};
use super::error::SourceError;
use super::hooks;
use super::process::{self, GitCall};
use super::unreadable::UnreadableRepoCause;
use git2::{ErrorCode, ObjectFormat, Oid, Repository};
use hafen_model::Revision;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

pub(super) const MAIN_REF: &str = "refs/heads/main";
const DEPLOYED_REF: &str = "refs/heads/deployed";
const GC_PROTECTION_REF_PREFIX: &str = "refs/hafen/kept/";

/// The maximum size of a push. Manifests are text, so a larger push contains something that was committed by mistake.
const MAX_PUSH_BYTES: u64 = 64 * 1024 * 1024;

/// The oldest supported git: `proc-receive` exists since 2.29, `core.fsync` since 2.36.
const MIN_GIT_VERSION: &str = "2.36";
/// Timeout of `git version`, which answers in milliseconds on a healthy machine.
const GIT_VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The age at which a git lock file counts as stale. Git holds such locks for milliseconds, so the process that made an
/// older one has died.
const STALE_LOCK_AGE: Duration = Duration::from_secs(10);

/// The name of a config file that only libgit2 reads. It sets `core.fsyncObjectFiles`, which libgit2 needs. In the
/// normal config, that deprecated setting would make git print a warning.
const LIBGIT2_CONFIG: &str = "hafen-libgit2.config";

/// A lock that is held while git writes packs, as in a fetch or gc. A killed git leaves `tmp_*` files behind. With this
/// lock held, they can be removed safely, because no other task is writing any.
pub(super) static PACK_WRITE_LOCK: Mutex<()> = Mutex::new(());

/// A lock that is held while a ref is written. A push and the task that follows the target may write the same ref at
/// the same time, and libgit2 fails on a locked ref instead of waiting.
static REF_WRITE_LOCK: Mutex<()> = Mutex::new(());

/// How many times hafen tries to write a locked ref. `git gc` and `git receive-pack` lock refs for some milliseconds.
const MAX_REF_WRITE_TRIES: u32 = 50;
const REF_RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A bare repository. Cheap to clone; usable from any thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repo {
    path: PathBuf,
    /// The directory with the objects of a push that git has not accepted yet.
    quarantine: Option<PathBuf>,
}

impl Repo {
    /// Opens the daemon's repository. Creates it if necessary, and corrects its settings and hooks.
    ///
    /// Call this only when the daemon starts, because it also removes unfinished work of an earlier run.
    pub fn open_or_init(path: &Path, hafen_binary: &Path, socket: &Path) -> Result<Self, SourceError> {
        let repo = Self::from_path(path)?;
        let path = repo.path.as_path();
        let is_new = Repository::open_bare(path).is_err();
        if is_new {
            let mut options = git2::RepositoryInitOptions::new();
            let to_source_error = |error| repo.git_error("creating the repository", error);
            options.bare(true).external_template(false).mkpath(true).initial_head("main").map_err(to_source_error)?;
            Repository::init_opts(path, &options).map_err(to_source_error)?;
        }
        ensure_file_content(&path.join(LIBGIT2_CONFIG), "[core]\n\tfsyncObjectFiles = true\n")?;
        repo.check_git_version()?;
        repo.remove_stale_temp_files();
        repo.configure()?;
        // The hooks are written last, so they show that the creation was finished. On a slow disk, syncing at every
        // start would keep a restarted daemon silent for too long.
        if is_new || !hooks::are_installed(path) {
            repo.fsync_repo_structure()?;
        }
        hooks::install_hooks(path, hafen_binary, socket)?;
        Ok(repo)
    }

    /// Opens an existing repository without changing anything.
    pub fn open(path: &Path) -> Result<Self, SourceError> {
        let repo = Self::from_path(path)?;
        repo.open_libgit2()?;
        Ok(repo)
    }

    /// Opens the repository of the running hook, including the objects that were just pushed.
    ///
    /// In `pre-receive` these objects are in a quarantine (`GIT_QUARANTINE_PATH`), which git removes if the push is
    /// refused.
    pub fn open_in_hook() -> Result<Self, SourceError> {
        Self::from_hook_environment(|name| std::env::var_os(name))
    }

    pub(super) fn from_hook_environment(get_variable: impl Fn(&str) -> Option<OsString>) -> Result<Self, SourceError> {
        let mut repo = Self::from_path(&get_variable("GIT_DIR").map_or_else(|| PathBuf::from("."), PathBuf::from))?;
        repo.quarantine =
            get_variable("GIT_QUARANTINE_PATH").or_else(|| get_variable("GIT_OBJECT_DIRECTORY")).map(PathBuf::from);
        repo.open_libgit2()?;
        Ok(repo)
    }

    /// The same repository with the objects in the directory `objects` added. With it, the daemon reads a push that is
    /// in quarantine.
    ///
    /// The path comes from a pusher, so it is not trusted. Reading fails unless the directory is inside the repository,
    /// where git creates it.
    pub fn with_quarantine(&self, objects_dir: &Path) -> Self {
        Self { path: self.path.clone(), quarantine: Some(objects_dir.to_owned()) }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of the pushed objects, if this was opened inside `pre-receive`.
    pub fn quarantine(&self) -> Option<&Path> {
        self.quarantine.as_deref()
    }

    /// The tip of `main`, or `None` before the first push.
    pub fn main_tip(&self) -> Result<Option<Revision>, SourceError> {
        self.resolve_ref(MAIN_REF)
    }

    /// Moves `main` durably. Only the daemon calls this, after the log has committed the revision. The revision must be
    /// in this repository.
    pub fn set_main_branch(&self, revision: &Revision) -> Result<(), SourceError> {
        self.set_branch(MAIN_REF, revision)
    }

    /// Like [`Self::set_main_branch`], for the branch that tells a clone which commit the cluster runs.
    pub fn set_deployed_branch(&self, revision: &Revision) -> Result<(), SourceError> {
        self.set_branch(DEPLOYED_REF, revision)
    }

    fn set_branch(&self, name: &str, revision: &Revision) -> Result<(), SourceError> {
        match self.open_libgit2()?.refname_to_id(name) {
            Ok(current_id) if current_id == parse_oid(revision)? => return Ok(()),
            Ok(_) => {}
            Err(error) if error.code() == ErrorCode::NotFound => {}
            // Remove a damaged ref, because libgit2 would not replace it. Nothing is lost: the log has the right value.
            Err(error) if error.class() == git2::ErrorClass::Reference => {
                let path = self.path.join(name);
                fs::remove_file(&path).map_err(|error| SourceError::io("replacing a damaged ref", &path, error))?;
            }
            Err(error) => return Err(self.git_error("reading a ref", error)),
        }
        self.set_ref(name, revision)
    }

    /// Whether this commit is in the repository. If it was pushed, fetched or installed, its trees and files are too.
    pub fn has_commit(&self, revision: &Revision) -> Result<bool, SourceError> {
        let git = self.open_libgit2()?;
        match git.find_commit(parse_oid(revision)?) {
            Ok(_) => Ok(true),
            Err(error) if error.code() == ErrorCode::NotFound => Ok(false),
            Err(error) => Err(self.git_error("looking up a commit", error)),
        }
    }

    /// Whether `descendant` is `ancestor` or descends from it. Both must be in the repository.
    pub fn is_ancestor(&self, ancestor: &Revision, descendant: &Revision) -> Result<bool, SourceError> {
        let git = self.open_libgit2()?;
        let ancestor = self.find_commit(&git, ancestor)?.id();
        let descendant = self.find_commit(&git, descendant)?.id();
        Ok(ancestor == descendant
            || git
                .graph_descendant_of(descendant, ancestor)
                .map_err(|error| self.git_error("comparing two commits", error))?)
    }

    /// Checks that a revision is complete, makes it durable, and protects it from gc.
    ///
    /// A node calls this before it reports that it stores the revision, because git itself does not fsync the directory
    /// entries of new packs.
    pub fn protect_from_gc(&self, revision: &Revision) -> Result<(), SourceError> {
        let git = self.open_libgit2()?;
        let name = format!("{GC_PROTECTION_REF_PREFIX}{revision}");
        if self.resolve_ref(&name)?.is_none() {
            connectivity::check_all_objects_present(&git, revision, &self.ref_target_commits(&git)?, &self.path)?;
        }
        // Sync the objects before the ref that refers to them. Then sync the directories of the ref: gc removes them
        // when they are empty, so they may be new.
        self.fsync_paths(&["objects/pack", "objects"])?;
        self.set_ref(&name, revision)?;
        self.fsync_paths(&["refs/hafen", "refs"])
    }

    /// The revisions that are protected from gc, sorted by id.
    pub fn protected_revisions(&self) -> Result<Vec<Revision>, SourceError> {
        let git = self.open_libgit2()?;
        let mut revisions = Vec::new();
        for reference in git
            .references_glob(&format!("{GC_PROTECTION_REF_PREFIX}*"))
            .map_err(|error| self.git_error("listing refs", error))?
        {
            let reference = reference.map_err(|error| self.git_error("listing refs", error))?;
            revisions.extend(reference.target().map(|id| Revision::new(id.to_string())));
        }
        revisions.sort();
        Ok(revisions)
    }

    /// Stops protecting a revision. A `git gc` may then remove its objects if nothing else needs them.
    pub fn remove_gc_protection(&self, revision: &Revision) -> Result<(), SourceError> {
        let git = self.open_libgit2()?;
        parse_oid(revision)?;
        match git.find_reference(&format!("{GC_PROTECTION_REF_PREFIX}{revision}")) {
            Ok(mut reference) => reference.delete().map_err(|error| self.git_error("removing a ref", error)),
            Err(error) if error.code() == ErrorCode::NotFound => Ok(()),
            Err(error) => Err(self.git_error("removing a ref", error)),
        }
    }

    /// Creates a `Repo` without opening it. The path is made absolute, because git runs with the repository as its
    /// working directory.
    fn from_path(path: &Path) -> Result<Self, SourceError> {
        let path = std::path::absolute(path).map_err(|error| SourceError::io("finding the repository", path, error))?;
        Ok(Self { path, quarantine: None })
    }

    pub(super) fn open_libgit2(&self) -> Result<Repository, SourceError> {
        let to_source_error = |error| self.git_error("opening the repository", error);
        let git = Repository::open_bare(&self.path).map_err(to_source_error)?;
        // libgit2 could read it, but the repositories of the nodes use SHA-1, and git cannot push from one to the other.
        if git.object_format() != ObjectFormat::Sha1 {
            return Err(UnreadableRepoCause::Sha256ObjectFormat.into_error(self.path.display()));
        }
        let libgit2_config = self.path.join(LIBGIT2_CONFIG);
        if libgit2_config.exists() {
            let mut config = git.config().map_err(to_source_error)?;
            config.add_file(&libgit2_config, git2::ConfigLevel::App, true).map_err(to_source_error)?;
        }
        if let Some(objects_dir) = self.quarantine.as_deref().filter(|path| path.is_dir()) {
            let objects_dir = fs::canonicalize(objects_dir)
                .map_err(|error| SourceError::io("opening the quarantine of a push", objects_dir, error))?;
            let is_inside_repo = fs::canonicalize(&self.path).is_ok_and(|path| objects_dir.starts_with(path));
            let text = match objects_dir.to_str() {
                Some(text) if is_inside_repo => text,
                Some(_) | None => {
                    let error = std::io::Error::other("it is not inside the repository, or its path is not UTF-8");
                    return Err(SourceError::io("opening the quarantine of a push", &objects_dir, error));
                }
            };
            git.odb().and_then(|odb| odb.add_disk_alternate(text)).map_err(to_source_error)?;
        }
        Ok(git)
    }

    pub(super) fn find_commit<'r>(
        &self,
        git: &'r Repository,
        revision: &Revision,
    ) -> Result<git2::Commit<'r>, SourceError> {
        git.find_commit(parse_oid(revision)?).map_err(|error| match error.code() {
            ErrorCode::NotFound => SourceError::NotFound { revision: revision.clone() },
            _ => self.git_error("reading a commit", error),
        })
    }

    pub(super) fn resolve_ref(&self, name: &str) -> Result<Option<Revision>, SourceError> {
        match self.open_libgit2()?.refname_to_id(name) {
            Ok(id) => Ok(Some(Revision::new(id.to_string()))),
            Err(error) if error.code() == ErrorCode::NotFound => Ok(None),
            Err(error) => Err(self.git_error("reading a ref", error)),
        }
    }

    pub(super) fn set_ref(&self, name: &str, revision: &Revision) -> Result<(), SourceError> {
        let _guard = REF_WRITE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let git = self.open_libgit2()?;
        let id = self.find_commit(&git, revision)?.id();
        let mut attempt_count = 1;
        loop {
            match git.reference(name, id, true, "hafen") {
                Ok(_) => return Ok(()),
                Err(error) if error.code() == ErrorCode::Locked && attempt_count < MAX_REF_WRITE_TRIES => {
                    attempt_count += 1;
                    std::thread::sleep(REF_RETRY_PAUSE);
                }
                Err(error) => return Err(self.git_error("writing a ref", error)),
            }
        }
    }

    /// The commits that the refs point to. All objects that are reachable from them are known to be in the repository.
    pub(super) fn ref_target_commits(&self, git: &Repository) -> Result<Vec<Oid>, SourceError> {
        let to_source_error = |error| self.git_error("listing refs", error);
        let mut tips = Vec::new();
        for reference in git.references().map_err(to_source_error)? {
            tips.extend(reference.map_err(to_source_error)?.target());
        }
        Ok(tips)
    }

    pub(super) fn git_error(&self, operation: &'static str, error: git2::Error) -> SourceError {
        SourceError::git(operation, &self.path, error)
    }

    /// Removes incomplete packs that a killed fetch or gc left behind. The caller must hold [`PACK_WRITE_LOCK`] or be
    /// the only user of the repository.
    pub(super) fn remove_temp_packs(&self) {
        let Ok(entries) = fs::read_dir(self.path.join("objects/pack")) else { return };
        for entry in entries.flatten() {
            let name = entry.file_name();
            if [&b"tmp_"[..], b".tmp-"].iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix)) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// The directory for packs that have arrived and are not checked yet.
    pub(super) fn incoming_packs_dir(&self) -> PathBuf {
        self.path.join("hafen-incoming")
    }

    /// The directory for the temporary files that verifying signatures needs.
    pub(super) fn signature_temp_dir(&self) -> PathBuf {
        self.path.join("hafen-signatures")
    }

    /// Removes what an earlier run of the daemon or a power loss left behind.
    fn remove_stale_temp_files(&self) {
        self.remove_temp_packs();
        let _ = fs::remove_dir_all(self.incoming_packs_dir());
        let _ = fs::remove_dir_all(self.outgoing_packs_dir());
        let _ = fs::remove_dir_all(self.signature_temp_dir());
        for name in ["config.lock", "HEAD.lock", "packed-refs.lock"] {
            remove_stale_lock(&self.path.join(name));
        }
        let mut directories = vec![self.path.join("refs")];
        while let Some(entries) = directories.pop().map(fs::read_dir) {
            for entry in entries.into_iter().flatten().flatten() {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => directories.push(entry.path()),
                    // Only the daemon writes refs, and no other daemon runs now. A lock file of a ref must therefore be
                    // left from a killed process, even if the file is new.
                    Ok(_) if entry.path().extension().is_some_and(|extension| extension == "lock") => {
                        let _ = fs::remove_file(entry.path());
                    }
                    Ok(_) | Err(_) => {}
                }
            }
        }
    }

    /// Fails if git is too old: an old git ignores `receive.procReceiveRefs` and would accept every push by itself.
    fn check_git_version(&self) -> Result<(), SourceError> {
        let git_call = GitCall {
            name: "version",
            operation: "asking git for its version",
            git_dir: &self.path,
            args: &["version"],
            env: &[],
            timeout: GIT_VERSION_TIMEOUT,
        };
        let stdout = process::run(&git_call)?;
        let version = String::from_utf8_lossy(&stdout).trim().replace("git version ", "");
        if is_git_version_supported(&version) {
            Ok(())
        } else {
            Err(SourceError::GitTooOld { found: version, needed: MIN_GIT_VERSION })
        }
    }

    /// Corrects `HEAD` and the settings that the installed git reads.
    fn configure(&self) -> Result<(), SourceError> {
        let to_source_error = |error| self.git_error("writing the settings of the repository", error);
        // Write HEAD here, because libgit2 refuses to replace a HEAD that a power loss left empty.
        ensure_file_content(&self.path.join("HEAD"), &format!("ref: {MAIN_REF}\n"))?;
        let git = self.open_libgit2()?;
        let mut config = git
            .config()
            .and_then(|all_levels| all_levels.open_level(git2::ConfigLevel::Local))
            .map_err(to_source_error)?;
        let mut has_changed = false;
        for (name, value) in git_settings() {
            if config.get_string(name).ok().as_deref() != Some(value.as_str()) {
                config.set_multivar(name, ".*", &value).map_err(to_source_error)?;
                has_changed = true;
            }
        }
        if has_changed {
            self.fsync_paths(&["config", "."])?;
        }
        Ok(())
    }

    /// Makes the repository survive a power loss.
    fn fsync_repo_structure(&self) -> Result<(), SourceError> {
        self.fsync_paths(&["config", "HEAD", "objects/pack", "objects", "refs/heads", "refs", ".", ".."])
    }

    pub(super) fn fsync_paths(&self, names: &[&str]) -> Result<(), SourceError> {
        for name in names {
            let path = self.path.join(name);
            sync_directory(&path).map_err(|error| SourceError::io("syncing the repository to disk", &path, error))?;
        }
        Ok(())
    }
}

/// The settings for `git receive-pack` and `git fetch`. Only the installed git reads them.
fn git_settings() -> Vec<(&'static str, String)> {
    [
        ("core.bare", "true"),
        // Override the pusher's global git config, which may set another `core.hooksPath`.
        ("core.hooksPath", "hooks"),
        ("core.repositoryformatversion", "0"),
        ("receive.procReceiveRefs", MAIN_REF),
        ("receive.advertisePushOptions", "true"),
        // hafen itself refuses a non-fast-forward push without `-o allow-rewind`, with a better message than git's.
        ("receive.denyNonFastForwards", "false"),
        ("receive.autogc", "false"),
        ("gc.auto", "0"),
        // The refs below refs/hafen are internal. Without this, git would send hundreds of them to every pusher.
        ("transfer.hideRefs", "refs/hafen"),
        ("transfer.fsckObjects", "true"),
        // Keep the objects of a push in one pack, which needs a single fsync. Loose objects would need one fsync each.
        ("transfer.unpackLimit", "1"),
        ("receive.unpackLimit", "1"),
        ("fetch.unpackLimit", "1"),
        ("core.fsync", "loose-object,pack,pack-metadata,reference"),
    ]
    .into_iter()
    .map(|(name, value)| (name, value.to_owned()))
    .chain([("receive.maxInputSize", MAX_PUSH_BYTES.to_string())])
    .collect()
}

fn is_git_version_supported(version: &str) -> bool {
    major_and_minor(version) >= major_and_minor(MIN_GIT_VERSION)
}

/// The first two numbers of a version. A part that is missing or is not a number counts as 0.
fn major_and_minor(version: &str) -> (u32, u32) {
    let mut numbers = version.split(['.', ' ', '-']).map(|part| part.parse::<u32>().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

/// Writes a small file durably, unless it has this content already.
fn ensure_file_content(path: &Path, content: &str) -> Result<(), SourceError> {
    if fs::read(path).is_ok_and(|existing_content| existing_content == content.as_bytes()) {
        return Ok(());
    }
    replace_file(path, content.as_bytes(), 0o644)
}

fn remove_stale_lock(path: &Path) {
    let Ok(modified) = fs::symlink_metadata(path).and_then(|meta| meta.modified()) else { return };
    // Also remove a lock file whose modification time is in the future: the clock went back, which can happen after a
    // power loss.
    if modified.elapsed().map_or(true, |age| age >= STALE_LOCK_AGE) {
        let _ = fs::remove_file(path);
    }
}

pub(super) fn parse_oid(revision: &Revision) -> Result<Oid, SourceError> {
    let text = revision.as_str();
    if is_object_id(text)
        && let Ok(id) = Oid::from_str(text)
    {
        return Ok(id);
    }
    Err(SourceError::BadRevision { text: text.chars().take(80).collect() })
}

/// Whether a text is the full SHA-1 of an object, as git writes it.
pub(super) fn is_object_id(text: &str) -> bool {
    text.len() == 40 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_git_are_compared_by_number() {
        for (version, expected) in [
            ("2.47.3", true),
            ("2.36", true),
            ("2.39.5 (Apple Git-154)", true),
            ("3.0.0", true),
            ("2.9.1", false),
            ("2.35.9", false),
            ("1.99", false),
            ("", false),
            ("nonsense", false),
        ] {
            assert_eq!(is_git_version_supported(version), expected, "{version}");
        }
    }
}

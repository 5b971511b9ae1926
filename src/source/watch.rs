//! Detects commits in a local repository immediately, as a hint to fetch.
//!
//! This is only a hint: on NFS and across containers the kernel reports no changes, so the regular fetch interval still
//! applies.

use super::error::SourceError;
use notify::{EventKind, RecursiveMode, Watcher};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// A change is reported once no file has changed for this long. One commit writes several files, and should cause only
/// one fetch.
const DEBOUNCE_TIME: Duration = Duration::from_millis(20);
/// The longest time for which the report of a change is delayed if the files keep changing.
const MAX_DEBOUNCE_DELAY: Duration = Duration::from_millis(500);

/// Watches a local git repository for changed refs, until this value is dropped.
pub struct LocalRepoWatcher {
    _watcher: notify::RecommendedWatcher,
}

/// Sends a hint to fetch on the channel `hints` after each change of a ref in the repository at `url`, if `url` is a
/// local path or a `file://` url. Otherwise returns `None`.
///
/// If the channel is full, the hint is dropped, because another one is already waiting in it.
pub fn watch_local_repo(
    url: &str,
    hints: tokio::sync::mpsc::Sender<()>,
) -> Result<Option<LocalRepoWatcher>, SourceError> {
    let Some(path) = local_path(url) else { return Ok(None) };
    let git_dir = find_git_dir(&path);
    let (change_sender, changes) = mpsc::channel();
    let watched_dir = git_dir.clone();
    let handler = move |event: notify::Result<notify::Event>| {
        if may_change_ref(&watched_dir, event) {
            let _ = change_sender.send(());
        }
    };
    let to_source_error = |source| SourceError::Watch { path: git_dir.clone(), source };
    let mut watcher = notify::recommended_watcher(handler).map_err(to_source_error)?;
    watcher.watch(&git_dir, RecursiveMode::NonRecursive).map_err(to_source_error)?;
    for directory in ["refs", "reftable"].map(|name| git_dir.join(name)) {
        if directory.is_dir() {
            watcher.watch(&directory, RecursiveMode::Recursive).map_err(to_source_error)?;
        }
    }
    thread::Builder::new()
        .name("git-watch".into())
        .spawn(move || debounce_changes(&changes, &hints))
        .map_err(|error| SourceError::io("starting the watcher thread", &git_dir, error))?;
    Ok(Some(LocalRepoWatcher { _watcher: watcher }))
}

/// Combines a burst of changes into one hint. Ends when the watch or the receiver of the hints is dropped.
fn debounce_changes(changes: &mpsc::Receiver<()>, hints: &tokio::sync::mpsc::Sender<()>) {
    while changes.recv().is_ok() {
        let deadline = Instant::now() + MAX_DEBOUNCE_DELAY;
        while Instant::now() < deadline && changes.recv_timeout(DEBOUNCE_TIME).is_ok() {}
        if let Err(tokio::sync::mpsc::error::TrySendError::Closed(())) = hints.try_send(()) {
            return;
        }
    }
}

/// Whether a file system event may mean that a ref has changed.
fn may_change_ref(git_dir: &Path, event: notify::Result<notify::Event>) -> bool {
    // An error, or an event without a path, means that the kernel's queue overflowed, so a commit may have been missed.
    let Ok(event) = event else { return true };
    if matches!(event.kind, EventKind::Access(_)) {
        return false;
    }
    event.paths.is_empty() || event.paths.iter().any(|path| is_ref_path(git_dir, path))
}

fn is_ref_path(git_dir: &Path, path: &Path) -> bool {
    if path.extension().is_some_and(|extension| extension == "lock") {
        return false;
    }
    let Ok(relative_path) = path.strip_prefix(git_dir) else { return false };
    relative_path.starts_with("refs")
        || relative_path.starts_with("reftable")
        || relative_path == Path::new("packed-refs")
}

/// The path that a git url names, or None for a remote url. As in git, a url with a scheme other than `file://` is
/// remote. So is `host:path`, unless a slash comes before the colon.
fn local_path(url: &str) -> Option<PathBuf> {
    if let Some(path) = url.strip_prefix("file://") {
        // Nobody uses `file://localhost/path`, so it is not supported.
        return if path.starts_with('/') { Some(PathBuf::from(path)) } else { None };
    }
    let is_remote = url.split_once(':').is_some_and(|(before_colon, _)| !before_colon.contains('/'));
    if url.is_empty() || is_remote { None } else { Some(PathBuf::from(url)) }
}

/// The directory of the refs: `path` itself for a bare repository, `path/.git`, or the directory that the `.git` file
/// of a worktree points to.
fn find_git_dir(path: &Path) -> PathBuf {
    let dot_git = path.join(".git");
    if dot_git.is_dir() {
        return canonicalize_or_keep(dot_git);
    }
    let dot_git_content = fs::read_to_string(&dot_git).unwrap_or_default();
    let Some(linked_dir) = dot_git_content.strip_prefix("gitdir:") else {
        return canonicalize_or_keep(path.to_owned());
    };
    let linked_dir = path.join(linked_dir.trim());
    match fs::read_to_string(linked_dir.join("commondir")) {
        Ok(common_dir) => canonicalize_or_keep(linked_dir.join(common_dir.trim())),
        Err(_) => canonicalize_or_keep(linked_dir),
    }
}

/// Resolves symbolic links, because events contain the path that was passed to the watcher.
fn canonicalize_or_keep(path: PathBuf) -> PathBuf {
    fs::canonicalize(&path).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_urls_are_paths() {
        for (url, expected) in [
            ("/srv/a.git", Some("/srv/a.git")),
            ("file:///srv/a.git", Some("/srv/a.git")),
            ("./a:b", Some("./a:b")),
            ("../a", Some("../a")),
            ("https://host/a.git", None),
            ("ssh://host/a.git", None),
            ("git@host:a.git", None),
            ("host:/a.git", None),
            ("file://host/a.git", None),
            ("", None),
        ] {
            assert_eq!(local_path(url), expected.map(PathBuf::from), "{url}");
        }
    }

    #[test]
    fn only_changes_of_refs_count() {
        let git_dir = Path::new("/r/.git");
        for (path, expected) in [
            ("/r/.git/refs/heads/main", true),
            ("/r/.git/packed-refs", true),
            ("/r/.git/reftable/tables.list", true),
            ("/r/.git/refs/heads/main.lock", false),
            ("/r/.git/index", false),
            ("/r/.git/packed-refs.lock", false),
            ("/elsewhere/refs/heads/main", false),
        ] {
            assert_eq!(is_ref_path(git_dir, Path::new(path)), expected, "{path}");
        }
    }
}

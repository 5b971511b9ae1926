//! A mount namespace in which new files lie in place already, while the machine keeps the old ones.
//!
//! Each folder with a change is covered by a tmpfs. That holds the new files, and a bind mount of everything else. So
//! names, includes and mounts below are right, and no overlay file system is needed.

use super::disk::{FileInDir, none_if_missing};
use hafen_files::{FileEntry, PathChanges};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};

/// Makes the namespace. It lasts while the file is open, or a process is in it. `scratch`: an empty folder.
pub fn create_namespace(changes: &PathChanges, scratch_dir: &Path) -> io::Result<File> {
    let mut changes_by_dir: BTreeMap<PathBuf, BTreeMap<&Path, Option<&FileEntry>>> = BTreeMap::new();
    for (path, entry) in changes {
        let path = Path::new(path);
        let dir = path.ancestors().skip(1).find(|ancestor| ancestor.is_dir()).ok_or(io::ErrorKind::NotFound)?;
        let relative_path = path.strip_prefix(dir).map_err(io::Error::other)?;
        changes_by_dir.entry(fs::canonicalize(dir)?).or_default().insert(relative_path, entry.as_ref());
    }
    // Only this thread enters the namespace, and then it ends.
    let build_namespace = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount_with_flags(None, Path::new("/"), MsFlags::MS_REC | MsFlags::MS_PRIVATE)?;
        changes_by_dir.iter().rev().try_for_each(|(dir, changes)| overlay_dir(dir, changes, scratch_dir))?;
        File::open("/proc/thread-self/ns/mnt")
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, build_namespace)?
            .join()
            .unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
    })
}

fn overlay_dir(dir: &Path, changes: &BTreeMap<&Path, Option<&FileEntry>>, scratch_dir: &Path) -> io::Result<()> {
    mount(Some("view"), scratch_dir, Some("tmpfs"), MsFlags::empty(), Some("mode=700"))?;
    // First the new files: once anything is bound, a write could reach the machine.
    for (relative_path, entry) in changes.iter().filter_map(|(relative_path, entry)| Some((relative_path, (*entry)?))) {
        FileInDir::open(&scratch_dir.join(relative_path), true)?.write(entry, false)?;
    }
    for dir_entry in fs::read_dir(dir)? {
        let dir_entry = dir_entry?;
        let (name, kind) = (dir_entry.file_name(), dir_entry.file_type()?);
        let (from, to) = (dir_entry.path(), scratch_dir.join(&name));
        if changes.keys().any(|relative_path| relative_path.starts_with(&name)) {
            continue;
        }
        // A file may go away meanwhile.
        none_if_missing(if kind.is_symlink() {
            fs::read_link(&from).and_then(|target| symlink(target, &to))
        } else {
            let created = if kind.is_dir() { fs::create_dir(&to) } else { File::create_new(&to).map(drop) };
            created.and_then(|()| mount_with_flags(Some(&from), &to, MsFlags::MS_BIND | MsFlags::MS_REC))
        })?;
    }
    let metadata = fs::metadata(dir)?;
    chown(scratch_dir, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(scratch_dir, metadata.permissions())?;
    mount_with_flags(Some(scratch_dir), dir, MsFlags::MS_MOVE)
}

fn mount_with_flags(from: Option<&Path>, to: &Path, flags: MsFlags) -> io::Result<()> {
    Ok(mount(from, to, None::<&str>, flags, None::<&str>)?)
}

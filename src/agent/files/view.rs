//! A mount namespace in which new files lie in place already, while the machine keeps the old ones.
//!
//! Each folder with a change is covered by a tmpfs. That holds the new files, and a bind mount of everything else. So
//! names, includes and mounts below are right, and no overlay file system is needed.

use super::disk::{Spot, if_there};
use hafen_files::{Changes, Entry};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};

/// Makes the namespace. It lasts while the file is open, or a process is in it. `scratch`: an empty folder.
pub fn with(changes: &Changes, scratch: &Path) -> io::Result<File> {
    let mut folders: BTreeMap<PathBuf, BTreeMap<&Path, Option<&Entry>>> = BTreeMap::new();
    for (path, entry) in changes {
        let path = Path::new(path);
        let folder = path.ancestors().skip(1).find(|above| above.is_dir()).ok_or(io::ErrorKind::NotFound)?;
        let below = path.strip_prefix(folder).map_err(io::Error::other)?;
        folders.entry(fs::canonicalize(folder)?).or_default().insert(below, entry.as_ref());
    }
    // Only this thread enters the namespace, and then it ends.
    let build = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        attach(None, Path::new("/"), MsFlags::MS_REC | MsFlags::MS_PRIVATE)?;
        folders.iter().rev().try_for_each(|(folder, changes)| cover(folder, changes, scratch))?;
        File::open("/proc/thread-self/ns/mnt")
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, build)?
            .join()
            .unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
    })
}

fn cover(folder: &Path, changes: &BTreeMap<&Path, Option<&Entry>>, scratch: &Path) -> io::Result<()> {
    mount(Some("view"), scratch, Some("tmpfs"), MsFlags::empty(), Some("mode=700"))?;
    // First the new files: once anything is bound, a write could reach the machine.
    for (below, entry) in changes.iter().filter_map(|(below, entry)| Some((below, (*entry)?))) {
        Spot::at(&scratch.join(below), true)?.write(entry, false)?;
    }
    for other in fs::read_dir(folder)? {
        let other = other?;
        let (name, kind) = (other.file_name(), other.file_type()?);
        let (from, to) = (other.path(), scratch.join(&name));
        if changes.keys().any(|below| below.starts_with(&name)) {
            continue;
        }
        // A file may go away meanwhile.
        if_there(if kind.is_symlink() {
            fs::read_link(&from).and_then(|target| symlink(target, &to))
        } else {
            let made = if kind.is_dir() { fs::create_dir(&to) } else { File::create_new(&to).map(drop) };
            made.and_then(|()| attach(Some(&from), &to, MsFlags::MS_BIND | MsFlags::MS_REC))
        })?;
    }
    let about = fs::metadata(folder)?;
    chown(scratch, Some(about.uid()), Some(about.gid()))?;
    fs::set_permissions(scratch, about.permissions())?;
    attach(Some(scratch), folder, MsFlags::MS_MOVE)
}

fn attach(from: Option<&Path>, to: &Path, flags: MsFlags) -> io::Result<()> {
    Ok(mount(from, to, None::<&str>, flags, None::<&str>)?)
}

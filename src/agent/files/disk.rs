//! Reads and writes files in folders that other users may own.
//!
//! Folders are opened one by one, and a file is made, owned and renamed within its open folder. A link on the way is
//! followed only where nobody but root can have put it. So nobody can steer a write to another place.

use hafen_files::Entry;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat, renameat};
use nix::libc;
use nix::sys::stat::{Mode, fstatat, mkdirat};
use nix::unistd::{Uid, UnlinkatFlags, fchownat, symlinkat, unlinkat};
use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

/// The largest file that is replaced. Its copy is a part of the ledger.
const MAX_BYTES: u64 = 16 << 20;
/// The most links on one path, as in Linux.
const MAX_LINKS: u32 = 40;
const NO_LINK: OFlag = OFlag::O_NOFOLLOW.union(OFlag::O_CLOEXEC);

/// A name in an open folder.
pub struct Spot {
    folder: File,
    name: OsString,
}

/// Opens a folder. `make`: create what is missing.
pub fn folder(path: &Path, make: bool) -> io::Result<File> {
    let names = |path: &Path| path.iter().rev().map(OsStr::to_owned).collect::<Vec<_>>();
    let (mut open, mut left, mut links) = (File::open("/")?, names(path), 0);
    while let Some(name) = left.pop() {
        let enter = || openat(&open, name.as_os_str(), NO_LINK | OFlag::O_DIRECTORY, Mode::empty()).map(File::from);
        match enter() {
            Ok(next) => open = next,
            Err(Errno::ENOENT) if make => {
                mkdirat(&open, name.as_os_str(), Mode::S_IRWXU)?;
                open = enter()?;
                // The daemon's umask would lock the service out.
                if is_ours(&open)? {
                    open.set_permissions(Permissions::from_mode(0o755))?;
                }
            }
            Err(error @ (Errno::ELOOP | Errno::ENOTDIR)) if links < MAX_LINKS => {
                let target = readlinkat(&open, name.as_os_str()).map_err(|_| error)?;
                if !is_ours(&open)? {
                    return Err(io::Error::other(format!(
                        "`{}` is a link in a folder that others may write to",
                        name.display()
                    )));
                }
                left.extend(names(Path::new(&target)));
                links += 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(open)
}

fn is_ours(folder: &File) -> io::Result<bool> {
    let about = folder.metadata()?;
    Ok((about.uid() == 0 || about.uid() == Uid::effective().as_raw()) && about.mode() & 0o022 == 0)
}

/// None: something on the path is not there.
pub fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl Spot {
    pub fn at(path: &Path, make: bool) -> io::Result<Self> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self { folder: folder(parent, make)?, name: name.to_owned() })
    }

    /// Neither `*.conf` nor cron or logrotate take a file with this name.
    fn staged(&self) -> OsString {
        [OsStr::new("."), &self.name, OsStr::new(".hafen~")].into_iter().collect()
    }

    pub fn look(&self) -> io::Result<Entry> {
        let name = self.name.as_os_str();
        let about = fstatat(&self.folder, name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        if about.st_mode & libc::S_IFMT == libc::S_IFLNK {
            let bytes = readlinkat(&self.folder, name)?.into_vec();
            return Ok(Entry { bytes, is_link: true, owner: about.st_uid, group: about.st_gid, mode: 0 });
        }
        if about.st_mode & libc::S_IFMT != libc::S_IFREG || about.st_size as u64 > MAX_BYTES {
            return Err(io::Error::other(format!("it is no plain file of at most {} MiB", MAX_BYTES >> 20)));
        }
        let file = File::from(openat(&self.folder, name, NO_LINK | OFlag::O_NONBLOCK, Mode::empty())?);
        if mount_of(&file)? != mount_of(&self.folder)? {
            return Err(io::Error::other("it is a mount itself, as in a container, and cannot be replaced"));
        }
        let (about, mut bytes) = (file.metadata()?, Vec::new());
        file.take(MAX_BYTES).read_to_end(&mut bytes)?;
        Ok(Entry { bytes, is_link: false, owner: about.uid(), group: about.gid(), mode: about.mode() & 0o7777 })
    }

    pub fn stage(&self, entry: &Entry, synced: bool) -> io::Result<()> {
        if_there(self.discard())?;
        let staged = self.staged();
        let name = staged.as_os_str();
        if entry.is_link {
            symlinkat(OsStr::from_bytes(&entry.bytes), &self.folder, name)?;
            let (owner, group) = (Some(entry.owner.into()), Some(entry.group.into()));
            return Ok(fchownat(&self.folder, name, owner, group, AtFlags::AT_SYMLINK_NOFOLLOW)?);
        }
        let flags = NO_LINK | OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL;
        let mut file = File::from(openat(&self.folder, name, flags, Mode::S_IRUSR)?);
        file.write_all(&entry.bytes)?;
        fchown(&file, Some(entry.owner), Some(entry.group))?;
        file.set_permissions(Permissions::from_mode(entry.mode))?;
        if synced { file.sync_all() } else { Ok(()) }
    }

    pub fn rename(&self, synced: bool) -> io::Result<()> {
        renameat(&self.folder, self.staged().as_os_str(), &self.folder, self.name.as_os_str())?;
        if synced { self.folder.sync_all() } else { Ok(()) }
    }

    /// Replaces the file whole or not at all.
    pub fn write(&self, entry: &Entry, synced: bool) -> io::Result<()> {
        self.stage(entry, synced).and_then(|()| self.rename(synced))
    }

    pub fn discard(&self) -> io::Result<()> {
        // A file system that is read-only refuses even to remove what is not there.
        fstatat(&self.folder, self.staged().as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW)?;
        Ok(unlinkat(&self.folder, self.staged().as_os_str(), UnlinkatFlags::NoRemoveDir)?)
    }

    pub fn remove(&self) -> io::Result<()> {
        unlinkat(&self.folder, self.name.as_os_str(), UnlinkatFlags::NoRemoveDir)?;
        self.folder.sync_all()
    }

    pub fn remove_if_empty(&self) -> io::Result<()> {
        match unlinkat(&self.folder, self.name.as_os_str(), UnlinkatFlags::RemoveDir) {
            Err(Errno::ENOTEMPTY | Errno::ENOTDIR | Errno::EBUSY) => Ok(()),
            other => Ok(other?),
        }
    }
}

fn mount_of(file: &File) -> io::Result<Option<String>> {
    let about = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).map_err(io::Error::other)?;
    Ok(about.lines().find(|line| line.starts_with("mnt_id:")).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::store::private;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_link_that_is_swapped_in_leads_no_write_elsewhere() {
        let root = tempfile::tempdir().unwrap();
        let (shared, victim) = (root.path().join("shared"), root.path().join("victim"));
        fs::create_dir(&victim).unwrap();
        fs::write(victim.join("a"), "precious").unwrap();
        let path = shared.join("conf/a");
        let spot = Spot::at(&path, true).unwrap();
        fs::set_permissions(&shared, Permissions::from_mode(0o777)).unwrap();

        symlink(victim.join("a"), &path).unwrap();
        symlink(victim.join("a"), shared.join("conf/.a.hafen~")).unwrap();
        assert!(spot.look().unwrap().is_link);
        fs::rename(shared.join("conf"), shared.join("moved")).unwrap();
        symlink(&victim, shared.join("conf")).unwrap();
        spot.write(&private(b"new".to_vec()), true).unwrap();
        assert_eq!(fs::read_to_string(shared.join("moved/a")).unwrap(), "new");
        assert_eq!(fs::read_to_string(victim.join("a")).unwrap(), "precious");

        assert!(Spot::at(&path, true).err().unwrap().to_string().contains("others may write"));
        fs::set_permissions(&shared, Permissions::from_mode(0o755)).unwrap();
        assert_eq!(Spot::at(&path, false).unwrap().look().unwrap().bytes, b"precious", "a link such as /var/run");
    }
}

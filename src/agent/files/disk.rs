//! Reads and writes files in directories that other users may own.
//!
//! The directories of a path are opened one by one. A file is created, chowned and renamed relative to its open
//! directory. A symbolic link in the path is followed only if no other user can write to the directory that contains
//! it. Another user therefore cannot redirect a write by replacing a part of the path with a link.

use hafen_files::{DirectoryAttributes, Durability, FileEntry};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat, renameat};
use nix::libc;
use nix::sys::stat::{Mode, fstat, fstatat, mkdirat};
use nix::unistd::{Uid, UnlinkatFlags, fchownat, symlinkat, unlinkat};
use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

/// The largest existing file that hafen replaces. The limit is needed because hafen stores the original content in the
/// file set's persistent record, to restore it later.
const MAX_REPLACED_FILE_BYTES: u64 = 16 << 20;
/// The most symbolic links that are followed in one path. Linux has the same limit.
const MAX_SYMLINKS: u32 = 40;
const NOFOLLOW_CLOEXEC_FLAGS: OFlag = OFlag::O_NOFOLLOW.union(OFlag::O_CLOEXEC);

/// A file, addressed by its name and an open descriptor of its directory, as for `openat`.
pub struct FileInDir {
    dir: File,
    name: OsString,
}

/// What happens if a directory on a path does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MissingDirPolicy {
    Create,
    Fail,
}

#[derive(Debug, thiserror::Error)]
#[error("`{}` is a symbolic link in a directory that other users can write to", .0.display())]
struct UnsafeLink(OsString);

/// Opens a directory. A symbolic link in the path is followed only if it lies in a directory that only root or the
/// daemon's user can write to.
pub fn open_dir(path: &Path, missing_dirs: MissingDirPolicy) -> io::Result<File> {
    open_each_component(path, missing_dirs, OFlag::O_DIRECTORY)
}

/// Opens a file or a directory, with the same rule for links as [`open_dir`]. A new file is private.
pub fn open_path(path: &Path, flags: OFlag) -> io::Result<File> {
    open_each_component(path, MissingDirPolicy::Fail, flags)
}

/// Fails if [`open_path`] would refuse a link. Any other fault of the path is left to the caller.
pub fn check_links(path: &Path) -> io::Result<()> {
    match open_path(path, OFlag::O_PATH) {
        Err(error) if error.get_ref().is_some_and(|cause| cause.is::<UnsafeLink>()) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn open_each_component(path: &Path, missing_dirs: MissingDirPolicy, last_flags: OFlag) -> io::Result<File> {
    // The parents need not be readable, which they often are not for root on NFS.
    let parent_flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
    let mut current_dir = File::open("/")?;
    let mut remaining_components = reversed_components(path);
    let mut symlinks_followed = 0;
    while let Some(name) = remaining_components.pop() {
        let flags = if remaining_components.is_empty() { last_flags } else { parent_flags };
        match open_child(&current_dir, &name, flags) {
            Ok(child_dir) => current_dir = child_dir,
            Err(Errno::ENOENT) if missing_dirs == MissingDirPolicy::Create => {
                mkdirat(&current_dir, name.as_os_str(), Mode::S_IRWXU)?;
                current_dir = open_child(&current_dir, &name, OFlag::O_DIRECTORY)?;
                // The new directory has mode 0700. Change that to 0755, so that a service that runs as another user can
                // enter it.
                if only_root_or_daemon_can_write(&current_dir)? {
                    current_dir.set_permissions(Permissions::from_mode(0o755))?;
                }
            }
            Err(error @ (Errno::ELOOP | Errno::ENOTDIR)) if symlinks_followed < MAX_SYMLINKS => {
                let link_target = readlinkat(&current_dir, name.as_os_str()).map_err(|_| error)?;
                if !only_root_or_daemon_can_write(&current_dir)? {
                    return Err(io::Error::other(UnsafeLink(name)));
                }
                remaining_components.extend(reversed_components(Path::new(&link_target)));
                symlinks_followed += 1;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(current_dir)
}

fn reversed_components(path: &Path) -> Vec<OsString> {
    path.iter().rev().map(OsStr::to_owned).collect()
}

fn open_child(parent: &File, name: &OsStr, flags: OFlag) -> nix::Result<File> {
    let child = openat(parent, name, NOFOLLOW_CLOEXEC_FLAGS | flags, Mode::S_IRUSR | Mode::S_IWUSR)?;
    // With `O_PATH` alone, the call opens a link itself instead of failing.
    if flags == OFlag::O_PATH && fstat(&child)?.st_mode & libc::S_IFMT == libc::S_IFLNK {
        return Err(Errno::ELOOP);
    }
    Ok(File::from(child))
}

/// Whether only root or the daemon's user can write to a directory.
fn only_root_or_daemon_can_write(dir: &File) -> io::Result<bool> {
    let metadata = dir.metadata()?;
    Ok((metadata.uid() == 0 || metadata.uid() == Uid::effective().as_raw()) && metadata.mode() & 0o022 == 0)
}

/// Converts the error "not found" to `None`.
pub fn none_if_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl FileInDir {
    pub fn open(path: &Path, missing_dirs: MissingDirPolicy) -> io::Result<Self> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self { dir: open_dir(parent, missing_dirs)?, name: name.to_owned() })
    }

    /// The name of the temporary file that is later renamed to this file. The name does not match `*.conf`, and cron
    /// and logrotate ignore it.
    fn temp_file_name(&self) -> OsString {
        [OsStr::new("."), &self.name, OsStr::new(".hafen~")].into_iter().collect()
    }

    pub fn read(&self) -> io::Result<FileEntry> {
        let name = self.name.as_os_str();
        let stat = fstatat(&self.dir, name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        if stat.st_mode & libc::S_IFMT == libc::S_IFLNK {
            let bytes = readlinkat(&self.dir, name)?.into_vec();
            return Ok(FileEntry { bytes, is_link: true, owner: stat.st_uid, group: stat.st_gid, mode: 0 });
        }
        if stat.st_mode & libc::S_IFMT != libc::S_IFREG || stat.st_size as u64 > MAX_REPLACED_FILE_BYTES {
            return Err(io::Error::other(format!(
                "not a regular file, or larger than {} MiB",
                MAX_REPLACED_FILE_BYTES >> 20
            )));
        }
        let file = File::from(openat(&self.dir, name, NOFOLLOW_CLOEXEC_FLAGS | OFlag::O_NONBLOCK, Mode::empty())?);
        if mount_id(&file)? != mount_id(&self.dir)? {
            return Err(io::Error::other("the file is a mount point (as in a container) and cannot be replaced"));
        }
        let metadata = file.metadata()?;
        let mut bytes = Vec::new();
        file.take(MAX_REPLACED_FILE_BYTES).read_to_end(&mut bytes)?;
        Ok(FileEntry {
            bytes,
            is_link: false,
            owner: metadata.uid(),
            group: metadata.gid(),
            mode: metadata.mode() & 0o7777,
        })
    }

    pub fn write_temp_file(&self, entry: &FileEntry, durability: Durability) -> io::Result<()> {
        none_if_missing(self.discard_temp_file())?;
        let temp_file_name = self.temp_file_name();
        let name = temp_file_name.as_os_str();
        if entry.is_link {
            symlinkat(OsStr::from_bytes(&entry.bytes), &self.dir, name)?;
            let owner = Some(entry.owner.into());
            let group = Some(entry.group.into());
            return Ok(fchownat(&self.dir, name, owner, group, AtFlags::AT_SYMLINK_NOFOLLOW)?);
        }
        let flags = NOFOLLOW_CLOEXEC_FLAGS | OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL;
        let mut file = File::from(openat(&self.dir, name, flags, Mode::S_IRUSR)?);
        file.write_all(&entry.bytes)?;
        fchown(&file, Some(entry.owner), Some(entry.group))?;
        file.set_permissions(Permissions::from_mode(entry.mode))?;
        sync(&file, durability)
    }

    pub fn rename_temp_file_into_place(&self, durability: Durability) -> io::Result<()> {
        renameat(&self.dir, self.temp_file_name().as_os_str(), &self.dir, self.name.as_os_str())?;
        sync(&self.dir, durability)
    }

    /// Replaces the file atomically.
    pub fn write(&self, entry: &FileEntry, durability: Durability) -> io::Result<()> {
        self.write_temp_file(entry, durability)?;
        self.rename_temp_file_into_place(durability)
    }

    pub fn discard_temp_file(&self) -> io::Result<()> {
        // Check first that the file exists: on a read-only file system, `unlinkat` fails with EROFS even for a missing
        // file.
        fstatat(&self.dir, self.temp_file_name().as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW)?;
        Ok(unlinkat(&self.dir, self.temp_file_name().as_os_str(), UnlinkatFlags::NoRemoveDir)?)
    }

    pub fn remove(&self) -> io::Result<()> {
        unlinkat(&self.dir, self.name.as_os_str(), UnlinkatFlags::NoRemoveDir)?;
        self.dir.sync_all()
    }

    /// Creates a directory of this name if there is none, and sets its attributes. A symbolic link is not followed.
    pub fn ensure_is_dir(&self, attributes: DirectoryAttributes) -> io::Result<()> {
        let (dir, mode) = match open_child(&self.dir, &self.name, OFlag::O_DIRECTORY) {
            Err(Errno::ENOENT) => {
                mkdirat(&self.dir, self.name.as_os_str(), Mode::S_IRWXU)?;
                (open_child(&self.dir, &self.name, OFlag::O_DIRECTORY)?, attributes.mode.or(Some(0o755)))
            }
            existing_dir => (existing_dir?, attributes.mode),
        };
        let metadata = dir.metadata()?;
        let owner = attributes.owner.filter(|owner| *owner != metadata.uid());
        let group = attributes.group.filter(|group| *group != metadata.gid());
        if owner.is_some() || group.is_some() {
            fchown(&dir, owner, group)?;
        }
        if let Some(mode) = mode.filter(|mode| *mode != metadata.mode() & 0o7777) {
            dir.set_permissions(Permissions::from_mode(mode))?;
        }
        Ok(())
    }

    pub fn remove_dir_if_empty(&self) -> io::Result<()> {
        match unlinkat(&self.dir, self.name.as_os_str(), UnlinkatFlags::RemoveDir) {
            Err(Errno::ENOTEMPTY | Errno::ENOTDIR | Errno::EBUSY) => Ok(()),
            other => Ok(other?),
        }
    }
}

fn sync(file: &File, durability: Durability) -> io::Result<()> {
    match durability {
        Durability::Synced => file.sync_all(),
        Durability::Unsynced => Ok(()),
    }
}

/// Identifies the mount that an open file is on, by its line `mnt_id` in `/proc/self/fdinfo`.
fn mount_id(file: &File) -> io::Result<Option<String>> {
    let fdinfo =
        std::fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).map_err(io::Error::other)?;
    Ok(fdinfo.lines().find(|line| line.starts_with("mnt_id:")).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::store::owner_only_file_entry;
    use expect_test::expect;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_swapped_in_symlink_cannot_redirect_a_write() {
        let root = tempfile::tempdir().unwrap();
        let shared_dir = root.path().join("shared");
        let victim_dir = root.path().join("victim");
        fs::create_dir(&victim_dir).unwrap();
        fs::write(victim_dir.join("a"), "precious").unwrap();
        let path = shared_dir.join("conf/a");
        let file = FileInDir::open(&path, MissingDirPolicy::Create).unwrap();
        fs::set_permissions(&shared_dir, Permissions::from_mode(0o777)).unwrap();

        symlink(victim_dir.join("a"), &path).unwrap();
        symlink(victim_dir.join("a"), shared_dir.join("conf/.a.hafen~")).unwrap();
        assert!(file.read().unwrap().is_link);
        fs::rename(shared_dir.join("conf"), shared_dir.join("moved")).unwrap();
        symlink(&victim_dir, shared_dir.join("conf")).unwrap();
        file.write(&owner_only_file_entry(b"new".to_vec()), Durability::Synced).unwrap();
        assert_eq!(fs::read_to_string(shared_dir.join("moved/a")).unwrap(), "new");
        assert_eq!(fs::read_to_string(victim_dir.join("a")).unwrap(), "precious");

        let error = FileInDir::open(&path, MissingDirPolicy::Create).err().unwrap();
        expect!["`conf` is a symbolic link in a directory that other users can write to"].assert_eq(&error.to_string());
        fs::set_permissions(&shared_dir, Permissions::from_mode(0o755)).unwrap();
        assert_eq!(
            FileInDir::open(&path, MissingDirPolicy::Fail).unwrap().read().unwrap().bytes,
            b"precious",
            "a link such as /var/run"
        );
    }

    #[test]
    fn a_link_to_a_file_or_a_directory_is_followed_only_if_no_other_user_can_change_it() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for (directory, mode) in [("own", 0o755), ("shared", 0o777)] {
            std::fs::create_dir(path(directory)).unwrap();
            std::fs::set_permissions(path(directory), Permissions::from_mode(mode)).unwrap();
            std::fs::write(path(directory).join("file"), "text").unwrap();
            for (link, target) in [("to-file", "../own/file"), ("to-dir", "../own"), ("to-link", "../shared/to-file")] {
                std::os::unix::fs::symlink(target, path(directory).join(link)).unwrap();
            }
        }
        for name in ["shared/file", "own/to-file", "own/to-dir/file"] {
            assert_eq!(io::read_to_string(open_path(&path(name), OFlag::O_RDONLY).unwrap()).unwrap(), "text");
            check_links(&path(name)).unwrap();
        }
        for name in ["shared/to-file", "shared/to-dir/file", "shared/to-dir/missing", "own/to-link"] {
            assert!(open_path(&path(name), OFlag::O_RDONLY).is_err(), "{name}");
            assert!(check_links(&path(name)).is_err(), "{name}");
        }
        check_links(&path("shared/missing/file")).unwrap();
    }
}

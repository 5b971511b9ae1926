//! Replaces a file atomically: a reader sees either the old or the new content, never a partial write.
//!
//! The new content is written to a temporary file in the same directory, which is then renamed. The temporary file has
//! a fixed name, so crashes leave at most one behind, and the next replacement removes it. Only one writer may replace
//! a given file at a time.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The permissions of a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileMode {
    /// The default permissions of a new file, as restricted by the process's umask.
    Default,
    /// Exactly these permission bits, regardless of the umask.
    Exact(u32),
}

impl FileMode {
    pub const PRIVATE: Self = Self::Exact(0o600);
    pub const EXECUTABLE: Self = Self::Exact(0o755);
}

/// Replaces a file. After this returns, the new content survives a power loss.
pub fn replace(path: &Path, content: &[u8], mode: FileMode) -> io::Result<()> {
    let replacement = AtomicFileReplacement::create(path, mode)?;
    replacement.file().write_all(content)?;
    replacement.commit()
}

/// Like [`replace`], but without `fsync`. Use it for files whose content may be lost in a power failure.
pub fn replace_unsynced(path: &Path, content: &[u8], mode: FileMode) -> io::Result<()> {
    let mut replacement = AtomicFileReplacement::create(path, mode)?;
    replacement.file().write_all(content)?;
    replacement.rename()
}

/// Calls `fsync` on the parent directory of `path`, so that creating, removing or renaming the file survives a power
/// loss.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// The temporary file through which a file is replaced.
pub fn temporary_path(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".hafen-new");
    path.with_file_name(name)
}

/// A pending atomic replacement of a file: the temporary file that receives the new content. Dropping it without
/// [`AtomicFileReplacement::commit`] keeps the old content.
#[derive(Debug)]
pub struct AtomicFileReplacement {
    path: PathBuf,
    file: File,
    is_renamed_into_place: bool,
}

impl AtomicFileReplacement {
    /// Creates an empty temporary file for the new content of `path`.
    pub fn create(path: &Path, mode: FileMode) -> io::Result<Self> {
        let temp_path = temporary_path(path);
        // Remove a temporary file that a crash left behind. Reusing it would keep its permissions, which may be wrong.
        if let Err(error) = fs::remove_file(&temp_path)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
        let mut options = File::options();
        if let FileMode::Exact(bits) = mode {
            options.mode(bits);
        }
        let file = options.write(true).create_new(true).open(&temp_path)?;
        let replacement = Self { path: path.to_owned(), file, is_renamed_into_place: false };
        if let FileMode::Exact(bits) = mode {
            replacement.file.set_permissions(Permissions::from_mode(bits))?;
        }
        Ok(replacement)
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    /// Syncs the temporary file, renames it over the old file, and syncs the directory. The new content then survives a
    /// power loss.
    pub fn commit(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        self.rename()?;
        sync_parent(&self.path)
    }

    fn rename(&mut self) -> io::Result<()> {
        fs::rename(temporary_path(&self.path), &self.path)?;
        self.is_renamed_into_place = true;
        Ok(())
    }
}

impl Drop for AtomicFileReplacement {
    fn drop(&mut self) {
        if !self.is_renamed_into_place {
            // Remove the unfinished temporary file. A failure to do so is ignored, because the caller reports the
            // original error.
            let _ = fs::remove_file(temporary_path(&self.path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leftover_file_does_not_pass_its_permissions_on() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        fs::write(temporary_path(&path), "left by a crash").unwrap();
        replace(&path, b"new", FileMode::PRIVATE).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn an_abandoned_replacement_keeps_the_old_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("conf");
        replace_unsynced(&path, b"old", FileMode::Default).unwrap();
        let replacement = AtomicFileReplacement::create(&path, FileMode::Default).unwrap();
        replacement.file().write_all(b"ne").unwrap();
        drop(replacement);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

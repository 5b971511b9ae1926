//! Lets the members of a group push and fetch, whose git runs as their own user.
//!
//! They need to write only objects, because the daemon moves `main`.

use crate::process::{self, GitCall};
use crate::{Repo, SourceError};
use nix::unistd::{Gid, getegid};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

const GIT_CONFIG_TIMEOUT: Duration = Duration::from_secs(10);

/// The directories in which `git receive-pack` creates files. It needs the top one for a push from a shallow clone.
const WRITABLE_DIRS: [&str; 3] = ["objects/pack", "objects", "."];

/// New files get the directory's group, and only their owner can replace them.
const WRITABLE_DIR_MODE: u32 = 0o3770;
const READABLE_DIR_MODE: u32 = 0o2750;
const GROUP_READ: u32 = 0o040;

impl Repo {
    /// Does nothing if an administrator has given the repository to yet another group.
    pub fn share_with_group(&self, group: Gid) -> Result<(), SourceError> {
        let to_source_error = |error| SourceError::io("sharing the repository", self.path(), error);
        let current_group = Gid::from_raw(self.path().metadata().map_err(to_source_error)?.gid());
        if current_group != group && current_group != getegid() {
            return Ok(());
        }
        // The pack of one member must be readable for the next, whatever their umask is.
        self.run_git_config(&["--local", "core.sharedRepository", "0640"])?;
        let writable_dirs = WRITABLE_DIRS.map(|name| self.path().join(name));
        share_recursively(self.path(), group, &writable_dirs).map_err(to_source_error)
    }

    /// git refuses the repository of another user, unless the configuration of the system lists it.
    pub fn mark_as_safe_directory(&self) -> Result<(), SourceError> {
        let path = fs::canonicalize(self.path())
            .map_err(|error| SourceError::io("finding the repository", self.path(), error))?;
        let path = path.to_string_lossy();
        if self.run_git_config(&["--system", "--fixed-value", "--get", "safe.directory", &path]).is_ok() {
            return Ok(());
        }
        // git applies this mode to a new /etc/gitconfig. If that were unreadable, git would fail for all other users.
        self.run_git(&["-c", "core.sharedRepository=0644", "config", "--system", "--add", "safe.directory", &path])
    }

    fn run_git_config(&self, args: &[&str]) -> Result<(), SourceError> {
        self.run_git(&[&["config"], args].concat())
    }

    fn run_git(&self, args: &[&str]) -> Result<(), SourceError> {
        let operation = "sharing the repository";
        let call =
            GitCall { name: "config", operation, git_dir: self.path(), args, env: &[], timeout: GIT_CONFIG_TIMEOUT };
        process::run(&call).map(drop)
    }
}

fn share_recursively(path: &Path, group: Gid, writable_dirs: &[PathBuf]) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    // What a member has pushed is shared already.
    if metadata.is_symlink() || metadata.uid() != nix::unistd::geteuid().as_raw() {
        return Ok(());
    }
    let mut mode = metadata.mode() | GROUP_READ;
    if metadata.is_dir() {
        for entry in path.read_dir()? {
            share_recursively(&entry?.path(), group, writable_dirs)?;
        }
        mode = if writable_dirs.iter().any(|dir| dir == path) { WRITABLE_DIR_MODE } else { READABLE_DIR_MODE };
    }
    lchown(path, None, Some(group.as_raw()))?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

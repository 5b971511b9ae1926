//! Keeps disk blocks allocated beyond the end of the log file, so that the log can grow after another program has
//! filled the disk. A spare file that is deleted on demand would not do: that program would take its blocks first.
//!
//! Failures are only logged, because the log works without a reserve, and some file systems cannot keep one.

use nix::fcntl::{FallocateFlags, fallocate};
use std::fs::File;
use std::io;
use std::path::PathBuf;

/// Twice the size at which the log is replaced by a snapshot.
pub(crate) const RESERVED_BYTES: u64 = 16 << 20;
/// XFS allocates all or nothing, and needs free space even for the blocks of a range that the file has already.
const BYTES_PER_ALLOCATION: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct DiskReserve {
    path: PathBuf,
    /// The length of the file when blocks were last reserved. A file that shrinks loses them.
    file_length: Option<u64>,
}

impl DiskReserve {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, file_length: None }
    }

    /// Call this after each write.
    pub(super) fn renew(&mut self) {
        if let Err(error) = self.allocate_if_resized() {
            tracing::debug!(%error, "failed to reserve disk space for the log");
        }
    }

    /// Call this when the file may have lost its blocks without a write.
    pub(super) fn restore(&mut self) {
        self.file_length = None;
        self.renew();
    }

    fn allocate_if_resized(&mut self) -> io::Result<()> {
        let length = self.path.metadata()?.len();
        if self.file_length.replace(length) == Some(length) {
            return Ok(());
        }
        let file = File::options().write(true).open(&self.path)?;
        allocate(&file, length + RESERVED_BYTES)
    }
}

impl Drop for DiskReserve {
    /// redb shrinks the file when it closes it, and the next daemon needs the reserve.
    fn drop(&mut self) {
        self.restore();
    }
}

/// Allocates the first blocks of a file, without changing its length.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    for offset in (0..bytes).step_by(BYTES_PER_ALLOCATION as usize) {
        let length = BYTES_PER_ALLOCATION.min(bytes - offset).try_into().map_err(io::Error::other)?;
        fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, offset.try_into().map_err(io::Error::other)?, length)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;
    use std::process::Command;

    /// The smallest size that `mkfs.xfs` accepts.
    const IMAGE_BYTES: u64 = 300 << 20;

    struct MountedXfs(PathBuf);

    impl MountedXfs {
        /// Only the calling thread sees the mount.
        fn new(dir: &Path) -> Self {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
            assert!(Command::new("mount").args(["--make-rprivate", "/"]).status().unwrap().success());
            let (image, mount_point) = (dir.join("image"), dir.join("xfs"));
            File::create(&image).unwrap().set_len(IMAGE_BYTES).unwrap();
            std::fs::create_dir(&mount_point).unwrap();
            assert!(Command::new("/sbin/mkfs.xfs").arg("-q").arg(&image).status().unwrap().success());
            assert!(
                Command::new("mount").args(["-o", "loop"]).args([&image, &mount_point]).status().unwrap().success()
            );
            Self(mount_point)
        }
    }

    impl Drop for MountedXfs {
        fn drop(&mut self) {
            _ = Command::new("umount").arg(&self.0).status();
        }
    }

    #[test]
    fn as_root_the_reserve_outlasts_restarts_on_a_full_xfs() {
        let dir = tempfile::tempdir().unwrap();
        let xfs = MountedXfs::new(dir.path());
        let path = xfs.0.join("log");
        let log = File::create(&path).unwrap();
        log.set_len(4 << 20).unwrap();
        let mut filler = File::create(xfs.0.join("filler")).unwrap();
        for restart in 1..=3 {
            let mut reserve = DiskReserve::new(path.clone());
            reserve.renew();
            assert!(io::copy(&mut io::repeat(0), &mut filler).is_err());
            log.set_len(log.metadata().unwrap().len() - 4096).unwrap();
            drop(reserve);
            let allocated_mib = (log.metadata().unwrap().blocks() * 512) >> 20;
            assert!(allocated_mib >= 18, "{allocated_mib} MiB after restart {restart}");
        }
    }
}

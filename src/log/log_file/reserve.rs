//! Keeps disk blocks allocated beyond the end of the log file, so that the log can grow after another program has
//! filled the disk. A spare file that is deleted on demand would not do: that program would take its blocks first.
//!
//! Failures are only logged, because the log works without a reserve, and some file systems cannot keep one.

use nix::fcntl::{FallocateFlags, fallocate};
use std::fs::File;
use std::io;
use std::path::PathBuf;

/// Twice the size at which the log is replaced by a snapshot.
const RESERVED_MIB: u64 = 16;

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

    fn allocate_if_resized(&mut self) -> io::Result<()> {
        let length = self.path.metadata()?.len();
        if self.file_length.replace(length) == Some(length) {
            return Ok(());
        }
        let file = File::options().write(true).open(&self.path)?;
        // Some file systems allocate all or nothing, and a part of the reserve is better than none.
        for mib in 1..=RESERVED_MIB {
            allocate(&file, length + (mib << 20))?;
        }
        Ok(())
    }
}

impl Drop for DiskReserve {
    /// redb shrinks the file when it closes it, and the next daemon needs the reserve.
    fn drop(&mut self) {
        self.file_length = None;
        self.renew();
    }
}

/// Allocates the first blocks of a file, without changing its length.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, bytes.try_into().map_err(io::Error::other)?)?)
}

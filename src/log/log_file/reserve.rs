//! Keeps disk blocks allocated beyond the end of the log file, so that the log can grow after another program has
//! filled the disk. A spare file that is deleted on demand would not do: that program would take its blocks first.
//!
//! Failures are only logged, because the log works without a reserve, and some file systems cannot keep one.

use nix::fcntl::{FallocateFlags, fallocate};
use std::fs::File;
use std::io;
use std::path::Path;

/// Twice the size at which the log is replaced by a snapshot.
const RESERVED_BYTES: u64 = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct DiskReserve {
    /// The length of the file when blocks were last reserved. A file that shrinks loses them.
    file_length: Option<u64>,
}

impl DiskReserve {
    /// Call this after each write.
    pub(super) fn renew(&mut self, path: &Path) {
        if let Err(error) = self.allocate_if_resized(path) {
            tracing::debug!(%error, "failed to reserve disk space for the log");
        }
    }

    fn allocate_if_resized(&mut self, path: &Path) -> io::Result<()> {
        let length = path.metadata()?.len();
        if self.file_length.replace(length) == Some(length) {
            return Ok(());
        }
        allocate(&File::options().write(true).open(path)?, length + RESERVED_BYTES)
    }
}

/// Allocates the first blocks of a file, without changing its length.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, bytes.try_into().map_err(io::Error::other)?)?)
}

/// Frees the reserve of a log file that is not open, to make room for its copy.
pub(super) fn release(path: &Path) {
    let file = File::options().write(true).open(path);
    if let Err(error) = file.and_then(|file| file.set_len(file.metadata()?.len())) {
        tracing::debug!(%error, "failed to free the disk space that the log has reserved");
    }
}

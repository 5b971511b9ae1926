//! Writes files and directory entries so that they survive a power loss.

use super::error::SourceError;
use hafen_fs::FileMode;
use std::fs;
use std::path::Path;

/// Replaces a file durably: a reader sees the old or the new content, also after a power loss.
pub(super) fn replace_file(path: &Path, content: &[u8], mode: u32) -> Result<(), SourceError> {
    hafen_fs::replace(path, content, FileMode::Exact(mode))
        .map_err(|error| SourceError::io("writing a file", path, error))
}

/// Makes the entries of a directory durable.
pub(super) fn sync_directory(path: &Path) -> std::io::Result<()> {
    fs::File::open(path)?.sync_all()
}

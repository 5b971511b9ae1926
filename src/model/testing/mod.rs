//! Finds files of the repository for tests. This module is public because the tests of other crates use it. It is not
//! a stable interface.

mod build_spec;

use std::path::{Path, PathBuf};

/// The absolute path of a file or directory, given its path from the root of the repository.
pub fn repository_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

//! Finds the files of the repository, and the programs that were built or installed for tests.

use std::path::{Path, PathBuf};

/// The absolute path of a file or directory, given its path from the root of the repository.
pub fn repository_path(path: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this crate is in e2e/harness").join(path)
}

/// The hafen program of the same build: it is beside a tool, and a test is in `build/PACKAGE/HASH/out` below it.
pub fn hafen_binary() -> Option<PathBuf> {
    let current_exe = std::env::current_exe().ok()?;
    current_exe.ancestors().skip(1).take(5).map(|directory| directory.join("hafen")).find(|binary| binary.is_file())
}

/// The path of a tool that `make deps` installs into `target`. Panics if it is missing.
#[track_caller]
pub fn installed_tool(path: &str) -> PathBuf {
    let path = repository_path("target").join(path);
    assert!(path.exists(), "{} is missing: `make deps` installs it", path.display());
    path
}

//! Passes the commit to `main.rs`, for `hafen --version`.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    // Unpacked sources have no commit. git must not find the repository of a directory above them.
    if !Path::new(".git").exists() {
        return;
    }
    let Some(commit) = git_output(&["log", "-1", "--no-show-signature", "--abbrev=7", "--format=%h %cs"]) else {
        return;
    };
    println!("cargo::rustc-env=HAFEN_COMMIT={commit}");

    // A checkout changes HEAD. A commit changes a branch, which is a file below refs/heads or an entry of a reftable.
    for name in ["HEAD", "refs/heads", "reftable"] {
        if let Some(path) = git_output(&["rev-parse", "--git-path", name])
            && Path::new(&path).exists()
        {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

/// The output of git; `None` if git is missing or fails.
fn git_output(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    if !output.status.success() {
        return None;
    }
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

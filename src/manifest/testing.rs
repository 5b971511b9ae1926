//! Builds inputs for tests. This module is public because the tests of other crates use it. It is not a stable
//! interface.

use super::{SourceFile, SourceTree};
use hafen_model::git::files::{FileKind, FileSkipReason, SkippedFile, classify_file};
use std::convert::Infallible;

/// Splits files into read and skipped ones, as reading a real directory would. A path such as `a.yaml -> b.yaml` stands
/// for a symbolic link.
pub fn source_tree(files: Vec<SourceFile>) -> SourceTree {
    let mut tree = SourceTree::default();
    for file in files {
        let Ok::<_, Infallible>(kind) = classify_file(file.path.as_bytes(), |_| Ok(file.bytes.clone()));
        if let Some((path, _)) = file.path.split_once(" -> ") {
            tree.skipped.push(SkippedFile { path: path.to_owned(), reason: FileSkipReason::Symlink });
        } else if kind == FileKind::MisnamedManifest {
            tree.skipped.push(SkippedFile { path: file.path, reason: FileSkipReason::WrongName });
        } else {
            tree.files.push(file);
        }
    }
    tree
}

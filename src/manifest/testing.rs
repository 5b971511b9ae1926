//! Builds inputs for tests. This module is public because the tests of other crates use it. It is not a stable
//! interface.

use super::{SourceFile, SourceTree};
use hafen_model::git::files::{FileKind, FileSkipReason, SkippedFile, classify_file};
use std::convert::Infallible;

/// Sorts files like a reader of folders. A file `a.yaml -> b.yaml` stands for a link.
pub fn source_tree(files: Vec<SourceFile>) -> SourceTree {
    let mut tree = SourceTree::default();
    for file in files {
        let Ok::<_, Infallible>(kind) = classify_file(file.path.as_bytes(), |_| Ok(file.bytes.clone()));
        let skipped = |path: &str, reason| SkippedFile { path: path.to_owned(), reason };
        match (file.path.split_once(" -> "), kind) {
            (Some((path, _)), _) => tree.skipped.push(skipped(path, FileSkipReason::Symlink)),
            (None, FileKind::MisnamedManifest) => tree.skipped.push(skipped(&file.path, FileSkipReason::WrongName)),
            (None, FileKind::Manifest | FileKind::Other) => tree.files.push(file),
        }
    }
    tree
}

//! Builds inputs for tests. This module is public because the tests of other crates use it. It is not a stable
//! interface.

use super::{SourceFile, Tree};
use hafen_model::git::files::{FileKind, PassedOver, Why, kind_of};
use std::convert::Infallible;

/// Sorts files like a reader of folders. A file `a.yaml -> b.yaml` stands for a link.
pub fn tree(all: Vec<SourceFile>) -> Tree {
    let mut tree = Tree::default();
    for file in all {
        let Ok::<_, Infallible>(kind) = kind_of(file.path.as_bytes(), |_| Ok(file.bytes.clone()));
        let passed = |path: &str, why| PassedOver { path: path.to_owned(), why };
        match (file.path.split_once(" -> "), kind) {
            (Some((path, _)), _) => tree.passed_over.push(passed(path, Why::Link)),
            (None, FileKind::LooksLikeOne) => tree.passed_over.push(passed(&file.path, Why::Name)),
            (None, FileKind::Manifest | FileKind::Other) => tree.files.push(file),
        }
    }
    tree
}

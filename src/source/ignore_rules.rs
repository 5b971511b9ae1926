//! The rules of the `.hafenignore` files from the root of a repository down to the directory that is being read.

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use std::path::{Path, PathBuf};
use std::rc::Rc;

#[derive(Debug, Clone, Default)]
pub struct IgnoreRules {
    /// Each file, with the path from its directory to the current one. The innermost file is last.
    files: Vec<(Rc<Gitignore>, PathBuf)>,
}

impl IgnoreRules {
    /// Adds the ignore file of the current directory. As in git, a malformed pattern matches nothing.
    pub fn add_file(&mut self, bytes: Vec<u8>) {
        let mut builder = GitignoreBuilder::new(".");
        let text =
            hafen_model::text::decode(bytes.clone()).unwrap_or_else(|| String::from_utf8_lossy(&bytes).into_owned());
        for line in text.lines() {
            // Unlike git, the library would expand braces.
            let _ = builder.add_line(None, &line.replace('{', "\\{").replace('}', "\\}"));
        }
        self.files.extend(builder.build().map(|patterns| (Rc::new(patterns), PathBuf::new())));
    }

    pub fn for_subdirectory(&self, name: impl AsRef<Path>) -> Self {
        Self { files: self.files.iter().map(|(patterns, dir)| (Rc::clone(patterns), dir.join(&name))).collect() }
    }

    /// Whether an entry of the current directory is ignored.
    pub fn ignores(&self, name: &str, is_dir: bool) -> bool {
        let mut matches = self.files.iter().rev().map(|(patterns, dir)| patterns.matched(dir.join(name), is_dir));
        matches.find(|result| !result.is_none()).is_some_and(|result| result.is_ignore())
    }
}

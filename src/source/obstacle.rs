//! Kinds of repositories that hafen cannot read, and what to do about each.

use super::SourceError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    Sha256,
    Reftable,
    Owner,
    Partial,
}

impl Obstacle {
    /// Recognises the error messages of git and libgit2.
    pub(super) fn named_in(message: &str) -> Option<Self> {
        const WORDS: [(&str, Obstacle); 9] = [
            ("mismatched algorithms", Obstacle::Sha256),
            ("object format", Obstacle::Sha256),
            ("objectformat", Obstacle::Sha256),
            ("refstorage", Obstacle::Reftable),
            ("dubious ownership", Obstacle::Owner),
            ("not owned by current user", Obstacle::Owner),
            ("partialclone", Obstacle::Partial),
            ("promisor remote", Obstacle::Partial),
            ("lazy fetching disabled", Obstacle::Partial),
        ];
        WORDS.iter().find(|(words, _)| message.contains(words)).map(|(_, obstacle)| *obstacle)
    }

    pub(super) fn at(self, repository: impl std::fmt::Display) -> SourceError {
        SourceError::Unreadable { repository: repository.to_string(), why: self }
    }

    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Sha256 => {
                "it names objects by SHA-256, and hafen knows only SHA-1; copy the files into a repository made with \
                 `git init --object-format=sha1`"
            }
            Self::Reftable => {
                "it keeps its refs in a reftable; `git refs migrate --ref-format=files` in it changes that"
            }
            Self::Owner => {
                "it belongs to another user; if you trust them, add it to `safe.directory` in your ~/.gitconfig"
            }
            Self::Partial => {
                "it is a partial clone, which lacks files of the commit; `git fetch --refetch --no-filter` in it gets them"
            }
        }
    }
}

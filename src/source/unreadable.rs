//! Kinds of repositories that hafen cannot read, and what to do about each.

use crate::SourceError;

/// Why hafen cannot read a git repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnreadableRepoCause {
    Sha256ObjectFormat,
    Reftable,
    OwnedByOtherUser,
    PartialClone,
}

impl UnreadableRepoCause {
    /// Recognises the error messages of git and libgit2.
    pub(super) fn from_git_message(message: &str) -> Option<Self> {
        const PHRASES: [(&str, UnreadableRepoCause); 9] = [
            ("mismatched algorithms", UnreadableRepoCause::Sha256ObjectFormat),
            ("object format", UnreadableRepoCause::Sha256ObjectFormat),
            ("objectformat", UnreadableRepoCause::Sha256ObjectFormat),
            ("refstorage", UnreadableRepoCause::Reftable),
            ("dubious ownership", UnreadableRepoCause::OwnedByOtherUser),
            ("not owned by current user", UnreadableRepoCause::OwnedByOtherUser),
            ("partialclone", UnreadableRepoCause::PartialClone),
            ("promisor remote", UnreadableRepoCause::PartialClone),
            ("lazy fetching disabled", UnreadableRepoCause::PartialClone),
        ];
        PHRASES.iter().find(|(phrase, _)| message.contains(phrase)).map(|(_, cause)| *cause)
    }

    pub(super) fn into_error(self, repository: impl std::fmt::Display) -> SourceError {
        SourceError::Unreadable { repository: repository.to_string(), reason: self }
    }

    /// What is wrong with the repository, and how to fix it.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Sha256ObjectFormat => {
                "it uses SHA-256 object ids, and hafen supports only SHA-1; copy the files into a repository made with \
                 `git init --object-format=sha1`"
            }
            Self::Reftable => "it uses the reftable format; convert it with `git refs migrate --ref-format=files`",
            Self::OwnedByOtherUser => {
                "it belongs to another user; if you trust them, add it to `safe.directory` in your ~/.gitconfig"
            }
            Self::PartialClone => {
                "it is a partial clone, and files of the commit are missing; \
                 fetch them with `git fetch --refetch --no-filter`"
            }
        }
    }
}

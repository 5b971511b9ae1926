//! Git: pushes, fetches, and the files of a revision.
//!
//! This crate finds out which files a revision contains, whether it descends from another revision, which objects a
//! peer lacks, and which options the pusher has set.
//!
//! It works on a bare repository ([`Repo`], `DATA_DIR/repo.git`). New commits arrive in packs from peers, by a fetch
//! from a url, or by a push, whose hooks use [`receive`]. Failures are returned as a [`SourceError`].
//!
//! Invariants:
//! - Only the daemon moves `refs/heads/main`, through [`Repo::set_main_branch`]; the ref is a cache of the log.
//! - After [`Repo::protect_from_gc`] or [`Repo::install_pack`], a revision is complete, durable, and survives `git gc`.
//! - A failed installation leaves nothing behind. No manifest, url or pack can make this module panic.
//!
//! Deliberately absent: decisions about a push (the daemon makes them between [`receive::read_request`] and
//! [`receive::write_report`]), reading manifests, and the socket of the hooks. Calls block; async callers wrap them.
//!
//! libgit2 does the reading. The installed `git` does receiving, indexing packs, fetching and gc: it has every
//! transport and every check, and it survives a full disk. libgit2 writes packs through a memory map, so on a full disk
//! SIGBUS would kill the daemon.

mod blame;
mod connectivity;
mod durable;
mod edit;
mod error;
mod fetch;
mod hooks;
mod ignore_rules;
mod maintenance;
mod pack;
mod pack_parts;
mod previous_names;
mod process;
mod read;
pub mod receive;
mod repo;
mod signatures;
mod unreadable;
mod watch;
mod working_tree;

pub use edit::{CommitHeader, FileEdit};
pub use error::{FileProblem, FileProblemKind, SourceError};
pub use ignore_rules::IgnoreRules;
pub use pack::MAX_PACK_BYTES;
pub use pack_parts::{MAX_PACK_PART_BYTES, PackDownloadProgress};
#[doc(hidden)]
pub use previous_names::*;
pub use read::{CommitInfo, ManifestReadLimits};
pub use repo::Repo;
pub use signatures::{RevisionSignatureRules, SignaturePolicy, SignatureStatus, Signer};
pub use watch::{LocalRepoWatcher, watch_local_repo};
pub use working_tree::{PathInWorkingTree, is_content_elsewhere, is_ignored, paths_with_content_elsewhere};

#[cfg(test)]
mod tests;

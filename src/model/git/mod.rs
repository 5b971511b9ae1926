//! Commits: which of their files are manifests, who must sign them, and what a forge learns about them.

pub mod files;
pub(crate) mod forge;
pub(crate) mod listing;
pub(crate) mod plan_id;
pub mod signing;

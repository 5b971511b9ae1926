//! Commits: which of their files are manifests, who must sign them, and how their status is reported to a forge such as
//! GitHub.

pub mod files;
pub(crate) mod forge;
pub(crate) mod listing;
pub(crate) mod plan_id;
pub mod signing;

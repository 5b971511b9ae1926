//! The commands for people who write manifests. None of them changes a cluster.

pub(crate) mod comment;
pub(crate) mod diff;
pub(crate) mod explain;
pub(crate) mod fmt;
pub(crate) mod import;
pub(crate) mod new;
pub(crate) mod plan;
pub(crate) mod render;
pub(crate) mod schema;
pub(crate) mod secret;
pub(crate) mod simulate;
pub(crate) mod validate;

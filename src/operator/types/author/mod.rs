//! The documents of the commands with which people write manifests.

pub(super) mod comment;
pub(super) mod fmt;
pub(super) mod members;
pub(super) mod render;
pub(super) mod secrets;

//! The target: how a commit becomes the target, its trial, and the commit statuses for the git hosting service.

pub mod changed_fields;
mod failures;
pub(crate) mod outbox;
pub(crate) mod renames;
pub(crate) mod replacements;
mod resource_records;
pub mod rollout;
pub(crate) mod symptoms;
pub mod target;
pub(crate) mod updates;
pub(crate) mod upload;

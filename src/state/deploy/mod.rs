//! The target: how a commit becomes the target, its trial, and what the forge is to learn about it.

pub(crate) mod outbox;
pub(crate) mod renames;
pub mod rollout;
pub mod target;
pub(crate) mod upload;

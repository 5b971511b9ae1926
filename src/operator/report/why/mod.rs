//! Explains the placement of a resource, the causes of an event, and the origin of a rendered file.

pub mod chain;
pub mod file;
pub(super) mod resource;

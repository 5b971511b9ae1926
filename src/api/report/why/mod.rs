//! Explains where an event or a rendered file comes from.

pub mod chain;
pub(crate) mod file;

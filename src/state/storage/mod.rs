//! The forms in which a state is stored or exported.

pub mod document;
pub(crate) mod export;
pub(crate) mod sections;
pub mod snapshot;

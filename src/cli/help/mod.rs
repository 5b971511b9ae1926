//! The help, the manual pages and the completion for shells.

pub(crate) mod completion;
pub(crate) mod groups;
pub(crate) mod man;
pub(crate) mod names;

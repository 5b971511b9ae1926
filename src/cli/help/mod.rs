//! The help, the manual pages and the completion for shells.

pub(crate) mod candidates;
pub(crate) mod command;
pub(crate) mod completion;
pub(crate) mod groups;
pub(crate) mod man;

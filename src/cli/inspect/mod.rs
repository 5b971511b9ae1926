//! The commands that show what a running cluster does, and why.

pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod output;
pub(crate) mod overview;
mod selection;
pub(crate) mod status;
pub(crate) mod wait;
pub(crate) mod why;

//! The commands with which an operator acts on a running cluster without a commit.

pub(crate) mod ack;
pub(crate) mod cleanup;
pub(crate) mod drain;
pub(crate) mod effect;
pub(crate) mod fence;
pub(crate) mod maintenance;
pub(crate) mod move_;
pub(crate) mod notify;
pub(crate) mod promote;
mod relocation;
pub(crate) mod request;
pub(crate) mod restart;
pub mod revert;
pub mod rollout;
pub(crate) mod run;
pub(crate) mod stop;
pub(crate) mod suspend;
pub(crate) mod vm;

//! What an operator reads, and what an operator's request does. `api` serves this over HTTP, and the simulator's
//! operator calls it directly.
//!
//! [`operate`] turns a request into commands for the log. [`report`] presents the cluster's state to people. They do not
//! use each other. [`types`] defines the requests and responses of both.

mod clock;
mod compat;
pub mod error;
pub mod format;
pub mod operate;
pub mod report;
#[doc(hidden)]
pub mod testing;
pub mod types;

pub use error::{ApiError, ErrorCode};
pub use format::{format_timestamp, single_line};
pub use report::local_facts::LocalFacts;
pub use report::planned::differences::differences;
pub use report::status::UnreplicatedLocalState;

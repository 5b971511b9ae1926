//! The HTTP interface of the daemon, for operators, viewers and git's hooks.
//!
//! Answers: how a request gets in and who may send it ([`transport`]), which commands an operator's request becomes
//! ([`operate`]), how the state is presented to people ([`report`]), and what requests and responses contain
//! ([`types`]). It also has the client that the command line uses ([`client`]).
//!
//! Imports go one way: `transport` uses `report` and `operate`, which do not use each other. All use `types`.
//!
//! Input → output: a [`Backend`] (the daemon) → an axum router, served on the local socket and on the cluster's port.
//!
//! Invariants: every answer has `apiVersion` and `kind`. An unknown outcome is answered as unknown, never as an error
//! or a success. Every route that changes something needs an operator, on the socket and on the network.
//!
//! Deliberately absent: decisions (`plan`), TLS and identity (`net`), the routes between nodes (the daemon adds them).

pub mod client;
mod clock;
mod compat;
pub mod error;
mod format;
pub mod operate;
pub mod report;
pub mod transport;
pub mod types;

pub use client::Client;
pub use error::{ApiError, ErrorCode};
pub use report::planned::differences::differences;
pub use report::status::LocalKnowledge;
pub use transport::access::{Access, ApiListener, Caller};
pub use transport::backend::Backend;
pub use transport::routes::{execute_operation, router};
pub use transport::webhook::Webhooks;

// Released versions had these modules here.
#[doc(hidden)]
pub use report::planned;
pub use transport::cache as present;

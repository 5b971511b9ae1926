//! The HTTP interface of the daemon, for operators, viewers and git's hooks.
//!
//! [`transport`] receives requests and checks who may send them. [`client`] is the client that the command line uses.
//! [`types`], [`operate`] and [`report`] come from the crate `operator`, which does no IO.
//!
//! The daemon provides a [`Backend`]. From it this crate builds an axum router, which is served on the local socket and
//! on the cluster's port.
//!
//! Invariants: every answer has `apiVersion` and `kind`. If the outcome of a request is unknown, the response says so,
//! and reports neither failure nor success. Every route that changes something needs an operator, on the socket and on
//! the network.
//!
//! Other crates make the placement decisions (`plan`) and handle TLS and node identity (`net`). The daemon adds the
//! routes that nodes use among themselves.

pub mod client;
pub mod transport;

pub use client::Client;
pub use hafen_operator::{
    ApiError, ErrorCode, LocalFacts, UnreplicatedLocalState, differences, format_timestamp, single_line,
};
pub use hafen_operator::{error, format, operate, report, types};
pub use transport::access::{Access, ApiListener, Caller};
pub use transport::backend::Backend;
pub use transport::endpoints;
pub use transport::routes::{current_status_view, execute_operation, router};
pub use transport::webhook::Webhooks;

// Released versions exported these modules under these paths, so the paths must keep working.
#[doc(hidden)]
pub use report::planned;
pub use transport::cache as present;

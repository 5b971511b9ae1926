//! The HTTP interface of the daemon, for operators, viewers and git's hooks.
//!
//! Answers: which routes exist and who may call them ([`access`]), what requests and answers contain ([`types`]), how
//! the agreed state becomes a status ([`view`]), and which commands an operator's request becomes ([`operate`]). It
//! also has the client that the command line uses ([`client`]). For the console, the API lists problems and remedies
//! ([`overview`], [`map`], `losses`), keeps the last 30 days ([`past`]), and knows who is signed in ([`sessions`]).
//!
//! Input → output: a [`Backend`] (the daemon) → an axum router, served on the local socket and on the cluster's port.
//!
//! Invariants: every answer has `apiVersion` and `kind`. An unknown outcome is answered as unknown, never as an error
//! or a success. Every route that changes something needs an operator, on the socket and on the network.
//!
//! Deliberately absent: decisions (`plan`), TLS and identity (`net`), the routes between nodes (the daemon adds them).

pub mod client;
mod compat;
pub mod error;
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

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

pub mod access;
pub mod backend;
pub mod chain;
pub mod client;
mod differences;
pub mod error;
pub mod fence_check;
pub mod fencing;
pub mod file_changes;
mod foresee;
pub mod guests;
mod heard;
mod held_up;
mod losses;
pub mod map;
pub mod operate;
pub mod overview;
pub mod past;
pub mod planned;
pub mod present;
mod replicas;
pub mod rollout;
mod routes;
pub mod sentences;
pub mod sessions;
pub mod simulation;
pub mod socket;
pub mod types;
pub mod view;
pub mod webhook;
mod why_file;
pub mod words;

#[cfg(test)]
mod foresee_tests;
#[cfg(test)]
mod stop_tests;
#[cfg(test)]
mod tests;

pub use access::{Access, Caller, Door};
pub use backend::Backend;
pub use client::Client;
pub use differences::differences;
pub use error::{ApiError, ErrorCode};
pub use routes::{carry_out, router};
pub use view::Alone;
pub use webhook::Webhooks;

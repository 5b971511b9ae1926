//! Turns the cluster's state into what people read: status, overview, plans and explanations. This module does no I/O.
//!
//! This module builds on `types`, and does not import `operate`. Imports within it run one way: `text`
//! and `remedies` come first, then `problems`, `verdicts` and `guests`, and last `status`, `overview` and `why`.

pub mod balancers;
mod blockers;
pub mod events;
pub mod guests;
pub mod history;
pub(crate) mod hosts;
mod jobs;
pub mod keys;
pub mod libraries;
pub mod local_facts;
pub mod logs;
pub mod metrics;
pub mod notifications;
pub mod overview;
pub mod planned;
pub(crate) mod problems;
pub mod protections;
pub mod redaction;
pub mod remedies;
pub mod secrets;
pub mod status;
mod status_input;
pub mod text;
mod updates;
pub mod upgrade;
pub mod verdicts;
mod volumes;
pub mod why;

pub use problems::causes::is_lost;

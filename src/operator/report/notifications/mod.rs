//! The content of notifications: which change of health is worth one, and how a message is written.

mod health;
mod message;
mod pagerduty;
mod warnings;
mod webhook;

pub use health::health_change;
pub use message::Message;
pub use warnings::WarningWatch;
pub use webhook::{Post, PostError};

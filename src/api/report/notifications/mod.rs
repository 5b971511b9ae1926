//! The content of notifications: which change of health is worth one, and how a message is written.

mod health;
mod message;

pub use health::health_change;
pub use message::Message;

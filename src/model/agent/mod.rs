//! Agents: what hafen asks of them, what they return, and what is known about them.

pub mod action;
pub mod known_agents;
pub mod metadata;
pub(crate) mod notice;

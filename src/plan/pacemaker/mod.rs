//! Plans features that only imported clusters have. hafen cannot run them.
//!
//! `remote`: nodes that are reached through a resource (remote nodes, guests, replicas of bundles) · `tickets` ·
//! `transition`: one plan followed to its end, as Pacemaker reports it · `sequence`: its actions in a possible order ·
//! `names`: the names of replicas in output.

pub mod names;
pub mod quirks;
pub mod remote;
pub mod sequence;
pub mod tickets;
pub mod transition;

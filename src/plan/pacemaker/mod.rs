//! Everything that exists only for clusters imported from Pacemaker.
//!
//! - `quirks`: where the planner can follow Pacemaker's rules instead of its own.
//! - `scoring`: the computations that only `scoring: Pacemaker` needs.
//! - `restarts`: how stops and restarts spread to other resources.
//! - `multiple_active`: what happens to a resource that runs more than once.
//! - `remote`: nodes that are reached through a resource (remote nodes, guests, replicas of bundles).
//! - `bundles`: where the connections into containers run.
//! - `tickets`: what happens when a site does not hold a ticket.
//! - `transition`: one plan followed to its end, as Pacemaker reports it.
//! - `sequence`: the actions of a transition in a possible order.
//! - `names`: the names of replicas in output.
//!
//! hafen can plan remote nodes, bundles and tickets, but cannot run them.

pub mod bundles;
pub mod multiple_active;
pub mod names;
pub mod quirks;
pub mod remote;
pub mod restarts;
pub mod scoring;
pub mod sequence;
pub mod tickets;
pub mod transition;

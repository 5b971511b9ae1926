//! Answers the requests of people, git's hooks, agents and other nodes.

mod auth;
pub(crate) mod backend;
pub(crate) mod cache;
pub(crate) mod certificates;
pub(crate) mod changes;
pub(crate) mod consoles;
mod device_checks;
mod fence_peer;
pub(crate) mod guests;
pub(crate) mod history_file;
mod logs;
pub(crate) mod outputs;
mod rekey;
pub(crate) mod routes;
pub(crate) mod shims;
pub(crate) mod sockets;
pub(crate) mod upgrade;
pub(crate) mod viewer;
pub(crate) mod why;

//! How a request gets in and its response gets out: sockets, access, routes, sessions and webhooks.

pub mod access;
pub mod backend;
pub mod cache;
pub(crate) mod routes;
pub mod sessions;
pub mod socket;
pub mod webhook;

#[cfg(test)]
mod tests;

//! The HTTP layer of the API: sockets, access control, routes, sessions and webhooks.

pub mod access;
pub mod backend;
pub mod cache;
pub mod endpoints;
pub mod events;
pub mod guest_console;
mod limited_listener;
pub mod openapi;
pub(crate) mod routes;
pub mod secrets;
pub mod sessions;
pub mod socket;
pub mod webhook;

#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex even if it is poisoned, so that one failed request does not make all later ones fail.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

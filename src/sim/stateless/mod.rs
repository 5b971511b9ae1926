//! Stateless services, which fail over when the lease of their node has expired.
//!
//! `addresses` is the kernel that removes an address at the end of its lifetime, `checks` says which second copies are
//! allowed, and `services` adds such services to a cluster.

mod addresses;
mod checks;
mod services;
#[cfg(test)]
mod tests;

pub use services::{add_address, add_stateless_services, remove_fencing};

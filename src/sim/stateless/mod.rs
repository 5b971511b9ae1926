//! Stateless services, which fail over when the lease of their node has expired.
//!
//! `addresses` is the kernel that removes an address at the end of its lifetime, `checks` says which second copies are
//! allowed, and `schedule` creates clusters with such services, with and without fencing.

mod addresses;
mod checks;
mod schedule;
#[cfg(test)]
mod tests;

pub use schedule::{add_address, stateless_schedule};

//! The tasks that keep the way from the clients to this node open, and find out whether it is.

pub(super) mod addresses;
pub(super) mod external_checks;
pub(super) mod links;

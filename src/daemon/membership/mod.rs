//! Who belongs to the cluster: creating it, joining it, new addresses, and recovery after a lost quorum.

pub(crate) mod addresses;
pub(crate) mod admit;
pub(crate) mod members;
pub(crate) mod recover;
pub(crate) mod retired;
pub(crate) mod setup;

//! Manages the members of the cluster: creates a cluster, joins nodes to it, changes their addresses, and recovers
//! after a lost quorum.

pub(crate) mod addresses;
pub(crate) mod admit;
pub(crate) mod distribution;
pub(crate) mod keys;
pub(crate) mod members;
pub(crate) mod recover;
pub(crate) mod retired;
pub(crate) mod setup;

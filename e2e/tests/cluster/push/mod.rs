//! What a push changes, and when it is refused.

mod forge;
mod limits;
mod node_roles;
mod overlays;
mod plans;
mod restarts;
mod rollout;
mod secrets;
mod signatures;
mod source;
mod stored_secrets;
mod transactions;
mod verification;
mod workstation;

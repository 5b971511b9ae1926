//! Decides what should run where. `assign` runs these steps:
//!
//! 1. `context` indexes the spec and the state. `nodes` classifies the nodes; `colocations` and `order_edges` collect
//!    the constraints.
//! 2. `score` rates each node for each resource, with the parts from `file_sets`.
//! 3. `placer` and `clones` choose the nodes, except for what is `immovable`. `promotion` chooses the roles, and
//!    `reasons` says why.
//! 4. `capacity` bans full nodes, `reservations` keep capacity for running instances, and `evictions` frees it.
//! 5. `requirements` revokes placements that lack something they need.
//! 6. `fencing` decides which nodes to fence.

pub mod assign;
pub mod capacity;
mod clone_addresses;
pub mod clones;
pub mod colocations;
pub mod context;
pub mod evictions;
mod external;
pub mod fencing;
mod file_sets;
pub mod immovable;
pub mod nodes;
pub mod order_edges;
pub mod placer;
pub mod promotion;
pub mod reasons;
pub mod requirements;
pub mod reservations;
pub mod runnable;
pub mod score;
pub mod unfinished_moves;

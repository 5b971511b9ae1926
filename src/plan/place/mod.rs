//! Decides what should run where.
//!
//! Files, in reading order: `nodes`: which nodes may run anything · `instances`: the indexed problem · `ties`:
//! colocations · `links`: order constraints · `score`: how well a node suits a resource · `placer` and `copies`: the
//! choice of nodes · `pinned`: what stays where it is · `room`: capacity · `reservations`: the room that placed
//! instances keep · `evictions`: when they give it up · `reasons`: why · `roles`: which copies are promoted · `needs`:
//! takes back what lacks something it needs · `fencing`: which nodes to fence · `assign`: runs all these steps.

pub mod assign;
pub mod capacity;
pub mod clones;
pub mod colocations;
pub mod context;
pub mod evictions;
pub mod fencing;
mod file_sets;
pub mod nodes;
pub mod order_edges;
pub mod pinned;
pub mod placer;
pub mod promotion;
pub mod reasons;
pub mod requirements;
pub mod reservations;
pub mod runnable;
pub mod score;

//! Decides what should run where.
//!
//! Files, in reading order: `nodes`: which nodes may run anything · `instances`: the indexed problem · `ties`:
//! colocations · `links`: order constraints · `score`: how well a node suits a resource · `placer` and `copies`: the
//! choice of nodes · `pinned`: what stays where it is · `room`: capacity · `reservations`: the room that placed
//! instances keep · `evictions`: when they give it up · `reasons`: why · `roles`: which copies are promoted · `needs`:
//! takes back what lacks something it needs · `fencing`: which nodes to fence · `assign`: runs all these steps.

pub mod assign;
pub mod copies;
pub mod evictions;
pub mod fencing;
pub mod instances;
pub mod links;
pub mod needs;
pub mod nodes;
pub mod pinned;
pub mod placer;
pub mod reasons;
pub mod reservations;
pub mod roles;
pub mod room;
pub mod runnable;
pub mod score;
mod sets;
pub mod ties;

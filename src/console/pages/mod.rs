//! Views → HTML. Pure, except that times are written in the node's zone.
//!
//! `frame` is around every page. `map`, `days`, `evidence` and `parts` are pieces that several pages have.

pub mod act;
pub mod cluster;
mod days;
pub mod door;
pub mod edit;
pub mod evidence;
pub mod frame;
pub mod guests;
mod map;
pub mod parts;
pub mod service;
pub mod what_if;

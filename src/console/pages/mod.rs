//! Views → HTML. Pure, except that times are written in the node's zone.
//!
//! `frame` is around every page. `map`, `days`, `evidence` and `parts` are pieces that several pages have.

pub mod actions;
pub mod auth;
pub mod cluster;
pub mod edit;
pub mod failure_details;
pub mod guests;
pub mod layout;
mod map;
pub mod service;
mod timeline;
pub mod what_if;
pub mod widgets;

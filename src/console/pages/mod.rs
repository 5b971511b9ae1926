//! Renders views as HTML. The output depends only on the arguments, except that times are shown in the time zone of the
//! node.
//!
//! `layout` surrounds every page. `map`, `timeline`, `failure_details` and `widgets` are parts of several pages.

pub mod actions;
pub mod auth;
mod balancers;
pub mod cluster;
pub mod edit;
pub mod events;
mod failover;
pub mod failure_details;
pub mod group;
pub mod guests;
mod journal;
pub mod layout;
mod map;
pub mod new_guest;
pub mod node;
pub mod search;
pub mod service;
mod timeline;
pub mod what_if;
pub mod widgets;

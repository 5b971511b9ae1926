//! Heartbeats without a network: their format, and the table of when each node's heartbeats last arrived.
//!
//! The crate turns datagrams and their arrival times into [`contacts::HeartbeatContacts`]. The daemon and the simulator
//! both use it. [`slot`] is the other sign of life: the records on the shared disk of a pair.
//!
//! The crate has no sockets and no clocks (they are in `net`), and it does not decide whether a node is suspect.

pub mod contacts;
pub mod datagram;
pub mod slot;
mod wire_ids;

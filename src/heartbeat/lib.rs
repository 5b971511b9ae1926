//! Heartbeats without a network: their format, and the table of when each node's heartbeats last arrived.
//!
//! The crate turns datagrams and their arrival times into [`contacts::HeartbeatContacts`]. The daemon and the simulator
//! both use it.
//!
//! Deliberately absent: sockets and clocks (`net` has them), and decisions about suspicion.

pub mod contacts;
pub mod datagram;

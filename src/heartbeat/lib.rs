//! Heartbeats without a network: their format, and the table of which node was heard when.
//!
//! Input → output: datagrams and their arrival times → [`contacts::Contacts`]. The daemon and the simulator both use
//! this code.
//!
//! Deliberately absent: sockets and clocks (`net` has them), and decisions about suspicion.

pub mod contacts;
pub mod datagram;

//! What the end-to-end tests, the benchmarks and the tools share: machines made of namespaces, and clusters on them.
//!
//! It uses hafen only as a program. With the simulator it shares the generator of random numbers.

pub mod balancer;
pub mod chaos;
pub mod checks;
pub mod cluster;
pub mod console;
pub mod databases;
pub mod guests;
pub mod lab;
pub mod loop_device;
pub mod manifests;
pub mod paths;
pub mod rootless;
pub mod units;
pub mod workstation;

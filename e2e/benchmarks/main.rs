//! Measurements, not tests. `make bench` runs them one after the other and prints a table. They only assert that
//! nothing broke.
//!
//! The numbers depend on the machine and its load, so compare ratios. Each outage includes the time of the lab's
//! agents: nginx, IPaddr2, and a power switch that answers at once, except in `faults`.

mod balancer;
mod cluster;
mod console;
mod databases;
mod faults;
mod files;
mod guests;
mod measure;
mod pacemaker;
mod pair;
mod patroni;
mod push_cost;
mod workstation;

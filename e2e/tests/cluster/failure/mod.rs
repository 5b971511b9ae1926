//! Failures of nodes, daemons, links and disks.

mod chaos;
mod daemon;
mod disk;
mod failover;
mod links;
mod quorum;
mod recover;
mod restarts;
mod stateless;

//! What the cluster knows about data on the nodes: replicas, disks of guests and rendered files.

mod absent_replicas;
pub(crate) mod accept_loss;
pub(crate) mod data_locations;
pub(crate) mod database_reports;
pub(crate) mod disk_commands;
pub(crate) mod disk_moves;
pub(crate) mod disks;
pub(crate) mod file_reports;
pub(crate) mod first_primary;
pub(crate) mod guest_hosts;
pub(crate) mod guest_records;
pub(crate) mod guests;
pub(crate) mod positions;
pub(crate) mod primaries;
pub(crate) mod promote_if;
pub(crate) mod replication_loss;
pub(crate) mod switchovers;
pub(crate) mod synchronous;
pub(crate) mod volumes;
pub(crate) mod volumes_at_level_5;

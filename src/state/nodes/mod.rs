//! Nodes: their membership, their attributes, and the evidence that one of them is off.

pub(crate) mod admission;
pub(crate) mod attributes;
pub(crate) mod check_reports;
pub(crate) mod devices;
pub(crate) mod earlier_probes;
mod evidence;
pub(crate) mod failure_fencing;
pub(crate) mod feature_level;
pub(crate) mod fencing;
pub(crate) mod leases;
pub(crate) mod members;
pub(crate) mod observations;
mod probed_addresses;
pub(crate) mod types;
pub(crate) mod watchdog;

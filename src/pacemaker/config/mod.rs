//! Reads the `configuration` section of a CIB: resources, constraints and their options.

pub(crate) mod alerts;
pub(crate) mod bundles;
pub(crate) mod cluster;
pub(crate) mod constraints;
pub(crate) mod containers;
pub(crate) mod disk_fencing;
pub(crate) mod fence_devices;
pub(crate) mod fencing;
pub(crate) mod location;
pub(crate) mod locks;
pub(crate) mod nvpairs;
pub(crate) mod operations;
pub(crate) mod options;
pub(crate) mod pair;
pub(crate) mod pattern;
pub(crate) mod resources;
pub(crate) mod rules;
pub(crate) mod runnable;
pub(crate) mod tickets;
pub(crate) mod transient;

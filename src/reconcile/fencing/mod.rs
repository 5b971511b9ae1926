//! What a node does to prove that a boot is off, and when its own boot is the one in doubt.

pub(crate) mod device_checks;
pub(crate) mod early_power_check;
pub(crate) mod executor;
pub(crate) mod fenced_boot;
pub(crate) mod lease;
pub(crate) mod rebooted;

//! Fencing from both sides: how a node proves that another node is off, and what it does when it may be fenced itself.

pub(crate) mod device_checks;
pub(crate) mod early_power_check;
pub(crate) mod executor;
pub(crate) mod fenced_boot;
pub(crate) mod lease;
pub(crate) mod rebooted;

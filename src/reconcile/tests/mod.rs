//! Tests that drive a whole `Node` over several steps.

mod detection;
mod early_power_check;
mod exec_retries;
mod fenced_boot;
mod isolation;
mod lease;
mod monitors;
mod probes;
mod restarts;
mod retired;
pub(crate) mod support;

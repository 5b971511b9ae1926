//! Tests that drive a whole `Node` over several steps.

mod exec_retries;
mod isolation;
mod lease;
mod monitors;
mod probes;
pub(crate) mod restarts;
mod retired;

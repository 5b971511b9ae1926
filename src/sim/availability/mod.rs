//! Clusters with the default timeouts and slow devices, and faults that last. `clients` checks what they promise.

mod schedule;
#[cfg(test)]
mod tests;

pub use schedule::{ClusterKind, DEVICE_LATENCY_MS, lasting_fault_schedule};

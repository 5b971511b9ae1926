//! Clusters with the default timeouts and slow devices, and faults that last. `clients` checks what they promise.

mod clusters;
#[cfg(test)]
mod tests;

pub use clusters::{ClusterKind, DEVICE_LATENCY_MS, lasting_faults_of};

//! Chooses the `defaults` of the Cluster document: the settings that most resources have in common.

use super::json::{duration_or_null_if_default, null_if_default, object_without_empty_fields};
use hafen_model::{FailurePolicy, OpName, OperationSettings, QuorumLoss, Resource, Spec};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The values that become defaults in the Cluster document, so that resources need not repeat them.
pub(super) struct ClusterResourceDefaults {
    pub failure_threshold: u32,
    pub failure_timeout: Duration,
    pub stickiness: i32,
    pub monitor_interval: Duration,
    pub is_fencing_enabled: bool,
    pub quorum_loss: QuorumLoss,
}

impl ClusterResourceDefaults {
    /// Chooses as the default of each setting the value that most resources have.
    pub fn from_spec(spec: &Spec) -> Self {
        let resources = spec.resources.values();
        let thresholds = resources.clone().map(|resource| resource.failure.threshold);
        let timeouts = resources.clone().map(|resource| resource.failure.timeout);
        let stickiness = resources.clone().map(|resource| resource.stickiness);
        let monitors = resources.filter_map(|resource| resource.operations.get(&OpName::Monitor));
        let intervals = monitors.map(|monitor| monitor.interval);
        Self {
            failure_threshold: most_frequent(thresholds).unwrap_or(FailurePolicy::DEFAULT.threshold),
            failure_timeout: most_frequent(timeouts).unwrap_or(FailurePolicy::DEFAULT.timeout),
            stickiness: most_frequent(stickiness).unwrap_or_else(default_stickiness),
            monitor_interval: most_frequent(intervals).unwrap_or(OperationSettings::DEFAULT_INTERVAL),
            is_fencing_enabled: spec.cluster.fencing.enabled,
            quorum_loss: spec.cluster.quorum_loss,
        }
    }
}

/// The stickiness of a resource that sets none. It is the same for every agent.
fn default_stickiness() -> i32 {
    Resource::new(crate::config::resources::remote_connection_agent()).stickiness
}

/// The most frequent value; the lowest one if several are equally frequent.
fn most_frequent<T: Ord>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    // If several values are equally frequent, `min_by_key` returns the first, and the map yields the lowest value
    // first.
    let (value, _) = counts.into_iter().min_by_key(|(_, count)| std::cmp::Reverse(*count))?;
    Some(value)
}

/// The field `defaults` of the Cluster document.
pub(super) fn cluster_defaults_to_json(cluster_defaults: &ClusterResourceDefaults) -> Value {
    let interval = duration_or_null_if_default(cluster_defaults.monitor_interval, OperationSettings::DEFAULT_INTERVAL);
    let failure = object_without_empty_fields([
        ("threshold", null_if_default(cluster_defaults.failure_threshold, FailurePolicy::DEFAULT.threshold)),
        ("timeout", duration_or_null_if_default(cluster_defaults.failure_timeout, FailurePolicy::DEFAULT.timeout)),
    ]);
    object_without_empty_fields([
        (
            "operations",
            object_without_empty_fields([("monitor", object_without_empty_fields([("interval", interval)]))]),
        ),
        ("failure", failure),
        ("stickiness", null_if_default(cluster_defaults.stickiness, default_stickiness())),
    ])
}

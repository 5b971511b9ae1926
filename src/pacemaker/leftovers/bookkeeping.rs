//! The one list of what the `configuration` section may contain without being imported or reported.
//!
//! Nothing here is a setting: these parts name or group other parts, or are notes that Pacemaker writes for itself.

use super::Place;

/// Cluster options that Pacemaker and its tools write by themselves.
const CLUSTER_OPTIONS: [&str; 4] =
    ["dc-version", "cluster-infrastructure", "last-lrm-refresh", "expected-quorum-votes"];

/// Elements that only group their children. Each child is consumed or reported by itself.
const CONTAINERS: [&str; 19] = [
    "configuration",
    "crm_config",
    "nodes",
    "resources",
    "constraints",
    "rsc_defaults",
    "op_defaults",
    "fencing-topology",
    "tags",
    "acls",
    "alerts",
    "cluster_property_set",
    "meta_attributes",
    "instance_attributes",
    "utilization",
    "attributes",
    "operations",
    "storage",
    "lifetime",
];

pub(super) fn is_bookkeeping_attr(tag: &str, name: &str, place: Place<'_>) -> bool {
    match (tag, name) {
        (_, "id") => true,
        // The schema demands a score for every rule, but only the outermost rule of a location has a use for it.
        ("rule", "score") => place.parent_tag != "rsc_location",
        _ => false,
    }
}

/// Whether the setting `name` in a block with the tag `block_tag` is bookkeeping.
pub(super) fn is_bookkeeping_setting(block_tag: &str, name: &str) -> bool {
    block_tag == "cluster_property_set" && CLUSTER_OPTIONS.contains(&name)
}

pub(super) fn is_container(tag: &str) -> bool {
    CONTAINERS.contains(&tag)
}

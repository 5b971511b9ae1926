//! Writes the Resource, Group, Clone and Bundle documents.

use super::json::{
    append_fields, document, duration_or_null_if_default, null_if_default, null_if_empty, object_without_empty_fields,
};
use super::resource_defaults::ClusterResourceDefaults;
use hafen_model::spec::defaults;
use hafen_model::{
    Bundle, BundleMount, BundlePart, CloneSpec, MonitorDepths, OpName, OperationSettings, Resource, ResourceId,
    ScoresOf, Spec, duration,
};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// The documents of all resources, groups, clones and bundles, in the order in which the CIB defined them.
pub(super) fn service_documents(spec: &Spec, cluster_defaults: &ClusterResourceDefaults) -> Vec<Value> {
    let mut ranked_documents: Vec<(u32, Value)> = Vec::new();
    let bundle_parts: BTreeSet<ResourceId> =
        spec.bundles.iter().flat_map(|(name, bundle)| bundle.generated_ids(name)).collect();
    for (name, resource) in spec.resources.iter().filter(|(name, _)| !bundle_parts.contains(*name)) {
        ranked_documents.push((
            resource.rank,
            document("Resource", name.as_str(), resource_to_json(resource, spec.depths.get(name), cluster_defaults)),
        ));
    }
    for (name, group) in spec.groups.iter().filter(|(name, _)| !bundle_parts.contains(*name)) {
        ranked_documents.push((
            group.rank,
            document("Group", name.as_str(), object_without_empty_fields([("members", json!(group.members))])),
        ));
    }
    for (name, clone) in spec.clones.iter().filter(|(name, _)| !bundle_parts.contains(*name)) {
        ranked_documents.push((clone.rank, document("Clone", name.as_str(), clone_to_json(clone))));
    }
    for (name, bundle) in &spec.bundles {
        let parts = bundle.parts(name);
        let container_id = parts.iter().find(|(part, _)| *part == BundlePart::Container).map(|(_, id)| id);
        let container_resource = container_id.and_then(|id| spec.resources.get(id));
        ranked_documents.push((
            bundle.rank,
            document("Bundle", name.as_str(), bundle_to_json(bundle, container_resource, cluster_defaults)),
        ));
    }
    ranked_documents.sort_by_key(|(rank, _)| *rank);
    ranked_documents.into_iter().map(|(_, document)| document).collect()
}

fn clone_to_json(clone: &CloneSpec) -> Value {
    let default = CloneSpec::new(clone.resource.clone());
    let mut fields = object_without_empty_fields([
        ("resource", json!(clone.resource)),
        ("max", json!(clone.max)),
        ("perNode", null_if_default(clone.per_node, default.per_node)),
        ("notify", null_if_default(clone.notify, default.notify)),
        ("interleave", null_if_default(clone.interleave, default.interleave)),
        ("ordered", null_if_default(clone.ordered, default.ordered)),
        ("globallyUnique", null_if_default(clone.globally_unique, default.globally_unique)),
        ("enough", json!(clone.min_running)),
    ]);
    // Even an empty `promotable` makes the clone promotable, so add it after `object_without_empty_fields`, which would
    // drop an empty map.
    if let Some(promotable) = clone.promotable {
        fields["promotable"] = object_without_empty_fields([
            ("max", null_if_default(promotable.max, defaults::PROMOTABLE.max)),
            ("perNode", null_if_default(promotable.per_node, defaults::PROMOTABLE.per_node)),
        ]);
    }
    fields
}

fn bundle_mount_to_json(mount: &BundleMount) -> Value {
    object_without_empty_fields([
        ("from", json!(mount.from)),
        ("to", json!(mount.to)),
        ("perReplica", null_if_default(mount.per_replica, false)),
        ("options", null_if_default(mount.options.as_str(), "")),
    ])
}

fn bundle_to_json(
    bundle: &Bundle,
    container_resource: Option<&Resource>,
    cluster_defaults: &ClusterResourceDefaults,
) -> Value {
    let network = &bundle.network;
    let container = object_without_empty_fields([
        ("runtime", json!(bundle.runtime)),
        ("image", json!(bundle.image)),
        ("replicas", null_if_default(bundle.replicas, defaults::bundle_replicas(bundle.promoted))),
        ("perHost", null_if_default(bundle.per_host, defaults::BUNDLE_REPLICAS_PER_HOST)),
        ("promoted", json!(bundle.promoted)),
        ("runOptions", null_if_default(bundle.run_options.as_str(), "")),
        ("command", json!(bundle.command)),
    ]);
    let network = object_without_empty_fields([
        ("address", json!(network.address)),
        ("prefix", json!(network.prefix)),
        ("interface", json!(network.interface)),
        ("port", json!(network.port)),
        ("mode", json!(network.mode)),
        ("publish", null_if_empty(&network.publish)),
    ]);
    let storage: Vec<Value> = bundle.storage.iter().map(bundle_mount_to_json).collect();
    let mut fields = object_without_empty_fields([
        ("container", container),
        ("network", network),
        ("storage", null_if_empty(&storage)),
        ("resource", json!(bundle.resource)),
        ("interleave", null_if_default(bundle.interleave, false)),
        ("scoresOf", null_if_default(bundle.scores, ScoresOf::default())),
    ]);
    if let Some(container_resource) = container_resource {
        append_fields(&mut fields, resource_settings_to_json(container_resource, None, cluster_defaults));
    }
    fields
}

fn resource_to_json(
    resource: &Resource,
    depths: Option<&MonitorDepths>,
    cluster_defaults: &ClusterResourceDefaults,
) -> Value {
    let mut fields =
        object_without_empty_fields([("agent", json!(resource.agent)), ("params", json!(resource.params))]);
    let extra_fields =
        object_without_empty_fields([("utilization", json!(resource.utilization)), ("inside", json!(resource.inside))]);
    append_fields(&mut fields, resource_settings_to_json(resource, depths, cluster_defaults));
    append_fields(&mut fields, extra_fields);
    fields
}

/// The settings of a resource that differ from the defaults.
fn resource_settings_to_json(
    resource: &Resource,
    depths: Option<&MonitorDepths>,
    cluster_defaults: &ClusterResourceDefaults,
) -> Value {
    let default = Resource::new(resource.agent.clone());
    let failure = object_without_empty_fields([
        ("threshold", null_if_default(resource.failure.threshold, cluster_defaults.failure_threshold)),
        ("timeout", duration_or_null_if_default(resource.failure.timeout, cluster_defaults.failure_timeout)),
    ]);
    object_without_empty_fields([
        ("operations", operations_to_json(resource, &depths.copied().unwrap_or_default(), cluster_defaults)),
        ("failure", failure),
        ("stickiness", null_if_default(resource.stickiness, cluster_defaults.stickiness)),
        ("priority", null_if_default(resource.priority, default.priority)),
        ("targetRole", null_if_default(resource.target_role, default.target_role)),
        ("managed", null_if_default(resource.managed, default.managed)),
        ("maintenance", null_if_default(resource.maintenance, default.maintenance)),
        ("requires", null_if_default(resource.requires, defaults::requires(cluster_defaults.is_fencing_enabled))),
        ("quorumLoss", null_if_default(resource.quorum_loss, cluster_defaults.quorum_loss)),
        ("migratable", null_if_default(resource.migratable, default.migratable)),
        ("multipleActive", null_if_default(resource.multiple_active, default.multiple_active)),
        ("influence", null_if_default(resource.influence, default.influence)),
    ])
}

fn operations_to_json(
    resource: &Resource,
    depths: &MonitorDepths,
    cluster_defaults: &ClusterResourceDefaults,
) -> Value {
    let mut operations = Map::new();
    for (name, operation) in &resource.operations {
        let default = OperationSettings::new(*name, cluster_defaults.is_fencing_enabled);
        let default_timeout = OperationSettings::default_timeout(&resource.agent, *name);
        // Only monitors have an interval and a depth (`OCF_CHECK_LEVEL`).
        let (interval, depth) = match name {
            OpName::Monitor => {
                (duration_or_null_if_default(operation.interval, cluster_defaults.monitor_interval), depths.monitor)
            }
            OpName::MonitorPromoted => {
                (duration_or_null_if_default(operation.interval, default.interval), depths.monitor_promoted)
            }
            OpName::Start
            | OpName::Stop
            | OpName::Promote
            | OpName::Demote
            | OpName::Notify
            | OpName::MigrateTo
            | OpName::MigrateFrom
            | OpName::Reload => (Value::Null, None),
        };
        let fields = object_without_empty_fields([
            ("interval", interval),
            ("timeout", duration_or_null_if_default(operation.timeout, default_timeout)),
            ("onFail", null_if_default(operation.on_fail, default.on_fail)),
            ("depth", json!(depth)),
        ]);
        let is_implicit = matches!(name, OpName::Start | OpName::Stop | OpName::Monitor);
        if !is_implicit || fields != json!({}) {
            operations.insert(name.to_string(), fields);
        }
    }
    if let Some(deep) = depths.deep_monitor {
        let fields = object_without_empty_fields([
            ("interval", json!(duration::format(deep.interval))),
            ("timeout", duration_or_null_if_default(deep.timeout, OperationSettings::DEFAULT_TIMEOUT)),
            ("depth", json!(deep.depth)),
        ]);
        operations.insert("monitorDeep".to_owned(), fields);
    }
    Value::Object(operations)
}

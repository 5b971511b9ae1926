//! Writes a spec as manifests.
//!
//! The result is a set of files with YAML documents, in the style in which a person would write them. Names are
//! preserved, default values are omitted, and services keep their order. A constraint with resource sets becomes one
//! document.
//!
//! Invariant: loading the files with `manifest::load_for_purpose(Purpose::Plan)` gives the same spec again, apart from
//! the origins (file and line) and the agent metadata.
//!
//! This module only returns the texts. It does not write them to disk, and it does not convert the cluster's state.

pub(crate) mod guests;
pub(crate) mod yaml;

pub use guests::{DomainXmlReader, GuestConversion, ReadDomainXmlError, UnconvertedGuest};

use super::ResourceSetConstraints;
use hafen_model::spec::defaults;
use hafen_model::{
    Bundle, BundleMount, BundlePart, CloneSpec, Cluster, Colocation, ColocationSet, ColocationSets, Discovery,
    DocumentRef, FailureDetection, FailurePolicy, FencingDevice, FencingPolicy, ForgeStatusDestination, GitSource,
    Kind, Location, MonitorDepths, NodeDefinition, NodeSelector, OnLoss, OpName, OperationSettings, Order, OrderEnd,
    OrderSet, OrderSets, Origin, QuorumLoss, Resource, ResourceId, Rule, Score, ScoresOf, SecretRef, Spec, Strength,
    UnixTime, duration,
};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use yaml::to_yaml;

/// Writes a spec as manifests. Returns the name and the content of each file. Files without documents are left out.
pub fn to_manifests(spec: &Spec, sets: &ResourceSetConstraints) -> Vec<(&'static str, String)> {
    let cluster_defaults = ClusterResourceDefaults::from_spec(spec);
    assemble_manifest_files(
        spec,
        sets,
        cluster_to_json(&spec.cluster, &cluster_defaults),
        service_documents(spec, &cluster_defaults),
    )
}

/// Like [`to_manifests()`], with a VirtualMachine for each `VirtualDomain` whose domain can be read.
pub fn to_manifests_with_guests(
    spec: &Spec,
    sets: &ResourceSetConstraints,
    read_domain: DomainXmlReader<'_>,
) -> (Vec<(&'static str, String)>, GuestConversion) {
    let cluster_defaults = ClusterResourceDefaults::from_spec(spec);
    let mut cluster = cluster_to_json(&spec.cluster, &cluster_defaults);
    let mut service_docs = service_documents(spec, &cluster_defaults);
    let mut conversion = GuestConversion::default();
    for document in &mut service_docs {
        conversion.convert_document(spec, document, read_domain);
    }
    if let Some(transport) = conversion.migration_transport {
        cluster["hosts"] = json!({ "connect": transport });
    }
    (assemble_manifest_files(spec, sets, cluster, service_docs), conversion)
}

fn assemble_manifest_files(
    spec: &Spec,
    sets: &ResourceSetConstraints,
    cluster: Value,
    service_docs: Vec<Value>,
) -> Vec<(&'static str, String)> {
    let devices = spec
        .devices
        .iter()
        .map(|(name, device)| document("FencingDevice", name.as_str(), fencing_device_to_json(device)));
    let nodes = spec.nodes.iter().map(|(name, node)| node_document(name.as_str(), node));
    let files = [
        ("cluster.yaml", vec![document("Cluster", &spec.cluster.name, cluster)]),
        ("fencing.yaml", devices.collect()),
        ("nodes.yaml", nodes.collect()),
        ("resources.yaml", service_docs),
        ("constraints.yaml", constraint_documents(spec, sets)),
    ];
    let mut texts = Vec::new();
    for (name, documents) in files {
        if !documents.is_empty() {
            texts.push((name, documents.iter().map(to_yaml).collect::<Vec<String>>().join("---\n")));
        }
    }
    texts
}

/// The position of each document's name in the files that [`to_manifests()`] returned.
pub fn find_document_positions(files: &[(&'static str, String)]) -> BTreeMap<DocumentRef, Origin> {
    let mut origins = BTreeMap::new();
    for (file, text) in files {
        let mut kind = None;
        for (line, number) in text.lines().zip(1..) {
            if let Some(kind_name) = line.strip_prefix("kind: ") {
                kind = Kind::from_name(kind_name);
            } else if let Some(name) = line.strip_prefix(METADATA_NAME_LINE_PREFIX)
                && let Some(kind) = kind.take()
            {
                let name = serde_json::from_str(name).unwrap_or_else(|_| name.to_owned());
                let origin = Origin {
                    file: (*file).to_owned(),
                    line: number,
                    column: METADATA_NAME_LINE_PREFIX.len() as u32 + 1,
                };
                origins.insert(DocumentRef { kind, name }, origin);
            }
        }
    }
    origins
}

/// The prefix of the YAML line that holds a document's `metadata.name`.
const METADATA_NAME_LINE_PREFIX: &str = "  name: ";

/// The values that become defaults in the Cluster document, so that resources need not repeat them.
struct ClusterResourceDefaults {
    failure_threshold: u32,
    failure_timeout: Duration,
    stickiness: i32,
    monitor_interval: Duration,
    is_fencing_enabled: bool,
    quorum_loss: QuorumLoss,
}

impl ClusterResourceDefaults {
    /// Chooses as the default of each setting the value that most resources have.
    fn from_spec(spec: &Spec) -> Self {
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

/// Builds a JSON object from `fields`, leaving out those whose value is null or an empty map.
fn object_without_empty_fields<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let mut object = Map::new();
    for (name, value) in fields {
        let is_empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
        if !is_empty {
            object.insert(name.to_owned(), value);
        }
    }
    Value::Object(object)
}

/// Adds the fields of another object to an object.
fn append_fields(object: &mut Value, other: Value) {
    if let (Value::Object(fields), Value::Object(other_fields)) = (object, other) {
        fields.extend(other_fields);
    }
}

/// Converts a list to JSON. An empty list becomes null, which [`object_without_empty_fields`] leaves out.
fn null_if_empty<T: serde::Serialize>(items: &[T]) -> Value {
    if items.is_empty() { Value::Null } else { json!(items) }
}

/// Converts a value to JSON. The default value becomes null, which [`object_without_empty_fields`] leaves out.
fn null_if_default<T: PartialEq + serde::Serialize>(value: T, default: T) -> Value {
    if value == default { Value::Null } else { json!(value) }
}

fn document(kind: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": "hafen/v1alpha1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

fn duration_or_null_if_default(value: Duration, default: Duration) -> Value {
    if value == default { Value::Null } else { json!(duration::format(value)) }
}

fn cluster_to_json(cluster: &Cluster, cluster_defaults: &ClusterResourceDefaults) -> Value {
    let default = Cluster::new(cluster.name.as_str());
    let detection = match cluster.detection {
        FailureDetection::DEFAULT => Value::Null,
        FailureDetection::FAST => json!({ "profile": "Fast" }),
        FailureDetection { heartbeat, suspect_after } => {
            json!({ "heartbeat": duration::format(heartbeat), "suspectAfter": duration::format(suspect_after) })
        }
    };
    let source = cluster.source.as_ref().map(|source| git_source_to_json(source, &cluster.name));
    object_without_empty_fields([
        ("detection", detection),
        ("fencing", fencing_policy_to_json(&cluster.fencing)),
        ("quorumLoss", null_if_default(cluster.quorum_loss, default.quorum_loss)),
        ("joinGrace", duration_or_null_if_default(cluster.join_grace, default.join_grace)),
        ("maxRemovals", null_if_default(cluster.max_removals, default.max_removals)),
        ("symmetric", null_if_default(cluster.symmetric, default.symmetric)),
        ("placement", null_if_default(cluster.placement, default.placement)),
        ("scoring", null_if_default(cluster.scoring, default.scoring)),
        ("source", json!(source)),
        ("defaults", cluster_defaults_to_json(cluster_defaults)),
    ])
}

/// The field `defaults` of the Cluster document.
fn cluster_defaults_to_json(cluster_defaults: &ClusterResourceDefaults) -> Value {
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

fn git_source_to_json(source: &GitSource, cluster_name: &str) -> Value {
    object_without_empty_fields([
        ("url", json!(source.url)),
        ("branch", null_if_default(source.branch.as_str(), defaults::SOURCE_BRANCH)),
        ("path", null_if_default(source.path.as_str(), "")),
        ("interval", duration_or_null_if_default(source.interval, defaults::SOURCE_INTERVAL)),
        ("webhook", json!(source.webhook.as_ref().map(|secret| json!({ "secret": { "file": secret.file } })))),
        ("report", json!(source.report.as_ref().map(|report| forge_report_to_json(report, cluster_name)))),
    ])
}

fn forge_report_to_json(report: &ForgeStatusDestination, cluster_name: &str) -> Value {
    object_without_empty_fields([
        ("provider", json!(report.provider)),
        ("url", null_if_default(report.url.as_str(), report.provider.default_url().unwrap_or_default())),
        ("project", json!(report.project)),
        ("token", json!({ "file": report.token.file })),
        ("context", null_if_default(report.context.as_str(), &defaults::commit_status_context(cluster_name))),
        ("targetUrl", json!(report.target_url)),
        ("ca", json!(report.ca)),
    ])
}

fn fencing_policy_to_json(policy: &FencingPolicy) -> Value {
    let default = FencingPolicy::DEFAULT;
    object_without_empty_fields([
        ("enabled", null_if_default(policy.enabled, default.enabled)),
        ("when", null_if_default(policy.when, default.when)),
        ("action", null_if_default(policy.action, default.action)),
        ("timeout", duration_or_null_if_default(policy.timeout, default.timeout)),
        ("requireTested", null_if_default(policy.require_tested, default.require_tested)),
        ("maxFences", null_if_default(policy.max_fences, default.max_fences)),
        ("assumeOff", json!(policy.assume_off.map(duration::format))),
    ])
}

/// Converts a reference to a secret file to JSON. Returns `None` for encrypted secrets, which an imported CIB never
/// has.
fn file_secret_to_json(secret: &SecretRef) -> Option<Value> {
    match secret {
        SecretRef::File { file } => Some(json!({ "file": file })),
        SecretRef::Age(_) | SecretRef::Sops(_) => None,
    }
}

fn fencing_device_to_json(device: &FencingDevice) -> Value {
    let default = FencingDevice::new(device.agent.as_str());
    let secrets: Map<String, Value> =
        device.secrets.iter().filter_map(|(name, secret)| Some((name.clone(), file_secret_to_json(secret)?))).collect();
    object_without_empty_fields([
        ("agent", json!(device.agent)),
        ("params", json!(device.params)),
        ("secrets", Value::Object(secrets)),
        ("targets", json!(device.targets)),
        ("timeout", duration_or_null_if_default(device.timeout, default.timeout)),
        ("delay", duration_or_null_if_default(device.delay, default.delay)),
        ("retries", null_if_default(device.retries, default.retries)),
        ("check", duration_or_null_if_default(device.check, default.check)),
    ])
}

fn node_document(name: &str, node: &NodeDefinition) -> Value {
    let spec = object_without_empty_fields([
        ("addresses", null_if_empty(&node.addresses)),
        ("role", null_if_default(node.role, defaults::NODE_ROLE)),
        ("connection", json!(node.connection)),
        ("capacity", json!(node.capacity)),
        ("fencing", null_if_empty(&node.fencing)),
    ]);
    let mut document = document("Node", name, spec);
    if !node.labels.is_empty() {
        document["metadata"]["labels"] = json!(node.labels);
    }
    document
}

/// The documents of all resources, groups, clones and bundles, in the order in which the CIB defined them.
fn service_documents(spec: &Spec, cluster_defaults: &ClusterResourceDefaults) -> Vec<Value> {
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
    if let Some(deep) = depths.deep {
        let fields = object_without_empty_fields([
            ("interval", json!(duration::format(deep.interval))),
            ("timeout", duration_or_null_if_default(deep.timeout, OperationSettings::DEFAULT_TIMEOUT)),
            ("depth", json!(deep.depth)),
        ]);
        operations.insert("monitorDeep".to_owned(), fields);
    }
    Value::Object(operations)
}

fn constraint_documents(spec: &Spec, sets: &ResourceSetConstraints) -> Vec<Value> {
    let mut documents = Vec::new();
    let expanded_names = ExpandedConstraintNames::new(spec, sets);
    for (name, order) in spec.orders.iter().filter(|(name, _)| !expanded_names.orders.contains(*name)) {
        documents.push(document("Order", name, order_to_json(order)));
    }
    for (name, sets) in &sets.orders {
        documents.push(document("Order", name, order_with_sets_to_json(sets)));
    }
    for (name, colocation) in spec.colocations.iter().filter(|(name, _)| !expanded_names.colocations.contains(*name)) {
        documents.push(document("Colocation", name, colocation_to_json(colocation, spec)));
    }
    for (name, sets) in &sets.colocations {
        documents.push(document("Colocation", name, colocation_with_sets_to_json(sets)));
    }
    for (name, location) in &spec.locations {
        documents.push(document("Location", name, location_to_json(location)));
    }
    for (name, ticket) in &spec.tickets {
        let fields = [
            ("ticket", json!(ticket.ticket)),
            ("resources", json!(ticket.resources)),
            ("role", json!(ticket.role)),
            ("onLoss", null_if_default(ticket.on_loss, OnLoss::default_for(ticket.role))),
        ];
        documents.push(document("Ticket", name, object_without_empty_fields(fields)));
    }
    documents
}

/// The names of the pairwise orders and colocations that were expanded from constraints with resource sets. They get no
/// documents of their own, because the original constraint is written instead.
struct ExpandedConstraintNames {
    orders: BTreeSet<String>,
    colocations: BTreeSet<String>,
}

impl ExpandedConstraintNames {
    fn new(spec: &Spec, sets: &ResourceSetConstraints) -> Self {
        let mut expanded_names = Self { orders: BTreeSet::new(), colocations: BTreeSet::new() };
        for (name, sets) in &sets.orders {
            expanded_names.orders.extend(names_of_expanded_constraints(&spec.orders, name, &sets.pairs()));
        }
        for (name, sets) in &sets.colocations {
            let pairs = sets.pairs(|dependent| spec.influence_of(dependent));
            expanded_names.colocations.extend(names_of_expanded_constraints(&spec.colocations, name, &pairs));
        }
        expanded_names
    }
}

/// A constraint with resource sets expands to `pairs`. Returns the keys (`name` or `name.N`) under which `constraints`
/// stores those pairs.
fn names_of_expanded_constraints<T: PartialEq>(
    constraints: &BTreeMap<String, T>,
    name: &str,
    pairs: &[T],
) -> Vec<String> {
    let mut candidates = entries_with_numbered_name(constraints, name);
    let mut names = Vec::new();
    for pair in pairs {
        let Some((pair_name, _)) = candidates.find(|(_, constraint)| *constraint == pair) else { break };
        names.push(pair_name.clone());
    }
    names
}

/// The entries of `map` whose key is `name` or `name.N`, in the order of N. They are the pairs that one constraint with
/// resource sets expanded to.
fn entries_with_numbered_name<'s, T>(
    map: &'s BTreeMap<String, T>,
    name: &str,
) -> impl Iterator<Item = (&'s String, &'s T)> {
    let prefix = format!("{name}.");
    let mut numbered_entries = Vec::new();
    for (key, value) in map.range(prefix.clone()..) {
        let Some(suffix) = key.strip_prefix(&prefix) else { break };
        if let Ok(number) = suffix.parse::<usize>() {
            numbered_entries.push((number, (key, value)));
        }
    }
    numbered_entries.sort_by_key(|(number, _)| *number);
    map.get_key_value(name).into_iter().chain(numbered_entries.into_iter().map(|(_, part)| part))
}

fn order_side_to_json(end: &OrderEnd) -> Value {
    object_without_empty_fields([
        ("resource", json!(end.resource)),
        ("action", null_if_default(end.action, defaults::ORDER_ACTION)),
    ])
}

fn order_to_json(order: &Order) -> Value {
    let mut first = order_side_to_json(&order.first);
    if !order.alternatives.is_empty() {
        let any_of: Vec<&ResourceId> =
            std::iter::once(&order.first).chain(&order.alternatives).map(|end| &end.resource).collect();
        first = object_without_empty_fields([
            ("anyOf", json!(any_of)),
            ("action", null_if_default(order.first.action, defaults::ORDER_ACTION)),
        ]);
    }
    if order.any_copy {
        first["anyCopy"] = json!(true);
    }
    object_without_empty_fields([
        ("first", first),
        ("then", order_side_to_json(&order.then)),
        ("strength", null_if_default(order.strength, defaults::ORDER_STRENGTH)),
        ("symmetric", null_if_default(order.symmetric, defaults::order_is_symmetric(order.strength))),
    ])
}

fn order_resource_set_to_json(set: &OrderSet) -> Value {
    object_without_empty_fields([
        ("members", json!(set.members)),
        ("sequential", null_if_default(set.sequential, defaults::CONSTRAINT_SET_IS_SEQUENTIAL)),
        ("requireAll", null_if_default(set.require_all, defaults::CONSTRAINT_SET_REQUIRES_ALL)),
        ("action", null_if_default(set.action, defaults::ORDER_ACTION)),
    ])
}

fn order_with_sets_to_json(sets: &OrderSets) -> Value {
    object_without_empty_fields([
        ("sets", sets.sets.iter().filter(|set| !set.members.is_empty()).map(order_resource_set_to_json).collect()),
        ("strength", null_if_default(sets.strength, defaults::ORDER_STRENGTH)),
        ("symmetric", null_if_default(sets.symmetric, defaults::order_is_symmetric(sets.strength))),
    ])
}

fn weight_to_json(strength: Strength, weight: u32) -> Value {
    match strength {
        Strength::Preferred | Strength::Avoid if weight >= Score::INFINITY.value().unsigned_abs() => json!("Infinite"),
        Strength::Preferred | Strength::Avoid => null_if_default(weight, defaults::WEIGHT),
        Strength::Required | Strength::Forbidden => Value::Null,
    }
}

fn colocation_to_json(colocation: &Colocation, spec: &Spec) -> Value {
    object_without_empty_fields([
        ("resource", json!(colocation.resource.resource)),
        ("role", json!(colocation.resource.role)),
        (
            "with",
            object_without_empty_fields([
                ("resource", json!(colocation.with.resource)),
                ("role", json!(colocation.with.role)),
            ]),
        ),
        ("strength", null_if_default(colocation.strength, defaults::STRENGTH)),
        ("weight", weight_to_json(colocation.strength, colocation.weight)),
        ("nodeLabel", json!(colocation.node_label)),
        ("influence", null_if_default(colocation.influence, spec.influence_of(&colocation.resource.resource))),
    ])
}

/// The manifest fields of one resource set of a colocation. The set's strength is written only if it differs from the
/// strength of the whole constraint.
fn colocation_resource_set_to_json(set: &ColocationSet, sets: &ColocationSets) -> Value {
    let own_strength = set.strength.filter(|own_strength| *own_strength != (sets.strength, sets.weight));
    object_without_empty_fields([
        ("members", json!(set.members)),
        ("sequential", null_if_default(set.sequential, defaults::CONSTRAINT_SET_IS_SEQUENTIAL)),
        ("role", json!(set.role)),
        ("strength", json!(own_strength.map(|(strength, _)| strength))),
        ("weight", own_strength.map_or(Value::Null, |(strength, own_weight)| weight_to_json(strength, own_weight))),
    ])
}

fn colocation_with_sets_to_json(sets: &ColocationSets) -> Value {
    let non_empty_sets = sets.sets.iter().filter(|set| !set.members.is_empty());
    object_without_empty_fields([
        ("sets", non_empty_sets.map(|set| colocation_resource_set_to_json(set, sets)).collect()),
        ("strength", null_if_default(sets.strength, defaults::STRENGTH)),
        ("weight", weight_to_json(sets.strength, sets.weight)),
        ("nodeLabel", json!(sets.node_label)),
        ("influence", json!(sets.influence)),
    ])
}

fn location_to_json(location: &Location) -> Value {
    let nodes = match &location.nodes {
        NodeSelector::Names(names) => json!(names),
        NodeSelector::Labels(labels) => json!({ "matchLabels": labels }),
        NodeSelector::Rule(rule) => json!({ "rule": rule_to_json(rule) }),
    };
    object_without_empty_fields([
        ("resource", json!(location.resource)),
        ("nodes", nodes),
        ("role", json!(location.role)),
        ("strength", null_if_default(location.strength, defaults::STRENGTH)),
        ("weight", weight_to_json(location.strength, location.weight)),
        ("weightFrom", json!(location.weight_from)),
        ("discovery", null_if_default(location.discovery, Discovery::default())),
    ])
}

fn rule_to_json(rule: &Rule) -> Value {
    match rule {
        Rule::All(rules) => json!({ "all": rules_to_json(rules) }),
        Rule::Any(rules) => json!({ "any": rules_to_json(rules) }),
        Rule::Label(comparison) => object_without_empty_fields([
            ("key", json!(comparison.key)),
            ("operator", json!(comparison.operator)),
            ("value", json!(comparison.value)),
            ("as", json!(comparison.compare_as)),
        ]),
        Rule::Between(from, until) => {
            let from = json!(from.as_ref().map(UnixTime::to_string));
            let until = json!(until.as_ref().map(UnixTime::to_string));
            json!({ "between": object_without_empty_fields([("from", from), ("until", until)]) })
        }
        Rule::After(time) => json!({ "after": time.to_string() }),
        Rule::Before(time) => json!({ "before": time.to_string() }),
        Rule::Calendar(fields) => {
            let fields = fields.iter().map(|(field, span)| (field.as_str().to_owned(), json!(span.to_string())));
            json!({ "calendar": fields.collect::<Map<String, Value>>() })
        }
    }
}

fn rules_to_json(rules: &[Rule]) -> Value {
    rules.iter().map(rule_to_json).collect()
}

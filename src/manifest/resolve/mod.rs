//! Converts validated documents to the [`Spec`], filling in defaults and inherited settings.
//!
//! Deliberately absent: checks. This code runs only on manifests without errors.

pub mod constraints;
pub mod file_sets;
mod inherited;
pub mod notify;
pub mod rules;
pub mod topology;

use super::SourceFile;
use super::document::{DocumentTree, ManifestDoc};
use super::schema::raw::{
    Profile, RawBundle, RawChangeWindow, RawClone, RawCluster, RawDuration, RawFencingDevice, RawLocation, RawMount,
    RawName, RawNode, RawPromotable, RawQuantity, RawResource, RawSelector, RawString, RawTicket, RawWatchdog,
};
use super::schema::source::{RawReport, RawSecretFile};
use super::yaml::tree::{SourceSpan, YamlNode};
use constraints::resource_id;
use hafen_model::spec::constraint_sets;
use hafen_model::spec::defaults;
use hafen_model::{
    AgentCatalogue, AgentRef, AgentTraits, Bundle, BundleMount, BundleNetwork, ChangeWindow, CloneSpec, Cluster,
    Colocation, CommitConfirmation, DeviceId, DocumentRef, FailureDetection, FailurePolicy, FencingDevice,
    FencingPolicy, ForgeStatusDestination, GitSource, Group, Kind, LeaseTiming, Location, MonitorDepths,
    NodeDefinition, NodeId, NodeSelector, OnLoss, OpName, OperationSettings, Order, Origin, Pair, Promotable,
    QuorumLoss, Requires, Resource, ResourceId, SecretFile, SignatureRule, Signers, SiteCertificate, Spec, Ticket,
};
use std::collections::BTreeMap;
use std::time::Duration;
use topology::ResourceTopology;

pub use inherited::InheritedSettingsChain;

/// The YAML node of the signature rule with this index in a Cluster document.
pub fn signature_rule_node(doc: &ManifestDoc, index: usize) -> Option<&YamlNode> {
    doc.root.get_path(&["spec", "signatures", &index.to_string()])
}

/// The source span of a signature rule in its document.
pub fn signature_rule_span(doc: &ManifestDoc, index: usize) -> SourceSpan {
    signature_rule_node(doc, index).map_or_else(|| doc.name_span(), YamlNode::short_span)
}

/// Builds the spec from manifests that have no errors. Returns `None` only if there is no Cluster document, which is
/// itself an error.
pub fn resolve(
    tree: &DocumentTree,
    topology: &ResourceTopology,
    files: &[&SourceFile],
    catalogue: &AgentCatalogue,
) -> Option<Spec> {
    let (cluster_doc, raw_cluster) = tree.clusters().next()?;
    let mut cluster = resolve_cluster(&cluster_doc.name, raw_cluster);
    cluster.signatures = resolve_signature_rules(cluster_doc, raw_cluster, files);
    for (doc, _) in tree.devices().filter(|(_, raw)| raw.saved_memory == Some(false)) {
        cluster.devices_without_saved_memory.insert(DeviceId::new(doc.name.as_str()));
    }
    let mut spec = Spec {
        nodes: tree.nodes().map(|(doc, raw)| (NodeId::new(doc.name.as_str()), resolve_node(doc, raw))).collect(),
        devices: tree.devices().map(|(doc, raw)| (DeviceId::new(doc.name.as_str()), resolve_device(raw))).collect(),
        orders: resolve_orders(tree),
        locations: tree.locations().map(|(doc, raw)| (doc.name.clone(), resolve_location(raw))).collect(),
        tickets: tree.tickets().map(|(doc, raw)| (doc.name.clone(), resolve_ticket(raw))).collect(),
        origins: document_origins(tree, files),
        agents: agent_traits(tree, catalogue),
        // The caller fills in the file sets and guests later, because they depend on the secrets, which are not in the
        // spec yet.
        ..Spec::new(cluster)
    };
    add_services(&mut spec, tree, topology);
    spec.colocations = resolve_colocations(tree, &spec);
    Some(spec)
}

/// Adds the resources, groups, clones and bundles.
fn add_services(spec: &mut Spec, tree: &DocumentTree, topology: &ResourceTopology) {
    // Every resource, group, clone and bundle has a position in declaration order, so the lookups below cannot fail.
    let position_by_name = tree.resource_declaration_order();
    for (doc, raw) in tree.resources() {
        let id = ResourceId::new(doc.name.as_str());
        let settings = InheritedSettingsChain::for_resource(tree, topology, &doc.name, raw);
        let depths = settings.depths();
        if depths != MonitorDepths::default() {
            spec.depths.insert(id.clone(), depths);
        }
        if let Some(mut resource) = resolve_resource(raw, &settings, &spec.cluster, position_by_name[id.as_str()]) {
            if !raw.waits_for_fencing() {
                resource.requires = Requires::Quorum;
                // Another node takes over whatever this one does, so a default of the Cluster cannot keep it running.
                if resource.quorum_loss != QuorumLoss::Fence {
                    resource.quorum_loss = QuorumLoss::Stop;
                }
                spec.stateless.insert(id.clone());
            }
            spec.resources.insert(id, resource);
        }
    }
    for (doc, raw) in tree.groups() {
        let group =
            Group { members: raw.members.iter().map(resource_id).collect(), rank: position_by_name[doc.name.as_str()] };
        spec.groups.insert(ResourceId::new(doc.name.as_str()), group);
    }
    for (doc, raw) in tree.clones() {
        spec.clones.insert(ResourceId::new(doc.name.as_str()), resolve_clone(raw, position_by_name[doc.name.as_str()]));
    }
    for (doc, raw) in tree.bundles() {
        let id = ResourceId::new(doc.name.as_str());
        let settings = InheritedSettingsChain::for_bundle(tree, raw);
        let bundle = resolve_bundle(raw, position_by_name[id.as_str()]);
        let placeholder_agent = AgentRef::Foreign { class: "other".into(), provider: None, name: String::new() };
        let expanded_bundle =
            bundle.expand(&id, &resource_with_inherited_settings(placeholder_agent, &settings, &spec.cluster));
        spec.resources.extend(expanded_bundle.parts);
        spec.groups.extend([expanded_bundle.group]);
        spec.clones.insert(id.clone(), expanded_bundle.clone);
        spec.bundles.insert(id, bundle);
    }
}

/// The properties that the metadata gives for each agent that a resource uses. Agents that have only the default
/// properties are left out.
fn agent_traits(tree: &DocumentTree, catalogue: &AgentCatalogue) -> BTreeMap<AgentRef, AgentTraits> {
    let agents = tree.resources().filter_map(|(_, raw)| {
        let agent: AgentRef = raw.agent.parse().ok()?;
        let traits_from_metadata = || Some(catalogue.metadata.get(&raw.agent)?.traits(&raw.agent));
        let traits = agent.built_in_traits().or_else(traits_from_metadata).or_else(|| agent.address_traits())?;
        Some((agent, traits))
    });
    agents.filter(|(_, traits)| *traits != AgentTraits::default()).collect()
}

pub fn duration_or_default(time: Option<RawDuration>, default: Duration) -> Duration {
    time.map_or(default, |time| time.0)
}
fn string_map(map: &Option<BTreeMap<String, RawString>>) -> BTreeMap<String, String> {
    map.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone())).collect()
}
fn number_map(map: &Option<BTreeMap<String, RawQuantity>>) -> BTreeMap<String, i64> {
    map.iter().flatten().map(|(key, value)| (key.clone(), value.0)).collect()
}

/// The file, line and column of each document's name. Scenarios are left out, because a cluster does not read them.
fn document_origins(tree: &DocumentTree, files: &[&SourceFile]) -> BTreeMap<DocumentRef, Origin> {
    let mut origins = BTreeMap::new();
    for doc in tree.docs.iter().filter(|doc| doc.kind != Kind::Scenario) {
        origins.insert(DocumentRef { kind: doc.kind, name: doc.name.clone() }, doc.name_span().origin(files, doc.file));
    }
    origins
}

fn resolve_cluster(name: &str, raw: &RawCluster) -> Cluster {
    let defaults = Cluster::new(name);
    let fencing = raw.fencing.as_ref();
    Cluster {
        detection: failure_detection(raw),
        fencing: FencingPolicy {
            enabled: fencing.and_then(|raw| raw.enabled).unwrap_or(defaults.fencing.enabled),
            timeout: duration_or_default(fencing.and_then(|raw| raw.timeout), defaults.fencing.timeout),
            action: fencing.and_then(|raw| raw.action).unwrap_or(defaults.fencing.action),
            require_tested: fencing.and_then(|raw| raw.require_tested).unwrap_or(defaults.fencing.require_tested),
            max_fences: fencing.and_then(|raw| raw.max_fences).unwrap_or(defaults.fencing.max_fences),
            assume_off: fencing.and_then(|raw| raw.assume_off).map(|time| time.0),
            when: fencing.and_then(|raw| raw.when).unwrap_or(defaults.fencing.when),
        },
        quorum_loss: raw.quorum_loss.unwrap_or(defaults.quorum_loss),
        join_grace: duration_or_default(raw.join_grace, defaults.join_grace),
        max_removals: raw.max_removals.unwrap_or(defaults.max_removals),
        symmetric: raw.symmetric.unwrap_or(defaults.symmetric),
        source: raw.source.as_ref().map(|raw| GitSource {
            url: raw.url.clone(),
            branch: raw.branch.clone().unwrap_or_else(|| defaults::SOURCE_BRANCH.into()),
            path: raw.path.clone().unwrap_or_default(),
            interval: duration_or_default(raw.interval, defaults::SOURCE_INTERVAL),
            webhook: raw.webhook.as_ref().map(|webhook| secret_file(&webhook.secret)),
            report: raw.report.as_ref().map(|raw| resolve_forge_report_settings(name, raw)),
        }),
        placement: raw.placement.unwrap_or(defaults.placement),
        scoring: raw.scoring.unwrap_or(defaults.scoring),
        pair: raw.pair.as_ref().map(|raw| Pair {
            delay: duration_or_default(
                raw.delay,
                if raw.disk.is_some() { Pair::DEFAULT_DELAY_WITH_DISK } else { Pair::DEFAULT_DELAY },
            ),
            disk: raw.disk.clone(),
            ping: raw.ping.iter().flatten().map(|address| address.0).collect(),
        }),
        notify: notify::notify_settings(raw),
        ping: raw.ping.iter().flatten().map(|address| address.0).collect(),
        tls: raw.tls.as_ref().map(|raw| SiteCertificate {
            certificate_file: raw.certificate.file.clone(),
            key_file: raw.key.as_ref().unwrap_or(&raw.certificate).file.clone(),
        }),
        watchdog: lease_timing(raw),
        survive: raw.survive.unwrap_or(defaults.survive),
        drift_policy: raw.drift_policy.unwrap_or(defaults.drift_policy),
        change_windows: raw.change_windows.iter().flatten().map(resolve_change_window).collect(),
        confirmation: raw.confirmation.as_ref().map(|raw| CommitConfirmation {
            deadline: duration_or_default(raw.deadline, CommitConfirmation::DEFAULT_DEADLINE),
            healthy_duration: duration_or_default(raw.stable, CommitConfirmation::DEFAULT_HEALTHY_DURATION),
            by: raw.by.unwrap_or_default(),
        }),
        // `resolve` fills in the signatures, because each rule needs its source location.
        ..defaults
    }
}

fn resolve_change_window(raw: &RawChangeWindow) -> ChangeWindow {
    ChangeWindow {
        days: raw.days.iter().flatten().copied().collect(),
        from: raw.from.0,
        to: raw.to.0,
        zone: raw.time_zone.as_ref().map_or_else(|| "UTC".to_owned(), |zone| zone.0.clone()),
    }
}

fn resolve_signature_rules(doc: &ManifestDoc, raw: &RawCluster, files: &[&SourceFile]) -> Vec<SignatureRule> {
    let file = files.get(doc.file).map_or(String::new(), |file| file.path.clone());
    let mut rules = Vec::new();
    for (index, raw) in raw.signatures.iter().flatten().enumerate() {
        let span = signature_rule_span(doc, index);
        rules.push(SignatureRule {
            paths: raw.paths.clone(),
            require: raw.require.unwrap_or_default(),
            signers: Signers {
                ssh: raw.signers.ssh.clone().unwrap_or_default(),
                gpg: raw.signers.gpg.clone().unwrap_or_default(),
                files: raw.signers.files.clone().unwrap_or_default(),
            },
            origin: Origin { file: file.clone(), line: span.line, column: span.column },
        });
    }
    rules
}

fn secret_file(raw: &RawSecretFile) -> SecretFile {
    SecretFile { file: raw.file.clone() }
}

fn resolve_forge_report_settings(cluster_name: &str, raw: &RawReport) -> ForgeStatusDestination {
    ForgeStatusDestination {
        provider: raw.provider,
        url: raw.url.clone().or_else(|| raw.provider.default_url().map(str::to_owned)).unwrap_or_default(),
        project: raw.project.clone(),
        token: secret_file(&raw.token),
        context: raw.context.clone().unwrap_or_else(|| defaults::commit_status_context(cluster_name)),
        target_url: raw.target_url.clone(),
        ca: raw.ca.clone(),
    }
}

fn failure_detection(cluster: &RawCluster) -> FailureDetection {
    let Some(raw) = &cluster.detection else { return FailureDetection::DEFAULT };
    match raw.profile {
        Some(Profile::Fast) => FailureDetection::FAST,
        Some(Profile::Default) | None => FailureDetection {
            heartbeat: duration_or_default(raw.heartbeat, FailureDetection::DEFAULT.heartbeat),
            suspect_after: duration_or_default(raw.suspect_after, FailureDetection::DEFAULT.suspect_after),
        },
    }
}

/// The Cluster's `watchdog` settings (the lease duration and related timeouts), with defaults filled in. They grow with
/// `suspectAfter`, so that a gap or a pause which makes no node suspect stops no service either.
pub fn lease_timing(cluster: &RawCluster) -> LeaseTiming {
    let no_settings = RawWatchdog::default();
    let raw = cluster.watchdog.as_ref().unwrap_or(&no_settings);
    if raw.lease_ttl.is_some() {
        return lease_timing_with_defaults(raw, LeaseTiming::SHORT);
    }
    let extra_time = failure_detection(cluster).suspect_after.saturating_sub(FailureDetection::DEFAULT.suspect_after);
    let defaults = LeaseTiming {
        self_stop_after: LeaseTiming::DEFAULT.self_stop_after.saturating_add(extra_time),
        timeout: LeaseTiming::DEFAULT.timeout.saturating_add(extra_time),
        ..LeaseTiming::DEFAULT
    };
    let mut timing = lease_timing_with_defaults(raw, defaults);
    if !extra_time.is_zero() {
        timing.lease_ttl = timing.lease_ttl.max(timing.min_lease_ttl());
    }
    timing
}

fn lease_timing_with_defaults(raw: &RawWatchdog, defaults: LeaseTiming) -> LeaseTiming {
    LeaseTiming {
        lease_ttl: duration_or_default(raw.lease_ttl, defaults.lease_ttl),
        self_stop_after: duration_or_default(raw.self_stop_after, defaults.self_stop_after),
        stop_budget: duration_or_default(raw.stop_budget, defaults.stop_budget),
        timeout: duration_or_default(raw.timeout, defaults.timeout),
        reset_latency: duration_or_default(raw.reset_latency, defaults.reset_latency),
        margin: duration_or_default(raw.margin, defaults.margin),
        drift_ppm: raw.drift_ppm.unwrap_or(defaults.drift_ppm),
    }
}

fn resolve_node(doc: &ManifestDoc, raw: &RawNode) -> NodeDefinition {
    NodeDefinition {
        role: raw.role(),
        connection: raw.connection.as_ref().map(resource_id),
        addresses: raw.addresses.iter().flatten().map(|address| address.0).collect(),
        labels: doc.labels.clone(),
        capacity: number_map(&raw.capacity),
        fencing: raw.fencing.iter().flatten().map(|fencing_level| device_ids(fencing_level)).collect(),
    }
}

fn device_ids(names: &[RawName]) -> Vec<DeviceId> {
    names.iter().map(|name| DeviceId::new(name.0.as_str())).collect()
}

/// The device with its defaults filled in, but without its secrets.
pub fn resolve_device(raw: &RawFencingDevice) -> FencingDevice {
    let defaults = FencingDevice::new(raw.agent.as_str());
    FencingDevice {
        params: string_map(&raw.params),
        targets: string_map(&raw.targets).into_iter().map(|(node, plug)| (NodeId::new(node), plug)).collect(),
        timeout: duration_or_default(raw.timeout, defaults.timeout),
        delay: duration_or_default(raw.delay, defaults.delay),
        retries: raw.retries.unwrap_or(defaults.retries),
        check_interval: duration_or_default(raw.check, defaults.check_interval),
        // `check::secret_refs` fills in the secrets.
        ..defaults
    }
}

/// The bundle's settings, with defaults filled in. It is not yet expanded into resources.
pub fn resolve_bundle(raw: &RawBundle, rank: u32) -> Bundle {
    let container = &raw.container;

    let network = raw.network.as_ref().map(|raw| BundleNetwork {
        address: raw.address.as_ref().map(|address| address.0),
        prefix: raw.prefix.and_then(|prefix| prefix.try_into().ok()),
        interface: raw.interface.clone(),
        port: raw.port.and_then(|port| port.try_into().ok()),
        mode: raw.mode.clone(),
        publish: raw.publish.iter().flatten().map(|port| port.0.clone()).collect(),
    });
    Bundle {
        runtime: container.runtime,
        image: container.image.clone(),
        replicas: container.replicas(),
        per_host: container.per_host.unwrap_or(defaults::BUNDLE_REPLICAS_PER_HOST),
        promoted: container.promoted,
        run_options: container.run_options.clone().unwrap_or_default(),
        command: container.command.clone(),
        network: network.unwrap_or_default(),
        storage: raw.storage.iter().flatten().map(resolve_mount).collect(),
        resource: raw.resource.as_ref().map(resource_id),
        interleave: raw.interleave.unwrap_or(false),
        scores: raw.scores_of.unwrap_or_default(),
        rank,
    }
}

fn resolve_mount(raw: &RawMount) -> BundleMount {
    BundleMount {
        from: raw.from.clone(),
        to: raw.to.clone(),
        per_replica: raw.per_replica.unwrap_or(false),
        options: raw.options.clone().unwrap_or_default(),
    }
}

/// Converts a Resource document to the model. Returns `None` only for an invalid agent name, which the schema check has
/// already refused.
fn resolve_resource(
    raw: &RawResource,
    settings: &InheritedSettingsChain,
    cluster: &Cluster,
    rank: u32,
) -> Option<Resource> {
    Some(Resource {
        params: string_map(&raw.params),
        utilization: number_map(&raw.utilization),
        rank,
        inside: raw.inside.as_ref().map(resource_id),
        max_outage: raw.max_outage.map(|time| time.0),
        ..resource_with_inherited_settings(raw.agent.parse().ok()?, settings, cluster)
    })
}

/// Builds a [`Resource`] with all inheritable settings resolved. Fields that cannot be inherited, such as `params`,
/// have their defaults.
fn resource_with_inherited_settings(agent: AgentRef, settings: &InheritedSettingsChain, cluster: &Cluster) -> Resource {
    let is_fencing_enabled = cluster.fencing.enabled;
    let defaults = Resource::new(agent);
    let default_requires = defaults::requires(is_fencing_enabled);
    Resource {
        operations: resource_operations(settings, &defaults.agent, is_fencing_enabled),
        failure: FailurePolicy {
            threshold: settings.failure_threshold().unwrap_or(defaults.failure.threshold),
            timeout: settings.failure_timeout().unwrap_or(defaults.failure.timeout),
        },
        stickiness: settings.first_configured_value(|inherited| inherited.stickiness).unwrap_or(defaults.stickiness),
        priority: settings.first_configured_value(|inherited| inherited.priority).unwrap_or(defaults.priority),
        target_role: settings.first_configured_value(|inherited| inherited.target_role).unwrap_or(defaults.target_role),
        managed: settings.first_configured_value(|inherited| inherited.managed).unwrap_or(defaults.managed),
        maintenance: settings.first_configured_value(|inherited| inherited.maintenance).unwrap_or(defaults.maintenance),
        requires: settings.first_configured_value(|inherited| inherited.requires).unwrap_or(default_requires),
        quorum_loss: settings.quorum_loss().unwrap_or(cluster.quorum_loss),
        migratable: settings.first_configured_value(|inherited| inherited.migratable).unwrap_or(defaults.migratable),
        multiple_active: settings
            .first_configured_value(|inherited| inherited.multiple_active)
            .unwrap_or(defaults.multiple_active),
        influence: settings.first_configured_value(|inherited| inherited.influence).unwrap_or(defaults.influence),
        ..defaults
    }
}

/// The settings of a resource's operations. Start, stop and monitor are always included; other operations only if they
/// are configured.
fn resource_operations(
    settings: &InheritedSettingsChain,
    agent: &AgentRef,
    is_fencing_enabled: bool,
) -> BTreeMap<OpName, OperationSettings> {
    const ALL_OPERATIONS: [OpName; 10] = [
        OpName::Start,
        OpName::Stop,
        OpName::Monitor,
        OpName::MonitorPromoted,
        OpName::Promote,
        OpName::Demote,
        OpName::Notify,
        OpName::MigrateTo,
        OpName::MigrateFrom,
        OpName::Reload,
    ];
    let mut operations = BTreeMap::new();
    for name in ALL_OPERATIONS {
        let configured_operation = settings.operation(name);
        if configured_operation.is_none() && !matches!(name, OpName::Start | OpName::Stop | OpName::Monitor) {
            continue;
        }
        let defaults = OperationSettings {
            timeout: OperationSettings::default_timeout(agent, name),
            ..OperationSettings::new(name, is_fencing_enabled)
        };
        let interval = configured_operation.as_ref().and_then(|operation| operation.interval);
        let operation = OperationSettings {
            // Only monitors are repeated. An interval for another operation has no effect (HA0514).
            interval: if defaults.interval.is_zero() {
                defaults.interval
            } else {
                duration_or_default(interval, defaults.interval)
            },
            timeout: duration_or_default(
                configured_operation.as_ref().and_then(|operation| operation.timeout),
                defaults.timeout,
            ),
            on_fail: configured_operation.and_then(|operation| operation.on_fail).unwrap_or(defaults.on_fail),
        };
        operations.insert(name, operation);
    }
    operations
}

fn resolve_promotable(raw: RawPromotable) -> Promotable {
    Promotable {
        max: raw.max.unwrap_or(defaults::PROMOTABLE.max),
        per_node: raw.per_node.unwrap_or(defaults::PROMOTABLE.per_node),
    }
}

fn resolve_clone(raw: &RawClone, rank: u32) -> CloneSpec {
    let defaults = CloneSpec::new(resource_id(&raw.resource));
    CloneSpec {
        max: raw.max,
        per_node: raw.per_node.unwrap_or(defaults.per_node),
        promotable: raw.promotable.map(resolve_promotable),
        notify: raw.notify.unwrap_or(defaults.notify),
        interleave: raw.interleave.unwrap_or(defaults.interleave),
        ordered: raw.ordered.unwrap_or(defaults.ordered),
        globally_unique: raw.globally_unique.unwrap_or(defaults.globally_unique),
        rank,
        min_running: raw.enough,
        ..defaults
    }
}

fn resolve_orders(tree: &DocumentTree) -> BTreeMap<String, Order> {
    let mut orders = BTreeMap::new();
    for (doc, raw) in tree.orders() {
        constraint_sets::insert_with_numbered_names(&mut orders, &doc.name, constraints::expand_order_to_pairs(raw));
    }
    orders
}

fn resolve_colocations(tree: &DocumentTree, spec: &Spec) -> BTreeMap<String, Colocation> {
    let mut colocations = BTreeMap::new();
    for (doc, raw) in tree.colocations() {
        constraint_sets::insert_with_numbered_names(
            &mut colocations,
            &doc.name,
            constraints::expand_colocation_to_pairs(raw, |dependent| spec.influence_of(dependent)),
        );
    }
    colocations
}

fn resolve_location(raw: &RawLocation) -> Location {
    let (strength, weight) = constraints::strength_and_weight(raw.strength, raw.weight);
    Location {
        resource: resource_id(&raw.resource),
        nodes: match &raw.nodes {
            RawSelector::Names(names) => {
                NodeSelector::Names(names.iter().map(|name| NodeId::new(name.0.as_str())).collect())
            }
            RawSelector::Nodes(nodes) => match nodes.rule.as_ref().and_then(rules::resolve_rule) {
                Some(rule) => NodeSelector::Rule(rule),
                None => NodeSelector::Labels(string_map(&nodes.match_labels)),
            },
        },
        strength,
        weight,
        role: raw.role,
        weight_from: raw.weight_from.clone(),
        discovery: raw.discovery.unwrap_or_default(),
    }
}

fn resolve_ticket(raw: &RawTicket) -> Ticket {
    Ticket {
        ticket: raw.ticket.clone(),
        resources: raw.resources.iter().map(resource_id).collect(),
        role: raw.role,
        on_loss: raw.on_loss.unwrap_or(OnLoss::default_for(raw.role)),
    }
}

//! Imports a Pacemaker cluster: converts its CIB to a spec and a state of hafen.
//!
//! The import finds out what is configured, what state the cluster is in, and what has no counterpart in hafen. It
//! takes the XML and the current time, and returns a [`CibImport`] with a [`Spec`], a [`State`] and one
//! [`ImportOmission`] for each thing that was left out.
//!
//! Invariants: no input causes a panic, and the result is deterministic. Everything in the CIB that the import ignores
//! is reported, unless `known_names` lists it as harmless.
//!
//! This crate does not plan. An imported state only repeats what the CIB says. It is never used as evidence that a
//! service is down.
//!
//! The modules, in reading order:
//!
//! - `xml` parses the text, and `detect_format` identifies files that are not a CIB.
//! - `renames` replaces names that hafen does not allow.
//! - `values` parses single values.
//! - `config` reads the `configuration` section into a spec.
//! - `status` reads the `status` section into a state.
//! - `unsupported` reports what `known_names` does not list, and `loss` collects everything that is left out.
//! - `manifests` writes the spec as documents.

mod config;
mod detect_format;
mod known_names;
mod loss;
pub mod manifests;
mod renames;
mod status;
#[cfg(test)]
mod tests;
mod unsupported;
mod values;
mod xml;

pub use config::constraints::ResourceSetConstraints;
pub use config::transient::TemporaryConstraint;
pub use loss::ImportOmission;
pub use xml::{MAX_XML_BYTES, XmlError, XmlErrorKind};

use config::bundles::BundleLayout;
use config::constraints::ConstraintReader;
use config::fencing::{fencing_levels, read_fence_devices};
use config::location::LocationReader;
use config::options::{CibOptions, IdRefResolver};
use config::resources::{CibClusterSettings, CibResources, ResourceReader};
use config::rules::{CibNodeProperties, CibRuleInput};
use hafen_model::{
    BundlePart, Cluster, FenceWhen, FencingAction, FencingPolicy, NodeDefinition, NodeId, NodeRole, Placement,
    QuorumLoss, Score, Scoring, Spec,
};
use hafen_state::{Leader, OverrideScope, State};
use loss::OmissionCollector;
use renames::sanitize_name;
use status::StatusReader;
use status::nodes::ImportedNode;
use std::collections::BTreeMap;
use std::time::Duration;
use xml::{XmlElement, XmlTree};

/// A CIB, converted to a spec and a state.
#[derive(Debug, Clone)]
pub struct CibImport {
    pub spec: Spec,
    pub state: State,
    pub losses: Vec<ImportOmission>,
    /// The order and colocation constraints that use resource sets, in their original form.
    pub sets: ResourceSetConstraints,
    /// Temporary constraints, such as those of `crm_resource --move`. `spec` includes them, because they are in force
    /// now.
    pub temporary_constraints: Vec<TemporaryConstraint>,
}

impl CibImport {
    /// The spec without the temporary constraints.
    pub fn spec_without_temporary_constraints(&self) -> Spec {
        let mut spec = self.spec.clone();
        spec.locations.retain(|name, _| {
            !self.temporary_constraints.iter().any(|constraint| constraint.is_source_of_location(name))
        });
        spec
    }

    /// The state to use with [`CibImport::spec_without_temporary_constraints`]. It contains the temporary moves and
    /// bans as overrides.
    pub fn state_with_overrides(&self) -> State {
        let mut state = self.state.clone();
        for constraint in &self.temporary_constraints {
            if constraint.expires_ms.is_some_and(|end| end <= state.now_ms) {
                continue;
            }
            for (resource, kind) in &constraint.overrides {
                let scope = OverrideScope::Resource(resource.clone());
                status::add_override(&mut state, scope, kind.clone(), "moved by hand", constraint.expires_ms);
            }
        }
        state
    }

    /// Whether something was left out that can change a plan.
    pub fn has_plan_changing_omission(&self) -> bool {
        self.losses.iter().any(|loss| loss.changes_plan)
    }
}

/// Pacemaker's default of `fencing-timeout`.
const DEFAULT_FENCING_TIMEOUT_MS: u64 = 60_000;

/// The note for a CIB that has no `status` section.
const NO_STATUS_MESSAGE: &str = "this file holds no status (the file of a node never does): planned as if all nodes were up and \
                         nothing ran; `cibadmin --query` has both";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Xml(#[from] XmlError),
    #[error("this is {what}, not a CIB")]
    Other { what: &'static str },
    #[error("the root element is `{found}`, not `cib`")]
    NotACib { found: String },
    #[error("the CIB has no `configuration`")]
    NoConfiguration,
}

/// Reads a CIB. `now` is in seconds since 1970. Rules with dates and the expiry of failures depend on it.
pub fn import(text: &str, now: Option<i64>) -> Result<CibImport, ImportError> {
    if !text.trim_start().starts_with('<') {
        return Err(ImportError::Other { what: detect_format::describe_non_cib_format(text) });
    }
    let mut tree = XmlTree::parse(text)?;
    let mut losses = OmissionCollector::default();
    renames::rename_invalid_names(&mut tree, &mut losses);
    let root = tree.root();
    let configuration = match root.tag() {
        "cib" => root.child("configuration").ok_or(ImportError::NoConfiguration)?,
        // `cibadmin --query --scope configuration` writes `configuration` as the root element.
        "configuration" => root,
        tag => return Err(ImportError::NotACib { found: tag.chars().take(40).collect() }),
    };
    let bundles = config::bundles::read_bundle_layouts(configuration);
    Ok(convert_cib(text, root, configuration, &bundles, losses, now))
}

/// The parts of a CIB that are read first, and that constraints and histories refer to.
struct ImportContext<'g, 'a> {
    configuration: XmlElement<'a>,
    status: Option<XmlElement<'a>>,
    id_ref_resolver: &'g IdRefResolver<'a>,
    options: &'g CibOptions<'a>,
    services: &'g CibResources<'a>,
    facts: &'g [CibNodeProperties<'a>],
    /// The number of nodes in the `configuration` section. They are the first entries of `facts`; the rest appear only
    /// in the status section.
    configured_node_count: usize,
    bundles: &'a [BundleLayout],
    fencing_enabled: bool,
    now: Option<i64>,
}

fn convert_cib<'a>(
    text: &str,
    root: XmlElement<'a>,
    configuration: XmlElement<'a>,
    bundles: &'a [BundleLayout],
    mut losses: OmissionCollector,
    now: Option<i64>,
) -> CibImport {
    unsupported::report_unimported_content(root, &mut losses);
    config::bundles::report_replicas_over_limit(configuration, &mut losses);
    let id_ref_resolver = IdRefResolver::new(configuration);
    let rule_input = CibRuleInput { now, ..CibRuleInput::default() };
    let crm_config = configuration.child("crm_config");
    let values = crm_config
        .map(|element| id_ref_resolver.merge_nvpair_blocks(element, "cluster_property_set", &rule_input))
        .unwrap_or_default();
    let options = CibOptions(values);
    let fencing_enabled = status::nodes::fencing_enabled(&options);
    let no_quorum_policy = options.get(&["no-quorum-policy"]).unwrap_or("stop");
    // Pacemaker sets `no-quorum-panic` once the partition has had quorum. A partition that never had quorum does not
    // fence itself.
    let had_quorum_before = config::rules::is_true(root.attr("no-quorum-panic"));
    let quorum_loss = match no_quorum_policy {
        "freeze" => QuorumLoss::Freeze,
        "demote" => QuorumLoss::Demote,
        "suicide" | "fence" if fencing_enabled && had_quorum_before => QuorumLoss::Fence,
        _ => QuorumLoss::Stop,
    };
    let status = root.child("status");
    match status {
        None => losses.add_note_about_whole_cib(root, NO_STATUS_MESSAGE),
        Some(status) if status.child("node_state").is_none() => {
            losses.add_harmless_omission(status, "no node is known to be up")
        }
        Some(_) => {}
    }

    let resources = configuration.child("resources");
    let settings = CibClusterSettings {
        fencing_enabled,
        quorum_loss,
        ignores_quorum: no_quorum_policy == "ignore",
        uses_utilization: status::nodes::uses_utilization(&options),
        has_unfencing_provider: resources
            .is_some_and(|element| has_unfencing_device(element, &id_ref_resolver, &rule_input)),
        now,
    };
    let reader = ResourceReader {
        id_ref_resolver: &id_ref_resolver,
        settings,
        bundles,
        templates: BTreeMap::new(),
        rsc_defaults: configuration.child("rsc_defaults"),
        op_defaults: configuration.child("op_defaults"),
        losses: &mut losses,
        services: CibResources::default(),
        last_definition_position: 0,
    };
    let services = match resources {
        Some(resources) => reader.read(resources),
        None => CibResources::default(),
    };
    let dc_uuid = root.attr("dc-uuid");
    let (facts, mut nodes) =
        status::nodes::read_nodes(&id_ref_resolver, configuration, status, &options, dc_uuid, &services, now);
    let configured_node_count = nodes.iter().filter(|node| node.is_configured).count();
    report_dropped_nodes(configuration, &nodes, &mut losses);
    let context = ImportContext {
        configuration,
        status,
        id_ref_resolver: &id_ref_resolver,
        options: &options,
        services: &services,
        facts: &facts,
        configured_node_count,
        bundles,
        fencing_enabled,
        now,
    };
    report_standby_and_maintenance(&context, &nodes, &mut losses);
    let mut spec = build_spec(&context, &nodes, quorum_loss, &mut losses);
    let ConstraintDataOutsideSpec { mut skipped_probes, sets, temporary_constraints } =
        read_constraints(&mut spec, &context, &mut losses);
    config::containers::apply_container_meta_attributes(&mut spec, &services);
    let reader = StatusReader::new(&spec, &context, &mut nodes);
    let mut state = reader.read();
    // On the cluster nodes, Pacemaker probes neither a bundle's remote connection nor the resource inside its
    // containers.
    for layout in bundles {
        for part in [BundlePart::Connection, BundlePart::Inner] {
            let Some(id) = layout.part_id(part) else { continue };
            skipped_probes.extend(facts.iter().map(|node| (id.as_str(), node.name)));
        }
    }
    config::locks::record_skipped_probes(&mut state, &spec, &services, &skipped_probes);
    for element in config::locks::apply_shutdown_locks(&mut spec, &services, &facts, &nodes, &options, &state, now) {
        losses.add_plan_changing_omission(
            element,
            "the resource waits for its node; this is written as the Location `shutdown-lock-NAME`",
        );
    }
    state.tickets = config::tickets::read_ticket_states(root);
    state.leader = facts.iter().find(|node| node.is_dc).map(|node| {
        let incarnation = status::incarnation(node.name);
        Leader { node: NodeId::new(node.name), incarnation, term: 0, may_set_clock: false }
    });
    // Without a `status` section, all nodes are assumed to be up, so the cluster has quorum.
    let has_quorum =
        status.is_none() || root.attr("have-quorum").is_none_or(|value| config::rules::is_true(Some(value)));
    state.without_quorum = !has_quorum && no_quorum_policy != "ignore";
    CibImport { spec, state, losses: losses.finish(text), sets, temporary_constraints }
}

/// Whether a top-level fence device has the meta-attribute `provides=unfencing`.
fn has_unfencing_device<'a>(
    resources: XmlElement<'a>,
    id_ref_resolver: &IdRefResolver<'a>,
    rule_input: &CibRuleInput<'_>,
) -> bool {
    let mut devices = resources.children_named("primitive").filter(|element| element.attr("class") == Some("stonith"));
    devices.any(|element| {
        id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", rule_input).get("provides")
            == Some(&"unfencing")
    })
}

/// Reports the `node` elements that did not become one of `nodes`.
fn report_dropped_nodes(configuration: XmlElement<'_>, nodes: &[ImportedNode<'_>], losses: &mut OmissionCollector) {
    for element in configuration.child("nodes").into_iter().flat_map(|nodes| nodes.children_named("node")) {
        if nodes.iter().any(|node| node.element.index() == element.index()) {
            continue;
        }
        match element.attr("type").unwrap_or("") {
            // A remote node is dropped if no connection resource leads to it, or if it is a bundle node (the inside of
            // a container).
            "remote" => losses.add_harmless_omission(element, "no connection leads there"),
            node_type => {
                losses.add_plan_changing_omission(element, format!("a node of type {node_type} has no counterpart yet"))
            }
        }
    }
}

/// Reports standby and maintenance. In hafen an operator sets them with a command, so manifests do not contain them.
fn report_standby_and_maintenance(
    context: &ImportContext<'_, '_>,
    nodes: &[ImportedNode<'_>],
    losses: &mut OmissionCollector,
) {
    for node in nodes {
        let name = context.facts[node.node_properties_index].name;
        if node.in_standby {
            losses.add_harmless_omission(node.element, format!("drained by hand: `hafen drain {name}` does the same"));
        }
        if node.in_maintenance {
            losses.add_harmless_omission(
                node.element,
                format!("set by hand: `hafen maintenance on --node {name}` does the same"),
            );
        }
    }
    if context.options.bool_or(&["maintenance-mode"], false)
        && let Some(element) = context.configuration.child("crm_config")
    {
        losses
            .add_harmless_omission(element, "`maintenance-mode` is set by hand: `hafen maintenance on` does the same");
    }
}

/// The spec without its constraints.
fn build_spec<'a>(
    context: &ImportContext<'_, 'a>,
    nodes: &[ImportedNode<'a>],
    quorum_loss: QuorumLoss,
    losses: &mut OmissionCollector,
) -> Spec {
    let ImportContext { configuration, status, options, services, .. } = *context;
    // A fence device may name nodes that appear only in the status section. Ignore those nodes, because they get no
    // Node document.
    let configured_nodes = nodes.iter().filter(|node| node.is_configured);
    let node_names: Vec<&str> =
        configured_nodes.clone().map(|node| context.facts[node.node_properties_index].name).collect();
    let fence_devices = read_fence_devices(services, options, status, &node_names, losses);
    let mut definitions = BTreeMap::new();
    for node in configured_nodes {
        let facts = &context.facts[node.node_properties_index];
        let mut definition = NodeDefinition::new(if node.is_remote { NodeRole::Remote } else { NodeRole::Voter });
        if node.is_remote {
            definition.connection = Some(facts.name.into());
        }
        definition.labels = config::options::to_owned_map(&facts.permanent_attrs);
        // `standby` and `maintenance` become overrides in the state, not node labels.
        definition.labels.remove("standby");
        definition.labels.remove("maintenance");
        definition.capacity = node.capacity.clone();
        definition.fencing = fencing_levels(configuration, facts, &fence_devices);
        definitions.insert(NodeId::new(facts.name), definition);
    }
    Spec {
        nodes: definitions,
        resources: services.resources.clone(),
        groups: services.groups.clone(),
        clones: services.clones.clone(),
        bundles: services.bundles.clone(),
        depths: services.depths.clone(),
        files: Default::default(),
        devices: fence_devices.into_iter().map(|(name, fencer)| (name, fencer.device)).collect(),
        ..Spec::new(build_cluster(options, quorum_loss))
    }
}

fn build_cluster(options: &CibOptions<'_>, quorum_loss: QuorumLoss) -> Cluster {
    let action = match options.get(&["fencing-action", "stonith-action"]) {
        Some("off" | "poweroff") => FencingAction::Off,
        Some(_) | None => FencingAction::Reboot,
    };
    let timeout = options.duration_ms(&["fencing-timeout", "stonith-timeout"]);
    Cluster {
        fencing: FencingPolicy {
            enabled: status::nodes::fencing_enabled(options),
            timeout: Duration::from_millis(timeout.unwrap_or(DEFAULT_FENCING_TIMEOUT_MS)),
            action,
            when: FenceWhen::Always,
            ..FencingPolicy::DEFAULT
        },
        quorum_loss,
        symmetric: options.bool_or(&["symmetric-cluster"], true),
        placement: match options.get(&["placement-strategy"]) {
            Some("utilization") => Placement::Utilization,
            Some("balanced") => Placement::Balanced,
            Some("minimal") => Placement::Minimal,
            Some(_) | None => Placement::Spread,
        },
        scoring: Scoring::Pacemaker,
        ..Cluster::new(options.get(&["cluster-name"]).map_or("imported".to_owned(), sanitize_name))
    }
}

/// Maps each CIB tag to the objects that have the tag, and each resource template to the primitives that use it.
/// Constraints may name a tag or a template instead of a resource.
fn members_by_tag_or_template<'a>(
    configuration: XmlElement<'a>,
    services: &CibResources<'a>,
) -> BTreeMap<&'a str, Vec<&'a str>> {
    let tags = configuration.child("tags").into_iter().flat_map(|tags| tags.children_named("tag"));
    let mut members_by_name: BTreeMap<&str, Vec<&str>> =
        tags.map(|tag| (tag.id(), tag.children_named("obj_ref").map(XmlElement::id).collect())).collect();
    let mut template_uses: Vec<(&str, &str, u32)> = Vec::new();
    for (name, primitive) in &services.primitives {
        template_uses
            .extend(primitive.element.attr("template").map(|template| (template, *name, primitive.element.index())));
    }
    template_uses.sort_by_key(|(_, _, position)| *position);
    for (template, name, _) in template_uses {
        members_by_name.entry(template).or_default().push(name);
    }
    members_by_name
}

/// What reading the constraints yields in addition to the Orders, Colocations and Locations in the spec.
struct ConstraintDataOutsideSpec<'a> {
    /// Pairs of a resource and a node on which it is not probed.
    skipped_probes: Vec<(&'a str, &'a str)>,
    sets: ResourceSetConstraints,
    temporary_constraints: Vec<TemporaryConstraint>,
}

/// Adds the constraints to a spec.
fn read_constraints<'a>(
    spec: &mut Spec,
    context: &ImportContext<'_, 'a>,
    losses: &mut OmissionCollector,
) -> ConstraintDataOutsideSpec<'a> {
    let ImportContext { configuration, id_ref_resolver, services, now, .. } = *context;
    let facts = &context.facts[..context.configured_node_count];
    let tags = members_by_tag_or_template(configuration, services);
    let mut constraints = ConstraintReader {
        services,
        tags: &tags,
        losses,
        orders: BTreeMap::new(),
        colocations: BTreeMap::new(),
        sets: ResourceSetConstraints::default(),
        expanded_pair_count: 0,
    };
    let mut location_reader = LocationReader {
        id_ref_resolver,
        nodes: facts,
        bundle_node_names: services.bundle_node_names.clone(),
        now,
        locations: BTreeMap::new(),
        skipped_probes: Vec::new(),
        temporary_constraints: Vec::new(),
    };
    for element in configuration.child("constraints").into_iter().flat_map(XmlElement::children) {
        match element.tag() {
            "rsc_order" => constraints.read_order(element),
            "rsc_colocation" => constraints.read_colocation(element),
            "rsc_location" => location_reader.read_location(element, &mut constraints),
            "rsc_ticket" => constraints.read_ticket(element, &mut spec.tickets),
            tag => constraints
                .losses
                .add_plan_changing_omission(element, format!("constraints of kind {tag} are not known")),
        }
    }
    add_node_health_locations(&mut location_reader, context, constraints.losses);
    spec.orders = constraints.orders;
    spec.colocations = constraints.colocations;
    spec.locations = location_reader.locations;
    ConstraintDataOutsideSpec {
        skipped_probes: location_reader.skipped_probes,
        sets: constraints.sets,
        temporary_constraints: location_reader.temporary_constraints,
    }
}

/// Converts the current node health scores (`node-health-strategy`) to Locations. Resources with
/// `allow-unhealthy-nodes` get none.
fn add_node_health_locations(
    reader: &mut LocationReader<'_, '_>,
    context: &ImportContext<'_, '_>,
    losses: &mut OmissionCollector,
) {
    let mut scores = BTreeMap::new();
    for facts in reader.nodes {
        let score = status::nodes::node_health_score(facts, context.options);
        if score != Score::ZERO {
            scores.insert(facts.name, score);
        }
    }
    if scores.is_empty() {
        return;
    }
    if let Some(element) = context.configuration.child("crm_config") {
        let message = "`node-health-strategy` is written as what it comes to now, in the Locations `health-NAME`";
        losses.add_plan_changing_omission(element, message);
    }
    let services = context.services;
    for name in &services.top_level_resource_ids {
        let allows_unhealthy_nodes = services.primitives_of(name).iter().all(|member| {
            config::rules::is_true(services.primitives[member].meta.get("allow-unhealthy-nodes").copied())
        });
        if !allows_unhealthy_nodes {
            reader.add_locations_by_score(&format!("health-{name}"), name, None, &scores);
        }
    }
}

//! Imports a Pacemaker cluster: converts its CIB to a spec and a state of hafen.
//!
//! The import finds out what is configured, what state the cluster is in, and what has no counterpart in hafen. It
//! takes the XML and the current time, and returns a [`CibImport`] with a [`Spec`], a [`State`] and one
//! [`ImportOmission`] for each thing that was left out.
//!
//! Invariants: no input causes a panic, and the result is deterministic. The readers of the `configuration` section
//! mark each part that they carry into the spec, and all other parts are reported, except for bookkeeping.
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
//! - `leftovers` reports what `config` has not consumed, and `omissions` collects everything that is left out.
//! - `manifests` writes the spec as documents.
//! - `conversion` makes manifests that a cluster can run. It tells the readers in a `scope` what to leave out.
//! - `managed` finds the services that both a Pacemaker and hafen have.

mod config;
mod conversion;
mod detect_format;
mod leftovers;
mod managed;
pub mod manifests;
mod omissions;
mod renames;
mod scope;
mod status;
#[cfg(test)]
mod tests;

mod values;
mod xml;

pub use config::constraints::ResourceSetConstraints;
pub use config::transient::TemporaryConstraint;
pub use conversion::{Conversion, convert};
pub use managed::ManagedServices;
pub use omissions::ImportOmission;
pub use xml::{MAX_XML_BYTES, XmlError, XmlErrorKind};

use config::bundles::BundleLayout;
use config::constraints::{CibTag, ConstraintReader};
use config::fencing::{fencing_levels, read_fence_devices};
use config::location::LocationReader;
use config::nvpairs::NvPairs;
use config::options::IdRefResolver;
use config::resources::{CibClusterSettings, CibResources, ResourceReader};
use config::rules::{CibNodeProperties, CibRuleInput};
use hafen_manifest::Purpose;
use hafen_model::{BundlePart, NodeDefinition, NodeId, NodeRole, QuorumLoss, Score, Spec};
use hafen_state::{Leader, OverrideScope, State};
use omissions::OmissionCollector;
use scope::ImportScope;

use status::StatusReader;
use status::nodes::ImportedNode;
use std::collections::{BTreeMap, BTreeSet};

use xml::{XmlElement, XmlTree};

/// A CIB, converted to a spec and a state.
#[derive(Debug, Clone)]
pub struct CibImport {
    pub spec: Spec,
    pub state: State,
    pub omissions: Vec<ImportOmission>,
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
        self.omissions.iter().any(|omission| omission.changes_plan)
    }
}

/// The note for a CIB that has no `status` section.
const NO_STATUS_MESSAGE: &str = "this file has no status (a node's CIB file never does), so the plan assumes that \
    all nodes are up and no resource is running; `cibadmin --query` includes the status";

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

/// Imports a CIB for planning, with everything that hafen plans but does not run. `now_secs` is the current Unix time,
/// on which rules with dates and the expiry of failures depend.
pub fn import(text: &str, now_secs: Option<i64>) -> Result<CibImport, ImportError> {
    import_with_scope(text, now_secs, &ImportScope::new(Purpose::Plan))
}

fn import_with_scope(text: &str, now_secs: Option<i64>, scope: &ImportScope) -> Result<CibImport, ImportError> {
    if !text.trim_start().starts_with('<') {
        return Err(ImportError::Other { what: detect_format::describe_non_cib_format(text) });
    }
    let mut tree = XmlTree::parse(text)?;
    let mut omissions = OmissionCollector::default();
    renames::rename_invalid_names(&mut tree, &mut omissions);
    let root = tree.root();
    let configuration = match root.tag() {
        "cib" => root.child("configuration").ok_or(ImportError::NoConfiguration)?,
        // `cibadmin --query --scope configuration` writes `configuration` as the root element.
        "configuration" => root,
        tag => return Err(ImportError::NotACib { found: tag.chars().take(40).collect() }),
    };
    let bundles = config::bundles::read_bundle_layouts(configuration);
    Ok(convert_cib(text, root, configuration, &bundles, omissions, now_secs, scope))
}

/// The parts of a CIB that are read first, because constraints and operation histories refer to them.
struct ImportContext<'g, 'a> {
    scope: &'g ImportScope,
    configuration: XmlElement<'a>,
    status: Option<XmlElement<'a>>,
    id_ref_resolver: &'g IdRefResolver<'a>,
    options: &'g NvPairs<'a>,
    cib_resources: &'g CibResources<'a>,
    node_properties: &'g [CibNodeProperties<'a>],
    /// The number of nodes in the `configuration` section. They are the first entries of `node_properties`; the rest
    /// appear only in the status section.
    configured_node_count: usize,
    bundles: &'a [BundleLayout],
    is_fencing_enabled: bool,
    now_secs: Option<i64>,
}

fn convert_cib<'a>(
    text: &str,
    root: XmlElement<'a>,
    configuration: XmlElement<'a>,
    bundles: &'a [BundleLayout],
    mut omissions: OmissionCollector,
    now_secs: Option<i64>,
    scope: &ImportScope,
) -> CibImport {
    status::unsupported::report_unknown_names(root, &mut omissions);

    config::bundles::report_replicas_over_limit(configuration, &mut omissions);
    let id_ref_resolver = IdRefResolver::new(configuration);
    let rule_input = CibRuleInput { now_secs, ..CibRuleInput::default() };
    let crm_config = configuration.child("crm_config");
    let options = crm_config
        .map(|element| id_ref_resolver.merge_nvpair_blocks(element, "cluster_property_set", &rule_input))
        .unwrap_or_default();

    let is_fencing_enabled = status::nodes::is_fencing_enabled(&options);
    let no_quorum_policy = options.get(&["no-quorum-policy"]).unwrap_or("stop").to_ascii_lowercase();
    // Pacemaker sets `no-quorum-panic` once the partition has had quorum. A partition that never had quorum does not
    // fence itself. That says nothing about the future of a running cluster.
    let had_quorum_before = config::rules::is_true(root.attr("no-quorum-panic"));
    let can_fence_itself = is_fencing_enabled && (had_quorum_before || scope.is_for_running());
    let quorum_loss = config::cluster::read_quorum_loss(&options, can_fence_itself, &mut omissions);
    let status = root.child("status");
    match status {
        None => omissions.add_note_about_whole_cib(root, NO_STATUS_MESSAGE),
        Some(status) if status.child("node_state").is_none() => {
            omissions.add_harmless_omission(status, "no node is known to be up")
        }
        Some(_) => {}
    }

    let resources = configuration.child("resources");
    let settings = CibClusterSettings {
        is_fencing_enabled,
        quorum_loss,
        ignores_quorum: no_quorum_policy == "ignore",
        uses_utilization: status::nodes::uses_utilization(&options),
        has_unfencing_provider: !scope.is_for_running()
            && resources.is_some_and(|element| has_unfencing_device(element, &id_ref_resolver, &rule_input)),
        now_secs,
    };
    let reader = ResourceReader {
        id_ref_resolver: &id_ref_resolver,
        settings,
        scope,
        bundles,
        templates: BTreeMap::new(),
        rsc_defaults: configuration.child("rsc_defaults"),
        op_defaults: configuration.child("op_defaults"),
        omissions: &mut omissions,
        cib_resources: CibResources::default(),
        last_definition_position: 0,
    };
    let cib_resources = match resources {
        Some(resources) => reader.read(resources),
        None => CibResources::default(),
    };
    let dc_uuid = root.attr("dc-uuid");
    let (node_properties, mut nodes) =
        status::nodes::read_nodes(&id_ref_resolver, configuration, status, &options, dc_uuid, &cib_resources, now_secs);
    if scope.is_for_running() {
        // Only remote nodes can be missing from the configuration.
        nodes.retain(|node| node.is_configured);
    }
    let configured_node_count = nodes.iter().filter(|node| node.is_configured).count();
    report_dropped_nodes(configuration, &nodes, scope, &mut omissions);
    let context = ImportContext {
        scope,
        configuration,
        status,
        id_ref_resolver: &id_ref_resolver,
        options: &options,
        cib_resources: &cib_resources,
        node_properties: &node_properties,
        configured_node_count,
        bundles,
        is_fencing_enabled,
        now_secs,
    };
    report_standby_and_maintenance(&context, &nodes, &mut omissions);
    let mut spec = build_spec(&context, &nodes, quorum_loss, &mut omissions);
    if scope.is_for_running() {
        spec.cluster.notify.receivers =
            config::alerts::read_alerts(configuration, &id_ref_resolver, &rule_input, &mut omissions);
    }
    let ConstraintDataOutsideSpec { mut skipped_probes, sets, temporary_constraints } =
        read_constraints(&mut spec, &context, &mut omissions);
    config::containers::apply_container_meta_attributes(&mut spec, &cib_resources);
    if scope.is_for_running() && is_fencing_enabled {
        config::disk_fencing::add_reservations(&mut spec, &cib_resources, &mut omissions);
    }
    let reader = StatusReader::new(&spec, &context, &mut nodes);
    let mut state = reader.read();
    // On the cluster nodes, Pacemaker probes neither a bundle's remote connection nor the resource inside its
    // containers.
    for layout in bundles {
        for part in [BundlePart::Connection, BundlePart::Inner] {
            let Some(id) = layout.part_id(part) else { continue };
            skipped_probes.extend(node_properties.iter().map(|node| (id.as_str(), node.name)));
        }
    }
    config::locks::record_skipped_probes(&mut state, &spec, &cib_resources, &skipped_probes);
    for element in config::locks::apply_shutdown_locks(
        &mut spec,
        &cib_resources,
        &node_properties,
        &nodes,
        &options,
        &state,
        now_secs,
    ) {
        omissions.add_plan_changing_omission(
            element,
            "the resource is locked to its node; the lock is imported as the Location `shutdown-lock-NAME`",
        );
    }
    state.tickets = config::tickets::read_ticket_states(root);
    state.leader = node_properties.iter().find(|node| node.is_dc).map(|node| {
        let incarnation = status::incarnation(node.name);
        Leader { node: NodeId::new(node.name), incarnation, term: 0, may_set_clock: false }
    });
    // Without a `status` section, all nodes are assumed to be up, so the cluster has quorum.
    let has_quorum =
        status.is_none() || root.attr("have-quorum").is_none_or(|value| config::rules::is_true(Some(value)));
    state.without_quorum = !has_quorum && no_quorum_policy != "ignore";
    leftovers::report_leftovers(configuration, &mut omissions);
    CibImport { spec, state, omissions: omissions.finish(text), sets, temporary_constraints }
}

/// Whether a top-level fence device has the meta-attribute `provides=unfencing`.
fn has_unfencing_device<'a>(
    resources: XmlElement<'a>,
    id_ref_resolver: &IdRefResolver<'a>,
    rule_input: &CibRuleInput<'_>,
) -> bool {
    let mut devices = resources.children_named("primitive").filter(|element| element.attr("class") == Some("stonith"));
    devices.any(|element| {
        id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", rule_input).consume(&["provides"])
            == Some("unfencing")
    })
}

/// Reports the `node` elements that did not become one of `nodes`.
fn report_dropped_nodes(
    configuration: XmlElement<'_>,
    nodes: &[ImportedNode<'_>],
    scope: &ImportScope,
    omissions: &mut OmissionCollector,
) {
    for element in configuration.child("nodes").into_iter().flat_map(|nodes| nodes.children_named("node")) {
        if nodes.iter().any(|node| node.element.index() == element.index()) {
            continue;
        }
        element.consume_attr("uname");
        match element.consume_attr("type").unwrap_or("") {
            "remote" if scope.is_for_running() => {
                omissions.drop_harmless_element(element, config::runnable::REMOTE_NODE_MESSAGE)
            }
            // A remote node is dropped if no connection resource leads to it, or if it is a bundle node (the inside of
            // a container).
            "remote" => omissions.drop_harmless_element(element, "no connection resource exists for this remote node"),
            node_type => omissions
                .drop_plan_changing_element(element, format!("nodes of type {node_type} are not supported yet")),
        }
    }
}

/// Reports standby and maintenance. In hafen an operator sets them with a command, so manifests do not contain them.
fn report_standby_and_maintenance(
    context: &ImportContext<'_, '_>,
    nodes: &[ImportedNode<'_>],
    omissions: &mut OmissionCollector,
) {
    for node in nodes {
        let name = context.node_properties[node.node_properties_index].name;
        if node.in_standby {
            omissions
                .add_harmless_omission(node.element, format!("manual standby, not imported: use `hafen drain {name}`"));
        }
        if node.in_maintenance {
            omissions.add_harmless_omission(
                node.element,
                format!("manual maintenance, not imported: use `hafen maintenance on --node {name}`"),
            );
        }
    }
    if context.options.bool_or(&["maintenance-mode"], false)
        && let Some(pair) = context.options.pair(&["maintenance-mode"])
    {
        omissions.drop_harmless_element(
            pair.element,
            "`maintenance-mode` is a manual override and is not imported: use `hafen maintenance on`",
        );
    }
}

/// Builds the spec, except for its constraints.
fn build_spec<'a>(
    context: &ImportContext<'_, 'a>,
    nodes: &[ImportedNode<'a>],
    quorum_loss: QuorumLoss,
    omissions: &mut OmissionCollector,
) -> Spec {
    let ImportContext { configuration, options, cib_resources, scope, .. } = *context;
    // A device that appears only in an operation history has no parameters, so it cannot run.
    let status = if scope.is_for_running() { None } else { context.status };
    // A fence device may name nodes that appear only in the status section. Ignore those nodes, because they get no
    // Node document.
    let configured_nodes = nodes.iter().filter(|node| node.is_configured);
    let node_names: Vec<&str> =
        configured_nodes.clone().map(|node| context.node_properties[node.node_properties_index].name).collect();
    let fence_devices = read_fence_devices(cib_resources, options, status, &node_names, scope, omissions);
    let mut node_definitions = BTreeMap::new();
    for node in configured_nodes {
        let node_properties = &context.node_properties[node.node_properties_index];
        let mut definition = NodeDefinition::new(if node.is_remote { NodeRole::Remote } else { NodeRole::Voter });
        if node.is_remote {
            definition.connection = Some(node_properties.name.into());
        }
        definition.labels = config::nvpairs::to_owned_map(&node_properties.permanent_attrs);
        // `standby` and `maintenance` become overrides in the state, not node labels.
        definition.labels.remove("standby");
        definition.labels.remove("maintenance");
        if scope.is_for_running() {
            config::runnable::remove_promotion_scores(&mut definition, node.element, cib_resources, omissions);
        }
        if scope.is_for_running() && !definition.labels.is_empty() {
            let names = Vec::from_iter(definition.labels.keys().map(String::as_str)).join("`, `");
            let message = format!(
                "only rules, not agents, can read the attributes that became labels: `{names}`; \
                 for an agent, run `hafen shim crm_attribute -N NODE -l forever -n NAME -v VALUE` at the cut-over"
            );
            omissions.add_harmless_omission(node.element, message);
        }
        definition.capacity = node.capacity.clone();
        definition.fencing = fencing_levels(configuration, node_properties, &fence_devices, scope, omissions);
        node_definitions.insert(NodeId::new(node_properties.name), definition);
    }
    let mut spec = Spec {
        nodes: node_definitions,
        resources: cib_resources.resources.clone(),
        groups: cib_resources.groups.clone(),
        clones: cib_resources.clones.clone(),
        bundles: cib_resources.bundles.clone(),
        depths: cib_resources.depths.clone(),
        files: Default::default(),
        devices: fence_devices.into_iter().map(|(name, imported_device)| (name, imported_device.device)).collect(),
        ..Spec::new(config::cluster::read_cluster(options, quorum_loss))
    };
    if scope.is_for_running() {
        config::runnable::report_needs_of_agents(cib_resources, omissions);
        config::disk_fencing::convert_to_watchdog(&mut spec, options, configuration, omissions);
        if spec.nodes.len() > 1 {
            config::cluster::report_disabled_fencing(options, &spec.cluster, omissions);
        }
    }
    if scope.is_pair {
        config::pair::convert_to_pair(&mut spec, configuration, omissions);
    }
    spec
}

/// Maps each CIB tag to the objects that have the tag, and each resource template to the primitives that use it.
/// Constraints may name a tag or a template instead of a resource.
fn members_by_tag_or_template<'a>(
    configuration: XmlElement<'a>,
    cib_resources: &CibResources<'a>,
) -> BTreeMap<&'a str, CibTag<'a>> {
    let mut tags = BTreeMap::new();
    for element in configuration.child("tags").into_iter().flat_map(|tags| tags.children_named("tag")) {
        tags.insert(element.id(), CibTag { element, members: element.children_named("obj_ref").collect() });
    }
    for element in
        configuration.child("resources").into_iter().flat_map(|resources| resources.children_named("template"))
    {
        let primitives = cib_resources.primitives.values().map(|primitive| primitive.element);
        let mut members: Vec<XmlElement<'a>> =
            primitives.filter(|primitive| primitive.attr("template") == Some(element.id())).collect();
        members.sort_by_key(|primitive| primitive.index());
        tags.entry(element.id()).or_insert(CibTag { element, members: Vec::new() }).members.extend(members);
    }
    tags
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
    omissions: &mut OmissionCollector,
) -> ConstraintDataOutsideSpec<'a> {
    let ImportContext { configuration, id_ref_resolver, cib_resources, now_secs, .. } = *context;
    let node_properties = &context.node_properties[..context.configured_node_count];
    let tags = members_by_tag_or_template(configuration, cib_resources);
    let mut constraints = ConstraintReader {
        cib_resources,
        tags: &tags,
        omissions,
        orders: BTreeMap::new(),
        colocations: BTreeMap::new(),
        sets: ResourceSetConstraints::default(),
        expanded_pair_count: 0,
    };
    let mut location_reader = LocationReader {
        id_ref_resolver,
        nodes: node_properties,
        bundle_node_names: cib_resources.bundle_node_names.clone(),
        now_secs,
        locations: BTreeMap::new(),
        skipped_probes: Vec::new(),
        temporary_constraints: Vec::new(),
    };
    let elements = configuration.child("constraints").into_iter().flat_map(XmlElement::children);
    let refusals = refusals_by_constraint_id(context);
    let mut constraint_count = 0;
    for element in elements {
        if let Some(reason) = refusals.get(element.id()) {
            constraints.omissions.drop_plan_changing_element(element, *reason);
            continue;
        }
        match element.tag() {
            "rsc_order" => constraints.read_order(element),
            "rsc_colocation" => constraints.read_colocation(element),
            "rsc_location" => location_reader.read_location(element, &mut constraints),
            "rsc_ticket" if context.scope.is_for_running() => {
                constraints.omissions.drop_plan_changing_element(element, config::runnable::TICKET_MESSAGE)
            }
            "rsc_ticket" => constraints.read_ticket(element, &mut spec.tickets),
            _ => {}
        }
        // A constraint is consumed only if the spec has gained something from it.
        let new_count = constraints.orders.len()
            + constraints.colocations.len()
            + location_reader.locations.len()
            + spec.tickets.len();
        if new_count > constraint_count {
            element.consume();
        }
        constraint_count = new_count;
    }
    add_node_health_locations(&mut location_reader, context, constraints.omissions);
    spec.orders = constraints.orders;
    spec.colocations = constraints.colocations;
    spec.locations = location_reader.locations;
    ConstraintDataOutsideSpec {
        skipped_probes: location_reader.skipped_probes,
        sets: constraints.sets,
        temporary_constraints: location_reader.temporary_constraints,
    }
}

/// The reason for each constraint that a cluster would refuse. A constraint becomes documents named `ID` and `ID.N`.
fn refusals_by_constraint_id<'g>(context: &ImportContext<'g, '_>) -> BTreeMap<&'g str, &'g str> {
    let mut refusals = BTreeMap::new();
    if context.scope.refused_constraints.is_empty() {
        return refusals;
    }
    let elements = context.configuration.child("constraints").into_iter().flat_map(XmlElement::children);
    let ids: BTreeSet<&str> = elements.map(XmlElement::id).collect();
    for (name, reason) in &context.scope.refused_constraints {
        let id = match name.rsplit_once('.') {
            Some((id, _)) if !ids.contains(name.as_str()) => id,
            Some(_) | None => name,
        };
        refusals.entry(id).or_insert(reason.as_str());
    }
    refusals
}

/// Converts the current node health scores (`node-health-strategy`) to Locations. Resources with
/// `allow-unhealthy-nodes` get none.
fn add_node_health_locations(
    reader: &mut LocationReader<'_, '_>,
    context: &ImportContext<'_, '_>,
    omissions: &mut OmissionCollector,
) {
    let mut scores = BTreeMap::new();
    for node_properties in reader.nodes {
        let score = status::nodes::node_health_score(node_properties, context.options);
        if score != Score::ZERO {
            scores.insert(node_properties.name, score);
        }
    }
    if scores.is_empty() {
        return;
    }
    if let Some(element) = context.configuration.child("crm_config") {
        let message = "the current result of `node-health-strategy` is imported as the Locations `health-NAME`";
        omissions.add_plan_changing_omission(element, message);
    }
    let cib_resources = context.cib_resources;
    for name in &cib_resources.top_level_resource_ids {
        let allows_unhealthy_nodes = cib_resources
            .primitives_of(name)
            .iter()
            .all(|member| cib_resources.primitives[member].meta.consume_bool_or(&["allow-unhealthy-nodes"], false));
        if !allows_unhealthy_nodes {
            reader.add_locations_by_score(&format!("health-{name}"), name, None, &scores);
        }
    }
}

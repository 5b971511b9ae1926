//! Imports a Pacemaker cluster: converts its CIB to a spec and a state of hafen.
//!
//! Answers: what is configured there, what condition the cluster is in, and what has no counterpart in hafen. Input:
//! the XML and the time. Output: a [`CibImport`]: [`Spec`], [`State`] and a list of [`ImportLoss`]es.
//!
//! Invariants: total (no input makes it panic); deterministic. Everything in the CIB that has no part in the result is
//! reported as a loss, unless `vocabulary` gives the reason why this is not necessary.
//!
//! Deliberately absent: planning. An imported state repeats what the CIB says; it is no evidence.
//!
//! The modules, in reading order:
//!
//! - `xml` parses the text, and `detect_format` identifies files that are not a CIB.
//! - `renames` replaces names that hafen does not allow.
//! - `values` parses single values.
//! - `config` reads the `configuration` section into a spec.
//! - `status` reads the `status` section into a state.
//! - `unsupported` reports what `vocabulary` does not list, and `loss` collects everything that is left out.
//! - `manifests` writes the spec as documents.

mod config;
mod detect_format;
mod loss;
pub mod manifests;
mod renames;
mod status;
#[cfg(test)]
mod tests;
mod unsupported;
mod values;
mod vocabulary;
mod xml;

pub use config::constraints::SetConstraints;
pub use config::transient::TransientConstraint;
pub use loss::ImportLoss;
pub use xml::{MAX_XML_BYTES, XmlError};

use config::bundles::BundleLayout;
use config::constraints::ConstraintReader;
use config::fencing::{fencing_levels, read_fence_devices};
use config::location::LocationReader;
use config::options::{CibOptions, IdResolver};
use config::resources::{CibClusterSettings, CibServices, ResourceReader};
use config::rules::{CibNodeFacts, CibRuleInput};
use hafen_model::{
    BundlePart, Cluster, FenceWhen, FencingAction, FencingPolicy, NodeDefinition, NodeId, NodeRole, Placement,
    QuorumLoss, Score, Scoring, Spec,
};
use hafen_state::{Leader, OverrideScope, State};
use loss::LossCollector;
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
    pub losses: Vec<ImportLoss>,
    /// Orders and colocations that the CIB defines with sets.
    pub sets: SetConstraints,
    /// Temporary constraints that tools wrote. They are in the spec, because they are in force now.
    pub transient_constraints: Vec<TransientConstraint>,
}

impl CibImport {
    /// The spec without the temporary constraints.
    pub fn permanent_spec(&self) -> Spec {
        let mut spec = self.spec.clone();
        spec.locations
            .retain(|name, _| !self.transient_constraints.iter().any(|constraint| constraint.produced_location(name)));
        spec
    }

    /// The state that belongs to [`CibImport::permanent_spec`]: moves and bans are overrides in it.
    pub fn state_with_overrides(&self) -> State {
        let mut state = self.state.clone();
        for constraint in &self.transient_constraints {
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
    pub fn is_lossy(&self) -> bool {
        self.losses.iter().any(|loss| loss.changes_plan)
    }
}

/// Pacemaker's default of `fencing-timeout`.
const DEFAULT_FENCING_TIMEOUT_MS: u64 = 60_000;

/// What to report for a CIB without a status.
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
        return Err(ImportError::Other { what: detect_format::describe_format(text) });
    }
    let mut tree = XmlTree::parse(text)?;
    let mut losses = LossCollector::default();
    renames::rename_invalid_names(&mut tree, &mut losses);
    let root = tree.root();
    let configuration = match root.tag() {
        "cib" => root.child("configuration").ok_or(ImportError::NoConfiguration)?,
        // `cibadmin --query --scope configuration` writes this part alone.
        "configuration" => root,
        tag => return Err(ImportError::NotACib { found: tag.chars().take(40).collect() }),
    };
    let bundles = config::bundles::read_layouts(configuration);
    Ok(convert(text, root, configuration, &bundles, losses, now))
}

/// The parts of a CIB that are read first, and that constraints and histories refer to.
struct ImportContext<'g, 'a> {
    configuration: XmlElement<'a>,
    status: Option<XmlElement<'a>>,
    ids: &'g IdResolver<'a>,
    options: &'g CibOptions<'a>,
    services: &'g CibServices<'a>,
    facts: &'g [CibNodeFacts<'a>],
    /// How many of the `facts` are about configured nodes. These come first.
    configured_count: usize,
    bundles: &'a [BundleLayout],
    fencing_enabled: bool,
    now: Option<i64>,
}

fn convert<'a>(
    text: &str,
    root: XmlElement<'a>,
    configuration: XmlElement<'a>,
    bundles: &'a [BundleLayout],
    mut losses: LossCollector,
    now: Option<i64>,
) -> CibImport {
    unsupported::report_unread(root, &mut losses);
    config::bundles::report_excess_replicas(configuration, &mut losses);
    let ids = IdResolver::new(configuration);
    let rule_input = CibRuleInput { now, ..CibRuleInput::default() };
    let crm_config = configuration.child("crm_config");
    let values = crm_config.map(|el| ids.block_values(el, "cluster_property_set", &rule_input)).unwrap_or_default();
    let options = CibOptions(values);
    let fencing_enabled = status::nodes::fencing_enabled(&options);
    let no_quorum_policy = options.get(&["no-quorum-policy"]).unwrap_or("stop");
    // This attribute is set if the partition had the quorum before. A partition that never had it does not fence
    // itself.
    let lost_quorum = config::rules::is_true(root.attr("no-quorum-panic"));
    let quorum_loss = match no_quorum_policy {
        "freeze" => QuorumLoss::Freeze,
        "demote" => QuorumLoss::Demote,
        "suicide" | "fence" if fencing_enabled && lost_quorum => QuorumLoss::Fence,
        _ => QuorumLoss::Stop,
    };
    let status = root.child("status");
    match status {
        None => losses.add_document_note(root, NO_STATUS_MESSAGE),
        Some(status) if status.child("node_state").is_none() => {
            losses.add_harmless(status, "no node is known to be up")
        }
        Some(_) => {}
    }

    let resources = configuration.child("resources");
    let settings = CibClusterSettings {
        fencing_enabled,
        quorum_loss,
        ignores_quorum: no_quorum_policy == "ignore",
        uses_utilization: status::nodes::uses_utilization(&options),
        has_unfencing: resources.is_some_and(|el| has_unfencing_device(el, &ids, &rule_input)),
        now,
    };
    let reader = ResourceReader {
        ids: &ids,
        settings,
        bundles,
        templates: BTreeMap::new(),
        rsc_defaults: configuration.child("rsc_defaults"),
        op_defaults: configuration.child("op_defaults"),
        losses: &mut losses,
        services: CibServices::default(),
        last_rank: 0,
    };
    let services = match resources {
        Some(resources) => reader.read(resources),
        None => CibServices::default(),
    };
    let dc_uuid = root.attr("dc-uuid");
    let (facts, mut nodes) = status::nodes::read_nodes(&ids, configuration, status, &options, dc_uuid, &services, now);
    let configured_count = nodes.iter().filter(|node| node.is_configured).count();
    report_dropped_nodes(configuration, &nodes, &mut losses);
    let context = ImportContext {
        configuration,
        status,
        ids: &ids,
        options: &options,
        services: &services,
        facts: &facts,
        configured_count,
        bundles,
        fencing_enabled,
        now,
    };
    report_manual_settings(&context, &nodes, &mut losses);
    let mut spec = build_spec(&context, &nodes, quorum_loss, &mut losses);
    let ConstraintDetails { mut skipped_probes, sets, transient_constraints } =
        read_constraints(&mut spec, &context, &mut losses);
    config::containers::apply_containers(&mut spec, &services);
    let reader = StatusReader::new(&spec, &context, &mut nodes);
    let mut state = reader.read();
    // Pacemaker does not probe the connection of a bundle, or the resource inside it, on the hosts.
    for layout in bundles {
        for part in [BundlePart::Connection, BundlePart::Inner] {
            let Some(id) = layout.part_id(part) else { continue };
            skipped_probes.extend(facts.iter().map(|node| (id.as_str(), node.name)));
        }
    }
    config::locks::record_skipped_probes(&mut state, &spec, &services, &skipped_probes);
    for el in config::locks::apply_shutdown_locks(&mut spec, &services, &facts, &nodes, &options, &state, now) {
        losses.add_significant(
            el,
            "the resource waits for its node; this is written as the Location `shutdown-lock-NAME`",
        );
    }
    state.tickets = config::tickets::read_ticket_states(root);
    state.leader = facts.iter().find(|node| node.is_dc).map(|node| {
        let incarnation = status::incarnation(node.name);
        Leader { node: NodeId::new(node.name), incarnation, term: 0, may_set_clock: false }
    });
    // Without a status all nodes are up, so they have the quorum.
    let quorate = status.is_none() || root.attr("have-quorum").is_none_or(|value| config::rules::is_true(Some(value)));
    state.without_quorum = !quorate && no_quorum_policy != "ignore";
    CibImport { spec, state, losses: losses.finish(text), sets, transient_constraints }
}

/// Whether a top-level fence device has the meta-attribute `provides=unfencing`.
fn has_unfencing_device<'a>(resources: XmlElement<'a>, ids: &IdResolver<'a>, rule_input: &CibRuleInput<'_>) -> bool {
    let mut devices = resources.children_named("primitive").filter(|el| el.attr("class") == Some("stonith"));
    devices.any(|el| ids.block_values(el, "meta_attributes", rule_input).get("provides") == Some(&"unfencing"))
}

/// Reports the `node` elements that did not become one of `nodes`.
fn report_dropped_nodes(configuration: XmlElement<'_>, nodes: &[ImportedNode<'_>], losses: &mut LossCollector) {
    for el in configuration.child("nodes").into_iter().flat_map(|nodes| nodes.children_named("node")) {
        if nodes.iter().any(|node| node.el.index() == el.index()) {
            continue;
        }
        match el.attr("type").unwrap_or("") {
            // No connection uses this node, or it is the inside of a bundle's container.
            "remote" => losses.add_harmless(el, "no connection leads there"),
            node_type => losses.add_significant(el, format!("a node of type {node_type} has no counterpart yet")),
        }
    }
}

/// Reports standby and maintenance. In hafen an operator sets them with a command, so manifests do not contain them.
fn report_manual_settings(context: &ImportContext<'_, '_>, nodes: &[ImportedNode<'_>], losses: &mut LossCollector) {
    for node in nodes {
        let name = context.facts[node.facts_index].name;
        if node.in_standby {
            losses.add_harmless(node.el, format!("drained by hand: `hafen drain {name}` does the same"));
        }
        if node.in_maintenance {
            losses.add_harmless(node.el, format!("set by hand: `hafen maintenance on --node {name}` does the same"));
        }
    }
    if context.options.bool_or(&["maintenance-mode"], false)
        && let Some(el) = context.configuration.child("crm_config")
    {
        losses.add_harmless(el, "`maintenance-mode` is set by hand: `hafen maintenance on` does the same");
    }
}

/// The spec without its constraints.
fn build_spec<'a>(
    context: &ImportContext<'_, 'a>,
    nodes: &[ImportedNode<'a>],
    quorum_loss: QuorumLoss,
    losses: &mut LossCollector,
) -> Spec {
    let ImportContext { configuration, status, options, services, .. } = *context;
    // A device may name nodes that are only in the status section. These get no document, so ignore them.
    let configured_nodes = nodes.iter().filter(|node| node.is_configured);
    let node_names: Vec<&str> = configured_nodes.clone().map(|node| context.facts[node.facts_index].name).collect();
    let fencers = read_fence_devices(services, options, status, &node_names, losses);
    let mut definitions = BTreeMap::new();
    for node in configured_nodes {
        let facts = &context.facts[node.facts_index];
        let mut definition = NodeDefinition::new(if node.is_remote { NodeRole::Remote } else { NodeRole::Voter });
        if node.is_remote {
            definition.connection = Some(facts.name.into());
        }
        definition.labels = config::options::to_owned_map(&facts.permanent_attrs);
        // The state has these two as overrides.
        definition.labels.remove("standby");
        definition.labels.remove("maintenance");
        definition.capacity = node.capacity.clone();
        definition.fencing = fencing_levels(configuration, facts, &fencers);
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
        devices: fencers.into_iter().map(|(name, fencer)| (name, fencer.device)).collect(),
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

/// Names that stand for several resources: a tag for everything that carries it, a template for the primitives made
/// from it.
fn tag_members<'a>(configuration: XmlElement<'a>, services: &CibServices<'a>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let tags = configuration.child("tags").into_iter().flat_map(|tags| tags.children_named("tag"));
    let mut members_by_name: BTreeMap<&str, Vec<&str>> =
        tags.map(|tag| (tag.id(), tag.children_named("obj_ref").map(XmlElement::id).collect())).collect();
    let mut template_uses: Vec<(&str, &str, u32)> = Vec::new();
    for (name, primitive) in &services.primitives {
        template_uses.extend(primitive.el.attr("template").map(|template| (template, *name, primitive.el.index())));
    }
    template_uses.sort_by_key(|(_, _, position)| *position);
    for (template, name, _) in template_uses {
        members_by_name.entry(template).or_default().push(name);
    }
    members_by_name
}

/// What the constraints say beyond their part of the spec.
struct ConstraintDetails<'a> {
    /// Pairs of a resource and a node on which it is not probed.
    skipped_probes: Vec<(&'a str, &'a str)>,
    sets: SetConstraints,
    transient_constraints: Vec<TransientConstraint>,
}

/// Adds the constraints to a spec.
fn read_constraints<'a>(
    spec: &mut Spec,
    context: &ImportContext<'_, 'a>,
    losses: &mut LossCollector,
) -> ConstraintDetails<'a> {
    let ImportContext { configuration, ids, services, now, .. } = *context;
    let facts = &context.facts[..context.configured_count];
    let tags = tag_members(configuration, services);
    let mut constraints = ConstraintReader {
        services,
        tags: &tags,
        losses,
        orders: BTreeMap::new(),
        colocations: BTreeMap::new(),
        sets: SetConstraints::default(),
        pair_count: 0,
    };
    let mut location_reader = LocationReader {
        ids,
        nodes: facts,
        container_nodes: services.container_nodes.clone(),
        now,
        locations: BTreeMap::new(),
        skipped_probes: Vec::new(),
        transient_constraints: Vec::new(),
    };
    for el in configuration.child("constraints").into_iter().flat_map(XmlElement::children) {
        match el.tag() {
            "rsc_order" => constraints.read_order(el),
            "rsc_colocation" => constraints.read_colocation(el),
            "rsc_location" => location_reader.read_location(el, &mut constraints),
            "rsc_ticket" => constraints.read_ticket(el, &mut spec.tickets),
            tag => constraints.losses.add_significant(el, format!("constraints of kind {tag} are not known")),
        }
    }
    add_health_locations(&mut location_reader, context, constraints.losses);
    spec.orders = constraints.orders;
    spec.colocations = constraints.colocations;
    spec.locations = location_reader.locations;
    ConstraintDetails {
        skipped_probes: location_reader.skipped_probes,
        sets: constraints.sets,
        transient_constraints: location_reader.transient_constraints,
    }
}

/// Turns the current health of the nodes into a Location for each resource that does not allow unhealthy nodes.
fn add_health_locations(
    reader: &mut LocationReader<'_, '_>,
    context: &ImportContext<'_, '_>,
    losses: &mut LossCollector,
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
    if let Some(el) = context.configuration.child("crm_config") {
        let message = "`node-health-strategy` is written as what it comes to now, in the Locations `health-NAME`";
        losses.add_significant(el, message);
    }
    let services = context.services;
    for name in &services.top_level {
        let is_exempt = services.primitives_of(name).iter().all(|member| {
            config::rules::is_true(services.primitives[member].meta.get("allow-unhealthy-nodes").copied())
        });
        if !is_exempt {
            reader.add_by_score(&format!("health-{name}"), name, None, &scores);
        }
    }
}

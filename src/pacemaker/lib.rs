//! Imports a Pacemaker cluster: converts its CIB to a spec and a state of hafen.
//!
//! Answers: what is configured there, what condition the cluster is in, and what has no counterpart in hafen. Input:
//! the XML and the time. Output: an [`CibImport`]: [`Spec`], [`State`] and a list of [`ImportLoss`]es.
//!
//! Invariants: total (no input makes it panic); deterministic. Everything in the CIB that has no part in the result is
//! reported as a loss, unless `vocabulary` gives the reason why this is not necessary.
//!
//! Deliberately absent: planning. An imported state repeats what the CIB says; it is no evidence.
//!
//! Files, in reading order: `xml`: the text as a tree · `other`: files that are not a CIB · `renames`: names that hafen
//! does not allow · `words`: single values · `rules`:
//! conditions · `options`: blocks of settings · `operations`, `resources`: what runs · `bundles` · `constraints`,
//! `location`, `by_hand`, `pattern`, `tickets` · `nodes` · `remote`: resources inside others · `history`: one resource
//! on one node; `inside`: the same in containers · `roster`: finds configured primitives · `status`: all histories as a
//! state, with `migrations` and `locks` · `loss`, and `unread` with its `vocabulary`: what is left out · `manifests`:
//! the spec as documents, in `yaml`.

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
use config::fence_devices::ImportedFenceDevice;
use config::location::LocationReader;
use config::options::{CibOptions, IdResolver};
use config::resources::{CibClusterSettings, CibServices, ResourceReader};
use config::rules::{CibNodeFacts, CibRuleInput};
use hafen_model::{
    BundlePart, Cluster, DeviceId, FenceWhen, FencingAction, FencingDevice, FencingPolicy, NodeDefinition, NodeId,
    NodeRole, Placement, QuorumLoss, Score, Scoring, Spec,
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
    /// Constraints that tools wrote for the hour. They are in the spec, because they count now.
    pub transient_constraints: Vec<TransientConstraint>,
}

impl CibImport {
    /// The spec without the constraints that were only for the hour.
    pub fn permanent_spec(&self) -> Spec {
        let mut spec = self.spec.clone();
        spec.locations
            .retain(|name, _| !self.transient_constraints.iter().any(|constraint| constraint.produced_location(name)));
        spec
    }

    /// The state that belongs to [`CibImport::permanent_spec`]: moves and bans are overrides in it.
    pub fn state_with_overrides(&self) -> State {
        let mut state = self.state.clone();
        let now_ms = state.now_ms;
        for constraint in
            self.transient_constraints.iter().filter(|constraint| constraint.expires_ms.is_none_or(|end| end > now_ms))
        {
            for (resource, kind) in &constraint.overrides {
                status::add_override(
                    &mut state,
                    OverrideScope::Resource(resource.clone()),
                    kind.clone(),
                    "moved by hand",
                );
                let last_id = state.last_override;
                state
                    .overrides
                    .get_mut(&last_id)
                    .into_iter()
                    .for_each(|override_| override_.expires_ms = constraint.expires_ms);
            }
        }
        state
    }

    /// Whether something was left out that can change a plan.
    pub fn is_lossy(&self) -> bool {
        self.losses.iter().any(|loss| loss.changes_plan)
    }
}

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

/// What the parts of an import need to know.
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
    let provides_unfencing = |el: XmlElement<'a>| {
        let meta = ids.block_values(el, "meta_attributes", &rule_input);
        el.attr("class") == Some("stonith") && meta.get("provides") == Some(&"unfencing")
    };
    let resources = configuration.child("resources");
    let settings = CibClusterSettings {
        fencing_enabled,
        quorum_loss,
        ignores_quorum: no_quorum_policy == "ignore",
        uses_utilization: status::nodes::uses_utilization(&options),
        has_unfencing: resources.is_some_and(|el| el.children_named("primitive").any(provides_unfencing)),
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
    for el in configuration.child("nodes").into_iter().flat_map(|nodes| nodes.children_named("node")) {
        if !nodes.iter().any(|node| node.el.index() == el.index()) {
            match el.attr("type") {
                // No connection uses this node, or it is the inside of a bundle's container.
                Some("remote") => losses.add_harmless(el, "no connection leads there"),
                node_type => losses
                    .add_significant(el, format!("a node of type {} has no counterpart yet", node_type.unwrap_or(""))),
            }
        }
    }
    let mut spec = build_spec(&services, &facts, &nodes, &options, quorum_loss, (configuration, status), &mut losses);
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
    let (mut skipped_probes, sets, transient_constraints) = read_constraints(&mut spec, &context, &mut losses);
    config::containers::apply_containers(&mut spec, &services);
    let reader = StatusReader::new(&spec, &context, &mut nodes);
    let mut state = reader.read();
    skipped_probes.extend(bundles.iter().flat_map(|layout| {
        let inner_parts =
            [layout.part_id(BundlePart::Connection), layout.part_id(BundlePart::Inner)].into_iter().flatten();
        inner_parts.flat_map(|part| facts.iter().map(move |node| (part.as_str(), node.name)))
    }));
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

fn build_spec<'a>(
    services: &CibServices<'a>,
    facts: &[CibNodeFacts<'a>],
    nodes: &[ImportedNode<'a>],
    options: &CibOptions<'a>,
    quorum_loss: QuorumLoss,
    (configuration, status): (XmlElement<'a>, Option<XmlElement<'a>>),
    losses: &mut LossCollector,
) -> Spec {
    // A device may name nodes that are only in the status section. These get no document, so ignore them.
    let node_names: Vec<&str> =
        nodes.iter().filter(|node| node.is_configured).map(|node| facts[node.facts_index].name).collect();
    let fencers = read_fence_devices(services, options, status, &node_names, losses);
    for node in nodes {
        let name = facts[node.facts_index].name;
        if node.in_standby {
            losses.add_harmless(node.el, format!("drained by hand: `hafen drain {name}` does the same"));
        }
        if node.in_maintenance {
            losses.add_harmless(node.el, format!("set by hand: `hafen maintenance on --node {name}` does the same"));
        }
    }
    if let Some(el) = configuration.child("crm_config").filter(|_| options.bool_or(&["maintenance-mode"], false)) {
        losses.add_harmless(el, "`maintenance-mode` is set by hand: `hafen maintenance on` does the same");
    }
    let node_document = |node: &ImportedNode<'a>| {
        let facts = &facts[node.facts_index];
        // The state has these two as overrides.
        let labels = facts.permanent_attrs.iter().filter(|(name, _)| !matches!(**name, "standby" | "maintenance"));
        let labels = labels.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let document = NodeDefinition {
            connection: node.is_remote.then(|| facts.name.into()),
            labels: labels.collect(),
            capacity: node.capacity.clone(),
            fencing: fencing_levels(configuration, facts, &fencers),
            ..NodeDefinition::new(if node.is_remote { NodeRole::Remote } else { NodeRole::Voter })
        };
        (NodeId::new(facts.name), document)
    };
    Spec {
        nodes: nodes.iter().filter(|node| node.is_configured).map(node_document).collect(),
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
    let timeout = options.get(&["fencing-timeout", "stonith-timeout"]).and_then(values::parse_duration_ms);
    Cluster {
        fencing: FencingPolicy {
            enabled: status::nodes::fencing_enabled(options),
            timeout: Duration::from_millis(timeout.unwrap_or(60_000)),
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

/// Every fence device that is configured or appears in a history. If there is none, the watchdog, if it is used for
/// fencing.
fn read_fence_devices<'a>(
    services: &CibServices<'a>,
    options: &CibOptions<'a>,
    status: Option<XmlElement<'a>>,
    nodes: &[&str],
    losses: &mut LossCollector,
) -> BTreeMap<DeviceId, ImportedFenceDevice> {
    let default_device = |agent: &str| FencingDevice::new(fence_agent_name(agent));
    let mut devices = BTreeMap::new();
    for (name, primitive) in services.primitives.iter().filter(|(_, primitive)| primitive.is_fence_device()) {
        devices.insert(
            DeviceId::new(*name),
            config::fence_devices::read_fence_device(primitive, default_device(primitive.agent_type), nodes, losses),
        );
    }
    let histories = status.into_iter().flat_map(|status| status.children_named("node_state"));
    let histories = histories.filter_map(|node| node.child("lrm")?.child("lrm_resources"));
    for el in histories.flat_map(|resources| resources.children_named("lrm_resource")) {
        // The copies of a cloned device are one device.
        let name = el.id().split(':').next().unwrap_or("");
        if el.attr("class") == Some("stonith") && !devices.contains_key(name) {
            let agent = el.attr("type").unwrap_or("");
            devices
                .insert(DeviceId::new(name), ImportedFenceDevice { device: default_device(agent), served_nodes: None });
        }
    }
    let watchdog_timeout_ms =
        options.get(&["fencing-watchdog-timeout", "stonith-watchdog-timeout"]).and_then(values::parse_duration_ms);
    if options.bool_or(&["have-watchdog"], false) && watchdog_timeout_ms.is_some_and(|ms| ms > 0) && devices.is_empty()
    {
        devices.insert(
            DeviceId::new("watchdog"),
            ImportedFenceDevice { device: default_device("watchdog"), served_nodes: None },
        );
    }
    devices
}

/// The name of a fence agent. An agent of an older kind gets the prefix `stonith:`: it appears in plans, but is never
/// used.
fn fence_agent_name(name: &str) -> String {
    if name.starts_with("fence_") || name == "watchdog" { name.to_owned() } else { format!("stonith:{name}") }
}

/// The fencing levels of a node: those of the topology, or one level for each device that serves the node.
///
/// A device that serves only other nodes is left out, because it would switch off another machine.
fn fencing_levels(
    configuration: XmlElement<'_>,
    facts: &CibNodeFacts<'_>,
    fencers: &BTreeMap<DeviceId, ImportedFenceDevice>,
) -> Vec<Vec<DeviceId>> {
    let serves_node = |device: &DeviceId| {
        let served_nodes = fencers.get(device).and_then(|fencer| fencer.served_nodes.as_ref());
        served_nodes.is_none_or(|nodes| nodes.contains(facts.name))
    };
    match topology_levels(configuration, facts, fencers) {
        Some(levels) => levels.into_iter().filter(|level| level.iter().all(serves_node)).collect(),
        None => fencers.keys().filter(|device| serves_node(device)).map(|device| vec![device.clone()]).collect(),
    }
}

/// The fencing levels that the topology defines for a node; None: it defines none.
fn topology_levels(
    configuration: XmlElement<'_>,
    facts: &CibNodeFacts<'_>,
    devices: &BTreeMap<DeviceId, ImportedFenceDevice>,
) -> Option<Vec<Vec<DeviceId>>> {
    let targets_node = |level: &XmlElement<'_>| {
        let by_name = level.attr("target").is_some_and(|target| target == facts.name);
        let by_pattern = level.attr("target-pattern").is_some_and(|pattern| {
            config::pattern::matching_names(pattern, std::iter::once(facts.name)).is_some_and(|names| !names.is_empty())
        });
        let by_attribute = level
            .attr("target-attribute")
            .is_some_and(|name| facts.attribute(name).is_some() && facts.attribute(name) == level.attr("target-value"));
        by_name || by_pattern || by_attribute
    };
    let topology = configuration.child("fencing-topology")?;
    let mut levels: Vec<(u32, Vec<DeviceId>)> = topology
        .children_named("fencing-level")
        .filter(targets_node)
        .map(|level| {
            let index = level.attr("index").and_then(|index| index.parse().ok()).unwrap_or(1);
            let names = level.attr("devices").unwrap_or("").split(',').map(str::trim).map(DeviceId::new);
            (index, names.filter(|name| devices.contains_key(name)).collect())
        })
        .collect();
    levels.sort_by_key(|(index, _)| *index);
    let levels: Vec<Vec<DeviceId>> =
        levels.into_iter().map(|(_, level)| level).filter(|level| !level.is_empty()).collect();
    (!levels.is_empty()).then_some(levels)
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

/// Pairs of a resource and a node on which it is not probed.
type SkippedProbes<'a> = Vec<(&'a str, &'a str)>;

fn read_constraints<'a>(
    spec: &mut Spec,
    context: &ImportContext<'_, 'a>,
    losses: &mut LossCollector,
) -> (SkippedProbes<'a>, SetConstraints, Vec<TransientConstraint>) {
    let ImportContext { configuration, ids, options, services, now, .. } = *context;
    let facts = &context.facts[..context.configured_count];
    let tags = tag_members(configuration, services);
    let (orders, colocations) = (BTreeMap::new(), BTreeMap::new());
    let sets = SetConstraints::default();
    let mut constraints = ConstraintReader { services, tags: &tags, losses, orders, colocations, sets, pair_count: 0 };
    let container_nodes = services.container_nodes.clone();
    let (locations, skipped_probes, transient_constraints) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut location_reader =
        LocationReader { ids, nodes: facts, container_nodes, now, locations, skipped_probes, transient_constraints };
    for el in configuration.child("constraints").into_iter().flat_map(XmlElement::children) {
        match el.tag() {
            "rsc_order" => constraints.read_order(el),
            "rsc_colocation" => constraints.read_colocation(el),
            "rsc_location" => location_reader.read_location(el, &mut constraints),
            "rsc_ticket" => constraints.read_ticket(el, &mut spec.tickets),
            tag => constraints.losses.add_significant(el, format!("constraints of kind {tag} are not known")),
        }
    }
    let health_scores: BTreeMap<&str, Score> = facts
        .iter()
        .map(|facts| (facts.name, status::nodes::node_health_score(facts, options)))
        .filter(|(_, score)| *score != Score::ZERO)
        .collect();
    if !health_scores.is_empty() {
        let message = "`node-health-strategy` is written as what it comes to now, in the Locations `health-NAME`";
        configuration.child("crm_config").into_iter().for_each(|el| constraints.losses.add_significant(el, message));
        for name in &services.top_level {
            let is_exempt = services.primitives_of(name).iter().all(|member| {
                let meta = services.primitives.get(member).map(|primitive| &primitive.meta);
                config::rules::is_true(meta.and_then(|meta| meta.get("allow-unhealthy-nodes").copied()))
            });
            if !is_exempt {
                location_reader.add_by_score(&format!("health-{name}"), name, None, &health_scores);
            }
        }
    }
    (spec.orders, spec.colocations) = (constraints.orders, constraints.colocations);
    spec.locations = location_reader.locations;
    (location_reader.skipped_probes, constraints.sets, location_reader.transient_constraints)
}

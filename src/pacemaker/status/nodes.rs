//! Reads the attributes and the status of each node.
//!
//! This module reads the `nodes` section and the `node_state` entries. Each node gets a [`CibNodeProperties`], which
//! rules can test, and an [`ImportedNode`], from which the spec and the state are built.
//!
//! Semantics as in Pacemaker Explained, "Node State" and "Special node attributes": which nodes are online, which are
//! pending, and which must be fenced.
//!
//! The resources on a node are not considered here. The parent module later marks an offline node as unclean if a
//! resource may still run there.

use super::sections::{lrm_resources, node_states};
use crate::config::nvpairs::NvPairs;
use crate::config::options::IdRefResolver;
use crate::config::resources::CibResources;
use crate::config::rules::{CibNodeProperties, CibRuleInput, is_true};
use crate::values::{parse_bool, parse_score};
use crate::xml::XmlElement;
use hafen_model::Score;
use std::collections::{BTreeMap, BTreeSet};

/// The state of a node as Pacemaker sees it: online, pending, unclean or offline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CibNodeStatus {
    Online,
    /// The node is up but has not finished joining the cluster. It gets no new resources and is not fenced.
    Pending,
    /// The node was lost without a clean shutdown. Any resource may still run there.
    Unclean,
    /// The node was shut down cleanly.
    Offline,
}

pub(crate) struct ImportedNode<'a> {
    /// The index of this node's [`CibNodeProperties`] in the list that [`read_nodes`] returns.
    pub node_properties_index: usize,
    pub element: XmlElement<'a>,
    /// The `node_state` element of the node. `None` if the status section has none.
    pub state_element: Option<XmlElement<'a>>,
    pub cib_status: CibNodeStatus,
    /// Whether this is a Pacemaker remote node or guest node, rather than a full member of the cluster.
    pub is_remote: bool,
    /// Whether the node is defined in the `configuration` section. Otherwise it appears only in the status section.
    pub is_configured: bool,
    /// Whether this is a remote node that has been fenced since it was last seen (`node_fenced`).
    pub is_fenced: bool,
    pub is_shutting_down: bool,
    pub in_standby: bool,
    pub in_maintenance: bool,
    pub capacity: BTreeMap<String, i64>,
}

/// Reads all nodes: first the configured ones, then remote nodes that appear only in the status section. If the CIB has
/// no status section, all nodes count as online.
pub(crate) fn read_nodes<'a>(
    id_ref_resolver: &IdRefResolver<'a>,
    configuration: XmlElement<'a>,
    status: Option<XmlElement<'a>>,
    options: &NvPairs<'a>,
    dc_uuid: Option<&str>,
    cib_resources: &CibResources<'a>,
    now_secs: Option<i64>,
) -> (Vec<CibNodeProperties<'a>>, Vec<ImportedNode<'a>>) {
    let rule_input = CibRuleInput { now_secs, ..CibRuleInput::default() };
    let node_state_by_id: BTreeMap<&str, XmlElement<'a>> =
        node_states(status).map(|state| (state.id(), state)).collect();
    let node_state_by_name: BTreeMap<&str, XmlElement<'a>> =
        node_state_by_id.values().filter_map(|state| Some((state.attr("uname")?, *state))).collect();
    let mut all_node_properties = Vec::new();
    let mut imported_nodes = Vec::new();
    for ConfiguredNode { name, element, kind, has_node_element } in configured_nodes(configuration, cib_resources) {
        let is_remote = kind != CibNodeKind::Cluster;
        let state = node_state_by_id.get(element.id()).or_else(|| node_state_by_name.get(name)).copied();
        let transient_attributes = state.and_then(|state| state.child("transient_attributes"));
        let mut permanent_attrs = BTreeMap::new();
        if has_node_element {
            element.consume();
            element.consume_attr("uname");
            element.consume_attr("type");
            // Node attributes become labels, whatever their names are.
            for (name, pair) in id_ref_resolver.merge_nvpair_blocks(element, "instance_attributes", &rule_input).iter()
            {
                pair.element.consume();
                permanent_attrs.insert(name, pair.value);
            }
        }
        let node_properties = CibNodeProperties {
            name,
            id: element.id(),
            kind: kind.as_str(),
            cluster_name: options.get(&["cluster-name"]).unwrap_or(""),

            is_dc: dc_uuid == Some(element.id()),
            permanent_attrs,
            transient_attrs: transient_attributes
                .map(|attrs| id_ref_resolver.merge_nvpair_blocks(attrs, "instance_attributes", &rule_input).values())
                .unwrap_or_default(),
        };
        let is_shutting_down = node_properties.attribute("shutdown").is_some_and(|value| value != "0");
        let mut capacity = BTreeMap::new();
        if uses_utilization(options) {
            for owner in [transient_attributes, Some(element)].into_iter().flatten() {
                let amounts = id_ref_resolver.merge_nvpair_blocks(owner, "utilization", &rule_input).consume_integers();
                for (name, amount) in amounts {
                    capacity.entry(name).or_insert(amount);
                }
            }
        }
        // Mark a remote node as online here. The planner later derives its real status from its connection resource.
        let cib_status = if is_remote || status.is_none() {
            CibNodeStatus::Online
        } else {
            determine_node_status(state, &node_properties, is_shutting_down, options, now_secs)
        };
        imported_nodes.push(ImportedNode {
            node_properties_index: all_node_properties.len(),
            element,
            state_element: state,
            cib_status,
            is_remote,
            is_configured: true,
            is_fenced: is_remote && state.is_some_and(|state| is_node_state_flag_set(state, "node_fenced")),
            is_shutting_down,
            in_standby: is_true(node_properties.attribute("standby")),
            in_maintenance: is_true(node_properties.attribute("maintenance")),
            capacity,
        });
        all_node_properties.push(node_properties);
    }
    let connections = remote_connection_names(&node_state_by_id);
    for state in node_state_by_id.values() {
        let name = node_name(*state);
        let is_remote = is_true(state.attr("remote_node")) || connections.contains(name);
        if !is_remote
            || all_node_properties.iter().any(|node_properties| node_properties.name == name)
            || cib_resources.bundle_node_names.contains(&name)
        {
            continue;
        }
        imported_nodes.push(ImportedNode {
            node_properties_index: all_node_properties.len(),
            element: *state,
            state_element: Some(*state),
            cib_status: CibNodeStatus::Online,
            is_remote: true,
            is_configured: false,
            is_fenced: is_node_state_flag_set(*state, "node_fenced"),
            is_shutting_down: false,
            in_standby: false,
            in_maintenance: false,
            capacity: BTreeMap::new(),
        });
        all_node_properties.push(CibNodeProperties {
            name,
            id: state.id(),
            kind: CibNodeKind::Remote.as_str(),
            ..CibNodeProperties::default()
        });
    }
    (all_node_properties, imported_nodes)
}

/// How a node belongs to a Pacemaker cluster: as a full member, a remote node or a guest node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CibNodeKind {
    Cluster,
    Remote,
    /// A remote node inside a resource, such as a virtual machine.
    Guest,
}

impl CibNodeKind {
    /// The value of the node attribute `#kind`.
    fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Remote => "remote",
            Self::Guest => "container",
        }
    }
}

/// A node that the `configuration` section defines.
struct ConfiguredNode<'a> {
    name: &'a str,
    /// The `node` element of this node. For a remote or guest node without one, the `primitive` element that defines
    /// its connection.
    element: XmlElement<'a>,
    kind: CibNodeKind,
    has_node_element: bool,
}

/// The members of the cluster, then the nodes that are reached through a connection.
fn configured_nodes<'a>(configuration: XmlElement<'a>, cib_resources: &CibResources<'a>) -> Vec<ConfiguredNode<'a>> {
    let mut nodes = Vec::new();
    let mut non_member_elements = Vec::new();
    for element in configuration.child("nodes").into_iter().flat_map(|nodes| nodes.children_named("node")) {
        if matches!(element.attr("type"), None | Some("member" | "normal")) {
            nodes.push(ConfiguredNode {
                name: node_name(element),
                element,
                kind: CibNodeKind::Cluster,
                has_node_element: true,
            });
        } else {
            non_member_elements.push(element);
        }
    }
    for connection in &cib_resources.remote_connections {
        let name = connection.name;
        let node_element = non_member_elements.iter().copied().find(|element| node_name(*element) == name);
        let connection_element = cib_resources.primitives.get(name).map(|primitive| primitive.element);
        let Some(element) = node_element.or(connection_element) else { continue };
        let kind = if connection.container.is_some() { CibNodeKind::Guest } else { CibNodeKind::Remote };
        nodes.push(ConfiguredNode { name, element, kind, has_node_element: node_element.is_some() });
    }
    nodes
}

/// The name in a `node` or `node_state` element.
fn node_name(element: XmlElement<'_>) -> &str {
    element.attr("uname").unwrap_or(element.id())
}

/// The names of all connections that appear in the history of any node.
fn remote_connection_names<'a>(node_state_by_id: &BTreeMap<&str, XmlElement<'a>>) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for state in node_state_by_id.values() {
        for element in lrm_resources(Some(*state)) {
            if element.attr("type") == Some("remote") && element.attr("provider") == Some("pacemaker") {
                names.insert(element.id());
            }
        }
    }
    names
}

/// Whether the placement strategy takes the capacity of nodes into account.
pub(crate) fn uses_utilization(options: &NvPairs<'_>) -> bool {
    options.get(&["placement-strategy"]).is_some_and(|strategy| !strategy.eq_ignore_ascii_case("default"))
}

pub(crate) fn is_fencing_enabled(options: &NvPairs<'_>) -> bool {
    options.bool_or(&["fencing-enabled", "stonith-enabled"], true)
}

/// Whether an attribute of a `node_state`, such as `in_ccm`, is set to "up". Pacemaker writes that as `true`, `online`,
/// or a positive Unix time.
fn is_node_state_flag_set(state: XmlElement<'_>, name: &str) -> bool {
    state.attr(name).is_some_and(|value| {
        value == "online" || parse_bool(value).unwrap_or_else(|| value.parse::<i64>().is_ok_and(|since| since > 0))
    })
}

fn determine_node_status(
    state: Option<XmlElement<'_>>,
    node_properties: &CibNodeProperties<'_>,
    is_shutting_down: bool,
    options: &NvPairs<'_>,
    now_secs: Option<i64>,
) -> CibNodeStatus {
    let is_fencing_enabled = is_fencing_enabled(options);
    let Some(state) = state else {
        let fences_at_startup = is_fencing_enabled && options.bool_or(&["startup-fencing"], true);
        return if fences_at_startup { CibNodeStatus::Unclean } else { CibNodeStatus::Offline };
    };
    let is_corosync_member = is_node_state_flag_set(state, "in_ccm");
    let is_controller_up = is_node_state_flag_set(state, "crmd");
    let join_state = state.attr("join");
    let expected_state = state.attr("expected");
    if !is_fencing_enabled {
        if is_corosync_member && is_controller_up && join_state == Some("member") {
            return CibNodeStatus::Online;
        }
        let has_lost_controller = is_corosync_member && !is_controller_up && expected_state == Some("member");
        return if has_lost_controller && !is_shutting_down { CibNodeStatus::Unclean } else { CibNodeStatus::Offline };
    }
    if is_shutting_down {
        return if is_controller_up { CibNodeStatus::Online } else { CibNodeStatus::Offline };
    }
    if state.attr("in_ccm").is_none() || join_state == Some("banned") {
        return CibNodeStatus::Unclean;
    }
    let is_present = is_corosync_member || is_controller_up;
    if is_fencing_requested(node_properties) {
        return if join_state == Some("down") && !is_present { CibNodeStatus::Offline } else { CibNodeStatus::Unclean };
    }
    if matches!(expected_state, None | Some("down")) {
        return if is_present { status_of_pending_node(state, options, now_secs) } else { CibNodeStatus::Offline };
    }
    if !is_corosync_member || !is_controller_up {
        return CibNodeStatus::Unclean;
    }
    match join_state {
        Some("member") => CibNodeStatus::Online,
        Some("pending" | "down") => status_of_pending_node(state, options, now_secs),
        Some(_) | None => CibNodeStatus::Unclean,
    }
}

/// Whether the node attribute `terminate` asks for the node to be fenced.
fn is_fencing_requested(node_properties: &CibNodeProperties<'_>) -> bool {
    let terminate_attribute = node_properties.attribute("terminate");
    is_true(terminate_attribute) || terminate_attribute.and_then(parse_score).is_some_and(|score| score > Score::ZERO)
}

/// The status of a node that has not finished joining. Such a node becomes unclean after `node-pending-timeout`.
fn status_of_pending_node(state: XmlElement<'_>, options: &NvPairs<'_>, now_secs: Option<i64>) -> CibNodeStatus {
    let timeout_ms = options.duration_ms(&["node-pending-timeout"]).unwrap_or(0);
    let member_since_secs = state
        .attr("in_ccm")
        .and_then(|member_since_secs| member_since_secs.parse::<i64>().ok())
        .filter(|member_since_secs| *member_since_secs > 1);
    let has_timed_out = member_since_secs.zip(now_secs).is_some_and(|(member_since_secs, now_secs)| {
        now_secs >= member_since_secs.saturating_add_unsigned(timeout_ms / 1000)
    });
    if timeout_ms > 0 && has_timed_out { CibNodeStatus::Unclean } else { CibNodeStatus::Pending }
}

/// The score that a node's `#health…` attributes add for every resource on that node (Pacemaker Explained, "Tracking
/// Node Health").
pub(crate) fn node_health_score(node_properties: &CibNodeProperties<'_>, options: &NvPairs<'_>) -> Score {
    let Some(scores) = NodeHealthScores::from_options(options) else { return Score::ZERO };
    let transient_only_names =
        node_properties.transient_attrs.keys().filter(|name| !node_properties.permanent_attrs.contains_key(*name));
    let mut total_score = scores.base;
    for name in node_properties.permanent_attrs.keys().chain(transient_only_names) {
        if name.starts_with("#health") {
            total_score += scores.score_of_health_value(node_properties.attribute(name).unwrap_or(""));
        }
    }
    total_score
}

/// The scores that `node-health-strategy` gives to the colours of health attributes.
struct NodeHealthScores {
    red: Score,
    yellow: Score,
    green: Score,
    /// The score of a node without health attributes.
    base: Score,
}

impl NodeHealthScores {
    const DEFAULT: Self = Self { red: Score::NEVER, yellow: Score::ZERO, green: Score::ZERO, base: Score::ZERO };

    /// Reads the health scores from the cluster options. Returns `None` if the cluster ignores node health.
    fn from_options(options: &NvPairs<'_>) -> Option<Self> {
        match options.get(&["node-health-strategy"])?.to_ascii_lowercase().as_str() {
            "migrate-on-red" => Some(Self::DEFAULT),
            "only-green" => Some(Self { yellow: Score::NEVER, ..Self::DEFAULT }),
            "progressive" | "custom" => Some(Self {
                red: options.score(&["node-health-red"]).unwrap_or(Self::DEFAULT.red),
                yellow: options.score(&["node-health-yellow"]).unwrap_or(Self::DEFAULT.yellow),
                green: options.score(&["node-health-green"]).unwrap_or(Self::DEFAULT.green),
                base: options.score(&["node-health-base"]).unwrap_or(Self::DEFAULT.base),
            }),
            _ => None,
        }
    }

    fn score_of_health_value(&self, value: &str) -> Score {
        match value {
            "red" => self.red,
            "yellow" => self.yellow,
            "green" => self.green,
            number => parse_score(number).unwrap_or(Score::ZERO),
        }
    }
}

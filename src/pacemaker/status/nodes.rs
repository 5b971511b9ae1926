//! Nodes: their attributes and their condition.
//!
//! Input: the `nodes` section, `node_state` entries and the options. Output: for each node, [`CibNodeFacts`] for rules
//! and an [`ImportedNode`] for the spec and the state.
//!
//! Semantics as in Pacemaker Explained, "Node State" and "Special node attributes": which nodes are online, which are
//! pending, and which must be fenced.
//!
//! Deliberately absent: the resources on a node. `status` looks at them, and they can make an offline node unclean.

use super::sections::{lrm_resources, node_states};
use crate::config::options::{CibOptions, IdResolver};
use crate::config::resources::CibServices;
use crate::config::rules::{CibNodeFacts, CibRuleInput, is_true};
use crate::values::{parse_bool, parse_score};
use crate::xml::XmlElement;
use hafen_model::Score;
use std::collections::{BTreeMap, BTreeSet};

/// The condition of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CibNodeCondition {
    Online,
    /// Present, but not ready: it gets no new resources and is not fenced.
    Pending,
    /// Lost: any resource may still run there.
    Unclean,
    /// The node was shut down cleanly.
    Offline,
}

pub(crate) struct ImportedNode<'a> {
    pub facts_index: usize,
    pub el: XmlElement<'a>,
    /// `None` if the status section does not contain the node.
    pub state_el: Option<XmlElement<'a>>,
    pub condition: CibNodeCondition,
    /// A remote node or a guest, not a full member of the cluster.
    pub is_remote: bool,
    /// The node is in the configuration, not only in the status section.
    pub is_configured: bool,
    /// A remote node that was proven off after it was last heard.
    pub is_fenced: bool,
    pub is_shutting_down: bool,
    pub in_standby: bool,
    pub in_maintenance: bool,
    pub capacity: BTreeMap<String, i64>,
}

/// The configured nodes in order, then remote nodes that are only in the status section. Without that section, all nodes
/// count as up.
pub(crate) fn read_nodes<'a>(
    ids: &IdResolver<'a>,
    configuration: XmlElement<'a>,
    status: Option<XmlElement<'a>>,
    options: &CibOptions<'a>,
    dc_uuid: Option<&str>,
    services: &CibServices<'a>,
    now: Option<i64>,
) -> (Vec<CibNodeFacts<'a>>, Vec<ImportedNode<'a>>) {
    let rule_input = CibRuleInput { now, ..CibRuleInput::default() };
    let states: BTreeMap<&str, XmlElement<'a>> = node_states(status).map(|state| (state.id(), state)).collect();
    let by_name: BTreeMap<&str, XmlElement<'a>> =
        states.values().filter_map(|state| Some((state.attr("uname")?, *state))).collect();
    let mut all_facts = Vec::new();
    let mut imported = Vec::new();
    for ConfiguredNode { name, el, kind, has_node_element } in configured_nodes(configuration, services) {
        let is_remote = kind != CibNodeKind::Cluster;
        let state = states.get(el.id()).or_else(|| by_name.get(name)).copied();
        let transient = state.and_then(|state| state.child("transient_attributes"));
        let facts = CibNodeFacts {
            name,
            id: el.id(),
            kind: kind.as_str(),
            cluster_name: options.get(&["cluster-name"]).unwrap_or(""),
            site: None,
            is_dc: dc_uuid == Some(el.id()),
            permanent_attrs: if has_node_element {
                ids.block_values(el, "instance_attributes", &rule_input)
            } else {
                BTreeMap::new()
            },
            transient_attrs: transient
                .map(|attrs| ids.block_values(attrs, "instance_attributes", &rule_input))
                .unwrap_or_default(),
        };
        let is_shutting_down = facts.attribute("shutdown").is_some_and(|value| value != "0");
        let mut capacity = BTreeMap::new();
        if uses_utilization(options) {
            let blocks = [transient, Some(el)].into_iter().flatten();
            for (name, value) in blocks.flat_map(|owner| ids.block_values(owner, "utilization", &rule_input)) {
                if let Ok(value) = value.trim().parse() {
                    capacity.entry(name.to_owned()).or_insert(value);
                }
            }
        }
        // The planner derives the condition of a remote node from its connection.
        let condition = if is_remote || status.is_none() {
            CibNodeCondition::Online
        } else {
            node_condition(state, &facts, is_shutting_down, options, now)
        };
        imported.push(ImportedNode {
            facts_index: all_facts.len(),
            el,
            state_el: state,
            condition,
            is_remote,
            is_configured: true,
            is_fenced: is_remote && state.is_some_and(|state| is_up(state, "node_fenced")),
            is_shutting_down,
            in_standby: is_true(facts.attribute("standby")),
            in_maintenance: is_true(facts.attribute("maintenance")),
            capacity,
        });
        all_facts.push(facts);
    }
    let connections = connection_names(&states);
    for state in states.values() {
        let name = node_name(*state);
        let is_remote = is_true(state.attr("remote_node")) || connections.contains(name);
        if !is_remote || all_facts.iter().any(|facts| facts.name == name) || services.container_nodes.contains(&name) {
            continue;
        }
        imported.push(ImportedNode {
            facts_index: all_facts.len(),
            el: *state,
            state_el: Some(*state),
            condition: CibNodeCondition::Online,
            is_remote: true,
            is_configured: false,
            is_fenced: is_up(*state, "node_fenced"),
            is_shutting_down: false,
            in_standby: false,
            in_maintenance: false,
            capacity: BTreeMap::new(),
        });
        all_facts.push(CibNodeFacts {
            name,
            id: state.id(),
            kind: CibNodeKind::Remote.as_str(),
            ..CibNodeFacts::default()
        });
    }
    (all_facts, imported)
}

/// The names of all connections that appear in the history of any node.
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
    /// Its `node` element, or that of its connection if it has none.
    el: XmlElement<'a>,
    kind: CibNodeKind,
    has_node_element: bool,
}

/// The members of the cluster, then the nodes that are reached through a connection.
fn configured_nodes<'a>(configuration: XmlElement<'a>, services: &CibServices<'a>) -> Vec<ConfiguredNode<'a>> {
    let mut nodes = Vec::new();
    let mut non_members = Vec::new();
    for el in configuration.child("nodes").into_iter().flat_map(|nodes| nodes.children_named("node")) {
        if matches!(el.attr("type"), None | Some("member" | "normal")) {
            nodes.push(ConfiguredNode { name: node_name(el), el, kind: CibNodeKind::Cluster, has_node_element: true });
        } else {
            non_members.push(el);
        }
    }
    for connection in &services.remotes {
        let name = connection.name;
        let node_el = non_members.iter().copied().find(|el| node_name(*el) == name);
        let connection_el = services.primitives.get(name).map(|primitive| primitive.el);
        let Some(el) = node_el.or(connection_el) else { continue };
        let kind = if connection.container.is_some() { CibNodeKind::Guest } else { CibNodeKind::Remote };
        nodes.push(ConfiguredNode { name, el, kind, has_node_element: node_el.is_some() });
    }
    nodes
}

/// The name in a `node` or `node_state` element.
fn node_name(el: XmlElement<'_>) -> &str {
    el.attr("uname").unwrap_or(el.id())
}

/// The names of all connections that appear in the history of any node.
fn connection_names<'a>(states: &BTreeMap<&str, XmlElement<'a>>) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for state in states.values() {
        for el in lrm_resources(Some(*state)) {
            if el.attr("type") == Some("remote") && el.attr("provider") == Some("pacemaker") {
                names.insert(el.id());
            }
        }
    }
    names
}

/// Whether the placement strategy takes the capacity of nodes into account.
pub(crate) fn uses_utilization(options: &CibOptions<'_>) -> bool {
    options.get(&["placement-strategy"]).is_some_and(|strategy| strategy != "default")
}

pub(crate) fn fencing_enabled(options: &CibOptions<'_>) -> bool {
    options.bool_or(&["fencing-enabled", "stonith-enabled"], true)
}

/// Whether a state attribute means "up". Its value is `true`, `online`, or the time since when.
fn is_up(state: XmlElement<'_>, name: &str) -> bool {
    state.attr(name).is_some_and(|value| {
        value == "online" || parse_bool(value).unwrap_or_else(|| value.parse::<i64>().is_ok_and(|since| since > 0))
    })
}

fn node_condition(
    state: Option<XmlElement<'_>>,
    facts: &CibNodeFacts<'_>,
    is_shutting_down: bool,
    options: &CibOptions<'_>,
    now: Option<i64>,
) -> CibNodeCondition {
    let fencing = fencing_enabled(options);
    let Some(state) = state else {
        let fences_at_startup = fencing && options.bool_or(&["startup-fencing"], true);
        return if fences_at_startup { CibNodeCondition::Unclean } else { CibNodeCondition::Offline };
    };
    let is_in_membership = is_up(state, "in_ccm");
    let is_controller_up = is_up(state, "crmd");
    let join = state.attr("join");
    let expected = state.attr("expected");
    if !fencing {
        if is_in_membership && is_controller_up && join == Some("member") {
            return CibNodeCondition::Online;
        }
        let has_lost_controller = is_in_membership && !is_controller_up && expected == Some("member");
        return if has_lost_controller && !is_shutting_down {
            CibNodeCondition::Unclean
        } else {
            CibNodeCondition::Offline
        };
    }
    if is_shutting_down {
        return if is_controller_up { CibNodeCondition::Online } else { CibNodeCondition::Offline };
    }
    if state.attr("in_ccm").is_none() || join == Some("banned") {
        return CibNodeCondition::Unclean;
    }
    let is_present = is_in_membership || is_controller_up;
    if is_fencing_requested(facts) {
        return if join == Some("down") && !is_present { CibNodeCondition::Offline } else { CibNodeCondition::Unclean };
    }
    if matches!(expected, None | Some("down")) {
        return if is_present { pending_condition(state, options, now) } else { CibNodeCondition::Offline };
    }
    if !is_in_membership || !is_controller_up {
        return CibNodeCondition::Unclean;
    }
    match join {
        Some("member") => CibNodeCondition::Online,
        Some("pending" | "down") => pending_condition(state, options, now),
        Some(_) | None => CibNodeCondition::Unclean,
    }
}

/// Whether the node attribute `terminate` asks for the node to be fenced.
fn is_fencing_requested(facts: &CibNodeFacts<'_>) -> bool {
    let terminate = facts.attribute("terminate");
    is_true(terminate) || terminate.and_then(parse_score).is_some_and(|score| score > Score::ZERO)
}

/// The condition of a pending node. It counts as lost if it is pending for too long.
fn pending_condition(state: XmlElement<'_>, options: &CibOptions<'_>, now: Option<i64>) -> CibNodeCondition {
    let timeout_ms = options.duration_ms(&["node-pending-timeout"]).unwrap_or(0);
    let since = state.attr("in_ccm").and_then(|since| since.parse::<i64>().ok()).filter(|since| *since > 1);
    let has_timed_out =
        since.zip(now).is_some_and(|(since, now)| now >= since.saturating_add_unsigned(timeout_ms / 1000));
    if timeout_ms > 0 && has_timed_out { CibNodeCondition::Unclean } else { CibNodeCondition::Pending }
}

/// What a node's health adds to every score (Pacemaker Explained, "Tracking Node Health").
pub(crate) fn node_health_score(facts: &CibNodeFacts<'_>, options: &CibOptions<'_>) -> Score {
    let Some(scores) = HealthScores::from_options(options) else { return Score::ZERO };
    let only_transient = facts.transient_attrs.keys().filter(|name| !facts.permanent_attrs.contains_key(*name));
    let mut sum = scores.base;
    for name in facts.permanent_attrs.keys().chain(only_transient) {
        if name.starts_with("#health") {
            sum += scores.score_of(facts.attribute(name).unwrap_or(""));
        }
    }
    sum
}

/// The scores that `node-health-strategy` gives to the colours of health attributes.
struct HealthScores {
    red: Score,
    yellow: Score,
    green: Score,
    /// The score of a node without health attributes.
    base: Score,
}

impl HealthScores {
    const DEFAULT: Self = Self { red: Score::NEVER, yellow: Score::ZERO, green: Score::ZERO, base: Score::ZERO };

    /// Returns `None` if the cluster ignores the health of nodes.
    fn from_options(options: &CibOptions<'_>) -> Option<Self> {
        match options.get(&["node-health-strategy"])? {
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

    fn score_of(&self, value: &str) -> Score {
        match value {
            "red" => self.red,
            "yellow" => self.yellow,
            "green" => self.green,
            number => parse_score(number).unwrap_or(Score::ZERO),
        }
    }
}

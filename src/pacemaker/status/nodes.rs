//! Nodes: their attributes and their condition.
//!
//! Input: the `nodes` section, `node_state` entries and the options. Output: [`CibNodeFacts`] for rules, documents for the
//! spec, memberships and overrides for the state.
//!
//! Semantics as in Pacemaker Explained, "Node State" and "Special node attributes": which nodes are online, which are
//! pending, and which must be fenced.
//!
//! Deliberately absent: the resources on a node. `status` looks at them, and they can make an offline node unclean.

use crate::config::options::{CibOptions, IdResolver};
use crate::config::resources::{CibServices, RemoteConnection};
use crate::config::rules::{CibNodeFacts, CibRuleInput, is_true};
use crate::values::{parse_bool, parse_duration_ms, parse_score};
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
    /// The node has left in good order.
    Offline,
}

pub(crate) struct ImportedNode<'a> {
    pub facts_index: usize,
    pub el: XmlElement<'a>,
    /// None: the status section does not contain the node.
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
    let states: BTreeMap<&str, XmlElement<'a>> = status
        .into_iter()
        .flat_map(|status| status.children_named("node_state"))
        .map(|state| (state.id(), state))
        .collect();
    let by_name: BTreeMap<&str, XmlElement<'a>> =
        states.values().filter_map(|state| Some((state.attr("uname")?, *state))).collect();
    let (mut all_facts, mut imported) = (Vec::new(), Vec::new());
    let configured = configuration.child("nodes").into_iter().flat_map(|nodes| nodes.children_named("node"));
    let is_member = |el: &XmlElement<'_>| matches!(el.attr("type"), None | Some("member" | "normal"));
    let (members, non_members): (Vec<XmlElement<'a>>, Vec<XmlElement<'a>>) = configured.partition(is_member);
    let members = members.into_iter().map(|el| (el.attr("uname").unwrap_or(el.id()), el, None));
    // A remote node may be missing in the `nodes` section. Then the element of its connection represents it.
    let remote_entry = |connection: &RemoteConnection<'a>| {
        let node_el = non_members.iter().find(|el| el.attr("uname").unwrap_or(el.id()) == connection.name).copied();
        let el = node_el.or_else(|| services.primitives.get(connection.name).map(|primitive| primitive.el))?;
        Some((connection.name, el, Some((connection.container.is_some(), node_el.is_some()))))
    };
    for (name, el, remote) in members.chain(services.remotes.iter().filter_map(remote_entry)) {
        let state = states.get(el.id()).or_else(|| by_name.get(name)).copied();
        let transient = state.and_then(|state| state.child("transient_attributes"));
        let facts = CibNodeFacts {
            name,
            id: el.id(),
            kind: match remote {
                None => "cluster",
                Some((true, _)) => "container",
                Some((false, _)) => "remote",
            },
            cluster_name: options.get(&["cluster-name"]).unwrap_or(""),
            site: None,
            is_dc: dc_uuid == Some(el.id()),
            permanent_attrs: match remote {
                Some((_, false)) => BTreeMap::new(),
                Some((_, true)) | None => ids.block_values(el, "instance_attributes", &rule_input),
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
        imported.push(ImportedNode {
            facts_index: all_facts.len(),
            el,
            state_el: state,
            condition: match remote {
                None if status.is_none() => CibNodeCondition::Online,
                None => node_condition(state, &facts, is_shutting_down, options, now),
                // The planner derives the condition of a remote node from its connection.
                Some(_) => CibNodeCondition::Online,
            },
            is_remote: remote.is_some(),
            is_configured: true,
            is_fenced: remote.is_some() && state.is_some_and(|state| is_up(state, "node_fenced")),
            is_shutting_down,
            in_standby: is_true(facts.attribute("standby")),
            in_maintenance: is_true(facts.attribute("maintenance")),
            capacity,
        });
        all_facts.push(facts);
    }
    let connections = connection_names(&states);
    for state in states.values() {
        let name = state.attr("uname").unwrap_or(state.id());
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
            kind: "remote",
            cluster_name: "",
            site: None,
            is_dc: false,
            permanent_attrs: BTreeMap::new(),
            transient_attrs: BTreeMap::new(),
        });
    }
    (all_facts, imported)
}

/// The names of all connections that appear in the history of any node.
fn connection_names<'a>(states: &BTreeMap<&str, XmlElement<'a>>) -> BTreeSet<&'a str> {
    let histories = states.values().filter_map(|state| state.child("lrm")?.child("lrm_resources"));
    let histories = histories.flat_map(|resources| resources.children_named("lrm_resource"));
    let is_connection =
        |el: &XmlElement<'_>| el.attr("type") == Some("remote") && el.attr("provider") == Some("pacemaker");
    histories.filter(is_connection).map(XmlElement::id).collect()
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
    let (is_in_membership, is_controller_up) = (is_up(state, "in_ccm"), is_up(state, "crmd"));
    let (join, expected) = (state.attr("join"), state.attr("expected"));
    if !fencing {
        return match (is_in_membership, is_controller_up, join, expected) {
            (true, true, Some("member"), _) => CibNodeCondition::Online,
            (true, false, _, Some("member")) if !is_shutting_down => CibNodeCondition::Unclean,
            (_, _, _, _) => CibNodeCondition::Offline,
        };
    }
    let terminate = facts.attribute("terminate");
    let terminate = is_true(terminate) || terminate.and_then(parse_score).is_some_and(|n| n > Score::ZERO);
    let is_leaving = matches!(expected, None | Some("down"));
    match join {
        _ if is_shutting_down && is_controller_up => CibNodeCondition::Online,
        _ if is_shutting_down => CibNodeCondition::Offline,
        _ if state.attr("in_ccm").is_none() => CibNodeCondition::Unclean,
        Some("banned") => CibNodeCondition::Unclean,
        Some("down") if terminate && !is_in_membership && !is_controller_up => CibNodeCondition::Offline,
        _ if terminate => CibNodeCondition::Unclean,
        _ if is_leaving && (is_in_membership || is_controller_up) => pending_condition(state, options, now),
        _ if is_leaving => CibNodeCondition::Offline,
        _ if !is_in_membership || !is_controller_up => CibNodeCondition::Unclean,
        Some("member") => CibNodeCondition::Online,
        Some("pending" | "down") => pending_condition(state, options, now),
        Some(_) | None => CibNodeCondition::Unclean,
    }
}

/// The condition of a pending node. It counts as lost if it is pending for too long.
fn pending_condition(state: XmlElement<'_>, options: &CibOptions<'_>, now: Option<i64>) -> CibNodeCondition {
    let timeout_ms = options.get(&["node-pending-timeout"]).and_then(parse_duration_ms).unwrap_or(0);
    let since = state.attr("in_ccm").and_then(|since| since.parse::<i64>().ok()).filter(|since| *since > 1);
    let has_timed_out =
        since.zip(now).is_some_and(|(since, now)| now >= since.saturating_add_unsigned(timeout_ms / 1000));
    if timeout_ms > 0 && has_timed_out { CibNodeCondition::Unclean } else { CibNodeCondition::Pending }
}

/// What a node's health adds to every score (Pacemaker Explained, "Tracking Node Health").
pub(crate) fn node_health_score(facts: &CibNodeFacts<'_>, options: &CibOptions<'_>) -> Score {
    let strategy = options.get(&["node-health-strategy"]).unwrap_or("none");
    let score_option = |name: &str, default: Score| options.get(&[name]).and_then(parse_score).unwrap_or(default);
    let (red, yellow, green, base) = match strategy {
        "migrate-on-red" => (Score::NEVER, Score::ZERO, Score::ZERO, Score::ZERO),
        "only-green" => (Score::NEVER, Score::NEVER, Score::ZERO, Score::ZERO),
        "progressive" | "custom" => (
            score_option("node-health-red", Score::NEVER),
            score_option("node-health-yellow", Score::ZERO),
            score_option("node-health-green", Score::ZERO),
            score_option("node-health-base", Score::ZERO),
        ),
        _ => return Score::ZERO,
    };
    let names = facts
        .permanent_attrs
        .keys()
        .chain(facts.transient_attrs.keys().filter(|name| !facts.permanent_attrs.contains_key(*name)));
    let health_score = |name: &&str| match facts.attribute(name).unwrap_or("") {
        "red" => red,
        "yellow" => yellow,
        "green" => green,
        number => parse_score(number).unwrap_or(Score::ZERO),
    };
    names.filter(|name| name.starts_with("#health")).map(health_score).fold(base, |sum, part| sum + part)
}

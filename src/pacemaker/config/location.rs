//! Location constraints.
//!
//! Input: an `rsc_location` and the nodes. Output: [`Location`]s. Rules stay rules, with two exceptions: a rule that
//! only names nodes becomes a list of names, and a rule that a plan cannot evaluate is evaluated now and reported as a
//! loss. See Pacemaker Explained, "Location" and "Rules".
//!
//! Deliberately absent: opt-in clusters. A location with weight 0 only names its nodes, and the planner knows what that
//! means.

use super::constraints::{ConstraintReader, insert_numbered, parse_role};
use super::options::IdResolver;
use super::rules::{CibNodeFacts, CibRuleInput, rule_holds, to_model_rule};
use super::transient::{self, TransientConstraint};
use crate::manifests::defaults;
use crate::values::parse_score;
use crate::xml::XmlElement;
use hafen_model::{Discovery, LabelComparison, Location, NodeId, NodeSelector, Operator, Role, Rule, Score, Strength};
use std::collections::BTreeMap;

/// The loss to report for a rule that a plan cannot evaluate.
const FROZEN_RULE_MESSAGE: &str = "a plan cannot evaluate this rule again, so its present result is kept";

/// When a constraint is in force.
struct ConstraintLifetime {
    rule: Option<Rule>,
    holds_now: bool,
}

pub(crate) struct LocationReader<'l, 'a> {
    pub ids: &'l IdResolver<'a>,
    pub nodes: &'l [CibNodeFacts<'a>],
    /// Names of the nodes inside containers.
    pub container_nodes: Vec<&'a str>,
    pub now: Option<i64>,
    pub locations: BTreeMap<String, Location>,
    /// Pairs of a resource and a node on which it must not be probed (`resource-discovery`).
    pub skipped_probes: Vec<(&'a str, &'a str)>,
    pub transient_constraints: Vec<TransientConstraint>,
}

/// The score that a constraint gives each node. Nodes without an entry are not named by it.
type NodeScores<'a> = BTreeMap<&'a str, Score>;

impl<'a> LocationReader<'_, 'a> {
    pub fn read_location(&mut self, el: XmlElement<'a>, constraints: &mut ConstraintReader<'_, 'a>) {
        let lifetime = el.child("lifetime").and_then(|lifetime| lifetime.child("rule"));
        let holds_now =
            lifetime.is_none_or(|rule| rule_holds(rule, &CibRuleInput { now: self.now, ..CibRuleInput::default() }));
        let lifetime = lifetime.map(|rule| (rule, to_model_rule(rule, self.nodes)));
        if let Some((rule, None)) = lifetime {
            constraints.losses.add_significant(rule, FROZEN_RULE_MESSAGE);
            if !holds_now {
                return;
            }
        }
        let lifetime = ConstraintLifetime { rule: lifetime.and_then(|(_, rule)| rule), holds_now };
        let mut resources: Vec<(&'a str, Option<Role>)> = Vec::new();
        let constraint_role = parse_promoted_role(el.attr("role"));
        if let Some(rsc) = el.attr("rsc") {
            resources.extend(constraints.resolve_name(rsc).into_iter().map(|name| (name, constraint_role)));
        }
        if let Some(pattern) = el.attr("rsc-pattern") {
            match super::pattern::matching_names(pattern, constraints.services.top_level.iter().copied()) {
                Some(matching) => resources.extend(matching.into_iter().map(|name| (name, constraint_role))),
                None => constraints.losses.add_significant(el, "its pattern cannot be read"),
            }
        }
        for set in el.children_named("resource_set") {
            let role = parse_promoted_role(set.attr("role")).or(constraint_role);
            resources.extend(constraints.set_members(set).into_iter().map(|name| (name, role)));
        }
        if resources.is_empty() {
            let names_dropped = el.attr("rsc").is_some_and(|name| constraints.services.dropped.contains(&name));
            return match names_dropped {
                true => constraints.losses.add_significant(el, "it names something that was left out"),
                false => constraints.losses.add_harmless(el, "it names nothing that is configured"),
            };
        }
        for &(name, role) in &resources {
            self.add_for_resource(el, name, role, &lifetime, constraints);
        }
        self.transient_constraints.extend(transient::read_transient(el, &resources, self.nodes, constraints.losses));
    }

    fn add_for_resource(
        &mut self,
        el: XmlElement<'a>,
        name: &'a str,
        role: Option<Role>,
        lifetime: &ConstraintLifetime,
        constraints: &mut ConstraintReader<'_, 'a>,
    ) {
        let (is_first, previous_count) = (!self.locations.contains_key(el.id()), self.locations.len());
        let mut named_scores = NodeScores::new();
        if let Some(node) = el.attr("node") {
            let known_node = self.nodes.iter().map(|facts| facts.name).find(|name| name.eq_ignore_ascii_case(node));
            let known_node = known_node.or_else(|| self.container_nodes.contains(&node).then_some(node));
            if known_node.is_none() {
                constraints.losses.add_harmless(el, format!("there is no node `{node}`"));
            }
            if let (Some(node), Some(score)) = (known_node, el.attr("score").map_or(Some(Score::ZERO), parse_score)) {
                let scores = NodeScores::from([(node, score)]);
                match &lifetime.rule {
                    Some(rule) => {
                        let rule = Rule::All(vec![rule.clone(), node_name_rule(node)]);
                        self.add_rule(el.id(), name, role, rule, Ok(score));
                    }
                    None => self.add_by_score(el.id(), name, role, &scores),
                }
                named_scores.extend(scores);
            }
        }
        for rule in el.children_named("rule") {
            let role = parse_promoted_role(rule.attr("role")).or(role);
            let scores = self.evaluate_rule(rule, name, constraints);
            match to_model_rule(rule, self.nodes) {
                Some(model_rule) if lifetime.rule.is_some() || !only_names_nodes(&model_rule) => {
                    let with_lifetime = lifetime.rule.iter().cloned().chain([model_rule.clone()]).collect();
                    let model_rule = if lifetime.rule.is_some() { Rule::All(with_lifetime) } else { model_rule };
                    let score = rule.attr("score").and_then(parse_score).unwrap_or(Score::ZERO);
                    self.add_rule(el.id(), name, role, model_rule, rule.attr("score-attribute").map_or(Ok(score), Err));
                }
                // A rule that only names nodes is written as a list of names.
                Some(_) if rule.attr("score-attribute").is_none() => self.add_by_score(el.id(), name, role, &scores),
                Some(_) | None => {
                    constraints.losses.add_significant(rule, FROZEN_RULE_MESSAGE);
                    self.add_by_score(el.id(), name, role, &scores);
                }
            }
            named_scores.extend(scores);
        }
        if !lifetime.holds_now {
            named_scores.clear();
        }
        let other_nodes =
            || self.nodes.iter().filter(|facts| !named_scores.contains_key(facts.name)).map(|facts| facts.name);
        let discovery = match el.attr("resource-discovery") {
            Some("exclusive") => Discovery::Exclusive,
            Some("never") => Discovery::Never,
            Some(_) | None => Discovery::Always,
        };
        let other_nodes: Vec<&'a str> = other_nodes().collect();
        match discovery {
            Discovery::Exclusive => self.skipped_probes.extend(other_nodes.iter().map(|node| (name, *node))),
            Discovery::Never => self.skipped_probes.extend(named_scores.keys().map(|node| (name, *node))),
            Discovery::Always => return,
        }
        // A constraint on the promoted role names no node where the copies themselves may run.
        if role == Some(Role::Promoted) && discovery == Discovery::Exclusive {
            let forbidden_everywhere: NodeScores<'a> =
                self.nodes.iter().map(|facts| (facts.name, Score::NEVER)).collect();
            return self.add_by_score(el.id(), name, None, &forbidden_everywhere);
        }
        // If there is only one document, discovery is a field of it. If there are several with different nodes, one more
        // names them all: the nodes of other exclusive constraints remain allowed.
        let is_single_location = is_first && self.locations.len() == previous_count + 1;
        match self.locations.get_mut(el.id()).filter(|location| is_single_location && location.role.is_none()) {
            Some(location) => location.discovery = discovery,
            None if discovery == Discovery::Exclusive && !named_scores.is_empty() => {
                let nodes = NodeSelector::Names(named_scores.keys().map(|node| NodeId::new(*node)).collect());
                let (strength, weight) = location_strength(Score::ZERO);
                let location = Location { strength, weight, discovery, ..Location::new(name, nodes) };
                insert_numbered(&mut self.locations, el.id(), location);
            }
            None if discovery == Discovery::Exclusive => {
                let scores: NodeScores<'a> = other_nodes.into_iter().map(|node| (node, Score::NEVER)).collect();
                self.add_by_score(el.id(), name, None, &scores);
            }
            None => {}
        }
    }

    /// Adds a location with a rule. `score` is a score, or the name of the node attribute that contains it.
    fn add_rule(&mut self, id: &str, name: &str, role: Option<Role>, rule: Rule, score: Result<Score, &str>) {
        let (strength, weight) = score.map_or((Strength::Preferred, defaults::WEIGHT), location_strength);
        let weight_from = score.err().map(str::to_owned);
        let location =
            Location { strength, weight, role, weight_from, ..Location::new(name, NodeSelector::Rule(rule)) };
        insert_numbered(&mut self.locations, id, location);
    }

    fn evaluate_rule(
        &self,
        rule: XmlElement<'a>,
        name: &str,
        constraints: &ConstraintReader<'_, 'a>,
    ) -> NodeScores<'a> {
        let mut scores = NodeScores::new();
        let primitive = constraints
            .services
            .primitives_of(name)
            .first()
            .and_then(|primitive| constraints.services.primitives.get(primitive));
        let primitive = primitive.filter(|_| uses_value_source(rule));
        for facts in self.nodes {
            let rule_input = CibRuleInput { node: Some(facts), now: self.now, ..CibRuleInput::default() };
            // A parameter may differ from node to node.
            let params =
                primitive.map(|primitive| self.ids.block_values(primitive.el, "instance_attributes", &rule_input));
            let params = params.map(|mut node_params| {
                for (name, value) in primitive.into_iter().flat_map(|primitive| &primitive.params) {
                    node_params.entry(name).or_insert(value);
                }
                node_params
            });
            let rule_input = CibRuleInput {
                params: params.as_ref(),
                meta: primitive.map(|primitive| &primitive.meta),
                ..rule_input
            };
            if !rule_holds(rule, &rule_input) {
                continue;
            }
            let score = match rule.attr("score-attribute") {
                // A node without this attribute may not run the resource.
                Some(attribute) => facts.attribute(attribute).and_then(parse_score).unwrap_or(Score::NEVER),
                None => rule.attr("score").and_then(parse_score).unwrap_or(Score::ZERO),
            };
            scores.insert(facts.name, score);
        }
        scores
    }

    /// Adds one location for all nodes with the same score.
    pub fn add_by_score(&mut self, id: &str, name: &str, role: Option<Role>, scores: &NodeScores<'_>) {
        let mut by_score: BTreeMap<Score, Vec<NodeId>> = BTreeMap::new();
        for (node, score) in scores {
            by_score.entry(*score).or_default().push(NodeId::new(*node));
        }
        for (score, nodes) in by_score {
            let (strength, weight) = location_strength(score);
            let location = Location { strength, weight, role, ..Location::new(name, NodeSelector::Names(nodes)) };
            insert_numbered(&mut self.locations, id, location);
        }
    }
}

/// A score as the strength and the weight of a location.
fn location_strength(score: Score) -> (Strength, u32) {
    match score {
        Score::NEVER => (Strength::Forbidden, 1),
        score if score < Score::ZERO => (Strength::Avoid, score.value().unsigned_abs()),
        // With plus infinity, other nodes remain as a fallback. `Required` would exclude them.
        score => (Strength::Preferred, score.value().unsigned_abs()),
    }
}

fn node_name_rule(name: &str) -> Rule {
    let (key, value) = ("#uname".to_owned(), Some(name.to_owned()));
    Rule::Label(LabelComparison { key, operator: Operator::Equal, value, compare_as: None })
}

/// Whether a rule does nothing but name nodes.
fn only_names_nodes(rule: &Rule) -> bool {
    let is_name_match = |rule: &Rule| match rule {
        Rule::Label(comparison) => comparison.key == "#uname" && comparison.operator == Operator::Equal,
        Rule::All(_) | Rule::Any(_) | Rule::Between(..) | Rule::After(_) | Rule::Before(_) | Rule::Calendar(_) => false,
    };
    match rule {
        Rule::All(rules) => matches!(rules.as_slice(), [single] if is_name_match(single)),
        Rule::Any(rules) => !rules.is_empty() && rules.iter().all(is_name_match),
        Rule::Label(_) | Rule::Between(..) | Rule::After(_) | Rule::Before(_) | Rule::Calendar(_) => {
            is_name_match(rule)
        }
    }
}

/// Whether a rule compares with a parameter of the resource.
fn uses_value_source(rule: XmlElement<'_>) -> bool {
    rule.children().any(|child| child.attr("value-source").is_some() || uses_value_source(child))
}

/// Keeps only the promoted role. An instance always starts unpromoted, so a location for that role applies to every
/// instance.
fn parse_promoted_role(text: Option<&str>) -> Option<Role> {
    parse_role(text).filter(|role| *role == Role::Promoted)
}

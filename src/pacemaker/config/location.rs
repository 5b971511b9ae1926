//! Location constraints.
//!
//! Input: an `rsc_location` and the nodes. Output: [`Location`]s. Rules stay rules, with two exceptions: a rule that
//! only names nodes becomes a list of names, and a rule that a plan cannot evaluate is evaluated now and reported as a
//! loss. See Pacemaker Explained, "Location" and "Rules".
//!
//! Deliberately absent: opt-in clusters. A location with weight 0 only names its nodes, and the planner knows what that
//! means.

use super::constraints::{ConstraintReader, insert_numbered, parse_role};
use super::options::{IdResolver, score_or_zero};
use super::resources::inherit;
use super::rules::{CibNodeFacts, CibRuleInput, rule_holds, to_model_rule};
use super::transient::{self, TransientConstraint};
use crate::loss::LossCollector;
use crate::values::parse_score;
use crate::xml::XmlElement;
use hafen_model::spec::defaults;
use hafen_model::{Discovery, LabelComparison, Location, NodeId, NodeSelector, Operator, Role, Rule, Score, Strength};
use std::collections::BTreeMap;

/// The loss to report for a rule that a plan cannot evaluate.
const FROZEN_RULE_MESSAGE: &str = "a plan cannot evaluate this rule again, so its present result is kept";

/// When a constraint is in force.
struct ConstraintLifetime {
    rule: Option<Rule>,
    holds_now: bool,
}

impl ConstraintLifetime {
    /// A rule that holds only while `rule` holds and the constraint is in force.
    fn restrict(&self, rule: Rule) -> Rule {
        match &self.rule {
            Some(lifetime) => Rule::All(vec![lifetime.clone(), rule]),
            None => rule,
        }
    }
}

/// Where the score of a rule comes from.
#[derive(Clone, Copy)]
enum RuleScore<'a> {
    Fixed(Score),
    /// The name of the node attribute that contains the score.
    FromAttribute(&'a str),
}

impl<'a> RuleScore<'a> {
    fn of(rule: XmlElement<'a>) -> Self {
        match rule.attr("score-attribute") {
            Some(attribute) => Self::FromAttribute(attribute),
            None => Self::Fixed(score_or_zero(rule)),
        }
    }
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
        let Some(lifetime) = self.read_lifetime(el, constraints.losses) else { return };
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
            return constraints.report_unknown_ends(el, &[el.attr("rsc")]);
        }
        for &(name, role) in &resources {
            self.add_for_resource(el, name, role, &lifetime, constraints);
        }
        self.transient_constraints.extend(transient::read_transient(el, &resources, self.nodes, constraints.losses));
    }

    /// Reads when a constraint is in force. Returns `None` if it is not in force now, and a plan cannot find out when
    /// it will be.
    fn read_lifetime(&self, el: XmlElement<'a>, losses: &mut LossCollector) -> Option<ConstraintLifetime> {
        let Some(rule_el) = el.child("lifetime").and_then(|lifetime| lifetime.child("rule")) else {
            return Some(ConstraintLifetime { rule: None, holds_now: true });
        };
        let holds_now = rule_holds(rule_el, &CibRuleInput { now: self.now, ..CibRuleInput::default() });
        let rule = to_model_rule(rule_el, self.nodes);
        if rule.is_none() {
            losses.add_significant(rule_el, FROZEN_RULE_MESSAGE);
            if !holds_now {
                return None;
            }
        }
        Some(ConstraintLifetime { rule, holds_now })
    }

    /// Adds the locations that a constraint gives one of its resources.
    fn add_for_resource(
        &mut self,
        el: XmlElement<'a>,
        name: &'a str,
        role: Option<Role>,
        lifetime: &ConstraintLifetime,
        constraints: &mut ConstraintReader<'_, 'a>,
    ) {
        let is_first = !self.locations.contains_key(el.id());
        let previous_count = self.locations.len();
        let mut named_scores = NodeScores::new();
        if let Some((node, score)) = self.read_node_score(el, constraints.losses) {
            named_scores.insert(node, score);
            if lifetime.rule.is_some() {
                self.add_rule(el.id(), name, role, lifetime.restrict(node_name_rule(node)), RuleScore::Fixed(score));
            } else {
                self.add_by_score(el.id(), name, role, &named_scores);
            }
        }
        for rule in el.children_named("rule") {
            let role = parse_promoted_role(rule.attr("role")).or(role);
            let scores = self.evaluate_rule(rule, name, constraints);
            match to_model_rule(rule, self.nodes) {
                Some(model_rule) if lifetime.rule.is_some() || !only_names_nodes(&model_rule) => {
                    self.add_rule(el.id(), name, role, lifetime.restrict(model_rule), RuleScore::of(rule));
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
        let is_single_location = is_first && self.locations.len() == previous_count + 1;
        self.apply_discovery(el, name, role, &named_scores, is_single_location);
    }

    /// The attributes `node` and `score` of a constraint. Reports a node that does not exist.
    fn read_node_score(&self, el: XmlElement<'a>, losses: &mut LossCollector) -> Option<(&'a str, Score)> {
        let name = el.attr("node")?;
        let node = match self.nodes.iter().find(|facts| facts.name.eq_ignore_ascii_case(name)) {
            Some(facts) => facts.name,
            None if self.container_nodes.contains(&name) => name,
            None => {
                losses.add_harmless(el, format!("there is no node `{name}`"));
                return None;
            }
        };
        let score = el.attr("score").map_or(Some(Score::ZERO), parse_score)?;
        Some((node, score))
    }

    /// Applies `resource-discovery`. `named_scores` has the nodes that the constraint names now, and
    /// `is_single_location` says whether it became exactly one Location.
    fn apply_discovery(
        &mut self,
        el: XmlElement<'a>,
        name: &'a str,
        role: Option<Role>,
        named_scores: &NodeScores<'a>,
        is_single_location: bool,
    ) {
        let discovery = match el.attr("resource-discovery") {
            Some("exclusive") => Discovery::Exclusive,
            Some("never") => Discovery::Never,
            Some(_) | None => return,
        };
        let is_exclusive = discovery == Discovery::Exclusive;
        if is_exclusive {
            let other_nodes = self.nodes.iter().filter(|facts| !named_scores.contains_key(facts.name));
            self.skipped_probes.extend(other_nodes.map(|facts| (name, facts.name)));
        } else {
            self.skipped_probes.extend(named_scores.keys().map(|node| (name, *node)));
        }
        // A constraint on the promoted role names no node where the copies themselves may run.
        if is_exclusive && role == Some(Role::Promoted) {
            return self.forbid_everywhere(el.id(), name);
        }
        // If there is only one Location, discovery is a field of it.
        if is_single_location
            && let Some(location) = self.locations.get_mut(el.id())
            && location.role.is_none()
        {
            location.discovery = discovery;
            return;
        }
        if !is_exclusive {
            return;
        }
        if named_scores.is_empty() {
            return self.forbid_everywhere(el.id(), name);
        }
        // One more Location names all the nodes, so that those of other exclusive constraints remain allowed.
        let nodes = NodeSelector::Names(named_scores.keys().map(|node| NodeId::new(*node)).collect());
        let (strength, weight) = location_strength(Score::ZERO);
        let location = Location { strength, weight, discovery, ..Location::new(name, nodes) };
        insert_numbered(&mut self.locations, el.id(), location);
    }

    fn forbid_everywhere(&mut self, id: &str, name: &str) {
        let scores: NodeScores<'a> = self.nodes.iter().map(|facts| (facts.name, Score::NEVER)).collect();
        self.add_by_score(id, name, None, &scores);
    }

    /// Adds a location with a rule.
    fn add_rule(&mut self, id: &str, name: &str, role: Option<Role>, rule: Rule, score: RuleScore<'_>) {
        let mut location = Location { role, ..Location::new(name, NodeSelector::Rule(rule)) };
        match score {
            RuleScore::Fixed(score) => (location.strength, location.weight) = location_strength(score),
            RuleScore::FromAttribute(attribute) => {
                location.strength = Strength::Preferred;
                // The attribute replaces the weight, so the default keeps it out of the manifest.
                location.weight = defaults::WEIGHT;
                location.weight_from = Some(attribute.to_owned());
            }
        }
        insert_numbered(&mut self.locations, id, location);
    }

    /// The score of each node on which a rule holds now.
    fn evaluate_rule(
        &self,
        rule: XmlElement<'a>,
        name: &str,
        constraints: &ConstraintReader<'_, 'a>,
    ) -> NodeScores<'a> {
        let mut scores = NodeScores::new();
        let services = constraints.services;
        let primitive = if uses_value_source(rule) {
            services.primitives_of(name).first().and_then(|id| services.primitives.get(id))
        } else {
            None
        };
        for facts in self.nodes {
            let rule_input = CibRuleInput { node: Some(facts), now: self.now, ..CibRuleInput::default() };
            // A parameter may differ from node to node.
            let params = primitive.map(|primitive| {
                let mut params = self.ids.block_values(primitive.el, "instance_attributes", &rule_input);
                inherit(&mut params, &primitive.params);
                params
            });
            let rule_input = CibRuleInput {
                params: params.as_ref(),
                meta: primitive.map(|primitive| &primitive.meta),
                ..rule_input
            };
            if !rule_holds(rule, &rule_input) {
                continue;
            }
            let score = match RuleScore::of(rule) {
                RuleScore::Fixed(score) => score,
                // A node without this attribute may not run the resource.
                RuleScore::FromAttribute(name) => facts.attribute(name).and_then(parse_score).unwrap_or(Score::NEVER),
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
    Rule::Label(LabelComparison {
        key: "#uname".to_owned(),
        operator: Operator::Equal,
        value: Some(name.to_owned()),
        compare_as: None,
    })
}

/// Whether a rule does nothing but name nodes.
fn only_names_nodes(rule: &Rule) -> bool {
    match rule {
        Rule::All(rules) => matches!(rules.as_slice(), [single] if is_name_match(single)),
        Rule::Any(rules) => !rules.is_empty() && rules.iter().all(is_name_match),
        Rule::Label(_) | Rule::Between(..) | Rule::After(_) | Rule::Before(_) | Rule::Calendar(_) => {
            is_name_match(rule)
        }
    }
}

fn is_name_match(rule: &Rule) -> bool {
    matches!(rule, Rule::Label(comparison) if comparison.key == "#uname" && comparison.operator == Operator::Equal)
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

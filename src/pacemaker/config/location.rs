//! Reads location constraints.
//!
//! Each `rsc_location` becomes one or more [`Location`]s. A Pacemaker rule normally becomes a hafen rule. There are two
//! exceptions. A rule that only matches node names becomes a list of names. A rule that hafen's planner cannot evaluate
//! is evaluated once during the import, and the import reports this. See Pacemaker Explained, "Location" and "Rules".
//!
//! Opt-in clusters (`symmetric-cluster=false`) need no special handling here. A location with score 0 is imported with
//! weight 0, and the planner interprets it.

use super::constraints::{ConstraintReader, consume_role, insert_under_free_name};
use super::options::{IdRefResolver, score_attr_or_zero};

use super::rules::{CibNodeProperties, CibRuleInput, consume_rule, rule_holds, to_hafen_rule};
use super::transient::{self, TemporaryConstraint};
use crate::omissions::OmissionCollector;
use crate::values::parse_score;
use crate::xml::XmlElement;
use hafen_model::spec::defaults;
use hafen_model::{Discovery, LabelComparison, Location, NodeId, NodeSelector, Operator, Role, Rule, Score, Strength};
use std::collections::BTreeMap;

/// The message for a rule that hafen's planner cannot evaluate. The import evaluates the rule once and keeps that
/// result.
const RULE_EVALUATED_ONCE_MESSAGE: &str =
    "hafen cannot evaluate this rule, so its current result is imported as a fixed value";

/// The `lifetime` element of a location constraint, which says when the constraint is in force.
struct ConstraintLifetime {
    rule: Option<Rule>,
    is_in_force_now: bool,
}

impl ConstraintLifetime {
    /// Combines `rule` with the lifetime. The returned rule holds only while `rule` holds and the constraint is in
    /// force.
    fn limit_rule_to_lifetime(&self, rule: Rule) -> Rule {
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
        match rule.consume_attr("score-attribute") {
            Some(attribute) => Self::FromAttribute(attribute),
            None => Self::Fixed(score_attr_or_zero(rule)),
        }
    }
}

pub(crate) struct LocationReader<'l, 'a> {
    pub id_ref_resolver: &'l IdRefResolver<'a>,
    pub nodes: &'l [CibNodeProperties<'a>],
    /// The names of Pacemaker's bundle nodes, which represent the inside of the containers.
    pub bundle_node_names: Vec<&'a str>,
    pub now_secs: Option<i64>,
    pub locations: BTreeMap<String, Location>,
    /// Pairs of a resource and a node on which it must not be probed (`resource-discovery`).
    pub skipped_probes: Vec<(&'a str, &'a str)>,
    pub temporary_constraints: Vec<TemporaryConstraint>,
}

/// The score that a location constraint gives each node, by node name. Nodes that the constraint does not match have no
/// entry.
type ScoreByNodeName<'a> = BTreeMap<&'a str, Score>;

impl<'a> LocationReader<'_, 'a> {
    pub fn read_location(&mut self, element: XmlElement<'a>, constraints: &mut ConstraintReader<'_, 'a>) {
        let Some(lifetime) = self.read_lifetime(element, constraints.omissions) else { return };
        let mut resources: Vec<(&'a str, Option<Role>)> = Vec::new();
        let constraint_role = consume_promoted_role(element);
        if let Some(rsc) = element.consume_attr("rsc") {
            resources.extend(constraints.resolve_resource_or_tag(rsc).into_iter().map(|name| (name, constraint_role)));
        }
        if let Some(pattern) = element.consume_attr("rsc-pattern") {
            match super::pattern::matching_names(
                pattern,
                constraints.cib_resources.top_level_resource_ids.iter().copied(),
            ) {
                Some(matching_resources) => {
                    resources.extend(matching_resources.into_iter().map(|name| (name, constraint_role)))
                }
                None => constraints.omissions.add_plan_changing_omission(element, "its pattern cannot be read"),
            }
        }
        for set in element.children_named("resource_set") {
            let role = consume_promoted_role(set).or(constraint_role);
            resources.extend(constraints.resource_set_members(set).into_iter().map(|name| (name, role)));
        }
        if resources.is_empty() {
            return constraints.report_unknown_resources(element, &[element.attr("rsc")]);
        }
        for &(name, role) in &resources {
            self.add_locations_for_resource(element, name, role, &lifetime, constraints);
        }
        self.temporary_constraints.extend(transient::read_temporary_constraint(
            element,
            &resources,
            self.nodes,
            constraints.omissions,
        ));
    }

    /// Reads the `lifetime` of a constraint. Returns `None` if the constraint must be dropped: it is not in force now,
    /// and hafen's planner cannot evaluate its lifetime rule later.
    fn read_lifetime(&self, element: XmlElement<'a>, omissions: &mut OmissionCollector) -> Option<ConstraintLifetime> {
        let Some(rule_element) = element.child("lifetime").and_then(|lifetime| lifetime.child("rule")) else {
            return Some(ConstraintLifetime { rule: None, is_in_force_now: true });
        };
        consume_rule(rule_element);
        let is_in_force_now =
            rule_holds(rule_element, &CibRuleInput { now_secs: self.now_secs, ..CibRuleInput::default() });
        let rule = to_hafen_rule(rule_element, self.nodes);
        if rule.is_none() {
            omissions.add_plan_changing_omission(rule_element, RULE_EVALUATED_ONCE_MESSAGE);
            if !is_in_force_now {
                return None;
            }
        }
        Some(ConstraintLifetime { rule, is_in_force_now })
    }

    /// Adds the locations that a constraint gives one of its resources.
    fn add_locations_for_resource(
        &mut self,
        element: XmlElement<'a>,
        resource_name: &'a str,
        role: Option<Role>,
        lifetime: &ConstraintLifetime,
        constraints: &mut ConstraintReader<'_, 'a>,
    ) {
        let is_first_location = !self.locations.contains_key(element.id());
        let previous_location_count = self.locations.len();
        let mut matched_node_scores = ScoreByNodeName::new();
        if let Some((node, score)) = self.read_node_score(element, constraints.omissions) {
            matched_node_scores.insert(node, score);
            if lifetime.rule.is_some() {
                self.add_rule_location(
                    element.id(),
                    resource_name,
                    role,
                    lifetime.limit_rule_to_lifetime(node_name_rule(node)),
                    RuleScore::Fixed(score),
                );
            } else {
                self.add_locations_by_score(element.id(), resource_name, role, &matched_node_scores);
            }
        }
        for rule in element.children_named("rule") {
            consume_rule(rule);
            let rule_score = RuleScore::of(rule);
            let role = consume_promoted_role(rule).or(role);
            let scores = self.node_scores_for_rule(rule, resource_name, constraints);
            match to_hafen_rule(rule, self.nodes) {
                Some(hafen_rule) if lifetime.rule.is_some() || !only_matches_node_names(&hafen_rule) => {
                    self.add_rule_location(
                        element.id(),
                        resource_name,
                        role,
                        lifetime.limit_rule_to_lifetime(hafen_rule),
                        rule_score,
                    );
                }
                // A rule that only names nodes is written as a list of names.
                Some(_) if rule.attr("score-attribute").is_none() => {
                    self.add_locations_by_score(element.id(), resource_name, role, &scores)
                }
                Some(_) | None => {
                    constraints.omissions.add_plan_changing_omission(rule, RULE_EVALUATED_ONCE_MESSAGE);
                    self.add_locations_by_score(element.id(), resource_name, role, &scores);
                }
            }
            matched_node_scores.extend(scores);
        }
        if !lifetime.is_in_force_now {
            matched_node_scores.clear();
        }
        let is_single_location = is_first_location && self.locations.len() == previous_location_count + 1;
        self.apply_resource_discovery(
            element,
            resource_name,
            role,
            &matched_node_scores,
            is_single_location,
            constraints.omissions,
        );
    }

    /// Reads the attributes `node` and `score` of a constraint. Reports a node that does not exist.
    fn read_node_score(&self, element: XmlElement<'a>, omissions: &mut OmissionCollector) -> Option<(&'a str, Score)> {
        let name = element.consume_attr("node")?;
        let node = match self.nodes.iter().find(|node_properties| node_properties.name.eq_ignore_ascii_case(name)) {
            Some(node_properties) => node_properties.name,
            None if self.bundle_node_names.contains(&name) => name,
            None => {
                omissions
                    .drop_harmless_element(element, format!("the node `{name}` does not exist, or is not imported"));
                return None;
            }
        };
        let score = match element.attr("score") {
            Some(_) => element.parse_attr("score", parse_score)?,
            None => Score::ZERO,
        };
        Some((node, score))
    }

    /// Applies the constraint's `resource-discovery`, which limits where the resource is probed. `matched_node_scores`
    /// has the nodes that the constraint matches now. `is_single_location` says whether the constraint became exactly
    /// one Location.
    fn apply_resource_discovery(
        &mut self,
        element: XmlElement<'a>,
        resource_name: &'a str,
        role: Option<Role>,
        matched_node_scores: &ScoreByNodeName<'a>,
        is_single_location: bool,
        omissions: &mut OmissionCollector,
    ) {
        let discovery = element.parse_attr("resource-discovery", parse_discovery).unwrap_or_default();
        if discovery == Discovery::default() {
            return;
        }
        let is_exclusive = discovery == Discovery::Exclusive;
        if is_exclusive {
            let other_nodes =
                self.nodes.iter().filter(|node_properties| !matched_node_scores.contains_key(node_properties.name));
            self.skipped_probes.extend(other_nodes.map(|node_properties| (resource_name, node_properties.name)));
        } else {
            self.skipped_probes.extend(matched_node_scores.keys().map(|node| (resource_name, *node)));
        }
        // `exclusive` allows the resource only on the nodes that the constraint matches. A constraint for the promoted
        // role matches no node for starting a replica, so the resource may run nowhere.
        if is_exclusive && role == Some(Role::Promoted) {
            return self.forbid_on_all_nodes(element.id(), resource_name);
        }
        // If the constraint became a single Location, store the discovery mode in that Location.
        if is_single_location
            && let Some(location) = self.locations.get_mut(element.id())
            && location.role.is_none()
        {
            location.discovery = discovery;
            return;
        }
        if !is_exclusive {
            let message = "`resource-discovery=never` is imported only in a constraint on one resource, without a role";
            return omissions.add_harmless_omission(element, message);
        }
        if matched_node_scores.is_empty() {
            return self.forbid_on_all_nodes(element.id(), resource_name);
        }
        // Add a Location with score 0 that lists all matched nodes and carries the discovery mode. Do not forbid the
        // other nodes, because another exclusive constraint may allow them.
        let nodes = NodeSelector::Names(matched_node_scores.keys().map(|node| NodeId::new(*node)).collect());
        let (strength, weight) = score_to_location_strength(Score::ZERO);
        let location = Location { strength, weight, discovery, ..Location::new(resource_name, nodes) };
        insert_under_free_name(&mut self.locations, element.id(), location);
    }

    fn forbid_on_all_nodes(&mut self, constraint_id: &str, resource_name: &str) {
        let scores: ScoreByNodeName<'a> =
            self.nodes.iter().map(|node_properties| (node_properties.name, Score::NEVER)).collect();
        self.add_locations_by_score(constraint_id, resource_name, None, &scores);
    }

    /// Adds a Location that selects its nodes by a rule.
    fn add_rule_location(
        &mut self,
        constraint_id: &str,
        resource_name: &str,
        role: Option<Role>,
        rule: Rule,
        score: RuleScore<'_>,
    ) {
        let mut location = Location { role, ..Location::new(resource_name, NodeSelector::Rule(rule)) };
        match score {
            RuleScore::Fixed(score) => {
                let (strength, weight) = score_to_location_strength(score);
                location.strength = strength;
                location.weight = weight;
            }
            RuleScore::FromAttribute(attribute) => {
                location.strength = Strength::Preferred;
                // The weight is unused, because the node attribute supplies the score. Set it to the default, so that
                // the manifest omits it.
                location.weight = defaults::WEIGHT;
                location.weight_from = Some(attribute.to_owned());
            }
        }
        insert_under_free_name(&mut self.locations, constraint_id, location);
    }

    /// The score of each node on which a rule holds now.
    fn node_scores_for_rule(
        &self,
        rule: XmlElement<'a>,
        name: &str,
        constraints: &ConstraintReader<'_, 'a>,
    ) -> ScoreByNodeName<'a> {
        let mut scores = ScoreByNodeName::new();
        let cib_resources = constraints.cib_resources;
        let primitive = if uses_value_source(rule) {
            cib_resources
                .primitives_of(name)
                .first()
                .and_then(|primitive_id| cib_resources.primitives.get(primitive_id))
        } else {
            None
        };
        for node_properties in self.nodes {
            let rule_input =
                CibRuleInput { node: Some(node_properties), now_secs: self.now_secs, ..CibRuleInput::default() };
            // Evaluate the resource's parameters for each node, because rules can give them different values on
            // different nodes.
            let params = primitive.map(|primitive| {
                let mut params =
                    self.id_ref_resolver.merge_nvpair_blocks(primitive.element, "instance_attributes", &rule_input);
                params.inherit(&primitive.params);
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
                RuleScore::FromAttribute(name) => {
                    node_properties.attribute(name).and_then(parse_score).unwrap_or(Score::NEVER)
                }
            };
            scores.insert(node_properties.name, score);
        }
        scores
    }

    /// Groups the nodes by score, and adds one Location for each group.
    pub fn add_locations_by_score(
        &mut self,
        constraint_id: &str,
        resource_name: &str,
        role: Option<Role>,
        scores: &ScoreByNodeName<'_>,
    ) {
        let mut nodes_by_score: BTreeMap<Score, Vec<NodeId>> = BTreeMap::new();
        for (node, score) in scores {
            nodes_by_score.entry(*score).or_default().push(NodeId::new(*node));
        }
        for (score, nodes) in nodes_by_score {
            let (strength, weight) = score_to_location_strength(score);
            let location =
                Location { strength, weight, role, ..Location::new(resource_name, NodeSelector::Names(nodes)) };
            insert_under_free_name(&mut self.locations, constraint_id, location);
        }
    }
}

/// Converts a Pacemaker score to the strength and the weight of a Location.
fn score_to_location_strength(score: Score) -> (Strength, u32) {
    match score {
        Score::NEVER => (Strength::Forbidden, 1),
        score if score < Score::ZERO => (Strength::Avoid, score.value().unsigned_abs()),
        // Even a score of INFINITY becomes `Preferred`: Pacemaker still allows other nodes as a fallback, and
        // `Required` would exclude them.
        score => (Strength::Preferred, score.value().unsigned_abs()),
    }
}

fn parse_discovery(text: &str) -> Option<Discovery> {
    match text {
        "always" => Some(Discovery::default()),
        "exclusive" => Some(Discovery::Exclusive),
        "never" => Some(Discovery::Never),
        _ => None,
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
fn only_matches_node_names(rule: &Rule) -> bool {
    match rule {
        Rule::All(rules) => matches!(rules.as_slice(), [single] if is_node_name_comparison(single)),
        Rule::Any(rules) => !rules.is_empty() && rules.iter().all(is_node_name_comparison),
        Rule::Label(_) | Rule::Between(..) | Rule::After(_) | Rule::Before(_) | Rule::Calendar(_) => {
            is_node_name_comparison(rule)
        }
    }
}

fn is_node_name_comparison(rule: &Rule) -> bool {
    matches!(rule, Rule::Label(comparison) if comparison.key == "#uname" && comparison.operator == Operator::Equal)
}

/// Whether a rule compares with a parameter of the resource.
fn uses_value_source(rule: XmlElement<'_>) -> bool {
    rule.children().any(|child| child.attr("value-source").is_some() || uses_value_source(child))
}

/// Reads the role of a location constraint: `Some` for the promoted role, `None` (any role) otherwise. Every replica
/// starts unpromoted, so a constraint for the unpromoted role applies to all replicas.
fn consume_promoted_role(element: XmlElement<'_>) -> Option<Role> {
    consume_role(element, "role").filter(|role| *role == Role::Promoted)
}

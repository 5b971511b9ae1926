//! Location constraints.
//!
//! Input: an `rsc_location` and the nodes. Output: [`Location`]s. Rules stay rules, with two exceptions: a rule that
//! only names nodes becomes a list of names, and a rule that a plan cannot evaluate is evaluated now and reported as a
//! loss. See Pacemaker Explained, "Location" and "Rules".
//!
//! Deliberately absent: opt-in clusters. A location with weight 0 only names its nodes, and the planner knows what that
//! means.

use super::by_hand::{self, ByHand};
use super::constraints::{Constraints, insert, role};
use super::options::Ids;
use super::rules::{Asked, NodeFacts, holds, typed};
use crate::values::score;
use crate::xml::El;
use hafen_model::{Comparison, Discovery, Location, NodeId, NodeSelector, Operator, Role, Rule, Score, Strength};
use std::collections::BTreeMap;

/// The loss to report for a rule that a plan cannot evaluate.
const FROZEN: &str = "a plan cannot evaluate this rule again, so its present result is kept";
/// The weight to write if an attribute of the node has the real one.
const USUAL_WEIGHT: u32 = 100;

/// When a constraint is in force.
struct Lifetime {
    rule: Option<Rule>,
    holds_now: bool,
}

pub(crate) struct Locator<'l, 'a> {
    pub ids: &'l Ids<'a>,
    pub nodes: &'l [NodeFacts<'a>],
    /// Names of the nodes inside containers.
    pub inside: Vec<&'a str>,
    pub now: Option<i64>,
    pub locations: BTreeMap<String, Location>,
    /// Pairs of a resource and a node on which it must not be probed (`resource-discovery`).
    pub unasked: Vec<(&'a str, &'a str)>,
    pub by_hand: Vec<ByHand>,
}

/// The score that a constraint gives each node. Nodes without an entry are not named by it.
type Worth<'a> = BTreeMap<&'a str, Score>;

impl<'a> Locator<'_, 'a> {
    pub fn location(&mut self, el: El<'a>, constraints: &mut Constraints<'_, 'a>) {
        let lifetime = el.child("lifetime").and_then(|lifetime| lifetime.child("rule"));
        let holds_now = lifetime.is_none_or(|rule| holds(rule, &Asked { now: self.now, ..Asked::default() }));
        let lifetime = lifetime.map(|rule| (rule, typed(rule, self.nodes)));
        if let Some((rule, None)) = lifetime {
            constraints.losses.matters(rule, FROZEN);
            if !holds_now {
                return;
            }
        }
        let lifetime = Lifetime { rule: lifetime.and_then(|(_, rule)| rule), holds_now };
        let mut names: Vec<(&'a str, Option<Role>)> = Vec::new();
        let own_role = promoted(el.attr("role"));
        if let Some(rsc) = el.attr("rsc") {
            names.extend(constraints.named(rsc).into_iter().map(|name| (name, own_role)));
        }
        if let Some(pattern) = el.attr("rsc-pattern") {
            match super::pattern::matching(pattern, constraints.services.top.iter().copied()) {
                Some(matching) => names.extend(matching.into_iter().map(|name| (name, own_role))),
                None => constraints.losses.matters(el, "its pattern cannot be read"),
            }
        }
        for set in el.all("resource_set") {
            let role = promoted(set.attr("role")).or(own_role);
            names.extend(constraints.set_members(set).into_iter().map(|name| (name, role)));
        }
        if names.is_empty() {
            let dropped = el.attr("rsc").is_some_and(|name| constraints.services.dropped.contains(&name));
            return match dropped {
                true => constraints.losses.matters(el, "it names something that was left out"),
                false => constraints.losses.harmless(el, "it names nothing that is configured"),
            };
        }
        for &(name, role) in &names {
            self.locate(el, name, role, &lifetime, constraints);
        }
        self.by_hand.extend(by_hand::read(el, &names, self.nodes, constraints.losses));
    }

    fn locate(
        &mut self,
        el: El<'a>,
        name: &'a str,
        role: Option<Role>,
        lifetime: &Lifetime,
        constraints: &mut Constraints<'_, 'a>,
    ) {
        let (is_first, before) = (!self.locations.contains_key(el.id()), self.locations.len());
        let mut named = Worth::new();
        if let Some(node) = el.attr("node") {
            let known = self.nodes.iter().map(|facts| facts.name).find(|name| name.eq_ignore_ascii_case(node));
            let known = known.or_else(|| self.inside.contains(&node).then_some(node));
            if known.is_none() {
                constraints.losses.harmless(el, format!("there is no node `{node}`"));
            }
            if let (Some(node), Some(score)) = (known, el.attr("score").map_or(Some(Score::ZERO), score)) {
                let worth = Worth::from([(node, score)]);
                match &lifetime.rule {
                    Some(rule) => {
                        let rule = Rule::All(vec![rule.clone(), is_node(node)]);
                        self.add_rule(el.id(), name, role, rule, Ok(score));
                    }
                    None => self.add(el.id(), name, role, &worth),
                }
                named.extend(worth);
            }
        }
        for rule in el.all("rule") {
            let role = promoted(rule.attr("role")).or(role);
            let worth = self.rule(rule, name, constraints);
            match typed(rule, self.nodes) {
                Some(typed) if lifetime.rule.is_some() || !names_nodes(&typed) => {
                    let both = lifetime.rule.iter().cloned().chain([typed.clone()]).collect();
                    let typed = if lifetime.rule.is_some() { Rule::All(both) } else { typed };
                    let score = rule.attr("score").and_then(score).unwrap_or(Score::ZERO);
                    self.add_rule(el.id(), name, role, typed, rule.attr("score-attribute").map_or(Ok(score), Err));
                }
                // A rule that only names nodes is written as a list of names.
                Some(_) if rule.attr("score-attribute").is_none() => self.add(el.id(), name, role, &worth),
                Some(_) | None => {
                    constraints.losses.matters(rule, FROZEN);
                    self.add(el.id(), name, role, &worth);
                }
            }
            named.extend(worth);
        }
        if !lifetime.holds_now {
            named.clear();
        }
        let others = || self.nodes.iter().filter(|facts| !named.contains_key(facts.name)).map(|facts| facts.name);
        let discovery = match el.attr("resource-discovery") {
            Some("exclusive") => Discovery::Exclusive,
            Some("never") => Discovery::Never,
            Some(_) | None => Discovery::Always,
        };
        let others: Vec<&'a str> = others().collect();
        match discovery {
            Discovery::Exclusive => self.unasked.extend(others.iter().map(|node| (name, *node))),
            Discovery::Never => self.unasked.extend(named.keys().map(|node| (name, *node))),
            Discovery::Always => return,
        }
        // A constraint on the promoted role names no node where the copies themselves may run.
        if role == Some(Role::Promoted) && discovery == Discovery::Exclusive {
            let nowhere: Worth<'a> = self.nodes.iter().map(|facts| (facts.name, Score::NEVER)).collect();
            return self.add(el.id(), name, None, &nowhere);
        }
        // If there is only one document, discovery is a field of it. If there are several with different nodes, one more
        // names them all: the nodes of other exclusive constraints remain allowed.
        let alone = is_first && self.locations.len() == before + 1;
        match self.locations.get_mut(el.id()).filter(|location| alone && location.role.is_none()) {
            Some(location) => location.discovery = discovery,
            None if discovery == Discovery::Exclusive && !named.is_empty() => {
                let nodes = NodeSelector::Names(named.keys().map(|node| NodeId::new(*node)).collect());
                let (strength, weight) = meant(Score::ZERO);
                let location = Location { strength, weight, discovery, ..Location::new(name, nodes) };
                insert(&mut self.locations, el.id(), location);
            }
            None if discovery == Discovery::Exclusive => {
                let worth: Worth<'a> = others.into_iter().map(|node| (node, Score::NEVER)).collect();
                self.add(el.id(), name, None, &worth);
            }
            None => {}
        }
    }

    /// Adds a location with a rule. `score` is a score, or the name of the node attribute that contains it.
    fn add_rule(&mut self, id: &str, name: &str, role: Option<Role>, rule: Rule, score: Result<Score, &str>) {
        let (strength, weight) = score.map_or((Strength::Preferred, USUAL_WEIGHT), meant);
        let weight_from = score.err().map(str::to_owned);
        let location =
            Location { strength, weight, role, weight_from, ..Location::new(name, NodeSelector::Rule(rule)) };
        insert(&mut self.locations, id, location);
    }

    fn rule(&self, rule: El<'a>, name: &str, constraints: &Constraints<'_, 'a>) -> Worth<'a> {
        let mut worth = Worth::new();
        let prim = constraints.services.members(name).first().and_then(|prim| constraints.services.prims.get(prim));
        let prim = prim.filter(|_| looks_up(rule));
        for facts in self.nodes {
            let asked = Asked { node: Some(facts), now: self.now, ..Asked::default() };
            // A parameter may differ from node to node.
            let params = prim.map(|prim| self.ids.values(prim.el, "instance_attributes", &asked));
            let params = params.map(|mut own| {
                for (name, value) in prim.into_iter().flat_map(|prim| &prim.params) {
                    own.entry(name).or_insert(value);
                }
                own
            });
            let asked = Asked { params: params.as_ref(), meta: prim.map(|prim| &prim.meta), ..asked };
            if !holds(rule, &asked) {
                continue;
            }
            let score = match rule.attr("score-attribute") {
                // A node without this attribute may not run the resource.
                Some(attribute) => facts.attribute(attribute).and_then(score).unwrap_or(Score::NEVER),
                None => rule.attr("score").and_then(score).unwrap_or(Score::ZERO),
            };
            worth.insert(facts.name, score);
        }
        worth
    }

    /// Adds one location for all nodes with the same score.
    pub fn add(&mut self, id: &str, name: &str, role: Option<Role>, worth: &Worth<'_>) {
        let mut by_score: BTreeMap<Score, Vec<NodeId>> = BTreeMap::new();
        for (node, score) in worth {
            by_score.entry(*score).or_default().push(NodeId::new(*node));
        }
        for (score, nodes) in by_score {
            let (strength, weight) = meant(score);
            let location = Location { strength, weight, role, ..Location::new(name, NodeSelector::Names(nodes)) };
            insert(&mut self.locations, id, location);
        }
    }
}

/// A score as the strength and the weight of a location.
fn meant(score: Score) -> (Strength, u32) {
    match score {
        Score::NEVER => (Strength::Forbidden, 1),
        score if score < Score::ZERO => (Strength::Avoid, score.value().unsigned_abs()),
        // With plus infinity, other nodes remain as a fallback. `Required` would exclude them.
        score => (Strength::Preferred, score.value().unsigned_abs()),
    }
}

fn is_node(name: &str) -> Rule {
    let (key, value) = ("#uname".to_owned(), Some(name.to_owned()));
    Rule::Label(Comparison { key, operator: Operator::Equal, value, compare_as: None })
}

/// Whether a rule does nothing but name nodes.
fn names_nodes(rule: &Rule) -> bool {
    let is_name = |rule: &Rule| match rule {
        Rule::Label(comparison) => comparison.key == "#uname" && comparison.operator == Operator::Equal,
        Rule::All(_) | Rule::Any(_) | Rule::Between(..) | Rule::After(_) | Rule::Before(_) | Rule::Calendar(_) => false,
    };
    match rule {
        Rule::All(rules) => matches!(rules.as_slice(), [only] if is_name(only)),
        Rule::Any(rules) => !rules.is_empty() && rules.iter().all(is_name),
        Rule::Label(_) | Rule::Between(..) | Rule::After(_) | Rule::Before(_) | Rule::Calendar(_) => is_name(rule),
    }
}

/// Whether a rule compares with a parameter of the resource.
fn looks_up(rule: El<'_>) -> bool {
    rule.children().any(|child| child.attr("value-source").is_some() || looks_up(child))
}

/// Keeps only the promoted role. An instance always starts unpromoted, so a location for that role applies to every
/// instance.
fn promoted(word: Option<&str>) -> Option<Role> {
    role(word).filter(|role| *role == Role::Promoted)
}

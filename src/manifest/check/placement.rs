//! Checks that every resource can run on some node, alone and together with the resources that it must run with.
//!
//! Input → output: a [`DocumentTree`] and its [`ResourceTopology`] → findings. Each names the constraints that together
//! leave no node, with their lines: Locations alone, Locations with Colocations, or capacity.
//!
//! Invariant: what is reported can never work, whatever the state of the cluster. Conflicts that arise only in a full
//! cluster are left to `plan` and `simulate`. If a rule with dates or attributes decides, the node counts as allowed.
//!
//! Deliberately absent: trees with unreadable documents, because these may contain the missing part; and clusters with
//! `symmetric: false`, where a resource without a Location may follow another resource to an allowed node.

use super::eligibility::selects_node;
use crate::document::{Doc, DocumentTree};
use crate::findings::Code;
use crate::findings::FindingReport;
use crate::resolve::constraints;
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{RawLocation, RawNode, RawQuantity, RawResource};
use hafen_model::{Influence, Kind, NodeRole, ResourceId, Strength};
use std::collections::{BTreeMap, BTreeSet};

/// The most constraints to name in one message.
const MAX_LISTED_CONSTRAINTS: usize = 4;

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    let symmetric = tree.clusters().next().and_then(|(_, cluster)| cluster.symmetric).unwrap_or(true);
    let runs_resources = |node: &RawNode| node.role.unwrap_or(NodeRole::Voter).runs_resources();
    let nodes: Vec<(&Doc, &RawNode)> = tree.nodes().filter(|(_, node)| runs_resources(node)).collect();
    if tree.is_incomplete || !tree.broken_kinds.is_empty() || nodes.is_empty() || !symmetric {
        return;
    }
    let mut locations: BTreeMap<&str, Vec<(&Doc, &RawLocation)>> = BTreeMap::new();
    for (doc, location) in tree.locations() {
        locations.entry(&location.resource.0).or_default().push((doc, location));
    }
    let checker = PlacementChecker { tree, topology, nodes, locations };
    let mut units: BTreeMap<&str, ColocatedUnit> = BTreeMap::new();
    for (doc, resource) in tree.resources() {
        let resource_unit = checker.unit_for_resource(&doc.name, resource);
        if resource_unit.eligible_nodes.is_empty() {
            let reason = checker.describe_exclusions(&[&resource_unit], report);
            let message = format!("`{}` can run nowhere: {reason}", doc.name);
            let help = "remove or weaken one of these constraints".to_owned();
            report.add(Code::RunsNowhere, doc.file, doc.name_span(), message, Some(help));
        }
        let name = topology.group_of(&doc.name).unwrap_or(&doc.name);
        match units.get_mut(name) {
            None => _ = units.insert(name, resource_unit),
            Some(unit) => unit.merge(&resource_unit),
        }
    }
    for (name, unit) in &units {
        checker.check_capacity(name, unit, report);
    }
    checker.check_colocations(units, report);
}

struct PlacementChecker<'a> {
    tree: &'a DocumentTree,
    topology: &'a ResourceTopology<'a>,
    nodes: Vec<(&'a Doc, &'a RawNode)>,
    locations: BTreeMap<&'a str, Vec<(&'a Doc, &'a RawLocation)>>,
}

/// Resources that must run on the same node: a single resource, a group, or resources that colocations bind together.
#[derive(Clone)]
struct ColocatedUnit<'a> {
    eligible_nodes: BTreeSet<usize>,
    /// For each excluded node, the first constraint that excludes it.
    excluded_by: BTreeMap<usize, &'a Doc>,
    /// The capacity that all members need together, by name of the capacity.
    demand: BTreeMap<&'a str, i64>,
    member_count: usize,
}

impl<'a> ColocatedUnit<'a> {
    fn merge(&mut self, other: &ColocatedUnit<'a>) {
        self.eligible_nodes = self.eligible_nodes.intersection(&other.eligible_nodes).copied().collect();
        for (node, doc) in &other.excluded_by {
            self.excluded_by.entry(*node).or_insert(doc);
        }
        for (capacity_name, amount) in &other.demand {
            let sum = self.demand.entry(capacity_name).or_default();
            *sum = sum.saturating_add(*amount);
        }
        self.member_count += other.member_count;
    }
}

impl<'a> PlacementChecker<'a> {
    /// The nodes that the Locations of the resource, its group, its clone and its bundle allow.
    fn unit_for_resource(&self, resource: &'a str, document: &'a RawResource) -> ColocatedUnit<'a> {
        let topology = self.topology;
        let clone = topology.enclosing_clone(resource).map(|(name, _)| name);
        let names = [Some(resource), topology.group_of(resource), clone, topology.bundle_of(resource)];
        let locations = || names.iter().flatten().filter_map(|name| self.locations.get(name)).flatten();
        let utilization = document.utilization.iter().flatten();
        let demand =
            utilization.map(|(capacity_name, RawQuantity(amount))| (capacity_name.as_str(), *amount)).collect();
        let mut unit =
            ColocatedUnit { eligible_nodes: BTreeSet::new(), excluded_by: BTreeMap::new(), demand, member_count: 1 };
        for (node_index, (node, _)) in self.nodes.iter().enumerate() {
            let excludes_node = |location: &RawLocation| match location.strength.unwrap_or(Strength::Required) {
                Strength::Forbidden => selects_node(&location.nodes, node) == Some(true),
                Strength::Required => selects_node(&location.nodes, node) == Some(false),
                Strength::Preferred | Strength::Avoid => false,
            };
            // A constraint for one role does not forbid the node for other roles.
            match locations().find(|(_, location)| location.role.is_none() && excludes_node(location)) {
                Some((doc, _)) => _ = unit.excluded_by.insert(node_index, doc),
                None => _ = unit.eligible_nodes.insert(node_index),
            }
        }
        unit
    }

    /// Lists the excluded nodes with their constraints: ``not on n1, n2 by `a` (f.yaml:1:2), not on n3 by `b`
    /// (f.yaml:5:2)``.
    fn describe_exclusions(&self, units: &[&ColocatedUnit<'a>], report: &FindingReport) -> String {
        let mut by_constraint: Vec<(&Doc, Vec<&str>)> = Vec::new();
        for (node_index, doc) in units.iter().flat_map(|unit| &unit.excluded_by) {
            let node = self.nodes[*node_index].0.name.as_str();
            match by_constraint.iter_mut().find(|(other, _)| std::ptr::eq(*other, *doc)) {
                Some((_, nodes)) if nodes.contains(&node) => {}
                Some((_, nodes)) => nodes.push(node),
                None => by_constraint.push((doc, vec![node])),
            }
        }
        let describe_constraint = |(doc, nodes): &(&Doc, Vec<&str>)| {
            let location = report.format_location(doc.file, doc.name_span());
            format!("not on {} by `{}` ({location})", nodes.join(", "), doc.name)
        };
        let mut parts: Vec<String> =
            by_constraint.iter().take(MAX_LISTED_CONSTRAINTS).map(describe_constraint).collect();
        if by_constraint.len() > MAX_LISTED_CONSTRAINTS {
            parts.push(format!("and {} more", by_constraint.len() - MAX_LISTED_CONSTRAINTS));
        }
        parts.join(", ")
    }

    fn node_names(&self, nodes: &BTreeSet<usize>) -> String {
        nodes.iter().map(|node_index| self.nodes[*node_index].0.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Describes the capacity of which no allowed node has enough. None: at least one node has enough.
    fn capacity_shortfall(&self, unit: &ColocatedUnit) -> Option<String> {
        let demand = &unit.demand;
        let capacity_of = |node_index: &usize, capacity_name: &str| {
            let capacity = self.nodes[*node_index].1.capacity.as_ref().and_then(|capacity| capacity.get(capacity_name));
            capacity.map_or(0, |RawQuantity(amount)| *amount)
        };
        let has_capacity = |node_index: &usize| {
            demand.iter().all(|(capacity_name, amount)| *amount <= capacity_of(node_index, capacity_name))
        };
        if unit.eligible_nodes.is_empty() || demand.is_empty() || unit.eligible_nodes.iter().any(has_capacity) {
            return None;
        }
        let max_capacity = |capacity_name: &str| {
            unit.eligible_nodes.iter().map(|node_index| capacity_of(node_index, capacity_name)).max().unwrap_or(0)
        };
        Some(match demand.iter().find(|(capacity_name, amount)| **amount > max_capacity(capacity_name)) {
            Some((capacity_name, amount)) => {
                format!(
                    "{amount} of `{capacity_name}`, of which no node that may run this has more than {}",
                    max_capacity(capacity_name)
                )
            }
            None => {
                let demands: Vec<String> =
                    demand.iter().map(|(capacity_name, amount)| format!("{amount} of `{capacity_name}`")).collect();
                format!("{}, and no node that may run this has all of that", demands.join(" and "))
            }
        })
    }

    fn check_capacity(&self, name: &str, unit: &ColocatedUnit, report: &mut FindingReport) {
        let Some(shortfall) = self.capacity_shortfall(unit) else { return };
        let Some(doc) = self.tree.find(Kind::Resource, name) else { return };
        let message = format!("`{name}` takes {shortfall}");
        let help = format!("correct `utilization` or the `capacity` of {}", self.node_names(&unit.eligible_nodes));
        report.add(Code::InsufficientCapacity, doc.file, doc.name_span(), message, Some(help));
    }

    /// Applies the colocations one after the other. Each joins two units, which may already contain several resources.
    fn check_colocations(&self, mut units: BTreeMap<&'a str, ColocatedUnit<'a>>, report: &mut FindingReport) {
        // Maps a joined resource to the unit that now contains it.
        let mut merged_into: BTreeMap<&str, &str> = BTreeMap::new();
        let unit_of = |id: &ResourceId| {
            let cloned = self.topology.enclosing_clone(id.as_str()).map(|(_, clone)| clone.resource.0.as_str());
            let name = cloned.unwrap_or(id.as_str());
            self.topology.group_of(name).unwrap_or(name).to_owned()
        };
        for (doc, raw) in self.tree.colocations() {
            for pair in constraints::colocation_pairs(raw, |_| Influence::Always) {
                if pair.node_label.is_some() || !matches!(pair.strength, Strength::Required | Strength::Forbidden) {
                    continue;
                }
                let (a, b) = (&pair.resource.resource, &pair.with.resource);
                let root_unit = |name: &str| {
                    let mut name = units.get_key_value(name).map(|(name, _)| *name)?;
                    while let Some(next) = merged_into.get(name) {
                        name = next;
                    }
                    Some(name)
                };
                let (Some(left_name), Some(right_name)) = (root_unit(&unit_of(a)), root_unit(&unit_of(b))) else {
                    continue;
                };
                // Copies of a clone run on several nodes. A resource that runs with a clone needs only one of these
                // nodes.
                let has_no_clone = [a, b].iter().all(|id| self.topology.enclosing_clone(id.as_str()).is_none());
                let (left, right) = (&units[left_name], &units[right_name]);
                if left_name == right_name || left.eligible_nodes.is_empty() || right.eligible_nodes.is_empty() {
                    continue;
                }
                if pair.strength == Strength::Forbidden {
                    if has_no_clone && left.eligible_nodes == right.eligible_nodes && left.eligible_nodes.len() == 1 {
                        let (node, reason) =
                            (self.node_names(&left.eligible_nodes), self.describe_exclusions(&[left, right], report));
                        let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
                        let message = format!("`{a}` must not be with `{b}`, but both may run only on {node}{reason}");
                        self.report_impossible(doc, message, report);
                    }
                    continue;
                }
                let mut merged = left.clone();
                merged.merge(right);
                if merged.eligible_nodes.is_empty() {
                    let (nodes_of_a, nodes_of_b) =
                        (self.node_names(&left.eligible_nodes), self.node_names(&right.eligible_nodes));
                    let reason = self.describe_exclusions(&[left, right], report);
                    let message = format!(
                        "`{a}` must be with `{b}`, but may run only on {nodes_of_a}, and `{b}` on {nodes_of_b}: {reason}"
                    );
                    self.report_impossible(doc, message, report);
                } else if let Some(shortfall) = self.capacity_shortfall(&merged)
                    && has_no_clone
                    && self.capacity_shortfall(left).is_none()
                    && self.capacity_shortfall(right).is_none()
                {
                    let message = format!("`{a}` must be with `{b}`, and together they take {shortfall}");
                    let help = "correct `utilization` or `capacity`, or weaken this to `Preferred`".to_owned();
                    report.add(Code::InsufficientCapacity, doc.file, doc.name_span(), message, Some(help));
                } else if has_no_clone {
                    // Bind the smaller unit to the larger one, so that the way to the unit that contains a resource
                    // stays short.
                    let (larger, smaller) = if left.member_count < right.member_count {
                        (right_name, left_name)
                    } else {
                        (left_name, right_name)
                    };
                    merged_into.insert(smaller, larger);
                    units.insert(larger, merged);
                }
            }
        }
    }

    fn report_impossible(&self, doc: &Doc, message: String, report: &mut FindingReport) {
        let help = "remove or weaken one of these constraints".to_owned();
        report.add(Code::ImpossibleColocation, doc.file, doc.name_span(), message, Some(help));
    }
}

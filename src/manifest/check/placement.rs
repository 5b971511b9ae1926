//! Checks that every resource can run on some node, alone and together with the resources that it must run with.
//!
//! A resource can be left without a node by Locations alone, by Locations together with Colocations, or by lack of
//! capacity. Each finding names the constraints that cause this, with their source lines.
//!
//! Invariant: a placement is reported only if it is impossible in every state of the cluster. Conflicts that arise only
//! when other resources use up the capacity are left to `hafen plan` and `hafen simulate`. A Location's `rule` can be
//! evaluated only at run time, so this check assumes that it allows the node.
//!
//! The check is skipped if some documents are unreadable, because one of those may define the missing node or
//! constraint. Clusters with `symmetric: false` are skipped too, because there a resource without a Location may follow
//! another resource to an allowed node.

use super::eligibility::selects_node;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::constraints;
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{RawLocation, RawNode, RawQuantity, RawResource};
use hafen_model::{Colocation, Influence, Kind, ResourceId, Strength};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of constraints to name in one message.
const MAX_LISTED_CONSTRAINTS: usize = 4;

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    let nodes: Vec<(&ManifestDoc, &RawNode)> = tree.nodes().filter(|(_, node)| node.role().runs_resources()).collect();
    if tree.has_unreadable_documents
        || !tree.kinds_with_invalid_docs.is_empty()
        || nodes.is_empty()
        || !tree.is_symmetric()
    {
        return;
    }
    let mut locations: BTreeMap<&str, Vec<(&ManifestDoc, &RawLocation)>> = BTreeMap::new();
    for (doc, location) in tree.locations() {
        locations.entry(&location.resource.0).or_default().push((doc, location));
    }
    let checker = PlacementChecker { tree, topology, nodes, locations };
    let mut colocated_sets: BTreeMap<&str, ColocatedResources> = BTreeMap::new();
    for (doc, resource) in tree.resources() {
        let single_resource_set = checker.single_resource_set_of(&doc.name, resource);
        if single_resource_set.eligible_nodes.is_empty() {
            let reason = checker.describe_excluded_nodes(&[&single_resource_set], report);
            let message = format!("`{}` has no eligible node: {reason}", doc.name);
            let help = "remove or weaken one of these constraints".to_owned();
            report.add(Code::RunsNowhere, doc.file, doc.name_span(), message, Some(help));
        }
        let name = topology.group_of(&doc.name).unwrap_or(&doc.name);
        if let Some(colocated_set) = colocated_sets.get_mut(name) {
            colocated_set.merge(&single_resource_set);
        } else {
            colocated_sets.insert(name, single_resource_set);
        }
    }
    for (name, colocated_set) in &colocated_sets {
        checker.check_capacity(name, colocated_set, report);
    }
    checker.check_colocations(colocated_sets, report);
}

struct PlacementChecker<'a> {
    tree: &'a DocumentTree,
    topology: &'a ResourceTopology<'a>,
    nodes: Vec<(&'a ManifestDoc, &'a RawNode)>,
    locations: BTreeMap<&'a str, Vec<(&'a ManifestDoc, &'a RawLocation)>>,
}

/// Resources that must run on the same node: a single resource, a group, or resources that colocations bind together.
#[derive(Clone)]
struct ColocatedResources<'a> {
    /// The nodes that may run all these resources, as indexes into `PlacementChecker::nodes`.
    eligible_nodes: BTreeSet<usize>,
    /// For each excluded node, the first constraint that excludes it.
    excluding_location_by_node: BTreeMap<usize, &'a ManifestDoc>,
    /// The summed `utilization` of these resources, by capacity name such as `memory`.
    demand: BTreeMap<&'a str, i64>,
    member_count: usize,
}

impl<'a> ColocatedResources<'a> {
    fn merge(&mut self, other: &ColocatedResources<'a>) {
        self.eligible_nodes = self.eligible_nodes.intersection(&other.eligible_nodes).copied().collect();
        for (node, doc) in &other.excluding_location_by_node {
            self.excluding_location_by_node.entry(*node).or_insert(doc);
        }
        for (capacity_name, amount) in &other.demand {
            let sum = self.demand.entry(capacity_name).or_default();
            *sum = sum.saturating_add(*amount);
        }
        self.member_count += other.member_count;
    }
}

/// A union-find structure over [`ColocatedResources`]s. A `Required` colocation merges two of them.
struct ColocationUnionFind<'a> {
    sets_by_name: BTreeMap<&'a str, ColocatedResources<'a>>,
    /// Maps the name of each merged set of colocated resources to the name of the set that absorbed it.
    union_find_parents: BTreeMap<&'a str, &'a str>,
}

impl<'a> ColocationUnionFind<'a> {
    /// The name of the [`ColocatedResources`] into which the set `name` has been merged, or `name` itself if it was not
    /// merged.
    fn find_root(&self, name: &str) -> Option<&'a str> {
        let (mut root, _) = self.sets_by_name.get_key_value(name)?;
        while let Some(next) = self.union_find_parents.get(root) {
            root = next;
        }
        Some(root)
    }

    /// Records that the set of resources `absorbed_name` was merged into the set `root`, and stores the combined set
    /// under the name `root`.
    fn record_merge(&mut self, absorbed_name: &'a str, root: &'a str, merged_set: ColocatedResources<'a>) {
        self.union_find_parents.insert(absorbed_name, root);
        self.sets_by_name.insert(root, merged_set);
    }
}

impl<'a> PlacementChecker<'a> {
    /// Builds the [`ColocatedResources`] of one resource. Its eligible nodes follow from the Locations of the resource
    /// and of its group, clone and bundle.
    fn single_resource_set_of(&self, resource: &'a str, document: &'a RawResource) -> ColocatedResources<'a> {
        let mut locations: Vec<(&ManifestDoc, &RawLocation)> = Vec::new();
        for name in self.topology.resource_and_containers(resource) {
            locations.extend(self.locations.get(name).into_iter().flatten());
        }
        let utilization = document.utilization.iter().flatten();
        let demand =
            utilization.map(|(capacity_name, RawQuantity(amount))| (capacity_name.as_str(), *amount)).collect();
        let mut colocated_set = ColocatedResources {
            eligible_nodes: BTreeSet::new(),
            excluding_location_by_node: BTreeMap::new(),
            demand,
            member_count: 1,
        };
        for (node_index, (node, _)) in self.nodes.iter().enumerate() {
            if let Some((doc, _)) = locations.iter().find(|(_, location)| excludes_node(location, node)) {
                colocated_set.excluding_location_by_node.insert(node_index, doc);
            } else {
                colocated_set.eligible_nodes.insert(node_index);
            }
        }
        colocated_set
    }

    /// Lists the excluded nodes with their constraints: ``n1, n2 excluded by `a` (f.yaml:1:2), n3 excluded by `b`
    /// (f.yaml:5:2)``.
    fn describe_excluded_nodes(&self, colocated_sets: &[&ColocatedResources<'a>], report: &FindingReport) -> String {
        let mut nodes_by_constraint: Vec<(&ManifestDoc, Vec<&str>)> = Vec::new();
        for (node_index, doc) in
            colocated_sets.iter().flat_map(|colocated_set| &colocated_set.excluding_location_by_node)
        {
            let node = self.nodes[*node_index].0.name.as_str();
            match nodes_by_constraint.iter_mut().find(|(other, _)| std::ptr::eq(*other, *doc)) {
                Some((_, nodes)) if nodes.contains(&node) => {}
                Some((_, nodes)) => nodes.push(node),
                None => nodes_by_constraint.push((doc, vec![node])),
            }
        }
        let mut exclusions = Vec::new();
        for (doc, nodes) in nodes_by_constraint.iter().take(MAX_LISTED_CONSTRAINTS) {
            let location = report.format_location(doc.file, doc.name_span());
            exclusions.push(format!("{} excluded by `{}` ({location})", nodes.join(", "), doc.name));
        }
        if nodes_by_constraint.len() > MAX_LISTED_CONSTRAINTS {
            exclusions.push(format!("and {} more", nodes_by_constraint.len() - MAX_LISTED_CONSTRAINTS));
        }
        exclusions.join(", ")
    }

    fn node_names(&self, nodes: &BTreeSet<usize>) -> String {
        nodes.iter().map(|node_index| self.nodes[*node_index].0.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Describes the capacity that the resources need and that no eligible node has. Returns `None` if they fit on at
    /// least one eligible node.
    fn capacity_shortfall(&self, colocated_set: &ColocatedResources) -> Option<String> {
        if colocated_set.eligible_nodes.is_empty()
            || colocated_set.eligible_nodes.iter().any(|node| self.has_enough_capacity(*node, colocated_set))
        {
            return None;
        }
        let mut demands = Vec::new();
        for (name, amount) in &colocated_set.demand {
            let largest_capacity =
                colocated_set.eligible_nodes.iter().map(|node| self.capacity(*node, name)).max().unwrap_or(0);
            if *amount > largest_capacity {
                return Some(format!("{amount} of `{name}`, but no eligible node has more than {largest_capacity}"));
            }
            demands.push(format!("{amount} of `{name}`"));
        }
        Some(format!("{}, but no eligible node has enough of each", demands.join(" and ")))
    }

    /// Whether these colocated resources fit on the node if nothing else runs there.
    fn has_enough_capacity(&self, node_index: usize, colocated_set: &ColocatedResources) -> bool {
        colocated_set.demand.iter().all(|(name, amount)| *amount <= self.capacity(node_index, name))
    }

    fn capacity(&self, node_index: usize, name: &str) -> i64 {
        let (_, node) = self.nodes[node_index];
        node.capacity.as_ref().and_then(|capacity| capacity.get(name)).map_or(0, |RawQuantity(amount)| *amount)
    }

    fn check_capacity(&self, name: &str, colocated_set: &ColocatedResources, report: &mut FindingReport) {
        let Some(shortfall) = self.capacity_shortfall(colocated_set) else { return };
        let Some(doc) = self.tree.find(Kind::Resource, name) else { return };
        let message = format!("`{name}` needs {shortfall}");
        let help = format!("fix `utilization` or the `capacity` of {}", self.node_names(&colocated_set.eligible_nodes));
        report.add(Code::InsufficientCapacity, doc.file, doc.name_span(), message, Some(help));
    }

    /// Checks the `Required` and `Forbidden` colocations in order. Each `Required` one merges two
    /// [`ColocatedResources`]s, so later checks see the combined restrictions.
    fn check_colocations(&self, colocated_sets: BTreeMap<&'a str, ColocatedResources<'a>>, report: &mut FindingReport) {
        let mut colocated_sets =
            ColocationUnionFind { sets_by_name: colocated_sets, union_find_parents: BTreeMap::new() };
        for (doc, raw) in self.tree.colocations() {
            for pair in constraints::expand_colocation_to_pairs(raw, |_| Influence::Always) {
                if pair.node_label.is_none() && matches!(pair.strength, Strength::Required | Strength::Forbidden) {
                    self.check_colocation(doc, &pair, &mut colocated_sets, report);
                }
            }
        }
    }

    /// Checks that one `Required` or `Forbidden` colocation can be satisfied. After a `Required` one, the resources on
    /// both sides count as one set that must share a node.
    fn check_colocation(
        &self,
        doc: &ManifestDoc,
        pair: &Colocation,
        colocated_sets: &mut ColocationUnionFind<'a>,
        report: &mut FindingReport,
    ) {
        let dependent = &pair.resource.resource;
        let with_resource = &pair.with.resource;
        let Some(dependent_set_name) = colocated_sets.find_root(self.group_or_resource_name(dependent)) else { return };
        let Some(with_set_name) = colocated_sets.find_root(self.group_or_resource_name(with_resource)) else { return };
        let dependent_set = &colocated_sets.sets_by_name[dependent_set_name];
        let with_set = &colocated_sets.sets_by_name[with_set_name];
        if dependent_set_name == with_set_name
            || dependent_set.eligible_nodes.is_empty()
            || with_set.eligible_nodes.is_empty()
        {
            return;
        }
        // Replicas of a clone run on several nodes. A resource that runs with a clone needs only one of these nodes.
        let has_clone =
            [dependent, with_resource].iter().any(|id| self.topology.enclosing_clone(id.as_str()).is_some());
        if pair.strength == Strength::Forbidden {
            if !has_clone
                && dependent_set.eligible_nodes == with_set.eligible_nodes
                && dependent_set.eligible_nodes.len() == 1
            {
                let node = self.node_names(&dependent_set.eligible_nodes);
                let reason = self.describe_excluded_nodes(&[dependent_set, with_set], report);
                let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
                let message = format!(
                    "`{dependent}` must not run with `{with_resource}`, but both may run only on {node}{reason}"
                );
                self.report_impossible_colocation(doc, message, report);
            }
            return;
        }
        let mut merged_set = dependent_set.clone();
        merged_set.merge(with_set);
        if merged_set.eligible_nodes.is_empty() {
            let dependent_nodes = self.node_names(&dependent_set.eligible_nodes);
            let with_nodes = self.node_names(&with_set.eligible_nodes);
            let reason = self.describe_excluded_nodes(&[dependent_set, with_set], report);
            let message = format!(
                "`{dependent}` must run with `{with_resource}`, but may run only on {dependent_nodes}, and \
                 `{with_resource}` only on {with_nodes}: {reason}"
            );
            self.report_impossible_colocation(doc, message, report);
            return;
        }
        if has_clone {
            return;
        }
        if let Some(shortfall) = self.capacity_shortfall(&merged_set)
            && self.capacity_shortfall(dependent_set).is_none()
            && self.capacity_shortfall(with_set).is_none()
        {
            let message = format!("`{dependent}` must run with `{with_resource}`, and together they need {shortfall}");
            let help = "fix `utilization` or `capacity`, or weaken this to `Preferred`".to_owned();
            report.add(Code::InsufficientCapacity, doc.file, doc.name_span(), message, Some(help));
            return;
        }
        // Merge the smaller set of resources into the larger one (union by size), so that `find_root` follows few
        // links.
        if dependent_set.member_count < with_set.member_count {
            colocated_sets.record_merge(dependent_set_name, with_set_name, merged_set);
        } else {
            colocated_sets.record_merge(with_set_name, dependent_set_name, merged_set);
        }
    }

    /// The name of the initial [`ColocatedResources`] of a resource, group or clone, before colocations merge any sets.
    fn group_or_resource_name<'n>(&self, id: &'n ResourceId) -> &'n str
    where
        'a: 'n,
    {
        let cloned_resource = self.topology.enclosing_clone(id.as_str()).map(|(_, clone)| clone.resource.0.as_str());
        let name = cloned_resource.unwrap_or(id.as_str());
        self.topology.group_of(name).unwrap_or(name)
    }

    fn report_impossible_colocation(&self, doc: &ManifestDoc, message: String, report: &mut FindingReport) {
        let help = "remove or weaken one of these constraints".to_owned();
        report.add(Code::ImpossibleColocation, doc.file, doc.name_span(), message, Some(help));
    }
}

/// Whether a Location rules out a node in every role.
fn excludes_node(location: &RawLocation, node: &ManifestDoc) -> bool {
    if location.role.is_some() {
        return false;
    }
    match location.strength() {
        Strength::Forbidden => selects_node(&location.nodes, node) == Some(true),
        Strength::Required => selects_node(&location.nodes, node) == Some(false),
        Strength::Preferred | Strength::Avoid => false,
    }
}

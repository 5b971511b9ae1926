//! Checks that the constraints make sense, alone and together.
//!
//! It reports constraints between a resource and itself, promoted roles of resources that are not promotable,
//! constraints that contradict each other, and weights that have no effect.
//!
//! Deliberately absent: cycles of orders (`cycles`), and constraints that leave no node (`placement`).

use super::eligibility::selects_node;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::constraints;
use crate::resolve::rules;
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{RawLocation, RawName, RawOrder, RawSelector, RawWeight};
use hafen_model::spec::defaults;
use hafen_model::{
    Colocation, ColocationEnd, Influence, Kind, NodeRole, OnLoss, OrderAction, OrderStrength, ResourceId, Role,
    Strength,
};
use petgraph::unionfind::UnionFind;
use std::collections::BTreeMap;

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    check_orders(tree, topology, report);
    check_colocations(tree, topology, report);
    check_colocation_conflicts(tree, topology, report);
    check_locations(tree, topology, report);
    check_location_conflicts(tree, report);
    check_tickets(tree, topology, report);
}

fn check_orders(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    for (doc, order) in tree.orders() {
        let is_side_set = [order.first.is_some(), order.then.is_some()];
        check_resource_pair_or_sets(doc, is_side_set, ["first", "then"], order.sets.as_ref().map(Vec::len), report);
        check_order_any_of_field(doc, order, report);
        for pair in constraints::expand_order_to_pairs(order) {
            for first in std::iter::once(&pair.first).chain(&pair.alternatives) {
                check_constraint_self_reference(
                    doc,
                    topology,
                    &first.resource,
                    &pair.then.resource,
                    &["then", "resource"],
                    report,
                );
            }
            for (field, end) in [("first", &pair.first), ("then", &pair.then)] {
                if matches!(end.action, OrderAction::Promote | OrderAction::Demote) {
                    check_resource_is_promotable(doc, tree, topology, &end.resource, &[field, "action"], report);
                }
            }
        }
        if order.strength == Some(OrderStrength::Serialize) && order.symmetric.is_some() {
            let message = "`symmetric` has no effect with `Serialize`, which has no order to reverse";
            let span = doc.key_span(&["symmetric"]);
            report.add(Code::NoEffect, doc.file, span, message, Some("remove the line".into()));
        }
    }
}

/// Checks that a constraint names either its two resources (such as `first` and `then`) or a non-empty list `sets`, but
/// not both.
fn check_resource_pair_or_sets(
    doc: &ManifestDoc,
    is_side_set: [bool; 2],
    side_fields: [&str; 2],
    set_count: Option<usize>,
    report: &mut FindingReport,
) {
    match set_count {
        None => {
            let Some(missing_index) = is_side_set.iter().position(|is_set| !is_set) else { return };
            let help = format!("write `{}` and `{}`, or `sets`", side_fields[0], side_fields[1]);
            let message = format!("`{}` is missing in `spec`", side_fields[missing_index]);
            report.add(Code::MissingField, doc.file, doc.span(&[]), message, Some(help));
        }
        Some(0) => report.add(Code::EmptyList, doc.file, doc.span(&["sets"]), "`sets` is empty", None),
        Some(_) if !is_side_set.contains(&true) => {}
        Some(_) => {
            let message = format!("`sets` cannot be combined with `{}` and `{}`", side_fields[0], side_fields[1]);
            let help = "keep one of the two forms".to_owned();
            report.add(Code::ContradictingFields, doc.file, doc.key_span(&["sets"]), message, Some(help));
        }
    }
}

/// Checks that the field `first` of an Order has exactly one of `resource` and a non-empty `anyOf`.
fn check_order_any_of_field(doc: &ManifestDoc, order: &RawOrder, report: &mut FindingReport) {
    let Some(first) = &order.first else { return };
    match (&first.resource, &first.any_of) {
        (Some(_), Some(_)) => {
            let message = "`anyOf` cannot be combined with `resource`";
            let span = doc.key_span(&["first", "anyOf"]);
            report.add(Code::ContradictingFields, doc.file, span, message, Some("keep one of the two".into()));
        }
        (None, None) => {
            let help = "write `resource`, or `anyOf` with a list".to_owned();
            let span = doc.span(&["first"]);
            report.add(Code::MissingField, doc.file, span, "`resource` is missing in `first`", Some(help));
        }
        (None, Some(names)) if names.is_empty() => {
            report.add(Code::MissingField, doc.file, doc.span(&["first", "anyOf"]), "`anyOf` is empty", None);
        }
        (Some(_), None) | (None, Some(_)) => {}
    }
}

fn check_constraint_self_reference(
    doc: &ManifestDoc,
    topology: &ResourceTopology,
    first_name: &ResourceId,
    second_name: &ResourceId,
    path: &[&str],
    report: &mut FindingReport,
) {
    let first_name = first_name.as_str();
    let second_name = second_name.as_str();
    let message = if first_name == second_name {
        format!("`{first_name}` is on both sides of the constraint")
    } else if topology.contains(first_name, second_name) {
        format!("`{second_name}` is part of `{first_name}`")
    } else if topology.contains(second_name, first_name) {
        format!("`{first_name}` is part of `{second_name}`")
    } else {
        return;
    };
    report.add(Code::SelfReference, doc.file, doc.span(path), message, None);
}

/// Reports a promoted role or a promote action if the resource exists and is not promotable.
fn check_resource_is_promotable(
    doc: &ManifestDoc,
    tree: &DocumentTree,
    topology: &ResourceTopology,
    name: &ResourceId,
    path: &[&str],
    report: &mut FindingReport,
) {
    let name = name.as_str();
    // Report nothing while any Clone document is malformed, because that Clone might be the one that makes this
    // resource promotable.
    if topology.is_promotable(name)
        || tree.find(Kind::Resource, name).is_none()
        || tree.kinds_with_invalid_docs.contains(&Kind::Clone)
    {
        return;
    }
    let help = match topology.enclosing_clone(name) {
        Some((clone, _)) => format!("add `promotable: {{ max: 1 }}` to the clone `{clone}`"),
        None => "only a Clone with `promotable` has promoted replicas".to_owned(),
    };
    let message = format!("`{name}` is not promotable");
    report.add(Code::NotPromotable, doc.file, doc.span(path), message, Some(help));
}

fn role_needs_promotable_clone(role: Option<Role>) -> bool {
    matches!(role, Some(Role::Promoted | Role::Unpromoted))
}

fn check_weight_has_effect(
    doc: &ManifestDoc,
    strength: Option<Strength>,
    weight: Option<RawWeight>,
    report: &mut FindingReport,
) {
    let strength = strength.unwrap_or(defaults::STRENGTH);
    if weight.is_some() && matches!(strength, Strength::Required | Strength::Forbidden) {
        let message = format!("`weight` has no effect with `strength: {strength:?}`");
        let help = if strength == Strength::Required { "Preferred" } else { "Avoid" };
        let help = format!("write `strength: {help}`, or remove the weight");
        report.add(Code::NoEffect, doc.file, doc.key_span(&["weight"]), message, Some(help));
    }
}

fn check_colocations(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    for (doc, colocation) in tree.colocations() {
        let is_side_set = [colocation.resource.is_some(), colocation.with.is_some()];
        check_resource_pair_or_sets(
            doc,
            is_side_set,
            ["resource", "with"],
            colocation.sets.as_ref().map(Vec::len),
            report,
        );
        for pair in constraints::expand_colocation_to_pairs(colocation, |_| Influence::Always) {
            check_constraint_self_reference(
                doc,
                topology,
                &pair.resource.resource,
                &pair.with.resource,
                &["with", "resource"],
                report,
            );
            if role_needs_promotable_clone(pair.resource.role) {
                check_resource_is_promotable(doc, tree, topology, &pair.resource.resource, &["role"], report);
            }
            if role_needs_promotable_clone(pair.with.role) {
                check_resource_is_promotable(doc, tree, topology, &pair.with.resource, &["with", "role"], report);
            }
        }
        check_weight_has_effect(doc, colocation.strength, colocation.weight, report);
    }
}

/// One side of a colocation, as a name and a role. The name is that of the resource, or of the group or clone that
/// contains it.
type ContainerAndRole<'a> = (&'a str, Option<Role>);

fn outermost_container_and_role<'a>(topology: &ResourceTopology<'a>, end: &'a ColocationEnd) -> ContainerAndRole<'a> {
    (topology.outermost_container(end.resource.as_str()), end.role)
}

/// Whether this side of a colocation runs on only one node, that is, whether it is not cloned. Only then is colocation
/// transitive: two resources that are both colocated with the same clone need not share a node.
fn runs_on_one_node(topology: &ResourceTopology, (name, _): ContainerAndRole) -> bool {
    topology.enclosing_clone(name).is_none()
}

/// Reports a `Forbidden` colocation between resources that `Required` colocations keep together.
fn check_colocation_conflicts(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    let mut colocation_pairs_with_doc: Vec<(&ManifestDoc, Colocation)> = Vec::new();
    for (doc, raw) in tree.colocations() {
        for pair in constraints::expand_colocation_to_pairs(raw, |_| Influence::Always) {
            // Skip colocations that have a `nodeLabel`. They do not force two resources onto one node, because several
            // nodes can have the same label.
            if pair.node_label.is_none() {
                colocation_pairs_with_doc.push((doc, pair));
            }
        }
    }
    let required_colocations: Vec<_> =
        colocation_pairs_with_doc.iter().filter(|(_, pair)| pair.strength == Strength::Required).collect();
    let mut index_by_side: BTreeMap<ContainerAndRole, usize> = BTreeMap::new();
    let mut requiring_doc_by_pair: BTreeMap<_, &ManifestDoc> = BTreeMap::new();
    for (doc, colocation) in &required_colocations {
        let dependent_side = outermost_container_and_role(topology, &colocation.resource);
        let with_side = outermost_container_and_role(topology, &colocation.with);
        requiring_doc_by_pair.entry((dependent_side.min(with_side), dependent_side.max(with_side))).or_insert(doc);
        for end in [dependent_side, with_side] {
            let next_index = index_by_side.len();
            index_by_side.entry(end).or_insert(next_index);
        }
    }

    let mut colocated_sides = UnionFind::<usize>::new(index_by_side.len());
    for (_, colocation) in &required_colocations {
        let dependent_side = outermost_container_and_role(topology, &colocation.resource);
        let with_side = outermost_container_and_role(topology, &colocation.with);
        if runs_on_one_node(topology, dependent_side) && runs_on_one_node(topology, with_side) {
            colocated_sides.union(index_by_side[&dependent_side], index_by_side[&with_side]);
        }
    }
    for (doc, colocation) in colocation_pairs_with_doc.iter().filter(|(_, pair)| pair.strength == Strength::Forbidden) {
        let dependent_side = outermost_container_and_role(topology, &colocation.resource);
        let with_side = outermost_container_and_role(topology, &colocation.with);
        let dependent = &colocation.resource.resource;
        let with_resource = &colocation.with.resource;
        let message = if let Some(requiring_doc) =
            requiring_doc_by_pair.get(&(dependent_side.min(with_side), dependent_side.max(with_side)))
        {
            let location = report.format_location(requiring_doc.file, requiring_doc.name_span());
            format!(
                "`{dependent}` and `{with_resource}` must run together because of the colocation `{}` ({location})",
                requiring_doc.name
            )
        } else if dependent_side == with_side
            && runs_on_one_node(topology, dependent_side)
            && dependent != with_resource
        {
            format!("`{dependent}` and `{with_resource}` are both in the group `{}`", dependent_side.0)
        } else if index_by_side
            .get(&dependent_side)
            .zip(index_by_side.get(&with_side))
            .is_some_and(|(dependent, with_resource)| colocated_sides.equiv(*dependent, *with_resource))
            && dependent_side != with_side
        {
            format!(
                "`{dependent}` and `{with_resource}` are kept together by other colocations with `strength: Required`"
            )
        } else {
            continue;
        };
        let help = "remove one of the constraints, or weaken this one to `Avoid`".to_owned();
        report.add(Code::ContradictingConstraints, doc.file, doc.name_span(), message, Some(help));
    }
}

fn check_locations(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    let are_all_nodes_known = !tree.has_unreadable_documents && !tree.kinds_with_invalid_docs.contains(&Kind::Node);
    for (doc, location) in tree.locations() {
        if role_needs_promotable_clone(location.role) {
            check_resource_is_promotable(
                doc,
                tree,
                topology,
                &constraints::resource_id(&location.resource),
                &["role"],
                report,
            );
        }
        check_weight_has_effect(doc, location.strength, location.weight, report);
        if location.weight_from.is_some() {
            let is_preferred = matches!(location.strength, Some(Strength::Preferred));
            if !is_preferred || location.weight.is_some() {
                let message = "`weightFrom` requires `strength: Preferred` and cannot be combined with `weight`";
                let help = "write `strength: Preferred` and remove `weight`".to_owned();
                let span = doc.key_span(&["weightFrom"]);
                report.add(Code::ContradictingFields, doc.file, span, message, Some(help));
            }
        }
        match &location.nodes {
            RawSelector::Names(names) if names.is_empty() => {
                report.add(Code::EmptyList, doc.file, doc.span(&["nodes"]), "the list of nodes is empty", None);
            }
            RawSelector::Nodes(nodes) if nodes.match_labels.is_some() == nodes.rule.is_some() => {
                let (code, message) = match nodes.rule {
                    Some(_) => (Code::ContradictingFields, "`matchLabels` cannot be combined with `rule`"),
                    None => (Code::MissingField, "no nodes are selected"),
                };
                let help = "write a list of node names, `matchLabels` or `rule`".to_owned();
                report.add(code, doc.file, doc.span(&["nodes"]), message, Some(help));
            }
            RawSelector::Nodes(nodes) if nodes.match_labels.as_ref().is_some_and(BTreeMap::is_empty) => {
                let span = doc.span(&["nodes", "matchLabels"]);
                report.add(Code::EmptyList, doc.file, span, "`matchLabels` is empty", None);
            }
            RawSelector::Names(names) => {
                warn_about_witness_in_location(doc, tree, names, report);
                check_implicitly_required_location(doc, tree, location, names, report);
            }
            RawSelector::Nodes(nodes) => {
                if let Some(rule) = &nodes.rule {
                    rules::check(doc, &["nodes", "rule"], rule, report);
                } else if are_all_nodes_known
                    && !tree.nodes().any(|(node, _)| selects_node(&location.nodes, node) == Some(true))
                {
                    let span = doc.span(&["nodes", "matchLabels"]);
                    report.add(Code::LabelsMatchNoNode, doc.file, span, "no node has these labels", None);
                }
            }
        }
    }
}

/// Reports a Location that binds a resource to one node only because it sets no strength. Users who write just `nodes:
/// [n1]` often mean a preference.
fn check_implicitly_required_location(
    doc: &ManifestDoc,
    tree: &DocumentTree,
    location: &RawLocation,
    names: &[RawName],
    report: &mut FindingReport,
) {
    let ([only_node], None) = (names, location.strength) else { return };

    if !tree.nodes().any(|(other, node)| other.name != only_node.0 && node.role().runs_resources()) {
        return;
    }
    let resource = &location.resource.0;
    let node = &only_node.0;
    let verb = if location.role == Some(Role::Promoted) { "be promoted" } else { "run" };
    let message =
        format!("`{resource}` may {verb} only on {node}, because the default `strength` of a Location is `Required`");
    let help = format!(
        "write `strength: Required` if you intend that, or `strength: Preferred` to allow failover from {node}"
    );
    report.add(Code::ImplicitlyRequiredLocation, doc.file, doc.span(&["nodes", "0"]), message, Some(help));
}

fn check_tickets(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    for (doc, ticket) in tree.tickets() {
        let message = format!("this version of hafen cannot grant the ticket `{}`", ticket.ticket);
        let help = "remove this document; tickets are supported only in plans".to_owned();
        report.add(Code::UnsupportedTicket, doc.file, doc.name_span(), message, Some(help));
        if ticket.resources.is_empty() {
            report.add(Code::EmptyList, doc.file, doc.span(&["resources"]), "the list of resources is empty", None);
        }
        if role_needs_promotable_clone(ticket.role) {
            for name in &ticket.resources {
                check_resource_is_promotable(doc, tree, topology, &constraints::resource_id(name), &["role"], report);
            }
        }
        if ticket.on_loss == Some(OnLoss::Demote) && ticket.role != Some(Role::Promoted) {
            let message = "without `role: Promoted`, `onLoss: Demote` stops the resources instead of demoting them";
            let help = "add `role: Promoted`, or write `onLoss: Stop`".to_owned();
            report.add(Code::NoEffect, doc.file, doc.span(&["onLoss"]), message, Some(help));
        }
    }
}

fn warn_about_witness_in_location(
    doc: &ManifestDoc,
    tree: &DocumentTree,
    names: &[RawName],
    report: &mut FindingReport,
) {
    for (index, name) in names.iter().enumerate() {
        let Some(crate::document::RawSpec::Node(node)) =
            tree.find(Kind::Node, &name.0).and_then(|doc| doc.spec.as_ref())
        else {
            continue;
        };
        if node.role == Some(NodeRole::Witness) {
            let message = format!("`{}` is a witness and cannot run resources", name.0);
            let span = doc.span(&["nodes", &index.to_string()]);
            report.add(Code::NoEffect, doc.file, span, message, None);
        }
    }
}

/// Reports `Required` and `Forbidden` locations for the same resource and node.
fn check_location_conflicts(tree: &DocumentTree, report: &mut FindingReport) {
    type LocationsWithDocs<'a> = Vec<(&'a ManifestDoc, &'a RawLocation)>;
    let mut required_by_resource_and_role: BTreeMap<(&str, Option<Role>), LocationsWithDocs> = BTreeMap::new();

    for (doc, location) in tree.locations().filter(|(_, location)| location.strength() == Strength::Required) {
        required_by_resource_and_role.entry((&location.resource.0, location.role)).or_default().push((doc, location));
    }
    let nodes: Vec<&ManifestDoc> = tree.nodes().map(|(doc, _)| doc).collect();
    for (doc, location) in tree.locations().filter(|(_, location)| location.strength() == Strength::Forbidden) {
        let required_locations = required_by_resource_and_role
            .get(&(location.resource.0.as_str(), location.role))
            .map_or(&[][..], Vec::as_slice);
        for node in nodes.iter().filter(|node| selects_node(&location.nodes, node) == Some(true)) {
            let conflicting_location =
                required_locations.iter().find(|(_, other)| selects_node(&other.nodes, node) == Some(true));
            let Some((other, _)) = conflicting_location else { continue };
            let other_position = report.format_location(other.file, other.name_span());
            let message = format!(
                "`{}` is forbidden on `{}`, but required there by `{}` ({other_position})",
                location.resource.0, node.name, other.name
            );
            report.add(
                Code::ContradictingConstraints,
                doc.file,
                doc.name_span(),
                message,
                Some("remove one of the two".into()),
            );
            break;
        }
    }
}

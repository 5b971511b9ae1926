//! Checks that every name in a document refers to an existing document of the right kind.
//!
//! Input → output: a [`DocumentTree`] → findings: the number of Cluster documents, unknown and wrong references,
//! resources in two groups or two clones.

use crate::document::{Doc, DocumentTree};
use crate::findings::Code;
use crate::findings::FindingReport;
use crate::schema::raw::{RawName, RawSelector};
use crate::yaml::tree::SourceSpan;
use hafen_model::Kind;
use hafen_model::text::suggest;
use std::collections::BTreeMap;

/// The most suggestions for one tree. Each compares with every name, so in a tree full of wrong names they would take
/// longer than reading it.
const MAX_SUGGESTIONS: usize = 50;

pub fn check(tree: &DocumentTree, report: &mut FindingReport) {
    let mut checker = ReferenceChecker { tree, report, suggestion_count: 0 };
    checker.check_cluster_count();
    checker.check_nodes_and_devices();
    checker.check_groups();
    checker.check_clones();
    checker.check_connections();
    checker.check_bundles();
    checker.check_files();
    checker.check_constraints();
    checker.check_scenarios();
}

struct ReferenceChecker<'a, 'r> {
    tree: &'a DocumentTree,
    report: &'a mut FindingReport<'r>,
    suggestion_count: usize,
}

impl<'a> ReferenceChecker<'a, '_> {
    fn check_cluster_count(&mut self) {
        let mut clusters = self.tree.docs.iter().filter(|doc| doc.kind == Kind::Cluster);
        let Some(first) = clusters.next() else {
            if !self.tree.is_incomplete {
                let help = "add a document of kind Cluster; its spec may be `{}`".to_owned();
                let prefix = if self.tree.docs.is_empty() { "there are no manifests here: " } else { "" };
                self.report.add_global(Code::NoCluster, format!("{prefix}there is no Cluster document"), Some(help));
            }
            return;
        };
        for doc in clusters {
            let location = self.report.format_location(first.file, first.name_span());
            let message = format!("a second Cluster document; the first is at {location}");
            self.report.add(Code::SeveralClusters, doc.file, doc.name_span(), message, Some("keep one".into()));
        }
    }

    /// Reports a name that does not refer to a document of this kind. `span` is called only for a finding. Returns the
    /// document if there is one.
    fn resolve_reference(
        &mut self,
        doc: &Doc,
        span: impl Fn() -> SourceSpan,
        kind: Kind,
        name: &str,
    ) -> Option<&'a Doc> {
        let tree = self.tree;
        if let Some(referenced) = tree.find(kind, name) {
            return Some(referenced);
        }
        // The name may be in what could not be read.
        if tree.is_incomplete {
            return None;
        }
        self.suggestion_count += 1;
        let nearest = (self.suggestion_count <= MAX_SUGGESTIONS)
            .then(|| suggest::closest_match(name, tree.names(kind)))
            .flatten();
        let help = match nearest {
            Some(nearest_name) => Some(format!("did you mean `{nearest_name}`?")),
            None => tree.names(kind).next().is_none().then(|| format!("there are no documents of kind {kind}")),
        };
        let noun = match kind {
            Kind::Node => "node",
            Kind::FencingDevice => "fencing device",
            Kind::Resource | Kind::Group | Kind::Clone | Kind::Bundle => "resource",
            Kind::Cluster
            | Kind::Order
            | Kind::Colocation
            | Kind::Location
            | Kind::Files
            | Kind::VirtualMachine
            | Kind::Ticket
            | Kind::Scenario
            | Kind::Overlay => "document",
        };
        self.report.add(Code::UnknownReference, doc.file, span(), format!("there is no {noun} `{name}`"), help);
        None
    }

    fn check_nodes_and_devices(&mut self) {
        for (doc, node) in self.tree.nodes() {
            for (level_index, level) in node.fencing.iter().flatten().enumerate() {
                for (device_index, device) in level.iter().enumerate() {
                    let span = || doc.span(&["fencing", &level_index.to_string(), &device_index.to_string()]);
                    self.resolve_reference(doc, span, Kind::FencingDevice, &device.0);
                }
            }
        }
        for (doc, device) in self.tree.devices() {
            for node in device.targets.iter().flat_map(BTreeMap::keys) {
                self.resolve_reference(doc, || doc.key_span(&["targets", node]), Kind::Node, node);
            }
        }
    }

    fn check_files(&mut self) {
        for (doc, files) in self.tree.files() {
            if let Some(RawSelector::Names(names)) = &files.nodes {
                for (index, node) in names.iter().enumerate() {
                    self.resolve_reference(doc, || doc.span(&["nodes", &index.to_string()]), Kind::Node, &node.0);
                }
            }
            let span = || doc.span(&["resource"]);
            let referenced =
                files.resource.as_ref().and_then(|name| self.resolve_reference(doc, span, Kind::Resource, &name.0));
            if let Some(referenced) = referenced.filter(|referenced| referenced.kind != Kind::Resource) {
                let message = format!("`{}` is a {}; files belong to a Resource", referenced.name, referenced.kind);
                self.report.add(
                    Code::WrongReference,
                    doc.file,
                    span(),
                    message,
                    Some("name the Resource in it".into()),
                );
            }
        }
    }

    fn check_groups(&mut self) {
        let mut first_group: BTreeMap<&str, &Doc> = BTreeMap::new();
        for (doc, group) in self.tree.groups() {
            for (member_index, member) in group.members.iter().enumerate() {
                let span = || doc.span(&["members", &member_index.to_string()]);
                let Some(referenced) = self.resolve_reference(doc, span, Kind::Resource, &member.0) else { continue };
                if referenced.kind != Kind::Resource {
                    let message = format!("`{}` is a {}; members of groups are resources", member.0, referenced.kind);
                    self.report.add(Code::WrongReference, doc.file, span(), message, None);
                }
                let Some(first) = first_group.insert(&member.0, doc) else { continue };
                let message = if first.name == doc.name {
                    format!("`{}` is listed twice", member.0)
                } else {
                    format!("`{}` is already a member of the group `{}`", member.0, first.name)
                };
                self.report.add(Code::InTwoGroups, doc.file, span(), message, Some("keep one of the two".into()));
            }
        }
    }

    fn check_clones(&mut self) {
        let mut first_clone: BTreeMap<&str, &str> = BTreeMap::new();
        let group_by_member: BTreeMap<&str, &str> = self
            .tree
            .groups()
            .flat_map(|(doc, group)| group.members.iter().map(|member| (member.0.as_str(), doc.name.as_str())))
            .collect();
        for (doc, clone) in self.tree.clones() {
            let name = clone.resource.0.as_str();
            let span = doc.span(&["resource"]);
            let Some(referenced) = self.resolve_reference(doc, || span, Kind::Resource, name) else { continue };
            let (message, help) = if referenced.kind == Kind::Clone {
                (format!("`{name}` is a Clone; a clone copies a Resource or a Group"), None)
            } else if let Some(group) = group_by_member.get(name) {
                let help = format!("clone the group: `resource: {group}`");
                (format!("`{name}` is a member of the group `{group}`"), Some(help))
            } else if let Some(first) = first_clone.insert(name, &doc.name) {
                (format!("`{name}` is already copied by the clone `{first}`"), None)
            } else {
                continue;
            };
            self.report.add(Code::WrongReference, doc.file, span, message, help);
        }
    }

    /// Checks the connections of remote nodes, and the `inside` of resources.
    fn check_connections(&mut self) {
        let mut node_by_connection: BTreeMap<&str, &Doc> = BTreeMap::new();
        for (doc, node) in self.tree.nodes() {
            let Some(name) = &node.connection else { continue };
            self.check_primitive(doc, &["connection"], &name.0);
            if let Some(other) = node_by_connection.insert(&name.0, doc) {
                let message = format!("`{}` is already the connection of the node `{}`", name.0, other.name);
                self.report.add(Code::WrongReference, doc.file, doc.span(&["connection"]), message, None);
            }
        }
        let container_of: BTreeMap<&str, &str> = self
            .tree
            .resources()
            .filter_map(|(doc, resource)| Some((doc.name.as_str(), resource.inside.as_ref()?.0.as_str())))
            .collect();
        for (doc, resource) in self.tree.resources() {
            let Some(name) = &resource.inside else { continue };
            self.check_primitive(doc, &["inside"], &name.0);
            // The chain has at most as many steps as there are resources with `inside`. If it meets this resource
            // again, there is a cycle.
            let containers =
                std::iter::successors(Some(name.0.as_str()), |containers| container_of.get(containers).copied());
            if containers.take(container_of.len()).any(|outer| outer == doc.name) {
                let message = format!("`{}` would run inside of itself", doc.name);
                self.report.add(Code::SelfReference, doc.file, doc.span(&["inside"]), message, None);
            }
        }
    }

    /// Checks that the name refers to a single resource: no group, no clone and no resource with several copies.
    fn check_primitive(&mut self, doc: &Doc, path: &[&str], name: &str) {
        let Some(referenced) = self.resolve_reference(doc, || doc.span(path), Kind::Resource, name) else { return };
        let is_cloned = self.tree.clones().any(|(_, clone)| clone.resource.0 == name);
        if referenced.kind != Kind::Resource || is_cloned {
            let description = if is_cloned { "copied by a Clone".to_owned() } else { format!("a {}", referenced.kind) };
            let message = format!("`{name}` is {description}; here one resource is meant");
            self.report.add(Code::WrongReference, doc.file, doc.span(path), message, None);
        }
    }

    fn check_bundles(&mut self) {
        let group_by_member: BTreeMap<&str, &str> = self
            .tree
            .groups()
            .flat_map(|(doc, group)| group.members.iter().map(|member| (member.0.as_str(), doc.name.as_str())))
            .collect();
        let mut bundle_by_resource: BTreeMap<&str, &str> = BTreeMap::new();
        for (doc, bundle) in self.tree.bundles() {
            let Some(name) = &bundle.resource else { continue };
            self.check_primitive(doc, &["resource"], &name.0);
            let first = bundle_by_resource.insert(&name.0, &doc.name);
            let first = first.map(|first| format!("inside of the bundle `{first}`"));
            let group = group_by_member.get(name.0.as_str()).map(|group| format!("a member of the group `{group}`"));
            if let Some(description) = first.or(group) {
                let message = format!("`{}` is already {description}", name.0);
                self.report.add(Code::WrongReference, doc.file, doc.span(&["resource"]), message, None);
            }
        }
    }

    /// Whether this is the name of a node inside a bundle's container.
    fn is_bundle_node(&self, name: &str) -> bool {
        let bundle =
            name.rsplit_once('-').filter(|(_, number)| number.parse::<u32>().is_ok()).map(|(bundle, _)| bundle);
        bundle.is_some_and(|bundle| self.tree.bundles().any(|(doc, _)| doc.name == bundle))
    }

    fn check_constraints(&mut self) {
        let check_resource = |checker: &mut Self, doc: &Doc, path: &[&str], name: &RawName| {
            checker.resolve_reference(doc, || doc.span(path), Kind::Resource, &name.0);
        };
        for (doc, order) in self.tree.orders() {
            if let Some(first) = &order.first {
                first.resource.iter().for_each(|name| check_resource(self, doc, &["first", "resource"], name));
                for (index, name) in first.any_of.iter().flatten().enumerate() {
                    check_resource(self, doc, &["first", "anyOf", &index.to_string()], name);
                }
            }
            order.then.iter().for_each(|then| check_resource(self, doc, &["then", "resource"], &then.resource));
            let sets = order.sets.iter().flatten().map(|set| &set.members);
            self.check_set_members(doc, sets);
        }
        for (doc, colocation) in self.tree.colocations() {
            colocation.resource.iter().for_each(|name| check_resource(self, doc, &["resource"], name));
            colocation.with.iter().for_each(|with| check_resource(self, doc, &["with", "resource"], &with.resource));
            let sets = colocation.sets.iter().flatten().map(|set| &set.members);
            self.check_set_members(doc, sets);
        }
        for (doc, ticket) in self.tree.tickets() {
            for (index, name) in ticket.resources.iter().enumerate() {
                check_resource(self, doc, &["resources", &index.to_string()], name);
            }
        }
        for (doc, location) in self.tree.locations() {
            check_resource(self, doc, &["resource"], &location.resource);
            if let RawSelector::Names(names) = &location.nodes {
                let nodes = names.iter().enumerate().filter(|(_, node)| !self.is_bundle_node(&node.0));
                for (index, node) in nodes.collect::<Vec<_>>() {
                    self.resolve_reference(doc, || doc.span(&["nodes", &index.to_string()]), Kind::Node, &node.0);
                }
            }
        }
    }

    fn check_scenarios(&mut self) {
        let link_count =
            self.tree.nodes().map(|(_, node)| node.addresses.as_ref().map_or(0, Vec::len)).max().unwrap_or(0);
        for (doc, scenario) in self.tree.scenarios() {
            for (step_index, step) in scenario.steps.iter().enumerate() {
                let step_key = step_index.to_string();
                let names = [
                    ("nodeDown", Kind::Node, &step.node_down),
                    ("nodeUp", Kind::Node, &step.node_up),
                    ("deviceDown", Kind::FencingDevice, &step.device_down),
                    ("deviceUp", Kind::FencingDevice, &step.device_up),
                ];
                for (field, kind, names) in names {
                    for (index, name) in names.iter().flatten().enumerate() {
                        self.resolve_reference(
                            doc,
                            || doc.span(&["steps", &step_key, field, &index.to_string()]),
                            kind,
                            &name.0,
                        );
                    }
                }
                for (field, numbers) in [("linkDown", &step.link_down), ("linkUp", &step.link_up)] {
                    for (index, link) in
                        numbers.iter().flatten().enumerate().filter(|(_, link)| **link as usize >= link_count)
                    {
                        let span = doc.span(&["steps", &step_key, field, &index.to_string()]);
                        let help =
                            Some(format!("link 0 is the network of the first addresses; there are {link_count}"));
                        self.report.add(
                            Code::UnknownReference,
                            doc.file,
                            span,
                            format!("there is no link {link}"),
                            help,
                        );
                    }
                }
                for node in step.attributes.iter().flatten().map(|(node, _)| node) {
                    self.resolve_reference(
                        doc,
                        || doc.key_span(&["steps", &step_key, "attributes", node]),
                        Kind::Node,
                        node,
                    );
                }
                for (index, failing) in step.fail.iter().flatten().enumerate() {
                    let span = |field: &str| doc.span(&["steps", &step_key, "fail", &index.to_string(), field]);
                    self.resolve_reference(doc, || span("resource"), Kind::Resource, &failing.resource.0);
                    self.resolve_reference(doc, || span("node"), Kind::Node, &failing.node.0);
                }
            }
            let expect = &scenario.expect;
            for (field, placements) in [("placed", &expect.placed), ("promoted", &expect.promoted)] {
                for (resource, nodes) in placements.iter().flatten() {
                    self.resolve_reference(
                        doc,
                        || doc.key_span(&["expect", field, resource]),
                        Kind::Resource,
                        resource,
                    );
                    for (index, node) in nodes.iter().enumerate() {
                        let span = || doc.span(&["expect", field, resource, &index.to_string()]);
                        self.resolve_reference(doc, span, Kind::Node, &node.0);
                    }
                }
            }
            for (field, kind, names) in
                [("homeless", Kind::Resource, &expect.homeless), ("fenced", Kind::Node, &expect.fenced)]
            {
                for (index, name) in names.iter().flatten().enumerate() {
                    self.resolve_reference(doc, || doc.span(&["expect", field, &index.to_string()]), kind, &name.0);
                }
            }
        }
    }

    fn check_set_members<'n>(&mut self, doc: &Doc, sets: impl Iterator<Item = &'n Vec<RawName>>) {
        for (set_index, members) in sets.enumerate() {
            for (member_index, name) in members.iter().enumerate() {
                let span = || doc.span(&["sets", &set_index.to_string(), "members", &member_index.to_string()]);
                self.resolve_reference(doc, span, Kind::Resource, &name.0);
            }
        }
    }
}

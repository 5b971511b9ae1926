//! Checks that every name in a document refers to an existing document of the right kind.
//!
//! It reports names that refer to no document or to the wrong kind, and resources that are in two groups or two clones.
//! It also checks that there is exactly one Cluster document.

use crate::document::{DocumentTree, ManifestDoc, NameSpace, name_space_of_kind};
use crate::findings::{Code, FindingReport, did_you_mean};
use crate::schema::raw::{RawExpectation, RawName, RawScenarioStep, RawSelector};
use crate::yaml::tree::SourceSpan;
use hafen_model::Kind;
use std::collections::BTreeMap;

/// The maximum number of "did you mean" suggestions per check. Each one compares a name with all known names, which
/// would be too slow for manifests full of wrong names.
const MAX_NAME_SUGGESTIONS: usize = 50;

pub fn check(tree: &DocumentTree, report: &mut FindingReport) {
    let mut checker = ReferenceChecker { tree, report, suggestion_count: 0 };
    checker.check_single_cluster_document();
    checker.check_node_and_device_references();
    checker.check_group_references();
    checker.check_clone_references();
    checker.check_connection_and_inside_fields();
    checker.check_bundle_references();
    checker.check_files_document_references();
    checker.check_balancer_references();
    checker.check_order_references();
    checker.check_colocation_references();
    checker.check_ticket_references();
    checker.check_location_references();
    checker.check_scenario_references();
}

struct ReferenceChecker<'a, 'r> {
    tree: &'a DocumentTree,
    report: &'a mut FindingReport<'r>,
    suggestion_count: usize,
}

impl<'a> ReferenceChecker<'a, '_> {
    fn check_single_cluster_document(&mut self) {
        let mut clusters = self.tree.docs.iter().filter(|doc| doc.kind == Kind::Cluster);
        let Some(first_cluster) = clusters.next() else {
            if !self.tree.has_unreadable_documents {
                let help = "add a document of kind Cluster; its spec may be `{}`".to_owned();
                let prefix = if self.tree.docs.is_empty() { "no manifests were found, so " } else { "" };
                self.report.add_without_location(
                    Code::NoCluster,
                    format!("{prefix}there is no Cluster document"),
                    Some(help),
                );
            }
            return;
        };
        for doc in clusters {
            let location = self.report.format_location(first_cluster.file, first_cluster.name_span());
            let message = format!("duplicate Cluster document; the first is at {location}");
            self.report.add(Code::SeveralClusters, doc.file, doc.name_span(), message, Some("keep only one".into()));
        }
    }

    /// Finds the document that a name refers to, and reports the name if there is no such document of this kind. `span`
    /// is called only to build that finding.
    fn resolve_reference(
        &mut self,
        doc: &ManifestDoc,
        span: impl Fn() -> SourceSpan,
        kind: Kind,
        name: &str,
    ) -> Option<&'a ManifestDoc> {
        let tree = self.tree;
        if let Some(referenced_doc) = tree.find(kind, name) {
            return Some(referenced_doc);
        }
        // The referenced document may be in a file that could not be parsed.
        if tree.has_unreadable_documents {
            return None;
        }
        self.suggestion_count += 1;
        let help = if tree.names(kind).next().is_none() {
            Some(format!("there are no documents of kind {kind}"))
        } else if self.suggestion_count <= MAX_NAME_SUGGESTIONS {
            did_you_mean(name, tree.names(kind))
        } else {
            None
        };
        let noun = match name_space_of_kind(kind) {
            NameSpace::Resources => "resource",
            NameSpace::Kind(Kind::Node) => "node",
            NameSpace::Kind(Kind::FencingDevice) => "fencing device",
            NameSpace::Kind(_) => "document",
        };
        self.report.add(Code::UnknownReference, doc.file, span(), format!("there is no {noun} `{name}`"), help);
        None
    }

    /// Resolves the name that is written at this path below `spec`.
    fn resolve_reference_at(
        &mut self,
        doc: &ManifestDoc,
        path: &[&str],
        kind: Kind,
        name: &RawName,
    ) -> Option<&'a ManifestDoc> {
        self.resolve_reference(doc, || doc.span(path), kind, &name.0)
    }

    /// Checks a reference that is a map key: the last element of `path` must name a document of this kind.
    fn check_reference_in_key(&mut self, doc: &ManifestDoc, path: &[&str], kind: Kind) {
        if let Some(name) = path.last() {
            self.resolve_reference(doc, || doc.key_span(path), kind, name);
        }
    }

    /// Resolves each name in the list at this path below `spec`.
    fn check_references_in_list(&mut self, doc: &ManifestDoc, path: &[&str], kind: Kind, names: &[RawName]) {
        for (index, name) in names.iter().enumerate() {
            self.resolve_reference(doc, || doc.span(&[path, &[&index.to_string()]].concat()), kind, &name.0);
        }
    }

    /// Maps each resource to its group. If several groups list the resource, the last one wins.
    fn group_by_member(&self) -> BTreeMap<&'a str, &'a str> {
        let mut groups = BTreeMap::new();
        for (doc, group) in self.tree.groups() {
            for member in &group.members {
                groups.insert(member.0.as_str(), doc.name.as_str());
            }
        }
        groups
    }

    fn check_node_and_device_references(&mut self) {
        for (doc, node) in self.tree.nodes() {
            for (level_index, level) in node.fencing.iter().flatten().enumerate() {
                self.check_references_in_list(doc, &["fencing", &level_index.to_string()], Kind::FencingDevice, level);
            }
        }
        for (doc, device) in self.tree.devices() {
            for node in device.targets.iter().flat_map(BTreeMap::keys) {
                self.check_reference_in_key(doc, &["targets", node], Kind::Node);
            }
        }
    }

    fn check_balancer_references(&mut self) {
        for (doc, balancer) in self.tree.balancers() {
            for (field, backend) in balancer.all_routes().into_iter().flat_map(|route| route.backends) {
                if let Some(name) = &backend.resource {
                    self.resolve_reference_at(doc, &field.join("resource").keys(), Kind::Resource, name);
                }
                for node in backend.node_weights().into_iter().flat_map(BTreeMap::keys) {
                    self.check_reference_in_key(doc, &field.join("weight").join(node).keys(), Kind::Node);
                }
            }
        }
    }

    fn check_files_document_references(&mut self) {
        for (doc, files) in self.tree.files() {
            if let Some(RawSelector::Names(names)) = &files.nodes {
                self.check_references_in_list(doc, &["nodes"], Kind::Node, names);
            }
            if let Some(name) = &files.resource
                && let Some(referenced_doc) = self.resolve_reference_at(doc, &["resource"], Kind::Resource, name)
                && referenced_doc.kind != Kind::Resource
            {
                let message = format!(
                    "`{}` is a {}, but files can only belong to a Resource",
                    referenced_doc.name, referenced_doc.kind
                );
                let help = "name a Resource inside it instead".to_owned();
                self.report.add(Code::WrongReferenceKind, doc.file, doc.span(&["resource"]), message, Some(help));
            }
        }
    }

    fn check_group_references(&mut self) {
        let mut group_doc_by_member: BTreeMap<&str, &ManifestDoc> = BTreeMap::new();
        for (doc, group) in self.tree.groups() {
            for (member_index, member) in group.members.iter().enumerate() {
                let path = ["members", &member_index.to_string()];
                let Some(referenced_doc) = self.resolve_reference_at(doc, &path, Kind::Resource, member) else {
                    continue;
                };
                if referenced_doc.kind != Kind::Resource {
                    let message =
                        format!("`{}` is a {}, but group members must be Resources", member.0, referenced_doc.kind);
                    self.report.add(Code::WrongReferenceKind, doc.file, doc.span(&path), message, None);
                }
                let Some(first_group) = group_doc_by_member.insert(&member.0, doc) else { continue };
                let message = if first_group.name == doc.name {
                    format!("`{}` is listed twice", member.0)
                } else {
                    format!("`{}` is already a member of the group `{}`", member.0, first_group.name)
                };
                self.report.add(
                    Code::ResourceInTwoGroups,
                    doc.file,
                    doc.span(&path),
                    message,
                    Some("keep one of the two".into()),
                );
            }
        }
    }

    fn check_clone_references(&mut self) {
        let mut clone_by_resource: BTreeMap<&str, &str> = BTreeMap::new();
        let group_by_member = self.group_by_member();
        for (doc, clone) in self.tree.clones() {
            let name = clone.resource.0.as_str();
            let span = doc.span(&["resource"]);
            let Some(referenced_doc) = self.resolve_reference(doc, || span, Kind::Resource, name) else { continue };
            let (message, help) = if referenced_doc.kind == Kind::Clone {
                (format!("`{name}` is a Clone; only a Resource or a Group can be cloned"), None)
            } else if let Some(group) = group_by_member.get(name) {
                let help = format!("clone the group: `resource: {group}`");
                (format!("`{name}` is a member of the group `{group}`"), Some(help))
            } else if let Some(first_clone) = clone_by_resource.insert(name, &doc.name) {
                (format!("`{name}` is already cloned by `{first_clone}`"), None)
            } else {
                continue;
            };
            self.report.add(Code::WrongReferenceKind, doc.file, span, message, help);
        }
    }

    /// Checks the resources that are named in the field `connection` of a remote Node and in the field `inside` of a
    /// Resource.
    fn check_connection_and_inside_fields(&mut self) {
        let mut node_by_connection: BTreeMap<&str, &ManifestDoc> = BTreeMap::new();
        for (doc, node) in self.tree.nodes() {
            let Some(name) = &node.connection else { continue };
            self.check_single_resource_reference(doc, &["connection"], &name.0);
            if let Some(other) = node_by_connection.insert(&name.0, doc) {
                let message = format!("`{}` is already the connection of the node `{}`", name.0, other.name);
                self.report.add(Code::WrongReferenceKind, doc.file, doc.span(&["connection"]), message, None);
            }
        }
        let container_by_resource: BTreeMap<&str, &str> = self
            .tree
            .resources()
            .filter_map(|(doc, resource)| Some((doc.name.as_str(), resource.inside.as_ref()?.0.as_str())))
            .collect();
        for (doc, resource) in self.tree.resources() {
            let Some(name) = &resource.inside else { continue };
            self.check_single_resource_reference(doc, &["inside"], &name.0);
            // Follow the `inside` references outwards. If they lead back to this resource, they form a cycle. The walk
            // is limited in length, because it could otherwise loop forever in a cycle of other resources.
            let containers =
                std::iter::successors(Some(name.0.as_str()), |inner| container_by_resource.get(inner).copied());
            if containers.take(container_by_resource.len()).any(|outer| outer == doc.name) {
                let message = format!("`{}` would run inside itself", doc.name);
                self.report.add(Code::SelfReference, doc.file, doc.span(&["inside"]), message, None);
            }
        }
    }

    /// Checks that the name refers to a single resource: no group, no clone and no resource with several replicas.
    fn check_single_resource_reference(&mut self, doc: &ManifestDoc, path: &[&str], name: &str) {
        let Some(referenced_doc) = self.resolve_reference(doc, || doc.span(path), Kind::Resource, name) else { return };
        let is_cloned = self.tree.clones().any(|(_, clone)| clone.resource.0 == name);
        if referenced_doc.kind != Kind::Resource || is_cloned {
            let description = if is_cloned { "cloned".to_owned() } else { format!("a {}", referenced_doc.kind) };
            let message = format!("`{name}` is {description}, but this field needs a single Resource");
            self.report.add(Code::WrongReferenceKind, doc.file, doc.span(path), message, None);
        }
    }

    fn check_bundle_references(&mut self) {
        let group_by_member = self.group_by_member();
        let mut bundle_by_resource: BTreeMap<&str, &str> = BTreeMap::new();
        for (doc, bundle) in self.tree.bundles() {
            let Some(name) = &bundle.resource else { continue };
            self.check_single_resource_reference(doc, &["resource"], &name.0);
            let description = if let Some(first_bundle) = bundle_by_resource.insert(&name.0, &doc.name) {
                format!("inside the bundle `{first_bundle}`")
            } else if let Some(group) = group_by_member.get(name.0.as_str()) {
                format!("a member of the group `{group}`")
            } else {
                continue;
            };
            let message = format!("`{}` is already {description}", name.0);
            self.report.add(Code::WrongReferenceKind, doc.file, doc.span(&["resource"]), message, None);
        }
    }

    /// Whether the name has the form `BUNDLE-N`, which names the node inside one of a bundle's containers.
    fn is_bundle_replica_node(&self, name: &str) -> bool {
        let Some((bundle, replica_index)) = name.rsplit_once('-') else { return false };
        replica_index.parse::<u32>().is_ok() && self.tree.bundles().any(|(doc, _)| doc.name == bundle)
    }

    fn check_order_references(&mut self) {
        for (doc, order) in self.tree.orders() {
            if let Some(first) = &order.first {
                if let Some(name) = &first.resource {
                    self.resolve_reference_at(doc, &["first", "resource"], Kind::Resource, name);
                }
                self.check_references_in_list(
                    doc,
                    &["first", "anyOf"],
                    Kind::Resource,
                    first.any_of.as_deref().unwrap_or_default(),
                );
            }
            if let Some(then) = &order.then {
                self.resolve_reference_at(doc, &["then", "resource"], Kind::Resource, &then.resource);
            }
            for (index, set) in order.sets.iter().flatten().enumerate() {
                self.check_references_in_list(
                    doc,
                    &["sets", &index.to_string(), "members"],
                    Kind::Resource,
                    &set.members,
                );
            }
        }
    }

    fn check_colocation_references(&mut self) {
        for (doc, colocation) in self.tree.colocations() {
            if let Some(name) = &colocation.resource {
                self.resolve_reference_at(doc, &["resource"], Kind::Resource, name);
            }
            if let Some(with) = &colocation.with {
                self.resolve_reference_at(doc, &["with", "resource"], Kind::Resource, &with.resource);
            }
            for (index, set) in colocation.sets.iter().flatten().enumerate() {
                self.check_references_in_list(
                    doc,
                    &["sets", &index.to_string(), "members"],
                    Kind::Resource,
                    &set.members,
                );
            }
        }
    }

    fn check_ticket_references(&mut self) {
        for (doc, ticket) in self.tree.tickets() {
            self.check_references_in_list(doc, &["resources"], Kind::Resource, &ticket.resources);
        }
    }

    fn check_location_references(&mut self) {
        for (doc, location) in self.tree.locations() {
            self.resolve_reference_at(doc, &["resource"], Kind::Resource, &location.resource);
            let RawSelector::Names(names) = &location.nodes else { continue };
            for (index, node) in names.iter().enumerate() {
                if !self.is_bundle_replica_node(&node.0) {
                    self.resolve_reference_at(doc, &["nodes", &index.to_string()], Kind::Node, node);
                }
            }
        }
    }

    fn check_scenario_references(&mut self) {
        let link_count =
            self.tree.nodes().map(|(_, node)| node.addresses.as_ref().map_or(0, Vec::len)).max().unwrap_or(0);
        for (doc, scenario) in self.tree.scenarios() {
            for (index, step) in scenario.steps.iter().enumerate() {
                self.check_scenario_step(doc, &index.to_string(), step, link_count);
            }
            self.check_scenario_expectation(doc, &scenario.expect);
        }
    }

    fn check_scenario_step(&mut self, doc: &ManifestDoc, step_index: &str, step: &RawScenarioStep, link_count: usize) {
        let name_lists = [
            ("nodeDown", Kind::Node, &step.node_down),
            ("powerCut", Kind::Node, &step.power_cut),
            ("cablePulled", Kind::Node, &step.cable_pulled),
            ("nodeUp", Kind::Node, &step.node_up),
            ("deviceDown", Kind::FencingDevice, &step.device_down),
            ("deviceUp", Kind::FencingDevice, &step.device_up),
        ];
        for (field, kind, names) in name_lists {
            self.check_references_in_list(
                doc,
                &["steps", step_index, field],
                kind,
                names.as_deref().unwrap_or_default(),
            );
        }
        for (field, links) in [("linkDown", &step.link_down), ("linkUp", &step.link_up)] {
            for (index, link) in links.iter().flatten().enumerate() {
                if *link as usize >= link_count {
                    let span = doc.span(&["steps", step_index, field, &index.to_string()]);
                    let message = format!("there is no link {link}");
                    let help = format!(
                        "links count from 0, in the order of the nodes' `addresses`; the cluster has {link_count}"
                    );
                    self.report.add(Code::UnknownReference, doc.file, span, message, Some(help));
                }
            }
        }
        for node in step.attributes.iter().flat_map(BTreeMap::keys) {
            self.check_reference_in_key(doc, &["steps", step_index, "attributes", node], Kind::Node);
        }
        for (index, failing_operation) in step.fail.iter().flatten().enumerate() {
            let index = index.to_string();
            self.resolve_reference_at(
                doc,
                &["steps", step_index, "fail", &index, "resource"],
                Kind::Resource,
                &failing_operation.resource,
            );
            self.resolve_reference_at(
                doc,
                &["steps", step_index, "fail", &index, "node"],
                Kind::Node,
                &failing_operation.node,
            );
        }
    }

    fn check_scenario_expectation(&mut self, doc: &ManifestDoc, expect: &RawExpectation) {
        for (field, placements) in [("placed", &expect.placed), ("promoted", &expect.promoted)] {
            for (resource, nodes) in placements.iter().flatten() {
                self.check_reference_in_key(doc, &["expect", field, resource], Kind::Resource);
                self.check_references_in_list(doc, &["expect", field, resource], Kind::Node, nodes);
            }
        }
        self.check_references_in_list(
            doc,
            &["expect", "homeless"],
            Kind::Resource,
            expect.homeless.as_deref().unwrap_or_default(),
        );
        self.check_references_in_list(
            doc,
            &["expect", "fenced"],
            Kind::Node,
            expect.fenced.as_deref().unwrap_or_default(),
        );
    }
}

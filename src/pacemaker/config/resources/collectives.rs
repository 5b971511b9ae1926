//! Reads groups, clones and bundles, which Pacemaker calls collective resources.

use super::{CibPrimitive, ParentSettings, ResourceReader};
use crate::config::bundles::BundleLayout;
use crate::config::nvpairs::NvPairs;
use crate::config::runnable::BUNDLE_MESSAGE;
use crate::xml::XmlElement;
use hafen_model::{Bundle, BundlePart, CloneSpec, Group, MAX_CLONE_INSTANCES, Promotable, ResourceId, ScoresOf};
use std::collections::BTreeMap;

/// The meta-attribute that says where a resource in a container stores its promotion score: in the attributes of the
/// host, or of the bundle node.
const CONTAINER_ATTRIBUTE_TARGET_KEY: &str = "container-attribute-target";

impl<'a> ResourceReader<'_, 'a> {
    /// Reads a group and its members. Returns whether it was imported.
    pub(super) fn read_group(
        &mut self,
        element: XmlElement<'a>,
        clone_id: Option<&'a str>,
        clone: Option<ParentSettings<'_, 'a>>,
    ) -> bool {
        let rank = self.next_definition_position();
        let explicit_meta =
            self.id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", &self.rule_input(None));
        for name in ["ordered", "collocated"] {
            if !explicit_meta.consume_bool_or(&[name], true) {
                self.omissions.add_plan_changing_omission(
                    element,
                    format!("`{name}=false` on a group has no equivalent in hafen"),
                );
            }
        }
        let mut params =
            self.id_ref_resolver.merge_nvpair_blocks(element, "instance_attributes", &self.rule_input(None));
        if let Some(clone) = clone {
            params.inherit(clone.params);
        }
        let parent = ParentSettings {
            meta: &explicit_meta,
            grandparent_meta: clone.map(|clone| clone.meta),
            params: &params,
            is_promotable: clone.is_some_and(|clone| clone.is_promotable),
        };
        let mut members = Vec::new();
        for child in element.children_named("primitive") {
            if self.read_primitive(child, clone_id, Some(parent)) {
                members.push(child.id().into());
            }
        }
        if members.is_empty() {
            self.drop_empty_collective(element);
            return false;
        }
        element.consume();
        self.cib_resources.groups.insert(element.id().into(), Group { members, rank });
        true
    }

    /// Leaves out a group or a clone of which no member became a Resource.
    fn drop_empty_collective(&mut self, element: XmlElement<'a>) {
        let mut members = element.children().filter(|child| matches!(child.tag(), "primitive" | "group")).peekable();
        if members.peek().is_none() {
            self.omissions.drop_harmless_element(element, "it is empty");
        } else if members.all(|member| self.cib_resources.fence_device_ids.contains(member.id())) {
            self.omissions.drop_harmless_element(element, "it contains only fence devices, which every node can use");
            self.cib_resources.fence_device_ids.insert(element.id());
        } else {
            self.omissions.drop_harmless_element(element, "none of its members is imported");
            self.cib_resources.unimported_resource_ids.insert(element.id());
        }
    }

    /// Reads a clone and its content. Returns whether it was imported.
    pub(super) fn read_clone(&mut self, element: XmlElement<'a>) -> bool {
        let rank = self.next_definition_position();
        let explicit_meta =
            self.id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", &self.rule_input(None));
        let meta = self.meta_with_rsc_defaults(&explicit_meta);
        let params = self.id_ref_resolver.merge_nvpair_blocks(element, "instance_attributes", &self.rule_input(None));
        let per_node = meta.consume_count(&["clone-node-max"]).unwrap_or(1);
        let is_promotable = meta.consume_bool_or(&["promotable"], false) || element.tag() == "master";
        let promotable = is_promotable.then(|| Promotable {
            max: meta.consume_count(&["promoted-max", "master-max"]).unwrap_or(1),
            per_node: meta.consume_count(&["promoted-node-max", "master-node-max"]).unwrap_or(1),
        });
        let is_unique_in_cib = meta.consume_bool_or(&["globally-unique"], per_node > 1);
        let clone_max = meta.consume_count(&["clone-max"]);
        // Only a globally unique clone can exceed the limit. An anonymous clone has at most one replica per node, even
        // with `clone-max=INFINITY`.
        if is_unique_in_cib && clone_max > Some(MAX_CLONE_INSTANCES) {
            self.omissions.add_plan_changing_omission(
                element,
                format!("only {MAX_CLONE_INSTANCES} of its instances are planned, which is the limit"),
            );
        }
        let clone = CloneSpec {
            resource: ResourceId::default(),
            max: clone_max.map(|max| max.min(MAX_CLONE_INSTANCES)),
            per_node: per_node.min(MAX_CLONE_INSTANCES),
            promotable,
            notify: meta.consume_bool_or(&["notify"], false),
            interleave: meta.consume_bool_or(&["interleave"], false),
            ordered: meta.consume_bool_or(&["ordered"], false),
            globally_unique: is_unique_in_cib,
            rank,
            min_running: meta.consume_count(&["clone-min"]).filter(|min| *min > 0),
        };
        let child = element.children().find(|child| matches!(child.tag(), "primitive" | "group"));
        let Some(child) = child else {
            self.drop_empty_collective(element);
            return false;
        };
        let parent = ParentSettings { meta: &explicit_meta, grandparent_meta: None, params: &params, is_promotable };
        let is_imported = match child.tag() {
            "group" => self.read_group(child, Some(element.id()), Some(parent)),
            _ => self.read_primitive(child, Some(element.id()), Some(parent)),
        };
        if !is_imported {
            self.drop_empty_collective(element);
            return false;
        }
        element.consume();
        let members: Vec<&CibPrimitive<'a>> = self
            .cib_resources
            .primitives
            .values()
            .filter(|primitive| primitive.clone_id == Some(element.id()))
            .collect();
        // Only OCF and fence agents can distinguish replicas on one node, so a clone with other agents is never
        // globally unique.
        let is_unique =
            clone.globally_unique && members.iter().all(|primitive| matches!(primitive.class, "ocf" | "stonith"));
        let clone = CloneSpec { resource: child.id().into(), globally_unique: is_unique, ..clone };
        if clone.globally_unique != is_unique_in_cib {
            self.omissions.add_harmless_omission(element, "`globally-unique` needs OCF agents, so it is not imported");
        }
        self.cib_resources.clones.insert(element.id().into(), clone);
        true
    }

    /// Reads a bundle, and adds the resources that it consists of. Returns whether it was imported.
    pub(super) fn read_bundle(&mut self, element: XmlElement<'a>) -> bool {
        let Some(layout) = self.bundles.iter().find(|layout| layout.id.as_str() == element.id()) else {
            self.leave_out(element, "it has no container of a known type");
            return false;
        };
        if self.scope.is_for_running() {
            self.leave_out(element, BUNDLE_MESSAGE);
            self.cib_resources.unimported_resource_ids.extend(layout.parts.iter().map(|(_, id)| id.as_str()));
            return false;
        }
        element.consume();
        let rank = self.next_definition_position();
        let explicit_meta =
            self.id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", &self.rule_input(None));
        let meta = self.meta_with_rsc_defaults(&explicit_meta);
        let container = bundle_part_primitive(element, layout, BundlePart::Container, &meta);
        let container_resource = self.build_resource(&container, BTreeMap::new(), rank);
        let mut attribute_target = meta.consume(&[CONTAINER_ATTRIBUTE_TARGET_KEY]);
        if let Some(child) = element.child("primitive") {
            let parent = ParentSettings {
                meta: &explicit_meta,
                grandparent_meta: None,
                params: &NvPairs::default(),
                is_promotable: layout.bundle.promoted.is_some(),
            };
            if !layout.bundle.is_reachable() {
                self.omissions.drop_plan_changing_element(
                    child,
                    "the resource inside its container is unreachable: the bundle has no address and no control port",
                );
            } else if self.read_primitive(child, Some(layout.id.as_str()), Some(parent)) {
                attribute_target = self
                    .cib_resources
                    .primitives
                    .get(child.id())
                    .and_then(|primitive| primitive.meta.consume(&[CONTAINER_ATTRIBUTE_TARGET_KEY]))
                    .or(attribute_target);
            }
        }
        let bundle = Bundle {
            interleave: meta.consume_bool_or(&["interleave"], false),
            scores: if attribute_target == Some("host") { ScoresOf::Host } else { ScoresOf::Inside },
            rank,
            ..layout.bundle.clone()
        };
        let expanded_bundle = bundle.expand(&layout.id, &container_resource);
        self.cib_resources
            .bundle_node_names
            .extend(layout.replicas.iter().map(|replica| replica.bundle_node_name.as_str()));
        for (part, id) in layout.parts.iter().filter(|(part, _)| *part != BundlePart::Inner) {
            self.cib_resources.primitives.insert(id.as_str(), bundle_part_primitive(element, layout, *part, &meta));
        }
        self.cib_resources.resources.extend(expanded_bundle.parts);
        self.cib_resources.groups.extend([expanded_bundle.group]);
        self.cib_resources.clones.insert(layout.id.clone(), expanded_bundle.clone);
        self.cib_resources.bundles.insert(layout.id.clone(), bundle);
        true
    }

    /// The meta-attributes of a clone or a bundle, completed from `rsc_defaults`.
    fn meta_with_rsc_defaults(&self, explicit_meta: &NvPairs<'a>) -> NvPairs<'a> {
        let mut meta = explicit_meta.clone();
        meta.inherit(&self.meta_from_rsc_defaults(None));
        meta
    }
}

/// The primitive that Pacemaker generates for a part of the bundle `element`.
fn bundle_part_primitive<'a>(
    element: XmlElement<'a>,
    layout: &'a BundleLayout,
    part: BundlePart,
    meta: &NvPairs<'a>,
) -> CibPrimitive<'a> {
    CibPrimitive {
        element,
        class: "ocf",
        provider: Some(if part == BundlePart::Connection { "pacemaker" } else { "heartbeat" }),
        agent_type: match part {
            BundlePart::Address => "IPaddr2",
            BundlePart::Container => "container",
            BundlePart::Connection | BundlePart::Inner => "remote",
        },
        operations: Vec::new(),
        params: NvPairs::default(),
        meta: meta.clone(),
        clone_id: Some(layout.id.as_str()),
    }
}

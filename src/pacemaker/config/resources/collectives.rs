//! Reads groups, clones and bundles, which Pacemaker calls collective resources.

use super::primitives::target_role;
use super::{CibPrimitive, ParentSettings, ResourceReader, inherit_settings};
use crate::config::bundles::BundleLayout;
use crate::config::options::{CibOptions, NvPairs};
use crate::config::rules::is_true;
use crate::values::parse_bool;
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
            if explicit_meta.get(name).and_then(|value| parse_bool(value)) == Some(false) {
                self.omissions
                    .add_plan_changing_omission(element, format!("`{name}=false` of a group has no counterpart"));
            }
        }
        let mut params =
            self.id_ref_resolver.merge_nvpair_blocks(element, "instance_attributes", &self.rule_input(None));
        if let Some(clone) = clone {
            inherit_settings(&mut params, clone.params);
        }
        let parent =
            ParentSettings { meta: &explicit_meta, grandparent_meta: clone.map(|clone| clone.meta), params: &params };
        let mut members = Vec::new();
        for child in element.children_named("primitive") {
            if self.read_primitive(child, clone_id, Some(parent)) {
                members.push(child.id().into());
            }
        }
        if members.is_empty() {
            self.omissions.add_harmless_omission(element, "nothing is in it");
            return false;
        }
        self.cib_resources.groups.insert(element.id().into(), Group { members, rank });
        true
    }

    /// Reads a clone and its content. Returns whether it was imported.
    pub(super) fn read_clone(&mut self, element: XmlElement<'a>) -> bool {
        let rank = self.next_definition_position();
        let explicit_meta =
            self.id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", &self.rule_input(None));
        let meta = CibOptions(self.meta_with_rsc_defaults(&explicit_meta));
        let params = self.id_ref_resolver.merge_nvpair_blocks(element, "instance_attributes", &self.rule_input(None));
        let per_node = meta.count(&["clone-node-max"]).unwrap_or(1);
        let is_promotable = element.tag() == "master" || meta.bool_or(&["promotable"], false);
        let promotable = Promotable {
            max: meta.count(&["promoted-max", "master-max"]).unwrap_or(1),
            per_node: meta.count(&["promoted-node-max", "master-node-max"]).unwrap_or(1),
        };
        let is_unique = meta.bool_or(&["globally-unique"], per_node > 1);
        let clone_max = meta.count(&["clone-max"]);
        // Only a globally unique clone can exceed the limit. An anonymous clone has at most one replica per node, even
        // with `clone-max=INFINITY`.
        if is_unique && clone_max > Some(MAX_CLONE_INSTANCES) {
            self.omissions.add_plan_changing_omission(
                element,
                format!("of its copies {MAX_CLONE_INSTANCES} are planned at most"),
            );
        }
        let clone = CloneSpec {
            resource: ResourceId::default(),
            max: clone_max.map(|max| max.min(MAX_CLONE_INSTANCES)),
            per_node: per_node.min(MAX_CLONE_INSTANCES),
            promotable: is_promotable.then_some(promotable),
            notify: meta.bool_or(&["notify"], false),
            interleave: meta.bool_or(&["interleave"], false),
            ordered: meta.bool_or(&["ordered"], false),
            globally_unique: is_unique,
            rank,
            min_running: meta.count(&["clone-min"]).filter(|min| *min > 0),
        };
        let child = element.children().find(|child| matches!(child.tag(), "primitive" | "group"));
        let Some(child) = child else {
            self.omissions.add_harmless_omission(element, "nothing is in it");
            return false;
        };
        let parent = ParentSettings { meta: &explicit_meta, grandparent_meta: None, params: &params };
        let is_imported = match child.tag() {
            "group" => self.read_group(child, Some(element.id()), Some(parent)),
            _ => self.read_primitive(child, Some(element.id()), Some(parent)),
        };
        if is_imported {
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
            self.cib_resources.clones.insert(element.id().into(), clone);
        }
        is_imported
    }

    /// Reads a bundle, and adds the resources that it consists of. Returns whether it was imported.
    pub(super) fn read_bundle(&mut self, element: XmlElement<'a>) -> bool {
        let Some(layout) = self.bundles.iter().find(|layout| layout.id.as_str() == element.id()) else {
            self.omissions.add_plan_changing_omission(element, "it has no container that is known");
            self.cib_resources.unimported_resource_ids.push(element.id());
            return false;
        };
        let rank = self.next_definition_position();
        let explicit_meta =
            self.id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", &self.rule_input(None));
        let mut meta = self.meta_with_rsc_defaults(&explicit_meta);
        // Clones have a default stickiness of 1, but the containers of a bundle have 0.
        meta.entry("resource-stickiness").or_insert("0");
        let role = target_role(&meta);
        let container = bundle_part_primitive(element, layout, BundlePart::Container, &meta);
        let container_resource = self.build_resource(&container, role, BTreeMap::new(), rank);
        let mut attribute_target = meta.get(CONTAINER_ATTRIBUTE_TARGET_KEY).copied();
        if let Some(child) = element.child("primitive") {
            let parent = ParentSettings { meta: &explicit_meta, grandparent_meta: None, params: &NvPairs::new() };
            if !layout.bundle.is_reachable() {
                self.omissions.add_plan_changing_omission(
                    child,
                    "nothing reaches the inside of its container: no address, no control port",
                );
            } else if self.read_primitive(child, Some(layout.id.as_str()), Some(parent)) {
                attribute_target = self
                    .cib_resources
                    .primitives
                    .get(child.id())
                    .and_then(|primitive| primitive.meta.get(CONTAINER_ATTRIBUTE_TARGET_KEY).copied())
                    .or(attribute_target);
            }
        }
        let bundle = Bundle {
            interleave: is_true(meta.get("interleave").copied()),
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
        inherit_settings(&mut meta, &self.meta_from_rsc_defaults(None));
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
        params: NvPairs::new(),
        meta: meta.clone(),
        clone_id: Some(layout.id.as_str()),
    }
}

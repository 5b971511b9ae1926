//! The `resources` of a CIB: primitives, groups, clones and templates.
//!
//! This module reads the `resources` section, with `rsc_defaults` and `op_defaults`, into a [`CibResources`]. It has
//! the resource definitions for the spec, and details that constraints and histories need, such as operations and group
//! members.
//!
//! The semantics follow Pacemaker Explained. A setting is looked up in this order: the primitive, its template, the
//! group or clone around it, `rsc_defaults`, the clone around its group.
//!
//! Constraints and the status section are read by other modules.

use super::bundles::BundleLayout;
use super::operations::{
    CibOperation, monitor_check_levels, parse_check_level, read_operations, report_dropped_operations,
    to_hafen_operations,
};
use super::options::{CibOptions, IdRefResolver, NvPairs, to_owned_map};
use super::rules::{CibRuleInput, ResourceAgentRuleInput, is_true};
use crate::omissions::OmissionCollector;
use crate::values::parse_bool;
use crate::xml::XmlElement;
use hafen_model::{
    AgentRef, Bundle, BundlePart, CHECK_LEVEL_VARIABLE, CloneSpec, FailurePolicy, Group, Influence,
    MAX_CLONE_INSTANCES, MonitorDepths, MultipleActive, Promotable, QuorumLoss, Requires, Resource, ResourceId,
    ScoresOf, TargetRole,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Pacemaker's `INFINITY`, as a fail count. It is the highest possible count, and the default of `migration-threshold`.
pub(crate) const INFINITE_FAIL_COUNT: u32 = 1_000_000;

/// The meta-attribute that says where a resource in a container stores its promotion score: in the attributes of the
/// host, or of the bundle node.
const CONTAINER_ATTRIBUTE_TARGET_KEY: &str = "container-attribute-target";

/// The cluster-wide options that affect how resources are imported.
#[derive(Clone, Copy)]
pub(crate) struct CibClusterSettings {
    pub is_fencing_enabled: bool,
    pub quorum_loss: QuorumLoss,
    /// Whether resources keep running without quorum (`no-quorum-policy=ignore`).
    pub ignores_quorum: bool,
    /// Whether the placement strategy takes utilization into account.
    pub uses_utilization: bool,
    /// Whether some fence device has `provides=unfencing`.
    pub has_unfencing_provider: bool,
    pub now_secs: Option<i64>,
}

pub(crate) struct CibPrimitive<'a> {
    pub element: XmlElement<'a>,
    pub class: &'a str,
    pub provider: Option<&'a str>,
    pub agent_type: &'a str,
    pub operations: Vec<CibOperation>,
    pub params: NvPairs<'a>,
    pub meta: NvPairs<'a>,
    pub clone_id: Option<&'a str>,
}

impl CibPrimitive<'_> {
    pub fn is_fence_device(&self) -> bool {
        self.class == "stonith"
    }

    /// Whether the import generated this primitive for a bundle.
    pub fn is_bundle_part(&self) -> bool {
        self.element.tag() == "bundle"
    }
}

/// The content of the CIB's `resources` section: the primitives, and the groups, clones and bundles that contain them.
#[derive(Default)]
pub(crate) struct CibResources<'a> {
    pub primitives: BTreeMap<&'a str, CibPrimitive<'a>>,
    pub resources: BTreeMap<ResourceId, Resource>,
    pub groups: BTreeMap<ResourceId, Group>,
    pub clones: BTreeMap<ResourceId, CloneSpec>,
    pub bundles: BTreeMap<ResourceId, Bundle>,
    pub depths: BTreeMap<ResourceId, MonitorDepths>,
    /// The ids of the direct children of `resources`, in document order. Used for settings that apply to all resources.
    pub top_level_resource_ids: Vec<&'a str>,
    /// The ids of the children of `resources` that could not be imported.
    pub unimported_resource_ids: Vec<&'a str>,
    /// Pacemaker's remote nodes and guest nodes. The cluster reaches each through a connection resource.
    pub remote_connections: Vec<RemoteConnection<'a>>,
    /// The names of Pacemaker's bundle nodes, which represent the inside of the containers.
    pub bundle_node_names: Vec<&'a str>,
}

/// A Pacemaker remote node or guest node. It is online only while its `ocf:pacemaker:remote` connection resource runs.
pub(crate) struct RemoteConnection<'a> {
    /// The name of the node, which is also the name of its connection resource.
    pub name: &'a str,
    /// The resource, such as a virtual machine, that a guest node runs in. `None` for a remote node.
    pub container: Option<&'a str>,
}

impl<'a> CibResources<'a> {
    /// Whether a constraint can refer to this name.
    pub fn contains(&self, name: &str) -> bool {
        self.resources.contains_key(name) || self.groups.contains_key(name) || self.clones.contains_key(name)
    }

    /// The ids of the primitives in the named group or clone, in order. For a primitive, just its own id.
    pub fn primitives_of(&self, name: &str) -> Vec<&'a str> {
        let name = self.clones.get(name).map_or(name, |clone| clone.resource.as_str());
        match self.groups.get(name) {
            Some(group) => group.members.iter().filter_map(|member| self.primitive_id(member.as_str())).collect(),
            None => self.primitive_id(name).into_iter().collect(),
        }
    }

    /// The name of a primitive as borrowed from the CIB, or `None` if there is no such primitive.
    fn primitive_id(&self, name: &str) -> Option<&'a str> {
        self.primitives.get_key_value(name).map(|(id, _)| *id)
    }
}

/// The settings that a primitive inherits from its enclosing group, clone or bundle. `meta` is from the direct parent.
/// `grandparent_meta` is from the clone around a parent group.
#[derive(Clone, Copy)]
struct ParentSettings<'p, 'a> {
    meta: &'p NvPairs<'a>,
    grandparent_meta: Option<&'p NvPairs<'a>>,
    /// The `instance_attributes` that the primitive inherits from its enclosing group and clone.
    params: &'p NvPairs<'a>,
}

impl<'a> ParentSettings<'_, 'a> {
    /// Fills in the meta-attributes that a primitive does not set, from its enclosing group or clone and from
    /// `rsc_defaults`.
    fn inherit_meta_attributes(&self, meta: &mut NvPairs<'a>, defaults: &NvPairs<'a>) {
        inherit_settings(meta, self.meta);
        inherit_settings(meta, defaults);
        if let Some(grandparent_meta) = self.grandparent_meta {
            inherit_settings(meta, grandparent_meta);
        }
        // The members of a group or clone are placed together, so they all get the priority of the outermost group or
        // clone.
        match self.grandparent_meta.unwrap_or(self.meta).get("priority").or(defaults.get("priority")) {
            Some(priority) => meta.insert("priority", priority),
            None => meta.remove("priority"),
        };
    }
}

pub(crate) struct ResourceReader<'r, 'a> {
    pub id_ref_resolver: &'r IdRefResolver<'a>,
    pub settings: CibClusterSettings,
    pub bundles: &'a [BundleLayout],
    pub templates: BTreeMap<&'a str, XmlElement<'a>>,
    pub rsc_defaults: Option<XmlElement<'a>>,
    pub op_defaults: Option<XmlElement<'a>>,
    pub omissions: &'r mut OmissionCollector,
    pub cib_resources: CibResources<'a>,
    pub last_definition_position: u32,
}

impl<'a> ResourceReader<'_, 'a> {
    pub fn read(mut self, resources: XmlElement<'a>) -> CibResources<'a> {
        self.templates = resources.children_named("template").map(|template| (template.id(), template)).collect();
        for element in resources.children() {
            let is_imported = match element.tag() {
                "primitive" => self.read_primitive(element, None, None),
                "group" => self.read_group(element, None, None),
                "clone" | "master" => self.read_clone(element),
                "bundle" => self.read_bundle(element),
                "template" => continue,
                tag => {
                    self.omissions.add_plan_changing_omission(element, format!("a {tag} has no counterpart yet"));
                    self.cib_resources.unimported_resource_ids.push(element.id());
                    false
                }
            };
            if is_imported {
                self.cib_resources.top_level_resource_ids.push(element.id());
            }
        }
        self.collect_remote_connections();
        self.renumber_definition_positions();
        self.cib_resources
    }

    /// Renumbers the `rank` of each resource, group, clone and bundle (its position in the configuration) from 0
    /// without gaps, as loading the generated manifests would. The resources generated for a bundle get the rank of the
    /// bundle.
    fn renumber_definition_positions(&mut self) {
        let CibResources { resources, groups, clones, bundles, .. } = &mut self.cib_resources;
        let bundle_parts: BTreeSet<ResourceId> =
            bundles.iter().flat_map(|(name, bundle)| bundle.generated_ids(name)).collect();
        let resource_ranks = resources.iter_mut().map(|(name, resource)| (name, &mut resource.rank));
        let group_ranks = groups.iter_mut().map(|(name, group)| (name, &mut group.rank));
        let clone_ranks = clones.iter_mut().map(|(name, clone)| (name, &mut clone.rank));
        let mut ranks: Vec<&mut u32> = Vec::new();
        for (name, rank) in resource_ranks.chain(group_ranks).chain(clone_ranks) {
            if !bundle_parts.contains(name) {
                ranks.push(rank);
            }
        }
        ranks.extend(bundles.values_mut().map(|bundle| &mut bundle.rank));
        ranks.sort();
        for (number, rank) in (0..).zip(ranks) {
            *rank = number;
        }
        for (name, bundle) in bundles {
            for part_id in bundle.generated_ids(name) {
                if let Some(resource) = resources.get_mut(&part_id) {
                    resource.rank = bundle.rank;
                }
                if let Some(group) = groups.get_mut(&part_id) {
                    group.rank = bundle.rank;
                }
                if let Some(clone) = clones.get_mut(&part_id) {
                    clone.rank = bundle.rank;
                }
            }
        }
    }

    /// Collects the remote nodes and guest nodes. A remote node has an explicit connection primitive. For a guest node,
    /// this function generates the connection resource, which starts and stops with the guest node's container.
    fn collect_remote_connections(&mut self) {
        let mut guest_nodes = Vec::new();
        for (id, primitive) in &self.cib_resources.primitives {
            if is_remote_connection(primitive) && !primitive.is_bundle_part() {
                self.cib_resources.remote_connections.push(RemoteConnection { name: id, container: None });
            }
            if let Some(name) = primitive.meta.get("remote-node") {
                guest_nodes.push((*name, *id));
            }
        }
        for (name, container) in guest_nodes {
            let Some(primitive) = self.cib_resources.primitives.get(container) else { continue };
            let Some(container_resource) = self.cib_resources.resources.get(container) else { continue };
            let connection = CibPrimitive {
                element: primitive.element,
                class: "ocf",
                provider: Some("pacemaker"),
                agent_type: "remote",
                operations: Vec::new(),
                params: NvPairs::new(),
                meta: NvPairs::new(),
                clone_id: None,
            };
            let resource = Resource {
                agent: remote_connection_agent(),
                params: BTreeMap::new(),
                operations: to_hafen_operations(&[], self.settings.is_fencing_enabled),
                secrets: BTreeMap::new(),
                utilization: BTreeMap::new(),
                stickiness: 0,
                migratable: is_true(primitive.meta.get("remote-allow-migrate").copied()),
                inside: Some(container.into()),
                ..container_resource.clone()
            };
            self.cib_resources.primitives.insert(name, connection);
            self.cib_resources.resources.insert(name.into(), resource);
            self.cib_resources.remote_connections.push(RemoteConnection { name, container: Some(container) });
        }
    }

    fn rule_input<'x>(&self, rsc: Option<ResourceAgentRuleInput<'x>>) -> CibRuleInput<'x> {
        CibRuleInput { now_secs: self.settings.now_secs, rsc, ..CibRuleInput::default() }
    }

    fn next_definition_position(&mut self) -> u32 {
        self.last_definition_position += 1;
        self.last_definition_position
    }

    fn meta_from_rsc_defaults(&self, rsc: Option<ResourceAgentRuleInput<'_>>) -> NvPairs<'a> {
        let rule_input = self.rule_input(rsc);
        self.rsc_defaults
            .map(|element| self.id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", &rule_input))
            .unwrap_or_default()
    }

    /// The meta-attributes of a clone or a bundle, completed from `rsc_defaults`.
    fn meta_with_rsc_defaults(&self, explicit_meta: &NvPairs<'a>) -> NvPairs<'a> {
        let mut meta = explicit_meta.clone();
        inherit_settings(&mut meta, &self.meta_from_rsc_defaults(None));
        meta
    }

    /// Reads a clone and its content. Returns whether it was imported.
    fn read_clone(&mut self, element: XmlElement<'a>) -> bool {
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
    fn read_bundle(&mut self, element: XmlElement<'a>) -> bool {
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

    /// Reads a group and its members. Returns whether it was imported.
    fn read_group(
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

    /// The settings in a primitive's `block_tag` blocks, such as `meta_attributes`. Missing settings are taken from its
    /// template.
    fn nvpairs_with_template_fallback(
        &self,
        element: XmlElement<'a>,
        template: Option<XmlElement<'a>>,
        block_tag: &'static str,
        rule_input: &CibRuleInput<'_>,
    ) -> NvPairs<'a> {
        let mut values = self.id_ref_resolver.merge_nvpair_blocks(element, block_tag, rule_input);
        if let Some(template) = template {
            inherit_settings(&mut values, &self.id_ref_resolver.merge_nvpair_blocks(template, block_tag, rule_input));
        }
        values
    }

    /// Reads a primitive. Returns whether it was imported.
    fn read_primitive(
        &mut self,
        element: XmlElement<'a>,
        clone_id: Option<&'a str>,
        parent: Option<ParentSettings<'_, 'a>>,
    ) -> bool {
        let rank = self.next_definition_position();
        let template = element.attr("template").and_then(|name| self.templates.get(name).copied());
        let class = attr_with_template_fallback(element, template, "class");
        let agent_type = attr_with_template_fallback(element, template, "type");
        let (Some(class), Some(agent_type)) = (class, agent_type) else {
            self.omissions.add_plan_changing_omission(element, "it has no class and type");
            return false;
        };
        let provider =
            attr_with_template_fallback(element, template, "provider").or((class == "ocf").then_some("heartbeat"));
        let agent = ResourceAgentRuleInput { class, provider, agent_type };
        let rule_input = self.rule_input(Some(agent));
        let mut params = self.nvpairs_with_template_fallback(element, template, "instance_attributes", &rule_input);
        let mut meta = self.nvpairs_with_template_fallback(element, template, "meta_attributes", &rule_input);
        let utilization = self.nvpairs_with_template_fallback(element, template, "utilization", &rule_input);
        let default_meta = self.meta_from_rsc_defaults(Some(agent));
        if let Some(parent) = parent {
            inherit_settings(&mut params, parent.params);
            parent.inherit_meta_attributes(&mut meta, &default_meta);
        } else {
            inherit_settings(&mut meta, &default_meta);
        }
        let role = target_role(&meta);
        let operations = read_operations(
            self.id_ref_resolver,
            element,
            template,
            self.op_defaults,
            &rule_input,
            self.settings.is_fencing_enabled,
            &params,
        );
        report_dropped_operations(element, &operations, self.omissions);
        let depths = monitor_check_levels(&operations);
        if depths != MonitorDepths::default() {
            self.cib_resources.depths.insert(element.id().into(), depths);
        }
        let primitive = CibPrimitive { element, class, provider, agent_type, operations, params, meta, clone_id };
        let utilization =
            if self.settings.uses_utilization { parse_utilization(&utilization) } else { BTreeMap::new() };
        let resource = self.build_resource(&primitive, role, utilization, rank);
        self.cib_resources.resources.insert(element.id().into(), resource);
        self.cib_resources.primitives.insert(element.id(), primitive);
        true
    }

    fn build_resource(
        &mut self,
        primitive: &CibPrimitive<'a>,
        target_role: TargetRole,
        utilization: BTreeMap<String, i64>,
        rank: u32,
    ) -> Resource {
        let options = CibOptions(primitive.meta.clone());
        let default_stickiness = i32::from(primitive.clone_id.is_some());
        let mut params = to_owned_map(&primitive.params);
        if parse_check_level(&primitive.params).is_some() {
            // `OCF_CHECK_LEVEL` is a setting of the monitors in hafen, not a parameter.
            params.remove(CHECK_LEVEL_VARIABLE);
        }
        Resource {
            agent: agent_ref(primitive.class, primitive.provider, primitive.agent_type),
            params,
            secrets: BTreeMap::new(),
            operations: to_hafen_operations(&primitive.operations, self.settings.is_fencing_enabled),
            failure: FailurePolicy {
                threshold: options.count(&["migration-threshold"]).unwrap_or(INFINITE_FAIL_COUNT),
                timeout: options.duration_ms(&["failure-timeout"]).map_or(Duration::ZERO, Duration::from_millis),
            },
            stickiness: options.score(&["resource-stickiness"]).map_or(default_stickiness, |score| score.value()),
            priority: options.score(&["priority"]).map_or(0, |score| score.value()),
            target_role,
            managed: options.bool_or(&["is-managed"], true),
            maintenance: options.bool_or(&["maintenance"], false),
            requires: self.start_requirement(primitive, options.get(&["requires"])),
            quorum_loss: self.settings.quorum_loss,
            migratable: options.bool_or(&["allow-migrate"], is_remote_connection(primitive)),
            multiple_active: match options.get(&["multiple-active"]) {
                Some("stop_only") => MultipleActive::StopOnly,
                Some("block") => MultipleActive::Block,
                Some("stop_unexpected") => MultipleActive::StopUnexpected,
                Some(_) | None => MultipleActive::StopStart,
            },
            utilization,
            rank,
            influence: if options.bool_or(&["critical"], true) { Influence::Always } else { Influence::WhileStopped },
            inside: None,
            max_outage: None,
        }
    }

    fn start_requirement(&self, primitive: &CibPrimitive<'_>, configured_value: Option<&str>) -> Requires {
        let settings = &self.settings;
        match configured_value {
            Some("nothing") => Requires::Nothing,
            Some("quorum") => Requires::Quorum,
            Some("fencing") if settings.is_fencing_enabled => Requires::Fencing,
            Some("unfencing") if settings.is_fencing_enabled && !primitive.is_fence_device() => Requires::Unfencing,
            Some(_) | None if primitive.is_fence_device() => Requires::Quorum,
            Some(_) | None if settings.is_fencing_enabled && settings.has_unfencing_provider => Requires::Unfencing,
            Some(_) | None if settings.is_fencing_enabled => Requires::Fencing,
            Some(_) | None if settings.ignores_quorum => Requires::Nothing,
            Some(_) | None => Requires::Quorum,
        }
    }
}

/// An attribute of a primitive, or else of its template.
fn attr_with_template_fallback<'a>(
    element: XmlElement<'a>,
    template: Option<XmlElement<'a>>,
    name: &str,
) -> Option<&'a str> {
    element.attr(name).or_else(|| template?.attr(name))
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

/// The agent of the connections to remote nodes.
pub(crate) fn remote_connection_agent() -> AgentRef {
    AgentRef::Ocf { provider: "pacemaker".into(), name: "remote".into() }
}

fn is_remote_connection(primitive: &CibPrimitive<'_>) -> bool {
    (primitive.class, primitive.provider, primitive.agent_type) == ("ocf", Some("pacemaker"), "remote")
}

/// An agent by class, provider and type. If hafen does not accept the name, the result is an `AgentRef::Foreign`, which
/// appears in plans but is never executed.
pub(crate) fn agent_ref(class: &str, provider: Option<&str>, name: &str) -> AgentRef {
    let agent_name = match (class, provider) {
        ("ocf", provider) => format!("ocf:{}:{name}", provider.unwrap_or("heartbeat")),
        (class, Some(provider)) => format!("{class}:{provider}:{name}"),
        (class, None) => format!("{class}:{name}"),
    };
    if let Ok(agent) = agent_name.parse() {
        return agent;
    }
    let provider = provider.map(|provider| sanitize_agent_name(provider).replace('/', "_"));
    AgentRef::Foreign { class: "other".into(), provider, name: sanitize_agent_name(name) }
}

/// Replaces the characters that the name of an agent may not contain.
fn sanitize_agent_name(text: &str) -> String {
    let text = text.trim_matches('/').replace("//", "/");
    if text.is_empty() {
        return "_".into();
    }
    text.replace(|c: char| !c.is_ascii_alphanumeric() && !"_-/".contains(c), "_")
}

/// Copies each setting from `outer` into `values`, unless `values` already has it.
pub(crate) fn inherit_settings<'a>(values: &mut NvPairs<'a>, inherited_values: &NvPairs<'a>) {
    for (name, value) in inherited_values {
        values.entry(name).or_insert(value);
    }
}

/// Parses `utilization` settings. Entries whose value is not an integer are skipped.
fn parse_utilization(values: &NvPairs<'_>) -> BTreeMap<String, i64> {
    let mut utilization = BTreeMap::new();
    for (name, value) in values {
        if let Ok(amount) = value.trim().parse() {
            utilization.insert((*name).to_owned(), amount);
        }
    }
    utilization
}

fn target_role(meta: &NvPairs<'_>) -> TargetRole {
    match meta.get("target-role") {
        Some(role) if role.eq_ignore_ascii_case("stopped") => TargetRole::Stopped,
        Some(role) if role.eq_ignore_ascii_case("unpromoted") || role.eq_ignore_ascii_case("slave") => {
            TargetRole::Unpromoted
        }
        Some(_) | None => TargetRole::Started,
    }
}

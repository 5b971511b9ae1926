//! The `resources` of a CIB: primitives, groups, clones and templates.
//!
//! Input: the section with its defaults. Output: a [`CibServices`]: the definitions, and what the other files need to
//! know, such as operations and members.
//!
//! Semantics as in Pacemaker Explained. A setting is looked up in this order: the primitive, its template, the group or
//! clone around it, `rsc_defaults`, the clone around its group.
//!
//! Deliberately absent: constraints and status.

use super::bundles::BundleLayout;
use super::operations::{
    CibOperation, check_depth_in, monitor_depths, read_ops, report_dropped_operations, to_spec_operations,
};
use super::options::{CibOptions, IdResolver, NvPairs, to_owned_map};
use super::rules::{CibRuleInput, RscFacts, is_true};
use crate::loss::LossCollector;
use crate::values::parse_bool;
use crate::xml::XmlElement;
use hafen_model::{
    AgentRef, Bundle, BundlePart, CHECK_LEVEL_VARIABLE, CloneSpec, FailurePolicy, Group, Influence,
    MAX_CLONE_INSTANCES, MonitorDepths, MultipleActive, Promotable, QuorumLoss, Requires, Resource, ResourceId,
    ScoresOf, TargetRole,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The default of `migration-threshold`: the highest number of failures that can be counted.
pub(crate) const INFINITE_FAILURES: u32 = 1_000_000;

/// The meta-attribute that says which node's attributes hold the promotion scores of a resource in a container.
const ATTRIBUTE_TARGET_META: &str = "container-attribute-target";

/// The cluster-wide settings that definitions depend on.
#[derive(Clone, Copy)]
pub(crate) struct CibClusterSettings {
    pub fencing_enabled: bool,
    pub quorum_loss: QuorumLoss,
    /// Resources run without the quorum too (`no-quorum-policy=ignore`).
    pub ignores_quorum: bool,
    /// The placement strategy takes utilization into account.
    pub uses_utilization: bool,
    /// A fence device provides unfencing.
    pub has_unfencing: bool,
    pub now: Option<i64>,
}

pub(crate) struct CibPrimitive<'a> {
    pub el: XmlElement<'a>,
    pub class: &'a str,
    pub provider: Option<&'a str>,
    pub agent_type: &'a str,
    pub ops: Vec<CibOperation>,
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
        self.el.tag() == "bundle"
    }
}

/// Everything that runs: resources, and the groups, clones and bundles around them.
#[derive(Default)]
pub(crate) struct CibServices<'a> {
    pub primitives: BTreeMap<&'a str, CibPrimitive<'a>>,
    pub resources: BTreeMap<ResourceId, Resource>,
    pub groups: BTreeMap<ResourceId, Group>,
    pub clones: BTreeMap<ResourceId, CloneSpec>,
    pub bundles: BTreeMap<ResourceId, Bundle>,
    pub depths: BTreeMap<ResourceId, MonitorDepths>,
    /// Top-level names in order, for settings that concern all resources.
    pub top_level: Vec<&'a str>,
    /// The names of elements that were left out.
    pub dropped: Vec<&'a str>,
    /// Nodes that are reached through a connection resource.
    pub remotes: Vec<RemoteConnection<'a>>,
    /// Names of the nodes inside the containers of bundles.
    pub container_nodes: Vec<&'a str>,
}

/// A node that exists only as long as its connection runs.
pub(crate) struct RemoteConnection<'a> {
    /// The name of both the node and its connection.
    pub name: &'a str,
    /// For a guest: the resource that it runs inside.
    pub container: Option<&'a str>,
}

impl<'a> CibServices<'a> {
    /// Whether a constraint can refer to this name.
    pub fn contains(&self, name: &str) -> bool {
        self.resources.contains_key(name) || self.groups.contains_key(name) || self.clones.contains_key(name)
    }

    /// The primitives behind a name, in order.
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

/// The settings of the elements around a primitive: of the nearest one, and of the one around that.
#[derive(Clone, Copy)]
struct ParentSettings<'p, 'a> {
    meta: &'p NvPairs<'a>,
    outer_meta: Option<&'p NvPairs<'a>>,
    /// The parameters that these elements give to the resources inside them.
    params: &'p NvPairs<'a>,
}

impl<'a> ParentSettings<'_, 'a> {
    /// Completes the meta-attributes of a member from these elements and from `rsc_defaults`.
    fn pass_meta_to(&self, meta: &mut NvPairs<'a>, defaults: &NvPairs<'a>) {
        inherit(meta, self.meta);
        inherit(meta, defaults);
        if let Some(outer_meta) = self.outer_meta {
            inherit(meta, outer_meta);
        }
        // The members are placed as one, so they all have the priority of the outermost element.
        match self.outer_meta.unwrap_or(self.meta).get("priority").or(defaults.get("priority")) {
            Some(priority) => meta.insert("priority", priority),
            None => meta.remove("priority"),
        };
    }
}

pub(crate) struct ResourceReader<'r, 'a> {
    pub ids: &'r IdResolver<'a>,
    pub settings: CibClusterSettings,
    pub bundles: &'a [BundleLayout],
    pub templates: BTreeMap<&'a str, XmlElement<'a>>,
    pub rsc_defaults: Option<XmlElement<'a>>,
    pub op_defaults: Option<XmlElement<'a>>,
    pub losses: &'r mut LossCollector,
    pub services: CibServices<'a>,
    pub last_rank: u32,
}

impl<'a> ResourceReader<'_, 'a> {
    pub fn read(mut self, resources: XmlElement<'a>) -> CibServices<'a> {
        self.templates = resources.children_named("template").map(|template| (template.id(), template)).collect();
        for el in resources.children() {
            let is_imported = match el.tag() {
                "primitive" => self.read_primitive(el, None, None),
                "group" => self.read_group(el, None, None),
                "clone" | "master" => self.read_clone(el),
                "bundle" => self.read_bundle(el),
                "template" => continue,
                tag => {
                    self.losses.add_significant(el, format!("a {tag} has no counterpart yet"));
                    self.services.dropped.push(el.id());
                    false
                }
            };
            if is_imported {
                self.services.top_level.push(el.id());
            }
        }
        self.collect_connections();
        self.renumber_ranks();
        self.services
    }

    /// Renumbers the ranks without gaps, in the order in which the services would be written as documents. The parts of
    /// a bundle get the rank of the bundle.
    fn renumber_ranks(&mut self) {
        let CibServices { resources, groups, clones, bundles, .. } = &mut self.services;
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

    /// Collects the connections to remote nodes. A remote node has a primitive as its connection. A guest gets one
    /// here, which starts and stops with its container.
    fn collect_connections(&mut self) {
        let mut guests = Vec::new();
        for (id, primitive) in &self.services.primitives {
            if is_connection(primitive) && !primitive.is_bundle_part() {
                self.services.remotes.push(RemoteConnection { name: id, container: None });
            }
            if let Some(name) = primitive.meta.get("remote-node") {
                guests.push((*name, *id));
            }
        }
        for (name, container) in guests {
            let Some(primitive) = self.services.primitives.get(container) else { continue };
            let Some(container_resource) = self.services.resources.get(container) else { continue };
            let connection = CibPrimitive {
                el: primitive.el,
                class: "ocf",
                provider: Some("pacemaker"),
                agent_type: "remote",
                ops: Vec::new(),
                params: NvPairs::new(),
                meta: NvPairs::new(),
                clone_id: None,
            };
            let resource = Resource {
                agent: connection_agent(),
                params: BTreeMap::new(),
                operations: to_spec_operations(&[], self.settings.fencing_enabled),
                secrets: BTreeMap::new(),
                utilization: BTreeMap::new(),
                stickiness: 0,
                migratable: is_true(primitive.meta.get("remote-allow-migrate").copied()),
                inside: Some(container.into()),
                ..container_resource.clone()
            };
            self.services.primitives.insert(name, connection);
            self.services.resources.insert(name.into(), resource);
            self.services.remotes.push(RemoteConnection { name, container: Some(container) });
        }
    }

    fn rule_input<'x>(&self, rsc: Option<RscFacts<'x>>) -> CibRuleInput<'x> {
        CibRuleInput { now: self.settings.now, rsc, ..CibRuleInput::default() }
    }

    fn next_rank(&mut self) -> u32 {
        self.last_rank += 1;
        self.last_rank
    }

    fn default_meta(&self, rsc: Option<RscFacts<'_>>) -> NvPairs<'a> {
        let rule_input = self.rule_input(rsc);
        self.rsc_defaults.map(|el| self.ids.block_values(el, "meta_attributes", &rule_input)).unwrap_or_default()
    }

    /// The meta-attributes of a clone or a bundle, completed from `rsc_defaults`.
    fn with_default_meta(&self, explicit_meta: &NvPairs<'a>) -> NvPairs<'a> {
        let mut meta = explicit_meta.clone();
        inherit(&mut meta, &self.default_meta(None));
        meta
    }

    /// Reads a clone and its content. Returns whether it was imported.
    fn read_clone(&mut self, el: XmlElement<'a>) -> bool {
        let rank = self.next_rank();
        let explicit_meta = self.ids.block_values(el, "meta_attributes", &self.rule_input(None));
        let meta = CibOptions(self.with_default_meta(&explicit_meta));
        let params = self.ids.block_values(el, "instance_attributes", &self.rule_input(None));
        let per_node = meta.count(&["clone-node-max"]).unwrap_or(1);
        let is_promotable = el.tag() == "master" || meta.bool_or(&["promotable"], false);
        let promotable = Promotable {
            max: meta.count(&["promoted-max", "master-max"]).unwrap_or(1),
            per_node: meta.count(&["promoted-node-max", "master-node-max"]).unwrap_or(1),
        };
        let is_unique = meta.bool_or(&["globally-unique"], per_node > 1);
        let max = meta.count(&["clone-max"]);
        // A node runs at most one copy of an anonymous clone, so there even INFINITY copies are not too many.
        if is_unique && max > Some(MAX_CLONE_INSTANCES) {
            self.losses.add_significant(el, format!("of its copies {MAX_CLONE_INSTANCES} are planned at most"));
        }
        let clone = CloneSpec {
            resource: ResourceId::default(),
            max: max.map(|max| max.min(MAX_CLONE_INSTANCES)),
            per_node: per_node.min(MAX_CLONE_INSTANCES),
            promotable: is_promotable.then_some(promotable),
            notify: meta.bool_or(&["notify"], false),
            interleave: meta.bool_or(&["interleave"], false),
            ordered: meta.bool_or(&["ordered"], false),
            globally_unique: is_unique,
            rank,
            min_running: meta.count(&["clone-min"]).filter(|min| *min > 0),
        };
        let child = el.children().find(|child| matches!(child.tag(), "primitive" | "group"));
        let Some(child) = child else {
            self.losses.add_harmless(el, "nothing is in it");
            return false;
        };
        let parent = ParentSettings { meta: &explicit_meta, outer_meta: None, params: &params };
        let is_imported = match child.tag() {
            "group" => self.read_group(child, Some(el.id()), Some(parent)),
            _ => self.read_primitive(child, Some(el.id()), Some(parent)),
        };
        if is_imported {
            let members: Vec<&CibPrimitive<'a>> =
                self.services.primitives.values().filter(|primitive| primitive.clone_id == Some(el.id())).collect();
            // Only OCF agents can tell their copies apart.
            let is_unique =
                clone.globally_unique && members.iter().all(|primitive| matches!(primitive.class, "ocf" | "stonith"));
            let clone = CloneSpec { resource: child.id().into(), globally_unique: is_unique, ..clone };
            self.services.clones.insert(el.id().into(), clone);
        }
        is_imported
    }

    /// Reads a bundle, and adds the resources that it consists of. Returns whether it was imported.
    fn read_bundle(&mut self, el: XmlElement<'a>) -> bool {
        let Some(layout) = self.bundles.iter().find(|layout| layout.id.as_str() == el.id()) else {
            self.losses.add_significant(el, "it has no container that is known");
            self.services.dropped.push(el.id());
            return false;
        };
        let rank = self.next_rank();
        let explicit_meta = self.ids.block_values(el, "meta_attributes", &self.rule_input(None));
        let mut meta = self.with_default_meta(&explicit_meta);
        // The copies of a clone stick to their nodes by default; containers do not.
        meta.entry("resource-stickiness").or_insert("0");
        let role = target_role(&meta);
        let container = bundle_part_primitive(el, layout, BundlePart::Container, &meta);
        let container_resource = self.build_resource(&container, role, BTreeMap::new(), rank);
        let mut attribute_target = meta.get(ATTRIBUTE_TARGET_META).copied();
        if let Some(child) = el.child("primitive") {
            let parent = ParentSettings { meta: &explicit_meta, outer_meta: None, params: &NvPairs::new() };
            if !layout.bundle.is_reachable() {
                self.losses
                    .add_significant(child, "nothing reaches the inside of its container: no address, no control port");
            } else if self.read_primitive(child, Some(layout.id.as_str()), Some(parent)) {
                attribute_target = self
                    .services
                    .primitives
                    .get(child.id())
                    .and_then(|primitive| primitive.meta.get(ATTRIBUTE_TARGET_META).copied())
                    .or(attribute_target);
            }
        }
        let bundle = Bundle {
            interleave: is_true(meta.get("interleave").copied()),
            scores: if attribute_target == Some("host") { ScoresOf::Host } else { ScoresOf::Inside },
            rank,
            ..layout.bundle.clone()
        };
        let expanded = bundle.expand(&layout.id, &container_resource);
        self.services.container_nodes.extend(layout.replicas.iter().map(|replica| replica.inner_node.as_str()));
        for (part, id) in layout.parts.iter().filter(|(part, _)| *part != BundlePart::Inner) {
            self.services.primitives.insert(id.as_str(), bundle_part_primitive(el, layout, *part, &meta));
        }
        self.services.resources.extend(expanded.parts);
        self.services.groups.extend([expanded.group]);
        self.services.clones.insert(layout.id.clone(), expanded.clone);
        self.services.bundles.insert(layout.id.clone(), bundle);
        true
    }

    /// Reads a group and its members. Returns whether it was imported.
    fn read_group(
        &mut self,
        el: XmlElement<'a>,
        clone_id: Option<&'a str>,
        clone: Option<ParentSettings<'_, 'a>>,
    ) -> bool {
        let rank = self.next_rank();
        let explicit_meta = self.ids.block_values(el, "meta_attributes", &self.rule_input(None));
        for name in ["ordered", "collocated"] {
            if explicit_meta.get(name).and_then(|value| parse_bool(value)) == Some(false) {
                self.losses.add_significant(el, format!("`{name}=false` of a group has no counterpart"));
            }
        }
        let mut params = self.ids.block_values(el, "instance_attributes", &self.rule_input(None));
        if let Some(clone) = clone {
            inherit(&mut params, clone.params);
        }
        let parent =
            ParentSettings { meta: &explicit_meta, outer_meta: clone.map(|clone| clone.meta), params: &params };
        let mut members = Vec::new();
        for child in el.children_named("primitive") {
            if self.read_primitive(child, clone_id, Some(parent)) {
                members.push(child.id().into());
            }
        }
        if members.is_empty() {
            self.losses.add_harmless(el, "nothing is in it");
            return false;
        }
        self.services.groups.insert(el.id().into(), Group { members, rank });
        true
    }

    /// The values of one kind of block in a primitive, completed from its template.
    fn values_with_template(
        &self,
        el: XmlElement<'a>,
        template: Option<XmlElement<'a>>,
        block_tag: &'static str,
        rule_input: &CibRuleInput<'_>,
    ) -> NvPairs<'a> {
        let mut values = self.ids.block_values(el, block_tag, rule_input);
        if let Some(template) = template {
            inherit(&mut values, &self.ids.block_values(template, block_tag, rule_input));
        }
        values
    }

    /// Reads a primitive. Returns whether it was imported.
    fn read_primitive(
        &mut self,
        el: XmlElement<'a>,
        clone_id: Option<&'a str>,
        parent: Option<ParentSettings<'_, 'a>>,
    ) -> bool {
        let rank = self.next_rank();
        let template = el.attr("template").and_then(|name| self.templates.get(name).copied());
        let class = attr_with_template(el, template, "class");
        let agent_type = attr_with_template(el, template, "type");
        let (Some(class), Some(agent_type)) = (class, agent_type) else {
            self.losses.add_significant(el, "it has no class and type");
            return false;
        };
        let provider = attr_with_template(el, template, "provider").or((class == "ocf").then_some("heartbeat"));
        let facts = RscFacts { class, provider, agent_type };
        let rule_input = self.rule_input(Some(facts));
        let mut params = self.values_with_template(el, template, "instance_attributes", &rule_input);
        let mut meta = self.values_with_template(el, template, "meta_attributes", &rule_input);
        let utilization = self.values_with_template(el, template, "utilization", &rule_input);
        let defaults = self.default_meta(Some(facts));
        if let Some(parent) = parent {
            inherit(&mut params, parent.params);
            parent.pass_meta_to(&mut meta, &defaults);
        } else {
            inherit(&mut meta, &defaults);
        }
        let role = target_role(&meta);
        let ops =
            read_ops(self.ids, el, template, self.op_defaults, &rule_input, self.settings.fencing_enabled, &params);
        report_dropped_operations(el, &ops, self.losses);
        let depths = monitor_depths(&ops);
        if depths != MonitorDepths::default() {
            self.services.depths.insert(el.id().into(), depths);
        }
        let primitive = CibPrimitive { el, class, provider, agent_type, ops, params, meta, clone_id };
        let utilization =
            if self.settings.uses_utilization { parse_utilization(&utilization) } else { BTreeMap::new() };
        let resource = self.build_resource(&primitive, role, utilization, rank);
        self.services.resources.insert(el.id().into(), resource);
        self.services.primitives.insert(el.id(), primitive);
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
        if check_depth_in(&primitive.params).is_some() {
            // The check level is a setting of the monitors in hafen, not a parameter.
            params.remove(CHECK_LEVEL_VARIABLE);
        }
        Resource {
            agent: agent_ref(primitive.class, primitive.provider, primitive.agent_type),
            params,
            secrets: BTreeMap::new(),
            operations: to_spec_operations(&primitive.ops, self.settings.fencing_enabled),
            failure: FailurePolicy {
                threshold: options.count(&["migration-threshold"]).unwrap_or(INFINITE_FAILURES),
                timeout: options.duration_ms(&["failure-timeout"]).map_or(Duration::ZERO, Duration::from_millis),
            },
            stickiness: options.score(&["resource-stickiness"]).map_or(default_stickiness, |score| score.value()),
            priority: options.score(&["priority"]).map_or(0, |score| score.value()),
            target_role,
            managed: options.bool_or(&["is-managed"], true),
            maintenance: options.bool_or(&["maintenance"], false),
            requires: self.requires(primitive, options.get(&["requires"])),
            quorum_loss: self.settings.quorum_loss,
            migratable: options.bool_or(&["allow-migrate"], is_connection(primitive)),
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

    fn requires(&self, primitive: &CibPrimitive<'_>, explicit: Option<&str>) -> Requires {
        let settings = &self.settings;
        match explicit {
            Some("nothing") => Requires::Nothing,
            Some("quorum") => Requires::Quorum,
            Some("fencing") if settings.fencing_enabled => Requires::Fencing,
            Some("unfencing") if settings.fencing_enabled && !primitive.is_fence_device() => Requires::Unfencing,
            Some(_) | None if primitive.is_fence_device() => Requires::Quorum,
            Some(_) | None if settings.fencing_enabled && settings.has_unfencing => Requires::Unfencing,
            Some(_) | None if settings.fencing_enabled => Requires::Fencing,
            Some(_) | None if settings.ignores_quorum => Requires::Nothing,
            Some(_) | None => Requires::Quorum,
        }
    }
}

/// An attribute of a primitive, or else of its template.
fn attr_with_template<'a>(el: XmlElement<'a>, template: Option<XmlElement<'a>>, name: &str) -> Option<&'a str> {
    el.attr(name).or_else(|| template?.attr(name))
}

/// The primitive that Pacemaker generates for a part of the bundle `el`.
fn bundle_part_primitive<'a>(
    el: XmlElement<'a>,
    layout: &'a BundleLayout,
    part: BundlePart,
    meta: &NvPairs<'a>,
) -> CibPrimitive<'a> {
    CibPrimitive {
        el,
        class: "ocf",
        provider: Some(if part == BundlePart::Connection { "pacemaker" } else { "heartbeat" }),
        agent_type: match part {
            BundlePart::Address => "IPaddr2",
            BundlePart::Container => "container",
            BundlePart::Connection | BundlePart::Inner => "remote",
        },
        ops: Vec::new(),
        params: NvPairs::new(),
        meta: meta.clone(),
        clone_id: Some(layout.id.as_str()),
    }
}

/// The agent of the connections to remote nodes.
pub(crate) fn connection_agent() -> AgentRef {
    AgentRef::Ocf { provider: "pacemaker".into(), name: "remote".into() }
}

fn is_connection(primitive: &CibPrimitive<'_>) -> bool {
    (primitive.class, primitive.provider, primitive.agent_type) == ("ocf", Some("pacemaker"), "remote")
}

/// An agent by class, provider and type. If hafen does not accept the name, the result is a foreign agent, which never
/// runs.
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

/// Adds the values of an enclosing element that `values` does not set.
pub(crate) fn inherit<'a>(values: &mut NvPairs<'a>, outer: &NvPairs<'a>) {
    for (name, value) in outer {
        values.entry(name).or_insert(value);
    }
}

/// The entries whose value is a number.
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

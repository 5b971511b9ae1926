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

mod collectives;
mod primitives;

use super::bundles::BundleLayout;
use super::nvpairs::NvPairs;
use super::operations::{CibOperation, to_hafen_operations};
use super::options::IdRefResolver;
use super::rules::{CibRuleInput, ResourceAgentRuleInput};
use crate::omissions::OmissionCollector;
use crate::scope::ImportScope;
use crate::xml::XmlElement;
use hafen_model::{AgentRef, Bundle, CloneSpec, Group, MonitorDepths, QuorumLoss, Resource, ResourceId};
use std::collections::{BTreeMap, BTreeSet};

/// Pacemaker's `INFINITY`, as a fail count. It is the highest possible count, and the default of `migration-threshold`.
pub(crate) const INFINITE_FAIL_COUNT: u32 = 1_000_000;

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
    /// The ids of the resources that could not be imported.
    pub unimported_resource_ids: BTreeSet<&'a str>,
    /// The fence devices that become only a FencingDevice, and no Resource. They are not among `primitives`.
    pub fence_devices: BTreeMap<&'a str, CibPrimitive<'a>>,
    /// The ids of `fence_devices`, and of the groups and clones that contain nothing else.
    pub fence_device_ids: BTreeSet<&'a str>,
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

    /// Whether the CIB configures this resource, but the spec has no service of that name.
    pub fn is_left_out(&self, name: &str) -> bool {
        self.unimported_resource_ids.contains(name) || self.fence_device_ids.contains(name)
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
    is_promotable: bool,
}

impl<'a> ParentSettings<'_, 'a> {
    /// Fills in the meta-attributes that a primitive does not set, from its enclosing group or clone and from
    /// `rsc_defaults`.
    fn inherit_meta_attributes(&self, meta: &mut NvPairs<'a>, defaults: &NvPairs<'a>) {
        meta.inherit(self.meta);
        meta.inherit(defaults);
        if let Some(grandparent_meta) = self.grandparent_meta {
            meta.inherit(grandparent_meta);
        }
        // The members of a group or clone are placed together, so they all get the priority of the outermost group or
        // clone.
        let outermost_meta = self.grandparent_meta.unwrap_or(self.meta);
        meta.replace("priority", outermost_meta.pair(&["priority"]).or(defaults.pair(&["priority"])));
    }
}

pub(crate) struct ResourceReader<'r, 'a> {
    pub id_ref_resolver: &'r IdRefResolver<'a>,
    pub settings: CibClusterSettings,
    pub scope: &'r ImportScope,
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
                _ => {
                    self.cib_resources.unimported_resource_ids.insert(element.id());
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

    /// Leaves out a resource. Constraints that name it are reported as losses.
    fn leave_out(&mut self, element: XmlElement<'a>, reason: impl Into<String>) {
        self.omissions.drop_plan_changing_element(element, reason);
        self.cib_resources.unimported_resource_ids.insert(element.id());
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
            if self.scope.is_for_running() {
                self.cib_resources.unimported_resource_ids.extend(primitive.meta.get(&["remote-node"]));
            } else if let Some(name) = primitive.meta.consume(&["remote-node"]) {
                guest_nodes.push((name, *id));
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
                params: NvPairs::default(),
                meta: NvPairs::default(),
                clone_id: None,
            };
            let resource = Resource {
                agent: remote_connection_agent(),
                params: BTreeMap::new(),
                operations: to_hafen_operations(&[], self.settings.is_fencing_enabled),
                secrets: BTreeMap::new(),
                utilization: BTreeMap::new(),
                stickiness: 0,
                migratable: primitive.meta.consume_bool_or(&["remote-allow-migrate"], false),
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

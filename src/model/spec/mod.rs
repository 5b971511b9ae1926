//! The complete desired state: the resolved manifests of one commit.

pub mod address;
pub(crate) mod balancer;
pub mod bundle;
pub mod constraint;
pub mod constraint_sets;
pub mod defaults;
pub(crate) mod dependencies;
pub(crate) mod depth;
pub mod exclusive;
pub(crate) mod file_sets;
pub mod guest;
pub mod health;
pub mod node;
pub(crate) mod pair;
pub(crate) mod power_control;
pub(crate) mod replication;
pub mod resource;
pub mod rule;
pub mod score;
pub mod stateless;
pub mod storage;
pub(crate) mod ticket;
pub mod window;

use super::{
    AgentRef, AgentTraits, Balancing, Bundle, CloneSpec, Cluster, Colocation, DeviceId, FencingDevice, FileSets, Group,
    Influence, Location, MonitorDepths, NodeDefinition, NodeId, Order, ReloadSupport, Resource, ResourceId, Ticket,
    UpdatePolicy,
};
use guest::GuestSpecs;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The complete desired state. Every default is filled in, and every reference resolves.
///
/// Built by `manifest::load` (or by a test). All maps are ordered, so that equal manifests give equal bytes.
///
/// Do not add serialized fields to this type or the types in it: released versions store them in the log in a format
/// without field names. Put new data into an extension section: a named part of the state that is stored separately
/// (`state::sections`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub cluster: Cluster,
    pub nodes: BTreeMap<NodeId, NodeDefinition>,
    pub devices: BTreeMap<DeviceId, FencingDevice>,
    pub resources: BTreeMap<ResourceId, Resource>,
    pub groups: BTreeMap<ResourceId, Group>,
    pub clones: BTreeMap<ResourceId, CloneSpec>,
    /// The bundles. `groups` and `clones` also contain what each bundle expands to ([`Bundle::expand`]).
    pub bundles: BTreeMap<ResourceId, Bundle>,
    pub orders: BTreeMap<String, Order>,
    pub colocations: BTreeMap<String, Colocation>,
    pub locations: BTreeMap<String, Location>,
    pub tickets: BTreeMap<String, Ticket>,
    /// The file and line of each document, for error messages, plans and `hafen why`.
    #[serde(with = "crate::map_as_list")]
    pub origins: BTreeMap<DocumentRef, Origin>,
    /// Properties from the agents' metadata at the time of the push. An agent without an entry had no known metadata.
    /// This field is serialized separately, after the others (`state::target`, `state::snapshot`).
    #[serde(skip)]
    pub agents: BTreeMap<AgentRef, AgentTraits>,
    /// The check levels of the monitors, for each resource that sets any. Nodes read them from the target commit and
    /// not from the claim's definition, so a change needs no restart. Stored in an extension section
    /// (`state::sections`).
    #[serde(skip)]
    pub depths: BTreeMap<ResourceId, MonitorDepths>,
    /// The file sets of the commit, stored in an extension section (`state::sections`). They are not stored in claims,
    /// because each node remembers which files its services have loaded.
    #[serde(skip)]
    pub files: Arc<FileSets>,
    /// The guests of the commit, stored in an extension section (`state::sections`). The state separately records the
    /// settings with which each guest was started.
    #[serde(skip)]
    pub guests: GuestSpecs,
    /// The `volumes` of all services, by the names of their resources. Stored in an extension section
    /// (`state::sections`).
    #[serde(skip)]
    pub volumes: BTreeMap<ResourceId, storage::Volume>,
    /// The `update` of each clone that has one, stored in an extension section (`state::sections`).
    #[serde(skip)]
    pub updates: BTreeMap<ResourceId, UpdatePolicy>,
    /// The `update.minHealthy` of each clone that sets it, stored in an extension section (`state::sections`).
    #[serde(skip)]
    pub min_healthy_times: BTreeMap<ResourceId, std::time::Duration>,
    /// The Balancers and gates, stored in an extension section (`state::sections`).
    #[serde(skip)]
    pub balancing: Balancing,
    /// The resources with `stateless: true` or `waitForFencing: false`, stored in an extension section
    /// (`state::sections`).
    #[serde(skip)]
    pub stateless: BTreeSet<ResourceId>,
}

impl Spec {
    /// A cluster without nodes and resources.
    pub fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            nodes: BTreeMap::new(),
            devices: BTreeMap::new(),
            resources: BTreeMap::new(),
            groups: BTreeMap::new(),
            clones: BTreeMap::new(),
            bundles: BTreeMap::new(),
            orders: BTreeMap::new(),
            colocations: BTreeMap::new(),
            locations: BTreeMap::new(),
            tickets: BTreeMap::new(),
            origins: BTreeMap::new(),
            agents: BTreeMap::new(),
            depths: BTreeMap::new(),
            files: Arc::default(),
            guests: GuestSpecs::default(),
            volumes: BTreeMap::new(),
            updates: BTreeMap::new(),
            min_healthy_times: BTreeMap::new(),
            balancing: Balancing::default(),
            stateless: BTreeSet::new(),
        }
    }

    /// Nodes that may run resources, in order of name.
    pub fn resource_nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.nodes.iter().filter(|(_, node)| node.role.runs_resources()).map(|(name, _)| name)
    }

    /// The group that lists this resource as a member, if any. A resource is in one group at most.
    pub fn group_of(&self, resource: &ResourceId) -> Option<&ResourceId> {
        self.groups.iter().find(|(_, group)| group.members.contains(resource)).map(|(name, _)| name)
    }

    /// The clone of this resource, or of its group.
    pub fn clone_of(&self, resource: &ResourceId) -> Option<(&ResourceId, &CloneSpec)> {
        let group = self.group_of(resource);
        self.clones.iter().find(|(_, clone)| &clone.resource == resource || Some(&clone.resource) == group)
    }

    /// How many instances of a resource can run on this number of eligible nodes.
    pub fn max_instances(&self, resource: &ResourceId, eligible_node_count: usize) -> usize {
        let Some((_, clone)) = self.clone_of(resource) else { return 1 };
        clone.max_instances(self.resource_nodes().count(), eligible_node_count)
    }

    /// The clone of this resource, if it has `update`.
    pub fn clone_with_update_of(&self, resource: &ResourceId) -> Option<&ResourceId> {
        self.updates.keys().find(|clone| self.primitives_of(clone).contains(&resource))
    }

    /// Like [`Self::clone_with_update_of`], also for the name of a group or of the clone itself.
    pub fn clone_with_update_of_service(&self, service: &ResourceId) -> Option<&ResourceId> {
        self.clone_with_update_of(self.primitives_of(service).first()?)
    }

    /// The first feature in use that nodes below feature level 4 would ignore, as a phrase for messages.
    pub fn feature_of_level_4(&self) -> Option<&'static str> {
        self.setting_of_level_4().or(self.files.feature_of_level_4())
    }

    /// Like [`Self::feature_of_level_4`], without the features of files.
    pub(crate) fn setting_of_level_4(&self) -> Option<&'static str> {
        if !self.balancing.balancers.is_empty() {
            return Some("a Balancer");
        }
        if !self.balancing.gates.is_empty() {
            return Some("`gate`");
        }
        if !self.updates.is_empty() {
            return Some("`update`");
        }
        if !self.cluster.notify.is_empty() {
            return Some("`notify` or `deadMansSwitch`");
        }
        if self.cluster.tls.is_some() {
            return Some("`tls` in the Cluster");
        }
        self.guests.feature_of_level_4()
    }

    /// Maps each cloned resource to its clone. For many look-ups this is faster than [`Self::clone_of`], which searches
    /// all clones.
    pub fn clones_by_resource(&self) -> BTreeMap<&ResourceId, &CloneSpec> {
        let mut clones = BTreeMap::new();
        for (name, clone) in self.clones.iter().rev() {
            for member in self.primitives_of(name) {
                clones.insert(member, clone);
            }
        }
        clones
    }

    /// The primitive resources that a name stands for. A resource stands for itself, a group for its members in order,
    /// and a clone for the primitives of the cloned resource or group.
    pub fn primitives_of<'a>(&'a self, name: &'a ResourceId) -> Vec<&'a ResourceId> {
        if let Some(clone) = self.clones.get(name) {
            return self.primitives_of(&clone.resource);
        }
        match self.groups.get(name) {
            Some(group) => group.members.iter().collect(),
            None => vec![name],
        }
    }

    /// The influence of a resource, group or clone. It is `Always` only if all resources in it have `Always`.
    pub fn influence_of(&self, name: &ResourceId) -> Influence {
        let mut members = self.primitives_of(name).into_iter().filter_map(|member| self.resources.get(member));
        if members.all(|resource| resource.influence == Influence::Always) {
            Influence::Always
        } else {
            Influence::WhileStopped
        }
    }

    /// How the agent can apply the change from `old_resource` to `new_resource` without a restart. Returns `None` if
    /// the instance must be stopped and started.
    pub fn reload(&self, old_resource: &Resource, new_resource: &Resource) -> Option<&ReloadSupport> {
        if old_resource.agent != new_resource.agent {
            return None;
        }
        let traits = self.agents.get(&new_resource.agent)?;
        if old_resource.secrets.is_empty() && new_resource.secrets.is_empty() {
            return traits.reload_for_change(&old_resource.params, &new_resource.params);
        }
        traits.reload_for_change(&old_resource.comparable_params(), &new_resource.comparable_params())
    }

    /// Whether two resources are the same service under two names ([`AgentTraits::is_same_service`]). If the agent has
    /// no known metadata, one equal parameter is enough.
    pub fn is_same_service(&self, old_resource: &Resource, new_resource: &Resource) -> bool {
        if old_resource.agent != new_resource.agent {
            return false;
        }
        if let Some(traits) = self.agents.get(&new_resource.agent) {
            return traits.is_same_service(&old_resource.params, &new_resource.params);
        }
        old_resource.params == new_resource.params
            || old_resource.params.iter().any(|(name, value)| new_resource.params.get(name) == Some(value))
    }

    /// Whether a resource runs in the same way under both specs: with the same settings, files and guest. If it does
    /// not, its failures under one spec say nothing about the other. False if a spec lacks the resource.
    pub fn runs_resource_identically(&self, other: &Self, name: &ResourceId) -> bool {
        self.runs_renamed_resource_identically(name, other, name)
    }

    /// Like [`Self::runs_resource_identically`], for a resource that is called `other_name` in the other spec. The
    /// version of a file set depends on the name of its service, so a renamed service with files counts as changed.
    pub fn runs_renamed_resource_identically(&self, name: &ResourceId, other: &Self, other_name: &ResourceId) -> bool {
        let (Some(resource), Some(other_resource)) = (self.resources.get(name), other.resources.get(other_name)) else {
            return false;
        };
        resource.has_same_run_settings(other_resource)
            && self.depths.get(name) == other.depths.get(other_name)
            && self.guests.all.get(name) == other.guests.all.get(other_name)
            && self.volumes.get(name) == other.volumes.get(other_name)
            && self.files.versions_read_by(name) == other.files.versions_read_by(other_name)
            && self.secret_recipients(name) == other.secret_recipients(other_name)
    }

    /// The keys for which the SOPS secrets of a resource and of its files are encrypted. Changing them restarts nothing,
    /// but may let a node start the resource that could not before.
    fn secret_recipients<'a>(&'a self, name: &'a ResourceId) -> Vec<&'a str> {
        let parts = self.files.read_by(name).flat_map(|id| &self.files.sets[id].parts);
        let own_secrets = self.resources.get(name).map(|resource| &resource.secrets);
        let secrets = parts.map(|part| &part.secrets).chain(own_secrets).flat_map(BTreeMap::values);
        secrets.flat_map(crate::SecretRef::sops_recipients).collect()
    }

    /// Whether a resource has the same monitor depths, file set and guest settings in both specs. These are not a part
    /// of [`Resource`].
    pub fn has_same_extension_settings(&self, other: &Self, resource: &ResourceId) -> bool {
        self.depths.get(resource) == other.depths.get(resource)
            && self.files.of_resource(resource).map(|file_set| file_set.inputs_digest)
                == other.files.of_resource(resource).map(|file_set| file_set.inputs_digest)
            && self.guests.all.get(resource) == other.guests.all.get(resource)
            && self.volumes.get(resource) == other.volumes.get(resource)
    }

    /// Whether a Location applies to the promoted role of a resource.
    pub fn has_location_for_primary(&self, resource: &ResourceId) -> bool {
        let mut locations = self.locations.values().filter(|location| location.role == Some(crate::Role::Promoted));
        locations.any(|location| self.primitives_of(&location.resource).contains(&resource))
    }

    /// The bundle that contains this resource, as a generated part or as the resource inside.
    pub fn bundle_of(&self, resource: &ResourceId) -> Option<(&ResourceId, &Bundle)> {
        self.bundles.iter().find(|(name, bundle)| bundle.parts(name).iter().any(|(_, part)| part == resource))
    }

    /// Why this version of hafen can plan a resource but cannot run it. Returns `None` if the resource can run.
    pub fn unsupported_reason(&self, name: &ResourceId, resource: &Resource) -> Option<String> {
        if let Some((bundle, _)) = self.bundle_of(name) {
            return Some(format!("a part of the Bundle {bundle}"));
        }
        resource.unsupported_feature()
    }

    pub fn origin(&self, kind: Kind, name: &str) -> Option<&Origin> {
        self.origins.get(&DocumentRef { kind, name: name.to_owned() })
    }
}

/// The kinds of documents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Kind {
    Cluster,
    Node,
    FencingDevice,
    Resource,
    Group,
    Clone,
    Bundle,
    Order,
    Colocation,
    Location,
    Ticket,
    /// A failure scenario with its expected result. Only `hafen simulate` reads it, and a cluster ignores it.
    Scenario,
    /// Adapts manifests that several clusters share to one cluster. Overlays are applied before the manifests are
    /// checked.
    Overlay,
    Files,
    VirtualMachine,
    Balancer,
}

impl Kind {
    pub const ALL: [Self; 16] = [
        Self::Cluster,
        Self::Node,
        Self::FencingDevice,
        Self::Resource,
        Self::Group,
        Self::Clone,
        Self::Bundle,
        Self::VirtualMachine,
        Self::Balancer,
        Self::Files,
        Self::Order,
        Self::Colocation,
        Self::Location,
        Self::Ticket,
        Self::Scenario,
        Self::Overlay,
    ];
    /// Parses the value of a document's `kind` field.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Node => "Node",
            Self::FencingDevice => "FencingDevice",
            Self::Resource => "Resource",
            Self::Group => "Group",
            Self::Clone => "Clone",
            Self::Bundle => "Bundle",
            Self::Order => "Order",
            Self::Colocation => "Colocation",
            Self::Location => "Location",
            Self::Ticket => "Ticket",
            Self::Scenario => "Scenario",
            Self::Overlay => "Overlay",
            Self::Files => "Files",
            Self::VirtualMachine => "VirtualMachine",
            Self::Balancer => "Balancer",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A document by kind and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DocumentRef {
    pub kind: Kind,
    pub name: String,
}

/// A position in a manifest file, such as that of a document's name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// The path of the manifest file.
    pub file: String,
    /// The line number, counted from 1.
    pub line: u32,
    /// The column number, counted from 1.
    pub column: u32,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file, self.line, self.column)
    }
}

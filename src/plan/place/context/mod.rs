//! Indexes the planning problem once, so that later steps refer to nodes, resources and clones by number.
//!
//! The result is a [`PlanContext`], which borrows the spec and the state. Only the planner's final results contain
//! names again.
//!
//! A *unit* is what is placed as one: a single resource, or a whole clone. Each member of a group is a unit of its own;
//! colocations keep the members together.
//!
//! Deliberately absent: scores and decisions. Everything here is linear in the size of its input.

mod build;
mod claims;

use crate::index::{CloneIdx, IndexVec, NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::{Quirk, Quirks};
use crate::place::nodes::{NodeInfo, is_failure_unexpired};
use hafen_model::{
    Bundle, CloneSpec, FileSet, InstanceId, Location, NodeId, QuorumLoss, Reason, Requires, Resource, ResourceId,
    Score, Spec,
};
use hafen_state::{Assignment, Claim, ClaimKey, OperationHistory, Override, Phase, Probe, State};
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// The spec and the state for one plan, with tables that refer to nodes and resources by index.
pub struct PlanContext<'a> {
    pub spec: &'a Spec,
    pub state: &'a State,
    /// The node and role of each instance as committed to the log. A preview replaces them with its own result (see
    /// [`Self::with_assignment`]).
    pub assignment: &'a BTreeMap<InstanceId, Assignment>,
    pub nodes: IndexVec<NodeIdx, NodeInfo<'a>>,
    pub node_indexes: BTreeMap<&'a NodeId, NodeIdx>,
    pub resources: IndexVec<ResourceIdx, ResourceInfo<'a>>,
    pub resource_indexes: BTreeMap<&'a ResourceId, ResourceIdx>,
    pub clones: IndexVec<CloneIdx, CloneInfo<'a>>,
    pub units: IndexVec<PlacementUnitIdx, PlacementUnit>,
    pub placement_unit_of: IndexVec<ResourceIdx, PlacementUnitIdx>,
    /// Claims on resources that are not in the spec.
    pub orphan_claims: Vec<LiveClaim<'a>>,
    /// The Pacemaker behaviours that this plan imitates instead of following hafen's own rules.
    pub quirks: Quirks,
    /// At least one resource uses some of its node's capacity.
    pub uses_capacity: bool,
    /// The online nodes that the leader does not hear. Only the leader knows them.
    pub silent_nodes: Vec<NodeIdx>,
    /// Nodes that must be fenced because a ticket was lost, and the reason.
    pub ticket_fence_reasons: BTreeMap<NodeIdx, String>,
}

/// What the planner knows about one primitive.
pub struct ResourceInfo<'a> {
    pub id: &'a ResourceId,
    pub spec: &'a Resource,
    pub group: Option<&'a ResourceId>,
    /// Index within its group, from 0.
    pub position_in_group: usize,
    pub clone: Option<CloneIdx>,
    /// Why the resource must not run at all; None: it may run.
    pub stop_reason: Option<Reason>,
    /// Whether the planner may start, stop or move the resource. False if it is unmanaged or in maintenance.
    pub is_managed: bool,
    /// Whether the resource itself is in maintenance, whatever holds for its nodes.
    pub is_in_maintenance: bool,
    /// Whether hafen can probe and start this resource. False for imported resources that it can only plan, such as
    /// bundles.
    pub is_runnable: bool,
    /// The container that this resource runs inside.
    pub container: Option<ResourceIdx>,
    /// The resources that run inside this one.
    pub contained_resources: Vec<ResourceIdx>,
    /// The numbers of this container's instances that must restart because something inside them failed. An uncloned
    /// container has the number None.
    pub instances_to_restart: Vec<Option<u32>>,
    /// Whether the resource may not run on Pacemaker remote nodes. True for remote connections, containers of guest
    /// nodes, and fence devices.
    pub needs_cluster_node: bool,
    /// Whether this resource is the connection to a Pacemaker remote node.
    pub is_remote_connection_resource: bool,
    /// The claims on this resource, sorted by instance and node.
    pub claims: Vec<LiveClaim<'a>>,
    /// The nodes that have not reported yet whether the resource runs there, in order of name. The resource starts
    /// nowhere until all of them have reported. A claim counts as a report.
    pub unprobed_nodes: Vec<NodeIdx>,
    /// Probe results from nodes that lack the resource's agent, in order of node.
    pub missing_agent_probes: Vec<(NodeIdx, &'a Probe)>,
    /// The nodes where the manifests alone let the resource run. Computed only when needed, which is rare.
    pub eligible_nodes: OnceCell<Vec<NodeIdx>>,
    pub file_set: Option<&'a FileSet>,
    /// The node that is next to apply changed configuration files of this resource. Caches
    /// [`State::next_node_to_reload_files`].
    pub next_node_to_update_files: OnceCell<Option<NodeId>>,
    /// The records of past operations, each with its node.
    pub history: Vec<(NodeIdx, &'a OperationHistory)>,
    /// Location constraints with their names. Those of a group or clone belong to its first member.
    pub locations: Vec<(&'a str, &'a Location)>,
    /// The active move and ban overrides for this resource.
    pub overrides: Vec<&'a Override>,
}

/// A claim of the state, with its key and the index of its node.
#[derive(Clone, Copy)]
pub struct LiveClaim<'a> {
    pub key: &'a ClaimKey,
    pub node: NodeIdx,
    pub claim: &'a Claim,
}

impl<'a> ResourceInfo<'a> {
    /// The resource's claim on `node`. If several replicas run there, it is the claim of the lowest replica number.
    pub fn claim_on(&self, node: NodeIdx) -> Option<&LiveClaim<'a>> {
        self.claims.iter().find(|live_claim| live_claim.node == node)
    }

    pub fn stickiness(&self) -> Score {
        Score::new(i64::from(self.spec.stickiness))
    }
}

impl CloneInfo<'_> {
    /// Whether a replica may have this number. Anonymous replicas keep any number, even after `max` was lowered.
    pub fn allows_replica_number(&self, number: u32) -> bool {
        !self.spec.globally_unique || (number as usize) < self.max_instances
    }
}

impl LiveClaim<'_> {
    /// Whether the claim is about to end, because its instance has failed or is stopping. Such an instance does not
    /// count as running.
    pub fn is_ending(&self) -> bool {
        self.claim.failure.is_some() || self.claim.phase == Phase::Stopping
    }
}

/// What the planner knows about one clone.
pub struct CloneInfo<'a> {
    pub id: &'a ResourceId,
    pub spec: &'a CloneSpec,
    /// The cloned resource, or the members of the cloned group, in order.
    pub members: Vec<ResourceIdx>,
    pub max_instances: usize,
    pub max_per_node: usize,
    /// Whether promotion is forbidden because this site does not hold a Pacemaker ticket that the promoted role
    /// requires.
    pub lacks_ticket: bool,
    /// Set if the clone represents a bundle: the bundle's name and definition.
    pub bundle: Option<(&'a ResourceId, &'a Bundle)>,
    /// Only for a bundle: the connection into its containers.
    pub connection: Option<ResourceIdx>,
    /// Only for a bundle: the resource that runs inside its containers.
    pub resource_inside_container: Option<ResourceIdx>,
}

/// What the planner places as a whole: one uncloned resource, or a clone with all its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementUnit {
    Primitive(ResourceIdx),
    Clone(CloneIdx),
}

impl<'a> PlanContext<'a> {
    /// Returns this context with `assignment` in place of the committed assignment.
    pub fn with_assignment<'b>(self, assignment: &'b BTreeMap<InstanceId, Assignment>) -> PlanContext<'b>
    where
        'a: 'b,
    {
        PlanContext { assignment, ..self }
    }

    /// Whether the lost quorum forbids to start or promote instances of this resource.
    pub fn is_frozen_by_quorum_loss(&self, resource: ResourceIdx) -> bool {
        let spec = self.resources[resource].spec;
        let policy_freezes = match spec.quorum_loss {
            QuorumLoss::Freeze => true,
            // With `quorumLoss: Demote`, a resource that is not promotable is stopped, not frozen.
            QuorumLoss::Demote => self.is_promotable(resource),
            QuorumLoss::Stop | QuorumLoss::Fence => false,
        };
        self.state.without_quorum && policy_freezes && spec.requires != Requires::Nothing
    }

    /// The primitives that a name stands for, in order: the resource itself, or the members of the group or clone.
    /// Empty for an unknown name.
    pub fn members(&self, name: &ResourceId) -> Vec<ResourceIdx> {
        self.iter_members(name).collect()
    }

    /// The first of the primitives that a resource, group or clone name stands for.
    pub fn first_member_of(&self, name: &ResourceId) -> Option<ResourceIdx> {
        self.iter_members(name).next()
    }

    pub fn last_member_of(&self, name: &ResourceId) -> Option<ResourceIdx> {
        self.iter_members(name).next_back()
    }

    fn iter_members<'s>(&'s self, name: &'s ResourceId) -> impl DoubleEndedIterator<Item = ResourceIdx> {
        let name = self.spec.clones.get(name).map_or(name, |clone| &clone.resource);
        let names = match self.spec.groups.get(name) {
            Some(group) => group.members.as_slice(),
            None => std::slice::from_ref(name),
        };
        names.iter().filter_map(|member| self.resource_indexes.get(member).copied())
    }

    /// The resource that represents a placement unit: its first member.
    pub fn first_member_of_unit(&self, unit: PlacementUnitIdx) -> Option<ResourceIdx> {
        match self.units[unit] {
            PlacementUnit::Primitive(resource) => Some(resource),
            PlacementUnit::Clone(clone) => self.clones[clone].members.first().copied(),
        }
    }

    /// The position of a resource among the members of its placement unit.
    pub fn position_in_unit(&self, resource: ResourceIdx) -> usize {
        let Some(clone) = self.resources[resource].clone else { return 0 };
        self.clones[clone].members.iter().position(|member| *member == resource).unwrap_or(0)
    }

    /// A score of zero for each node.
    pub fn zero_scores(&self) -> NodeScores {
        NodeScores::filled(Score::ZERO, self.nodes.len())
    }

    /// The primitives of a placement unit, in order.
    pub fn members_of_unit(&self, unit: PlacementUnitIdx) -> Vec<ResourceIdx> {
        match self.units[unit] {
            PlacementUnit::Primitive(resource) => vec![resource],
            PlacementUnit::Clone(clone) => self.clones[clone].members.clone(),
        }
    }

    /// A sort key for placement units of equal priority: the position of the unit's document in the manifests. A group
    /// member uses the group's document, and then its position in the group.
    pub fn manifest_position(&self, unit: PlacementUnitIdx) -> (u32, usize) {
        match self.units[unit] {
            PlacementUnit::Clone(clone) => (self.clones[clone].spec.rank, 0),
            PlacementUnit::Primitive(resource) => {
                match self.resources[resource].group.and_then(|group| self.spec.groups.get(group)) {
                    Some(group) => (group.rank, self.resources[resource].position_in_group),
                    None => (self.resources[resource].spec.rank, 0),
                }
            }
        }
    }

    /// The priority of a resource. A group is placed as one, so its first member's priority counts for all members.
    pub fn priority(&self, resource: ResourceIdx) -> i32 {
        let first_member = self.resources[resource].group.and_then(|group| self.first_member_of(group));
        self.resources[first_member.unwrap_or(resource)].spec.priority
    }

    /// A node's label as rules and colocations see it. An attribute set by an agent overrides the label in the node's
    /// document.
    pub fn label(&self, node: NodeIdx, name: &str) -> Option<&'a str> {
        let node_info = &self.nodes[node];
        match name {
            "#uname" => return Some(node_info.id.as_str()),
            "#is_dc" => {
                let is_leader = self.state.leader.as_ref().is_some_and(|leader| &leader.node == node_info.id);
                return Some(if is_leader { "true" } else { "false" });
            }
            "#kind" => {
                return Some(match node_info.remote_node_access {
                    Some(access) if access.container.is_some() => "container",
                    Some(_) => "remote",
                    None => "cluster",
                });
            }
            _ => {}
        }
        let attribute =
            node_info.state.and_then(|state| state.attributes.get(name).or(state.permanent_attributes.get(name)));
        attribute.or_else(|| node_info.document.and_then(|document| document.labels.get(name))).map(String::as_str)
    }

    /// Whether a location constraint selects a node: by name and labels and, in rules, by attributes and the time.
    pub fn location_selects(&self, location: &Location, node: NodeIdx, labels: &BTreeMap<String, String>) -> bool {
        location.nodes.matches(self.nodes[node].id, labels, &|name| self.label(node, name), self.now_secs())
    }

    /// Seconds since 1970.
    pub fn now_secs(&self) -> i64 {
        (self.state.now_ms / 1000) as i64
    }

    /// Whether the last failure in `record` still counts, because the resource's failure timeout has not passed.
    pub fn is_failure_unexpired(&self, resource: ResourceIdx, record: &OperationHistory) -> bool {
        is_failure_unexpired(self.spec, self.state, self.resources[resource].id, record.last_failure_ms)
    }

    /// The name of one replica of a resource. The only instance of a resource that is not cloned has no number.
    pub fn instance_id(&self, resource: ResourceIdx, number: Option<u32>) -> InstanceId {
        InstanceId { resource: self.resources[resource].id.clone(), number }
    }

    /// The instance that stands for a whole resource, for example in a probe. For a clone it is replica 0.
    pub fn representative_instance(&self, resource: ResourceIdx) -> InstanceId {
        self.instance_id(resource, self.resources[resource].clone.map(|_| 0))
    }

    /// Whether a node with this sum of scores may run an instance.
    pub fn score_allows_placement(&self, score: Score) -> bool {
        if self.quirks.has(Quirk::NegativeScoreBans) { score >= Score::ZERO } else { !score.is_never() }
    }

    pub fn is_promotable(&self, resource: ResourceIdx) -> bool {
        self.resources[resource].clone.is_some_and(|clone| self.clones[clone].spec.promotable.is_some())
    }
}

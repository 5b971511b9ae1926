//! Classifies nodes: which may be given instances, which are unclean, which can be fenced.
//!
//! Every node that the spec or the state knows gets one [`NodeInfo`], in order of name. All later steps of the planner
//! refer to a node by its index in that list.
//!
//! Invariants: only an Online node with a document, whose role runs resources and which is neither drained, in
//! maintenance, in standby nor about to be fenced, is [`NodeInfo::is_available`].
//!
//! Deliberately absent: the decision to fence a node. It needs the placement (see `fencing`).

use crate::index::{IndexVec, NodeIdx, ResourceIdx};
use crate::pacemaker::quirks::{Quirk, Quirks};
use crate::pacemaker::remote::RemoteNodeAccess;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::reasons::override_reason;
use crate::place::score::has_other_eligible_node;
use hafen_model::planted::{Planted, planted};
use hafen_model::{FenceWhen, NodeDefinition, NodeId, NodeRole, QuorumLoss, Reason, ResourceId, Spec};
use hafen_state::{
    ClaimFailure, ClaimKey, Membership, NodeState, Override, OverrideKind, OverrideScope, State, StateOrigin,
    is_watchdog,
};
use std::collections::{BTreeMap, BTreeSet};

/// What the planner knows about one node.
pub struct NodeInfo<'a> {
    pub id: &'a NodeId,
    /// The node's document from the spec. For a node that was removed from the spec, the document stored in the state.
    pub document: Option<&'a NodeDefinition>,
    pub state: Option<&'a NodeState>,
    pub availability: NodeAvailability,
    /// Why the node gets no instances; None: it may get some.
    pub unavailability: Option<UnavailableReason<'a>>,
    /// The node is in maintenance: the planner leaves alone what runs there.
    pub is_in_maintenance: bool,
    /// Why the node must be fenced even if it still sends heartbeats: a failed operation, a request, a lost ticket or
    /// the lost quorum.
    pub fence_reason: Option<String>,
    pub fence_method: FenceMethod,
    /// Whether the node's role allows it to run resources. Such a node must report on each resource before the resource
    /// starts anywhere.
    pub can_run_resources: bool,
    /// Set for a remote node, which exists only as long as its connection runs.
    pub remote_node_access: Option<RemoteNodeAccess>,
}

impl NodeInfo<'_> {
    pub fn is_available(&self) -> bool {
        self.unavailability.is_none()
    }

    /// Whether the node is online and not about to be fenced.
    pub fn is_online_and_clean(&self) -> bool {
        self.availability == NodeAvailability::Online && !self.is_unclean()
    }

    /// Whether the node is unclean, and a fencing attempt can prove it off.
    pub fn needs_fence_attempt(&self) -> bool {
        self.is_unclean() && self.fence_method == FenceMethod::Device
    }

    /// Whether this node must report a probe result for a resource before the resource may start on any node.
    pub fn must_be_probed(&self) -> bool {
        self.can_run_resources && self.availability != NodeAvailability::Absent
    }

    /// Whether the node may run the connection to a remote node.
    pub fn can_host_connection(&self) -> bool {
        self.is_available() && self.remote_node_access.is_none()
    }

    /// The kind of the override that makes the node unavailable, if one does.
    pub fn evacuating_override_kind(&self) -> Option<&OverrideKind> {
        match &self.unavailability {
            Some(UnavailableReason::Drained(override_entry)) => Some(&override_entry.kind),
            _ => None,
        }
    }

    /// How much of one kind of capacity the node has in all.
    pub fn capacity(&self, kind: &str) -> i64 {
        self.document.and_then(|document| document.capacity.get(kind)).copied().unwrap_or(0)
    }

    /// Whether the node gets no action but fencing, because its heartbeats are missing or it is about to be fenced.
    pub fn is_unclean(&self) -> bool {
        self.availability == NodeAvailability::Suspect || self.fence_reason.is_some()
    }
}

/// The membership of a node, reduced to the cases that the planner tells apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeAvailability {
    Online,
    Joining,
    /// The node's heartbeats are missing. Any resource may still run there.
    Suspect,
    /// The node was never a member of the cluster, has left it, or was proven off.
    Absent,
}

/// Why a node gets no instances.
#[derive(Debug, Clone)]
pub enum UnavailableReason<'a> {
    /// The spec has no Node document for it.
    NoNodeDocument,
    Witness,
    NotOnline(NodeAvailability),
    Drained(&'a Override),
    /// The named resource failed on the node, and has `onFail: Standby`.
    Standby(&'a ResourceId),
    Maintenance,
    ToBeFenced,
    /// A remote node whose connection does not run and is not going to.
    RemoteNodeDisconnected,
    /// A remote node, but the resource may run only on full cluster members.
    Remote,
}

/// How a lost node could be proven off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceMethod {
    /// By a fencing attempt with one of the node's fencing levels.
    Device,
    /// By waiting: the node's watchdog lease ends, or the time in `assumeOff` passes.
    Timeout,
    Impossible(FenceObstacle),
}

/// Why nothing can prove a node off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceObstacle {
    NoQuorum,
    FencingDisabled,
    NoDevices,
    /// No resource is managed, so fencing would protect nothing.
    NoManagedResources,
    Maintenance,
    /// The node is fenced by its watchdog, but waiting for its lease to expire would not prove it off. Holds the reason
    /// from [`State::watchdog_lease_expiry_wait`].
    WatchdogLeaseUnusable(String),
}

impl FenceObstacle {
    /// Converts the obstacle into the reason that is shown for instances that wait for the lost `node`.
    pub fn to_reason(&self, node: &NodeId) -> Reason {
        let explanation = match self {
            Self::NoQuorum => "there is no quorum",
            Self::FencingDisabled => "fencing is disabled",
            Self::NoDevices => "it has no fencing devices",
            Self::NoManagedResources => "fencing is skipped because no resource is managed",
            Self::Maintenance => {
                &format!("it is not fenced until its maintenance ends or you run `hafen fence {node}`")
            }
            Self::WatchdogLeaseUnusable(explanation) => explanation,
        };
        Reason::NotProvenOff { node: node.clone(), why: explanation.to_owned() }
    }
}

/// The classified nodes, in order of name.
pub fn classify_nodes<'a>(spec: &'a Spec, state: &'a State) -> IndexVec<NodeIdx, NodeInfo<'a>> {
    let node_ids: BTreeSet<&NodeId> = spec.nodes.keys().chain(state.nodes.keys()).collect();
    let is_whole_cluster_in_maintenance = is_cluster_in_maintenance(state);
    let mut overrides_by_node: BTreeMap<&NodeId, Vec<&'a Override>> = BTreeMap::new();
    for override_entry in active_overrides(state) {
        if let OverrideScope::Node(node) = &override_entry.scope {
            overrides_by_node.entry(node).or_default().push(override_entry);
        }
    }
    let mut nodes = Vec::with_capacity(node_ids.len());
    for id in node_ids {
        let node_overrides = overrides_by_node.get(id).map(Vec::as_slice).unwrap_or_default();
        nodes.push(classify_node(spec, state, id, node_overrides, is_whole_cluster_in_maintenance));
    }
    apply_standby(spec, state, &mut nodes);
    nodes.into()
}

/// The overrides that have not expired.
pub fn active_overrides(state: &State) -> impl Iterator<Item = &Override> {
    state.overrides.values().filter(|override_entry| is_override_active(state, override_entry))
}

/// Whether an override has not expired.
pub fn is_override_active(state: &State, override_entry: &Override) -> bool {
    override_entry.expires_ms.is_none_or(|expires_ms| state.now_ms < expires_ms)
}

pub fn is_cluster_in_maintenance(state: &State) -> bool {
    active_overrides(state).any(|override_entry| {
        override_entry.scope == OverrideScope::Cluster && matches!(override_entry.kind, OverrideKind::Maintenance)
    })
}

/// Whether a failure at `last_failure_ms` still counts. It expires after the resource's failure timeout, unless that
/// timeout is zero.
pub fn is_failure_unexpired(spec: &Spec, state: &State, resource: &ResourceId, last_failure_ms: u64) -> bool {
    let Some(resource) = spec.resources.get(resource) else { return false };
    let timeout_ms = resource.failure.timeout.as_millis() as u64;
    timeout_ms == 0 || state.now_ms < last_failure_ms.saturating_add(timeout_ms)
}

fn classify_node<'a>(
    spec: &'a Spec,
    state: &'a State,
    id: &'a NodeId,
    overrides: &[&'a Override],
    is_whole_cluster_in_maintenance: bool,
) -> NodeInfo<'a> {
    let node_state = state.nodes.get(id);
    let stored_document = node_state.and_then(|node_state| node_state.document.as_deref());
    let availability = match node_state.map(|node_state| node_state.membership) {
        Some(Membership::Online) => NodeAvailability::Online,
        Some(Membership::Joining) => NodeAvailability::Joining,
        Some(Membership::Suspect) => NodeAvailability::Suspect,
        Some(Membership::Fenced | Membership::Left) | None => NodeAvailability::Absent,
    };
    let is_in_maintenance = is_whole_cluster_in_maintenance
        || overrides.iter().any(|override_entry| matches!(override_entry.kind, OverrideKind::Maintenance));
    let drain_override = most_urgent_evacuation(overrides);
    let spec_document = spec.nodes.get(id);
    let unavailability = match (spec_document, availability, drain_override) {
        (None, _, _) => Some(UnavailableReason::NoNodeDocument),
        (Some(document), _, _) if !document.role.runs_resources() => Some(UnavailableReason::Witness),
        (Some(_), NodeAvailability::Joining | NodeAvailability::Suspect | NodeAvailability::Absent, _) => {
            Some(UnavailableReason::NotOnline(availability))
        }
        (Some(_), NodeAvailability::Online, Some(drain_override)) => Some(UnavailableReason::Drained(drain_override)),
        (Some(_), NodeAvailability::Online, None) if is_in_maintenance => Some(UnavailableReason::Maintenance),
        (Some(_), NodeAvailability::Online, None) => None,
    };
    let document = spec_document.or(stored_document.map(|stored_document| &stored_document.node));
    NodeInfo {
        id,
        document,
        state: node_state,
        availability,
        unavailability,
        is_in_maintenance,
        fence_reason: None,
        fence_method: current_fence_method(spec, state, id, availability, document),
        can_run_resources: document.is_none_or(|document| document.role.runs_resources()),
        remote_node_access: document.filter(|document| document.role == NodeRole::Remote).map(|_| RemoteNodeAccess {
            connection: None,
            container: None,
            is_container_stopping: false,
        }),
    }
}

/// How a node could be proven off in the present state of the cluster.
fn current_fence_method(
    spec: &Spec,
    state: &State,
    id: &NodeId,
    availability: NodeAvailability,
    document: Option<&NodeDefinition>,
) -> FenceMethod {
    if state.without_quorum && availability != NodeAvailability::Online {
        return FenceMethod::Impossible(FenceObstacle::NoQuorum);
    }
    let fence_method = configured_fence_method(spec, state.nodes.get(id), document);
    // With fencing disabled, `Timeout` means waiting for the time in `assumeOff`, which needs no watchdog lease.
    let awaits_lease = fence_method == FenceMethod::Timeout
        && spec.cluster.fencing.enabled
        && availability == NodeAvailability::Suspect
        && state.origin == StateOrigin::Cluster;
    // If the expiry of the watchdog lease cannot prove the node off, report that instead of waiting forever.
    if awaits_lease && let Err(error) = state.watchdog_lease_expiry_wait(id) {
        return FenceMethod::Impossible(FenceObstacle::WatchdogLeaseUnusable(error.to_string()));
    }
    fence_method
}

/// The override that removes all instances from a node. A drain may wait for an operator, but the shutdown that often
/// follows it may not.
fn most_urgent_evacuation<'a>(overrides: &[&'a Override]) -> Option<&'a Override> {
    for kind in [OverrideKind::Shutdown, OverrideKind::Disarm, OverrideKind::Drain] {
        if let Some(override_entry) = overrides.iter().find(|override_entry| override_entry.kind == kind) {
            return Some(override_entry);
        }
    }
    None
}

/// How the manifests allow a node to be proven off.
fn configured_fence_method(
    spec: &Spec,
    node_state: Option<&NodeState>,
    document: Option<&NodeDefinition>,
) -> FenceMethod {
    let policy = &spec.cluster.fencing;
    if !policy.enabled {
        return match policy.assume_off {
            Some(_) => FenceMethod::Timeout,
            None => FenceMethod::Impossible(FenceObstacle::FencingDisabled),
        };
    }
    let levels = document.map(|document| document.fencing.as_slice()).unwrap_or_default();
    let stored_document = node_state.and_then(|node_state| node_state.document.as_deref());
    if levels.iter().all(Vec::is_empty) {
        FenceMethod::Impossible(FenceObstacle::NoDevices)
    } else if levels.iter().flatten().all(|device| is_watchdog(spec, stored_document, device)) {
        FenceMethod::Timeout
    } else {
        FenceMethod::Device
    }
}

/// Marks the nodes that must be fenced whatever runs there.
///
/// These are Online nodes with a failure that only fencing can end, nodes for which somebody requested fencing, and
/// nodes that lost a ticket. A node is marked only if another node is Online to fence it, unless `fencing.when` is
/// `Always`. Without the quorum, `quorumLoss: Fence` marks every Online node.
pub fn mark_nodes_to_fence(ctx: &mut PlanContext<'_>) {
    skip_fencing_in_maintenance(ctx);
    skip_fencing_if_unmanaged(ctx);
    let online_count = ctx.nodes.iter().filter(|node_info| node_info.availability == NodeAvailability::Online).count();
    let mut fence_requests = requested_fencings(ctx.state);
    let mut fence_failures = failures_needing_fencing(ctx);
    for (node, reason) in &ctx.ticket_fence_reasons {
        fence_requests.entry(ctx.nodes[*node].id).or_insert_with(|| reason.clone());
    }
    let fences_always = ctx.spec.cluster.fencing.when == FenceWhen::Always;
    let must_self_fence = must_fence_own_nodes(ctx);
    for (node, node_info) in ctx.nodes.iter_enumerated_mut() {
        // A Pacemaker guest node is not powered off. Its container is restarted instead.
        let is_guest_node = node_info.remote_node_access.is_some_and(|access| access.container.is_some());
        let can_be_fenced = node_info.fence_method == FenceMethod::Device || would_reset_itself(ctx.state, node_info);
        if node_info.availability == NodeAvailability::Absent || !can_be_fenced || is_guest_node {
            continue;
        }
        let is_online = node_info.availability == NodeAvailability::Online;
        let has_other_online = online_count > usize::from(is_online);
        let mut reason = None;
        if has_other_online || fences_always {
            reason = fence_requests.remove(node_info.id);
            if reason.is_none() && is_online && may_fence_for_failure(ctx.spec, ctx.state, ctx.quirks, node_info.id) {
                reason = fence_failures.remove(&node);
            }
        }
        if reason.is_none() && is_online && must_self_fence {
            reason = Some("no quorum".to_owned());
        }
        if reason.is_some() {
            node_info.fence_reason = reason;
            node_info.unavailability.get_or_insert(UnavailableReason::ToBeFenced);
        }
    }
}

/// The voters are those of the target. A state that has none takes them from the planned spec.
fn may_fence_for_failure(planned_spec: &Spec, state: &State, quirks: Quirks, node: &NodeId) -> bool {
    let spec = state.spec().map_or(planned_spec, AsRef::as_ref);
    quirks.has(Quirk::FailureFencingIgnoresQuorum) || state.keeps_quorum_if_fenced(spec, node)
}

impl PlanContext<'_> {
    /// Whether a node may be fenced for the sake of this resource. One in maintenance would not be recovered.
    pub fn justifies_fencing(&self, resource: ResourceIdx) -> bool {
        !self.resources[resource].is_in_maintenance
            || self.quirks.has(Quirk::FencesInMaintenance)
            || self.state.primary_to_fence_despite_maintenance(self.resources[resource].id).is_some()
    }

    /// Whether nothing can prove a lost node off, but the expiry of its lease will free this resource.
    pub fn waits_only_for_lease(&self, resource: &ResourceId, node: NodeIdx) -> bool {
        let NodeInfo { id, fence_method, .. } = &self.nodes[node];
        if !matches!(fence_method, FenceMethod::Impossible(_))
            || self.state.without_quorum
            || self.state.lease_expiry_wait(id).is_none()
        {
            return false;
        }
        match self.state.claims_of(resource).find(|(key, _)| key.node == **id) {
            Some((key, claim)) => self.state.is_claim_leased(key, claim),
            None => self.state.does_expiry_replace_probe(self.spec, resource, id),
        }
    }

    /// A node that must be proven off before the resource can start, because it can no longer probe it.
    pub fn lost_node_without_probe(&self, resource: ResourceIdx) -> Option<NodeIdx> {
        if self.quirks.has(Quirk::AssumesPendingActionsSucceed) {
            return None;
        }
        let mut unprobed_nodes = self.resources[resource].unprobed_nodes.iter().copied();
        unprobed_nodes.find(|node| self.nodes[*node].availability == NodeAvailability::Suspect)
    }

    /// The reason to show for a failed claim that only an operator can resolve.
    pub fn blocked_reason(&self, failure: &ClaimFailure, node: NodeIdx) -> Reason {
        let node_id = self.nodes[node].id;
        if failure.fence && !may_fence_for_failure(self.spec, self.state, self.quirks, node_id) {
            let failure_text = failure.text.trim_end_matches([':', ' ']);
            return Reason::FailedBlocked {
                what: format!("{failure_text}; {node_id} is not fenced, because the cluster would lose quorum"),
            };
        }
        Reason::FailedBlocked { what: failure.text.clone() }
    }
}

/// Whether this network partition has lost the quorum and must therefore fence its own nodes (`quorumLoss: Fence`).
fn must_fence_own_nodes(ctx: &PlanContext<'_>) -> bool {
    ctx.state.without_quorum && ctx.spec.cluster.quorum_loss == QuorumLoss::Fence
}

/// Whether an online node would let its watchdog reset it, once the leader has made it suspect.
fn would_reset_itself(state: &State, node_info: &NodeInfo<'_>) -> bool {
    node_info.availability == NodeAvailability::Online
        && node_info.fence_method == FenceMethod::Timeout
        && state.fence_request_reason(node_info.id).is_some()
        && state.watchdog_lease_expiry_wait(node_info.id).is_ok()
        && !planted(Planted::WatchdogNodeIgnoresFenceRequest)
}

/// Waiting proves nothing either, because a node in maintenance keeps its services without a quorum.
fn skip_fencing_in_maintenance(ctx: &mut PlanContext<'_>) {
    if ctx.quirks.has(Quirk::FencesInMaintenance) {
        return;
    }
    let exempt_nodes = Vec::from_iter(
        ctx.state.primaries.keys().filter_map(|resource| ctx.state.primary_to_fence_despite_maintenance(resource)),
    );
    for node_info in ctx.nodes.iter_mut() {
        if !matches!(node_info.fence_method, FenceMethod::Impossible(_))
            && !exempt_nodes.contains(&node_info.id)
            && ctx.state.needs_operator_to_fence(node_info.id)
        {
            node_info.fence_method = FenceMethod::Impossible(FenceObstacle::Maintenance);
        }
    }
}

/// Prevents fencing with `when: Always` if no resource is managed, because fencing would protect nothing.
fn skip_fencing_if_unmanaged(ctx: &mut PlanContext<'_>) {
    if ctx.spec.cluster.fencing.when == FenceWhen::Always
        && !ctx.resources.iter().any(|resource_info| resource_info.is_managed)
    {
        let fence_requests = requested_fencings(ctx.state);
        for node_info in ctx.nodes.iter_mut().filter(|node_info| node_info.fence_method == FenceMethod::Device) {
            if ctx.quirks.has(Quirk::FencesInMaintenance) || !fence_requests.contains_key(node_info.id) {
                node_info.fence_method = FenceMethod::Impossible(FenceObstacle::NoManagedResources);
            }
        }
    }
}

/// The nodes for which an operator or another node has requested fencing, with the reason.
fn requested_fencings(state: &State) -> BTreeMap<&NodeId, String> {
    let mut fence_requests = BTreeMap::new();
    for override_entry in active_overrides(state).filter(|override_entry| override_entry.kind.is_fence()) {
        if let OverrideScope::Node(node) = &override_entry.scope {
            fence_requests.entry(node).or_insert_with(|| override_reason(override_entry).to_string());
        }
    }
    for (node, fence_order) in &state.disk_rollbacks {
        if state.nodes.get(node).is_some_and(|node_state| node_state.incarnation.boot == fence_order.boot) {
            fence_requests.entry(node).or_insert_with(|| fence_order.reason.clone());
        }
    }
    fence_requests
}

/// The nodes that must be fenced because an operation failed there, each with a description of the failure. If no other
/// node may run the failed resource, the resource is blocked and its node is not fenced.
fn failures_needing_fencing(ctx: &PlanContext<'_>) -> BTreeMap<NodeIdx, String> {
    let fences_always = ctx.spec.cluster.fencing.when == FenceWhen::Always;
    let mut failures = BTreeMap::new();
    for (resource, resource_info) in ctx.resources.iter_enumerated() {
        if !ctx.justifies_fencing(resource) {
            continue;
        }
        for live_claim in &resource_info.claims {
            let Some(failure) = &live_claim.claim.failure else { continue };
            if !failure.fence || failure.blocked || ctx.is_fixed_by_container_restart(resource, live_claim) {
                continue;
            }
            if fences_always || has_other_eligible_node(ctx, resource, live_claim.node) {
                failures
                    .entry(live_claim.node)
                    .or_insert_with(|| format!("{}: {}", live_claim.key.instance, failure.text));
            }
        }
    }
    for live_claim in &ctx.orphan_claims {
        let ClaimKey { instance, node } = live_claim.key;
        if let Some(failure) = &live_claim.claim.failure
            && failure.fence
            && !failure.blocked
            && !ctx.state.is_unmanaged_in_spec(ctx.spec, &instance.resource, node)
            && has_successor_for_other_node(ctx, live_claim)
        {
            failures.entry(live_claim.node).or_insert_with(|| format!("{instance}: {}", failure.text));
        }
    }
    failures
}

/// Whether a resource that another node may run waits for the end of this claim of a removed resource. It is the same
/// service under a new name, or its replacement.
pub(super) fn has_successor_for_other_node(ctx: &PlanContext<'_>, live_claim: &LiveClaim<'_>) -> bool {
    let old_name = &live_claim.key.instance.resource;
    let Some(definition) = ctx.state.definitions.get(&live_claim.claim.definition) else { return false };
    for (resource, resource_info) in ctx.resources.iter_enumerated() {
        let mut replacements = ctx.state.replacements.iter();
        let is_successor = ctx.spec.is_same_service(&definition.resource, resource_info.spec)
            || replacements.any(|replacement| {
                replacement.removed.contains(old_name) && replacement.added.contains(resource_info.id)
            });
        if is_successor && ctx.justifies_fencing(resource) && has_other_eligible_node(ctx, resource, live_claim.node) {
            return true;
        }
    }
    false
}

/// Applies `onFail: Standby`: the node gets no instances until the failure is cleaned up or expires.
fn apply_standby<'a>(spec: &'a Spec, state: &'a State, nodes: &mut [NodeInfo<'a>]) {
    for (key, record) in state.history.iter().filter(|(_, record)| record.standby) {
        if !is_failure_unexpired(spec, state, &key.instance.resource, record.last_failure_ms) {
            continue;
        }
        if let Ok(node) = nodes.binary_search_by(|node| node.id.cmp(&key.node)) {
            nodes[node].unavailability.get_or_insert(UnavailableReason::Standby(&key.instance.resource));
        }
    }
}

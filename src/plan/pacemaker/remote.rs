//! Classifies nodes that exist only as long as a resource runs: Pacemaker's remote nodes and guest nodes. A guest node
//! ("guest" in this module) runs inside another resource, its container.
//!
//! This module runs after the rest of the [`PlanContext`] is built. For each such node it decides the availability,
//! whether the node may be given instances, and whether it must be reset. It also marks the containers that must
//! restart because a resource inside them failed.
//!
//! Pacemaker Remote: a node may be given instances if its connection is going to run, so connections are placed before
//! everything else. A node without an entry in the state was never admitted. It counts as gone, so that nothing is
//! placed there.
//!
//! hafen only plans for these nodes. `State::apply` refuses a `Join` of a remote node, every claim on one, and claims
//! on whatever runs inside another resource or belongs to a bundle. The plans assume these meanings, which a cluster
//! that runs them needs:
//! - Claims: a remote node has no daemon. Its host, which is the cluster node that runs the connection, runs the
//!   agents. So a claim on a remote node needs a running claim on its connection, and only the holder of that one may
//!   change it. When the connection moves, the claims on the remote node stay.
//! - Boots: the host reads the boot of a remote machine when it connects. A new connection to the same boot ends
//!   nothing. The boot of a guest is the epoch of its container's claim, because a container that was started again is
//!   another boot.
//! - Evidence for a guest: it is proven off when the claim of its container ends by any evidence. So the cluster fences
//!   a guest by a restart of its container, without a device.
//! - Evidence for another remote node: its own fencing device, the statement of an operator, or a connection that finds
//!   another boot there.
//! - A lost host proves nothing about a remote machine. The resources there keep running and keep their claims while
//!   another node restores the connection. The remote node is fenced only if that is impossible, or if the connection
//!   failed while its host lived. A guest is lost with its host.

use crate::index::{IndexVec, NodeIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::nodes::{FenceMethod, FenceObstacle, NodeAvailability, UnavailableReason};
use crate::place::placer::Placer;
use hafen_model::{ActionKind, BundlePart, InstanceId, NodeId, Reason};
use hafen_state::{ClaimFailure, OverrideKind};

/// The parameter of a connection that says how long to wait before connecting again after a failure.
const RECONNECT_INTERVAL_PARAM: &str = "reconnect_interval";

/// How a remote node is reached.
#[derive(Debug, Clone, Copy)]
pub struct RemoteNodeAccess {
    /// The connection resource; None: it is not in the spec any more.
    pub connection: Option<ResourceIdx>,
    /// For a Pacemaker guest node: the container resource that it runs inside.
    pub container: Option<ResourceIdx>,
    /// Whether the guest node's container has stopped or will stop, which ends everything on the guest node.
    pub is_container_stopping: bool,
}

/// What is known of a remote node before anything is placed.
struct RemoteNodeStatus {
    node: NodeIdx,
    access: RemoteNodeAccess,
    /// Whether the node's connection resource runs without a failure. For a guest node, its container must do so too.
    is_connected: bool,
    /// Whether a managed resource has a claim on the node.
    has_claims: bool,
    /// Whether the node is unreachable while it may still run resources.
    is_lost: bool,
    /// Whether the node's last boot was proven off.
    is_proven_off: bool,
}

/// Classifies the nodes that are reached through a resource.
pub fn classify_remote_nodes(ctx: &mut PlanContext<'_>) {
    mark_containers_to_restart(ctx);
    let remote_nodes: Vec<NodeIdx> =
        ctx.nodes.indexes().filter(|node| ctx.nodes[*node].remote_node_access.is_some()).collect();
    if remote_nodes.is_empty() {
        return;
    }
    if !ctx.quirks.has(Quirk::RunsUnsupportedResources) {
        // In a running cluster hafen cannot start anything on remote nodes.
        for node in remote_nodes {
            ctx.nodes[node].unavailability.get_or_insert(UnavailableReason::RemoteNodeDisconnected);
        }
        return;
    }
    let has_claims = nodes_with_claims(ctx);
    let statuses: Vec<RemoteNodeStatus> =
        remote_nodes.into_iter().filter_map(|node| remote_status(ctx, node, has_claims[node])).collect();
    for status in &statuses {
        apply_remote_node_failures(ctx, status);
        let node_info = &mut ctx.nodes[status.node];
        if node_info.unavailability.is_none() {
            node_info.unavailability = Some(UnavailableReason::RemoteNodeDisconnected);
        }
    }
    let will_connect_by_node = connections_that_will_run(ctx, &statuses);
    for (status, will_connect) in statuses.iter().zip(will_connect_by_node) {
        set_remote_node_availability(ctx, status, will_connect);
    }
    let nodes = &ctx.nodes;
    for resource_info in &mut ctx.resources {
        resource_info.unprobed_nodes.retain(|node| {
            nodes[*node].remote_node_access.is_none() || nodes[*node].availability != NodeAvailability::Absent
        });
    }
}

/// Marks the containers that must restart because something inside them failed.
fn mark_containers_to_restart(ctx: &mut PlanContext<'_>) {
    for clone in &ctx.clones {
        let container = clone.connection.and_then(|connection| ctx.resources[connection].container);
        let Some((container, resource_inside_container)) = container.zip(clone.resource_inside_container) else {
            continue;
        };
        // Find the replicas whose inner resource has a failure that requires fencing. The node to fence is the guest
        // node inside the container, so the container restarts instead.

        let instance_numbers: Vec<Option<u32>> = ctx.resources[resource_inside_container]
            .claims
            .iter()
            .filter(|live_claim| live_claim.claim.failure.as_ref().is_some_and(|failure| failure.fence))
            .map(|live_claim| live_claim.key.instance.number)
            .collect();
        ctx.resources[container].instances_to_restart.extend(instance_numbers);
    }
    for resource in ctx.resources.indexes() {
        let Some(container) = ctx.resources[resource].container else { continue };
        let failed_claims = ctx.resources[resource].claims.iter().filter(|live_claim| {
            let failure = live_claim.claim.failure.as_ref();
            failure.is_some_and(|failure| !failure.blocked) && !ctx.nodes[live_claim.node].is_unclean()
        });
        let instance_numbers: Vec<Option<u32>> =
            failed_claims.map(|live_claim| live_claim.key.instance.number).collect();
        ctx.resources[container].instances_to_restart.extend(instance_numbers);
    }
}

/// Nodes on which a managed resource has a claim.
fn nodes_with_claims(ctx: &PlanContext<'_>) -> IndexVec<NodeIdx, bool> {
    let mut has_claims = IndexVec::filled(false, ctx.nodes.len());
    let managed_resources = ctx.resources.iter().filter(|resource_info| resource_info.is_managed);
    for live_claim in managed_resources.flat_map(|resource_info| &resource_info.claims).chain(&ctx.orphan_claims) {
        has_claims[live_claim.node] = true;
    }
    has_claims
}

/// Collects what is known about a remote node. None: the node is not remote, or has no entry in the state.
fn remote_status(ctx: &PlanContext<'_>, node: NodeIdx, has_claims: bool) -> Option<RemoteNodeStatus> {
    let node_info = &ctx.nodes[node];
    let access = node_info.remote_node_access?;
    let node_state = node_info.state?;
    let mut status =
        RemoteNodeStatus { node, access, is_connected: false, has_claims, is_lost: false, is_proven_off: false };
    let Some(connection) = access.connection else {
        // The node was removed from the spec with its connection. It exists as long as that connection runs.
        let connection_name = node_info.document.and_then(|document| document.connection.as_ref());
        let claim =
            ctx.orphan_claims.iter().find(|live_claim| Some(&live_claim.key.instance.resource) == connection_name);
        status.is_connected = claim.is_some_and(|live_claim| is_healthy(ctx, live_claim));
        return Some(status);
    };
    let connection_info = &ctx.resources[connection];
    let has_fencing_failure = ctx.resources.iter().flat_map(|resource_info| &resource_info.claims).any(|live_claim| {
        live_claim.node == node
            && live_claim.claim.failure.as_ref().is_some_and(|failure| failure.fence && !failure.blocked)
    });
    status.is_connected = connection_info.claims.iter().any(|live_claim| is_healthy(ctx, live_claim));
    if let Some(container) = access.container {
        let container_info = &ctx.resources[container];
        let must_restart = !container_info.instances_to_restart.is_empty();
        status.is_connected &=
            !must_restart && container_info.claims.iter().any(|live_claim| is_healthy(ctx, live_claim));
        // Without a connection, nothing was started inside the container. So the loss of its host leaves no resource on
        // the guest node in an unknown state.
        let was_connected = !connection_info.claims.is_empty();
        let is_ending = container_info.claims.iter().any(|live_claim| {
            live_claim.claim.failure.is_some() || (was_connected && ctx.nodes[live_claim.node].is_unclean())
        });
        status.access.is_container_stopping = container_info.is_managed
            && (is_ending || must_restart || (has_claims && !status.is_connected) || has_fencing_failure);
    } else {
        status.is_proven_off = node_state.fenced_boots.contains(&node_state.incarnation.boot);
        status.has_claims = has_claims && !status.is_proven_off;
        let has_connection_failed =
            failures_on_clean_nodes(ctx, connection).any(|failure| has_claims || failed_after_connecting(failure));
        // If fencing is disabled, the node does not count as lost, because connecting again is the only way to recover
        // it.
        status.is_lost = connection_info.is_managed
            && !status.is_proven_off
            && ctx.spec.cluster.fencing.enabled
            && (has_connection_failed || has_fencing_failure);
    }
    Some(status)
}

fn is_healthy(ctx: &PlanContext<'_>, live_claim: &LiveClaim<'_>) -> bool {
    live_claim.claim.failure.is_none() && !ctx.nodes[live_claim.node].is_unclean()
}

/// The failures of a resource on clean nodes. Failures on unclean nodes are left out, because the loss of the node
/// caused them.
fn failures_on_clean_nodes<'a>(ctx: &PlanContext<'a>, resource: ResourceIdx) -> impl Iterator<Item = &'a ClaimFailure> {
    let claims = ctx.resources[resource].claims.iter().filter(|live_claim| !ctx.nodes[live_claim.node].is_unclean());
    claims.filter_map(|live_claim| live_claim.claim.failure.as_ref())
}

/// Whether a connection failed after it was established.
fn failed_after_connecting(failure: &ClaimFailure) -> bool {
    !matches!(failure.action, ActionKind::Start | ActionKind::Probe)
}

/// Applies the consequences of failures and shutdowns before the connections are placed.
fn apply_remote_node_failures(ctx: &mut PlanContext<'_>, status: &RemoteNodeStatus) {
    let id = ctx.nodes[status.node].id.clone();
    ctx.nodes[status.node].remote_node_access = Some(status.access);
    // Do not reconnect to a node that is being shut down.
    let is_shutting_down = ctx.nodes[status.node].evacuating_override_kind() == Some(&OverrideKind::Shutdown);
    if status.access.is_container_stopping
        && let Some(container) = status.access.container
    {
        ctx.resources[container].instances_to_restart.push(None);
    }
    if status.access.container.is_none()
        && let Some(connection) = status.access.connection
    {
        let resource_info = &mut ctx.resources[connection];

        let has_failed = resource_info
            .claims
            .iter()
            .any(|live_claim| live_claim.claim.failure.as_ref().is_some_and(failed_after_connecting));
        let delays_reconnect =
            resource_info.spec.params.get(RECONNECT_INTERVAL_PARAM).is_some_and(|interval| interval.trim() != "0");
        if has_failed && delays_reconnect {
            resource_info.stop_reason.get_or_insert(Reason::NodeLost { node: id });
        } else if is_shutting_down {
            resource_info.stop_reason.get_or_insert(Reason::Draining { node: id });
        }
    }
}

/// Whether the connection of each node is going to run.
fn connections_that_will_run(ctx: &PlanContext<'_>, statuses: &[RemoteNodeStatus]) -> Vec<bool> {
    let mut placer = Placer::new(ctx, None);
    placer.place_connections();
    statuses
        .iter()
        .map(|status| status.access.connection.is_some_and(|connection| connection_will_run(&placer, connection)))
        .collect()
}

fn connection_will_run(placer: &Placer<'_, '_>, connection: ResourceIdx) -> bool {
    let ctx = placer.ctx;
    let has_failed =
        ctx.resources[connection].claims.first().is_some_and(|live_claim| live_claim.claim.failure.is_some());
    // Having a node does not prove that the connection runs: an instance that cannot be moved, such as an unmanaged
    // one, keeps its node even if it has failed or the node is lost.
    placer.placements[ctx.placement_unit_of[connection]].iter().flatten().any(|instance| {
        instance.node.is_some_and(|node| !ctx.nodes[node].is_unclean()) && !(instance.is_immovable && has_failed)
    })
}

/// Whether a remote node may still run resources, and cannot be reached to find out.
fn remains_unreachable(ctx: &PlanContext<'_>, status: &RemoteNodeStatus, will_connect: bool) -> bool {
    let Some(connection) = status.access.connection else { return false };
    if status.access.container.is_some() {
        return false;
    }
    if status.is_lost {
        return true;
    }
    if will_connect || status.is_connected || status.is_proven_off {
        return false;
    }
    let connection_info = &ctx.resources[connection];
    let has_failed = connection_info.is_managed && failures_on_clean_nodes(ctx, connection).next().is_some();
    let has_unprobed_resources = !connection_info.claims.is_empty()
        && ctx.resources.iter().any(|resource_info| {
            resource_info.is_managed
                && !resource_info.needs_cluster_node
                && resource_info.unprobed_nodes.contains(&status.node)
        });
    status.has_claims || has_failed || has_unprobed_resources
}

fn set_remote_node_availability(ctx: &mut PlanContext<'_>, status: &RemoteNodeStatus, will_connect: bool) {
    let depends_on_connection =
        matches!(ctx.nodes[status.node].unavailability, Some(UnavailableReason::RemoteNodeDisconnected) | None);
    let availability = if remains_unreachable(ctx, status, will_connect) {
        NodeAvailability::Suspect
    } else if will_connect || status.is_connected || (status.access.is_container_stopping && status.has_claims) {
        NodeAvailability::Online
    } else {
        NodeAvailability::Absent
    };
    let node_info = &mut ctx.nodes[status.node];
    node_info.availability = availability;
    if availability == NodeAvailability::Suspect && node_info.fence_method == FenceMethod::Timeout {
        node_info.fence_method = FenceMethod::Impossible(FenceObstacle::NoDevices);
    }
    node_info.unavailability = match availability {
        NodeAvailability::Online if will_connect && depends_on_connection => None,
        NodeAvailability::Online if depends_on_connection => Some(UnavailableReason::RemoteNodeDisconnected),
        NodeAvailability::Suspect | NodeAvailability::Joining | NodeAvailability::Absent if depends_on_connection => {
            Some(UnavailableReason::NotOnline(availability))
        }
        NodeAvailability::Online | NodeAvailability::Suspect | NodeAvailability::Joining | NodeAvailability::Absent => {
            node_info.unavailability.take()
        }
    };
}

impl PlanContext<'_> {
    /// Finds the connections and containers of remote nodes, and marks the resources that may not run on such nodes.
    pub fn add_remote_access(&mut self) {
        for resource in self.resources.indexes() {
            if let Some(container) = self.resources[resource].container {
                self.resources[container].contained_resources.push(resource);
            }
        }

        for node_info in &mut self.nodes {
            let Some(access) = &mut node_info.remote_node_access else { continue };
            let name = node_info.document.and_then(|document| document.connection.as_ref());
            access.connection = name.and_then(|name| self.resource_indexes.get(name)).copied();
            access.container = access.connection.and_then(|connection| self.resources[connection].container);
            if let Some(connection) = access.connection {
                self.resources[connection].is_remote_connection_resource = true;
            }
            for resource in [access.connection, access.container].into_iter().flatten() {
                self.resources[resource].needs_cluster_node = true;
            }
        }
    }

    /// The Pacemaker guest nodes that this plan proves off by stopping their container or fencing its host.
    pub fn guest_nodes_being_reset(&self) -> impl Iterator<Item = NodeIdx> {
        self.nodes.indexes().filter(|node| {
            let Some(access) = self.nodes[*node].remote_node_access else { return false };
            let container_claims = access.container.into_iter().flat_map(|container| &self.resources[container].claims);
            let mut hosts = container_claims.map(|live_claim| &self.nodes[live_claim.node]);
            access.is_container_stopping
                && hosts.all(|host| !host.is_unclean() || host.fence_method == FenceMethod::Device)
        })
    }

    /// The bundle replicas whose container has stopped or will stop, which ends everything inside. Each is identified
    /// by the name of the guest node inside its container.
    pub fn bundle_replicas_being_reset(&self) -> Vec<NodeId> {
        let mut reset_nodes = Vec::new();
        for clone_info in &self.clones {
            let (Some((name, bundle)), Some(connection), Some(resource_inside_container)) =
                (clone_info.bundle, clone_info.connection, clone_info.resource_inside_container)
            else {
                continue;
            };
            let Some(container) =
                self.resources[connection].container.filter(|container| self.resources[*container].is_managed)
            else {
                continue;
            };
            for number in 0..clone_info.max_instances as u32 {
                let claims = self.claims_of(container, Some(number));
                let was_connected = !self.claims_of(connection, Some(number)).is_empty();
                let must_restart = self.resources[container].instances_to_restart.contains(&Some(number));
                let is_ending = claims.iter().any(|live_claim| {
                    let host = &self.nodes[live_claim.node];
                    if host.is_unclean() {
                        host.fence_method == FenceMethod::Device && was_connected
                    } else {
                        live_claim.claim.failure.is_some() || must_restart
                    }
                });
                let is_container_gone =
                    claims.is_empty() && !self.claims_of(resource_inside_container, Some(number)).is_empty();
                if is_container_gone || is_ending {
                    reset_nodes.push(NodeId::new(bundle.pacemaker_name(name, BundlePart::Connection, number)));
                }
            }
        }
        reset_nodes
    }

    /// Whether restarting the container resolves a failure for which the claim's node would otherwise be fenced.
    pub fn is_fixed_by_container_restart(&self, resource: ResourceIdx, live_claim: &LiveClaim<'_>) -> bool {
        let is_inner_resource = self.resources[resource]
            .clone
            .is_some_and(|clone| self.clones[clone].resource_inside_container == Some(resource));
        is_inner_resource
            || self.nodes[live_claim.node].remote_node_access.is_some_and(|access| access.is_container_stopping)
    }

    /// Whether this instance must restart because something inside it failed.
    pub fn must_restart_container(&self, resource: ResourceIdx, instance: &InstanceId) -> bool {
        self.resources[resource].instances_to_restart.contains(&instance.number)
    }
}

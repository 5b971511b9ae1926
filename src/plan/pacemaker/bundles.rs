//! Places the connections into the containers of a bundle. A bundle is otherwise placed like a clone of a group.

use crate::index::{CloneIdx, NodeIdx, NodeScores, ResourceIdx};
use crate::place::context::PlanContext;
use crate::place::placer::{PlacedInstance, Placer};
use hafen_model::{Bundle, BundlePart, Location, NodeId, ResourceId, Score};
use std::collections::BTreeMap;

/// The score penalty for placing a bundle's container on a remote node. A remote node cannot host the connection into
/// the container.
const REMOTE_HOST_PENALTY: i64 = 10_000;

impl Placer<'_, '_> {
    /// For each bundle replica that has no node, adds the replica's connection resource to the load of some node. The
    /// connection does not start, but Pacemaker counts it too, and the load breaks ties between nodes.
    pub fn count_load_of_unplaced_connections(&mut self, clone: CloneIdx, instances: &[PlacedInstance]) {
        let Some(connection) = self.ctx.clones[clone].connection else { return };
        for number in 0..self.ctx.clones[clone].max_instances as u32 {
            if instances.iter().any(|instance| instance.number == Some(number) && instance.node.is_some()) {
                continue;
            }
            if let Some(node) = self.connection_node_for(connection, number) {
                self.add_to_node_load(connection, node);
            }
        }
    }

    /// Chooses the cluster node that runs the connection to a container on a remote node. It prefers the node that
    /// already runs the connection, otherwise a node with few instances.
    pub fn connection_node_for(&self, connection: ResourceIdx, number: u32) -> Option<NodeIdx> {
        let ctx = self.ctx;
        for live_claim in ctx.claims_of(connection, Some(number)) {
            if ctx.nodes[live_claim.node].can_host_connection() {
                return Some(live_claim.node);
            }
        }
        let scores = ctx.zero_scores();
        let candidates = ctx.nodes.indexes().filter(|node| ctx.nodes[*node].can_host_connection());
        candidates.min_by(|a, b| self.compare_nodes(*a, *b, &scores, None))
    }
}

/// Makes a container prefer cluster nodes, because no connection into it can be made from a remote node.
pub fn penalize_remote_hosts(ctx: &PlanContext<'_>, scores: &mut NodeScores) {
    for (node, node_info) in ctx.nodes.iter_enumerated() {
        if node_info.remote_node_access.is_some() {
            scores[node] += Score::new(-REMOTE_HOST_PENALTY);
        }
    }
}

/// Whether a location constraint selects the guest node inside the container of a bundle's replica. That node has a
/// name, but no labels.
pub fn location_selects_bundle_replica(
    ctx: &PlanContext<'_>,
    location: &Location,
    bundle_name: &ResourceId,
    bundle: &Bundle,
    number: u32,
) -> bool {
    let guest_node = NodeId::new(bundle.pacemaker_name(bundle_name, BundlePart::Connection, number));
    location.nodes.matches(
        &guest_node,
        &BTreeMap::new(),
        &|label| (label == "#uname").then_some(guest_node.as_str()),
        ctx.now_secs(),
    )
}

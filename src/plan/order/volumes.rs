//! Starts a volume or a reservation only after its users have stopped. An Order alone restarts them, but lets that
//! start overlap with their stop.

use crate::index::ResourceIdx;
use crate::order::StepGraphBuilder;
use crate::order::graph::EdgeStrength;
use crate::order::soft_edges::SoftEdge;
use crate::place::context::PlanContext;
use hafen_model::{Dependencies, ResourceId};
use std::collections::BTreeSet;

impl StepGraphBuilder<'_, '_> {
    pub(super) fn wait_for_users_of_storage(&self, soft_edges: &mut Vec<SoftEdge>) {
        let ctx = self.ctx;
        for (resource, resource_info) in ctx.resources.iter_enumerated() {
            if !ctx.spec.volumes.contains_key(resource_info.id) && !resource_info.spec.agent.is_reservation() {
                continue;
            }
            for start in self.starts_of(resource) {
                let node = &self.graph.step_graph[start].step.key.node;
                let claims = users_of(ctx, resource).into_iter().flat_map(|user| ctx.state.claims_of(user));
                for (key, _) in claims.filter(|(key, _)| key.node == *node) {
                    let stop = self.stop_step_of(key);
                    soft_edges.extend(stop.map(|stop| SoftEdge::new(stop, start, EdgeStrength::Required)));
                }
            }
        }
    }
}

fn users_of<'a>(ctx: &PlanContext<'a>, resource: ResourceIdx) -> BTreeSet<&'a ResourceId> {
    let name = ctx.resources[resource].id;
    match ctx.spec.volumes.get(name) {
        Some(volume) => BTreeSet::from([&volume.service]),
        None => Dependencies::of(ctx.spec).dependants_of([name]),
    }
}

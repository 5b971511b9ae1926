//! Orders the steps on a remote node and the steps of the connection over which it is reached.
//!
//! Input: the steps. Output: edges. Starts on the node wait for the connection. Stops on the node come before the stop
//! of the connection. If everything on a guest ends with its container, its steps come after the stop of the container.

use crate::index::{NodeIdx, ResourceIdx, StepIdx};
use crate::order::StepGraphBuilder;
use crate::order::graph::StepKind;
use crate::pacemaker::remote::RemoteAccess;
use hafen_state::ClaimKey;

impl StepGraphBuilder<'_, '_> {
    pub(super) fn add_remote_edges(&mut self) {
        if self.ctx.nodes.iter().all(|node_info| node_info.remote_access.is_none()) {
            return;
        }
        for step in self.instance_steps.clone() {
            let Some(access) = self.ctx.nodes[step.node].remote_access else { continue };
            let is_start_or_promote = matches!(step.kind, StepKind::Start | StepKind::Promote);
            let reset_container = access.container.filter(|_| access.is_reset && !is_start_or_promote);
            if let Some(container) = reset_container {
                self.wait_for_container_stop(container, step.vertex);
                continue;
            }
            for (kind, connection) in self.connection_steps(step.node, access) {
                match (is_start_or_promote, kind) {
                    (true, StepKind::Start) => self.add_required_edge(connection, step.vertex),
                    (false, StepKind::Stop) => self.add_required_edge(step.vertex, connection),
                    (_, _) => {}
                }
            }
        }
        for resource in self.probes_by_resource.indexes() {
            for (node, probe) in self.probes_by_resource[resource].clone() {
                let Some(access) = self.ctx.nodes[node].remote_access else { continue };
                for (_, connection) in self.connection_steps(node, access).filter(|(kind, _)| *kind == StepKind::Start)
                {
                    self.add_required_edge(connection, probe);
                }
            }
        }
    }

    /// Orders a step on a guest after the end of its container, which stops or is fenced with its host.
    fn wait_for_container_stop(&mut self, container: ResourceIdx, step: StepIdx) {
        for stop in self.steps_of(container).into_iter().filter(|container_step| container_step.kind == StepKind::Stop)
        {
            self.add_required_edge(stop.vertex, step);
        }
        let hosts: Vec<NodeIdx> =
            self.ctx.resources[container].claims.iter().map(|live_claim| live_claim.node).collect();
        for host in hosts.into_iter().filter(|host| self.ctx.nodes[*host].is_unclean()) {
            self.wait_for_fencing(host, step);
        }
    }

    /// The start and stop steps of a node's connection.
    fn connection_steps(
        &self,
        node: NodeIdx,
        access: RemoteAccess,
    ) -> impl Iterator<Item = (StepKind, StepIdx)> + use<> {
        let steps: Vec<(StepKind, StepIdx)> = match access.connection {
            Some(connection) => self.steps_of(connection).into_iter().map(|step| (step.kind, step.vertex)).collect(),
            None => {
                let document = self.ctx.nodes[node].document;
                let name = document.and_then(|document| document.connection.as_ref());
                let connection_claims =
                    self.ctx.orphan_claims.iter().filter(|live_claim| Some(&live_claim.key.instance.resource) == name);
                let key_of = |live_claim: &crate::place::context::LiveClaim<'_>| ClaimKey {
                    instance: live_claim.key.instance.clone(),
                    node: live_claim.key.node.clone(),
                };
                connection_claims
                    .filter_map(|live_claim| self.graph.index.get(&(StepKind::Stop, key_of(live_claim))))
                    .map(|vertex| (StepKind::Stop, *vertex))
                    .collect()
            }
        };
        steps.into_iter()
    }
}

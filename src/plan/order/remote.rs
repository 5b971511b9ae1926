//! Orders the steps on a remote node and the steps of the connection over which it is reached.
//!
//! Starts on a remote node wait for its connection. Stops on the node come before the stop of the connection. If a
//! Pacemaker guest node is reset by stopping its container, the steps on the guest node come after that stop.

use crate::index::{NodeIdx, ResourceIdx, StepIdx};
use crate::order::StepGraphBuilder;
use crate::order::graph::StepKind;
use crate::pacemaker::remote::RemoteNodeAccess;

impl StepGraphBuilder<'_, '_> {
    pub(super) fn add_remote_connection_edges(&mut self) {
        if self.ctx.nodes.iter().all(|node_info| node_info.remote_node_access.is_none()) {
            return;
        }
        for step in self.instance_steps.clone() {
            let Some(access) = self.ctx.nodes[step.node].remote_node_access else { continue };
            let is_start_or_promote = matches!(step.kind, StepKind::Start | StepKind::Promote);
            if access.is_container_stopping
                && !is_start_or_promote
                && let Some(container) = access.container
            {
                self.wait_for_container_stop(container, step.vertex);
                continue;
            }
            for (kind, connection) in self.connection_steps(step.node, access) {
                if is_start_or_promote && kind == StepKind::Start {
                    self.add_required_edge(connection, step.vertex);
                } else if !is_start_or_promote && kind == StepKind::Stop {
                    self.add_required_edge(step.vertex, connection);
                }
            }
        }
        for resource in self.probes_by_resource.indexes() {
            for (node, probe) in self.probes_by_resource[resource].clone() {
                let Some(access) = self.ctx.nodes[node].remote_node_access else { continue };
                for (kind, connection) in self.connection_steps(node, access) {
                    if kind == StepKind::Start {
                        self.add_required_edge(connection, probe);
                    }
                }
            }
        }
    }

    /// Makes a step on a Pacemaker guest node wait until the node's container has stopped, or the container's host is
    /// fenced.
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
    fn connection_steps(&self, node: NodeIdx, access: RemoteNodeAccess) -> Vec<(StepKind, StepIdx)> {
        if let Some(connection) = access.connection {
            return self.steps_of(connection).into_iter().map(|step| (step.kind, step.vertex)).collect();
        }
        // The connection was removed from the spec, so it can only stop.
        let connection_name = self.ctx.nodes[node].document.and_then(|document| document.connection.as_ref());
        let claims = self
            .ctx
            .orphan_claims
            .iter()
            .filter(|live_claim| Some(&live_claim.key.instance.resource) == connection_name);
        claims.filter_map(|live_claim| Some((StepKind::Stop, self.stop_step_of(live_claim.key)?))).collect()
    }
}

//! Makes a resource wait for the stop of another one whose place it takes: one that the same commit has removed, or the
//! previous user of its address, its device or another [`ExclusiveObject`].

use crate::InstanceVerdict;
use crate::index::{ResourceIdx, StepIdx};
use crate::order::StepGraphBuilder;
use crate::order::graph::{EdgeStrength, StepKind};
use crate::order::soft_edges::SoftEdge;
use crate::pacemaker::quirks::Quirk;
use hafen_model::Reason;
use hafen_model::spec::exclusive::ExclusiveObject;
use hafen_state::{ClaimKey, Feature};
use std::collections::BTreeMap;

impl StepGraphBuilder<'_, '_> {
    pub(super) fn add_replacement_edges(&mut self) {
        let ctx = self.ctx;
        for replacement in &ctx.state.replacements {
            // One claim is enough, because the next plan waits for the next one.
            let Some((key, _)) = replacement.removed.iter().find_map(|name| ctx.state.claims_of(name).next()) else {
                continue;
            };
            for resource in replacement.added.iter().filter_map(|name| ctx.resource_indexes.get(name)) {
                let mut steps = self.starts_of(*resource);
                steps.extend(self.probes_by_resource[*resource].iter().map(|(_, probe)| *probe));
                self.wait_for_stop(steps, key, &waiting_for(key));
            }
        }
    }

    pub(super) fn wait_for_exclusive_objects(&mut self, soft_edges: &mut Vec<SoftEdge>) {
        let ctx = self.ctx;
        if ctx.quirks.has(Quirk::StartsWaitOnlyForConstraints) {
            return;
        }
        let next_users = self.next_users_by_object();
        if next_users.is_empty() {
            return;
        }
        for (key, claim) in &ctx.state.claims {
            let Some(definition) = ctx.state.definitions.get(&claim.definition) else { continue };
            for object in ctx.spec.exclusive_objects(&definition.resource) {
                for &user in next_users.get(&object).into_iter().flatten() {
                    if *ctx.resources[user].id != key.instance.resource {
                        self.wait_for_previous_user(user, key, &object, soft_edges);
                    }
                }
            }
        }
    }

    /// The resources that are about to be probed or started.
    fn next_users_by_object(&self) -> BTreeMap<ExclusiveObject, Vec<ResourceIdx>> {
        let mut users: BTreeMap<ExclusiveObject, Vec<ResourceIdx>> = BTreeMap::new();
        for (resource, resource_info) in self.ctx.resources.iter_enumerated() {
            if self.probes_by_resource[resource].is_empty() && self.starts_of(resource).is_empty() {
                continue;
            }
            for object in self.ctx.spec.exclusive_objects(resource_info.spec) {
                users.entry(object).or_default().push(resource);
            }
        }
        users
    }

    fn wait_for_previous_user(
        &mut self,
        user: ResourceIdx,
        previous: &ClaimKey,
        object: &ExclusiveObject,
        soft_edges: &mut Vec<SoftEdge>,
    ) {
        let ctx = self.ctx;
        let previous_info = ctx.resource_indexes.get(&previous.instance.resource).map(|index| &ctx.resources[*index]);
        let Some(previous_info) = previous_info.filter(|info| ctx.spec.exclusive_objects(info.spec).contains(object))
        else {
            return self.wait_for_end_of_claim(user, previous, &waiting_for(previous));
        };
        // Git has both users, so they may run together, unless the previous one is to stop or to move.
        let assignment = ctx.assignment.get(&previous.instance);
        let is_leaving = previous_info.stop_reason.is_some()
            || assignment.is_none_or(|assignment| assignment.to.node != previous.node);
        if !is_leaving {
            return;
        }
        for start in self.starts_of(user) {
            if object.is_per_node() && self.graph.step_graph[start].step.key.node != previous.node {
                continue;
            }
            match self.stop_step_of(previous) {
                Some(stop) => soft_edges.push(SoftEdge::new(stop, start, EdgeStrength::Required)),
                None => self.block_step(start, InstanceVerdict::Wait(waiting_for(previous))),
            }
        }
    }

    /// Delays the starts of a resource, and the probe that would find the claimed instance running. The other nodes
    /// probe at once, so that a node which cannot do that is noticed before the stop.
    pub(super) fn wait_for_end_of_claim(&mut self, resource: ResourceIdx, key: &ClaimKey, reason: &Reason) {
        // Nodes of earlier releases would wait for the stop, and the stop for their probes.
        let do_all_probes_wait = !self.ctx.state.has(Feature::EarlierProbes);
        let mut steps = self.starts_of(resource);
        for (_, probe) in &self.probes_by_resource[resource] {
            if do_all_probes_wait || self.graph.step_graph[*probe].step.key.node == key.node {
                steps.push(*probe);
            }
        }
        self.wait_for_stop(steps, key, reason);
    }

    fn wait_for_stop(&mut self, waiting_steps: Vec<StepIdx>, key: &ClaimKey, reason: &Reason) {
        for waiting_step in waiting_steps {
            match self.stop_step_of(key) {
                Some(stop) => self.add_required_edge(stop, waiting_step),
                None => self.block_step(waiting_step, InstanceVerdict::Wait(reason.clone())),
            }
        }
    }

    pub(super) fn starts_of(&self, resource: ResourceIdx) -> Vec<StepIdx> {
        let steps = self.steps_by_resource[resource].iter().map(|step| &self.instance_steps[*step]);
        steps.filter(|step| step.kind == StepKind::Start).map(|step| step.vertex).collect()
    }
}

fn waiting_for(key: &ClaimKey) -> Reason {
    Reason::After { instance: key.instance.clone(), role: None }
}

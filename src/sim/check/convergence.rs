//! Checks that the cluster reaches the state that its plan wants after the faults have ended, and then does nothing.

use super::Invariant;
use crate::world::Sim;
use crate::world::agents::{instance_service_id, resource_service_id};
use crate::world::machines::SimHost;
use hafen_model::{DeviceId, InstanceDefinition, NodeId, ResourceId, Role};
use hafen_plan as plan;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Membership, NodeState, SECTIONS_LEVEL, State};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Sim {
    /// Checks that a commit which changes the parameters of a resource clears its failures.
    pub(super) fn check_failures_cleared(&mut self, before: &State, state: &State) {
        if before.feature_level < SECTIONS_LEVEL || before.current_definitions == state.current_definitions {
            return;
        }
        let params_in = |version: &State, name| {
            version.current_definition(name).map(|(_, definition)| definition.resource.params.clone())
        };
        let has_changed =
            |name| params_in(before, name).is_some_and(|old| params_in(state, name).is_some_and(|new| new != old));
        let stale_failure =
            state.history.iter().find(|(key, record)| record.fail_count > 0 && has_changed(&key.instance.resource));
        if let Some((key, _)) = stale_failure {
            self.report_violation(Invariant::Fixpoint, format!("failures of {key} outlive the parameters that it had"));
        }
    }

    /// Why the cluster has not reached the state that its plan wants; None if it has.
    pub fn convergence_problem(&mut self) -> Option<String> {
        let not_online = self.hosts_not_in(Membership::Online);
        if !not_online.is_empty() {
            return Some(format!("not everybody is online: {not_online:?}"));
        }
        let is_still_member = |name: &NodeId| {
            let membership = self.newest_state().nodes.get(name).map(|node| node.membership);
            matches!(membership, Some(Membership::Online | Membership::Joining))
        };
        if let Some(lost_host) =
            self.hosts.iter().find(|host| host.stays_off && !host.is_up && is_still_member(&host.name))
        {
            return Some(format!("{} is gone, and nobody has noticed", lost_host.name));
        }
        if let Some(problem) = self.excluded_host_problem() {
            return Some(problem);
        }
        let newest_index = self.states.len() - 1;
        for (index, host) in
            self.hosts.iter().enumerate().filter(|(_, host)| !host.stays_off && host.exclusion.is_none())
        {
            let joined_incarnation = self.newest_state().nodes.get(&host.name).map(|node| &node.incarnation);
            let daemon = host.daemon.as_ref();
            let is_up_to_date = daemon.is_some_and(|daemon| {
                daemon.state_index == newest_index && joined_incarnation == Some(&daemon.incarnation)
            });
            if !host.is_up || !is_up_to_date {
                return Some(format!("n{} is not there", index + 1));
            }
        }
        let state = Arc::clone(self.newest_state());
        let Some(spec) = state.spec() else { return Some("no spec".into()) };
        if let Some(problem) = self.unapplied_push() {
            return Some(problem);
        }
        let graph = self.graph(newest_index);
        if !graph.is_empty() {
            let steps: Vec<_> = graph.steps().map(|step| format!("{:?} {}", step.kind, step.key)).collect();
            return Some(format!("steps are left: {steps:?} {:?}", graph.verdicts()));
        }
        // A node releases a blocked claim by itself once its service is gone.
        for (key, claim) in state.claims.iter().filter(|(key, _)| !spec.resources.contains_key(&key.instance.resource))
        {
            let service_id = state
                .definitions
                .get(&claim.definition)
                .map(|definition| crate::world::agents::instance_service_id(&key.instance, definition));
            let is_running = service_id
                .is_some_and(|service_id| self.hosts[self.host_index(&key.node)].services.contains_key(&service_id));
            if !is_running && state.is_online(&key.node) && !state.is_unmanaged_on(&key.instance.resource, &key.node) {
                return Some(format!("{key} has left git and does not run, and its claim is left"));
            }
        }
        if !state.notices.is_empty() {
            return Some(format!("notices are left: {:?}", state.notices));
        }
        if let Trial::On { until_ms, .. } = state.rollout.trial {
            return Some(format!("the target is on trial, until {until_ms} of {}", state.now_ms));
        }
        let device_works = |device: &DeviceId| {
            let is_switched_by_device = |host: &&SimHost| {
                let levels = spec.nodes.get(&host.name).map(|node| &node.fencing);
                levels.is_some_and(|levels| levels.iter().flatten().any(|name| name == device))
            };
            self.hosts.iter().filter(is_switched_by_device).all(|host| host.device_works(device))
        };
        let blames_working_device =
            |node: &NodeState| node.membership == Membership::Online && node.bad_devices.keys().any(device_works);
        if state.nodes.values().any(blames_working_device) {
            return Some("a device that works again counts as broken".into());
        }
        let plan = plan::assign(spec, &state);
        let (changes, fence) = (plan.changes(&state), plan.fence);
        if !changes.is_empty() || !fence.is_empty() {
            return Some(format!("to be committed: {changes:?} {fence:?}"));
        }
        if let Some(problem) = self
            .misplaced_unique_instance(&state)
            .or_else(|| self.file_convergence_problem())
            .or_else(|| self.guest_convergence_problem())
        {
            return Some(problem);
        }
        let is_unique = |resource: &ResourceId| spec.clone_of(resource).is_some_and(|(_, clone)| clone.globally_unique);
        for (resource, document) in spec.resources.iter().filter(|(resource, _)| !is_unique(resource)) {
            let assigned_nodes: BTreeMap<&NodeId, bool> = state
                .assignment
                .iter()
                .filter(|(instance, _)| &instance.resource == resource)
                .map(|(_, assigned)| (&assigned.to.node, assigned.to.role == Role::Promoted))
                .collect();
            let service_id = resource_service_id(resource, document);
            let running_nodes = self.hosts.iter().filter_map(|host| {
                let service = host.services.get(&service_id)?;
                (!service.is_outside_control() || assigned_nodes.contains_key(&host.name))
                    .then_some((&host.name, service.promoted))
            });
            let running_nodes: BTreeMap<&NodeId, bool> = running_nodes.collect();
            // Without a host that has the data, it is right that no copy runs.
            let is_online = |node: &NodeId| state.nodes[node].membership == Membership::Online;
            if assigned_nodes.is_empty()
                && state.primaries.get(resource).is_none_or(|primary| primary.joined.iter().any(is_online))
            {
                return Some(format!("{resource} is assigned nowhere: {:?}", plan.verdicts));
            }
            if assigned_nodes != running_nodes {
                return Some(format!("{resource} is to run on {assigned_nodes:?}, and runs on {running_nodes:?}"));
            }
        }
        None
    }

    /// Checks globally unique clones: each copy runs exactly on its assigned node. Several copies may run on one node.
    fn misplaced_unique_instance(&self, state: &State) -> Option<String> {
        let is_unique =
            |definition: &&InstanceDefinition| definition.clone.as_ref().is_some_and(|clone| clone.globally_unique);
        for (instance, assigned) in &state.assignment {
            let Some((_, definition)) = state.current_definition(&instance.resource) else { continue };
            let Some(definition) = Some(definition.as_ref()).filter(is_unique) else { continue };
            let service_id = instance_service_id(instance, definition);
            let running_nodes: Vec<&NodeId> = self
                .hosts
                .iter()
                .filter(|host| host.services.contains_key(&service_id))
                .map(|host| &host.name)
                .collect();
            if running_nodes != [&assigned.to.node] {
                return Some(format!("{instance} is to run on {}, and runs on {running_nodes:?}", assigned.to.node));
            }
        }
        None
    }

    /// Checks that the cluster follows the last push, unless it has returned from that commit.
    fn unapplied_push(&self) -> Option<String> {
        let state = self.newest_state();
        let target_digest = state.target.as_ref().map(|target| target.spec);
        if target_digest == self.pushed_digest || state.rollout.matching_hold(&self.spec).is_some() {
            return None;
        }
        Some(format!("git is not followed: {target_digest:?} instead of {:?}", self.pushed_digest))
    }

    /// Checks how many log entries the cluster wrote while it was idle: at most `most`.
    pub fn check_idle_entries(&mut self, entries: usize, max_entries: usize) {
        if entries > max_entries {
            self.report_violation(Invariant::Rest, format!("{entries} entries although nothing is to do"));
        }
    }
}

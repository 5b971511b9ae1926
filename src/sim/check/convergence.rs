//! Checks that the cluster reaches the state that its plan wants after the faults have ended, and then does nothing.

use super::Invariant;
use crate::world::Sim;
use crate::world::agents::{instance_service_id, resource_service_id};
use crate::world::machines::SimHost;
use hafen_model::{DeviceId, InstanceId, NodeId, ResourceId, Role, Spec};
use hafen_plan::{self as plan, InstanceVerdict};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{DiskRecord, DiskReplicaState, Feature, Membership, OverrideKind, OverrideScope, State};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Sim {
    /// A commit cannot be judged while a service needs a host that never returns, as for `minInSync`.
    fn is_service_waiting_for_lost_host(&self, spec: &Spec, state: &State) -> bool {
        let conditions = state.service_conditions(spec, &hafen_state::BalancerFaults::new(), state.now_ms);
        self.hosts.iter().any(|host| host.stays_off || host.exclusion.is_some())
            && conditions.values().any(|condition| *condition != hafen_state::ServiceCondition::Serving)
    }

    /// Checks that a commit which changes the parameters of a resource clears its failures.
    pub(super) fn check_new_params_clear_failures(&mut self, state_before: &State, state: &State) {
        if !state_before.has(Feature::ChangesClearFailures)
            || state_before.current_definitions == state.current_definitions
        {
            return;
        }
        for (key, history) in &state.history {
            if history.fail_count > 0 && have_params_changed(state_before, state, &key.instance.resource) {
                let message = format!("failures of {key} outlive the parameters that it had");
                return self.report_violation(Invariant::Convergence, message);
            }
        }
    }

    /// Describes how the cluster still differs from its planned state. `None` if it has converged.
    pub fn convergence_problem(&mut self) -> Option<String> {
        let host_problem = self
            .describe_wrong_membership()
            .or_else(|| self.describe_active_excluded_host())
            .or_else(|| self.describe_unready_daemon());
        if host_problem.is_some() {
            return host_problem;
        }
        let state = Arc::clone(self.newest_state());
        let Some(spec) = state.spec() else { return Some("no spec".into()) };
        if let Some(problem) = self.describe_unapplied_push().or_else(|| self.describe_incomplete_replication()) {
            return Some(problem);
        }
        if self.pair.is_some() && self.is_voter_missing() {
            return Some("a node has not got its vote back".into());
        }
        if let Some(node) = state.nodes.keys().find(|node| is_watchdog_reset_outstanding(&state, node)) {
            return Some(format!("{node} has not reset itself, although an operator has asked for it"));
        }
        // The win of an excluded host is logged only when a machine joins under its name again.
        let is_any_host_excluded = self.hosts.iter().any(|host| host.exclusion.is_some());
        // Nodes read the disk only while the manifests name it.
        let is_win_unlogged = self.pair.as_ref().is_some_and(|pair| pair.disk.last_win() > state.last_disk_win);
        if !is_any_host_excluded && is_win_unlogged && state.pair_disk().is_some() {
            return Some("a win of the shared disk is not in the log".into());
        }
        let graph = self.graph(self.states.len() - 1);
        if !graph.is_empty() {
            let remaining_steps: Vec<_> = graph.steps().map(|step| format!("{:?} {}", step.kind, step.key)).collect();
            return Some(format!("steps are left: {remaining_steps:?} {:?}", graph.verdicts()));
        }
        if let Some(problem) = self.describe_leftover_claim(spec, &state) {
            return Some(problem);
        }
        if !state.notices.is_empty() {
            return Some(format!("notices are left: {:?}", state.notices));
        }
        if let Trial::On { until_ms, .. } = state.rollout.trial
            && !self.is_update_stalled_by_lost_host()
            && !self.is_service_waiting_for_lost_host(spec, &state)
        {
            return Some(format!("the target is on trial, until {until_ms} of {}", state.now_ms));
        }
        for node in state.nodes.values() {
            if node.membership == Membership::Online
                && node.bad_devices.keys().any(|device| self.device_works_for_all_hosts(spec, device))
            {
                return Some("a device that works again counts as broken".into());
            }
        }
        let plan = plan::assign(spec, &state);
        let assignment_changes = plan.changes(&state);
        if !assignment_changes.is_empty() || !plan.fence.is_empty() {
            return Some(format!("to be committed: {assignment_changes:?} {:?}", plan.fence));
        }
        if self.is_update_stalled_by_lost_host() {
            return None;
        }
        self.describe_misplaced_unique_replica(&state)
            .or_else(|| self.file_convergence_problem())
            .or_else(|| self.guest_convergence_problem())
            .or_else(|| self.describe_misplaced_service(spec, &state, &plan.verdicts))
    }

    fn is_voter_missing(&self) -> bool {
        let is_member_witness = |host: usize| self.is_witness_in_target(host) && self.hosts[host].exclusion.is_none();
        let expected_mask = self.host_mask(|host| self.hosts[host].is_voter || is_member_witness(host));
        *self.voter_masks(self.log.committed_len) != [expected_mask]
    }

    /// Describes a host with the wrong membership: a running host that is not online, or a permanently lost host that
    /// still is.
    fn describe_wrong_membership(&self) -> Option<String> {
        let hosts_not_online = self.hosts_with_other_membership(Membership::Online);
        if !hosts_not_online.is_empty() {
            return Some(format!("not everybody is online: {hosts_not_online:?}"));
        }
        for host in &self.hosts {
            let membership = self.newest_state().nodes.get(&host.name).map(|node| node.membership);
            if host.stays_off && !host.is_up && matches!(membership, Some(Membership::Online | Membership::Joining)) {
                return Some(format!("{} is gone, and nobody has noticed", host.name));
            }
        }
        None
    }

    /// False for a host that is excluded or permanently lost, or that git does not list.
    pub fn must_be_member(&self, host: &SimHost) -> bool {
        !host.stays_off && host.exclusion.is_none() && self.spec.nodes.contains_key(&host.name)
    }

    /// The members whose membership differs from `membership`, with their actual membership.
    fn hosts_with_other_membership(&self, membership: Membership) -> BTreeMap<&NodeId, Option<Membership>> {
        let mut hosts = BTreeMap::new();
        for host in &self.hosts {
            let actual_membership = self.newest_state().nodes.get(&host.name).map(|node| node.membership);
            if self.must_be_member(host) && actual_membership != Some(membership) {
                hosts.insert(&host.name, actual_membership);
            }
        }
        hosts
    }

    /// Describes a host whose daemon is missing, has not joined, or lacks the newest state.
    fn describe_unready_daemon(&self) -> Option<String> {
        for (index, host) in self.hosts.iter().enumerate() {
            if !self.must_be_member(host) {
                continue;
            }
            let joined_incarnation = self.newest_state().nodes.get(&host.name).map(|node| &node.incarnation);
            let is_up_to_date = host.daemon.as_ref().is_some_and(|daemon| {
                daemon.state_index == self.states.len() - 1 && joined_incarnation == Some(&daemon.incarnation)
            });
            if !host.is_up || !is_up_to_date {
                return Some(format!("n{} is not there", index + 1));
            }
        }
        None
    }

    /// Describes a claim that remains although its resource was removed from git and its service is gone. A node must
    /// release such a claim even if a failure has blocked the instance.
    fn describe_leftover_claim(&self, spec: &Spec, state: &State) -> Option<String> {
        for (key, claim) in &state.claims {
            let resource = &key.instance.resource;
            if spec.resources.contains_key(resource)
                || !state.is_online(&key.node)
                || state.is_unmanaged_on(resource, &key.node)
            {
                continue;
            }
            let services = &self.hosts[self.host_index(&key.node)].services;
            let definition = state.definitions.get(&claim.definition);
            if definition
                .is_none_or(|definition| !services.contains_key(&instance_service_id(&key.instance, definition)))
            {
                return Some(format!("{key} has left git and does not run, and its claim is left"));
            }
        }
        None
    }

    /// Whether a fencing device works for every host that it can switch.
    fn device_works_for_all_hosts(&self, spec: &Spec, device: &DeviceId) -> bool {
        for host in &self.hosts {
            let Some(node) = spec.nodes.get(&host.name) else { continue };
            if node.fencing.iter().any(|level| level.contains(device))
                // Only a node that runs can show that its device tells the truth.
                && (!host.device_works(device) || host.exclusion.is_some())
            {
                return false;
            }
        }
        true
    }

    /// Describes a service that does not run exactly on its assigned nodes, or is not promoted exactly where it should
    /// be.
    fn describe_misplaced_service(
        &self,
        spec: &Spec,
        state: &State,
        verdicts: &BTreeMap<InstanceId, InstanceVerdict>,
    ) -> Option<String> {
        for (resource, document) in &spec.resources {
            if spec.clone_of(resource).is_some_and(|(_, clone)| clone.globally_unique) {
                continue;
            }
            // Both maps say for each node whether the service is promoted there.
            let mut assigned_nodes = BTreeMap::new();
            for (instance, assignment) in &state.assignment {
                if &instance.resource == resource {
                    assigned_nodes.insert(&assignment.to.node, assignment.to.role == Role::Promoted);
                }
            }
            let service_id = resource_service_id(resource, document);
            let mut running_nodes = BTreeMap::new();
            for host in &self.hosts {
                if let Some(service) = host.services.get(&service_id)
                    && (!service.is_outside_cluster_control() || assigned_nodes.contains_key(&host.name))
                {
                    running_nodes.insert(&host.name, service.is_promoted);
                }
            }
            if assigned_nodes.is_empty() && has_online_node_with_data(spec, state, resource) {
                return Some(format!("{resource} is assigned nowhere: {verdicts:?}"));
            }
            if assigned_nodes != running_nodes {
                return Some(format!("{resource} is to run on {assigned_nodes:?}, and runs on {running_nodes:?}"));
            }
        }
        None
    }

    /// Describes a replica of a globally unique clone that does not run exactly on its assigned node. Several such
    /// replicas may share a node.
    fn describe_misplaced_unique_replica(&self, state: &State) -> Option<String> {
        for (instance, assignment) in &state.assignment {
            let Some((_, definition)) = state.current_definition(&instance.resource) else { continue };
            if !definition.clone.as_ref().is_some_and(|clone| clone.globally_unique) {
                continue;
            }
            let service_id = instance_service_id(instance, definition);
            let running_nodes: Vec<&NodeId> = self
                .hosts
                .iter()
                .filter(|host| host.services.contains_key(&service_id))
                .map(|host| &host.name)
                .collect();
            if running_nodes != [&assignment.to.node] {
                return Some(format!("{instance} is to run on {}, and runs on {running_nodes:?}", assignment.to.node));
            }
        }
        None
    }

    /// Describes the mismatch if the last pushed commit is not the target. A commit that the cluster has rolled back is
    /// no mismatch.
    fn describe_unapplied_push(&self) -> Option<String> {
        let state = self.newest_state();
        let target_digest = state.target.as_ref().map(|target| target.spec);
        if target_digest == self.pushed_digest || state.rollout.matching_rolled_back_revision(&self.spec).is_some() {
            return None;
        }
        Some(format!("git is not followed: {target_digest:?} instead of {:?}", self.pushed_digest))
    }

    /// Checks that the cluster wrote at most `max_entry_count` log entries while it was idle.
    pub fn check_idle_log_growth(&mut self, written_entry_count: usize, max_entry_count: usize) {
        if written_entry_count > max_entry_count {
            self.report_violation(
                Invariant::QuietWhenIdle,
                format!("{written_entry_count} entries although nothing is to do"),
            );
        }
    }
}

fn have_params_changed(state_before: &State, state_after: &State, resource: &ResourceId) -> bool {
    let Some((_, old_definition)) = state_before.current_definition(resource) else { return false };
    let Some((_, new_definition)) = state_after.current_definition(resource) else { return false };
    old_definition.resource.params != new_definition.resource.params
}

/// Whether an online node has the data of a replicated resource. If no node has it, the resource is expected to stay
/// stopped.
fn has_online_node_with_data(spec: &Spec, state: &State, resource: &ResourceId) -> bool {
    // An operator has adopted a disk that was never filled.
    let is_empty = |disk: &DiskRecord| {
        disk.adopted
            && !disk.replicas.is_empty()
            && disk.replicas.values().all(|replica| replica.state == DiskReplicaState::Partial)
    };
    if spec.disks_of(resource).any(|(disk, _)| state.disks.get(disk).is_some_and(is_empty)) {
        return false;
    }
    let Some(primary) = state.primaries.get(resource) else {
        return spec.nodes_without_ban(resource).iter().any(|node| state.is_online(node));
    };
    primary.joined.iter().any(|node| state.nodes[node].membership == Membership::Online)
}

/// Whether an operator waits for the fencing of a node that has only a watchdog, and nothing stands in its way.
fn is_watchdog_reset_outstanding(state: &State, node: &NodeId) -> bool {
    let scope = OverrideScope::Node(node.clone());
    state.overrides.values().any(|override_| override_.scope == scope && override_.kind == OverrideKind::Fence)
        && state.has_only_watchdog_fencing(node)
        && state.can_fencing_succeed(node)
        && state.nodes.keys().all(|other| state.is_online(other))
}

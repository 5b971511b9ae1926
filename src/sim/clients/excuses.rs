//! The one list of excuses for an outage. A wait for an operator that is not on it is a violation.

use super::is_promotable;
use crate::operator::has_mistyped_parameter;
use crate::world::Sim;
use crate::world::agents::{
    MISTYPED_PARAMETER, ServiceId, SimulatedBehavior, is_claim_for_service, resource_service_id,
};
use hafen_model::{LeaseTiming, NodeId, OpName, Resource, ResourceId, Spec, Strength, TargetRole};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Claim, ClaimKey, Feature, Membership, Override, OverrideKind, OverrideScope, State};
use std::collections::BTreeSet;

/// A lag begins with the next entry, which is at most 30 s away, and may then last for a minute.
pub const MAX_UNNOTICED_LAG_MS: u64 = 90_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Excuse {
    // The table "Where safety wins" of docs/safety.md.
    LostNodeCannotBeFenced,
    NoReplicaInSync,
    OtherCopyMayBeNewer,
    StopFailed,
    AgentCannotBeRun,
    /// Also for a node of a pair that cannot fence its peer.
    NoQuorum,
    // What somebody has asked for.
    Operator,
    Manifest,
    /// The manifest's `joinGrace`, or the time that a daemon has for its restart.
    NodeMayStillBoot,
    /// A node that sends heartbeats has the time of promise 11 to follow the log.
    NodeMayStillCatchUp,
    // What promise 25 assumes.
    NoHealthyNode,
    FaultWithoutLimit,
    /// The promises hold in full only at the newest feature level.
    UnfinishedUpgrade,
}

/// Which constraints tie resources together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ties {
    SameNode,
    All,
}

impl Sim {
    /// Why a service may be down now. It shares the excuses of all resources that are tied to it.
    pub fn excuse_for_outage(&self, spec: &Spec, name: &ResourceId) -> Option<Excuse> {
        if self.has_fault_without_limit() {
            return Some(Excuse::FaultWithoutLimit);
        }
        if !self.voters().any(|host| self.is_host_healthy(host)) {
            return Some(Excuse::NoQuorum);
        }
        if self.would_requested_fencing_cost_quorum() {
            return Some(Excuse::Operator);
        }
        let related = tied_resources(spec, name, Ties::All);
        // Nothing that has served may come to wait for something new.
        let is_new =
            |name: &ResourceId| self.watched(spec, name).is_none_or(|it| it.host.is_none() && !it.is_successor);
        let is_unprobed = related.iter().any(|other| self.is_unprobed_by_lost_host(spec, other));
        if is_new(name) && (is_unprobed || self.may_lost_host_run_removed_service(spec)) {
            return Some(Excuse::LostNodeCannotBeFenced);
        }
        related.iter().find_map(|other| self.own_excuse(spec, other, !is_new(other)))
    }

    /// Whether an operator has asked to fence a node without which no voter reaches a quorum.
    fn would_requested_fencing_cost_quorum(&self) -> bool {
        let mut fenced_hosts = BTreeSet::new();
        for override_ in self.newest_state().overrides.values() {
            if let (OverrideKind::Fence | OverrideKind::TestFence { .. }, OverrideScope::Node(node)) =
                (&override_.kind, &override_.scope)
            {
                fenced_hosts.insert(self.host_index(node));
            }
        }
        if fenced_hosts.is_empty() || self.pair.is_some() {
            return false;
        }
        for host in self.voters().filter(|host| !fenced_hosts.contains(host)) {
            let is_reached = |voter| !fenced_hosts.contains(&voter) && self.can_exchange_raft_messages(host, voter);
            if self.is_quorum_for(host, is_reached) {
                return false;
            }
        }
        true
    }

    /// By promise 24, a new service may be its successor.
    fn may_lost_host_run_removed_service(&self, spec: &Spec) -> bool {
        let mut keys = self.newest_state().claims.keys();
        keys.any(|key| {
            !spec.resources.contains_key(&key.instance.resource)
                && self.is_lost_for_long(spec, self.host_index(&key.node))
        })
    }

    fn watched(&self, spec: &Spec, name: &ResourceId) -> Option<&super::WatchedService> {
        self.clients.services.get(&resource_service_id(name, spec.resources.get(name)?))
    }

    fn own_excuse(&self, spec: &Spec, name: &ResourceId, has_served: bool) -> Option<Excuse> {
        let state = self.newest_state();
        if state.overrides.values().any(|override_| self.keeps_down(spec, override_, name)) {
            return Some(Excuse::Operator);
        }
        if self.is_kept_down_by_manifest(spec, name) {
            return Some(Excuse::Manifest);
        }
        let id = resource_service_id(name, &spec.resources[name]);
        for (key, claim) in &state.claims {
            if !is_claim_for_service(state, &key.instance, claim, &id) && key.instance.resource != *name {
                continue;
            }
            let host = self.host_index(&key.node);
            let may_be_fenced = || self.can_be_fenced(spec, host) && !self.is_needed_for_quorum(host);
            if claim.failure.as_ref().is_some_and(|it| it.blocked || (it.fence && !may_be_fenced())) {
                return Some(Excuse::StopFailed);
            }
            if self.is_lost_for_long(spec, host) && self.needs_fencing_to_move(spec, name, key, claim) {
                return Some(Excuse::LostNodeCannotBeFenced);
            }
            // A push refuses a rename that would wait for this claim, if the loss is known by then.
            let is_renamed = key.instance.resource != *name;
            if self.is_lost_for_long(spec, host) && is_renamed {
                if self.operator.forces {
                    return Some(Excuse::Operator);
                }
                if self.was_online_at_rename(key) {
                    return Some(Excuse::LostNodeCannotBeFenced);
                }
            }
            let is_exclusive = spec.stateless.contains(name) || self.needs_fencing_to_move(spec, name, key, claim);
            // Nor is a failed start retried on another node, while the log believes that this instance runs.
            let has_failed_start =
                state.history.iter().any(|(key, it)| key.instance.resource == *name && it.start_failed);
            if !self.can_run_agents(host) && (is_exclusive || has_failed_start || is_renamed) {
                return Some(Excuse::AgentCannotBeRun);
            }
            if !self.can_run_agents(host) && !state.has(Feature::AgentsNotRun) && is_promotable(spec, name) {
                return Some(Excuse::UnfinishedUpgrade);
            }
        }
        if self.is_unprobed_by_host_without_agents(spec, name) {
            return Some(Excuse::AgentCannotBeRun);
        }
        for (host, machine) in self.hosts.iter().enumerate() {
            let mut claims = state.claims_on(&machine.name);
            let may_run = state.awaits_probe(name, &machine.name)
                || claims.any(|(key, claim)| {
                    key.instance.resource == *name || is_claim_for_service(state, &key.instance, claim, &id)
                });
            let is_restarting = state.is_online(&machine.name) && state.nodes[&machine.name].restarting;
            if (self.is_within_join_grace(spec, host) || is_restarting) && may_run {
                return Some(Excuse::NodeMayStillBoot);
            }
            let mut assignments = state.assignment.iter().filter(|(instance, _)| instance.resource == *name);
            let is_host = may_run || assignments.any(|(_, it)| it.to.node == machine.name);
            if is_host && self.is_needed_voter_without_quorum(host) {
                return Some(Excuse::NoQuorum);
            }
            // A pair commits nothing without both nodes.
            let is_needed = is_host || self.pair.is_some() || is_fence_executor(state, &machine.name);
            if self.may_still_catch_up(host) && is_needed {
                return Some(Excuse::NodeMayStillCatchUp);
            }
        }
        // Such an operator pushes with `allow-outage`.
        if self.operator.forces && self.is_unprobed_by_lost_host(spec, name) {
            return Some(Excuse::Operator);
        }
        let has_long_backoff = !state.has(Feature::ShortStartBackoff)
            && state.history.iter().any(|(key, history)| key.instance.resource == *name && history.start_failed);
        // A node that boots faster than it is fenced is switched off again and again.
        let is_fenced_in_loop = !state.has(Feature::RejoinAfterFencing)
            && state.nodes.keys().any(|node| state.attempts.values().filter(|it| it.node == *node).count() > 2);
        if self.waits_for_lost_host_until_upgrade(spec, name)
            || self.keeps_leader_until_upgrade()
            || has_long_backoff
            || is_fenced_in_loop
        {
            return Some(Excuse::UnfinishedUpgrade);
        }
        let is_successor = self.watched(spec, name).is_some_and(|watched| watched.is_successor);
        if has_served && !is_successor && self.is_unprobed_by_lost_host(spec, name) {
            return Some(Excuse::LostNodeCannotBeFenced);
        }
        self.excuse_of_nodes(spec, name)
    }

    /// Whether the node of a claim was online when the name of that claim left git.
    fn was_online_at_rename(&self, key: &ClaimKey) -> bool {
        let mut was_online = false;
        for state in self.states.iter().rev() {
            if state.spec().is_none_or(|spec| spec.resources.contains_key(&key.instance.resource)) {
                break;
            }
            was_online = state.is_online(&key.node);
        }
        was_online
    }

    fn waits_for_lost_host_until_upgrade(&self, spec: &Spec, name: &ResourceId) -> bool {
        let state = self.newest_state();
        let may_run = |node: &NodeId| {
            state.awaits_probe(name, node) || (spec.stateless.contains(name) && state.claim_on(name, node).is_some())
        };
        !state.has(Feature::EarlierProbes)
            && (0..self.hosts.len()).any(|host| self.is_lost_for_long(spec, host) && may_run(&self.hosts[host].name))
    }

    /// While an election can end a short watchdog lease, a leader that has lost its link to one node keeps the lead.
    fn keeps_leader_until_upgrade(&self) -> bool {
        let Some(leader) = self.log.leader else { return false };
        self.newest_state().shortest_watchdog_lease().is_some_and(|lease| lease < LeaseTiming::DEFAULT.self_stop_after)
            && (0..self.hosts.len()).any(|host| self.has_majority(host) && self.cut_links.contains_key(&(host, leader)))
    }

    /// What promises 8 and 23 make the cluster look for on a host that is away: the services of a maintenance, and those
    /// that can migrate and are missed.
    pub(super) fn services_movable_by_hand_to(&self, host: usize) -> Vec<ServiceId> {
        let state = self.newest_state();
        let Some(spec) = state.spec() else { return Vec::new() };
        let node = &self.hosts[host].name;
        let lost_for_ms = state.nodes.get(node).and_then(|node| node.suspicion.as_ref());
        let lost_for_ms = lost_for_ms.map(|suspicion| state.now_ms.saturating_sub(suspicion.since_ms));
        let is_own_maintenance = |override_: &Override| {
            override_.kind == OverrideKind::Maintenance && override_.scope == OverrideScope::Node(node.clone())
        };
        let has_own_maintenance = state.overrides.values().any(is_own_maintenance);
        let mut ids = Vec::new();
        for (name, resource) in &spec.resources {
            let is_in_maintenance =
                (lost_for_ms.is_none() || state.claim_on(name, node).is_some() || !self.can_run_agents(host))
                    && spec.nodes.keys().any(|other| state.is_unmanaged_on(name, other));
            let monitor = &resource.operations[&OpName::Monitor];
            let is_missed = resource.migratable
                && lost_for_ms.is_none_or(|ms| u128::from(ms) <= (monitor.interval + monitor.timeout).as_millis())
                && self.answering_host(spec, name).is_none();
            if has_own_maintenance || is_in_maintenance || is_missed {
                ids.push(resource_service_id(name, resource));
            }
        }
        ids
    }

    fn keeps_down(&self, spec: &Spec, override_: &Override, name: &ResourceId) -> bool {
        match (&override_.kind, &override_.scope) {
            (OverrideKind::Stop | OverrideKind::Maintenance, OverrideScope::Resource(other)) => {
                spec.primitives_of(other).contains(&name)
            }
            (OverrideKind::Maintenance, OverrideScope::Cluster) => true,
            (OverrideKind::Maintenance, OverrideScope::Node(node)) => {
                self.newest_state().claim_on(name, node).is_some()
            }
            _ => false,
        }
    }

    fn is_kept_down_by_manifest(&self, spec: &Spec, name: &ResourceId) -> bool {
        let state = self.newest_state();
        let resource = &spec.resources[name];
        let is_stopped_by_failure = state.history.iter().any(|(key, it)| key.instance.resource == *name && it.stopped);
        let has_bad_files = crate::files::uses_shared_template(name) && crate::files::has_bad_template(spec);
        let is_past_deadline = match state.rollout.trial {
            Trial::On { until_ms, .. } => until_ms <= state.now_ms && !self.has_new_leader_restarted_deadline(spec),
            Trial::Failed { .. } => true,
            Trial::Off | Trial::Passed { .. } => false,
        };
        let is_rollback_due =
            is_past_deadline && state.last_good_spec().is_some_and(|spec| !has_mistyped_parameter(spec));
        let has_bad_parameter = resource.params.contains_key(MISTYPED_PARAMETER) && !is_rollback_due;
        resource.target_role == TargetRole::Stopped
            || has_bad_parameter
            || !resource.managed
            || is_stopped_by_failure
            || state.halted.contains(name)
            || has_bad_files
    }

    /// While a lost host pauses the trial, each problem has its own deadline, which only the leader remembers.
    fn has_new_leader_restarted_deadline(&self, spec: &Spec) -> bool {
        let deadline_ms = spec.cluster.confirmation.map_or(0, |confirmation| confirmation.deadline.as_millis() as u64);
        self.now_ms < self.clients.leader_changed_at_ms + deadline_ms
            && (0..self.hosts.len()).any(|host| !self.is_host_healthy(host))
    }

    /// Whether a host is away, and only an operator can end its boot.
    pub(super) fn is_lost_for_long(&self, spec: &Spec, host: usize) -> bool {
        let node = self.newest_state().nodes.get(&self.hosts[host].name);
        let has_ended = node.is_some_and(|node| matches!(node.membership, Membership::Fenced | Membership::Left));
        !self.is_host_healthy(host) && !has_ended && !self.can_be_fenced(spec, host)
    }

    /// Whether a host is away, and no daemon has run long enough to tell that from a slow boot.
    fn is_within_join_grace(&self, spec: &Spec, host: usize) -> bool {
        let Some(watched) = self.clients.hosts.get(&host) else { return false };
        if self.is_host_healthy(host) {
            return false;
        }
        let grace_ms = spec.cluster.join_grace.as_millis() as u64;
        let healthy_hosts = (0..self.hosts.len()).filter(|other| self.is_host_healthy(*other));
        let is_unheard_by_leader = self.log.leader.is_some_and(|leader| !self.has_heard_current_boot(leader, host));
        let mut daemons = healthy_hosts.filter_map(|other| self.hosts[other].daemon.as_ref());
        let has_joined_unheard = self.has_boot_joined(host)
            && self.hosts[host].daemon.as_ref().is_some_and(|daemon| daemon.started_at_ms > watched.healthy_at_ms);
        daemons.all(|it| {
            (it.started_at_ms >= watched.healthy_at_ms
                || has_joined_unheard
                || is_unheard_by_leader
                || !self.has_boot_joined(host))
                && self.now_ms < it.started_at_ms + grace_ms
        })
    }

    /// Whether a host is heard, and has not followed the log for less than the longest time that is allowed.
    fn may_still_catch_up(&self, host: usize) -> bool {
        let Some(watched) = self.clients.hosts.get(&host) else { return false };
        let is_lag_known = self.newest_state().has(Feature::ProgressInHeartbeats);
        let has_closed_port = |leader| self.heartbeats_reach(leader, host) && !self.can_reach(leader, host);
        (!self.is_host_healthy(host) || self.log.leader.is_some_and(has_closed_port))
            && self.is_daemon_responsive(host)
            // In a pair, a peer that has rebooted cannot join without this host.
            && (self.is_heard_by_majority(host) || (self.pair.is_some() && self.has_majority(host)))
            && self.newest_state().is_online(&self.hosts[host].name)
            && (self.now_ms < watched.healthy_at_ms + MAX_UNNOTICED_LAG_MS || !is_lag_known)
    }

    fn can_be_fenced(&self, spec: &Spec, host: usize) -> bool {
        let state = self.newest_state();
        let machine = &self.hosts[host];
        let attempt_count = state.attempts.values().filter(|attempt| attempt.node == machine.name).count();
        let (Some(definition), Some(node)) = (spec.nodes.get(&machine.name), state.nodes.get(&machine.name)) else {
            return false;
        };
        if state.is_node_in_maintenance(&machine.name) {
            return false;
        }
        definition.fencing.iter().any(|level| {
            level.iter().all(|device| match spec.devices.get(device) {
                Some(settings) if settings.is_watchdog() => node.watchdog.is_some(),
                Some(_) => machine.device_works(device) && attempt_count < spec.cluster.fencing.max_fences as usize,
                None => false,
            })
        })
    }

    /// Promise 18 forbids fencing such a host for a failed operation. A node of a pair can continue alone.
    fn is_needed_for_quorum(&self, host: usize) -> bool {
        let is_online = |voter: &usize| self.newest_state().is_online(&self.hosts[*voter].name);
        let other_voters = self.voters().filter(|voter| *voter != host).filter(is_online);
        if self.pair.is_some() { other_voters.count() == 0 } else { !self.is_majority(other_voters.count()) }
    }

    /// Such a host runs no services, and the leader would have no quorum if it fenced the host.
    fn is_needed_voter_without_quorum(&self, host: usize) -> bool {
        let is_online = self.newest_state().is_online(&self.hosts[host].name);
        let is_heard = self.log.leader.is_some_and(|leader| self.heartbeats_reach(host, leader));
        is_online
            && is_heard
            && self.is_daemon_responsive(host)
            && self.is_needed_for_quorum(host)
            && !self.is_heard_by_majority(host)
    }

    /// Another replica may run beside a lost one, and a stateless service beside its lost copy.
    fn needs_fencing_to_move(&self, spec: &Spec, name: &ResourceId, key: &ClaimKey, claim: &Claim) -> bool {
        if spec.stateless.contains(name) {
            let id = resource_service_id(name, &spec.resources[name]);
            let host = self.clients.hosts.get(&self.host_index(&key.node));
            // The log cannot know whether a maintenance has reached the node, and has made its address permanent.
            let is_address = spec.floating_address_of(name).is_some();
            return host.is_some_and(|host| {
                host.permanent_addresses.contains(&id) || (is_address && host.possible_services.contains(&id))
            });
        }
        match spec.clone_of(name) {
            Some(_) if is_promotable(spec, name) => claim.may_be_promoted(),
            Some((_, clone)) => clone.globally_unique || clone.max == Some(1),
            None => true,
        }
    }

    /// Whether a lost node may run a service without a claim, because it had not probed it when it was lost.
    fn is_unprobed_by_lost_host(&self, spec: &Spec, name: &ResourceId) -> bool {
        let id = resource_service_id(name, &spec.resources[name]);
        for (host, watched) in &self.clients.hosts {
            let node = &self.hosts[*host].name;
            if let Some(index) = watched.state_when_lost
                && self.is_lost_for_long(spec, *host)
                && spec.resource_nodes().any(|other| other == node)
                && (!knows_service(&self.states[index], node, spec, name)
                    || (watched.possible_services.contains(&id) && self.newest_state().awaits_probe(name, node)))
            {
                return true;
            }
        }
        false
    }

    /// Whether a node that cannot run agents may run a service without a claim.
    pub fn is_unprobed_by_host_without_agents(&self, spec: &Spec, name: &ResourceId) -> bool {
        let id = resource_service_id(name, &spec.resources[name]);
        for (host, watched) in self.clients.hosts.iter().filter(|(host, _)| !self.can_run_agents(**host)) {
            let Some(index) = watched.state_when_lost else { continue };
            let (node, earlier_state, state) = (&self.hosts[*host].name, &self.states[index], self.newest_state());
            let joined_at = |state: &State| state.nodes.get(node).map(|node| node.joined_at);
            let was_removed = self.states[index..].iter().any(|state| deployed_name(state, &id).is_none());
            let is_rollback = state.rollout.git_tip.is_some() && watched.possible_services.is_empty();
            let is_known = knows_service(earlier_state, node, spec, name)
                && earlier_state.has(Feature::EarlierProbes)
                && (is_rollback || !was_removed)
                && !watched.possible_services.contains(&id)
                && joined_at(earlier_state) == joined_at(state);
            if !is_known && state.awaits_probe(name, node) {
                return true;
            }
        }
        false
    }

    /// Whether any node is left for a resource and for all that must run with it.
    fn excuse_of_nodes(&self, spec: &Spec, name: &ResourceId) -> Option<Excuse> {
        let state = self.newest_state();
        let mut nodes = BTreeSet::from_iter(spec.resource_nodes());
        let together = tied_resources(spec, name, Ties::SameNode);
        for other in &together {
            nodes = &nodes & &spec.nodes_without_ban(other);
        }
        nodes.retain(|node| together.iter().all(|other| self.can_run(spec, other, self.host_index(node))));
        if nodes.is_empty() || together.iter().any(|other| self.lacks_node_for_new_disk(spec, other)) {
            return Some(Excuse::NoHealthyNode);
        }
        nodes.retain(|node| !state.overrides.values().any(|override_| bans(spec, override_, &together, node)));
        if nodes.is_empty() {
            return Some(Excuse::Operator);
        }
        for other in together.iter().filter(|other| spec.files.tracks_replicas(other)) {
            nodes.retain(|node| !state.may_lack_writes(spec, other, node));
        }
        if nodes.is_empty() {
            return Some(Excuse::NoReplicaInSync);
        }
        for other in &together {
            for (disk, _) in spec.disks_of(other) {
                nodes.retain(|node| state.disk_unusable_reason(spec, other, disk, node).is_none());
            }
        }
        nodes.is_empty().then_some(Excuse::OtherCopyMayBeNewer)
    }

    /// The first start creates a DRBD disk on both of its nodes.
    fn lacks_node_for_new_disk(&self, spec: &Spec, name: &ResourceId) -> bool {
        let is_away = |host: usize| {
            self.drbd_peer(host).is_some_and(|peer| !self.is_host_healthy(host) || !self.heartbeats_reach(host, peer))
        };
        let is_created = |disk| self.newest_state().disks.get(disk).is_some_and(|record| record.created);
        spec.disks_of(name).any(|(disk, _)| !is_created(disk)) && (0..self.hosts.len()).any(is_away)
    }

    fn can_run(&self, spec: &Spec, name: &ResourceId, host: usize) -> bool {
        let machine = &self.hosts[host];
        let id = resource_service_id(name, &spec.resources[name]);
        let is_broken = |((other, _), behavior): (&(_, _), &SimulatedBehavior)| {
            *other == id && *behavior != SimulatedBehavior::Works
        };
        self.is_host_healthy(host)
            && self.can_run_agents(host)
            && !self.lacks_cable(host, name)
            && !self.is_dependency_away(name)
            && !machine.permanent_action_faults.iter().any(is_broken)
    }
}

/// Whether the log knew of a node whether it runs this service, under any name and with any parameters.
fn knows_service(state: &State, node: &NodeId, spec: &Spec, name: &ResourceId) -> bool {
    let id = resource_service_id(name, &spec.resources[name]);
    deployed_name(state, &id).is_some_and(|old_name| {
        !state.awaits_probe(old_name, node) && !has_new_value_in_use(state, node, old_name, &spec.resources[name])
    })
}

/// Whether a parameter has got a value that another service has on that node, which a probe could mistake for this one.
fn has_new_value_in_use(state: &State, node: &NodeId, old_name: &ResourceId, resource: &Resource) -> bool {
    let Some((_, previous)) = state.current_definition(old_name) else { return false };
    for (_, claim) in state.claims_on(node).filter(|(key, _)| key.instance.resource != *old_name) {
        let other = &state.definitions[&claim.definition].resource;
        for (param, value) in &resource.params {
            let is_new = previous.resource.params.get(param) != Some(value);
            if is_new && other.agent == resource.agent && other.params.get(param) == Some(value) {
                return true;
            }
        }
    }
    false
}

fn is_fence_executor(state: &State, node: &NodeId) -> bool {
    state.attempts.values().any(|attempt| attempt.outcome.is_none() && attempt.executor_node == *node)
}

fn deployed_name<'a>(state: &'a State, id: &ServiceId) -> Option<&'a ResourceId> {
    let mut resources = state.spec()?.resources.iter();
    resources.find(|(name, resource)| resource_service_id(name, resource) == *id).map(|(name, _)| name)
}

fn bans(spec: &Spec, override_: &Override, resources: &BTreeSet<ResourceId>, node: &NodeId) -> bool {
    match (&override_.kind, &override_.scope) {
        (OverrideKind::Drain | OverrideKind::Maintenance | OverrideKind::Shutdown, OverrideScope::Node(other)) => {
            other == node
        }
        (OverrideKind::Ban { node: other }, OverrideScope::Resource(name)) => {
            other == node && spec.primitives_of(name).iter().any(|name| resources.contains(*name))
        }
        _ => false,
    }
}

/// A resource, and all that constraints tie to it, directly or through others.
pub fn tied_resources(spec: &Spec, name: &ResourceId, ties: Ties) -> BTreeSet<ResourceId> {
    let mut sets = Vec::from_iter(spec.groups.keys().map(|group| spec.primitives_of(group)));
    for colocation in spec.colocations.values().filter(|colocation| colocation.strength == Strength::Required) {
        sets.push(
            [spec.primitives_of(&colocation.resource.resource), spec.primitives_of(&colocation.with.resource)].concat(),
        );
    }
    if ties == Ties::All {
        for order in spec.orders.values() {
            sets.push([spec.primitives_of(&order.first.resource), spec.primitives_of(&order.then.resource)].concat());
        }
    }
    let mut tied = BTreeSet::from([name.clone()]);
    while let Some(position) = sets.iter().position(|set| set.iter().any(|member| tied.contains(*member))) {
        tied.extend(sets.swap_remove(position).into_iter().cloned());
    }
    tied.retain(|name| spec.resources.contains_key(name));
    tied
}

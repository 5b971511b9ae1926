//! Checks the order of services: a service starts after the services that it needs, and stops before them.

use super::{CheckedAction, Invariant};
use crate::world::Sim;
use crate::world::agents::{ServiceId, resource_service_id};
use hafen_model::{ActionKind, OrderAction, OrderStrength, ResourceId, Role, Spec};
use hafen_state::{Claim, ClaimKey, Membership, Phase, State};
use std::fmt;

/// A condition that must hold before another resource starts.
#[derive(Debug, Clone, PartialEq, Eq)]
struct StartPrerequisite {
    resource: ResourceId,
    /// If true, a replica of the resource must be promoted. If false, the resource must be running, and it is not a
    /// clone.
    must_be_promoted: bool,
}

impl fmt::Display for StartPrerequisite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.resource, if self.must_be_promoted { "is promoted nowhere" } else { "does not run" })
    }
}

/// What must hold before a resource starts. The earlier members of its group must run, and the `first` resource of each
/// required order must run or be promoted. Orders that wait for the start of a clone are left out, because they may
/// wait for one local replica or for all replicas.
fn start_prerequisites(spec: &Spec, resource: &ResourceId) -> Vec<StartPrerequisite> {
    let mut prerequisites: Vec<StartPrerequisite> = Vec::new();
    for group in spec.groups.values() {
        if let Some(index) = group.members.iter().position(|member| member == resource) {
            let members = group.members[..index].iter().cloned();
            prerequisites.extend(members.map(|resource| StartPrerequisite { resource, must_be_promoted: false }));
        }
    }
    for order in spec.orders.values() {
        let orders_this_start =
            order.then.action == OrderAction::Start && spec.primitives_of(&order.then.resource).contains(&resource);
        let is_required = order.strength == OrderStrength::Required && order.alternatives.is_empty();
        let must_be_promoted = order.first.action == OrderAction::Promote;
        if orders_this_start && is_required && (must_be_promoted || order.first.action == OrderAction::Start) {
            let primitives = spec.primitives_of(&order.first.resource).into_iter().cloned();
            prerequisites.extend(primitives.map(|resource| StartPrerequisite { resource, must_be_promoted }));
        }
    }
    prerequisites.retain(|prerequisite| {
        spec.resources.contains_key(&prerequisite.resource)
            && (prerequisite.must_be_promoted || spec.clone_of(&prerequisite.resource).is_none())
    });
    prerequisites
}

impl CheckedAction<'_> {
    /// Whether the log allowed this action before the current target, whose order constraints may be different.
    fn was_allowed_under_previous_target(&self, state: &State) -> bool {
        let (Some(claim), Some(target)) = (state.claims.get(&self.key), &state.target) else { return false };
        claim.changed_at < target.accepted_at
    }
}

impl Sim {
    fn is_prerequisite_met(&self, spec: &Spec, prerequisite: &StartPrerequisite) -> bool {
        let Some(document) = spec.resources.get(&prerequisite.resource) else { return true };
        let service_id = resource_service_id(&prerequisite.resource, document);
        let running_services = self.hosts.iter().filter_map(|host| host.services.get(&service_id));
        // An address may expire at any time, so it is enough that the log has it running.
        let state = self.newest_state();
        if document.floating_address().is_some()
            && state.claims_of(&prerequisite.resource).any(|(_, claim)| claim.is_running())
        {
            return true;
        }
        self.checker.died_services.iter().any(|(_, died_service_id)| *died_service_id == service_id)
            || running_services.into_iter().any(|service| service.is_promoted || !prerequisite.must_be_promoted)
    }

    pub(super) fn check_start_order(&mut self, action: &CheckedAction<'_>) {
        let Some(spec) = action.local_state.spec() else { return };
        // A node without a quorum may restart a service in place, and cannot ask other nodes whether the needed
        // services run.
        if action.is_isolated {
            return;
        }
        if action.was_allowed_under_previous_target(&action.local_state) {
            return;
        }
        for prerequisite in start_prerequisites(spec, &action.request.instance.resource) {
            if !self.is_prerequisite_met(spec, &prerequisite) {
                self.report_violation(Invariant::Order, format!("{} although {prerequisite}", action.description));
            }
        }
    }

    /// Checks that a service is not stopped or demoted while a service that depends on it still runs. For an isolated
    /// host, the check uses the state that this host knows.
    pub(super) fn check_stop_order(&mut self, action: &CheckedAction<'_>) {
        let state = if action.is_isolated { &action.local_state } else { &action.committed_state };
        let Some(spec) = state.spec() else { return };
        let resource = &action.request.instance.resource;
        let is_promoted =
            self.hosts[action.host].services.get(&action.service_id()).is_some_and(|service| service.is_promoted);
        // Skip the check if the resource is already active on another node. The dependent services then rely on that
        // node, and this action only cleans up the old one.
        let is_taken_over = state.claims_of(resource).any(|(key, claim)| {
            let is_active =
                matches!(claim.phase, Phase::Running | Phase::Promoting | Phase::Demoting | Phase::Reloading);
            key.node != action.key.node && is_active && (!is_promoted || claim.role == Role::Promoted)
        });
        if is_taken_over && !action.is_isolated {
            return;
        }
        // An address that has expired has nothing left to take away.
        if action.request.is_leased && !self.hosts[action.host].services.contains_key(&action.service_id()) {
            return;
        }
        // The stop after a live migration takes nothing away, even if the service has since been lost on its new host.
        if self.checker.migrated_away.contains(&(action.host, action.service_id())) {
            return;
        }
        if action.was_allowed_under_previous_target(state) {
            return;
        }
        let is_stop = action.request.kind != ActionKind::Demote;
        for (dependent, document) in &spec.resources {
            let loses_prerequisite = start_prerequisites(spec, dependent).iter().any(|prerequisite| {
                &prerequisite.resource == resource && if prerequisite.must_be_promoted { is_promoted } else { is_stop }
            });
            if !loses_prerequisite {
                continue;
            }
            let service_id = resource_service_id(dependent, document);
            for (key, claim) in state.claims_of(dependent) {
                if self.should_have_stopped_first(action, state, key, claim, &service_id) {
                    let message = format!("{} although {key} still needs it", action.description);
                    return self.report_violation(Invariant::Order, message);
                }
            }
        }
    }

    /// Whether the dependent service with this claim still runs, although it should have been stopped before `action`.
    fn should_have_stopped_first(
        &self,
        action: &CheckedAction<'_>,
        state: &State,
        key: &ClaimKey,
        claim: &Claim,
        service_id: &ServiceId,
    ) -> bool {
        // Only check claims on the same node: this node may not know yet what the log has just granted to another one.
        if key.node != action.key.node || claim.phase != Phase::Running || claim.failure.is_some() {
            return false;
        }
        // Ignore services that were started before this order existed.
        if !claim.after.iter().any(|prerequisite| prerequisite.resource == action.request.instance.resource) {
            return false;
        }
        let machine = &self.hosts[action.host];
        // A host that is no longer in the cluster does not wait for a stop that has failed.
        if machine.exclusion.is_some()
            && self.checker.services_with_stop_faults.contains(&(action.host, service_id.clone()))
        {
            return false;
        }
        // The order is not guaranteed for a service that an admin has started by hand after its stop.
        let is_alive = machine.is_up
            && machine.services.get(service_id).is_some_and(|service| !service.is_outside_cluster_control());
        is_alive && (action.is_isolated || state.nodes[&key.node].membership == Membership::Online)
    }
}

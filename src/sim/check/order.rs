//! Checks the order of services: a service starts after the services that it needs, and stops before them.

use super::{Act, Invariant};
use crate::world::Sim;
use crate::world::agents::thing_of;
use hafen_model::{ActionKind, OrderAction, OrderStrength, ResourceId, Role, Spec};
use hafen_state::{Claim, ClaimKey, Membership, Phase};
use std::fmt;

/// A condition that must hold before another resource starts.
#[derive(Debug, Clone, PartialEq, Eq)]
struct First {
    resource: ResourceId,
    /// True: a copy of the resource must be promoted. False: the resource must run, and it is no clone.
    promoted: bool,
}

impl fmt::Display for First {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.resource, if self.promoted { "is promoted nowhere" } else { "does not run" })
    }
}

/// The conditions for the start of a resource: the earlier members of its group run, and the first resources of its
/// required orders run or are promoted. Does not check orders on the start of a clone: such a start waits for a copy on
/// the same node, or for all copies.
fn before(spec: &Spec, resource: &ResourceId) -> Vec<First> {
    let mut firsts: Vec<First> = Vec::new();
    for group in spec.groups.values() {
        if let Some(place) = group.members.iter().position(|member| member == resource) {
            let members = group.members[..place].iter().cloned();
            firsts.extend(members.map(|resource| First { resource, promoted: false }));
        }
    }
    for order in spec.orders.values() {
        let starts =
            order.then.action == OrderAction::Start && spec.primitives_of(&order.then.resource).contains(&resource);
        let required = order.strength == OrderStrength::Required && order.or.is_empty();
        let promoted = order.first.action == OrderAction::Promote;
        if starts && required && (promoted || order.first.action == OrderAction::Start) {
            let all = spec.primitives_of(&order.first.resource).into_iter().cloned();
            firsts.extend(all.map(|resource| First { resource, promoted }));
        }
    }
    let known = |first: &First| spec.resources.contains_key(&first.resource);
    firsts.retain(|first| known(first) && (first.promoted || spec.clone_of(&first.resource).is_none()));
    firsts
}

impl Sim {
    fn is_there(&self, spec: &Spec, first: &First) -> bool {
        let Some(described) = spec.resources.get(&first.resource) else { return true };
        let thing = thing_of(&first.resource, described);
        let there = self.hosts.iter().filter_map(|host| host.services.get(&thing));
        self.checks.lost.iter().any(|(_, lost)| *lost == thing)
            || there.into_iter().any(|service| service.promoted || !first.promoted)
    }

    pub(super) fn check_start_order(&mut self, act: &Act<'_>) {
        let Some(spec) = act.known.spec() else { return };
        // A node without a quorum may restart a service in place, and cannot ask other nodes whether the needed
        // services run.
        if act.isolated {
            return;
        }
        for first in before(spec, &act.request.instance.resource) {
            if !self.is_there(spec, &first) {
                self.violated(Invariant::Order, format!("{} although {first}", act.what));
            }
        }
    }

    /// Checks the order for a stop or a demotion. Without a quorum, only services on the same host count, as far as the
    /// host knows them.
    pub(super) fn check_stop_order(&mut self, act: &Act<'_>) {
        let state = if act.isolated { &act.known } else { &act.truth };
        let Some(spec) = state.spec() else { return };
        let resource = &act.request.instance.resource;
        let promoted = self.hosts[act.host].services.get(&act.thing()).is_some_and(|service| service.promoted);
        // Another node has taken the resource over, and may have failed to run it since. This action only ends it at its
        // previous place.
        let goes_on = |(key, claim): (&ClaimKey, &Claim)| {
            let there = matches!(claim.phase, Phase::Running | Phase::Promoting | Phase::Demoting | Phase::Reloading);
            key.node != act.key.node && there && (!promoted || claim.role == Role::Promoted)
        };
        if !act.isolated && state.claims_of(resource).any(goes_on) {
            return;
        }
        // The log has granted this action under a previous target, whose orders may have been different.
        let granted_at = state.claims.get(&act.key).map(|claim| claim.changed_at);
        if granted_at.zip(state.target.as_ref()).is_some_and(|(granted, target)| granted < target.accepted_at) {
            return;
        }
        let runs_on = act.request.kind == ActionKind::Demote;
        let ends = |first: &First| &first.resource == resource && if first.promoted { promoted } else { !runs_on };
        for then in spec.resources.keys().filter(|then| before(spec, then).iter().any(ends)) {
            let needs = state.claims_of(then).find(|(key, claim)| {
                let other = self.host_of(&key.node);
                let thing = thing_of(then, &spec.resources[then]);
                // The order is not guaranteed for a service that an admin has started by hand after its stop.
                let service = self.hosts[other].services.get(&thing);
                let alive = self.hosts[other].up && service.is_some_and(|service| !service.is_nobodys());
                let online = act.isolated || state.nodes[&key.node].membership == Membership::Online;
                // Only check claims on the same node: this node may not know yet what the log has just granted to
                // another one.
                let settled = claim.phase == Phase::Running && claim.failure.is_none() && other == act.host;
                // Ignore services that were started before this order existed.
                let ordered = claim.after.iter().any(|first| &first.resource == resource);
                alive && online && settled && ordered
            });
            if let Some((key, _)) = needs {
                let what = format!("{} although {key} still needs it", act.what);
                return self.violated(Invariant::Order, what);
            }
        }
    }
}

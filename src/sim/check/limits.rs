//! Checks that the number of instances that truly run never exceeds the limit.

use super::{CheckedAction, Invariant};
use crate::world::Sim;
use crate::world::agents::RunningService;
use hafen_model::{ActionKind, CloneMeta};
use hafen_state::Membership;

impl CheckedAction<'_> {
    /// The clone settings that may limit this action: from the claim's definition, from the current target, and from
    /// the target at the time the action was granted. The highest of these limits applies.
    fn clone_limits(&self) -> Vec<&CloneMeta> {
        let claim = self.committed_state.claims.get(&self.key);
        let committed_definition = claim.and_then(|claim| self.committed_state.definitions.get(&claim.definition));
        let claim_limits =
            committed_definition.map_or(self.request.definition.clone.as_ref(), |definition| definition.clone.as_ref());
        // A service that was not started as part of a clone is limited to one instance, even if a later commit has made
        // it a clone.
        let Some(claim_limits) = claim_limits else { return Vec::new() };
        let mut limits = vec![claim_limits];
        for state in [&self.committed_state, &self.state_at_claim_change] {
            if let Some((_, definition)) = state.current_definition(&self.key.instance.resource) {
                limits.extend(definition.clone.as_ref());
            }
        }
        limits
    }
}

/// On how many hosts the same service may run. Each instance of a globally unique clone is a service of its own.
fn max_hosts_per_service(clone: &CloneMeta) -> usize {
    if clone.globally_unique { 1 } else { clone.max as usize }
}

impl Sim {
    /// The numbers (starting at 1) of the other hosts on which the action's service runs, or is promoted if the action
    /// is a promotion. Services for which the cluster is not responsible are left out.
    fn other_hosts_running_service(&self, action: &CheckedAction<'_>) -> Vec<usize> {
        let mut hosts = Vec::new();
        // If a fencing device wrongly reported the acting host as off, the host keeps running actions until it learns
        // that it was fenced. The cluster cannot prevent that, so report no conflict.
        if self.hosts[action.host].is_ignored_by_checkers() {
            return hosts;
        }
        let service_id = action.service_id();
        // An address is checked when it is added, because its start may wait for the lease until then.
        if self.has_lost_lease_of(action.host, &service_id) {
            return hosts;
        }
        for (host, machine) in self.hosts.iter().enumerate() {
            if host == action.host || machine.is_ignored_by_checkers() || self.is_allowed_copy(host, &service_id) {
                continue;
            }
            let service = machine
                .services
                .get(&service_id)
                .filter(|service| !self.is_service_unknown_to_cluster(action, host, service));
            let counts_against_limit = if action.request.kind == ActionKind::Promote {
                service.is_some_and(|service| service.is_promoted)
            } else {
                // Count a start in progress too, because its service may exist only when the start ends.
                service.is_some()
                    || machine.running_actions.values().any(|running| {
                        matches!(running.request.kind, ActionKind::Start | ActionKind::MigrateFrom)
                            && running.service_id() == service_id
                    })
            };
            if counts_against_limit {
                hosts.push(host + 1);
            }
        }
        hosts
    }

    /// Whether the checker must ignore a service on a host, because the cluster cannot know about it. Either its agent
    /// reported a false state, or an admin started it by hand after the host's daemon had probed. A daemon probes when
    /// it joins the cluster. The cluster could act on that probe only if the daemon joined before the claim for
    /// `action` was granted.
    fn is_service_unknown_to_cluster(&self, action: &CheckedAction<'_>, host: usize, service: &RunningService) -> bool {
        let mut probed_at_ms = 0;
        if let Some(daemon) = &self.hosts[host].daemon
            && let Some(node) = self.newest_state().nodes.get(&self.hosts[host].name)
            && let Some(claim) = action.committed_state.claims.get(&action.key)
            && node.incarnation == daemon.incarnation
            && node.membership != Membership::Left
            && node.joined_at < claim.granted_at
        {
            probed_at_ms = daemon.started_at_ms;
        }
        service.is_ignored_by_checkers || service.started_by_hand_at_ms.is_some_and(|at| at >= probed_at_ms)
    }

    pub(super) fn check_start_limit(&mut self, action: &CheckedAction<'_>) {
        let other_hosts = self.other_hosts_running_service(action);
        let limit = action.clone_limits().into_iter().map(max_hosts_per_service).max().unwrap_or(1);
        if other_hosts.len() + 1 > limit {
            self.report_violation(
                Invariant::InstanceLimits,
                format!("{} while it runs on n{other_hosts:?}", action.description),
            );
        }
    }

    pub(super) fn check_promote_limit(&mut self, action: &CheckedAction<'_>) {
        let other_hosts = self.other_hosts_running_service(action);
        let limit = action.clone_limits().iter().filter_map(|clone| clone.promoted_max).max().unwrap_or(1) as usize;
        if other_hosts.len() + 1 > limit {
            self.report_violation(
                Invariant::InstanceLimits,
                format!("{} while it is promoted on n{other_hosts:?}", action.description),
            );
        }
    }
}

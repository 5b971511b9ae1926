//! Checks that the number of instances that truly run never exceeds the limit.

use super::{CheckedAction, Invariant};
use crate::world::Sim;
use crate::world::agents::RunningService;
use crate::world::machines::{SimDaemon, SimHost};
use hafen_model::{ActionKind, CloneMeta};
use hafen_state::Membership;

impl CheckedAction<'_> {
    /// The clone settings that limit this action: those of the committed claim, those in git, and those that were in git
    /// when the action was granted. The highest limit applies.
    fn clone_limits(&self) -> Vec<&CloneMeta> {
        let claim = self.committed_state.claims.get(&self.key);
        let committed = claim.and_then(|claim| self.committed_state.definitions.get(&claim.definition));
        let claim_limits =
            committed.map_or(self.request.definition.clone.as_ref(), |definition| definition.clone.as_ref());
        let target_limits = [&self.committed_state, &self.state_at_grant].into_iter().filter_map(|state| {
            let (_, definition) = state.current_definition(&self.key.instance.resource)?;
            definition.clone.as_ref()
        });
        // A service that was started outside a clone stays a single instance, even if git has made it a clone since.
        claim_limits.into_iter().chain(target_limits.filter(|_| claim_limits.is_some())).collect()
    }
}

impl Sim {
    /// The other hosts on which the thing of an action truly runs, counted from 1. Leaves out services for which the
    /// cluster is not responsible.
    fn other_running_hosts(&self, action: &CheckedAction<'_>, only_promoted: bool) -> Vec<usize> {
        let service_id = action.service_id();
        // If the acting host was wrongly reported as off, it continues until it learns that. This is the fault of the
        // device, not of the cluster.
        let acting_host = &self.hosts[action.host];
        if acting_host.is_exempt() {
            return Vec::new();
        }
        // Count a start in progress too, because its service may exist only when the start ends.
        let is_starting = |machine: &SimHost| {
            machine.running_actions.values().any(|running| {
                let kind = running.request.kind;
                matches!(kind, ActionKind::Start | ActionKind::MigrateFrom) && running.service_id() == service_id
            })
        };
        let is_running = |host: &usize| {
            let machine = &self.hosts[*host];
            let service = machine.services.get(&service_id);
            let is_present = service.is_some_and(|service| {
                !self.is_service_exempt(action, *host, service) && (service.promoted || !only_promoted)
            });
            *host != action.host && !machine.is_exempt() && (is_present || (!only_promoted && is_starting(machine)))
        };
        (0..self.hosts.len()).filter(is_running).map(|host| host + 1).collect()
    }

    /// Whether the cluster is not responsible for a service on a host. There are two cases: an agent reported something
    /// false about it, or an admin started it by hand after the daemon of that host had probed. A daemon probes when it
    /// joins, and this counts only if it joined before the claim of the present action was granted.
    fn is_service_exempt(&self, action: &CheckedAction<'_>, host: usize, service: &RunningService) -> bool {
        let state = self.newest_state();
        let granted_at = action.committed_state.claims.get(&action.key).map(|claim| claim.granted_at);
        let joined_before_grant = |daemon: &&SimDaemon| {
            let node = state.nodes.get(&self.hosts[host].name);
            node.is_some_and(|node| {
                let is_member = node.membership != Membership::Left && granted_at.is_some_and(|at| node.joined_at < at);
                node.incarnation == daemon.incarnation && is_member
            })
        };
        let probed_at =
            self.hosts[host].daemon.as_ref().filter(joined_before_grant).map_or(0, |daemon| daemon.started_at);
        service.is_exempt || service.started_by_hand_at.is_some_and(|at| at >= probed_at)
    }

    pub(super) fn check_start_limit(&mut self, action: &CheckedAction<'_>) {
        let other_hosts = self.other_running_hosts(action, false);
        let limit_of = |clone: &&CloneMeta| if clone.globally_unique { 1 } else { clone.max as usize };
        let limit = action.clone_limits().iter().map(limit_of).max().unwrap_or(1);
        if other_hosts.len() + 1 > limit {
            self.report_violation(
                Invariant::Limits,
                format!("{} while it runs on n{other_hosts:?}", action.description),
            );
        }
    }

    pub(super) fn check_promote_limit(&mut self, action: &CheckedAction<'_>) {
        let other_hosts = self.other_running_hosts(action, true);
        let limit = action.clone_limits().iter().filter_map(|clone| clone.promoted_max).max().unwrap_or(1) as usize;
        if other_hosts.len() + 1 > limit {
            self.report_violation(
                Invariant::Limits,
                format!("{} while it is promoted on n{other_hosts:?}", action.description),
            );
        }
    }
}

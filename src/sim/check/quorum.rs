//! Checks that a node without a quorum promotes, migrates and reloads nothing, and that it stops the services that need
//! a quorum before a deadline.

use super::{CheckedAction, Invariant};
use crate::world::Sim;
use crate::world::agents::{RunningService, ServiceId, is_claim_for_service};
use hafen_model::{ActionKind, QuorumLoss};
use hafen_state::OverrideKind;

/// The time within which a node without a majority must stop the services that need a quorum, in ms. It allows for
/// detecting the loss, and for three dependent services that take three seconds each to stop.
const QUORUM_LOSS_STOP_DEADLINE_MS: u64 = 14_000;
/// The time for which a restarted daemon tries to join before it stops services, in ms.
const JOIN_TIMEOUT_MS: u64 = 10_000;

impl Sim {
    pub(super) fn check_action_has_quorum(&mut self, action: &CheckedAction<'_>) {
        let kind = action.request.kind;
        let is_migration = matches!(kind, ActionKind::MigrateTo | ActionKind::MigrateFrom);
        let needs_quorum = is_migration || matches!(kind, ActionKind::Promote | ActionKind::Reload);
        if action.is_isolated && needs_quorum {
            self.report_violation(Invariant::Quorum, format!("{} without a quorum", action.description));
        }
    }

    /// Checks all hosts without a majority. Called once per heartbeat interval.
    pub fn check_isolated_hosts(&mut self) {
        for host in 0..self.hosts.len() {
            let has_stalled_disk = self.hosts[host].disk_stalled_until_ms > self.now_ms;
            if has_stalled_disk || (self.pair.is_none() && !self.has_majority(host)) {
                self.ignore_recent_manual_moves(host, self.now_ms);
            }
            // `pair::checks` has the rule for pairs.
            let is_checked = self.pair.is_none() && self.is_daemon_responsive(host) && self.hosts[host].is_voter;
            if !is_checked || self.hears_majority(host) {
                self.checker.without_majority_since_ms.remove(&host);
                continue;
            }
            let has_joined = self.hosts[host].daemon.as_ref().is_some_and(|daemon| {
                let own_node = self.states[daemon.state_index].nodes.get(&self.hosts[host].name);
                own_node.is_some_and(|node| node.incarnation.boot == daemon.incarnation.boot)
            });
            if !has_joined {
                // A boot has no services until it has joined the cluster, so restart the deadline.
                self.checker.without_majority_since_ms.insert(host, self.now_ms);
                continue;
            }
            let majority_lost_at_ms = *self.checker.without_majority_since_ms.entry(host).or_insert(self.now_ms);
            self.ignore_recent_manual_moves(host, majority_lost_at_ms);
            let is_in_maintenance = self.hosts[host].daemon.as_ref().is_some_and(|daemon| {
                let overrides = &self.states[daemon.state_index].overrides;
                overrides.values().any(|entry| matches!(entry.kind, OverrideKind::Maintenance))
            });
            if is_in_maintenance {
                // A daemon stops nothing during maintenance, so restart the deadline.
                self.checker.without_majority_since_ms.insert(host, self.now_ms);
                continue;
            }
            if self.now_ms - majority_lost_at_ms <= QUORUM_LOSS_STOP_DEADLINE_MS
                || self.hosts[host].is_ignored_by_checkers()
            {
                continue;
            }
            let machine = &self.hosts[host];
            // Skip the check if a service on this host may keep running without a quorum. That service may depend on
            // the host's other services, so they may keep running too.
            if machine.services.values().any(|service| service.definition.resource.quorum_loss != QuorumLoss::Stop)
                || self.has_claim_surviving_quorum_loss(host)
            {
                continue;
            }
            // A daemon that has learned of the expiry gets these claims back only when it has returned.
            let knows_of_expiry = machine
                .daemon
                .as_ref()
                .is_some_and(|daemon| self.states[daemon.state_index].lease_expiry(&machine.name).is_some());
            let still_running_service = machine.services.iter().find(|(id, service)| {
                let has_no_claim = knows_of_expiry && self.is_allowed_copy(host, id);
                !service.is_outside_cluster_control() && !self.is_unnoticed_move(host, id, service) && !has_no_claim
            });
            // A daemon that started a short time ago has not had enough time to stop everything.
            let is_daemon_new = machine.daemon.as_ref().is_some_and(|daemon| {
                self.now_ms - daemon.started_at_ms < JOIN_TIMEOUT_MS + QUORUM_LOSS_STOP_DEADLINE_MS
            });
            let has_unreliable_stop = self.checker.services_with_stop_faults.iter().any(|(other, _)| *other == host);
            if let Some((service_id, _)) = still_running_service
                && !is_daemon_new
                && !has_unreliable_stop
            {
                let message = format!(
                    "{service_id} runs on n{} after {} ms without a quorum",
                    host + 1,
                    self.now_ms - majority_lost_at_ms
                );
                self.report_violation(Invariant::Quorum, message);
            }
        }
    }

    fn hears_majority(&self, host: usize) -> bool {
        let reachable_voters = self.voters().filter(|voter| {
            *voter == host || (self.heartbeats_reach(*voter, host) && self.is_daemon_responsive(*voter))
        });
        self.is_majority(reachable_voters.count())
    }

    /// Whether a host, by its local state, holds a claim on a resource whose `quorumLoss` policy is not `Stop`.
    fn has_claim_surviving_quorum_loss(&self, host: usize) -> bool {
        let machine = &self.hosts[host];
        let Some(daemon) = &machine.daemon else { return false };
        let local_state = &self.states[daemon.state_index];
        local_state.claims_on(&machine.name).any(|(_, claim)| {
            let definition = local_state.definitions.get(&claim.definition);
            definition.is_some_and(|definition| definition.resource.quorum_loss != QuorumLoss::Stop)
        })
    }

    /// Only a monitor on the previous host shows a move by hand, and that host may have been lost before it could report.
    fn is_unnoticed_move(&self, host: usize, id: &ServiceId, service: &RunningService) -> bool {
        let state = self.newest_state();
        let mut claims = state.claims_on(&self.hosts[host].name);
        service.moved_by_hand_at_ms.is_some()
            && !claims.any(|(key, claim)| is_claim_for_service(state, &key.instance, claim, id))
    }
}

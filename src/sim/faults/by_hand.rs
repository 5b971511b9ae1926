//! Simulates an admin who starts or migrates a service without telling the cluster.

use crate::world::Sim;
use crate::world::agents::{RunningService, ServiceId};
use hafen_model::{NodeRole, ResourceId};
use hafen_state::query::definition_of;
use hafen_state::{Feature, Membership};
use std::sync::Arc;

/// The time in which the cluster notices that an admin has moved a service by hand, in ms. It allows for one monitor
/// and probes on all nodes.
const MANUAL_MOVE_DETECTION_MS: u64 = 8_000;

impl Sim {
    pub(super) fn start_by_hand(&mut self, host: usize, resource: &ResourceId) {
        let Some(service_id) = self.spec_service_id(resource) else { return };
        let Some(definition) = definition_of(&self.spec, resource).map(Arc::new) else { return };
        // The cluster never probes a witness, so it could not find the service there.
        let is_probed = self.spec.nodes.get(&self.hosts[host].name).is_some_and(|node| node.role != NodeRole::Witness);
        if self.hosts[host].is_up && is_probed {
            let service =
                RunningService { started_by_hand_at_ms: Some(self.now_ms), ..RunningService::new(definition) };
            self.hosts[host].services.entry(service_id.clone()).or_insert(service);
            // The cluster notices a manual move only because the service is missing at its source.
            for machine in &mut self.hosts {
                if let Some(service) = machine.services.get_mut(&service_id)
                    && service.moved_by_hand_at_ms.is_some()
                {
                    service.started_by_hand_at_ms = Some(self.now_ms);
                }
            }
        }
    }

    /// An admin migrates a running service without telling the cluster.
    pub(super) fn move_by_hand(&mut self, resource: &ResourceId, destination_host: usize) {
        let Some(service_id) = self.spec_service_id(resource) else { return };
        // Only hafen can migrate an address.
        let document = self.spec.resources.get(resource);
        let is_migratable =
            document.is_some_and(|resource| resource.migratable && resource.floating_address().is_none());
        let state = self.newest_state();
        let [source_host] = self.hosts_running(&service_id)[..] else { return };
        let can_move = is_migratable
            && source_host != destination_host
            && self.allows_manual_move(source_host, &service_id)
            && self.allows_manual_move(destination_host, &service_id);
        let is_claimed_at_source = state.claims_of(resource).all(|(key, claim)| {
            key.node == self.hosts[source_host].name && claim.is_running() && key.instance.number.is_none()
        });
        if !can_move
            || !is_claimed_at_source
            || !state.has(Feature::MigrationRecovery)
            || !self.can_reach(source_host, destination_host)
        {
            return;
        }
        if let Some(service) = self.hosts[source_host].services.remove(&service_id) {
            let moved_at_ms = Some(self.now_ms.max(self.hosts[source_host].agent_exec_fails_until_ms));
            self.hosts[destination_host]
                .services
                .insert(service_id.clone(), RunningService { moved_by_hand_at_ms: moved_at_ms, ..service });
            self.checker.record_migration(source_host, destination_host, &service_id);
            self.checker.record_service_death(source_host, &service_id);
        }
    }

    /// Makes the checkers ignore services that an admin moved to `host` by hand shortly before `lost_at_ms`. The cluster
    /// could not have noticed such a move, because only the next monitor on the previous host would show it.
    pub fn ignore_recent_manual_moves(&mut self, host: usize, lost_at_ms: u64) {
        // The report of the previous host and the probe that follows it each need a round trip.
        let delay_ms = self.hosts.iter().map(|host| host.extra_delay_ms).max().unwrap_or(0);
        let detection_ms = MANUAL_MOVE_DETECTION_MS + 4 * delay_ms;
        for service in self.hosts[host].services.values_mut() {
            service.is_ignored_by_checkers |=
                service.moved_by_hand_at_ms.is_some_and(|at| lost_at_ms < at + detection_ms);
        }
    }

    /// Whether a host can be the source or destination of a manual migration. No agent may be acting on the service
    /// there, and the cluster must be able to probe the host. The cluster does not probe a node that has no running
    /// daemon or may not run resources.
    fn allows_manual_move(&self, host: usize, service_id: &ServiceId) -> bool {
        let machine = &self.hosts[host];
        let Some(node) = self.newest_state().nodes.get(&machine.name) else { return false };
        node.membership == Membership::Online
            && node.incarnation.boot == self.boot_id(host)
            && self.spec.nodes.get(&machine.name).is_some_and(|node| node.role.runs_resources())
            && self.is_log_participant(host)
            && !machine.running_actions.values().any(|action| action.service_id() == *service_id)
    }
}

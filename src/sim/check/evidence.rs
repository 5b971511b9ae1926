//! Checks that all evidence is true: a service whose claim has ended does not run, and a boot that was proven off is
//! off.

use super::{Invariant, accepted_commands};
use crate::world::Sim;
use crate::world::agents::instance_service_id;
use hafen_model::ResourceId;
use hafen_state::{Command, Entry, Refusal, State};

/// Whether a commit has removed an unmanaged resource. Its services go on running without the cluster.
fn was_removed_while_unmanaged(state_before: &State, state_after: &State, resource: &ResourceId) -> bool {
    let was_unmanaged =
        state_before.spec().and_then(|spec| spec.resources.get(resource)).is_some_and(|document| !document.managed);
    was_unmanaged && state_after.spec().is_none_or(|spec| !spec.resources.contains_key(resource))
}

impl Sim {
    pub(super) fn check_ended_claims_not_running(&mut self, state_before: &State, state: &State) {
        self.track_services_after_expiry(state_before, state);
        for (key, claim) in &state_before.claims {
            if state.claims.get(key).is_some_and(|new_claim| new_claim.epoch == claim.epoch) {
                continue;
            }
            let host = self.host_index(&key.node);
            let is_same_boot = self.hosts[host].is_up && self.boot_id(host) == claim.incarnation.boot;
            let Some(definition) = state_before.definitions.get(&claim.definition) else { continue };
            let service_id = instance_service_id(&key.instance, definition);
            if was_removed_while_unmanaged(state_before, state, &key.instance.resource) {
                // Treat the abandoned service as if an admin had started it at time 0, before any daemon ran. The
                // cluster must then find it with a probe before it starts the service anywhere else.
                self.hosts[host]
                    .services
                    .entry(service_id)
                    .and_modify(|service| service.started_by_hand_at_ms = Some(0));
                continue;
            }
            let is_running =
                self.hosts[host].services.get(&service_id).is_some_and(|service| !service.is_outside_cluster_control());
            if is_same_boot
                && is_running
                && !self.hosts[host].is_ignored_by_checkers()
                && !self.is_allowed_copy(host, &service_id)
            {
                self.report_violation(Invariant::Evidence, format!("the claim on {key} ended although it runs there"));
            }
        }
    }

    /// A node that has left probes nothing, although its daemon may still wait for its vote to be taken.
    pub(super) fn ignore_manual_moves_to_leaving_nodes(&mut self, entry: &Entry, answers: &[Result<(), Refusal>]) {
        for command in accepted_commands(entry, answers) {
            if let Command::Leave { node, .. } = command {
                let host = self.host_index(node);
                self.ignore_recent_manual_moves(host, self.now_ms);
            }
        }
    }

    /// Checks the exit of a daemon. If `is_clean_exit` is set, the daemon has reported that all its services are
    /// stopped, and that must be true.
    pub fn check_daemon_exit(&mut self, host: usize, is_clean_exit: bool) {
        self.ignore_recent_manual_moves(host, self.now_ms);
        let running_services =
            self.hosts[host].services.iter().filter(|(_, service)| !service.is_outside_cluster_control());
        let running_services: Vec<_> = running_services.map(|(service_id, _)| service_id.to_string()).collect();
        if is_clean_exit && !running_services.is_empty() {
            self.report_violation(
                Invariant::Evidence,
                format!("n{} left while {running_services:?} run there", host + 1),
            );
        }
    }

    pub(super) fn check_fenced_boots_are_off(&mut self, state: &State) {
        for host in 0..self.hosts.len() {
            let boot = self.boot_id(host);
            let is_fenced =
                state.nodes.get(&self.hosts[host].name).is_some_and(|node| node.fenced_boots.contains(&boot));
            if !is_fenced || !self.hosts[host].is_up || self.hosts[host].is_ignored_by_checkers() {
                continue;
            }
            // A node whose watchdog lease has expired may still be up, provided that it has stopped all services. It
            // resets itself once it learns of the expiry.
            let has_lease_expired = state.nodes[&self.hosts[host].name].lease_expired_boot.as_ref() == Some(&boot);
            let has_services = self.hosts[host].services.values().any(|service| !service.is_outside_cluster_control());
            if !has_lease_expired || has_services {
                self.report_violation(Invariant::Evidence, format!("{boot} was proven off, but it is not"));
            }
        }
    }
}

//! The one exception to "nothing runs twice": a stateless service may outlive its claim on a node whose lease has
//! expired, or that has failed to stop it. Its address may not, unless the whole machine is paused.

use crate::check::Invariant;
use crate::world::Sim;
use crate::world::agents::{ServiceId, instance_service_id};
use hafen_model::ActionKind;
use hafen_state::{Command, LeaseCommand, OperationReport, State};

impl Sim {
    /// Records which services may outlive their claims. It asks the manifests, and not the leases in the state.
    pub fn track_expired_leases(&mut self, state_before: &State, command: &Command) {
        let (node, is_expiry) = match command {
            Command::Lease(LeaseCommand::Expire { node, .. }) => (node, true),
            Command::Release { key, .. } => (&key.node, false),
            Command::Report(report) => return self.track_failed_stop(state_before, report),
            _ => return,
        };
        let host = self.host_index(node);
        let Some(spec) = state_before.spec() else { return };
        for (key, claim) in state_before.claims_on(node) {
            let Some(definition) = state_before.definitions.get(&claim.definition) else { continue };
            let service_id = instance_service_id(&key.instance, definition);
            let resource = &key.instance.resource;
            let is_stateless = spec.stateless.contains(resource) || !spec.resources.contains_key(resource);
            if is_expiry && is_stateless && !state_before.is_unmanaged_on(resource, node) {
                self.allow_address_of_paused_machine(host, &service_id);
                self.checker.record_service_death(host, &service_id);
                self.checker.services_with_expired_lease.insert((host, service_id));
            } else if matches!(command, Command::Release { key: released, .. } if released == key) {
                self.checker.services_with_expired_lease.remove(&(host, service_id));
            }
        }
    }

    /// Its clock stands still, and so does the lifetime of the address.
    fn allow_address_of_paused_machine(&mut self, host: usize, service_id: &ServiceId) {
        let machine = &mut self.hosts[host];
        if let Some(service) = machine.services.get_mut(service_id) {
            service.is_ignored_by_checkers |=
                service.expires_at_ms.is_some() && machine.machine_paused_until_ms > self.now_ms;
        }
    }

    fn track_failed_stop(&mut self, state_before: &State, report: &OperationReport) {
        let key = &report.key;
        let Some(spec) = state_before.spec() else { return };
        let Some(claim) = state_before.claims.get(key) else { return };
        let Some(definition) = state_before.definitions.get(&claim.definition) else { return };
        let host = self.host_index(&key.node);
        let service_id = instance_service_id(&key.instance, definition);
        if report.action == ActionKind::Stop
            && claim.failure.is_some()
            && spec.devices.is_empty()
            && spec.stateless.contains(&key.instance.resource)
            && definition.resource.floating_address().is_none()
            && let Some(service) = self.hosts[host].services.get_mut(&service_id)
        {
            service.is_ignored_by_checkers = true;
        }
    }

    /// A lease that has expired earlier also covers what a commit or the end of a maintenance has just made stateless.
    pub fn track_services_after_expiry(&mut self, state_before: &State, state: &State) {
        let Some(spec) = state.spec() else { return };
        for (key, claim) in state_before.claims.iter().filter(|(key, _)| state.lease_expiry(&key.node).is_some()) {
            let Some(definition) = state_before.definitions.get(&claim.definition) else { continue };
            let resource = &key.instance.resource;
            if spec.stateless.contains(resource) && !state.is_unmanaged_on(resource, &key.node) {
                let (host, service_id) = (self.host_index(&key.node), instance_service_id(&key.instance, definition));
                self.allow_address_of_paused_machine(host, &service_id);
                // An address without a lifetime keeps its claim.
                let has_expired = definition.resource.floating_address().is_none() || !state.claims.contains_key(key);
                if has_expired && !self.has_lost_lease_of(host, &service_id) {
                    self.checker.record_service_death(host, &service_id);
                    self.checker.services_with_expired_lease.insert((host, service_id));
                }
            }
        }
    }

    /// Whether a host may still act on a service under a claim that has expired.
    pub fn has_lost_lease_of(&self, host: usize, service_id: &ServiceId) -> bool {
        self.checker.services_with_expired_lease.contains(&(host, service_id.clone()))
    }

    /// Whether what runs on this host is an allowed second copy.
    pub fn is_allowed_copy(&self, host: usize, service_id: &ServiceId) -> bool {
        let service = self.hosts[host].services.get(service_id);
        self.has_lost_lease_of(host, service_id)
            && service.is_none_or(|service| service.definition.resource.floating_address().is_none())
    }

    pub(super) fn check_address_is_unique(&mut self, host: usize, service_id: &ServiceId) {
        let mut hosts = self.hosts_running(service_id);
        hosts.retain(|host| {
            let machine = &self.hosts[*host];
            !machine.is_ignored_by_checkers() && !machine.services[service_id].is_outside_cluster_control()
        });
        if hosts.len() > 1 {
            self.report_violation(
                Invariant::InstanceLimits,
                format!("n{} adds {service_id}, which another host has", host + 1),
            );
        }
    }
}

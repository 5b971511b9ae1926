//! The lifetimes of floating addresses in the kernel, as `agent::address::leases` sets them.

use crate::world::agents::{RunningAction, ServiceId};
use crate::world::{Sim, SimEvent};
use hafen_model::ActionKind;
use hafen_model::spec::stateless::{AddressLifetime, valid_seconds};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Linux removes an address at most this late.
const MAX_EXPIRY_DELAY_MS: u64 = 1_100;

impl RunningAction {
    /// The address that this action adds with a lifetime.
    pub fn leased_address(&self) -> Option<IpAddr> {
        if self.request.kind != ActionKind::Start || !self.request.is_leased {
            return None;
        }
        self.request.definition.resource.floating_address()
    }
}

impl Sim {
    pub fn set_address_lifetimes(&mut self, host: usize, lifetimes: BTreeMap<IpAddr, AddressLifetime>) {
        self.hosts[host].address_lifetimes = lifetimes;
        for service_id in Vec::from_iter(self.hosts[host].services.keys().cloned()) {
            self.renew_address(host, &service_id);
        }
    }

    /// Returns whether the service is an address that has got a lifetime.
    fn renew_address(&mut self, host: usize, service_id: &ServiceId) -> bool {
        let now = self.hosts[host].monotonic_clock(self.now_ms);
        let machine = &mut self.hosts[host];
        let Some(service) = machine.services.get_mut(service_id) else { return false };
        let Some(address) = service.definition.resource.floating_address() else { return false };
        let seconds = match machine.address_lifetimes.get(&address) {
            Some(AddressLifetime::Until(deadline)) => valid_seconds(*deadline, now),
            Some(AddressLifetime::Forever) => {
                service.expires_at_ms = None;
                None
            }
            None => None,
        };
        let Some(seconds) = seconds else { return false };
        let delay_ms = u64::from(seconds) * 1_000 + self.rng.range(0, MAX_EXPIRY_DELAY_MS);
        service.expires_at_ms = Some(self.now_ms + delay_ms);
        self.enqueue(delay_ms, SimEvent::AddressExpires { host, service_id: service_id.clone() });
        true
    }

    /// Gives an address that has just arrived its lifetime. Without a lease it does not arrive.
    pub fn add_leased_address(&mut self, host: usize, service_id: &ServiceId) {
        if self.renew_address(host, service_id) {
            self.check_address_is_unique(host, service_id);
        } else if self.hosts[host].services.remove(service_id).is_some() {
            self.checker.record_service_death(host, service_id);
        }
    }

    /// Whether the start of an address may continue now. None: its node does not expect a lease for it any more.
    pub fn has_lease_for(&self, host: usize, address: IpAddr) -> Option<bool> {
        let machine = &self.hosts[host];
        let AddressLifetime::Until(deadline) = machine.address_lifetimes.get(&address)? else { return None };
        Some(valid_seconds(*deadline, machine.monotonic_clock(self.now_ms)).is_some())
    }

    pub fn expire_address(&mut self, host: usize, service_id: &ServiceId) {
        let expires_at_ms = self.hosts[host].services.get(service_id).and_then(|service| service.expires_at_ms);
        if expires_at_ms.is_none_or(|at_ms| at_ms > self.now_ms) {
            return;
        }
        self.trace_step(|| format!("{service_id} expires on n{}", host + 1));
        self.hosts[host].services.remove(service_id);
        self.checker.record_service_death(host, service_id);
        self.report_service_death(host, service_id);
    }
}

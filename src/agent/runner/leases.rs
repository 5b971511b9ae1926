//! Runs `IPaddr2` for an address that has a lifetime.

use super::{ActionResult, AgentRunner, RunnerInner};
use crate::address::is_local;
use crate::secrets::DecryptedSecrets;
use hafen_model::spec::stateless::AddressLifetime;
use hafen_model::{ActionKind, AgentRequest, ExecStatus};
use std::collections::BTreeMap;
use std::net::IpAddr;

impl AgentRunner {
    /// Gives these addresses their lifetimes before it returns. No start with a lease can add any other address.
    pub fn set_address_lifetimes(&self, lifetimes: &BTreeMap<IpAddr, AddressLifetime>) {
        self.inner.address_leases.set_lifetimes(lifetimes);
    }
}

impl RunnerInner {
    pub(super) async fn run_ocf_with_lease(
        &self,
        request: &AgentRequest,
        provider: &str,
        name: &str,
        secrets: &DecryptedSecrets,
    ) -> ActionResult {
        let address = match request.definition.resource.floating_address() {
            Some(address) if request.is_leased => address,
            Some(_) | None => return self.run_ocf(request, provider, name, secrets, &[]).await,
        };
        if request.kind != ActionKind::Stop {
            return self
                .run_ocf(request, provider, name, secrets, &self.address_leases.agent_environment(address))
                .await;
        }
        self.address_leases.begin_stop(address);
        let mut result = self.run_ocf(request, provider, name, secrets, &[]).await;
        // The agent fails if the address expires just before it is deleted.
        if matches!(result.status, ExecStatus::Exited(1..)) && !is_local(address) {
            result = self.run_ocf(request, provider, name, secrets, &[]).await;
        }
        self.address_leases.end_stop(address);
        result
    }
}

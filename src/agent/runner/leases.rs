//! Runs `IPaddr2` for an address that has a lifetime, or that exists with another prefix length.

use super::{ActionResult, AgentRunner, RunnerInner};
use crate::address::{environment_for_other_prefix, is_local};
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
    /// Runs any OCF agent, with what `IPaddr2` needs in addition.
    pub(super) async fn run_ocf_with_lease(
        &self,
        request: &AgentRequest,
        provider: &str,
        name: &str,
        secrets: &DecryptedSecrets,
    ) -> ActionResult {
        let Some(address) = request.definition.resource.floating_address() else {
            return self.run_ocf(request, provider, name, secrets, &[]).await;
        };
        let mut env = existing_address_environment(request);
        if request.kind != ActionKind::Stop {
            if request.is_leased {
                env.extend(self.address_leases.agent_environment(address));
            }
            return self.run_ocf(request, provider, name, secrets, &env).await;
        }
        self.address_leases.begin_stop(address);
        let mut result = self.run_ocf(request, provider, name, secrets, &env).await;
        let env = existing_address_environment(request);
        // The agent fails if the address expires just before it is deleted.
        let has_expired = request.is_leased && matches!(result.status, ExecStatus::Exited(1..)) && !is_local(address);
        let has_second_prefix = result.status == ExecStatus::Exited(0) && !env.is_empty();
        if has_expired || has_second_prefix {
            result = self.run_ocf(request, provider, name, secrets, &env).await;
        }
        self.address_leases.end_stop(address);
        result
    }
}

fn existing_address_environment(request: &AgentRequest) -> Vec<(String, String)> {
    // The instances of a clone derive other addresses from `ip`, or share it on purpose.
    if request.kind == ActionKind::Start || request.definition.clone.is_some() {
        return Vec::new();
    }
    environment_for_other_prefix(&request.definition.resource)
}

//! Runs the actions of a floating address.
//!
//! hafen itself adds and removes an address that has only the basic parameters, and one with a lease, which the agent
//! would add without a lifetime. For any other, `IPaddr2` does that, and hafen adds what the agent lacks: it finds the
//! address with any prefix length, protects the node, and resets the connections before the address leaves.

use super::{ActionResult, AgentRunner, RunnerInner};
use crate::address::floating::{AddressError, FloatingAddresses};
use crate::gate::connections::{ConnectionFilter, PortFilter};
use crate::secrets::DecryptedSecrets;
use hafen_model::compat::QUOTED_OUTPUT_SEPARATOR;
use hafen_model::spec::address::AddressSettings;
use hafen_model::spec::stateless::AddressLifetime;
use hafen_model::{ActionKind, AgentRequest, ExecStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// What `IPaddr2` gets unless its resource says otherwise. From release 4.17 on, it would fail without a carrier, although
/// hafen moves an address only if another node has one.
const AGENT_DEFAULTS: [(&str, &str); 2] = [("check_link_status", "false"), ("preferred_lft", "0")];

impl AgentRunner {
    /// Gives these addresses their lifetimes before it returns. No start with a lease can add any other address.
    pub fn set_address_lifetimes(&self, lifetimes: &BTreeMap<IpAddr, AddressLifetime>) {
        self.inner.addresses.set_lifetimes(lifetimes);
    }
}

impl RunnerInner {
    pub(super) async fn run_address_action(
        &self,
        request: &AgentRequest,
        provider: &str,
        name: &str,
        secrets: &DecryptedSecrets,
    ) -> ActionResult {
        let resource = &request.definition.resource;
        let mut env = Vec::new();
        for (param, value) in AGENT_DEFAULTS.into_iter().filter(|(param, _)| !resource.params.contains_key(*param)) {
            env.push((format!("OCF_RESKEY_{param}"), value.to_owned()));
        }
        let run_agent = self.run_ocf(request, provider, name, secrets, &env);
        // The instances of a clone derive other addresses from `ip`, or share it on purpose.
        if request.definition.clone.is_some() && !request.is_leased {
            return run_agent.await;
        }
        let Some(settings) = resource.address_settings() else { return run_agent.await };
        let action = AddressAction { runner: self, request, settings };
        if request.is_leased || resource.is_basic_address() {
            return action.run_built_in().await;
        }
        action.run_with_agent(run_agent).await
    }
}

struct AddressAction<'a> {
    runner: &'a RunnerInner,
    request: &'a AgentRequest,
    settings: AddressSettings,
}

impl AddressAction<'_> {
    async fn run_built_in(&self) -> ActionResult {
        match self.request.kind {
            ActionKind::Start => self.add().await,
            ActionKind::Stop => {
                self.end_connections().await;
                self.remove().await
            }
            ActionKind::Probe | ActionKind::Monitor => self.look_up().await,
            ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::Notify
            | ActionKind::Reload
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom => ActionResult::unimplemented(self.request.kind),
        }
    }

    async fn run_with_agent(&self, run_agent: impl Future<Output = ActionResult>) -> ActionResult {
        if self.request.kind == ActionKind::Stop {
            self.end_connections().await;
            let result = run_agent.await;
            let removal = self.remove().await;
            return if result.status == ExecStatus::Exited(0) { removal } else { result };
        }
        let result = run_agent.await;
        match (self.request.kind, result.status) {
            (ActionKind::Probe | ActionKind::Monitor, ExecStatus::Exited(7)) => self.look_up().await,
            (ActionKind::Start | ActionKind::Monitor, ExecStatus::Exited(0)) => {
                self.protect_node().await;
                result
            }
            // The agent says only "Unable to find nic or netmask", and does not name the address.
            (ActionKind::Start, ExecStatus::Exited(_)) => match crate::address::missing_network(&self.settings) {
                Some(cause) => {
                    ActionResult { output: format!("{cause}{QUOTED_OUTPUT_SEPARATOR}\n{}", result.output), ..result }
                }
                None => result,
            },
            _ => result,
        }
    }

    async fn add(&self) -> ActionResult {
        let (started_at, is_leased) = (Instant::now(), self.request.is_leased);
        loop {
            match self.call_kernel(move |addresses, settings| addresses.add(settings, is_leased)).await {
                Ok(()) => break,
                Err(AddressError::LeaseNotRenewed) if started_at.elapsed() < self.request.timeout => {
                    tokio::time::sleep(LEASE_POLL_INTERVAL).await;
                }
                Err(error) => return ActionResult::failed(error),
            }
        }
        self.protect_node().await;
        ActionResult::succeeded()
    }

    async fn remove(&self) -> ActionResult {
        match self.call_kernel(FloatingAddresses::remove).await {
            Ok(()) => ActionResult::succeeded(),
            Err(error) => ActionResult::failed(error),
        }
    }

    async fn look_up(&self) -> ActionResult {
        match self.call_kernel(FloatingAddresses::is_present).await {
            Ok(true) => {
                // A probe may find an address that is not hafen's yet.
                if self.request.kind == ActionKind::Monitor {
                    self.protect_node().await;
                }
                ActionResult::succeeded()
            }
            Ok(false) => ActionResult::not_running(),
            Err(error) => ActionResult::not_run(error),
        }
    }

    /// An error changes no outcome, because the address serves its clients.
    async fn protect_node(&self) {
        if let Err(error) = self.call_kernel(FloatingAddresses::protect_node).await {
            tracing::warn!(resource = %self.request.instance, %error, "the address may become the source of connections");
        }
    }

    /// Resets the connections to the address. A client that waits for an answer would otherwise never learn that none will
    /// come. An error changes no outcome, because a failed stop would fence the node.
    async fn end_connections(&self) {
        let resource = &self.request.instance;
        if let Err(error) = self.call_kernel(FloatingAddresses::stop_receiving).await {
            tracing::warn!(%resource, %error, "cannot prepare the removal of the address");
        }
        let forwarded_ports: BTreeSet<u16> = self.runner.gates.rules.locally_delivered_ports(resource);
        let ports = PortFilter::Except(&forwarded_ports);
        if let Err(error) =
            (ConnectionFilter { address: Some(self.settings.address), ports, clients: &[] }).reset().await
        {
            tracing::warn!(%resource, %error, "cannot reset the connections to the address");
        }
    }

    /// The kernel may keep a request waiting while it configures another interface.
    async fn call_kernel<T: Send + 'static>(
        &self,
        call: impl FnOnce(&FloatingAddresses, &AddressSettings) -> Result<T, AddressError> + Send + 'static,
    ) -> Result<T, AddressError> {
        let (addresses, settings) = (Arc::clone(&self.runner.addresses), self.settings.clone());
        tokio::task::spawn_blocking(move || call(&addresses, &settings)).await.map_err(io::Error::from)?
    }
}

//! A floating address moves without breaking its connections.
//!
//! A stop *holds*: it drops new connections, lets the open ones end, and removes the address. The held clients repeat
//! their first packet, and reach the next node.
//!
//! A live migration *forwards*. The source removes the address, but still serves the connections that it has. The
//! destination adds the address, and sends their packets to the source. The source's stop then lets them end, while
//! new clients are already served by the destination. Where that is impossible, a migration holds too.
//!
//! Invariant: the agent has removed the address on the source before it adds it on the destination.

use super::{GatedAction, POLL_INTERVAL, lock};
use crate::address::{find_neighbor, is_local};
use crate::gate::connections::{ConnectionFilter, OpenConnections, PortFilter};
use crate::gate::{GateError, LocalDelivery, Ruleset};
use crate::haproxy;
use hafen_model::{ActionKind, AgentOutcome, AgentRequest};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long new clients may be held while open connections end.
const HOLD_LIMITS: CloseLimits = CloseLimits { idle: Duration::from_millis(500), busy: Duration::from_secs(5) };
/// While nobody is held, idle connections get this long for another request, whose response closes them without a race.
const FORWARDED_IDLE_TIME: Duration = Duration::from_secs(10);
/// The destination forwards for this much longer than `drain`, because the stop on the source begins later.
const FORWARDING_MARGIN: Duration = Duration::from_secs(10);

/// After which time the remaining connections are reset.
#[derive(Clone, Copy)]
struct CloseLimits {
    /// If none of them has a request in progress.
    idle: Duration,
    /// In any case.
    busy: Duration,
}

impl GatedAction<'_> {
    pub(super) async fn run_for_address(&self, address: IpAddr) -> AgentOutcome {
        match self.request.kind {
            ActionKind::Stop => self.stop_address(address).await,
            ActionKind::MigrateTo => self.hand_over(address).await,
            ActionKind::MigrateFrom => self.take_over(address).await,
            _ => self.runner.run_with_files(self.request).await,
        }
    }

    async fn stop_address(&self, address: IpAddr) -> AgentOutcome {
        if is_local(address) {
            self.close_connections(address, &[], HOLD_LIMITS).await;
        } else if !self.runner.gates.rules.locally_delivered_ports(&self.request.instance).is_empty() {
            let limits = CloseLimits { idle: FORWARDED_IDLE_TIME, busy: self.settings.gate.drain };
            self.close_connections(address, &[], limits).await;
        }
        let outcome = self.run_agent(ActionKind::Stop).await;
        self.remove_rules().await;
        outcome
    }

    async fn hand_over(&self, address: IpAddr) -> AgentOutcome {
        let instance = &self.request.instance;
        lock(&self.runner.gates.forwardings).remove(instance);
        // Only HAProxy is known to have the transparent sockets that work without the address.
        let (Some(source), Some(_)) =
            (find_neighbor(address, &self.settings.source_addresses), &self.settings.balancer)
        else {
            return self.stop_address(address).await;
        };
        let delivery = LocalDelivery { address, interface: source.interface, ports: self.settings.gate.ports.clone() };
        if self.check(self.runner.gates.rules.add_local_delivery(instance, delivery).await).is_none() {
            return self.stop_address(address).await;
        }
        // A node drops packets from the network that have its own address as their source. So the connections of
        // clients on these two nodes cannot be forwarded.
        let mut clients =
            [&self.settings.source_addresses[..], &self.settings.destination_addresses, &[address]].concat();
        clients.retain(|client| client.is_ipv4() == address.is_ipv4());
        self.close_connections(address, &clients, HOLD_LIMITS).await;
        let outcome = self.run_agent(ActionKind::Stop).await;
        if !outcome.succeeded(ActionKind::Stop) {
            self.remove_rules().await;
        }
        outcome
    }

    async fn take_over(&self, address: IpAddr) -> AgentOutcome {
        // If a previous daemon has added the address, it is unknown which connections have begun on this node.
        if !is_local(address)
            && let Some(source) = find_neighbor(address, &self.settings.source_addresses)
        {
            let lifetime = self.settings.gate.drain.saturating_add(FORWARDING_MARGIN);
            self.install_rules(Ruleset::Forward { address, previous_node: source.address }, lifetime).await;
            self.remove_forwarding_after(lifetime);
        }
        self.run_agent(ActionKind::Start).await
    }

    fn remove_forwarding_after(&self, delay: Duration) {
        let (runner, instance, epoch) = (Arc::clone(self.runner), self.request.instance.clone(), self.request.epoch);
        lock(&runner.gates.forwardings).insert(instance.clone(), epoch);
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let _guard = runner.gates.locks.lock(&instance).await;
            if lock(&runner.gates.forwardings).get(&instance) == Some(&epoch) {
                lock(&runner.gates.forwardings).remove(&instance);
                runner.gates.remove_rules(&instance).await;
            }
        });
    }

    /// Holds the new connections of these clients, or of all if there are none, and ends their open ones.
    async fn close_connections(&self, address: IpAddr, clients: &[IpAddr], limits: CloseLimits) {
        let filter =
            ConnectionFilter { address: Some(address), ports: PortFilter::Only(&self.settings.gate.ports), clients };
        let started_at = Instant::now();
        self.install_rules(Ruleset::Hold { address, clients }, self.max_duration()).await;
        let mut balancer_to_reload = self.settings.balancer.as_ref();
        while self.may_wait()
            && self.gets_packets(address)
            && started_at.elapsed() < limits.busy.min(self.settings.gate.drain)
        {
            match self.open_connections(filter).await {
                OpenConnections::None => return,
                OpenConnections::Quiet(open) if started_at.elapsed() >= limits.idle && self.are_idle(&open).await => {
                    break;
                }
                OpenConnections::Quiet(_) | OpenConnections::Busy => {}
            }
            // The first pause lets handshakes finish, so that their connections do not go to the new worker.
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(balancer) = balancer_to_reload.take() {
                self.check(haproxy::reload(balancer).await.map_err(GateError::Reload));
            }
        }
        self.check(filter.reset().await);
    }

    fn gets_packets(&self, address: IpAddr) -> bool {
        is_local(address) || lock(&self.runner.gates.served_elsewhere).contains(&self.request.instance.resource)
    }

    /// Whether HAProxy says that none of these clients waits for a response.
    async fn are_idle(&self, clients: &[SocketAddr]) -> bool {
        let Some(balancer) = &self.settings.balancer else { return false };
        let Some(active_clients) = haproxy::active_clients(balancer).await else { return false };
        !clients.iter().any(|client| active_clients.contains(client))
    }

    async fn run_agent(&self, kind: ActionKind) -> AgentOutcome {
        self.runner.run_with_files(&AgentRequest { kind, peer: None, ..self.request.clone() }).await
    }
}

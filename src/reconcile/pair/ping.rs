//! Pings the routers of a pair: at once when the peer falls silent, and regularly, so that a wrong address shows
//! in the status before it matters.

use super::PairEffect;
use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use crate::problems::LocalProblem;
use std::net::IpAddr;
use std::time::Duration;

const PING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default)]
pub(super) struct Pings {
    running: Option<Ping>,
    /// The last finished ping, and whether any address has answered it.
    finished: Option<(Ping, bool)>,
}

#[derive(Debug, Clone)]
struct Ping {
    addresses: Vec<IpAddr>,
    started_at: Duration,
}

impl Pings {
    /// Starts a ping if one is due. `needed_since` is when the peer fell silent.
    pub fn run(&mut self, cx: &Context, needed_since: Option<Duration>, out: &mut Output) {
        let addresses = configured_addresses(cx);
        self.finished.take_if(|(ping, _)| ping.addresses != addresses);
        let is_due = self.finished.as_ref().is_none_or(|(ping, _)| {
            Some(ping.started_at) < needed_since || cx.elapsed(ping.started_at) >= PING_INTERVAL
        });
        if is_due && self.running.is_none() && !addresses.is_empty() {
            self.running = Some(Ping { addresses: addresses.clone(), started_at: cx.now });
            out.emit(Effect::Pair(PairEffect::Ping { addresses }));
        }
    }

    pub fn record(&mut self, has_reached_any: bool) {
        if let Some(ping) = self.running.take() {
            self.finished = Some((ping, has_reached_any));
        }
    }

    /// Whether this node reaches any address, by a ping that began at `since` or later. None until such a ping has
    /// ended. True if there is nothing to ping.
    pub fn result_since(&self, cx: &Context, since: Duration) -> Option<bool> {
        if configured_addresses(cx).is_empty() {
            return Some(true);
        }
        let (ping, has_reached_any) = self.finished.as_ref()?;
        if ping.started_at >= since { Some(*has_reached_any) } else { None }
    }

    pub fn problem(&self, cx: &Context) -> Option<LocalProblem> {
        let Some((ping, false)) = &self.finished else { return None };
        Some(LocalProblem::PingFails { node: cx.node().clone(), addresses: ping.addresses.clone() })
    }
}

fn configured_addresses(cx: &Context) -> Vec<IpAddr> {
    match (cx.state.spec(), cx.state.pair_peer(cx.node())) {
        (Some(spec), Some(_)) => spec.cluster.routers(),
        _ => Vec::new(),
    }
}

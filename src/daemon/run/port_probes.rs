//! Probes the TCP ports of peers that are in trouble, so that `hafen status` can say why they do not answer.
//!
//! A healthy cluster sends no probes, and has no timer for them. No decision depends on the results.

use crate::shared::{Daemon, lock};
use crate::tasks::sleep_until_next_poll;
use futures_util::future::join_all;
use hafen_api::transport::backend::ClusterBackend;
use hafen_api::types::{LinkView, PortView};
use hafen_model::NodeId;
use hafen_net::PortState;
use hafen_state::Membership;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a round of probes begins.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A daemon that needs longer than this for a trivial request is too slow to take part in an election.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The results of the latest round of probes, by node and number of the link.
#[derive(Debug, Default)]
pub(crate) struct PortProbes(BTreeMap<(String, u32), ProbeResult>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ProbeResult {
    state: PortState,
    /// Whether heartbeats arrived on the link when the probe began.
    was_heard: bool,
}

impl PortProbes {
    /// The result for a link. None if its heartbeats have begun or ended since the probe, which makes it outdated.
    pub fn result_for(&self, link: &LinkView) -> Option<PortView> {
        let result =
            self.0.get(&(link.node.clone(), link.link)).filter(|result| result.was_heard == link.is_heard())?;
        Some(match result.state {
            PortState::Open => PortView::Open,
            PortState::NoAnswer => PortView::NoAnswer,
            PortState::Refused => PortView::Refused,
            PortState::TimedOut => PortView::TimedOut,
            PortState::Unreachable => PortView::Unreachable,
        })
    }
}

/// Runs rounds of probes until the daemon ends.
pub(crate) async fn probe_ports_periodically(daemon: Arc<Daemon>) {
    // Everything that `links_to_probe` reads.
    let mut link_changes = daemon.parts.heartbeats.changes();
    let mut log_views = daemon.log().watch_view();
    let mut awaited_members = daemon.log().watch_awaited_members();
    let mut states = daemon.log().watch_state();
    let mut reconciler_status = daemon.parts.reconciler_status.clone();
    loop {
        sleep_until_next_poll(PROBE_INTERVAL).await;
        let links = links_to_probe(&daemon);
        let is_healthy = links.is_empty();
        run_probes(&daemon, links).await;
        if is_healthy {
            tokio::select! {
                Ok(()) = link_changes.changed() => {}
                Ok(()) = log_views.changed() => {}
                Ok(()) = awaited_members.changed() => {}
                Ok(()) = states.changed() => {}
                Ok(()) = reconciler_status.changed() => {}
                else => return,
            }
        }
    }
}

/// Replaces the results of the previous round.
async fn run_probes(daemon: &Daemon, links: Vec<LinkView>) {
    let states = join_all(links.iter().map(|link| probe(daemon, link))).await;
    let mut results = BTreeMap::new();
    for (link, state) in links.into_iter().zip(states) {
        if let Some(state) = state {
            results.insert((link.node.clone(), link.link), ProbeResult { state, was_heard: link.is_heard() });
        }
    }
    let mut probes = lock(&daemon.port_probes);
    for (key @ (node, link), result) in &results {
        if probes.0.get(key) != Some(result) {
            tracing::info!(%node, link, tcp = ?result.state, heard = result.was_heard, "probed the port of a peer");
        }
    }
    *probes = PortProbes(results);
}

async fn probe(daemon: &Daemon, link: &LinkView) -> Option<PortState> {
    daemon.peers().probe(&NodeId::new(link.node.as_str()), link.link as usize, PROBE_TIMEOUT).await
}

/// The links to the peers that are silent or suspect, or that a lagging node must reach. Without a leader, all links.
fn links_to_probe(daemon: &Daemon) -> Vec<LinkView> {
    let links = daemon.links();
    if daemon.leadership().leader.is_none() {
        return links;
    }
    let state = daemon.state();
    let lags = daemon.parts.reconciler_status.borrow().lagging_nodes.clone();
    let is_in_trouble = |node: &str| match state.nodes.get(node).map(|member| member.membership) {
        Some(Membership::Suspect) => true,
        Some(Membership::Online | Membership::Joining) => {
            lags.iter().any(|lag| lag.to_node == node) || !links.iter().any(|link| link.node == node && link.up)
        }
        Some(Membership::Fenced | Membership::Left) | None => false,
    };
    links.iter().filter(|link| is_in_trouble(&link.node)).cloned().collect()
}

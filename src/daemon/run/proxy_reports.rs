//! Collects the statistics and certificates of the Balancers' HAProxy, for the status of this node.
//!
//! Invariant: the answer of a node is dropped as soon as it fails to answer again, so that no old figure looks current.

use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use futures_util::future::join_all;
use hafen_api::report::balancers::serving_node;
use hafen_model::{NodeId, ProxyReport, ResourceId};
use hafen_net::RequestRetryPolicy;
use hafen_state::State;
use hafen_state::port::Log;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A node without an address is asked only once in this many polls, because only its certificates are of interest.
const POLLS_PER_STANDBY_POLL: u32 = 8;

type NodeReports = BTreeMap<ResourceId, ProxyReport>;

pub(crate) async fn collect_periodically(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    for poll in (0..POLLS_PER_STANDBY_POLL).cycle() {
        // After the last Balancer was removed, one more round drops its reports.
        let has_reports = !daemon.collected_facts().proxy_reports.is_empty();
        if !has_reports && states.wait_for(|state| has_balancers(state)).await.is_err() {
            return;
        }
        collect(&daemon, poll == 0).await;
        sleep_until_next_poll(POLL_INTERVAL).await;
    }
}

pub(super) fn has_balancers(state: &State) -> bool {
    state.spec().is_some_and(|spec| !spec.balancing.balancers.is_empty())
}

async fn collect(daemon: &Daemon, includes_standbys: bool) {
    let state = daemon.log().state();
    let Some(spec) = state.spec() else { return };
    let balancers = &spec.balancing.balancers;
    let proxy_claims = balancers.keys().flat_map(|name| state.claims_of(name));
    let proxy_nodes: BTreeSet<&NodeId> =
        proxy_claims.map(|(key, _)| &key.node).filter(|node| state.is_online(node)).collect();
    let mut asked_nodes = proxy_nodes.clone();
    asked_nodes.retain(|node| {
        includes_standbys || balancers.values().any(|balancer| serving_node(&state, balancer) == Some(node))
    });
    let answers = peer::ask_all::<ReportProxies>(daemon, asked_nodes.iter().copied().collect(), &()).await;

    let reports = &mut daemon.collected_facts().proxy_reports;
    reports.retain(|node, _| proxy_nodes.contains(node) && !asked_nodes.contains(node));
    for report in reports.values_mut().flat_map(BTreeMap::values_mut) {
        report.servers = None;
        report.servers_by_proxy.clear();
    }
    reports.extend(answers);
}

pub(crate) struct ReportProxies;

impl PeerCall for ReportProxies {
    const PATH: &str = "/node/balancers/report";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Request = ();
    type Response = NodeReports;

    async fn answer(daemon: &Daemon, (): ()) -> NodeReports {
        let state = daemon.log().state();
        let Some(spec) = state.spec() else { return NodeReports::new() };
        let node = &daemon.node_config().name;
        let names: Vec<&ResourceId> =
            spec.balancing.balancers.keys().filter(|name| state.claim_on(name, node).is_some()).collect();
        let reports = join_all(names.iter().map(|name| hafen_agent::proxy_report(name))).await;
        names.into_iter().cloned().zip(reports).collect()
    }
}

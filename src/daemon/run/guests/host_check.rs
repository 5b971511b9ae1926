//! Checks this node as a host of guests: when an operator asks, when the needs of its guests change, and regularly.

use super::media::FetchOutcome;
use crate::shared::Daemon;
use hafen_agent::guest::host_check::{HostNeeds, check_host};
use hafen_model::spec::guest::SizeMib;
use hafen_model::{Digest, LogIndex, NodeId};
use hafen_state::port::Log;
use hafen_state::{GuestCommand, HostReport, State};
use std::time::Duration;
use tokio::sync::watch;

const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// A fault is looked at more often, so that `hafen status` soon shows that it is fixed.
const CHECK_INTERVAL_WITH_FAULTS: Duration = Duration::from_secs(30);
/// How long a requested check waits for the new attempt to fetch CD-ROMs. After that it reports the previous attempt.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Free space is reported again when it has changed by one part in this many.
const FREE_SPACE_PRECISION: u64 = 20;

/// What a check depends on. It is repeated when this changes.
#[derive(PartialEq)]
struct CheckInputs {
    spec: Digest,
    online_nodes: Vec<NodeId>,
    requested_at: LogIndex,
}

impl CheckInputs {
    /// None if no check is wanted: the cluster has no guests, and this node has answered the last request.
    fn read(state: &State, node: &NodeId) -> Option<Self> {
        let requested_at = state.guest_records.host_check_requested_at;
        let answered_at = state.guest_records.hosts.get(node).map(|report| report.requested_at).unwrap_or_default();
        if !state.is_online(node) || (state.spec()?.guests.all.is_empty() && answered_at >= requested_at) {
            return None;
        }
        let online_nodes = state.nodes.keys().filter(|node| state.is_online(node)).cloned().collect();
        Some(Self { spec: state.target.as_ref()?.spec, online_nodes, requested_at })
    }
}

pub(super) async fn check_host_periodically(daemon: &Daemon, mut fetch_outcomes: watch::Receiver<FetchOutcome>) {
    let node = &daemon.node_config().name;
    let mut states = daemon.log().watch_state();
    while states.wait_for(|state| CheckInputs::read(state, node).is_some()).await.is_ok() {
        let state = daemon.log().state();
        let (Some(inputs), Some(spec)) = (CheckInputs::read(&state, node), state.spec().cloned()) else { continue };
        let (needs, online_nodes) = (HostNeeds::new(&spec, node), inputs.online_nodes.clone());
        if !needs.cdroms.is_empty() {
            let has_fetched = fetch_outcomes.wait_for(|outcome| outcome.check_requested_at >= inputs.requested_at);
            let _ = tokio::time::timeout(FETCH_TIMEOUT, has_fetched).await;
        }
        let failed_fetches = fetch_outcomes.borrow_and_update().failures.clone();
        let check = tokio::task::spawn_blocking(move || check_host(&spec, &needs, &online_nodes, &failed_fetches));
        let Ok(report) = check.await else { return };
        let report = HostReport { requested_at: inputs.requested_at, ..report }.with_short_errors();
        let pause = if report.faults.is_empty() { CHECK_INTERVAL } else { CHECK_INTERVAL_WITH_FAULTS };
        if !state.guest_records.hosts.get(node).is_some_and(|recorded| says_the_same(recorded, &report)) {
            let boot = daemon.parts.boot.clone();
            super::propose(daemon, GuestCommand::ReportHost { node: node.clone(), boot, report }).await;
        }
        // If the log has ended, the next pass of the loop notices that.
        tokio::select! {
            _ = states.wait_for(|state| CheckInputs::read(state, node).as_ref() != Some(&inputs)) => {}
            Ok(()) = fetch_outcomes.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

fn says_the_same(recorded: &HostReport, report: &HostReport) -> bool {
    let is_close = |(a, b): (&SizeMib, &SizeMib)| a.0.abs_diff(b.0) <= a.0 / FREE_SPACE_PRECISION;
    (recorded.requested_at, &recorded.facts, &recorded.faults) == (report.requested_at, &report.facts, &report.faults)
        && recorded.free_space.keys().eq(report.free_space.keys())
        && recorded.free_space.values().zip(report.free_space.values()).all(is_close)
}

//! Collects from all nodes which services run with deleted libraries, for the status of this node.

use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use hafen_api::report::libraries::{DeletedLibraries, DeletedLibraryReports};
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;

const SCAN_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn collect_periodically(daemon: Arc<Daemon>) {
    loop {
        sleep_until_next_poll(SCAN_INTERVAL).await;
        let this_node = &daemon.node_config().name;
        let mut reports = DeletedLibraryReports::from([(this_node.clone(), scan_local_instances(&daemon).await)]);
        let state = daemon.log().state();
        let peers = state.nodes.keys().filter(|node| *node != this_node && state.is_online(node));
        reports.extend(peer::ask_all::<ReportDeletedLibraries>(&daemon, peers.collect(), &()).await);
        daemon.collected_facts().deleted_libraries = reports;
    }
}

/// The result of this node's last scan.
pub(crate) struct ReportDeletedLibraries;

impl PeerCall for ReportDeletedLibraries {
    const PATH: &str = "/node/libraries";
    const METHOD: PeerMethod = PeerMethod::Get;
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Request = ();
    type Response = Vec<DeletedLibraries>;

    async fn answer(daemon: &Daemon, (): ()) -> Vec<DeletedLibraries> {
        daemon.collected_facts().deleted_libraries.get(&daemon.node_config().name).cloned().unwrap_or_default()
    }
}

async fn scan_local_instances(daemon: &Daemon) -> Vec<DeletedLibraries> {
    let state = daemon.log().state();
    let mut report = Vec::new();
    for (key, claim) in state.claims_on(&daemon.node_config().name).filter(|(_, claim)| claim.is_running()) {
        let Some(resource) = state.spec().and_then(|spec| spec.resources.get(&key.instance.resource)) else { continue };
        let paths = daemon.runner().deleted_libraries(&key.instance, &resource.agent).await;
        if !paths.is_empty() {
            report.push(DeletedLibraries { instance: key.instance.clone(), epoch: claim.epoch, paths });
        }
    }
    report
}

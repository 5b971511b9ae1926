//! The tasks that look after guests and their host beside the reconciler. They may wait for a download or for a guest
//! that hangs, so they hold no lock that an action needs. In a cluster without guests they have no timer.

mod addresses;
mod host_check;
mod media;

use crate::shared::Daemon;
use hafen_model::ResourceId;
use hafen_state::port::Log;
use hafen_state::{Command, Feature, GuestCommand, GuestReport};
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) async fn look_after_guests(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    if states.wait_for(|state| state.has(Feature::ExtendedGuests)).await.is_err() {
        return;
    }
    let (fetch_sender, fetch_outcomes) = watch::channel(media::FetchOutcome::default());
    tokio::join!(
        addresses::report_addresses(&daemon),
        host_check::check_host_periodically(&daemon, fetch_outcomes),
        media::fetch_media(&daemon, fetch_sender),
        media::change_media(&daemon),
    );
}

/// Each task compares the log with what it sees in its next round, so a lost report is repeated then.
async fn propose(daemon: &Daemon, command: GuestCommand) {
    if let Err(error) = daemon.log().propose(vec![Command::Guest(command)]).await {
        tracing::info!(%error, "cannot record a report about guests yet");
    }
}

async fn report_guest(daemon: &Daemon, guest: &ResourceId, report: GuestReport) {
    let (node, boot) = (daemon.node_config().name.clone(), daemon.parts.boot.clone());
    propose(daemon, GuestCommand::Report { guest: guest.clone(), node, boot, report }).await;
}

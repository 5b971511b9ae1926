//! Changes the CD-ROMs of this node's running guests when a commit has changed them.

use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_model::ResourceId;
use hafen_model::spec::guest::DiskImage;
use hafen_state::port::Log;
use hafen_state::{GuestReport, State};
use std::time::Duration;

/// The pause after a failure, unless a commit changes the wanted CD-ROMs before.
const RETRY_PAUSE: Duration = Duration::from_secs(300);

pub(super) async fn change_media(daemon: &Daemon) {
    let mut states = daemon.log().watch_state();
    while states.wait_for(|state| !pending_changes(daemon, state).is_empty()).await.is_ok() {
        let changes = pending_changes(daemon, &daemon.log().state());
        join_all(changes.iter().map(|(guest, cdroms)| change(daemon, guest, cdroms))).await;
        // The time limit ends the pause, and a closed channel ends the loop.
        let _ =
            tokio::time::timeout(RETRY_PAUSE, states.wait_for(|state| pending_changes(daemon, state) != changes)).await;
    }
}

fn pending_changes(daemon: &Daemon, state: &State) -> Vec<(ResourceId, Vec<DiskImage>)> {
    let node = &daemon.node_config().name;
    let guests = state.started_guests.keys();
    guests.filter_map(|name| Some((name.clone(), state.cdroms_to_insert(name, node)?.to_vec()))).collect()
}

async fn change(daemon: &Daemon, guest: &ResourceId, cdroms: &[DiskImage]) {
    if let Err(error) = daemon.runner().change_guest_media(guest, cdroms.to_vec()).await {
        tracing::warn!(%guest, %error, "cannot change the CD-ROMs");
        super::report_guest(daemon, guest, GuestReport::MediaChangeFailed(error.to_string())).await;
    }
}

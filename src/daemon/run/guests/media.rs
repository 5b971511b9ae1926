//! Fetches the CD-ROMs of the guests that may run on this node, and changes those of its running guests after a commit.

use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_model::ResourceId;
use hafen_model::spec::guest::DiskImage;
use hafen_state::port::Log;
use hafen_state::{GuestReport, State};
use std::time::Duration;

/// The pause after a failure, unless a commit changes the wanted CD-ROMs before.
const RETRY_PAUSE: Duration = Duration::from_secs(300);
/// The same for a guest that does not run here. It is long, because every host may download gigabytes in each attempt.
const FETCH_RETRY_PAUSE: Duration = Duration::from_secs(3600);

/// Fetches media early, so that a takeover neither waits for a download nor fails because the server is gone.
pub(super) async fn fetch_media(daemon: &Daemon) {
    let mut states = daemon.log().watch_state();
    while states.wait_for(|state| !needed_media(daemon, state).is_empty()).await.is_ok() {
        let media = needed_media(daemon, &daemon.log().state());
        for (guest, cdroms) in &media {
            if let Err(error) = daemon.runner().fetch_guest_media(guest, cdroms.clone()).await {
                tracing::warn!(%guest, %error, "cannot fetch the CD-ROMs");
            }
        }
        // The time limit ends the pause, and a closed channel ends the loop.
        let has_changed = states.wait_for(|state| needed_media(daemon, state) != media);
        let _ = tokio::time::timeout(FETCH_RETRY_PAUSE, has_changed).await;
    }
}

fn needed_media(daemon: &Daemon, state: &State) -> Vec<(ResourceId, Vec<DiskImage>)> {
    let Some(spec) = state.spec() else { return Vec::new() };
    let mut media = Vec::new();
    for (name, guest) in &spec.guests.all {
        let Some(file_set) = spec.files.of_resource(name) else { continue };
        if !guest.cdroms.is_empty() && file_set.eligible_nodes.contains_key(&daemon.node_config().name) {
            media.push((name.clone(), guest.cdroms.clone()));
        }
    }
    media
}

pub(super) async fn change_media(daemon: &Daemon) {
    let mut states = daemon.log().watch_state();
    while states.wait_for(|state| !pending_changes(daemon, state).is_empty()).await.is_ok() {
        let changes = pending_changes(daemon, &daemon.log().state());
        join_all(changes.iter().map(|(guest, cdroms)| change(daemon, guest, cdroms))).await;
        // The time limit ends the pause, and a closed channel ends the loop.
        let has_changed = states.wait_for(|state| pending_changes(daemon, state) != changes);
        let _ = tokio::time::timeout(RETRY_PAUSE, has_changed).await;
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

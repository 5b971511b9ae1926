//! Fetches the CD-ROMs of the guests that may run on this node, and changes those of its running guests after a commit.

use crate::shared::Daemon;
use futures_util::future::join_all;
use hafen_agent::guest::host_check::FailedFetch;
use hafen_model::spec::guest::DiskImage;
use hafen_model::{LogIndex, ResourceId};
use hafen_state::{GuestReport, State};
use std::time::Duration;
use tokio::sync::watch;

/// The pause after a failure, unless a commit changes the wanted CD-ROMs or an operator checks the hosts before.
const RETRY_PAUSE: Duration = Duration::from_secs(300);
/// The same for a guest that does not run here. It is long, because every host may download gigabytes in each attempt.
const FETCH_RETRY_PAUSE: Duration = Duration::from_secs(3600);

type MediaByGuest = Vec<(ResourceId, Vec<DiskImage>)>;

/// The outcome of the last attempt to fetch all CD-ROMs.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct FetchOutcome {
    /// The last `hafen vm check` before the attempt began.
    pub check_requested_at: LogIndex,
    pub failures: Vec<FailedFetch>,
}

/// Watches the log for media that need work.
struct MediaWatch {
    find_media: fn(&Daemon, &State) -> MediaByGuest,
    retry_pause: Duration,
    previous: MediaByGuest,
    check_requested_at: LogIndex,
}

impl MediaWatch {
    fn new(find_media: fn(&Daemon, &State) -> MediaByGuest, retry_pause: Duration) -> Self {
        Self { find_media, retry_pause, previous: Vec::new(), check_requested_at: LogIndex::default() }
    }

    /// Waits for media, and returns the same ones again only after the pause. None if the log has ended.
    async fn next(&mut self, daemon: &Daemon) -> Option<MediaByGuest> {
        let find_media = self.find_media;
        let mut states = daemon.log().watch_state();
        // Both a timeout and a change end the pause. The next wait notices a closed channel.
        let has_changed = states.wait_for(|state| {
            state.guest_records.host_check_requested_at != self.check_requested_at
                || find_media(daemon, state) != self.previous
        });
        let _ = tokio::time::timeout(self.retry_pause, has_changed).await;
        let state = states.wait_for(|state| !find_media(daemon, state).is_empty()).await.ok()?.clone();
        self.previous = find_media(daemon, &state);
        self.check_requested_at = state.guest_records.host_check_requested_at;
        Some(self.previous.clone())
    }
}

/// Fetches media early, so that a takeover neither waits for a download nor fails because the server is gone.
pub(super) async fn fetch_media(daemon: &Daemon, outcomes: watch::Sender<FetchOutcome>) {
    let mut watch = MediaWatch::new(needed_media, FETCH_RETRY_PAUSE);
    while let Some(media) = watch.next(daemon).await {
        let mut failures = Vec::new();
        for (guest, cdroms) in media {
            for image in cdroms {
                if let Err(error) = daemon.runner().fetch_guest_media(&guest, vec![image.clone()]).await {
                    tracing::warn!(%guest, %error, "cannot fetch a CD-ROM");
                    failures.push(FailedFetch { image, error: error.to_string() });
                }
            }
        }
        outcomes.send_replace(FetchOutcome { check_requested_at: watch.check_requested_at, failures });
    }
}

fn needed_media(daemon: &Daemon, state: &State) -> MediaByGuest {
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
    let mut watch = MediaWatch::new(pending_changes, RETRY_PAUSE);
    while let Some(changes) = watch.next(daemon).await {
        join_all(changes.iter().map(|(guest, cdroms)| change(daemon, guest, cdroms))).await;
    }
}

fn pending_changes(daemon: &Daemon, state: &State) -> MediaByGuest {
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

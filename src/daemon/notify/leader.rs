//! The leader's part: it reports changes of health, delivers the outbox of the log, and calls the dead man's switch.

use super::debounce::Debounce;
use super::{POLL_INTERVAL, next_round, send};
use crate::serve::viewer::viewer_status;
use crate::shared::Daemon;
use hafen_api::report::notifications::{WarningWatch, health_change};
use hafen_api::report::overview::map::placement_table_view;
use hafen_api::report::overview::outages::{interrupted_resource, outages};
use hafen_api::transport::backend::ClusterBackend;
use hafen_net::clock::time_since_boot;
use hafen_state::notifications::NotificationCommand;
use hafen_state::port::Log;
use hafen_state::{Command, Feature};
use std::sync::Arc;
use std::time::Duration;

/// How long a change of health must last. A new leader needs some of this time to learn what is lost.
const HEALTH_CHANGE_DELAY: Duration = Duration::from_secs(5);
/// This covers the time between two looks at the status, and that before the first look of a new leader.
const RECENT_EVENT_MS: u64 = 5_000;
const MAX_RECENT_EVENTS: usize = 2_000;

pub(super) async fn report_health_changes(daemon: &Arc<Daemon>) {
    while next_round(daemon).await.is_some() {
        if should_watch_health(daemon) {
            watch_health(daemon).await;
        }
    }
}

fn should_watch_health(daemon: &Daemon) -> bool {
    is_leader(daemon) && daemon.state().notifications.outbox.has_receivers()
}

async fn watch_health(daemon: &Arc<Daemon>) {
    let mut status_changes = daemon.api_cache.subscribe();
    let mut debounce = Debounce::new(HEALTH_CHANGE_DELAY);
    let mut change = None;
    let (mut warning_watch, mut warnings) = (WarningWatch::default(), Vec::new());
    let mut down_services = daemon.state().notifications.reported_outages.clone();
    while should_watch_health(daemon) {
        if status_changes.borrow_and_update().has_changed() {
            let Ok(status) = viewer_status(daemon).await else { return };
            let state = daemon.state();
            if state.has(Feature::OutageNotifications) {
                let events = daemon.events().newest(MAX_RECENT_EVENTS);
                let recent_events =
                    events.iter().filter(|event| event.at_ms + RECENT_EVENT_MS >= daemon.log_clock_ms());
                down_services.extend(recent_events.filter_map(interrupted_resource));
                down_services = outages(&placement_table_view(&state, &status), &state, &status, &down_services);
            }
            change = health_change(&status, &down_services, &state.notifications);
            if state.has(Feature::WarningNotifications) {
                warnings = status.warning_details;
            }
        }
        if debounce.has_lasted(change.is_some(), time_since_boot()) {
            commit_while_leader(daemon, change.take()).await;
        }
        let warning_change =
            warning_watch.change(&warnings, &daemon.state().notifications.reported_warnings, time_since_boot());
        commit_while_leader(daemon, warning_change).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn deliver_outbox(daemon: &Daemon) {
    while let Some(spec) = next_round(daemon).await {
        if is_leader(daemon) {
            let state = daemon.state();
            let clock_ms = || daemon.log_clock_ms();
            let attempts = send::send_due(daemon, &spec.cluster, &state.notifications.outbox, clock_ms).await;
            commit_while_leader(daemon, attempts.into_iter().map(NotificationCommand::Attempted)).await;
        }
    }
}

pub(super) async fn call_dead_mans_switch(daemon: &Daemon) {
    let mut last_call_at: Option<Duration> = None;
    while let Some(spec) = next_round(daemon).await {
        let Some(switch) = spec.cluster.notify.dead_mans_switch.as_ref().filter(|_| is_leader(daemon)) else {
            continue;
        };
        if last_call_at.is_some_and(|at| time_since_boot().saturating_sub(at) < switch.interval) {
            continue;
        }
        last_call_at = Some(time_since_boot());
        if let Err(error) = send::call_webhook(&switch.webhook, None).await {
            tracing::warn!(%error, "cannot call the dead man's switch");
        }
    }
}

/// Repeats the proposal until it has an answer. Otherwise a stalled log would make this node repeat its messages.
pub(super) async fn commit_while_leader(daemon: &Daemon, commands: impl IntoIterator<Item = NotificationCommand>) {
    let commands: Vec<Command> = commands.into_iter().map(Command::Notification).collect();
    while !commands.is_empty() && is_leader(daemon) {
        match daemon.log().propose_as_leader(daemon.leadership().term, commands.clone()).await {
            Ok(_) => return,
            Err(error) => tracing::info!(%error, "cannot record a notification yet"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_leader(daemon: &Daemon) -> bool {
    daemon.leadership().leader == Some(daemon.node())
}

//! Asks the agents of this node's guests for their addresses, and records changes in the log.

use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use futures_util::{StreamExt, stream};
use hafen_agent::guest::guest_agent;
use hafen_model::{Epoch, ResourceId};
use hafen_state::port::Log;
use hafen_state::{GuestReport, State};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two queries is a fraction of the time for which this node has run the guest, within these limits.
/// So addresses appear soon after a boot, and a guest without an agent costs little.
const MIN_QUERY_INTERVAL: Duration = Duration::from_secs(5);
const MAX_QUERY_INTERVAL: Duration = Duration::from_secs(300);
const UPTIME_PER_QUERY_INTERVAL: u32 = 8;
const MAX_CONCURRENT_QUERIES: usize = 4;

#[derive(Clone, Copy)]
struct QueryTimes {
    running_since: Instant,
    next_query_at: Instant,
}

pub(super) async fn report_addresses(daemon: &Daemon) {
    let mut states = daemon.log().watch_state();
    let mut times: BTreeMap<(ResourceId, Epoch), QueryTimes> = BTreeMap::new();
    while states.wait_for(|state| !local_guests(daemon, state).is_empty()).await.is_ok() {
        sleep_until_next_poll(MIN_QUERY_INTERVAL).await;
        let guests = local_guests(daemon, &daemon.log().state());
        times.retain(|guest, _| guests.contains(guest));
        let now = Instant::now();
        let mut queries = Vec::new();
        for (name, epoch) in guests {
            let first_times = QueryTimes { running_since: now, next_query_at: now + MIN_QUERY_INTERVAL };
            let times = times.entry((name.clone(), epoch)).or_insert(first_times);
            if times.next_query_at <= now {
                let pause = (now - times.running_since) / UPTIME_PER_QUERY_INTERVAL;
                times.next_query_at = now + pause.min(MAX_QUERY_INTERVAL);
                queries.push(query(daemon, name));
            }
        }
        stream::iter(queries).buffer_unordered(MAX_CONCURRENT_QUERIES).collect::<()>().await;
    }
}

fn local_guests(daemon: &Daemon, state: &State) -> Vec<(ResourceId, Epoch)> {
    let node = &daemon.node_config().name;
    let names = state.started_guests.keys().filter(|name| state.is_guest_idle_on(name, node));
    names.filter_map(|name| Some((name.clone(), state.claim_on(name, node)?.epoch))).collect()
}

async fn query(daemon: &Daemon, name: ResourceId) {
    let state = daemon.log().state();
    let Some(guest) = state.effective_guest_settings(&name).cloned() else { return };
    // An agent that does not answer says nothing about the addresses, so the last ones stay.
    let Ok(Ok(addresses)) = tokio::task::spawn_blocking(move || guest_agent::addresses(&guest)).await else {
        return;
    };
    if state.guest_record(&name).map_or(&[][..], |record| &record.addresses) != addresses {
        super::report_guest(daemon, &name, GuestReport::Addresses(addresses)).await;
    }
}

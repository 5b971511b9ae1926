//! Warns in `hafen status` before a disk or a link becomes too slow for the log.

use crate::shared::Daemon;
use crate::tasks::every;
use hafen_log::SustainedLatencies;
use hafen_model::NodeId;
use hafen_model::text::output::Message;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// From here on, an election and the entries of a failover take many seconds.
const SLOW_WRITE: Duration = Duration::from_millis(300);
/// A connection needs two round trips, and has a second for them.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(400);

pub(crate) async fn watch_latencies(daemon: Arc<Daemon>) {
    every(CHECK_INTERVAL, || check_latencies(&daemon)).await;
}

async fn check_latencies(daemon: &Daemon) {
    let latencies = daemon.log().sustained_latencies();
    daemon.set_status_problem("latency", latency_warning(&daemon.node_config().name, &latencies).map(Message::public));
}

fn latency_warning(node: &NodeId, latencies: &SustainedLatencies) -> Option<String> {
    if latencies.write > SLOW_WRITE {
        return Some(format!(
            "writes to the cluster log on {node} take more than {} ms: failovers are slow, and may fail beyond 1 s",
            SLOW_WRITE.as_millis()
        ));
    }
    let (peer, _) = latencies.round_trips.iter().find(|(_, round_trip)| **round_trip > SLOW_ROUND_TRIP)?;
    Some(format!(
        "{peer} takes more than {} ms to answer {node}: they cannot connect beyond 500 ms",
        SLOW_ROUND_TRIP.as_millis()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_witness_300_ms_away_is_no_problem_but_a_slower_one_and_a_slow_disk_are() {
        for (write_ms, round_trip_ms, is_slow) in [(10, 320, false), (10, 450, true), (400, 1, true)] {
            let round_trips = [("n3".into(), Duration::from_millis(round_trip_ms))].into();
            let latencies = SustainedLatencies { write: Duration::from_millis(write_ms), round_trips };
            assert_eq!(latency_warning(&"n1".into(), &latencies).is_some(), is_slow, "{latencies:?}");
        }
    }
}

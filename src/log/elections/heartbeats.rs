//! Raft's heartbeats, which are append requests without entries. openraft's own timer for them is switched off.

use crate::instance::Raft;
use crate::raft::LogConfig;
use hafen_model::NodeId;
use hafen_state::{Feature, State};
use hafen_timer::Timer;
use std::time::Duration;
use tokio::time::Instant;

/// For this long after a request, a leader of release 0.3.0 may skip its heartbeats.
const MAX_SKIP_TIME: Duration = Duration::from_millis(900);

/// Sends heartbeats whenever this node leads, until Raft ends.
pub(crate) async fn send_heartbeats(raft: Raft, config: LogConfig) {
    let mut metrics = raft.server_metrics();
    let mut timer = Timer::default();
    loop {
        if metrics.wait_for(|metrics| metrics.current_leader == Some(metrics.id)).await.is_err() {
            return;
        }
        // Sleep first: the leader has just sent a heartbeat, or has just announced its election.
        timer.sleep_until(Instant::now() + config.heartbeat_interval).await;
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// How much longer a follower waits for this leader before it stands for election.
pub(super) fn timeout_extension(state: &State, leader: &NodeId) -> Duration {
    let feature = Feature::SkippedRaftHeartbeats;
    let runs_skipping_release = state.nodes.get(leader).is_some_and(|node| node.feature_level == feature.level());
    if runs_skipping_release && state.has(feature) { MAX_SKIP_TIME } else { Duration::ZERO }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_state::testing::TestCluster;

    #[test]
    fn only_a_leader_that_skips_heartbeats_gets_more_time() {
        let mut state = TestCluster::new(&["n1"]).state;
        for (cluster_level, leader_level, extension_ms) in [(3, 3, 0), (3, 4, 0), (4, 4, 900), (4, 5, 0), (5, 5, 0)] {
            state.feature_level = cluster_level;
            state.nodes.get_mut("n1").unwrap().feature_level = leader_level;
            assert_eq!(timeout_extension(&state, &"n1".into()).as_millis(), extension_ms);
        }
    }
}

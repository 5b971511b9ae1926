//! The mode of each replicated resource, and the state of its replicas.

use crate::types::{ReplicaView, ReplicationView};
use hafen_state::State;

pub(super) fn replication_views(state: &State) -> Vec<ReplicationView> {
    let mut views = Vec::new();
    let Some(spec) = state.spec() else { return views };
    for (resource, record) in &state.primaries {
        let Some(file_set) = spec.files.of_resource(resource).filter(|file_set| file_set.tracks_replicas()) else {
            continue;
        };
        let primary = state.healthy_primary(resource).map(|(key, _)| &key.node);
        let has_current_lags = primary.is_some_and(|node| !state.is_sync_failing(resource, node));
        let mut replicas = Vec::new();
        for node in file_set.eligible_nodes.keys().filter(|node| Some(*node) != primary) {
            let lag_bytes = match (state.database_report(resource, node), &record.sync) {
                (Some(report), _) if primary.is_some() => report.lag_bytes,
                (_, Some(sync)) if has_current_lags => sync.lags.get(node).copied(),
                _ => None,
            };
            let in_sync = state.replica_behind_reason(spec, resource, node).is_none();
            replicas.push(ReplicaView { node: node.to_string(), in_sync, lag_bytes });
        }
        views.push(ReplicationView {
            resource: resource.to_string(),
            synchronous: record.sync.is_some(),
            min_in_sync: file_set.replication.min_in_sync,
            primary: primary.map(ToString::to_string),
            replicas,
        });
    }
    views
}

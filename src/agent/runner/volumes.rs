//! Lets a service stop while DRBD blocks the writes to its volume. The volume's own stop would come too late for that.

use super::RunnerInner;
use hafen_model::{ActionKind, AgentOutcome, AgentRequest, Dependencies, QuorumLoss, ResourceId};
use hafen_state::State;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl RunnerInner {
    pub(super) async fn run_and_unblock_volumes(self: &Arc<Self>, request: &AgentRequest) -> AgentOutcome {
        let action = async {
            // The stop of an earlier daemon may wait for the same writes.
            self.wait_for_interrupted_operations_on(&request.instance.resource).await;
            self.run_behind_gate(request).await
        };
        tokio::select! {
            outcome = action => outcome,
            never = self.keep_unblocking_volumes(request), if request.kind == ActionKind::Stop => match never {},
        }
    }

    async fn keep_unblocking_volumes(&self, stop: &AgentRequest) -> Infallible {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for volume in self.cluster_state().iter().flat_map(|state| volumes_needed_by(state, stop)) {
                if let Err(error) = self.unblock_stop(&volume).await {
                    tracing::warn!(%volume, %error, "failed to end the writes that DRBD blocks");
                }
            }
        }
    }
}

/// The volumes on DRBD for whose writes this stop may be waiting.
fn volumes_needed_by(state: &State, stop: &AgentRequest) -> Vec<ResourceId> {
    let stopping = &stop.instance.resource;
    let mut volumes = Vec::new();
    for record in state.disks.values().filter(|record| record.volume.is_some() && record.location.is_drbd_pair()) {
        if state.claim_on(&record.guest, &stop.node).is_some() && may_write_to(state, stopping, &record.guest) {
            volumes.push(record.guest.clone());
        }
    }
    volumes
}

fn may_write_to(state: &State, stopping: &ResourceId, name: &ResourceId) -> bool {
    let Some(spec) = state.spec() else { return false };
    // A volume that has left git is about to stop anyway.
    let (Some(volume), Some(resource)) = (spec.volumes.get(name), spec.resources.get(name)) else { return true };
    // One that is to outlast a lost quorum must not fail for another service.
    stopping == name
        || *stopping == volume.service
        || (resource.quorum_loss != QuorumLoss::Freeze
            && Dependencies::of(spec).prerequisites_of(stopping).contains(name))
}

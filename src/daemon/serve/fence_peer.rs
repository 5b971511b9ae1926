//! Answers DRBD's `fence-peer` handler, for a resource with DRBD's own agent or for the disk of a guest.

use super::guests::DaemonClusterHandle;
use crate::shared::Daemon;
use hafen_agent::guest::{DRBD_RESOURCE_VARIABLE, GUEST_DRBD_PREFIX, fence_peer_exit_code};
use hafen_api::types::{ShimCall, ShimView};
use hafen_guest::DrbdFencePeerVerdict;
use hafen_model::{DiskId, ResourceId};
use hafen_state::Command;
use hafen_state::port::Log;

pub(super) async fn handle_fence_peer_call(daemon: &Daemon, call: &ShimCall, name_without_prefix: &str) -> ShimView {
    let verdict = match call.environment.get(DRBD_RESOURCE_VARIABLE) {
        Some(name) => decide(daemon, name).await,
        // An older program, which may still run during an upgrade, asks only for the disks of guests.
        None => decide_for_guest_disk(daemon, name_without_prefix.into()).await,
    };
    ShimView { exit: fence_peer_exit_code(verdict), stdout: String::new(), stderr: String::new() }
}

async fn decide(daemon: &Daemon, drbd_resource: &str) -> DrbdFencePeerVerdict {
    let state = daemon.log().state();
    if let Some(resource) = state.resource_of_drbd(drbd_resource, &daemon.node_config().name) {
        return decide_for_resource(daemon, resource).await;
    }
    if let Some(disk) = drbd_resource.strip_prefix(GUEST_DRBD_PREFIX) {
        return decide_for_guest_disk(daemon, disk.into()).await;
    }
    // A node that has not joined since its boot may not have applied the commit with the resource yet.
    if state.nodes.get(&daemon.node_config().name).is_none_or(|node| node.incarnation.boot != daemon.parts.boot) {
        return DrbdFencePeerVerdict::AskAgain;
    }
    tracing::error!(drbd_resource, "DRBD may not write without its peer: no Resource has this `drbd_resource`");
    DrbdFencePeerVerdict::Refuse
}

async fn decide_for_resource(daemon: &Daemon, resource: &ResourceId) -> DrbdFencePeerVerdict {
    let node = daemon.node_config().name.clone();
    let command = Command::ReplicationLost { resource: resource.clone(), node, boot: daemon.parts.boot.clone() };
    let Ok(applied_entry) = daemon.log().propose(vec![command]).await else { return DrbdFencePeerVerdict::AskAgain };
    match applied_entry.answers.first() {
        Some(Ok(())) => DrbdFencePeerVerdict::ResumeWrites,
        Some(Err(refusal)) => {
            tracing::error!(%resource, "DRBD may not write without its peer: {refusal}");
            DrbdFencePeerVerdict::Refuse
        }
        None => DrbdFencePeerVerdict::AskAgain,
    }
}

async fn decide_for_guest_disk(daemon: &Daemon, disk: DiskId) -> DrbdFencePeerVerdict {
    let cluster = DaemonClusterHandle::new(daemon);
    let node = daemon.node_config().name.clone();
    let verdict = tokio::task::spawn_blocking(move || DrbdFencePeerVerdict::request(&cluster, &node, &disk)).await;
    verdict.unwrap_or(DrbdFencePeerVerdict::AskAgain)
}

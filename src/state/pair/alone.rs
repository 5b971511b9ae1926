//! The entry with which one node of a pair continues alone. It follows the membership that makes the node the only
//! voter, and is the evidence that the peer is off, unless the node has only won the shared disk.
//!
//! The entry names no boot. The node's Raft stood still during the proof, so every boot of the peer that is in the log
//! before this entry is over.

use crate::apply::ApplyContext;
use crate::{EventKind, FenceAttempt, FenceOutcome, Membership, PowerOnAfterFenceState, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, DeviceId, FencingAction, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

const LOST_PEER_REASON: &str = "the two nodes lost contact";

/// The fields of [`Command::Alone`](crate::Command::Alone).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alone {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub peer: NodeId,
    pub proof: AloneProof,
    /// The number of the node's win, if the pair has a shared disk.
    pub disk_win: Option<u64>,
}

/// How a node knows that its peer will not continue the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AloneProof {
    /// The node has switched its peer off with this fencing level, and has read "off".
    Fenced { level: u32, devices: Vec<DeviceId>, duration_ms: u64 },
    /// An operator has stated that the peer is off.
    Confirmed { by: String, reason: String },
    /// The node has won the shared disk. The peer may still run, so its claims stay until it is fenced.
    WonDisk,
}

impl State {
    pub(crate) fn apply_alone(&mut self, ctx: &mut ApplyContext<'_>, alone: &Alone) -> Result<(), Refusal> {
        let Alone { node, peer, proof, .. } = alone;
        self.last_disk_win = self.last_disk_win.max(alone.disk_win.unwrap_or(0));
        // A peer that got its vote but never joined has no claims to end.
        let Some(peer_state) = self.nodes.get_mut(peer) else { return Ok(()) };
        let boot = peer_state.incarnation.boot.clone();
        if matches!(peer_state.membership, Membership::Online | Membership::Joining) {
            peer_state.mark_suspect(&boot, ctx.at_ms, LOST_PEER_REASON);
        }
        ctx.emit_event(EventKind::Suspected, Some(peer), None, format!("{node} has lost {peer} and continues alone"));
        self.outdate_replicas_of_unmanaged_primaries(ctx, peer);
        if planted(Planted::PairAloneIsNoEvidence) {
            return Ok(());
        }
        match proof {
            AloneProof::Fenced { level, devices, duration_ms } => {
                self.cancel_fence_attempts_against(peer, "the node was fenced to break a tie");
                let attempt = FenceAttempt {
                    level: *level,
                    devices: devices.clone(),
                    started_ms: ctx.at_ms.saturating_sub(*duration_ms),
                    ..self.tie_break_attempt(alone, boot)
                };
                let attempt_id = self.add_fence_attempt(attempt);
                self.apply_fence_result(ctx, attempt_id, &alone.incarnation, &FenceOutcome::Off)
            }
            AloneProof::Confirmed { by, reason } => {
                self.end_boot_confirmed_off(ctx, peer, &boot, by, reason);
                Ok(())
            }
            AloneProof::WonDisk => Ok(()),
        }
    }

    pub(crate) fn apply_disk_win(&mut self, number: u64) -> Result<(), Refusal> {
        if number <= self.last_disk_win {
            return Err(Refusal::NothingToDo);
        }
        self.last_disk_win = number;
        Ok(())
    }

    /// An open attempt of the remaining node against this boot of its peer, without a fencing level.
    fn tie_break_attempt(&self, alone: &Alone, boot: BootId) -> FenceAttempt {
        let has_left = self.nodes.get(&alone.peer).is_some_and(|peer| peer.membership == Membership::Left);
        let action = match self.spec() {
            Some(spec) if !has_left => spec.cluster.fencing.action,
            Some(_) | None => FencingAction::Off,
        };
        FenceAttempt {
            node: alone.peer.clone(),
            boot,
            level: 0,
            devices: Vec::new(),
            executor: alone.incarnation.clone(),
            executor_node: alone.node.clone(),
            action,
            started_ms: 0,
            deadline_ms: self.now_ms,
            reason: LOST_PEER_REASON.to_owned(),
            outcome: None,
            ended_ms: 0,
            switch_on: PowerOnAfterFenceState::NotWanted,
        }
    }
}

//! What a retired node does. A node is retired, and no longer a part of the cluster, if its disk was restored to an
//! older state, or if `hafen recover` continued the cluster without it.
//!
//! A retired node stops all its services, in order, until probes see that nothing runs. The leader's side is in
//! `leader::membership`.
//!
//! A machine that was restored with its memory may run anything, with or without a claim (`local_stops`). The node
//! proposes nothing, does not lead and does not fence. It no longer pets its watchdog, so the machine is reset if it
//! cannot stop everything in time. A clean exit closes the watchdog, so the node exits as clean only if its state lists
//! all resources.

use crate::Effect;
use crate::output::Output;
use hafen_model::planted::{Planted, planted};

/// Why a node is no longer a part of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetirementReason {
    /// The node's disk was restored from a backup or snapshot, so its state is outdated.
    DiskRestored,
    /// `hafen recover` continued the cluster without this node, or both nodes of a pair have continued alone. The
    /// node's state is complete up to then.
    LeftBehind,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Retirement {
    reason: Option<RetirementReason>,
    /// Whether all services are stopped and [`Effect::Exit`] was emitted.
    has_finished: bool,
}

impl Retirement {
    pub fn begin(&mut self, reason: RetirementReason) {
        self.reason.get_or_insert(reason);
    }

    /// Whether this node is no longer a part of the cluster.
    pub fn is_retired(&self) -> bool {
        match self.reason {
            Some(RetirementReason::LeftBehind) => !planted(Planted::ExcludedNodeRunsAfterRecover),
            Some(RetirementReason::DiskRestored) => true,
            None => false,
        }
    }

    /// Call this when all services are stopped.
    pub fn exit(&mut self, out: &mut Output) {
        if self.has_finished {
            return;
        }
        self.has_finished = true;
        out.log("all cluster services on this node are stopped");
        // The state from a restored disk may lack some resources, so one of them may still run.
        out.emit(Effect::Exit { clean: self.reason == Some(RetirementReason::LeftBehind) });
    }
}

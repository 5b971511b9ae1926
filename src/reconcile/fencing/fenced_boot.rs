//! What a node does if the cluster has proven its current boot off although it is alive. Such a boot must not run
//! anything, and it can never join again.
//!
//! The boot's claims have ended, so other nodes may run the same services. The node therefore stops everything at once,
//! and keeps trying (`local_stops`). It uses the last state before the fencing, because a later commit may have changed
//! or removed the definitions with which its services run. The daemon passes that state on to its successor.

use crate::context::Context;
use crate::local_stops::LocalStops;
use crate::output::Output;
use crate::problems::LocalProblem;
use hafen_state::State;
use std::sync::Arc;

#[derive(Debug, Clone, Default)]
pub(crate) struct FencedBoot {
    /// The last state in which this boot was not fenced. None: the boot is not fenced, or no daemon has kept one.
    state_before_fencing: Option<Arc<State>>,
    has_logged_fencing: bool,
}

impl FencedBoot {
    /// Saves the current state if `next_state` is the first one in which this boot is fenced.
    pub fn detect_fencing(&mut self, cx: &Context, next_state: &State, stops: &mut LocalStops) {
        let is_current_boot = cx.own_node_state().is_some_and(|node| node.incarnation.boot == cx.incarnation().boot);
        let is_newly_fenced = is_current_boot && !cx.is_boot_fenced() && cx.is_boot_fenced_in(next_state);
        if !is_newly_fenced || self.state_before_fencing.is_some() {
            return;
        }
        self.state_before_fencing = Some(Arc::clone(&cx.state));
        // These may run twice right now, so their stops wait for no probe.
        for (key, _) in cx.local_claims() {
            stops.assume_running(key);
        }
    }

    pub fn state_before_fencing(&self) -> Option<&Arc<State>> {
        self.state_before_fencing.as_ref()
    }

    pub fn inherit_state_before_fencing(&mut self, state: Arc<State>) {
        self.state_before_fencing = Some(state);
    }

    pub fn log_fencing_once(&mut self, out: &mut Output) {
        if !self.has_logged_fencing {
            self.has_logged_fencing = true;
            out.log("the cluster considers this node fenced, so no service may run here; reboot it to rejoin");
        }
    }
}

pub(crate) fn problem(cx: &Context, stops: &LocalStops) -> Option<LocalProblem> {
    if !cx.is_boot_fenced() {
        return None;
    }
    let possibly_running_resources = stops.resources_that_may_run().into_iter().collect();
    Some(LocalProblem::BootFenced { node: cx.node().clone(), possibly_running_resources })
}

//! The only way to ask "what would happen": changes a copy of the state as if something had happened in the cluster.
//!
//! An operator's commands go through [`State::apply`]. What nodes and the leader would commit skips the checks of the
//! log, because an imagined state may have no leader and no target. It then calls the function that `apply` calls after
//! those checks.
//!
//! Nobody answers in an imagined cluster. So whatever the log would ask the nodes counts as answered well: monitors,
//! health checks, and the checks of replicas and disks.
//!
//! Deliberately absent: which step comes next (`plan`), and what fails (`whatif`).

mod files;
mod nodes;
mod steps;
#[cfg(test)]
mod tests;

use crate::apply::ApplyContext;
use crate::{AssignmentChange, Command, Entry, Event, Override, Refusal, State, StateOrigin};
use hafen_model::{Digest, LogIndex, OverrideId, Spec};
use std::sync::Arc;

/// Changes a state that is never committed. See [`State::suppose`].
pub struct Hypothesis<'a> {
    state: &'a mut State,
    /// Nobody reads them.
    events: Vec<Event>,
}

impl State {
    /// Begins to change this copy of a state.
    pub fn suppose(&mut self) -> Hypothesis<'_> {
        Hypothesis { state: self, events: Vec::new() }
    }

    /// A copy of the state after these commands. Fails with the first refusal.
    pub fn after_commands(&self, commands: &[Command]) -> Result<Self, Refusal> {
        let mut state = self.clone();
        state.suppose().commit(commands.to_vec(), self.now_ms)?;
        Ok(state)
    }

    /// A copy of the state with the changes of [`State::preview_target_change`].
    pub fn before_target(&self, next_spec: &Spec) -> Self {
        let mut state = self.clone();
        state.preview_target_change(next_spec);
        state
    }

    /// Changes claims, probes, failures, overrides and the records of replicas as a push of this spec would. The previous
    /// spec stays the target, so that the two can be compared. [`Hypothesis::deploy`] does the rest of the push.
    pub fn preview_target_change(&mut self, next_spec: &Spec) {
        let mut hypothesis = self.suppose();
        let (state, mut ctx) = hypothesis.with_context();
        state.prepare_for_target(&mut ctx, next_spec);
        hypothesis.pass_checks();
    }
}

impl Hypothesis<'_> {
    fn with_context(&mut self) -> (&mut State, ApplyContext<'_>) {
        let ctx = ApplyContext { index: self.state.index, at_ms: self.state.now_ms, events: &mut self.events };
        (self.state, ctx)
    }

    /// Applies commands as one entry. Returns the first refusal.
    pub fn commit(&mut self, commands: Vec<Command>, at_ms: u64) -> Result<(), Refusal> {
        let (results, _) = self.state.apply(LogIndex(self.state.index.0 + 1), &Entry { at_ms, commands });
        results.into_iter().collect()
    }

    /// Applies a command, and passes the checks that it asks for. A refused command changes nothing.
    pub fn try_command(&mut self, command: Command) {
        if self.commit(vec![command], self.state.now_ms).is_ok() {
            self.pass_checks();
        }
    }

    /// Makes `spec` the target, and lets the nodes report on their files and checks. A state without a target gets none,
    /// and takes only the Node documents.
    pub fn deploy(&mut self, spec: &Spec) {
        self.report_changed_files(spec);
        self.pass_untried_external_checks(spec);
        let state = &mut *self.state;
        let is_new = state.spec().is_some_and(|deployed| !std::ptr::eq(&**deployed, spec) && **deployed != *spec);
        if is_new && let Some(target) = &mut state.target {
            // The true digest would need the encoded spec, and is only a key here.
            target.spec = Digest::of(b"hypothesis");
            state.specs.insert(target.spec, Arc::new(spec.clone()));
            state.update_definitions_from_spec(spec);
        } else {
            state.update_node_manifests(spec);
        }
        self.pass_checks();
    }

    /// The monitors after a maintenance succeed, and so do the health checks of a rolling update.
    pub fn pass_checks(&mut self) {
        self.state.awaited_monitors.clear();
        for update in self.state.updates.values_mut() {
            update.unverified.clear();
            update.untried_checks.clear();
        }
    }

    /// As if these overrides had never been set. Unlike their end, that asks for no new probes.
    pub fn ignore_overrides(&mut self, is_ignored: impl Fn(OverrideId, &Override) -> bool) {
        self.state.overrides.retain(|id, override_| !is_ignored(*id, override_));
    }

    /// Stores the leader's decisions.
    pub fn assign(&mut self, changes: Vec<AssignmentChange>) {
        let (state, ctx) = self.with_context();
        for AssignmentChange { instance, to } in changes {
            match to {
                Some(placement) => state.store_assignment(&ctx, instance, placement),
                None => _ = state.assignment.remove(&instance),
            }
        }
    }

    /// Ends the entry that has the steps so far, and makes those updates of [`State::apply`] that ask the nodes nothing.
    /// They read all claims, so call this once for each plan, and not for each step.
    pub fn end_entry(&mut self) {
        let (state, mut ctx) = self.with_context();
        // A state without a target does not know which services are stateless.
        if state.target.is_some() {
            state.update_leases(&mut ctx);
            state.update_probed_addresses();
        }
        state.update_suspect_since();
        state.prune_reloads();
        state.forget_finished_replacements();
        state.advance_restarts(&mut ctx);
        state.index.0 += 1;
    }

    pub fn set_time(&mut self, now_ms: u64) {
        self.state.now_ms = now_ms;
    }

    /// What the nodes have reported about their watchdogs no longer counts; see [`StateOrigin::Hypothetical`].
    pub fn trust_watchdogs(&mut self) {
        self.state.origin = StateOrigin::Hypothetical;
    }
}

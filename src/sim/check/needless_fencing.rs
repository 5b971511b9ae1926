//! Checks that a healthy host is never fenced only because an action or a query could not be carried out.

use super::{Invariant, accepted_commands};
use crate::world::Sim;
use hafen_model::{ActionKind, MonitorResult};
use hafen_state::{Command, Entry, FEATURE_LEVEL, FailureKind, Feature, OverrideScope, Phase, Refusal, State};

impl Sim {
    /// Checks a failed migration: a service that still runs keeps running, and no node is fenced because of a service
    /// that runs on another node.
    pub(super) fn check_failed_migrations(
        &mut self,
        state_before: &State,
        state: &State,
        entry: &Entry,
        answers: &[Result<(), Refusal>],
    ) {
        if !state_before.has(Feature::MigrationRecovery) {
            return;
        }
        for command in accepted_commands(entry, answers) {
            let Command::Report(report) = command else { continue };
            let Some(old_claim) = state_before.claims.get(&report.key) else { continue };
            let Some(new_claim) = state.claims.get(&report.key) else { continue };
            let is_read_only = matches!(report.action, ActionKind::Monitor | ActionKind::Probe);
            let is_running = is_read_only && report.reading == Some(MonitorResult::Running);
            if old_claim.phase == Phase::MigratingTo && is_running && new_claim.phase != Phase::Running {
                let text = format!("{} runs on after a move that failed, and is not left running", report.key);
                self.report_violation(Invariant::NoNeedlessFencing, text);
            }
            let requests_fencing = new_claim.failure.as_ref().is_some_and(|failure| failure.fence);
            let runs_elsewhere = state.claims.iter().any(|(key, claim)| {
                key.instance == report.key.instance && key.node != report.key.node && claim.is_running()
            });
            if old_claim.is_migration_cleanup() && requests_fencing && runs_elsewhere {
                let text = format!("{} is to be fenced for a move that failed", report.key.node);
                self.report_violation(Invariant::NoNeedlessFencing, text);
            }
        }
    }

    /// Below the newest feature level, the log still accepts an attempt that was planned just before the maintenance.
    pub(super) fn check_no_fencing_in_maintenance(&mut self, state_before: &State, command: &Command) {
        let Command::FenceStart { node, .. } = command else { return };
        let scope = OverrideScope::Node(node.clone());
        let is_requested = state_before.overrides_of(&scope).any(|(_, entry)| entry.kind.is_fence());
        if state_before.feature_level == FEATURE_LEVEL && state_before.is_node_in_maintenance(node) && !is_requested {
            self.report_violation(Invariant::NoNeedlessFencing, format!("{node} is fenced in maintenance"));
        }
    }

    /// Checks that a request to fence one specific boot of a node is not accepted after the node has rebooted.
    pub(super) fn check_fence_request_boot_is_current(
        &mut self,
        state_before: &State,
        entry: &Entry,
        answers: &[Result<(), Refusal>],
    ) {
        for command in accepted_commands(entry, answers) {
            let Command::FenceBoot { node, boot, .. } = command else { continue };
            let current_boot = state_before.nodes.get(node).map(|node| &node.incarnation.boot);
            if current_boot.is_some_and(|current_boot| current_boot != boot) {
                self.report_violation(
                    Invariant::NoNeedlessFencing,
                    format!("{node} is to be fenced for its boot {boot}, and runs {current_boot:?}"),
                );
            }
        }
    }

    /// Checks that a node is not fenced merely because the agent for a stop could not be executed. Fencing is allowed
    /// only if the same claim already had another failure.
    pub(super) fn check_no_fencing_for_exec_failure(&mut self, state_before: &State, state: &State) {
        for (key, claim) in &state.claims {
            let requests_fencing =
                claim.failure.as_ref().is_some_and(|failure| failure.fence && failure.kind == FailureKind::NotRun);
            if !requests_fencing {
                continue;
            }
            let old_claim = state_before.claims.get(key).filter(|old_claim| old_claim.epoch == claim.epoch);
            let had_failed = old_claim
                .and_then(|old_claim| old_claim.failure.as_ref())
                .is_some_and(|failure| failure.fence || failure.kind != FailureKind::NotRun);
            if !had_failed {
                let text = format!("{} is to be fenced, since nothing could be run for {}", key.node, key.instance);
                self.report_violation(Invariant::NoNeedlessFencing, text);
            }
        }
    }
}

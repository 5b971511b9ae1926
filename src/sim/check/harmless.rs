//! Checks that a healthy host is never fenced only because an action or a query could not be carried out.

use super::Invariant;
use crate::world::Sim;
use hafen_model::{ActionKind, Reading};
use hafen_state::{Claim, ClaimKey, Command, Entry, FailureKind, Phase, Refusal, SECTIONS_LEVEL, State};

impl Sim {
    /// Checks a failed migration: a service that still runs keeps running, and no node is fenced because of a service
    /// that runs on another node.
    pub(super) fn check_failed_moves(
        &mut self,
        before: &State,
        state: &State,
        entry: &Entry,
        answers: &[Result<(), Refusal>],
    ) {
        if before.feature_level < SECTIONS_LEVEL {
            return;
        }
        let accepted = entry.commands.iter().zip(answers).filter(|(_, answer)| answer.is_ok());
        let reports =
            accepted.filter_map(|(command, _)| if let Command::Report(report) = command { Some(report) } else { None });
        for report in reports {
            let (Some(was), Some(now)) = (before.claims.get(&report.key), state.claims.get(&report.key)) else {
                continue;
            };
            let looked = matches!(report.action, ActionKind::Monitor | ActionKind::Probe);
            let runs = looked && report.reading == Some(Reading::Running);
            if was.phase == Phase::MigratingTo && runs && now.phase != Phase::Running {
                let text = format!("{} runs on after a move that failed, and is not left running", report.key);
                self.violated(Invariant::Harmless, text);
            }
            let elsewhere = |(key, claim): (&ClaimKey, &Claim)| key.node != report.key.node && claim.is_running();
            let fenced = now.failure.as_ref().is_some_and(|failure| failure.fence);
            let runs_on =
                state.claims.iter().any(|(key, claim)| key.instance == report.key.instance && elsewhere((key, claim)));
            if was.is_cleanup() && fenced && runs_on {
                let text = format!("{} is to be fenced for a move that failed", report.key.node);
                self.violated(Invariant::Harmless, text);
            }
        }
    }

    /// Checks that an order to fence one boot of a node never fences another boot.
    pub(super) fn check_orders(&mut self, before: &State, entry: &Entry, answers: &[Result<(), Refusal>]) {
        for (command, _) in entry.commands.iter().zip(answers).filter(|(_, answer)| answer.is_ok()) {
            let Command::FenceBoot { node, boot, .. } = command else { continue };
            let now = before.nodes.get(node).map(|node| &node.incarnation.boot);
            if now.is_some_and(|now| now != boot) {
                self.violated(
                    Invariant::Harmless,
                    format!("{node} is to be fenced for its boot {boot}, and runs {now:?}"),
                );
            }
        }
    }

    /// Checks that a stop whose agent could not be run requests fencing only if the same claim had another failure
    /// before.
    pub(super) fn check_harmless(&mut self, before: &State, state: &State) {
        for (key, claim) in &state.claims {
            let asks = claim.failure.as_ref().is_some_and(|f| f.fence && f.kind == FailureKind::NotRun);
            if !asks {
                continue;
            }
            let old = before.claims.get(key).filter(|old| old.epoch == claim.epoch);
            let failed =
                old.and_then(|old| old.failure.as_ref()).is_some_and(|f| f.fence || f.kind != FailureKind::NotRun);
            if !failed {
                let text = format!("{} is to be fenced, since nothing could be run for {}", key.node, key.instance);
                self.violated(Invariant::Harmless, text);
            }
        }
    }
}

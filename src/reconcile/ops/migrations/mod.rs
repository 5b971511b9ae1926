//! This node's part in live migrations: when it sends an instance, and to which node.
//!
//! Input: the steps `MigrateTo` and `MigrateFrom` that are ready. Output: a command for the claims of both ends, then
//! the agent's `migrate_to`. Taking an instance in is a normal operation (`ops`). It begins when the log says that the
//! source has sent the instance.
//!
//! After a failed migration, the source is probed first, then the target. The target's agent is asked to stop the
//! instance only if a probe finds it there.
//!
//! Deliberately absent: which instances migrate (`plan`), and what follows from a failed migration
//! (`state::migration`).

use crate::Node;
use crate::node::ProposalTag;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, InstanceId, NodeId, ResourceId};
use hafen_state::{Claim, ClaimKey, Command, Phase};
use std::time::Duration;

/// How long a migration waits for a target that is not heard. After that it fails, and the instance is stopped and
/// started instead.
const TARGET_SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two probes of the source.
const SOURCE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How many guests leave a node at once. They share one link, and a busy guest that gets too little of it never arrives.
const MAX_CONCURRENT_MIGRATIONS: usize = 2;

impl Node {
    /// First commits the claims of both ends, then runs the agent that sends the instance.
    ///
    /// If the target has another boot than the one in the log, nothing is sent: that boot would have no claim on the
    /// instance.
    pub(crate) fn migrate_out(&mut self, key: ClaimKey, claim: &Claim) {
        if self.state.needs_source_probe(&key) {
            return self.probe_migration_source(key, claim);
        }
        let Some(assignment) = self.state.assignment.get(&key.instance) else { return };
        let is_target_ready = self.state.nodes.get(&assignment.to.node).is_some_and(|node| {
            // A target that has not read its claim would not stop the instance if it lost its quorum.
            let has_read_claim =
                claim.phase != Phase::MigratingTo || self.has_applied(&assignment.to.node, claim.changed_at);
            let has_read_claim = has_read_claim || planted(Planted::MovesBeforeClaimIsRead);
            has_read_claim
                && self.contacts.is_boot_heard(&assignment.to.node, &node.incarnation.boot, self.suspect_after())
        });
        let silent_for = match is_target_ready {
            true => Duration::ZERO,
            false => self.now.saturating_sub(*self.ops.migration_timers.entry(key.clone()).or_insert(self.now)),
        };
        if is_target_ready {
            self.ops.migration_timers.remove(&key);
        } else if silent_for < TARGET_SILENCE_TIMEOUT {
            return;
        }
        match claim.phase {
            Phase::MigratingTo if claim.failure.is_none() && is_target_ready => {
                self.start_op(key, claim, ActionKind::MigrateTo)
            }
            Phase::MigratingTo if claim.failure.is_none() => {
                let text = format!("{} is not heard, or does not follow the log", assignment.to.node);
                self.report_failed_without_running(key, claim, ActionKind::MigrateTo, text);
            }
            Phase::Running if self.must_queue_migration(&key) => {}
            Phase::Running => {
                let command = Command::Migrate {
                    key: key.clone(),
                    epoch: claim.epoch,
                    incarnation: self.config.incarnation.clone(),
                    to: assignment.to.node.clone(),
                    assignment: assignment.index,
                };
                self.propose_once(ProposalTag::Op(key), command);
            }
            Phase::Starting
            | Phase::Promoting
            | Phase::Demoting
            | Phase::Stopping
            | Phase::MigratingTo
            | Phase::MigratingFrom
            | Phase::Reloading
            | Phase::Migrated => {}
        }
    }

    /// Whether a guest must wait because enough others are leaving this node.
    fn must_queue_migration(&self, key: &ClaimKey) -> bool {
        let is_migrating_out = |name: &&ResourceId| {
            let guest_key = ClaimKey { instance: InstanceId::plain((*name).clone()), node: key.node.clone() };
            let is_sending = |claim: &Claim| match claim.phase {
                Phase::Running => self.is_proposed(&ProposalTag::Op(guest_key.clone())),
                phase => phase == Phase::MigratingTo && claim.failure.is_none(),
            };
            self.state.claims.get(&guest_key).is_some_and(is_sending)
        };
        let guests = &self.state.started_guests;
        guests.contains_key(&key.instance.resource)
            && guests.keys().filter(is_migrating_out).count() >= MAX_CONCURRENT_MIGRATIONS
    }

    /// Probes whether the instance still runs here after its migration failed.
    fn probe_migration_source(&mut self, key: ClaimKey, claim: &Claim) {
        let last_probe_at = self.ops.migration_timers.get(&key).copied();
        if last_probe_at.is_none_or(|last_probe_at| self.now >= last_probe_at + SOURCE_PROBE_INTERVAL) {
            self.ops.migration_timers.insert(key.clone(), self.now);
            self.start_op(key, claim, ActionKind::Probe);
        }
    }

    /// Begins a stop with a probe in two cases. In the first case, no agent has taken the guest in: if the hypervisor
    /// does not answer, it could not stop the guest, although there is none. In the second case, an admin may have
    /// moved the guest away by hand: a stop would succeed here, while the guest runs elsewhere.
    pub(crate) fn probe_before_stop(&self, key: &ClaimKey, claim: &Claim, kind: ActionKind) -> ActionKind {
        let needs_probe = claim.never_arrived() || self.state.may_have_left(key, claim);
        if kind == ActionKind::Stop && needs_probe { ActionKind::Probe } else { kind }
    }

    /// The node at the other end of a migration.
    pub(crate) fn migration_peer(&self, key: &ClaimKey, kind: ActionKind) -> Option<NodeId> {
        let (from, to) = self.state.active_migration(&key.instance)?;
        match kind {
            ActionKind::MigrateTo => Some(to.node.clone()),
            ActionKind::MigrateFrom => Some(from.node.clone()),
            ActionKind::Probe
            | ActionKind::Monitor
            | ActionKind::Start
            | ActionKind::Stop
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::Notify
            | ActionKind::Reload => None,
        }
    }
}

#[cfg(test)]
mod tests;

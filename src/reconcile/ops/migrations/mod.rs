//! This node's part in live migrations: when it sends an instance, and to which node.
//!
//! When the planned step `MigrateTo` is ready, the source node proposes a command that updates the claims of the source
//! and the destination node. Then it runs the agent's `migrate_to`. The destination node runs `migrate_from` as a
//! normal operation (`ops`), once the log says that the source has sent the instance.
//!
//! After a failed migration, the source node is probed first, then the destination node. The instance is stopped on the
//! destination node only if a probe finds it there.
//!
//! Deliberately absent: which instances migrate (`plan`), and what follows from a failed migration
//! (`state::migration`).

use crate::context::Context;
use crate::log_progress::LogProgressTracker;
use crate::proposals::Proposals;
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::SizeMib;
use hafen_model::{ActionKind, InstanceId, NodeId};
use hafen_plan::{Step, StepKind};
use hafen_state::{Claim, ClaimKey, Command, Phase};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a migration waits for a destination node that sends no heartbeats or is behind the log. After that the
/// migration fails, and the instance is stopped and started instead.
const DESTINATION_READY_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the source node probes an instance after its migration has failed.
const SOURCE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How many guests of any size migrate away from a node at the same time. They share one network link, and the
/// migration of a busy guest never finishes if it gets too little bandwidth.
const MAX_CONCURRENT_MIGRATIONS: usize = 2;
/// The same for small guests. Much of their migration is the start of QEMU, during which the link is idle. By default
/// sshd accepts ten logins at once, which is then enough for a host that takes the guests of two others.
const MAX_CONCURRENT_SMALL_MIGRATIONS: usize = 5;
/// Guests count as small while they have at most this much memory together. A link of 10 Gbit/s carries it in 4 s.
const MAX_MEMORY_OF_SMALL_MIGRATIONS: SizeMib = SizeMib(4096);

/// The instances that must migrate away from this node.
#[derive(Debug, Clone, Default)]
pub(super) struct Migrations {
    /// For each instance that waits to migrate: since when its destination node has not been ready. For each instance
    /// whose migration has failed: when it was last probed here.
    waiting_or_probed_at: BTreeMap<ClaimKey, Duration>,
}

/// What the source of a migration does next.
pub(super) enum MigrationAction {
    Wait,
    /// Propose this command, which records the migration in the claims of the source node and the destination node.
    Propose(Box<Command>),
    /// Run the agent with this action: `migrate_to`, or a probe after a failed migration.
    Run(ActionKind),
    /// Report the migration as failed, because this destination node has not been ready for too long.
    GiveUp {
        destination: NodeId,
    },
}

impl Migrations {
    /// Forgets the instances that have no `MigrateTo` among these steps.
    pub fn retain_pending_migrations(&mut self, steps: &[&Step]) {
        self.waiting_or_probed_at
            .retain(|key, _| steps.iter().any(|step| step.kind == StepKind::MigrateTo && step.key == *key));
    }

    /// Decides what the source node of a migration does next. It first proposes the claims for both nodes. Once they
    /// are committed, its agent sends the instance.
    pub fn next_action(
        &mut self,
        cx: &Context,
        key: &ClaimKey,
        claim: &Claim,
        log_progress: &LogProgressTracker,
        proposals: &Proposals,
    ) -> MigrationAction {
        if cx.state.needs_migration_source_probe(key) {
            return self.probe_source(key, cx.now);
        }
        let Some(assignment) = cx.state.assignment.get(&key.instance) else { return MigrationAction::Wait };
        let destination = &assignment.to.node;
        let is_destination_ready = can_destination_receive(cx, destination, key, claim, log_progress);
        if is_destination_ready {
            self.waiting_or_probed_at.remove(key);
        } else {
            let waiting_since = *self.waiting_or_probed_at.entry(key.clone()).or_insert(cx.now);
            if cx.elapsed(waiting_since) < DESTINATION_READY_TIMEOUT {
                return MigrationAction::Wait;
            }
        }
        if claim.phase == Phase::MigratingTo && claim.failure.is_none() {
            if is_destination_ready {
                return MigrationAction::Run(ActionKind::MigrateTo);
            }
            return MigrationAction::GiveUp { destination: destination.clone() };
        }
        if claim.phase != Phase::Running || is_migration_limit_reached(cx, key, proposals) {
            return MigrationAction::Wait;
        }
        MigrationAction::Propose(Box::new(Command::Migrate {
            key: key.clone(),
            epoch: claim.epoch,
            incarnation: cx.incarnation().clone(),
            to: destination.clone(),
            assignment: assignment.index,
        }))
    }

    /// Probes whether the instance still runs here after its migration failed.
    fn probe_source(&mut self, key: &ClaimKey, now: Duration) -> MigrationAction {
        if self.waiting_or_probed_at.get(key).is_some_and(|last_probe_at| now < *last_probe_at + SOURCE_PROBE_INTERVAL)
        {
            return MigrationAction::Wait;
        }
        self.waiting_or_probed_at.insert(key.clone(), now);
        MigrationAction::Run(ActionKind::Probe)
    }
}

/// Whether a guest must be probed before it is stopped. There are two cases. First, the guest never arrived here: if
/// the hypervisor does not answer, the stop would fail although there is nothing to stop. Second, an admin may have
/// moved the guest away by hand: the stop would succeed here while the guest runs elsewhere.
pub(super) fn needs_probe_before_stop(cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
    claim.migration_never_arrived() || cx.state.may_have_been_moved_by_hand(key, claim)
}

/// Whether the instance may be sent to the node `destination`. Heartbeats must arrive from the boot that the log
/// records for that node, because another boot would have no claim on the instance.
fn can_destination_receive(
    cx: &Context,
    destination: &NodeId,
    key: &ClaimKey,
    claim: &Claim,
    log_progress: &LogProgressTracker,
) -> bool {
    let Some(node) = cx.state.nodes.get(destination) else { return false };
    // The destination node must have applied the log entry with its new claim. A node without a quorum stops only the
    // instances whose claims it knows, so it would otherwise leave this instance running. A guest need not wait for the
    // heartbeat that says so: its source asks the destination to prepare, which answers only after applying that entry.
    let is_guest = cx.state.started_guests.contains_key(&key.instance.resource);
    if claim.phase == Phase::MigratingTo
        && !is_guest
        && !log_progress.has_applied(cx, destination, claim.changed_at)
        && !planted(Planted::MigratesBeforeClaimIsApplied)
    {
        return false;
    }
    cx.contacts.is_boot_heard(destination, &node.incarnation.boot, cx.suspect_after())
}

/// Whether a guest's migration must wait, because too many other guests are already leaving this node.
fn is_migration_limit_reached(cx: &Context, key: &ClaimKey, proposals: &Proposals) -> bool {
    let Some(waiting_guest) = cx.state.started_guests.get(&key.instance.resource) else { return false };
    let mut memory_sizes = vec![waiting_guest.memory];
    for (name, guest) in &cx.state.started_guests {
        let guest_key = ClaimKey { instance: InstanceId::plain(name.clone()), node: key.node.clone() };
        let Some(claim) = cx.state.claims.get(&guest_key) else { continue };
        let is_about_to_leave = claim.phase == Phase::Running && proposals.has_pending_claim_command(&guest_key);
        let is_leaving = claim.phase == Phase::MigratingTo && claim.failure.is_none();
        if is_about_to_leave || is_leaving {
            memory_sizes.push(guest.memory);
        }
    }
    !may_migrate_together(&memory_sizes)
}

fn may_migrate_together(memory_sizes: &[SizeMib]) -> bool {
    let total_memory = SizeMib(memory_sizes.iter().map(|size| size.0).sum());
    let are_small = total_memory <= MAX_MEMORY_OF_SMALL_MIGRATIONS;
    memory_sizes.len() <= if are_small { MAX_CONCURRENT_SMALL_MIGRATIONS } else { MAX_CONCURRENT_MIGRATIONS }
}

#[cfg(test)]
mod tests;

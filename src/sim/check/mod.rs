//! Checks what must hold in the simulated world, independently of what the nodes believe. There is one file per
//! invariant.
//!
//! Checkers see the true state (hosts, services, power); nodes see only what their daemon would see. If an admin, an
//! agent or a device caused a violation that the cluster cannot prevent, the checkers ignore it. They ignore nothing
//! else.

mod claims;
mod clock;
mod commits;
mod convergence;
mod evidence;
mod failed_stops;
mod fenced_boots;
mod findings;
mod leader;
mod limits;
mod log;
mod needless_fencing;
mod notices;
mod order;
mod quorum;
mod release;
mod start_parameters;
#[cfg(test)]
mod tests;
mod trial;

pub use findings::Finding;

use super::world::Sim;
use crate::world::agents::{ServiceId, instance_service_id};
use hafen_model::*;
use hafen_reconcile::ProposalId;
use hafen_state::port::{Applied, ProposeError};
use hafen_state::{ClaimKey, Command, Entry, Refusal, State};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The guarantees of hafen. Each is checked in a file of this directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// The number of instances that truly run never exceeds the limit.
    InstanceLimits,
    /// Every action has a claim that allows it.
    Claims,
    /// All evidence is true: a service whose claim has ended does not run, and a boot that was proven off is off.
    Evidence,
    /// After a node has proposed to release a claim, it runs no agent action under that claim until it knows the
    /// outcome.
    NoActionDuringRelease,
    /// A service starts after the services that it needs, and stops before them.
    Order,
    /// A fenced boot gets no claims, and starts nothing once it knows that it was fenced.
    FencedBoots,
    /// A service is stopped, monitored and demoted with the parameters with which it was started.
    StartParameters,
    /// The replicas of a clone with `notify` are notified before each operation.
    CloneNotifications,
    /// State machines that apply the same log entries reach byte-identical states.
    SnapshotReplay,
    /// A refused command changes nothing.
    RefusalChangesNothing,
    /// Committed entries are never lost, whoever leads next.
    CommittedEntriesKept,
    /// The cluster-wide clock in the log never goes back, and never runs faster than real time.
    AgreedTime,
    /// The log accepts leader-only commands only from the current leader.
    LeaderOnlyCommands,
    /// No node becomes suspect while most of the other voters hear it.
    JustifiedSuspicions,
    /// A healthy host is never fenced only because an action or a query could not be carried out.
    NoNeedlessFencing,
    /// No configuration file is installed unless it has passed its check, and a service's files are still in place when
    /// it is stopped.
    Files,
    /// Only an up-to-date replica is promoted, and a `rejoin` command discards writes only if an operator has allowed
    /// that.
    ReplicaData,
    /// A maintenance or stop override still applies to its service after a commit, even if the commit renames the
    /// resource.
    OverridesSurviveCommits,
    /// A guest runs once, with all acknowledged writes, on a disk that was created once. DRBD has two primaries only
    /// during a migration.
    Guests,
    /// Without a quorum, a node begins nothing new, and stops in time the services that need a quorum.
    Quorum,
    /// The cluster rolls back a failed commit only to the last good commit.
    Rollbacks,
    /// After the faults have ended, the cluster reaches the state that its plan wants.
    Convergence,
    /// Every service that is down has a cause, and the advised command helps.
    Diagnosis,
    /// At most one node of a pair continues alone.
    OneNodeAlone,
    /// After a single fault in a pair, the node that serves goes on, and a planned absence fences nobody.
    PairOutcome,
    /// An update keeps to `atOnce` and `atLeast`, and halts at a failure.
    RollingUpdates,
    /// A service that can safely run does so within the stated time, also while a fault lasts.
    TimelyRecovery,
    /// A fault elsewhere stops no healthy service.
    HealthyServicesKeepRunning,
    /// An accepted command or push does what it has printed.
    Plans,
    /// A command or push is refused only if it would do harm, and the refusal ends when its advice is followed.
    Refusals,
    /// An idle cluster does nothing.
    QuietWhenIdle,
}

/// Shows the short name under which `hafen sim` reports a violation.
impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InstanceLimits => "Limits",
            Self::Claims => "Claims",
            Self::Evidence => "Evidence",
            Self::NoActionDuringRelease => "Release",
            Self::Order => "Order",
            Self::FencedBoots => "Burnt",
            Self::StartParameters => "Pinned",
            Self::CloneNotifications => "Notices",
            Self::SnapshotReplay => "Replicas",
            Self::RefusalChangesNothing => "Refused",
            Self::CommittedEntriesKept => "Acknowledged",
            Self::AgreedTime => "Clock",
            Self::LeaderOnlyCommands => "Leader",
            Self::JustifiedSuspicions => "Suspicion",
            Self::NoNeedlessFencing => "Harmless",
            Self::Files => "Files",
            Self::ReplicaData => "Data",
            Self::OverridesSurviveCommits => "Identity",
            Self::Guests => "Guests",
            Self::Quorum => "Quorum",
            Self::Rollbacks => "Trial",
            Self::Convergence => "Fixpoint",
            Self::Diagnosis => "Diagnosis",
            Self::OneNodeAlone => "Alone",
            Self::PairOutcome => "Pair",
            Self::RollingUpdates => "Updates",
            Self::TimelyRecovery => "Recovery",
            Self::HealthyServicesKeepRunning => "Undisturbed",
            Self::Plans => "Plans",
            Self::Refusals => "Refusals",
            Self::QuietWhenIdle => "Rest",
        })
    }
}

/// A broken invariant, and when it was broken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub at_ms: u64,
    pub invariant: Invariant,
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broken at {} ms: {}", self.invariant, self.at_ms, self.message)
    }
}

impl std::error::Error for Violation {}

/// What the checkers remember between checks.
#[derive(Debug, Clone, Default)]
pub struct InvariantChecker {
    /// The epochs (unique numbers) of all claims that were ever granted.
    pub(super) granted_claim_epochs: BTreeSet<Epoch>,
    /// The claim releases that nodes have proposed and may still be waiting for, by host and claim.
    pending_claim_releases: BTreeMap<(usize, ClaimKey), PendingClaimRelease>,
    /// The claims that each unanswered proposal releases, by host and proposal.
    released_claims_by_proposal: BTreeMap<(usize, ProposalId), Vec<ClaimKey>>,
    /// The services, by host, that died unexpectedly. The check of the start order treats them as running, because the
    /// cluster may not have noticed their death yet.
    pub(super) died_services: BTreeSet<(usize, ServiceId)>,
    /// The nodes that have received a pre-operation notification at any time, by resource and operation.
    pub(super) notified_nodes: BTreeMap<(ResourceId, ActionKind), BTreeSet<NodeId>>,
    /// For each running host that cannot reach a majority: the time at which it lost the majority.
    pub(super) without_majority_since_ms: BTreeMap<usize, u64>,
    /// The simulated time at which a leader appended the log entry that is now being applied.
    pub entry_written_at_ms: u64,
    /// The state in which a leader proposed the end of a trial that is not committed yet.
    state_at_rollback_decision: Option<Arc<State>>,
    /// Counts the log entries per second in which all commands were refused.
    refused_entry_rate: RateCounter,
    /// How far the cluster-wide clock was ahead of the true time when a leader last set it, in ms.
    pub(super) cluster_clock_offset_ms: Option<i64>,
    /// Services with a reload of unknown outcome. They may run with the old or the new parameters.
    pub(super) reloads_with_unknown_outcome: BTreeSet<(usize, ServiceId)>,
    /// The services, by host, whose stop, demotion or probe failed because of an injected fault. The checkers do not
    /// expect them to stop in time.
    pub services_with_stop_faults: BTreeSet<(usize, ServiceId)>,
    /// The services, by host, that have migrated to another host and were not yet stopped on this one.
    pub(super) migrated_away: BTreeSet<(usize, ServiceId)>,
    /// The stateless services, by host, whose claim has expired, and that the host has not released since.
    pub services_with_expired_lease: BTreeSet<(usize, ServiceId)>,
    /// The boot that was last fenced for a failed stop of each resource.
    boots_fenced_for_failed_stop: BTreeMap<ResourceId, (NodeId, BootId)>,
    pub update_turns: crate::updates::UpdateTurns,
}

#[derive(Debug, Clone, Copy)]
struct PendingClaimRelease {
    epoch: Epoch,
    /// The log index at which the release was committed. `None` while the proposing node does not know the outcome.
    committed_at: Option<LogIndex>,
}

/// Counts how often something happens within one second of simulated time.
#[derive(Debug, Clone, Copy, Default)]
pub struct RateCounter {
    current_second: u64,
    count_in_second: u32,
}

impl RateCounter {
    /// Counts one occurrence, and returns how many there were in this second.
    pub fn record(&mut self, now_ms: u64) -> u32 {
        let current_second = now_ms / 1_000;
        if current_second != self.current_second {
            *self = Self { current_second, count_in_second: 0 };
        }
        self.count_in_second += 1;
        self.count_in_second
    }
}

/// The commands of an entry that the log has accepted.
fn accepted_commands<'a>(entry: &'a Entry, answers: &'a [Result<(), Refusal>]) -> impl Iterator<Item = &'a Command> {
    entry.commands.iter().zip(answers).filter(|(_, answer)| answer.is_ok()).map(|(command, _)| command)
}

impl InvariantChecker {
    pub fn record_proposal(&mut self, host: usize, id: ProposalId, commands: &[Command]) {
        for command in commands {
            if let Command::Release { key, epoch, .. } = command {
                self.pending_claim_releases
                    .insert((host, key.clone()), PendingClaimRelease { epoch: *epoch, committed_at: None });
                self.released_claims_by_proposal.entry((host, id)).or_default().push(key.clone());
            }
        }
    }

    pub fn record_proposal_result(&mut self, host: usize, id: ProposalId, result: &Result<Applied, ProposeError>) {
        let released_claim_keys = self.released_claims_by_proposal.remove(&(host, id)).unwrap_or_default();
        for key in released_claim_keys {
            if let Ok(applied) = result
                && let Some(release) = self.pending_claim_releases.get_mut(&(host, key))
            {
                release.committed_at = Some(applied.index);
            }
        }
    }

    /// Forgets what was recorded about a daemon that has exited. The next daemon on that host does not know which claim
    /// releases were pending.
    pub fn forget_daemon(&mut self, host: usize) {
        self.pending_claim_releases.retain(|(other_host, _), _| *other_host != host);
        self.released_claims_by_proposal.retain(|(other_host, _), _| *other_host != host);
        self.without_majority_since_ms.remove(&host);
    }

    /// Records a reload that failed, or whose outcome is unknown.
    pub fn record_reload_with_unknown_outcome(&mut self, host: usize, service_id: &ServiceId) {
        self.reloads_with_unknown_outcome.insert((host, Arc::clone(service_id)));
    }

    /// Records that a service moved to another host while it ran.
    pub fn record_migration(&mut self, from: usize, to: usize, service_id: &ServiceId) {
        self.migrated_away.insert((from, Arc::clone(service_id)));
        self.migrated_away.remove(&(to, Arc::clone(service_id)));
        self.reloads_with_unknown_outcome.remove(&(to, Arc::clone(service_id)));
        if self.reloads_with_unknown_outcome.remove(&(from, Arc::clone(service_id))) {
            self.record_reload_with_unknown_outcome(to, service_id);
        }
    }

    /// Records that a machine lost its power, and with it everything that ran there.
    pub fn record_host_crash(&mut self, host: usize) {
        self.reloads_with_unknown_outcome.retain(|(other_host, _)| *other_host != host);
        self.services_with_stop_faults.retain(|(other_host, _)| *other_host != host);
        self.migrated_away.retain(|(other_host, _)| *other_host != host);
        self.services_with_expired_lease.retain(|(other_host, _)| *other_host != host);
    }

    pub fn record_service_stop(&mut self, host: usize, service_id: &ServiceId) {
        self.died_services.remove(&(host, Arc::clone(service_id)));
        self.migrated_away.remove(&(host, Arc::clone(service_id)));
    }

    /// Records that a service is started or promoted again. The restart shows that the cluster has noticed its death,
    /// so the order check no longer treats it as running.
    pub fn record_service_restart(&mut self, service_id: &ServiceId) {
        self.died_services.retain(|(_, died_service_id)| died_service_id != service_id);
    }

    pub fn record_service_death(&mut self, host: usize, service_id: &ServiceId) {
        self.died_services.insert((host, Arc::clone(service_id)));
    }
}

/// An action that an agent is about to run.
pub(super) struct CheckedAction<'a> {
    pub host: usize,
    pub request: &'a AgentRequest,
    pub key: ClaimKey,
    /// The newest committed state.
    pub committed_state: Arc<State>,
    /// The newest state that this node has received.
    pub local_state: Arc<State>,
    /// The state at the log entry that last changed the action's claim, or `committed_state` if there is no claim.
    pub state_at_claim_change: Arc<State>,
    pub incarnation: Incarnation,
    pub is_isolated: bool,
    /// Names the action in the message of a violation.
    pub description: String,
}

impl CheckedAction<'_> {
    pub fn has_joined(&self) -> bool {
        self.local_state.nodes.get(&self.key.node).is_some_and(|node| node.incarnation == self.incarnation)
    }

    pub fn is_before_join_without_quorum(&self) -> bool {
        self.is_isolated && !self.has_joined()
    }

    pub fn service_id(&self) -> ServiceId {
        instance_service_id(&self.request.instance, &self.request.definition)
    }
}

impl Sim {
    /// Runs all checks for an agent action before the agent runs. Actions without a claim are not checked.
    pub fn check_agent_action(&mut self, host: usize, request: &AgentRequest) {
        let Some(epoch) = request.epoch else { return };
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let key = ClaimKey { instance: request.instance.clone(), node: self.hosts[host].name.clone() };
        let committed_state = self.newest_state();
        let state_at_claim_change =
            committed_state.claims.get(&key).and_then(|claim| self.states.get(claim.changed_at.0 as usize));
        let action = CheckedAction {
            host,
            request,
            description: format!("{} of {key} with epoch {epoch}", request.kind),
            key,
            committed_state: Arc::clone(committed_state),
            state_at_claim_change: Arc::clone(state_at_claim_change.unwrap_or(committed_state)),
            local_state: Arc::clone(&self.states[daemon.state_index]),
            incarnation: daemon.incarnation.clone(),
            is_isolated: daemon.node.is_isolated(),
        };
        self.check_fenced_boot_action(&action);
        self.check_action_has_claim(&action);
        self.check_no_action_during_release(&action);
        self.check_action_uses_start_params(&action);
        self.check_action_has_quorum(&action);
        self.update_write_histories(host, request);
        self.check_replica_data(host, request);
        self.check_action_spares_healthy_service(host, request);
        self.check_config_unchanged_at_stop(host, request);
        if !action.is_isolated {
            self.check_replicas_were_notified(&action);
        }
        match request.kind {
            ActionKind::Start => {
                self.check_start_limit(&action);
                self.check_start_order(&action);
                // For a clone, tell the checker about the restart only at the promotion. Dependent services need the
                // promoted replica, so until then the service must still count as having died.
                if request.definition.clone.is_none() {
                    self.checker.record_service_restart(&action.service_id());
                }
                self.checker.reloads_with_unknown_outcome.remove(&(host, action.service_id()));
            }
            ActionKind::Promote => {
                self.check_promote_limit(&action);
                self.checker.record_service_restart(&action.service_id());
            }
            ActionKind::Stop | ActionKind::Demote => {
                self.check_stop_order(&action);
                if action.is_isolated {
                    self.checker.record_service_death(host, &action.service_id());
                }
            }
            ActionKind::Probe
            | ActionKind::Monitor
            | ActionKind::Notify
            | ActionKind::Reload
            | ActionKind::MigrateTo
            | ActionKind::MigrateFrom => {}
        }
    }

    /// Runs the checks for an applied entry, before any node receives the new state.
    pub fn check_applied_entry(&mut self, state: &State, entry: &Entry, answers: &[Result<(), Refusal>]) {
        let state_before = Arc::clone(self.newest_state());
        self.check_refusal_changes_nothing(&state_before, state, entry, answers);
        self.ignore_manual_moves_to_leaving_nodes(entry, answers);
        for command in accepted_commands(entry, answers) {
            self.track_expired_leases(&state_before, command);
        }
        self.check_new_claims(&state_before, state);
        self.check_ended_claims_not_running(&state_before, state);
        self.check_fenced_boots_are_off(state);
        self.check_no_fenced_members(state);
        self.check_cluster_clock(&state_before, state);
        self.check_leader_only_commands(&state_before, entry, answers);
        self.check_target_change(&state_before, state, entry, answers);
        self.check_suspicions_are_justified(&state_before, state);
        self.check_running_after_start(&state_before, state);
        self.check_new_params_clear_failures(&state_before, state);
        self.check_no_fencing_for_exec_failure(&state_before, state);
        self.check_fence_request_boot_is_current(&state_before, entry, answers);
        self.check_failed_migrations(&state_before, state, entry, answers);
        self.check_overrides_survive_commit(&state_before, state);
        self.exempt_unchecked_promotions(&state_before, state);
        self.check_update_turns(&state_before, state, accepted_commands(entry, answers));
        for command in accepted_commands(entry, answers) {
            self.check_commit_trial_decision(&state_before, command);
            self.check_no_fencing_in_maintenance(&state_before, command);
            self.check_fencing_for_failed_stops(&state_before, command);
            self.check_start_ends_ban(state, command);
            self.apply_data_loss_decision(command);
            self.apply_disk_decision(command);
        }
    }
}

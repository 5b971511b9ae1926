//! Checks what must hold in the simulated world, independently of what the nodes believe. There is one file per
//! invariant.
//!
//! Checkers see the true state (hosts, services, power); nodes see only what their daemon would see. If an admin, an
//! agent or a device caused a violation that the cluster cannot prevent, the checkers ignore it. They ignore nothing
//! else.

mod acknowledged;
mod claims;
mod clock;
mod commits;
mod convergence;
mod evidence;
mod failed_stops;
mod fenced_boots;
mod leader;
mod limits;
mod needless_fencing;
mod notices;
mod order;
mod pinned;
mod quorum;
mod refused;
mod release;
mod snapshot_replay;
mod trial;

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
    Limits,
    /// Every action has a claim that allows it.
    Claims,
    /// All evidence is true: a service whose claim has ended does not run, and a boot that was proven off is off.
    Evidence,
    /// No action runs under a claim while its release is in progress.
    Release,
    /// A service starts after the services that it needs, and stops before them.
    Order,
    /// A boot that knows that it was proven off starts nothing, and such a boot gets no claims.
    Burnt,
    /// A service is stopped, monitored and demoted with the parameters with which it was started.
    Pinned,
    /// Copies of clones with `notify` are notified.
    Notices,
    /// Replicas that apply the same entries have the same bytes.
    Replicas,
    /// A refused command changes nothing.
    Refused,
    /// Committed entries are never lost, whoever leads next.
    Acknowledged,
    /// The agreed time never goes back, and is never faster than real time.
    Clock,
    /// The log accepts commands that rely on a leader's own counts only from the current leader.
    Leader,
    /// No node becomes suspect while most of the other voters hear it.
    Suspicion,
    /// A healthy host is never fenced only because an action or a query could not be carried out.
    Harmless,
    /// No file is installed without its check, and a service is stopped with its files in place.
    Files,
    /// Only a current replica is promoted, and no `rejoin` drops writes that an operator has not given up.
    Data,
    /// A commit takes no service out of a maintenance or a stop.
    Identity,
    /// A guest runs once, with all acknowledged writes, on a disk that was created once. DRBD has two primaries only
    /// during a migration.
    Guests,
    /// Without a quorum, a node begins nothing new, and stops in time the services that need a quorum.
    Quorum,
    /// The cluster returns from a bad commit to a good one.
    Trial,
    /// After the faults have ended, the cluster reaches the state that its plan wants.
    Fixpoint,
    /// An idle cluster does nothing.
    Rest,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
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
    /// All epochs that were ever granted.
    pub(super) granted_epochs: BTreeSet<Epoch>,
    /// The releases that are in progress, by host and claim.
    pending_releases: BTreeMap<(usize, ClaimKey), PendingRelease>,
    release_proposals: BTreeMap<(usize, ProposalId), Vec<ClaimKey>>,
    /// Services that ended without a request. The services that depend on them cannot know it yet.
    pub(super) died_services: BTreeSet<(usize, ServiceId)>,
    /// The nodes that were ever notified before an operation, by resource and operation.
    pub(super) notified_nodes: BTreeMap<(ResourceId, ActionKind), BTreeSet<NodeId>>,
    /// Since when each awake host has had no majority.
    pub(super) without_majority_since: BTreeMap<usize, u64>,
    /// When a leader wrote the entry that is now being applied.
    pub entry_written_at: u64,
    refused_entries: RateCounter,
    /// How far the agreed time was ahead of the true time when a leader set it, ms.
    pub(super) agreed_time_offset_ms: Option<i64>,
    /// Services with a reload of unknown outcome. They may run with the old or the new parameters.
    pub(super) uncertain_reloads: BTreeSet<(usize, ServiceId)>,
    /// Services whose stop, demotion or probe was made to fail on a host. Nobody can promise when such a service is
    /// stopped there.
    pub unreliable_stops: BTreeSet<(usize, ServiceId)>,
    /// The boot that was last fenced for a failed stop of each resource.
    fenced_for_stop: BTreeMap<ResourceId, (NodeId, BootId)>,
}

#[derive(Debug, Clone, Copy)]
struct PendingRelease {
    epoch: Epoch,
    /// None: the node has no answer yet.
    committed_at: Option<LogIndex>,
}

/// Counts how often something happens within one second of simulated time.
#[derive(Debug, Clone, Copy, Default)]
pub struct RateCounter {
    second: u64,
    count: u32,
}

impl RateCounter {
    /// Counts one occurrence, and returns how many there were in this second.
    pub fn record(&mut self, now_ms: u64) -> u32 {
        let second = now_ms / 1_000;
        if second != self.second {
            *self = Self { second, count: 0 };
        }
        self.count += 1;
        self.count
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
                self.pending_releases.insert((host, key.clone()), PendingRelease { epoch: *epoch, committed_at: None });
                self.release_proposals.entry((host, id)).or_default().push(key.clone());
            }
        }
    }

    pub fn record_answer(&mut self, host: usize, id: ProposalId, result: &Result<Applied, ProposeError>) {
        let keys = self.release_proposals.remove(&(host, id)).unwrap_or_default();
        for key in keys {
            if let Ok(applied) = result
                && let Some(release) = self.pending_releases.get_mut(&(host, key))
            {
                release.committed_at = Some(applied.index);
            }
        }
    }

    /// Forgets the proposals of a daemon that has ended. They do not bind the next daemon.
    pub fn forget_daemon(&mut self, host: usize) {
        self.pending_releases.retain(|(other, _), _| *other != host);
        self.release_proposals.retain(|(other, _), _| *other != host);
        self.without_majority_since.remove(&host);
    }

    /// Records a reload that failed, or whose outcome is unknown.
    pub fn record_uncertain_reload(&mut self, host: usize, service_id: &ServiceId) {
        self.uncertain_reloads.insert((host, Arc::clone(service_id)));
    }

    /// Records that a service moved to another host while it ran.
    pub fn record_migration(&mut self, from: usize, to: usize, service_id: &ServiceId) {
        self.uncertain_reloads.remove(&(to, Arc::clone(service_id)));
        if self.uncertain_reloads.remove(&(from, Arc::clone(service_id))) {
            self.record_uncertain_reload(to, service_id);
        }
    }

    /// Records that a machine lost its power, and with it everything that ran there.
    pub fn record_crash(&mut self, host: usize) {
        self.uncertain_reloads.retain(|(other, _)| *other != host);
        self.unreliable_stops.retain(|(other, _)| *other != host);
    }

    pub fn record_stop(&mut self, host: usize, service_id: &ServiceId) {
        self.died_services.remove(&(host, Arc::clone(service_id)));
    }

    /// Records that a service starts again. At this point, all nodes that matter know that it had ended.
    pub fn record_restart(&mut self, service_id: &ServiceId) {
        self.died_services.retain(|(_, died)| died != service_id);
    }

    pub fn record_death(&mut self, host: usize, service_id: &ServiceId) {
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
    /// The state in which this action was granted, or `committed_state` if there is no claim.
    pub state_at_grant: Arc<State>,
    pub incarnation: Incarnation,
    pub is_isolated: bool,
    pub description: String,
}

impl CheckedAction<'_> {
    pub fn service_id(&self) -> ServiceId {
        instance_service_id(&self.request.instance, &self.request.definition)
    }
}

impl Sim {
    /// Runs the checks for an action under a claim, before its agent runs.
    pub fn check_action(&mut self, host: usize, request: &AgentRequest) {
        let Some(epoch) = request.epoch else { return };
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let key = ClaimKey { instance: request.instance.clone(), node: self.hosts[host].name.clone() };
        let committed_state = self.newest_state();
        let state_at_grant =
            committed_state.claims.get(&key).and_then(|claim| self.states.get(claim.changed_at.0 as usize));
        let action = CheckedAction {
            host,
            request,
            description: format!("{} of {key} with epoch {epoch}", request.kind),
            key,
            committed_state: Arc::clone(committed_state),
            state_at_grant: Arc::clone(state_at_grant.unwrap_or(committed_state)),
            local_state: Arc::clone(&self.states[daemon.state_index]),
            incarnation: daemon.incarnation.clone(),
            is_isolated: daemon.node.is_isolated(),
        };
        self.check_fenced_boot_action(&action);
        self.check_claim(&action);
        self.check_release(&action);
        self.check_pinned_parameters(&action);
        self.check_action_has_quorum(&action);
        self.check_replica_data(host, request);
        self.check_stop_files(host, request);
        if !action.is_isolated {
            self.check_notified(&action);
        }
        match request.kind {
            ActionKind::Start => {
                self.check_start_limit(&action);
                self.check_start_order(&action);
                // For a clone, other services wait for its promotion and not for its start.
                if request.definition.clone.is_none() {
                    self.checker.record_restart(&action.service_id());
                }
                self.checker.uncertain_reloads.remove(&(host, action.service_id()));
            }
            ActionKind::Promote => {
                self.check_promote_limit(&action);
                self.checker.record_restart(&action.service_id());
            }
            ActionKind::Stop | ActionKind::Demote => {
                self.check_stop_order(&action);
                if action.is_isolated {
                    self.checker.record_death(host, &action.service_id());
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
        let before = Arc::clone(self.newest_state());
        self.check_refusal_changes_nothing(&before, state, entry, answers);
        self.check_grants(&before, state);
        self.check_ended_claims(&before, state);
        self.check_proven_off(state);
        self.check_no_fenced_members(state);
        self.check_clock(&before, state);
        self.check_leader(&before, entry, answers);
        self.check_trial(&before, state, entry, answers);
        self.check_suspicions(&before, state);
        self.check_started(&before, state);
        self.check_failures_cleared(&before, state);
        self.check_exec_failure_fencing(&before, state);
        self.check_fence_targets_boot(&before, entry, answers);
        self.check_failed_moves(&before, state, entry, answers);
        self.check_overrides_follow(&before, state);
        for command in accepted_commands(entry, answers) {
            self.check_trial_decision(&before, command);
            self.check_failed_stops(&before, command);
            self.apply_data_decision(command);
        }
    }
}

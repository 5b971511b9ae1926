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
mod evidence;
mod failed_stops;
mod fenced_boots;
mod fixpoint;
mod harmless;
mod leader;
mod limits;
mod notices;
mod order;
mod pinned;
mod quorum;
mod refused;
mod release;
mod replicas;
mod trial;

use super::world::Sim;
use crate::world::agents::{Thing, thing_at};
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
    /// No unchecked file lies on a disk, and a service is stopped with its files in place.
    Files,
    /// Only a current replica is promoted, and no `rejoin` drops writes that an operator has not given up.
    Data,
    /// A commit takes no service out of a maintenance or a stop.
    Identity,
    /// A guest runs once, with all acknowledged writes, on a disk that was made once. DRBD has two primaries only in a move.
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
    pub at: u64,
    pub invariant: Invariant,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broken at {} ms: {}", self.invariant, self.at, self.what)
    }
}

/// The memory of the checkers.
#[derive(Debug, Clone, Default)]
pub struct Checks {
    /// All epochs that were ever granted.
    pub(super) epochs: BTreeSet<Epoch>,
    /// The releases that are in progress, by host and claim, with the index at which each was committed.
    pub(super) releasing: BTreeMap<(usize, ClaimKey), (Epoch, Option<LogIndex>)>,
    releases: BTreeMap<(usize, ProposalId), Vec<ClaimKey>>,
    /// Things that ended without a request. The services that depend on them cannot know it yet.
    pub(super) lost: BTreeSet<(usize, Thing)>,
    /// The nodes that were ever notified before an operation, by resource and operation.
    pub(super) told: BTreeMap<(ResourceId, ActionKind), BTreeSet<NodeId>>,
    /// Since when each awake host has had no majority.
    pub(super) alone: BTreeMap<usize, u64>,
    /// When a leader wrote the entry that is now being applied.
    pub written: u64,
    /// The last second in which entries were refused, and their number in that second.
    pub(super) refusals: (u64, u32),
    /// How far the agreed time was ahead of the true time when a leader set it, ms.
    pub(super) ahead: Option<i64>,
    /// Things with a reload of unknown outcome. They may run with the old or the new parameters.
    pub(super) half_reloaded: BTreeSet<(usize, Thing)>,
    /// Things whose stop, demotion or probe was made to fail on a host. Nobody can promise when such a thing is stopped
    /// there.
    pub troubled: BTreeSet<(usize, Thing)>,
    /// The boot that was last fenced for a failed stop of each resource.
    fenced_for_stop: BTreeMap<ResourceId, (NodeId, BootId)>,
}

impl Checks {
    pub fn proposed(&mut self, host: usize, id: ProposalId, commands: &[Command]) {
        for command in commands {
            if let Command::Release { key, epoch, .. } = command {
                self.releasing.insert((host, key.clone()), (*epoch, None));
                self.releases.entry((host, id)).or_default().push(key.clone());
            }
        }
    }

    pub fn answered(&mut self, host: usize, id: ProposalId, result: &Result<Applied, ProposeError>) {
        let keys = self.releases.remove(&(host, id)).unwrap_or_default();
        for key in keys {
            if let (Ok(applied), Some(entry)) = (result, self.releasing.get_mut(&(host, key))) {
                entry.1 = Some(applied.index);
            }
        }
    }

    /// Forgets the proposals of a daemon that has ended. They do not bind the next daemon.
    pub fn forget(&mut self, host: usize) {
        self.releasing.retain(|(other, _), _| *other != host);
        self.releases.retain(|(other, _), _| *other != host);
        self.alone.remove(&host);
    }

    /// Notes a reload that failed, or whose outcome is unknown.
    pub fn half_reloaded(&mut self, host: usize, thing: &Thing) {
        self.half_reloaded.insert((host, Arc::clone(thing)));
    }
    /// Notes that a thing moved to another host while it ran.
    pub fn moved(&mut self, from: usize, to: usize, thing: &Thing) {
        self.half_reloaded.remove(&(to, Arc::clone(thing)));
        if self.half_reloaded.remove(&(from, Arc::clone(thing))) {
            self.half_reloaded(to, thing);
        }
    }
    /// Notes that a machine lost its power, and with it everything that ran there.
    pub fn crashed(&mut self, host: usize) {
        self.half_reloaded.retain(|(other, _)| *other != host);
        self.troubled.retain(|(other, _)| *other != host);
    }

    pub fn stopped(&mut self, host: usize, thing: &Thing) {
        self.lost.remove(&(host, Arc::clone(thing)));
    }
    /// Notes that a thing starts again. At this point, all nodes that matter know that it had ended.
    pub fn runs_again(&mut self, thing: &Thing) {
        self.lost.retain(|(_, lost)| lost != thing);
    }
    pub fn died(&mut self, host: usize, thing: &Thing) {
        self.lost.insert((host, Arc::clone(thing)));
    }
}

/// An action that an agent is about to run.
pub(super) struct Act<'a> {
    pub host: usize,
    pub request: &'a AgentRequest,
    pub key: ClaimKey,
    /// The committed state; `known` is the part of it that this node has received.
    pub truth: Arc<State>,
    pub known: Arc<State>,
    /// The state in which this action was granted, or `truth` if there is no claim.
    pub granted: Arc<State>,
    pub incarnation: Incarnation,
    pub isolated: bool,
    pub what: String,
}

impl Act<'_> {
    pub fn thing(&self) -> Thing {
        thing_at(&self.request.instance, &self.request.definition)
    }
}

impl Sim {
    /// Runs the checks for an action under a claim, before its agent runs.
    pub fn check_run(&mut self, host: usize, request: &AgentRequest) {
        let Some(epoch) = request.epoch else { return };
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let key = ClaimKey { instance: request.instance.clone(), node: self.hosts[host].name.clone() };
        let truth = self.newest();
        let granted = truth.claims.get(&key).and_then(|claim| self.states.get(claim.changed_at.0 as usize));
        let act = Act {
            host,
            request,
            what: format!("{} of {key} with epoch {epoch}", request.kind),
            key,
            truth: Arc::clone(truth),
            granted: Arc::clone(granted.unwrap_or(truth)),
            known: Arc::clone(&self.states[daemon.seen]),
            incarnation: daemon.incarnation.clone(),
            isolated: daemon.node.is_isolated(),
        };
        self.check_burnt_act(&act);
        self.check_claim(&act);
        self.check_release(&act);
        self.check_pinned(&act);
        self.check_quorum_act(&act);
        self.check_data(host, request);
        self.check_stop_files(host, request);
        if !act.isolated {
            self.check_told(&act);
        }
        match request.kind {
            ActionKind::Start => {
                self.check_start_limit(&act);
                self.check_start_order(&act);
                // For a clone, other services wait for its promotion and not for its start.
                if request.definition.clone.is_none() {
                    self.checks.runs_again(&act.thing());
                }
                self.checks.half_reloaded.remove(&(host, act.thing()));
            }
            ActionKind::Promote => {
                self.check_promote_limit(&act);
                self.checks.runs_again(&act.thing());
            }
            ActionKind::Stop | ActionKind::Demote => {
                self.check_stop_order(&act);
                if act.isolated {
                    self.checks.died(host, &act.thing());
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
    pub fn check_commit(&mut self, state: &State, entry: &Entry, answers: &[Result<(), Refusal>]) {
        let before = Arc::clone(self.newest());
        self.check_refused(&before, state, entry, answers);
        self.check_grants(&before, state);
        self.check_ended(&before, state);
        self.check_proven_off(state);
        self.check_members(state);
        self.check_clock(&before, state);
        self.check_leader(&before, entry, answers);
        self.check_trial(&before, state, entry, answers);
        self.check_suspicions(&before, state);
        self.check_started(&before, state);
        self.check_clean_slate(&before, state);
        self.check_harmless(&before, state);
        self.check_orders(&before, entry, answers);
        self.check_failed_moves(&before, state, entry, answers);
        self.check_overrides_follow(&before, state);
        for (command, _) in entry.commands.iter().zip(answers).filter(|(_, answer)| answer.is_ok()) {
            self.check_judgement(&before, command);
            self.check_failed_stops(&before, command);
            self.note_data_decision(command);
        }
    }
}

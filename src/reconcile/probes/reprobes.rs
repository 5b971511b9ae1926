//! Repeated probes of whatever keeps a service down, so that the service recovers without a cleanup by an operator; and
//! of what this node may have to take over, so that a missing agent is known before.
//!
//! Input: readings and claims of this node that keep a service from running: an agent or unit that is not installed, or
//! a failed stop that blocks the claim. Output: probes with growing pauses, and a report or a release when a probe
//! shows a change. A node also probes the services that run elsewhere and that it may have to take over; it reports
//! only a missing agent or unit.
//!
//! Invariants:
//! - this module never starts or stops anything, and no start waits for it;
//! - a claim that is blocked by `onFail: Block` stays blocked, unless a stop or a probe was the action that failed.

use crate::node::ProposalTag;
use crate::{Node, OpId};
use hafen_model::{ActionKind, AgentOutcome, Digest, LogIndex, MonitorResult, NodeId, ResourceId, Role};
use hafen_plan as plan;
use hafen_state::{ClaimKey, Command, Phase, Probe, ProbeKey, ProbeReport, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause before the first probe, and the longest pause. A probe costs little, and an admin expects a repaired
/// service to recover within about a minute.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How many probes run at a time.
const MAX_CONCURRENT_PROBES: usize = 2;
/// How often a node probes a service that runs elsewhere.
const STANDBY_PROBE_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Default)]
pub(crate) struct Reprobes {
    /// When the next round over the services of other nodes begins.
    next_standby_round: Option<Duration>,
    schedules: BTreeMap<ReprobeCause, ReprobeSchedule>,
    running: BTreeMap<OpId, ReprobeCause>,
}

/// What keeps a service from running on this node, or could.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ReprobeCause {
    /// A probe found that the agent or unit is not installed. The index is the entry of that reading.
    NotInstalled(ResourceId, LogIndex),
    /// The stop of this claim failed. The index is the last change of the claim.
    StopFailed(ClaimKey, LogIndex),
    /// It does not run here, but may. The index is the entry of the last reading.
    Standby(ResourceId, LogIndex),
}

#[derive(Debug, Clone)]
struct ReprobeSchedule {
    next_at: Duration,
    backoff: Duration,
    /// The identity of the probed definition, and the applied index when the probe began.
    probe_context: Option<(Digest, LogIndex)>,
    /// A reading that changes something. Kept until the log has it.
    unreported_reading: Option<(MonitorResult, String)>,
}

impl Reprobes {
    pub fn next_due(&self) -> Option<Duration> {
        // While all places are taken, the end of a probe wakes this node up.
        if self.running.len() >= MAX_CONCURRENT_PROBES {
            return None;
        }
        let is_reported = |schedule: &&ReprobeSchedule| schedule.unreported_reading.is_none();
        let idle_schedules =
            self.schedules.iter().filter(|(cause, _)| !self.running.values().any(|other| other == *cause));
        idle_schedules
            .map(|(_, schedule)| schedule)
            .filter(is_reported)
            .map(|schedule| schedule.next_at)
            .chain(self.next_standby_round)
            .min()
    }

    /// Takes the result of a probe. False if the operation belongs to another module.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, now: Duration) -> bool {
        let Some(cause) = self.running.remove(&op) else { return false };
        self.record_outcome(&cause, outcome, now);
        true
    }

    /// Takes the result of a probe under a claim, which `ops` has run.
    pub fn on_claimed_probe_finished(&mut self, key: &ClaimKey, outcome: &AgentOutcome, now: Duration) {
        let causes: Vec<ReprobeCause> = self.schedules.keys().cloned().collect();
        for cause in causes.iter().filter(|cause| matches!(cause, ReprobeCause::StopFailed(other, _) if other == key)) {
            self.record_outcome(cause, outcome, now);
        }
    }

    fn record_outcome(&mut self, cause: &ReprobeCause, outcome: &AgentOutcome, now: Duration) {
        let Some(schedule) = self.schedules.get_mut(cause) else { return };
        schedule.backoff = (schedule.backoff * 2).min(MAX_BACKOFF);
        schedule.next_at = now + schedule.backoff;
        let reading = outcome.monitor_result();
        if matches!(cause, ReprobeCause::Standby(..))
            && !matches!(reading, MonitorResult::NotInstalled | MonitorResult::Unknown)
        {
            // All is well, until the next round.
            self.schedules.remove(cause);
            return;
        }
        let is_change = match cause {
            ReprobeCause::NotInstalled(..) => !matches!(reading, MonitorResult::NotInstalled | MonitorResult::Unknown),
            ReprobeCause::StopFailed(..) => reading == MonitorResult::Stopped,
            ReprobeCause::Standby(..) => reading == MonitorResult::NotInstalled,
        };
        schedule.unreported_reading = is_change.then(|| (reading, crate::ops::last_line(&outcome.output)));
    }
}

impl Node {
    pub(crate) fn run_reprobes(&mut self) {
        let causes = self.reprobe_causes();
        let (state, me) = (&self.state, &self.config.node);
        self.reprobes.schedules.retain(|cause, _| match cause {
            ReprobeCause::Standby(resource, reading_index) => {
                standby_reading_index(state, me, resource) == Some(*reading_index)
            }
            ReprobeCause::NotInstalled(..) | ReprobeCause::StopFailed(..) => causes.contains(cause),
        });
        self.schedule_standby_probes();
        for cause in causes {
            let initial_schedule = ReprobeSchedule {
                next_at: self.now + MIN_BACKOFF,
                backoff: MIN_BACKOFF,
                probe_context: None,
                unreported_reading: None,
            };
            self.reprobes.schedules.entry(cause).or_insert(initial_schedule);
        }
        let schedules: Vec<(ReprobeCause, ReprobeSchedule)> =
            self.reprobes.schedules.iter().map(|(cause, schedule)| (cause.clone(), schedule.clone())).collect();
        for (cause, schedule) in schedules {
            match schedule.unreported_reading {
                Some((reading, text)) => self.report_reprobe(&cause, schedule.probe_context, reading, text),
                None if schedule.next_at <= self.now && self.reprobes.running.len() < MAX_CONCURRENT_PROBES => {
                    // Set the next time even if the probe cannot begin now. Otherwise the due probe would keep waking
                    // this node up.
                    let next_at = self.now + schedule.backoff;
                    self.reprobes.schedules.entry(cause.clone()).and_modify(|schedule| schedule.next_at = next_at);
                    self.start_reprobe(cause);
                }
                None => {}
            }
        }
    }

    /// Begins to probe what this node may have to take over, if it is time.
    fn schedule_standby_probes(&mut self) {
        let next_round = *self.reprobes.next_standby_round.get_or_insert(self.now + STANDBY_PROBE_INTERVAL);
        if next_round > self.now {
            return;
        }
        self.reprobes.next_standby_round = Some(self.now + STANDBY_PROBE_INTERVAL);
        let Some(spec) = self.state.spec().filter(|_| self.isolation.isolated_since.is_none() && !self.is_leaving())
        else {
            return;
        };
        for resource in plan::standby_resources(spec, &self.state, &self.config.node) {
            if let Some(reading_index) = standby_reading_index(&self.state, &self.config.node, &resource) {
                let initial_schedule = ReprobeSchedule {
                    next_at: self.now,
                    backoff: MIN_BACKOFF,
                    probe_context: None,
                    unreported_reading: None,
                };
                self.reprobes
                    .schedules
                    .entry(ReprobeCause::Standby(resource, reading_index))
                    .or_insert(initial_schedule);
            }
        }
    }

    fn reprobe_causes(&self) -> Vec<ReprobeCause> {
        let me = &self.config.node;
        let is_claimed = |name: &ResourceId| self.state.claims_of(name).any(|(key, _)| &key.node == me);
        let not_installed = |(key, probe): &(&ProbeKey, &Probe)| {
            &key.node == me && probe.reading == MonitorResult::NotInstalled && !is_claimed(&key.resource)
        };
        let not_installed = self.state.probes.iter().filter(not_installed);
        let not_installed =
            not_installed.map(|(key, probe)| ReprobeCause::NotInstalled(key.resource.clone(), probe.at));
        let blocked = self.state.claims_on(me).filter(|(key, claim)| {
            let is_stop_or_probe = |kind| matches!(kind, ActionKind::Stop | ActionKind::Probe);
            self.own_claim(key).is_some()
                && claim.failure.as_ref().is_some_and(|failure| failure.blocked && is_stop_or_probe(failure.action))
        });
        let blocked = blocked.map(|(key, claim)| ReprobeCause::StopFailed(key.clone(), claim.changed_at));
        not_installed.chain(blocked).collect()
    }

    fn start_reprobe(&mut self, cause: ReprobeCause) {
        match &cause {
            ReprobeCause::NotInstalled(resource, _) | ReprobeCause::Standby(resource, _) => {
                let Some((_, definition)) = self.state.current_definition(resource) else { return };
                let (definition, identity) = (definition.clone(), definition.resource.identity_digest());
                let number = definition.clone.as_ref().map(|_| 0);
                let instance = hafen_model::InstanceId { resource: resource.clone(), number };
                let key = ClaimKey { instance, node: self.config.node.clone() };
                if !self.ops.is_free(&key) {
                    return;
                }
                let probe_context = Some((identity, self.state.index));
                self.reprobes
                    .schedules
                    .entry(cause.clone())
                    .and_modify(|schedule| schedule.probe_context = probe_context);
                let op = self.run_agent(&key, None, ActionKind::Probe, &definition, Role::Started);
                self.reprobes.running.insert(op, cause);
            }
            ReprobeCause::StopFailed(key, _) => {
                let Some(claim) = self.own_claim(key).cloned().filter(|_| self.ops.is_free(key)) else { return };
                self.start_op(key.clone(), &claim, ActionKind::Probe);
            }
        }
    }

    /// Proposes the command that follows from a probe. When the log has it, the cause is gone and these probes end.
    fn report_reprobe(
        &mut self,
        cause: &ReprobeCause,
        probe_context: Option<(Digest, LogIndex)>,
        reading: MonitorResult,
        text: String,
    ) {
        match cause {
            ReprobeCause::NotInstalled(resource, _) | ReprobeCause::Standby(resource, _) => {
                let Some((identity, began_index)) = probe_context else { return };
                let (node, incarnation) = (self.config.node.clone(), self.config.incarnation.clone());
                let report = ProbeReport {
                    resource: resource.clone(),
                    node,
                    incarnation,
                    identity,
                    reading,
                    began: began_index,
                    text,
                };
                self.propose_once(ProposalTag::Probe(resource.clone()), Command::Probe(report));
            }
            ReprobeCause::StopFailed(key, _) => {
                let Some(claim) = self.own_claim(key).cloned().filter(|_| self.ops.is_free(key)) else { return };
                if claim.phase != Phase::Stopping {
                    let command = self.advance_command(key.clone(), claim.epoch, Phase::Stopping);
                    self.propose_once(ProposalTag::Op(key.clone()), command);
                } else if !self.is_proposed(&ProposalTag::Op(key.clone())) {
                    self.begin_release(key, &claim);
                }
            }
        }
    }
}

/// The entry of the last reading, if it says that the resource could start on this node and does not run there.
fn standby_reading_index(state: &State, node: &NodeId, resource: &ResourceId) -> Option<LogIndex> {
    let key = ProbeKey { resource: resource.clone(), node: node.clone() };
    let probe = state.probes.get(&key).filter(|probe| probe.reading == MonitorResult::Stopped)?;
    let is_claimed = || state.claims_of(resource).any(|(key, _)| &key.node == node);
    (state.is_probed(resource, node) && !is_claimed()).then_some(probe.at)
}

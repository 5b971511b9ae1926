//! Probes: what runs on this node without a claim?
//!
//! All nodes probe in the same order, and only a few resources at a time. So the first resources are known on all
//! nodes, and can start, while the last ones are still being probed. Results that arrive while a report is under way go
//! together into the next report.

pub(crate) mod reprobes;

use super::node::Tag;
use super::{Node, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, Digest, ExecStatus, LogIndex, Outcome, Reading, ResourceId, Role};
use hafen_plan::StepKind;
use hafen_state::{ClaimKey, Command, ProbeReport, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// An unclear result, such as a failure, counts only after this many probes.
const TRIES: u32 = 3;
const PAUSE: Duration = Duration::from_millis(500);
/// How many probes run at a time for each processor. They are short shell scripts. More of them at once would not end
/// sooner, and would delay the first one, which a start waits for.
const FOR_EACH_CORE: usize = 2;
/// The lower limit on small machines, so that one slow probe does not stop the others.
const LEAST_AT_ONCE: usize = 4;
/// The upper limit. A hundred probes at once would starve the other processes.
const MOST_AT_ONCE: usize = 16;

#[derive(Debug, Clone, Default)]
pub(super) struct Probes {
    running: BTreeMap<ResourceId, Probing>,
}

/// What may begin in this step.
struct Room {
    probes: usize,
    /// Whether reports may be proposed: only if no earlier ones are under way.
    reports: bool,
}

#[derive(Debug, Clone)]
struct Probing {
    identity: Digest,
    began: LogIndex,
    tries: u32,
    stage: Stage,
}

#[derive(Debug, Clone)]
enum Stage {
    Running(OpId),
    Waiting { until: Duration },
    Reporting { reading: Reading, text: String, proposed: bool },
}

impl Probes {
    /// Whether a probe has seen that the resource does not run here, and only its report is missing.
    pub fn saw_stopped(&self, resource: &ResourceId) -> bool {
        self.running.get(resource).is_some_and(|probing| match &probing.stage {
            Stage::Reporting { reading, .. } => reading.proves_stopped(),
            Stage::Running(_) | Stage::Waiting { .. } => false,
        })
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.running
            .values()
            .filter_map(|probing| match probing.stage {
                Stage::Waiting { until } => Some(until),
                Stage::Running(_) | Stage::Reporting { .. } => None,
            })
            .min()
    }

    /// Takes the result of a probe. False if the operation belongs to another module.
    pub fn finished(&mut self, op: OpId, outcome: &Outcome, now: Duration) -> bool {
        let found = self.running.values_mut().find(|p| matches!(p.stage, Stage::Running(running) if running == op));
        let Some(probing) = found else { return false };
        let reading = outcome.reading();
        // The probe could not be run, so it gives no answer and does not count as a try.
        if outcome.status == ExecStatus::NotRun && !planted(Planted::NotRunFails) {
            probing.stage = Stage::Waiting { until: now + PAUSE };
            return true;
        }
        probing.tries += 1;
        let unsure = matches!(reading, Reading::Failed | Reading::FailedPromoted | Reading::Unknown);
        probing.stage = if unsure && probing.tries < TRIES {
            Stage::Waiting { until: now + PAUSE }
        } else {
            let line = outcome.output.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
            Stage::Reporting { reading, text: line.trim().chars().take(200).collect(), proposed: false }
        };
        true
    }

    /// The log has answered the report. If it was refused, the graph says whether another probe is needed.
    pub fn answered(&mut self, resource: &ResourceId, _accepted: bool) {
        self.running.remove(resource);
    }

    pub fn unanswered(&mut self, resource: &ResourceId) {
        if let Some(Probing { stage: Stage::Reporting { proposed, .. }, .. }) = self.running.get_mut(resource) {
            *proposed = false;
        }
    }
}

impl Node {
    pub(super) fn run_probes(&mut self) {
        let wanted: Vec<ClaimKey> = self
            .graph
            .ready(&self.config.node)
            .filter(|step| matches!(step.kind, StepKind::Probe))
            .map(|step| step.key.clone())
            .collect();
        // Drop results that no step needs any more. They would be too old later, and would keep waking this node up.
        let asked = |resource: &ResourceId| wanted.iter().any(|key| &key.instance.resource == resource);
        self.probes.running.retain(|resource, probing| match probing.stage {
            Stage::Running(_) | Stage::Reporting { proposed: true, .. } => true,
            Stage::Waiting { .. } | Stage::Reporting { proposed: false, .. } => asked(resource),
        });
        let running = self.probes.running.values().filter(|p| matches!(p.stage, Stage::Running(_))).count();
        let at_once = (self.config.cores * FOR_EACH_CORE).clamp(LEAST_AT_ONCE, MOST_AT_ONCE);
        let mut room = Room { probes: at_once.saturating_sub(running), reports: !self.has_probes_under_way() };
        for key in wanted {
            self.probe(key, &mut room);
        }
    }

    fn probe(&mut self, key: ClaimKey, room: &mut Room) {
        let resource = &key.instance.resource;
        let tries = match self.probes.running.get(resource) {
            Some(probing) => match &probing.stage {
                Stage::Running(_) | Stage::Reporting { proposed: true, .. } => return,
                Stage::Waiting { until } if *until > self.now => return,
                Stage::Waiting { .. } => probing.tries,
                Stage::Reporting { reading, text, .. } => {
                    let command = Command::Probe(ProbeReport {
                        resource: resource.clone(),
                        node: self.config.node.clone(),
                        incarnation: self.config.incarnation.clone(),
                        identity: probing.identity,
                        reading: *reading,
                        began: probing.began,
                        text: text.clone(),
                    });
                    if room.reports
                        && self.propose_once(Tag::Probe(resource.clone()), command)
                        && let Some(Probing { stage: Stage::Reporting { proposed, .. }, .. }) =
                            self.probes.running.get_mut(resource)
                    {
                        *proposed = true;
                    }
                    return;
                }
            },
            None => 0,
        };
        // While an operation on this resource is under way here, a probe proves nothing.
        if room.probes == 0 || !self.ops.is_free(&key) || self.waits_for_files(&StepKind::Probe, resource) {
            return;
        }
        let Some((_, definition)) = self.state.current_definition(resource) else { return };
        let definition = definition.clone();
        let identity = State::identity(&definition);
        let op = self.run(&key, None, ActionKind::Probe, &definition, Role::Started);
        let began = self.state.index;
        let stage = Stage::Running(op);
        self.probes.running.insert(key.instance.resource, Probing { identity, began, tries, stage });
        room.probes -= 1;
    }
}

//! Probes: what runs on this node without a claim?
//!
//! All nodes probe in the same order, and only a few resources at a time. So the first resources are known on all
//! nodes, and can start, while the last ones are still being probed. Results that arrive while a report is under way go
//! together into the next report.

pub(crate) mod reprobes;

use super::node::ProposalTag;
use super::{Node, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, AgentOutcome, Digest, ExecStatus, LogIndex, MonitorResult, ResourceId, Role};
use hafen_plan::StepKind;
use hafen_state::{ClaimKey, Command, ProbeReport};
use std::collections::BTreeMap;
use std::time::Duration;

/// An unclear result, such as a failure, counts only after this many probes.
const MAX_TRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How many probes run at a time for each processor. They are short shell scripts. More of them at once would not end
/// sooner, and would delay the first one, which a start waits for.
const PROBES_PER_CORE: usize = 2;
/// The lower limit on small machines, so that one slow probe does not stop the others.
const MIN_CONCURRENT_PROBES: usize = 4;
/// The upper limit. A hundred probes at once would starve the other processes.
const MAX_CONCURRENT_PROBES: usize = 16;

#[derive(Debug, Clone, Default)]
pub(super) struct ProbeTracker {
    pending: BTreeMap<ResourceId, PendingProbe>,
}

/// What may begin in this step.
struct ProbeBudget {
    free_slots: usize,
    /// Whether reports may be proposed: only if no earlier ones are under way.
    may_report: bool,
}

#[derive(Debug, Clone)]
struct PendingProbe {
    identity: Digest,
    began_index: LogIndex,
    tries: u32,
    stage: ProbeStage,
}

#[derive(Debug, Clone)]
enum ProbeStage {
    Running(OpId),
    Waiting { until: Duration },
    Reporting { reading: MonitorResult, text: String, is_proposed: bool },
}

impl ProbeTracker {
    /// Whether a probe has seen that the resource does not run here, and only its report is missing.
    pub fn saw_stopped(&self, resource: &ResourceId) -> bool {
        self.pending.get(resource).is_some_and(|probe| match &probe.stage {
            ProbeStage::Reporting { reading, .. } => reading.proves_stopped(),
            ProbeStage::Running(_) | ProbeStage::Waiting { .. } => false,
        })
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.pending
            .values()
            .filter_map(|probe| match probe.stage {
                ProbeStage::Waiting { until } => Some(until),
                ProbeStage::Running(_) | ProbeStage::Reporting { .. } => None,
            })
            .min()
    }

    /// Takes the result of a probe. False if the operation belongs to another module.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, now: Duration) -> bool {
        let matching = self
            .pending
            .values_mut()
            .find(|candidate| matches!(candidate.stage, ProbeStage::Running(running_op) if running_op == op));
        let Some(probe) = matching else { return false };
        let reading = outcome.monitor_result();
        // The probe could not be run, so it gives no answer and does not count as a try.
        if outcome.status == ExecStatus::NotRun && !planted(Planted::NotRunFails) {
            probe.stage = ProbeStage::Waiting { until: now + RETRY_DELAY };
            return true;
        }
        probe.tries += 1;
        let is_inconclusive =
            matches!(reading, MonitorResult::Failed | MonitorResult::FailedPromoted | MonitorResult::Unknown);
        probe.stage = if is_inconclusive && probe.tries < MAX_TRIES {
            ProbeStage::Waiting { until: now + RETRY_DELAY }
        } else {
            let line = outcome.output.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
            ProbeStage::Reporting { reading, text: line.trim().chars().take(200).collect(), is_proposed: false }
        };
        true
    }

    /// The log has answered the report. If it was refused, the graph says whether another probe is needed.
    pub fn on_report_answered(&mut self, resource: &ResourceId, _accepted: bool) {
        self.pending.remove(resource);
    }

    pub fn on_report_failed(&mut self, resource: &ResourceId) {
        if let Some(PendingProbe { stage: ProbeStage::Reporting { is_proposed, .. }, .. }) =
            self.pending.get_mut(resource)
        {
            *is_proposed = false;
        }
    }
}

impl Node {
    pub(super) fn run_probes(&mut self) {
        let ready_probes: Vec<ClaimKey> = self
            .graph
            .ready(&self.config.node)
            .filter(|step| matches!(step.kind, StepKind::Probe))
            .map(|step| step.key.clone())
            .collect();
        // Drop results that no step needs any more. They would be too old later, and would keep waking this node up.
        let is_wanted = |resource: &ResourceId| ready_probes.iter().any(|key| &key.instance.resource == resource);
        self.probes.pending.retain(|resource, probe| match probe.stage {
            ProbeStage::Running(_) | ProbeStage::Reporting { is_proposed: true, .. } => true,
            ProbeStage::Waiting { .. } | ProbeStage::Reporting { is_proposed: false, .. } => is_wanted(resource),
        });
        let running_count =
            self.probes.pending.values().filter(|candidate| matches!(candidate.stage, ProbeStage::Running(_))).count();
        let max_concurrent = (self.config.cores * PROBES_PER_CORE).clamp(MIN_CONCURRENT_PROBES, MAX_CONCURRENT_PROBES);
        let mut budget = ProbeBudget {
            free_slots: max_concurrent.saturating_sub(running_count),
            may_report: !self.has_probe_reports_in_flight(),
        };
        for key in ready_probes {
            self.advance_probe(key, &mut budget);
        }
    }

    fn advance_probe(&mut self, key: ClaimKey, budget: &mut ProbeBudget) {
        let resource = &key.instance.resource;
        let tries = match self.probes.pending.get(resource) {
            Some(probe) => match &probe.stage {
                ProbeStage::Running(_) | ProbeStage::Reporting { is_proposed: true, .. } => return,
                ProbeStage::Waiting { until } if *until > self.now => return,
                ProbeStage::Waiting { .. } => probe.tries,
                ProbeStage::Reporting { reading, text, .. } => {
                    let command = Command::Probe(ProbeReport {
                        resource: resource.clone(),
                        node: self.config.node.clone(),
                        incarnation: self.config.incarnation.clone(),
                        identity: probe.identity,
                        reading: *reading,
                        began: probe.began_index,
                        text: text.clone(),
                    });
                    if budget.may_report
                        && self.propose_once(ProposalTag::Probe(resource.clone()), command)
                        && let Some(PendingProbe { stage: ProbeStage::Reporting { is_proposed, .. }, .. }) =
                            self.probes.pending.get_mut(resource)
                    {
                        *is_proposed = true;
                    }
                    return;
                }
            },
            None => 0,
        };
        // While an operation on this resource is under way here, a probe proves nothing.
        if budget.free_slots == 0 || !self.ops.is_free(&key) || self.waits_for_files(&StepKind::Probe, resource) {
            return;
        }
        let Some((_, definition)) = self.state.current_definition(resource) else { return };
        let definition = definition.clone();
        let identity = definition.resource.identity_digest();
        let op = self.run_agent(&key, None, ActionKind::Probe, &definition, Role::Started);
        let began_index = self.state.index;
        let stage = ProbeStage::Running(op);
        self.probes.pending.insert(key.instance.resource, PendingProbe { identity, began_index, tries, stage });
        budget.free_slots -= 1;
    }
}

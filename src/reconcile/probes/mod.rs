//! Probes, which find out whether a resource runs on this node without a claim.
//!
//! All nodes probe in the same order, and only a few resources at a time. A resource can start once all nodes have
//! probed it, so the first resources start while the last ones are still being probed. Results that arrive while a
//! report is under way go together into the next report.

pub(crate) mod reprobes;

use crate::OpId;
use crate::agent_call::AgentCall;
use crate::context::Context;
use crate::file_sets::FileSetScheduler;
use crate::ops::InstanceOperations;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::planted::{Planted, planted};
use hafen_model::text::excerpt;
use hafen_model::{
    AgentOutcome, Digest, ExecStatus, InstanceDefinition, InstanceId, LogIndex, MonitorResult, ResourceId, compat,
};
use hafen_plan::StepKind;
use hafen_state::{ClaimKey, Command, ProbeReport};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often a probe is tried before an inconclusive result, such as a failure, is reported.
const MAX_PROBE_TRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A probe that could not be run this often, which takes five seconds, is reported if an earlier one can replace it.
const MAX_TRIES_NOT_RUN: u32 = 10;
/// How many probes run at the same time per CPU core. Probes are short shell scripts. Running more at once would not
/// finish them sooner, and would delay the first result, which a start waits for.
const PROBES_PER_CORE: usize = 2;
/// Even a small machine may run this many probes at once, so that one slow probe does not hold up the others.
const MIN_CONCURRENT_PROBES: usize = 4;
/// No machine runs more probes at once than this. A hundred probes would starve the other processes.
const MAX_CONCURRENT_PROBES: usize = 16;

#[derive(Debug, Clone, Default)]
pub(crate) struct ProbeTracker {
    pending_probes: BTreeMap<ResourceId, PendingProbe>,
}

#[derive(Debug, Clone)]
struct PendingProbe {
    start_info: ProbeStartInfo,
    tries: ProbeTries,
    stage: ProbeStage,
}

#[derive(Debug, Clone, Copy, Default)]
struct ProbeTries {
    run_count: u32,
    not_run_count: u32,
}

#[derive(Debug, Clone)]
enum ProbeStage {
    Running(OpId),
    Waiting { until: Duration },
    Reporting { report: PendingReport, is_proposed: bool },
}

#[derive(Debug, Clone)]
enum PendingReport {
    Finished(ProbeResult),
    NotRun,
}

/// Which definition was probed, and when. The state machine uses this to reject outdated results.
#[derive(Debug, Clone, Copy)]
struct ProbeStartInfo {
    /// The digest of the probed resource's agent and parameters.
    identity_digest: Digest,
    /// The index of the last log entry that this node had applied when the probe began.
    log_index_at_start: LogIndex,
}

#[derive(Debug, Clone)]
struct ProbeResult {
    reading: MonitorResult,
    text: String,
}

impl ProbeStartInfo {
    fn new(cx: &Context, definition: &InstanceDefinition) -> Self {
        Self { identity_digest: definition.resource.identity_digest(), log_index_at_start: cx.state.index }
    }
}

impl ProbeResult {
    fn new(outcome: &AgentOutcome) -> Self {
        let summary = excerpt::summarize(&outcome.output, hafen_state::claims::MAX_AGENT_OUTPUT_CHARS);
        Self { reading: outcome.monitor_result(), text: compat::probe_text(summary) }
    }

    /// Proposes the report of this result. Returns whether it was proposed.
    fn propose(&self, cx: &Context, resource: &ResourceId, start_info: ProbeStartInfo, out: &mut Output) -> bool {
        let report = ProbeReport {
            resource: resource.clone(),
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            identity: start_info.identity_digest,
            reading: self.reading,
            began: start_info.log_index_at_start,
            text: self.text.clone(),
        };
        out.propose_unless_pending(ProposalTag::Probe(resource.clone()), Command::Probe(report))
    }
}

impl PendingReport {
    /// Returns whether it was proposed.
    fn propose(&self, cx: &Context, resource: &ResourceId, start_info: ProbeStartInfo, out: &mut Output) -> bool {
        if let Self::Finished(result) = self {
            return result.propose(cx, resource, start_info, out);
        }
        let (node, incarnation) = (cx.node().clone(), cx.incarnation().clone());
        let command = Command::ProbeNotRun { resource: resource.clone(), node, incarnation };
        out.propose_unless_pending(ProposalTag::Probe(resource.clone()), command)
    }
}

impl PendingProbe {
    /// A try that has failed may have seen the service, so the earlier probe must not count after it.
    fn has_never_run(&self) -> bool {
        matches!(self.stage, ProbeStage::Waiting { .. })
            && self.tries.run_count == 0
            && self.tries.not_run_count >= MAX_TRIES_NOT_RUN
    }
}

impl ProbeTracker {
    /// Whether a probe has seen that the resource does not run here, and only its report is missing.
    pub fn has_unreported_stopped_result(&self, resource: &ResourceId) -> bool {
        self.pending_probes.get(resource).is_some_and(|probe| match &probe.stage {
            ProbeStage::Reporting { report: PendingReport::Finished(result), .. } => result.reading.proves_stopped(),
            ProbeStage::Reporting { report: PendingReport::NotRun, .. }
            | ProbeStage::Running(_)
            | ProbeStage::Waiting { .. } => false,
        })
    }

    pub fn is_probing(&self) -> bool {
        self.pending_probes.values().any(|probe| matches!(probe.stage, ProbeStage::Running(_)))
    }

    /// A retry that is overdue waits for an event, such as the end of another probe.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.pending_probes
            .values()
            .filter_map(|probe| match probe.stage {
                ProbeStage::Waiting { until } => (until > now).then_some(until),
                ProbeStage::Running(_) | ProbeStage::Reporting { .. } => None,
            })
            .min()
    }

    /// Handles the result of a probe. Returns false if this module did not start the operation.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, now: Duration, out: &mut Output) -> bool {
        let mut probes = self.pending_probes.iter_mut();
        let Some((resource, probe)) =
            probes.find(|(_, probe)| matches!(probe.stage, ProbeStage::Running(id) if id == op))
        else {
            return false;
        };
        // The probe could not be run, so it gives no answer and does not count as a try.
        if outcome.status == ExecStatus::NotRun && !planted(Planted::NotRunCountsAsFailure) {
            probe.tries.not_run_count = probe.tries.not_run_count.saturating_add(1);
            if probe.tries.not_run_count == MAX_TRIES_NOT_RUN {
                let error = excerpt::summarize(&outcome.output, hafen_state::claims::MAX_AGENT_OUTPUT_CHARS);
                out.log(format!("the probe of {resource} could not be run, retrying: {error}"));
            }
            probe.stage = ProbeStage::Waiting { until: now + RETRY_DELAY };
            return true;
        }
        probe.tries.run_count += 1;
        let result = ProbeResult::new(outcome);
        let is_inconclusive =
            matches!(result.reading, MonitorResult::Failed | MonitorResult::FailedPromoted | MonitorResult::Unknown);
        probe.stage = if is_inconclusive && probe.tries.run_count < MAX_PROBE_TRIES {
            ProbeStage::Waiting { until: now + RETRY_DELAY }
        } else {
            ProbeStage::Reporting { report: PendingReport::Finished(result), is_proposed: false }
        };
        true
    }

    /// Forgets a probe whose report was accepted or refused. After a refusal, the plan asks for another probe if one is
    /// needed.
    pub fn on_report_answered(&mut self, resource: &ResourceId) {
        self.pending_probes.remove(resource);
    }

    /// Marks a probe report to be proposed again, because its proposal has failed.
    pub fn on_report_failed(&mut self, resource: &ResourceId) {
        if let Some(probe) = self.pending_probes.get_mut(resource)
            && let ProbeStage::Reporting { is_proposed, .. } = &mut probe.stage
        {
            *is_proposed = false;
        }
    }

    /// Starts the probes that the plan asks for, and proposes the reports of finished probes.
    pub fn run(&mut self, cx: &Context, ops: &InstanceOperations, file_sets: &FileSetScheduler, out: &mut Output) {
        let replaced_probes = replaced_probes(cx);
        let mut wanted_probes: Vec<&ClaimKey> =
            cx.graph.ready(cx.node()).filter(|step| step.kind == StepKind::Probe).map(|step| &step.key).collect();
        wanted_probes.extend(&replaced_probes);
        self.drop_unplanned_probes(&wanted_probes);
        let mut free_probe_slots = self.free_probe_slots(cx.config.cores);
        let may_report = !out.proposals.has_probe_reports_in_flight();
        for key in wanted_probes {
            let resource = &key.instance.resource;
            let mut tries = ProbeTries::default();
            if let Some(probe) = self.pending_probes.get_mut(resource) {
                if probe.has_never_run() && cx.state.can_replace_probe(resource, cx.node()) {
                    probe.stage = ProbeStage::Reporting { report: PendingReport::NotRun, is_proposed: false };
                }
                match &mut probe.stage {
                    ProbeStage::Waiting { until } if *until <= cx.now => tries = probe.tries,
                    ProbeStage::Waiting { .. } | ProbeStage::Running(_) => continue,
                    ProbeStage::Reporting { report, is_proposed } => {
                        if may_report && !*is_proposed {
                            *is_proposed = report.propose(cx, resource, probe.start_info, out);
                        }
                        continue;
                    }
                }
            }
            // Do not probe during another operation on this resource: that operation may change what the probe has
            // seen.
            if free_probe_slots == 0
                || !ops.is_instance_idle(key)
                || file_sets.must_wait_for_files(cx, &StepKind::Probe, resource)
            {
                continue;
            }
            let Some((_, definition)) = cx.state.current_definition(resource) else { continue };
            let start_info = ProbeStartInfo::new(cx, definition);
            let op = AgentCall::probe(key, definition).run(cx, out);
            self.pending_probes
                .insert(resource.clone(), PendingProbe { start_info, tries, stage: ProbeStage::Running(op) });
            free_probe_slots -= 1;
        }
    }

    /// Drops the results and retries of probes that the plan no longer asks for. The results would be outdated later,
    /// and the retries would keep waking this node up.
    fn drop_unplanned_probes(&mut self, wanted_probes: &[&ClaimKey]) {
        let wanted_resources =
            LazyCell::new(|| BTreeSet::from_iter(wanted_probes.iter().map(|key| &key.instance.resource)));
        self.pending_probes.retain(|resource, probe| match probe.stage {
            ProbeStage::Running(_) | ProbeStage::Reporting { is_proposed: true, .. } => true,
            ProbeStage::Waiting { .. } | ProbeStage::Reporting { is_proposed: false, .. } => {
                wanted_resources.contains(resource)
            }
        });
    }

    /// How many more probes may run now.
    fn free_probe_slots(&self, cores: usize) -> usize {
        let running_count =
            self.pending_probes.values().filter(|probe| matches!(probe.stage, ProbeStage::Running(_))).count();
        let max_concurrent_probes = (cores * PROBES_PER_CORE).clamp(MIN_CONCURRENT_PROBES, MAX_CONCURRENT_PROBES);
        max_concurrent_probes.saturating_sub(running_count)
    }
}

/// The probes that the plan no longer waits for, because this node could not run them.
fn replaced_probes(cx: &Context) -> Vec<ClaimKey> {
    let mut keys = Vec::new();
    let Some(spec) = cx.state.spec() else { return keys };
    for resource in cx.state.earlier_probes.keys() {
        if !cx.state.nodes_with_probe_not_run(spec, resource).any(|node| node == cx.node()) {
            continue;
        }
        let Some((_, definition)) = cx.state.current_definition(resource) else { continue };
        let instance = InstanceId { resource: resource.clone(), number: definition.clone.is_some().then_some(0) };
        keys.push(ClaimKey { instance, node: cx.node().clone() });
    }
    keys
}

//! Reports the position of each local replica that has no primary, and delays the steps that depend on the comparison.

use super::command_timeout;
use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::{LogIndex, ResourceId};
use hafen_plan::{self as plan, Step, StepKind};
use hafen_state::{Claim, Command};
use std::collections::BTreeMap;
use std::time::Duration;

/// The other replicas wait this long for an answer. A later one still counts if none of them is promoted by then.
const OVERDUE_AFTER: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default)]
pub(crate) struct PositionCommands {
    last_runs: BTreeMap<ResourceId, Run>,
}

#[derive(Debug, Clone, Copy)]
struct Run {
    began: LogIndex,
    progress: Progress,
}

#[derive(Debug, Clone, Copy)]
enum Progress {
    Running { overdue_at: Duration },
    Failed { retry_at: Duration },
    Answered(u64),
}

impl PositionCommands {
    pub fn on_finished(&mut self, resource: &ResourceId, position: Option<u64>, now: Duration) {
        if let Some(run) = self.last_runs.get_mut(resource) {
            run.progress = position.map_or(Progress::Failed { retry_at: now + RETRY_INTERVAL }, Progress::Answered);
        }
    }

    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        let due_times = self.last_runs.values().filter_map(|run| match run.progress {
            Progress::Running { overdue_at: due_at } | Progress::Failed { retry_at: due_at } => Some(due_at),
            Progress::Answered(_) => None,
        });
        due_times.filter(|due_at| *due_at > now).min()
    }

    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        for (key, _) in cx.local_claims() {
            let resource = &key.instance.resource;
            let Some(valid_from) = cx.state.position_valid_from(resource, cx.node()) else { continue };
            // A replica that is slow to answer may have the only copy, so the first promotion waits for it.
            let is_first = !cx.state.primaries.contains_key(resource);
            let position = match self.last_runs.get(resource).map(|run| (run.progress, run.began >= valid_from)) {
                Some((Progress::Running { overdue_at }, _)) if cx.now < overdue_at || is_first => continue,
                Some((Progress::Running { .. }, _)) => None,
                Some((Progress::Failed { retry_at }, true)) if cx.now < retry_at => None,
                Some((Progress::Answered(position), true)) => Some(position),
                _ => {
                    self.start(cx, resource, out);
                    continue;
                }
            };
            let is_known = cx.state.reported_position(resource, cx.node()) == Some(position);
            if !is_known && !cx.is_isolated() {
                let command = Command::ReportPosition {
                    resource: resource.clone(),
                    node: cx.node().clone(),
                    began: valid_from,
                    position,
                };
                out.propose_unless_pending(ProposalTag::Position(resource.clone()), command);
            }
        }
    }

    fn start(&mut self, cx: &Context, resource: &ResourceId, out: &mut Output) {
        let Some(file_set) = cx.state.spec().and_then(|spec| spec.files.of_resource(resource)) else { return };
        let is_first_promotion = !cx.state.primaries.contains_key(resource);
        let command = match file_set.has_data_command() {
            Some(command) if is_first_promotion => Some(command),
            Some(_) | None => file_set.replication.position.clone(),
        };
        let Some(command) = command else { return };
        out.emit(Effect::ReadPosition { resource: resource.clone(), command, timeout: command_timeout(cx, resource) });
        let progress = Progress::Running { overdue_at: cx.now + OVERDUE_AFTER };
        self.last_runs.insert(resource.clone(), Run { began: cx.state.index, progress });
    }
}

/// A promotion waits for the comparison. So does a stop during a switchover, which may have to go back.
pub(crate) fn must_wait_for_positions(cx: &Context, step: &Step) -> bool {
    let resource = &step.key.instance.resource;
    if step.kind == StepKind::Promote && cx.state.must_wait_to_be_first_primary(resource, cx.node()) {
        return true;
    }
    let (Some(spec), Some(record)) = (cx.state.spec(), cx.state.primaries.get(resource)) else { return false };
    let Some(round) = &record.positions else { return false };
    let depends_on_positions = step.kind == StepKind::Promote || (step.kind == StepKind::Stop && record.demoted);
    if !depends_on_positions || !cx.own_claim(&step.key).is_some_and(Claim::is_running_and_idle) {
        return false;
    }
    if cx.state.awaits_positions(resource) {
        return true;
    }
    if round.answers.values().min() == round.answers.values().max() {
        return false;
    }
    // The leader may not have planned with these answers yet.
    let planned = plan::assign(spec, &cx.state).placements.remove(&step.key.instance).flatten();
    let assigned = cx.state.assignment.get(&step.key.instance);
    planned.map(|placement| placement.role) != assigned.map(|assignment| assignment.to.role)
}

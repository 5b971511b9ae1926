//! The timeline of a failover, or of any other change that is under way: its steps on a time axis.
//!
//! Finished steps come from the events, and the others from the plan. The cluster keeps no record of a change as a
//! whole, so the timeline reaches back for as long as one step followed another without a pause.

use super::timeline::{TimeAxis, tick_interval_ms};
use super::widgets::{PageContext, format_time, hidden_item_count_note, section};
use hafen_api::report::text::{format_duration, format_estimate};
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::{EstimateView, TimedAction};
use hafen_model::ActionKind;
use hafen_state::{Event, EventKind, Phase, State};
use maud::{Markup, html};

/// After a longer pause, a step belongs to a new change.
const MAX_PAUSE_BETWEEN_STEPS_MS: u64 = 5_000;
const MAX_STEPS_SHOWN: usize = 14;
/// A bar is at least this part of the axis wide, so that a short step can be seen.
const MIN_BAR_DIVISOR: u64 = 200;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Step {
    /// The instance or node that the step affects.
    object: String,
    does: String,
    begins_ms: u64,
    ends_ms: u64,
    progress: StepProgress,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum StepProgress {
    Done,
    Failed,
    Doing { takes: EstimateView },
    ToDo { takes: EstimateView, waits_for: Option<String> },
}

/// `events` must have the oldest first.
pub fn failover_timeline(ctx: PageContext<'_>, events: &[Event]) -> Markup {
    let CachedStatus { state, status, overview, .. } = ctx.cached_status;
    let now_ms = status.now_ms;
    let pending_steps = pending_steps(&overview.under_way, now_ms, |object| running_since_ms(state, object));
    let first_pending_ms = pending_steps.iter().map(|step| step.begins_ms).min().unwrap_or(now_ms);
    let mut steps = steps_leading_up_to(finished_steps(state, events), first_pending_ms);
    steps.extend(pending_steps);

    let from_ms = steps.iter().map(|step| step.begins_ms).min().unwrap_or(now_ms);
    let axis = TimeAxis { from_ms, to_ms: steps.iter().map(|step| step.ends_ms).fold(now_ms + 1, u64::max) };
    let interval_ms = tick_interval_ms(axis.to_ms.saturating_sub(from_ms));
    let ticks: Vec<u64> = (from_ms..axis.to_ms).step_by(interval_ms as usize).collect();
    let chart = html! {
        .axis aria-hidden="true" {
            svg.waits height="18" {
                @for &ms in ticks.iter().filter(|ms| axis.has_room_for_label(**ms)) {
                    text.soft x=(axis.x_percent(ms)) dx="3" y="12" {
                        @if ms == from_ms { (format_time(ms, now_ms)) } @else { "+" (format_duration(ms - from_ms)) }
                    }
                }
            }
        }
        ol { @for step in most_important_steps(&steps) { (step_row(step, axis, &ticks, now_ms)) } }
        (hidden_item_count_note(steps.len(), MAX_STEPS_SHOWN))
    };
    html! {
        #failover .failover data-from-ms=(from_ms) data-now-ms=(now_ms) data-to-ms=(axis.to_ms) {
            (section("Changes in progress", html! { "these steps run automatically" }, chart))
        }
    }
}

fn step_row(step: &Step, axis: TimeAxis, ticks: &[u64], now_ms: u64) -> Markup {
    let duration_ms = step.ends_ms.saturating_sub(step.begins_ms);
    let bar_ms = duration_ms.max(axis.to_ms.saturating_sub(axis.from_ms).div_ceil(MIN_BAR_DIVISOR));
    let (class, elapsed_ms, remark) = match &step.progress {
        StepProgress::Done => ("done", bar_ms, format!("done in {}", format_duration(duration_ms))),
        StepProgress::Failed => ("failed", bar_ms, format!("after {}", format_duration(duration_ms))),
        StepProgress::Doing { takes } => {
            ("doing", now_ms.saturating_sub(step.begins_ms), format!("in progress, takes {}", format_estimate(*takes)))
        }
        StepProgress::ToDo { takes, waits_for } => {
            let order = waits_for.as_ref().map_or("next".to_owned(), |object| format!("after {object}"));
            ("todo", 0, format!("{order}, takes {}", format_estimate(*takes)))
        }
    };
    let x = axis.x_percent(step.begins_ms);
    html! {
        li.(class) {
            span { b { (step.object) } " " (step.does) " " small { (remark) } }
            svg.waits height="26" aria-hidden="true" {
                @for &ms in ticks { line.tick x1=(axis.x_percent(ms)) x2=(axis.x_percent(ms)) y2="100%" {} }
                rect.est x=(x) y="7" width=(axis.x_percent(axis.from_ms + bar_ms)) height="12" rx="2" {}
                rect.did x=(x) y="7" width=(axis.x_percent(axis.from_ms + elapsed_ms)) height="12" rx="2" {}
                line.now x1=(axis.x_percent(now_ms)) x2=(axis.x_percent(now_ms)) y2="100%" {}
            }
        }
    }
}

/// The steps that fit on the page, in their order. The first step says how the change began, so it is always kept.
fn most_important_steps(steps: &[Step]) -> Vec<&Step> {
    let mut positions: Vec<usize> = (0..steps.len()).collect();
    // Of the pending steps the next ones matter most, and of the finished steps the latest ones.
    positions.sort_by_key(|&position| match steps[position].progress {
        _ if position == 0 => (0, 0),
        StepProgress::Doing { .. } => (1, position),
        StepProgress::ToDo { .. } => (2, position),
        StepProgress::Done | StepProgress::Failed => (3, steps.len() - position),
    });
    positions.truncate(MAX_STEPS_SHOWN);
    positions.sort_unstable();
    positions.into_iter().map(|position| &steps[position]).collect()
}

/// Since when a node is being fenced, or an agent has been working on an instance. None if neither is the case.
fn running_since_ms(state: &State, object: &str) -> Option<u64> {
    let mut attempts = state.attempts.values();
    if let Some(attempt) = attempts.find(|attempt| attempt.outcome.is_none() && attempt.node.as_str() == object) {
        return Some(attempt.started_ms);
    }
    let busy_claims = state.claims.iter().filter(|(_, claim)| claim.phase != Phase::Running);
    busy_claims.filter(|(key, _)| key.instance.to_string() == object).map(|(_, claim)| claim.since_ms).min()
}

/// Places the actions of the plan in time. The plan counts from now, as if no action had begun yet.
fn pending_steps(actions: &[TimedAction], now_ms: u64, running_since_ms: impl Fn(&str) -> Option<u64>) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for action in actions {
        let takes = EstimateView { ms: action.ends.ms - action.begins_ms, ..action.ends };
        let predecessors = action.after.iter().filter_map(|position| steps.get(*position as usize));
        let predecessor = predecessors.max_by_key(|step| step.ends_ms);
        let (begins_ms, progress) = if let Some(predecessor) = predecessor {
            (predecessor.ends_ms, StepProgress::ToDo { takes, waits_for: Some(predecessor.object.clone()) })
        } else if let Some(since_ms) = running_since_ms(&action.object) {
            (since_ms.min(now_ms), StepProgress::Doing { takes })
        } else {
            (now_ms, StepProgress::ToDo { takes, waits_for: None })
        };
        let ends_ms = (begins_ms + takes.ms).max(now_ms);
        steps.push(Step { object: action.object.clone(), does: action.does.clone(), begins_ms, ends_ms, progress });
    }
    steps
}

/// The steps that these events have ended, in the order of their ends.
fn finished_steps(state: &State, events: &[Event]) -> Vec<Step> {
    let mut steps = Vec::new();
    for (position, event) in events.iter().enumerate() {
        let earlier_events = &events[..position];
        steps.extend(match event.instance {
            Some(_) => finished_instance_step(state, event, earlier_events),
            None => finished_node_step(event, earlier_events),
        });
    }
    steps
}

fn finished_node_step(event: &Event, earlier_events: &[Event]) -> Option<Step> {
    use EventKind::{Cleared, Evidence, FenceFailed, FenceStarted, FenceSucceeded, Suspected};
    let fencing_kinds = [Suspected, Cleared, FenceStarted, FenceSucceeded, FenceFailed, Evidence];
    if !fencing_kinds.contains(&event.kind) {
        return None;
    }
    let previous =
        earlier_events.iter().rfind(|other| other.node == event.node && fencing_kinds.contains(&other.kind))?;
    let (does, progress) = match (previous.kind, event.kind) {
        (Suspected, FenceStarted | Evidence) => ("was declared lost", StepProgress::Done),
        (FenceStarted, FenceSucceeded) => ("was powered off", StepProgress::Done),
        (FenceStarted, FenceFailed) => ("could not be fenced", StepProgress::Failed),
        (FenceFailed, FenceStarted) => ("waited for the next fencing attempt", StepProgress::Done),
        (FenceFailed, Evidence) => ("was confirmed off", StepProgress::Done),
        _ => return None,
    };
    let object = event.node.as_ref()?.to_string();
    Some(Step {
        object,
        does: does.to_owned(),
        begins_ms: previous.at_ms.min(event.at_ms),
        ends_ms: event.at_ms,
        progress,
    })
}

fn finished_instance_step(state: &State, event: &Event, earlier_events: &[Event]) -> Option<Step> {
    let (action, verb) = match event.kind {
        EventKind::Started => (ActionKind::Start, "started"),
        EventKind::Stopped => (ActionKind::Stop, "stopped"),
        EventKind::Promoted => (ActionKind::Promote, "was promoted"),
        EventKind::Demoted => (ActionKind::Demote, "was demoted"),
        EventKind::Reloaded => (ActionKind::Reload, "reloaded"),
        _ => return None,
    };
    let instance = event.instance.as_ref()?;
    let previous = earlier_events.iter().rfind(|other| other.instance == event.instance && other.node == event.node);
    let begins_ms = match previous {
        Some(previous) if previous.kind == EventKind::Claimed && action == ActionKind::Start => previous.at_ms,
        // Only a start has an event at its beginning. Other actions are drawn with their measured duration.
        Some(_) | None => {
            let measured_ms = state.longest_duration(&instance.resource, action).unwrap_or_default().as_millis() as u64;
            event.at_ms.saturating_sub(measured_ms).max(previous.map_or(0, |previous| previous.at_ms))
        }
    };
    Some(Step {
        object: instance.to_string(),
        does: format!("{verb} on {}", event.node.as_ref()?),
        begins_ms: begins_ms.min(event.at_ms),
        ends_ms: event.at_ms,
        progress: StepProgress::Done,
    })
}

/// The last of the finished steps, back to the latest pause before `begins_ms`. They are sorted by their beginnings.
fn steps_leading_up_to(mut finished_steps: Vec<Step>, mut begins_ms: u64) -> Vec<Step> {
    let mut first_position = finished_steps.len();
    for step in finished_steps.iter().rev() {
        if step.ends_ms + MAX_PAUSE_BETWEEN_STEPS_MS < begins_ms {
            break;
        }
        begins_ms = begins_ms.min(step.begins_ms);
        first_position -= 1;
    }
    let mut steps = finished_steps.split_off(first_position);
    steps.sort_by_key(|step| step.begins_ms);
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::events::tests::event;
    use EventKind::{Claimed, Evidence, FenceFailed, FenceStarted, FenceSucceeded, Started, Suspected};

    fn seconds(steps: &[Step]) -> Vec<(&str, u64, u64)> {
        steps.iter().map(|step| (step.object.as_str(), step.begins_ms / 1_000, step.ends_ms / 1_000)).collect()
    }

    #[test]
    fn finished_steps_reach_back_to_the_loss_of_the_node() {
        let events = [
            event(10, Claimed, "db@n2"),
            event(11, Started, "db@n2"),
            event(100, Suspected, "n2"),
            event(101, FenceStarted, "n2"),
            event(103, FenceFailed, "n2"),
            event(104, FenceStarted, "n2"),
            event(120, FenceSucceeded, "n2"),
            event(120, Evidence, "n2"),
            event(121, Claimed, "db@n1"),
            event(130, Started, "db@n1"),
        ];
        let steps = steps_leading_up_to(finished_steps(&State::default(), &events), 131_000);
        assert_eq!(
            seconds(&steps),
            [("n2", 100, 101), ("n2", 101, 103), ("n2", 103, 104), ("n2", 104, 120), ("db", 121, 130)]
        );
        assert_eq!(steps[1].progress, StepProgress::Failed);
    }

    #[test]
    fn a_step_that_has_begun_brings_its_successors_forward() {
        let estimate = |ms| EstimateView { ms, ..EstimateView::default() };
        let actions = [
            TimedAction { object: "db".into(), ends: estimate(10_000), ..TimedAction::default() },
            TimedAction {
                object: "app".into(),
                begins_ms: 10_000,
                ends: estimate(12_000),
                after: vec![0],
                ..TimedAction::default()
            },
        ];
        let steps_at = |now_ms| pending_steps(&actions, now_ms, |object| (object == "db").then_some(100_000));
        let steps = steps_at(104_000);
        assert_eq!(seconds(&steps), [("db", 100, 110), ("app", 110, 112)]);
        assert_eq!(steps[0].progress, StepProgress::Doing { takes: estimate(10_000) });
        assert_eq!(steps[1].progress, StepProgress::ToDo { takes: estimate(2_000), waits_for: Some("db".into()) });
        assert_eq!(seconds(&steps_at(115_000)), [("db", 100, 115), ("app", 115, 117)], "db is overdue");
    }
}

//! What happened: events, and pictures with a time axis. Places are shares of the width, so that text keeps its size.

use super::widgets::{MAX_ITEMS_SHOWN, PageContext, format_time, overflow_note, section, with_code_spans};
use hafen_api::report::history::{History, HistoryDelta};
use hafen_api::report::text::format_estimate;
use hafen_api::types::{Mark, TimedAction};
use hafen_state::{Event, EventKind};
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet};

/// An axis has so many places. What falls on the same one is drawn once.
const AXIS_STEPS: u64 = 200;
const MAX_EVENTS_SHOWN: usize = 8;
/// The height of a lane, in pixels.
const LANE_HEIGHT: usize = 34;

#[derive(Clone, Copy)]
struct TimeAxis {
    from_ms: u64,
    to_ms: u64,
}

impl TimeAxis {
    fn for_history(ctx: PageContext<'_>, history: &History) -> Self {
        Self { from_ms: history.start_ms(ctx.current.status.now_ms), to_ms: ctx.current.status.now_ms }
    }

    fn x_percent(self, ms: u64) -> String {
        let step = (ms.saturating_sub(self.from_ms) * AXIS_STEPS / self.to_ms.saturating_sub(self.from_ms).max(1))
            .min(AXIS_STEPS);
        format!("{}%", step as f64 * 100.0 / AXIS_STEPS as f64)
    }

    fn end_labels(self, y: usize) -> Markup {
        html! { text.soft y=(y) { (format_time(self.from_ms, self.to_ms)) } text.soft x="100%" y=(y) text-anchor="end" { "now" } }
    }
}

fn diamond(x: &str, y: usize) -> Markup {
    html! { svg x=(x) y=(y) overflow="visible" { path.down d="M0-7 7 0 0 7-7 0z" {} } }
}

fn is_notable(event: &Event) -> bool {
    !matches!(event.kind, EventKind::Assigned | EventKind::Claimed | EventKind::Announced | EventKind::Leader)
}

/// `all`: the newest first. A start has the reason of the assignment before it.
pub fn event_list<'a>(ctx: PageContext<'_>, events: impl Iterator<Item = &'a Event> + Clone) -> Markup {
    let start_reason = |index: usize, event: &Event| {
        let previous = events.clone().skip(index + 1).find(|other| {
            other.instance == event.instance && matches!(other.kind, EventKind::Assigned | EventKind::Started)
        });
        previous.filter(|candidate| candidate.kind == EventKind::Assigned)?.reason.as_ref().map(ToString::to_string)
    };
    let list = html! {
        ol.events {
            @for (index, event) in events.clone().enumerate().filter(|(_, event)| is_notable(event)).take(MAX_EVENTS_SHOWN) {
                li {
                    a href={ "/?at=" (event.index) } { (ctx.time(event.at_ms)) }
                    div {
                        (with_code_spans(&event.text))
                        @if let Some(reason) = (event.kind == EventKind::Started).then(|| start_reason(index, event)).flatten() { small { (reason) } }
                    }
                }
            }
        }
    };
    section("What happened", html! {}, list)
}

/// The line that leads back in time. `place`: the moment that the page shows.
pub fn timeline(ctx: PageContext<'_>, history: &History, position: Option<usize>) -> Markup {
    let (axis, deltas) = (TimeAxis::for_history(ctx, history), history.deltas());
    let x_positions = |kinds: &[EventKind]| -> BTreeSet<String> {
        let events = deltas.iter().flat_map(|delta| &delta.events);
        events
            .filter(|event| kinds.contains(&event.kind) && event.at_ms >= axis.from_ms)
            .map(|event| axis.x_percent(event.at_ms))
            .collect()
    };
    let has_notable_event = |delta: &&HistoryDelta| delta.events.iter().any(is_notable);
    let shown_ms = position.map_or(axis.to_ms, |position| deltas[position].at_ms);
    let navigation = html! {
        @if let Some(earlier) = deltas.range(..position.unwrap_or(deltas.len())).rfind(has_notable_event) { a rel="prev" href={ "/?at=" (earlier.index) } { "Earlier" } }
        @if let Some(position) = position {
            " · " a rel="next" href={ "/" @if let Some(later) = deltas.range(position + 1..).find(has_notable_event) { "?at=" (later.index) } } { "Later" }
            " · " a href="/" { "Back to now" }
        }
    };
    let slider = html! {
        .strip {
            svg.lanes height="48" role="img" aria-label="Commits as rings and failures as diamonds, in the order of time" {
                line.ran x2="100%" y1="16" y2="16" {}
                @for x in x_positions(&[EventKind::Target]) { circle.commit cx=(x) cy="16" r="4" {} }
                @for x in x_positions(&[EventKind::Failed, EventKind::Suspected, EventKind::FenceSucceeded]) { (diamond(&x, 16)) }
                (axis.end_labels(44))
            }
            input #when .with-script type="range" min=(axis.from_ms) max=(axis.to_ms) value=(shown_ms)
                aria-label="The time that the page shows" aria-valuetext=(format_time(shown_ms, axis.to_ms));
        }
    };
    html! { .below { (section("History, up to 30 days", navigation, slider)) } }
}

/// Where a resource ran, with one lane for each node.
pub fn node_lanes(ctx: PageContext<'_>, history: &History, name: &str) -> Markup {
    let axis = TimeAxis::for_history(ctx, history);
    let changes: Vec<_> =
        history.deltas().iter().filter_map(|delta| Some((delta.at_ms, delta.marks.get(name)?))).collect();
    // Each piece has an end, or is a failure.
    let mut lanes: BTreeMap<&str, BTreeSet<(Option<String>, String)>> = BTreeMap::new();
    for (index, (from_ms, marks)) in changes.iter().enumerate() {
        let to_ms = changes.get(index + 1).map_or(axis.to_ms, |(next_ms, _)| *next_ms);
        let is_new = |node, mark| {
            changes.get(index.wrapping_sub(1)).is_none_or(|(_, previous_marks)| previous_marks.get(node) != Some(mark))
        };
        for (node, mark) in marks
            .iter()
            .filter(|(node, mark)| mark.serves() || matches!(mark, Mark::Failed | Mark::Gone) && is_new(*node, *mark))
        {
            lanes
                .entry(node)
                .or_default()
                .insert((mark.serves().then(|| axis.x_percent(to_ms)), axis.x_percent(*from_ms)));
        }
    }
    let picture = html! {
        svg.lanes height=(lanes.len() * LANE_HEIGHT + 22) role="img" aria-label={ "Where " (name) " ran. The events below say the same" } {
            @for ((node, segments), y) in lanes.iter().zip((24..).step_by(LANE_HEIGHT)) {
                text y=(y - 10) { (node) }
                line.tick x2="100%" y1=(y) y2=(y) {}
                @for (end, x) in segments.iter().rev() { @if let Some(end) = end { line.ran x1=(x) x2=(end) y1=(y) y2=(y) {} } @else { (diamond(x, y)) } }
            }
            (axis.end_labels(lanes.len() * LANE_HEIGHT + 16))
        }
    };
    section("History, up to 30 days", html! {}, picture)
}

/// What the cluster has yet to do. Time goes to the right.
pub fn pending_actions(actions: &[TimedAction]) -> Markup {
    let axis = TimeAxis { from_ms: 0, to_ms: actions.iter().map(|action| action.ends.ms).max().unwrap_or(0) };
    let list = html! {
        ol {
            @for action in actions.iter().take(MAX_ITEMS_SHOWN) {
                li {
                    b { (action.object) } " " (action.does) small { ", done in " (format_estimate(action.ends)) }
                    svg.waits height="16" aria-hidden="true" {
                        g.doing[action.begins_ms == 0] { rect.est x=(axis.x_percent(action.begins_ms)) width=(axis.x_percent(action.ends.ms - action.begins_ms)) height="10" rx="2" {} }
                    }
                }
            }
        }
        (overflow_note(actions.len(), MAX_ITEMS_SHOWN))
    };
    section("This goes on by itself", html! {}, list)
}

//! Lists of events, and charts with a time axis.
//!
//! Positions are percentages of the width, so that a chart can stretch while its text keeps its size.

use super::widgets::{
    MAX_LIST_ITEMS_SHOWN, PageContext, format_time, hidden_item_count_note, render_backticks_as_code, section,
};
use hafen_api::report::history::{History, HistoryDelta};
use hafen_api::report::text::format_estimate;
use hafen_api::types::{Mark, TimedAction};
use hafen_state::{Event, EventKind};
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet};

/// The number of distinct positions on an axis. Events at the same position are drawn once.
const TIME_AXIS_RESOLUTION: u64 = 200;
const MAX_EVENTS_SHOWN: usize = 8;
/// The height of one node's row in the history chart, in pixels.
const NODE_ROW_HEIGHT_PX: usize = 34;

/// A shape in one node's row of the history chart. Positions are percentages of the width. Shapes are drawn in the
/// reverse of their sort order, so failures are drawn last and appear on top.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum HistoryChartShape {
    Failure { x: String },
    Running { end_x: String, start_x: String },
}

#[derive(Clone, Copy)]
struct TimeAxis {
    from_ms: u64,
    to_ms: u64,
}

impl TimeAxis {
    fn for_history(ctx: PageContext<'_>, history: &History) -> Self {
        Self { from_ms: history.start_ms(ctx.cached_status.status.now_ms), to_ms: ctx.cached_status.status.now_ms }
    }

    fn x_percent(self, ms: u64) -> String {
        let step = (ms.saturating_sub(self.from_ms) * TIME_AXIS_RESOLUTION
            / self.to_ms.saturating_sub(self.from_ms).max(1))
        .min(TIME_AXIS_RESOLUTION);
        format!("{}%", step as f64 * 100.0 / TIME_AXIS_RESOLUTION as f64)
    }

    /// The positions on this axis that have an event of one of these kinds.
    fn event_positions(self, history: &History, kinds: &[EventKind]) -> BTreeSet<String> {
        let mut positions = BTreeSet::new();
        for event in history.deltas().iter().flat_map(|delta| &delta.events) {
            if kinds.contains(&event.kind) && event.at_ms >= self.from_ms {
                positions.insert(self.x_percent(event.at_ms));
            }
        }
        positions
    }

    fn axis_end_labels(self, y: usize) -> Markup {
        html! {
            text.soft y=(y) { (format_time(self.from_ms, self.to_ms)) }
            text.soft x="100%" y=(y) text-anchor="end" { "now" }
        }
    }
}

/// The diamond that marks a failure in a history chart.
fn failure_symbol(x: &str, y: usize) -> Markup {
    html! { svg x=(x) y=(y) overflow="visible" { path.down d="M0-7 7 0 0 7-7 0z" {} } }
}

fn is_notable_event(event: &Event) -> bool {
    !matches!(event.kind, EventKind::Assigned | EventKind::Claimed | EventKind::Announced | EventKind::Leader)
}

fn has_notable_event(delta: &HistoryDelta) -> bool {
    delta.events.iter().any(is_notable_event)
}

/// The newest notable events. `events` must have the newest first.
pub fn event_list<'a>(ctx: PageContext<'_>, events: impl Iterator<Item = &'a Event> + Clone) -> Markup {
    let notable_events = events.clone().enumerate().filter(|(_, event)| is_notable_event(event));
    let list = html! {
        ol.events {
            @for (index, event) in notable_events.take(MAX_EVENTS_SHOWN) {
                li {
                    a href={ "/?at=" (event.index) } { (ctx.time_element(event.at_ms)) }
                    div {
                        (render_backticks_as_code(&event.text))
                        @if let Some(reason) = start_reason(event, events.clone().skip(index + 1)) {
                            small { (reason) }
                        }
                    }
                }
            }
        }
    };
    section("What happened", html! {}, list)
}

/// For a `Started` event: why the planner assigned the instance to its node. None for a restart without a new
/// assignment.
fn start_reason<'a>(event: &Event, mut earlier_events: impl Iterator<Item = &'a Event>) -> Option<String> {
    if event.kind != EventKind::Started {
        return None;
    }
    let previous_event = earlier_events.find(|other| {
        other.instance == event.instance && matches!(other.kind, EventKind::Assigned | EventKind::Started)
    })?;
    if previous_event.kind != EventKind::Assigned {
        return None;
    }
    previous_event.reason.as_ref().map(ToString::to_string)
}

/// The slider for going back in time. `position` is the index of the history entry that the page shows, or None for the
/// present.
pub fn timeline(ctx: PageContext<'_>, history: &History, position: Option<usize>) -> Markup {
    let axis = TimeAxis::for_history(ctx, history);
    let deltas = history.deltas();
    let commit_positions = axis.event_positions(history, &[EventKind::Target]);
    let failure_positions =
        axis.event_positions(history, &[EventKind::Failed, EventKind::Suspected, EventKind::FenceSucceeded]);
    let shown_ms = position.map_or(axis.to_ms, |position| deltas[position].at_ms);
    let earlier_delta = deltas.range(..position.unwrap_or(deltas.len())).rfind(|delta| has_notable_event(delta));
    let navigation_links = html! {
        @if let Some(delta) = earlier_delta { a rel="prev" href={ "/?at=" (delta.index) } { "Earlier" } }
        @if let Some(position) = position {
            @let later_delta = deltas.range(position + 1..).find(|delta| has_notable_event(delta));
            " · " a rel="next" href={ "/" @if let Some(delta) = later_delta { "?at=" (delta.index) } } { "Later" }
            " · " a href="/" { "Back to now" }
        }
    };
    let slider = html! {
        .strip {
            svg.lanes height="48" role="img"
                aria-label="Commits as rings and failures as diamonds, in the order of time" {
                line.ran x2="100%" y1="16" y2="16" {}
                @for x in commit_positions { circle.commit cx=(x) cy="16" r="4" {} }
                @for x in failure_positions { (failure_symbol(&x, 16)) }
                (axis.axis_end_labels(44))
            }
            input #when .with-script type="range" min=(axis.from_ms) max=(axis.to_ms) value=(shown_ms)
                aria-label="The time that the page shows" aria-valuetext=(format_time(shown_ms, axis.to_ms));
        }
    };
    html! { .below { (section("History, up to 30 days", navigation_links, slider)) } }
}

/// Renders a chart of where a resource ran over time, with one row for each node.
pub fn placement_history_chart(ctx: PageContext<'_>, history: &History, name: &str) -> Markup {
    let axis = TimeAxis::for_history(ctx, history);
    let shapes_by_node = chart_shapes_by_node(history, name, axis);
    let chart = html! {
        svg.lanes height=(shapes_by_node.len() * NODE_ROW_HEIGHT_PX + 22) role="img"
            aria-label={ "Where " (name) " ran. The events below say the same" } {
            @for ((node, shapes), y) in shapes_by_node.iter().zip((24..).step_by(NODE_ROW_HEIGHT_PX)) {
                text y=(y - 10) { (node) }
                line.tick x2="100%" y1=(y) y2=(y) {}
                @for shape in shapes.iter().rev() {
                    @match shape {
                        HistoryChartShape::Running { end_x, start_x } => line.ran x1=(start_x) x2=(end_x) y1=(y) y2=(y) {},
                        HistoryChartShape::Failure { x } => (failure_symbol(x, y)),
                    }
                }
            }
            (axis.axis_end_labels(shapes_by_node.len() * NODE_ROW_HEIGHT_PX + 16))
        }
    };
    section("History, up to 30 days", html! {}, chart)
}

/// For each node: the periods in which the resource ran there, and its failures, as shapes for the history chart.
fn chart_shapes_by_node<'a>(
    history: &'a History,
    name: &str,
    axis: TimeAxis,
) -> BTreeMap<&'a str, BTreeSet<HistoryChartShape>> {
    let status_changes: Vec<_> =
        history.deltas().iter().filter_map(|delta| Some((delta.at_ms, delta.marks.get(name)?))).collect();
    let mut shapes_by_node: BTreeMap<&str, BTreeSet<HistoryChartShape>> = BTreeMap::new();
    for (index, &(from_ms, marks)) in status_changes.iter().enumerate() {
        let to_ms = status_changes.get(index + 1).map_or(axis.to_ms, |(next_ms, _)| *next_ms);
        let previous_marks = index.checked_sub(1).map(|previous| status_changes[previous].1);
        for (node, mark) in marks {
            let is_new_status = previous_marks.is_none_or(|previous| previous.get(node) != Some(mark));
            let shape = if mark.serves() {
                HistoryChartShape::Running { end_x: axis.x_percent(to_ms), start_x: axis.x_percent(from_ms) }
            } else if is_new_status && matches!(mark, Mark::Failed | Mark::Gone) {
                HistoryChartShape::Failure { x: axis.x_percent(from_ms) }
            } else {
                continue;
            };
            shapes_by_node.entry(node).or_default().insert(shape);
        }
    }
    shapes_by_node
}

/// The actions that the cluster has yet to finish, as a Gantt chart.
pub fn pending_actions(actions: &[TimedAction]) -> Markup {
    let axis = TimeAxis { from_ms: 0, to_ms: actions.iter().map(|action| action.ends.ms).max().unwrap_or(0) };
    let list = html! {
        ol {
            @for action in actions.iter().take(MAX_LIST_ITEMS_SHOWN) {
                li {
                    b { (action.object) } " " (action.does) small { ", done in " (format_estimate(action.ends)) }
                    svg.waits height="16" aria-hidden="true" {
                        g.doing[action.begins_ms == 0] {
                            rect.est x=(axis.x_percent(action.begins_ms))
                                width=(axis.x_percent(action.ends.ms - action.begins_ms)) height="10" rx="2" {}
                        }
                    }
                }
            }
        }
        (hidden_item_count_note(actions.len(), MAX_LIST_ITEMS_SHOWN))
    };
    section("This goes on by itself", html! {}, list)
}

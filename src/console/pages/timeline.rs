//! Charts of the history, and the time axis that all charts share.
//!
//! Positions are percentages of the width, so that a chart can stretch while its text keeps its size.

use super::events::is_notable_event;
use super::widgets::{PageContext, count_of, format_time, local_time, section};
use hafen_api::report::history::{History, HistoryDelta};
use hafen_api::report::text::join_names_with_verb;
use hafen_api::types::Mark;
use hafen_state::{Event, EventKind};
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet};

/// The number of distinct positions on an axis. Events at the same position are drawn once.
const TIME_AXIS_RESOLUTION: u64 = 200;
/// How many symbols fit side by side on a phone's screen.
const MAX_SYMBOLS_PER_AXIS: u64 = 30;
/// How many ticks have room for their labels on a phone's screen.
const MAX_TICKS: u64 = 5;
/// Beyond this part of an axis, a label would run into the end of the axis.
const LAST_LABEL_PERCENT: u64 = 76;
const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;
/// The round distances between ticks, from a second to a week.
const TICK_INTERVALS_S: [u64; 19] =
    [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1_800, 3_600, 7_200, 21_600, 43_200, 86_400, 172_800, 604_800];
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
pub(super) struct TimeAxis {
    pub from_ms: u64,
    pub to_ms: u64,
}

impl TimeAxis {
    fn for_history(ctx: PageContext<'_>, history: &History) -> Self {
        Self { from_ms: history.start_ms(ctx.cached_status.status.now_ms), to_ms: ctx.cached_status.status.now_ms }
    }

    pub fn x_percent(self, ms: u64) -> String {
        let step = (ms.saturating_sub(self.from_ms) * TIME_AXIS_RESOLUTION
            / self.to_ms.saturating_sub(self.from_ms).max(1))
        .min(TIME_AXIS_RESOLUTION);
        format!("{}%", step as f64 * 100.0 / TIME_AXIS_RESOLUTION as f64)
    }

    /// The events of these kinds, in groups that lie far enough apart for one symbol each. The key is the time at which
    /// the symbol is drawn.
    fn event_groups<'a>(self, history: &'a History, kinds: &[EventKind]) -> BTreeMap<u64, Vec<&'a Event>> {
        let min_distance_ms = self.to_ms.saturating_sub(self.from_ms) / MAX_SYMBOLS_PER_AXIS;
        let mut groups: BTreeMap<u64, Vec<&Event>> = BTreeMap::new();
        for event in history.deltas().iter().flat_map(|delta| &delta.events) {
            if !kinds.contains(&event.kind) || event.at_ms < self.from_ms {
                continue;
            }
            let nearby_ms = groups.keys().next_back().copied().filter(|ms| event.at_ms <= ms + min_distance_ms);
            groups.entry(nearby_ms.unwrap_or(event.at_ms)).or_default().push(event);
        }
        groups
    }

    /// The ticks of this axis, at round local times, with their labels.
    fn clock_ticks(self) -> Vec<(u64, String)> {
        let interval_ms = tick_interval_ms(self.to_ms.saturating_sub(self.from_ms));
        let time_format = match interval_ms {
            ..MINUTE_MS => "%T",
            MINUTE_MS..DAY_MS => "%R",
            DAY_MS.. => "%-d %b",
        };
        let utc_offset_ms = i64::from(local_time(self.to_ms).offset().seconds()) * 1_000;
        let first_ms = self.from_ms + interval_ms - self.from_ms.saturating_add_signed(utc_offset_ms) % interval_ms;
        let times = (first_ms..self.to_ms).step_by(interval_ms as usize);
        times.map(|ms| (ms, local_time(ms).strftime(time_format).to_string())).collect()
    }

    /// Renders the ticks as vertical lines, with their labels at the height `label_y`.
    fn ticks(self, label_y: usize) -> Markup {
        html! {
            @for (ms, label) in self.clock_ticks() {
                line.tick x1=(self.x_percent(ms)) x2=(self.x_percent(ms)) y2=(label_y) {}
                @if self.has_room_for_label(ms) { text.soft x=(self.x_percent(ms)) dx="4" y=(label_y) { (label) } }
            }
            text.soft x="100%" y=(label_y) text-anchor="end" { "now" }
        }
    }

    /// Whether a label that begins at this time ends before the axis does, even on a phone.
    pub fn has_room_for_label(self, ms: u64) -> bool {
        ms.saturating_sub(self.from_ms) * 100 <= self.to_ms.saturating_sub(self.from_ms) * LAST_LABEL_PERCENT
    }
}

/// A round distance between the ticks of an axis of this length.
pub(super) fn tick_interval_ms(span_ms: u64) -> u64 {
    let mut intervals = TICK_INTERVALS_S.into_iter().map(|seconds| seconds * 1_000);
    intervals.find(|interval_ms| span_ms / interval_ms < MAX_TICKS).unwrap_or(span_ms)
}

/// The tooltip of a group of events, such as "3 failures of db and n2, 14:02:10 to 14:02:31".
fn event_group_title(events: &[&Event], noun: &str, now_ms: u64) -> String {
    let mut title = count_of(events.len(), noun);
    let subjects = events.iter().filter_map(|event| match &event.instance {
        Some(instance) => Some(instance.resource.to_string()),
        None => event.node.as_ref().map(ToString::to_string),
    });
    if let Some(names) = join_names_with_verb(subjects, "", "") {
        title += &format!(" of {}", names.trim_end());
    }
    let mut times: Vec<String> =
        events.first().into_iter().chain(events.last()).map(|event| format_time(event.at_ms, now_ms)).collect();
    times.dedup();
    format!("{title}, {}", times.join(" to "))
}

/// The diamond that marks a failure in a history chart.
fn failure_symbol(x: &str, y: usize) -> Markup {
    html! { svg x=(x) y=(y) overflow="visible" { path.down d="M0-6 5 0 0 6-5 0z" {} } }
}

fn has_notable_event(delta: &HistoryDelta) -> bool {
    delta.events.iter().any(is_notable_event)
}

/// The slider for going back in time. `position` is the index of the history entry that the page shows, or None for the
/// present.
pub fn timeline(ctx: PageContext<'_>, history: &History, position: Option<usize>) -> Markup {
    let axis = TimeAxis::for_history(ctx, history);
    let deltas = history.deltas();
    let deployments = axis.event_groups(history, &[EventKind::Target]);
    let failures = axis.event_groups(
        history,
        &[EventKind::Failed, EventKind::Suspected, EventKind::FenceFailed, EventKind::FenceSucceeded],
    );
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
            svg.lanes height="72" role="img" aria-label="Timeline of failures and deployments" {
                (axis.ticks(68))
                line.ran x2="100%" y1="42" y2="42" {}
                @for (ms, events) in failures {
                    g { title { (event_group_title(&events, "failure", axis.to_ms)) } (failure_symbol(&axis.x_percent(ms), 6)) }
                }
                @for (ms, events) in deployments {
                    circle.commit cx=(axis.x_percent(ms)) cy="20" r="4" {
                        title { (event_group_title(&events, "deployment event", axis.to_ms)) }
                    }
                }
            }
            input #when .with-script type="range" min=(axis.from_ms) max=(axis.to_ms) value=(shown_ms)
                aria-label="Time shown on this page" aria-valuetext=(format_time(shown_ms, axis.to_ms));
        }
        p.key {
            span { svg.lanes.sample aria-hidden="true" { (failure_symbol("50%", 7)) } " failure or fencing" }
            span { svg.lanes.sample aria-hidden="true" { circle.commit cx="50%" cy="7" r="4" {} } " deployment" }
            span.hint.with-script { "Drag the slider to see an earlier state" }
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
            aria-label={ "Where " (name) " ran over time. The events below have the same information" } {
            (axis.ticks(shapes_by_node.len() * NODE_ROW_HEIGHT_PX + 16))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::events::tests::event;

    #[test]
    fn an_axis_of_any_length_has_a_few_ticks() {
        for span_ms in [4_000, 50_000, 7 * MINUTE_MS, DAY_MS, 12 * DAY_MS, 30 * DAY_MS] {
            let tick_count = TimeAxis { from_ms: DAY_MS + 1, to_ms: DAY_MS + 1 + span_ms }.clock_ticks().len();
            assert!((1..=MAX_TICKS as usize).contains(&tick_count), "{tick_count} ticks in {span_ms} ms");
        }
        assert_eq!(TimeAxis { from_ms: 5, to_ms: 5 }.clock_ticks(), []);
    }

    #[test]
    fn failures_that_would_overlap_share_a_symbol() {
        let mut history = History::default();
        let events = [10, 11, 12, 200].map(|second| event(second, EventKind::Failed, "db@n1")).into();
        history.add(HistoryDelta { events, ..HistoryDelta::default() });
        let groups = TimeAxis { from_ms: 0, to_ms: 300_000 }.event_groups(&history, &[EventKind::Failed]);
        assert_eq!(Vec::from_iter(groups.iter().map(|(ms, events)| (*ms, events.len()))), [(10_000, 3), (200_000, 1)]);
    }
}

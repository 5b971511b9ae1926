//! What happened: events, and pictures with a time axis. Places are shares of the width, so that text keeps its size.

use super::parts::{SHOWN, Sight, clock, more, prose, section};
use hafen_api::report::history::{Moment, Past};
use hafen_api::report::sentences::about;
use hafen_api::types::{Mark, TimedAction};
use hafen_state::{Event, EventKind};
use maud::{Markup, html};
use std::collections::{BTreeMap, BTreeSet};

/// An axis has so many places. What falls on the same one is drawn once.
const PLACES: u64 = 200;
const EVENTS_SHOWN: usize = 8;
/// The height of a lane, in pixels.
const LANE: usize = 34;

#[derive(Clone, Copy)]
struct Axis {
    from_ms: u64,
    to_ms: u64,
}

impl Axis {
    fn of(sight: Sight<'_>, past: &Past) -> Self {
        Self { from_ms: past.begins_ms(sight.now.status.now_ms), to_ms: sight.now.status.now_ms }
    }

    fn x(self, ms: u64) -> String {
        let place =
            (ms.saturating_sub(self.from_ms) * PLACES / self.to_ms.saturating_sub(self.from_ms).max(1)).min(PLACES);
        format!("{}%", place as f64 * 100.0 / PLACES as f64)
    }

    fn ends(self, y: usize) -> Markup {
        html! { text.soft y=(y) { (clock(self.from_ms, self.to_ms)) } text.soft x="100%" y=(y) text-anchor="end" { "now" } }
    }
}

fn diamond(x: &str, y: usize) -> Markup {
    html! { svg x=(x) y=(y) overflow="visible" { path.down d="M0-7 7 0 0 7-7 0z" {} } }
}

fn is_news(event: &Event) -> bool {
    !matches!(event.kind, EventKind::Assigned | EventKind::Claimed | EventKind::Announced | EventKind::Leader)
}

/// `all`: the newest first. A start has the reason of the assignment before it.
pub fn events<'a>(sight: Sight<'_>, all: impl Iterator<Item = &'a Event> + Clone) -> Markup {
    let because = |place: usize, event: &Event| {
        let before = all.clone().skip(place + 1).find(|other| {
            other.instance == event.instance && matches!(other.kind, EventKind::Assigned | EventKind::Started)
        });
        before.filter(|before| before.kind == EventKind::Assigned)?.reason.as_ref().map(ToString::to_string)
    };
    let list = html! {
        ol.events {
            @for (place, event) in all.clone().enumerate().filter(|(_, event)| is_news(event)).take(EVENTS_SHOWN) {
                li {
                    a href={ "/?at=" (event.index) } { (sight.time(event.at_ms)) }
                    div {
                        (prose(&event.text))
                        @if let Some(why) = (event.kind == EventKind::Started).then(|| because(place, event)).flatten() { small { (why) } }
                    }
                }
            }
        }
    };
    section("What happened", html! {}, list)
}

/// The line that leads back in time. `place`: the moment that the page shows.
pub fn strip(sight: Sight<'_>, past: &Past, place: Option<usize>) -> Markup {
    let (axis, moments) = (Axis::of(sight, past), past.moments());
    let places = |kinds: &[EventKind]| -> BTreeSet<String> {
        let events = moments.iter().flat_map(|moment| &moment.events);
        events
            .filter(|event| kinds.contains(&event.kind) && event.at_ms >= axis.from_ms)
            .map(|event| axis.x(event.at_ms))
            .collect()
    };
    let has_news = |moment: &&Moment| moment.events.iter().any(is_news);
    let shown_ms = place.map_or(axis.to_ms, |place| moments[place].at_ms);
    let ways = html! {
        @if let Some(earlier) = moments.range(..place.unwrap_or(moments.len())).rfind(has_news) { a rel="prev" href={ "/?at=" (earlier.index) } { "Earlier" } }
        @if let Some(place) = place {
            " · " a rel="next" href={ "/" @if let Some(later) = moments.range(place + 1..).find(has_news) { "?at=" (later.index) } } { "Later" }
            " · " a href="/" { "Back to now" }
        }
    };
    let line = html! {
        .strip {
            svg.lanes height="48" role="img" aria-label="Commits as rings and failures as diamonds, in the order of time" {
                line.ran x2="100%" y1="16" y2="16" {}
                @for x in places(&[EventKind::Target]) { circle.commit cx=(x) cy="16" r="4" {} }
                @for x in places(&[EventKind::Failed, EventKind::Suspected, EventKind::FenceSucceeded]) { (diamond(&x, 16)) }
                (axis.ends(44))
            }
            input #when .with-script type="range" min=(axis.from_ms) max=(axis.to_ms) value=(shown_ms)
                aria-label="The time that the page shows" aria-valuetext=(clock(shown_ms, axis.to_ms));
        }
    };
    html! { .below { (section("History, up to 30 days", ways, line)) } }
}

/// Where a resource ran, with one lane for each node.
pub fn lanes(sight: Sight<'_>, past: &Past, name: &str) -> Markup {
    let axis = Axis::of(sight, past);
    let changes: Vec<_> =
        past.moments().iter().filter_map(|moment| Some((moment.at_ms, moment.marks.get(name)?))).collect();
    // Each piece has an end, or is a failure.
    let mut lanes: BTreeMap<&str, BTreeSet<(Option<String>, String)>> = BTreeMap::new();
    for (place, (from_ms, marks)) in changes.iter().enumerate() {
        let to_ms = changes.get(place + 1).map_or(axis.to_ms, |(next_ms, _)| *next_ms);
        let is_new =
            |node, mark| changes.get(place.wrapping_sub(1)).is_none_or(|(_, before)| before.get(node) != Some(mark));
        for (node, mark) in marks
            .iter()
            .filter(|(node, mark)| mark.serves() || matches!(mark, Mark::Failed | Mark::Gone) && is_new(*node, *mark))
        {
            lanes.entry(node).or_default().insert((mark.serves().then(|| axis.x(to_ms)), axis.x(*from_ms)));
        }
    }
    let picture = html! {
        svg.lanes height=(lanes.len() * LANE + 22) role="img" aria-label={ "Where " (name) " ran. The events below say the same" } {
            @for ((node, pieces), y) in lanes.iter().zip((24..).step_by(LANE)) {
                text y=(y - 10) { (node) }
                line.tick x2="100%" y1=(y) y2=(y) {}
                @for (end, x) in pieces.iter().rev() { @if let Some(end) = end { line.ran x1=(x) x2=(end) y1=(y) y2=(y) {} } @else { (diamond(x, y)) } }
            }
            (axis.ends(lanes.len() * LANE + 16))
        }
    };
    section("History, up to 30 days", html! {}, picture)
}

/// What the cluster has yet to do. Time goes to the right.
pub fn under_way(actions: &[TimedAction]) -> Markup {
    let axis = Axis { from_ms: 0, to_ms: actions.iter().map(|action| action.ends.ms).max().unwrap_or(0) };
    let list = html! {
        ol {
            @for action in actions.iter().take(SHOWN) {
                li {
                    b { (action.object) } " " (action.does) small { ", done in " (about(action.ends)) }
                    svg.waits height="16" aria-hidden="true" {
                        g.doing[action.begins_ms == 0] { rect.est x=(axis.x(action.begins_ms)) width=(axis.x(action.ends.ms - action.begins_ms)) height="10" rx="2" {} }
                    }
                }
            }
        }
        (more(actions.len(), SHOWN))
    };
    section("This goes on by itself", html! {}, list)
}

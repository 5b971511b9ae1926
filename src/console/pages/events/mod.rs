//! Lists of events: the short list beside other content, and the event log with its filter.
//!
//! Both leave out the cluster's bookkeeping, such as assignments and claims, and show repeated events as one entry.
//! The event log can also show every event as it was recorded.

use super::group::member_names;
use super::layout::Page;
use super::widgets::{PageContext, link, render_backticks_as_code, section};
use hafen_api::report::events::EventLine;
use hafen_api::report::history::History;
use hafen_model::{InstanceId, NodeId};
use hafen_state::{Event, EventKind};
use maud::{Markup, html};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const EVENTS_PATH: &str = "/events";
const MAX_RECENT_ENTRIES: usize = 8;
const ENTRIES_PER_PAGE: usize = 50;
/// Equal events that are further apart than this are separate incidents.
const MAX_REPEAT_INTERVAL_MS: u64 = 10 * 60_000;

/// The filter of a list of events, and the URL query of the event log. An empty text filters nothing.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EventQuery {
    #[serde(skip_serializing_if = "String::is_empty")]
    text: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    node: String,
    /// A resource, group or clone.
    #[serde(skip_serializing_if = "String::is_empty")]
    service: String,
    /// Whether every event is shown as it was recorded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    verbose: bool,
    /// Only events of log entries before this index are shown.
    before: Option<u64>,
}

/// An event and its repeats.
struct EventEntry<'a> {
    newest: &'a Event,
    text: String,
    count: usize,
    oldest_ms: u64,
    /// For a start: why the planner assigned the instance to its node. None for a restart without a new assignment.
    start_reason: Option<String>,
}

/// One page of entries, the newest first.
struct EventEntries<'a> {
    entries: Vec<EventEntry<'a>>,
    /// The value of [`EventQuery::before`] for the next page. None on the last page.
    next_page: Option<u64>,
}

impl EventQuery {
    pub fn for_node(name: &str) -> Self {
        Self { node: name.to_owned(), ..Self::default() }
    }

    pub fn for_service(name: &str) -> Self {
        Self { service: name.to_owned(), ..Self::default() }
    }

    /// Whether an event is about the node and the service of this query. `members` are those of the service.
    fn matches_subject(&self, event: &Event, members: &[&str]) -> bool {
        let resource = event.instance.as_ref().map(|instance| instance.resource.as_str());
        let service = self.service.trim();
        (self.node.is_empty() || event.node.as_ref().is_some_and(|node| node.as_str() == self.node))
            && (service.is_empty() || resource.is_some_and(|name| name == service || members.contains(&name)))
    }

    fn matches_text(&self, text: &str) -> bool {
        self.text.split_whitespace().all(|word| text.to_lowercase().contains(&word.to_lowercase()))
    }
}

/// All events of the history, and those of `newest_events` that it has not recorded yet.
pub fn newest_first<'a>(history: &'a History, newest_events: &'a [Event]) -> impl Iterator<Item = &'a Event> {
    let recorded_index = history.deltas().back().map_or(0, |delta| delta.index);
    let unrecorded_events = newest_events.iter().filter(move |event| event.index.0 > recorded_index);
    history.deltas().iter().flat_map(|delta| &delta.events).chain(unrecorded_events).rev()
}

/// Whether an event gets an entry of its own. An assignment appears below the start that it explains.
pub fn is_notable_event(event: &Event) -> bool {
    !EventLine::from(event).is_bookkeeping() && !matches!(event.kind, EventKind::Assigned | EventKind::Leader)
}

/// The newest events that match `query`, with a link to all of them. `events` must have the newest first.
pub fn recent_events<'a>(ctx: PageContext<'_>, events: impl Iterator<Item = &'a Event>, query: &EventQuery) -> Markup {
    let members = member_names(ctx.cached_status, &query.service);
    let mut entries = select_entries(events, query, &members, MAX_RECENT_ENTRIES).entries;
    entries.truncate(MAX_RECENT_ENTRIES);
    let all_events_link = html! { a.all-events href=(event_log_url(query)) { "All events" } };
    section("Recent events", all_events_link, entry_list(ctx, &entries))
}

/// `events` must have the newest first.
pub fn event_log_page<'a>(ctx: PageContext<'_>, query: &EventQuery, events: impl Iterator<Item = &'a Event>) -> Page {
    let members = member_names(ctx.cached_status, query.service.trim());
    let EventEntries { entries, next_page } = select_entries(events, query, &members, ENTRIES_PER_PAGE);
    let page_url = |before| event_log_url(&EventQuery { before, ..query.clone() });
    let content = html! {
        .log {
            .title { h1 { "Events" } small { "up to 30 days, as recorded by " (ctx.cached_status.status.node) } }
            (filter_form(ctx, query))
            (entry_list(ctx, &entries))
            .row {
                @if query.before.is_some() { a.b rel="first" href=(page_url(None)) { "Newest events" } }
                @if next_page.is_some() { a.b rel="next" href=(page_url(next_page)) { "Older events" } }
            }
        }
    };
    Page::new("Events", "/", content)
}

fn event_log_url(query: &EventQuery) -> String {
    link(EVENTS_PATH, query).trim_end_matches('?').to_owned()
}

fn filter_form(ctx: PageContext<'_>, query: &EventQuery) -> Markup {
    let nodes = &ctx.cached_status.status.nodes;
    // A node that was removed from the cluster still has events.
    let is_removed_node = !query.node.is_empty() && nodes.iter().all(|node| node.name != query.node);
    html! {
        form #event-filter .filter.fields role="search" aria-label="Events" action=(EVENTS_PATH) {
            label { "Text" input type="search" name="text" value=(query.text); }
            label {
                "Node"
                select name="node" {
                    option value="" { "All nodes" }
                    @for node in nodes { option value=(node.name) selected[node.name == query.node] { (node.name) } }
                    @if is_removed_node { option selected { (query.node) } }
                }
            }
            label { "Service or group" input type="search" name="service" value=(query.service) list="names" autocomplete="off"; }
            label.check { input type="checkbox" name="verbose" value="true" checked[query.verbose]; "Show details" }
            button.b { "Filter" }
            a.clear href=(EVENTS_PATH) { "Reset" }
        }
    }
}

fn entry_list(ctx: PageContext<'_>, entries: &[EventEntry<'_>]) -> Markup {
    html! {
        ol.events {
            @for entry in entries {
                li {
                    a href={ "/?at=" (entry.newest.index) } { (ctx.time_element(entry.newest.at_ms)) }
                    div {
                        (render_backticks_as_code(&entry.text))
                        @if entry.count > 1 {
                            small.repeats { (entry.count) " times since " (ctx.time_element(entry.oldest_ms)) }
                        } @else if let Some(reason) = &entry.start_reason {
                            small { (reason) }
                        }
                    }
                }
            }
        }
        @if entries.is_empty() { p.soft { "No events." } }
    }
}

/// Filters the events and joins their repeats, until there are `limit` entries. There may be a few more, because the
/// events of one log entry stay on one page.
fn select_entries<'a>(
    events: impl Iterator<Item = &'a Event>,
    query: &EventQuery,
    members: &[&str],
    limit: usize,
) -> EventEntries<'a> {
    let mut entries: Vec<EventEntry<'a>> = Vec::new();
    // Entries before this position take no more repeats.
    let mut first_open_entry = 0;
    let mut starts_without_reason: BTreeMap<(&InstanceId, &NodeId), usize> = BTreeMap::new();
    let mut oldest_shown_index = None;
    for event in events {
        if query.before.is_some_and(|before| event.index.0 >= before) || !query.matches_subject(event, members) {
            continue;
        }
        let placement = event.instance.as_ref().zip(event.node.as_ref());
        if !query.verbose && !is_notable_event(event) {
            if event.kind == EventKind::Assigned
                && let Some(position) = placement.and_then(|placement| starts_without_reason.remove(&placement))
            {
                entries[position].start_reason = event.reason.as_ref().map(ToString::to_string);
            }
            continue;
        }
        let line = EventLine::from(event);
        let text = if query.verbose { line.verbose_text() } else { line.plain_text() };
        if !query.matches_text(&text) {
            continue;
        }
        if !query.verbose
            && let Some(entry) = entries[first_open_entry..].iter_mut().find(|entry| entry.is_repeated_by(event, &text))
        {
            entry.count += 1;
            entry.oldest_ms = event.at_ms;
        } else if entries.len() >= limit && oldest_shown_index != Some(event.index.0) {
            return EventEntries { entries, next_page: oldest_shown_index };
        } else {
            if separates_incidents(event) {
                first_open_entry = entries.len();
            }
            if event.kind == EventKind::Started {
                starts_without_reason.extend(placement.map(|placement| (placement, entries.len())));
            }
            entries.push(EventEntry { newest: event, text, count: 1, oldest_ms: event.at_ms, start_reason: None });
        }
        oldest_shown_index = Some(event.index.0);
    }
    EventEntries { entries, next_page: None }
}

impl EventEntry<'_> {
    fn is_repeated_by(&self, earlier_event: &Event, text: &str) -> bool {
        self.text == text
            && self.newest.kind == earlier_event.kind
            && self.oldest_ms.saturating_sub(earlier_event.at_ms) <= MAX_REPEAT_INTERVAL_MS
    }
}

/// Whether an event changes the circumstances, so that what follows it is no repeat of what came before.
fn separates_incidents(event: &Event) -> bool {
    matches!(
        event.kind,
        EventKind::Target | EventKind::Override | EventKind::Cleanup | EventKind::Joined | EventKind::Evidence
    )
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use EventKind::{Claimed, Cleanup, Failed, Started, Stopped};
    use hafen_model::LogIndex;

    /// An event about `INSTANCE@NODE` or `NODE`. Its log index is its time in seconds.
    pub fn event(second: u64, kind: EventKind, subject: &str) -> Event {
        let (instance, node) = subject.split_once('@').map_or((None, subject), |(name, node)| (Some(name), node));
        Event {
            index: LogIndex(second),
            at_ms: second * 1_000,
            kind,
            node: Some(node.into()),
            instance: instance.map(InstanceId::plain),
            reason: None,
            text: format!("{kind:?} {subject}"),
            details: None,
            bookkeeping: false,
        }
    }

    /// The index and the count of each entry, and the start of the next page.
    fn select(events: &[Event], query: &EventQuery, limit: usize) -> (Vec<(u64, usize)>, Option<u64>) {
        let EventEntries { entries, next_page } = select_entries(events.iter().rev(), query, &["ip"], limit);
        (entries.iter().map(|entry| (entry.newest.index.0, entry.count)).collect(), next_page)
    }

    #[test]
    fn retries_are_joined_until_an_operator_acts_or_much_time_passes() {
        let kinds = [
            (1, Failed),
            (900, Failed),
            (901, Cleanup),
            (902, Failed),
            (903, Stopped),
            (904, Claimed),
            (905, Failed),
            (906, Stopped),
        ];
        let events = kinds.map(|(second, kind)| event(second, kind, "db@n1"));
        assert_eq!(select(&events, &EventQuery::default(), 9).0, [(906, 2), (905, 2), (901, 1), (900, 1), (1, 1)]);
        assert_eq!(select(&events, &EventQuery { verbose: true, ..EventQuery::default() }, 9).0.len(), events.len());
    }

    #[test]
    fn pages_have_each_event_once_and_keep_a_log_entry_together() {
        let events =
            [(1, "a@n1"), (2, "b@n1"), (2, "c@n1"), (3, "d@n1")].map(|(second, key)| event(second, Started, key));
        assert_eq!(select(&events, &EventQuery::default(), 2), (vec![(3, 1), (2, 1), (2, 1)], Some(2)));
        assert_eq!(select(&events, &EventQuery { before: Some(2), ..EventQuery::default() }, 2), (vec![(1, 1)], None));
    }

    #[test]
    fn the_filter_selects_by_text_node_and_group() {
        let events = [event(1, Started, "db@n1"), event(2, Failed, "ip@n2"), event(3, Started, "ip@n1")];
        assert_eq!(select(&events, &EventQuery::for_node("n1"), 9).0, [(3, 1), (1, 1)]);
        assert_eq!(select(&events, &EventQuery::for_service("group"), 9).0, [(3, 1), (2, 1)]);
        assert_eq!(select(&events, &EventQuery { text: "IP fail".into(), ..EventQuery::default() }, 9).0, [(2, 1)]);
    }
}

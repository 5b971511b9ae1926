//! `hafen events`: prints what happened in the cluster.

use super::selection::Selection;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::report::events::EventLine;
use hafen_api::types::{EventView, EventsView};
use hafen_api::{Client, endpoints};
use hafen_state::EventKind;
use std::time::Duration;

/// The maximum length in bytes of one line in the stream of `hafen events --follow`. Every real event is shorter.
const MAX_EVENT_LINE_BYTES: usize = 1024 * 1024;
/// The pause before a workstation continues with any node.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
const DEFAULT_COUNT: usize = 100;

/// Show what happened in the cluster, oldest first
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen events
  hafen events db --since 12h
  hafen events -n 20 -f
  hafen events -v
  hafen events -f -o json | jq 'select(.kind == \"Failed\")'")]
pub struct EventsArgs {
    /// Show only the events of this node, resource, group or clone
    #[arg(value_name = "NODE|RESOURCE")]
    name: Option<String>,
    /// Show only events since this time: `12h`, `18:30`, `yesterday`, `2026-05-01T12:00`
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Keep running and print new events as they happen
    #[arg(short, long)]
    follow: bool,
    /// Show at most this many events: the newest, or the first ones after --after [default: 100, or all with --since]
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<usize>,
    /// Show only events after this log index (the number in the second column)
    #[arg(long, value_name = "INDEX")]
    after: Option<u64>,
    /// Also show claims, notifications, boot ids, epochs and exact durations (JSON always has them)
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    format: OutputFormatArgs,
}

/// Which events are printed.
struct EventFilter {
    selection: Option<Selection>,
    since_ms: u64,
    after: Option<u64>,
    count: usize,
    shows_bookkeeping: bool,
}

impl EventFilter {
    async fn new(args: &EventsArgs, client: &Client) -> Result<Self, CliError> {
        let mut filter = Self {
            selection: None,
            since_ms: 0,
            after: args.after,
            count: args.count.unwrap_or(if args.since.is_some() { usize::MAX } else { DEFAULT_COUNT }),
            shows_bookkeeping: args.verbose || args.format.output == OutputFormat::Json,
        };
        if let Some(since) = &args.since {
            filter.since_ms = term::parse_past_time(since, &jiff::ZonedDateTime::now())?;
        }
        if let Some(name) = &args.name {
            filter.selection = Some(Selection::new(name, &client.call(endpoints::STATUS).await?));
        }
        Ok(filter)
    }

    fn shows(&self, event: &EventView) -> bool {
        event.at_ms >= self.since_ms
            && (self.shows_bookkeeping || !EventLine::from(event).is_bookkeeping())
            && self.selection.as_ref().is_none_or(|selection| selection.has_event(event))
    }

    /// Drops the events beyond `count` shown ones: the oldest, or with `--after` the newest. In that case the events of
    /// one log entry stay together, so that the last index can be used to continue.
    fn truncate(&self, events: &mut Vec<EventView>) {
        let shown_positions: Vec<usize> = (0..events.len()).filter(|position| self.shows(&events[*position])).collect();
        let Some(excess_count) = shown_positions.len().checked_sub(self.count).filter(|count| *count > 0) else {
            return;
        };
        if self.after.is_some() {
            let last_index = shown_positions[..self.count].last().map(|position| events[*position].index);
            events.retain(|event| Some(event.index) <= last_index);
        } else {
            events.drain(..=shown_positions[excess_count - 1]);
        }
    }
}

pub async fn run(args: &EventsArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    let filter = EventFilter::new(args, &client).await?;
    let mut view = fetch(&client, &filter).await?;
    let mut last_index = view.events.last().map(|event| event.index).or(args.after);
    view.events.retain(|event| filter.shows(event));
    if let Some(selection) = &filter.selection
        && view.events.is_empty()
    {
        selection.ensure_exists()?;
    }
    if args.format.output == OutputFormat::Json && !args.follow {
        term::print_json(&view)?;
        return Ok(Exit::Ok);
    }
    for event in &view.events {
        print_event(event, args)?;
    }
    if !args.follow {
        return Ok(Exit::Ok);
    }
    follow(&client, &mut last_index, &filter, args).await?;
    while client.is_remote() {
        tokio::time::sleep(RECONNECT_DELAY).await;
        follow(&client, &mut last_index, &filter, args).await?;
    }
    Err(CliError::new(CliErrorKind::Unreachable, "the daemon closed the connection")
        .hint("run `hafen status` to check whether it is running again"))
}

/// Fetches `count` events that are shown, and the hidden ones between them. The daemon counts both kinds, so the
/// request is repeated with a higher limit until there are enough or the daemon has no more.
async fn fetch(client: &Client, filter: &EventFilter) -> Result<EventsView, CliError> {
    let mut limit = filter.count.min(DEFAULT_COUNT);
    loop {
        let mut query = vec![("limit", limit.to_string())];
        query.extend(filter.after.map(|after| ("after", after.to_string())));
        let mut view: EventsView = client.call(endpoints::EVENTS.query(&query)).await?;
        let oldest_ms = view.events.first().map_or(0, |event| event.at_ms);
        let has_enough = view.events.iter().filter(|event| filter.shows(event)).count() >= filter.count
            || (filter.after.is_none() && oldest_ms < filter.since_ms);
        if has_enough || view.events.len() < limit {
            if !has_enough && filter.after.is_none() && filter.since_ms > 0 {
                term::print_stderr(&format!("the events of this node begin at {}", term::format_time(oldest_ms)));
            }
            filter.truncate(&mut view.events);
            return Ok(view);
        }
        limit = limit.saturating_mul(2);
    }
}

/// Prints the events after an index as they happen, and advances that index, until the stream ends or breaks.
async fn follow(
    client: &Client,
    after: &mut Option<u64>,
    filter: &EventFilter,
    args: &EventsArgs,
) -> Result<(), CliError> {
    let query = after.map(|index| ("after", index.to_string()));
    let mut stream = client.stream(endpoints::FOLLOW_EVENTS.path(), query.as_slice()).await?;
    let mut buffer: Vec<u8> = Vec::new();
    while let Ok(Some(chunk)) = stream.chunk().await {
        buffer.extend_from_slice(&chunk);
        while let Some(line_end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = buffer.drain(..=line_end).collect();
            let event: EventView = serde_json::from_slice(&line).map_err(|error| {
                CliError::new(CliErrorKind::Unreachable, format!("the daemon sent an invalid event: {error}"))
            })?;
            if filter.shows(&event) {
                print_event(&event, args)?;
            }
            *after = Some(event.index);
        }
        if buffer.len() > MAX_EVENT_LINE_BYTES {
            return Err(CliError::new(CliErrorKind::Unreachable, "the daemon sent an event of more than 1 MiB"));
        }
    }
    Ok(())
}

/// Prints an event as one line of text, or as one line of JSON.
fn print_event(event: &EventView, args: &EventsArgs) -> Result<(), CliError> {
    match args.format.output {
        OutputFormat::Text if args.verbose => term::print(&format_line(event, &EventLine::from(event).verbose_text())),
        OutputFormat::Text => term::print(&format_event(event)),
        OutputFormat::Json => {
            let text =
                serde_json::to_string(event).map_err(|error| CliError::new(CliErrorKind::Bug, error.to_string()))?;
            term::print(&(text + "\n"))
        }
    }
}

/// Formats an event as one line, without its details.
fn format_event(event: &EventView) -> String {
    format_line(event, &EventLine::from(event).plain_text())
}

fn format_line(event: &EventView, text: &str) -> String {
    let kind = match event.kind {
        EventKind::Target => "Deploy".to_owned(),
        EventKind::Assigned => "Placement".to_owned(),
        EventKind::Evidence => "NodeDown".to_owned(),
        kind => term::json_variant_name(kind),
    };
    let padded_kind = format!("{kind:<13}");
    let kind = match event.kind {
        EventKind::Failed | EventKind::Suspected | EventKind::FenceFailed | EventKind::Alarm => {
            term::style_error(&padded_kind)
        }
        EventKind::FenceStarted
        | EventKind::FenceCheck
        | EventKind::Files
        | EventKind::InSync
        | EventKind::Disk
        | EventKind::Console
        | EventKind::Report
        | EventKind::Found
        | EventKind::Evidence
        | EventKind::Override => term::style_warning(&padded_kind),
        EventKind::Started
        | EventKind::Promoted
        | EventKind::Reloaded
        | EventKind::Joined
        | EventKind::Cleared
        | EventKind::FenceSucceeded => term::style_success(&padded_kind),
        EventKind::Target
        | EventKind::Assigned
        | EventKind::Claimed
        | EventKind::Stopped
        | EventKind::Demoted
        | EventKind::Left
        | EventKind::Cleanup
        | EventKind::Leader
        | EventKind::Announced
        | EventKind::Job
        | EventKind::Other => padded_kind,
    };
    // A node of an earlier release may have stored a reason with line breaks.
    let text = hafen_api::single_line(text);
    format!("{} {:>6} {kind} {text}\n", term::dim(&term::format_time_with_millis(event.at_ms)), event.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn an_event_is_one_line_with_time_index_and_kind() {
        let event = EventView {
            index: 42,
            at_ms: 1_777_636_800_123,
            kind: EventKind::Failed,
            node: Some("n1".into()),
            instance: Some("db".into()),
            text: "db failed on n1: monitor said\nnot running".into(),
            details: Some("epoch 7".into()),
            bookkeeping: false,
        };
        let plain_text = anstream::adapter::strip_str(&format_event(&event)).to_string();
        expect![[r#"
            2026-05-01T12:00:00.123Z     42 Failed        db failed on n1: monitor said not running
        "#]]
        .assert_eq(&plain_text);
    }

    #[test]
    fn only_shown_events_count_against_the_limit() {
        use EventKind::{Claimed, Started};
        let shown_indexes = |shows_bookkeeping, after| {
            let filter = EventFilter { selection: None, since_ms: 0, after, count: 2, shows_bookkeeping };
            let mut events = Vec::new();
            for (index, kind) in [(1, Started), (2, Claimed), (3, Started), (3, Started), (4, Started), (5, Claimed)] {
                let (node, instance, text) = (None, None, String::new());
                events.push(EventView {
                    index,
                    at_ms: 0,
                    kind,
                    node,
                    instance,
                    text,
                    details: None,
                    bookkeeping: false,
                });
            }
            filter.truncate(&mut events);
            events.iter().filter(|event| filter.shows(event)).map(|event| event.index).collect::<Vec<_>>()
        };
        assert_eq!(shown_indexes(false, None), [3, 4]);
        assert_eq!(shown_indexes(true, None), [4, 5]);
        assert_eq!(shown_indexes(false, Some(0)), [1, 3, 3]);
    }
}

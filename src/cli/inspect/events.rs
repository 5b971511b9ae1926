//! `hafen events`: prints what happened in the cluster.

use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::Client;
use hafen_api::client::ClientError;
use hafen_api::types::{EventView, EventsView};
use hafen_state::EventKind;

/// The maximum length in bytes of one line in the stream of `hafen events --follow`. Every real event is shorter.
const MAX_EVENT_LINE_BYTES: usize = 1024 * 1024;

/// Show what happened, oldest first
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen events
  hafen events -n 20 -f
  hafen events -f -o json | jq 'select(.kind == \"Failed\")'")]
pub struct EventsArgs {
    /// Keep running and print new events as they happen
    #[arg(short, long)]
    follow: bool,
    /// How many events to show at most; the newest are shown
    #[arg(short = 'n', long, default_value_t = 100, value_name = "COUNT")]
    count: usize,
    /// Only events after this index of the log
    #[arg(long, value_name = "INDEX")]
    after: Option<u64>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &EventsArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    let mut query = vec![("limit", args.count.to_string())];
    query.extend(args.after.map(|after| ("after", after.to_string())));
    let view: EventsView = client.get("/v1/events", &query).await?;
    let format = args.format.output;
    if format == OutputFormat::Json && !args.follow {
        term::print_json(&view)?;
        return Ok(Exit::Ok);
    }
    for event in &view.events {
        print_event(event, format)?;
    }
    if !args.follow {
        return Ok(Exit::Ok);
    }
    let last_index = view.events.last().map(|event| event.index).or(args.after);
    follow(&client, last_index, format).await?;
    Err(CliError::new(CliErrorKind::Unreachable, "the daemon ended").hint("`hafen status` shows whether it is back"))
}

/// Prints the events after an index as they happen, until the daemon closes the stream.
async fn follow(client: &Client, after: Option<u64>, format: OutputFormat) -> Result<(), CliError> {
    let query = after.map(|index| ("after", index.to_string()));
    let mut stream = client.stream("/v1/events/follow", query.as_slice()).await?;
    let mut buffer: Vec<u8> = Vec::new();
    while let Some(chunk) = stream.chunk().await.map_err(ClientError::Broken)? {
        buffer.extend_from_slice(&chunk);
        while let Some(line_end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = buffer.drain(..=line_end).collect();
            let event: EventView = serde_json::from_slice(&line).map_err(|error| {
                CliError::new(CliErrorKind::Unreachable, format!("an event cannot be read: {error}"))
            })?;
            print_event(&event, format)?;
        }
        if buffer.len() > MAX_EVENT_LINE_BYTES {
            return Err(CliError::new(CliErrorKind::Unreachable, "an event is too long to be one"));
        }
    }
    Ok(())
}

/// Prints an event as one line of text, or as one line of JSON.
fn print_event(event: &EventView, format: OutputFormat) -> Result<(), CliError> {
    match format {
        OutputFormat::Text => term::print(&format_event(event)),
        OutputFormat::Json => {
            let text =
                serde_json::to_string(event).map_err(|error| CliError::new(CliErrorKind::Bug, error.to_string()))?;
            term::print(&(text + "\n"))
        }
    }
}

/// Formats an event as one line.
pub fn format_event(event: &EventView) -> String {
    let kind = term::json_variant_name(event.kind);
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
        | EventKind::Announced => padded_kind,
    };
    // A node of an earlier release may have stored a reason with line breaks.
    let text = hafen_api::single_line(&event.text);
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
        };
        let plain_text = anstream::adapter::strip_str(&format_event(&event)).to_string();
        expect![[r#"
            2026-05-01T12:00:00.123Z     42 Failed        db failed on n1: monitor said not running
        "#]]
        .assert_eq(&plain_text);
    }
}

//! `hafen logs`: prints the journal of a service, from the nodes on which it runs or last ran.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::types::{LogLine, LogsView, ResourceLog};

/// Show a service's log from the node where it runs or last ran
///
/// For a systemd unit this is its journal. For an OCF resource or a virtual machine it is the last output of its agent.
/// A group or clone has one log for each member and node. The command exits with 2 if no log can be read.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen logs app
  hafen logs app -n 200 --node n2
  hafen logs web:1")]
pub struct LogsArgs {
    /// The resource, group or clone, or one instance of a clone, such as `web:1`
    resource: String,
    /// Read the log of this node instead
    #[arg(long)]
    node: Option<String>,
    /// Show this many of the newest lines of each log
    #[arg(short = 'n', long, default_value_t = LogsView::DEFAULT_LINE_COUNT,
        value_parser = clap::value_parser!(u16).range(1..=i64::from(LogsView::MAX_LINE_COUNT)))]
    lines: u16,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &LogsArgs, context: &CliContext) -> Result<Exit, CliError> {
    let mut query = vec![("lines", args.lines.to_string())];
    query.extend(args.node.clone().map(|node| ("node", node)));
    let view: LogsView = context.client()?.call(endpoints::LOGS.argument(&args.resource).query(&query)).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_logs(&args.resource, &view))?,
    }
    if view.logs.iter().all(|log| log.error.is_some()) {
        return Err(CliError::result_unknown(format!("cannot read any log of {}", args.resource)));
    }
    Ok(Exit::Ok)
}

/// The logs, each under a heading. As in `journalctl`, lines that are not from a log begin with two dashes.
fn format_logs(name: &str, view: &LogsView) -> String {
    let mut text = String::new();
    for log in &view.logs {
        text += &format!("{}\n", term::bold(&format!("-- {}", heading(log))));
        text.extend(log.lines.iter().map(format_line));
    }
    for node in &view.also_failed_on {
        text += &format!("-- {name} also failed on {node}; see `hafen logs {name} --node {node}`\n");
    }
    text
}

fn heading(log: &ResourceLog) -> String {
    let description = match (&log.error, &log.unit) {
        (Some(error), _) => format!("cannot read the log: {error}"),
        (None, Some(unit)) if log.lines.is_empty() => format!("the journal of {unit} has no entries"),
        (None, Some(unit)) => format!("journal of {unit}"),
        (None, None) if log.lines.is_empty() => {
            "no output from the last agent run, and no journal (not a systemd unit); see the service's own log"
                .to_owned()
        }
        (None, None) => "last output of the resource agent".to_owned(),
    };
    format!("{} on {}: {description}", log.resource, log.node)
}

fn format_line(line: &LogLine) -> String {
    format!("{} {}: {}\n", term::dim(&term::format_time(line.at_ms)), line.source, line.text.replace('\n', "\n    "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_log_without_lines_says_why() {
        let log = |unit: Option<&str>, error: Option<&str>| ResourceLog {
            resource: "app".into(),
            node: "n1".into(),
            unit: unit.map(str::to_owned),
            lines: Vec::new(),
            error: error.map(str::to_owned),
        };
        let logs =
            vec![log(Some("app.service"), None), log(None, None), log(Some("app"), Some("journalctl timed out"))];
        let view = LogsView { logs, also_failed_on: vec!["n2".into()], ..LogsView::default() };
        expect![[r#"
            -- app on n1: the journal of app.service has no entries
            -- app on n1: no output from the last agent run, and no journal (not a systemd unit); see the service's own log
            -- app on n1: cannot read the log: journalctl timed out
            -- app also failed on n2; see `hafen logs app --node n2`
        "#]].assert_eq(&anstream::adapter::strip_str(&format_logs("app", &view)).to_string());
    }
}

//! `hafen logs`: prints the journal of a service, from the nodes on which it runs or last ran.

mod follow;

pub use follow::LogFollower;

use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::types::{LogLine, LogsView, ResourceLog};

/// Show a service's log from the node where it runs or last ran
///
/// For a systemd unit this is its journal. For an OCF resource or a virtual machine it is the last output of its agent.
/// A group or clone has one log for each member and node. The command exits with 2 if no log can be read.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen logs app
  hafen logs app -f
  hafen logs app -n 200 --node n2
  hafen logs web:1")]
pub struct LogsArgs {
    /// The resource, group or clone, or one instance of a clone, such as `web:1`
    resource: String,
    /// Keep running and print new lines, also after a move; JSON has one line for each batch of them
    #[arg(short, long)]
    follow: bool,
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
    let client = context.client()?;
    let mut follower = LogFollower::new(&client, &args.resource, args.node.as_deref());
    let view = follower.begin(args.lines).await?;
    if args.follow {
        return follow(follower, view, args.format.output).await;
    }
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_logs(&args.resource, &view))?,
    }
    if view.logs.iter().all(|log| log.error.is_some()) {
        return Err(CliError::result_unknown(format!("cannot read any log of {}", args.resource)));
    }
    Ok(Exit::Ok)
}

async fn follow(mut follower: LogFollower<'_>, first_view: LogsView, format: OutputFormat) -> Result<Exit, CliError> {
    let mut logs = first_view.logs;
    let (mut last_heading, mut last_error) = (None, None);
    loop {
        for log in logs.drain(..) {
            if format == OutputFormat::Json {
                let line =
                    serde_json::to_string(&log).map_err(|error| CliError::new(CliErrorKind::Bug, error.to_string()))?;
                term::print(&(line + "\n"))?;
                continue;
            }
            if last_heading.replace(heading(&log)) != last_heading {
                term::print(&format_heading(&log))?;
            }
            term::print(&log.lines.iter().map(format_line).collect::<String>())?;
        }
        tokio::time::sleep(LogFollower::POLL_INTERVAL).await;
        match follower.new_lines().await {
            Ok(new_logs) => (logs, last_error) = (new_logs, None),
            // The daemon may be restarting, or its node failing over.
            Err(error) if last_error.as_ref() != Some(&error.message) => {
                term::print_warning(&error.message);
                last_error = Some(error.message);
            }
            Err(_) => {}
        }
    }
}

fn format_heading(log: &ResourceLog) -> String {
    format!("{}\n", term::bold(&format!("-- {}", heading(log))))
}

/// The logs, each under a heading. As in `journalctl`, lines that are not from a log begin with two dashes.
fn format_logs(name: &str, view: &LogsView) -> String {
    let mut text = String::new();
    for log in &view.logs {
        text += &format_heading(log);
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

pub fn format_line(line: &LogLine) -> String {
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

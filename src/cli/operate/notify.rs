//! `hafen notify test`: sends a message from every node to every receiver.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::types::NotifyTestView;
use hafen_api::{endpoints, single_line};

/// Test the notifications of the cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen notify test")]
pub struct NotifyArgs {
    #[command(subcommand)]
    command: NotifyCommand,
}

#[derive(Debug, clap::Subcommand)]
enum NotifyCommand {
    /// Send a message from every node to every receiver, and call the dead man's switch
    ///
    /// Exits 1 if a message was not delivered, and otherwise 2 if a node did not answer.
    #[command(after_help = "Examples:
  hafen notify test
  hafen notify test -o json")]
    Test(OutputFormatArgs),
}

pub async fn run(args: &NotifyArgs, context: &CliContext) -> Result<Exit, CliError> {
    let NotifyCommand::Test(format) = &args.command;
    let view: NotifyTestView = context.client()?.call(endpoints::NOTIFY_TEST).await?;
    match format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_results(&view))?,
    }
    if view.results.iter().any(|result| result.error.is_some()) {
        return Ok(Exit::NegativeResult);
    }
    Ok(if view.silent_nodes.is_empty() { Exit::Ok } else { Exit::ResultUnknown })
}

fn format_results(view: &NotifyTestView) -> String {
    let mut rows = vec![["NODE", "RECEIVER", "RESULT"].map(term::dim).to_vec()];
    for result in &view.results {
        let outcome = match &result.error {
            Some(error) => term::style_error(&single_line(error)),
            None => term::style_success("delivered"),
        };
        rows.push(vec![result.node.clone(), result.receiver.as_deref().unwrap_or("deadMansSwitch").into(), outcome]);
    }
    for node in &view.silent_nodes {
        rows.push(vec![node.clone(), "-".into(), term::style_warning("unknown: the node did not answer")]);
    }
    term::format_table(&rows)
}

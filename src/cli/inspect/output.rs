//! `hafen output`: prints the last output of an agent on this node.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::types::OutputView;
use hafen_model::compat::split_quoted_output;

/// Show the last output of a resource's agent on this node
///
/// If the resource has failed on another node and has not run on this one, the output comes from that node. For a group
/// or clone, the command shows the member or instance that failed last. For a systemd unit that failed, it shows the
/// exit status and the last lines of the journal.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen output db
  hafen output web:1
  hafen output my-group")]
pub struct OutputArgs {
    /// The resource, group or clone, or one instance of a clone, such as `web:1`
    resource: String,
    /// Ask this node instead of the local one
    #[arg(long)]
    node: Option<String>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &OutputArgs, context: &CliContext) -> Result<Exit, CliError> {
    let endpoint = endpoints::OUTPUT.argument(&args.resource);
    let node = args.node.clone().map(|node| ("node", node));
    let view: OutputView = context.client()?.call(endpoint.query(node.as_slice())).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => print_text(&args.resource, &view)?,
    }
    Ok(Exit::Ok)
}

/// Prints the agent's output on stdout, and everything else on stderr.
fn print_text(requested_name: &str, view: &OutputView) -> Result<(), CliError> {
    let time = term::format_time(view.at_ms);
    term::print_stderr(&format!("{} of {} on {} at {time}: {}", view.action, view.instance, view.node, view.status));
    let output = match split_quoted_output(&view.output) {
        (explanation, Some(quoted_output)) => format!("Cause: {explanation}\nOutput:\n{quoted_output}"),
        (output, None) => output.to_owned(),
    };
    let newline = if output.is_empty() || output.ends_with('\n') { "" } else { "\n" };
    term::print(&format!("{output}{newline}"))?;
    if let Some(hint) = other_instances_output_hint(requested_name, &view.others) {
        term::print_stderr(&term::dim(&hint));
    }
    Ok(())
}

/// A hint that lists the `hafen output` commands for the other members of a group, or the other replicas of a clone.
fn other_instances_output_hint(name: &str, other_instances: &[String]) -> Option<String> {
    if other_instances.is_empty() {
        return None;
    }
    let commands: Vec<String> = other_instances.iter().map(|other| format!("`hafen output {other}`")).collect();
    Some(format!("more output from {name}: {}", commands.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn the_rest_of_a_group_is_named_with_its_commands() {
        assert_eq!(other_instances_output_hint("db", &[]), None);
        let hint = other_instances_output_hint("g", &["ip".into(), "fs".into()]);
        expect!["more output from g: `hafen output ip`, `hafen output fs`"].assert_eq(&hint.unwrap());
    }
}

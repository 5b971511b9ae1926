//! `hafen output`: prints the last output of an agent on this node.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{Context, Format, OutputFormat};
use hafen_api::client::escape;
use hafen_api::types::OutputView;

/// Show what a resource's agent printed last on this node
///
/// Only the node that ran the agent has its output. Of a group or clone it shows the member or copy
/// that failed last.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen output db
  hafen output web:1
  hafen output my-group")]
pub struct Args {
    /// The resource, group or clone, or one copy of a clone, such as `web:1`
    resource: String,
    /// Ask this node instead
    #[arg(long)]
    node: Option<String>,
    #[command(flatten)]
    format: Format,
}

pub async fn run(args: &Args, context: &Context) -> Result<Exit, CliError> {
    let path = format!("/v1/output/{}", escape(&args.resource));
    let node = args.node.clone().map(|node| ("node", node));
    let found: OutputView = context.client()?.get(&path, node.as_slice()).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&found)?,
        OutputFormat::Text => {
            let when = term::time(found.at_ms);
            term::say(&format!("{} of {} on {} at {when}: {}", found.action, found.instance, found.node, found.status));
            let end = if found.output.is_empty() || found.output.ends_with('\n') { "" } else { "\n" };
            term::print(&format!("{}{end}", found.output))?;
            if let Some(more) = more(&args.resource, &found.others) {
                term::say(&term::faint(&more));
            }
        }
    }
    Ok(Exit::Ok)
}

/// The commands for the other members of a group, or copies of a clone.
fn more(name: &str, others: &[String]) -> Option<String> {
    let commands: Vec<String> = others.iter().map(|other| format!("`hafen output {other}`")).collect();
    (!others.is_empty()).then(|| format!("also in {name}: {}", commands.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_group_is_named_with_its_commands() {
        assert_eq!(more("db", &[]), None);
        let told = more("g", &["ip".into(), "fs".into()]);
        assert_eq!(told.as_deref(), Some("also in g: `hafen output ip`, `hafen output fs`"));
    }
}

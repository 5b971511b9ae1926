//! `hafen overview`: the start page of the web console, as text.

use crate::error::{CliError, Exit};
use crate::print::{problems, term};
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::report::text::format_time_until;
use hafen_api::types::{LossesView, MapRow, Mark, Operation, OverviewView, StepAction, StepView, TimedAction};
use std::net::IpAddr;

/// Show problems, suggested fixes, and where each service runs
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen overview
  hafen overview --at 1342
  hafen overview --losses")]
pub struct OverviewArgs {
    /// Show what ran where at this index of the cluster log, at most 30 days ago; `hafen events` shows the indexes
    #[arg(long, value_name = "INDEX")]
    at: Option<u64>,
    /// Show the impact if any one node, rack, link or fencing device failed now
    #[arg(long, conflicts_with = "at")]
    losses: bool,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &OverviewArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    if args.losses {
        let view: LossesView = client.call(endpoints::LOSSES).await?;
        match args.format.output {
            OutputFormat::Json => term::print_json(&view)?,
            OutputFormat::Text => term::print(&format_component_loss_effects(view))?,
        }
        return Ok(Exit::Ok);
    }
    let query = args.at.map(|index| ("at", index.to_string()));
    let view: OverviewView = client.call(endpoints::OVERVIEW.query(query.as_slice())).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_text(view))?,
    }
    Ok(Exit::Ok)
}

fn format_component_loss_effects(view: LossesView) -> String {
    let mut rows: Vec<Vec<String>> =
        view.losses.into_iter().map(|loss| vec![format!("if {} fails", loss.part), loss.answer]).collect();
    for part in view.untried {
        rows.push(vec![format!("if {part} fails"), "not simulated yet; run the command again".to_owned()]);
    }
    term::format_table(&rows)
}

/// Formats the overview: the headline, and then each section that is not empty.
fn format_text(view: OverviewView) -> String {
    let time = term::dim(&format!("(as of {})", term::format_time(view.at_ms)));
    let mut text = format!("{} {time}\n", term::bold(&view.verdict));
    let action_rows: Vec<Vec<String>> = view.under_way.into_iter().map(action_row).collect();
    let placement_rows: Vec<Vec<String>> = view.map.rows.into_iter().map(placement_row).collect();
    let sections = [
        ("problems", problems::format_list(&view.problems)),
        ("warnings", problems::format_list(&view.warnings)),
        ("suggested commands", view.steps.iter().map(format_suggested_command).collect()),
        ("in progress", term::format_table(&action_rows)),
        ("overrides", view.overrides.iter().map(|reminder| format!("  {reminder}\n")).collect()),
        ("resources", term::format_table(&placement_rows)),
    ];
    for (title, body) in sections {
        if !body.is_empty() {
            text += &format!("\n{}\n{body}", term::bold(title));
        }
    }
    text
}

fn format_suggested_command(step: &StepView) -> String {
    let explanation = match &step.at {
        Some(position) => format!("If the manifest at {position} is wrong, fix it, commit and push"),
        // Only the label names the commits that these steps undo.
        None if step.operation == Some(Operation::Rollback) || step.action == Some(StepAction::Revert) => {
            format!("{}. {}", step.label, step.result)
        }
        None => step.result.clone(),
    };
    format!("  {}\n    {explanation}\n", step.command)
}

fn action_row(action: TimedAction) -> Vec<String> {
    vec![action.object, action.does, format!("done {}", format_time_until(action.ends))]
}

fn placement_row(row: MapRow) -> Vec<String> {
    let nodes_with = |wanted: Mark| {
        let nodes = row.marks.iter().filter(|(_, mark)| **mark == wanted).map(|(node, _)| node.as_str());
        Some(nodes.collect::<Vec<_>>().join(", ")).filter(|nodes| !nodes.is_empty())
    };
    let mut parts = Vec::new();
    for mark in [Mark::Promoted, Mark::Runs] {
        parts.extend(nodes_with(mark).map(|nodes| format!("{} on {nodes}", mark.word())));
    }
    let is_serving = !parts.is_empty();
    // A note says in its own words that the resource has failed, waits or changes.
    match &row.note {
        Some(note) => parts.push(note.clone()),
        None => parts.extend(nodes_with(Mark::Failed).map(|nodes| format!("failed earlier on {nodes}"))),
    }
    if !is_serving {
        parts.extend(nodes_with(Mark::Gone).map(|nodes| format!("{} on {nodes}", Mark::Gone.word())));
    }
    // The name of an agent would read like a remark.
    let name = if row.what.parse::<IpAddr>().is_ok() { format!("{} ({})", row.name, row.what) } else { row.name };
    vec![name, parts.join("; ")]
}

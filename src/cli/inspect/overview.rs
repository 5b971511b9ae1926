//! `hafen overview`: the start page of the web console, as text.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::report::text::format_time_until;
use hafen_api::types::{
    LossesView, MapNode, MapRow, Mark, Operation, OverviewView, ProblemView, StepAction, StepView, TimedAction,
};
use std::collections::BTreeMap;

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
        let view: LossesView = client.get("/v1/losses", &[]).await?;
        match args.format.output {
            OutputFormat::Json => term::print_json(&view)?,
            OutputFormat::Text => term::print(&format_component_loss_effects(view))?,
        }
        return Ok(Exit::Ok);
    }
    let query = args.at.map(|index| ("at", index.to_string()));
    let view: OverviewView = client.get("/v1/overview", query.as_slice()).await?;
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

/// Formats the overview as up to six tables: the headline, the problems, the suggested commands, the pending actions,
/// the nodes that are out of service, and what runs where. Empty tables are left out.
fn format_text(view: OverviewView) -> String {
    let log_position = format!("(log index {}, {})", view.index, term::format_time(view.at_ms));
    let mut problems = view.problems;
    if let (Some(detail), Some(first_problem)) = (view.verdict_detail, problems.first_mut()) {
        first_problem.what = detail;
    }
    let sections: [Vec<Vec<String>>; 6] = [
        vec![vec![term::bold(&view.verdict), term::dim(&log_position)]],
        problems.iter().filter_map(problem_row).collect(),
        view.steps.into_iter().map(suggested_command_row).collect(),
        view.under_way.into_iter().map(action_row).collect(),
        view.map.nodes.iter().filter_map(out_of_service_row).collect(),
        view.map.rows.into_iter().map(placement_row).collect(),
    ];
    let tables: Vec<String> =
        sections.iter().filter(|rows| !rows.is_empty()).map(|rows| term::format_table(rows)).collect();
    tables.join("\n")
}

/// A problem and its next step. The text of the problem is empty if the verdict has said all of it.
fn problem_row(problem: &ProblemView) -> Option<Vec<String>> {
    if problem.what.is_empty() {
        return Some(vec![format!("Next: {}", problem.next.as_ref()?)]);
    }
    Some(vec![problem.with_next_step()])
}

fn suggested_command_row(step: StepView) -> Vec<String> {
    match step.at {
        Some(location) => vec![
            step.command,
            format!("Use this after you have fixed the manifest at {location}, if the cause is there"),
        ],
        // Only the label names the commits that these steps undo.
        None if step.operation == Some(Operation::Rollback) || step.action == Some(StepAction::Revert) => {
            vec![step.command, format!("{}. {}", step.label, step.result)]
        }
        None => vec![step.command, step.result],
    }
}

fn action_row(action: TimedAction) -> Vec<String> {
    vec![action.object, action.does, format!("done {}", format_time_until(action.ends))]
}

/// A reminder of a drain or a maintenance, which is easy to forget while the cluster is healthy.
fn out_of_service_row(node: &MapNode) -> Option<Vec<String>> {
    let name = &node.name;
    if node.maintenance {
        Some(vec![format!("{name} is in maintenance; `hafen status` shows who has set it")])
    } else if node.drained {
        Some(vec![format!("{name} is drained; `hafen undrain {name}` lets it run services again")])
    } else {
        None
    }
}

fn placement_row(row: MapRow) -> Vec<String> {
    let mut nodes_by_state: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (node, mark) in &row.marks {
        // The note says in its own words that the resource is waiting or changing.
        if row.note.is_some() && matches!(mark, Mark::Waits | Mark::Changes) {
            continue;
        }
        let state = if *mark == Mark::Waits { "assigned to".to_owned() } else { format!("{} on", mark.word()) };
        nodes_by_state.entry(state).or_default().push(node);
    }
    let states: Vec<String> =
        nodes_by_state.iter().map(|(state, nodes)| format!("{state} {}", nodes.join(", "))).collect();
    let states = states.join("; ");
    let text = match row.note {
        Some(note) if states.is_empty() => note,
        Some(note) => format!("{note} ({states})"),
        None => states,
    };
    let name = if row.what == row.name { row.name } else { format!("{} ({})", row.name, row.what) };
    vec![name, text]
}

//! `hafen overview`: the first page of the console, as text.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::report::text::format_estimate;
use hafen_api::types::{LossesView, OverviewView};

/// Say what is wrong, what helps, and what runs where
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen overview
  hafen overview --at 1342
  hafen overview --losses")]
pub struct OverviewArgs {
    /// Show what ran where at this entry of the last 30 days; `hafen events` lists the entries
    #[arg(long, value_name = "INDEX")]
    at: Option<u64>,
    /// Show what the loss of each node, rack, link and device would do now
    #[arg(long, conflicts_with = "at")]
    losses: bool,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &OverviewArgs, context: &CliContext) -> Result<Exit, CliError> {
    let (client, as_json) = (context.client()?, args.format.output == OutputFormat::Json);
    if args.losses {
        let view: LossesView = client.get("/v1/losses", &[]).await?;
        if as_json { term::print_json(&view)? } else { term::print(&format_losses(view))? }
    } else {
        let view: OverviewView =
            client.get("/v1/overview", args.at.map(|index| ("at", index.to_string())).as_slice()).await?;
        if as_json { term::print_json(&view)? } else { term::print(&format_text(view))? }
    }
    Ok(Exit::Ok)
}

fn format_losses(view: LossesView) -> String {
    let untried_rows = view.untried.into_iter().map(|part| vec![part, "not tried yet: ask again".to_owned()]);
    term::format_table(
        &view.losses.into_iter().map(|loss| vec![loss.part, loss.answer]).chain(untried_rows).collect::<Vec<_>>(),
    )
}

fn format_text(view: OverviewView) -> String {
    let rows = view.map.rows.into_iter().map(|row| {
        let marks: Vec<String> =
            row.marks.iter().map(|(node, mark)| format!("{} on {node}", mark.word())).chain(row.note).collect();
        vec![row.name, row.what, marks.join(", ")]
    });
    let sections: [Vec<Vec<String>>; 5] = [
        vec![vec![
            term::bold(&view.verdict),
            term::dim(&format!("entry {}, {}", view.index, term::format_time(view.at_ms))),
        ]],
        view.problems.into_iter().map(|problem| vec![problem.what]).collect(),
        view.steps
            .into_iter()
            .map(|step| vec![step.command, step.at.map_or(step.result, |location| format!("after mending {location}"))])
            .collect(),
        view.under_way
            .into_iter()
            .map(|action| vec![action.object, action.does, format!("done in {}", format_estimate(action.ends))])
            .collect(),
        rows.collect(),
    ];
    sections.iter().filter(|rows| !rows.is_empty()).map(|rows| term::format_table(rows)).collect::<Vec<_>>().join("\n")
}

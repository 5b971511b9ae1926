//! `hafen plan`: shows what a push of these manifests would do, and which outages it would cause.
//!
//! The command compares the manifests with a cluster, and writes the changes, actions and outages to stdout or to a
//! file. The cluster is the running one (reached through the daemon or a git remote), or is described by a State
//! document or a CIB. With `--out`, stdout gets the id of the plan. Exit codes: 0 planned; 1 `--fail-on` matched; 2
//! there is no plan; 107 the running cluster would refuse a push; 113 a resource would have no node.

use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::offline::{self, LineNumbers, OfflineArgs};
use crate::print::changes::Detail;
use crate::print::{diagnostics, term};
use hafen_api::endpoints;
use hafen_api::types::{CheckRequest, CheckView, FailOn, FileText, PlanView};

use std::path::{Path, PathBuf};

pub use format::{format_markdown, format_text};

mod format;
mod remote;

/// Show what these manifests would do if they were pushed now
///
/// Nothing is changed. Exits 0 even if there are changes; 1 if `--fail-on` matches; 2 if the manifests are not valid;
/// 107 if a push of them would be refused as unsafe; 113 if a resource would have no eligible node.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen plan
  hafen plan manifests/ --fail-on outage,fence
  hafen plan -o md > comment.md
  hafen plan --out plan.txt && git push -o plan=ID
  hafen plan --remote origin
  hafen plan --cib /var/lib/pacemaker/cib/cib.xml
  hafen plan manifests/ --state state.json -o transition")]
pub struct PlanArgs {
    /// A directory of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    #[command(flatten)]
    offline: OfflineArgs,
    /// Ask the cluster behind this git remote for the plan of the current commit; use this if you have only git access.
    /// The cluster is not changed
    #[arg(long, value_name = "REMOTE", conflicts_with_all = ["path", "cib", "state", "now"])]
    remote: Option<String>,
    /// Exit with 1 if the plan has any of these effects
    #[arg(long, value_enum, value_delimiter = ',', value_name = "WHAT")]
    fail_on: Vec<FailOn>,
    /// Show all fields, also of added and removed objects
    #[arg(short, long)]
    verbose: bool,
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    output: PlanFormat,
    /// Write the plan to this file, and its id to stdout; `git push -o plan=ID` is refused if the cluster or the
    /// manifests have changed since
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum PlanFormat {
    /// Human-readable text
    Text,
    /// The JSON document of the API
    Json,
    /// Markdown, for a comment on a merge request
    Md,
    /// With `--cib` or `--state`: placement and actions as JSON, for comparison with other planners such as Pacemaker's
    Transition,
}

impl PlanArgs {
    fn detail(&self) -> Detail {
        if self.verbose { Detail::All } else { Detail::Concise }
    }
}

pub async fn run(args: &PlanArgs, context: &CliContext) -> Result<Exit, CliError> {
    let line_numbers = if args.output == PlanFormat::Transition { LineNumbers::Skipped } else { LineNumbers::Needed };
    if let Some(cluster) = args.offline.read_cluster_with_diff(&args.path, line_numbers)? {
        // Skip the destructor: the process exits next, and freeing a large state would add 5 % to the run time.
        let cluster = std::mem::ManuallyDrop::new(cluster);
        return match args.output {
            PlanFormat::Transition => offline::print_transition_json(&cluster.spec, &cluster.state),
            PlanFormat::Text | PlanFormat::Json | PlanFormat::Md => {
                report_offline_plan(args, &offline::plan_without_daemon(&cluster))
            }
        };
    }
    if args.output == PlanFormat::Transition {
        return Err(CliError::usage("`-o transition` needs `--cib` or `--state`"));
    }
    let check_result: CheckView = match &args.remote {
        Some(remote) => remote::request_plan(Path::new("."), remote)?,
        None => {
            context.client()?.call_with(endpoints::PLAN, &CheckRequest { files: read_manifests(&args.path)? }).await?
        }
    };
    for diagnostic in &check_result.diagnostics {
        diagnostics::print_without_source_line(diagnostic);
    }
    let Some(plan) = &check_result.plan else {
        if args.output == PlanFormat::Json {
            term::print_json(&check_result)?;
        }
        return Err(CliError::invalid_manifests("no plan can be computed", &check_result.diagnostics));
    };
    write_plan(args, plan)?;
    exit_code_for_daemon_plan(&check_result, plan, &args.fail_on)
}

/// Prints a plan that was made without a daemon, and returns its exit code.
fn report_offline_plan(args: &PlanArgs, plan: &PlanView) -> Result<Exit, CliError> {
    write_plan(args, plan)?;
    exit_code_for_plan(plan, &args.fail_on)
}

/// Writes the plan in the chosen format, to stdout or to the file of `--out`.
fn write_plan(args: &PlanArgs, plan: &PlanView) -> Result<(), CliError> {
    let document = match args.output {
        PlanFormat::Text | PlanFormat::Transition => format_text(plan, args.detail()),
        PlanFormat::Md => format_markdown(plan),
        PlanFormat::Json => {
            let text = serde_json::to_string_pretty(plan)
                .map_err(|error| CliError::new(CliErrorKind::Bug, error.to_string()))?;
            // Escape the DEL character, because `anstream` would strip it together with the ANSI colour codes.
            text.replace('\u{7F}', "\\u007f") + "\n"
        }
    };
    let Some(file) = &args.out else { return term::print(&document) };
    let plain_text = anstream::adapter::strip_str(&document).to_string();
    std::fs::write(file, plain_text).map_err(|error| CliError::write_failed(file, error))?;
    if let Some(id) = &plan.id {
        term::print(&format!("{id}\n"))?;
    }
    Ok(())
}

fn exit_code_for_daemon_plan(check_result: &CheckView, plan: &PlanView, fail_on: &[FailOn]) -> Result<Exit, CliError> {
    if let Some(refusal) = &check_result.refusal {
        return Err(CliError::new(
            CliErrorKind::Unsafe,
            format!("a push of these manifests would be refused: {refusal}"),
        ));
    }
    exit_code_for_plan(plan, fail_on)
}

/// The exit code for a plan, whether the daemon or this process made it.
fn exit_code_for_plan(plan: &PlanView, fail_on: &[FailOn]) -> Result<Exit, CliError> {
    if let Some(danger) = plan.dangers.first() {
        return Err(CliError::new(CliErrorKind::Unsafe, format!("the plan is unsafe: {danger}")));
    }
    if let Some(unplaced) = plan.unplaced.first() {
        return Err(CliError::new(CliErrorKind::NotPlaced, unplaced.words()));
    }
    Ok(if fail_on.iter().any(|condition| plan.does(*condition)) { Exit::NegativeResult } else { Exit::Ok })
}

/// Reads the manifests below a path. It selects the same files as `hafen validate`.
fn read_manifests(path: &Path) -> Result<Vec<FileText>, CliError> {
    let files = crate::input::manifest_dir::read_with_cwd_relative_paths(path).map_err(CliError::result_unknown)?;
    let mut texts = Vec::new();
    for file in files {
        let Some(text) = file.text() else {
            return Err(CliError::result_unknown(format!("`{}` is not a text file", file.path))
                .hint(format!("`hafen validate {}` shows the position", path.display())));
        };
        texts.push(FileText { path: file.path, text });
    }
    Ok(texts)
}

#[cfg(test)]
mod tests;

//! `hafen plan`: shows what a push of these manifests would do, and which outages it would cause.
//!
//! The command compares the manifests with a cluster, and writes the changes, actions and outages to stdout or to a
//! file. The cluster is the running one (reached through the daemon or a git remote), or is described by a State
//! document or a CIB. With `--out`, stdout gets the id of the plan. Exit codes: 0 planned; 1 `--fail-on` matched; 2
//! there is no plan; 107 the running cluster would refuse a push; 113 a resource would have no node.

use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::offline::{self, LineNumbers, OfflineArgs};
use crate::input::working_tree::WorkingTree;
use crate::print::changes::Detail;
use crate::print::{diagnostics, term};
use hafen_api::endpoints;
use hafen_api::types::{CheckView, FailOn, PlanView};

use std::path::{Path, PathBuf};

pub use format::{format_markdown, format_text};

mod format;
mod remote;

/// Show what these manifests would do if they were pushed now
///
/// Nothing is changed. If you may push, the nodes run the changed `check` and `health` commands of these manifests.
///
/// Exits 0 even if there are changes; 1 if `--fail-on` matches; 2 if the manifests are not valid;
/// 107 if a push of them would be refused as unsafe; 113 if a resource would have no eligible node.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen plan
  hafen plan manifests/ --fail-on outage,fence
  hafen plan -o md > comment.md
  hafen plan --out plan.txt && git push -o plan=ID
  hafen plan --remote cluster
  hafen plan --cib /var/lib/pacemaker/cib/cib.xml
  hafen plan manifests/ --state state.json -o transition")]
pub struct PlanArgs {
    /// A directory of manifests, or one file [default: .]
    path: Option<PathBuf>,
    #[command(flatten)]
    offline: OfflineArgs,
    /// The git remote or URL of the cluster. Without a path, this plans the current commit, and needs only git access
    #[arg(long, value_name = "REMOTE", conflicts_with_all = ["cib", "state", "now"])]
    remote: Option<String>,
    /// Exit with 1 if the plan has any of these effects, and with 2 if that is unknown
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
    let path = args.path.as_deref().unwrap_or(Path::new("."));
    let line_numbers = if args.output == PlanFormat::Transition { LineNumbers::Skipped } else { LineNumbers::Needed };
    if let Some(cluster) = args.offline.read_cluster_with_diff(path, line_numbers)? {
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
        Some(remote) if args.path.is_none() && !crate::remote::is_api_url(remote) => {
            remote::request_plan(Path::new("."), remote)?
        }
        _ => plan_working_tree(path, context).await?,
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

async fn plan_working_tree(path: &Path, context: &CliContext) -> Result<CheckView, CliError> {
    let client = context.client_for_manifests(path)?;
    let tree = WorkingTree::read(path)?;
    let mut check_result = client.call_with(endpoints::PLAN, &tree.to_request()?).await?;
    if let Some(revision) = check_result.plan.as_ref().and_then(|plan| plan.from.as_deref())
        && tree.lacks_commit(revision)
    {
        let reason = format!("this branch lacks the deployed commit {revision:.10}; run `git pull`");
        // On a node, scripts for earlier releases expect the exit code 0.
        if client.is_remote() {
            check_result.refusal = Some(reason);
        } else {
            term::print_warning(&reason);
        }
    }
    Ok(check_result)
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
    let Some(file) = args.out.as_ref().filter(|file| !term::is_stdout(file)) else { return term::print(&document) };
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
    let Some(condition) = fail_on.iter().find(|condition| plan.does(**condition)) else {
        let rules_out_restarts = fail_on.iter().any(|it| matches!(it, FailOn::Restart | FailOn::Outage | FailOn::Any));
        return match plan.unknown_effects.first() {
            Some(effect) if rules_out_restarts => {
                Err(CliError::result_unknown(format!("`--fail-on` cannot judge this plan: {effect}"))
                    .hint("run this command without `--state`, where it can reach the cluster"))
            }
            Some(_) | None => Ok(Exit::Ok),
        };
    };
    if let Some(value) = clap::ValueEnum::to_possible_value(condition) {
        term::print_stderr(&format!("this plan matches `--fail-on {}`", value.get_name()));
    }
    Ok(Exit::NegativeResult)
}

#[cfg(test)]
mod tests;

//! `hafen diff`: shows differences between manifests, document by document and field by field.
//!
//! The command compares an old and a new version of the manifests, and prints their differences with secrets hidden.
//! The local manifests are compared with the running cluster, a git revision or a State document. Two revisions can be
//! compared too. Exit codes: 0 no difference; 1 a difference; 2 one of the two versions cannot be read.
//!
//! This command does not show the actions that a difference would cause; `hafen plan` does.

use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::manifest_dir;
use crate::input::working_tree::WorkingTree;
use crate::print::changes::{self, Detail};
use crate::print::{diagnostics, term};
use hafen_api::types::DiffView;
use hafen_api::{differences, endpoints};
use hafen_manifest::{self as manifest, SourceFile, SourceTree};
use hafen_model::git::files::is_manifest;
use hafen_model::{ManifestListing, Revision};
use hafen_source::PathInWorkingTree;
use std::path::{Path, PathBuf};

/// Show how these manifests differ from the deployed revision
///
/// With `--from` or `--state` the manifests are compared with a commit or a state file, and no daemon is needed.
/// Secrets are compared, but not shown. Exits 0 if there is no difference, 1 if there is one, 2 if a side cannot be
/// read.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen diff
  hafen diff manifests/ -v
  hafen diff --from main
  hafen diff --from v1.2 --to v1.3 -o json
  hafen diff manifests/ --state state.json -o md > comment.md")]
pub struct DiffArgs {
    /// A directory of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    /// The old side: this commit of the repository that contains the manifests
    #[arg(long, value_name = "REV", conflicts_with = "state")]
    from: Option<String>,
    /// The new side: this commit, instead of the current files
    #[arg(long, value_name = "REV", requires = "from")]
    to: Option<String>,
    /// The old side: the deployed revision in this state file (see `hafen status --export`)
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Show all fields, also of added and removed objects, and both the old and the new file position
    #[arg(short, long)]
    verbose: bool,
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    output: DiffFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum DiffFormat {
    /// Human-readable text
    Text,
    /// The JSON document of the API
    Json,
    /// Markdown, for a comment on a merge request
    Md,
}

pub async fn run(args: &DiffArgs, context: &CliContext) -> Result<Exit, CliError> {
    let diff_view = compare(args, context).await?;
    for field in &diff_view.not_compared {
        term::print_stderr(&format!(
            "{}: {field} is hidden in the state file, so it was not compared",
            term::style_progress("note")
        ));
    }
    match args.output {
        DiffFormat::Text => {
            term::print(&format_text(&diff_view, if args.verbose { Detail::All } else { Detail::Concise }))?
        }
        DiffFormat::Json => term::print_json(&diff_view)?,
        DiffFormat::Md => term::print(&format_markdown(&diff_view))?,
    }
    Ok(Exit::from_yes_or_no(diff_view.changes.is_empty()))
}

/// Compares the old and the new manifests that the command-line options select.
async fn compare(args: &DiffArgs, context: &CliContext) -> Result<DiffView, CliError> {
    if let Some(from) = &args.from {
        return compare_with_commit(&args.path, from, args.to.as_deref());
    }
    if let Some(file) = &args.state {
        let (from, old_listing) = read_target_from_state_file(file)?;
        return Ok(DiffView {
            from: Some(from),
            ..differences(&old_listing, &list_working_tree_manifests(&args.path)?)
        });
    }
    let tree = WorkingTree::read(&args.path)?;
    crate::input::offline::load_valid_spec(&tree.files, &tree.path, "there is nothing to compare")?;
    match context
        .client_for_manifests(&args.path)?
        .call_with(endpoints::DIFF, &tree.to_request()?)
        .await
        .map_err(CliError::from)
    {
        // The exit code 1 would say that there are differences.
        Err(error) if error.kind == CliErrorKind::Failed => {
            Err(CliError { kind: CliErrorKind::ResultUnknown, ..error })
        }
        result => result,
    }
}

/// Compares a commit with another one, or with the working tree if `to` is `None`.
///
/// Paths from a commit are relative to the root of the repository, and those of the working tree to the working
/// directory.
fn compare_with_commit(path: &Path, from: &str, to: Option<&str>) -> Result<DiffView, CliError> {
    let location = PathInWorkingTree::discover(path).map_err(git_error_to_cli_error)?;
    let (old_revision, old_tree) = manifests_at_commit(&location, from)?;
    let from = Some(old_revision.to_string());
    let old_listing = manifest::listing(&old_tree.files);
    let Some(to) = to else {
        return Ok(DiffView { from, to: None, ..differences(&old_listing, &list_working_tree_manifests(path)?) });
    };
    let (new_revision, new_tree) = manifests_at_commit(&location, to)?;
    for diagnostic in manifest::skipped_file_diagnostics(&new_tree.skipped) {
        diagnostics::print_without_source_line(&diagnostic);
    }
    Ok(DiffView {
        from,
        to: Some(new_revision.to_string()),
        ..differences(&old_listing, &manifest::listing(&new_tree.files))
    })
}

fn git_error_to_cli_error(error: hafen_source::SourceError) -> CliError {
    CliError::result_unknown(hafen_model::text::error::error_chain(&error))
}

/// The manifests in the working tree. Fails if one cannot be read, because the diff would show its documents as
/// removed.
fn list_working_tree_manifests(path: &Path) -> Result<ManifestListing, CliError> {
    Ok(manifest::listing(&read_validated_manifests(path)?))
}

fn read_validated_manifests(path: &Path) -> Result<Vec<SourceFile>, CliError> {
    let files = manifest_dir::read_with_cwd_relative_paths(path).map_err(CliError::result_unknown)?;
    crate::input::offline::load_valid_spec(&files, path, "there is nothing to compare")?;
    Ok(files)
}

/// The manifests of a commit.
fn manifests_at_commit(
    repo_location: &PathInWorkingTree,
    revision_name: &str,
) -> Result<(Revision, SourceTree), CliError> {
    let revision = repo_location.repo.resolve(revision_name).map_err(git_error_to_cli_error)?;
    let is_single_file = is_manifest(repo_location.path.as_bytes());
    let dir = if is_single_file {
        Path::new(&repo_location.path).parent().map(|path| path.to_string_lossy().into_owned()).unwrap_or_default()
    } else {
        repo_location.path.clone()
    };
    let mut tree = hafen_daemon::read_manifests(&repo_location.repo, &revision, &dir)
        .map_err(|error| git_error_to_cli_error(repo_location.repo.explain_partial_clone_error(error)))?;
    if is_single_file {
        // The user named a single file, so drop the other files of its directory. Keep files outside the directory,
        // because an overlay in the named file may use them as its base.

        tree.skipped.clear();
        tree.files.retain(|file| file.path == repo_location.path || !Path::new(&file.path).starts_with(&dir));
    }
    Ok((revision, tree))
}

/// Reads the target from a State document (`hafen status --export`): its revision and its manifests.
fn read_target_from_state_file(file: &Path) -> Result<(String, ManifestListing), CliError> {
    match crate::input::offline::read_state_document(file)?.target {
        Some(target) => Ok((target.revision.to_string(), target.documents)),
        None => Err(CliError::result_unknown(format!("`{}` does not contain a deployed revision", file.display()))
            .hint("create the state file with `hafen status --export FILE`")),
    }
}

/// The differences as text for people.
fn format_text(diff_view: &DiffView, detail: Detail) -> String {
    let (old_label, new_label) = old_and_new_labels(diff_view);
    if diff_view.changes.is_empty() {
        return format!("no differences between {old_label} and {new_label}\n");
    }
    let mut changes_text = changes::format_text(&diff_view.changes, detail);
    if !diff_view.files.is_empty() {
        changes_text +=
            &format!("\n{}\n{}", term::bold("config files"), changes::format_files(&diff_view.files, detail));
    }
    format!("from {old_label} to {new_label}: {}\n\n{changes_text}", changes::format_summary(&diff_view.changes))
}

fn old_and_new_labels(diff_view: &DiffView) -> (&str, &str) {
    let from = diff_view.from.as_deref().map_or("an empty cluster", crate::inspect::status::short_revision);
    (from, diff_view.to.as_deref().map_or("the local files", crate::inspect::status::short_revision))
}

fn format_markdown(diff_view: &DiffView) -> String {
    let (old_label, new_label) = old_and_new_labels(diff_view);
    if diff_view.changes.is_empty() {
        return format!("**hafen diff** from {} to {new_label}: no differences\n", changes::markdown_code(old_label));
    }
    let old_label = changes::markdown_code(old_label);
    let summary = changes::format_summary(&diff_view.changes);
    format!(
        "**hafen diff** from {old_label} to {new_label}: {summary}\n\n{}",
        changes::format_markdown(&diff_view.changes) + &changes::format_files_markdown(&diff_view.files)
    )
}

#[cfg(test)]
mod tests;

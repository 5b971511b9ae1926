//! `hafen diff`: shows differences between manifests, document by document and field by field.
//!
//! Input → output: two sides → their differences on stdout, with secrets hidden. The sides are the manifests here and
//! the running cluster, a revision or a State document; or two revisions. Exit codes: 0 no difference; 1 a difference;
//! 2 a side cannot be read.
//!
//! Deliberately absent: the actions that a difference would cause (`plan`).

use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::manifest_dir;
use crate::print::changes::{self, Detail};
use crate::print::term;
use hafen_api::differences;
use hafen_api::types::{CheckRequest, DiffView, FileText};
use hafen_manifest::{self as manifest, SourceFile, SourceTree};
use hafen_model::git::files::is_manifest;
use hafen_model::{ManifestListing, Revision};
use hafen_source::RepoLocation;
use std::path::{Path, PathBuf};

/// Show how these manifests differ from those that the cluster follows
///
/// With `--from` or `--state` the other side is a commit or a file, and no daemon is needed. Secrets are compared, but
/// not shown. Exits 0 if there is no difference, 1 if there is one, 2 if a side cannot be read.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen diff
  hafen diff manifests/ -v
  hafen diff --from main
  hafen diff --from v1.2 --to v1.3 -o json
  hafen diff manifests/ --state state.json -o md > comment.md")]
pub struct DiffArgs {
    /// A folder of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    /// The old side: this commit of the repository that contains the manifests
    #[arg(long, value_name = "REV", conflicts_with = "state")]
    from: Option<String>,
    /// The new side: this commit, instead of the current files
    #[arg(long, value_name = "REV", requires = "from")]
    to: Option<String>,
    /// The old side: the manifests that the cluster of this State document follows
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Show all fields, also of added and removed objects, and both the old and the new place
    #[arg(short, long)]
    verbose: bool,
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    output: DiffFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum DiffFormat {
    /// Text for people
    Text,
    /// The JSON document of the API
    Json,
    /// Markdown, for a comment on a merge request
    Md,
}

pub async fn run(args: &DiffArgs, context: &CliContext) -> Result<Exit, CliError> {
    let view = compare(args, context).await?;
    for field in &view.not_compared {
        term::print_stderr(&format!("{}: {field} is hidden in the state: not compared", term::style_progress("note")));
    }
    match args.output {
        DiffFormat::Text => term::print(&format_text(&view, if args.verbose { Detail::All } else { Detail::Concise }))?,
        DiffFormat::Json => term::print_json(&view)?,
        DiffFormat::Md => term::print(&format_markdown(&view))?,
    }
    Ok(if view.changes.is_empty() { Exit::Ok } else { Exit::No })
}

async fn compare(args: &DiffArgs, context: &CliContext) -> Result<DiffView, CliError> {
    if let Some(from) = &args.from {
        let repo_path = RepoLocation::discover(&args.path).map_err(source_error)?;
        let (from, old) = manifests_at_commit(&repo_path, from)?;
        let old = manifest::listing(&old.files);
        let (to, new) = match &args.to {
            Some(to) => {
                let (to, tree) = manifests_at_commit(&repo_path, to)?;
                manifest::skipped_file_diagnostics(&tree.skipped)
                    .iter()
                    .for_each(|diagnostic| term::print_stderr(&super::plan::format_diagnostic(diagnostic)));
                (Some(to.to_string()), manifest::listing(&tree.files))
            }
            None => (None, working_tree_listing(&args.path)?),
        };
        // Paths from a commit begin at the root of the repository. Paths of current files begin at the working
        // directory.
        return Ok(DiffView { from: Some(from.to_string()), to, ..differences(&old, &new) });
    }
    if let Some(file) = &args.state {
        let (from, old) = exported_target(file)?;
        return Ok(DiffView { from: Some(from), ..differences(&old, &working_tree_listing(&args.path)?) });
    }
    let to_file_text = |file: SourceFile| match file.text() {
        Some(text) => Ok(FileText { path: file.path, text }),
        None => Err(could_not_tell(format!("`{}` is no text", file.path))),
    };
    let files = read_valid_files(&args.path)?.into_iter().map(to_file_text).collect::<Result<_, _>>()?;
    Ok(context.client()?.post("/v1/diff", &CheckRequest { files }).await?)
}

fn could_not_tell(error: impl std::fmt::Display) -> CliError {
    CliError::new(CliErrorKind::CouldNotTell, error.to_string())
}

fn source_error(error: hafen_source::SourceError) -> CliError {
    could_not_tell(hafen_model::text::error::error_chain(&error))
}

/// The current manifests. Fails if one cannot be read, because the diff would show its documents as removed.
fn working_tree_listing(path: &Path) -> Result<ManifestListing, CliError> {
    Ok(manifest::listing(&read_valid_files(path)?))
}

fn read_valid_files(path: &Path) -> Result<Vec<SourceFile>, CliError> {
    let files = manifest_dir::read_relative_to_cwd(path).map_err(could_not_tell)?;
    crate::input::offline::load_valid_spec(&files, path, "there is nothing to compare")?;
    Ok(files)
}

/// The manifests of a commit.
fn manifests_at_commit(repo_path: &RepoLocation, name: &str) -> Result<(Revision, SourceTree), CliError> {
    let revision = repo_path.repo.resolve(name).map_err(source_error)?;
    let is_single_file = is_manifest(repo_path.path.as_bytes());
    let dir = match is_single_file {
        true => Path::new(&repo_path.path).parent().map(|path| path.to_string_lossy().into_owned()).unwrap_or_default(),
        false => repo_path.path.clone(),
    };
    let mut tree = hafen_daemon::read_manifests(&repo_path.repo, &revision, &dir)
        .map_err(|error| source_error(repo_path.repo.explain_missing_object(error)))?;
    if is_single_file {
        // The path is a single file, so drop the other files of its folder. Keep files outside the folder: an overlay
        // in this file may build on them.
        let is_in_same_dir =
            |path: &str| dir.is_empty() || path.strip_prefix(&dir).is_some_and(|rest| rest.starts_with('/'));
        tree.skipped.clear();
        tree.files.retain(|file| file.path == repo_path.path || !is_in_same_dir(&file.path));
    }
    Ok((revision, tree))
}

/// The revision and the manifests that the cluster of a State document follows.
fn exported_target(file: &Path) -> Result<(String, ManifestListing), CliError> {
    match crate::input::offline::read_state_document(file)?.target {
        Some(target) => Ok((target.revision.to_string(), target.documents)),
        None => Err(could_not_tell(format!("`{}` does not say what its cluster follows", file.display()))
            .hint("`hafen status --export FILE` writes one that does")),
    }
}

/// The differences as text for people.
fn format_text(view: &DiffView, detail: Detail) -> String {
    let (from, to) = side_labels(view);
    if view.changes.is_empty() {
        return format!("no differences between {from} and {to}\n");
    }
    let changes = changes::format_text(&view.changes, detail);
    format!("from {from} to {to}: {}\n\n{changes}", changes::format_summary(&view.changes))
}

fn side_labels(view: &DiffView) -> (&str, &str) {
    let from = view.from.as_deref().map_or("nothing", crate::inspect::status::short_revision);
    (from, view.to.as_deref().map_or("the files here", crate::inspect::status::short_revision))
}

fn format_markdown(view: &DiffView) -> String {
    let (from, to) = side_labels(view);
    if view.changes.is_empty() {
        return format!("**hafen diff** from {} to {to}: no differences\n", changes::markdown_code(from));
    }
    let (from, summary) = (changes::markdown_code(from), changes::format_summary(&view.changes));
    format!("**hafen diff** from {from} to {to}: {summary}\n\n{}", changes::format_markdown(&view.changes))
}

#[cfg(test)]
mod tests;

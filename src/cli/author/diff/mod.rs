//! `hafen diff`: shows differences between manifests, document by document and field by field.
//!
//! Input → output: two sides → their differences on stdout, with secrets hidden. The sides are the manifests here and
//! the running cluster, a revision or a State document; or two revisions. Exit codes: 0 no difference; 1 a difference;
//! 2 a side cannot be read.
//!
//! Deliberately absent: the actions that a difference would cause (`plan`).

use crate::Context;
use crate::error::{CliError, Exit, Kind};
use crate::input::files;
use crate::print::changes::{self, Detail};
use crate::print::term;
use hafen_api::differences;
use hafen_api::types::{CheckRequest, DiffView, FileText};
use hafen_manifest::{self as manifest, SourceFile, Tree};
use hafen_model::git::files::is_manifest;
use hafen_model::{Listing, Revision};
use hafen_source::Place;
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
pub struct Args {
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

pub async fn run(args: &Args, context: &Context) -> Result<Exit, CliError> {
    let view = compare(args, context).await?;
    for field in &view.not_compared {
        term::say(&format!("{}: {field} is hidden in the state: not compared", term::busy("note")));
    }
    match args.output {
        DiffFormat::Text => term::print(&text(&view, if args.verbose { Detail::All } else { Detail::Concise }))?,
        DiffFormat::Json => term::print_json(&view)?,
        DiffFormat::Md => term::print(&markdown(&view))?,
    }
    Ok(if view.changes.is_empty() { Exit::Ok } else { Exit::No })
}

async fn compare(args: &Args, context: &Context) -> Result<DiffView, CliError> {
    if let Some(from) = &args.from {
        let place = Place::of(&args.path).map_err(unread)?;
        let (from, old) = committed(&place, from)?;
        let old = manifest::listing(&old.files);
        let (to, new) = match &args.to {
            Some(to) => {
                let (to, tree) = committed(&place, to)?;
                manifest::not_read(&tree.passed_over)
                    .iter()
                    .for_each(|found| term::say(&super::plan::diagnostic(found)));
                (Some(to.to_string()), manifest::listing(&tree.files))
            }
            None => (None, here(&args.path)?),
        };
        // Paths from a commit begin at the root of the repository. Paths of current files begin at the working
        // directory.
        return Ok(DiffView { from: Some(from.to_string()), to, ..differences(&old, &new) });
    }
    if let Some(file) = &args.state {
        let (from, old) = followed(file)?;
        return Ok(DiffView { from: Some(from), ..differences(&old, &here(&args.path)?) });
    }
    let text = |file: SourceFile| match file.text() {
        Some(text) => Ok(FileText { path: file.path, text }),
        None => Err(could_not(format!("`{}` is no text", file.path))),
    };
    let files = read(&args.path)?.into_iter().map(text).collect::<Result<_, _>>()?;
    Ok(context.client()?.post("/v1/diff", &CheckRequest { files }).await?)
}

fn could_not(error: impl std::fmt::Display) -> CliError {
    CliError::new(Kind::CouldNotTell, error.to_string())
}

fn unread(error: hafen_source::SourceError) -> CliError {
    could_not(hafen_model::text::error::in_words(&error))
}

/// The current manifests. Fails if one cannot be read, because the diff would show its documents as removed.
fn here(path: &Path) -> Result<Listing, CliError> {
    Ok(manifest::listing(&read(path)?))
}

fn read(path: &Path) -> Result<Vec<SourceFile>, CliError> {
    let files = files::read_from_here(path).map_err(could_not)?;
    crate::input::offline::valid(&files, path, "there is nothing to compare")?;
    Ok(files)
}

/// The manifests of a commit.
fn committed(place: &Place, name: &str) -> Result<(Revision, Tree), CliError> {
    let revision = place.repo.resolve(name).map_err(unread)?;
    let alone = is_manifest(place.path.as_bytes());
    let folder = match alone {
        true => Path::new(&place.path).parent().map(|path| path.to_string_lossy().into_owned()).unwrap_or_default(),
        false => place.path.clone(),
    };
    let mut tree =
        hafen_daemon::manifests(&place.repo, &revision, &folder).map_err(|error| unread(place.repo.explain(error)))?;
    if alone {
        // The path is a single file, so drop the other files of its folder. Keep files outside the folder: an overlay
        // in this file may build on them.
        let beside =
            |path: &str| folder.is_empty() || path.strip_prefix(&folder).is_some_and(|rest| rest.starts_with('/'));
        tree.passed_over.clear();
        tree.files.retain(|file| file.path == place.path || !beside(&file.path));
    }
    Ok((revision, tree))
}

/// The revision and the manifests that the cluster of a State document follows.
fn followed(file: &Path) -> Result<(String, Listing), CliError> {
    match crate::input::offline::document(file)?.target {
        Some(target) => Ok((target.revision.to_string(), target.documents)),
        None => Err(could_not(format!("`{}` does not say what its cluster follows", file.display()))
            .hint("`hafen status --export FILE` writes one that does")),
    }
}

/// The differences as text for people.
fn text(view: &DiffView, detail: Detail) -> String {
    let (from, to) = sides(view);
    if view.changes.is_empty() {
        return format!("no differences between {from} and {to}\n");
    }
    let changes = changes::text(&view.changes, detail);
    format!("from {from} to {to}: {}\n\n{changes}", changes::summary(&view.changes))
}

fn sides(view: &DiffView) -> (&str, &str) {
    let from = view.from.as_deref().map_or("nothing", crate::inspect::status::short);
    (from, view.to.as_deref().map_or("the files here", crate::inspect::status::short))
}

fn markdown(view: &DiffView) -> String {
    let (from, to) = sides(view);
    if view.changes.is_empty() {
        return format!("**hafen diff** from {} to {to}: no differences\n", changes::code(from));
    }
    let (from, summary) = (changes::code(from), changes::summary(&view.changes));
    format!("**hafen diff** from {from} to {to}: {summary}\n\n{}", changes::markdown(&view.changes))
}

#[cfg(test)]
mod tests;

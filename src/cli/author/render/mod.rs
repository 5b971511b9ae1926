//! `hafen render`: prints the documents of one cluster, with bases, patches and variables applied.
//!
//! Input → output: a path → documents as YAML or JSON on stdout, with `--show-origin` also the origin of every field.
//! Exit codes: 0 printed; 2 the documents cannot be read or combined, with the findings on stderr.

mod node;

use crate::error::{CliError, Exit, Kind};
use crate::input::files;
use crate::print::term;
use crate::{Format, OutputFormat};
use hafen_api::types::{RenderedDocumentView, RenderedView};
use hafen_manifest::{self as manifest, RenderedDocument};
use hafen_model::Severity;
use std::path::PathBuf;

/// Show the documents of a cluster with its overlay applied, or the files of a node
#[derive(Debug, clap::Args)]
#[command(
    long_about = "Show the documents of a cluster as its overlay makes them: bases, patches and the values of variables put together. \
The printed documents mean the same as the manifests. Fields that are not set are not shown, nor are comments.",
    after_help = "Examples:
  hafen render clusters/prod
  hafen render clusters/prod --show-origin
  hafen render clusters/prod --show-origin -o json
  hafen render --of shop
  hafen render --node n2 --lost n1 --of ldap"
)]
pub struct Args {
    /// A folder of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    /// Show the origin of every field: file, line and column, and the patch or variable that set it
    #[arg(long)]
    show_origin: bool,
    /// Show the rendered files of this node instead, without their secrets
    #[arg(long, conflicts_with = "show_origin")]
    node: Option<String>,
    /// With `--node`: as they are after these nodes were lost
    #[arg(long, value_name = "NODE", value_delimiter = ',', requires = "node")]
    lost: Vec<String>,
    /// Only this document with what it expands to; with `--node`, only the files of this Resource or Files document
    #[arg(long, value_name = "NAME")]
    of: Option<String>,
    #[command(flatten)]
    format: Format,
}

pub fn run(args: &Args) -> Result<Exit, CliError> {
    let files =
        files::read_from_here(&args.path).map_err(|error| CliError::new(Kind::CouldNotTell, error.to_string()))?;
    if let Some(name) = &args.node {
        let spec = crate::input::offline::valid(&files, &args.path, "no files can be rendered")?;
        let files = node::of_node(&spec, name, &args.lost, args.of.as_deref())?;
        match args.format.output {
            OutputFormat::Text if files.is_empty() => term::say(&format!("{name} gets no such files")),
            OutputFormat::Text => term::print(&node::text(&files))?,
            OutputFormat::Json => term::print_json(&RenderedView { files, ..view(Vec::new(), false) })?,
        }
        return Ok(Exit::Ok);
    }
    let mut rendered = manifest::rendered(&files);
    let errors: Vec<_> = rendered.diagnostics.iter().filter(|found| found.severity == Severity::Error).collect();
    if !errors.is_empty() {
        errors.iter().for_each(|found| term::say(&super::plan::diagnostic(found)));
        return Err(CliError::new(Kind::CouldNotTell, "the manifests cannot be put together")
            .hint("`hafen explain CODE` says more about a finding"));
    }
    if let Some(name) = &args.of {
        let named = rendered.documents.iter().filter(|document| document.value["metadata"]["name"] == **name);
        let places: Vec<_> = named.map(|document| document.at.clone()).collect();
        if places.is_empty() {
            return Err(CliError::usage(format!("no document is called `{name}`")).hint("`hafen render` shows all"));
        }
        let address = format!("{name}-address");
        rendered.documents.retain(|it| places.contains(&it.at) || it.value["metadata"]["name"] == *address);
    }
    match args.format.output {
        OutputFormat::Text => term::print(&text(&rendered.documents, args.show_origin))?,
        OutputFormat::Json => term::print_json(&view(rendered.documents, args.show_origin))?,
    }
    Ok(Exit::Ok)
}

fn text(documents: &[RenderedDocument], origins: bool) -> String {
    /// Lines longer than this do not move the column of origins to the right.
    const WIDEST: usize = 60;
    let mut text = String::new();
    for (place, document) in documents.iter().enumerate() {
        if place > 0 {
            text += "---\n";
        }
        let width = |line: &str| line.chars().count();
        let widest = document.lines.iter().map(|line| width(&line.text)).filter(|width| *width <= WIDEST).max();
        for line in &document.lines {
            text += &line.text;
            if let Some(field) = line.field.as_ref().filter(|_| origins) {
                text += &" ".repeat(widest.unwrap_or(0).saturating_sub(width(&line.text)) + 2);
                text += &term::faint(&format!("# {}", field.origin));
            }
            text.push('\n');
        }
    }
    text
}

fn view(documents: Vec<RenderedDocument>, origins: bool) -> RenderedView {
    let document = |document: RenderedDocument| RenderedDocumentView {
        at: document.at.to_string(),
        document: document.value,
        fields: document.lines.into_iter().filter_map(|line| line.field).filter(|_| origins).collect(),
    };
    RenderedView {
        api_version: Default::default(),
        kind: Default::default(),
        documents: documents.into_iter().map(document).collect(),
        files: Vec::new(),
    }
}

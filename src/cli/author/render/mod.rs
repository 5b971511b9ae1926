//! `hafen render`: prints the documents of one cluster, with bases, patches and variables applied.
//!
//! Input → output: a path → documents as YAML or JSON on stdout, with `--show-origin` also the origin of every field.
//! Exit codes: 0 printed; 2 the documents cannot be read or combined, with the findings on stderr.

mod node;

use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::manifest_dir;
use crate::print::term;
use crate::{OutputFormat, OutputFormatArgs};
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
pub struct RenderArgs {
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
    format: OutputFormatArgs,
}

pub fn run(args: &RenderArgs) -> Result<Exit, CliError> {
    let files = manifest_dir::read_relative_to_cwd(&args.path)
        .map_err(|error| CliError::new(CliErrorKind::CouldNotTell, error.to_string()))?;
    if let Some(name) = &args.node {
        let spec = crate::input::offline::load_valid_spec(&files, &args.path, "no files can be rendered")?;
        let files = node::files_of_node(&spec, name, &args.lost, args.of.as_deref())?;
        match args.format.output {
            OutputFormat::Text if files.is_empty() => term::print_stderr(&format!("{name} gets no such files")),
            OutputFormat::Text => term::print(&node::format_text(&files))?,
            OutputFormat::Json => term::print_json(&RenderedView { files, ..rendered_view(Vec::new(), false) })?,
        }
        return Ok(Exit::Ok);
    }
    let mut rendered = manifest::render_manifests(&files);
    let errors: Vec<_> =
        rendered.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).collect();
    if !errors.is_empty() {
        errors.iter().for_each(|diagnostic| term::print_stderr(&super::plan::format_diagnostic(diagnostic)));
        return Err(CliError::new(CliErrorKind::CouldNotTell, "the manifests cannot be put together")
            .hint("`hafen explain CODE` says more about a finding"));
    }
    if let Some(name) = &args.of {
        let matching = rendered.documents.iter().filter(|document| document.value["metadata"]["name"] == **name);
        let locations: Vec<_> = matching.map(|document| document.origin.clone()).collect();
        if locations.is_empty() {
            return Err(CliError::usage(format!("no document is called `{name}`")).hint("`hafen render` shows all"));
        }
        let address_name = format!("{name}-address");
        rendered.documents.retain(|document| {
            locations.contains(&document.origin) || document.value["metadata"]["name"] == *address_name
        });
    }
    match args.format.output {
        OutputFormat::Text => term::print(&format_text(&rendered.documents, args.show_origin))?,
        OutputFormat::Json => term::print_json(&rendered_view(rendered.documents, args.show_origin))?,
    }
    Ok(Exit::Ok)
}

fn format_text(documents: &[RenderedDocument], show_origins: bool) -> String {
    /// Lines longer than this do not move the column of origins to the right.
    const MAX_ALIGNED_WIDTH: usize = 60;
    let mut text = String::new();
    for (index, document) in documents.iter().enumerate() {
        if index > 0 {
            text += "---\n";
        }
        let line_width = |line: &str| line.chars().count();
        let max_width =
            document.lines.iter().map(|line| line_width(&line.text)).filter(|width| *width <= MAX_ALIGNED_WIDTH).max();
        for line in &document.lines {
            text += &line.text;
            if let Some(field) = line.field.as_ref().filter(|_| show_origins) {
                text += &" ".repeat(max_width.unwrap_or(0).saturating_sub(line_width(&line.text)) + 2);
                text += &term::dim(&format!("# {}", field.origin));
            }
            text.push('\n');
        }
    }
    text
}

fn rendered_view(documents: Vec<RenderedDocument>, show_origins: bool) -> RenderedView {
    let document_view = |rendered: RenderedDocument| RenderedDocumentView {
        at: rendered.origin.to_string(),
        document: rendered.value,
        fields: rendered.lines.into_iter().filter_map(|line| line.field).filter(|_| show_origins).collect(),
    };
    RenderedView {
        api_version: Default::default(),
        kind: Default::default(),
        documents: documents.into_iter().map(document_view).collect(),
        files: Vec::new(),
    }
}

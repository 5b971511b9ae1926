//! `hafen render`: prints the documents of one cluster, with bases, patches and variables applied.
//!
//! The documents are printed as YAML or JSON. With `--show-origin`, each field is shown with the file and line that set
//! it. Exit codes: 0 printed; 2 the documents cannot be read or combined, with the findings on stderr.

mod node;

use crate::error::{CliError, Exit, explain_command_hint};
use crate::input::manifest_dir;
use crate::print::{diagnostics, term};
use crate::{OutputFormat, OutputFormatArgs};
use hafen_api::types::{RenderedDocumentView, RenderedView};
use hafen_manifest::{self as manifest, RenderedDocument, SourceFile};
use hafen_model::Origin;
use std::path::PathBuf;

/// Show a cluster's manifests with the overlay applied, or the config files of a node
#[derive(Debug, clap::Args)]
#[command(
    long_about = "Show a cluster's manifests with the overlay applied: bases, patches and variables are merged. \
                  The output is equivalent to the manifests. Unset fields and comments are omitted.",
    after_help = "Examples:
  hafen render clusters/prod
  hafen render clusters/prod --show-origin
  hafen render clusters/prod --show-origin -o json
  hafen render --of shop
  hafen render --node n2 --lost n1 --of ldap"
)]
pub struct RenderArgs {
    /// A directory of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    /// Show the origin of every field: file, line and column, and the patch or variable that set it
    #[arg(long)]
    show_origin: bool,
    /// Show the rendered files of this node instead, without their secrets
    #[arg(long, conflicts_with = "show_origin")]
    node: Option<String>,
    /// With `--node`: render the files as they would be after the loss of these nodes
    #[arg(long, value_name = "NODE", value_delimiter = ',', requires = "node")]
    lost: Vec<String>,
    /// Only this document and the documents generated from it; with `--node`, only the files of this Resource or Files
    /// document
    #[arg(long, value_name = "NAME")]
    of: Option<String>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub fn run(args: &RenderArgs) -> Result<Exit, CliError> {
    let files = manifest_dir::read_with_cwd_relative_paths(&args.path).map_err(CliError::result_unknown)?;
    match &args.node {
        Some(node_name) => print_files_of_node(args, &files, node_name)?,
        None => print_documents(args, &files)?,
    }
    Ok(Exit::Ok)
}

fn print_files_of_node(args: &RenderArgs, sources: &[SourceFile], node_name: &str) -> Result<(), CliError> {
    let spec = crate::input::offline::load_valid_spec(sources, &args.path, "no files can be rendered")?;
    let files = node::render_node_files(&spec, node_name, &args.lost, args.of.as_deref())?;
    match args.format.output {
        OutputFormat::Text if files.is_empty() => {
            term::print_stderr(&format!("{node_name} has no matching config files"))
        }
        OutputFormat::Text => term::print(&node::format_text(&files))?,
        OutputFormat::Json => {
            term::print_json(&RenderedView { files, ..documents_to_rendered_view(Vec::new(), false) })?
        }
    }
    Ok(())
}

fn print_documents(args: &RenderArgs, sources: &[SourceFile]) -> Result<(), CliError> {
    let mut rendered = manifest::render_manifests(sources);
    if rendered.diagnostics.iter().any(diagnostics::is_error) {
        diagnostics::print_errors(&rendered.diagnostics);
        return Err(CliError::result_unknown("the manifests cannot be rendered")
            .hint(explain_command_hint(&rendered.diagnostics)));
    }
    if let Some(name) = &args.of {
        retain_documents_generated_from(&mut rendered.documents, name)?;
    }
    match args.format.output {
        OutputFormat::Text => term::print(&format_text(&rendered.documents, args.show_origin)),
        OutputFormat::Json => term::print_json(&documents_to_rendered_view(rendered.documents, args.show_origin)),
    }
}

/// Keeps only the documents called `name`, those that are generated from them, and those to which they add a field.
fn retain_documents_generated_from(documents: &mut Vec<RenderedDocument>, name: &str) -> Result<(), CliError> {
    let named_documents = documents.iter().filter(|document| has_name(document, name));
    let named_document_origins: Vec<_> = named_documents.map(|document| document.origin.clone()).collect();
    if named_document_origins.is_empty() {
        return Err(
            CliError::usage(format!("no document is named `{name}`")).hint("`hafen render` shows all documents")
        );
    }
    let address_prefix = format!("{name}-address");
    let named_documents = documents.iter().filter(|document| has_name(document, name));
    let volumes = named_documents.filter_map(|document| document.value["spec"]["volumes"].as_object());
    let volume_names: Vec<String> =
        volumes.flat_map(|volumes| volumes.keys()).map(|key| format!("{name}-{key}")).collect();
    // All that an entry of `volumes` implies has the origin of its resource.
    let volume_documents = documents.iter().filter(|document| volume_names.iter().any(|name| has_name(document, name)));
    let volume_origins: Vec<_> = volume_documents.map(|document| document.origin.clone()).collect();
    documents.retain(|document| {
        named_document_origins.contains(&document.origin)
            || volume_origins.contains(&document.origin)
            || named_document_origins.iter().any(|origin| has_field_from(document, origin))
            || is_address_document(document, &address_prefix)
            || has_name(document, &format!("{name}-nodes"))
            || has_name(document, &format!("{name}-proxies-nodes"))
    });
    Ok(())
}

/// A generated field has the origin of the name of the document that implies it.
fn has_field_from(document: &RenderedDocument, origin: &Origin) -> bool {
    let mut field_origins = document.lines.iter().filter_map(|line| line.field.as_ref()).map(|field| &field.origin);
    field_origins.any(|field| (&field.file, field.line, field.column) == (&origin.file, origin.line, origin.column))
}

/// Whether a document is called `PREFIX`, `PREFIX-2`, and so on.
fn is_address_document(document: &RenderedDocument, prefix: &str) -> bool {
    let Some(suffix) = document.value["metadata"]["name"].as_str().and_then(|name| name.strip_prefix(prefix)) else {
        return false;
    };
    suffix.is_empty() || suffix.strip_prefix('-').is_some_and(|number| number.parse::<u32>().is_ok())
}

fn has_name(document: &RenderedDocument, name: &str) -> bool {
    document.value["metadata"]["name"] == name
}

fn format_text(documents: &[RenderedDocument], show_origins: bool) -> String {
    /// `--show-origin` appends a comment to each line, and aligns these comments in one column. Lines longer than this
    /// are ignored when that column is chosen.
    const MAX_ORIGIN_COMMENT_COLUMN: usize = 60;
    let mut text = String::new();
    for (index, document) in documents.iter().enumerate() {
        if index > 0 {
            text += "---\n";
        }
        let widths = document.lines.iter().map(|line| line.text.chars().count());
        let max_width = widths.filter(|width| *width <= MAX_ORIGIN_COMMENT_COLUMN).max().unwrap_or(0);
        for line in &document.lines {
            text += &line.text;
            if show_origins && let Some(field) = &line.field {
                text += &" ".repeat(max_width.saturating_sub(line.text.chars().count()) + 2);
                text += &term::dim(&format!("# {}", field.origin));
            }
            text.push('\n');
        }
    }
    text
}

fn documents_to_rendered_view(documents: Vec<RenderedDocument>, show_origins: bool) -> RenderedView {
    let mut views = Vec::new();
    for rendered in documents {
        let fields =
            if show_origins { rendered.lines.into_iter().filter_map(|line| line.field).collect() } else { Vec::new() };
        views.push(RenderedDocumentView { at: rendered.origin.to_string(), document: rendered.value, fields });
    }
    RenderedView { api_version: Default::default(), kind: Default::default(), documents: views, files: Vec::new() }
}

//! `hafen schema`: prints the JSON Schemas of manifests, for editors and other tools.
//!
//! The command prints the schema of one kind of document, or one schema for all kinds if no kind is given. With
//! `--out`, it writes all schemas as files. Exit codes: 0 done; 2 a file cannot be written.

use crate::error::{CliError, Exit};
use hafen_manifest as manifest;
use hafen_model::Kind;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Print JSON Schemas of manifests, or the OpenAPI document
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  hafen schema Resource
  hafen schema --out schemas/
  hafen schema --openapi")]
pub struct SchemaArgs {
    /// Only this kind of document, such as Resource
    #[arg(value_parser = parse_kind)]
    pub kind: Option<Kind>,
    /// Write all schemas into this directory
    #[arg(long, conflicts_with = "kind")]
    pub out: Option<PathBuf>,
    /// Print the OpenAPI document, which describes every route of the API
    #[arg(long, conflicts_with_all = ["kind", "out"])]
    pub openapi: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected one of: {}", Kind::ALL.map(Kind::as_str).join(", "))]
struct UnknownKind;

fn parse_kind(text: &str) -> Result<Kind, UnknownKind> {
    Kind::ALL.into_iter().find(|kind| kind.as_str().eq_ignore_ascii_case(text)).ok_or(UnknownKind)
}

/// Runs the command and returns its exit code.
pub fn run(args: &SchemaArgs) -> Exit {
    let result = match args.out.as_ref().filter(|dir| !crate::print::term::is_stdout(dir)) {
        Some(dir) => write_all_schemas(dir),
        None if args.openapi => print_text(&format!("{:#}\n", hafen_api::transport::openapi::document())),
        None => print_schema(args.kind),
    };
    match result {
        Ok(()) => Exit::Ok,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {}", error.message);
            Exit::ResultUnknown
        }
    }
}

fn print_schema(kind: Option<Kind>) -> Result<(), CliError> {
    let name = kind.map_or_else(|| "manifest.json".to_owned(), |kind| format!("{}.json", kind.as_str().to_lowercase()));
    let text = manifest::json_schemas().remove(&name).map(|schema| format!("{schema:#}\n")).unwrap_or_default();
    print_text(&text)
}

fn print_text(text: &str) -> Result<(), CliError> {
    match io::stdout().write_all(text.as_bytes()) {
        // The reader closed the pipe early, which is no error.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => Ok(result?),
    }
}

fn write_all_schemas(dir: &Path) -> Result<(), CliError> {
    std::fs::create_dir_all(dir).map_err(|error| CliError::write_failed(dir, error))?;
    for (name, schema) in manifest::json_schemas() {
        let path = dir.join(name);
        std::fs::write(&path, format!("{schema:#}\n")).map_err(|error| CliError::write_failed(&path, error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_schema_is_written() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(run(&SchemaArgs { kind: None, openapi: false, out: Some(dir.path().join("schemas")) }), Exit::Ok);
        for (name, schema) in manifest::json_schemas() {
            let written = std::fs::read_to_string(dir.path().join("schemas").join(&name)).unwrap();
            assert_eq!(written, serde_json::to_string_pretty(&schema).unwrap() + "\n", "{name}");
        }
        assert_eq!(
            run(&SchemaArgs { kind: None, openapi: false, out: Some("/dev/null/x".into()) }),
            Exit::ResultUnknown
        );
        assert_eq!(parse_kind("resource"), Ok(Kind::Resource));
        assert!(parse_kind("Pod").is_err());
    }
}

//! `hafen import pacemaker`: converts the configuration of a Pacemaker cluster to manifests.
//!
//! The command reads a CIB and writes manifests to stdout or to files. It can also write the cluster's state as a State
//! document. Stderr lists what was left out. Exit codes: 0 the import lost no setting that can change a plan; 1 it lost
//! such a setting, or the manifests must be corrected by hand before they can be loaded; 2 the file cannot be read.

use crate::error::{CliError, Exit};
use crate::input::cib;
use crate::print::{diagnostics, term};
use hafen_manifest::codes::Code;
use hafen_manifest::{self as manifest, LoadedManifests, Purpose, SourceFile};
use hafen_pacemaker::CibImport;
use hafen_pacemaker::manifests::{self, ReadDomainXmlError, UnconvertedGuest};
use hafen_state::StateDocument;
use std::borrow::Cow;
use std::path::{Path, PathBuf};

/// Turn another cluster's configuration into manifests
///
/// Settings without a counterpart in hafen are listed on stderr. Exits 1 if one of them can change a plan.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen import pacemaker cib.xml > cluster.yaml
  hafen import pacemaker /var/lib/pacemaker/cib/cib.xml --out manifests/
  hafen import pacemaker cib.xml --out manifests/ --state state.json && hafen plan manifests/ --state state.json")]
pub struct ImportArgs {
    #[command(subcommand)]
    from: ImportSource,
}

#[derive(Debug, clap::Subcommand)]
enum ImportSource {
    /// A Pacemaker CIB
    Pacemaker(PacemakerImportArgs),
}

#[derive(Debug, clap::Args)]
struct PacemakerImportArgs {
    /// The CIB, as `cibadmin --query` writes it; `-` reads standard input
    cib: PathBuf,
    /// Write the manifests as files into this directory
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Write the state of the cluster to this file, for `hafen plan DIR --state FILE`
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// The time for rules that depend on dates, such as 2026-11-22T12:00:00Z; default: now
    #[arg(long, value_name = "TIME")]
    now: Option<jiff::Timestamp>,
}

pub fn run(args: &ImportArgs) -> Result<Exit, CliError> {
    let ImportSource::Pacemaker(args) = &args.from;
    let import = cib::read(&args.cib, args.now)?;
    let generated = match args.out {
        Some(_) => generate_manifests(&import, &read_libvirt_domain_xml),
        None => generate_manifests(&import, &|_| Err(ReadDomainXmlError::NoOutputDirectory)),
    };
    if let Some(path) = &args.state {
        let text = StateDocument::from_state(&import.state_with_overrides()).to_json();
        std::fs::write(path, text).map_err(|error| CliError::write_failed(path, error))?;
    }
    match &args.out {
        Some(dir) => write_files(dir, &generated.files)?,
        None => print_files(&generated.files)?,
    }
    cib::print_import_losses(&import);
    for guest in &generated.unconverted_guests {
        term::print_stderr(&guest.to_string());
    }
    // Print the findings in the generated manifests that the user must fix by hand.
    let confusable_character_code = Code::ConfusableCharacter.to_string();
    for diagnostic in &generated.loaded.diagnostics {
        if diagnostics::is_error(diagnostic) || diagnostic.code == confusable_character_code {
            diagnostics::print_without_source_line(diagnostic);
        }
    }
    Ok(Exit::from_yes_or_no(!import.has_plan_changing_omission() && generated.loaded.spec.is_some()))
}

/// Reads the libvirt domain XML of a guest from a local file.
fn read_libvirt_domain_xml(path: &str) -> Result<String, ReadDomainXmlError> {
    std::fs::read_to_string(path)
        .map_err(|error| ReadDomainXmlError::Unreadable { path: path.to_owned(), error: error.into() })
}

fn write_files(dir: &Path, files: &[SourceFile]) -> Result<(), CliError> {
    std::fs::create_dir_all(dir).map_err(|error| CliError::write_failed(dir, error))?;
    for file in files {
        let path = dir.join(&file.path);
        std::fs::write(&path, &file.bytes).map_err(|error| CliError::write_failed(&path, error))?;
    }
    Ok(())
}

fn print_files(files: &[SourceFile]) -> Result<(), CliError> {
    let texts: Vec<Cow<'_, str>> = files.iter().map(|file| String::from_utf8_lossy(&file.bytes)).collect();
    term::print(&texts.join("---\n"))
}

/// The manifests that were generated from an imported CIB.
struct GeneratedManifests {
    files: Vec<SourceFile>,
    /// The result of loading `files`.
    loaded: LoadedManifests,
    unconverted_guests: Vec<UnconvertedGuest>,
}

fn generate_manifests(
    import: &CibImport,
    read_libvirt_domain_xml: manifests::DomainXmlReader<'_>,
) -> GeneratedManifests {
    let (documents, guests) = manifests::to_manifests_with_guests(
        &import.spec_without_temporary_constraints(),
        &import.sets,
        read_libvirt_domain_xml,
    );
    let mut files = Vec::new();
    for (path, text) in documents {
        files.push(SourceFile { path: path.to_owned(), bytes: text.into_bytes() });
    }
    for (path, text) in guests.templates {
        files.push(SourceFile { path, bytes: text.into_bytes() });
    }
    let loaded = manifest::load_for_purpose(Purpose::Plan, &files, &Default::default());
    GeneratedManifests { files, loaded, unconverted_guests: guests.unconverted }
}

#[cfg(test)]
mod tests;

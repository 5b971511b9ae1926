//! `hafen import pacemaker`: converts the configuration of a Pacemaker cluster to manifests.
//!
//! The command reads a CIB and writes manifests to stdout or to files. It can also write the cluster's state as a State
//! document. Stderr lists what was left out. Exit codes: 0 the import lost no setting that can change a plan; 1 it lost
//! such a setting, or the manifests must be corrected by hand before they can be loaded; 2 the file cannot be read.

use crate::error::{CliError, Exit};
use crate::input::cib;
use crate::print::{diagnostics, term};
use hafen_manifest::codes::Code;
use hafen_manifest::{Purpose, SourceFile};
use hafen_pacemaker::Conversion;
use hafen_pacemaker::manifests::{DomainXmlReader, ReadDomainXmlError};
use hafen_state::StateDocument;
use std::borrow::Cow;
use std::path::{Path, PathBuf};

/// Convert a Pacemaker configuration to manifests
///
/// Everything that is not imported is listed on stderr, including what hafen cannot run. Exits 1 if one of these can
/// change a plan.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen import pacemaker cib.xml > cluster.yaml
  hafen import pacemaker /var/lib/pacemaker/cib/cib.xml --out manifests/
  hafen import pacemaker cib.xml --out manifests/ --state state.json --for-planning
  hafen plan manifests/ --state state.json")]
pub struct ImportArgs {
    #[command(subcommand)]
    from: ImportSource,
}

#[derive(Debug, clap::Subcommand)]
enum ImportSource {
    /// Import a Pacemaker CIB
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
    /// Also import features that hafen can plan but cannot run, so that the manifests give the same plans as the CIB
    #[arg(long)]
    for_planning: bool,
    /// The time for rules that depend on dates, such as 2026-11-22T12:00:00Z; default: now
    #[arg(long, value_name = "TIME")]
    now: Option<jiff::Timestamp>,
}

pub fn run(args: &ImportArgs) -> Result<Exit, CliError> {
    let ImportSource::Pacemaker(args) = &args.from;
    let out = args.out.as_ref().filter(|dir| !term::is_stdout(dir));
    if out.is_none() && args.state.as_deref().is_some_and(term::is_stdout) {
        return Err(CliError::usage("the manifests and the state cannot both go to stdout").hint("add `--out DIR`"));
    }
    let purpose = if args.for_planning { Purpose::Plan } else { Purpose::Run };
    let read_domain: DomainXmlReader<'_> = match out {
        Some(_) => &read_libvirt_domain_xml,
        None => &|_| Err(ReadDomainXmlError::NoOutputDirectory),
    };
    let conversion = cib::convert(&args.cib, args.now, purpose, read_domain)?;
    let import = &conversion.import;
    if let Some(path) = &args.state {
        let text = StateDocument::from_state(&import.state_with_overrides()).to_json();
        term::write_output_file(path, text.as_bytes())?;
    }
    match out {
        Some(dir) => write_files(dir, &conversion.files)?,
        None => print_files(&conversion.files)?,
    }
    cib::print_import_losses(import);
    for guest in &conversion.unconverted_guests {
        term::print_stderr(&guest.to_string());
    }
    print_findings(&conversion);
    Ok(Exit::from_yes_or_no(!import.has_plan_changing_omission() && conversion.loaded.spec.is_some()))
}

/// Prints the findings in the generated manifests that the user must fix by hand.
fn print_findings(conversion: &Conversion) {
    let no_address_code = Code::NoAddress.to_string();
    let confusable_character_code = Code::ConfusableCharacter.to_string();
    let errors = conversion.errors.iter().filter(|error| error.code != no_address_code);
    let confusables = conversion.loaded.diagnostics.iter().filter(|finding| finding.code == confusable_character_code);
    for diagnostic in errors.chain(confusables) {
        diagnostics::print_without_source_line(diagnostic);
    }
    if conversion.errors.iter().any(|error| error.code == no_address_code) {
        term::print_stderr("a CIB does not contain node addresses: add `addresses` to each Node before you push");
    }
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
        if std::fs::read(&path).is_ok_and(|bytes| bytes != file.bytes) {
            keep_previous_file(&path)?;
        }
        std::fs::write(&path, &file.bytes).map_err(|error| CliError::write_failed(&path, error))?;
    }
    Ok(())
}

/// The file may have been completed by hand since an earlier import.
fn keep_previous_file(path: &Path) -> Result<(), CliError> {
    let mut backups = (1..).map(|number| PathBuf::from(format!("{}.~{number}~", path.display())));
    let backup = backups.find(|backup| !backup.exists()).unwrap_or_default();
    std::fs::rename(path, &backup).map_err(|error| CliError::write_failed(&backup, error))?;
    term::print_stderr(&format!("the previous {} is now {}", path.display(), backup.display()));
    Ok(())
}

fn print_files(files: &[SourceFile]) -> Result<(), CliError> {
    let texts: Vec<Cow<'_, str>> = files.iter().map(|file| String::from_utf8_lossy(&file.bytes)).collect();
    term::print(&texts.join("---\n"))
}

#[cfg(test)]
mod tests;

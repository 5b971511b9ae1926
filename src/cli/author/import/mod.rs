//! `hafen import pacemaker`: converts the configuration of a Pacemaker cluster to manifests.
//!
//! Input → output: a CIB → manifests on stdout or as files, and the cluster's state as a State document. Stderr lists
//! what was left out. Exit codes: 0 nothing was left out that can change a plan; 1 something was, or the manifests must
//! be corrected by hand before they can be loaded; 2 the file cannot be read.

use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::cib;
use crate::print::term;
use hafen_manifest::codes::Code;
use hafen_manifest::{self as manifest, Loaded, Purpose, SourceFile};
use hafen_model::Severity;
use hafen_pacemaker::{CibImport, manifests};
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
    /// Write the manifests as files into this folder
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
    let read_host_file = |path: &str| match args.out {
        Some(_) => {
            std::fs::read_to_string(path).map_err(|error| format!("`{path}`: {error}; import on one of its hosts"))
        }
        None => Err("its domain becomes a file of its own, so it needs `--out`".to_owned()),
    };
    let (files, loaded, notes) = convert(&import, &read_host_file);
    let write_error = |path: &Path, error: std::io::Error| {
        CliError::new(CliErrorKind::CouldNotTell, format!("failed to write `{}`: {error}", path.display()))
    };
    if let Some(path) = &args.state {
        let text = StateDocument::from_state(&import.state_with_overrides()).to_json();
        std::fs::write(path, text).map_err(|error| write_error(path, error))?;
    }
    match &args.out {
        None => {
            let texts: Vec<Cow<'_, str>> = files.iter().map(|file| String::from_utf8_lossy(&file.bytes)).collect();
            term::print(&texts.join("---\n"))?;
        }
        Some(dir) => {
            std::fs::create_dir_all(dir).map_err(|error| write_error(dir, error))?;
            for file in &files {
                let path = dir.join(&file.path);
                std::fs::write(&path, &file.bytes).map_err(|error| write_error(&path, error))?;
            }
        }
    }
    cib::print_losses(&import);
    notes.iter().for_each(|note| term::print_stderr(note));
    // The user must change these by hand.
    let odd_character_code = Code::OddCharacter.to_string();
    let needs_manual_fix = loaded
        .diagnostics
        .iter()
        .filter(|diagnostic| diagnostic.severity == Severity::Error || diagnostic.code == odd_character_code);
    needs_manual_fix.for_each(|diagnostic| term::print_stderr(&super::plan::format_diagnostic(diagnostic)));
    Ok(if !import.is_lossy() && loaded.spec.is_some() { Exit::Ok } else { Exit::No })
}

/// The files of an import, what reading them finds, and why guests stay resources. `read` returns a file of this machine.
fn convert(
    import: &CibImport,
    read_host_file: &dyn Fn(&str) -> Result<String, String>,
) -> (Vec<SourceFile>, Loaded, Vec<String>) {
    let (files, converted) =
        manifests::to_manifests_with_guests(&import.permanent_spec(), &import.sets, &read_host_file);
    let files = files.into_iter().map(|(path, text)| (path.to_owned(), text)).chain(converted.templates);
    let files: Vec<_> = files.map(|(path, text)| SourceFile { path, bytes: text.into_bytes() }).collect();
    let loaded = manifest::load_for(Purpose::Plan, &files, &Default::default());
    (files, loaded, converted.notes)
}

#[cfg(test)]
mod tests;

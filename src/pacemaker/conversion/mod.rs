//! Converts a CIB to the files that `hafen import pacemaker` writes.
//!
//! Some omissions become known only from the written manifests: constraints that a cluster would refuse, resources that
//! lack a prerequisite, and parameters that a VirtualMachine does not have. The conversion adds them to the
//! [`ImportScope`] and reads the CIB again. So the spec, the state and the report always come from the same reading.
//!
//! Invariant: manifests for [`Purpose::Run`] contain nothing that hafen only plans.

mod dependants;
#[cfg(test)]
mod tests;

use crate::manifests::{self, DomainXmlReader, UnconvertedGuest};
use crate::scope::ImportScope;
use crate::{CibImport, ImportError, import, import_with_scope};
use hafen_manifest::{LoadedManifests, Purpose, SourceFile, load_for_purpose};
use hafen_model::{AgentCatalogue, Diagnostic, DocumentRef, Kind, Origin, Severity};
use std::collections::BTreeMap;

/// The limit on readings of one CIB. Each can uncover more refused constraints. Those that remain at the limit are
/// among [`Conversion::errors`].
const MAX_READINGS: usize = 16;

/// A CIB, converted to manifests.
#[derive(Debug)]
pub struct Conversion {
    /// What the manifests contain, and what they leave out.
    pub import: CibImport,
    /// The manifests, and the templates of guests.
    pub files: Vec<SourceFile>,
    /// The result of loading `files` for planning.
    pub loaded: LoadedManifests,
    /// What must be corrected before the manifests serve their purpose. Leaving something out cannot correct it. For
    /// example, a CIB has no addresses of nodes.
    pub errors: Vec<Diagnostic>,
    pub unconverted_guests: Vec<UnconvertedGuest>,
}

/// Converts a CIB to manifests. With [`Purpose::Plan`] they give the same plans as the CIB. With [`Purpose::Run`] they
/// leave out what a cluster cannot run.
pub fn convert(
    text: &str,
    now_secs: Option<i64>,
    purpose: Purpose,
    read_domain: DomainXmlReader<'_>,
) -> Result<Conversion, ImportError> {
    let whole = import(text, now_secs)?;
    let mut scope = ImportScope::new(purpose);
    scope.is_pair = scope.is_for_running() && crate::config::pair::can_become_pair(&whole.spec);
    let mut reading_count = 0;
    loop {
        let import = import_with_scope(text, now_secs, &scope)?;
        reading_count += 1;
        let (documents, guests) = manifests::to_manifests_with_guests(
            &import.spec_without_temporary_constraints(),
            &import.sets,
            read_domain,
        );
        let positions = manifests::find_document_positions(&documents);
        let texts = documents.into_iter().map(|(path, text)| (path.to_owned(), text)).chain(guests.templates);
        let files: Vec<SourceFile> = texts.map(|(path, text)| SourceFile { path, bytes: text.into_bytes() }).collect();
        let mut errors = load_for_purpose(purpose, &files, &AgentCatalogue::default()).diagnostics;
        errors.retain(|diagnostic| diagnostic.severity == Severity::Error);

        let mut next_scope = ImportScope { dropped_guest_params: guests.dropped_params, ..scope.clone() };
        if scope.is_for_running() {
            next_scope.unmanaged = dependants::find_dependants(&whole.spec, &import.spec);
            add_refused_constraints(&mut next_scope, &errors, &positions);
        }
        if next_scope == scope || reading_count == MAX_READINGS {
            let loaded = load_for_purpose(Purpose::Plan, &files, &AgentCatalogue::default());
            return Ok(Conversion { import, files, loaded, errors, unconverted_guests: guests.unconverted });
        }
        scope = next_scope;
    }
}

/// Adds each constraint that has an error to the scope.
fn add_refused_constraints(scope: &mut ImportScope, errors: &[Diagnostic], positions: &BTreeMap<DocumentRef, Origin>) {
    for error in errors {
        let Some(document) = document_with_error(error, positions) else { continue };
        if !matches!(document.kind, Kind::Order | Kind::Colocation | Kind::Location) {
            continue;
        }
        let mut reason = format!("hafen would refuse this constraint ({}): {}", error.code, error.message);
        if let Some(help) = &error.help {
            reason += &format!("; {help}");
        }
        scope.refused_constraints.entry(document.name.clone()).or_insert(reason);
    }
}

/// The last document whose name is at or before the error, in the same file.
fn document_with_error<'p>(
    error: &Diagnostic,
    positions: &'p BTreeMap<DocumentRef, Origin>,
) -> Option<&'p DocumentRef> {
    let earlier = positions.iter().filter(|(_, origin)| origin.file == error.file && origin.line <= error.line);
    earlier.max_by_key(|(_, origin)| origin.line).map(|(document, _)| document)
}

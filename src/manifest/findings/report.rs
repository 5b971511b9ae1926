//! Collects findings.
//!
//! Findings can be added in any order. The final list is sorted by file and position, and its length is limited.
//!
//! Invariant: if an error was added, the list contains an error, however many findings were left out.

use super::codes::Code;
use super::waivers::Waivers;
use crate::overlay::Provenance;
use crate::yaml::tree::SourceSpan;
use crate::{Purpose, SourceFile, Waived};
use hafen_model::git::files::{FileSkipReason, SkippedFile};
use hafen_model::{Diagnostic, Severity};
use std::collections::BTreeSet;

/// The maximum number of findings that are returned. Completely wrong manifests would otherwise give one finding per
/// line.
pub const MAX_DIAGNOSTICS: usize = 1_000;
/// The maximum number of findings that are kept in memory while collecting. It is far above [`MAX_DIAGNOSTICS`],
/// because the findings are sorted before the list is truncated.
const MAX_COLLECTED_FINDINGS: usize = 100_000;

pub struct FindingReport<'a> {
    purpose: Purpose,
    files: &'a [&'a SourceFile],
    diagnostics: Vec<Diagnostic>,
    omitted_count: usize,
    has_errors: bool,
    waivers: Waivers,
    waived: Vec<Waived>,
    /// One entry for each variable substitution or patch that an overlay applied. [`SourceSpan::provenance_id`] refers
    /// to these entries.
    provenances: Vec<Provenance>,
    /// The files that belong to a base of an overlay. Other clusters may use them too.
    overlay_base_files: BTreeSet<usize>,
}

impl<'a> FindingReport<'a> {
    pub fn new(purpose: Purpose, files: &'a [&'a SourceFile]) -> Self {
        Self {
            purpose,
            files,
            diagnostics: Vec::new(),
            omitted_count: 0,
            has_errors: false,
            waivers: Waivers::default(),
            waived: Vec::new(),
            provenances: Vec::new(),
            overlay_base_files: BTreeSet::new(),
        }
    }

    /// Records which values come from overlay variables and patches, and which files belong to bases. Findings use this
    /// to name the origin of a value.
    pub fn set_overlay_origins(&mut self, provenances: Vec<Provenance>, overlay_base_files: BTreeSet<usize>) {
        self.provenances = provenances;
        self.overlay_base_files = overlay_base_files;
    }

    /// The overlay variable or patch that produced the value with this span. Returns `None` if the value is written
    /// directly in its document.
    pub fn provenance(&self, span: SourceSpan) -> Option<&Provenance> {
        self.provenances.get((span.provenance_id as usize).checked_sub(1)?)
    }

    /// Sets the waivers (`# hafen: ignore[…]` comments). Findings that are added later and match a waiver go to the
    /// list of waived findings.
    pub fn set_waivers(&mut self, waivers: Waivers) {
        self.waivers = waivers;
    }

    /// Looks for a waiver of this code that covers this span. If there is one, marks it as used and returns its reason.
    pub fn apply_matching_waiver(&mut self, code: Code, file: usize, span: SourceSpan) -> Option<String> {
        self.waivers.apply_matching_waiver(code, span.file_index_or(file), span.line)
    }

    /// Whether a file belongs to a base of an overlay.
    pub fn is_overlay_base_file(&self, file: usize) -> bool {
        self.overlay_base_files.contains(&file)
    }

    /// Reports waivers that matched no finding. Waivers for findings about agents are reported only if agents were
    /// checked. If the manifests have errors, nothing is reported, because some checks did not run.
    pub fn report_unused_waivers(&mut self, were_agents_checked: bool) {
        if self.has_errors {
            return;
        }
        for (file, span, code) in self.waivers.unused() {
            // Do not report waivers in an overlay's base directory, because another cluster that shares this directory
            // may need them.
            if (were_agents_checked || !code.is_about_agents()) && !self.is_overlay_base_file(file) {
                let message = format!("the suppressed finding {code} does not occur here");
                self.add(Code::UnusedWaiver, file, span, message, Some("remove the suppression".to_owned()));
            }
        }
    }

    pub fn has_errors(&self) -> bool {
        self.has_errors
    }

    /// Adds a finding at a span of a file. The code determines the severity, except that some errors become warnings
    /// under [`Purpose::Plan`].
    pub fn add(&mut self, code: Code, file: usize, span: SourceSpan, message: impl Into<String>, help: Option<String>) {
        self.add_with_severity(code, code.severity(), file, span, message.into(), help);
    }

    /// Like [`Self::add`], for a case of an error that a released version has accepted, and that is therefore a warning.
    pub fn add_with_severity(
        &mut self,
        code: Code,
        severity: Severity,
        file: usize,
        span: SourceSpan,
        message: String,
        help: Option<String>,
    ) {
        let file = span.file_index_or(file);
        let mut waiver_reason = self.apply_matching_waiver(code, file, span);
        let mut help = help;
        if let Some(provenance) = self.provenance(span).cloned() {
            let note = provenance.describe(|file, span| self.format_location(file, span));
            help = match help {
                Some(help) => Some(format!("{help} ({note})")),
                None => Some(note),
            };
            // The value came from an overlay variable or patch, so also look for a waiver where the value is used.
            waiver_reason = waiver_reason
                .or_else(|| self.waivers.apply_matching_waiver(code, provenance.used_at.0, provenance.used_at.1.line));
        }
        let file = self.files.get(file).map_or(String::new(), |file| file.path.clone());
        let diagnostic = Diagnostic {
            code: code.to_string(),
            severity: match (self.purpose, severity) {
                (Purpose::Plan, Severity::Error) if !code.prevents_planning() => Severity::Warning,
                (_, severity) => severity,
            },
            file,
            line: span.line,
            column: span.column,
            end_line: span.end_line,
            end_column: span.end_column,
            message,
            help,
        };
        match waiver_reason {
            None => self.push(diagnostic),
            Some(waiver_reason) if self.waived.len() < MAX_DIAGNOSTICS => {
                self.waived.push(Waived { diagnostic, reason: waiver_reason })
            }
            // The list of waived findings is full. Drop this finding without listing it anywhere.
            Some(_) => {}
        }
    }

    /// Formats a span as `PATH:LINE:COLUMN`, for messages that mention a second source location.
    pub fn format_location(&self, file: usize, span: SourceSpan) -> String {
        let path = self.files.get(span.file_index_or(file)).map_or("?", |file| file.path.as_str());
        format!("{path}:{}:{}", span.line, span.column)
    }

    /// Adds a finding about the manifests as a whole, without a file or line.
    pub fn add_without_location(&mut self, code: Code, message: impl Into<String>, help: Option<String>) {
        self.add(code, usize::MAX, SourceSpan::default(), message, help);
    }

    pub fn paths_with_errors(&self) -> BTreeSet<String> {
        let errors = self.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error);
        errors.take(MAX_DIAGNOSTICS).map(|error| error.file.clone()).collect()
    }

    /// Puts `help` before the help of the first finding in a file.
    pub fn prepend_help(&mut self, path: &str, help: &str) {
        let of_file = self.diagnostics.iter_mut().filter(|diagnostic| diagnostic.file == path);
        if let Some(diagnostic) = of_file.min_by_key(|diagnostic| (diagnostic.line, diagnostic.column)) {
            diagnostic.help = Some(match &diagnostic.help {
                Some(own_help) => format!("{help}; otherwise: {own_help}"),
                None => help.to_owned(),
            });
        }
    }

    /// Adds a finding for each file or link that was not read.
    pub fn add_skipped_files(&mut self, skipped: &[SkippedFile]) {
        for SkippedFile { path, reason } in skipped {
            let code = match reason {
                FileSkipReason::WrongName | FileSkipReason::NotRegularFile => Code::FileNotRead,
                FileSkipReason::Symlink
                | FileSkipReason::Submodule
                | FileSkipReason::LfsPointer
                | FileSkipReason::UnprintableName => Code::UnusableFile,
            };
            self.push(diagnostic_without_span(code, path, reason.to_string(), reason.help()));
        }
    }

    fn push(&mut self, diagnostic: Diagnostic) {
        self.has_errors |= diagnostic.severity == Severity::Error;
        if self.diagnostics.len() < MAX_COLLECTED_FINDINGS {
            self.diagnostics.push(diagnostic);
        } else {
            self.omitted_count += 1;
        }
    }

    /// Returns the findings and, separately, the waived findings. Both lists are sorted, deduplicated and limited in
    /// length.
    pub fn finish(mut self) -> (Vec<Diagnostic>, Vec<Waived>) {
        self.diagnostics.sort_by_cached_key(sort_key);
        self.diagnostics.dedup();
        self.waived.sort_by_cached_key(|waived| sort_key(&waived.diagnostic));
        self.waived.dedup();
        if self.diagnostics.len() > MAX_DIAGNOSTICS {
            // Put errors first, so that they are the last to be cut off. The sort is stable, so findings of the same
            // severity stay ordered by position.
            self.diagnostics.sort_by_key(|diagnostic| diagnostic.severity);
            self.omitted_count += self.diagnostics.len() - MAX_DIAGNOSTICS;
            self.diagnostics.truncate(MAX_DIAGNOSTICS);
            self.diagnostics.sort_by_cached_key(sort_key);
        }
        if self.omitted_count > 0 {
            let message = format!("{} more findings are not shown", self.omitted_count);
            let code = if self.has_errors { Code::ErrorListTruncated } else { Code::FindingListTruncated };
            self.diagnostics.push(diagnostic_without_span(code, "", message, "fix the findings above first"));
        }
        (self.diagnostics, self.waived)
    }
}

/// A finding about a whole file. With an empty path it is about the manifests as a whole.
fn diagnostic_without_span(code: Code, path: &str, message: String, help: &str) -> Diagnostic {
    Diagnostic {
        code: code.to_string(),
        severity: code.severity(),
        file: path.to_owned(),
        line: 0,
        column: 0,
        end_line: 0,
        end_column: 0,
        message,
        help: Some(help.to_owned()),
    }
}

/// Orders findings by file and position, then by severity, code and message.
fn sort_key(diagnostic: &Diagnostic) -> impl Ord + use<> {
    let location = (diagnostic.file.clone(), diagnostic.line, diagnostic.column);
    (location, diagnostic.severity, diagnostic.code.clone(), diagnostic.message.clone())
}

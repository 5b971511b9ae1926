//! Collects findings.
//!
//! Input → output: findings in any order → a list of limited length, ordered by file and place.
//!
//! Invariant: if an error was added, the list contains an error, however many findings were left out.

use super::codes::Code;
use super::waivers::Waivers;
use crate::overlay::Via;
use crate::yaml::tree::Span;
use crate::{Purpose, SourceFile, Waived};
use hafen_model::git::files::{PassedOver, Why};
use hafen_model::{Diagnostic, Severity};
use std::collections::BTreeSet;

/// The most findings in the result. Nobody reads more, and a completely wrong tree would give one finding for every
/// line.
pub const MAX_DIAGNOSTICS: usize = 1_000;
/// The most findings to keep in memory while collecting. This is far more than the result can hold, so that the result
/// has the first thousand by place.
const MAX_GATHERED: usize = 100_000;

pub struct Report<'a> {
    purpose: Purpose,
    files: &'a [&'a SourceFile],
    diagnostics: Vec<Diagnostic>,
    left_out: usize,
    has_errors: bool,
    waivers: Waivers,
    waived: Vec<Waived>,
    /// How overlays moved values away from the place where they are written. [`Span::via`] refers to these entries.
    via: Vec<Via>,
    /// The files that belong to a base of an overlay. Other clusters may use them too.
    shared: BTreeSet<usize>,
}

impl<'a> Report<'a> {
    pub fn new(purpose: Purpose, files: &'a [&'a SourceFile]) -> Self {
        Self {
            purpose,
            files,
            diagnostics: Vec::new(),
            left_out: 0,
            has_errors: false,
            waivers: Waivers::default(),
            waived: Vec::new(),
            via: Vec::new(),
            shared: BTreeSet::new(),
        }
    }

    /// Stores how overlays moved values, so that findings can name the origin of a value.
    pub fn rendered(&mut self, via: Vec<Via>, shared: BTreeSet<usize>) {
        (self.via, self.shared) = (via, shared);
    }

    /// How an overlay moved this value here. None: the value is written here.
    pub fn via(&self, span: Span) -> Option<&Via> {
        self.via.get((span.via as usize).checked_sub(1)?)
    }

    /// From now on, findings that a waiver covers are collected separately.
    pub fn waive(&mut self, waivers: Waivers) {
        self.waivers = waivers;
    }

    /// The reason of the waiver that would cover a finding at this place. The waiver then counts as used.
    pub fn waiver(&mut self, code: Code, file: usize, span: Span) -> Option<String> {
        self.waivers.reason(code, span.file_or(file), span.line)
    }

    /// Whether a file belongs to a base of an overlay.
    pub fn is_shared(&self, file: usize) -> bool {
        self.shared.contains(&file)
    }

    /// Reports waivers that matched no finding. Waivers for findings about agents are reported only if agents were
    /// checked. If the tree has errors, nothing is reported, because some checks did not run.
    pub fn unused_waivers(&mut self, agents_judged: bool) {
        if self.has_errors {
            return;
        }
        for (file, span, code) in self.waivers.unused() {
            // Another cluster that uses the same base may need the waiver.
            if (agents_judged || !code.is_about_agents()) && !self.is_shared(file) {
                let message = format!("nothing here has the finding {code}");
                self.add(Code::UnusedWaiver, file, span, message, Some("remove the waiver".to_owned()));
            }
        }
    }

    pub fn has_errors(&self) -> bool {
        self.has_errors
    }

    /// Adds a finding about a part of a file. The code decides the severity, but if manifests are only planned, some
    /// errors become warnings.
    pub fn add(&mut self, code: Code, file: usize, span: Span, message: impl Into<String>, help: Option<String>) {
        let file = span.file_or(file);
        let mut reason = self.waiver(code, file, span);
        let mut help = help;
        if let Some(via) = self.via(span).cloned() {
            let note = via.note(|file, span| self.place(file, span));
            help =
                note.map(|note| help.as_ref().map_or_else(|| note.clone(), |help| format!("{help} ({note})"))).or(help);
            // A waiver may also be at the place where the value is used.
            reason = reason.or_else(|| self.waivers.reason(code, via.used.0, via.used.1.line));
        }
        let file = self.files.get(file).map_or(String::new(), |file| file.path.clone());
        let diagnostic = Diagnostic {
            code: code.to_string(),
            severity: match (self.purpose, code.severity()) {
                (Purpose::Plan, Severity::Error) if !code.hinders_planning() => Severity::Warning,
                (_, severity) => severity,
            },
            file,
            line: span.line,
            column: span.column,
            end_line: span.end_line,
            end_column: span.end_column,
            message: message.into(),
            help,
        };
        match reason {
            None => self.push(diagnostic),
            Some(reason) if self.waived.len() < MAX_DIAGNOSTICS => self.waived.push(Waived { diagnostic, reason }),
            // The list of waived findings is full. Drop the finding: it is still waived.
            Some(_) => {}
        }
    }

    /// A place as text, for messages that mention a second place.
    pub fn place(&self, file: usize, span: Span) -> String {
        let path = self.files.get(span.file_or(file)).map_or("?", |file| file.path.as_str());
        format!("{path}:{}:{}", span.line, span.column)
    }

    /// Adds a finding about the tree as a whole.
    pub fn add_global(&mut self, code: Code, message: impl Into<String>, help: Option<String>) {
        self.add(code, usize::MAX, Span::default(), message, help);
    }

    /// Adds a finding for each thing that was not read.
    pub fn passed_over(&mut self, all: &[PassedOver]) {
        for PassedOver { path, why } in all {
            let code = match why {
                Why::Name | Why::NoFile => Code::NotRead,
                Why::Link => Code::Unusable,
            };
            self.push(Diagnostic {
                code: code.to_string(),
                severity: code.severity(),
                file: path.clone(),
                line: 0,
                column: 0,
                end_line: 0,
                end_column: 0,
                message: why.to_string(),
                help: Some(why.help().to_owned()),
            });
        }
    }

    fn push(&mut self, diagnostic: Diagnostic) {
        self.has_errors |= diagnostic.severity == Severity::Error;
        if self.diagnostics.len() < MAX_GATHERED {
            self.diagnostics.push(diagnostic);
        } else {
            self.left_out += 1;
        }
    }

    /// The findings, and the waived findings.
    pub fn finish(mut self) -> (Vec<Diagnostic>, Vec<Waived>) {
        let place = |d: &Diagnostic| (d.file.clone(), d.line, d.column, d.severity, d.code.clone(), d.message.clone());
        self.diagnostics.sort_by_cached_key(place);
        self.diagnostics.dedup();
        self.waived.sort_by_cached_key(|waived| place(&waived.diagnostic));
        self.waived.dedup();
        if self.diagnostics.len() > MAX_DIAGNOSTICS {
            // Errors first. The sort is stable, so findings of the same severity stay ordered by place.
            self.diagnostics.sort_by_key(|d| d.severity);
            self.left_out += self.diagnostics.len() - MAX_DIAGNOSTICS;
            self.diagnostics.truncate(MAX_DIAGNOSTICS);
            self.diagnostics.sort_by_cached_key(place);
        }
        if self.left_out > 0 {
            let message = format!("{} more findings are not shown", self.left_out);
            let code = if self.has_errors { Code::MoreErrors } else { Code::MoreFindings };
            self.left_out = 0;
            let file = String::new();
            let (severity, code) = (code.severity(), code.to_string());
            let help = Some("correct these first".to_owned());
            let (line, column, end_line, end_column) = (0, 0, 0, 0);
            self.diagnostics.push(Diagnostic {
                code,
                severity,
                file,
                line,
                column,
                end_line,
                end_column,
                message,
                help,
            });
        }
        (self.diagnostics, self.waived)
    }
}

//! The results of episodes, and the logs of those with a new violation.

use super::case::Case;
use super::violation::{Check, Violation};
use crate::lab::Lab;
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

pub struct Report {
    pub case: Case,
    pub violations: Vec<Violation>,
    /// The rows that the database has acknowledged.
    pub row_count: usize,
    /// Only after a violation.
    pub log_dir: Option<PathBuf>,
}

impl Report {
    pub(super) fn new(lab: &Lab, case: Case, violations: Vec<Violation>, row_count: usize) -> Self {
        let log_dir = (!violations.is_empty()).then(|| save_logs(lab));
        Self { case, violations, row_count, log_dir }
    }

    /// An event counts once for each check.
    fn event_count(&self, is_counted: impl Fn(&Violation) -> bool) -> usize {
        let violations = self.violations.iter().filter(|violation| is_counted(violation));
        BTreeSet::from_iter(violations.map(|violation| (violation.event_number, violation.finding.check()))).len()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {} events, {} rows", self.case.setup, self.case.events.len(), self.row_count)?;
        for violation in &self.violations {
            writeln!(f, "  {violation}")?;
        }
        if let Some(log_dir) = &self.log_dir {
            writeln!(f, "  logs: {}\n  again: make chaos CASE='{}'", log_dir.display(), self.case)?;
        }
        Ok(())
    }
}

/// A table of the violations in all these episodes, by check.
pub fn summary(reports: &[Report]) -> String {
    let event_count: usize = reports.iter().map(|report| report.case.events.len()).sum();
    let mut text = format!("{event_count} events in {} episodes\n", reports.len());
    text += &format!("{:<24}{:>12}{:>16}\n", "check", "violations", "per 100 events");
    for check in Check::ALL.map(Some).into_iter().chain([None]) {
        let is_of_check = |violation: &Violation| check.is_none_or(|check| violation.finding.check() == check);
        let total: usize = reports.iter().map(|report| report.event_count(is_of_check)).sum();
        let rate = 100.0 * total as f64 / event_count.max(1) as f64;
        text += &format!("{:<24}{total:>12}{rate:>16.2}\n", check.map_or("all", Check::name));
    }
    text
}

/// Copies the logs and states to a folder that stays.
fn save_logs(lab: &Lab) -> PathBuf {
    let lab_name = lab.dir().file_name().unwrap_or_default().to_string_lossy();
    let dir = std::env::temp_dir().join(lab_name.replace("hafen-lab", "hafen-chaos"));
    std::fs::create_dir_all(&dir).expect("the temporary directory is writable");
    let write = |name: &str, text: String| std::fs::write(dir.join(name), text).expect("the directory is writable");
    write("records", std::fs::read_to_string(lab.shared().join("chaos/records")).unwrap_or_default());
    write("lab.log", lab.events().join("\n") + "\n");
    for node in lab.nodes() {
        write(&format!("{}.log", node.name()), node.logs());
        write(&format!("{}.events", node.name()), node.sh("hafen events -n 10000; hafen status").stdout);
        // For example, `hafen plan --state` can read this file.
        write(
            &format!("{}.state", node.name()),
            node.sh("hafen status --export /tmp/state >&2; cat /tmp/state").stdout,
        );
    }
    dir
}

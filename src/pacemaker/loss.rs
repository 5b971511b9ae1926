//! Collects what an import leaves out.
//!
//! Input: reports of the other files. Output: a list of [`ImportLoss`]es, without duplicates, in the order of the text.

use super::xml::XmlElement;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Something in a CIB that the import leaves out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImportLoss {
    /// The element: its tag, and its id if it has one.
    #[serde(rename = "at")]
    pub element: String,
    /// The line on which its start tag ends, from 1.
    pub line: usize,
    /// What is left out, in words.
    #[serde(rename = "what")]
    pub message: String,
    /// Leaving it out can change a plan.
    pub changes_plan: bool,
}

impl fmt::Display for ImportLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}: {}", self.line, self.element, self.message)
    }
}

#[derive(Default)]
pub(super) struct LossCollector {
    /// Until `finish`, `line` is the offset in the text.
    losses: Vec<ImportLoss>,
}

impl LossCollector {
    /// Reports something that is left out and can change a plan.
    pub fn add_significant(&mut self, el: XmlElement<'_>, message: impl Into<String>) {
        self.add(el, message.into(), true);
    }

    /// Reports something that is left out and cannot change a plan.
    pub fn add_harmless(&mut self, el: XmlElement<'_>, message: impl Into<String>) {
        self.add(el, message.into(), false);
    }

    /// Reports something that the whole document lacks. It is listed first, and does not make the import lossy.
    pub fn add_document_note(&mut self, root: XmlElement<'_>, message: &str) {
        self.losses.push(ImportLoss {
            element: root.tag().to_owned(),
            line: 0,
            message: message.to_owned(),
            changes_plan: false,
        });
    }

    fn add(&mut self, el: XmlElement<'_>, message: String, changes_plan: bool) {
        let element = match el.id() {
            "" => el.tag().to_owned(),
            id => format!("{} {id}", el.tag()),
        };
        self.losses.push(ImportLoss { element, line: el.offset(), message, changes_plan });
    }

    /// Sorts the losses, and replaces offsets by line numbers in one pass over the text.
    pub fn finish(mut self, text: &str) -> Vec<ImportLoss> {
        self.losses.sort_by(|a, b| a.line.cmp(&b.line).then_with(|| a.cmp(b)));
        self.losses.dedup();
        let mut line = 1;
        let mut counted_up_to = 0;
        for loss in &mut self.losses {
            let offset = loss.line.min(text.len()).max(counted_up_to);
            line += text.as_bytes()[counted_up_to..offset].iter().filter(|byte| **byte == b'\n').count();
            loss.line = line;
            counted_up_to = offset;
        }
        self.losses
    }
}

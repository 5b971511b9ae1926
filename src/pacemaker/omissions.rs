//! Collects what an import leaves out.
//!
//! The other modules of the import report each omission here. The result is a list of [`ImportOmission`] values without
//! duplicates, in the order in which they appear in the XML.

use super::xml::{Usage, XmlElement};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Something in a CIB that the import leaves out.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImportOmission {
    /// The tag of the XML element that is left out, followed by its id if it has one.
    #[serde(rename = "at")]
    pub element: String,
    /// The number of the line on which the element's start tag ends, counted from 1.
    pub line: usize,
    /// The sentence that tells the user what is left out.
    #[serde(rename = "what")]
    pub message: String,
    /// Whether this omission can change a plan.
    pub changes_plan: bool,
}

impl fmt::Display for ImportOmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}: {}", self.line, self.element, self.message)
    }
}

#[derive(Default)]
pub(super) struct OmissionCollector {
    /// The omissions reported so far. Their `line` field holds a byte offset in the XML, until `finish` converts it to
    /// a line number.
    omissions: Vec<ImportOmission>,
    /// Why each dropped element is left out, and whether that can change a plan, by the index of the element.
    drop_reasons: BTreeMap<u32, (String, bool)>,
}

impl OmissionCollector {
    /// Reports something that is left out and can change a plan.
    pub fn add_plan_changing_omission(&mut self, element: XmlElement<'_>, message: impl Into<String>) {
        self.add(element, message.into(), true);
    }

    /// Reports something that is left out and cannot change a plan.
    pub fn add_harmless_omission(&mut self, element: XmlElement<'_>, message: impl Into<String>) {
        self.add(element, message.into(), false);
    }

    /// Leaves out a whole element of the configuration, which can change a plan. `leftovers` reports it later, with the
    /// names of its contents.
    pub fn drop_plan_changing_element(&mut self, element: XmlElement<'_>, message: impl Into<String>) {
        self.drop_element(element, message.into(), true);
    }

    /// Like [`Self::drop_plan_changing_element`], for an element whose loss cannot change a plan.
    pub fn drop_harmless_element(&mut self, element: XmlElement<'_>, message: impl Into<String>) {
        self.drop_element(element, message.into(), false);
    }

    fn drop_element(&mut self, element: XmlElement<'_>, message: String, changes_plan: bool) {
        if element.usage() == Usage::Dropped {
            if self.drop_reasons.get(&element.index()).is_none_or(|(first_message, _)| *first_message != message) {
                self.add(element, message, changes_plan);
            }
            return;
        }
        element.mark(Usage::Dropped);
        self.drop_reasons.insert(element.index(), (message, changes_plan));
    }

    /// The reason for which a reader has dropped an element, and whether that can change a plan.
    pub fn take_drop_reason(&mut self, element: XmlElement<'_>) -> Option<(String, bool)> {
        self.drop_reasons.remove(&element.index())
    }

    /// Adds a note about the CIB as a whole, such as a missing section. The note is listed first, and does not count as
    /// an omission that can change a plan.
    pub fn add_note_about_whole_cib(&mut self, root: XmlElement<'_>, message: &str) {
        self.omissions.push(ImportOmission {
            element: root.tag().to_owned(),
            line: 0,
            message: message.to_owned(),
            changes_plan: false,
        });
    }

    pub fn add(&mut self, element: XmlElement<'_>, message: String, changes_plan: bool) {
        let element_label = match element.id() {
            "" => element.tag().to_owned(),
            id => format!("{} {id}", element.tag()),
        };
        self.omissions.push(ImportOmission { element: element_label, line: element.offset(), message, changes_plan });
    }

    /// Sorts the omissions, and replaces their byte offsets by line numbers in one pass over the text.
    pub fn finish(mut self, text: &str) -> Vec<ImportOmission> {
        self.omissions.sort_by(|a, b| a.line.cmp(&b.line).then_with(|| a.cmp(b)));
        self.omissions.dedup();
        let mut line = 1;
        let mut scanned_offset = 0;
        for omission in &mut self.omissions {
            let offset = omission.line.min(text.len()).max(scanned_offset);
            line += text.as_bytes()[scanned_offset..offset].iter().filter(|byte| **byte == b'\n').count();
            omission.line = line;
            scanned_offset = offset;
        }
        self.omissions
    }
}

/// Formats omissions for a snapshot, one in each line, and marks those that can change a plan.
#[cfg(test)]
pub(crate) fn format_omissions(omissions: &[ImportOmission]) -> String {
    let mut text = String::new();
    for omission in omissions {
        let effect = if omission.changes_plan { "changes the plan" } else { "harmless" };
        text += &format!("[{effect}] {omission}\n");
    }
    text
}

//! Findings: the codes with explanations and examples, the list of findings, and the comments that waive a finding.

pub mod codes;
pub mod examples;
pub(crate) mod likely_causes;
pub mod report;
pub mod waivers;

pub use codes::Code;
pub use report::FindingReport;

/// The help for a misspelt word. Returns `None` if no candidate is similar enough.
pub fn did_you_mean<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let closest_candidate = hafen_model::text::suggest::closest_match(word, candidates)?;
    Some(format!("did you mean `{closest_candidate}`?"))
}

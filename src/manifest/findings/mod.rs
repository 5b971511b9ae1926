//! Findings: the codes with explanations and examples, the list of findings, and the comments that waive a finding.

pub mod codes;
pub mod examples;
pub mod report;
pub mod waivers;

pub use codes::Code;
pub use report::FindingReport;

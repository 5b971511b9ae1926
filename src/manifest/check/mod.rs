//! Finds faults in well-formed documents, with one file for each subject.
//!
//! Input → output: a [`DocumentTree`](super::document::DocumentTree) → findings in a
//! [`FindingReport`](super::findings::FindingReport). Nothing is changed.
//!
//! A document holds only what is written in it. Read settings that a resource can inherit through
//! `resolve::SettingsChain`.

pub mod agents;
pub mod constraints;
pub mod cycles;
pub mod eligibility;
pub mod fencing;
pub mod file_sets;
pub mod files;
pub mod node_needs;
pub mod nodes;
pub mod params;
pub mod placement;
pub mod plaintext_secrets;
pub mod references;
pub mod resources;
pub mod secret_refs;
pub mod signatures;
pub mod source;
pub mod timing;

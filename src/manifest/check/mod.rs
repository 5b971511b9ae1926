//! Semantic checks of documents that passed the schema check, with one module for each topic.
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

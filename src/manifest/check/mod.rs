//! Finds faults in well-formed documents, with one file for each subject.
//!
//! Input → output: a [`Tree`](super::document::Tree) → findings in a [`Report`](super::findings::Report). Nothing is
//! changed.
//!
//! A document holds only what is written in it. Read settings that a resource can inherit through `resolve::Chain`.

pub mod agents;
pub mod constraints;
pub mod cycles;
pub mod eligibility;
pub mod fencing;
pub mod files;
pub mod node_needs;
pub mod nodes;
pub mod params;
pub mod placement;
pub mod references;
pub mod resources;
pub mod sealed;
pub mod secrets;
pub mod signatures;
pub mod source;
pub mod templates;
pub mod timing;

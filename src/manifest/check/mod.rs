//! Semantic checks of documents that passed the schema check, with one module for each topic.
//!
//! Each check reads the [`DocumentTree`](super::document::DocumentTree) and adds its findings to a
//! [`FindingReport`](super::findings::FindingReport). No check changes a document.
//!
//! A document's fields do not include inherited values. To get a setting that a resource can inherit from its group,
//! its clone or the Cluster, use `resolve::InheritedSettingsChain`.

pub mod agents;
pub mod cluster;
pub mod conflicts;
pub mod constraints;
pub mod cycles;
pub mod eligibility;
pub mod fencing;
pub mod file_sets;
pub mod files;
pub mod health;
pub mod node_needs;
pub mod nodes;
pub mod params;
pub mod placement;
pub mod plaintext_secrets;
pub mod references;
pub mod resources;
pub mod secret_refs;
pub mod signatures;
pub mod storage;
pub mod timing;

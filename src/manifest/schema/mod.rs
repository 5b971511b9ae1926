//! The fields of documents: the types that documents are read into, and the JSON Schemas generated from these types.

pub mod balancer;
pub mod files;
pub mod formats;
pub mod guest;
pub mod json_schema;
pub mod notify;
mod proposals;
pub mod raw;
#[cfg(test)]
mod reference;
pub mod rule;
pub mod scenario;
pub mod source;
pub mod structure;
pub mod values;
pub mod volume;

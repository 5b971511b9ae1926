//! Reads YAML and JSON as trees that record the source span of every value.

pub mod json;
pub mod parser;
pub mod scalar;
mod surrogates;
mod syntax_errors;
pub mod tree;

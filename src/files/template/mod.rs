//! The template language: Jinja2, strict and bounded, with no clock, randomness, environment or network.
//!
//! `environment` configures the engine for a [`TemplateDialect`](hafen_model::TemplateDialect). `syntax` reads the
//! `#jinja2:` header. `rewrite` changes the few expressions in which the engine differs from the dialect. `variables`
//! has what templates see, and records what they read. `error` gives an error its position in the user's text.

mod environment;
mod error;
mod includes;
mod message;
mod rewrite;
mod syntax;
mod variables;

use environment::MAX_TEMPLATE_INSTRUCTIONS;
pub(crate) use environment::{Engine, invalid};
pub use error::TemplateError;
pub use includes::{included_paths, resolve_relative_path};
pub use message::{MessageTemplateError, MessageVariables};
pub(crate) use syntax::TemplateSyntax;
pub use variables::TemplateVariableReads;
pub(crate) use variables::{FileInputs, SharedReads, TemplateVariables};

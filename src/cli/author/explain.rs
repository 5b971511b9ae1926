//! `hafen explain`: explains the code of a finding.

use crate::error::{CliError, Exit};

/// Explain an error or warning code, and how to fix the problem
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen explain HA0101")]
pub struct ExplainArgs {
    /// The code: `HA` and four digits
    code: String,
}

pub fn run(args: &ExplainArgs) -> Result<Exit, CliError> {
    match hafen_manifest::codes::explain(&args.code) {
        Some(text) => crate::print::term::print(&text)?,
        None => return Err(CliError::usage(format!("unknown finding code `{}`", args.code))),
    }
    Ok(Exit::Ok)
}

//! `hafen help`, and the tips for a misspelt command.

use crate::error::Exit;
use clap::error::{ContextKind, ContextValue};

/// Show the help of a command
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen help drain
  hafen help fence test")]
pub struct HelpArgs {
    /// The command, and its subcommand
    command: Vec<String>,
}

pub fn run(args: &HelpArgs, root: clap::Command) -> Exit {
    let words = ["hafen"].into_iter().chain(args.command.iter().map(String::as_str)).chain(["--help"]);
    match root.try_get_matches_from(words) {
        Err(help_or_error) => crate::report_clap_error(&without_hidden_tips(help_or_error)),
        Ok(_) => Exit::Usage,
    }
}

/// clap also proposes the commands that only hafen itself runs.
pub fn without_hidden_tips(mut error: clap::Error) -> clap::Error {
    let mut names = match error.remove(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::Strings(names)) => names,
        Some(ContextValue::String(name)) => vec![name],
        Some(_) | None => return error,
    };
    let root = crate::build_command();
    names.retain(|name| !root.find_subcommand(name).is_some_and(clap::Command::is_hide_set));
    if !names.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
    }
    error
}

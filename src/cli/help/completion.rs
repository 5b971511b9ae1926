//! `hafen completion`: prints completion scripts for shells, and answers the requests of these scripts.
//!
//! A completion script calls `hafen` with the words typed so far, and sets [`COMPLETION_REQUEST_ENV_VAR`]. So the
//! script stays valid when commands are added, and it can offer names from the cluster ([`candidates`]).
//!
//! Invariant: a completion request prints candidates or nothing. An error message would garble the user's command line.

use super::candidates;
use crate::error::{CliError, Exit};
use crate::print::term;
use clap_complete::env::{CompleteEnv, Shells};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The environment variable that marks a call as a request for completions. Its value is the name of the shell.
const COMPLETION_REQUEST_ENV_VAR: &str = "HAFEN_COMPLETE";

/// A line appended to the zsh script that calls the completion function. zsh autoloads the script from `fpath` at the
/// first Tab. Without this line, that first Tab would only define the function and complete nothing.
const ZSH_AUTOLOAD_CALL: &str = "\n[[ ${funcstack[1]} == _hafen ]] && _clap_dynamic_completer_hafen \"$@\"\n";

/// Print a shell's completion script
///
/// It completes commands, options, and the names of nodes, resources, groups, clones and fencing devices. Names come
/// from the daemon on this machine, or from the manifests in the current directory if it is in a git repository.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen completion bash > /etc/bash_completion.d/hafen")]
pub struct CompletionArgs {
    #[arg(value_enum)]
    shell: clap_complete::Shell,
}

pub fn run(args: &CompletionArgs) -> Result<Exit, CliError> {
    term::print_raw(&completion_script(args.shell)?)?;
    Ok(Exit::Ok)
}

fn completion_script(shell: clap_complete::Shell) -> Result<String, CliError> {
    let name = shell.to_string();
    let shells = Shells::builtins();
    let completer = shells.completer(&name).ok_or_else(|| CliError::usage(format!("no completion for {name}")))?;
    let mut script = Vec::new();
    completer.write_registration(COMPLETION_REQUEST_ENV_VAR, "hafen", "hafen", "hafen", &mut script)?;
    if shell == clap_complete::Shell::Zsh {
        script.extend_from_slice(ZSH_AUTOLOAD_CALL.as_bytes());
    }
    Ok(String::from_utf8_lossy(&script).into_owned())
}

/// Prints the completions if a shell's script asks for them. Returns `None` if this process was not started for
/// completion.
pub fn complete_if_requested(command: fn() -> clap::Command) -> Option<Exit> {
    std::env::var_os(COMPLETION_REQUEST_ENV_VAR)?;
    // Silence panics, because their message would garble the user's command line.
    std::panic::set_hook(Box::new(|_| {}));
    let current_dir = std::env::current_dir().ok();
    let completer = CompleteEnv::with_factory(|| {
        candidates::attach_completion_candidates(command(), candidates::lookup_completion_names)
    })
    .var(COMPLETION_REQUEST_ENV_VAR);
    let result = catch_unwind(AssertUnwindSafe(|| completer.try_complete(std::env::args_os(), current_dir.as_deref())));
    let Ok(Ok(has_completed)) = result else { return Some(Exit::NegativeResult) };
    has_completed.then_some(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn every_shell_that_was_ever_offered_has_a_script_that_asks_hafen() {
        for shell in clap_complete::Shell::value_variants() {
            let script = completion_script(*shell).unwrap();
            assert!(script.contains(COMPLETION_REQUEST_ENV_VAR) && script.contains("hafen"), "{shell}: {script}");
        }
    }
}

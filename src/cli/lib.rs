//! The command line, with one file per command.
//!
//! Input → output: arguments → results on stdout, messages on stderr, and one documented exit code ([`error::Exit`]). A
//! command is an `Args` type, whose doc comment is its help, and a function. This module only puts them together.
//!
//! Invariants: wrong usage exits 64, never 1 or 2; a panic exits 70; a closed output pipe is no error. Deliberately
//! absent: decisions. The modules below make them, most of all `api`.

mod ack;
mod agent;
mod changes;
mod cib;
mod cleanup;
mod comment;
mod completion;
mod diagnostics;
mod diff;
mod drain;
mod error;
mod events;
mod explain;
mod fence;
mod files;
mod fmt;
mod groups;
mod heap;
mod history;
mod hook;
mod import;
mod init;
mod join;
mod keygen;
mod leave;
mod login;
mod maintenance;
mod man;
mod move_;
mod names;
mod offline;
mod operate;
mod output;
mod overview;
mod plan;
mod promote;
mod recover;
mod render;
mod renumber;
mod restart;
mod rollout;
mod schema;
mod shim;
mod sim;
mod simulate;
mod status;
mod stop;
mod suspend;
mod term;
mod token;
mod validate;
mod vm;
mod wait;
mod why;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use error::{CliError, Exit};
use hafen_api::Client;
use std::future::Future;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

/// The data directory, unless `--data-dir` or `HAFEN_DATA_DIR` names another one.
const DATA_DIR: &str = "/var/lib/hafen";

/// Keeps services running on a few machines, as manifests in git describe
#[derive(Debug, Parser)]
#[command(name = "hafen", version, after_help = error::EXIT_CODES, propagate_version = true, disable_help_subcommand = true)]
struct Cli {
    /// The data directory of this node's daemon
    #[arg(long, global = true, env = "HAFEN_DATA_DIR", default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// When to use colour; `NO_COLOR` turns it off too
    #[arg(long, global = true, value_enum, default_value = "auto", value_name = "WHEN")]
    color: Color,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Color {
    Auto,
    Always,
    Never,
}

#[derive(Debug, Subcommand)]
enum Command {
    Validate(validate::Args),
    Render(render::Args),
    Fmt(fmt::Args),
    Schema(schema::Args),
    Explain(explain::Args),
    Diff(diff::Args),
    Plan(plan::Args),
    Comment(comment::Args),
    Status(status::Args),
    Events(events::Args),
    History(history::Args),
    Why(why::Args),
    Output(output::Args),
    Wait(wait::Args),
    Drain(drain::DrainArgs),
    Undrain(drain::UndrainArgs),
    Move(move_::Args),
    Maintenance(maintenance::Args),
    Vm(vm::Args),
    Cleanup(cleanup::Args),
    Confirm(rollout::ConfirmArgs),
    Rollback(rollout::RollbackArgs),
    Promote(promote::PromoteArgs),
    Rejoin(promote::RejoinArgs),
    Suspend(suspend::SuspendArgs),
    Resume(suspend::ResumeArgs),
    Fence(fence::Args),
    Import(import::Args),
    Init(init::Args),
    Token(token::Args),
    Keygen(keygen::Args),
    Join(join::Args),
    Leave(leave::Args),
    Recover(recover::Args),
    Renumber(renumber::Args),
    Agent(agent::Args),
    Simulate(simulate::Args),
    #[command(hide = true)]
    Sim(sim::Args),
    Completion(completion::Args),
    Man(man::Args),
    #[command(hide = true)]
    Hook(hook::Args),
    #[command(hide = true)]
    Shim(shim::Args),
    Stop(stop::StopArgs),
    Start(stop::StartArgs),
    Restart(restart::Args),
    Ack(ack::Args),
    Overview(overview::Args),
    Login(login::LoginArgs),
    Sessions(login::SessionsArgs),
}

/// The option `-o`, for commands that print a document.
#[derive(Debug, clap::Args)]
struct Format {
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    output: OutputFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OutputFormat {
    /// Text for people
    Text,
    /// The JSON document of the API
    Json,
}

/// The global options that every command needs.
#[derive(Debug)]
struct Context {
    data_dir: PathBuf,
}

impl Context {
    fn client(&self) -> Result<Client, CliError> {
        Ok(Client::new(&self.data_dir)?)
    }
}

/// Runs the command line and returns its exit code.
pub fn main() -> ExitCode {
    main_with_commit(None)
}

/// Like [`main`]; `--version` also names this commit. The program passes it in, so that a new commit does not make
/// cargo build this crate again.
pub fn main_with_commit(commit: Option<&str>) -> ExitCode {
    if let Some(exit) = completion::answer(command) {
        return ExitCode::from(exit as u8);
    }
    error::install_panic_hook();
    let run = || match parse(std::env::args_os(), commit) {
        Ok(cli) => dispatch(cli),
        Err(error) => refuse_usage(&error) as u8,
    };
    // The panic hook has already printed the error.
    ExitCode::from(std::panic::catch_unwind(run).unwrap_or(Exit::Bug as u8))
}

/// The command line as people see it.
fn command() -> clap::Command {
    groups::arrange(Cli::command())
}

fn version(commit: Option<&str>) -> String {
    let number = env!("CARGO_PKG_VERSION");
    match commit {
        Some(commit) => format!("{number} ({commit})"),
        None => number.to_owned(),
    }
}

fn parse(words: impl IntoIterator<Item = std::ffi::OsString>, commit: Option<&str>) -> Result<Cli, clap::Error> {
    let matches = command().version(version(commit)).try_get_matches_from(words)?;
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command()))
}

fn refuse_usage(error: &clap::Error) -> Exit {
    let printed = error.print().and_then(|()| std::io::stdout().flush());
    // `--help` and `--version` also arrive here. Only they write to stdout.
    match printed {
        _ if error.use_stderr() => Exit::Usage,
        Ok(()) => Exit::Ok,
        Err(error) => CliError::from(error).report(),
    }
}

fn dispatch(cli: Cli) -> u8 {
    match cli.color {
        Color::Auto => anstream::ColorChoice::Auto.write_global(),
        Color::Always => anstream::ColorChoice::Always.write_global(),
        Color::Never => anstream::ColorChoice::Never.write_global(),
    }
    let context = Context { data_dir: cli.data_dir };
    let result = match &cli.command {
        Command::Validate(args) => return validate::run_with(args, installed_agents),
        Command::Fmt(args) => fmt::run(args),
        Command::Render(args) => render::run(args),
        Command::Schema(args) => return schema::run(args),
        Command::Explain(args) => explain::run(args),
        Command::Diff(args) => wait_for(diff::run(args, &context)),
        Command::Plan(args) => wait_for(plan::run(args, &context)),
        Command::Comment(args) => wait_for(comment::run(args, &context)),
        Command::Status(args) => wait_for(status::run(args, &context)),
        Command::Events(args) => wait_for(events::run(args, &context)),
        Command::History(args) => wait_for(history::run(args, &context)),
        Command::Why(args) => wait_for(why::run(args, &context)),
        Command::Output(args) => wait_for(output::run(args, &context)),
        Command::Wait(args) => wait_for(wait::run(args, &context)),
        Command::Drain(args) => wait_for(drain::drain(args, &context)),
        Command::Vm(args) => wait_for(vm::run(args, &context)),
        Command::Undrain(args) => wait_for(drain::undrain(args, &context)),
        Command::Move(args) => wait_for(move_::run(args, &context)),
        Command::Maintenance(args) => wait_for(maintenance::run(args, &context)),
        Command::Cleanup(args) => wait_for(cleanup::run(args, &context)),
        Command::Confirm(args) => wait_for(rollout::confirm(args, &context)),
        Command::Promote(args) => wait_for(promote::promote(args, &context)),
        Command::Rejoin(args) => wait_for(promote::rejoin(args, &context)),
        Command::Rollback(args) => wait_for(rollout::rollback(args, &context)),
        Command::Suspend(args) => wait_for(suspend::suspend(args, &context)),
        Command::Resume(args) => wait_for(suspend::resume(args, &context)),
        Command::Fence(args) => wait_for(fence::run(args, &context)),
        Command::Import(args) => import::run(args),
        Command::Init(args) => init::run(args, &context),
        Command::Token(args) => wait_for(token::run(args, &context)),
        Command::Overview(args) => wait_for(overview::run(args, &context)),
        Command::Login(args) => wait_for(login::login(args, &context)),
        Command::Sessions(args) => wait_for(login::sessions(args, &context)),
        Command::Keygen(args) => keygen::run(args),
        Command::Join(args) => join::run(args, &context),
        Command::Leave(args) => wait_for(leave::run(args, &context)),
        Command::Recover(args) => recover::run(args, &context),
        Command::Renumber(args) => renumber::run(args, &context),
        Command::Agent(args) => agent::run(args, &context),
        Command::Simulate(args) => simulate::run(args),
        Command::Sim(args) => sim::run(args),
        Command::Completion(args) => completion::run(args),
        Command::Man(args) => man::run(args, command()),
        Command::Hook(args) => wait_for(hook::run(args, &context)),
        Command::Shim(args) => wait_for(shim::run(args, &context)),
        Command::Stop(args) => wait_for(stop::stop(args, &context)),
        Command::Start(args) => wait_for(stop::start(args, &context)),
        Command::Restart(args) => wait_for(restart::run(args, &context)),
        Command::Ack(args) => wait_for(ack::run(args, &context)),
    };
    match result {
        Ok(exit) => exit as u8,
        Err(error) => error.report() as u8,
    }
}

/// The metadata of the named agents. Agents that are installed here describe themselves; for the others hafen has
/// built-in metadata.
fn installed_agents(names: &std::collections::BTreeSet<String>) -> hafen_model::AgentCatalogue {
    let config = hafen_agent::Config::new(PathBuf::new(), PathBuf::new(), hafen_model::NodeId::default());
    let read = async { Ok(hafen_agent::catalogue(names, &config.ocf_root, &config.fence_dirs).await) };
    hafen_manifest::bundled::complete(wait_for(read).unwrap_or_default(), names)
}

/// Runs an async command to its end on the current thread.
fn wait_for<T>(command: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(command)
}

#[cfg(test)]
mod export_tests;
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_arguments_of_all_commands_fit_together() {
        command().debug_assert();
    }

    #[test]
    fn every_command_for_people_has_examples_in_its_help() {
        for command in Cli::command().get_subcommands_mut().filter(|command| !command.is_hide_set()) {
            let help = command.render_long_help().to_string();
            assert!(help.contains("Examples:"), "{} has none", command.get_name());
        }
    }

    #[test]
    fn the_version_names_the_commit_where_it_is_known() {
        let printed = |commit| parse(["hafen".into(), "--version".into()], commit).unwrap_err().to_string();
        let number = env!("CARGO_PKG_VERSION");
        assert_eq!(printed(Some("344c330 2026-12-25")), format!("hafen {number} (344c330 2026-12-25)\n"));
        assert_eq!(printed(None), format!("hafen {number}\n"));
    }

    #[test]
    fn wrong_usage_is_64_and_help_is_0() {
        let exit = |words: &[&str]| refuse_usage(&parse(words.iter().map(Into::into), None).unwrap_err()) as u8;
        assert_eq!(exit(&["hafen", "nonsense"]), 64);
        assert_eq!(exit(&["hafen", "drain"]), 64);
        assert_eq!(exit(&["hafen", "--version"]), 0);
    }
}

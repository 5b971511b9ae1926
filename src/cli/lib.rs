//! The command line, with one file per command.
//!
//! Input → output: arguments → results on stdout, messages on stderr, and one documented exit code ([`error::Exit`]). A
//! command is an `Args` type, whose doc comment is its help, and a function. This module only puts them together.
//!
//! Invariants: wrong usage exits 64, never 1 or 2; a panic exits 70; a closed output pipe is no error. Deliberately
//! absent: decisions. The modules below make them, most of all `api`.

mod author;
mod cluster;
mod error;
mod help;
mod input;
mod inspect;
mod operate;
mod print;
mod sim;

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
    Validate(author::validate::Args),
    Render(author::render::Args),
    Fmt(author::fmt::Args),
    Schema(author::schema::Args),
    Explain(author::explain::Args),
    Diff(author::diff::Args),
    Plan(author::plan::Args),
    Comment(author::comment::Args),
    Status(inspect::status::Args),
    Events(inspect::events::Args),
    History(inspect::history::Args),
    Why(inspect::why::Args),
    Output(inspect::output::Args),
    Wait(inspect::wait::Args),
    Drain(operate::drain::DrainArgs),
    Undrain(operate::drain::UndrainArgs),
    Move(operate::move_::Args),
    Maintenance(operate::maintenance::Args),
    Vm(operate::vm::Args),
    Cleanup(operate::cleanup::Args),
    Confirm(operate::rollout::ConfirmArgs),
    Rollback(operate::rollout::RollbackArgs),
    Promote(operate::promote::PromoteArgs),
    Rejoin(operate::promote::RejoinArgs),
    Suspend(operate::suspend::SuspendArgs),
    Resume(operate::suspend::ResumeArgs),
    Fence(operate::fence::Args),
    Import(author::import::Args),
    Init(cluster::init::Args),
    Token(cluster::token::Args),
    Keygen(cluster::keygen::Args),
    Join(cluster::join::Args),
    Leave(cluster::leave::Args),
    Recover(cluster::recover::Args),
    Renumber(cluster::renumber::Args),
    Agent(cluster::agent::Args),
    Simulate(author::simulate::Args),
    #[command(hide = true)]
    Sim(sim::Args),
    Completion(help::completion::Args),
    Man(help::man::Args),
    #[command(hide = true)]
    Hook(cluster::hook::Args),
    #[command(hide = true)]
    Shim(cluster::shim::Args),
    Stop(operate::stop::StopArgs),
    Start(operate::stop::StartArgs),
    Restart(operate::restart::Args),
    Ack(operate::ack::Args),
    Overview(inspect::overview::Args),
    Login(cluster::login::LoginArgs),
    Sessions(cluster::login::SessionsArgs),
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
    if let Some(exit) = help::completion::answer(command) {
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
    help::groups::arrange(Cli::command())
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
        Command::Validate(args) => return author::validate::run_with(args, installed_agents),
        Command::Fmt(args) => author::fmt::run(args),
        Command::Render(args) => author::render::run(args),
        Command::Schema(args) => return author::schema::run(args),
        Command::Explain(args) => author::explain::run(args),
        Command::Diff(args) => wait_for(author::diff::run(args, &context)),
        Command::Plan(args) => wait_for(author::plan::run(args, &context)),
        Command::Comment(args) => wait_for(author::comment::run(args, &context)),
        Command::Status(args) => wait_for(inspect::status::run(args, &context)),
        Command::Events(args) => wait_for(inspect::events::run(args, &context)),
        Command::History(args) => wait_for(inspect::history::run(args, &context)),
        Command::Why(args) => wait_for(inspect::why::run(args, &context)),
        Command::Output(args) => wait_for(inspect::output::run(args, &context)),
        Command::Wait(args) => wait_for(inspect::wait::run(args, &context)),
        Command::Drain(args) => wait_for(operate::drain::drain(args, &context)),
        Command::Vm(args) => wait_for(operate::vm::run(args, &context)),
        Command::Undrain(args) => wait_for(operate::drain::undrain(args, &context)),
        Command::Move(args) => wait_for(operate::move_::run(args, &context)),
        Command::Maintenance(args) => wait_for(operate::maintenance::run(args, &context)),
        Command::Cleanup(args) => wait_for(operate::cleanup::run(args, &context)),
        Command::Confirm(args) => wait_for(operate::rollout::confirm(args, &context)),
        Command::Promote(args) => wait_for(operate::promote::promote(args, &context)),
        Command::Rejoin(args) => wait_for(operate::promote::rejoin(args, &context)),
        Command::Rollback(args) => wait_for(operate::rollout::rollback(args, &context)),
        Command::Suspend(args) => wait_for(operate::suspend::suspend(args, &context)),
        Command::Resume(args) => wait_for(operate::suspend::resume(args, &context)),
        Command::Fence(args) => wait_for(operate::fence::run(args, &context)),
        Command::Import(args) => author::import::run(args),
        Command::Init(args) => cluster::init::run(args, &context),
        Command::Token(args) => wait_for(cluster::token::run(args, &context)),
        Command::Overview(args) => wait_for(inspect::overview::run(args, &context)),
        Command::Login(args) => wait_for(cluster::login::login(args, &context)),
        Command::Sessions(args) => wait_for(cluster::login::sessions(args, &context)),
        Command::Keygen(args) => cluster::keygen::run(args),
        Command::Join(args) => cluster::join::run(args, &context),
        Command::Leave(args) => wait_for(cluster::leave::run(args, &context)),
        Command::Recover(args) => cluster::recover::run(args, &context),
        Command::Renumber(args) => cluster::renumber::run(args, &context),
        Command::Agent(args) => cluster::agent::run(args, &context),
        Command::Simulate(args) => author::simulate::run(args),
        Command::Sim(args) => sim::run(args),
        Command::Completion(args) => help::completion::run(args),
        Command::Man(args) => help::man::run(args, command()),
        Command::Hook(args) => wait_for(cluster::hook::run(args, &context)),
        Command::Shim(args) => wait_for(cluster::shim::run(args, &context)),
        Command::Stop(args) => wait_for(operate::stop::stop(args, &context)),
        Command::Start(args) => wait_for(operate::stop::start(args, &context)),
        Command::Restart(args) => wait_for(operate::restart::run(args, &context)),
        Command::Ack(args) => wait_for(operate::ack::run(args, &context)),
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
mod tests;

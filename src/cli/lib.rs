//! The command line, with one file per command.
//!
//! Results go to stdout and messages to stderr, and each run ends with a documented exit code ([`error::Exit`]). Each
//! command consists of an `Args` type, whose doc comment is the command's help, and a function that runs it. This
//! module only parses the arguments and calls that function.
//!
//! Invariants: wrong usage exits 64, never 1 or 2; a panic exits 70; a closed output pipe is no error. This crate makes
//! no decisions about the cluster. The crates that it calls make them, mainly `api`.

mod author;
mod cluster;
mod compat;
mod error;
mod help;
mod input;
mod inspect;
mod operate;
mod playground;
mod print;
mod remote;
mod sim;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use error::{CliError, Exit};
use hafen_agent::child::safe_paths;
use hafen_agent::guest::storage::write_test;
use hafen_api::Client;
use hafen_daemon::DEFAULT_DATA_DIR;
use help::command::without_hidden_tips;
use std::future::Future;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// High-availability cluster manager that is configured with manifests in git
#[derive(Debug, Parser)]
#[command(name = "hafen", version, after_help = error::EXIT_CODES_HELP, propagate_version = true, disable_help_subcommand = true)]
struct Cli {
    /// The data directory of this node's daemon
    #[arg(long, global = true, env = "HAFEN_DATA_DIR", default_value = DEFAULT_DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// The git remote or URL of the cluster [default: this node, else `HAFEN_TOKEN`, else the repository's remote]
    #[arg(long, global = true, value_name = "REMOTE")]
    remote: Option<String>,
    /// When to use colour; `NO_COLOR` also disables it
    #[arg(long, global = true, value_enum, default_value = "auto", value_name = "WHEN")]
    color: Color,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Color {
    Auto,
    Always,
    Never,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    Validate(author::validate::ValidateArgs),
    Render(author::render::RenderArgs),
    Fmt(author::fmt::FmtArgs),
    Schema(author::schema::SchemaArgs),
    Explain(author::explain::ExplainArgs),
    Diff(author::diff::DiffArgs),
    Plan(author::plan::PlanArgs),
    Comment(author::comment::CommentArgs),
    Status(inspect::status::StatusArgs),
    Events(inspect::events::EventsArgs),
    History(inspect::history::HistoryArgs),
    Why(inspect::why::WhyArgs),
    Output(inspect::output::OutputArgs),
    Logs(inspect::logs::LogsArgs),
    Wait(inspect::wait::WaitArgs),
    Drain(operate::drain::DrainArgs),
    Undrain(operate::drain::UndrainArgs),
    Move(operate::move_::MoveArgs),
    Maintenance(operate::maintenance::MaintenanceArgs),
    Vm(operate::vm::VmArgs),
    #[command(subcommand)]
    Disk(operate::vm::disk::DiskSubcommand),
    Cleanup(operate::cleanup::CleanupArgs),
    Confirm(operate::rollout::ConfirmArgs),
    Rollback(operate::rollout::RollbackArgs),
    Revert(operate::revert::RevertArgs),
    Promote(operate::promote::PromoteArgs),
    Rejoin(operate::promote::RejoinArgs),
    Suspend(operate::suspend::SuspendArgs),
    Resume(operate::suspend::ResumeArgs),
    Fence(operate::fence::FenceCommandArgs),
    Import(author::import::ImportArgs),
    Init(cluster::init::InitArgs),
    Token(cluster::token::TokenArgs),
    Keygen(cluster::keygen::KeygenArgs),
    Join(cluster::join::JoinArgs),
    Leave(cluster::leave::LeaveArgs),
    Recover(cluster::recover::RecoverArgs),
    Renumber(cluster::renumber::RenumberArgs),
    Agent(cluster::agent::AgentArgs),
    Simulate(author::simulate::SimulateArgs),
    #[command(hide = true)]
    Sim(sim::SimCommandArgs),
    Completion(help::completion::CompletionArgs),
    Man(help::man::ManArgs),
    Help(help::command::HelpArgs),
    #[command(hide = true)]
    Hook(cluster::hook::HookArgs),
    #[command(hide = true)]
    Shim(cluster::shim::ShimArgs),
    /// Write and sync one block, for the monitor of a volume
    #[command(hide = true, name = write_test::COMMAND)]
    TestWrite {
        /// A directory on the volume
        directory: std::path::PathBuf,
    },
    /// Use a path without following links that other users can change, for the daemon
    #[command(hide = true, name = safe_paths::COMMAND)]
    WithSafePath {
        /// An action, the path, and a program with its arguments
        words: Vec<String>,
    },
    /// Check the manifests of a request, for the daemon
    #[command(hide = true, name = hafen_daemon::WORKER_COMMAND)]
    CheckManifests,
    Stop(operate::stop::StopArgs),
    Start(operate::stop::StartArgs),
    Restart(operate::restart::RestartArgs),
    Run(operate::run::RunArgs),
    Ack(operate::ack::AckArgs),
    Overview(inspect::overview::OverviewArgs),
    Login(cluster::login::LoginArgs),
    Sessions(cluster::login::SessionsArgs),
    Secret(author::secret::SecretArgs),
    New(author::new::NewArgs),
    Keys(cluster::keys::KeysArgs),
    Upgrade(cluster::upgrade::UpgradeArgs),
    Notify(operate::notify::NotifyArgs),
    Metrics(inspect::metrics::MetricsArgs),
    Playground(playground::PlaygroundArgs),
    #[command(hide = true)]
    Relay(remote::relay::RelayArgs),
    #[command(hide = true)]
    GitRemote(remote::git_helper::GitHelperArgs),
}

impl CliCommand {
    fn acts_on_this_machine(&self) -> bool {
        matches!(
            self,
            Self::Init(_)
                | Self::Join(_)
                | Self::Leave(_)
                | Self::Recover(_)
                | Self::Renumber(_)
                | Self::Keygen(_)
                | Self::Agent(_)
                | Self::Playground(_)
        )
    }
}

/// The option `-o`, for commands that print a document.
#[derive(Debug, clap::Args)]
struct OutputFormatArgs {
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    output: OutputFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OutputFormat {
    /// Human-readable text
    Text,
    /// The JSON document of the API
    Json,
}

/// The global options that every command needs.
#[derive(Debug, Default)]
struct CliContext {
    data_dir: PathBuf,
    remote: Option<String>,
    /// The version of this program, as the status shows it for a node.
    version: String,
}

impl CliContext {
    fn client(&self) -> Result<Client, CliError> {
        self.client_for_manifests(Path::new("."))
    }

    /// A client for the cluster of the repository that contains `path`.
    fn client_for_manifests(&self, path: &Path) -> Result<Client, CliError> {
        remote::client(self, &Path::new(".").join(input::manifest_dir::containing_dir(path)), None)
    }

    /// A client that outlasts the loss of `node`, unless this machine is that node.
    fn client_avoiding(&self, node: &str) -> Result<Client, CliError> {
        remote::client(self, Path::new("."), Some(node))
    }

    fn local_client(&self) -> Result<Client, CliError> {
        Ok(Client::new(&self.data_dir)?)
    }

    /// A client for `socket`, or for the socket in the data directory if `socket` is `None`.
    fn client_for_socket(&self, socket: Option<PathBuf>) -> Result<Client, CliError> {
        match socket {
            Some(socket) => Ok(Client::at(socket)?),
            None => self.local_client(),
        }
    }
}

/// Runs the command line and returns its exit code.
pub fn main() -> ExitCode {
    main_with_commit(None)
}

/// Like [`main`], but `--version` also prints `commit`, the git commit of this build. The binary passes it in, so that
/// a new commit does not make cargo rebuild this crate.
pub fn main_with_commit(commit: Option<&str>) -> ExitCode {
    if let Some(exit) = help::completion::complete_if_requested(build_command) {
        return exit.into();
    }
    error::install_panic_hook();
    // After a panic, the hook has already printed the error.
    std::panic::catch_unwind(|| parse_and_run(commit)).unwrap_or(Exit::Bug).into()
}

fn parse_and_run(commit: Option<&str>) -> Exit {
    match parse(std::env::args_os(), commit) {
        Ok(cli) => dispatch(cli, commit).unwrap_or_else(|error| error.report()),
        Err(error) => report_clap_error(&error),
    }
}

/// Builds the clap command, with the subcommands grouped in the help.
fn build_command() -> clap::Command {
    help::groups::with_grouped_help(Cli::command())
}

fn version(commit: Option<&str>) -> String {
    let version_number = env!("CARGO_PKG_VERSION");
    match commit {
        Some(commit) => format!("{version_number} ({commit})"),
        None => version_number.to_owned(),
    }
}

/// The version with the hash of the commit as its build metadata, such as `0.3.0+1a2b3c4`.
fn semantic_version(commit: Option<&str>) -> String {
    let version_number = env!("CARGO_PKG_VERSION");
    match commit.and_then(|hash_and_date| hash_and_date.split(' ').next()) {
        Some(hash) => format!("{version_number}+{hash}"),
        None => version_number.to_owned(),
    }
}

fn parse(argv: impl IntoIterator<Item = std::ffi::OsString>, commit: Option<&str>) -> Result<Cli, clap::Error> {
    let matches = build_command().version(version(commit)).try_get_matches_from(argv).map_err(without_hidden_tips)?;
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut build_command()))
}

fn report_clap_error(error: &clap::Error) -> Exit {
    let print_result = error.print().and_then(|()| std::io::stdout().flush());
    if error.use_stderr() {
        return Exit::Usage;
    }
    // clap also returns `--help` and `--version` as errors. They are the only ones that write to stdout.
    match print_result {
        Ok(()) => Exit::Ok,
        Err(error) => CliError::from(error).report(),
    }
}

/// Runs the chosen command.
fn dispatch(cli: Cli, commit: Option<&str>) -> Result<Exit, CliError> {
    match cli.color {
        Color::Auto => anstream::ColorChoice::Auto.write_global(),
        Color::Always => anstream::ColorChoice::Always.write_global(),
        Color::Never => anstream::ColorChoice::Never.write_global(),
    }
    if cli.remote.is_some() && cli.command.acts_on_this_machine() {
        return Err(CliError::usage("this command acts only on the machine that runs it, so it takes no `--remote`")
            .hint(error::LOG_IN_HINT));
    }
    let context = CliContext { data_dir: cli.data_dir, remote: cli.remote, version: semantic_version(commit) };
    match &cli.command {
        CliCommand::Validate(args) => Ok(author::validate::run_with_agent_catalogue(args, read_agent_catalogue)),
        CliCommand::Fmt(args) => author::fmt::run(args),
        CliCommand::Render(args) => author::render::run(args),
        CliCommand::Schema(args) => Ok(author::schema::run(args)),
        CliCommand::Explain(args) => author::explain::run(args),
        CliCommand::Diff(args) => block_on(author::diff::run(args, &context)),
        CliCommand::Plan(args) => block_on(author::plan::run(args, &context)),
        CliCommand::Comment(args) => block_on(author::comment::run(args, &context)),
        CliCommand::Status(args) => block_on(inspect::status::run(args, &context)),
        CliCommand::Events(args) => block_on(inspect::events::run(args, &context)),
        CliCommand::History(args) => block_on(inspect::history::run(args, &context)),
        CliCommand::Why(args) => block_on(inspect::why::run(args, &context)),
        CliCommand::Output(args) => block_on(inspect::output::run(args, &context)),
        CliCommand::Logs(args) => block_on(inspect::logs::run(args, &context)),
        CliCommand::Wait(args) => block_on(inspect::wait::run(args, &context)),
        CliCommand::Drain(args) => block_on(operate::drain::drain(args, &context)),
        CliCommand::Vm(args) => block_on(operate::vm::run(args, &context)),
        CliCommand::Undrain(args) => block_on(operate::drain::undrain(args, &context)),
        CliCommand::Move(args) => block_on(operate::move_::run(args, &context)),
        CliCommand::Maintenance(args) => block_on(operate::maintenance::run(args, &context)),
        CliCommand::Cleanup(args) => block_on(operate::cleanup::run(args, &context)),
        CliCommand::Confirm(args) => block_on(operate::rollout::confirm(args, &context)),
        CliCommand::Promote(args) => block_on(operate::promote::promote(args, &context)),
        CliCommand::Rejoin(args) => block_on(operate::promote::rejoin(args, &context)),
        CliCommand::Rollback(args) => block_on(operate::rollout::rollback(args, &context)),
        CliCommand::Revert(args) => block_on(operate::revert::run(args, &context)),
        CliCommand::Suspend(args) => block_on(operate::suspend::suspend(args, &context)),
        CliCommand::Resume(args) => block_on(operate::suspend::resume(args, &context)),
        CliCommand::Fence(args) => block_on(operate::fence::run(args, &context)),
        CliCommand::Import(args) => author::import::run(args),
        CliCommand::Init(args) => cluster::init::run(args, &context),
        CliCommand::Token(args) => block_on(cluster::token::run(args, &context)),
        CliCommand::Overview(args) => block_on(inspect::overview::run(args, &context)),
        CliCommand::Login(args) => block_on(cluster::login::login(args, &context)),
        CliCommand::Sessions(args) => block_on(cluster::login::sessions(args, &context)),
        CliCommand::Keygen(args) => cluster::keygen::run(args),
        CliCommand::Join(args) => cluster::join::run(args, &context),
        CliCommand::Leave(args) => block_on(cluster::leave::run(args, &context)),
        CliCommand::Recover(args) => cluster::recover::run(args, &context),
        CliCommand::Renumber(args) => cluster::renumber::run(args, &context),
        CliCommand::Agent(args) => cluster::agent::run(args, &context),
        CliCommand::Simulate(args) => author::simulate::run(args),
        CliCommand::Sim(args) => sim::run(args),
        CliCommand::Completion(args) => help::completion::run(args),
        CliCommand::Man(args) => help::man::run(args, build_command()),
        CliCommand::Help(args) => Ok(help::command::run(args, build_command())),
        CliCommand::Hook(args) => block_on(cluster::hook::run(args, &context)),
        CliCommand::Disk(command) => block_on(operate::vm::disk::run(command, &context)),
        CliCommand::TestWrite { directory } => std::process::exit(write_test::run_in_child(directory)),
        CliCommand::WithSafePath { words } => std::process::exit(safe_paths::run_in_child(words)),
        CliCommand::CheckManifests => match hafen_daemon::run_worker() {
            Ok(()) => Ok(Exit::Ok),
            Err(error) => Err(hafen_api::ApiError::internal(error).into()),
        },
        CliCommand::Shim(args) => block_on(cluster::shim::run(args, &context)),
        CliCommand::Stop(args) => block_on(operate::stop::stop(args, &context)),
        CliCommand::Start(args) => block_on(operate::stop::start(args, &context)),
        CliCommand::Restart(args) => block_on(operate::restart::run(args, &context)),
        CliCommand::Run(args) => block_on(operate::run::run(args, &context)),
        CliCommand::Secret(args) => block_on(author::secret::run(args, &context)),
        CliCommand::New(args) => block_on(author::new::run(args, &context)),
        CliCommand::Metrics(args) => block_on(inspect::metrics::run(args, &context)),
        CliCommand::Notify(args) => block_on(operate::notify::run(args, &context)),
        CliCommand::Keys(args) => block_on(cluster::keys::run(args, &context)),
        CliCommand::Upgrade(args) => block_on(cluster::upgrade::run(args, &context)),
        CliCommand::Playground(args) => playground::run(args),
        CliCommand::Relay(_) => remote::relay::run(&context),
        CliCommand::GitRemote(args) => block_on(remote::git_helper::run(args)),
        CliCommand::Ack(args) => block_on(operate::ack::run(args, &context)),
    }
}

/// The metadata of the named agents. Installed agents are asked for their metadata. For other agents, hafen's built-in
/// metadata is used.
fn read_agent_catalogue(names: &std::collections::BTreeSet<String>) -> hafen_model::AgentCatalogue {
    let mut config = hafen_agent::RunnerConfig::new(PathBuf::new(), PathBuf::new(), hafen_model::NodeId::default());
    if let Some(playground) = hafen_playground::Playground::find(Path::new(".")) {
        config.ocf_root = playground.ocf_root();
        config.fence_dirs = vec![playground.bin_dir()];
    }
    let read_catalogue = async { Ok(hafen_agent::read_catalogue(names, &config.ocf_root, &config.fence_dirs).await) };
    hafen_manifest::agent_snapshot::complete(block_on(read_catalogue).unwrap_or_default(), names)
}

/// Runs an async command to its end on the current thread.
fn block_on<T>(command: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    // As a trait object, all commands share one copy of the runtime's code.
    let command: std::pin::Pin<Box<dyn Future<Output = _> + '_>> = Box::pin(command);
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(command)
}

#[cfg(test)]
mod tests;

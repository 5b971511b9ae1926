//! Runs a playground for as long as the user's shell runs.

use super::setup;
use crate::block_on;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use hafen_playground::{Machines, NODES, Playground};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsString;
use std::path::Path;
use tokio::signal::unix::{SignalKind, signal};

/// The first services start on the other nodes, so this one is the last whose power a user cuts.
const CONSOLE_NODE: &str = NODES[2];

pub(super) fn run(dir: &Path, program: &[OsString]) -> Result<Exit, CliError> {
    let machines = Machines::create(dir, &std::env::current_exe()?)?;
    let playground = machines.playground.clone();
    term::print_stderr(&format!("starting three nodes in {}", playground.dir().display()));
    setup::prepare_repository(&machines)?;
    setup::create_cluster(&machines)?;
    if let Err(error) = setup::deploy(&playground) {
        term::print_warning(&error.message);
    }
    print_introduction(&machines, program.is_empty())?;
    let shell = [std::env::var_os("SHELL").filter(|shell| !shell.is_empty()).unwrap_or("sh".into())];
    let has_succeeded = block_on(run_program(&playground, if program.is_empty() { &shell } else { program }))?;
    drop(machines);
    term::print_stderr(&format!("the playground has stopped; its repository stays in {}", playground.dir().display()));
    Ok(Exit::from_yes_or_no(has_succeeded || program.is_empty()))
}

fn print_introduction(machines: &Machines, opens_shell: bool) -> Result<(), CliError> {
    let link = setup::hafen_on(&machines.playground, CONSOLE_NODE, &["login"])?;
    term::print_stderr(&format!("\n{} {}", term::bold("console:"), link.trim_end()));
    term::print_stderr(&format!(
        "Accept the certificate of {CONSOLE_NODE}. The link works once, within 5 minutes; `hafen login` prints another.\n"
    ));
    if !opens_shell {
        return Ok(());
    }
    let mut steps = vec![
        ("hafen status", "see what runs where"),
        ("git commit -am test && git push", "deploy your changes of the files here"),
        ("hafen playground off n1", "cut the power of a node"),
        ("exit", "stop the playground"),
    ];
    let url = format!("http://127.0.0.1:{}/", machines.web_port);
    let request = format!("curl {url}");
    if std::fs::read_to_string(machines.playground.dir().join("web.yaml")).is_ok_and(|text| text.contains(&url)) {
        steps.insert(1, (&request, "ask the service of web.yaml"));
    }
    let rows: Vec<_> = steps.iter().map(|(command, purpose)| vec![command.to_string(), term::dim(purpose)]).collect();
    term::print_stderr(&format!(
        "This is a new shell, in the repository of the cluster. Try:\n{}",
        term::format_table(&rows)
    ));
    Ok(())
}

/// Returns whether the program has succeeded.
async fn run_program(playground: &Playground, words: &[OsString]) -> Result<bool, CliError> {
    // Ctrl-C is meant for the program, which gets it from the terminal.
    let _interrupt = signal(SignalKind::interrupt())?;
    let (mut terminate, mut hangup) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    let mut command = tokio::process::Command::from(setup::user_command(playground, &words[0]));
    let mut child = command
        .args(&words[1..])
        .spawn()
        .map_err(|error| CliError::new(CliErrorKind::Failed, format!("cannot run {}: {error}", words[0].display())))?;
    tokio::select! {
        status = child.wait() => return Ok(status?.success()),
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
    if let Some(pid) = child.id() {
        // An interactive shell ignores SIGTERM, and a program under `nohup` ignores SIGHUP.
        for signal in [Signal::SIGHUP, Signal::SIGTERM] {
            kill(Pid::from_raw(pid as i32), signal).map_err(std::io::Error::from)?;
        }
    }
    Ok(false)
}

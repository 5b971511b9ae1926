//! Makes a cluster of the machines of a playground, with the commands that an admin would run.

use super::DOMAIN;
use crate::error::{CliError, CliErrorKind};
use crate::input::members::CLUSTER_REMOTE;
use crate::{DEFAULT_DATA_DIR, block_on};
use hafen_api::types::{MembershipView, StatusView};
use hafen_api::{Client, endpoints};
use hafen_model::text::shell_word;
use hafen_playground::{Machines, NODES, Playground, PowerAction, address_of};
use std::ffi::OsStr;
use std::io::Write;
use std::process::Command;
use std::time::{Duration, Instant};

/// Enough for a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// These would lead git or hafen to another repository or cluster.
const REDIRECTING_VARIABLES: [&str; 5] =
    ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "HAFEN_DATA_DIR", "HAFEN_TOKEN"];

/// A program of the user, in the repository.
pub(super) fn user_command(playground: &Playground, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(playground.dir()).env("PATH", playground.search_path());
    for name in REDIRECTING_VARIABLES {
        command.env_remove(name);
    }
    command
}

/// Creates the repository, unless an earlier playground has left it.
pub(super) fn prepare_repository(machines: &Machines) -> Result<(), CliError> {
    let playground = &machines.playground;
    git(playground, &["init", "--quiet", "--initial-branch=main", "--object-format=sha1"])?;
    let program = shell_word(&playground.bin_dir().join("hafen").to_string_lossy()).to_string();
    let dir = shell_word(&playground.dir().to_string_lossy()).to_string();
    for (key, value) in [
        ("remote.cluster.url", format!("n1{DOMAIN}:{DEFAULT_DATA_DIR}/{}", hafen_daemon::REPOSITORY_DIR).as_str()),
        ("remote.cluster.fetch", "+refs/heads/*:refs/remotes/cluster/*"),
        ("remote.cluster.vcs", "hafen"),
        ("alias.remote-hafen", &format!("!{program} git-remote")),
        ("core.sshCommand", &format!("{program} playground --dir {dir} ssh")),
        ("ssh.variant", "simple"),
        ("branch.main.remote", CLUSTER_REMOTE),
        ("branch.main.pushRemote", CLUSTER_REMOTE),
        ("branch.main.merge", "refs/heads/main"),
        ("commit.gpgSign", "false"),
    ] {
        git(playground, &["config", key, value])?;
    }
    for (key, default) in [("user.name", "Playground"), ("user.email", "playground@example.org")] {
        if git(playground, &["config", key]).is_err() {
            git(playground, &["config", key, default])?;
        }
    }
    if git(playground, &["rev-parse", "--verify", "HEAD"]).is_ok() {
        return Ok(());
    }
    for (name, text) in machines.manifests() {
        std::fs::write(playground.dir().join(name), text)?;
    }
    git(playground, &["add", "."])?;
    git(playground, &["commit", "--no-verify", "--message", "Three nodes and a web server"]).map(drop)
}

pub(super) fn create_cluster(machines: &Machines) -> Result<(), CliError> {
    let playground = &machines.playground;
    for (index, node) in NODES.into_iter().enumerate() {
        let mut command = playground.command_on(node, "hafen");
        if index == 0 {
            command.args(["init", "--cluster", "playground"]);
        } else {
            let (reader, mut writer) = std::io::pipe()?;
            writer.write_all(hafen_on(playground, NODES[0], &["token"])?.as_bytes())?;
            command.args(["join", "-"]).stdin(reader);
        }
        let (address, port) = (address_of(node).to_string(), machines.node_port.to_string());
        output_of(command.args(["--name", node, "--addresses", &address, "--listen", &port]))?;
        playground.power(node, PowerAction::On)?;
        wait_for_status(playground, node, |status| {
            status.nodes.iter().filter(|node| node.membership == MembershipView::Online).count() > index
        })?;
    }
    Ok(())
}

/// Deploys the last commit that a playground in this directory has accepted. The user may have come back to fix its
/// services, so they get little time.
pub(super) fn deploy(playground: &Playground) -> Result<(), CliError> {
    let accepted_commit = git(playground, &["rev-parse", "--verify", "refs/remotes/cluster/main"]);
    let (commit, timeout) = match &accepted_commit {
        Ok(commit) => (commit.trim_end(), "5s"),
        Err(_) => ("HEAD", "60s"),
    };
    git(playground, &["push", "--no-verify", CLUSTER_REMOTE, &format!("{commit}:refs/heads/main")])?;
    for node in NODES {
        hafen_on(playground, NODES[0], &["fence", "trust", node, "--reason", "part of the playground"])?;
    }
    hafen_on(playground, NODES[0], &["wait", "--for", "healthy", "--timeout", timeout]).map(drop)
}

pub(super) fn hafen_on(playground: &Playground, node: &str, arguments: &[&str]) -> Result<String, CliError> {
    output_of(playground.command_on(node, "hafen").args(arguments))
}

fn wait_for_status(
    playground: &Playground,
    node: &str,
    condition: impl Fn(&StatusView) -> bool,
) -> Result<(), CliError> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    while Instant::now() < deadline && playground.power(node, PowerAction::Read)? {
        let status = block_on(async { Ok(Client::new(&playground.data_dir(node))?.call(endpoints::STATUS).await?) });
        if status.is_ok_and(|status| condition(&status)) {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let log = std::fs::read_to_string(playground.log_file(node))?;
    Err(CliError::new(CliErrorKind::Failed, format!("{node} has not come up. This is its log:\n{}", log.trim_end())))
}

fn git(playground: &Playground, arguments: &[&str]) -> Result<String, CliError> {
    output_of(user_command(playground, "git").args(arguments))
}

fn output_of(command: &mut Command) -> Result<String, CliError> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| {
        CliError::new(CliErrorKind::Failed, format!("cannot run {program}: {error}")).hint(format!("install {program}"))
    })?;
    if !output.status.success() {
        let subcommand = command.get_args().next().unwrap_or_default().display();
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(CliError::new(
            CliErrorKind::Failed,
            format!("`{program} {subcommand}` failed:\n{}", reason.trim_end()),
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

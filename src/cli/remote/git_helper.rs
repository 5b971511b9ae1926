//! `hafen git-remote`: lets `git push` and `git fetch` use any node, as a remote helper (gitremote-helpers(7)).
//!
//! git runs a helper as `git remote-hafen`, so an alias is enough, and no second program must be installed.

use super::GitRemote;
use super::relay::{Service, forward};
use super::ssh::SshSession;
use super::ssh_cluster::SshCluster;
use super::url::ClusterUrl;
use crate::error::{CliError, Exit};
use crate::input::git_remote::run_git;
use crate::print::term;
use hafen_model::text::shell_word;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// Connect git to any node of a cluster (internal; run by git)
#[derive(Debug, clap::Args)]
pub struct GitHelperArgs {
    name: String,
    url: String,
}

pub(super) fn enable(remote: &GitRemote) -> Result<(), CliError> {
    // The helper would also get the URLs of a git server or of a mirror.
    let url_keys = ["url", "pushurl"].map(|key| format!("remote.{}.{key}", remote.name));
    let urls = url_keys.map(|key| run_git(&remote.dir, &["config", "--get-all", &key]).unwrap_or_default());
    if urls.concat().lines().count() != 1 {
        return Ok(());
    }
    // An editor may run git with a shorter PATH than the shell has.
    let program = std::env::current_exe()?;
    let alias = format!("!\"$(command -v hafen || echo {})\" git-remote", shell_word(&program.to_string_lossy()));
    run_git(&remote.dir, &["config", "alias.remote-hafen", &alias])?;
    run_git(&remote.dir, &["config", &helper_key(&remote.name), "hafen"])?;
    let note = term::style_progress("note");
    term::print_stderr(&format!("{note}: the git remote `{}` now tries the other nodes when one is down", remote.name));
    Ok(())
}

fn helper_key(remote: &str) -> String {
    format!("remote.{remote}.vcs")
}

pub async fn run(args: &GitHelperArgs) -> Result<Exit, CliError> {
    let Some(service) = read_requested_service()? else { return Ok(Exit::Ok) };
    if let Some(playground) = hafen_playground::Playground::find(Path::new(".")) {
        crate::playground::report_nodes_that_are_off(&playground)?;
    }
    let hint = format!("after `git config --unset {}`, git connects without hafen", helper_key(&args.name));
    let SshSession { mut process, input, output } = open(args, service).await.map_err(|error| error.hint(hint))?;
    let (input, output) = (File::from(input.into_owned_fd()?), File::from(output.into_owned_fd()?));
    // An empty line tells git that the connection is ready.
    writeln!(io::stdout())?;
    std::thread::spawn(move || forward(io::stdin(), input));
    forward(output, io::stdout());
    Ok(Exit::from_yes_or_no(process.wait().await?.success()))
}

async fn open(args: &GitHelperArgs, service: Service) -> Result<SshSession, CliError> {
    let Some(ClusterUrl::Ssh(url)) = ClusterUrl::parse(&args.url) else {
        return Err(CliError::usage(format!("`{}` is not the URL of a node", args.url)));
    };
    let cluster = SshCluster { url, remote: GitRemote::find(Path::new("."), &args.name), avoided_node: None };
    Ok(cluster.open(service).await?)
}

fn read_requested_service() -> Result<Option<Service>, CliError> {
    for line in io::stdin().lines() {
        let line = line?;
        if line != "capabilities" {
            return line.strip_prefix("connect ").map(Service::from_name).transpose();
        }
        writeln!(io::stdout(), "connect\n")?;
    }
    Ok(None)
}

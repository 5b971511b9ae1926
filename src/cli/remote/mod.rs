//! Finds the cluster that a command is meant for, and reaches it from a machine that is not one of its nodes.

pub(crate) mod git_helper;
mod https;
mod known_nodes;
pub(crate) mod relay;
mod search;
mod ssh;
mod ssh_cluster;
mod url;

use crate::error::{CliError, CliErrorKind};
use crate::input::git_remote::{CLUSTER_URL_HINT, ensure_readable_repository, remote_names, run_git};
use crate::input::members::CLUSTER_REMOTE;
use crate::{CliContext, DEFAULT_DATA_DIR};
use hafen_api::Client;
use https::{HttpsCluster, TOKEN_VARIABLE};
use ssh_cluster::SshCluster;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use url::ClusterUrl;

/// A remote of the git repository that contains `dir`.
#[derive(Debug, Clone)]
struct GitRemote {
    dir: PathBuf,
    name: String,
}

impl GitRemote {
    fn find(dir: &Path, name: &str) -> Option<Self> {
        remote_names(dir).into_iter().find(|remote| remote == name).map(|name| Self { dir: dir.to_owned(), name })
    }

    /// The URL to which `git push` goes.
    fn url(&self) -> Result<String, CliError> {
        Ok(run_git(&self.dir, &["remote", "get-url", "--push", "--", &self.name])?.trim_end().to_owned())
    }
}

/// A client for the first of these: `--remote`, the playground at `dir`, the daemon of this node, a token, a remote of
/// the repository at `dir`. It uses `avoided_node` only if no other node has a quorum.
pub fn client(context: &CliContext, dir: &Path, avoided_node: Option<&str>) -> Result<Client, CliError> {
    let avoided_node = avoided_node.map(str::to_owned);
    if let Some(remote) = &context.remote {
        return client_for_remote(dir, remote, avoided_node);
    }
    if context.data_dir == Path::new(DEFAULT_DATA_DIR)
        && let Some(playground) = hafen_playground::Playground::find(dir)
    {
        crate::playground::report_nodes_that_are_off(&playground)?;
        return client_for_remote(dir, CLUSTER_REMOTE, avoided_node);
    }
    if is_node(&context.data_dir) {
        return context.local_client();
    }
    if std::env::var_os(TOKEN_VARIABLE).is_some() {
        return Ok(Client::remote(HttpsCluster::from_env(None, avoided_node)?)?);
    }
    match cluster_remotes(dir).as_slice() {
        [remote] => client_for_remote(dir, remote, avoided_node),
        [] => {
            ensure_readable_repository(dir)?;
            Err(CliError::new(CliErrorKind::Unreachable, "this machine is not a node, and no git remote leads to one")
                .hint("in the repository of the manifests, run `git remote add cluster NODE:/var/lib/hafen/repo.git`")
                .hint(format!("in CI, set {TOKEN_VARIABLE} to a token from `hafen token --role viewer`"))
                .hint("to make this machine a node, run `hafen init` or `hafen join`"))
        }
        remotes => Err(CliError::usage(format!("several git remotes lead to a cluster: {}", remotes.join(", ")))
            .hint(format!("choose one, as with `--remote {}`", remotes[0]))),
    }
}

pub fn client_for_remote(dir: &Path, name_or_url: &str, avoided_node: Option<String>) -> Result<Client, CliError> {
    let remote = GitRemote::find(dir, name_or_url);
    let url = match &remote {
        Some(remote) => remote.url()?,
        None => name_or_url.to_owned(),
    };
    match ClusterUrl::parse(&url) {
        Some(ClusterUrl::Local { data_dir }) => Ok(Client::new(&data_dir)?),
        Some(ClusterUrl::Ssh(url)) => Ok(Client::remote(SshCluster { url, remote, avoided_node })?),
        Some(ClusterUrl::Https { address }) => {
            Ok(Client::remote(HttpsCluster::from_env(Some(address), avoided_node)?)?)
        }
        None => {
            Err(CliError::usage(format!("`{name_or_url}` is not a git remote or URL of a cluster"))
                .hint(CLUSTER_URL_HINT))
        }
    }
}

/// Whether the value of `--remote` is one that git cannot use.
pub fn is_api_url(name_or_url: &str) -> bool {
    matches!(ClusterUrl::parse(name_or_url), Some(ClusterUrl::Https { .. }))
}

/// The remote `cluster`, or else all remotes with the usual path of a node's repository.
pub fn cluster_remotes(dir: &Path) -> Vec<String> {
    let mut names = remote_names(dir);
    if names.iter().any(|name| name == CLUSTER_REMOTE) {
        return vec![CLUSTER_REMOTE.to_owned()];
    }
    names.retain(|name| {
        let url = GitRemote { dir: dir.to_owned(), name: name.clone() }.url().unwrap_or_default();
        ClusterUrl::parse(&url).is_some_and(|url| url.data_dir() == Some(Path::new(DEFAULT_DATA_DIR)))
    });
    names
}

/// Whether this machine has joined a cluster, or the user has named a data directory.
pub fn is_node(data_dir: &Path) -> bool {
    let config = data_dir.join(hafen_daemon::NODE_CONFIG_FILE).metadata();
    data_dir != Path::new(DEFAULT_DATA_DIR) || !config.is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

//! Asks a cluster about its members: through the local daemon on a node, and through git on a workstation.

use super::{git_remote, manifest_dir};
use crate::CliContext;
use crate::error::{CliError, CliErrorKind};
use hafen_api::types::{DataKey, MembersView, RekeyRequest, RekeyView};
use hafen_api::{Client, endpoints};
use hafen_model::text::shell_word;
use hafen_source::receive::{MAX_QUERY_ARGUMENTS, QUERY_ANSWER_PREFIX, QUERY_REF, Query};
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};

/// The git remote that is asked first, and that `hafen new cluster` adds.
pub const CLUSTER_REMOTE: &str = "cluster";
/// The git remote that `git clone` adds.
const CLONED_REMOTE: &str = "origin";

/// The options of commands that write into a directory of manifests, and ask the cluster for that.
#[derive(Debug, clap::Args)]
pub struct RepositoryArgs {
    /// The directory of the manifests
    #[arg(long, default_value = ".", value_name = "DIR")]
    pub dir: PathBuf,
    /// The git remote or URL of the cluster [default: the remote `cluster`, else the daemon on this machine, else the
    /// remote `origin`]
    #[arg(long, value_name = "REMOTE")]
    pub remote: Option<String>,
}

impl RepositoryArgs {
    /// The directory, unless it is only a part of a cluster's manifests. Files written there would not be found.
    pub fn manifest_dir(&self) -> Result<&Path, CliError> {
        let Some(parent) = manifest_dir::enclosing_manifest_dir(&self.dir) else { return Ok(&self.dir) };
        let parent = parent.canonicalize()?;
        Err(CliError::usage(format!("the manifests of this cluster begin at `{}`", parent.display()))
            .hint(format!("repeat the command after `cd {}`", shell_word(&parent.to_string_lossy()))))
    }
}

/// What the git hook answers to a [`Query`]: a document, or the message of an error.
pub type QueryAnswer<T> = Result<T, String>;

pub enum ClusterConnection {
    Daemon(Client),
    Git { dir: PathBuf, remote: String },
}

impl ClusterConnection {
    /// Like [`Self::choose`], for commands that expect the git repository to exist.
    pub fn open(args: &RepositoryArgs, context: &CliContext) -> Result<Self, CliError> {
        if args.remote.is_some() && manifest_dir::repository_root(&args.dir).is_none() {
            return Err(CliError::usage(format!("`{}` is not in a git repository", args.dir.display()))
                .hint("create one with `hafen new cluster --remote NODE:/var/lib/hafen/repo.git`"));
        }
        Self::choose(args, context)
    }

    /// Decides whom to ask, without contacting anybody.
    pub fn choose(args: &RepositoryArgs, context: &CliContext) -> Result<Self, CliError> {
        let through_git = |remote: &str| Self::Git { dir: args.dir.clone(), remote: remote.to_owned() };
        if let Some(remote) = &args.remote {
            return Ok(through_git(remote));
        }
        let remotes = git_remote::remote_names(&args.dir);
        if remotes.iter().any(|name| name == CLUSTER_REMOTE) {
            return Ok(through_git(CLUSTER_REMOTE));
        }
        if hafen_api::transport::socket::path(&context.data_dir).exists() {
            return Ok(Self::Daemon(context.local_client()?));
        }
        if let [remote] = crate::remote::cluster_remotes(&args.dir).as_slice() {
            return Ok(through_git(remote));
        }
        if remotes.iter().any(|name| name == CLONED_REMOTE) {
            return Ok(through_git(CLONED_REMOTE));
        }
        Err(CliError::new(CliErrorKind::Unreachable, "there is no git remote and no local daemon to ask for the nodes")
            .hint("name a node with `--remote NODE:/var/lib/hafen/repo.git`")
            .hint("if this machine is a node, run `systemctl start hafen`"))
    }

    /// For questions that need no answer: unlike git, the client has a timeout, and never contacts a git server.
    pub fn into_client(self) -> Result<Client, CliError> {
        match self {
            Self::Daemon(client) => Ok(client),
            Self::Git { dir, remote } => crate::remote::client_for_remote(&dir, &remote, None),
        }
    }

    pub async fn members(&self) -> Result<MembersView, CliError> {
        let view: MembersView = match self {
            Self::Daemon(client) => client.call(endpoints::MEMBERS).await?,
            Self::Git { dir, remote } => query_through_git(dir, remote, &Query::Members)?,
        };
        if view.members.is_empty() {
            return Err(CliError::result_unknown("no node has joined the cluster yet")
                .hint("repeat the command when `hafen status` lists the nodes"));
        }
        Ok(view)
    }

    /// Has the cluster encrypt the keys for its members. A key that no reachable node can decrypt becomes `None`.
    pub async fn rekey(&self, data_keys: &[DataKey]) -> Result<Vec<Option<DataKey>>, CliError> {
        let mut new_keys = Vec::new();
        for batch in data_keys.chunks(MAX_QUERY_ARGUMENTS) {
            let view: RekeyView = match self {
                Self::Daemon(client) => {
                    client.call_with(endpoints::REKEY, &RekeyRequest { data_keys: batch.to_vec() }).await?
                }
                Self::Git { dir, remote } => {
                    let data_keys = batch.iter().map(|key| serde_json::json!(key).to_string()).collect();
                    query_through_git(dir, remote, &Query::Rekey { data_keys })?
                }
            };
            if view.data_keys.len() != batch.len() {
                return Err(CliError::result_unknown("the cluster returned another number of keys than it was sent"));
            }
            new_keys.extend(view.data_keys);
        }
        Ok(new_keys)
    }
}

fn query_through_git<T: DeserializeOwned>(dir: &Path, remote: &str, query: &Query) -> Result<T, CliError> {
    let output = git_remote::push(dir, remote, &format!(":{QUERY_REF}"), &query.to_push_options())?;
    let Some(json) = output.cluster_answer(QUERY_ANSWER_PREFIX) else {
        if output.is_from_older_release() {
            let message = format!("the node at `{remote}` runs an older release that does not support this command");
            return Err(CliError::result_unknown(message).hint("upgrade hafen on the nodes first"));
        }
        return Err(output.no_cluster_error(remote));
    };
    let answer: QueryAnswer<T> = serde_json::from_str(json)
        .map_err(|error| CliError::result_unknown(format!("cannot read the answer of `{remote}`: {error}")))?;
    answer.map_err(|message| CliError::result_unknown(format!("`{remote}` cannot answer: {message}")))
}

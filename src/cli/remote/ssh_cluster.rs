//! Reaches a cluster over ssh: at the host that answered last, at that of the URL, or at any other node.
//!
//! Invariant: a host other than that of the URL is used only if it shows that it belongs to the same cluster. The nodes
//! of two clusters often have the same names.

use super::known_nodes::KnownNodes;
use super::relay::Service;
use super::search::{NodeSearch, ReachedNode};
use super::ssh::{Ssh, SshError, SshSession};
use super::url::SshUrl;
use super::{GitRemote, git_helper};
use crate::error::CliError;
use crate::print::term;
use async_trait::async_trait;
use hafen_api::client::{ClientError, Connection, Connector};
use std::path::Path;
use std::time::Instant;

#[derive(Debug)]
pub(super) struct SshCluster {
    pub url: SshUrl,
    /// Without a remote, only the host of the URL is tried.
    pub remote: Option<GitRemote>,
    pub avoided_node: Option<String>,
}

impl SshCluster {
    pub async fn open(&self, service: Service) -> Result<SshSession, ClientError> {
        let mut reached = self.find_node().await?;
        if let Err(error) = self.remember(&reached) {
            term::print_warning(&format!("cannot record the cluster's nodes in this repository: {}", error.message));
        }
        match reached.session.start(service).await {
            Ok(()) => Ok(reached.session),
            Err(error) => {
                Err(ClientError::NotConnected { reason: format!("{}: {error}", reached.host), hint: self.hint() })
            }
        }
    }

    async fn find_node(&self) -> Result<ReachedNode<SshSession>, ClientError> {
        let ssh = Ssh::of_repository(self.remote.as_ref().map_or(Path::new("."), |remote| &remote.dir));
        let known_nodes = self.remote.as_ref().and_then(|remote| KnownNodes::of(remote, &self.url));
        let hosts = known_nodes.as_ref().map_or(std::slice::from_ref(&self.url.host), KnownNodes::hosts);
        let started_at = Instant::now();
        let mut search = NodeSearch::new(self.avoided_node.as_deref());
        for host in hosts {
            let mut result = ssh.open(&self.url, host).await;
            if let (Ok((info, _)), Some(known_nodes)) = (&result, &known_nodes)
                && *host != self.url.host
                && !known_nodes.is_same_cluster(info)
            {
                result = Err(SshError::OtherCluster);
            }
            search.record(host, result);
            if search.is_done(started_at.elapsed()) {
                break;
            }
        }
        search.finish(self.hint())
    }

    fn remember(&self, reached: &ReachedNode<SshSession>) -> Result<(), CliError> {
        let Some(remote) = &self.remote else { return Ok(()) };
        // Only once, so that the user can undo it.
        if !KnownNodes::file(remote)?.exists() {
            git_helper::enable(remote)?;
        }
        KnownNodes::from_answer(&self.url, &reached.host, &reached.info).store(remote)
    }

    fn hint(&self) -> String {
        format!("`ssh {} hafen status` must work, or the same for another node", self.url.destination(&self.url.host))
    }
}

#[async_trait]
impl Connector for SshCluster {
    async fn connect(&self) -> Result<Connection, ClientError> {
        let session = self.open(Service::Api).await?;
        Connection::over(tokio::io::join(session.output, session.input)).await
    }
}

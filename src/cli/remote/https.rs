//! Reaches a cluster with a token, which contains the addresses of the nodes and the fingerprint of their CA.

use super::search::{CONNECT_TIMEOUT, NodeInfo, NodeSearch};
use crate::error::CliError;
use async_trait::async_trait;
use hafen_api::Client;
use hafen_api::client::{ClientError, Connection, Connector};
use hafen_model::Digest;
use hafen_net::JoinToken;
use hafen_net::tls::connect_with_pinned_ca;
use std::time::Instant;
use std::{fmt, io};

/// The token is not an option, because other users can read the arguments of a process.
pub(super) const TOKEN_VARIABLE: &str = "HAFEN_TOKEN";

pub(super) struct HttpsCluster {
    addresses: Vec<String>,
    ca_fingerprint: Digest,
    token: String,
    avoided_node: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum HttpsError {
    #[error(transparent)]
    Connect(#[from] io::Error),
    #[error(transparent)]
    Api(#[from] ClientError),
}

impl HttpsCluster {
    /// `first_address` is tried before those in the token.
    pub fn from_env(first_address: Option<String>, avoided_node: Option<String>) -> Result<Self, CliError> {
        let token = std::env::var(TOKEN_VARIABLE).unwrap_or_default().trim().to_owned();
        let Ok(JoinToken { addresses, ca_fingerprint, .. }) = token.parse() else {
            return Err(CliError::usage(format!("the variable {TOKEN_VARIABLE} does not contain a token"))
                .hint("`hafen token --role viewer --name ci --ttl never` prints one"));
        };
        let addresses = first_address.into_iter().chain(addresses.iter().map(ToString::to_string)).collect();
        Ok(Self { addresses, ca_fingerprint, token, avoided_node })
    }

    async fn open(&self, address: &str) -> Result<(NodeInfo, Connection), HttpsError> {
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect_with_pinned_ca(address, self.ca_fingerprint)).await;
        let connection = Connection::over(stream.map_err(io::Error::from)??).await?.with_token(&self.token);
        Ok((NodeInfo::read(&Client::remote(connection.clone())?).await?, connection))
    }
}

#[async_trait]
impl Connector for HttpsCluster {
    async fn connect(&self) -> Result<Connection, ClientError> {
        let started_at = Instant::now();
        let mut search = NodeSearch::new(self.avoided_node.as_deref());
        let mut hint = "if the nodes have other addresses from here, add `--remote https://HOST:PORT`";
        for address in &self.addresses {
            let result = self.open(address).await;
            // A node that is cut off may not know a new token, so the others are still asked.
            if let Err(HttpsError::Api(ClientError::Refused(_))) = result {
                hint = "`hafen token --list` shows the valid tokens to an operator";
            }
            search.record(address, result);
            if search.is_done(started_at.elapsed()) {
                break;
            }
        }
        Ok(search.finish(hint.to_owned())?.session)
    }
}

impl fmt::Debug for HttpsCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpsCluster").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}
